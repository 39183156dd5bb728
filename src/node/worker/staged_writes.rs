//! Simple writes that a thread stages without the worker lock, when several threads serve clients.
//! Each thread builds its own entries and submits them once per turn. A batch that cannot simply
//! join its group's turn takes the general path, write by write.

use ringfort_cluster::{GroupId, MapVersion};

use super::requests::one_group_from;
use super::Worker;
use crate::clients::ConnKey;
use crate::context::{Context, Dispatcher};
use crate::dispatch::shared_reads::{ReadingThread, Requester};
use crate::group::staged::StagedWrites;
use crate::memory::eviction::driver::has_room;
use crate::metrics::paths::Path;
use crate::reply::io::Forwarded;
use crate::reply::sequencer::Lane;
use crate::request::invocation::Invocation;
use crate::request::reader::{PreparedCommand, RequestReader};
use crate::request::target::{ReplyTo, Seq, Waiter};
use crate::request::PipelinePart;

/// Beyond this the writes are submitted early, while they are still in the CPU cache. With half as
/// much, each group's batch would be so small that a write would cost 10 % more.
const BYTES_MAX: usize = 512 << 10;
/// A write's buffer is prefetched this many requests ahead.
const PREFETCH_AHEAD: usize = 4;
/// After a batch could not join a group's turn, this many writes for the group are not staged.
const BACKOFF_WRITES: u32 = 1_000;

/// The writes that one thread has staged.
pub struct ThreadTurn {
    worker: u16,
    /// The version of the group map by which the writes were staged.
    map_version: MapVersion,
    /// By the place of the group.
    groups: Vec<StagedWrites>,
    /// The places that have staged writes.
    dirty: Vec<u16>,
    /// Each run of writes, in order: its connection, group and length.
    runs: Vec<(ConnKey, GroupId, u32)>,
    bytes: usize,
    /// Whether a staged write may use more memory.
    grows: bool,
    /// How many batches were submitted before this one.
    number: u64,
    /// By place: see [`BACKOFF_WRITES`].
    backoff: Vec<u32>,
}

impl ThreadTurn {
    pub fn new(reader: &RequestReader) -> Self {
        Self {
            worker: reader.number,
            map_version: reader.map.version(),
            groups: Vec::new(),
            backoff: Vec::new(),
            dirty: Vec::new(),
            runs: Vec::new(),
            bytes: 0,
            grows: false,
            number: 0,
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn clients(&self) -> impl Iterator<Item = ConnKey> + '_ {
        self.runs.iter().map(|it| it.0)
    }

    /// Stages requests from `from` on while they are simple writes. Returns how many.
    pub fn put(
        &mut self,
        requester: &mut Requester,
        part: &PipelinePart,
        from: usize,
        thread: &mut ReadingThread,
    ) -> usize {
        let Some(path) = thread.fast_path(requester, Path::StagedWrite) else {
            return 0;
        };
        let Some(first) = part.requests.get(from) else {
            return 0;
        };
        if self.is_empty() {
            self.map_version = first.prepared.map_version;
        } else if self.map_version != first.prepared.map_version {
            return 0;
        }
        // Between groups, only the sequencer keeps the order. It also lets a write wait for the rest of its pipeline.
        let (session, group) = (&requester.session, first.prepared.group);
        let is_in_lane = || {
            session.lane == Some((self.map_version, group))
                && (session.is_cluster || one_group_from(part) <= from)
        };
        if !thread.may_stage(self.map_version, is_in_lane) {
            return 0;
        }
        thread.begin(requester.slice);
        let (conn, run) = (requester.conn, (self.runs.len() as u64) << 32);
        let count = path.each_simple(requester.session, part, from, |at, prepared, invocation| {
            let next = part.requests.get(at + PREFETCH_AHEAD);
            if let Some(next) =
                next.and_then(|it| self.groups.get(usize::from(it.prepared.group_place)))
            {
                next.prefetch_next();
            }
            // Run and offset stand in for the reply's sequence number until `submit` completes the waiter.
            let waiter = Waiter::Client {
                conn: conn.place,
                uses: conn.uses,
                seq: Seq(run | (at - from) as u64),
                is_one_group: false,
                follows: true,
            };
            if !prepared.is_simple_write() || prepared.group != group {
                return false;
            }
            // A write that takes the general path is compressed there.
            let backoff = self.backoff.get(usize::from(prepared.group_place));
            let is_staged = backoff.is_none_or(|&writes| writes == 0);
            let form = is_staged.then(|| thread.rewritten(invocation));
            let Some(form) = form.flatten() else {
                return self.put_one(prepared, invocation, waiter);
            };
            let args = form.args.as_args();
            self.bytes += invocation
                .args
                .payload_bytes()
                .saturating_sub(args.payload_bytes());
            self.put_one(
                prepared,
                &Invocation {
                    line: form.borrowed(),
                    ..*invocation
                },
                waiter,
            )
        });
        if count > 0 {
            self.runs.push((conn, group, count as u32));
        }
        count
    }

    /// False if the write must take the general path.
    #[inline(always)]
    fn put_one(
        &mut self,
        prepared: &PreparedCommand,
        invocation: &Invocation,
        waiter: Waiter,
    ) -> bool {
        let place = usize::from(prepared.group_place);
        if place >= self.groups.len() {
            self.groups.resize_with(place + 1, StagedWrites::default);
            self.backoff.resize(place + 1, 0);
        }
        if self.backoff[place] > 0 {
            self.backoff[place] -= 1;
            return false;
        }
        let (command, caller) = (invocation.command, invocation.caller);
        let target = ReplyTo {
            worker: self.worker,
            waiter,
            proto: caller.proto,
            untouched: caller.untouched,
            author: caller.author,
        };
        let group = &mut self.groups[place];
        let was_empty = group.is_empty();
        let (database, args) = (invocation.database, &invocation.args);
        let Some(bytes) = group.add(database, args, command, prepared.hash, target) else {
            return false;
        };
        if was_empty {
            self.dirty.push(prepared.group_place);
        }
        self.bytes += bytes;
        self.grows |= command.takes_memory;
        true
    }

    /// Adds the staged writes to the worker's turn.
    pub fn submit(&mut self, worker: &mut Worker) {
        worker.cx.refresh_clock();
        worker.take_up_changes();
        // A group without pending writes takes the batch without copying it.
        worker.end_turn_before();
        let is_current = self.map_version == worker.cx.reader.fine_map.version();
        let reserve = |(conn, group, count)| {
            let lane = if is_current {
                Lane::Group(group)
            } else {
                Lane::Alone
            };
            reserve_replies(&mut worker.cx, conn, lane, count)
        };
        let first_seqs: Vec<u64> = self.runs.drain(..).map(reserve).collect();
        (self.bytes, self.number) = (0, self.number + 1);
        let grows = std::mem::take(&mut self.grows);
        if grows {
            worker.expect_growth();
        }
        let may_join = worker.cx.log.write_error.is_none() && (!grows || has_room(worker, None));
        if !may_join {
            self.backoff.fill(BACKOFF_WRITES);
        }
        let may_join = may_join && self.map_version == worker.cx.reader.map.version();
        for place in self.dirty.drain(..).map(usize::from) {
            let (writes, group) = (&mut self.groups[place], worker.cx.groups[place].id);
            writes.for_each_target(|target| {
                if let Waiter::Client {
                    seq, is_one_group, ..
                } = &mut target.waiter
                {
                    *is_one_group = worker.cx.io.is_one_group;
                    *seq = Seq(first_seqs[(seq.0 >> 32) as usize] + u64::from(seq.0 as u32));
                }
            });
            worker.sampler.sample_writes(&worker.cx, writes);
            let (was_idle, count) = (worker.cx.groups[place].is_idle(), writes.len());
            let joins = may_join && worker.accepts_writes_at_once(place, group);
            if let Some(Some(bytes)) = joins.then(|| worker.cx.groups[place].turn.join(writes)) {
                worker.cx.io.stats.changes.add(count as u64);
                worker.cx.io.stats.count_path(Path::StagedWrite, count);
                worker.mark_dirty(place, was_idle, bytes);
                continue;
            }
            self.backoff[place] = BACKOFF_WRITES;
            for at in 0..writes.len() {
                let (write, args) = writes.get(at);
                if let Some(write) = Forwarded::again(write, &args, group) {
                    worker.run_forwarded(&write);
                }
            }
            writes.clear();
        }
    }
}

/// Reserves `count` replies of a connection, unless it is closed and forgotten. Returns the first one's number.
fn reserve_replies(cx: &mut Context, conn: ConnKey, lane: Lane, count: u32) -> u64 {
    cx.io.lend_buffer(conn);
    let Some(outbox) = cx.io.open_or_lingering(conn) else {
        return 0;
    };
    let first = outbox.next_place().0;
    if !outbox.enter(lane, true) {
        outbox.sequencer.lane = Lane::Alone;
    }
    for _ in 0..count {
        outbox.reserve(true);
    }
    first
}

#[cfg(test)]
mod tests;

//! Reads that several threads of a worker run concurrently, while no thread has the worker locked:
//! single-key commands of connections with no reply outstanding. Everything else takes the general
//! path under the lock. Readers see only a [`ReadView`], and keep their statistics per thread.

use std::sync::Arc;

use bytes::Bytes;
use ringfort_cluster::MapVersion;
use ringfort_commands::{Flags, Registered, Session};
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_settings::LiveView;
use ringfort_store::{with_shared_lookups, Rng, Timestamp};

use super::fast_path::FastPath;
use super::local_read::may_read_key;
use crate::auth::users::UsersReader;
use crate::clients::{Client, ConnTable};
use crate::context::clock::WorkerClock;
use crate::forward::Forwarding;
use crate::group::{GroupReplica, KeyToRead};
use crate::membership::view::ViewReader;
use crate::metrics::hot_keys::HotKeySampler;
use crate::metrics::paths::Path;
use crate::metrics::slowlog::Slow;
use crate::metrics::stats::WorkerStats;
use crate::raft::healing::Healing;
use crate::reply::deferred::ELEMENTS_AT_ONCE;
use crate::reply::io::{ticks_of, BriefCalls, Connection, Slice, SLICE_NS};
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::look_ahead::{first_steps, look_up};
use crate::request::reader::PreparedCommand;
use crate::request::rewrite::rewritten;
use crate::request::target::ConnKey;
use crate::request::{ParsedRequest, PipelinePart};
use crate::shared::Shared;

/// The most requests that a thread runs before it locks the worker to consult the hot-key sampler.
const UNSAMPLED_MAX: usize = 1024;

/// Beyond this many bytes of replies, the rest of a part takes the general path, on which a
/// connection yields and its replies are sent.
const REPLIES_BYTES_MAX: usize = 1 << 20;

/// A key's entry is prefetched this many reads before its own.
const ENTRIES_AHEAD: usize = 6;

/// This many short reads together still fall into the first bucket of the latency histogram.
const TIMED_TOGETHER: usize = 4;
/// The most bytes of request and reply for a read to count as short.
const UNTIMED_BYTES_MAX: usize = 512;

/// The part of a worker that concurrent readers see. The worker lock requires it to be `Sync`, so
/// nothing that is reachable from here can contain a `Cell`.
#[derive(Clone, Copy)]
pub struct ReadView<'a> {
    pub(crate) groups: &'a [GroupReplica],
    pub(crate) map_version: MapVersion,
    pub(crate) healing: &'a Healing,
    pub(crate) forwarding: &'a Forwarding,
    pub(crate) connections: &'a ConnTable<Connection>,
    pub(crate) live: &'a LiveView,
    pub(crate) slow: &'a Slow,
    pub(crate) brief: &'a BriefCalls,
    /// The version of the users that the worker has applied.
    pub(crate) users_version: u64,
    /// Whether key misses are published as keyspace events.
    pub(crate) records_misses: bool,
}

/// The connection whose requests are being run.
pub struct Requester<'a> {
    pub session: &'a mut Session,
    pub conn: ConnKey,
    pub client: &'a Client,
    pub slice: &'a mut Slice,
    /// Its replies.
    pub out: &'a mut Vec<u8>,
    /// The string that ends the last of them, if that was not copied. No further read runs then.
    pub tail: Option<Bytes>,
}

impl ReadView<'_> {
    /// A connection's unsent bytes, and the number of its commands that wait for a reply.
    pub fn outstanding(&self, conn: ConnKey) -> (usize, usize) {
        let outbox = self.connections.get(conn).map(|it| &it.outbox);
        outbox.map_or((0, 0), |outbox| (outbox.unsent_bytes(), outbox.waiting()))
    }

    /// Runs the leading requests of a part that are simple reads and can be answered at once.
    /// Returns how many it ran.
    pub fn run_reads(
        &self,
        requester: &mut Requester,
        part: &mut PipelinePart,
        thread: &mut ReadingThread,
    ) -> usize {
        let Some(path) = thread.fast_path(requester, Path::LocalRead) else {
            return 0;
        };
        let first = part.requests.first();
        if first.is_none_or(|it| it.prepared.map_version != self.map_version)
            || !self.admits(requester)
        {
            return 0;
        }
        let database = requester.session.database;
        self.begin_lookups(database, part.requests);
        thread.begin(requester.slice);
        thread.brief.set_slow_as(self.brief);
        let (ran, lookups) = with_shared_lookups(|| self.run_each(&path, requester, part, thread));
        let counts = (lookups.hits, lookups.misses);
        thread.stats.count_lookups(database, counts);
        thread.stats.count_path(Path::LocalRead, ran);
        ran
    }

    /// Whether a connection's simple reads may bypass the worker.
    fn admits(&self, requester: &Requester) -> bool {
        requester.session.users_version == self.users_version
            && self.live.is_current()
            && !self.records_misses
            && self.outstanding(requester.conn) == (0, 0)
    }

    fn run_each(
        &self,
        path: &FastPath,
        requester: &mut Requester,
        part: &PipelinePart,
        thread: &mut ReadingThread,
    ) -> usize {
        let monotonic = thread.clock.bound();
        let (out, tail, client) = (&mut *requester.out, &mut requester.tail, requester.client);
        path.each_simple(requester.session, part, 0, |at, prepared, invocation| {
            let (command, args) = (invocation.command, invocation.args);
            let database = invocation.database;
            if let Some(later) = part.requests.get(at + ENTRIES_AHEAD) {
                self.prefetch_entry(database, &later.prepared);
            }
            let is_full = out.len() > REPLIES_BYTES_MAX || tail.is_some();
            if !command.reads_named_keys || command.is_gated || is_full {
                return false;
            }
            let (group, hash) = (self.group_of(prepared), prepared.hash);
            let name = command.single_key.map_or(&[][..], |at| args.at(at));
            let key = KeyToRead {
                database,
                name,
                hash,
            };
            if !may_read_key(group, key, self.healing, self.forwarding, monotonic) {
                return false;
            }
            let (now, seed) = (thread.clock.now, thread.rng.next_u64());
            let call = group.read_call(args, database, now, seed, invocation.caller.proto);
            let mark = out.len();
            let keyspace = group.databases.keyspace(database);
            let is_answered = keyspace.with_known_hash(name, hash, || {
                let reply = Reply::new(out, call.proto).up_to(ELEMENTS_AT_ONCE);
                group.read_into(command, &call, reply.with_tail(Some(&mut *tail)))
            });
            if !is_answered {
                return false;
            }
            group.load.count_shared_read(seed);
            let reply = &out[mark..];
            let is_error = reply.first() == Some(&b'-');
            if !is_error
                && tail.is_none()
                && is_timed_with_next(part, at, reply)
                && thread.count_untimed(command)
            {
                return true;
            }
            if let Some(ticks) = thread.count(command, is_error) {
                thread.count_separately(self.slow, command, &args, ticks, client);
                if let Some(error) = reply.strip_prefix(b"-") {
                    thread.stats.failed(command.id);
                    thread.stats.error_reply_in(database, error);
                }
            }
            true
        })
    }

    /// Begins the lookups of a part. Only the first entries are prefetched here, and the others
    /// while the reads before them run.
    #[inline]
    fn begin_lookups(&self, database: u16, requests: &mut [ParsedRequest]) {
        first_steps(requests, ENTRIES_AHEAD, |request, step| {
            let prepared = &mut request.prepared;
            if prepared.is_here && prepared.command.is_some_and(|it| !it.is_write) {
                let keyspace = self.group_of(prepared).databases.keyspace(database);
                look_up(keyspace, prepared.hash, &mut prepared.place, step);
            }
        });
    }

    #[inline(always)]
    fn prefetch_entry(&self, database: u16, prepared: &PreparedCommand) {
        if let Some(place) = prepared.place {
            let keyspace = self.group_of(prepared).databases.keyspace(database);
            keyspace.prefetch_entry(prepared.hash, place);
        }
    }

    #[inline(always)]
    fn group_of(&self, prepared: &PreparedCommand) -> &GroupReplica {
        &self.groups[usize::from(prepared.group_place)]
    }
}

/// Whether the read that has just run was short, and the same command follows. The clock is then
/// read once for both: that takes 13 ns, and a GET takes 180 ns outside the kernel.
#[inline(always)]
fn is_timed_with_next(part: &PipelinePart, at: usize, reply: &[u8]) -> bool {
    let Some([this, next]) = part.requests.get(at..at + 2) else {
        return false;
    };
    let commands = this.prepared.command.zip(next.prepared.command);
    !(at + 1).is_multiple_of(TIMED_TOGETHER)
        && this.end - this.start + reply.len() <= UNTIMED_BYTES_MAX
        && commands.is_some_and(|(this, next)| {
            std::ptr::eq(this, next) && this.command.flags.has(Flags::FAST)
        })
}

/// One thread's state for the commands that it runs without the worker lock.
pub struct ReadingThread {
    shared: Arc<Shared>,
    stats: Arc<WorkerStats>,
    users: UsersReader,
    view: ViewReader,
    live: LiveView,
    ticks: quanta::Clock,
    slice_ticks: u64,
    clock: WorkerClock,
    rng: Rng,
    /// The reading of `ticks` at which the last command ended, or the current batch began.
    since: u64,
    /// The reading at which the current batch began.
    began: u64,
    brief: BriefCalls,
    /// Credit from the hot-key sampler: this many requests may run without being sampled.
    unsampled: usize,
}

impl ReadingThread {
    /// No other thread may write to `stats`.
    pub fn new(shared: Arc<Shared>, stats: Arc<WorkerStats>, seed: u64) -> Self {
        let ticks = crate::os::clock::tick_counter();
        Self {
            view: ViewReader::new(&shared.view),
            live: LiveView::new(shared.settings.clone()),
            shared,
            stats,
            users: UsersReader::default(),
            slice_ticks: ticks_of(&ticks, SLICE_NS),
            ticks,
            clock: WorkerClock::new(),
            rng: Rng::new(seed),
            since: 0,
            began: 0,
            brief: BriefCalls::default(),
            unsampled: 0,
        }
    }

    /// Spends credit for requests that have run unsampled. Returns false if there is not enough: the
    /// caller must then have the worker sample them.
    #[inline]
    pub fn skip_sampling(&mut self, requests: usize) -> bool {
        let left = self.unsampled.checked_sub(requests);
        self.unsampled = left.unwrap_or(self.unsampled);
        left.is_some()
    }

    /// Like [`ReadingThread::skip_sampling`], with new credit from the worker's sampler. If a sample
    /// is due among the requests, the sampler gets all credit back.
    pub(crate) fn draw_sampling_credit(
        &mut self,
        sampler: &mut HotKeySampler,
        requests: usize,
    ) -> bool {
        self.unsampled += sampler.take_unseen(UNSAMPLED_MAX);
        let is_enough = self.skip_sampling(requests);
        if !is_enough {
            sampler.give_unseen(std::mem::take(&mut self.unsampled));
        }
        is_enough
    }

    /// The duration of the last batch.
    pub(crate) fn batch_nanos(&self) -> u64 {
        self.ticks.delta_as_nanos(self.began, self.since)
    }

    /// Whether writes that were routed by this version of the map keep the order of their connection.
    #[inline]
    pub(crate) fn may_stage(
        &mut self,
        version: MapVersion,
        is_in_lane: impl FnOnce() -> bool,
    ) -> bool {
        self.live.refresh();
        let topology = &self.shared.topology;
        // Between groups, a write with keyspace events may have to catch up first.
        topology.is_undivided_in(version)
            || topology.is_settled_in(version)
                && is_in_lane()
                && self.live.notify_keyspace_events == 0
    }

    /// Compresses a staged write on this thread, without the worker lock.
    #[inline(always)]
    pub(crate) fn rewritten(&self, write: &Invocation) -> Option<CommandLine<OwnedArgs>> {
        let (live, shared) = (&self.live, &self.shared);
        rewritten(live, &shared.compression, &write.line)
    }

    /// Flushes batched counts to the statistics. To be called after the last read of a batch.
    pub fn settle(&mut self) {
        self.brief.settle(&self.stats, &self.ticks);
    }

    /// The steady clock, as of the start of the last batch.
    pub fn now(&self) -> Timestamp {
        self.clock.now
    }

    /// Whether a connection has used up its time slice, as of the last command.
    pub fn is_over(&self, slice: &Slice) -> bool {
        slice.is_over_at(self.since)
    }

    /// Begins a batch of one connection's requests.
    #[inline]
    pub(crate) fn begin(&mut self, slice: &mut Slice) {
        self.since = self.ticks.raw();
        self.began = self.since;
        slice.begin(self.since, self.slice_ticks);
        self.clock.refresh(self.since, &self.ticks);
    }

    /// The fast path for a connection's simple commands, unless they must be paused, monitored or
    /// checked again.
    #[inline]
    pub(crate) fn fast_path(&mut self, requester: &Requester, shortcut: Path) -> Option<FastPath> {
        let (shared, session) = (&self.shared, &*requester.session);
        let is_plain = shared.shortcuts.allow(shortcut)
            && !session.is_items
            && !session.is_changed
            && !requester.client.is_closing()
            && shared.topology.lease.is_held_at(self.clock.bound())
            && session.users_version == self.users.version(shared.user_sources())
            && !shared.interests.is_monitored()
            && !shared.may_hold_commands();
        FastPath::of(session, &mut self.view, &shared.view).filter(|_| is_plain)
    }

    /// Counts a read that has just ended. Returns its ticks if it was too slow for that, or failed:
    /// it must then be counted separately.
    #[inline(always)]
    fn count(&mut self, command: &Registered, is_error: bool) -> Option<u64> {
        let ended = self.ticks.raw();
        let ticks = ended.saturating_sub(self.since);
        self.since = ended;
        let (stats, clock) = (&*self.stats, &self.ticks);
        let is_brief = !is_error && self.brief.add(command.id, 1, ticks, stats, clock);
        (!is_brief).then_some(ticks)
    }

    /// Counts a read whose time is added to the next one's. Returns false if the slow log needs the
    /// time of each.
    #[inline(always)]
    fn count_untimed(&mut self, command: &Registered) -> bool {
        let (stats, clock) = (&*self.stats, &self.ticks);
        self.brief.is_on() && self.brief.add(command.id, 1, 0, stats, clock)
    }

    #[cold]
    fn count_separately(
        &self,
        slow: &Slow,
        command: &Registered,
        args: &Args,
        ticks: u64,
        client: &Client,
    ) {
        let nanos = self.ticks.delta_as_nanos(0, ticks);
        self.stats.called_often(command.id, 1, nanos);
        if slow.is_slow(nanos) {
            slow.note(command, args, nanos, client);
        }
    }
}

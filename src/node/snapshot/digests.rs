//! Digests of a group's state at one log index, for comparing its replicas while it serves.
//!
//! The coordinator (the server's `verify`) asks every replica to await a mark, has the leader
//! append it (`ringfort_cluster::entry::mark`), and then polls for the results. A replica starts
//! hashing when it applies the mark, in slices between turns. As with snapshots, a key that is
//! about to change is hashed first. A mark that no one awaits, as in log replay, has no effect.

mod wire;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringfort_cluster::entry::{mark, mark_of};
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{Index, LogEntry, Stamp};
use ringfort_durability::wal::{record_bytes, Purpose};
pub use ringfort_store::Digest;

use super::writer::WorkerSnapshots;
use crate::context::Context;
use crate::group::standing::{Awaited, Walk};
use crate::group::GroupReplica;
pub use wire::{DigestAnswer, DigestAsk, DigestRequest};

/// Concurrent comparisons per worker.
const OPEN_MAX: usize = 16;
/// An open comparison that is not polled for this long is cancelled.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a result is kept after the last poll. There is at most one per group.
const KEPT_FOR: Duration = Duration::from_secs(600);
/// Bytes hashed between two clock readings.
const STEP_BYTES: usize = 64 << 10;

/// The comparisons of a worker's groups.
#[derive(Default)]
pub struct Digests {
    by_place: BTreeMap<usize, Comparison>,
    /// The current slice goes to a digest rather than to a snapshot.
    has_slice: bool,
}

struct Comparison {
    token: u64,
    state: State,
    polled_at: Instant,
}

enum State {
    /// The state is in the group's [`Awaited`].
    Awaiting,
    Walking(Walk),
    Done(Walk),
    Failed(String),
}

impl Comparison {
    fn is_open(&self) -> bool {
        matches!(self.state, State::Awaiting | State::Walking(_))
    }

    fn is_walking(&self) -> bool {
        matches!(self.state, State::Walking(_))
    }

    /// Takes over the walk if the group has applied the mark.
    fn sync(&mut self, group: &mut GroupReplica) {
        if let (State::Awaiting, Awaited::Come(walk)) = (&self.state, &group.standing.awaited) {
            self.state = State::Walking(**walk);
            group.standing.awaited = Awaited::Nothing;
        }
    }

    fn cancel(&mut self, group: &mut GroupReplica, reason: &str) {
        if self.is_open() {
            self.state = State::Failed(reason.into());
            group.standing.awaited = Awaited::Nothing;
            group.databases.end_capture();
        }
    }

    fn poll(&mut self, group: &mut GroupReplica) -> DigestAnswer {
        self.sync(group);
        self.polled_at = Instant::now();
        match &self.state {
            State::Awaiting => DigestAnswer::Awaiting(group.replica.id(), group.applied().0),
            State::Walking(walk) => DigestAnswer::Walking(walk.index, walk.digest.keys),
            State::Done(walk) => DigestAnswer::Done {
                index: walk.index,
                sum: walk.digest.sum,
                keys: walk.digest.keys,
            },
            State::Failed(reason) => DigestAnswer::failed(reason),
        }
    }
}

impl WorkerSnapshots {
    /// Handles a digest request for a group of this worker.
    pub fn answer_digest(&mut self, cx: &mut Context, request: DigestRequest) -> DigestAnswer {
        let is_data_group = cx.reader.map.knows(request.group);
        let Some(place) = cx.held_place(request.group).filter(|_| is_data_group) else {
            return DigestAnswer::failed("this node has no replica of the group");
        };
        let (group, token) = (&mut cx.groups[place], request.token);
        let is_snapshotting = self.is_running_at(place);
        let known = self.digests.by_place.get_mut(&place);
        match (request.ask, known.filter(|known| known.token == token)) {
            (DigestAsk::Mark, _) if !group.leads() => {
                DigestAnswer::busy("this node does not lead the group")
            }
            (DigestAsk::Mark, _) => {
                propose_mark(cx, place, token).map_or_else(DigestAnswer::busy, DigestAnswer::Marked)
            }
            (DigestAsk::Await | DigestAsk::Tell, Some(known)) => known.poll(group),
            (DigestAsk::End, Some(known)) => {
                known.cancel(group, "the comparison was ended");
                known.poll(group)
            }
            (DigestAsk::Await, None) => self.digests.start(place, group, token, is_snapshotting),
            (DigestAsk::Tell | DigestAsk::End, None) => {
                DigestAnswer::failed("unknown comparison: the node restarted, or it timed out")
            }
        }
    }
}

impl Digests {
    fn open(&self) -> usize {
        self.by_place.values().filter(|it| it.is_open()).count()
    }

    /// Whether the group's capture is in use, or may be at any moment.
    pub(super) fn is_open_at(&self, place: usize) -> bool {
        self.by_place.get(&place).is_some_and(Comparison::is_open)
    }

    fn start(
        &mut self,
        place: usize,
        group: &mut GroupReplica,
        token: u64,
        is_busy: bool,
    ) -> DigestAnswer {
        if self.is_open_at(place) {
            return DigestAnswer::busy("the group is already being compared");
        } else if is_busy {
            return DigestAnswer::busy("a snapshot of the group is being written");
        } else if self.open() >= OPEN_MAX {
            return DigestAnswer::busy("too many groups are being compared");
        }
        group.standing.awaited = Awaited::Mark(token);
        let comparison = Comparison {
            token,
            state: State::Awaiting,
            polled_at: Instant::now(),
        };
        self.by_place.insert(place, comparison);
        DigestAnswer::Awaiting(group.replica.id(), group.applied().0)
    }

    pub(crate) fn cancel(&mut self, place: usize, group: &mut GroupReplica, reason: &str) {
        if let Some(comparison) = self.by_place.get_mut(&place) {
            comparison.cancel(group, reason);
        }
    }

    pub fn cancel_all(&mut self, groups: &mut [GroupReplica], reason: &str) {
        for (&place, comparison) in &mut self.by_place {
            comparison.cancel(&mut groups[place], reason);
        }
    }

    /// The group's data is about to be replaced. A mark that is still awaited may arrive later.
    pub(crate) fn on_data_replaced(&mut self, place: usize, group: &mut GroupReplica) {
        if let Some(comparison) = self.by_place.get_mut(&place) {
            comparison.sync(group);
            if comparison.is_walking() {
                comparison.cancel(group, "a snapshot replaced the data during the comparison");
            }
        }
    }

    /// Picks up walks that have started and expires idle comparisons. Returns whether there is a
    /// walk to continue.
    pub(crate) fn maintain(&mut self, groups: &mut [GroupReplica]) -> bool {
        self.by_place.retain(|&place, comparison| {
            comparison.sync(&mut groups[place]);
            let idle = comparison.polled_at.elapsed();
            if idle > POLL_TIMEOUT {
                comparison.cancel(&mut groups[place], "the coordinator stopped polling");
            }
            idle <= KEPT_FOR
        });
        self.by_place.values().any(Comparison::is_walking)
    }

    /// Whether the next slice may go to a digest. Digests and snapshots alternate.
    pub(crate) fn takes_slice(&mut self, has_snapshots: bool) -> bool {
        self.has_slice = !self.has_slice || !has_snapshots;
        self.has_slice
    }

    /// Runs one slice of the first walk. Returns whether there is more to do.
    pub(crate) fn step(&mut self, groups: &mut [GroupReplica], slice: Duration) -> bool {
        let until = Instant::now() + slice;
        for (&place, comparison) in &mut self.by_place {
            if let State::Walking(walk) = &mut comparison.state {
                while !(groups[place].databases).digest_step(STEP_BYTES, &mut walk.digest) {
                    if Instant::now() >= until {
                        return true;
                    }
                }
                comparison.state = State::Done(*walk);
                break;
            }
        }
        self.by_place.values().any(Comparison::is_walking)
    }
}

/// Starts the walk if `entry`, which the group has just applied, is the mark that it awaits.
#[inline]
pub(crate) fn check_for_mark(group: &mut GroupReplica, entry: &LogEntry) {
    if let Awaited::Mark(token) = group.standing.awaited {
        if entry.kind == EntryKind::Commands && mark_of(&entry.data) == Some(token) {
            group.standing.awaited = Awaited::Come(Box::new(Walk {
                index: entry.index,
                digest: group.databases.begin_digest(),
            }));
        }
    }
}

/// Proposes a mark: an entry that holds only the group's clock and `token`. The writes of the
/// current turn follow it.
pub(crate) fn propose_mark(cx: &mut Context, place: usize, token: u64) -> Result<Index, String> {
    propose_stamped(cx, place, |clock_ms| {
        mark(Stamp {
            clock_ms,
            seed: token,
        })
    })
}

/// Proposes a small entry outside of a turn. `build` gets the group's clock.
pub(crate) fn propose_stamped(
    cx: &mut Context,
    place: usize,
    build: impl FnOnce(u64) -> Bytes,
) -> Result<Index, String> {
    let now = cx.refresh_clock();
    let clock = cx.groups[place].read_clock(now);
    let entry = build(clock.0);
    if let Some(wal) = &mut cx.log.wal {
        let bytes = record_bytes(2, 1, entry.len());
        // A leader must log a verdict on a full disk too, and its clock if that is why it leaves.
        let group = &cx.groups[place];
        let purpose = match group.standing.is_leaving || group.awaits_verdict() {
            true => Purpose::Frees,
            false => Purpose::Grows,
        };
        let reserved = wal.reserve(bytes, purpose);
        reserved.map_err(|error| error.to_string())?;
        cx.io.stats.log_appended_bytes.add(bytes as u64);
    }
    let group = &mut cx.groups[place];
    let proposed = group.replica.propose(entry);
    proposed.map_err(|error| error.to_string())?;
    // Invariant 2: no later stamp is older.
    group.clock.last = clock;
    let index = group.replica.last_index();
    cx.mark_ready(place);
    Ok(index)
}

#[cfg(test)]
mod tests;

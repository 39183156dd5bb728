//! A follower's linearizable reads (docs/design/reads.md, "Local reads"): whether it wants a read lease,
//! and which keys it may answer under one.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use ringfort_cluster::replica::ReadLease;
use ringfort_cluster::{Index, LogEntry, Monotonic};
use ringfort_store::Timestamp;

use super::unapplied_keys::UnappliedKeys;
use super::GroupReplica;
use crate::os::clock::steady_at;

/// A lease is kept while there is a read for every so many entries.
const ENTRIES_PER_READ_MAX: i64 = 4;
/// The group is write-heavy once the entries are this far ahead of that ratio, and until the reads
/// have made up for it.
const BALANCE_MAX: i64 = 64;
/// More reads in one tick change nothing. Not counting them keeps threads off a shared cache line.
const READS_COUNTED_MAX: u32 = 1024;

/// The leader's time may gain this much at once, when it is slewed after a late cycle.
const CLOCK_STEP_MS_MAX: u64 = 100;
/// Through drift and slewing, it may also gain one millisecond in this many.
const CLOCK_GAIN_RATIO: u64 = 4;

/// A key that a command is about to read.
#[derive(Clone, Copy)]
pub struct KeyToRead<'a> {
    pub database: u16,
    pub name: &'a [u8],
    pub hash: u64,
}

#[derive(Default)]
pub(super) struct LeasedReads {
    /// Reads since the last tick. Concurrent readers may lose counts.
    reads: AtomicU32,
    /// Present while a lease is wanted.
    unapplied: Option<Box<UnappliedKeys>>,
    /// Reads against entries.
    balance: i64,
    is_write_heavy: bool,
    /// The applied index at the last tick.
    counted: Index,
}

impl GroupReplica {
    /// Whether this follower's applied state has the latest value of a key. `now` must not be
    /// earlier than the arrival of the read.
    #[inline]
    pub fn may_read_as_follower(&self, key: KeyToRead, now: Monotonic) -> bool {
        let state = &self.leased_reads;
        self.count_follower_read();
        let Some((lease, unapplied)) = self.replica.read_lease().zip(state.unapplied.as_ref())
        else {
            return false;
        };
        // Only the leader's clock decides when a key expires.
        let horizon = || latest_leader_time(&lease, now).max(self.read_clock(steady_at(now)));
        let keyspace = self.databases.keyspace(key.database);
        (now < lease.until || planted!(ReadLeaseNeverEnds))
            && !unapplied.contains(key.hash, self.applied.0)
            && !keyspace.may_expire_by(key.name, key.hash, horizon)
    }

    /// Counts a read that a read lease would keep on this node.
    #[inline]
    pub fn count_follower_read(&self) {
        let reads = self.leased_reads.reads.load(Relaxed);
        if reads < READS_COUNTED_MAX {
            self.leased_reads.reads.store(reads + 1, Relaxed);
        }
    }

    /// Whether this replica holds a read lease.
    pub fn holds_read_lease(&self, now: Monotonic) -> bool {
        (self.replica.read_lease()).is_some_and(|lease| now < lease.until)
    }

    /// Whether a client has tried to read this follower since the last tick.
    pub fn has_follower_reads(&self) -> bool {
        self.standing.is_held && self.leased_reads.reads.load(Relaxed) > 0
    }

    /// The same for a group that gets no ticks. Resets the count.
    pub fn take_follower_reads(&mut self) -> bool {
        std::mem::take(self.leased_reads.reads.get_mut()) > 0 && self.standing.is_held
    }

    /// Whether the next ticks may request a lease that it does not have now.
    pub(super) fn awaits_read_lease(&self) -> bool {
        self.leased_reads.is_write_heavy
    }

    /// Requests, renews or returns the read lease. To be called on every tick. `is_useful`: the node
    /// has readers, and may serve them from its followers.
    pub fn tick_read_lease(&mut self, is_useful: bool, now: Monotonic) {
        let is_useful = is_useful && !self.standing.is_misaligned && !self.needs_repair();
        let slots = self.slots().len();
        let (state, applied) = (&mut self.leased_reads, self.applied.0);
        let reads = i64::from(std::mem::take(state.reads.get_mut()));
        let entries = (applied.0).saturating_sub(std::mem::replace(&mut state.counted, applied).0);
        // One entry per tick is free, so that an idle group recovers.
        let gain = 1 + reads * ENTRIES_PER_READ_MAX - entries.min(u32::MAX.into()) as i64;
        state.balance = match is_useful {
            true => (state.balance + gain).clamp(-BALANCE_MAX, BALANCE_MAX),
            false => 0,
        };
        state.is_write_heavy =
            state.balance == -BALANCE_MAX || state.is_write_heavy && state.balance < 0;
        if !is_useful || state.is_write_heavy || !self.standing.is_held || self.replica.is_leader()
        {
            state.unapplied = None;
            return self.replica.release_read_lease();
        }
        if !state.unapplied.as_ref().is_some_and(|it| it.suits(slots)) {
            let mut keys = UnappliedKeys::new(applied, &self.databases, slots);
            let mut entries: Vec<_> = self.replica.unapplied().collect();
            entries.retain(|entry| entry.index > applied);
            for entry in entries.into_iter().rev() {
                keys.record(entry, &self.databases);
            }
            state.unapplied = Some(keys);
        }
        self.replica.request_read_lease(now);
    }

    /// Records entries that the replica is about to write and acknowledge.
    #[inline]
    pub fn note_unapplied(&mut self, entries: &[LogEntry]) {
        let unapplied = &mut self.leased_reads.unapplied;
        // The next tick starts again.
        unapplied.take_if(|keys| entries.first().is_some_and(|it| !keys.is_continued_by(it)));
        if let Some(keys) = unapplied {
            for entry in entries {
                keys.record(entry, &self.databases);
            }
        }
    }

    /// To be called after entries were applied.
    #[inline]
    pub fn note_applied(&mut self) {
        let unapplied = self.leased_reads.unapplied.as_mut();
        if let Some(keys) = unapplied.filter(|_| self.pauses.current.is_none()) {
            keys.on_applied(self.applied.0, &self.databases);
        }
    }

    /// Moves the group's time into the range that its lease allows for the leader's, so that the TTLs
    /// in its replies do not depend on this node's wall clock.
    pub fn follow_leader_clock(&mut self, now: Timestamp) {
        let lease = self.replica.read_lease();
        if let Some(lease) = lease.filter(|it| now < steady_at(it.until)) {
            let ahead_ms = |at| lease.leader_clock_ms.wrapping_sub(steady_at(at).0) as i64;
            self.clock.ahead_ms =
                (self.clock.ahead_ms.max(ahead_ms(lease.received))).min(ahead_ms(lease.asked));
        }
    }
}

/// An upper bound on the group's time at the leader.
#[inline]
fn latest_leader_time(lease: &ReadLease, now: Monotonic) -> Timestamp {
    let elapsed_ms = now.since_us(lease.asked) / 1000;
    let gained_ms = elapsed_ms / CLOCK_GAIN_RATIO + CLOCK_STEP_MS_MAX;
    match planted!(ExpiryJudgedByFollower) {
        true => Timestamp(0),
        false => Timestamp(lease.leader_clock_ms.saturating_add(elapsed_ms + gained_ms)),
    }
}

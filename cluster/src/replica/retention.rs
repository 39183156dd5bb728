//! Decides how much of the applied log stays in memory. [`Config`](super::Config) has the per-replica limits. The
//! driver lowers them with a [`LogAllowance`], so that all replicas of a node fit into one budget. Does not affect the
//! log on disk.

use super::Replica;

/// For a lagging follower that is responsive, or was recently, this multiple of `tail_bytes_max` is kept.
const LAG_TAILS: usize = 4;

/// Writes are throttled to a rate that would use up the remaining catch-up allowance in this time, in microseconds. The
/// rate falls as the remainder shrinks.
const CATCH_UP_HORIZON_US: u64 = 4_000_000;

/// The longest time that an entry is delayed for a follower that catches up, in microseconds.
pub const WRITE_DELAY_US_MAX: u64 = 500_000;

/// One replica's share of the node's memory for applied log entries, in bytes. Unapplied entries are always kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogAllowance {
    /// While no follower is behind, and on followers.
    pub in_sync: usize,
    /// For followers that are behind or silent. One that needs more gets a snapshot.
    pub lagging: usize,
    /// From the start of a snapshot transfer until its receiver has the log that was written meanwhile.
    pub catching_up: usize,
    /// The tails and the limits on proposals in the replica's `Config` are for one shard. A shared group has this many
    /// times as much.
    pub shards: usize,
}

impl LogAllowance {
    /// Only the bounds of the replica's `Config` apply.
    pub const UNLIMITED: Self = Self {
        in_sync: usize::MAX,
        lagging: usize::MAX,
        catching_up: usize::MAX,
        shards: 1,
    };
}

impl Replica {
    /// Sets the allowance, and drops what exceeds it.
    pub fn set_log_allowance(&mut self, allowance: LogAllowance) {
        self.allowance = allowance;
        if self.solo.is_none() {
            self.compact();
        }
    }

    /// How long the driver should wait before proposing an entry of `bytes`, in microseconds. Zero until half of the
    /// catch-up allowance is used. Without this backpressure the log could outrun every snapshot, and the follower
    /// would never catch up.
    #[must_use]
    pub fn write_delay_us(&self, bytes: usize) -> u64 {
        if self.allowance.catching_up == usize::MAX {
            return 0;
        }
        let limit = self.allowance.catching_up.min(self.log_bytes_max);
        let left = limit.saturating_sub(self.log_bytes());
        if left > limit / 2 || !self.catching_up().any(|id| self.answers(id)) {
            return 0;
        }
        let delay_us = (bytes as u64).saturating_mul(CATCH_UP_HORIZON_US) / left.max(1) as u64;
        delay_us.min(WRITE_DELAY_US_MAX)
    }

    /// Whether a leader may propose an entry of `bytes`. One uncommitted entry is always allowed.
    #[inline]
    pub(super) fn has_room_for(&mut self, bytes: usize) -> bool {
        let (uncommitted, shards) = (self.raw.raft.uncommitted_size(), self.allowance.shards);
        if uncommitted > 0
            && uncommitted + bytes > self.uncommitted_bytes_max.saturating_mul(shards)
        {
            return false;
        }
        if self.alone || self.log_bytes() <= self.log_bytes_max {
            return true;
        }
        // Entries that are kept only for followers give way.
        self.compact();
        self.log_bytes() <= self.log_bytes_max.saturating_mul(shards)
    }

    /// Bytes appended to the log since the last call, including those already dropped. The driver uses this to size the
    /// allowance.
    pub fn take_appended_bytes(&mut self) -> usize {
        self.raw.raft.mut_store().take_appended_bytes()
    }

    /// Frees the memory reserved for entries and for messages in flight.
    pub fn release_buffers(&mut self) {
        self.raw.raft.maybe_free_inflight_buffers();
        self.raw.raft.mut_store().release_buffer();
    }

    /// Whether the allowance for catching up applies.
    #[must_use]
    pub fn serves_catch_up(&self) -> bool {
        self.catching_up().next().is_some()
    }

    /// Drops applied entries from memory. A group's only replica keeps none. Others keep a short tail, a longer one for
    /// silent followers, and more for those that are catching up or may return soon (`Replica::kept_for_followers`).
    #[inline]
    pub(super) fn compact(&mut self) {
        let applied = self.applied;
        if self.alone {
            self.raw.raft.mut_store().compact(applied, 0);
        } else if self.raw.raft.store().bytes() > self.in_sync_bytes() {
            self.compact_behind_followers();
        }
    }

    #[inline]
    fn in_sync_bytes(&self) -> usize {
        (self.tail_bytes_small.saturating_mul(self.allowance.shards)).min(self.allowance.in_sync)
    }

    #[cold]
    fn compact_behind_followers(&mut self) {
        let kept = self.kept_for_followers();
        let applied = self.applied;
        let log = self.log_bytes_max.min(match self.serves_catch_up() {
            true => self.allowance.catching_up,
            false => self.allowance.lagging,
        });
        let tail_max = self.tail_bytes_max.saturating_mul(self.allowance.shards);
        let lag = tail_max.saturating_mul(LAG_TAILS).min(log);
        let tail = match kept.some_are_silent {
            true => tail_max.min(self.allowance.lagging),
            // Leave headroom, so that the next entry does not trigger another compaction.
            false => self.in_sync_bytes() - self.in_sync_bytes() / 4,
        };
        let store = self.raw.raft.mut_store();
        store.compact(applied.min(kept.missing).min(kept.behind_snapshot), tail);
        store.compact(applied.min(kept.behind_snapshot), lag);
        store.compact(applied, log);
    }
}

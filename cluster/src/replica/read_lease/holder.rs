//! A follower's side of a read lease: it requests, holds and returns one.

use super::LeaseMessage;
use crate::replica::Replica;
use crate::types::{Index, Monotonic};

/// Grants are accepted for this many recent requests. An older one would have expired anyway.
const REQUESTS_KEPT: usize = 5;

/// A follower's read lease. All times but the last are on the follower's monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadLease {
    /// It covers reads that arrive before this time.
    pub until: Monotonic,
    /// When it was requested.
    pub asked: Monotonic,
    /// When the grant arrived.
    pub received: Monotonic,
    /// The shard's time at the leader, at some moment between those two.
    pub leader_clock_ms: u64,
}

#[derive(Debug)]
struct Held {
    lease: ReadLease,
    term: u64,
    /// Entries up to here may have been committed without this replica.
    base: Index,
}

#[derive(Debug, Default)]
pub(in crate::replica) struct Holder {
    held: Option<Held>,
    /// The requests whose grants are still welcome, oldest first.
    requests: Vec<Monotonic>,
}

impl Holder {
    /// Ends the lease, and voids the grants that are still on their way.
    pub fn give_up(&mut self) {
        self.held = None;
        self.requests.clear();
    }
}

impl Replica {
    /// The follower's lease, which may have expired. Until then, every write that anyone can have
    /// seen is applied here or is among the entries that [`ready`](Self::ready) has handed out.
    #[inline]
    #[must_use]
    pub fn read_lease(&self) -> Option<&ReadLease> {
        let held = self.holder.held.as_ref()?;
        (held.term == self.raw.raft.term && held.base <= self.applied).then_some(&held.lease)
    }

    /// Asks the leader for a read lease or its renewal. To be called on every tick for as long as one
    /// is wanted, and only if all replicas know read leases.
    pub fn request_read_lease(&mut self, now: Monotonic) {
        let asked = self.note_time(now);
        let Some(leader) = self.leader().filter(|leader| *leader != self.id()) else {
            return;
        };
        let (requests, interval_us) = (&mut self.holder.requests, self.timing.tick_us * 3 / 2);
        let is_recent = (requests.last()).is_some_and(|last| asked < last.plus_us(interval_us));
        // A replica that is not driven must not pile up requests.
        if is_recent || self.lease_messages.len() >= REQUESTS_KEPT {
            return;
        }
        if requests.len() == REQUESTS_KEPT {
            requests.remove(0);
        }
        requests.push(asked);
        self.send_lease_message(leader, LeaseMessage::Request { asked });
    }

    /// Returns the lease, so that writes need not wait for this replica.
    pub fn release_read_lease(&mut self) {
        let last = self.holder.requests.last().copied();
        self.holder.give_up();
        let leader = self.leader().filter(|leader| *leader != self.id());
        if let Some((leader, asked)) = leader.zip(last) {
            self.send_lease_message(leader, LeaseMessage::Release { asked });
        }
    }

    /// Whether a lease was requested and not released since.
    #[must_use]
    pub fn has_requested_read_lease(&self) -> bool {
        !self.holder.requests.is_empty()
    }

    pub(super) fn on_lease_grant(
        &mut self,
        asked: Monotonic,
        base: Index,
        length_us: u64,
        leader_clock_ms: u64,
    ) {
        // The leader counts from a later moment, but its clock may be faster (invariant 13).
        let timing = &self.timing;
        let length_us = length_us.min(timing.lease_us);
        let length_us = length_us.saturating_mul(timing.lease_us) / timing.election_timeout_us;
        let lease = ReadLease {
            until: asked.plus_us(length_us),
            asked,
            received: self.now,
            leader_clock_ms,
        };
        let (term, holder) = (self.raw.raft.term, &mut self.holder);
        let is_older = |held: &Held| held.term != term || held.lease.asked < asked;
        if holder.requests.contains(&asked) && holder.held.as_ref().is_none_or(is_older) {
            holder.held = Some(Held { lease, term, base });
        }
    }
}

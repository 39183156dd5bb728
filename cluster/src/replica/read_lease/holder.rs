//! A follower's side of a read lease: it requests, holds and returns one.

use std::sync::Arc;

use super::LeaseMessage;
use crate::replica::support::Support;
use crate::replica::Replica;
use crate::types::{Index, Monotonic, ReplicaId};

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
    /// The group's time at the leader, at some moment between those two.
    pub leader_clock_ms: u64,
}

#[derive(Debug)]
struct Held {
    lease: ReadLease,
    term: u64,
    /// Entries up to here may have been committed without this replica.
    base: Index,
    /// The support that renews it, and how far the group's time is ahead of the leader's steady clock.
    standing: Option<(Arc<Support>, u64)>,
}

impl Held {
    #[inline]
    fn latest(&self) -> ReadLease {
        let Some((support, ahead_ms)) = &self.standing else {
            return self.lease;
        };
        let mut renewed = support.read_lease();
        renewed.leader_clock_ms = renewed.leader_clock_ms.wrapping_add(*ahead_ms);
        match renewed.asked > self.lease.asked && renewed.until > self.lease.until {
            true => renewed,
            false => self.lease,
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::replica) struct Holder {
    held: Option<Held>,
    /// The requests for which a grant is still accepted, oldest first.
    requests: Vec<Monotonic>,
}

impl Holder {
    /// Ends the lease, and invalidates the grants that are still in flight.
    pub fn give_up(&mut self) {
        self.held = None;
        self.requests.clear();
    }

    /// Whether a lease is wanted that only further requests can obtain or renew.
    pub fn needs_renewal(&self) -> bool {
        !self.requests.is_empty() && !self.is_standing()
    }

    fn is_standing(&self) -> bool {
        let standing = self.held.as_ref().and_then(|held| held.standing.as_ref());
        standing.is_some_and(|(support, _)| !support.has_ended())
    }
}

impl Replica {
    /// The follower's lease, which may have expired. Until then, every write that anyone can have
    /// seen is applied here or is among the entries that [`ready`](Self::ready) has handed out.
    #[inline]
    #[must_use]
    pub fn read_lease(&self) -> Option<ReadLease> {
        let held = self.holder.held.as_ref()?;
        (held.term == self.raw.raft.term && held.base <= self.applied).then(|| held.latest())
    }

    /// Asks the leader for a read lease or its renewal. Call it on every tick while a lease is wanted, and only if all
    /// replicas run a version that has read leases.
    pub fn request_read_lease(&mut self, now: Monotonic) {
        let asked = self.note_time(now);
        let Some(leader) = self.leader().filter(|leader| *leader != self.id()) else {
            return;
        };
        if self.holder.is_standing() {
            return;
        }
        let (requests, interval_us) = (&mut self.holder.requests, self.timing.tick_us * 3 / 2);
        let is_recent = (requests.last()).is_some_and(|last| asked < last.plus_us(interval_us));
        // Bounds the queue if the driver does not call `ready`.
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
        let lease = ReadLease {
            until: asked.plus_us(self.timing.usable_us(length_us)),
            asked,
            received: self.now,
            leader_clock_ms,
        };
        let (term, holder) = (self.raw.raft.term, &mut self.holder);
        let is_older = |held: &Held| held.term != term || held.lease.asked < asked;
        if holder.requests.contains(&asked) && holder.held.as_ref().is_none_or(is_older) {
            holder.held = Some(Held {
                lease,
                term,
                base,
                standing: None,
            });
        }
    }

    pub(super) fn on_standing_lease(
        &mut self,
        leader: ReplicaId,
        asked: Monotonic,
        token: u64,
        ahead_ms: u64,
    ) {
        let support = self
            .ties
            .support_of(leader)
            .filter(|it| it.token() == token);
        // The grant of another request may have another base.
        let is_it = |held: &&mut Held| held.term == self.raw.raft.term && held.lease.asked == asked;
        if let Some((held, support)) = self.holder.held.as_mut().filter(is_it).zip(support) {
            held.standing = Some((support.clone(), ahead_ms));
        }
    }
}

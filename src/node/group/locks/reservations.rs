//! Orders the transactions that wait at several groups at once, so that they cannot deadlock.
//!
//! The queue is sorted by *ticket*. A transaction first reserves a place at the end of each group's queue, and gets its ticket there. It
//! then waits in all of them with the highest of those tickets. A reservation blocks later commands until it is used, and a group never
//! issues a ticket below one that it has seen. So every transaction waits only for lower tickets. This is Skeen's algorithm for atomic
//! multicast.

use ringfort_cluster::Monotonic;
use ringfort_store::{canonical_int, TransactionId};

use super::{claim_of, cost, locker, Admission, Claim, Locks, Waiting, LOST, QUEUE_FULL};
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;

/// The mode of an RF.LOCK or RF.LOCKALL that reserves a place. The reply is its ticket.
pub const RESERVE: &[u8] = b"RESERVE";
const QUEUE: &[u8] = b"QUEUE";

/// A position in the queues of all groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

impl Ticket {
    /// Stands for the end of the queue. A transaction that waits at only one group needs no reservation.
    pub const NONE: Self = Self(0);

    /// The mode of an RF.LOCK or RF.LOCKALL that waits with this ticket.
    pub fn mode(self) -> Vec<u8> {
        [QUEUE, itoa::Buffer::new().format(self.0).as_bytes()].concat()
    }

    pub fn of_mode(mode: &[u8]) -> Option<Self> {
        let number = canonical_int(mode.strip_prefix(QUEUE)?)?;
        u64::try_from(number).ok().map(Self)
    }
}

impl Waiting {
    /// A command for the end of the queue.
    pub(super) fn new(command: Forwarded, claim: Claim, since: Monotonic) -> Self {
        Self {
            command,
            claim,
            since,
            ticket: Ticket::NONE,
            is_reservation: false,
            waits_elsewhere: false,
        }
    }

    /// Transactions with equal tickets have the same order in every group.
    fn position(&self) -> (Ticket, Option<TransactionId>) {
        (self.ticket, locker(&self.command))
    }
}

impl Locks {
    /// Adds a command to the queue.
    pub(super) fn enqueue(&mut self, mut waiting: Waiting) {
        self.claims.add(waiting.claim.as_deref());
        self.waiting_bytes += cost(&waiting.command);
        if waiting.ticket == Ticket::NONE {
            waiting.ticket = Ticket(self.last_ticket.0 + 1);
        }
        self.last_ticket = self.last_ticket.max(waiting.ticket);
        let position = waiting.position();
        let at = self.waiting.partition_point(|it| it.position() < position);
        self.waiting.insert(at, waiting);
    }

    /// Admits a step in the mode [`RESERVE`]. Idempotent.
    pub fn reserve(
        &mut self,
        step: &Invocation,
        id: TransactionId,
        now: Monotonic,
        command: Forwarded,
    ) -> Admission {
        if self.is_full() {
            return Admission::Refused(QUEUE_FULL);
        }
        self.has_had_reservations = true;
        if self.ticket_of(id).is_none() {
            self.enqueue(Waiting {
                is_reservation: true,
                ..Waiting::new(command, claim_of(step), now)
            });
        }
        Admission::GoesOn
    }

    /// The ticket with which a transaction is in the queue.
    pub fn ticket_of(&self, id: TransactionId) -> Option<Ticket> {
        let mut all = self.waiting.iter();
        let found = all.find(|it| locker(&it.command) == Some(id));
        found.map(|it| it.ticket)
    }

    /// Admits a step that replaces its transaction's reservation. It takes the locks in [`Locks::take_ready`], even if they are free.
    pub fn use_reservation(
        &mut self,
        step: &Invocation,
        id: TransactionId,
        ticket: Ticket,
        now: Monotonic,
        command: Forwarded,
    ) -> Admission {
        if self.ticket_of(id).is_none_or(|own| ticket < own) {
            return Admission::Refused(LOST);
        }
        self.dismiss(|it| locker(&it.command) == Some(id));
        self.enqueue(Waiting {
            ticket,
            waits_elsewhere: true,
            ..Waiting::new(command, claim_of(step), now)
        });
        Admission::Waits
    }

    /// Whether a step in the mode `WAIT` may wait. Its coordinator does not know yet that the upgrade is complete. It waits at its groups
    /// in ascending order, and could deadlock with one that has a ticket.
    pub fn allows_ordered_wait(&self) -> bool {
        !self.has_had_reservations
    }
}

#[cfg(test)]
mod tests;

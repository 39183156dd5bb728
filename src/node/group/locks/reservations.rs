//! Orders the transactions that wait at several groups at once, so that they cannot deadlock.
//!
//! The queue is sorted by *ticket*. A transaction first reserves a place at the end of each group's queue, and gets its ticket there. It
//! then waits in all of them with the highest of those tickets. A reservation blocks later commands until it is used, and a group never
//! issues a ticket below one that it has seen. So every transaction waits only for lower tickets. This is Skeen's algorithm for atomic
//! multicast.

use ringfort_cluster::Monotonic;
use ringfort_commands::steps::{Ticket, LOST};
use ringfort_store::TransactionId;

use super::{claim_of, cost, locker, Admission, Claim, Locks, Waiting, QUEUE_FULL};
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;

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
        let id = locker(&waiting.command);
        debug_assert!(
            id.is_none_or(|it| self.ticket_of(it).is_none()),
            "invariant 20: a transaction has one place"
        );
        self.claims.add(waiting.claim.as_deref());
        self.waiting_bytes += cost(&waiting.command);
        if waiting.ticket == Ticket::NONE {
            waiting.ticket = Ticket(self.last_ticket.0 + 1);
            let last = self.waiting.back();
            assert!(
                last.is_none_or(|it| it.ticket < waiting.ticket),
                "invariant 20: a new ticket is the highest"
            );
        }
        self.last_ticket = self.last_ticket.max(waiting.ticket);
        let position = waiting.position();
        let at = self.waiting.partition_point(|it| it.position() < position);
        self.waiting.insert(at, waiting);
    }

    /// Admits a step in the mode [`Reserve`](ringfort_commands::steps::LockMode::Reserve). Idempotent.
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
}

#[cfg(test)]
mod tests;

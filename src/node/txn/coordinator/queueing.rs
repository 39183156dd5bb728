//! Waits for the locks of the contended groups, at all of them at once.
//!
//! With more than one such group, that takes a round of [reservations](crate::group::locks::reservations) first. No lock is held
//! during that round, so its cost overlaps with the transactions ahead.

use super::Replied;
use ringfort_commands::steps::{Answer, LockMode, Ticket};

use super::{Coordinator, Protocol, Stage, Step};

impl Coordinator {
    /// Whether the participants `first`, which are to be locked before the others, still need their reservations.
    pub(super) fn must_reserve(&self, first: &[usize]) -> bool {
        first.len() > 1 && self.ticket == Ticket::NONE
    }

    /// `step_of` builds a participant's step for a mode.
    pub(super) fn reserve(
        &mut self,
        first: Vec<usize>,
        step_of: fn(&mut Self, usize, LockMode) -> Step,
    ) -> Vec<Step> {
        assert_ne!(
            self.protocol,
            Protocol::Optimistic,
            "invariant 20: every reservation is used or released"
        );
        self.stage = Stage::Reserving;
        let reserve = |at: usize| {
            self.participants[at].is_reserved = true;
            step_of(self, at, LockMode::Reserve)
        };
        first.into_iter().map(reserve).collect()
    }

    pub(super) fn reserved(&mut self, at: usize, reply: Replied) -> Vec<Step> {
        match reply.answer {
            Answer::Number(ticket) => self.ticket = self.ticket.max(Ticket(ticket as u64)),
            _ => self.fail(at, reply),
        }
        match self.is_exclusive() {
            true => self.when_all_replied(Self::lock_next_groups),
            false => self.when_all_replied(Self::fetch_keys),
        }
    }

    /// The mode in which a participant without locks asks for them.
    pub(super) fn lock_mode(&self, at: usize) -> LockMode {
        let participant = &self.participants[at];
        match participant.is_contended || participant.is_reserved {
            true => LockMode::Queue(self.ticket),
            false => LockMode::Try,
        }
    }
}

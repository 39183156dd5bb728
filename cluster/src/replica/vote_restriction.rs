//! Lets a replica that may have lost acknowledged entries rejoin its group, after all replicas have agreed on which one
//! to elect. Until it has caught up with that replica, it votes for no other. See [`crate::suspects`].

use super::{Message, Replica};
use crate::types::{ReplicaId, Term};
use raft::INVALID_ID;

/// The only candidate that a replica may support, until its log has an entry of a term after `term`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct VoteRestriction {
    to: ReplicaId,
    term: Term,
}

impl Replica {
    /// Rejoins the group in the terms after `term`. The replica then votes only for `to` or for a candidate with an
    /// entry of such a term, and campaigns only if it is `to` itself. The restriction ends with its first entry of such
    /// a term, because any log with one extends the log of the elected replica.
    ///
    /// Returns false, and does nothing, if the replica is or has a leader, is past `term`, or is writing. The
    /// restriction is not persisted: a replica that restarts before [`Replica::is_past`] holds for `term` must be kept
    /// from participating.
    pub fn restrict_vote(&mut self, to: ReplicaId, term: Term) -> bool {
        let has_leader = self.hears_leader();
        let raft = &mut self.raw.raft;
        let is_free = !has_leader && raft.term <= term.get();
        if self.in_flight.is_some() || self.solo.is_some() || !is_free {
            return false;
        }
        // Invariant 5: it is unknown in which terms up to this one the replica has voted.
        raft.become_follower(term.get(), INVALID_ID);
        self.vote_restriction = Some(VoteRestriction { to, term });
        true
    }

    /// The term passed to `restrict_vote`. It is kept until the process exits.
    #[must_use]
    pub fn vote_restriction_term(&self) -> Option<Term> {
        self.vote_restriction
            .map(|vote_restriction| vote_restriction.term)
    }

    /// Whether its log has an entry of a term after `term`.
    #[must_use]
    pub fn is_past(&self, term: Term) -> bool {
        self.last_entry().0 > term
    }

    fn vote_restriction(&self) -> Option<VoteRestriction> {
        self.vote_restriction
            .filter(|vote_restriction| !self.is_past(vote_restriction.term))
    }

    /// Whether the restriction forbids it to campaign.
    pub(super) fn must_not_stand(&self) -> bool {
        self.vote_restriction()
            .is_some_and(|vote_restriction| vote_restriction.to != self.id())
    }

    /// Whether the restriction allows it to respond to this candidate.
    pub(super) fn may_help(&self, candidate: &Message) -> bool {
        self.vote_restriction().is_none_or(|vote_restriction| {
            candidate.from == vote_restriction.to.get()
                || candidate.log_term > vote_restriction.term.get()
        })
    }
}

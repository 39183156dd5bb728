//! The replica of a group that was split off another one.
//!
//! Its log continues after the parent's split entry, in the next term. So every replica that has the
//! child's data is in that term already, and none can be a candidate in it. That leaves the term to
//! the one replica that the entry names, which saves an election.

use super::{HardState, Membership, Replica, Restored};
use crate::types::{Index, ReplicaId, Term};
use raft::INVALID_ID;

impl Restored {
    /// The state of a child whose log begins at `start`. `before` is the hard state of the empty replica that it
    /// replaces.
    #[must_use]
    pub fn of_child(start: (Index, Term), membership: Membership, before: HardState) -> Self {
        let (index, term) = start;
        Self {
            hard_state: HardState {
                term: term.max(before.term),
                vote: match before.term >= term {
                    true => before.vote,
                    false => ReplicaId(0),
                },
                commit: index,
            },
            snapshot_index: index,
            snapshot_term: term,
            membership,
            entries: Vec::new(),
            applied: index,
        }
    }
}

impl Replica {
    /// Lets a new child vote immediately, so that its leadership can be transferred. The replica must never have run
    /// before, because it would have forgotten its promises (invariant 5).
    pub fn begin_without_promises(&mut self) {
        self.was_restarted = false;
    }

    /// Makes a new child the leader of its first term, unless it knows of a later one. The caller must ensure that this
    /// happens at most once for the child, even across restarts.
    pub fn lead_first_term(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.term == self.applied_term.get() && raft.promotable() {
            raft.become_follower(raft.term - 1, INVALID_ID);
            raft.become_candidate();
            raft.become_leader();
            raft.bcast_append();
        }
    }
}

//! Forced recovery: makes a replica the only voter, because the operator has declared that the majority of its group is
//! permanently lost. [`crate::recover`] chooses the replica, and this module carries out the change.
//!
//! The replica becomes leader in a term that no other replica can have reached, and appends
//! [`MembershipChange::Force`], which makes it the voter and the other survivors learners. That entry commits all
//! earlier ones, even those that the old majority may never have accepted, because they may have been acknowledged. All
//! of this is one WAL record, so a crash leaves the group in either the old or the new state, and a restart needs no
//! special handling.

use super::lease::Lease;
use super::{EntryKind, HardState, Membership, MembershipChange, Replica};
use crate::codec;
use crate::types::{Epoch, Index, ReplicaId, Term};
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};
use raft::{StateRole, INVALID_ID};

/// The parameters of a forced recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Force {
    /// The term in which the replica becomes leader.
    pub term: Term,
    /// The other survivors.
    pub learners: Vec<ReplicaId>,
    /// The minimum epoch of the new membership.
    pub epoch: Epoch,
}

/// A forced change that has been appended but not yet applied.
#[derive(Debug)]
pub(super) struct Forcing {
    /// The index of the change.
    at: Index,
    /// The membership as of the last applied entry, as log replay would compute it.
    applied: Membership,
}

impl Replica {
    /// Makes this replica the only voter. Returns false, and does nothing, if it is the leader, has already reached the
    /// term, is writing, or has not applied everything delivered. As always, the next output of `ready` must be written
    /// before anything else is done. If that write fails, the change has not happened.
    pub fn force(&mut self, force: &Force) -> bool {
        let raft = &self.raw.raft;
        let unstable = &raft.raft_log.unstable;
        let is_at_rest = self.in_flight.is_none()
            && self.solo.is_none()
            && (self.delivered == self.applied || self.is_stalled)
            && unstable.entries.is_empty()
            && unstable.snapshot.is_none();
        let is_free = raft.state != StateRole::Leader && raft.term < force.term.get();
        let change = MembershipChange::Force {
            voter: self.id(),
            learners: force.learners.clone(),
            epoch: force.epoch,
        };
        let forced = self.after_all().after(&change);
        let Some(forced) = forced.filter(|_| is_at_rest && is_free) else {
            return false;
        };
        let (state, before) = (self.hard_state(), self.membership());
        self.drop_ties();
        // The new `raft` delivers the entries of a stalled driver again.
        self.delivered = self.applied;
        self.changes_due.clear();
        self.begin_alone(state, forced, force.term);
        let appended = self.append_change(&change);
        let at = appended.expect("a new leader has room for an entry").index;
        self.forcing = Some(Forcing {
            at,
            applied: before,
        });
        (self.vote_restriction, self.transfer) = (None, None);
        self.sending.clear();
        self.lease = Lease::default();
        self.note_membership();
        true
    }

    /// The membership after all entries in the log, committed or not.
    fn after_all(&self) -> Membership {
        let store = self.raw.raft.store();
        let mut membership = self.membership();
        let changes = store
            .all()
            .filter(|entry| entry.index > self.applied && entry.kind == EntryKind::Membership);
        for entry in changes {
            let change = codec::decode::<MembershipChange>(&entry.data).ok();
            if let Some(next) = change.and_then(|change| membership.after(&change)) {
                membership = next;
            }
        }
        membership
    }

    /// Creates a new `raft` over the same log, as the only voter and the leader of `term`.
    fn begin_alone(&mut self, state: HardState, membership: Membership, term: Term) {
        let mut store = std::mem::take(self.raw.raft.mut_store());
        store.note_hard_state(state);
        store.set_membership(membership);
        let raft = self.renew_raft(store);
        // Invariant 5: it has not voted in this term before, and its vote is written together with the entries.
        raft.become_follower(term.get() - 1, INVALID_ID);
        raft.become_candidate();
        raft.become_leader();
    }

    /// Applies a change up to and including the forced one, and returns the resulting membership. Returns `None` if no
    /// forced change is pending.
    pub(super) fn apply_while_forcing(
        &mut self,
        index: Index,
        change: &MembershipChange,
    ) -> Option<Membership> {
        let forcing = self.forcing.as_mut()?;
        if let Some(next) = forcing.applied.after(change) {
            forcing.applied = next;
        }
        if index < forcing.at {
            return Some(forcing.applied.clone());
        }
        let applied = self.forcing.take().map(|forcing| forcing.applied);
        let membership = self.membership();
        // Invariant 8: log replay yields the same membership.
        assert!(
            applied.as_ref() == Some(&membership),
            "invariant 8: {} was forced to {membership:?} and comes to {applied:?}",
            self.group.name()
        );
        self.note_membership();
        Some(membership)
    }

    /// Applies another replica's forced change to `raft`, by entering a joint membership and leaving it immediately.
    pub(super) fn follow_forced(
        &mut self,
        before: &Membership,
        voter: ReplicaId,
        learners: &[ReplicaId],
    ) -> Option<ConfState> {
        let leave = ConfChangeV2::default();
        if before.is_joint() {
            self.raw.apply_conf_change(&leave).ok()?;
        }
        let stays = |id: &ReplicaId| *id == voter || learners.contains(id);
        let members = [&before.voters, &before.outgoing, &before.learners];
        let members = members.into_iter().flatten().copied();
        let change = |id: ReplicaId, change_type| ConfChangeSingle {
            node_id: id.get(),
            change_type,
            ..Default::default()
        };
        let mut gone: Vec<ReplicaId> = members.filter(|id| !stays(id)).collect();
        gone.sort_unstable();
        gone.dedup();
        let mut changes = vec![change(voter, ConfChangeType::AddNode)];
        let learn = learners.iter();
        changes.extend(learn.map(|id| change(*id, ConfChangeType::AddLearnerNode)));
        let go = gone.into_iter();
        changes.extend(go.map(|id| change(id, ConfChangeType::RemoveNode)));
        let enter = ConfChangeV2 {
            changes: changes.into(),
            transition: ConfChangeTransition::Explicit,
            ..Default::default()
        };
        self.raw.apply_conf_change(&enter).ok()?;
        self.raw.apply_conf_change(&leave).ok()
    }
}

//! Membership changes and leadership transfers: how the leader starts them, and how each replica applies a committed
//! change.

use super::membership::{
    check_change, ChangeError, ChangeTicket, Matched, Membership, MembershipChange, Situation,
    UnreadableChange,
};
use super::{EntryKind, LogEntry, Replica};
use crate::codec;
use crate::types::{Epoch, Index, Monotonic, ReplicaId, Term};
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType};
use raft::{Progress, ProgressState, StateRole};

/// A leadership transfer in progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeadershipTransfer {
    to: ReplicaId,
    term: u64,
    deadline: Monotonic,
}

/// Why a leadership transfer was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("this replica does not lead the group")]
    NotLeader,
    /// A write is in progress. Retry soon.
    #[error("the group is busy")]
    Busy,
    /// One transfer at a time.
    #[error("a leadership transfer to replica {0} is already in progress")]
    Running(ReplicaId),
    /// Only another voter can lead.
    #[error(
        "replica {0} cannot lead the group: it must be another voter that is not being removed"
    )]
    NotAnotherVoter(ReplicaId),
    /// The target has not responded, is waiting for a snapshot, or has not seen the last membership change.
    #[error("replica {0} has not caught up enough to lead the group; try again soon")]
    NotFollowing(ReplicaId),
}

impl Replica {
    /// Proposes a membership change. The ticket determines its outcome from the entries that are applied later.
    ///
    /// # Errors
    /// [`ChangeError`]; nothing was proposed.
    pub fn propose_change(
        &mut self,
        change: MembershipChange,
    ) -> Result<ChangeTicket, ChangeError> {
        self.check_may_change()?;
        // Until then, the leader may not know of every committed change.
        if !self.has_applied_own_term() {
            return Err(ChangeError::TooNew);
        }
        if self.raw.raft.has_pending_conf() {
            return Err(ChangeError::Running);
        }
        self.propose_checked(change)
    }

    /// Like [`propose_change`](Self::propose_change), but does not check for a change in progress. This is a deliberate
    /// bug that the simulator must detect.
    ///
    /// # Errors
    /// As above, except for [`ChangeError::TooNew`] and [`ChangeError::Running`].
    #[cfg(any(test, feature = "testing"))]
    pub fn propose_change_meanwhile(
        &mut self,
        change: MembershipChange,
    ) -> Result<ChangeTicket, ChangeError> {
        self.check_may_change()?;
        self.propose_checked(change)
    }

    fn check_may_change(&self) -> Result<(), ChangeError> {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            return Err(ChangeError::NotLeader);
        }
        let is_busy = self.is_writing() || !self.may_leave_solo();
        match is_busy || raft.lead_transferee.is_some() {
            true => Err(ChangeError::Busy),
            false => Ok(()),
        }
    }

    fn propose_checked(&mut self, change: MembershipChange) -> Result<ChangeTicket, ChangeError> {
        let situation = Situation {
            membership: self.raw.raft.store().membership(),
            leader: self.id(),
            first_index: self.first_index(),
            last_index: self.last_index(),
            lag_max: self.promote_lag_entries_max,
            progress: &|id| self.matched(id),
        };
        check_change(&change, &situation)?;
        self.leave_solo();
        self.append_change(&change)
    }

    /// Equivalent to `RawNode::propose_conf_change`, but uses our own encoding instead of protobuf.
    pub(super) fn append_change(
        &mut self,
        change: &MembershipChange,
    ) -> Result<ChangeTicket, ChangeError> {
        let data = codec::encode(change).expect("a change is a few bytes long");
        let entry = Entry {
            entry_type: EntryType::EntryConfChangeV2,
            data: data.into(),
            ..Default::default()
        };
        let raft = &mut self.raw.raft;
        if !raft.append_entry(&mut [entry]) {
            return Err(ChangeError::Busy);
        }
        let index = raft.raft_log.last_index();
        raft.pending_conf_index = index;
        raft.bcast_append();
        Ok(ChangeTicket {
            index: Index(index),
            term: Term(raft.term),
        })
    }

    /// Applies a committed membership change. Call it exactly once, in log order, before passing the entry's index to
    /// [`applied`](Self::applied). Returns the new membership, which the driver persists together with the applied
    /// index (invariant 9).
    ///
    /// An invalid change leaves the membership and its epoch unchanged on every replica.
    ///
    /// # Errors
    /// If the entry is corrupt. The replica must not be used afterwards.
    pub fn apply_membership(&mut self, entry: &LogEntry) -> Result<Membership, UnreadableChange> {
        assert!(
            !self.is_writing(),
            "apply_membership() while a write is under way"
        );
        // Invariant 9: once, and in order.
        assert!(
            self.changes_due.front() == Some(&entry.index) && entry.index > self.applied,
            "invariant 9: {} would carry out the membership change at {} out of its turn",
            self.group.name(),
            entry.index
        );
        let unreadable = |source| UnreadableChange {
            index: entry.index,
            source,
        };
        let change: MembershipChange = codec::decode(&entry.data).map_err(unreadable)?;
        self.changes_due.pop_front();
        self.last_change = entry.index;
        self.end_all_grants();
        // A quorum of the old membership proves nothing under the new one.
        self.lease.reset();
        if self.is_leader() {
            self.drop_ties();
        }
        self.raw.raft.read_only.pending_read_index.clear();
        self.raw.raft.read_only.read_index_queue.clear();
        if let Some(membership) = self.apply_while_forcing(entry.index, &change) {
            return Ok(membership);
        }
        let before = self.membership();
        if let Some((state, epoch)) = self.change_raft(&before, &change) {
            let membership = Membership::from_raft(&state, epoch);
            self.raw.raft.mut_store().set_membership(membership);
            self.note_membership();
        }
        let membership = self.membership();
        // Invariant 8: log replay, which does not use `raft`, yields the same membership.
        assert!(
            before.after(&change).as_ref().unwrap_or(&before) == &membership,
            "invariant 8: {} has {membership:?} after {change:?} on {before:?}",
            self.group.name()
        );
        Ok(membership)
    }

    /// Applies a change to `raft`. Returns `None` if the change is invalid.
    fn change_raft(
        &mut self,
        before: &Membership,
        change: &MembershipChange,
    ) -> Option<(ConfState, Epoch)> {
        let MembershipChange::Force {
            voter,
            learners,
            epoch,
        } = change
        else {
            let state = self.raw.apply_conf_change(&change.to_raft()).ok()?;
            return Some((state, before.epoch.next()));
        };
        before.after(change)?;
        let state = self.follow_forced(before, *voter, learners)?;
        Some((state, (*epoch).max(before.epoch.next())))
    }

    /// Updates the state that is derived from the membership.
    pub(super) fn note_membership(&mut self) {
        let (id, raft) = (self.id(), &mut self.raw.raft);
        let membership = raft.store().membership();
        self.one_voter = membership.is_one_voter() && membership.voters == [id];
        self.alone = self.one_voter && membership.learners.is_empty();
        self.heard.retain(|member| membership.contains(member));
        if raft.state == StateRole::Leader && !membership.votes(id) {
            // `raft` would remain the leader, and fail when it looks up its own progress.
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Leaves a joint membership as soon as possible, including one entered by an earlier leader. A leader that is not
    /// among the incoming voters transfers its leadership first.
    pub(super) fn end_joint_state(&mut self) {
        let raft = &self.raw.raft;
        let membership = raft.store().membership();
        let possible = membership.is_joint()
            && raft.state == StateRole::Leader
            && !self.is_writing()
            && raft.lead_transferee.is_none()
            && !raft.has_pending_conf()
            && self.has_applied_own_term();
        if !possible {
            return;
        }
        if membership.voters.contains(&self.id()) {
            // Refused when too much is uncommitted; the next tick tries again.
            let _ = self.append_change(&MembershipChange::Leave);
            return;
        }
        let ready = |&id: &ReplicaId| self.could_lead(id);
        let voters = membership.voters.iter().copied().filter(ready);
        let furthest = voters.max_by_key(|&id| self.matched(id).map(|matched| matched.index));
        if let Some(to) = furthest {
            let _ = self.transfer_leadership(to, self.now);
        }
    }

    /// The leader's view of a member's replication progress. `None` for non-members, or if this is not the leader.
    #[must_use]
    pub fn matched(&self, id: ReplicaId) -> Option<Matched> {
        if !self.is_leader() {
            return None;
        }
        if let Some(solo) = &self.solo {
            let itself = Matched {
                index: solo.committed(),
                follows: true,
                answers: true,
            };
            return (id == self.id()).then_some(itself);
        }
        let progress = self.raw.raft.prs().get(id.get())?;
        Some(Matched {
            index: Index(progress.matched),
            follows: self.follows(progress),
            answers: self.answers(id),
        })
    }

    /// Transfers leadership to another voter. First gives up the lease for the rest of this term and revokes all read
    /// leases. The transfer fails after one election timeout, and this replica then campaigns again immediately.
    ///
    /// # Errors
    /// [`TransferError`]; nothing has changed, including the lease.
    pub fn transfer_leadership(
        &mut self,
        to: ReplicaId,
        now: Monotonic,
    ) -> Result<(), TransferError> {
        let now = self.note_time(now);
        self.check_transfer(to)?;
        // Invariant 6: give up the lease first.
        self.give_up_lease();
        self.revoke_grants();
        self.transfer = Some(LeadershipTransfer {
            to,
            term: self.raw.raft.term,
            deadline: now.plus_us(self.timing.election_timeout_us),
        });
        self.raw.transfer_leader(to.get());
        Ok(())
    }

    /// Checks whether leadership could be transferred to `to` now.
    ///
    /// # Errors
    /// [`TransferError`].
    pub fn check_transfer(&self, to: ReplicaId) -> Result<(), TransferError> {
        if !self.is_leader() {
            return Err(TransferError::NotLeader);
        }
        if let Some(transfer) = self.transfer {
            return Err(TransferError::Running(transfer.to));
        }
        if self.is_writing() {
            return Err(TransferError::Busy);
        }
        let membership = self.raw.raft.store().membership();
        if to == self.id() || !membership.voters.contains(&to) {
            return Err(TransferError::NotAnotherVoter(to));
        }
        if !self.could_lead(to) {
            return Err(TransferError::NotFollowing(to));
        }
        Ok(())
    }

    /// Whether a member is replicating normally. This includes a probed member whose log is complete: after a snapshot,
    /// `raft` keeps probing until there is a new entry, and an idle group has none.
    fn follows(&self, progress: &Progress) -> bool {
        let is_at_end = progress.matched == self.raw.raft.raft_log.last_index();
        match progress.state {
            ProgressState::Replicate => true,
            ProgressState::Probe => is_at_end,
            ProgressState::Snapshot => false,
        }
    }

    /// Whether a follower is recent enough to become leader. It cannot campaign until it has applied the membership
    /// changes that it knows to be committed.
    fn could_lead(&self, id: ReplicaId) -> bool {
        let progress = self.raw.raft.prs().get(id.get());
        progress.is_some_and(|progress| {
            self.follows(progress) && progress.committed_index >= self.last_change.get()
        })
    }

    /// Whether another voter has caught up enough to take over leadership now, as far as this leader knows.
    #[must_use]
    pub fn could_take_over(&self, id: ReplicaId) -> bool {
        let membership = self.raw.raft.store().membership();
        let is_other_voter = id != self.id() && membership.voters.contains(&id);
        is_other_voter && self.has_caught_up(id) && self.could_lead(id)
    }

    /// The target of the leadership transfer in progress.
    #[must_use]
    pub fn transferring_to(&self) -> Option<ReplicaId> {
        self.transfer.map(|transfer| transfer.to)
    }

    /// Ends a transfer that has succeeded or timed out.
    pub(super) fn expire_transfer(&mut self) {
        let Some(transfer) = self.transfer else {
            return;
        };
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Leader || raft.term != transfer.term {
            self.transfer = None;
            return;
        }
        if raft.lead_transferee.is_some() && self.now < transfer.deadline {
            return;
        }
        self.transfer = None;
        // The `MsgTimeoutNow` may still be in flight, and its receiver would be elected regardless of promises.
        // Starting a new term invalidates it. No pre-vote is needed, because this replica is the leader.
        raft.abort_leader_transfer();
        let term = raft.term;
        raft.become_follower(term, raft::INVALID_ID);
        let stand = Message {
            msg_type: MessageType::MsgTimeoutNow,
            from: raft.id,
            ..Default::default()
        };
        let _ = raft.step(stand);
    }

    /// Whether this replica has applied an entry of its current term. Until then a leader knows neither the full commit
    /// index nor the last stamp in its log, and must not propose commands.
    #[inline]
    #[must_use]
    pub fn has_applied_own_term(&self) -> bool {
        self.applied_term.get() == self.raw.raft.term
    }

    pub(super) fn note_delivered(&mut self, entry: &LogEntry) {
        if entry.kind == EntryKind::Membership {
            self.changes_due.push_back(entry.index);
        }
    }
}

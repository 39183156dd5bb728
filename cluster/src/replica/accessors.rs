//! Read-only accessors of a replica.

use super::{HardState, Membership, Replica};
use crate::types::{Epoch, GroupId, Index, Monotonic, ReplicaId, Term};
use raft::{StateRole, INVALID_ID};

impl Replica {
    /// The group it belongs to.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> ReplicaId {
        ReplicaId(self.raw.raft.id)
    }

    /// Whether it leads the group, as far as it knows.
    #[inline]
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether it leads because the group had no leader, rather than after a transfer.
    #[must_use]
    pub fn has_won_election(&self) -> bool {
        self.is_leader() && self.campaigned_in == self.raw.raft.term
    }

    /// The group's leader, as far as this replica knows.
    #[must_use]
    pub fn leader(&self) -> Option<ReplicaId> {
        match self.raw.raft.leader_id {
            INVALID_ID => None,
            id => Some(ReplicaId(id)),
        }
    }

    /// Whether it is the leader, or has heard from the leader within an election timeout. `leader` alone is not enough:
    /// a replica that never campaigns never forgets its last leader.
    #[must_use]
    pub fn hears_leader(&self) -> bool {
        let hears = self.leader().is_some() && self.has_promised();
        self.is_leader() || hears
    }

    /// Whether the applied state may be read at `now`. The replica must be the leader with a valid lease (invariant 6),
    /// and must have applied an entry of its own term, so that it has every committed entry. For `now`, see
    /// [`lease_valid`](Self::lease_valid).
    #[inline]
    #[must_use]
    pub fn can_read(&self, now: Monotonic) -> bool {
        self.lease_valid(now) && self.has_applied_own_term()
    }

    /// Its term.
    #[must_use]
    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// The last index of its log, written or not.
    #[inline]
    #[must_use]
    pub fn last_index(&self) -> Index {
        match &self.solo {
            Some(solo) => self.last_proposed(solo),
            None => Index(self.raw.raft.raft_log.last_index()),
        }
    }

    /// The term of an entry, unless the log no longer has it, or the replica is its group's only member.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        let term = self.raw.raft.raft_log.term(index.get()).ok();
        term.filter(|it| *it > 0 && self.solo.is_none()).map(Term)
    }

    /// Whether a committed entry, and so each one before it, is [persisted](Self::persisted) here.
    #[must_use]
    pub fn has_persisted(&self, index: Index, term: Term) -> bool {
        index <= self.applied
            || index.get() <= self.raw.raft.raft_log.persisted && self.term_at(index) == Some(term)
    }

    /// The term and the index of the last entry of its log, written or not.
    #[must_use]
    pub fn last_entry(&self) -> (Term, Index) {
        let last = self.last_index();
        match &self.solo {
            // On the fast path, the last entry is always of the current term.
            Some(_) => (self.term(), last),
            None => (Term(self.raw.raft.raft_log.last_term()), last),
        }
    }

    /// The last index known to be committed.
    #[inline]
    #[must_use]
    pub fn committed(&self) -> Index {
        match &self.solo {
            Some(solo) => solo.committed(),
            None => Index(self.raw.raft.raft_log.committed),
        }
    }

    /// The last applied index, as reported by [`applied`](Self::applied).
    #[inline]
    #[must_use]
    pub fn applied_index(&self) -> Index {
        self.applied
    }

    /// The written entries that are not applied yet, newest first.
    pub fn unapplied(&self) -> impl Iterator<Item = &super::LogEntry> {
        let entries = self.raw.store().all().rev();
        entries.take_while(|entry| entry.index > self.applied)
    }

    /// The index of the first entry in memory, or of the next entry if there is none.
    #[must_use]
    pub fn first_index(&self) -> Index {
        match &self.solo {
            Some(_) => self.applied.next(),
            None => Index(self.raw.raft.raft_log.first_index()),
        }
    }

    /// Bytes that the log holds in memory.
    #[must_use]
    pub fn log_bytes(&self) -> usize {
        match &self.solo {
            Some(solo) => solo.log_bytes(),
            None => self.raw.raft.store().bytes(),
        }
    }

    /// The membership as of the applied index.
    #[must_use]
    pub fn membership(&self) -> Membership {
        self.raw.raft.store().membership().clone()
    }

    /// Whether this replica is a member of the group. The driver destroys one that is not. A replica that does not know
    /// the membership yet counts as a member.
    #[must_use]
    pub fn is_member(&self) -> bool {
        let membership = self.raw.raft.store().membership();
        membership.is_unknown() || membership.contains(self.id())
    }

    /// Whether the leader's log may contain an unapplied membership change.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Whether a member lacks at most the newest entries and has responded within an election timeout, as far as this
    /// leader knows. Only such a learner may be promoted.
    #[must_use]
    pub fn has_caught_up(&self, id: ReplicaId) -> bool {
        let (last, lag_max) = (self.last_index(), self.promote_lag_entries_max);
        let matched = self.matched(id);
        matched.is_some_and(|matched| matched.has_caught_up(last, lag_max))
    }

    /// The number of other replicas that are lagging or have not responded for an election timeout, as far as this
    /// leader knows.
    #[must_use]
    pub fn copies_behind(&self) -> usize {
        let membership = self.membership();
        let members = membership.voters.iter().chain(&membership.learners);
        let is_behind = |id: &&ReplicaId| **id != self.id() && !self.has_caught_up(**id);
        members.filter(is_behind).count()
    }

    /// The version of its membership: the number of changes that led to it. It is part of the membership, so all
    /// replicas agree on it at the same applied index, even after a restore from a snapshot or the log. Messages carry
    /// it too.
    #[inline]
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.raw.raft.store().membership().epoch
    }

    /// The current term, vote and commit index, for the start of a new WAL segment.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        HardState {
            commit: self.committed(),
            ..HardState::from_raft(&self.raw.raft.hard_state())
        }
    }
}

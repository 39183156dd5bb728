//! Lets a group with two voters go on without one of them (docs/design/failures.md, "Two replicas").
//!
//! While the meta group *excludes* one voter of a pair, the other one is a quorum of that pair. The leader uses this only to demote
//! the excluded voter. `raft` knows nothing of it: it is given that voter's vote, and the commit index is advanced from outside.

use super::{Membership, MembershipChange, Message, MessageType, Replica};
use crate::types::{Epoch, Monotonic, ReplicaId};
use raft::StateRole;

/// A voter is missed for this many ticks before its exclusion is requested. After a pause of this process, it answers by then.
const MISSED_TICKS_MIN: usize = 3;
/// The same before a group's first election: the founders of a cluster do not start at the same moment.
const FOUNDING_TICKS_MIN: usize = 20;
/// A voter that answers counts as missing once it has acknowledged none of the entries that it lacks for this long.
const STUCK_TICKS_MIN: usize = 12;

/// A decision of the meta group. It is never withdrawn: the group leaves it behind by changing its membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exclusion {
    pub replica: ReplicaId,
    /// The membership epochs in which it applies.
    pub first: Epoch,
    pub last: Epoch,
    /// Until then `last` only rules out other exclusions, because a restarted meta group may forget its last entry.
    pub is_confirmed: bool,
}

impl Exclusion {
    /// Whether quorums of the membership with this epoch need not include the replica.
    #[must_use]
    pub fn applies_in(&self, epoch: Epoch) -> bool {
        (self.first..self.last).contains(&epoch) || self.is_confirmed && epoch == self.last
    }

    /// Invariant 15: whether no other replica may be excluded in this epoch. Consecutive memberships can be in use at the same time.
    #[must_use]
    pub fn binds(&self, epoch: Epoch) -> bool {
        epoch <= self.last.next()
    }
}

/// What the driver knows about the node of another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerCondition {
    Normal,
    /// It is alive, but too loaded to answer.
    Busy,
    /// It is shutting down, or its disk or link cannot keep up.
    Unfit,
}

/// A replica's state for exclusions.
#[derive(Debug, Default)]
pub(super) struct PairState {
    exclusion: Option<Exclusion>,
    missed_ticks: usize,
    /// At most one for each voter.
    voters: Vec<Voter>,
}

#[derive(Debug, Default)]
struct Voter {
    id: ReplicaId,
    /// When it last answered this candidate, and the last vote or pre-vote that it granted.
    answered_at: Option<Monotonic>,
    vote: Option<(MessageType, u64)>,
    matched: u64,
    stuck_ticks: usize,
}

impl Membership {
    /// The voters that form a pair, in either half of a joint membership.
    pub fn paired(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        let halves = [&self.voters, &self.outgoing].into_iter();
        halves.filter(|it| it.len() == 2).flatten().copied()
    }

    /// Whether the voters for which `counts` holds are a quorum, given the exclusion of one voter.
    fn is_quorum_without(&self, excluded: ReplicaId, counts: impl Fn(ReplicaId) -> bool) -> bool {
        [&self.voters, &self.outgoing].into_iter().all(|half| {
            let agrees = |id: &&ReplicaId| counts(**id) || half.len() == 2 && **id == excluded;
            half.is_empty() || half.iter().filter(agrees).count() > half.len() / 2
        })
    }
}

impl Replica {
    /// To be called on every tick while the group has a pair of voters. `exclusion` is the group's latest one. The membership changes
    /// only if it `may_change`. Returns the voter whose exclusion should be requested for the current epoch.
    pub fn review_pair(
        &mut self,
        exclusion: Option<Exclusion>,
        may_change: bool,
        condition: impl Fn(ReplicaId) -> PeerCondition,
    ) -> Option<ReplicaId> {
        self.pair.exclusion = exclusion;
        self.watch_voters();
        let is_missing = |id| id != self.id() && self.misses(id, condition(id));
        let membership = self.raw.raft.store().membership();
        let missing = (membership.paired())
            .find(|id| is_missing(*id) && membership.is_quorum_without(*id, |it| !is_missing(it)));
        self.pair.missed_ticks = missing.map_or(0, |_| self.pair.missed_ticks + 1);
        let binding = exclusion.filter(|it| it.binds(self.epoch()));
        if binding.is_some() && !self.is_writing() {
            self.leave_exclusion(missing, may_change);
            self.use_exclusion();
        }
        let is_due = |id| match self.jitter.ticks_behind_others() {
            _ if self.raw.raft.term == 0 => self.pair.missed_ticks >= FOUNDING_TICKS_MIN,
            0 if condition(id) == PeerCondition::Unfit => true,
            delay => self.pair.missed_ticks >= MISSED_TICKS_MIN + delay,
        };
        let may_be_granted =
            |id| binding.is_none_or(|it| it.replica == id && it.first <= self.epoch());
        // A learner does not know whether the other voter is alive, and the exclusion would bind the group to that one.
        let may_ask =
            self.raw.raft.store().membership().votes(self.id()) && self.excluded().is_none();
        missing.filter(|id| may_ask && is_due(*id) && may_be_granted(*id))
    }

    /// The other voter of a pair that quorums of the current membership can do without.
    #[inline]
    fn excluded(&self) -> Option<ReplicaId> {
        let (exclusion, membership) = (self.pair.exclusion?, self.raw.raft.store().membership());
        let applies = exclusion.applies_in(membership.epoch) && exclusion.replica != self.id();
        applies.then(|| membership.paired().find(|it| *it == exclusion.replica))?
    }

    /// Whether it is in every quorum of this membership and the next one, and so needs no lease.
    pub(super) fn is_quorum_alone(&self) -> bool {
        self.excluded().is_some() && !self.raw.raft.store().membership().is_joint()
    }

    /// Campaigns as soon as the leader is excluded. A deliberate bug for the simulator.
    #[cfg(any(test, feature = "testing"))]
    pub fn break_promise_to_excluded_leader(&mut self) {
        if self.excluded().is_some() && self.excluded() == self.leader() && !self.is_writing() {
            self.promise.until = self.now;
            let _ = self.raw.campaign();
        }
    }

    fn watch_voters(&mut self) {
        let (raft, voters) = (&self.raw.raft, &mut self.pair.voters);
        let membership = raft.store().membership();
        voters.retain(|it| membership.votes(it.id));
        for &id in membership.voters.iter().chain(&membership.outgoing) {
            if voters.iter().all(|it| it.id != id) {
                voters.push(Voter {
                    id,
                    ..Voter::default()
                });
            }
        }
        for voter in voters {
            let matched = raft.prs().get(voter.id.get()).map_or(0, |it| it.matched);
            let is_stuck = std::mem::replace(&mut voter.matched, matched) == matched
                && matched < raft.raft_log.persisted
                && raft.state == StateRole::Leader;
            voter.stuck_ticks = if is_stuck { voter.stuck_ticks + 1 } else { 0 };
        }
    }

    fn voter(&self, id: ReplicaId) -> Option<&Voter> {
        self.pair.voters.iter().find(|it| it.id == id)
    }

    /// Whether this replica is waiting for a voter in vain.
    fn misses(&self, id: ReplicaId, condition: PeerCondition) -> bool {
        let is_recent = |at| self.now.since_us(at) < self.timing.election_timeout_us;
        match (self.raw.raft.state, condition) {
            // The request overlaps with the rest of its promise to a leader that has exited or stepped down.
            (StateRole::Follower, _) if self.gone_leader() == Some(id) => {
                self.now.plus_us(self.timing.election_timeout_us / 2) >= self.promise.until
            }
            (_, PeerCondition::Busy) => false,
            // An impaired replica delays both its campaign and its request, and these delays must not add up.
            (StateRole::Follower, _) => {
                self.jitter.ticks_behind_others() > 0
                    && self.leader() == Some(id)
                    && !self.has_promised()
            }
            (_, PeerCondition::Unfit) => true,
            (StateRole::Leader, _) => {
                !self.answers(id)
                    || self
                        .voter(id)
                        .is_some_and(|it| it.stuck_ticks >= STUCK_TICKS_MIN)
            }
            _ => !self
                .voter(id)
                .and_then(|it| it.answered_at)
                .is_some_and(is_recent),
        }
    }

    /// Records a voter's answer to this candidate.
    #[inline]
    pub(super) fn note_vote(&mut self, message: &Message) {
        use MessageType::{MsgRequestPreVoteResponse, MsgRequestVoteResponse};
        if !matches!(
            message.msg_type,
            MsgRequestVoteResponse | MsgRequestPreVoteResponse
        ) {
            return;
        }
        if let Some(voter) = self
            .pair
            .voters
            .iter_mut()
            .find(|it| it.id.get() == message.from)
        {
            voter.answered_at = Some(self.now);
            voter.vote = (!message.reject).then_some((message.msg_type, message.term));
        }
    }

    /// A leader demotes the excluded voter. If that is back, it only advances the epoch, so that either can be excluded again.
    fn leave_exclusion(&mut self, missing: Option<ReplicaId>, may_change: bool) {
        if !self.is_leader() {
            return;
        }
        let change = match missing {
            None => MembershipChange::Promote(self.id()),
            Some(id) if missing == self.excluded() => {
                self.count_as_active(id);
                MembershipChange::Demote(id)
            }
            Some(_) => return,
        };
        let is_free = self.has_applied_own_term()
            && !self.is_changing()
            && self.transfer.is_none()
            && !self.raw.raft.store().membership().is_joint();
        if may_change && is_free {
            // Refused when too much is uncommitted; the next tick tries again.
            let _ = self.append_change(&change);
        }
    }

    /// Completes an election or a commit that lacks only the excluded voter. Must not be called during a write.
    #[inline]
    pub(super) fn use_exclusion(&mut self) {
        let Some(excluded) = self.excluded().filter(|_| self.forcing.is_none()) else {
            return;
        };
        let raft = &self.raw.raft;
        match raft.state {
            StateRole::Leader => self.commit_without(excluded),
            StateRole::PreCandidate => {
                self.win_without(
                    excluded,
                    MessageType::MsgRequestPreVoteResponse,
                    raft.term + 1,
                );
            }
            // Invariant 5: its own vote must be written, or it could lead this term again after a restart.
            StateRole::Candidate if raft.store().has_vote(raft.term, raft.vote) => {
                self.win_without(excluded, MessageType::MsgRequestVoteResponse, raft.term);
            }
            _ => {}
        }
    }

    fn win_without(&mut self, excluded: ReplicaId, msg_type: MessageType, term: u64) {
        let has_voted = |id| {
            id == self.id()
                || self
                    .voter(id)
                    .is_some_and(|it| it.vote == Some((msg_type, term)))
        };
        if (self.raw.raft.store().membership()).is_quorum_without(excluded, has_voted) {
            let (from, to) = (excluded.get(), self.id().get());
            let _ = self.raw.raft.step(Message {
                msg_type,
                from,
                to,
                term,
                ..Message::default()
            });
        }
    }

    fn commit_without(&mut self, excluded: ReplicaId) {
        let raft = &mut self.raw.raft;
        let (membership, term) = (raft.store().membership(), raft.term);
        let matched = |id: ReplicaId| raft.prs().get(id.get()).map_or(0, |it| it.matched);
        let indexes = raft.prs().iter().map(|it| it.1.matched);
        let reached =
            indexes.filter(|at| membership.is_quorum_without(excluded, |id| matched(id) >= *at));
        // Invariant 13: the excluded voter may still hold a read lease.
        let index = reached
            .max()
            .unwrap_or(0)
            .min(self.grants.commit_limit(term));
        if raft.raft_log.maybe_commit(index, term) {
            raft.bcast_append();
        }
    }
}

//! A group's membership and changes to it: the value types, their encoding and their validation. Independent of the log
//! that carries them.

use super::config::ReplicaStartError;
use crate::codec::CodecError;
use crate::types::{Epoch, Index, ReplicaId, Term};
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use raft::eraftpb::{self, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

/// Maximum number of replicas of one group, including learners.
pub const MEMBERS_MAX: usize = 64;

/// Marks the versioned encoding. It takes the place of the old encoding's voter count, which was never this large.
const VERSIONED: u64 = u64::MAX;

/// The version of the [`Membership`] encoding, written after [`VERSIONED`]. The old, unversioned encoding has only
/// voters and learners.
const MEMBERSHIP_VERSION: u8 = 1;

/// The voters and learners of a group, possibly in a joint configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The voters. In a joint membership, the incoming voters.
    pub voters: Vec<ReplicaId>,
    /// In a joint membership, the previous voters. A majority of them is required as well.
    pub outgoing: Vec<ReplicaId>,
    /// Replicas that receive the log but do not vote.
    pub learners: Vec<ReplicaId>,
    /// In a joint membership, the outgoing voters that become learners when it ends.
    pub learners_next: Vec<ReplicaId>,
    /// The number of changes that led to this membership. Messages carry it.
    pub epoch: Epoch,
}

impl Membership {
    /// An initial membership with only voters.
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = ReplicaId>) -> Self {
        Self {
            voters: voters.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Whether there is exactly one voter.
    #[must_use]
    pub fn is_one_voter(&self) -> bool {
        self.voters.len() == 1 && self.outgoing.is_empty()
    }

    /// Whether this is a joint membership, in which both sets of voters must agree.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether a replica is a voter, incoming or outgoing.
    #[must_use]
    pub fn votes(&self, id: ReplicaId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Whether a replica is a voter or a learner.
    #[must_use]
    pub fn contains(&self, id: ReplicaId) -> bool {
        self.votes(id) || self.learners.contains(&id)
    }

    /// Whether the membership is still unknown, as on a replica that waits for its first snapshot.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.voters.is_empty()
    }

    /// The membership after a committed change, or `None` if the change is invalid and has no effect. Log replay uses
    /// this instead of `raft`, so the result of `raft` is checked against it (invariant 8).
    #[must_use]
    pub fn after(&self, change: &MembershipChange) -> Option<Self> {
        let mut next = self.clone();
        match change {
            MembershipChange::Force {
                voter,
                learners,
                epoch,
            } => return self.after_force(*voter, learners, *epoch),
            MembershipChange::Leave if self.is_joint() => {
                next.outgoing.clear();
                next.learners.append(&mut next.learners_next);
            }
            MembershipChange::Leave => return None,
            _ if self.is_joint() => return None,
            MembershipChange::AddLearner(id) | MembershipChange::Demote(id) => next.learn(*id),
            MembershipChange::Promote(id) => next.vote(*id),
            MembershipChange::Remove(id) => {
                next.voters.retain(|member| member != id);
                next.learners.retain(|member| member != id);
            }
            MembershipChange::ChangeVoters { promote, demote } => {
                next.outgoing.clone_from(&self.voters);
                promote.iter().for_each(|id| next.vote(*id));
                demote.iter().for_each(|id| next.learn(*id));
            }
        }
        if next.voters.is_empty() {
            return None;
        }
        let Self {
            voters,
            outgoing,
            learners,
            learners_next,
            epoch,
        } = &mut next;
        for ids in [voters, outgoing, learners, learners_next] {
            ids.sort_unstable();
        }
        *epoch = epoch.next();
        Some(next)
    }

    fn after_force(&self, voter: ReplicaId, learners: &[ReplicaId], epoch: Epoch) -> Option<Self> {
        let mut next = Self {
            learners: learners.to_vec(),
            epoch: epoch.max(self.epoch.next()),
            ..Self::of_voters([voter])
        };
        next.learners.sort_unstable();
        next.check().is_ok().then_some(next)
    }

    fn vote(&mut self, id: ReplicaId) {
        self.learners.retain(|member| *member != id);
        self.learners_next.retain(|member| *member != id);
        if !self.voters.contains(&id) {
            self.voters.push(id);
        }
    }

    fn learn(&mut self, id: ReplicaId) {
        self.voters.retain(|member| *member != id);
        let place = match self.outgoing.contains(&id) {
            true => &mut self.learners_next,
            false => &mut self.learners,
        };
        if !place.contains(&id) {
            place.push(id);
        }
    }

    pub(super) fn check(&self) -> Result<(), ReplicaStartError> {
        let mut ids: Vec<ReplicaId> = [&self.voters, &self.learners, &self.learners_next]
            .into_iter()
            .flatten()
            .copied()
            .collect();
        let outgoing_fits = distinct(&self.outgoing)
            && self.learners.iter().all(|id| !self.outgoing.contains(id))
            && self
                .learners_next
                .iter()
                .all(|id| self.outgoing.contains(id));
        let zero = ids.iter().chain(&self.outgoing).any(|id| id.get() == 0);
        ids.sort_unstable();
        let members = ids.len() + self.outgoing.len();
        if self.voters.is_empty()
            || !distinct(&ids)
            || zero
            || !outgoing_fits
            || members > MEMBERS_MAX
        {
            return Err(ReplicaStartError::Membership(format!("{self:?}")));
        }
        Ok(())
    }

    pub(super) fn to_raft(&self) -> eraftpb::ConfState {
        let numbers = |ids: &[ReplicaId]| ids.iter().map(|id| id.get()).collect();
        eraftpb::ConfState {
            voters: numbers(&self.voters),
            voters_outgoing: numbers(&self.outgoing),
            learners: numbers(&self.learners),
            learners_next: numbers(&self.learners_next),
            ..Default::default()
        }
    }

    /// Converts from `raft`'s form, whose sets are unordered.
    pub(super) fn from_raft(state: &eraftpb::ConfState, epoch: Epoch) -> Self {
        let ids = |numbers: &[u64]| {
            let mut ids: Vec<ReplicaId> = numbers.iter().copied().map(ReplicaId).collect();
            ids.sort_unstable();
            ids
        };
        Self {
            voters: ids(&state.voters),
            outgoing: ids(&state.voters_outgoing),
            learners: ids(&state.learners),
            learners_next: ids(&state.learners_next),
            epoch,
        }
    }
}

fn distinct(ids: &[ReplicaId]) -> bool {
    let mut sorted = ids.to_vec();
    sorted.sort_unstable();
    sorted.windows(2).all(|pair| pair[0] != pair[1])
}

impl Encode for Membership {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        VERSIONED.encode(encoder)?;
        MEMBERSHIP_VERSION.encode(encoder)?;
        self.epoch.encode(encoder)?;
        self.voters.encode(encoder)?;
        self.outgoing.encode(encoder)?;
        self.learners.encode(encoder)?;
        self.learners_next.encode(encoder)
    }
}

impl<Context> Decode<Context> for Membership {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let first = u64::decode(decoder)?;
        if first != VERSIONED {
            let voters = ids(decoder, first)?;
            let learners = counted_ids(decoder)?;
            return Ok(Self {
                voters,
                learners,
                ..Self::default()
            });
        }
        if u8::decode(decoder)? != MEMBERSHIP_VERSION {
            return Err(DecodeError::Other("membership written by a newer ringfort"));
        }
        Ok(Self {
            epoch: Epoch::decode(decoder)?,
            voters: counted_ids(decoder)?,
            outgoing: counted_ids(decoder)?,
            learners: counted_ids(decoder)?,
            learners_next: counted_ids(decoder)?,
        })
    }
}

bincode::impl_borrow_decode!(Membership);

fn counted_ids<D: Decoder>(decoder: &mut D) -> Result<Vec<ReplicaId>, DecodeError> {
    let count = u64::decode(decoder)?;
    ids(decoder, count)
}

fn ids<D: Decoder>(decoder: &mut D, count: u64) -> Result<Vec<ReplicaId>, DecodeError> {
    if count > MEMBERS_MAX as u64 {
        return Err(DecodeError::Other("more members than a group can have"));
    }
    (0..count)
        .map(|_| u64::decode(decoder).map(ReplicaId))
        .collect()
}

/// One step from a membership to the next.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum MembershipChange {
    /// Adds a replica that receives the log but does not vote. Every new replica starts as a learner.
    AddLearner(ReplicaId),
    /// A learner that has caught up gets a vote.
    Promote(ReplicaId),
    /// A voter becomes a learner.
    Demote(ReplicaId),
    /// A learner leaves the group. A voter is demoted first.
    Remove(ReplicaId),
    /// Atomically promotes learners that have caught up and demotes voters. Enters a joint membership, which the leader
    /// then leaves on its own.
    ChangeVoters {
        promote: Vec<ReplicaId>,
        demote: Vec<ReplicaId>,
    },
    /// Ends the joint state. Proposed by the leader itself.
    Leave,
    /// Forced recovery: replaces any membership, because the operator has declared the other replicas permanently lost.
    /// Only [`force`](super::Replica::force) creates it.
    Force {
        voter: ReplicaId,
        learners: Vec<ReplicaId>,
        /// The minimum epoch of the new membership.
        epoch: Epoch,
    },
}

impl MembershipChange {
    pub(super) fn to_raft(&self) -> ConfChangeV2 {
        let change = |id: &ReplicaId, kind| ConfChangeSingle {
            node_id: id.get(),
            change_type: kind,
            ..Default::default()
        };
        let vote = |id| change(id, ConfChangeType::AddNode);
        let learn = |id| change(id, ConfChangeType::AddLearnerNode);
        let mut changes: Vec<_> = self.promoted().iter().map(vote).collect();
        changes.extend(self.demoted().iter().map(learn));
        match self {
            Self::AddLearner(id) => changes.push(learn(id)),
            Self::Remove(id) => changes.push(change(id, ConfChangeType::RemoveNode)),
            _ => {}
        }
        let transition = match self {
            // Leave explicitly: the automatic transition may never happen if the leader dies in between.
            Self::ChangeVoters { .. } => ConfChangeTransition::Explicit,
            _ => ConfChangeTransition::Auto,
        };
        ConfChangeV2 {
            changes: changes.into(),
            transition,
            ..Default::default()
        }
    }

    fn promoted(&self) -> &[ReplicaId] {
        match self {
            Self::Promote(id) => std::slice::from_ref(id),
            Self::ChangeVoters { promote, .. } => promote,
            _ => &[],
        }
    }

    fn demoted(&self) -> &[ReplicaId] {
        match self {
            Self::Demote(id) => std::slice::from_ref(id),
            Self::ChangeVoters { demote, .. } => demote,
            _ => &[],
        }
    }

    /// The voters once the change is complete.
    fn voters_after(&self, membership: &Membership) -> Vec<ReplicaId> {
        let mut voters = membership.voters.clone();
        voters.retain(|id| !self.demoted().contains(id));
        voters.extend(self.promoted());
        voters
    }
}

/// The leader's view of a member's replication progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Matched {
    /// The last index known to be persisted on the member.
    pub index: Index,
    /// Whether it is replicating normally, rather than being probed or waiting for a snapshot.
    pub follows: bool,
    /// Whether it has responded to the leader recently.
    pub answers: bool,
}

impl Matched {
    /// The number of entries by which it trails `last`.
    fn behind(self, last: Index) -> u64 {
        last.get().saturating_sub(self.index.get())
    }

    /// Whether it is responsive and at most `lag_max` entries behind. An unresponsive voter could stall the group.
    pub(super) fn has_caught_up(self, last: Index, lag_max: u64) -> bool {
        self.answers && self.follows && self.behind(last) <= lag_max
    }
}

/// The leader's state against which a change is validated.
pub(super) struct Situation<'a> {
    pub membership: &'a Membership,
    pub leader: ReplicaId,
    pub first_index: Index,
    pub last_index: Index,
    pub lag_max: u64,
    pub progress: &'a dyn Fn(ReplicaId) -> Option<Matched>,
}

/// Why a membership change was refused. A refused change never takes effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This replica is not the leader.
    #[error("this replica does not lead the group")]
    NotLeader,
    /// A write or leadership transfer is in progress, or too much is uncommitted. Retry soon.
    #[error("the group is busy")]
    Busy,
    /// The leader has not applied an entry of its own term: try again soon.
    #[error("the leader is too new to change the membership")]
    TooNew,
    /// One change at a time (invariant 8).
    #[error("another membership change is in progress")]
    Running,
    /// The only change allowed in a joint membership is to leave it.
    #[error("a replica replacement is still in progress")]
    Joint,
    /// There is no joint state to leave.
    #[error("no replica replacement is in progress")]
    NotJoint,
    /// The id is in use. Ids are never reused (invariant 7).
    #[error("replica {0} belongs to the group already")]
    Duplicate(ReplicaId),
    /// Not a member.
    #[error("replica {0} does not belong to the group")]
    Unknown(ReplicaId),
    /// Only learners are promoted and removed.
    #[error("replica {0} is not a learner: demote it first")]
    NotLearner(ReplicaId),
    /// Only voters are demoted.
    #[error("replica {0} is not a voter")]
    NotVoter(ReplicaId),
    /// A leader cannot demote or remove itself.
    #[error("replica {0} leads the group: transfer the leadership first")]
    Leader(ReplicaId),
    /// The group would have no voter left.
    #[error("replica {0} is the last voter")]
    LastVoter(ReplicaId),
    /// The learner would delay commits (invariant 8).
    #[error("replica {id} has not caught up: it is {behind} entries behind (at most {max}) or needs a snapshot, or is not responding")]
    NotCaughtUp {
        id: ReplicaId,
        behind: u64,
        max: u64,
    },
    /// Too few of the new voters have the entries that the leader has compacted.
    #[error(
        "a majority of the new voters has only index {matched}, and the log begins with {first}"
    )]
    BeforeLog { matched: Index, first: Index },
    /// [`MEMBERS_MAX`].
    #[error("a group has at most {MEMBERS_MAX} replicas")]
    TooMany,
    /// The same replica in both lists, or twice in one.
    #[error("replica {0} is listed twice")]
    Twice(ReplicaId),
    /// The change neither promotes nor demotes a replica.
    #[error("the membership change has no effect")]
    Nothing,
    /// A forced change cannot be proposed.
    #[error("a forced membership change cannot be proposed through the log")]
    Forced,
    /// The id 0 is reserved to mean no replica.
    #[error("0 is not a valid replica id")]
    NoId,
}

/// Checks whether a change may be proposed (invariant 8). The caller checks that no other change is in progress.
pub(super) fn check_change(
    change: &MembershipChange,
    situation: &Situation<'_>,
) -> Result<(), ChangeError> {
    let membership = situation.membership;
    if *change == MembershipChange::Leave {
        return match membership.is_joint() {
            true => Ok(()),
            false => Err(ChangeError::NotJoint),
        };
    }
    if membership.is_joint() {
        return Err(ChangeError::Joint);
    }
    match *change {
        MembershipChange::Force { .. } => return Err(ChangeError::Forced),
        MembershipChange::AddLearner(id) if id.get() == 0 => return Err(ChangeError::NoId),
        MembershipChange::AddLearner(id) if membership.contains(id) => {
            return Err(ChangeError::Duplicate(id))
        }
        MembershipChange::AddLearner(_) => {
            let members = membership.voters.len() + membership.learners.len();
            return check_count(members + 1, membership.voters.len());
        }
        MembershipChange::Remove(id) => {
            check_leaves(id, situation)?;
            return check_learner(id, membership);
        }
        _ => {}
    }
    check_voters(change, situation)
}

/// In the joint state voters count twice.
fn check_count(members: usize, voters: usize) -> Result<(), ChangeError> {
    match members + voters <= MEMBERS_MAX {
        true => Ok(()),
        false => Err(ChangeError::TooMany),
    }
}

fn check_voters(change: &MembershipChange, situation: &Situation<'_>) -> Result<(), ChangeError> {
    let membership = situation.membership;
    let (promoted, demoted) = (change.promoted(), change.demoted());
    let mut named: Vec<ReplicaId> = promoted.iter().chain(demoted).copied().collect();
    named.sort_unstable();
    if let Some(pair) = named.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(ChangeError::Twice(pair[0]));
    }
    let voters = change.voters_after(membership);
    for &id in demoted {
        check_leaves(id, situation)?;
        if !membership.voters.contains(&id) {
            return Err(ChangeError::NotVoter(id));
        }
        if voters.is_empty() {
            return Err(ChangeError::LastVoter(id));
        }
    }
    for &id in promoted {
        check_caught_up(id, situation)?;
    }
    if named.is_empty() {
        return Err(ChangeError::Nothing);
    }
    let members = membership.voters.len() + membership.learners.len();
    check_count(members, membership.voters.len().max(voters.len()))?;
    check_quorum(&voters, situation)
}

fn check_leaves(id: ReplicaId, situation: &Situation<'_>) -> Result<(), ChangeError> {
    if !situation.membership.contains(id) {
        return Err(ChangeError::Unknown(id));
    }
    match id == situation.leader {
        true => Err(ChangeError::Leader(id)),
        false => Ok(()),
    }
}

fn check_learner(id: ReplicaId, membership: &Membership) -> Result<(), ChangeError> {
    if !membership.contains(id) {
        return Err(ChangeError::Unknown(id));
    }
    match membership.learners.contains(&id) {
        true => Ok(()),
        false => Err(ChangeError::NotLearner(id)),
    }
}

fn check_caught_up(id: ReplicaId, situation: &Situation<'_>) -> Result<(), ChangeError> {
    check_learner(id, situation.membership)?;
    let matched = (situation.progress)(id).ok_or(ChangeError::Unknown(id))?;
    match matched.has_caught_up(situation.last_index, situation.lag_max) {
        true => Ok(()),
        false => Err(ChangeError::NotCaughtUp {
            id,
            behind: matched.behind(situation.last_index),
            max: situation.lag_max,
        }),
    }
}

/// A majority of the new voters must be able to catch up from the leader's log, or commits would wait for snapshots.
fn check_quorum(voters: &[ReplicaId], situation: &Situation<'_>) -> Result<(), ChangeError> {
    let mut matched: Vec<Index> = voters
        .iter()
        .map(|&id| (situation.progress)(id).map_or(Index::ZERO, |matched| matched.index))
        .collect();
    matched.sort_unstable();
    // The highest index that a majority has reached.
    let place = matched.len() - (matched.len() / 2 + 1);
    let matched = matched.get(place).copied().unwrap_or_default();
    match matched.next() >= situation.first_index {
        true => Ok(()),
        false => Err(ChangeError::BeforeLog {
            matched,
            first: situation.first_index,
        }),
    }
}

/// Identifies a proposed change by its log position, which a later leader may overwrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeTicket {
    /// The index at which the change was appended.
    pub index: Index,
    /// The term in which it was appended.
    pub term: Term,
}

/// The outcome of a proposed change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// Its index has not been applied yet.
    Pending,
    /// It took effect.
    Done,
    /// Another entry, possibly an empty one, has replaced it. It will never take effect.
    Lost,
}

impl ChangeTicket {
    /// Determines the outcome from an entry that is being applied.
    #[must_use]
    pub fn outcome(&self, entry: &super::LogEntry) -> ChangeOutcome {
        if entry.index < self.index {
            return ChangeOutcome::Pending;
        }
        let kept = entry.index == self.index
            && entry.term == self.term
            && entry.kind == super::EntryKind::Membership;
        match kept {
            true => ChangeOutcome::Done,
            false => ChangeOutcome::Lost,
        }
    }
}

/// A committed change cannot be decoded. The replica must stop, or its membership would diverge from the others'.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the membership change at index {index} cannot be read ({source}); this replica must be rebuilt from its peers")]
pub struct UnreadableChange {
    pub index: Index,
    pub source: CodecError,
}

//! Elects a leader when most voters of a group may have lost acknowledged entries in a power failure. Only the most
//! up-to-date replica may be elected. Pure. The nodes query each other directly, so this also works for the meta group,
//! which has no controller until it has a leader.
//!
//! A *suspect* replica does not participate in Raft. If the other voters are a majority, the group continues and the
//! suspect is replaced. Otherwise every node with a suspect collects the [`ReplicaStatus`] of all replicas and calls
//! [`decide`]. Only the node of the chosen replica acts on the result: it asks all others to [`Agree`]. Each checks
//! that its state is still the one that it reported. A suspect that agrees rejoins the group, but votes only for the
//! chosen replica until it has an entry of a term after [`Election::term`] (`Replica::restrict_vote`). Any log with such an
//! entry contains everything that the chosen replica had. Once all have agreed, the chosen replica rejoins too, and
//! campaigns.
//!
//! Why this is safe:
//! - Two nodes may decide differently, or from stale responses. But a suspect's log is frozen until it agrees, and its
//!   vote is restricted afterwards, and any other replica agrees only if its log is unchanged. So a replica that all
//!   have agreed to is the most up-to-date one.
//! - Terms and votes may be lost too. All replicas that agree continue from a term that none can have reached or voted
//!   in.
//! - A node may restart in between. Its replica is then suspect again until it has an entry of the new term, and
//!   refuses if its log has changed.
//! - Only some replicas may know the latest membership. So every member of the newest membership that any replica knows
//!   must respond, as must every replica in the topology.
//!
//! If in doubt, nothing happens, and the nodes report what they are waiting for.

mod wire;

pub(crate) use wire::is_valid_status;
pub use wire::{Agree, SuspectsAnswer, SuspectsRequest, GROUPS_PER_REQUEST_MAX};

use crate::replica::NUMBER_MAX;
use crate::topology::{GroupPlacement, Members};
use crate::types::{Epoch, Index, ReplicaId, Term};
use crate::NodeId;
use bincode::{Decode, Encode};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// An upper bound on the terms that can pass between two syncs of a log. An election takes at least a tenth of a
/// second.
pub const TERMS_FORGOTTEN_MAX: u64 = 1000;

/// How many terms lie between two of a group. A group that may have lost committed entries skips [`TERMS_FORGOTTEN_MAX`] terms, so
/// every later leader can tell from this. The jump of a group that restarts empty does not count.
#[must_use]
pub const fn terms_between(earlier: Term, later: Term) -> u64 {
    later.0.saturating_sub(earlier.0) % crate::heal::TERMS_PER_ID
}

/// A replica's state, as reported by its node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaStatus {
    pub replica: ReplicaId,
    /// It may have lost entries that it acknowledged.
    pub suspect: bool,
    /// It is the leader, or is in contact with one.
    pub has_leader: bool,
    pub term: Term,
    /// The term and the index of its last entry.
    pub last: (Term, Index),
    /// Its commit index.
    pub committed: Index,
    /// The group's membership, as far as it knows.
    pub members: Members,
    /// The epoch of `members`.
    pub changed: Epoch,
}

/// The nodes' reports about one group. `None` from a node that has no replica of it.
pub type ReplicaStatuses = BTreeMap<NodeId, Option<ReplicaStatus>>;

/// The decision for a group with suspects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SuspectsVerdict {
    /// It has a leader, or can elect one without the suspects.
    GoesOn,
    /// Nothing can be done yet.
    Waits(WaitReason),
    Elect(Election),
}

/// Why a group with suspects has to wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// For responses from these nodes.
    ForNodes(BTreeSet<NodeId>),
    /// For these replicas, which are missing from their nodes or whose nodes are unknown.
    ForReplicas(BTreeSet<ReplicaId>),
    /// This learner has a more recent log than every voter.
    BehindLearner(ReplicaId),
    /// The replicas' reports are inconsistent.
    Unclear,
}

/// The replica to elect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Election {
    pub elected: ReplicaId,
    pub node: NodeId,
    /// All replicas rejoin in this term or a later one.
    pub term: Term,
    /// The replicas that must agree, with their reported states.
    pub others: BTreeMap<NodeId, ReplicaStatus>,
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |names: Vec<String>| names.join(", ");
        match self {
            Self::ForNodes(nodes) => {
                write!(
                    f,
                    "node {}",
                    list(nodes.iter().map(NodeId::to_string).collect())
                )
            }
            Self::ForReplicas(ids) => {
                let ids = list(ids.iter().map(ReplicaId::to_string).collect());
                write!(f, "replica {ids}, which is missing from its node")
            }
            Self::BehindLearner(id) => {
                write!(
                    f,
                    "the operator: learner {id} has a more recent log than the voters"
                )
            }
            Self::Unclear => write!(f, "replicas that disagree about the membership"),
        }
    }
}

/// Decides for one group. `place` is its placement, as far as this node knows.
#[must_use]
pub fn decide(place: &GroupPlacement, heard: &ReplicaStatuses) -> SuspectsVerdict {
    let status = believed(place, heard);
    if status.values().any(|(_, status)| status.has_leader) {
        return SuspectsVerdict::GoesOn;
    }
    let Some(members) = newest_members(place, &status) else {
        return SuspectsVerdict::Waits(WaitReason::Unclear);
    };
    let is_sound = |id: &ReplicaId| status.get(id).is_some_and(|(_, status)| !status.suspect);
    if is_majority(&members, is_sound) {
        return SuspectsVerdict::GoesOn;
    }
    match missing(place, heard, &status, &members) {
        Some(waits) => SuspectsVerdict::Waits(waits),
        None => elect(&members, &status),
    }
}

/// The reports that come from the replica's own node.
pub(crate) type Believed<'h> = BTreeMap<ReplicaId, (NodeId, &'h ReplicaStatus)>;

pub(crate) fn believed<'h>(place: &GroupPlacement, heard: &'h ReplicaStatuses) -> Believed<'h> {
    let status = heard.iter();
    let status = status.filter_map(|(node, status)| Some((*node, status.as_ref()?)));
    let is_its_own = |(node, status): &(NodeId, &ReplicaStatus)| {
        let held = place.replicas.get(&status.replica);
        held.is_some_and(|held| held.node == *node && !held.lost)
    };
    status
        .filter(is_its_own)
        .map(|(node, status)| (status.replica, (node, status)))
        .collect()
}

/// The newest membership that any replica or the topology knows. `None` if two differ at that epoch.
pub(crate) fn newest_members(place: &GroupPlacement, status: &Believed) -> Option<Members> {
    let known = status
        .values()
        .map(|(_, status)| (status.changed, &status.members));
    let known = known.chain([(place.changed, &place.members)]);
    let known: Vec<(Epoch, &Members)> = known
        .filter(|(_, members)| !members.voters.is_empty())
        .collect();
    let newest = known.iter().map(|(changed, _)| *changed).max()?;
    let mut of_newest = known.iter().filter(|(changed, _)| *changed == newest);
    let (_, members) = of_newest.next()?;
    of_newest
        .all(|(_, others)| others == members)
        .then(|| (*members).clone())
}

pub(crate) fn is_majority(members: &Members, counts: impl Fn(&ReplicaId) -> bool) -> bool {
    let most =
        |voters: &[ReplicaId]| voters.iter().filter(|id| counts(id)).count() > voters.len() / 2;
    most(&members.voters) && (members.outgoing.is_empty() || most(&members.outgoing))
}

/// The nodes or replicas that must still respond. This includes allocated replicas that are in no known membership: one
/// may be a member whose addition the others have lost.
fn missing(
    place: &GroupPlacement,
    heard: &ReplicaStatuses,
    status: &Believed,
    members: &Members,
) -> Option<WaitReason> {
    let (mut nodes, mut replicas) = (BTreeSet::new(), BTreeSet::new());
    let all = members.all();
    let placed = place.replicas.iter().filter(|(_, held)| !held.lost);
    let required: BTreeSet<ReplicaId> = all
        .iter()
        .copied()
        .chain(placed.map(|(id, _)| *id))
        .collect();
    for id in required {
        if status.contains_key(&id) {
            continue;
        }
        match place.replicas.get(&id) {
            Some(held) if !held.lost && !heard.contains_key(&held.node) => {
                nodes.insert(held.node);
            }
            // It has never started.
            Some(_) if !all.contains(&id) => {}
            _ => {
                replicas.insert(id);
            }
        }
    }
    match (nodes.is_empty(), replicas.is_empty()) {
        (_, false) => Some(WaitReason::ForReplicas(replicas)),
        (false, true) => Some(WaitReason::ForNodes(nodes)),
        (true, true) => None,
    }
}

fn elect(members: &Members, status: &Believed) -> SuspectsVerdict {
    let all = members.all();
    let has_vote =
        |members: &Members, id| members.voters.contains(&id) || members.outgoing.contains(&id);
    // Among equally up-to-date replicas, prefer a voter, and then the lowest node id.
    let rank = |(id, (node, status)): &(&ReplicaId, &(NodeId, &ReplicaStatus))| {
        (status.last, has_vote(members, **id), Reverse(*node))
    };
    let member_statuses = status.iter().filter(|(id, _)| all.contains(id));
    let Some((&elected, &(node, best))) = member_statuses.clone().max_by_key(rank) else {
        return SuspectsVerdict::Waits(WaitReason::Unclear);
    };
    if !has_vote(members, elected) {
        return SuspectsVerdict::Waits(WaitReason::BehindLearner(elected));
    }
    let highest = status
        .values()
        .map(|(_, status)| status.term.max(status.last.0))
        .max();
    let term = Term(
        highest
            .unwrap_or_default()
            .0
            .saturating_add(TERMS_FORGOTTEN_MAX),
    );
    if !has_vote(&best.members, elected) || term.0 > NUMBER_MAX / 2 {
        return SuspectsVerdict::Waits(WaitReason::Unclear);
    }
    let others = member_statuses.filter(|(id, _)| **id != elected);
    SuspectsVerdict::Elect(Election {
        elected,
        node,
        term,
        others: others
            .map(|(_, (node, status))| (*node, (*status).clone()))
            .collect(),
    })
}

#[cfg(test)]
mod tests;

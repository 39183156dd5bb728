//! Forced recovery: restores the groups that have lost their majority, after the operator has declared nodes
//! permanently lost. Pure. The survivor that the operator contacted collects the replica states of all others, calls
//! [`decide`] for every group, and has the result carried out.
//!
//! A group that can form a majority without the lost nodes is left alone. In any other group, the most up-to-date
//! surviving replica is chosen. The others are asked to [`Yield`]: from then on, even across restarts, they vote for no
//! other replica until they have an entry of the new term. The chosen replica then becomes the only voter
//! (`Replica::force`), with the others as learners, and placement restores the full membership. The meta group goes
//! first. As soon as it has a leader, it adopts the newest topology that any survivor knows, and removes the lost nodes
//! (`MetaCommand::Recover`). Every step may be repeated, and takes effect only if the state that it was based on still
//! holds.
//!
//! What is kept: in Raft, every later leader has all committed entries. The survivor with the highest last term, and
//! among those the longest log, therefore has everything that any survivor knows to be committed. Its remaining entries
//! are committed too, because they may have been acknowledged. Entries that only the lost nodes had are lost.
//!
//! The operator must ensure that a lost node never returns with its old data. This cluster would reject it, but enough
//! lost nodes together would continue as the old cluster.

mod wire;

pub use wire::{Choose, RecoverAnswer, RecoverRequest, Yield};

use crate::replica::{Force, NUMBER_MAX};
use crate::suspects::{
    believed, is_majority, newest_members, Believed, ReplicaStatus, ReplicaStatuses,
    TERMS_FORGOTTEN_MAX,
};
use crate::topology::{GroupPlacement, Members};
use crate::types::{Epoch, ReplicaId, Term};
use crate::NodeId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// An upper bound on the membership changes that the lost nodes can have made without any survivor's knowledge.
const CHANGES_UNHEARD_MAX: u64 = 1000;

/// How a group is recovered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoveryPlan {
    /// It has, or can elect, a leader without the lost nodes.
    GoesOn,
    /// This replica becomes the only voter.
    Force(Box<Chosen>),
    /// No survivor has any of its data, so it must restart empty.
    RestartEmpty,
}

/// The replica that is chosen as the only voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chosen {
    pub node: NodeId,
    /// Its reported state.
    pub status: ReplicaStatus,
    /// The other replicas yield under this term. The forced change starts the next one.
    pub term: Term,
    pub force: Force,
    /// The replicas that must yield, with their reported states.
    pub others: BTreeMap<NodeId, ReplicaStatus>,
}

/// Why a group's recovery cannot be planned now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// These survivors have not responded.
    Silent(BTreeSet<NodeId>),
    /// This replica is the leader, or is in contact with one.
    Led(ReplicaId),
    /// The replicas' reports are inconsistent.
    Unclear,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent(nodes) => {
                let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
                write!(
                    f,
                    "node {} has not reported the state of its replica",
                    nodes.join(", ")
                )
            }
            Self::Led(id) => write!(
                f,
                "replica {id} is still in contact with a leader; check that the nodes declared lost are stopped"
            ),
            Self::Unclear => write!(f, "its replicas disagree about the membership"),
        }
    }
}

/// Plans the recovery of the group with the placement `place`. `survivors` are all nodes that are not lost, and `heard`
/// their reports.
///
/// # Errors
/// If no plan can be made now.
pub fn decide(
    place: &GroupPlacement,
    survivors: &BTreeSet<NodeId>,
    heard: &ReplicaStatuses,
) -> Result<RecoveryPlan, Obstacle> {
    let status = believed(place, heard);
    let status: Believed = status
        .into_iter()
        .filter(|(_, (node, _))| survivors.contains(node))
        .collect();
    let placed = place.replicas.values().filter(|held| !held.lost);
    let silent: BTreeSet<NodeId> = placed
        .map(|held| held.node)
        .filter(|node| survivors.contains(node) && !heard.contains_key(node))
        .collect();
    let members = newest_members(place, &status).ok_or(Obstacle::Unclear)?;
    // A replica that waits for its first snapshot does not know the membership, and cannot help.
    let is_sound = |id: &ReplicaId| {
        let status = status.get(id).map(|(_, status)| *status);
        status.is_some_and(|status| !status.suspect && knows_members(status))
    };
    // If all members are present, the suspects elect the most up-to-date one on their own.
    let all = members.all();
    let are_there = all.iter().all(|id| status.contains_key(id));
    let know = status.values().any(|(_, status)| knows_members(status));
    if is_majority(&members, is_sound) || (are_there && know) {
        return Ok(RecoveryPlan::GoesOn);
    }
    if !silent.is_empty() {
        return Err(Obstacle::Silent(silent));
    }
    if let Some((id, _)) = status.iter().find(|(_, (_, status))| status.has_leader) {
        return Err(Obstacle::Led(*id));
    }
    choose(place, &members, &status)
}

fn knows_members(status: &ReplicaStatus) -> bool {
    !status.members.voters.is_empty()
}

/// Whether a replica is the only member of a group that restarts empty, and has not started yet.
fn is_to_begin(place: &GroupPlacement, status: &ReplicaStatus) -> bool {
    place.members == Members::new(&[status.replica], &[])
}

fn choose(
    place: &GroupPlacement,
    members: &Members,
    status: &Believed,
) -> Result<RecoveryPlan, Obstacle> {
    let has_vote = |id: &ReplicaId| members.voters.contains(id) || members.outgoing.contains(id);
    let rank = |(id, (node, status)): &(&ReplicaId, &(NodeId, &ReplicaStatus))| {
        (status.last, has_vote(id), Reverse(*node))
    };
    let counts = |status: &ReplicaStatus| knows_members(status) || is_to_begin(place, status);
    let candidates = status.iter().filter(|(_, (_, status))| counts(status));
    let Some((&chosen, &(node, best))) = candidates.max_by_key(rank) else {
        return Ok(RecoveryPlan::RestartEmpty);
    };
    let all = members.all();
    let others = status
        .iter()
        .filter(|(id, _)| **id != chosen && all.contains(id));
    let others: BTreeMap<NodeId, ReplicaStatus> = others
        .map(|(_, (node, status))| (*node, (*status).clone()))
        .collect();
    let reached = status
        .values()
        .map(|(_, status)| status.term.max(status.last.0));
    let reached = reached.max().unwrap_or_default().0;
    let changed = status.values().map(|(_, status)| status.changed);
    let changed = changed.chain([place.changed]).max().unwrap_or_default();
    let term = reached.saturating_add(TERMS_FORGOTTEN_MAX);
    let epoch = changed.0.saturating_add(CHANGES_UNHEARD_MAX);
    if term.max(epoch) > NUMBER_MAX / 2 {
        return Err(Obstacle::Unclear);
    }
    let force = Force {
        term: Term(term + 1),
        learners: others.values().map(|status| status.replica).collect(),
        epoch: Epoch(epoch),
    };
    Ok(RecoveryPlan::Force(Box::new(Chosen {
        node,
        status: best.clone(),
        term: Term(term),
        force,
        others,
    })))
}

/// The members of a group that the topology does not know. No survivor has them.
#[must_use]
pub fn strangers(place: &GroupPlacement, heard: &ReplicaStatuses) -> BTreeSet<ReplicaId> {
    let members = newest_members(place, &believed(place, heard));
    let all = members.map(|members| members.all()).unwrap_or_default();
    all.into_iter()
        .filter(|id| !place.replicas.contains_key(id))
        .collect()
}

#[cfg(test)]
mod tests;

//! Computes which replicas a node must start and drop to match the topology. Pure: the node does the work.

use crate::topology::{ReplicaIdState, Topology};
use crate::types::{GroupId, ReplicaId};
use crate::NodeId;
use std::collections::BTreeMap;

/// Determines whether a replica that the node lacks can be assumed to have never run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Since {
    /// The process has just started, so every replica that it ever ran should be on its disk.
    Restart,
    /// The process has been running, so a missing replica has been newly allocated.
    Running,
}

/// The changes that a node must make, starting with the drops.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaAssignments {
    /// Replicas that were removed or marked lost. Their data is deleted too.
    pub drop: Vec<(GroupId, ReplicaId)>,
    /// New replicas. Each starts with `Restored::joining()`, and gets a snapshot from its leader.
    pub start: Vec<(GroupId, ReplicaId)>,
    /// Replicas to report as lost: the node may have had them, but no longer does. They must not restart under their
    /// ids, because they may have acknowledged entries that they have lost.
    pub lost: Vec<(GroupId, ReplicaId)>,
}

/// Compares the replicas that a node holds with those that it should hold. With [`Since::Restart`], the topology must
/// be at least as new as any from which the node has started a replica. A node therefore persists a topology before
/// acting on it, or asks its cluster first.
#[must_use]
pub fn replica_assignments(
    topology: &Topology,
    me: NodeId,
    here: &BTreeMap<GroupId, ReplicaId>,
    since: Since,
) -> ReplicaAssignments {
    let mut due = ReplicaAssignments::default();
    // This includes replicas that were allocated but never became members, which the topology no longer lists.
    if topology.removed.contains_key(&me) {
        due.drop = here.iter().map(|(&group, &id)| (group, id)).collect();
        return due;
    }
    for (&group, &id) in here {
        let place = topology.place_or_parents(group);
        let given_up = place.and_then(|place| place.replicas.get(&id));
        let given_up = given_up.is_some_and(|held| held.lost || held.node != me);
        if given_up || place.is_some_and(|place| place.replica_state(id) == ReplicaIdState::Removed)
        {
            due.drop.push((group, id));
        }
    }
    // The child of a split starts empty on its parent's node, under the same replica id.
    let child = topology
        .pending_child()
        .and_then(|(parent, child)| Some((child, topology.place(parent)?.replica_on(me)?)));
    let held = topology.held_by(me).filter(|(.., held)| !held.lost);
    for (group, id) in held.map(|(group, id, _)| (group, id)).chain(child) {
        if here.get(&group) == Some(&id) {
            continue;
        }
        match since {
            Since::Restart => due.lost.push((group, id)),
            Since::Running => due.start.push((group, id)),
        }
    }
    due
}

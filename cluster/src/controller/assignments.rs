//! Which replicas a node has to start and to drop, so that it holds what the topology says. Pure: the node does it.

use crate::topology::{ReplicaIdState, Topology};
use crate::types::{ReplicaId, ShardId};
use crate::NodeId;
use std::collections::BTreeMap;

/// Whether a node may take a replica that it has not got for one that never began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Since {
    /// The process has just started, and all that it ever began should be on its disk.
    Restart,
    /// It goes on: what is new to it has been given out since.
    Running,
}

/// What a node has to do, drops first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaAssignments {
    /// Removed for ever, or given up: the data goes too.
    pub drop: Vec<(ShardId, ReplicaId)>,
    /// New: each starts with `Restored::joining()`, and gets a snapshot from its leader.
    pub start: Vec<(ShardId, ReplicaId)>,
    /// To be reported as lost: the node had them, perhaps, and has them no more. They must not start again under their ids, because
    /// they may have acknowledged what they do not know any more.
    pub lost: Vec<(ShardId, ReplicaId)>,
}

/// Compares what a node holds with what it should hold. With [`Since::Restart`] the topology must be at least as new as any by which the
/// node has started a replica: a node keeps its topology on the disk before it acts upon it, or asks its cluster first.
#[must_use]
pub fn replica_assignments(
    topology: &Topology,
    me: NodeId,
    here: &BTreeMap<ShardId, ReplicaId>,
    since: Since,
) -> ReplicaAssignments {
    let mut due = ReplicaAssignments::default();
    // Also what was given out to it and never became a member, of which the topology says nothing any more.
    if topology.removed.contains_key(&me) {
        due.drop = here.iter().map(|(&shard, &id)| (shard, id)).collect();
        return due;
    }
    for (&shard, &id) in here {
        let place = topology.place_or_parents(shard);
        let given_up = place.and_then(|place| place.replicas.get(&id));
        let given_up = given_up.is_some_and(|held| held.lost || held.node != me);
        if given_up || place.is_some_and(|place| place.fate(id) == ReplicaIdState::Removed) {
            due.drop.push((shard, id));
        }
    }
    // The child of a split starts empty beside its parent, under the same id.
    let child = topology
        .pending_child()
        .and_then(|(split, child)| Some((child, topology.place(split.parent)?.replica_on(me)?)));
    let held = topology.held_by(me).filter(|(.., held)| !held.lost);
    for (shard, id) in held.map(|(shard, id, _)| (shard, id)).chain(child) {
        if here.get(&shard) == Some(&id) {
            continue;
        }
        match since {
            Since::Restart => due.lost.push((shard, id)),
            Since::Running => due.start.push((shard, id)),
        }
    }
    due
}

//! Applies a new topology to a worker: updates where the other replicas are, and works out which
//! local replicas to start and drop.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_cluster::assignments::{replica_assignments, Since};
use ringfort_cluster::topology::{GroupPlacement, ReplicaIdState, Topology};
use ringfort_cluster::{Epoch, GroupId, NodeId, ReplicaId};

use super::{RaftDriver, RaftHost, RaftParts};
use crate::capability::Capability;
use crate::context::Context;
use crate::membership::topology::semantics_of;
use crate::os::open_files;
use crate::state::NodeState;

/// The replicas that a topology tells one worker to drop and to start.
pub struct ReplicaChanges {
    pub topology: Arc<Topology>,
    /// To be dropped with their data, before any is started.
    pub drop: Vec<(GroupId, ReplicaId)>,
    /// To be started empty.
    pub start: Vec<(GroupId, ReplicaId)>,
    /// To be dropped later, when no other replica depends on them.
    needed: Vec<GroupId>,
}

impl ReplicaChanges {
    /// The changes that the newest topology requires.
    pub fn pending(cx: &Context) -> Self {
        Self::of(cx, cx.shared.topology.current())
    }

    fn of(cx: &Context, topology: Arc<Topology>) -> Self {
        let (me, doubts) = (cx.shared.node_id(), cx.shared.topology.doubts());
        let (mut running, mut only_recorded) = (BTreeMap::new(), BTreeMap::new());
        for local in &cx.groups {
            let (group, id) = (local.replica.group(), local.replica.id());
            // Suspect replicas are inactive, but the cluster's decisions about them still apply.
            if local.standing.is_held || doubts.suspect.contains(&(group, id)) {
                running.insert(group, id);
            }
            // One that was persisted in advance may have been reassigned before it started.
            let recorded = cx.shared.cluster_state().replica(group);
            let recorded = recorded.filter(|id| running.get(&group) != Some(id));
            only_recorded.extend(recorded.map(|id| (group, id)));
        }
        let assigned = replica_assignments(&topology, me, &running, Since::Running);
        let (mut drop, mut start) = (assigned.drop, assigned.start);
        drop.extend(replica_assignments(&topology, me, &only_recorded, Since::Running).drop);
        start.retain(|it| cx.place_of_group(it.0).is_some() && !doubts.has(*it));
        let is_needed = |group| (cx.place_of_group(group)).is_some_and(|at| cx.is_depended_on(at));
        let needed: Vec<GroupId> = drop
            .iter()
            .map(|it| it.0)
            .filter(|it| is_needed(*it))
            .collect();
        drop.retain(|it| !needed.contains(&it.0));
        start.retain(|it| !needed.contains(&it.0));
        Self {
            needed,
            topology,
            drop,
            start,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.drop.is_empty() && self.start.is_empty()
    }

    /// Records the changes in the data directory in advance, so that the worker does not have to
    /// block on the disk when it makes them. Call it on a thread that may block.
    ///
    /// # Errors
    /// The disk is failing, or a replica must not start.
    pub fn persist(&self, shared: &NodeState) -> Result<(), String> {
        let state = shared.cluster_state();
        let ended = state.end_replicas(&self.drop);
        ended.map_err(|error| error.to_string())?;
        if self.start.is_empty() {
            return Ok(());
        }
        shared.topology.keep(&self.topology)?;
        let begun = state.begin_replicas(&self.start);
        begun.map_err(|error| error.to_string())
    }
}

impl RaftDriver {
    /// Whether the node knows a topology that this worker has not applied.
    #[inline]
    pub fn has_new_topology(&self, cx: &Context) -> bool {
        cx.shared.topology.epoch() > self.topology_epoch || self.has_replicas_to_drop
    }

    /// A replica change has failed: the topology is applied again on the next tick.
    pub fn retry_topology(&mut self) {
        self.topology_epoch = Epoch::ZERO;
    }
}

/// Raises every group to the semantics version of a topology.
pub(crate) fn adopt_semantics(host: &mut impl RaftHost, topology: &Topology) {
    let (cx, semantics) = (host.raft_parts().cx, semantics_of(topology));
    if cx
        .groups
        .iter()
        .any(|it| !Capability::since(semantics).is_in(it.semantics()))
    {
        (cx.groups.iter_mut()).for_each(|group| group.use_semantics(semantics));
        host.propose_limits();
    }
}

/// Applies the newest topology, if it is new. The caller then updates its peer links and makes
/// the returned changes.
pub fn apply(host: &mut impl RaftHost) -> Option<ReplicaChanges> {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    if !raft.has_new_topology(cx) {
        return None;
    }
    let (topology, me) = (cx.shared.topology.current(), cx.shared.node_id());
    for group in &mut cx.groups {
        if let Some(placement) = topology.place_or_parents(group.replica.group()) {
            group.standing.nodes = nodes_of(placement, &group.standing.nodes);
        }
    }
    cx.active.wake_all();
    adopt_semantics(host, &topology);
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let mut changes = ReplicaChanges::of(cx, topology.clone());
    let peers = topology.nodes.keys().filter(|node| **node != me).count();
    open_files::keep_back(cx.reader.workers.into(), peers);
    raft.topology_epoch = topology.epoch;
    raft.has_replicas_to_drop = !changes.needed.is_empty();
    // The source of a join serves no keys, so keeping it does not block renewal of the node lease. Its target needs that lease to catch up.
    if changes
        .needed
        .iter()
        .any(|it| !cx.reader.map.has_joined(*it))
    {
        raft.retry_topology();
    }
    if topology.removed.contains_key(&me) && !std::mem::replace(&mut raft.is_removed, true) {
        host.on_node_removed();
    }
    if !changes.start.is_empty() {
        // Persist the topology first: after a crash, a replica whose start was forgotten would be
        // mistaken for one that never existed.
        let RaftParts { raft, cx, .. } = host.raft_parts();
        if let Err(error) = cx.shared.topology.keep(&topology) {
            if raft.may_warn(cx) {
                tracing::error!(
                    error,
                    "cannot persist the topology; new replicas are delayed"
                );
            }
            changes.start.clear();
            raft.retry_topology();
        }
    }
    Some(changes)
}

/// The node of each replica in `placement`, and of the `known` ones that are too new to be in it.
pub(crate) fn nodes_of(
    placement: &GroupPlacement,
    known: &[(ReplicaId, NodeId)],
) -> Vec<(ReplicaId, NodeId)> {
    let placed = placement.replicas.iter().map(|(&id, it)| (id, it.node));
    let is_newer = |(id, _): &&(_, _)| placement.replica_state(*id) == ReplicaIdState::Unknown;
    placed
        .chain(known.iter().filter(is_newer).copied())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::topology::tests::topology;

    #[test]
    fn replicas_learned_from_messages_stay_known_until_the_topology_has_them() {
        let topology = topology(1, 1);
        let placement = topology.place(GroupId(0)).unwrap();
        let known = [(ReplicaId(1), NodeId(9)), (ReplicaId(5), NodeId(4))];
        let expected = [(ReplicaId(1), NodeId(1)), (ReplicaId(5), NodeId(4))];
        assert_eq!(nodes_of(placement, &known), expected);
    }
}

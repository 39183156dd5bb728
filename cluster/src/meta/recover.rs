//! The meta group's part of a forced recovery, after the operator has declared nodes permanently lost. See
//! [`crate::recover`].

use super::apply::ApplyResult;
use super::MetaError;
use crate::topology::{GroupPlacement, Members, PlacedReplica, Topology, REPLICAS_OF_GROUP_MAX};
use crate::types::{Epoch, GroupId, ReplicaId};
use crate::NodeId;
use bincode::{Decode, Encode};
use std::collections::BTreeMap;

/// The lost nodes may have committed changes that no survivor knows of. Recovery therefore skips more epochs, and more
/// replica ids of every group, than could have been allocated in the meantime.
pub const EPOCHS_PASSED_OVER: u64 = 1 << 20;
/// See [`EPOCHS_PASSED_OVER`].
pub const IDS_PASSED_OVER: u64 = 1 << 10;

/// The permanently lost nodes, and the resulting changes to the topology.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Recovery {
    /// These nodes are removed immediately, and their replicas are marked lost.
    pub lost: Vec<NodeId>,
    /// The newest topology that any survivor knows, encoded. The surviving replica of the meta group may have an older
    /// one.
    pub newest: Option<Vec<u8>>,
    /// Groups without a surviving replica. Each restarts empty on the given node, under its next replica id.
    pub restart_empty: Vec<(GroupId, NodeId, ReplicaId)>,
    /// Group members that are on no survivor and unknown to the topology, because the lost nodes allocated their ids.
    pub strangers: Vec<(GroupId, ReplicaId)>,
}

impl Topology {
    /// Grows with every forced recovery and every reset, after which a log index may name another entry than before.
    #[must_use]
    pub fn history(&self) -> u64 {
        (self.epoch.0 / EPOCHS_PASSED_OVER).saturating_add(self.resets().shards_total)
    }

    pub(super) fn recover(&mut self, recovery: &Recovery) -> ApplyResult {
        let mut next = self.newer_of(recovery.newest.as_deref())?;
        let mut changed = next.epoch > self.epoch;
        for id in &recovery.lost {
            changed |= next.lose(*id)?;
        }
        if next.nodes.is_empty() {
            return Err(MetaError::LastNode);
        }
        for &(group, node, id) in &recovery.restart_empty {
            next.node(node)?;
            let place = next.place_mut(group).filter(|it| !it.is_retired());
            let place = place.ok_or(MetaError::NoSuchGroup(group))?;
            restart_group_empty(group, place, node, id)?;
            changed = true;
        }
        let restarted = recovery.restart_empty.iter().map(|it| it.0);
        next.count_reset(next.shards_in(restarted.clone()));
        next.note_restarts_in_join(restarted);
        for &(group, id) in &recovery.strangers {
            let place = next.place_mut(group);
            let place = place.ok_or(MetaError::NoSuchGroup(group))?;
            let node = recovery.lost.first().copied().unwrap_or_default();
            changed |= !place.is_retired() && note_stranger(place, id, node);
        }
        if changed {
            next.epoch = Epoch(next.epoch.0.saturating_add(EPOCHS_PASSED_OVER));
            next.groups.iter_mut().for_each(pass_ids_over);
            pass_ids_over(&mut next.meta);
            *self = next;
        }
        Ok(changed)
    }

    fn newer_of(&self, newest: Option<&[u8]>) -> Result<Self, MetaError> {
        let Some(newest) = newest else {
            return Ok(self.clone());
        };
        let newest =
            Self::decode(newest).map_err(|error| MetaError::Topology(error.to_string()))?;
        if newest.cluster_id != self.cluster_id {
            let (theirs, ours) = (newest.cluster_id, self.cluster_id);
            return Err(MetaError::OtherCluster { theirs, ours });
        }
        match newest.epoch > self.epoch {
            true => Ok(newest),
            false => Ok(self.clone()),
        }
    }

    /// Removes a node, whatever replicas it holds.
    fn lose(&mut self, id: NodeId) -> ApplyResult {
        if self.removed.contains_key(&id) {
            return Ok(false);
        }
        self.node(id)?;
        self.note_removed(id);
        let places = self.groups.iter_mut().chain([&mut self.meta]);
        let replicas = places.flat_map(|place| place.replicas.values_mut());
        for replica in replicas.filter(|replica| replica.node == id) {
            replica.lost = true;
        }
        Ok(true)
    }
}

fn pass_ids_over(place: &mut GroupPlacement) {
    place.next_replica = ReplicaId(place.next_replica.0.saturating_add(IDS_PASSED_OVER));
}

fn restart_group_empty(
    group: GroupId,
    place: &mut GroupPlacement,
    node: NodeId,
    id: ReplicaId,
) -> Result<(), MetaError> {
    // A repeated proposal must not discard the replica that the first one created.
    if place.next_replica != id {
        let (next, asked) = (place.next_replica, id);
        return Err(MetaError::NotNext { group, next, asked });
    }
    let first = PlacedReplica {
        node,
        based_on: place.changed,
        lost: false,
    };
    place.replicas = BTreeMap::from([(id, first)]);
    place.members = Members::new(&[id], &[]);
    place.changed = place.changed.next();
    place.next_replica = id.next();
    Ok(())
}

fn note_stranger(place: &mut GroupPlacement, id: ReplicaId, node: NodeId) -> bool {
    if place.replicas.contains_key(&id) || place.replicas.len() >= REPLICAS_OF_GROUP_MAX {
        return false;
    }
    let stranger = PlacedReplica {
        node,
        based_on: place.changed,
        lost: true,
    };
    place.replicas.insert(id, stranger);
    place.next_replica = place.next_replica.max(id.next());
    true
}

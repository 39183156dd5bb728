//! Whether this node's replica of a group that is split off takes its data from the parent's. The
//! worker and log replay decide that in the same way.

use ringfort_cluster::replica::Membership;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{Index, NodeId, ReplicaId};
use ringfort_durability::StateKeeper;

use crate::group::GroupReplica;

/// What becomes of the keys that a replica splits off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChildDisposition {
    Kept,
    /// The local replica of the child has other data already, or there will be none with this id.
    Dropped,
    /// The split must not be applied yet. If every replica dropped the keys, they would be lost.
    Unknown,
}

impl ChildDisposition {
    /// The parent's replica has this id, and this membership at the split.
    pub(crate) fn of(
        (topology, state, me): (&Topology, &StateKeeper, NodeId),
        (id, membership): (ReplicaId, &Membership),
        child: &GroupReplica,
    ) -> Self {
        let Some(place) = topology.place_or_parents(child.id) else {
            return Self::Unknown;
        };
        let is_empty = child.applied().0 == Index::ZERO && child.stored.unapplied.is_empty();
        if !is_empty || !membership.contains(id) {
            Self::Dropped
        } else if state.replica(child.id) == Some(id) {
            Self::Kept
        } else if place.replica_on(me) == Some(id) && state.tombstone(child.id) < Some(id) {
            Self::Unknown
        } else {
            Self::Dropped
        }
    }
}

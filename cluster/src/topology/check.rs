//! Validates a topology that was read from a file or a peer. The invariants that `meta` maintains are checked rather
//! than trusted.

use super::{
    DesiredPlacement, GroupPlacement, Members, MetadataMap, Node, Topology, ITEMS_MAX,
    METADATA_BYTES_MAX, NAME_BYTES_MAX, NODES_MAX, NODES_REMOVED_MAX, REPLICAS_MAX,
    REPLICAS_OF_GROUP_MAX,
};
use crate::codec::CodecError;
use crate::slot::SLOTS;
use crate::types::{GroupId, ReplicaId};
use crate::NodeId;

/// Why a topology cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopologyError {
    #[error("topology has schema version {0}, but this ringfort supports up to version 6: it was written by a newer ringfort")]
    Schema(u16),
    #[error("topology cannot be read: {0}")]
    Codec(#[from] CodecError),
    #[error("damaged topology: {0}")]
    Unsound(&'static str),
    #[error("damaged topology: {}: {}", .0.name(), .1)]
    Shard(GroupId, &'static str),
}

fn bytes_of(metadata: &MetadataMap) -> usize {
    metadata
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum()
}

/// Whether the settings would grow into the part of their map that failovers and resets need for their records.
pub(crate) fn takes_reserve(before: &MetadataMap, after: &MetadataMap) -> bool {
    bytes_of(after) > bytes_of(before).max(METADATA_BYTES_MAX - METADATA_BYTES_MAX / 8)
}

/// Whether a metadata map is within its limits.
pub(crate) fn metadata_fits(metadata: &MetadataMap) -> bool {
    metadata.len() <= ITEMS_MAX
        && bytes_of(metadata) <= METADATA_BYTES_MAX
        && metadata
            .keys()
            .all(|name| !name.is_empty() && name.len() <= NAME_BYTES_MAX)
}

impl Topology {
    /// Checks that the state is valid.
    ///
    /// # Errors
    /// The first violation found.
    pub(super) fn check(&self) -> Result<(), TopologyError> {
        if !self.is_formed() {
            let empty = *self == Self::default();
            return if empty {
                Ok(())
            } else {
                Err(TopologyError::Unsound("an unformed cluster has state"))
            };
        }
        let node_sound = |(id, node): (&NodeId, &Node)| *id == node.id && node.check().is_ok();
        let facts = [
            (
                self.replicas >= 1 && self.replicas <= REPLICAS_MAX,
                "number of replicas",
            ),
            (
                (1..=usize::from(SLOTS)).contains(&self.groups.len()),
                "number of shards",
            ),
            (self.has_sound_maps(), "splits"),
            (
                self.layout.as_ref().is_none_or(super::Layout::is_sound),
                "layout",
            ),
            (
                (1..=NODES_MAX).contains(&self.nodes.len()),
                "number of nodes",
            ),
            (self.nodes.iter().all(node_sound), "description of a node"),
            (
                self.nodes
                    .values()
                    .all(|node| node.semantics >= self.semantics),
                "semantics of a node",
            ),
            (
                self.removed.len() <= NODES_REMOVED_MAX,
                "number of removed nodes",
            ),
            (
                !self.nodes.keys().any(|id| self.removed.contains_key(id)),
                "node is both a member and removed",
            ),
            (
                [&self.settings, &self.users, &self.functions, &self.indexes]
                    .into_iter()
                    .all(metadata_fits),
                "settings, users, functions or indexes",
            ),
        ];
        if let Some((_, what)) = facts.into_iter().find(|(holds, _)| !holds) {
            return Err(TopologyError::Unsound(what));
        }
        for (group, place) in self.places() {
            let max = if group == super::META_GROUP {
                2 * NODES_MAX
            } else {
                REPLICAS_OF_GROUP_MAX
            };
            place
                .check(max)
                .map_err(|what| TopologyError::Shard(group, what))?;
        }
        Ok(())
    }
}

impl GroupPlacement {
    fn check(&self, replicas_max: usize) -> Result<(), &'static str> {
        let Members { voters, .. } = &self.members;
        let DesiredPlacement {
            voters: desired_voters,
            learners,
        } = &self.desired;
        let given_out = |id: &ReplicaId| *id > ReplicaId::ZERO && *id < self.next_replica;
        let facts = [
            (self.replicas.len() <= replicas_max, "too many replicas"),
            (self.replicas.keys().all(given_out), "unassigned replica id"),
            (
                self.members.is_sound() && voters.len() <= usize::from(REPLICAS_MAX) * 2,
                "membership",
            ),
            (
                self.members
                    .all()
                    .iter()
                    .all(|id| self.replicas.contains_key(id)),
                "member without a node",
            ),
            (
                self.desired.is_sound() && desired_voters.len() + learners.len() <= NODES_MAX,
                "wish",
            ),
        ];
        match facts.into_iter().find(|(holds, _)| !holds) {
            Some((_, what)) => Err(what),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_may_shrink_within_the_reserve_but_not_grow() {
        let [most, nearly_all, all] = [80, 90, 99].map(|percent| {
            MetadataMap::from([("a".into(), vec![0; METADATA_BYTES_MAX / 100 * percent])])
        });
        assert!(!takes_reserve(&MetadataMap::new(), &most));
        assert!(takes_reserve(&most, &nearly_all) && metadata_fits(&nearly_all));
        assert!(!takes_reserve(&all, &nearly_all));
    }
}

//! The state of the meta group: the nodes, their replicas, the desired placement, and the cluster-wide settings, users
//! and functions. Every node keeps a copy. It changes only through `meta`, and does not know how it is replicated.

mod capacity;
mod check;
mod layout;
mod leaders;
mod masters;
mod members;
mod node;
mod place;
mod receipts;
mod shard_parts;
mod sharing;
mod survival;
mod witnesses;

pub use check::TopologyError;
pub(crate) use check::{metadata_fits, takes_reserve};
pub use layout::{Layout, LayoutPart, LayoutReason, ShardPlace};
pub use leaders::Leaders;
pub use node::{
    Node, NodeError, NodePorts, HOST_BYTES_MAX, PEER_PORT_NONE, VERSION_BYTES_MAX, ZONE_BYTES_MAX,
};
pub use place::{
    DesiredPlacement, GroupPlacement, Members, PlacedReplica, ReplicaIdState, REPLICAS_OF_GROUP_MAX,
};
pub use receipts::{ChangeId, ChangeState, Receipt, Receipts};
pub use shard_parts::ShardPart;
pub use sharing::{PendingRegroup, Sharing};
pub use survival::Survival;
pub use witnesses::METADATA_LEASES_SINCE;

use crate::codec::{self, CodecError};
use crate::group_map::MapBase;
use crate::slot::Split;
use crate::types::{Epoch, GroupId, ReplicaId};
use crate::{ByGroup, NodeId};
use bincode::{Decode, Encode};
use std::collections::BTreeMap;
use std::fmt;

/// The id of the meta group. It is one of the [reserved](crate::group_map::RESERVED_IDS) ones.
pub const META_GROUP: GroupId = GroupId(0xFFFF);

/// Displays a group as `group 17` or `the meta group`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupName(GroupId);

impl GroupId {
    /// The group's name, for log and error messages.
    #[must_use]
    pub const fn name(self) -> GroupName {
        GroupName(self)
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            META_GROUP => f.write_str("the meta group"),
            group => write!(f, "group {group}"),
        }
    }
}

/// How many nodes a cluster may have.
pub const NODES_MAX: usize = 1024;

/// How many removed nodes are remembered, so that they can be rejected if they return. The oldest are forgotten first.
/// A forgotten node that returns joins as a new one, and its replicas are rejected by their ids.
pub const NODES_REMOVED_MAX: usize = 4096;

/// The maximum replication factor.
pub const REPLICAS_MAX: u8 = 7;

/// The maximum number of items in each of the settings, users and functions.
pub const ITEMS_MAX: usize = 4096;

/// The maximum length of the name of a setting, user or function.
pub const NAME_BYTES_MAX: usize = 256;

/// The maximum total size of the names and values in each of the settings, users and functions.
pub const METADATA_BYTES_MAX: usize = 1024 * 1024;

/// The schema version of an encoded topology.
const SCHEMA: u16 = 1;
/// The same schema, followed by the splits. Used only once a split has begun, which requires that no older nodes
/// remain.
const SCHEMA_WITH_SPLITS: u16 = 2;
/// That schema, followed by [`Sharing`].
const SCHEMA_WITH_SHARING: u16 = 3;
/// The schema with splits, followed by an optional [`Sharing`] and the search indexes.
const SCHEMA_WITH_INDEXES: u16 = 4;
/// The base of the group map and the ids of the groups, followed by that schema.
const SCHEMA_WITH_BASE: u16 = 5;
/// The [`Receipts`], followed by a topology of one of those schemas, with its version.
const SCHEMA_WITH_RECEIPTS: u16 = 6;
/// The [`Layout`], followed by a topology of any earlier schema, with its version.
const SCHEMA_WITH_LAYOUT: u16 = 7;

/// A cluster's identity, chosen at random when it is created. Two clusters never merge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Cluster-wide metadata by name. The values are opaque to this module.
pub type MetadataMap = BTreeMap<String, Vec<u8>>;

/// Everything that the nodes of a cluster must agree on. The default is the state before the cluster is created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    /// Increases with every change. Zero until the cluster is created.
    pub epoch: Epoch,
    pub cluster_id: ClusterId,
    /// The replication factor, which applies if there are enough nodes.
    pub replicas: u8,
    /// The semantics version under which entries are written. All nodes support it.
    pub semantics: u32,
    pub nodes: BTreeMap<NodeId, Node>,
    /// The removed nodes, each with the epoch of its removal.
    pub removed: BTreeMap<NodeId, Epoch>,
    /// The placement of each data group that the group map remembers.
    pub groups: ByGroup<GroupPlacement>,
    /// The placement of the meta group.
    pub meta: GroupPlacement,
    pub settings: MetadataMap,
    pub users: MetadataMap,
    pub functions: MetadataMap,
    /// The definitions of search indexes.
    pub indexes: MetadataMap,
    /// The completed splits of shards, in order.
    pub splits: Vec<Split>,
    /// The split that is under way, of a shard that has its own group. Its child gets the next id.
    pub splitting: Option<Split>,
    /// `None` while every shard has its own group.
    pub sharing: Option<Sharing>,
    /// Where the changes of `sharing` begin, once earlier ones are forgotten.
    pub map_base: Option<MapBase>,
    pub receipts: Receipts,
    /// `None` until placement first moves a shard of a shared group. See [`Topology::layout`].
    pub layout: Option<Layout>,
}

impl Topology {
    /// Whether it is still as a release before [`SEMANTICS_SERVED_MIN`](crate::entry::SEMANTICS_SERVED_MIN) has left it. No client is
    /// served until the meta leader has raised its version.
    #[must_use]
    pub fn is_too_old(&self) -> bool {
        self.is_formed() && self.semantics < crate::entry::SEMANTICS_SERVED_MIN.into()
    }

    /// Whether the cluster has been created.
    #[must_use]
    pub fn is_formed(&self) -> bool {
        self.epoch > Epoch::ZERO
    }

    /// Like [`Topology::place`], but returns the parent's placement for the child of the division in progress.
    #[must_use]
    pub fn place_or_parents(&self, group: GroupId) -> Option<&GroupPlacement> {
        let pending = self.pending_child().filter(|(_, child)| *child == group);
        self.place(pending.map_or(group, |(parent, _)| parent))
    }

    /// The placement of a data group or of the [`META_GROUP`].
    #[must_use]
    pub fn place(&self, group: GroupId) -> Option<&GroupPlacement> {
        match group {
            META_GROUP => self.is_formed().then_some(&self.meta),
            _ if self.is_forgotten(group) => Some(&place::FORGOTTEN),
            _ => self.groups.of(group),
        }
    }

    pub(crate) fn place_mut(&mut self, group: GroupId) -> Option<&mut GroupPlacement> {
        match group {
            META_GROUP => Some(&mut self.meta),
            _ => self.groups.of_mut(group),
        }
    }

    /// All groups that have replicas: the data groups, then the meta group.
    pub fn places(&self) -> impl Iterator<Item = (GroupId, &GroupPlacement)> {
        self.data_groups()
            .chain(self.is_formed().then_some((META_GROUP, &self.meta)))
    }

    /// The state of a replica id. Ids are allocated in order and never reused (invariant 7), so any allocated id that
    /// is not in use has been removed. No list of tombstones is needed.
    #[must_use]
    pub fn replica_state(&self, group: GroupId, replica: ReplicaId) -> ReplicaIdState {
        self.place(group).map_or(ReplicaIdState::Unknown, |place| {
            place.replica_state(replica)
        })
    }

    /// The replicas that a node holds or has been allocated, by group.
    pub fn held_by(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (GroupId, ReplicaId, &PlacedReplica)> {
        self.places().flat_map(move |(group, place)| {
            (place.replicas.iter())
                .filter(move |(_, replica)| replica.node == node)
                .map(move |(&id, replica)| (group, id, replica))
        })
    }

    /// Encodes the whole state for a snapshot.
    ///
    /// # Errors
    /// Never, for a state within the limits of this module.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let schema = match () {
            () if self.map_base.is_some() => SCHEMA_WITH_BASE,
            () if !self.indexes.is_empty() => SCHEMA_WITH_INDEXES,
            () if self.sharing.is_some() => SCHEMA_WITH_SHARING,
            () if !self.splits.is_empty() || self.splitting.is_some() => SCHEMA_WITH_SPLITS,
            () => SCHEMA,
        };
        let mut bytes = Vec::new();
        if let Some(layout) = &self.layout {
            codec::encode_into(&SCHEMA_WITH_LAYOUT, &mut bytes)?;
            codec::encode_into(layout, &mut bytes)?;
        }
        if self.receipts != Receipts::default() {
            codec::encode_into(&SCHEMA_WITH_RECEIPTS, &mut bytes)?;
            codec::encode_into(&self.receipts, &mut bytes)?;
        }
        codec::encode_into(&schema, &mut bytes)?;
        if let Some(base) = &self.map_base {
            codec::encode_into(&(base, self.groups.ids()), &mut bytes)?;
        }
        let cluster = (self.epoch, self.cluster_id, self.replicas, self.semantics);
        let placement = (&self.nodes, &self.removed, &*self.groups, &self.meta);
        let metadata = (&self.settings, &self.users, &self.functions);
        codec::encode_into(&(cluster, placement, metadata), &mut bytes)?;
        if schema != SCHEMA {
            codec::encode_into(&(&self.splits, self.splitting), &mut bytes)?;
        }
        if schema >= SCHEMA_WITH_INDEXES {
            codec::encode_into(&(&self.sharing, &self.indexes), &mut bytes)?;
        } else if let Some(sharing) = &self.sharing {
            codec::encode_into(sharing, &mut bytes)?;
        }
        Ok(bytes)
    }

    /// Decodes the output of [`Topology::encode`].
    ///
    /// # Errors
    /// If the input has an unknown schema version, is corrupt, or describes an invalid state.
    pub fn decode(bytes: &[u8]) -> Result<Self, TopologyError> {
        let (layout, bytes) = decode_optional(SCHEMA_WITH_LAYOUT, bytes)?;
        let (receipts, bytes) = decode_optional(SCHEMA_WITH_RECEIPTS, bytes)?;
        let (schema, length) = codec::decode_prefix::<u16>(bytes)?;
        let (mut bytes, mut base) = (&bytes[length..], None);
        if schema == SCHEMA_WITH_BASE {
            let (decoded, length) = codec::decode_prefix::<(MapBase, Vec<GroupId>)>(bytes)?;
            (bytes, base) = (&bytes[length..], Some(decoded));
        }
        let mut indexes = MetadataMap::new();
        let ((cluster, placement, metadata), (splits, splitting), sharing) = match schema {
            SCHEMA => (codec::decode(bytes)?, (Vec::new(), None), None),
            SCHEMA_WITH_SPLITS => {
                let (first, length) = codec::decode_prefix(bytes)?;
                (first, codec::decode(&bytes[length..])?, None)
            }
            SCHEMA_WITH_SHARING..=SCHEMA_WITH_BASE => {
                let (first, length) = codec::decode_prefix(bytes)?;
                let (second, more) = codec::decode_prefix(&bytes[length..])?;
                let rest = &bytes[length + more..];
                let sharing;
                match schema {
                    SCHEMA_WITH_SHARING => sharing = Some(codec::decode(rest)?),
                    _ => (sharing, indexes) = codec::decode(rest)?,
                }
                (first, second, sharing)
            }
            _ => return Err(TopologyError::Schema(schema)),
        };
        let (epoch, cluster_id, replicas, semantics) = cluster;
        let (nodes, removed, places, meta): (_, _, Vec<GroupPlacement>, _) = placement;
        let (map_base, groups) = match base {
            Some((base, ids)) if ids.is_sorted() => {
                (Some(base), ByGroup::of_pairs(ids.into_iter().zip(places)))
            }
            Some(_) => return Err(TopologyError::Unsound("order of groups")),
            None => (None, places.into_iter().collect()),
        };
        let (settings, users, functions) = metadata;
        let topology = Self {
            epoch,
            cluster_id,
            replicas,
            semantics,
            nodes,
            removed,
            groups,
            meta,
            settings,
            users,
            functions,
            indexes,
            splits,
            splitting,
            sharing,
            map_base,
            receipts: receipts.unwrap_or_default(),
            layout,
        };
        topology.check()?;
        Ok(topology)
    }
}

/// The value after the schema version, if that is `schema`, and the remaining bytes.
fn decode_optional<T: Decode<()>>(
    schema: u16,
    bytes: &[u8],
) -> Result<(Option<T>, &[u8]), CodecError> {
    let (found, length) = codec::decode_prefix::<u16>(bytes)?;
    if found != schema {
        return Ok((None, bytes));
    }
    let (value, more) = codec::decode_prefix(&bytes[length..])?;
    Ok((Some(value), &bytes[length + more..]))
}

#[cfg(test)]
pub(crate) mod tests;

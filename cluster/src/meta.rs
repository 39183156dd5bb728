//! The commands of the meta group, which are the only way to change a [`Topology`](crate::topology::Topology). Every
//! node applies them in log order, so the result is the same everywhere. This module does not know who proposes them or
//! why.
//!
//! A refused command changes nothing and returns the reason. An accepted command increments the epoch, unless it was a
//! no-op. A proposer that does not know the outcome of a command may therefore propose it again.

mod apply;
mod error;
mod exclusions;
mod heal;
mod record;
mod recover;
mod regroup;
mod resets;
mod restarts;
mod split;

pub use error::MetaError;
pub use exclusions::ExclusionRequest;
pub use heal::HealCommand;
pub use recover::{Recovery, EPOCHS_PASSED_OVER, IDS_PASSED_OVER};
pub use resets::{Reset, ResetHistory};

use crate::codec::{self, CodecError};
use crate::group_map::Regroup;
use crate::topology::{ClusterId, DesiredPlacement, Layout, Members, Node};
use crate::types::{Epoch, GroupId, MapVersion, ReplicaId, ShardId, Slot};
use crate::NodeId;
use bincode::{Decode, Encode};

/// The schema version of an encoded command.
const SCHEMA: u16 = 1;

/// The maximum size of an encoded command, enforced when encoding and decoding.
pub const COMMAND_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The maximum number of desired placements in one command. More are split over several commands.
pub const DESIRED_PLACEMENTS_MAX: usize = 1024;

/// Selects one of the cluster's metadata maps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum MetadataKey {
    Settings,
    Users,
    Functions,
    /// Requires semantics version 9.
    Indexes,
}

/// A change of the topology.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum MetaCommand {
    /// Creates a cluster of one node, which is the only voter of every shard.
    Init {
        cluster_id: ClusterId,
        shards: u32,
        replicas: u8,
        node: Node,
    },
    /// A node joins, or rejoins at any address. A new id at a known address is a new node, and the previous node at
    /// that address becomes suspect. `cluster_id` is the cluster whose data the node has, if any; clusters never merge.
    Join {
        cluster_id: Option<ClusterId>,
        node: Node,
    },
    /// A member node updates its description.
    Update { node: Node },
    /// Starts draining a node. Refused if too few nodes would remain for all replicas, unless forced. A forced drain
    /// also drops the replicas for which the other nodes have no room.
    Leave { node: NodeId, force: bool },
    /// Cancels a `Leave`.
    Stay { node: NodeId },
    /// Removes a node that is fully drained. It can never rejoin.
    Remove { node: NodeId },
    /// Sets a metadata item, or removes it if `value` is `None`.
    SetItem {
        map: MetadataKey,
        name: String,
        value: Option<Vec<u8>>,
    },
    /// Sets the replication factor.
    SetReplicas { replicas: u8 },
    /// Raises the semantics version of new entries. Refused until every node supports it.
    RaiseSemantics { semantics: u32 },
    /// Sets the desired placement of groups.
    SetDesiredPlacements {
        placements: Vec<(GroupId, DesiredPlacement)>,
    },
    /// Allocates a group's next replica id to a node in its desired placement, before the replica is added to the
    /// group. `replica` must be the next id, so that a repeated proposal allocates only one.
    Allot {
        group: GroupId,
        node: NodeId,
        replica: ReplicaId,
    },
    /// Records a group's membership as of the epoch `changed`.
    RecordMembership {
        group: GroupId,
        members: Members,
        changed: Epoch,
    },
    /// A node has lost its replica (wiped or unreliable disk, or no persistence), and needs a new one with a new id.
    MarkLost { group: GroupId, replica: ReplicaId },
    /// Forced recovery: the operator has declared nodes permanently lost.
    Recover(Recovery),
    /// Sets and removes several metadata items atomically. Refused if the topology has changed since the epoch
    /// `based_on`, because the new values were derived from the old ones.
    SetItems {
        map: MetadataKey,
        based_on: Epoch,
        items: Vec<(String, Option<Vec<u8>>)>,
    },
    /// A step of self-healing.
    Heal(HealCommand),
    /// Starts moving the slots of `shard` from `at` on into a new shard. If shards share groups, that is all. Otherwise
    /// the shard's group is divided too, which is always completed, one at a time.
    BeginSplit { shard: ShardId, at: Slot },
    /// The parent has applied the division that creates `child`.
    EndSplit { child: GroupId },
    /// Lets shards share groups from now on. This and the following commands are proposed from
    /// @@
    ShareGroups,
    /// Starts a division or a join, unless the group map is no longer at version `based_on`. A change that has begun is
    /// always completed, and only one is in progress at a time. The child of a division then moves to `destination`.
    BeginRegroup {
        based_on: MapVersion,
        change: Regroup,
        destination: Option<DesiredPlacement>,
    },
    /// The target has applied the join that leads to this version of the group map.
    EndJoin { version: MapVersion },
    /// Dissolves a group that has joined another one, and has no transaction records left.
    Retire { group: GroupId },
    /// Forgets the changes of the group map up to this version, and the sources of those joins. It stops at a source that is
    /// not retired.
    ForgetChanges { up_to: MapVersion },
    /// Lets groups go on without one voter of a pair. It takes effect when it is repeated with `confirms`.
    Exclude {
        requests: Vec<ExclusionRequest>,
        confirms: bool,
    },
    /// [`MetaCommand::SetItems`], which also stores the receipt of a client's change, and so is never a no-op.
    SetItemsWithReceipt {
        map: MetadataKey,
        based_on: Epoch,
        items: Vec<(String, Option<Vec<u8>>)>,
        number: u64,
        reply: Vec<u8>,
    },
    /// Replaces the layout.
    SetLayout(Layout),
}

/// The result of an accepted command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetaReply {
    /// The epoch after the command.
    pub epoch: Epoch,
    /// False if the command was a no-op.
    pub changed: bool,
}

impl MetaCommand {
    /// Encodes the command for the log.
    ///
    /// # Errors
    /// If it is larger than [`COMMAND_BYTES_MAX`].
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let mut bytes = codec::encode(&SCHEMA)?;
        codec::encode_into(self, &mut bytes)?;
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(CodecError::TooLarge(bytes.len()));
        }
        Ok(bytes)
    }

    /// Decodes the output of [`MetaCommand::encode`].
    ///
    /// # Errors
    /// If the input is too large, has another schema version, or is not a valid command.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(CodecError::TooLarge(bytes.len()));
        }
        let (schema, length) = codec::decode_prefix::<u16>(bytes)?;
        if schema != SCHEMA {
            return Err(CodecError::Damaged(format!(
                "cluster command has schema version {schema}, but this ringfort supports only version {SCHEMA}"
            )));
        }
        codec::decode(&bytes[length..])
    }
}

#[cfg(test)]
mod tests;

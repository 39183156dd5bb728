//! The reasons for refusing a command of the meta group, worded for the operator who issued it.

use crate::slot::{ShardCountError, SplitError};
use crate::topology::{
    ClusterId, NodeError, ITEMS_MAX, METADATA_BYTES_MAX, NODES_MAX, REPLICAS_MAX,
};
use crate::types::{Epoch, GroupId, ReplicaId, ShardId};
use crate::NodeId;

/// Why a command was refused. It changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    #[error("there is no cluster yet: start one node without --join, or several with --bootstrap-expect")]
    NotFormed,
    #[error("this node already belongs to cluster {0}")]
    AlreadyFormed(ClusterId),
    #[error(
        "this node holds data of cluster {theirs} and cannot join cluster {ours}, two clusters never merge: to discard its data, start it with an empty --dir"
    )]
    OtherCluster { theirs: ClusterId, ours: ClusterId },
    #[error("{0}")]
    Shards(#[from] ShardCountError),
    #[error("{0} replicas: there must be at least 1 and at most {REPLICAS_MAX}")]
    Replicas(u8),
    #[error("{0}")]
    Node(#[from] NodeError),
    #[error("the cluster has {NODES_MAX} nodes already, which is the limit")]
    TooManyNodes,
    #[error("node {0} was removed from the cluster at epoch {1} and cannot rejoin; start it with an empty --dir to join as a new node")]
    Removed(NodeId, Epoch),
    #[error("no node {0} in the cluster")]
    NoSuchNode(NodeId),
    #[error("node {node} supports semantics up to version {knows}, but the cluster uses {uses}; upgrade that node")]
    TooOld { node: NodeId, knows: u32, uses: u32 },
    #[error("semantics version {asked} is not newer than {current}")]
    SemanticsNotNewer { asked: u32, current: u32 },
    #[error("the last node that holds data cannot leave: add another node first")]
    LastNode,
    #[error("{} would be left for {replicas} replicas of each shard: add a node first, or use --force to leave each shard with {}", counted(*left, "node", "nodes"), counted(*left, "copy", "copies"))]
    TooFewNodes { left: usize, replicas: u8 },
    #[error("node {0} has not left: drain it first (ringfort node drain)")]
    NotDraining(NodeId),
    #[error("node {node} still holds a replica of {groups} groups: wait until it is drained (ringfort status shows it)")]
    StillHolds { node: NodeId, groups: usize },
    #[error("a name must be 1 to 256 bytes long; this one has {0}")]
    NameLength(usize),
    #[error(
        "more than {ITEMS_MAX} items or {METADATA_BYTES_MAX} bytes of them: remove some first"
    )]
    MetadataFull,
    #[error(
        "the request is based on epoch {asked}, but the topology is now at epoch {now}; retry"
    )]
    MovedOn { asked: Epoch, now: Epoch },
    #[error("no group {0}")]
    NoSuchGroup(GroupId),
    #[error(
        "{0} desired placements in one command; expected 1 to 1024, each for a different group"
    )]
    DesiredPlacementCount(usize),
    #[error("the desired placement of {} has no voter, too many nodes, or a duplicate node", .0.name())]
    InvalidDesiredPlacement(GroupId),
    #[error("the layout does not give every slot one valid placement")]
    InvalidLayout,
    #[error("the desired placement of {} does not include node {}", .0.name(), .1)]
    NotDesired(GroupId, NodeId),
    #[error("node {node} has replica {replica} of {} already", .group.name())]
    AlreadyThere {
        group: GroupId,
        node: NodeId,
        replica: ReplicaId,
    },
    #[error("the next replica of {} has id {next}, not {asked}: ids are assigned sequentially and never reused", .group.name())]
    NotNext {
        group: GroupId,
        next: ReplicaId,
        asked: ReplicaId,
    },
    #[error("{} has too many replicas at once", .0.name())]
    TooManyReplicas(GroupId),
    #[error("stale membership of {}: reported as of {reported}, but already known as of {known}", .group.name())]
    StaleMembership {
        group: GroupId,
        reported: Epoch,
        known: Epoch,
    },
    #[error("invalid membership for {}", .0.name())]
    UnsoundMembership(GroupId),
    #[error("cannot use the newest topology reported by a node: {0}")]
    Topology(String),
    #[error("{} has no replica {}", .0.name(), .1)]
    NoSuchReplica(GroupId, ReplicaId),
    #[error("{0}")]
    Split(#[from] SplitError),
    #[error(
        "shard {0} is being split, and only one shard splits at a time: retry when it is done"
    )]
    SplitUnderWay(ShardId),
    #[error("the shards of this cluster do not share groups")]
    SharingOff,
    #[error("{0}")]
    Regroup(#[from] crate::group_map::RegroupError),
    #[error("a division must not cut through a shard")]
    CutsShard,
    #[error("group {0} has not joined another one")]
    HasSlots(GroupId),
    #[error("shards cannot split until all nodes are upgraded")]
    SplitsUnsupported,
}

fn counted(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

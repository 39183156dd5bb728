//! The result of a forced recovery from permanently lost nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of a forced recovery or of its dry run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RecoverView {
    /// False for a dry run: data loss was not accepted, so nothing was changed, and the other
    /// fields describe the plan.
    pub done: bool,
    /// IDs of the lost nodes, 40 hexadecimal digits each.
    pub lost: Vec<String>,
    /// Groups that lost quorum, and the node from which each is recovered.
    pub groups: Vec<RecoveredGroup>,
    /// Shards without a surviving replica. They restart empty.
    pub empty_shards: Vec<u32>,
    /// The number of groups that these shards were in.
    pub empty_groups: u32,
    /// Groups that still have a quorum and were not changed.
    pub left_alone: u32,
    /// Human-readable notes.
    pub notes: Vec<String>,
}

/// A group that is recovered from one surviving replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RecoveredGroup {
    /// The first of `shards`. Null for the meta group, which stores the cluster's topology and settings.
    pub shard: Option<u32>,
    /// The shards that share this group.
    pub shards: Vec<u32>,
    /// The node with the most up-to-date surviving replica.
    pub node: String,
    /// Term and index of its last log entry. The whole log is kept.
    pub term: u64,
    pub index: u64,
    /// Entries after this index may never have been acknowledged. They are kept too.
    pub committed: u64,
    /// The node lost power and may have lost its last second of writes.
    pub suspect: bool,
    /// Other nodes with a surviving replica. They resynchronize from the chosen node.
    pub others: Vec<String>,
}

//! The starting point of a backup: the state of a node's change feeds, and the positions that a current copy must reach.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of a node at the start of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupStart {
    /// Cluster ID.
    pub cluster: String,
    /// ID of the responding node.
    pub node: String,
    pub version: String,
    /// Number of groups with which the cluster was founded. This is also the group number of the
    /// meta group. The group with this id, which a division creates, has the group number 16384.
    pub shards: u32,
    /// Number of completed divisions, each of which has added a group. It includes the ids that were skipped.
    #[serde(default)]
    pub splits: u32,
    /// The groups that have joined others and no longer exist. Omitted while every shard has its own group. Once a group has an id
    /// above 65535, it is `[65536]`, and only `groups` tells which are retired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retired: Option<Vec<u32>>,
    /// The groups that exist, in ascending order. Any lower id that is missing is retired.
    #[serde(default)]
    pub groups: Vec<u32>,
    pub databases: u32,
    /// The node's clock, in Unix milliseconds.
    pub clock_ms: u64,
    pub feeds: Vec<FeedView>,
}

impl BackupStart {
    /// Encodes it for node-to-node messages.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values serialize to JSON")
    }

    /// # Errors
    /// The bytes are not a valid encoding of this type.
    pub fn from_json(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }
}

/// The log entries applied by one worker, in order. They are retained while a reader is active.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FeedView {
    pub worker: u16,
    /// Changes when the worker restarts its feed, which invalidates earlier read positions.
    pub run: u64,
    /// Sequence number of the oldest retained entry.
    pub first: u64,
    /// Sequence number of the next entry.
    pub next: u64,
    /// The replicas on this worker.
    pub reached: Vec<ReachedView>,
}

/// The position of a replica just before the feed's next entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReachedView {
    pub shard: u32,
    /// Its last log index. Any snapshot at or after this index can be combined with the feed.
    pub index: u64,
}

/// Log positions that cover every write that was acknowledged before the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PositionsView {
    /// Grows with every forced recovery and reset. Log indexes of different histories cannot be compared.
    pub history: u64,
    /// The groups whose leaders hold a lease. For any other, no copy is known to be current.
    pub groups: Vec<GroupPosition>,
}

/// The last entry that a group's leader has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupPosition {
    /// 65535 is the meta group.
    pub group: u32,
    pub index: u64,
    pub term: u64,
}

//! The state of a cluster, as reported to operators.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::config::SettingView;
use super::splits::{SkewedShard, SplitView};

/// The state of the cluster as seen by the meta group leader, or by a single node if there is no
/// leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ClusterView {
    pub id: String,
    /// Incremented by every topology change.
    pub epoch: u64,
    /// The leader of the meta group. Empty while none is known.
    pub leader: String,
    /// The node that built this view because the cluster has no reachable leader. Omitted from the
    /// leader's view.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seen_by: Option<String>,
    /// The replication factor: desired replicas per shard.
    pub replicas: u8,
    pub shards: u32,
    /// The Raft groups that replicate the shards.
    pub groups: u32,
    /// Whether the plain port keeps the order of pipelines, and runs DEL atomically, with any number of groups. That holds while
    /// every node has every key.
    pub fully_replicated: bool,
    /// Shards without a known leader, excluding those that lost it only moments ago.
    pub shards_without_leader: u32,
    /// Under-replicated shards: those with fewer live, caught-up voters than desired.
    pub shards_short: u32,
    /// Shards that need a replica for which no node has the memory or the disk space.
    pub shards_without_room: u32,
    /// Which further failure the cluster survives. Omitted while a group has no quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub survival: Option<SurvivalView>,
    pub moves: MovesView,
    /// Why replicas move, or groups are divided or joined. Omitted at rest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layout_change: Option<String>,
    /// The split in progress. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub splitting: Option<SplitView>,
    /// Up to four oversized and four hot shards. They do not count as problems.
    pub skewed_shards: Vec<SkewedShard>,
    /// Why the leaders are where they are. Omitted if they are simply balanced over the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_placement: Option<LeaderPlacementView>,
    /// How many shards have restarted empty since the cluster was created.
    pub shard_resets_total: u64,
    /// The last eight times that shards restarted empty, oldest first. Those of the last day are
    /// also in `warnings`.
    pub resets: Vec<ResetView>,
    /// Human-readable problems. Empty if the cluster is healthy.
    pub problems: Vec<String>,
    /// The remedy for each of `problems`, in the same order. Empty if the problem text includes it.
    pub advice: Vec<String>,
    /// Conditions that may soon need attention, such as expiring certificates or nearly full memory
    /// or disks.
    pub warnings: Vec<String>,
    /// Live settings whose values differ between the responding nodes. Informational. Omitted from
    /// the dashboard response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub differing_settings: Option<Vec<SettingView>>,
    /// The state of the continuous backup. Omitted if none is configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_log: Option<BackupLogView>,
    pub nodes: Vec<NodeView>,
}

/// The nodes and zones whose loss would leave a shard or the meta group without a quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SurvivalView {
    /// Node IDs. Empty if the cluster survives the loss of any one node.
    pub critical_nodes: Vec<String>,
    /// Empty if it survives the loss of any one zone. Null if no node has a zone.
    pub critical_zones: Option<Vec<String>>,
}

/// Shards that lost all their keys together, by self-healing or by a forced recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ResetView {
    /// When they restarted, in Unix milliseconds.
    pub unix_ms: u64,
    pub shards: u64,
}

/// The effect of `leaders-follow-writes` and `leader-zone`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LeaderPlacementView {
    /// The id of the node that has the leaders because it receives nearly all writes.
    pub node: Option<String>,
    /// The zone that the leaders are pinned to.
    pub zone: Option<String>,
    /// A human-readable explanation.
    pub reason: String,
}

/// The continuous backup, which the meta group leader writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupLogView {
    /// The value of `backup-log`.
    pub place: String,
    /// The first full backup is in progress.
    pub is_first: bool,
    /// Age of the newest restorable point in time.
    pub behind_ms: u64,
}

/// Replica moves in progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct MovesView {
    /// Replicas that are catching up.
    pub copying: u32,
    /// Replicas that still have to be created or removed.
    pub waiting: u32,
    /// Estimated bytes left to copy. Pending leader transfers are not counted.
    pub bytes_left: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    #[default]
    Up,
    /// The node has not responded recently.
    Down,
    /// The node is being drained and still has replicas.
    Draining,
    /// The node is fully drained and can be removed.
    Drained,
    /// Another node has appeared at this node's address.
    Suspect,
}

/// One node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NodeView {
    /// 40 hexadecimal digits.
    pub id: String,
    pub host: String,
    pub port: u16,
    /// 0 if disabled. The same applies to the HTTP port.
    pub cluster_port: u16,
    /// Null if the node does not listen for peers.
    pub peer_port: Option<u16>,
    pub http_port: u16,
    pub zone: String,
    pub weight: u16,
    pub version: String,
    pub state: NodeState,
    /// It runs, but its cluster secret or certificate does not fit that of the node that was asked. Only in the view of the cluster.
    pub is_rejected: bool,
    /// Time since the node was last seen; null if it never was.
    pub silent_ms: Option<u64>,
    /// Number of shards that it leads.
    pub leads: u32,
    /// Number of replicas on the node, and how many of them are voters.
    pub holds: u32,
    pub votes: u32,
    /// Desired number of replicas on the node.
    pub wished: u32,
    /// Number of groups, including the meta group, that block its removal.
    pub needed_by: u32,
    /// Maximum replication lag of its replicas, in log entries.
    pub lag_entries_max: u64,
    /// Memory used by the process, and by its keys.
    pub memory_bytes: u64,
    pub data_bytes: u64,
    /// Its `maxmemory`; null if it has none, or that is unknown.
    pub memory_limit_bytes: Option<u64>,
    /// Free space for its data directory; null if it stores no data there, or that is unknown.
    pub disk_free_bytes: Option<u64>,
    pub ops_per_sec: u64,
    pub clients: u32,
    /// Recent 99th percentile latency of client commands; null if unknown.
    pub p99_us: Option<u64>,
    pub uptime_s: u64,
    /// Expiry of its client-facing certificate, in Unix seconds; null if it has none.
    pub certificate_ends: Option<i64>,
    /// Expiry of its peer certificate, in Unix seconds; null if it has none.
    pub peer_certificate_ends: Option<i64>,
    /// The node that built this view because the cluster has no reachable leader. Omitted from the
    /// leader's view.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seen_by: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Leader,
    Voter,
    #[default]
    Learner,
    /// The replica has an ID but is not a member of the group yet.
    None,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// The replica lacks at most the newest entries.
    CaughtUp,
    /// The replica is catching up.
    #[default]
    Behind,
    /// The replica's data was lost.
    Lost,
    /// The replica's node is down.
    Down,
    /// The replica is no longer needed and will be removed.
    Leaving,
}

/// One replica of a shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ReplicaView {
    pub replica: u64,
    pub node: String,
    pub role: Role,
    pub state: ReplicaState,
    /// Its applied log index; null if unknown.
    pub applied: Option<u64>,
    /// Replication lag: entries that the leader has applied and this replica has not.
    pub lag_entries: Option<u64>,
    pub bytes: Option<u64>,
}

/// One shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ShardView {
    pub shard: u32,
    /// The Raft group that replicates it. Shards of one group have the same leader, term and replicas.
    pub group: u32,
    /// First and last slot.
    pub slots: (u16, u16),
    /// Null if the shard has no known leader.
    pub leader: Option<String>,
    pub term: u64,
    /// As reported by the leader. In a shared group, it is the shard's part of the group's size by slots.
    pub bytes: u64,
    /// The shard has not reached its desired placement yet.
    pub moving: bool,
    pub replicas: Vec<ReplicaView>,
    /// The node that built this view because the cluster has no reachable leader. Omitted from the
    /// leader's view.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seen_by: Option<String>,
}

/// The replica moves that a change would cause.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PlanView {
    /// The splits that would give the nodes enough shards. All other figures count the shards
    /// after them.
    pub splits: Vec<SplitView>,
    /// Set if nodes would have no shard to lead, and the cluster does not split by itself.
    pub too_few_shards: bool,
    /// Set if the cluster would no longer be `fully_replicated`.
    pub ends_full_replication: bool,
    pub moves: Vec<PlannedMove>,
    /// Replicas to create, and their percentage of all replicas.
    pub copies: u32,
    pub copies_percent: f64,
    pub bytes: u64,
    /// Minimum number of leader transfers, caused by removed replicas.
    pub leaders: u32,
    /// The assumed transfer rate, and the minimum duration at that rate.
    pub bytes_per_sec: u64,
    pub seconds: u64,
    pub nodes: Vec<ShareView>,
    /// Why the change would be refused. If that is a lack of room, `nodes` shows what the nodes would
    /// have to hold.
    pub refused: Option<String>,
    /// Shards that would need a replica for which no node has room.
    pub shards_without_room: u32,
    /// What they would lack and what to add, or which failures the cluster would no longer survive. Null if the change would be refused.
    pub warning: Option<String>,
}

/// A replica that would be created, or removed if `to` is null.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PlannedMove {
    pub shard: u32,
    /// The node whose replica is removed afterwards, if any.
    pub from: Option<String>,
    pub to: Option<String>,
    pub bytes: u64,
}

/// A node's replicas before and after a plan. Nodes to be added are named `new-1`, `new-2` and so
/// on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ShareView {
    pub node: String,
    pub holds_before: u32,
    pub holds_after: u32,
    pub bytes_before: u64,
    pub bytes_after: u64,
    /// Its `maxmemory`, and what counts against that. Null if it has no limit. A new node is assumed
    /// to have as much for its weight as the others.
    pub memory_limit_bytes: Option<u64>,
    pub memory_before_bytes: Option<u64>,
    pub memory_after_bytes: Option<u64>,
    /// What it would evict to make room.
    pub evicted_bytes: u64,
}

/// The request was accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Done {
    /// Epoch of the topology that contains the change.
    pub epoch: u64,
    /// False if the cluster was already in the requested state.
    pub changed: bool,
    /// Human-readable result.
    pub message: String,
}

/// The result of a consistency check of all replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct VerifyView {
    /// Shards whose replicas all responded and are identical.
    pub equal: u32,
    /// Shards whose replicas differ.
    pub differ: u32,
    /// Shards for which some replicas could not be compared.
    pub incomplete: u32,
    pub shards: Vec<VerifiedShard>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct VerifiedShard {
    pub shard: u32,
    /// The log index at which the replicas were compared.
    pub index: u64,
    pub replicas: Vec<VerifiedReplica>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct VerifiedReplica {
    pub replica: u64,
    pub node: String,
    /// 40 hexadecimal digits.
    pub digest: Option<String>,
    pub keys: u64,
    /// Why there is no digest.
    pub error: Option<String>,
}

//! Admin requests, responses and errors. HTTP and node-to-node messages use the same JSON format:
//! older versions ignore unknown fields, and fields that they omit have defaults.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use ringfort_settings::Named;

use super::backup::PositionsView;
use super::cache::CacheView;
use super::config::{ConfigView, NodeSetting};
use super::dashboard::{DashboardView, NodeActivity};
use super::health::HealthReport;
use super::key_survey::KeySurveyView;
use super::packed::Packed;
use super::recover::RecoverView;
use super::splits::{SampledKey, SplitView};
use super::views::{ClusterView, Done, NodeView, PlanView, ShardView, VerifyView};

/// An admin request. A node (`node`, `to`) is identified by its 40-digit ID, a unique prefix of the
/// ID, or `host:port` of one of its ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub enum OperatorRequest {
    /// Answered by [`OperatorAnswer::Cluster`].
    Cluster,
    /// Answered by [`OperatorAnswer::Node`].
    Node { node: String },
    /// Answered by [`OperatorAnswer::Shards`].
    Shards,
    /// One page of shards, starting at this one. Answered by [`OperatorAnswer::Shards`], which is
    /// empty past the last shard.
    ShardsFrom { first: u32 },
    /// A single shard. Answered by [`OperatorAnswer::Shards`].
    Shard { shard: u32 },
    /// The dashboard data. Answered by [`OperatorAnswer::Dashboard`].
    Dashboard,
    /// Client activity on the receiving node. Answered locally by [`OperatorAnswer::Activity`].
    Activity,
    /// The cache figures of all nodes and, with `since`, their history for one database or for all
    /// together. The receiving node answers with [`OperatorAnswer::Cache`].
    Cache {
        database: Option<u16>,
        since: Option<u64>,
    },
    /// The same for the receiving node alone.
    NodeCache {
        database: Option<u16>,
        since: Option<u64>,
    },
    /// The key survey of all nodes, which this request starts or prolongs. The receiving node
    /// answers with [`OperatorAnswer::Keys`].
    Keys,
    /// The same for the receiving node alone.
    NodeKeys,
    /// The positions that the leaders of all groups confirm. The receiving node answers with [`OperatorAnswer::Positions`].
    Positions,
    /// The same for the groups that the receiving node leads.
    NodePositions,
    /// Moves all replicas off the node. Unless `force` is set, this is refused if too few nodes
    /// would remain for the replication factor.
    Drain {
        node: String,
        #[serde(default)]
        force: bool,
    },
    /// Cancels a `Drain`.
    Undrain { node: String },
    /// Removes a fully drained node. It can never rejoin.
    Remove { node: String },
    /// Plans the addition of this many nodes.
    PlanAdd {
        count: u16,
        weight: u16,
        #[serde(default)]
        zone: String,
    },
    /// Plans the removal of the node.
    PlanRemove {
        node: String,
        #[serde(default)]
        force: bool,
    },
    /// Plans a change of the number of replicas.
    PlanReplicas { count: u8 },
    /// Changes it, if the nodes have room.
    SetReplicas { count: u8 },
    /// Rebalances leaders and replicas more evenly than automatic placement does.
    Rebalance,
    /// Transfers leadership of the shard to the node, which must have a voting replica.
    Transfer { shard: u32, to: String },
    /// Splits the shard at this slot, or where its bytes are halved. Answered by
    /// [`OperatorAnswer::Split`].
    Split {
        shard: u32,
        #[serde(default)]
        at: Option<u16>,
    },
    /// A sample by size of the keys in the receiving node's replica. Answered by
    /// [`OperatorAnswer::Sample`].
    SampleBytes { shard: u32 },
    /// A sample of the keys in these slots that the receiving node's clients have just requested.
    /// Answered by [`OperatorAnswer::Sample`].
    SampleRequests { slots: (u16, u16) },
    /// The arguments of a client's FUNCTION LOAD, DELETE, FLUSH or RESTORE; a no-op if empty.
    /// Answered by [`OperatorAnswer::Changed`].
    Functions { command: Vec<Packed> },
    /// A change of the search indexes: the number of a database, then a client's FT.* command, FLUSHDB or
    /// FLUSHALL. Answered by [`OperatorAnswer::Changed`].
    Indexes { command: Vec<Packed> },
    /// The arguments of a client's ACL SETUSER or DELUSER, with passwords replaced by digests.
    /// Answered by [`OperatorAnswer::Changed`].
    Users { command: Vec<Packed> },
    /// A client's SCRIPT FLUSH. Answered by [`OperatorAnswer::Changed`].
    FlushScripts,
    /// A step of memcached's delayed `flush_all`. Answered by [`OperatorAnswer::Changed`]. Needs semantics version 12.
    DelayedFlush { step: FlushStep },
    /// A client's SENTINEL FAILOVER. Answered by [`OperatorAnswer::Changed`].
    SwitchMaster,
    /// A node's announcement of settings. Answered by [`OperatorAnswer::Changed`].
    Settings { set: Vec<Named> },
    /// Sets and unsets cluster values atomically. Answered by [`OperatorAnswer::Done`].
    Configure { set: Vec<Named>, unset: Vec<String> },
    /// The live settings of all nodes, by name or pattern. The receiving node answers with
    /// [`OperatorAnswer::Config`].
    Config { pattern: String },
    /// The live settings of the receiving node. Answered by [`OperatorAnswer::NodeSettings`].
    NodeSettings,
    /// Runs a CLIENT command on all other nodes. The receiving node answers with
    /// [`OperatorAnswer::Clients`].
    Clients { command: Vec<Packed> },
    /// Runs a CLIENT command on the receiving node. Answered by [`OperatorAnswer::NodeClients`].
    NodeClients { command: Vec<Packed> },
    /// Compares the digests of each shard's replicas at the same log index. Answered by
    /// [`OperatorAnswer::Verify`].
    Verify {
        /// All shards if omitted.
        #[serde(default)]
        shard: Option<u32>,
    },
    /// Declares these nodes permanently lost, and recovers groups without a quorum from their
    /// surviving replicas. The receiving node answers with [`OperatorAnswer::Recover`], because the
    /// cluster may have no leader.
    Recover {
        lost: Vec<String>,
        /// Accepts the loss of data that only the lost nodes had. If false, this is a dry run.
        #[serde(default)]
        accept_data_loss: bool,
    },
}

/// What happens to the cluster's delayed flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FlushStep {
    /// Replaces the order by one for this Unix time. 0 cancels it.
    Order { at_ms: u64 },
    /// Gives the order a number if its time has come.
    Begin,
    /// All groups have applied the flush with this number.
    End { number: u64 },
}

/// JSON encoding for node-to-node messages. It is instantiated here, once, to save compile time.
macro_rules! as_json {
    ($($name:ident)*) => {$(
        impl $name {
            /// # Errors
            /// Not expected to fail.
            pub fn to_json(&self) -> serde_json::Result<Vec<u8>> {
                serde_json::to_vec(self)
            }

            /// # Errors
            /// The bytes are not a valid encoding of this type.
            pub fn from_json(bytes: &[u8]) -> serde_json::Result<Self> {
                serde_json::from_slice(bytes)
            }
        }
    )*};
}

as_json!(OperatorRequest OperatorAnswer HealthReport);

impl OperatorRequest {
    /// Whether the request only reads the state of the cluster.
    pub fn is_view(&self) -> bool {
        matches!(
            self,
            Self::Cluster
                | Self::Node { .. }
                | Self::Shards
                | Self::ShardsFrom { .. }
                | Self::Shard { .. }
                | Self::Dashboard
        )
    }

    /// Whether the request changes state. If its response is lost, the outcome is unknown.
    pub fn changes(&self) -> bool {
        match self {
            Self::Functions { command } => !command.is_empty(),
            Self::Drain { .. }
            | Self::Undrain { .. }
            | Self::Remove { .. }
            | Self::Rebalance
            | Self::SetReplicas { .. }
            | Self::Indexes { .. }
            | Self::Users { .. }
            | Self::FlushScripts
            | Self::DelayedFlush { .. }
            | Self::SwitchMaster
            | Self::Settings { .. }
            | Self::Configure { .. }
            | Self::Clients { .. }
            | Self::NodeClients { .. }
            | Self::Split { .. }
            | Self::Transfer { .. } => true,
            Self::Recover {
                accept_data_loss, ..
            } => *accept_data_loss,
            Self::Cluster
            | Self::Node { .. }
            | Self::Shards
            | Self::ShardsFrom { .. }
            | Self::Shard { .. }
            | Self::Dashboard
            | Self::Activity
            | Self::Cache { .. }
            | Self::NodeCache { .. }
            | Self::Keys
            | Self::NodeKeys
            | Self::Positions
            | Self::NodePositions
            | Self::Config { .. }
            | Self::SampleBytes { .. }
            | Self::SampleRequests { .. }
            | Self::NodeSettings
            | Self::PlanAdd { .. }
            | Self::PlanRemove { .. }
            | Self::PlanReplicas { .. }
            | Self::Verify { .. } => false,
        }
    }
}

/// The response to an admin request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "tell", content = "of", rename_all = "snake_case")]
pub enum OperatorAnswer {
    Cluster(Box<ClusterView>),
    Node(Box<NodeView>),
    Shards(Vec<ShardView>),
    Dashboard(Box<DashboardView>),
    Activity(NodeActivity),
    Cache(Box<CacheView>),
    Keys(KeySurveyView),
    Positions(PositionsView),
    Config(ConfigView),
    NodeSettings(Vec<NodeSetting>),
    /// Each node's RESP2 reply, or the reason why there is none.
    Clients(Vec<(String, Result<String, String>)>),
    NodeClients(String),
    Plan(PlanView),
    Split(SplitView),
    Sample(Vec<SampledKey>),
    Done(Done),
    Changed(Changed),
    Verify(VerifyView),
    Recover(Box<RecoverView>),
    Refused(OperatorError),
}

/// The result of a change to the cluster's functions, users or settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// Epoch of the topology that contains the change.
    pub epoch: u64,
    /// The reply for the client, which may be an error.
    pub reply: Packed,
}

/// The kind of error. It determines the HTTP status and the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The node or shard does not exist.
    NotFound,
    /// The request is malformed or out of range.
    Invalid,
    /// The request conflicts with the state of the cluster.
    Conflict,
    /// The request was not executed, because the cluster has no reachable leader. It is safe to
    /// retry.
    Unavailable,
    /// The outcome is unknown, because the leader was lost during the request. Check the state
    /// before retrying.
    Unknown,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[error("{reason}")]
pub struct OperatorError {
    pub kind: Refusal,
    /// Human-readable cause and remedy.
    pub reason: String,
}

impl OperatorError {
    pub fn new(kind: Refusal, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self { kind, reason }
    }
}

impl From<OperatorError> for OperatorAnswer {
    fn from(error: OperatorError) -> Self {
        Self::Refused(error)
    }
}

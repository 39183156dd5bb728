//! A node's health report, as fetched by other nodes.

use serde::{Deserialize, Serialize};

use super::config::NodeSetting;

/// The severity of a problem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Clients get no errors yet.
    Warning,
    /// Fails `status --check`.
    #[default]
    Error,
    /// Also fails `/readyz`, if other nodes are healthier.
    Critical,
}

/// A problem on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeProblem {
    /// The label of `ringfort_problem`. Text, because a newer node may know more kinds.
    pub kind: String,
    pub severity: Severity,
    /// Continues a sentence that begins with the node: "refuses writes because ...".
    pub cause: String,
    /// The next step, in whole sentences.
    pub advice: String,
    /// Distinguishes problems of the same kind.
    #[serde(skip)]
    pub subject: String,
    /// For the node's own log only: it may hold clients' data.
    #[serde(skip)]
    pub detail: String,
}

/// The health that a node can report without involving a worker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReport {
    pub problems: Vec<NodeProblem>,
    /// It is not starting, stopping or cut off from a quorum.
    pub is_serving: bool,
    /// The shards that it leads.
    pub leads: Vec<u16>,
    pub leads_meta: bool,
    pub memory_bytes: u64,
    pub data_bytes: u64,
    pub ops_per_sec: u64,
    pub clients: u32,
    pub p99_us: u64,
    pub uptime_s: u64,
    /// The same in milliseconds.
    pub uptime_ms: u64,
    /// No earlier process has run as this member of the cluster.
    pub is_first_run: bool,
    pub settings: Vec<NodeSetting>,
}

//! A node's health: what its clients suffer from, why, and what to do. `status`, the dashboard, the
//! log, the metrics and `/readyz` all show this one report. Nothing here takes a worker's lock, so
//! it can be read while a worker is blocked.
//!
//! Workers update [`WorkerHealth`]. A task outside them passes a `HealthSample` to
//! [`HealthMonitor`] several times a second, and publishes the problems in [`NodeHealth`].

pub mod config_view;
mod log;
mod monitor;
mod sample;
#[cfg(test)]
mod tests;

use std::sync::Mutex;

use ringfort_cluster::heal::restart::groups_to_refill;
use ringfort_cluster::topology::META_GROUP;

use crate::api::{AdminQueue, HealthReport, NodeProblem, Severity};
use crate::metrics::report::ServingState;
pub use crate::metrics::worker_health::ServerError;
use crate::os::clock::steady_clock;
use crate::os::lock::Lock;
use crate::state::NodeState;
use config_view::node_settings;
pub(crate) use monitor::low_disk_bytes;
pub use monitor::{kind, size_text, time_text, HealthMonitor};

#[derive(Default)]
pub struct NodeHealth {
    state: Mutex<State>,
    /// Requests of `status`, which must be answered even while a worker is blocked.
    pub admin_queue: AdminQueue,
}

#[derive(Default)]
struct State {
    problems: Vec<NodeProblem>,
    /// Whether clients are better off on other nodes. `None` until this node has a critical problem
    /// and has compared itself with them.
    is_outlier: Option<bool>,
    run: Run,
}

/// How this process relates to earlier ones of the same node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Run {
    /// It is the first one, or the node has no peers.
    #[default]
    First,
    CatchingUp,
    /// Final, so that a later failure of another node takes this one out of no load balancer.
    CaughtUp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadyAnswer {
    pub is_ready: bool,
    pub text: String,
}

impl ReadyAnswer {
    /// For a node that has no health report.
    pub fn of(state: &ServingState) -> Self {
        let text = match state {
            ServingState::Ready => "ready".into(),
            ServingState::Waiting(reason) => reason.clone(),
            ServingState::Loading => "loading: reading snapshot and log from disk".into(),
            ServingState::WritesRefused(reason) => {
                format!("not ready: this node refuses writes: {reason}")
            }
            ServingState::Stopping => "stopping".into(),
        };
        let is_ready = *state == ServingState::Ready;
        Self { is_ready, text }
    }
}

impl NodeHealth {
    fn publish(&self, problems: Vec<NodeProblem>) {
        let mut state = self.state.locked();
        if !problems.iter().any(is_critical) {
            state.is_outlier = None;
        }
        state.problems = problems;
    }

    /// Marks a restarted member of a cluster as catching up, until [`NodeHealth::end_catch_up`].
    pub fn begin_catch_up(&self) {
        self.state.locked().run = Run::CatchingUp;
    }

    pub fn end_catch_up(&self) {
        self.state.locked().run = Run::CaughtUp;
    }

    /// Whether the node has restarted, and the next one must not stop yet.
    pub fn is_catching_up(&self) -> bool {
        self.state.locked().run == Run::CatchingUp
    }

    pub fn has_critical_problem(&self) -> bool {
        self.state.locked().problems.iter().any(is_critical)
    }

    /// The kinds of the current problems, without warnings.
    pub fn failing_kinds(&self) -> Vec<String> {
        let state = self.state.locked();
        let failing = state.problems.iter();
        let failing = failing.filter(|it| it.severity > Severity::Warning);
        failing.map(|it| it.kind.clone()).collect()
    }

    /// Decides whether a critical problem fails `/readyz`: only if more of the `peers` are healthy
    /// than share it.
    ///
    /// Every node publishes its problem before it fetches the others' reports. So the last one to
    /// be affected sees that all are, and stays ready.
    pub fn compare_with(&self, peers: &[HealthReport]) {
        let mut state = self.state.locked();
        let critical = state.problems.iter().filter(|it| is_critical(it));
        let own: Vec<&str> = critical.map(|it| it.kind.as_str()).collect();
        // A warning of the same kind counts: that node is about to fail too.
        let is_alike = |it: &NodeProblem| is_critical(it) || own.contains(&it.kind.as_str());
        let (affected, healthy): (Vec<_>, Vec<_>) = (peers.iter())
            .filter(|peer| peer.is_serving)
            .partition(|peer| peer.problems.iter().any(is_alike));
        let is_outlier = match (affected.len(), healthy.len()) {
            // On its own, a node stays reachable for the clients that can free memory or
            // connections.
            (0, 0) => own.contains(&kind::DISK) || own.contains(&kind::STALL),
            (affected, healthy) => healthy > affected,
        };
        state.is_outlier = (!own.is_empty()).then_some(is_outlier);
    }

    pub fn ready_answer(&self, serving: &ServingState) -> ReadyAnswer {
        let state = self.state.locked();
        let is_ready = match serving {
            ServingState::Ready => state.is_outlier != Some(true),
            ServingState::WritesRefused(_) if state.is_outlier == Some(false) => true,
            _ => return ReadyAnswer::of(serving),
        };
        let Some(problem) = state.problems.iter().find(|it| is_critical(it)) else {
            return ReadyAnswer::of(serving);
        };
        let verdict = if is_ready { "degraded" } else { "not ready" };
        let text = format!("{verdict}: this node {}", problem.cause);
        ReadyAnswer { is_ready, text }
    }
}

fn is_critical(problem: &NodeProblem) -> bool {
    problem.severity == Severity::Critical
}

/// This node's report for `status` and for other nodes.
pub fn health_report(shared: &NodeState, health: &NodeHealth) -> HealthReport {
    let topology = shared.topology.current();
    let load = shared.load();
    let mut problems = health.state.locked().problems.clone();
    // `status` has these from the cluster's leader, once and not for every node.
    problems.retain(|it| ![kind::NODE_DOWN, kind::NO_LEADER].contains(&it.kind.as_str()));
    // The leader's view may be from before the restart, but this node knows what it has lost.
    let lost = shared.topology.doubts().lost;
    if let groups @ 1.. = groups_to_refill(&topology, shared.node_id(), &lost).len() {
        problems.push(monitor::of_refill(groups));
    }
    let is_first_run = health.state.locked().run == Run::First;
    HealthReport {
        problems,
        is_serving: matches!(
            shared.state(),
            ServingState::Ready | ServingState::WritesRefused(_)
        ),
        leads: (0..)
            .zip(topology.groups_of_shards())
            .filter_map(|(shard, group)| shared.leadership.leads(group).then_some(shard))
            .collect(),
        leads_meta: shared.leadership.leads(META_GROUP),
        memory_bytes: load.memory_bytes,
        data_bytes: shared.stats.sum(|worker| &worker.memory_bytes),
        ops_per_sec: load.ops_per_sec,
        clients: load.clients,
        p99_us: load.p99_us,
        uptime_s: load.uptime_s,
        uptime_ms: steady_clock().0.saturating_sub(shared.identity.started.0),
        is_first_run,
        settings: node_settings(shared),
    }
}

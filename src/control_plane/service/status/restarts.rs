//! Finds nodes that are starting or stopping while the leader's view, which is built from reports of
//! the last seconds, still shows them as they were before. Pure.

use ringfort_cluster::topology::Node;
use ringfort_node::api::{ClusterView, NodeState};

use super::health::HealthProbe;
use crate::service::admin::names::display_name;

/// For this long after a process has ended, the leaders of its groups may report it as in sync.
const UNNOTICED_MS: u64 = 1_000;

/// The problem and its advice for each node that `view` may describe wrongly. `probes` must have
/// been sent after the request for the view arrived.
pub(super) fn find(probes: &[(Node, HealthProbe)], view: &ClusterView) -> Vec<(String, String)> {
    let up = view.nodes.iter();
    let up = up.filter(|it| matches!(it.state, NodeState::Up | NodeState::Draining));
    let oldest_report_ms = up.clone().filter_map(|it| it.silent_ms).max();
    let oldest_report_ms = oldest_report_ms.unwrap_or_default();
    let problem = |(node, probe): &(Node, HealthProbe)| {
        let id = node.id.to_string();
        up.clone().find(|it| it.id == id)?;
        let state = match probe {
            HealthProbe::NoReport { .. } => "is starting",
            HealthProbe::Failed(_) => "does not respond",
            HealthProbe::Report(report) if !report.is_serving => "is starting or stopping",
            HealthProbe::Report(report) => {
                if report.is_first_run || report.uptime_ms > oldest_report_ms + UNNOTICED_MS {
                    return None;
                }
                "has just restarted, and the cluster's reports are older than that"
            }
        };
        let line = format!("node {} {state}", display_name(node));
        Some((line, "Ask again in a few seconds.".into()))
    };
    probes.iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::topology::NodePorts;
    use ringfort_cluster::NodeId;
    use ringfort_node::api::{HealthReport, NodeView};

    use super::*;

    /// Whether `status --check` passes for node 1. The report of node 2 is 700 ms old.
    fn passes(probe: HealthProbe) -> bool {
        let view_of = |(id, silent_ms)| NodeView {
            id: NodeId(id).to_string(),
            silent_ms: Some(silent_ms),
            ..NodeView::default()
        };
        let view = ClusterView {
            nodes: [(1, 10), (2, 700)].map(view_of).into(),
            ..ClusterView::default()
        };
        let node = Node::new(NodeId(1), "host", NodePorts::default());
        find(&[(node, probe)], &view).is_empty()
    }

    #[test]
    fn a_view_from_before_a_restart_does_not_pass() {
        let serving = |uptime_ms, is_first_run| {
            let report = HealthReport {
                is_serving: true,
                uptime_ms,
                is_first_run,
                ..HealthReport::default()
            };
            passes(HealthProbe::Report(Box::new(report)))
        };
        assert!(!serving(1_700, false) && serving(1_701, false));
        assert!(serving(5, true), "there are no earlier reports");
        assert!(!passes(HealthProbe::Report(Box::default())));
        assert!(!passes(HealthProbe::NoReport { is_up: true }));
    }
}

//! Maintains this node's health report and fetches those of other nodes. Runs outside the workers.

use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::Node;
use ringfort_node::api::HealthReport;
use ringfort_node::health::{health_report, HealthMonitor};
use ringfort_node::os::tasks::{join_bounded, sleep_period};
use ringfort_node::peer::{fetch_health, DialTarget, ProbeError};
use ringfort_node::Shared;
use tokio::time::{sleep, Instant};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// A node with a critical problem compares itself with this many others, this often.
const COMPARED_NODES_MAX: usize = 8;
const COMPARE_INTERVAL: Duration = Duration::from_millis(750);
const PROBES_IN_FLIGHT_MAX: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that is known to be down is probed only to learn why.
const CONNECT_TIMEOUT_IF_DOWN: Duration = Duration::from_millis(300);

/// The result of asking a node for its health.
#[derive(Clone, Debug)]
pub(super) enum HealthProbe {
    Report(Box<HealthReport>),
    Failed(ProbeError),
    /// It runs an older version or is still starting. `is_up` is what the cluster last knew.
    NoReport {
        is_up: bool,
    },
}

/// Monitors the node until the runtime ends. Must not run on a worker thread.
pub async fn watch_health(shared: Arc<Shared>) {
    tokio::join!(monitor(&shared), compare(&shared));
}

/// Lets other nodes fetch this node's report.
pub(super) fn offer_report(shared: &Arc<Shared>) {
    if let Some(home) = shared.home.get() {
        let node = Arc::downgrade(shared);
        let report = move || {
            let node = node.upgrade()?;
            health_report(&node, &node.health).to_json().ok()
        };
        let _ = (home.health).set(Box::new(move || report().unwrap_or_default()));
    }
}

async fn monitor(shared: &Shared) {
    let (mut monitor, mut last) = (HealthMonitor::default(), Instant::now());
    // A node that shuts down gives up its shards and links on purpose.
    while shared.lifecycle.shutdown_requested().is_none() {
        let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
        monitor.run(shared, &shared.health, elapsed);
        sleep_period(SAMPLE_INTERVAL).await;
    }
}

/// Finds out whether a critical problem affects only this node. A healthy node sends no request.
async fn compare(shared: &Shared) {
    loop {
        sleep_period(SAMPLE_INTERVAL).await;
        if !shared.health.has_critical_problem() {
            continue;
        }
        let (topology, me) = (shared.topology.current(), shared.node_id());
        let (before, after) = (topology.nodes.range(..me), topology.nodes.range(me..));
        let others = after.chain(before).filter(|(id, _)| **id != me);
        let others = others.take(COMPARED_NODES_MAX).map(|(_, it)| it.clone());
        let report = |(_, probe)| match probe {
            HealthProbe::Report(report) => Some(*report),
            HealthProbe::NoReport { is_up } => Some(HealthReport {
                is_serving: is_up,
                ..HealthReport::default()
            }),
            HealthProbe::Failed(_) => None,
        };
        let probes = probe_all(shared, others.collect()).await;
        let peers: Vec<_> = probes.into_iter().filter_map(report).collect();
        shared.health.compare_with(&peers);
        sleep(COMPARE_INTERVAL).await;
    }
}

/// Asks these nodes for their health. The result is in node id order.
pub(super) async fn probe_all(shared: &Shared, mut nodes: Vec<Node>) -> Vec<(Node, HealthProbe)> {
    nodes.sort_by_key(|node| node.id);
    let probes: Vec<_> = nodes.iter().map(|node| probe(shared, node)).collect();
    let results = join_bounded(probes, PROBES_IN_FLIGHT_MAX).await;
    nodes.into_iter().zip(results).collect()
}

async fn probe(shared: &Shared, node: &Node) -> HealthProbe {
    if node.id == shared.node_id() {
        return HealthProbe::Report(Box::new(health_report(shared, &shared.health)));
    }
    let view = shared.view.current();
    let known = view.node(node.id.to_string().as_bytes());
    let is_up = known.is_some_and(|known| known.is_up) && shared.links.has(node.id);
    let Some(home) = shared.home.get() else {
        return HealthProbe::NoReport { is_up };
    };
    let target = DialTarget {
        address: &home.address_book.last_address(node.id, node.peer_address()),
        node: node.id,
        worker: 0,
    };
    let connect_timeout = match is_up {
        true => CONNECT_TIMEOUT,
        false => CONNECT_TIMEOUT_IF_DOWN,
    };
    match fetch_health(home, target, connect_timeout).await {
        Ok(bytes) => match HealthReport::from_json(&bytes) {
            Ok(report) => HealthProbe::Report(Box::new(report)),
            Err(_) => HealthProbe::NoReport { is_up },
        },
        Err(error) => HealthProbe::Failed(error),
    }
}

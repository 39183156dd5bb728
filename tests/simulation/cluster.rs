//! The simulated cluster: node ids, the initial topology, and the settings of its nodes.

use ringfort::durability::DurabilityMode;
use ringfort::node::os::simulated::SCALE;
use ringfort::settings::{Builder, Settings};
use ringfort_cluster::bootstrap::initial_topology;
use ringfort_cluster::controller::ControllerLimits;
use ringfort_cluster::placement::PlacementLimits;
use ringfort_cluster::topology::{ClusterId, Node, NodePorts};
use ringfort_cluster::{NodeId, Topology};

use crate::bugs::Bug;
use crate::plan::{Plan, TICK_US, VOTERS};

pub const DATA_DIR: &str = "/data";
/// The database that is a full cache. All other keys are in database 0.
pub const CACHE_DATABASE: u16 = 1;

/// The ids of a machine's nodes are this far apart.
const GENERATION: u128 = 100;

/// The node that a machine is after it has lost `generation` disks.
pub fn node_id(machine: usize, generation: u64) -> NodeId {
    NodeId(machine as u128 + GENERATION * u128::from(generation + 1))
}

pub fn machine_of(node: NodeId) -> usize {
    (node.0 % GENERATION) as usize
}

/// A node as it describes itself. All nodes of a machine have the same address.
pub fn describe(id: NodeId) -> Node {
    let host = format!("machine{}", machine_of(id));
    Node::new(id, host, NodePorts::default())
}

pub fn founding_topology(plan: &Plan) -> Topology {
    let founders = (0..plan.founders).map(|machine| describe(node_id(machine, 0)));
    let founders: Vec<Node> = founders.collect();
    let (first, others) = (founders[0].clone(), &founders[1..]);
    initial_topology(
        ClusterId(plan.seed as u128 + 1),
        plan.founding_shards().into(),
        VOTERS as u8,
        first,
        others,
    )
    .expect("a valid cluster")
}

/// Machines have different quotas, so the smallest one decides how much the others keep.
pub fn cache_quota_bytes(machine: usize) -> usize {
    (8 + machine % 3 * 3) << 10
}

/// `life` counts the starts of the machine's process.
pub fn settings(plan: &Plan, machine: usize, life: u64, workers: usize) -> Settings {
    let durability = match plan.mode {
        DurabilityMode::Always => "always",
        _ => "everysec",
    };
    let unscaled = |bytes: u64| (bytes * u64::from(SCALE)).to_string();
    let mut flags = vec![
        ("dir", DATA_DIR.to_string()),
        ("durability", durability.to_string()),
        ("shards", plan.founding_shards().to_string()),
        ("databases", "2".to_string()),
        ("workers", workers.to_string()),
        ("threads", workers.to_string()),
        ("wal-segment-bytes", unscaled(plan.segment_bytes)),
        ("wal-max-bytes", unscaled(plan.log_bytes_max)),
        ("snapshot-slice-us", "50".to_string()),
        // Commands inside scripts are timed by the real cycle counter.
        ("slowlog-log-slower-than", "-1".to_string()),
    ];
    flags.extend(
        plan.settings
            .flags(plan.seed ^ life << 32 ^ (machine as u64) << 56),
    );
    if let Some(policy) = plan.cache_policy {
        let quota = cache_quota_bytes(machine);
        flags.push(("database-maxmemory", format!("{CACHE_DATABASE}={quota}")));
        flags.push((
            "database-maxmemory-policy",
            format!("{CACHE_DATABASE}={policy}"),
        ));
    }
    if plan.is_strict {
        flags.push(("pipeline-order", "strict".to_string()));
    }
    if plan.bug == Some(Bug::DamageAccepted) {
        flags.push(("accept-data-loss", "yes".to_string()));
    }
    let flags = flags.iter().map(|(name, value)| (*name, value.as_str()));
    Builder::new().flags(flags).expect("valid settings").build()
}

/// Shorter than in production, so that nodes are replaced within a run.
pub fn controller_limits(plan: &Plan) -> ControllerLimits {
    ControllerLimits {
        placement: PlacementLimits {
            replace_after_ticks: plan.replace_after_ticks,
            ..PlacementLimits::default()
        },
        tick_us: TICK_US,
        node_down_after_us: 20 * TICK_US,
        repeat_after_us: 10 * TICK_US,
        order_timeout_us: 40 * TICK_US,
        ..ControllerLimits::default()
    }
}

//! The simulated cluster: node ids, addresses, and the settings of its nodes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ringfort::durability::DurabilityMode;
use ringfort::node::memory::eviction::BASE_BYTES;
use ringfort::node::os::simulated::SCALE;
use ringfort_cluster::sim::SimRng;
use ringfort_cluster::NodeId;

use crate::bugs::Bug;
use crate::plan::Plan;
use crate::plan::Sharing;

/// It must not exist on the real disk, whose free space a node would report.
pub const DATA_DIR: &str = "/simulated-ringfort";
pub const CLIENT_HOST: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
pub const PLAIN_PORT: u16 = 6379;
pub const CLUSTER_PORT: u16 = 7379;
pub const CLUSTER_REPLICA_PORT: u16 = 7380;
pub const HTTP_PORT: u16 = 8379;
pub const MEMCACHED_PORT: u16 = 11211;
pub const SENTINEL_PORT: u16 = 26379;
const PEER_PORT: u16 = 16379;
/// The database that is a full cache. The later ones belong to one workload, such as `clients/databases.rs`, and all other
/// keys are in database 0.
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

pub fn host_of(machine: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 100 + machine as u8)
}

pub fn machine_named(name: &str) -> Option<usize> {
    name.strip_prefix("machine-")?.parse().ok()
}

/// The host that a machine announces.
pub fn announced_host(plan: &Plan, machine: usize) -> String {
    match plan.has_host_names {
        true => format!("machine-{machine}"),
        false => host_of(machine).to_string(),
    }
}

/// `None` for the clients' host.
pub fn machine_at(host: Ipv4Addr) -> Option<usize> {
    (host != CLIENT_HOST).then(|| usize::from(host.octets()[3]) - 100)
}

/// Machines have different limits, so the smallest one decides how much the others keep. Placement leaves a tenth of
/// `maxmemory` free, which also covers a node's base size and the other databases.
pub fn cache_limit_bytes(plan: &Plan, machine: usize) -> usize {
    (8 + machine % 3 * 3 + 72 * usize::from(plan.evicts_at_maxmemory)) << 10
}

pub type Flags = BTreeMap<&'static str, String>;

/// What a node needs to run on its machine and to find the founders.
pub fn network_flags(founders: usize, machine: usize) -> Flags {
    let host = host_of(machine).to_string();
    let join = (0..founders).map(|it| format!("{}:{PEER_PORT}", host_of(it)));
    let mut flags = Flags::from([
        ("dir", DATA_DIR.to_string()),
        ("peer-port", PEER_PORT.to_string()),
        ("bind", host.clone()),
        ("http-bind", host.clone()),
        ("peer-bind", host),
        ("join", Vec::from_iter(join).join(",")),
        ("cluster-secret", "the secret of the simulation".into()),
        ("protected-mode", "no".into()),
        ("io-uring", "no".into()),
    ]);
    flags.extend((machine < founders).then(|| ("bootstrap-expect", founders.to_string())));
    flags
}

/// The command line of a machine's next process.
pub fn flags(plan: &Plan, machine: usize, mode: DurabilityMode, rng: &mut SimRng) -> Flags {
    let workers = 1 + rng.index(plan.workers_max);
    let threads_per_worker = 1 + rng.index(plan.threads_per_worker_max);
    let durability = match mode {
        DurabilityMode::Always => "always",
        DurabilityMode::Everysec => "everysec",
        DurabilityMode::None => "none",
    };
    let unscaled = |bytes: u64| (bytes * u64::from(SCALE)).to_string();
    let mut flags = vec![
        ("durability", durability.to_string()),
        ("shards", plan.founding_shards().to_string()),
        ("workers", workers.to_string()),
        ("threads", (workers * threads_per_worker).to_string()),
        ("threads-min", threads_per_worker.to_string()),
        ("memcached-port", MEMCACHED_PORT.to_string()),
        ("cluster-replica-port", CLUSTER_REPLICA_PORT.to_string()),
        ("cluster-databases", "16".into()),
        (
            "auto-split",
            if plan.splits_automatically {
                "yes"
            } else {
                "no"
            }
            .into(),
        ),
        ("replicas", plan.replicas.to_string()),
        ("replace-after", format!("{}s", plan.replace_after_seconds)),
        ("wal-segment-bytes", unscaled(plan.segment_bytes)),
        ("wal-max-bytes", unscaled(plan.log_bytes_max)),
        ("snapshot-slice-us", "50".to_string()),
    ];
    flags.push(match plan.has_sentinel_and_http {
        true => ("sentinel-port", SENTINEL_PORT.to_string()),
        false => ("http-port", "0".into()),
    });
    if !plan.has_databases && !plan.has_cluster_client && !plan.draws_every_command {
        flags.push(("databases", "2".into()));
    }
    if plan.is_cache() {
        flags.push(("profile", "cache".into()));
    }
    if let Some(policy) = plan.cache_policy {
        let limit = cache_limit_bytes(plan, machine);
        match plan.evicts_at_maxmemory {
            true => flags.extend([
                ("maxmemory", (BASE_BYTES + limit as u64).to_string()),
                ("maxmemory-policy", "noeviction".into()),
            ]),
            false => flags.push(("database-maxmemory", format!("{CACHE_DATABASE}={limit}"))),
        }
        flags.push((
            "database-maxmemory-policy",
            format!("{CACHE_DATABASE}={policy}"),
        ));
    }
    if plan.has_host_names {
        let join = (0..plan.founders).map(|it| format!("{}:{PEER_PORT}", announced_host(plan, it)));
        flags.push(("join", Vec::from_iter(join).join(",")));
        flags.push(("announce-host", announced_host(plan, machine)));
    }
    if plan.has_zones {
        flags.push(("zone", ["a", "b", "c"][machine % 3].into()));
    }
    if matches!(plan.sharing, Sharing::Never | Sharing::Later) {
        flags.push(("share-groups", "no".into()));
    }
    if plan.bug == Some(Bug::DamageAccepted) {
        flags.push(("accept-data-loss", "yes".to_string()));
    }
    flags.extend(plan.settings.flags(rng.next_u64()));
    network_flags(plan.founders, machine)
        .into_iter()
        .chain(flags)
        .collect()
}

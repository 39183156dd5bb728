//! Decides what `--join` means for a node that has so far been a cluster of one, such as after the first start of the Debian package.
//!
//! It may be the first node of the cluster that the others are about to join, so it keeps its cluster unless it has no keys and is
//! evidently meant for another one. It serves no client until that is settled.

use std::net::{ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::Topology;
use ringfort_control_plane::lifecycle::bootstrap::{address_of, find_other_cluster, node_at};
use ringfort_node::metrics::report::ServingState;
use ringfort_node::os::tasks::join_all;
use ringfort_node::peer::{LocalNode, PeerSecurity, PeerTiming};
use ringfort_node::recovery::{self, Directory};
use ringfort_node::Shared;
use ringfort_settings::{ClusterSettings, HostPort, Startup};
use tokio::time::{sleep, Instant};

use crate::start::Rejected;
use crate::AnyError;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const WARN_INTERVAL: Duration = Duration::from_secs(10);

const WAITING: &str =
    "this node has run alone, and serves no clients until most nodes in --join have joined it. \
    Start them, or start this node without --join";

/// The topology of a node that is a cluster of one and has addresses to join.
pub fn alone_with_join(
    directory: &Directory,
    startup: &Startup,
) -> Result<Option<Topology>, AnyError> {
    let is_alone = |it: &Topology| it.nodes.keys().eq([&directory.node_id]);
    Ok((directory.topology()?).filter(|it| is_alone(it) && !startup.cluster.join.is_empty()))
}

/// Returns the directory with which the node starts: as it was, or as that of a new node.
pub async fn prepare_to_join(
    directory: Directory,
    topology: &Topology,
    startup: &Startup,
    security: PeerSecurity,
) -> Result<Directory, AnyError> {
    let home = Arc::new(LocalNode::new(
        directory.node_id,
        security,
        PeerTiming::default(),
    ));
    home.set_cluster(topology.cluster_id);
    let other = find_other_cluster(&home, &startup.cluster.join).await;
    // Nodes that restart together to found a cluster cannot find each other yet, and a cluster may be down.
    let is_new = has_yet_to_join(topology, startup)
        && is_unused(topology)
        && (startup.cluster.bootstrap_expect > 1 || !may_list_itself(&startup.cluster));
    if other.is_none() && !is_new {
        return Ok(directory);
    }
    let has_keys = recovery::has_keys(directory, startup, topology)?;
    let mut directory = recovery::open_directory(startup)?;
    match other {
        _ if !has_keys => directory.leave_cluster()?,
        None => {}
        Some((address, theirs)) => {
            let (ours, dir) = (topology.cluster_id, startup.dir.display());
            return Err(Rejected(format!(
                "this node holds data of cluster {ours}, and --join leads to cluster {theirs} at {address}: two clusters never \
                 merge. To keep its keys, start it without --join, and copy them to the cluster with `ringfort import`. To join \
                 without them, start it with an empty --dir instead of {dir}"
            ))
            .into());
        }
    }
    Ok(directory)
}

/// Whether the node has `--join`, and a cluster of one that it has neither founded with that list nor been left in by other nodes.
pub fn has_yet_to_join(topology: &Topology, startup: &Startup) -> bool {
    let ClusterSettings {
        join,
        bootstrap_expect,
        ..
    } = &startup.cluster;
    let founds_alone = *bootstrap_expect == 1 && join.len() == 1;
    topology.nodes.len() == 1 && topology.removed.is_empty() && !join.is_empty() && !founds_alone
}

/// Waits until most addresses lead to members of this node's cluster. One is not enough: another new node may have joined this
/// one while the cluster that both are meant for is down. False on shutdown.
pub async fn await_members(shared: &Shared, join: &[HostPort]) -> bool {
    let home = shared.home.get().expect("the workers have started");
    let is_member = async |address: &HostPort| {
        let found = node_at(home, &address_of(address)).await;
        found.is_ok_and(|node| shared.topology.current().nodes.contains_key(&node))
    };
    let lifecycle = &shared.lifecycle;
    lifecycle.set_state(ServingState::Waiting(WAITING.into()));
    let mut warned = None::<Instant>;
    while lifecycle.shutdown_requested().is_none() {
        let members = join_all(join.iter().map(&is_member)).await;
        if 2 * members.into_iter().filter(|it| *it).count() > join.len() {
            lifecycle.set_state(ServingState::Loading);
            return true;
        }
        if warned.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
            warned = Some(Instant::now());
            tracing::warn!("{WAITING}");
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}

/// Whether `--join` may include this node, as it does if the others are to join it.
fn may_list_itself(cluster: &ClusterSettings) -> bool {
    let is_here = |host: &str| match (host, 0).to_socket_addrs() {
        // Only an address of this machine can be bound.
        Ok(mut addresses) => addresses.any(|address| UdpSocket::bind(address).is_ok()),
        Err(_) => true,
    };
    cluster.join.iter().any(|HostPort { host, port }| {
        [cluster.peer_port, cluster.announce_peer_port].contains(port)
            && (*host == cluster.announce_host || is_here(host))
    })
}

/// Whether the cluster has never had other nodes, and has nothing besides keys that a new one would lack.
fn is_unused(topology: &Topology) -> bool {
    topology.removed.is_empty()
        && topology.users.is_empty()
        && topology.functions.is_empty()
        && topology.indexes.is_empty()
}

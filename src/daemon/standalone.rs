//! Decides what `--join` means for a node that has so far been a cluster of one, such as after the first start of the Debian package.
//!
//! It may be the first node of the cluster that the others are about to join, so it keeps its cluster unless it has no keys and is
//! evidently meant for another one.

use std::sync::Arc;

use ringfort_cluster::topology::Topology;
use ringfort_control_plane::lifecycle::bootstrap::find_other_cluster;
use ringfort_node::peer::{LocalNode, PeerSecurity, PeerTiming};
use ringfort_node::recovery::{self, Directory};
use ringfort_settings::Startup;

use crate::start::Rejected;
use crate::AnyError;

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
    // Nodes that restart together to found a cluster cannot find each other yet.
    let is_founder = startup.cluster.bootstrap_expect > 1 && is_unused(topology);
    if other.is_none() && !is_founder {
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

/// Whether the cluster has never had other nodes, and has nothing besides keys that a new one would lack.
fn is_unused(topology: &Topology) -> bool {
    topology.removed.is_empty()
        && topology.users.is_empty()
        && topology.functions.is_empty()
        && topology.indexes.is_empty()
}

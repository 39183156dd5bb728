//! The start on data of a release before 0.6.0 (docs/rollback.md). No node of such a release may run beside this one, and no client is
//! served until the cluster's semantics version has been raised.

use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::NodeId;
use ringfort_controller::bootstrap::{About, BootstrapError, BootstrapMessage};
use ringfort_node::os::tasks::join_all;
use ringfort_node::peer::{ask, DialTarget, LocalNode};
use ringfort_node::Shared;
use tokio::time::sleep;

use crate::wire::{ControlRequest, Response};

const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
const HELLO_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// Asks the other members of `topology` for their versions.
///
/// # Errors
/// One of those that answer is too old.
pub async fn check_peers(
    home: &Arc<LocalNode>,
    me: NodeId,
    topology: &Topology,
) -> Result<(), BootstrapError> {
    let Some(own) = topology.nodes.get(&me) else {
        return Ok(());
    };
    let about = About {
        node: Node {
            semantics: ringfort_cluster::entry::SEMANTICS_VERSION.into(),
            ..own.clone()
        },
        incarnation: 0,
        expects: None,
        cluster_id: Some(topology.cluster_id),
        pledge: None,
        gave_up: 0,
    };
    let hello = ControlRequest::Bootstrap(BootstrapMessage::Hello { about });
    let hello = hello.encode().unwrap_or_default();
    let old_address = async |node: &Node| {
        let address = node.peer_address();
        let target = DialTarget {
            address: &address,
            node: node.id,
            worker: 0,
        };
        let (_, answer) = ask(home, target, &hello, HELLO_TIMEOUT).await.ok()?;
        let Ok(Response::Bootstrap(answer)) = Response::decode(&answer) else {
            return None;
        };
        matches!(*answer, BootstrapMessage::HelloAnswer { about, .. } if about.node.is_too_old())
            .then_some(address)
    };
    let others = topology.nodes.values().filter(|it| it.id != me);
    let old = join_all(others.map(old_address)).await;
    (old.into_iter().flatten().next()).map_or(Ok(()), |it| Err(BootstrapError::OldPeer(it)))
}

/// Waits until the topology is no longer too old, or the node shuts down. That takes a quorum of the meta group.
///
/// # Errors
/// An old node has started meanwhile.
pub async fn await_raise(shared: &Shared) -> Result<(), BootstrapError> {
    let is_waiting = || {
        shared.topology.current().is_too_old() && shared.lifecycle.shutdown_requested().is_none()
    };
    if !is_waiting() {
        return Ok(());
    }
    tracing::info!("the data is from a release before 0.6.0; clients are served once the cluster has raised its version");
    let home = shared.home.get().expect("the workers have started");
    let raised = async {
        while is_waiting() {
            sleep(POLL_INTERVAL).await;
        }
    };
    let old_peer = async {
        loop {
            sleep(HELLO_INTERVAL).await;
            check_peers(home, shared.node_id(), &shared.topology.current()).await?;
        }
    };
    let warnings = async {
        loop {
            sleep(WARN_INTERVAL).await;
            tracing::warn!("the version of the old data has not been raised yet: start a majority of the nodes with this release, and stop any others");
        }
    };
    tokio::select! {
        biased;
        () = raised => Ok(()),
        failure = old_peer => failure,
        never = warnings => never,
    }
}

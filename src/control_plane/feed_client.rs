//! Sends feed requests to other nodes, from threads that may block.

use std::error::Error;
use std::time::Duration;

use ringfort_cluster::NodeId;
use ringfort_node::changefeed::feed_rpc::{FeedRequest, FeedResponse};
use ringfort_node::peer::{ask_repeatable, DialTarget};
use ringfort_node::Shared;

use crate::wire::{ControlRequest, Response};

/// The other node may itself wait five seconds before it responds.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Returns a refusal, such as that of a version without this RPC, as `Busy`.
///
/// # Errors
/// The node did not answer.
pub fn send_feed_request(
    shared: &Shared,
    node: NodeId,
    request: &FeedRequest,
) -> Result<FeedResponse, String> {
    send(shared, node, request).map_err(|error| format!("node {node}: {error}"))
}

fn send(
    shared: &Shared,
    node: NodeId,
    request: &FeedRequest,
) -> Result<FeedResponse, Box<dyn Error>> {
    let local = shared.home.get().ok_or("this node has no peer port")?;
    let topology = shared.topology.current();
    let address = topology
        .nodes
        .get(&node)
        .ok_or("not a cluster member")?
        .peer_address();
    let request = ControlRequest::Feed(*request).encode()?;
    let target = DialTarget {
        address: &address,
        node,
        worker: 0,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let (_, bytes) = runtime.block_on(ask_repeatable(local, target, &request, TIMEOUT))?;
    match Response::decode(&bytes)? {
        Response::Feed(response) => Ok(response),
        Response::Refused(reason) => Ok(FeedResponse::Busy(reason)),
        _ => Err("unexpected response".into()),
    }
}

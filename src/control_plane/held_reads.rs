//! Fetches parts of large replies from the node that [holds](ringfort_node::reply::held) their reads.

use std::time::Duration;

use ringfort_cluster::NodeId;
use ringfort_node::reply::held::PartRequest;
use ringfort_node::Shared;

use crate::calls::ask;
use crate::wire::{ControlRequest, Response};

/// The node may have to iterate over a value of gigabytes.
const TIMEOUT: Duration = Duration::from_secs(15);

/// `None` if the node, which may be this one, does not answer or no longer holds a read.
pub async fn fetch(shared: &Shared, node: NodeId, request: PartRequest) -> Option<Vec<u8>> {
    if node == shared.node_id() {
        return answer(shared, request).await;
    }
    let response = ask(shared, node, &ControlRequest::ReplyPart(request), TIMEOUT).await;
    let response = response
        .inspect_err(|error| tracing::warn!(%node, %error, "cannot fetch a part of a large reply; its client gets an error"));
    match response.ok()? {
        Response::ReplyPart(part) => Some(part),
        _ => None,
    }
}

pub(crate) async fn answer(shared: &Shared, request: PartRequest) -> Option<Vec<u8>> {
    let held = shared.held_reads.clone();
    tokio::task::spawn_blocking(move || held.answer(&request))
        .await
        .ok()?
}

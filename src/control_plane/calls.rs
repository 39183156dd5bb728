//! Makes one control request of another node, and says why it has failed.

use std::time::Duration;

use ringfort_cluster::NodeId;
use ringfort_node::peer::{self, DialTarget, RpcError};
use ringfort_node::Shared;

use crate::wire::{ControlError, ControlRequest, Response};

/// Why a request has no usable response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("the node is not a member of the cluster")]
    NotAMember,
    #[error("cannot encode the request: {0}")]
    Encode(ControlError),
    #[error("{0}")]
    Transport(#[from] RpcError),
    #[error("invalid response: {0}")]
    Decode(#[from] ControlError),
    #[error("request rejected: {0}")]
    Rejected(String),
    #[error("unexpected response type")]
    Unexpected,
}

pub(crate) fn encode(request: &ControlRequest) -> Result<Vec<u8>, CallError> {
    request.encode().map_err(|error| {
        tracing::error!(%error, "cannot encode a control request");
        CallError::Encode(error)
    })
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Response, CallError> {
    match Response::decode(bytes)? {
        Response::Refused(reason) => Err(CallError::Rejected(reason)),
        response => Ok(response),
    }
}

/// For a client's task, which has no access to the service and its links.
pub(crate) async fn ask(
    shared: &Shared,
    node: NodeId,
    request: &ControlRequest,
    limit: Duration,
) -> Result<Response, CallError> {
    let topology = shared.topology.current();
    let member = shared.home.get().zip(topology.nodes.get(&node));
    let (home, member) = member.ok_or(CallError::NotAMember)?;
    let target = DialTarget {
        address: &home.address_book.last_address(node, member.peer_address()),
        node,
        worker: 0,
    };
    decode(&peer::ask(home, target, &encode(request)?, limit).await?.1)
}

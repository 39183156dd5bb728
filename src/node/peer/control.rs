//! RPCs between nodes: one request and one response. They use the standing connections of `pool.rs`, or their own one to a node
//! that serves none.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::ClusterId;
use ringfort_cluster::NodeId;
use tokio::time::{timeout, timeout_at, Instant};

use super::dial::{dial, DialError, DialTarget};
use super::frame::{send_frame, FrameError, FrameReader};
use super::handshake::HandshakeError;
use super::pool::{Connections, Repeat, Service, IDLE_MAX};
use super::serve::ControlHandler;
use super::stream::PeerStream;
use super::{LocalNode, PeerWorker, Purpose};

/// The largest request and the largest response.
pub const CONTROL_BYTES_MAX: usize = 8 << 20;
/// Concurrent requests per worker on connections of their own; further ones are rejected as busy.
pub const CONTROL_INFLIGHT_MAX: usize = 64;

/// The standing connections that a worker or the accepting thread serves.
pub(super) const STANDING_MAX: usize = IDLE_MAX * ringfort_cluster::topology::NODES_MAX;

#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    /// The request was not sent.
    #[error(transparent)]
    NotAsked(#[from] DialError),
    #[error("a request of {bytes} bytes exceeds the limit of {CONTROL_BYTES_MAX}")]
    TooLarge { bytes: usize },
    /// The other node may have executed the request.
    #[error("no response: {0}")]
    NoResponse(#[from] FrameError),
    /// The other node may have executed the request, or may still do so.
    #[error("timed out waiting for the response")]
    TooSlow,
}

impl RpcError {
    pub fn is_certainly_unseen(&self) -> bool {
        matches!(self, Self::NotAsked(_) | Self::TooLarge { .. })
    }

    /// The cluster of the other node, if that is not this node's.
    pub fn other_cluster(&self) -> Option<ClusterId> {
        match self {
            Self::NotAsked(DialError::Handshake(HandshakeError::OtherCluster {
                theirs, ..
            })) => Some(*theirs),
            _ => None,
        }
    }
}

/// Sends a request at most once, with `limit` for the whole exchange. Returns the responder and its response.
pub async fn ask(
    home: &Arc<LocalNode>,
    target: DialTarget<'_>,
    request: &[u8],
    limit: Duration,
) -> Result<(NodeId, Vec<u8>), RpcError> {
    send(home, target, request, Repeat::Never, limit).await
}

/// Like [`ask`], but one round trip shorter, for a request that may arrive twice or late.
pub async fn ask_repeatable(
    home: &Arc<LocalNode>,
    target: DialTarget<'_>,
    request: &[u8],
    limit: Duration,
) -> Result<(NodeId, Vec<u8>), RpcError> {
    send(home, target, request, Repeat::Allowed, limit).await
}

/// Opens the connections for RPCs and probes before they are needed. Call it periodically for each node that has a link.
pub fn stay_connected(home: &Arc<LocalNode>, target: DialTarget<'_>) {
    let services = [
        Service::Requests {
            worker: target.worker,
        },
        Service::Probes,
    ];
    let all = services
        .into_iter()
        .filter_map(|it| Connections::to(home, target, it));
    all.for_each(|it| it.keep_open());
}

async fn send(
    home: &Arc<LocalNode>,
    target: DialTarget<'_>,
    request: &[u8],
    repeat: Repeat,
    limit: Duration,
) -> Result<(NodeId, Vec<u8>), RpcError> {
    let (deadline, bytes, worker) = (Instant::now() + limit, request.len(), target.worker);
    if bytes > CONTROL_BYTES_MAX {
        return Err(RpcError::TooLarge { bytes });
    }
    if let Some(standing) = Connections::to(home, target, Service::Requests { worker }) {
        return Ok((target.node, standing.ask(request, repeat, deadline).await?));
    }
    let dialed = timeout_at(deadline, dial(home, target, Purpose::Control)).await;
    let (mut stream, found) = dialed.unwrap_or(Err(DialError::TooSlow))?;
    let response = timeout_at(deadline, round_trip(&mut stream, request)).await;
    Ok((found, response.map_err(|_| RpcError::TooSlow)??))
}

pub(super) async fn round_trip(
    stream: &mut PeerStream,
    request: &[u8],
) -> Result<Vec<u8>, FrameError> {
    send_frame(stream, request).await?;
    next_frame(stream).await
}

/// Waits for the only frame in flight, with a small buffer.
pub(super) async fn next_frame(stream: &mut PeerStream) -> Result<Vec<u8>, FrameError> {
    let mut reader = FrameReader::new(CONTROL_BYTES_MAX);
    reader.shrink();
    Ok(reader.read(stream).await?.to_vec())
}

/// The server side of [`ask`]. The handler runs to completion even if the caller has gone.
pub(super) async fn answer(
    stream: &mut PeerStream,
    (from, request): (PeerWorker, Vec<u8>),
    handler: &ControlHandler,
    step: Duration,
) -> Result<(), FrameError> {
    let response = handler(from.node, request).await;
    let bytes = response.len();
    if bytes > CONTROL_BYTES_MAX {
        let bytes_max = CONTROL_BYTES_MAX;
        return Err(FrameError::TooLong { bytes, bytes_max });
    }
    let sent = timeout(step, send_frame(stream, &response)).await;
    sent.map_err(io::Error::from)??;
    Ok(())
}

//! RPCs between nodes: one request and one response, on their own connection. Periodic ones reuse
//! a connection, because a handshake costs more than they do.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use ringfort_cluster::NodeId;
use tokio::time::{timeout, timeout_at, Instant};

use super::dial::{dial, DialError, DialTarget};
use super::frame::{send_frame, FrameError, FrameReader};
use super::serve::ControlHandler;
use super::stream::PeerStream;
use super::{LocalNode, PeerWorker, Purpose};

/// The largest request and the largest response.
pub const CONTROL_BYTES_MAX: usize = 8 << 20;
/// Concurrent requests per worker; further ones are rejected as busy.
pub const CONTROL_INFLIGHT_MAX: usize = 64;

/// Kept connections per worker: two for each node of the largest cluster.
pub(super) const KEPT_CONNECTIONS_MAX: usize = 2 * ringfort_cluster::topology::NODES_MAX;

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
}

/// Sends a request, with `limit` for the whole exchange. Returns the responder and its response.
pub async fn ask(
    home: &LocalNode,
    target: DialTarget<'_>,
    request: &[u8],
    limit: Duration,
) -> Result<(NodeId, Vec<u8>), RpcError> {
    let deadline = deadline_of(request, limit)?;
    let (mut stream, found) = dial_by(deadline, home, target, Purpose::Control).await?;
    Ok((found, exchange(&mut stream, request, deadline).await?))
}

/// A connection for periodic requests. Concurrent ones open another, and one of the two is kept.
#[derive(Default)]
pub struct KeptConnection(Cell<Option<(NodeId, PeerStream)>>);

impl KeptConnection {
    /// Like [`ask`], for a node with semantics version 8. The request must be safe to repeat: it is
    /// sent again if the kept connection turns out to be closed.
    pub async fn ask(
        &self,
        home: &LocalNode,
        target: DialTarget<'_>,
        request: &[u8],
        limit: Duration,
    ) -> Result<Vec<u8>, RpcError> {
        let deadline = deadline_of(request, limit)?;
        let mut kept = self.0.take().filter(|(node, _)| *node == target.node);
        loop {
            let is_reused = kept.is_some();
            let (mut stream, node) = match kept.take() {
                Some((node, stream)) => (stream, node),
                None => dial_by(deadline, home, target, Purpose::Reports).await?,
            };
            match exchange(&mut stream, request, deadline).await {
                Ok(response) => {
                    self.0.set(Some((node, stream)));
                    return Ok(response);
                }
                Err(RpcError::NoResponse(_)) if is_reused => {}
                Err(error) => return Err(error),
            }
        }
    }
}

fn deadline_of(request: &[u8], limit: Duration) -> Result<Instant, RpcError> {
    match request.len() {
        bytes if bytes > CONTROL_BYTES_MAX => Err(RpcError::TooLarge { bytes }),
        _ => Ok(Instant::now() + limit),
    }
}

async fn dial_by(
    deadline: Instant,
    home: &LocalNode,
    target: DialTarget<'_>,
    purpose: Purpose,
) -> Result<(PeerStream, NodeId), DialError> {
    let dialed = timeout_at(deadline, dial(home, target, purpose)).await;
    dialed.unwrap_or(Err(DialError::TooSlow))
}

async fn exchange(
    stream: &mut PeerStream,
    request: &[u8],
    deadline: Instant,
) -> Result<Vec<u8>, RpcError> {
    let exchange = async {
        send_frame(stream, request).await?;
        FrameReader::new(CONTROL_BYTES_MAX).read(stream).await
    };
    let response = timeout_at(deadline, exchange).await;
    Ok(response.map_err(|_| RpcError::TooSlow)??.to_vec())
}

/// The server side of [`ask`]. The handler runs to completion even if the caller has gone.
pub(super) async fn answer(
    stream: &mut PeerStream,
    from: PeerWorker,
    handler: &ControlHandler,
    step: Duration,
) -> Result<(), FrameError> {
    let mut reader = FrameReader::new(CONTROL_BYTES_MAX);
    let request = timeout(step, reader.read(stream)).await;
    let request = request.map_err(io::Error::from)??;
    let response = handler(from.node, request.to_vec()).await;
    let bytes = response.len();
    if bytes > CONTROL_BYTES_MAX {
        let bytes_max = CONTROL_BYTES_MAX;
        return Err(FrameError::TooLong { bytes, bytes_max });
    }
    let sent = timeout(step, send_frame(stream, &response)).await;
    sent.map_err(io::Error::from)??;
    Ok(())
}

//! Probes another node, and fetches its reports. The thread that accepts peer connections answers, so a
//! blocked worker delays nothing.

use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::NodeId;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{timeout, Instant};

use super::accept::AcceptedPeer;
use super::dial::{connect, dial, secure, DialTarget};
use super::frame::{send_frame, FrameError, FrameReader};
use super::{handshake, relay, LocalNode, Purpose};

const REPORT_BYTES_MAX: usize = 1 << 20;
/// The kernel accepts connections for a frozen process too, so connecting measures the network
/// alone. The process then gets this long, and this many round trips for the handshakes.
const ANSWER_WAIT: Duration = Duration::from_millis(500);
const ROUND_TRIPS: u32 = 8;

pub type ReportSource = Box<dyn Fn() -> Vec<u8> + Send + Sync>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeError {
    Unreachable(String),
    /// The host accepts the connection, but the process does not answer.
    Unresponsive,
}

/// Returns the report, which is empty from a node that is still starting. The node must have
/// semantics version 8 or later.
pub async fn fetch_health(
    home: &LocalNode,
    target: DialTarget<'_>,
    connect_limit: Duration,
) -> Result<Vec<u8>, ProbeError> {
    fetch(home, target, Purpose::Health, connect_limit).await
}

/// Kills the node's scripts or functions. Returns the text of its error, or nothing if it has killed any.
pub async fn kill_scripts(
    home: &LocalNode,
    target: DialTarget<'_>,
    functions: bool,
    connect_limit: Duration,
) -> Result<Vec<u8>, ProbeError> {
    fetch(home, target, Purpose::Kill { functions }, connect_limit).await
}

async fn fetch(
    home: &LocalNode,
    target: DialTarget<'_>,
    purpose: Purpose,
    connect_limit: Duration,
) -> Result<Vec<u8>, ProbeError> {
    fn unreachable(error: impl ToString) -> ProbeError {
        ProbeError::Unreachable(error.to_string())
    }
    let began = Instant::now();
    let connected = async {
        match home.routes.relay_of(target.node) {
            Some(relay) => relay::open(home, relay, target.node)
                .await
                .map_err(unreachable),
            None => TcpStream::connect(target.address)
                .await
                .map_err(unreachable),
        }
    };
    let stream = timeout(connect_limit, connected).await;
    let stream = stream.map_err(|_| unreachable("the connection timed out"))??;
    let limit = (ANSWER_WAIT + began.elapsed() * ROUND_TRIPS).min(home.timing.handshake);
    let exchange = async {
        let secured = secure(home, target.address, stream).await;
        let (mut stream, _) = secured.map_err(unreachable)?;
        let introduced = handshake::introduce(&mut stream, home, target.node, purpose, 0);
        introduced.await.map_err(unreachable)?;
        let report = FrameReader::new(REPORT_BYTES_MAX).read(&mut stream).await;
        Ok(report.map_err(unreachable)?.to_vec())
    };
    let report = timeout(limit, exchange).await;
    report.unwrap_or(Err(ProbeError::Unresponsive))
}

/// `None` unless the node's process is alive. Otherwise its execution report, which is mostly empty. The accepting threads of both
/// nodes do this, so busy workers do not matter.
pub async fn probe(home: &Arc<LocalNode>, node: NodeId, address: String) -> Option<Vec<u8>> {
    let (listening, home) = (home.listening.get()?, home.clone());
    let asked = async move {
        let identified = async {
            let (mut stream, _) = connect(&home, node, &address, home.routes.relay_of(node))
                .await
                .ok()?;
            handshake::identify(&mut stream, &home).await.ok()
        };
        let limit = home.timing.handshake;
        let (found, is_executing) = timeout(limit, identified).await.ok()??;
        if found != node || !is_executing {
            return (found == node).then(Vec::new);
        }
        // The report commits entries, so it must be authenticated.
        let (address, worker) = (&address, 0);
        let target = DialTarget {
            address,
            node,
            worker,
        };
        let (mut stream, _) = dial(&home, target, Purpose::Execution).await.ok()?;
        let mut reader = FrameReader::new(REPORT_BYTES_MAX);
        let report = timeout(limit, reader.read(&mut stream)).await;
        Some(report.ok()?.ok()?.to_vec())
    };
    listening.spawn(asked).await.ok()?
}

/// The server side of [`fetch_health`], [`kill_scripts`] and [`probe`].
pub(super) async fn answer(accepted: AcceptedPeer, home: &LocalNode) {
    let report = home.report(accepted.dialer.purpose);
    let limit = home.timing.handshake;
    let send = async {
        let mut stream = accepted.parked.resume()?;
        stream.write_all(&accepted.dialer.welcome()).await?;
        send_frame(&mut stream, &report).await?;
        stream.close_gracefully(limit).await;
        Ok::<(), FrameError>(())
    };
    if let Ok(Err(error)) = timeout(limit, send).await {
        tracing::debug!(%error, "cannot send a report");
    }
}

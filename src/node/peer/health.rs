//! Probes another node, and fetches its reports. The thread that accepts peer connections answers, so a
//! blocked worker delays nothing.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::NodeId;
use tokio::io::AsyncWriteExt;
use tokio::time::{timeout, Instant};

use super::control::next_frame;
use super::dial::{connect, dial, greet, open, DialError, DialTarget};
use super::frame::{send_frame, FrameError, FrameReader};
use super::pool::{Connections, Repeat, Service};
use super::{handshake, LocalNode, Purpose};
use crate::peer::handshake::AcceptedPeer;

const REPORT_BYTES_MAX: usize = 1 << 20;
/// The kernel accepts connections for a frozen process too, so connecting measures the network
/// alone. The process then gets this long, and this many round trips for the handshakes.
const ANSWER_WAIT: Duration = Duration::from_millis(500);
const ROUND_TRIPS: u32 = 8;
/// If a standing connection brings no health report within this time, a new one is dialed to find out why.
const DIAGNOSIS_AFTER: Duration = Duration::from_millis(100);

pub type ReportSource = Box<dyn Fn() -> Vec<u8> + Send + Sync>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeError {
    Unreachable(String),
    /// The host accepts the connection, but the process does not answer.
    Unresponsive,
    /// The process answers, but its cluster secret or certificate does not fit this node's.
    Unauthorized(String),
}

impl From<DialError> for ProbeError {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Unreachable(error) => Self::Unreachable(error.to_string()),
            error if error.is_unauthorized() => Self::Unauthorized(error.to_string()),
            error => Self::Unreachable(error.to_string()),
        }
    }
}

/// Returns the report, which is empty from a node that is still starting.
pub async fn fetch_health(
    home: &Arc<LocalNode>,
    target: DialTarget<'_>,
    connect_limit: Duration,
) -> Result<Vec<u8>, ProbeError> {
    let mut standing = pin!(async {
        let connections = Connections::to(home, target, Service::Probes)?;
        ask_report(home, &connections, Purpose::Health).await
    });
    let dialed = fetch(home, target, Purpose::Health, connect_limit);
    match timeout(DIAGNOSIS_AFTER, &mut standing).await {
        Ok(Some(report)) => Ok(report),
        Ok(None) => dialed.await,
        Err(_) => tokio::select! {
            biased;
            Some(report) = standing => Ok(report),
            result = dialed => result,
        },
    }
}

async fn ask_report(
    home: &LocalNode,
    connections: &Connections<'_>,
    kind: Purpose,
) -> Option<Vec<u8>> {
    let deadline = Instant::now() + home.timing.handshake;
    connections
        .ask(&[kind.to_byte()], Repeat::Allowed, deadline)
        .await
        .ok()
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
    let (began, relay) = (Instant::now(), home.routes.relay_of(target.node));
    let socket = timeout(
        connect_limit,
        open(home, target.node, target.address, relay),
    )
    .await;
    let socket =
        socket.map_err(|_| ProbeError::Unreachable("the connection timed out".into()))??;
    let limit = (ANSWER_WAIT + began.elapsed() * ROUND_TRIPS).min(home.timing.handshake);
    let exchange = async {
        let credentials = home.security.credentials();
        let (mut stream, _) = greet(home, &credentials, socket, target, purpose).await?;
        let report = FrameReader::new(REPORT_BYTES_MAX).read(&mut stream).await;
        let report = report.map_err(|error| ProbeError::Unreachable(error.to_string()))?;
        Ok(report.to_vec())
    };
    let report = timeout(limit, exchange).await;
    report.unwrap_or(Err(ProbeError::Unresponsive))
}

/// `None` unless the node's process is alive. Otherwise its execution report, which is mostly empty. The accepting threads of both
/// nodes do this, so busy workers do not matter.
pub async fn probe(home: &Arc<LocalNode>, node: NodeId, address: String) -> Option<Vec<u8>> {
    let (listening, home) = (home.listening.get()?, home.clone());
    let asked = async move {
        let (address, worker) = (&address, 0);
        let target = DialTarget {
            address,
            node,
            worker,
        };
        if let Some(connections) = Connections::to(&home, target, Service::Probes) {
            return ask_report(&home, &connections, Purpose::Execution).await;
        }
        let identified = async {
            let mut stream = connect(&home, node, address, home.routes.relay_of(node))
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
        let (mut stream, _) = dial(&home, target, Purpose::Execution).await.ok()?;
        let mut reader = FrameReader::new(REPORT_BYTES_MAX);
        let report = timeout(limit, reader.read(&mut stream)).await;
        Some(report.ok()?.ok()?.to_vec())
    };
    listening.spawn(asked).await.ok()?
}

/// The server side of [`fetch_health`] and [`probe`] on a standing connection.
pub(super) async fn answer_probes(
    accepted: AcceptedPeer,
    home: &LocalNode,
) -> Result<(), FrameError> {
    let mut stream = accepted.parked.resume()?;
    let Ok(_permit) = home.probers.try_acquire() else {
        return Ok(handshake::send(&mut stream, &accepted.dialer.busy()).await?);
    };
    handshake::send(&mut stream, &accepted.dialer.welcome()).await?;
    loop {
        let request = next_frame(&mut stream).await?;
        let report = match request.first().copied().and_then(Purpose::from_byte) {
            Some(kind @ (Purpose::Health | Purpose::Execution)) => home.report(kind),
            _ => {
                return Err(FrameError::Unreadable {
                    bytes: request.len(),
                })
            }
        };
        send_frame(&mut stream, &report).await?;
    }
}

/// The same, and that of [`kill_scripts`], on a connection for one request.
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

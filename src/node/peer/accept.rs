//! Accepts peer connections, authenticates them, and hands each to the worker that matches its
//! dialer's number.

use crate::peer::handshake::AcceptedPeer;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::address_book::Ends;
use super::handshake::{self, HandshakeError};
use super::stream::{set_options, PeerStream, Socket};
use super::{health, relay, routes, Channel, LocalNode, Purpose};
use crate::os::lock::Lock;

/// Concurrent handshakes; further connections wait in the kernel's accept queue.
const HANDSHAKES_MAX: usize = 256;
/// The delay after a failed accept (out of descriptors), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Rejections are logged at most this often, so that strangers cannot flood the log.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

/// Accepts connections forever. `hand_over` gets the number of the worker that must call
/// [`PeerServer::take_over`](super::PeerServer::take_over), and must not block. Fails at once if
/// the address is not loopback and the node has neither a secret nor certificates.
pub async fn accept_loop<F>(
    listener: StdListener,
    home: Arc<LocalNode>,
    workers: u16,
    hand_over: F,
) -> std::io::Result<()>
where
    F: Fn(u16, AcceptedPeer) + Send + Sync + 'static,
{
    home.security
        .may_listen(listener.local_addr()?.ip())
        .map_err(|error| std::io::Error::new(std::io::ErrorKind::PermissionDenied, error))?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    home.listening.get_or_init(Handle::current);
    let hand_over = Arc::new(hand_over);
    let refusals = Arc::new(RejectionLog::default());
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else {
            return Ok(()); // The semaphore is never closed.
        };
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "accept failed on the peer port");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (home, hand_over, refusals) = (home.clone(), hand_over.clone(), refusals.clone());
        tokio::spawn(async move {
            match receive(stream, address, &home).await {
                Ok(accepted)
                    if matches!(
                        accepted.dialer.purpose,
                        Purpose::Health | Purpose::Execution | Purpose::Kill { .. }
                    ) =>
                {
                    health::answer(accepted, &home).await;
                }
                Ok(accepted) if accepted.dialer.purpose == Purpose::Probes => {
                    drop(permit);
                    if let Err(error) = health::answer_probes(accepted, &home).await {
                        tracing::debug!(%address, %error, "a peer's connection for probes has ended");
                    }
                    return;
                }
                Ok(accepted) if accepted.dialer.purpose == Purpose::Relay => {
                    drop(permit);
                    if let Err(error) = relay::carry(accepted, &home).await {
                        tracing::debug!(%address, %error, "a relayed connection has ended");
                    }
                    return;
                }
                Ok(accepted) => {
                    let worker = accepted.dialer.from.worker % workers.max(1);
                    hand_over(worker, accepted);
                }
                Err(error) => refusals.log(address, &error),
            }
            drop(permit);
        });
    }
}

async fn receive(
    stream: TcpStream,
    from: SocketAddr,
    home: &Arc<LocalNode>,
) -> Result<AcceptedPeer, HandshakeError> {
    let limit = home.timing.handshake;
    let too_slow = || HandshakeError::Io(std::io::ErrorKind::TimedOut.into());
    let deadline = tokio::time::Instant::now() + limit;
    let ends = Ends::of(&stream);
    let wrapped = tokio::time::timeout_at(deadline, wrap(stream, home));
    let mut stream = wrapped.await.map_err(|_| too_slow())??;
    let dialer =
        tokio::time::timeout_at(deadline, handshake::authenticate(&mut stream, home, from));
    match dialer.await.map_err(|_| too_slow())? {
        Ok(dialer) => {
            if !dialer.is_relayed() {
                home.address_book.accepted_from(dialer.from.node, ends);
            } else if dialer.purpose == Purpose::Link(Channel::Forward) {
                // The replies travel on a connection that this node dials.
                routes::bypass(home, dialer.from.node);
            }
            Ok(AcceptedPeer {
                parked: stream.park()?,
                dialer,
            })
        }
        Err(error) => {
            if !matches!(error, HandshakeError::Io(_)) {
                stream.close_gracefully(limit).await;
            }
            Err(error)
        }
    }
}

async fn wrap(stream: TcpStream, home: &LocalNode) -> Result<PeerStream, HandshakeError> {
    set_options(&stream, &home.timing)?;
    let Some(tls) = &home.security.tls else {
        return Ok(PeerStream::Plain(Socket::Here(stream)));
    };
    let tls = tls.sides().0.accept(Socket::Here(stream)).await?;
    Ok(PeerStream::Tls(Box::new(tls.into())))
}

/// Rate-limits the log of rejected connections.
#[derive(Default)]
struct RejectionLog(Mutex<Option<Instant>>);

impl RejectionLog {
    fn log(&self, address: SocketAddr, error: &HandshakeError) {
        // Liveness probes disconnect in the middle of the handshake.
        let is_probe = |error: &std::io::Error| error.kind() == std::io::ErrorKind::UnexpectedEof;
        if matches!(error, HandshakeError::Io(error) if is_probe(error)) {
            return tracing::debug!(%address, "peer disconnected during the handshake");
        }
        let mut last = self.0.locked();
        if matches!(error, HandshakeError::Busy)
            || last.is_some_and(|last| last.elapsed() < REFUSAL_PAUSE)
        {
            tracing::debug!(%address, %error, "refused a peer connection");
            return;
        }
        *last = Some(Instant::now());
        tracing::warn!(%address, %error, "refused a peer connection");
    }
}

//! Accepts TLS clients. Handshakes run on their own thread and do not delay connected clients.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{signal, SignalKind};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::{server::TlsStream, TlsAcceptor};

use ringfort_node::clients::proxy_protocol::client_address;
use ringfort_node::tls::ClientCertificates;
use ringfort_node::{settings, ConnectionPermit, Shared};

use super::busy_responder::free_thread;
use super::listener::{
    back_off, count_refusal, is_protected_from, set_options, take_permit, Listener, PROTECTED,
};
use crate::arrival::{Arrival, ArrivalSender, NewClient, Port};

/// A client that takes longer for its handshake is disconnected.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the certificate files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first byte of every TLS handshake.
const HANDSHAKE_RECORD: u8 = 22;
/// The reply to a client that does not use TLS.
const TLS_REQUIRED: &[u8] =
    b"-ERR this port speaks TLS: connect with TLS (redis-cli --tls), or use the plaintext port\r\n";

/// The handshake thread. Dropping this stops it.
pub struct HandshakeThread {
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

/// The state that all handshakes share.
struct Handshaker {
    certificates: Arc<ClientCertificates>,
    shared: Arc<Shared>,
    workers: Vec<ArrivalSender>,
}

impl HandshakeThread {
    /// Accepts clients on these ports.
    ///
    /// # Errors
    /// The thread cannot be spawned, or a socket cannot be registered with its runtime.
    pub fn open(
        listeners: Vec<(Port, Listener)>,
        certificates: Arc<ClientCertificates>,
        shared: &Arc<Shared>,
        workers: &[ArrivalSender],
    ) -> io::Result<Self> {
        let runtime = ringfort_node::os::tasks::runtime()?;
        let handshaker = Arc::new(Handshaker {
            certificates,
            shared: shared.clone(),
            workers: workers.to_vec(),
        });
        let entered = runtime.enter();
        for (port, listener) in listeners {
            for socket in listener.into_sockets() {
                let socket = TcpListener::from_std(socket)?;
                runtime.spawn(accept(socket, port, handshaker.clone()));
            }
        }
        drop(entered);
        let (stop, mut stopped) = watch::channel(false);
        let thread = std::thread::Builder::new().name("tls".into());
        let thread = thread.spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = reload_certificates(&handshaker.certificates) => {}
                    // An error means that the sender is gone.
                    _ = stopped.wait_for(|stop| *stop) => {}
                }
            });
        })?;
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for HandshakeThread {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            // A panic of that thread was reported when it happened.
            let _ = thread.join();
        }
    }
}

/// Reloads the certificates when their files change, and on SIGHUP.
async fn reload_certificates(certificates: &ClientCertificates) {
    let mut sighup = signal(SignalKind::hangup()).inspect_err(|error| tracing::warn!(%error, "cannot handle SIGHUP; certificates are still reloaded when their files change")).ok();
    loop {
        let is_sighup = tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => false,
            Some(()) = async { sighup.as_mut()?.recv().await } => true,
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        certificates.reload(is_sighup, now.map_or(0, |now| now.as_secs() as i64));
    }
}

async fn accept(listener: TcpListener, port: Port, handshaker: Arc<Handshaker>) {
    let mut next = 0;
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                back_off(&error).await;
                continue;
            }
        };
        let Some(permit) = take_permit(&stream, &handshaker.shared) else {
            count_refusal(&handshaker.shared);
            continue;
        };
        next = (next + 1) % handshaker.workers.len();
        let handshaker = handshaker.clone();
        tokio::spawn(async move { handshaker.admit(stream, peer, port, permit, next).await });
    }
}

impl Handshaker {
    async fn admit(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        port: Port,
        permit: ConnectionPermit,
        to: usize,
    ) {
        let secured = secure(stream, peer, port, &self.certificates, &self.shared);
        let Some((client, peer)) = secured.await else {
            return;
        };
        let (stream, tls) = client.into_inner();
        let Ok(stream) = stream.into_std() else {
            return;
        };
        let mut client = NewClient::new(stream, peer, port, permit);
        client.tls = Some(Box::new(tls));
        let to = free_thread(&self.shared, to, self.workers.len()).unwrap_or(to);
        // This fails only if the node is shutting down.
        let _ = self.workers[to].send(Arrival::Client(client)).await;
    }
}

/// Takes a new connection through the PROXY header, the handshake and protected mode. Returns it
/// with its client's address, unless it was refused.
pub(crate) async fn secure(
    mut stream: TcpStream,
    peer: SocketAddr,
    port: Port,
    certificates: &ClientCertificates,
    shared: &Arc<Shared>,
) -> Option<(TlsStream<TcpStream>, SocketAddr)> {
    let keepalive = settings(shared).live().tcp_keepalive_seconds;
    set_options(&stream, peer.ip(), keepalive);
    let peer = client_address(settings(shared), &mut stream, peer);
    let peer = peer.await.ok()?;
    let result = timeout(HANDSHAKE_TIMEOUT, handshake(stream, port, certificates)).await;
    let mut client = match result.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
        Ok(client) => client,
        Err(error) => {
            count_refusal(shared);
            match is_about_certificate(&error) {
                true => (shared.users.logins).certificate_refused(peer, &error.to_string()),
                false => tracing::debug!(%peer, %error, "TLS handshake failed"),
            }
            return None;
        }
    };
    if is_protected_from(peer.ip(), shared) {
        count_refusal(shared);
        // Best effort, and no longer than a handshake may take.
        let last = async {
            client.write_all(&port.refusal(PROTECTED)).await?;
            client.shutdown().await
        };
        let _ = timeout(HANDSHAKE_TIMEOUT, last).await;
        return None;
    }
    Some((client, peer))
}

async fn handshake(
    mut stream: TcpStream,
    port: Port,
    certificates: &ClientCertificates,
) -> io::Result<TlsStream<TcpStream>> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first[0] != HANDSHAKE_RECORD {
        stream.write_all(&port.refusal(TLS_REQUIRED)).await?;
        stream.shutdown().await?;
        // Closing a socket with unread input resets it, which could discard the reply.
        let mut waste = [0; 4096];
        while stream.read(&mut waste).await? > 0 {}
        return Err(io::Error::new(
            ErrorKind::InvalidData,
            "the client does not use TLS",
        ));
    }
    let acceptor = TlsAcceptor::from(certificates.config());
    acceptor.accept(stream).await
}

/// Whether the handshake failed because of a missing or invalid client certificate.
fn is_about_certificate(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(
        inner,
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented)
    )
}

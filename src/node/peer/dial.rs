//! Dials another node: TCP, optional TLS and the handshake, within one timeout.

use std::io;

use ringfort_cluster::NodeId;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::{timeout_at, Instant};
use tokio_rustls::TlsConnector;

use super::address_book::Ends;
use super::handshake::{self, HandshakeError};
use super::security::Credentials;
use super::stream::{set_options, PeerStream, Socket};
use super::{locate, relay, LocalNode, Purpose};

#[derive(Debug, Clone, Copy)]
pub struct DialTarget<'a> {
    /// `host:port` of the peer port.
    pub address: &'a str,
    /// The expected node; [`NodeId::ZERO`] accepts any.
    pub node: NodeId,
    /// The worker to serve it, modulo the other node's number of workers.
    pub worker: u16,
}

/// No request was sent.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("cannot connect: {0}")]
    Unreachable(io::Error),
    #[error("cannot connect through node {relay}: {error}")]
    Relay { relay: NodeId, error: io::Error },
    #[error("connection timed out")]
    TooSlow,
    #[error("TLS handshake failed: {0}")]
    Tls(io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
}

impl DialError {
    /// Whether the peer rejected this node, so that a quick retry is pointless.
    pub(super) fn is_refusal(&self) -> bool {
        use HandshakeError::{Busy, Io};
        matches!(self, Self::Tls(_))
            || matches!(self, Self::Handshake(error) if !matches!(error, Io(_) | Busy))
    }

    /// Whether a running node and this one do not accept each other's secret, password or certificate.
    pub fn is_unauthorized(&self) -> bool {
        match self {
            // In TLS 1.3, a dialer learns that its certificate was rejected only when it reads.
            Self::Tls(error) | Self::Handshake(HandshakeError::Io(error)) => {
                error.get_ref().is_some_and(|it| it.is::<rustls::Error>())
            }
            error => matches!(
                error,
                Self::Handshake(HandshakeError::Secret | HandshakeError::Password)
            ),
        }
    }

    pub(super) fn is_wrong_node(&self) -> bool {
        matches!(self, Self::Handshake(HandshakeError::WrongNode { .. }))
    }

    pub(super) fn is_connection_refused(&self) -> bool {
        matches!(self, Self::Unreachable(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// Returns the connection and the node that answered.
pub(super) async fn dial(
    home: &LocalNode,
    target: DialTarget<'_>,
    purpose: Purpose,
) -> Result<(PeerStream, NodeId), DialError> {
    let mut credentials = home.security.credentials();
    loop {
        match dial_with(home, &credentials, target, purpose).await {
            // During a rotation, the other node may know only the new secret.
            Err(error @ DialError::Handshake(HandshakeError::Secret)) => {
                let next = home.security.next_secret();
                credentials.secret = next.filter(|it| *it != credentials.secret).ok_or(error)?;
            }
            dialed => return dialed,
        }
    }
}

pub(super) async fn dial_with(
    home: &LocalNode,
    credentials: &Credentials,
    target: DialTarget<'_>,
    purpose: Purpose,
) -> Result<(PeerStream, NodeId), DialError> {
    let (deadline, relay) = (
        Instant::now() + home.timing.handshake,
        home.routes.relay_of(target.node),
    );
    let socket = timeout_at(deadline, open(home, target.node, target.address, relay)).await;
    let socket = socket.unwrap_or(Err(DialError::TooSlow))?;
    let ends = Ends::of(&socket);
    let greeted = timeout_at(deadline, greet(home, credentials, socket, target, purpose)).await;
    let greeted = greeted.unwrap_or(Err(DialError::TooSlow));
    if greeted.as_ref().is_err_and(DialError::is_wrong_node) {
        home.address_book.forget(target.node, target.address);
    }
    match &greeted {
        _ if relay.is_some() => {}
        Ok((_, found)) => home.address_book.dialed_at(*found, target.address, ends),
        Err(_) => home.address_book.failed_at(target.node, ends),
    }
    greeted
}

/// A socket that leads to a node's peer port.
pub(super) async fn open(
    home: &LocalNode,
    node: NodeId,
    address: &str,
    relay: Option<NodeId>,
) -> Result<TcpStream, DialError> {
    // Boxed, so that they do not enlarge the future of every request.
    match relay {
        Some(relay) => Box::pin(relay::open(home, relay, node)).await,
        None => {
            (Box::pin(locate::connect(home, node, address)).await).map_err(DialError::Unreachable)
        }
    }
}

/// TLS and the handshake, on a connected socket.
pub(super) async fn greet(
    home: &LocalNode,
    credentials: &Credentials,
    socket: TcpStream,
    target: DialTarget<'_>,
    purpose: Purpose,
) -> Result<(PeerStream, NodeId), DialError> {
    let mut stream = secure(home, credentials.tls.as_ref(), target.address, socket).await?;
    let (secret, DialTarget { node, worker, .. }) = (&credentials.secret, target);
    let found = handshake::introduce(&mut stream, home, secret, node, purpose, worker).await?;
    Ok((stream, found))
}

/// A connection before its handshake.
pub(super) async fn connect(
    home: &LocalNode,
    node: NodeId,
    address: &str,
    relay: Option<NodeId>,
) -> Result<PeerStream, DialError> {
    let socket = open(home, node, address, relay).await?;
    secure(
        home,
        home.security.credentials().tls.as_ref(),
        address,
        socket,
    )
    .await
}

/// Sets the socket's options, and starts TLS if it is configured.
async fn secure(
    home: &LocalNode,
    tls: Option<&TlsConnector>,
    address: &str,
    stream: TcpStream,
) -> Result<PeerStream, DialError> {
    set_options(&stream, &home.timing).map_err(DialError::Unreachable)?;
    let Some(tls) = tls else {
        return Ok(PeerStream::Plain(Socket::Here(stream)));
    };
    let name = server_name(address).map_err(DialError::Tls)?;
    let tls = tls.connect(name, Socket::Here(stream)).await;
    Ok(PeerStream::Tls(Box::new(
        tls.map_err(DialError::Tls)?.into(),
    )))
}

/// The host of `host:port`, as a certificate names it.
pub(super) fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(|error| {
        let text = format!("{host:?} is not a valid TLS server name: {error}");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    })
}

//! Dials another node: TCP, optional TLS and the handshake, within one timeout.

use std::io;

use ringfort_cluster::NodeId;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;

use super::address_book::Ends;
use super::handshake::{self, HandshakeError};
use super::stream::{set_options, PeerStream, Socket};
use super::{relay, LocalNode, Purpose};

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
    let attempt = async {
        let relay = home.routes.relay_of(target.node);
        let (mut stream, ends) = connect(home, target.node, target.address, relay).await?;
        let found =
            handshake::introduce(&mut stream, home, target.node, purpose, target.worker).await?;
        if relay.is_none() {
            home.address_book.dialed_at(found, target.address, ends);
        }
        Ok((stream, found))
    };
    tokio::time::timeout(home.timing.handshake, attempt)
        .await
        .unwrap_or(Err(DialError::TooSlow))
}

pub(super) async fn connect(
    home: &LocalNode,
    node: NodeId,
    address: &str,
    relay: Option<NodeId>,
) -> Result<(PeerStream, Option<Ends>), DialError> {
    let socket = match relay {
        // Boxed, so that the rare path does not enlarge the future of every dial.
        Some(relay) => Box::pin(relay::open(home, relay, node)).await?,
        None => TcpStream::connect(address)
            .await
            .map_err(DialError::Unreachable)?,
    };
    secure(home, address, socket).await
}

/// Sets the socket's options, and starts TLS if it is configured.
pub(super) async fn secure(
    home: &LocalNode,
    address: &str,
    stream: TcpStream,
) -> Result<(PeerStream, Option<Ends>), DialError> {
    set_options(&stream, &home.timing).map_err(DialError::Unreachable)?;
    let ends = Ends::of(&stream);
    let Some(tls) = &home.security.tls else {
        return Ok((PeerStream::Plain(Socket::Here(stream)), ends));
    };
    let name = server_name(address).map_err(DialError::Tls)?;
    let tls = tls.sides().1.connect(name, Socket::Here(stream)).await;
    let tls = tls.map_err(DialError::Tls)?;
    Ok((PeerStream::Tls(Box::new(tls.into())), ends))
}

/// The host of `host:port`, as a certificate names it.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(|error| {
        let text = format!("{host:?} is not a valid TLS server name: {error}");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    })
}

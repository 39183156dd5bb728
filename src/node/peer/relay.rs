//! Tunnels a connection through a third node. TLS and the handshake then run end to end, so to both ends the relay is only a
//! longer network path. `routes.rs` decides when one is used.

use std::io;

use ringfort_cluster::NodeId;
use tokio::io::{copy_bidirectional_with_sizes, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::dial::{greet, DialError, DialTarget};
use super::handshake::send;
use super::stream::set_options;
use super::{locate, LocalNode, Purpose};
use crate::peer::handshake::AcceptedPeer;

/// The tunnels that a node carries at a time, and the buffer of each direction.
pub(super) const TUNNELS_MAX: usize = 256;
const BUFFER_BYTES: usize = 64 << 10;
const CONNECTED: u8 = 1;

/// A socket that leads to the peer port of `to`. An error says nothing about that node.
pub(super) async fn open(
    home: &LocalNode,
    relay: NodeId,
    to: NodeId,
) -> Result<TcpStream, DialError> {
    let attempt = async {
        let address = home.routes.address(relay)?;
        let socket = locate::connect(home, relay, &address).await?;
        let target = DialTarget {
            address: &address,
            node: relay,
            worker: 0,
        };
        let credentials = home.security.credentials();
        let greeted = greet(home, &credentials, socket, target, Purpose::Relay).await;
        let (mut stream, _) = greeted.map_err(io::Error::other)?;
        send(&mut stream, &to.0.to_le_bytes()).await?;
        match stream.read_u8().await? {
            CONNECTED => stream.into_socket(),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    };
    attempt
        .await
        .map_err(|error| DialError::Relay { relay, error })
}

/// The relay's side. It connects only to members of the cluster, and never through another relay.
pub(super) async fn carry(accepted: AcceptedPeer, home: &LocalNode) -> io::Result<()> {
    let permit = home.tunnels.try_acquire();
    let connect = async {
        let mut stream = accepted.parked.resume()?;
        if permit.is_err() {
            send(&mut stream, &accepted.dialer.busy()).await?;
            return Err(io::Error::other("too many tunnels"));
        }
        send(&mut stream, &accepted.dialer.welcome()).await?;
        let to = NodeId(stream.read_u128_le().await?);
        let onward = locate::connect(home, to, &home.routes.address(to)?).await?;
        set_options(&onward, &home.timing)?;
        send(&mut stream, &[CONNECTED]).await?;
        Ok((stream.into_socket()?, onward))
    };
    let (mut from, mut to) = timeout(home.timing.handshake, connect).await??;
    copy_bidirectional_with_sizes(&mut from, &mut to, BUFFER_BYTES, BUFFER_BYTES).await?;
    Ok(())
}

//! The node's I/O: listeners, client connections and links to other nodes.
//!
//! A module imports only from those before it: `arrival`, `accept`, `peer`, `deferred`,
//! `connection`, `sentinel`, `event_loop`.

mod accept;
mod arrival;
mod connection;
mod deferred;
mod event_loop;
mod peer;
mod sentinel;
#[cfg(test)]
mod tests;

pub use accept::in_process::{own_client, serve_http};
pub use accept::listener::{bind, reserve, Listener};
pub use accept::startup_server::StartupServer;
pub use accept::tls_handshake::HandshakeThread;
pub use accept::unix_socket::UnixSocket;
pub use arrival::{Arrival, ArrivalSender, Port};
pub use event_loop::threads::{drain_clients, Workers};
pub use event_loop::turn::PeerSetup;
pub use sentinel::{await_successor, SentinelThread};

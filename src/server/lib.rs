//! The node's I/O: listeners, client connections, links to other nodes, and the control plane.
//!
//! A module imports only from those before it: `tasks`, `local`, `arrival`, `accept`, `peer`,
//! `lifecycle`, `deferred`, `control_plane`, `connection`, `sentinel`, `event_loop`.

mod accept;
mod arrival;
mod connection;
mod control_plane;
mod deferred;
mod event_loop;
pub mod lifecycle;
mod local;
mod peer;
mod sentinel;
mod tasks;
#[cfg(test)]
mod tests;

pub use accept::in_process::{own_client, serve_http};
pub use accept::listener::{bind, listen, reserve, Listener};
pub use accept::startup_server::StartupServer;
pub use accept::tls_handshake::HandshakeThread;
pub use accept::unix_socket::UnixSocket;
pub use arrival::{Arrival, ArrivalSender, Port};
pub use control_plane::{serve_status, watch_health, MetaService};
pub use deferred::functions::sync_with_leader;
pub use deferred::users::{check_users, load_initial_users};
pub use event_loop::threads::{drain_clients, Workers};
pub use event_loop::turn::PeerSetup;
pub use lifecycle::announce::announce;
pub use lifecycle::restart::{await_safe_stop, catch_up, report_lost_replicas};
pub use lifecycle::shutdown::hand_over;
pub use peer::feed_client::send_feed_request;
pub use sentinel::{await_successor, SentinelThread};

//! The peer transport: connections between nodes. It knows nodes, addresses, channels and frames,
//! but nothing of groups, Raft messages or commands.
//!
//! Each worker has [`WorkerLinks`]: one link per other node and [`Channel`]. An accepted connection
//! goes to the worker with the dialer's number modulo the number of workers ([`accept_loop`],
//! [`PeerServer`]). RPCs ([`ask`]) and probes use standing connections (`pool.rs`), and each bulk
//! stream ([`open_stream`]) its own, so that they never delay a link.
//!
//! On a Forward connection only the dialer sends. A Raft connection between two workers with the
//! same number is used in both directions, so that TCP acknowledgements ride on replies instead of
//! costing a packet each. The node with the smaller id dials, and the other's [`PeerServer`] lends
//! the connection to its link. If none arrives within [`PeerTiming::lend`], the roles swap. A
//! worker without a counterpart dials for itself, as soon as it knows how many workers the other
//! node has. Two workers never have more than one Raft connection: a new one closes the previous.
//!
//! ```text
//! connection   [TLS 1.3 handshake, with certificates] | handshake | traffic of its purpose
//!
//! dialer    Hello      "ringfort" | version u16 | purpose u8 | is relayed u8 | worker u16 | workers u16 |
//!                      node u128 | cluster u128 | expected node u128 | nonce 32 bytes  (96 bytes)
//! acceptor  Challenge  "ringfort" | version u16 | is executing u8 | has pool u8 | key id 4 bytes |
//!                      node u128 | cluster u128 | nonce 32 bytes                       (80 bytes)
//! dialer    proof      HMAC-SHA256(secret, "ringfort peer dialer" | Hello | Challenge) (32 bytes)
//! acceptor  verdict    u8 |
//!         HMAC-SHA256(secret, "ringfort peer acceptor" | Hello | Challenge | verdict)  (33 bytes)
//! dialer    login      only after the verdict "password", and answered by another verdict (`gate.rs`):
//!                      length u16 | user name | length u16 | password
//!
//! frame        payload length u32 | CRC-32 of the payload u32 | payload
//!
//! Raft link    both      frames; an empty one is a ping. The dialer begins with a ping, and the
//!                        acceptor sends data only after that. See also `fragments.rs`
//! Forward link dialer    frames; an empty one is a ping
//! control      dialer    one frame, the request      acceptor  one frame, the response
//! requests     the same, repeatedly. An empty frame is a ping, and is sent back
//! health       acceptor  one frame, the report
//! kill         acceptor  one frame: the text of the error, or nothing
//! execution    the same. Asked only of a node whose Challenge has said that it is executing
//! probes       dialer    one frame: the purpose `health` or `execution`, u8
//!              acceptor  one frame, the report; repeatedly
//! relay        dialer    a node's id u128            acceptor  1 u8, once it has connected to that node
//!                        Both leave TLS, and a new connection with that node begins on the same socket
//! snapshot     dialer    one frame, the header; one frame per chunk; an empty frame as the end
//!              acceptor  one frame, the response, which may come before the end
//! ```
//!
//! Numbers are little-endian. A node or cluster of 0 means "any" or "none yet", and 0 workers
//! "not stated". The first two fields of Hello and Challenge never change, so that any two versions
//! can identify each other. The dialer proves itself first, so merely connecting yields nothing to
//! test guesses of the secret against. A verdict other than "wrong secret" counts only with its
//! proof. The secret authenticates peers; only TLS protects against tampering with traffic. Nodes without a
//! secret use the cluster key in its place if the dialer has the one that the Challenge names, and otherwise the empty string.
//!
//! The accepting worker sends the verdict, and the dialer its first frame, only after closing the
//! connection that this one replaces. So once a link is up again, whichever side dialed, nothing
//! that was sent before it went down can still arrive.

mod accept;
mod address_book;
mod backoff;
mod certificates;
mod checksums;
mod connection;
mod control;
mod dial;
mod fragments;
mod frame;
mod gate;
mod handshake;
mod health;
mod inbound;
mod link;
mod links;
pub mod links_table;
mod locate;
mod pool;
mod relay;
mod rotation;
mod routes;
mod security;
mod send_queue;
mod serve;
mod stream;
mod transfer;
mod wake;
mod wire;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use ringfort_cluster::topology::ClusterId;
use ringfort_cluster::NodeId;
use ringfort_commands::scripting::busy::BusyScripts;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

pub use crate::peer::connection::SendError;
pub use crate::peer::handshake::AcceptedPeer;
pub use crate::tls::SecurityError;
pub use accept::accept_loop;
pub use certificates::PeerTls;
pub use control::{
    ask, ask_repeatable, stay_connected, RpcError, CONTROL_BYTES_MAX, CONTROL_INFLIGHT_MAX,
};
pub use dial::{DialError, DialTarget};
pub use frame::{FrameError, Payload, FRAME_BYTES_MAX};
pub use gate::{Admission, LoginCheck, PeerGate, PeerLogin};
pub use handshake::HandshakeError;
pub use health::{fetch_health, kill_scripts, probe, ProbeError, ReportSource};
pub use links::{WorkerLinks, FORWARD_BACKLOG_BYTES_MAX, RAFT_BACKLOG_BYTES_MAX};
pub use locate::Lookups;
pub use rotation::follow_credentials;
pub use security::{PeerSecurity, Secret};
pub use serve::{ControlHandler, PeerServer, SnapshotHandler};
pub use transfer::{
    open_stream, StreamError, StreamReceiver, StreamSender, STREAMS_INFLIGHT_MAX,
    STREAM_ANSWER_BYTES_MAX, STREAM_CHUNK_BYTES_MAX, STREAM_HEADER_BYTES_MAX,
};

use address_book::AddressBook;
use pool::Pool;
use routes::Routes;

use crate::os::lock::Lock;

pub type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// A worker has two links to each node, so that Raft never queues behind client traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Channel {
    Raft,
    /// Clients' commands on their way to the leader, and the replies.
    Forward,
}

impl Channel {
    pub const ALL: [Self; 2] = [Self::Raft, Self::Forward];

    /// Its index in [`Channel::ALL`].
    pub fn place(self) -> usize {
        self as usize
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Link(Channel),
    Control,
    /// Like `Control`, for any number of requests in turn.
    Requests,
    Snapshot,
    Health,
    Execution,
    /// Any number of those two. Only for a node whose Challenge has said that it serves them.
    Probes,
    /// Requires semantics version 10.
    Relay,
    /// SCRIPT KILL or FUNCTION KILL. Requires semantics version 11.
    Kill {
        functions: bool,
    },
}

/// A worker of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerWorker {
    pub node: NodeId,
    pub worker: u16,
}

/// The transport's callbacks. They run on the worker's thread, from the transport's tasks and never
/// within a call to [`WorkerLinks`], so they may borrow freely and call [`WorkerLinks`].
pub trait PeerHandler {
    /// A frame has arrived. It shares the read buffer, so copy it to keep it for long. On a Raft
    /// connection dialed from here, `from` has this worker's number. Return false if it is invalid:
    /// the connection closes, so that senders waiting for a response learn that none will come.
    fn frame(&self, from: PeerWorker, channel: Channel, frame: Bytes) -> bool;
    /// All frames of one read were delivered.
    fn end_of_batch(&self);
    /// The node of a link that is about to come up has this many workers; 0 if its version does not state it.
    fn peer_workers(&self, _from: PeerWorker, _channel: Channel, _workers: u16) {}
    /// What [`PeerHandler::peer_workers`] has told any worker of this node; 0 if it is not known.
    fn workers_of(&self, _node: NodeId) -> u16 {
        0
    }
    /// Another worker can now send to this one. Also called for a Raft link dialed from here, with
    /// this worker's number, even if the other node has no such worker.
    fn incoming_up(&self, from: PeerWorker, channel: Channel);
    /// Undelivered frames are lost. Called once per `incoming_up`, before the next.
    fn incoming_down(&self, from: PeerWorker, channel: Channel);
    fn link_up(&self, to: NodeId, channel: Channel);
    /// Frames sent since `link_up` may or may not have arrived; none arrives after the next
    /// `link_up`. Called once per `link_up`. `send` has returned `Down` since the failure.
    fn link_down(&self, to: NodeId, channel: Channel);
    /// The connection to `to` was refused: its process has exited or is not listening yet. Called
    /// for every attempt, and only on a refusal by that host or a device on the way.
    fn connection_refused(&self, to: NodeId);
    /// A node that knows the cluster secret answers at the address of `expected`. Called once,
    /// until something else is found there.
    fn wrong_node(&self, expected: NodeId, found: NodeId, address: &str);
}

/// The transport's timeouts.
#[derive(Debug, Clone)]
pub struct PeerTiming {
    /// For connecting and the handshake together.
    pub handshake: Duration,
    /// The reconnect delay doubles from the first value to the last.
    pub backoff_first: Duration,
    pub backoff_last: Duration,
    /// The delay after a rejected handshake, which only an operator can fix.
    pub refused_pause: Duration,
    /// An idle link sends a ping at this interval.
    pub ping: Duration,
    /// A link is closed if the peer's kernel acknowledges nothing for this long.
    pub gone: Duration,
    /// Or if it cannot send or receives nothing for this long. Longer, as the peer may just be
    /// busy.
    pub stalled: Duration,
    /// How long a Raft link waits for a node with a smaller id to dial, before it dials itself.
    pub lend: Duration,
    /// For each step of an RPC or a stream that has no timeout of its own.
    pub step: Duration,
    /// The interval of the probes of both paths to a peer that is reached through a relay.
    pub route_probe: Duration,
}

impl Default for PeerTiming {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(2),
            backoff_first: Duration::from_millis(50),
            backoff_last: Duration::from_secs(1),
            refused_pause: Duration::from_secs(2),
            ping: Duration::from_millis(500),
            // After a partition, reconnecting is faster than TCP's exponential backoff.
            gone: Duration::from_secs(2),
            stalled: Duration::from_secs(8),
            lend: Duration::from_secs(1),
            step: Duration::from_secs(30),
            route_probe: Duration::from_millis(200),
        }
    }
}

impl PeerTiming {
    /// The number of ping intervals without progress after which a link is closed.
    fn stalled_ticks(&self) -> u32 {
        (self.stalled.as_nanos() / self.ping.as_nanos().max(1)).clamp(1, 1_000_000) as u32
    }
}

/// How the node's advertised address was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announced {
    /// It is configured, or is one that the node listens on.
    Settled,
    /// The node listens on all addresses of the machine, and one was picked.
    Guessed,
    /// This setting makes the address or the peer port unreachable from other machines.
    Local(&'static str),
}

/// A condition that does no harm yet, but needs an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerWarning {
    /// The files of the peer certificate or the CA have changed, and are not in use.
    Certificate,
    /// The same for the cluster secret.
    Secret,
    /// An address in `--join` belongs to another cluster.
    OtherCluster,
    /// Another node answers at the address that this one announces.
    AnnouncedAddress,
    /// A peer has just moved to another IP address.
    PeerMoved,
}

/// This node's identity and credentials as a peer, shared by all threads.
pub struct LocalNode {
    node: NodeId,
    /// Changes once, when the node joins or forms a cluster. Read in handshakes only.
    cluster: Mutex<ClusterId>,
    /// The number of workers, stated in handshakes. Must be set before a link is dialed.
    pub workers: OnceLock<u16>,
    security: PeerSecurity,
    timing: PeerTiming,
    pub address_book: AddressBook,
    lookups: Lookups,
    routes: Routes,
    pool: Pool,
    /// Limits the standing connections on which other nodes probe this one.
    probers: Semaphore,
    /// Each with its cause.
    warnings: Mutex<BTreeMap<PeerWarning, String>>,
    /// Limits the connections that this node relays for others.
    tunnels: Semaphore,
    announced: OnceLock<Announced>,
    /// The runtime of the accepting thread, which is mostly idle.
    listening: OnceLock<Handle>,
    /// That thread's response to [`fetch_health`].
    pub health: OnceLock<ReportSource>,
    /// Its response to [`probe`]: empty unless a worker is executing a long command.
    pub execution: OnceLock<ReportSource>,
    /// The scripts that it ends for [`kill_scripts`].
    pub scripts: OnceLock<BusyScripts>,
    gate: Option<Box<dyn PeerGate>>,
}

impl LocalNode {
    pub fn new(node: NodeId, security: PeerSecurity, timing: PeerTiming) -> Self {
        Self {
            node,
            cluster: Mutex::default(),
            workers: OnceLock::new(),
            security,
            timing,
            address_book: AddressBook::default(),
            lookups: Lookups::default(),
            routes: Routes::default(),
            pool: Pool::default(),
            probers: Semaphore::new(control::STANDING_MAX),
            warnings: Mutex::default(),
            tunnels: Semaphore::new(relay::TUNNELS_MAX),
            announced: OnceLock::new(),
            listening: OnceLock::new(),
            health: OnceLock::new(),
            execution: OnceLock::new(),
            scripts: OnceLock::new(),
            gate: None,
        }
    }

    /// Lets `gate` protect the port, unless a secret or TLS does.
    #[must_use]
    pub fn with_gate(mut self, gate: impl PeerGate + 'static) -> Self {
        if self.security.secret.is_none() && self.security.tls.is_none() {
            self.gate = Some(Box::new(gate));
        }
        self
    }

    /// Empty while the node is starting.
    fn report(&self, purpose: Purpose) -> Vec<u8> {
        let source = match purpose {
            Purpose::Execution => &self.execution,
            Purpose::Kill { functions } => {
                let scripts = self.scripts.get().cloned().unwrap_or_default();
                return scripts.kill(functions).err().unwrap_or_default().into();
            }
            _ => &self.health,
        };
        source.get().map(|it| it()).unwrap_or_default()
    }

    /// `None` ends the warning.
    pub fn set_warning(&self, warning: PeerWarning, cause: Option<String>) {
        let mut warnings = self.warnings.locked();
        warnings.remove(&warning);
        warnings.extend(cause.map(|it| (warning, it)));
    }

    pub fn warnings(&self) -> BTreeMap<PeerWarning, String> {
        let mut warnings = self.warnings.locked().clone();
        warnings.extend(
            self.address_book
                .recent_move()
                .map(|it| (PeerWarning::PeerMoved, it)),
        );
        warnings
    }

    pub fn certificate(&self) -> Option<&Arc<PeerTls>> {
        self.security.tls.as_ref()
    }

    /// Must be called once, before the address is advertised.
    pub fn announces(&self, announced: Announced) {
        let _ = self.announced.set(announced);
    }

    /// If the advertised address was a guess: the one at which the first remote peer reached it.
    pub fn found_host(&self) -> Option<String> {
        let is_guess = self.announced.get() == Some(&Announced::Guessed);
        let found = self.address_book.own_address().filter(|_| is_guess);
        found.map(|ip| ip.to_string())
    }

    /// If peers on other machines cannot reach this node: the setting to change, and a suggestion.
    pub fn out_of_reach(&self) -> Option<(&'static str, IpAddr)> {
        match self.announced.get() {
            Some(Announced::Local(setting)) => Some((setting, self.address_book.own_address()?)),
            _ => None,
        }
    }

    /// Existing connections stay open.
    pub fn set_cluster(&self, cluster: ClusterId) {
        *self.cluster.locked() = cluster;
    }

    /// 0 until the node belongs to a cluster.
    pub fn cluster(&self) -> ClusterId {
        *self.cluster.locked()
    }

    pub fn node(&self) -> NodeId {
        self.node
    }
}

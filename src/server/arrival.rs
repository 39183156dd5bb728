//! Connections on their way to the thread that will serve them.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use ringfort_node::auth::users::Users;
use ringfort_node::peer::AcceptedPeer;
use ringfort_node::{Client, ConnectionPermit, OpenConn, Session, Shared};
use ringfort_protocol::OwnedArgs;
use rustls::ServerConnection;

/// The capacity of a thread's queue of arrivals.
pub(crate) const ARRIVALS_MAX: usize = 1024;

/// Hands connections to one thread.
pub type ArrivalSender = tokio::sync::mpsc::Sender<Arrival>;

/// A connection for a thread to take over.
pub enum Arrival {
    Client(NewClient),
    Node(Box<AcceptedPeer>),
    /// From another thread of the same worker.
    Moved(Box<MovedClient>),
}

/// The port that a client connected to (docs/design/requests.md, "Two ports, two kinds of clients").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The whole cluster as one Redis.
    Plain,
    /// One node of a Redis Cluster.
    Cluster,
    /// A replica of that node.
    ClusterReplica,
    /// The whole cluster as one memcached.
    Memcached,
}

impl Port {
    /// A RESP error with which a connection is refused, in the protocol of this port.
    pub(crate) fn refusal(self, error: &[u8]) -> Vec<u8> {
        match self {
            Self::Memcached => [&b"SERVER_ERROR "[..], &error[1..]].concat(),
            Self::Plain | Self::Cluster | Self::ClusterReplica => error.to_vec(),
        }
    }
}

/// A client that no worker has served yet.
pub struct NewClient {
    /// May be a Unix socket if there is a `handoff`: reading, writing and closing are the same.
    pub(crate) stream: TcpStream,
    /// Differs from the socket's peer if a load balancer has sent a PROXY header.
    pub(crate) address: SocketAddr,
    pub(crate) port: Port,
    /// The TLS session, after its handshake.
    pub(crate) tls: Option<Box<ServerConnection>>,
    pub(crate) permit: ConnectionPermit,
    pub(crate) handoff: Option<Box<HandoffState>>,
}

impl NewClient {
    pub(crate) fn new(
        stream: TcpStream,
        address: SocketAddr,
        port: Port,
        permit: ConnectionPermit,
    ) -> Self {
        Self {
            stream,
            address,
            port,
            tls: None,
            permit,
            handoff: None,
        }
    }

    /// A client on a Unix socket, whose session is final.
    pub(crate) fn unix(
        stream: std::os::unix::net::UnixStream,
        address: SocketAddr,
        permit: ConnectionPermit,
        session: Session,
    ) -> Arrival {
        let stream = TcpStream::from(std::os::fd::OwnedFd::from(stream));
        let mut client = Self::new(stream, address, Port::Plain, permit);
        client.handoff = Some(Box::new(HandoffState::new(session, None)));
        Arrival::Client(client)
    }

    pub(crate) fn new_session(&self, shared: &Shared) -> std::io::Result<Session> {
        let own = self.stream.local_addr()?;
        let mut session = default_session(shared, self.address.to_string(), own.to_string());
        session.is_cluster = matches!(self.port, Port::Cluster | Port::ClusterReplica);
        session.is_on_replica_port = self.port == Port::ClusterReplica;
        shared.note_connection(&mut session);
        session.is_items = self.port == Port::Memcached;
        session.is_tls = self.tls.is_some();
        Ok(session)
    }
}

/// A new session of the user `default`.
pub(crate) fn default_session(shared: &Shared, address: String, own_address: String) -> Session {
    let (users, id) = (shared.users_now(), shared.clients.next_id());
    let mut session = Session::new(id, address, own_address, users.default_user().is_open());
    session.speak_as(users.default_user());
    session
}

/// The state of a client whose session began before a worker took it over.
pub(crate) struct HandoffState {
    pub session: Session,
    /// Requests that have not been run.
    pub requests: Vec<u8>,
    /// Replies that have not been sent.
    pub replies: Vec<u8>,
    /// Its last successful AUTH, to be checked again against the cluster's users.
    pub login: Option<OwnedArgs>,
    /// The users by which its session was checked. `None` if it needs no second check.
    pub users: Option<Arc<Users>>,
}

impl HandoffState {
    pub fn new(session: Session, users: Option<Arc<Users>>) -> Self {
        Self {
            session,
            requests: Vec::new(),
            replies: Vec::new(),
            login: None,
            users,
        }
    }
}

/// An idle connection that moves between two threads of a worker.
pub struct MovedClient {
    pub(crate) stream: TcpStream,
    pub(crate) tls: Option<Box<ServerConnection>>,
    pub(crate) session: Session,
    pub(crate) client: Arc<Client>,
    pub(crate) conn: OpenConn,
    pub(crate) permit: ConnectionPermit,
}

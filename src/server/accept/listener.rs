//! Listening sockets: binds the configured addresses, accepts connections, and hands them to the
//! workers round-robin.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener as StdListener};
use std::sync::Arc;
use std::time::Duration;

use ringfort_node::clients::proxy_protocol::is_balancer;
use ringfort_node::os::loopback::{is_loopback, spare_congestion_control};
use ringfort_node::os::open_files::leaves_enough;
use ringfort_node::os::socket::listen;
use ringfort_node::{settings, ConnectionPermit, Shared};
use ringfort_settings::BindAddress;
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::error::TrySendError;

use super::busy_responder::{free_thread, BusyResponder};
use super::proxied::{ClientOrigin, InterruptedConnections, ProxiedConnections};
use crate::arrival::{Arrival, ArrivalSender, NewClient, Port};

/// Unanswered probes after which a client is dropped: at twice `tcp-keepalive`, as in Redis.
const KEEPALIVE_PROBES: u32 = 3;
/// Redis' reply to a connection beyond `maxclients`.
pub(crate) const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";
/// The pause after a failed accept (usually no file descriptors left), so that the loop does not
/// spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Redis' reply to a remote client in protected mode without a password.
pub(crate) const PROTECTED: &[u8] = b"-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default user. In this mode connections are only accepted from the loopback interface. If you want to connect from external computers to Redis you may adopt one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis from the same host the server is running, however MAKE SURE Redis is not publicly accessible from internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) Alternatively you can just disable the protected mode by editing the Redis configuration file, and setting the protected mode option to 'no', and then restarting the server. 3) If you started the server manually just for testing, restart it with the '--protected-mode no' option. 4) Setup a an authentication password for the default user. NOTE: You only need to do one of the above things in order for the server to start accepting connections from the outside.\r\n";

/// The sockets of one port.
pub struct Listener {
    sockets: Vec<StdListener>,
    interrupted: InterruptedConnections,
}

/// Listens on `port` at all addresses. An optional address may be missing on this machine.
///
/// # Errors
/// An address cannot be bound; the message names it.
pub fn bind(addresses: &[BindAddress], port: u16, backlog: u32) -> io::Result<Listener> {
    let listener = reserve(addresses, port)?;
    listener.listen(backlog)?;
    Ok(listener)
}

/// Like [`bind`], but does not listen: connections are refused until [`listen`] is called.
///
/// # Errors
/// An address cannot be bound; the message names it.
pub fn reserve(addresses: &[BindAddress], port: u16) -> io::Result<Listener> {
    let mut sockets = Vec::new();
    for address in addresses {
        let place = SocketAddr::new(address.ip, port);
        match bind_one(place) {
            Ok(socket) => sockets.push(socket),
            Err(error) if address.optional && error.kind() == io::ErrorKind::AddrNotAvailable => {}
            Err(error) => {
                let text = format!("cannot listen on {place}: {error}");
                return Err(io::Error::new(error.kind(), text));
            }
        }
    }
    if sockets.is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::AddrNotAvailable,
            "bind: no address to listen on",
        ));
    }
    Ok(Listener {
        sockets,
        interrupted: InterruptedConnections::default(),
    })
}

fn bind_one(address: SocketAddr) -> io::Result<StdListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

impl Listener {
    /// The bound addresses.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.sockets
            .iter()
            .filter_map(|socket| socket.local_addr().ok())
            .collect()
    }

    /// Starts listening on sockets from [`reserve`].
    ///
    /// # Errors
    /// Another process has started listening on the port.
    pub fn listen(&self, backlog: u32) -> io::Result<()> {
        self.sockets
            .iter()
            .try_for_each(|socket| listen(socket, backlog))
    }

    /// Duplicates the sockets, for another runtime.
    ///
    /// # Errors
    /// No file descriptors are left.
    pub fn try_clone(&self) -> io::Result<Self> {
        let sockets = self.sockets.iter().map(StdListener::try_clone);
        Ok(Self {
            sockets: sockets.collect::<io::Result<_>>()?,
            interrupted: self.interrupted.clone(),
        })
    }

    /// The sockets, for a server with its own accept loop.
    pub fn into_sockets(self) -> Vec<StdListener> {
        self.sockets
    }

    /// Accepts clients on the current runtime until the tasks are aborted.
    ///
    /// # Errors
    /// A socket cannot be registered with the runtime.
    pub fn accept(
        self,
        port: Port,
        shared: &Arc<Shared>,
        workers: &[ArrivalSender],
    ) -> io::Result<Vec<tokio::task::JoinHandle<()>>> {
        let mut tasks = Vec::new();
        for socket in self.sockets {
            let acceptor = Acceptor {
                listener: TcpListener::from_std(socket)?,
                port,
                shared: shared.clone(),
                proxied: ProxiedConnections::new(self.interrupted.clone()),
            };
            tasks.push(tokio::spawn(accept(acceptor, workers.to_vec())));
        }
        Ok(tasks)
    }
}

async fn accept(mut acceptor: Acceptor, workers: Vec<ArrivalSender>) {
    let (port, shared) = (acceptor.port, acceptor.shared.clone());
    // Continue the rotation after the clients from start-up, so that workers get equal shares.
    let mut last = shared.clients.numbered();
    let mut busy_responder = BusyResponder::new(shared.clone(), workers.clone());
    loop {
        let next = (last + 1) % workers.len();
        // Reserve first: the task may be aborted at any await, which must not lose a client.
        let Ok(place) = workers[next].reserve().await else {
            return; // The node is shutting down.
        };
        let Some(arrival) = acceptor.next().await else {
            continue;
        };
        let refused = match free_thread(&shared, next, workers.len()) {
            Some(free) if free == next => Err(arrival),
            Some(free) => (workers[free].try_send(arrival)).map_err(TrySendError::into_inner),
            // The BUSY responder speaks only RESP.
            None if port == Port::Memcached => Err(arrival),
            None => busy_responder.take(arrival),
        };
        if let Err(arrival) = refused {
            place.send(arrival);
        }
        last = next;
    }
}

/// Decides which connections of one socket are admitted.
struct Acceptor {
    listener: TcpListener,
    port: Port,
    shared: Arc<Shared>,
    proxied: ProxiedConnections,
}

impl Acceptor {
    /// Handles one event. Returns the client that it has admitted, if any.
    async fn next(&mut self) -> Option<Arrival> {
        if let Some((stream, origin)) = self.proxied.interrupted.pop() {
            return self.begin(stream, origin);
        }
        let accepted = tokio::select! {
            accepted = self.listener.accept() => accepted,
            Some((stream, address, permit)) = self.proxied.next() => {
                return self.admit(stream, address, permit);
            }
        };
        match accepted {
            Ok((stream, peer)) => {
                let keepalive = settings(&self.shared).live().tcp_keepalive_seconds;
                set_options(&stream, peer.ip(), keepalive);
                self.begin(stream, ClientOrigin::Peer(peer))
            }
            Err(error) => {
                back_off(&error).await;
                None
            }
        }
    }

    fn begin(&mut self, stream: TcpStream, origin: ClientOrigin) -> Option<Arrival> {
        let Some(permit) = take_permit(&stream, &self.shared) else {
            self.refuse(&stream, TOO_MANY);
            return None;
        };
        match origin {
            ClientOrigin::Peer(peer) if is_balancer(settings(&self.shared), peer.ip()) => {
                self.proxied.add(stream, peer, permit, self.shared.clone());
                None
            }
            ClientOrigin::Peer(address) | ClientOrigin::Client(address) => {
                self.admit(stream, address, permit)
            }
        }
    }

    fn admit(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        permit: ConnectionPermit,
    ) -> Option<Arrival> {
        if is_protected_from(address.ip(), &self.shared) {
            self.refuse(&stream, PROTECTED);
            return None;
        }
        let client = NewClient::new(stream.into_std().ok()?, address, self.port, permit);
        Some(Arrival::Client(client))
    }

    fn refuse(&self, stream: &TcpStream, refusal: &[u8]) {
        count_refusal(&self.shared);
        let refusal = self.port.refusal(refusal);
        // Best effort: the socket's own buffer takes it or it is lost.
        let _ = SockRef::from(stream).send(&refusal);
    }
}

pub(crate) fn count_refusal(shared: &Shared) {
    shared.stats.workers()[0].connections_rejected.add(1);
}

pub(crate) async fn back_off(error: &io::Error) {
    tracing::warn!(%error, "cannot accept a connection; retrying");
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

/// Whether protected mode rejects this address.
pub(crate) fn is_protected_from(peer: IpAddr, shared: &Arc<Shared>) -> bool {
    settings(shared).live().protected_mode
        && !is_loopback(peer)
        && shared.users_now().default_user().has_no_password()
}

/// `None` if `maxclients` or the limit of open files is reached.
pub(crate) fn take_permit(stream: &TcpStream, shared: &Arc<Shared>) -> Option<ConnectionPermit> {
    if !leaves_enough(stream) {
        shared.count_refused_connection();
        return None;
    }
    shared.connection_permit()
}

pub(crate) fn set_options(stream: &TcpStream, peer: IpAddr, keepalive_seconds: u32) {
    let socket = SockRef::from(stream);
    let _ = socket.set_tcp_nodelay(true);
    spare_congestion_control(&socket, peer);
    if keepalive_seconds > 0 {
        let time = Duration::from_secs(u64::from(keepalive_seconds));
        let interval = (time / 3).max(Duration::from_secs(1));
        let probes = TcpKeepalive::new()
            .with_time(time)
            .with_interval(interval)
            .with_retries(KEEPALIVE_PROBES);
        let _ = socket.set_tcp_keepalive(&probes);
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as StdTcpStream;

    use super::*;
    use ringfort_settings::Builder;

    /// A loading node once accepted peers' connections, and each hung in its handshake for two
    /// seconds.
    #[test]
    fn a_reserved_port_refuses_connections_until_somebody_listens() {
        let settings = Builder::new().build();
        let listener = reserve(&settings.startup().cluster.peer_bind, 0).unwrap();
        let address = listener.addresses()[0];
        let refused = StdTcpStream::connect(address).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        listen(&listener.sockets[0], 1).unwrap();
        assert!(StdTcpStream::connect(address).is_ok());
    }

    /// With the kernel's default of nine probes, it took 1,200 seconds to drop a dead client.
    #[tokio::test]
    async fn a_silent_client_is_given_up_at_twice_tcp_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = StdTcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, peer) = listener.accept().await.unwrap();
        set_options(&stream, peer.ip(), 300);
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap().as_secs(), 300);
        assert_eq!(socket.tcp_keepalive_interval().unwrap().as_secs(), 100);
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 3);
    }
}

//! The Sentinel ports: they tell clients which node to use (docs/sentinel.md). One thread serves
//! them and never locks a worker. `control_plane/service/sentinel_master.rs` chooses the node.

mod client;
mod discovery;
mod events;
mod subscriptions;

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use ringfort_control_plane::service::SUCCESSOR_LINGER;
use ringfort_node::clients::proxy_protocol::client_address;
use ringfort_node::dispatch::startup_commands::EarlyCommands;
use ringfort_node::os::tasks::{poll_until, runtime, sleep_period, spawn_local};
use ringfort_node::{settings, Session, Shared};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::LocalSet;
use tokio::time::sleep;

use crate::accept::listener::{
    back_off, count_refusal, is_protected_from, set_options, take_permit, Listener, PROTECTED,
    TOO_MANY,
};
use crate::accept::tls_handshake::secure;
use crate::arrival::{default_session, Port};
use crate::connection::log_in_by_certificate;
use client::SentinelClient;

/// How often the state of the nodes is checked for events.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
const WAKE_ALL_ROUNDS: u64 = 50;
/// How long a stopping master waits to be replaced.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);
const SUCCESSOR_POLL: Duration = Duration::from_millis(10);

/// The thread that serves the Sentinel ports. Dropping this stops it and closes its connections.
pub struct SentinelThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// The state that all Sentinel connections share.
struct Sentinel {
    shared: Arc<Shared>,
    /// Runs the commands that Sentinel has in common with the plain port.
    commands: EarlyCommands,
    /// Wakes the subscribers.
    changes: watch::Sender<()>,
}

impl SentinelThread {
    /// Starts listening on reserved ports. Returns `None` if there is none.
    ///
    /// # Errors
    /// Another process has taken a port, or no thread or file descriptor is available.
    pub fn open(
        plain: Option<Listener>,
        tls: Option<Listener>,
        shared: &Arc<Shared>,
    ) -> io::Result<Option<Self>> {
        if plain.is_none() && tls.is_none() {
            return Ok(None);
        }
        let (runtime, mut sockets) = (runtime()?, Vec::new());
        for (is_tls, listener) in [(false, plain), (true, tls)] {
            let Some(listener) = listener else { continue };
            listener.listen(shared.settings.startup().tcp_backlog)?;
            let _entered = runtime.enter();
            for socket in listener.into_sockets() {
                sockets.push((TcpListener::from_std(socket)?, is_tls));
            }
        }
        let (shared, (stop, stopped)) = (shared.clone(), oneshot::channel());
        let thread = std::thread::Builder::new().name("sentinel".into());
        let thread = thread.spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                let commands = EarlyCommands::for_sentinel(shared.clone());
                let sentinel = Rc::new(Sentinel {
                    shared,
                    commands,
                    changes: watch::Sender::new(()),
                });
                spawn_local(sentinel.clone().watch_nodes());
                for (socket, is_tls) in sockets {
                    spawn_local(sentinel.clone().accept(socket, is_tls));
                }
                let _ = stopped.await;
            });
        })?;
        Ok(Some(Self {
            stop: Some(stop),
            thread: Some(thread),
        }))
    }
}

impl Drop for SentinelThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic of that thread was reported when it happened.
            let _ = thread.join();
        }
    }
}

impl Sentinel {
    async fn watch_nodes(self: Rc<Self>) {
        let mut last = None;
        for round in 0u64.. {
            sleep_period(WATCH_INTERVAL).await;
            if self.changes.is_closed() {
                continue;
            }
            let now = Some((
                events::Picture::of(&self.shared, false),
                self.shared.is_cut_off(),
            ));
            // A subscriber may have seen a state that was too brief to be noticed here.
            if now != last || round % WAKE_ALL_ROUNDS == 0 {
                self.changes.send_replace(());
            }
            last = now;
        }
    }

    async fn accept(self: Rc<Self>, listener: TcpListener, is_tls: bool) {
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    back_off(&error).await;
                    continue;
                }
            };
            let Some(permit) = take_permit(&stream, &self.shared) else {
                self.refuse(&stream, if is_tls { b"" } else { TOO_MANY });
                continue;
            };
            let sentinel = self.clone();
            spawn_local(async move {
                match is_tls {
                    true => sentinel.serve_tls(stream, peer).await,
                    false => sentinel.serve_plain(stream, peer).await,
                };
                drop(permit);
            });
        }
    }

    async fn serve_plain(&self, mut stream: TcpStream, peer: SocketAddr) -> Option<()> {
        let settings = settings(&self.shared);
        set_options(&stream, peer.ip(), settings.live().tcp_keepalive_seconds);
        let peer = client_address(settings, &mut stream, peer).await.ok()?;
        if is_protected_from(peer.ip(), &self.shared) {
            self.refuse(&stream, PROTECTED);
            return None;
        }
        let client = SentinelClient::new(self, self.session(&stream, peer)?);
        client.serve(&mut stream).await.ok()
    }

    async fn serve_tls(&self, stream: TcpStream, peer: SocketAddr) -> Option<()> {
        let certificates = self.shared.certificates.get()?;
        let (mut stream, peer) =
            secure(stream, peer, Port::Plain, certificates, &self.shared).await?;
        let (socket, tls) = stream.get_ref();
        let mut session = self.session(socket, peer)?;
        session.is_tls = true;
        log_in_by_certificate(&self.shared, tls, &mut session);
        let client = SentinelClient::new(self, session);
        client.serve(&mut stream).await.ok()
    }

    fn session(&self, stream: &TcpStream, peer: SocketAddr) -> Option<Session> {
        let own = stream.local_addr().ok()?;
        let mut session = default_session(&self.shared, peer.to_string(), own.to_string());
        session.is_sentinel = true;
        Some(session)
    }

    fn refuse(&self, stream: &TcpStream, refusal: &[u8]) {
        count_refusal(&self.shared);
        // Best effort: the socket's own buffer takes it or it is lost.
        let _ = SockRef::from(stream).send(refusal);
    }
}

/// If this node is the Sentinel master, waits until another is named. Call it when the node is
/// stopping but still serves its clients.
pub async fn await_successor(shared: &Shared) {
    let me = shared.node_id();
    let is_master = || shared.roster().master().is_some_and(|it| it.id == me);
    let has_candidate = || {
        let roster = shared.roster();
        let mut members = roster.members();
        members.any(|it| it.id != me && shared.is_up_for_sentinel(it.id))
    };
    if !is_master() {
        return;
    }
    let is_over = || (!is_master() || !has_candidate()).then_some(());
    poll_until(SUCCESSOR_TIMEOUT, SUCCESSOR_POLL, is_over).await;
    if !is_master() {
        sleep(SUCCESSOR_LINGER).await;
    }
}

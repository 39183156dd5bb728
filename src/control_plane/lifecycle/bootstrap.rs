//! Joins or forms a cluster before the workers start, by driving [`Bootstrap`], and serves the peer
//! port meanwhile. Knows no shards or clients.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringfort_cluster::topology::{ClusterId, Node, Topology, TopologyError};
use ringfort_cluster::NodeId;
use ringfort_controller::bootstrap::{
    Bootstrap, BootstrapError, BootstrapMessage, BootstrapOutputs, BootstrapVerdict, Founding,
    Setup, Stored,
};
use ringfort_node::monotonic_clock;
use ringfort_node::peer::{
    accept_loop, ask, Channel, ControlHandler, DialError, DialTarget, LocalNode, PeerHandler,
    PeerServer, PeerWorker, RpcError,
};
use ringfort_settings::{ClusterSettings, HostPort};
use tokio::sync::{mpsc, Notify};
use tokio::task::LocalSet;

use crate::wire::{ControlRequest, Response};
use ringfort_node::os::socket::listen;
use ringfort_node::os::tasks::{join_all, spawn_local};

/// How often [`Bootstrap::tick`] is called.
const TICK: Duration = Duration::from_millis(100);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an address that times out is asked for its cluster.
const SLOW_ATTEMPTS_MAX: usize = 5;
/// A join has to be committed by the meta group.
const JOIN_TIMEOUT: Duration = Duration::from_secs(8);
/// How often the log says what the node is waiting for.
const WAITING_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Peer connections queued after their handshake.
const ACCEPTED_MAX: usize = 64;

/// Why the node cannot join or form a cluster.
#[derive(Debug, thiserror::Error)]
pub enum FormationError {
    #[error("{0}")]
    Refused(#[from] BootstrapError),
    #[error("cannot persist the bootstrap state: {0}")]
    Store(String),
    #[error("cannot form the cluster: {0}")]
    Found(String),
    #[error("cannot read the cluster topology: {0}")]
    Topology(#[from] TopologyError),
    #[error("cannot listen on the peer port: {0}")]
    Listen(std::io::Error),
    #[error(
        "nodes on other machines cannot reach this one: --{setting} is a loopback address. Set it to an address that they can reach, for example {found}"
    )]
    OutOfReach {
        setting: &'static str,
        found: std::net::IpAddr,
    },
}

impl FormationError {
    /// Whether the cluster does not want the node, so that a restart would not help.
    pub fn is_rejection(&self) -> bool {
        matches!(self, Self::Refused(_))
    }
}

/// Persists the bootstrap state. It is synced on return, in every durability mode.
pub type Store = Box<dyn FnMut(&Stored) -> Result<(), String> + Send>;
/// Makes this node a founder. The initial topology is synced on return.
pub type StoreFounding = Box<dyn FnOnce(Founding) -> Result<ClusterId, String> + Send>;

/// Called with a description of what the node is waiting for.
pub type OnWait = Box<dyn Fn(&str)>;

/// The inputs of [`form`].
pub struct Formation {
    pub home: Arc<LocalNode>,
    pub setup: Setup,
    pub stored: Stored,
    pub store: Store,
    pub found: StoreFounding,
    pub waits: OnWait,
}

/// The result of [`form`].
pub enum Formed {
    /// The node has founded the cluster that `found` has stored.
    Founded(ClusterId),
    /// The node is already a member, and announces its address while it serves.
    Member(Box<Announcing>),
    /// The node has joined a cluster with this topology.
    Joined(Box<Topology>),
}

/// Builds the bootstrap configuration. `peers` are the other nodes in the stored topology.
///
/// # Errors
/// The system has no random bytes.
pub fn setup(node: Node, settings: &ClusterSettings, peers: Vec<String>) -> std::io::Result<Setup> {
    let mut incarnation = [0; 8];
    ringfort_node::os::process::fill_random(&mut incarnation)?;
    let expect = u32::from(settings.bootstrap_expect);
    Ok(Setup {
        node,
        incarnation: u64::from_le_bytes(incarnation),
        join: settings.join.iter().map(address_of).collect(),
        peers,
        bootstrap_expect: (expect > 0).then_some(expect),
    })
}

/// The first address in `--join` that belongs to another cluster than `home`, and that cluster.
pub async fn find_other_cluster(
    home: &Arc<LocalNode>,
    join: &[HostPort],
) -> Option<(String, ClusterId)> {
    let check = async |address: String| {
        // A slow answer must not pass for none: this node would serve another keyspace.
        for _ in 0..SLOW_ATTEMPTS_MAX {
            match node_at(home, &address).await.err()? {
                RpcError::TooSlow | RpcError::NotAsked(DialError::TooSlow) => {}
                error => return Some((address, error.other_cluster()?)),
            }
        }
        None
    };
    let found = join_all(join.iter().map(address_of).map(check)).await;
    found.into_iter().flatten().next()
}

/// The node that answers at a peer address.
///
/// # Errors
/// None does, or it rejects this one.
pub async fn node_at(home: &Arc<LocalNode>, address: &str) -> Result<NodeId, RpcError> {
    let target = DialTarget {
        address,
        node: NodeId::ZERO,
        worker: 0,
    };
    // Only the handshake matters.
    let request = ControlRequest::Fitness.encode().unwrap_or_default();
    Ok(ask(home, target, &request, HELLO_TIMEOUT).await?.0)
}

/// The form in which a peer is dialed.
pub fn address_of(place: &HostPort) -> String {
    match place.host.contains(':') {
        true => format!("[{}]:{}", place.host, place.port),
        false => format!("{}:{}", place.host, place.port),
    }
}

/// Joins or forms a cluster, however long that takes. Returns at once if there is no node to
/// contact.
///
/// Meanwhile it listens on the peer port's `sockets` and serves other nodes. No task outlives the
/// call, but the sockets keep listening.
///
/// # Errors
/// The node cannot continue.
pub async fn form(
    formation: Formation,
    sockets: &[TcpListener],
    backlog: u32,
) -> Result<Formed, FormationError> {
    let (home, setup, stored) = (formation.home, formation.setup, formation.stored);
    if let Some(cluster) = stored.cluster_id {
        home.set_cluster(cluster);
    }
    let has_addresses = !setup.join.is_empty() || !setup.peers.is_empty();
    let bootstrap = Bootstrap::new(setup, stored);
    let driver = Driver::new(home, bootstrap, formation.store, formation.waits);
    let tasks = LocalSet::new();
    let verdict = tasks.run_until(driver.decide(sockets, backlog)).await?;
    drop(tasks);
    driver.apply_verdict(verdict, formation.found, has_addresses)
}

/// A restarted member that has yet to announce its address.
pub struct Announcing {
    home: Arc<LocalNode>,
    bootstrap: Bootstrap,
    store: Store,
    /// Whether there is any node to announce to.
    has_addresses: bool,
}

impl Announcing {
    /// Retries until a node accepts the announcement, and returns the topology from its response.
    /// Must run in a `LocalSet`.
    ///
    /// # Errors
    /// The node has been removed, or another process runs with its identity.
    pub async fn announce(self) -> Result<Option<Box<Topology>>, FormationError> {
        if !self.has_addresses {
            return Ok(None);
        }
        let driver = Driver::new(self.home, self.bootstrap, self.store, Box::new(|_| {}));
        loop {
            match driver.clone().tick_to_verdict().await? {
                BootstrapVerdict::Joined { topology } => return Ok(Some(decode(&topology)?)),
                BootstrapVerdict::Refused(error) => return Err(error.into()),
                BootstrapVerdict::Member | BootstrapVerdict::Form(_) => {}
            }
        }
    }
}

fn decode(topology: &[u8]) -> Result<Box<Topology>, FormationError> {
    Ok(Box::new(Topology::decode(topology)?))
}

/// Unresponsive addresses that the waiting message lists.
const SILENT_NAMED_MAX: usize = 3;

/// Drives [`Bootstrap`] in the order that it requires: persist, then send, then act on the verdict.
struct Driver {
    home: Arc<LocalNode>,
    state: RefCell<State>,
    /// Signals that `outcome` is set.
    decided: Notify,
    /// Requests in flight by address and kind, so that a slow node is not asked twice at a time.
    in_flight: RefCell<HashSet<(String, bool)>>,
    /// The last error for each unresponsive address.
    silent: RefCell<BTreeMap<String, String>>,
    waiting_logged_at: Cell<Option<tokio::time::Instant>>,
    has_logged_unreachable: Cell<bool>,
    waits: OnWait,
}

struct State {
    bootstrap: Bootstrap,
    store: Store,
    outcome: Option<Result<BootstrapVerdict, FormationError>>,
}

impl Driver {
    fn new(home: Arc<LocalNode>, bootstrap: Bootstrap, store: Store, waits: OnWait) -> Rc<Self> {
        let state = State {
            bootstrap,
            store,
            outcome: None,
        };
        Rc::new(Self {
            home,
            state: RefCell::new(state),
            decided: Notify::new(),
            in_flight: RefCell::default(),
            silent: RefCell::default(),
            waiting_logged_at: Cell::default(),
            has_logged_unreachable: Cell::default(),
            waits,
        })
    }

    /// Runs until there is a verdict.
    async fn decide(
        self: &Rc<Self>,
        sockets: &[TcpListener],
        backlog: u32,
    ) -> Result<BootstrapVerdict, FormationError> {
        let serving = self.serving();
        let (hand_over, mut accepted) = mpsc::channel(ACCEPTED_MAX);
        let (failed, mut failure) = mpsc::unbounded_channel();
        // The first tick decides at once if there is no node to contact.
        self.act(|bootstrap| bootstrap.tick(monotonic_clock()));
        if let Some(outcome) = self.take_outcome() {
            return outcome;
        }
        for socket in sockets {
            listen(socket, backlog).map_err(FormationError::Listen)?;
            let listener = socket.try_clone().map_err(FormationError::Listen)?;
            let (home, hand_over, failed) = (self.home.clone(), hand_over.clone(), failed.clone());
            // If the queue is full, the connection is dropped and its node retries.
            let take = move |_, connection| drop(hand_over.try_send(connection));
            spawn_local(async move {
                if let Err(error) = accept_loop(listener, home, 1, take).await {
                    let _ = failed.send(error);
                }
            });
        }
        let deciding = self.clone().tick_to_verdict();
        tokio::pin!(deciding);
        loop {
            tokio::select! {
                verdict = &mut deciding => return verdict,
                Some(error) = failure.recv() => return Err(FormationError::Listen(error)),
                Some(connection) = accepted.recv() => serving.take_over(connection),
            }
        }
    }

    fn serving(self: &Rc<Self>) -> Rc<PeerServer> {
        let driver = self.clone();
        let control: ControlHandler = Rc::new(move |_, request| {
            let answer = driver.answer(&request);
            Box::pin(async move { answer.encode().unwrap_or_default() })
        });
        PeerServer::new(
            self.home.clone(),
            Rc::new(IgnoreLinks),
            control,
            Rc::new(drop),
        )
    }

    fn answer(self: &Rc<Self>, request: &[u8]) -> Response {
        let not_yet = || Response::Refused("this node has not joined a cluster yet".into());
        match ControlRequest::decode(request) {
            Ok(ControlRequest::Bootstrap(message)) => self
                .act(|bootstrap| bootstrap.request(&message, monotonic_clock()))
                .map_or_else(not_yet, Response::bootstrap),
            Ok(_) => not_yet(),
            Err(error) => Response::Refused(error.to_string()),
        }
    }

    async fn tick_to_verdict(self: Rc<Self>) -> Result<BootstrapVerdict, FormationError> {
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = tick.tick() => {
                    self.act(|bootstrap| bootstrap.tick(monotonic_clock()));
                    self.report_waiting();
                }
                () = self.decided.notified() => {}
            }
            if let Some(outcome) = self.take_outcome() {
                return outcome;
            }
        }
    }

    fn take_outcome(&self) -> Option<Result<BootstrapVerdict, FormationError>> {
        self.state.borrow_mut().outcome.take()
    }

    /// Calls the state machine and carries out its outputs. Returns the response to a request.
    fn act(
        self: &Rc<Self>,
        call: impl FnOnce(&mut Bootstrap) -> BootstrapOutputs,
    ) -> Option<BootstrapMessage> {
        let mut state = self.state.borrow_mut();
        let state = &mut *state;
        // Do not build on state that could not be persisted, or on a verdict that is still pending.
        if state.outcome.is_some() {
            return None;
        }
        if let Some(host) = self.home.found_host() {
            state.bootstrap.set_host(host);
        }
        if let Some((setting, found)) = self.home.out_of_reach() {
            let error = FormationError::OutOfReach { setting, found };
            if state.bootstrap.about().cluster_id.is_none() {
                state.outcome = Some(Err(error));
                self.decided.notify_one();
                return None;
            }
            // A member may have data that others need, so it keeps going.
            if !self.has_logged_unreachable.replace(true) {
                tracing::error!("{error}");
            }
        }
        let out = call(&mut state.bootstrap);
        if let Some(stored) = &out.store {
            if let Err(error) = (state.store)(stored) {
                state.outcome = Some(Err(FormationError::Store(error)));
                self.decided.notify_one();
                return None;
            }
            if let Some(cluster) = stored.cluster_id {
                self.home.set_cluster(cluster);
            }
        }
        for (address, request) in out.requests {
            self.ask(address, request);
        }
        if let Some(verdict) = out.verdict {
            state.outcome = Some(Ok(verdict));
            self.decided.notify_one();
        }
        out.answer
    }

    fn ask(self: &Rc<Self>, address: String, message: BootstrapMessage) {
        let is_join = matches!(message, BootstrapMessage::Join { .. });
        let limit = match is_join {
            true => JOIN_TIMEOUT,
            false => HELLO_TIMEOUT,
        };
        let Ok(request) = ControlRequest::Bootstrap(message).encode() else {
            return;
        };
        let key = (address, is_join);
        if !self.in_flight.borrow_mut().insert(key.clone()) {
            return;
        }
        let driver = self.clone();
        spawn_local(async move {
            let target = DialTarget {
                address: &key.0,
                node: NodeId::ZERO,
                worker: 0,
            };
            let answer = ask(&driver.home, target, &request, limit).await;
            driver.in_flight.borrow_mut().remove(&key);
            driver.record_error(&key.0, answer.as_ref().err());
            match answer.map(|(_, bytes)| Response::decode(&bytes)) {
                Ok(Ok(Response::Bootstrap(answer))) => {
                    driver.act(|bootstrap| bootstrap.answer(&key.0, &answer, monotonic_clock()));
                }
                Ok(Ok(other)) => {
                    tracing::debug!(address = key.0, response = ?other, "bootstrap request not served")
                }
                Ok(Err(error)) => {
                    tracing::warn!(address = key.0, %error, "invalid bootstrap response")
                }
                Err(error) => tracing::debug!(address = key.0, %error, "bootstrap request failed"),
            }
        });
    }

    fn record_error(&self, address: &str, error: Option<&impl std::fmt::Display>) {
        let mut silent = self.silent.borrow_mut();
        match error {
            Some(error) => {
                let before = silent.insert(address.to_owned(), error.to_string());
                // Log the first failure at once, to expose a mistyped address or a wrong secret.
                if before.is_none() {
                    tracing::info!(address, %error, "peer does not answer yet; retrying");
                }
            }
            None => drop(silent.remove(address)),
        }
    }

    fn report_waiting(&self) {
        let Some(mut text) = self.state.borrow().bootstrap.waiting(monotonic_clock()) else {
            return;
        };
        for (address, why) in self.silent.borrow().iter().take(SILENT_NAMED_MAX) {
            text += &format!("; {address}: {why}");
        }
        (self.waits)(&text);
        let now = tokio::time::Instant::now();
        let last = self.waiting_logged_at.get();
        if last.is_none_or(|at| now.duration_since(at) >= WAITING_LOG_INTERVAL) {
            tracing::warn!("{text}");
            self.waiting_logged_at.set(Some(now));
        }
    }

    fn apply_verdict(
        self: Rc<Self>,
        verdict: BootstrapVerdict,
        found: StoreFounding,
        has_addresses: bool,
    ) -> Result<Formed, FormationError> {
        match verdict {
            BootstrapVerdict::Form(founding) => {
                let cluster = found(founding).map_err(FormationError::Found)?;
                self.act(|bootstrap| bootstrap.formed(cluster));
                match self.take_outcome() {
                    Some(Err(error)) => Err(error),
                    _ => Ok(Formed::Founded(cluster)),
                }
            }
            BootstrapVerdict::Joined { topology } => Ok(Formed::Joined(decode(&topology)?)),
            BootstrapVerdict::Refused(error) => Err(error.into()),
            BootstrapVerdict::Member => Ok(Formed::Member(Box::new(
                self.into_announcing(has_addresses),
            ))),
        }
    }

    fn into_announcing(self: Rc<Self>, has_addresses: bool) -> Announcing {
        let Some(driver) = Rc::into_inner(self) else {
            unreachable!("the tasks that hold the driver have ended");
        };
        let state = driver.state.into_inner();
        Announcing {
            home: driver.home,
            bootstrap: state.bootstrap,
            store: state.store,
            has_addresses,
        }
    }
}

/// Ignores link traffic: there are no replicas yet.
pub struct IgnoreLinks;

impl PeerHandler for IgnoreLinks {
    fn frame(&self, _: PeerWorker, _: Channel, _: Bytes) -> bool {
        true
    }
    fn end_of_batch(&self) {}
    fn incoming_up(&self, _: PeerWorker, _: Channel) {}
    fn incoming_down(&self, _: PeerWorker, _: Channel) {}
    fn link_up(&self, _: NodeId, _: Channel) {}
    fn link_down(&self, _: NodeId, _: Channel) {}
    fn connection_refused(&self, _: NodeId) {}
    fn wrong_node(&self, _: NodeId, _: NodeId, _: &str) {}
}

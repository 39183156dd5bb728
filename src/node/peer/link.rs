//! A link from a worker to one node, for one channel. It borrows an incoming connection or dials,
//! and reconnects when that is lost.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::NodeId;
use tokio::time::{sleep, sleep_until, Instant};

use super::address_book::{Next, Search};
use super::backoff::{jittered, Backoff};
use super::checksums::Checksums;
use super::connection::{Direction, PeerConnection};
use super::dial::{dial, DialError, DialTarget};
use super::frame::Payload;
use super::handshake::HandshakeError;
use super::inbound::{hand_over, Inbound};
use super::stream::PeerStream;
use super::wake::Wake;
use super::{Channel, LocalNode, PeerHandler, PeerWorker, Purpose};
use crate::peer::connection::SendError;

pub(super) struct LinkContext {
    pub home: Arc<LocalNode>,
    pub worker: u16,
    pub sink: Rc<dyn PeerHandler>,
    pub inbound: Rc<Inbound>,
}

/// Shared by the worker and the link's task.
pub(super) struct Link {
    node: NodeId,
    channel: Channel,
    backlog_bytes_max: usize,
    /// The address in the topology; `None` ends the link.
    address: RefCell<Option<Rc<str>>>,
    /// The address of the last successful dial. Cleared when the topology's changes.
    reached: RefCell<Option<Rc<str>>>,
    /// How often `address` has changed.
    changes: Cell<u64>,
    /// The node seems to be back, so the reconnect delay is cut short.
    is_nudged: Cell<bool>,
    has_task: Cell<bool>,
    /// Set while the link is up; it may already be closed.
    connection: RefCell<Option<Rc<PeerConnection>>>,
    /// The other node has announced its shutdown.
    pub is_shutdown_announced: Cell<bool>,
    /// The link is on its owner's list of links to flush.
    pub is_listed: Cell<bool>,
    task: Wake,
}

impl Link {
    pub fn new(node: NodeId, channel: Channel, backlog_bytes_max: usize) -> Rc<Self> {
        Rc::new(Self {
            node,
            channel,
            backlog_bytes_max,
            address: RefCell::default(),
            reached: RefCell::default(),
            changes: Cell::new(0),
            is_nudged: Cell::new(false),
            has_task: Cell::new(false),
            connection: RefCell::default(),
            is_shutdown_announced: Cell::new(false),
            is_listed: Cell::new(false),
            task: Wake::default(),
        })
    }

    pub fn put(&self, frame: &Payload, checksums: &mut Checksums) -> Result<(), SendError> {
        match &*self.connection.borrow() {
            Some(connection) => connection.put(frame, checksums, self.backlog_bytes_max),
            None => Err(SendError::Down),
        }
    }

    pub fn connection(&self) -> Option<Rc<PeerConnection>> {
        self.connection.borrow().clone()
    }

    pub fn flush(&self) {
        if let Some(connection) = &*self.connection.borrow() {
            connection.flush();
        }
    }

    pub fn is_up(&self) -> bool {
        let connection = self.connection.borrow();
        connection.as_ref().is_some_and(|it| !it.is_closed())
    }

    pub fn backlog_bytes(&self) -> usize {
        let connection = self.connection.borrow();
        connection.as_ref().map_or(0, |it| it.backlog_bytes())
    }

    fn address(&self) -> Option<Rc<str>> {
        self.address.borrow().clone()
    }

    pub fn reached(&self) -> Option<Rc<str>> {
        self.reached.borrow().clone()
    }

    /// The addresses to try, in order.
    fn candidates(&self, home: &LocalNode, configured: &str) -> Vec<String> {
        let mut candidates = home.address_book.candidates(self.node, configured);
        if let Some(reached) = self.reached() {
            candidates.retain(|candidate| **candidate != *reached);
            candidates.insert(0, reached.to_string());
        }
        candidates
    }

    /// Sets the address, and starts the task if needed. `is_there` means that the link is already
    /// connected to that address, so the connection stays.
    pub fn set_address(
        self: &Rc<Self>,
        address: Option<&str>,
        is_there: bool,
        context: impl FnOnce() -> Option<LinkContext>,
    ) {
        if self.address.borrow().as_deref() == address {
            return;
        }
        *self.address.borrow_mut() = address.map(Rc::from);
        self.changes.set(self.changes.get() + 1);
        if is_there {
            self.task.wake();
        } else {
            *self.reached.borrow_mut() = None;
            self.take_down("the topology has changed");
        }
        if address.is_some() && !self.has_task.get() {
            if let Some(context) = context() {
                self.has_task.set(true);
                tokio::task::spawn_local(run(self.clone(), context));
            }
        }
    }

    /// Dials again, on the node's new route. The route of a borrowed connection is up to the other node.
    pub fn reroute(&self) {
        if self.reached.take().is_some() || !self.is_up() {
            self.changes.set(self.changes.get() + 1);
            self.take_down("the route has changed");
        }
    }

    pub fn is_closed(&self) -> bool {
        self.address.borrow().is_none() && !self.has_task.get()
    }

    pub fn nudge(&self) {
        if !self.is_up() {
            self.is_nudged.set(true);
            self.task.wake();
        }
    }

    /// Signals that there may be a connection to borrow.
    pub fn lent(&self) {
        self.task.wake();
    }

    /// Drops the connection and its queue, so `send` returns `Down`. The task notifies the handler.
    pub fn take_down(&self, why: &str) {
        if let Some(connection) = self.connection.take() {
            connection.end(why);
        }
        self.task.wake();
    }

    /// `at` is the dialed address; `None` for a borrowed connection.
    fn set_connection(&self, connection: &Rc<PeerConnection>, at: Option<&str>) {
        self.is_shutdown_announced.set(false);
        *self.reached.borrow_mut() = at.map(Rc::from);
        *self.connection.borrow_mut() = Some(connection.clone());
    }

    fn is_two_way(&self) -> bool {
        self.channel == Channel::Raft
    }

    /// The remote worker that shares a two-way connection: the one with the same number.
    fn peer(&self, context: &LinkContext) -> PeerWorker {
        PeerWorker {
            node: self.node,
            worker: context.worker,
        }
    }
}

/// The result of one attempt to get a connection.
enum Found {
    Dialed(PeerStream),
    /// The peer has dialed it.
    Lent(Rc<PeerConnection>),
    Failed(DialError),
}

/// The link's task: gets a connection and drives it, repeatedly, until the link is removed.
async fn run(link: Rc<Link>, context: LinkContext) {
    let timing = &context.home.timing;
    let mut backoff = Backoff::new(timing);
    let mut pause = Duration::ZERO;
    let mut changes = link.changes.get();
    let mut search = Search::default();
    // The last error that was logged, so that a node that stays down does not flood the log.
    let mut logged = String::new();
    while let Some(by_topology) = link.address() {
        if changes != link.changes.get() {
            changes = link.changes.get();
            backoff.reset();
            pause = Duration::ZERO;
            search = Search::default();
        }
        let candidates = link.candidates(&context.home, &by_topology);
        let address = search.next(&candidates);
        let has_changed = || (link.changes.get() != changes).then_some(());
        // Two workers never have a second Raft connection, so nothing that was sent on an older one
        // can arrive after what is sent on a borrowed one.
        let lendable = || context.inbound.lendable(link.peer(&context), link.channel);
        let found = tokio::select! {
            biased;
            () = link.task.until(has_changed) => continue,
            connection = link.task.until(lendable) => Found::Lent(connection),
            dialed = dial_after(pause, &link, &context, address) => {
                dialed.map_or_else(Found::Failed, Found::Dialed)
            }
        };
        let since = Instant::now();
        match found {
            Found::Dialed(stream) => {
                logged.clear();
                serve_dialed(&link, &context, stream, address).await;
            }
            Found::Lent(connection) => {
                logged.clear();
                serve_lent(&link, &context, &connection).await;
            }
            Found::Failed(error) => {
                match *address == candidates[0] {
                    true => failed(&link, &context, &error, address, &mut logged),
                    false => tracing::debug!(node = %link.node, %address, %error, "dial failed"),
                }
                if error.is_wrong_node() && **address != *by_topology {
                    *link.reached.borrow_mut() = None;
                }
                pause = match search.failed(&candidates, address, error.is_refusal()) {
                    Next::AtOnce => Duration::ZERO,
                    Next::Soon => backoff.pause(),
                    Next::Late => jittered(timing.refused_pause),
                };
                continue;
            }
        }
        search = Search::default();
        if since.elapsed() >= timing.backoff_last {
            backoff.reset();
        }
        pause = backoff.pause();
    }
    link.has_task.set(false);
}

async fn dial_after(
    pause: Duration,
    link: &Link,
    context: &LinkContext,
    address: &str,
) -> Result<PeerStream, DialError> {
    if !pause.is_zero() {
        tokio::select! {
            biased;
            () = link.task.until(|| link.is_nudged.take().then_some(())) => {}
            () = sleep(pause) => {}
        }
    }
    if link.is_two_way() && link.node < context.home.node() {
        let_counterpart_dial(link, context).await;
    }
    link.is_nudged.set(false);
    let target = DialTarget {
        address,
        node: link.node,
        worker: context.worker,
    };
    let dialed = dial(&context.home, target, Purpose::Link(link.channel)).await;
    dialed.map(|(stream, _)| stream)
}

/// Gives the other node's worker with the same number time to dial: if both dialed at once, each
/// would close the other's connection. Returns early if there is no such worker. That is polled,
/// because the other node's connections, which state its number of workers, go to other workers.
async fn let_counterpart_dial(link: &Link, context: &LinkContext) {
    let timing = &context.home.timing;
    let end = Instant::now() + timing.lend;
    let may_exist = || match context.sink.workers_of(link.node) {
        0 => true,
        workers => context.worker < workers,
    };
    while Instant::now() < end && may_exist() {
        sleep_until(end.min(Instant::now() + timing.backoff_first)).await;
    }
}

/// Runs the link on a dialed connection until that closes.
async fn serve_dialed(link: &Link, context: &LinkContext, stream: PeerStream, address: &str) {
    let (node, channel, sink) = (link.node, link.channel, &*context.sink);
    let direction = match link.is_two_way() {
        true => Direction::Both,
        false => Direction::Out,
    };
    let connection = Rc::new(PeerConnection::new(direction));
    connection.open(stream);
    let from = link.peer(context);
    if link.is_two_way() {
        context.inbound.insert(from, channel, &connection, sink);
        // The peer sends only after this frame, when nothing from an older connection is delivered.
        connection.ping();
    }
    link.set_connection(&connection, Some(address));
    tracing::debug!(%node, ?channel, address, "peer link is up");
    sink.link_up(node, channel);
    let take = |reader: &mut _| hand_over(reader, from, channel, sink);
    let end = connection.drive(&context.home.timing, take).await;
    link.take_down(&end.to_string());
    connection.end(&end.to_string());
    tracing::info!(%node, ?channel, address, reason = %end, "peer link is down");
    if link.is_two_way() {
        context.inbound.remove(from, channel, &connection, sink);
    }
    sink.link_down(node, channel);
}

/// Runs the link on a borrowed connection, which [`PeerServer`](super::PeerServer) drives.
async fn serve_lent(link: &Link, context: &LinkContext, connection: &Rc<PeerConnection>) {
    let (node, channel) = (link.node, link.channel);
    link.set_connection(connection, None);
    tracing::debug!(%node, ?channel, "peer link is up on an incoming connection");
    context.sink.link_up(node, channel);
    let why = connection.ended().await;
    link.take_down(&why);
    tracing::info!(%node, ?channel, reason = why, "peer link is down");
    context.sink.link_down(node, channel);
}

fn failed(
    link: &Link,
    context: &LinkContext,
    error: &DialError,
    address: &str,
    logged: &mut String,
) {
    let node = link.node;
    // The Raft link may wait for a connection to borrow, and so notices later.
    if link.channel == Channel::Forward && error.is_connection_refused() {
        context.sink.connection_refused(node);
    }
    let text = format!("{address}: {error}");
    // All links to a node fail for the same reason, so only one that always dials logs it.
    let is_new = *logged != text;
    let is_logged = is_new && context.worker == 0 && link.channel == Channel::Forward;
    match is_logged {
        true if link.is_shutdown_announced.get() => {
            tracing::info!(%node, address, %error, "peer has shut down")
        }
        true => tracing::warn!(%node, address, %error, "cannot connect to peer; retrying"),
        false => tracing::debug!(%node, address, %error, "cannot connect to peer"),
    }
    *logged = text;
    if !is_new {
        return;
    }
    if let DialError::Handshake(HandshakeError::WrongNode { expected, found }) = error {
        context.sink.wrong_node(*expected, *found, address);
    }
}

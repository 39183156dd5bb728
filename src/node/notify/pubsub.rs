//! Cluster-wide pub/sub. Each worker keeps its own subscribers (`subscribers`), and each node knows
//! which workers of which nodes subscribe to what (`interests`). So a message is sent once to each
//! node and worker that needs it, and PUBLISH returns the number of receivers at once.
//!
//! Each worker announces its subscriptions in order over its own links, and resends all of them
//! after a reconnect. SUBSCRIBE is answered once the reachable nodes have acknowledged a barrier,
//! so every later message arrives, whichever node publishes it. All subscribers get their messages in
//! one `order`, and PUBLISH is answered once they have its message. Delivery is at most once, and a
//! subscriber that may have missed a message is disconnected:
//!
//! - if a node dropped the message, or published while it did not know all subscriptions (`gaps.rs`);
//! - if a node acknowledges the subscription only after its confirmation, and has published since;
//! - if a node vanishes that has sent messages here;
//! - if a message cannot be delivered in its place, because a worker has hung.
//!
//! [`PubSub`] does no I/O; it emits [`PubsubAction`]s.

mod activity;
mod confirmations;
pub mod interests;
pub(super) mod order;
mod subscribers;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;

use ringfort_cluster::{Monotonic, NodeId};
use ringfort_commands::cluster::RedisClusterView;
use ringfort_commands::transactions::Reservation;
use ringfort_commands::{ClientReach, Session, Topic};
use ringfort_protocol::{Args, Proto, Reply};

use super::gaps::Gap;
use super::wire::NotifyRecord;
use crate::forward::wire::{id_of_worker, worker_of_id};
use crate::peer::PeerWorker;
use crate::reply::io::{BatchId, Published};
use crate::request::target::{ConnKey, ReplyTo};
pub(super) use confirmations::Ack;
use confirmations::{Confirmation, Confirmations};
use interests::{Destinations, Interests, Scope, SubscribedWorker};
use order::{Incoming, Note, Outgoing};
use subscribers::{Reserved, Subscribers};

/// How long a confirmation waits for other nodes.
pub(super) const BARRIER_TIMEOUT_US: u64 = 900_000;
/// What a message counts towards a worker's inbox limit in addition to its text.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

/// The topic of a PUBLISH or SPUBLISH, and the subscribers that its reply counts.
pub(crate) fn audience(args: &Args, session: &Session) -> (Topic, ClientReach) {
    match Topic::published_by(args.at(0)) {
        Some(Topic::Channel) => (Topic::Channel, session.reach()),
        _ => (Topic::ShardChannel, ClientReach::Cluster),
    }
}

impl Published {
    fn new(topic: Topic, channel: &[u8], message: &[u8]) -> Self {
        Self {
            topic,
            bytes: [channel, message].concat(),
            channel_bytes: channel.len(),
            publisher: None,
            batch: None,
            speaker: None,
        }
    }

    /// A message that another node has published.
    fn remote(from: NodeId, topic: Topic, channel: &[u8], message: &[u8]) -> Self {
        Self {
            publisher: Some(from),
            ..Self::new(topic, channel, message)
        }
    }

    /// The key, if it is a keyspace event.
    fn event_key(&self) -> Option<&[u8]> {
        match self.channel().strip_prefix(b"__keyspace@") {
            _ if self.topic != Topic::Channel => None,
            Some(rest) => rest.splitn(2, |it| *it == b':').nth(1),
            None => self
                .channel()
                .starts_with(b"__keyevent@")
                .then(|| self.message()),
        }
    }

    /// The memory that it takes in another worker's inbox.
    pub fn cost(&self) -> usize {
        self.bytes.len() + MESSAGE_OVERHEAD_BYTES
    }

    pub(super) fn channel(&self) -> &[u8] {
        &self.bytes[..self.channel_bytes]
    }

    pub(super) fn message(&self) -> &[u8] {
        &self.bytes[self.channel_bytes..]
    }
}

/// What the worker has to do, in order.
pub(super) enum PubsubAction {
    /// Tell all other nodes how many subscribers a name now has on this worker.
    Announce(Topic, Arc<[u8]>, u32),
    /// Likewise, how many of these came by the replica port.
    AnnounceAtReplicaPort(Topic, Arc<[u8]>, u32),
    Barrier(NodeId, u64),
    /// Add a message to this turn's batch, and send it to these workers.
    Post(Published, Destinations),
    Tell(PeerWorker, Note),
    /// Send a message to another node or worker, or drop it if that is too far behind.
    ToNode(NodeId, Arc<Published>),
    ToWorker(u16, Arc<Published>),
    /// Write a message to this worker's subscribers.
    Deliver(Arc<Published>),
    /// Send a reply that has waited for other workers.
    Confirm(Confirmation),
    /// A node has acknowledged another worker's barrier.
    PassAck(u16, Ack),
    /// This client has missed messages.
    Disconnect(u64, ConnKey),
    /// So have all subscribers of these channels, because this many messages were dropped here.
    Missed(Gap, usize),
    /// A node acknowledged a barrier that no reply waits for. It may not have reported key changes
    /// in the meantime.
    InvalidateAll,
}

/// The subscriptions of one worker's connections. Commands change them through `&self`, because
/// they have only a shared reference to their host.
pub struct PubSub {
    worker: u16,
    interests: Arc<Interests>,
    subscribers: RefCell<Subscribers>,
    /// The current command has subscribed, so its reply must wait for a barrier.
    pub(super) has_new_subscriber: Cell<bool>,
    /// Otherwise no subscriber can have missed a message of this worker.
    pub(super) has_published: Cell<bool>,
    /// A message of this turn is part of a batch.
    pub(super) is_posting: Cell<bool>,
    /// The replies that wait for that batch.
    pub(super) unconfirmed: Vec<Confirmation>,
    pub(super) outgoing: Outgoing,
    incoming: Incoming,
    /// The workers of other nodes that have sent messages on their current links.
    pub(super) heard_from: Vec<PeerWorker>,
    barriers_sent: u64,
    confirmations: Confirmations,
    actions: RefCell<VecDeque<PubsubAction>>,
}

impl PubSub {
    pub fn new(worker: u16, interests: Arc<Interests>) -> Self {
        Self {
            worker,
            interests,
            subscribers: RefCell::default(),
            has_new_subscriber: Cell::new(false),
            has_published: Cell::new(false),
            is_posting: Cell::new(false),
            unconfirmed: Vec::new(),
            outgoing: Outgoing::default(),
            incoming: Incoming::default(),
            heard_from: Vec::new(),
            barriers_sent: 0,
            confirmations: Confirmations::default(),
            actions: RefCell::default(),
        }
    }

    #[inline]
    pub(super) fn take_action(&mut self) -> Option<PubsubAction> {
        self.actions.get_mut().pop_front()
    }

    fn act(&self, action: PubsubAction) {
        self.actions.borrow_mut().push_back(action);
    }

    /// Whether no connection has a subscription.
    pub fn is_empty(&self) -> bool {
        self.subscribers.borrow().is_empty()
    }

    /// See [`ringfort_commands::Host::subscribe`]. Calls `conn` on a client's first subscription.
    pub fn subscribe(
        &self,
        session: &Session,
        conn: impl FnOnce() -> Option<ConnKey>,
        topic: Topic,
        name: &[u8],
    ) -> bool {
        let mut subscribers = self.subscribers.borrow_mut();
        if let Some(is_new) = subscribers.set_made(session.id, topic, name, true) {
            return is_new;
        } else if !subscribers.has(session.id) {
            let Some(conn) = conn() else {
                return false;
            };
            subscribers.add(session.id, conn, session.proto, session.reach());
        }
        let is_new = self.announce(topic, subscribers.subscribe(session.id, topic, name));
        if is_new && session.is_on_replica_port {
            self.announce_at_replica_port(topic, name, 1);
        }
        self.has_new_subscriber
            .set(self.has_new_subscriber.get() || is_new);
        is_new
    }

    pub fn unsubscribe(&self, client: u64, topic: Topic, name: &[u8]) -> bool {
        let mut subscribers = self.subscribers.borrow_mut();
        if let Some(had) = subscribers.set_made(client, topic, name, false) {
            return had;
        }
        let reach = subscribers.reach_of(client);
        let had = self.announce(topic, subscribers.unsubscribe(client, topic, name));
        if had && reach == Some(ClientReach::ReplicaPort) {
            self.announce_at_replica_port(topic, name, -1);
        }
        had
    }

    /// Registers a subscription that a running transaction will make. `proto` is the client's protocol after that transaction.
    pub(crate) fn reserve(&self, session: &Session, conn: ConnKey, proto: Proto, it: &Reservation) {
        if self
            .subscribers
            .borrow()
            .is_reserved(session.id, it.topic, &it.name)
        {
            return;
        }
        let is_first = !self.subscribers.borrow().has(session.id);
        let is_made = !self.subscribe(session, || Some(conn), it.topic, &it.name);
        if is_first {
            self.set_protocol(session.id, proto);
        }
        let state = Reserved {
            is_made,
            is_new: !is_made,
            stays: it.stays,
        };
        (self.subscribers.borrow_mut()).reserve(session.id, it.topic, &it.name, state);
    }

    /// Ends a client's reservations. Returns the new ones that were to stay, but whose commands have not run.
    pub(crate) fn release(&self, client: u64) -> Vec<(Topic, Arc<[u8]>)> {
        let (all, mut unused) = (
            self.subscribers.borrow_mut().take_reserved(client),
            Vec::new(),
        );
        for (topic, name, state) in all.into_iter().filter(|it| !it.2.is_made) {
            self.unsubscribe(client, topic, &name);
            unused.extend((state.is_new && state.stays).then_some((topic, name)));
        }
        unused
    }

    /// Until the next call, the messages and questions are those of this client's transaction.
    pub(crate) fn set_speaker(&self, client: Option<u64>) {
        self.subscribers.borrow_mut().speaker = client;
    }

    pub(super) fn speaker(&self) -> Option<u64> {
        self.subscribers.borrow().speaker
    }

    /// The number of subscribers of one name.
    pub(crate) fn count_subscribers(&self, scope: Scope, topic: Topic, name: &[u8]) -> u64 {
        let hidden = self.subscribers.borrow().hides(topic, name);
        (self.interests.subscribers(scope, topic, name)).saturating_sub(hidden.into())
    }

    /// The names that have subscribers, optionally filtered by a pattern.
    pub(crate) fn topics(&self, scope: Scope, topic: Topic, glob: Option<&[u8]>) -> Vec<Arc<[u8]>> {
        let mut names = self.interests.topics(scope, topic, glob);
        if self.subscribers.borrow().hides_any() {
            names.retain(|it| self.count_subscribers(scope, topic, it) > 0);
        }
        names
    }

    pub(crate) fn count_topics(&self, scope: Scope, topic: Topic) -> u64 {
        let hides_any = self.subscribers.borrow().hides_any();
        match hides_any {
            true => self.topics(scope, topic, None).len() as u64,
            false => self.interests.count(scope, topic),
        }
    }

    pub fn unsubscribe_all(&self, client: u64) {
        self.release(client);
        for topic in Topic::ALL {
            for name in self.subscriptions(client, topic) {
                self.unsubscribe(client, topic, &name);
            }
        }
    }

    /// Records a new subscriber count on this node and announces it. False if there is none.
    fn announce(&self, topic: Topic, change: Option<(Arc<[u8]>, u32)>) -> bool {
        let Some((name, count)) = change else {
            return false;
        };
        let here = SubscribedWorker::here(self.worker);
        self.interests.set(here, topic, &name, count);
        self.act(PubsubAction::Announce(topic, name, count));
        true
    }

    /// The same for its part at the replica port, which a script on another node may ask about.
    fn announce_at_replica_port(&self, topic: Topic, name: &[u8], change: i32) {
        let (here, name) = (SubscribedWorker::here(self.worker), Arc::from(name));
        let add = |count: u32| count.saturating_add_signed(change);
        let count = (self.interests).change_at_replica_port(here, (topic, &name), add);
        self.act(PubsubAction::AnnounceAtReplicaPort(topic, name, count));
    }

    pub fn subscriptions(&self, client: u64, topic: Topic) -> Vec<Arc<[u8]>> {
        self.subscribers.borrow().names(client, topic)
    }

    pub fn set_protocol(&self, client: u64, proto: Proto) {
        self.subscribers.borrow_mut().set_protocol(client, proto);
    }

    /// All subscriptions, for a resync.
    pub(super) fn interests(&mut self) -> impl Iterator<Item = NotifyRecord<'_>> {
        let counts = self.subscribers.get_mut().counts();
        counts.map(|(topic, name, count)| NotifyRecord::Interest(topic, name, count))
    }

    /// Holds a reply until these nodes have processed everything sent to them so far.
    pub fn confirm_after_barrier(
        &mut self,
        nodes: Vec<NodeId>,
        reply: Confirmation,
        subscriber: Option<u64>,
        now: Monotonic,
    ) {
        let (id, until) = (self.send_barrier(&nodes), now.plus_us(BARRIER_TIMEOUT_US));
        self.confirmations.wait(id, nodes, until, reply, subscriber);
    }

    /// Completes `target` after an ack for each element of `nodes`. Returns the ID that the caller has to send them.
    pub(super) fn await_acks(
        &mut self,
        nodes: Vec<NodeId>,
        target: ReplyTo,
        now: Monotonic,
    ) -> u64 {
        let (id, until) = (self.send_barrier(&[]), now.plus_us(BARRIER_TIMEOUT_US));
        (self.confirmations).wait(id, nodes, until, (target, Vec::new()), None);
        id
    }

    /// If no reply waits for the barrier, its ack results in [`PubsubAction::InvalidateAll`].
    pub(super) fn send_barrier(&mut self, nodes: &[NodeId]) -> u64 {
        self.barriers_sent += 1;
        let id = id_of_worker(self.worker, self.barriers_sent);
        let barriers = nodes.iter().map(|&node| PubsubAction::Barrier(node, id));
        self.actions.get_mut().extend(barriers);
        id
    }

    pub(super) fn on_barrier_ack(&mut self, ack: Ack, now: Monotonic) {
        let to = worker_of_id(ack.id);
        if to != self.worker {
            self.act(PubsubAction::PassAck(to, ack));
        } else if !self.confirmations.is_pending(ack.id) {
            self.act(PubsubAction::InvalidateAll);
            let client = self.confirmations.ack_late(ack, now);
            let conn = client.and_then(|it| self.subscribers.borrow().conn_of(it));
            if let Some((client, conn)) = client.zip(conn) {
                self.act(PubsubAction::Disconnect(client, conn));
            }
        } else if let Some(reply) = self.confirmations.ack(ack.id, ack.node) {
            self.act(PubsubAction::Confirm(reply));
        }
    }

    /// Takes the subscribers that were confirmed without this node's ack. Its message may be on a faster link than the ack, and
    /// follow some that they have missed.
    pub(super) fn take_unknown_to(&mut self, node: NodeId) -> Vec<(u64, ConnKey)> {
        let (clients, all) = (
            self.confirmations.take_late(node),
            self.subscribers.get_mut(),
        );
        let connected = clients
            .into_iter()
            .filter_map(|it| Some((it, all.conn_of(it)?)));
        connected.collect()
    }

    /// Stops waiting for a node's acks, which may be lost. It reports a gap when it is back.
    pub(super) fn on_node_lost(&mut self, node: NodeId, now: Monotonic) {
        self.outgoing
            .on_node_lost(node, now, self.actions.get_mut());
        for reply in self.confirmations.ack_all(node) {
            self.act(PubsubAction::Confirm(reply));
        }
    }

    /// To be called in every cycle. Sends the replies whose barrier has timed out.
    pub fn on_cycle(&mut self, now: Monotonic, is_silent: impl Fn(NodeId) -> bool) {
        self.interests.activity.quiet_us(now);
        self.end_overdue_batches(now, &is_silent);
        for reply in self.confirmations.take_overdue(now, is_silent) {
            self.act(PubsubAction::Confirm(reply));
        }
    }

    /// See [`ringfort_commands::Host::publish`].
    pub fn publish(&self, reach: ClientReach, topic: Topic, channel: &[u8], message: &[u8]) -> u64 {
        self.has_published.set(true);
        self.interests.activity.note();
        let to = self.interests.destinations(topic, channel);
        let receivers = self.receivers_among(&to, reach, topic, channel);
        if to.is_empty() {
            return receivers;
        }
        let published = Published {
            speaker: self.speaker(),
            ..Published::new(topic, channel, message)
        };
        // The lines of MONITOR have no order between nodes.
        if topic != Topic::Commands && self.needs_batch(&to) {
            self.is_posting.set(true);
            self.act(PubsubAction::Post(published, to));
        } else {
            if topic != Topic::Commands {
                self.incoming.note_own_message();
            }
            let published = Arc::new(published);
            (to.nodes.iter()).for_each(|it| self.act(PubsubAction::ToNode(*it, published.clone())));
            self.send_to_workers(&to.workers, &published);
        }
        receivers
    }

    /// What [`PubSub::publish`] would return.
    pub(crate) fn receivers(&self, reach: ClientReach, topic: Topic, channel: &[u8]) -> u64 {
        self.receivers_among(
            &self.interests.destinations(topic, channel),
            reach,
            topic,
            channel,
        )
    }

    fn receivers_among(
        &self,
        to: &Destinations,
        reach: ClientReach,
        topic: Topic,
        channel: &[u8],
    ) -> u64 {
        let here = to.here - self.subscribers.borrow().hidden_receivers(topic, channel);
        match reach {
            ClientReach::Cluster => here + to.elsewhere,
            ClientReach::Node | ClientReach::ReplicaPort => here,
        }
    }

    /// Whether a message could not be delivered at once.
    fn needs_batch(&self, to: &Destinations) -> bool {
        let is_idle =
            !self.is_posting.get() && self.outgoing.is_empty() && self.incoming.is_empty();
        to.leave(self.worker) || !is_idle
    }

    /// Passes another node's message to the workers that it names.
    pub(super) fn on_remote_post(
        &mut self,
        batch: BatchId,
        workers: impl Iterator<Item = u16>,
        (topic, channel, message): (Topic, &[u8], &[u8]),
        now: Monotonic,
    ) {
        let published = Arc::new(Published {
            batch: Some(batch),
            ..Published::remote(batch.publisher.node, topic, channel, message)
        });
        for worker in workers {
            match worker == self.worker {
                true => self.on_arrival(published.clone(), now),
                false => self.act(PubsubAction::ToWorker(worker, published.clone())),
            }
        }
    }

    pub(super) fn note_heard(&mut self, from: PeerWorker) {
        if !self.heard_from.contains(&from) {
            self.heard_from.push(from);
        }
    }

    /// Delivers another node's message that is not part of a batch to this node's subscribers.
    pub(super) fn on_remote_message(
        &self,
        from: NodeId,
        topic: Topic,
        channel: &[u8],
        message: &[u8],
    ) {
        let published = Arc::new(Published::remote(from, topic, channel, message));
        let to = self.interests.destinations(topic, channel);
        self.send_to_workers(&to.workers, &published);
    }

    fn send_to_workers(&self, workers: &[u16], published: &Arc<Published>) {
        for &worker in workers {
            self.act(match worker == self.worker {
                true => PubsubAction::Deliver(published.clone()),
                false => PubsubAction::ToWorker(worker, published.clone()),
            });
        }
    }

    /// The clients that subscribe to a channel of the gap.
    pub(super) fn affected_by(&self, gap: &Gap) -> Vec<(u64, ConnKey)> {
        self.subscribers.borrow().affected_by(gap)
    }

    pub fn count_of(&self, client: u64, topic: Topic) -> u32 {
        self.subscribers.borrow().count_of(client, topic)
    }

    /// See [`Subscribers::event_clients`].
    pub(super) fn event_clients(&self) -> Vec<(u64, ConnKey)> {
        self.subscribers.borrow().event_clients()
    }

    /// Ends the shard subscriptions of cluster clients in slots that this node has lost, and tells the clients, as Redis does.
    pub(super) fn end_misplaced(
        &self,
        view: &RedisClusterView,
        mut send: impl FnMut(ConnKey, &[u8]),
    ) {
        let misplaced = self.subscribers.borrow().misplaced(view);
        for (client, conn, proto, name) in misplaced {
            self.unsubscribe(client, Topic::ShardChannel, &name);
            let mut bytes = Vec::new();
            let mut reply = Reply::new(&mut bytes, proto);
            reply.push(3);
            reply.bulk(b"sunsubscribe");
            reply.bulk(&name);
            reply.int(self.count_of(client, Topic::ShardChannel).into());
            send(conn, &bytes);
        }
    }

    /// See [`Subscribers::deliver`].
    pub(super) fn deliver(
        &self,
        published: &Published,
        view: &RedisClusterView,
        send: impl FnMut(ConnKey, &[u8]),
    ) {
        self.subscribers.borrow().deliver(published, view, send);
    }
}

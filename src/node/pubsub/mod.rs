//! Publish and subscribe over the nodes of a cluster. A worker keeps the subscribers among its connections (`listeners`), the node what is wanted
//! on which worker of which node (`interests`). So a message goes where somebody is subscribed, once for each node and worker, and its
//! publisher hears at once how many get it.
//!
//! Every worker tells the other nodes of its own subscriptions, by its own links: what it says arrives in order, and when a link is broken, and comes
//! up, it tells all of them anew. A subscription is confirmed to the client when the nodes that can be reached know of it, so that whatever is
//! published after the confirmation, on whatever node, arrives. All messages of one publisher take one way, so they keep their order. What
//! is under way when a link breaks is lost and never sent again: at most once.

mod confirmations;
pub mod interests;
mod listeners;
pub mod wire;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use crate::caller::Caller;
use ringfort_cluster::NodeId;

use ringfort_commands::{Session, Topic};
use ringfort_protocol::Proto;

use super::io::{ConnKey, Message};
use super::outbox::ReplyTo;
use super::outward::Outward;
use super::peer::PeerWorker;
use super::tracking::{ChangedBy, KeyChanges};
use super::worker::Worker;
use super::Shared;

use confirmations::{Confirmations, Confirmed, QuestionOutcome};
use interests::{Destinations, SubscribedWorker};
use listeners::Listeners;
use wire::PubsubItem;

/// How long a confirmation waits for other nodes. One that cannot answer in this time may miss the subscription until its link is up again, or until
/// it answers.
const KNOWN_WAIT_US: u64 = 200_000;

/// A message on its way.
pub struct Published {
    topic: Topic,
    /// The channel's name, and behind it the message.
    bytes: Vec<u8>,
    channel_bytes: usize,
    /// A keyspace event of a shard that another node leads, or what a client of another node calls.
    is_of_other_node: bool,
}

/// How the channels of keyspace events begin.
const EVENT_CHANNELS: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

impl Published {
    pub fn new(topic: Topic, channel: &[u8], message: &[u8]) -> Self {
        Self {
            topic,
            bytes: [channel, message].concat(),
            channel_bytes: channel.len(),
            is_of_other_node: false,
        }
    }

    /// What another node has published.
    fn elsewhere(topic: Topic, channel: &[u8], message: &[u8]) -> Self {
        let is_event = |name: &&[u8]| channel.starts_with(name);
        let is_event = topic == Topic::Channel && EVENT_CHANNELS.iter().any(is_event);
        Self {
            is_of_other_node: is_event || topic == Topic::Commands,
            ..Self::new(topic, channel, message)
        }
    }

    /// Bytes that it takes on its way to another worker.
    pub fn cost(&self) -> usize {
        /// Beside its text.
        const OVERHEAD_BYTES: usize = 128;
        self.bytes.len() + OVERHEAD_BYTES
    }

    fn channel(&self) -> &[u8] {
        &self.bytes[..self.channel_bytes]
    }

    fn message(&self) -> &[u8] {
        &self.bytes[self.channel_bytes..]
    }
}

/// A worker has so many subscribers of a name now.
struct News {
    topic: Topic,
    name: Arc<[u8]>,
    subscribers: u32,
}

/// The subscriptions of one worker's connections.
#[derive(Default)]
pub struct PubSub {
    listeners: RefCell<Listeners>,
    /// What the last command has changed.
    news: RefCell<Vec<News>>,
    /// Somebody has subscribed among it.
    is_more: Cell<bool>,
    confirmations: Confirmations,
}

impl PubSub {
    /// See [`ringfort_commands::Host::subscribe`]. `worker`: whose this is.
    pub fn subscribe(
        &self,
        (shared, worker): (&Shared, u16),
        session: &Session,
        topic: Topic,
        name: &[u8],
    ) -> bool {
        let mut listeners = self.listeners.borrow_mut();
        if !listeners.has(session.id) {
            let client = shared.clients.get(session.id);
            let Some(conn) = client.and_then(|client| client.conn()) else {
                return false;
            };
            listeners.add(session.id, conn, session.proto, session.is_cluster);
        }
        let change = listeners.subscribe(session.id, topic, name);
        self.is_more.set(self.is_more.get() || change.is_some());
        self.note((shared, worker), topic, change)
    }

    pub fn unsubscribe(&self, at: (&Shared, u16), client: u64, topic: Topic, name: &[u8]) -> bool {
        let change = self.listeners.borrow_mut().unsubscribe(client, topic, name);
        self.note(at, topic, change)
    }

    pub fn unsubscribe_all(&self, at: (&Shared, u16), client: u64) {
        for topic in Topic::ALL {
            for name in self.subscriptions(client, topic) {
                self.unsubscribe(at, client, topic, &name);
            }
        }
    }

    /// Tells the node; the other nodes hear of it behind the command. False where nothing has changed.
    fn note(
        &self,
        (shared, worker): (&Shared, u16),
        topic: Topic,
        change: Option<(Arc<[u8]>, u32)>,
    ) -> bool {
        let Some((name, subscribers)) = change else {
            return false;
        };
        let source = SubscribedWorker { node: None, worker };
        shared.interests.set(source, topic, &name, subscribers);
        self.news.borrow_mut().push(News {
            topic,
            name,
            subscribers,
        });
        true
    }

    pub fn subscriptions(&self, client: u64, topic: Topic) -> Vec<Arc<[u8]>> {
        self.listeners.borrow().names(client, topic)
    }

    pub fn speaks(&self, client: u64, proto: Proto) {
        self.listeners.borrow_mut().speaks(client, proto);
    }
}

impl Worker {
    /// Whether any connection of this worker is subscribed to anything.
    pub fn has_subscribers(&self) -> bool {
        !self.host.pubsub.listeners.borrow().is_empty()
    }

    /// A connection is about to end.
    pub fn end_subscriptions(&mut self, client: u64) {
        if self.host.pubsub.listeners.borrow().has(client) {
            let at = (&*self.shared, self.number);
            self.host.pubsub.unsubscribe_all(at, client);
            self.tell_subscriptions();
        }
    }

    /// Answers a command that may have changed subscriptions: those that are new when other nodes know of them, and whatever the nodes
    /// `must_know`. Messages that come from now on stay behind the answer.
    pub(super) fn answer_subscriber(
        &mut self,
        session: &Session,
        conn: ConnKey,
        wanted: bool,
        reply: &[u8],
        must_know: Vec<NodeId>,
    ) {
        let mut nodes = must_know;
        nodes.extend(self.tell_subscriptions());
        nodes.extend(self.tell_tracking());
        if nodes.is_empty() {
            self.answer(conn, wanted, reply);
        } else {
            let target = self.io.target(conn, Caller::of(session), wanted);
            self.ask_whether_known(nodes, target, reply.to_vec());
        }
        if session.subscribed.is_any() {
            self.io.outbox(conn).hold_messages();
        }
    }

    /// Tells the other nodes what has changed. Gives those that must know before a new subscription is confirmed.
    #[inline]
    fn tell_subscriptions(&mut self) -> Vec<NodeId> {
        match self.host.pubsub.news.get_mut().is_empty() {
            true => Vec::new(),
            false => self.tell_news(),
        }
    }

    fn tell_news(&mut self) -> Vec<NodeId> {
        let pubsub = &self.host.pubsub;
        let (news, is_more) = (pubsub.news.take(), pubsub.is_more.take());
        let Some(peers) = &mut self.peers else {
            return Vec::new();
        };
        for node in peers.nodes() {
            for News {
                topic,
                name,
                subscribers,
            } in &news
            {
                peers.push_news(node, &interest(*topic, name, *subscribers));
            }
        }
        self.flush_wanted = true;
        match is_more {
            true => self.listening_nodes(),
            false => Vec::new(),
        }
    }

    /// The nodes that can be told something, and will say when they know it.
    pub(super) fn listening_nodes(&self) -> Vec<NodeId> {
        let Some(peers) = &self.peers else {
            return Vec::new();
        };
        let mut nodes = self.shared.interests.nodes();
        nodes.retain(|node| peers.can_forward(*node));
        nodes
    }

    /// Another node can be reached anew: it is told everything.
    pub fn tell_all_subscriptions(&mut self, to: NodeId) {
        let wanted_events = self.wanted_events();
        let Some(peers) = &mut self.peers else {
            return;
        };
        let listeners = self.host.pubsub.listeners.borrow();
        let interests = listeners.counts();
        let interests = interests.map(|(topic, name, count)| interest(topic, name, count));
        peers.tell_anew(to, wanted_events.into_iter().chain(interests));
        if !self.host.caches.is_empty() {
            peers.push_news(to, &PubsubItem::Tracks(true));
            // Nobody waits for the answer; what has changed until it comes was not told.
            let number = self.host.pubsub.confirmations.question(self.number);
            peers.push_news(to, &PubsubItem::Question(number));
        }
        self.flush_wanted = true;
    }

    /// Tells the nodes everything that were too far behind to hear of each change.
    pub(super) fn tell_those_behind(&mut self) {
        while let Some(node) = self.peers.as_mut().and_then(Outward::take_caught_up) {
            self.tell_all_subscriptions(node);
        }
    }

    // ---- confirmations -------------------------------------------------------------------------------

    pub(super) fn ask_whether_known(
        &mut self,
        nodes: Vec<NodeId>,
        target: ReplyTo,
        reply: Vec<u8>,
    ) {
        let until = self.monotonic().plus_us(KNOWN_WAIT_US);
        let confirmations = &mut self.host.pubsub.confirmations;
        let question = confirmations.question(self.number);
        if let Some(peers) = &mut self.peers {
            for node in &nodes {
                peers.push_news(*node, &PubsubItem::Question(question));
            }
        }
        confirmations.wait(question, nodes, until, (target, reply));
    }

    /// A node knows all that it was told before a question.
    fn is_known(&mut self, question: u64, node: NodeId) {
        let asker = Confirmations::asker(question);
        if asker != self.number {
            if asker < self.reader.workers {
                self.task(asker, move |there| there.is_known(question, node));
            }
            return;
        }
        match self.host.pubsub.confirmations.is_known(question, node) {
            QuestionOutcome::Waits => {}
            QuestionOutcome::Ready(confirmed) => self.confirm(&confirmed),
            // What has changed until now was not told.
            QuestionOutcome::TooLate => self.doubt_all(),
        }
    }

    fn confirm(&mut self, (target, reply): &Confirmed) {
        self.io.complete(*target, reply);
        self.flush_wanted = true;
    }

    /// Answers of a node may be lost: nobody waits for them any more.
    pub(super) fn confirm_without(&mut self, node: NodeId) {
        let ready = self.host.pubsub.confirmations.without(node);
        ready.iter().for_each(|confirmed| self.confirm(confirmed));
    }

    /// Confirms what has waited too long.
    pub(super) fn confirm_overdue(&mut self) {
        let now = self.monotonic();
        while let Some((confirmed, silent)) = self.host.pubsub.confirmations.take_overdue(now) {
            tracing::debug!("a subscription or setting is confirmed before {silent:?} know it");
            self.confirm(&confirmed);
        }
    }

    // ---- messages ------------------------------------------------------------------------------------

    /// Brings a message to where it has to go.
    pub(super) fn spread_message(&mut self, published: &Arc<Published>, to: &Destinations) {
        for node in &to.nodes {
            let item = PubsubItem::Message {
                topic: published.topic,
                channel: published.channel(),
                message: published.message(),
            };
            let peers = self.peers.as_mut();
            if !peers.is_some_and(|peers| peers.push_message(*node, &item)) {
                self.note_dropped();
            }
        }
        self.publish_here(published, &to.workers);
    }

    /// A message did not reach the subscribers of a worker or a node.
    fn note_dropped(&self) {
        let dropped = &self.io.stats.messages_dropped;
        dropped.add(1);
        let dropped = dropped.get();
        if dropped.is_power_of_two() {
            tracing::warn!(
                "messages are published faster than they can be brought to all subscribers: worker {} has dropped {dropped} so far",
                self.number
            );
        }
    }

    fn publish_here(&mut self, published: &Arc<Published>, workers: &[u16]) {
        for &worker in workers {
            let there = usize::from(worker);
            if worker == self.number {
                self.deliver(published);
            } else if self.shared.inboxes[there].takes_message(published.cost()) {
                let message = Message::Published(published.clone());
                self.io.outgoing[there].push(message);
            } else {
                self.note_dropped();
            }
        }
        self.flush_wanted = true;
    }

    /// Another worker has sent a message.
    pub(super) fn take_published(&mut self, published: &Published) {
        self.shared.inboxes[usize::from(self.number)].message_taken(published.cost());
        self.deliver(published);
    }

    /// Gives a message to the subscribers of this worker.
    fn deliver(&mut self, published: &Published) {
        let (listeners, io) = (self.host.pubsub.listeners.borrow(), &mut self.io);
        listeners.deliver(published, |conn, bytes| io.push(conn, bytes));
    }

    // ---- from other nodes ----------------------------------------------------------------------------

    /// Takes in what a worker of another node tells; false where that makes no sense.
    pub(super) fn take_news(&mut self, from: PeerWorker, mut bytes: &[u8]) -> bool {
        let source = SubscribedWorker {
            node: Some(from.node),
            worker: from.worker,
        };
        let mut changes = KeyChanges::default();
        while !bytes.is_empty() {
            let Some(item) = wire::take(&mut bytes) else {
                // Changes may be among what cannot be read.
                self.doubt_everywhere();
                return false;
            };
            let interests = &self.shared.interests;
            match item {
                PubsubItem::Anew => {
                    interests.begin(source);
                    self.shared.trackers.set(source, false);
                    // What it had to say while it could not is lost.
                    self.doubt_everywhere();
                }
                PubsubItem::Tracks(tracks) => self.shared.trackers.set(source, tracks),
                PubsubItem::Changed { by, key } => {
                    changes.keys.push((key.into(), ChangedBy::Request(by)))
                }
                PubsubItem::AllChanged => changes.all = true,
                PubsubItem::WantedEvents { since, kinds } => self.take_wanted_events(since, kinds),
                PubsubItem::Interest {
                    topic,
                    subscribers,
                    name,
                } => interests.set(source, topic, &Arc::from(name), subscribers),
                PubsubItem::Message {
                    topic,
                    channel,
                    message,
                } => {
                    let workers = interests.destinations(topic, channel).workers;
                    let published = Published::elsewhere(topic, channel, message);
                    self.publish_here(&Arc::new(published), &workers);
                }
                PubsubItem::Question(number) => {
                    if let Some(peers) = &mut self.peers {
                        peers.push_news(from.node, &PubsubItem::Known(number));
                    }
                    self.flush_wanted = true;
                }
                PubsubItem::Known(number) => self.is_known(number, from.node),
            }
        }
        self.spread_here(changes);
        true
    }

    /// A worker of another node can tell nothing any more: messages for its subscribers go nowhere until it tells anew.
    pub(super) fn forget_subscriptions(&mut self, of: PeerWorker) {
        let source = SubscribedWorker {
            node: Some(of.node),
            worker: of.worker,
        };
        self.shared.interests.forget(source);
        self.shared.trackers.set(source, false);
    }
}

fn interest(topic: Topic, name: &[u8], subscribers: u32) -> PubsubItem<'_> {
    PubsubItem::Interest {
        topic,
        subscribers,
        name,
    }
}

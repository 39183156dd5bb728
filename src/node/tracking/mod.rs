//! Client-side caching over the nodes of a cluster. A client that tracks keeps what it has read, and must hear when that changes. Each worker
//! remembers what its own clients have read (`table`); the leaders of shards tell every node with such clients which keys change (`trackers`).
//!
//! A client that was answered an old value hears of the change behind that answer. Word may come early or twice; it is never lost:
//!
//! 1. A read is remembered before it is sent anywhere. CLIENT TRACKING ON is answered when the other nodes know that this one wants to hear of
//!    changes, and until then its connection runs nothing.
//! 2. A leader looks whether anybody wants to know before it applies entries, and tells of what they have touched behind their replies. A value
//!    that was read before is older than that word, one that is read later is new.
//! 3. Answers and words take different ways, so a word may overtake the old value. Whoever waits for such an answer hears the same again behind it.
//! 4. A new leader may have applied as a follower what the former one did not live to tell: it begins by saying that anything may have changed.
//!    So does a node to its own clients when it can no longer hear or be heard by another, and again when it can: what was said
//!    meanwhile is lost. Also where a node heard late that somebody wants to know.
//! 5. Followers may be behind the words of their leader: READONLY gives a client that tracks nothing (`Worker::redirect`).
//! 6. What is too much to be told, or kept, becomes the word that anything may have changed.
//!
//! That word is `null`, as after FLUSHALL. Shards say it one by one, so it is kept for a few milliseconds, and what comes together is told
//! once: behind the reply of a client that has said FLUSHALL itself.

#[cfg(test)]
mod random_tests;
mod table;
mod trackers;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use ringfort_cluster::NodeId;

use ringfort_commands::{for_each_key, Registered, Session};
use ringfort_protocol::{Args, Proto, Reply};
use ringfort_store::{EventFilter, News};

use super::io::{ConnKey, Io};
use super::outbox::{ReplyTo, Seq, Waiter};
use super::pubsub::interests::SubscribedWorker;
use super::pubsub::wire::PubsubItem;
use super::stats::TrackingGauges;
use super::worker::Worker;
use super::Shared;

use table::{Answered, Invalid, TrackingTable};
pub use trackers::Trackers;

/// Bytes of keys that one turn tells of; beyond it, anything may have changed.
const CHANGED_BYTES_MAX: usize = 8 << 20;
/// How long the word that anything may have changed is kept for others like it, in nanoseconds: longer than all shards of a node take for
/// FLUSHALL.
const MERGED_NS: u64 = 5_000_000;
/// Where a client of RESP2 hears of changes, by another connection.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// Who has changed a key: matters to clients that do not want to hear of what they change themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangedBy {
    Anybody,
    /// A client of this node; see [`Session::author`].
    Client(u32),
    /// A request of another node, which knows whose it is.
    Request(u64),
}

impl ChangedBy {
    fn of(target: Option<&ReplyTo>) -> Self {
        match target {
            Some(ReplyTo {
                waiter: Waiter::Remote { request, .. },
                ..
            }) => Self::Request(*request),
            Some(target) if target.author != 0 => Self::Client(target.author),
            _ => Self::Anybody,
        }
    }
}

/// What has changed, on its way to those who want to know.
#[derive(Debug, Default)]
pub struct KeyChanges {
    pub keys: Vec<(Box<[u8]>, ChangedBy)>,
    /// Anything may have.
    pub all: bool,
}

impl KeyChanges {
    const ALL: KeyChanges = KeyChanges {
        keys: Vec::new(),
        all: true,
    };

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.all
    }
}

/// What one worker keeps of its clients' caches.
#[derive(Default)]
pub struct Caches {
    table: RefCell<TrackingTable>,
    /// The last command has begun to track (true), or has ended it.
    turned: Cell<Option<bool>>,
    /// Since when all clients are to hear that anything may have changed: reading of [`Worker::round_clock`].
    all_since: Cell<Option<u64>>,
}

impl Caches {
    /// See [`ringfort_commands::Host::track`].
    pub fn track(&self, shared: &Shared, session: &Session) {
        let client = shared.clients.get(session.id);
        if let Some((client, conn)) = client.and_then(|client| client.conn().map(|at| (client, at)))
        {
            client.set_broken_redirect(false);
            self.table.borrow_mut().set(session, conn);
            self.turned.set(Some(session.tracking.is_some()));
        }
    }

    /// For INFO.
    pub fn publish(&self, gauges: &TrackingGauges) {
        let size = self.table.borrow().size();
        gauges.clients.set(size.clients as u64);
        gauges.keys.set(size.keys as u64);
        gauges.items.set(size.items as u64);
        gauges.prefixes.set(size.prefixes as u64);
    }

    /// Whether no client of this worker tracks.
    pub fn is_empty(&self) -> bool {
        self.table.borrow().is_empty()
    }
}

impl Answered for Io {
    fn last(&self, conn: ConnKey) -> Seq {
        self.outbox_of(conn)
            .map_or(Seq(0), |outbox| outbox.next_place())
    }

    fn is_answered(&self, conn: ConnKey, before: Seq) -> bool {
        self.outbox_of(conn)
            .is_none_or(|outbox| outbox.has_answered(before))
    }
}

// ---- the side of the client ------------------------------------------------------------------------------

impl Worker {
    /// A client that tracks is about to run a command: what it reads is remembered.
    #[cold]
    pub(super) fn note_reads(
        &mut self,
        session: &mut Session,
        conn: ConnKey,
        command: Option<&'static Registered>,
        args: &Args,
    ) {
        let Some(tracking) = &mut session.tracking else {
            return;
        };
        let name = command.map_or("", |command| &command.full_name);
        // CLIENT CACHING is of the command behind it.
        if name.starts_with("client|") {
            return;
        }
        if tracking.remembers() {
            match (&session.queue, command) {
                (None, Some(command)) => self.remember(session.id, conn, command, args),
                (Some(queue), _) if name == "exec" => {
                    for (command, args) in queue.commands() {
                        self.remember(session.id, conn, command, &args);
                    }
                }
                _ => {}
            }
        }
        // Before MULTI it is of the whole transaction.
        let is_over = ["exec", "discard", "reset"].contains(&name);
        let is_inside = name == "multi" || session.queue.is_some() && !is_over;
        tracking.is_marked &= is_inside;
    }

    fn remember(&mut self, client: u64, conn: ConnKey, command: &'static Registered, args: &Args) {
        let is_script = command.command.is_scripting();
        if !command.runs_on_shards || command.is_write && !is_script {
            return;
        }
        let table = self.host.caches.table.get_mut();
        let behind = Seq(self.io.last(conn).0 + 1);
        for_each_key(command.command, args, |at, _| {
            table.remember(client, args.at(at), behind);
        });
    }

    /// Keeps to `tracking-table-max-keys`, of which each worker has its share.
    fn forget_surplus(&mut self) {
        let keys_max = match self.live.tracking_table_max_keys {
            0 => usize::MAX,
            all => all.div_ceil(u64::from(self.reader.workers)) as usize,
        };
        let (table, rng) = (self.host.caches.table.get_mut(), &mut self.rng);
        let told = table.forget_surplus(keys_max, &self.io, |count| rng.below(count));
        self.tell_all_of(told);
    }

    /// Tells the other nodes whether this worker has clients that track, if a command has turned that on or off. Gives those that must know
    /// before it is answered.
    pub(super) fn tell_tracking(&mut self) -> Vec<NodeId> {
        let Some(is_on) = self.host.caches.turned.take() else {
            return Vec::new();
        };
        let tracks = !self.host.caches.table.get_mut().is_empty();
        let here = SubscribedWorker {
            node: None,
            worker: self.number,
        };
        self.shared.trackers.set(here, tracks);
        let Some(peers) = &mut self.peers else {
            return Vec::new();
        };
        for node in peers.nodes() {
            peers.push_news(node, &PubsubItem::Tracks(tracks));
        }
        self.flush_wanted = true;
        match is_on {
            true => self.listening_nodes(),
            false => Vec::new(),
        }
    }

    /// Another node is asked to carry out a command of a client that does not want to hear of what it changes.
    #[cold]
    pub(super) fn note_own_request(&mut self, target: &ReplyTo, request: u64) {
        let author = target.author;
        self.task(target.worker, move |there| {
            there.host.caches.table.get_mut().sent(request, author);
        });
    }

    /// A connection is about to end.
    pub fn end_tracking(&mut self, client: u64) {
        let table = self.host.caches.table.get_mut();
        if table.get(client).is_some() {
            table.forget(client);
            self.host.caches.turned.set(Some(false));
            self.tell_tracking();
        }
    }

    /// Tells this worker's clients what concerns them.
    fn take_changes(&mut self, changes: &KeyChanges) {
        if changes.all {
            self.doubt_all();
        }
        let table = self.host.caches.table.get_mut();
        let told = table.changed(changes, &self.io);
        self.tell_all_of(told);
    }

    /// This worker's clients are to hear that anything may have changed.
    pub(super) fn doubt_all(&mut self) {
        let now = self.round_clock();
        let caches = &mut self.host.caches;
        if !caches.table.get_mut().is_empty() && caches.all_since.get().is_none() {
            caches.all_since.set(Some(now));
            self.flush_wanted = true;
        }
    }

    /// Says what is due to be said, at the end of a turn. Returns whether there is more to say soon.
    #[inline]
    pub(super) fn attend_caches(&mut self) -> bool {
        let caches = &mut self.host.caches;
        let table = caches.table.get_mut();
        match table.is_empty() {
            true => false,
            false => self.attend_trackers(),
        }
    }

    #[cold]
    fn attend_trackers(&mut self) -> bool {
        let now = self.round_clock();
        let all_since = self.host.caches.all_since.get();
        if all_since.is_some_and(|since| now.saturating_sub(since) >= MERGED_NS) {
            self.host.caches.all_since.set(None);
            let table = self.host.caches.table.get_mut();
            for client in table.all_changed(&self.io) {
                self.tell(client, &Invalid::ALL);
            }
        }
        self.forget_surplus();
        let table = self.host.caches.table.get_mut();
        if table.has_late() {
            let told = table.take_late(&self.io);
            self.tell_all_of(told);
        }
        self.host.caches.all_since.get().is_some()
    }

    fn tell_all_of(&mut self, told: Vec<(u64, Invalid)>) {
        for (client, invalid) in &told {
            self.tell(*client, invalid);
        }
    }

    fn tell(&mut self, client: u64, invalid: &Invalid) {
        let table = self.host.caches.table.get_mut();
        let Some(tracker) = table.get(client) else {
            return;
        };
        let (conn, proto) = (tracker.conn, tracker.proto);
        let Some(id) = tracker.redirect else {
            // In RESP2 a message could not be told from a reply.
            if proto == Proto::Resp3 {
                self.io.push(conn, &message(proto, invalid));
            }
            return;
        };
        let other = self.shared.clients.get(id);
        let Some((other, at)) = other.and_then(|other| other.conn().map(|at| (other, at))) else {
            if let Some(own) = self.shared.clients.get(client) {
                own.set_broken_redirect(true);
            }
            if proto == Proto::Resp3 {
                self.io.push(conn, &redirect_is_broken(id));
            }
            return;
        };
        let proto = other.proto();
        if proto == Proto::Resp3 || other.hears_channels() {
            let message = message(proto, invalid);
            self.task(other.worker, move |there| {
                there.io.push(at, &message);
                there.flush_wanted = true;
            });
        }
    }
}

fn message(proto: Proto, invalid: &Invalid) -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, proto);
    match proto {
        Proto::Resp3 => {
            reply.push(2);
            reply.bulk(b"invalidate");
        }
        Proto::Resp2 => {
            reply.array(3);
            reply.bulk(b"message");
            reply.bulk(CHANNEL);
        }
    }
    if invalid.all {
        reply.null();
    } else {
        reply.array(invalid.keys.len());
        invalid.keys.iter().for_each(|key| reply.bulk(key));
    }
    out
}

fn redirect_is_broken(id: u64) -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Proto::Resp3);
    reply.push(2);
    reply.bulk(b"tracking-redir-broken");
    reply.int(id as i64);
    out
}

// ---- the side of the shard -------------------------------------------------------------------------------

impl Worker {
    /// What a shard is to note of the entries that it is about to apply: only its leader tells.
    #[inline]
    pub(super) fn event_filter(&self, place: usize) -> EventFilter {
        let echoes = self.feeds.echoes.is_on();
        match self.shards[place].leads() {
            true => EventFilter {
                changes: self.shared.trackers.is_any(),
                echoes,
                ..self.events
            },
            false => EventFilter {
                echoes,
                ..EventFilter::default()
            },
        }
    }

    /// Tells what the shards of this worker have noted in this turn.
    #[cold]
    pub(super) fn spread_news(&mut self) {
        let mut changes = KeyChanges::default();
        let (mut events, mut bytes) = (Vec::new(), 0);
        for (by, news) in std::mem::take(&mut self.io.news) {
            changes.all |= news.all_changed;
            bytes += news.changed.iter().map(|key| key.len()).sum::<usize>();
            let keys = news.changed.into_iter();
            changes.keys.extend(keys.map(|key| (key, by)));
            events.extend(news.events);
        }
        if changes.all || bytes > CHANGED_BYTES_MAX {
            changes = KeyChanges::ALL;
        }
        self.spread_changes(changes);
        self.publish_events(events);
    }

    /// A shard is led here from now on: what its former leader did not tell, nobody else can.
    pub(super) fn begin_to_tell(&mut self, place: usize) {
        let event_filter = self.event_filter(place);
        self.shards[place].databases.set_event_filter(event_filter);
        if self.shared.trackers.is_any() {
            self.spread_changes(KeyChanges::ALL);
        }
    }

    fn spread_changes(&mut self, changes: KeyChanges) {
        if changes.is_empty() {
            return;
        }
        if let Some(peers) = &mut self.peers {
            for node in self.shared.trackers.places().nodes {
                peers.push_changes(node, &changes);
            }
        }
        self.spread_here(changes);
    }

    /// Brings changes to the workers of this node.
    pub(super) fn spread_here(&mut self, changes: KeyChanges) {
        let workers = self.shared.trackers.places().workers;
        if changes.is_empty() || workers.is_empty() {
            return;
        }
        let changes = Arc::new(changes);
        for worker in workers {
            let changes = changes.clone();
            self.task(worker, move |there| there.take_changes(&changes));
        }
        self.flush_wanted = true;
    }

    /// What another node has told may be lost: all clients of this one are to hear that anything may have changed.
    pub(super) fn doubt_everywhere(&mut self) {
        self.spread_here(KeyChanges::ALL);
    }
}

impl Io {
    /// Keeps what a command that was applied has brought, until the turn ends.
    pub(super) fn note_news(&mut self, target: Option<&ReplyTo>, news: News) {
        if !news.is_empty() {
            self.news.push((ChangedBy::of(target), news));
        }
    }
}

//! Decides which invalidations one worker's clients get, and when. Does no I/O; it emits
//! [`TrackingAction`]s.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringfort_cluster::NodeId;
use ringfort_commands::tally::ScriptReads;
use ringfort_commands::{for_each_key, Registered, Session};
use ringfort_protocol::{Args, Proto, Reply};
use ringfort_store::Rng;

use super::script_reads::RecentChanges;
use super::table::{Invalidation, Invalidations, ReplyProgress, TrackingTable};
use super::{KeyChanges, Relay, Trackers};
use crate::clients::Clients;
use crate::metrics::stats::TrackingGauges;
use crate::notify::pubsub::interests::SubscribedWorker;
use crate::reply::io::ReplyRouter;
use crate::request::target::{ConnKey, Seq};

/// How long a full invalidation is delayed to merge it with others. It exceeds the time that all
/// groups of a node need for FLUSHALL.
const MERGE_WINDOW_NS: u64 = 5_000_000;
/// The channel on which RESP2 clients receive invalidations, through a second connection.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// What the worker has to do, in order.
pub enum TrackingAction {
    /// Tell all other nodes whether this worker has tracking clients.
    Announce(bool),
    ToNode(NodeId, Arc<KeyChanges>),
    /// The worker may be this one.
    ToWorker(u16, Arc<KeyChanges>),
    /// Write a message to a connection of a worker.
    Push(u16, ConnKey, Vec<u8>),
}

/// The tracking clients of one worker. Commands change them through `&self`, because they have only
/// a shared reference to their host.
pub struct Caches {
    worker: u16,
    trackers: Arc<Trackers>,
    clients: Arc<Clients>,
    table: RefCell<TrackingTable>,
    /// The current command has enabled tracking, so its reply must wait for a barrier.
    pub(in crate::notify) has_new_client: Cell<bool>,
    /// Since when a full invalidation is pending, in nanoseconds.
    all_since: Option<u64>,
    /// Kept once a tracking client has called a script.
    recent: Option<RecentChanges>,
    /// By the id of the tracking client.
    relays: RefCell<BTreeMap<u64, Relay>>,
    actions: RefCell<VecDeque<TrackingAction>>,
}

impl Caches {
    pub fn new(worker: u16, trackers: Arc<Trackers>, clients: Arc<Clients>) -> Self {
        Self {
            worker,
            trackers,
            clients,
            table: RefCell::default(),
            has_new_client: Cell::new(false),
            all_since: None,
            recent: None,
            relays: RefCell::default(),
            actions: RefCell::default(),
        }
    }

    #[inline]
    pub fn take_action(&mut self) -> Option<TrackingAction> {
        self.actions.get_mut().pop_front()
    }

    fn act(&self, action: TrackingAction) {
        self.actions.borrow_mut().push_back(action);
    }

    /// Whether this worker has no tracking client.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.borrow().clients.is_empty()
    }

    /// For INFO.
    pub fn publish(&self, gauges: &TrackingGauges) {
        let table = self.table.borrow();
        gauges.clients.set(table.clients.len() as u64);
        gauges.keys.set(table.keys.len() as u64);
        gauges.items.set(table.items as u64);
        gauges.prefixes.set(table.prefixes.len() as u64);
    }

    /// See [`ringfort_commands::Host::track`].
    pub fn track(&self, session: &Session) {
        let target = session.tracking.as_ref().and_then(|it| it.redirect);
        let mut relays = self.relays.borrow_mut();
        if (relays.get(&session.id)).is_some_and(|it| Some(it.target) != target) {
            relays.remove(&session.id);
        }
        let client = self.clients.get(session.id);
        if let Some((conn, client)) = client.as_ref().and_then(|it| it.conn()).zip(client) {
            client.set_broken_redirect(false);
            self.table.borrow_mut().set(session, conn);
            self.has_new_client.set(session.tracking.is_some());
            self.announce();
        }
    }

    pub(in crate::notify) fn add_relay(&mut self, client: u64, relay: Relay) {
        self.relays.get_mut().insert(client, relay);
    }

    /// Removes a client whose connection is closing.
    pub fn remove(&mut self, client: u64) {
        self.relays.get_mut().remove(&client);
        let table = self.table.get_mut();
        if table.clients.contains_key(&client) {
            table.remove(client);
            self.announce();
        }
    }

    /// Records on this node whether this worker has tracking clients, and announces it.
    fn announce(&self) {
        let (here, tracks) = (SubscribedWorker::here(self.worker), !self.is_empty());
        self.trackers.set(here, tracks);
        self.act(TrackingAction::Announce(tracks));
    }

    /// Remembers the keys that a tracking client's command is about to read.
    #[cold]
    pub fn note_reads(
        &mut self,
        session: &mut Session,
        conn: ConnKey,
        command: Option<&'static Registered>,
        args: &Args,
        io: &ReplyRouter,
    ) {
        let name = command.map_or("", |command| &command.full_name);
        // CLIENT CACHING applies to the command after it.
        let Some(tracking) = session
            .tracking
            .as_mut()
            .filter(|_| !name.starts_with("client|"))
        else {
            return;
        };
        let (table, reply_end) = (self.table.get_mut(), Seq(io.next_seq(conn).0 + 1));
        let mut has_scripts = false;
        let mut remember = |command: &Registered, args: &Args| {
            has_scripts |= command.command.is_scripting();
            if command.runs_on_groups && (!command.is_write || command.command.is_scripting()) {
                for_each_key(command.command, args, |at, _| {
                    table.remember(session.id, args.at(at), reply_end);
                });
            }
        };
        match (&session.queue, command) {
            (None, Some(command)) if tracking.remembers() => remember(command, args),
            (Some(queue), _) if name == "exec" => {
                let mut remembers = tracking.remembers();
                for (command, args) in queue.commands() {
                    // Within a transaction, it applies to the rest.
                    remembers |=
                        command.full_name == "client|caching" && tracking.remembers_if_marked();
                    if remembers {
                        remember(command, &args);
                    }
                }
            }
            _ => {}
        }
        tracking.scripts_since =
            has_scripts.then(|| self.recent.get_or_insert_default().position());
        // Before MULTI, it applies to the whole transaction.
        let ends_transaction = ["exec", "discard", "reset"].contains(&name);
        tracking.is_marked &= name == "multi" || session.queue.is_some() && !ends_transaction;
    }

    /// Remembers the undeclared keys that a client's script has read, or invalidates them if they may have changed since.
    pub fn note_script_reads(&mut self, reads: &ScriptReads, io: &ReplyRouter) {
        if reads.are_too_many {
            return self.invalidate_all(io);
        }
        let changes = (self.recent.as_ref()).and_then(|it| it.since(reads.reader.since));
        let (table, client) = (self.table.get_mut(), reads.reader.client.id);
        let stale = table.remember_late(client, &reads.keys, changes, io);
        self.send_all(stale);
    }

    /// Records the author of a NOLOOP client's forwarded request.
    pub fn note_own_request(&mut self, request: u64, author: u32) {
        self.table.get_mut().note_own_request(request, author);
    }

    /// Reports changes in groups led here to all nodes and workers with tracking clients.
    pub fn report(&mut self, changes: KeyChanges) {
        self.route(changes, true);
    }

    /// Reports another node's changes to this node's workers only.
    pub fn report_locally(&mut self, changes: KeyChanges) {
        self.route(changes, false);
    }

    fn route(&mut self, changes: KeyChanges, to_other_nodes: bool) {
        if (changes.keys.is_empty() && !changes.all) || !self.trackers.is_any() {
            return;
        }
        let (to, changes) = (self.trackers.destinations(), Arc::new(changes));
        for node in to.nodes.into_iter().filter(|_| to_other_nodes) {
            self.act(TrackingAction::ToNode(node, changes.clone()));
        }
        for worker in to.workers {
            self.act(TrackingAction::ToWorker(worker, changes.clone()));
        }
    }

    /// Sends invalidations for these changes to this worker's clients.
    pub fn invalidate(&mut self, changes: &Arc<KeyChanges>, io: &ReplyRouter) {
        if let Some(recent) = &mut self.recent {
            recent.push(changes);
        }
        if changes.all {
            self.invalidate_all(io);
        }
        let invalidations = self.table.get_mut().invalidate(changes, io);
        self.send_all(invalidations);
    }

    /// Schedules a full invalidation for this worker's clients.
    pub fn invalidate_all(&mut self, io: &ReplyRouter) {
        if !self.is_empty() {
            self.all_since.get_or_insert(io.nanos());
        }
    }

    /// Sends a full invalidation to one client.
    pub fn invalidate_client(&self, client: u64) {
        self.send(client, &Invalidation::ALL);
    }

    /// Sends delayed and repeated invalidations, and evicts keys over `keys_max`. Returns whether a
    /// full invalidation is still pending.
    pub fn end_turn(&mut self, io: &ReplyRouter, keys_max: usize, rng: &mut Rng) -> bool {
        let (table, mut due) = (self.table.get_mut(), Vec::new());
        let is_due = |since: &mut u64| io.nanos().saturating_sub(*since) >= MERGE_WINDOW_NS;
        if self.all_since.take_if(is_due).is_some() {
            due = table.invalidate_all(io);
        }
        due.extend(table.evict_surplus(keys_max, io, |count| rng.below(count)));
        due.extend(table.take_repeats(io));
        self.send_all(due);
        self.all_since.is_some()
    }

    fn send_all(&self, invalidations: Invalidations) {
        for (client, invalidation) in invalidations {
            self.send(client, &invalidation);
        }
    }

    fn send(&self, client: u64, invalidation: &Invalidation) {
        let table = self.table.borrow();
        let Some(tracker) = table.clients.get(&client) else {
            return;
        };
        // In RESP2 the client could not tell a message from a reply.
        let push_to_own = |message: &dyn Fn() -> Vec<u8>| {
            if tracker.proto == Proto::Resp3 {
                self.act(TrackingAction::Push(self.worker, tracker.conn, message()));
            }
        };
        let Some(id) = tracker.redirect else {
            return push_to_own(&|| message(Proto::Resp3, invalidation));
        };
        let is_sent = match self.relays.borrow().get(&client) {
            Some(relay) => relay.push(invalidation),
            None => self.send_redirected(id, invalidation),
        };
        if !is_sent {
            if let Some(own) = self.clients.get(client) {
                own.set_broken_redirect(true);
            }
            push_to_own(&|| format!(">2\r\n$21\r\ntracking-redir-broken\r\n:{id}\r\n").into());
        }
    }

    /// Sends an invalidation, unless it is empty, to the target of a REDIRECT. Returns false if this node has no such client.
    pub fn send_redirected(&self, target: u64, invalidation: &Invalidation) -> bool {
        let other = self.clients.get(target);
        let Some((conn, other)) = other.as_ref().and_then(|it| it.conn()).zip(other) else {
            return false;
        };
        if !invalidation.is_empty() && (other.proto() == Proto::Resp3 || other.hears_channels()) {
            let message = message(other.proto(), invalidation);
            self.act(TrackingAction::Push(other.worker, conn, message));
        }
        true
    }
}

fn message(proto: Proto, invalidation: &Invalidation) -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, proto);
    if proto == Proto::Resp3 {
        reply.push(2);
        reply.bulk(b"invalidate");
    } else {
        reply.array(3);
        reply.bulk(b"message");
        reply.bulk(CHANNEL);
    }
    if invalidation.all {
        reply.null();
    } else {
        reply.array(invalidation.keys.len());
        invalidation.keys.iter().for_each(|key| reply.bulk(key));
    }
    out
}

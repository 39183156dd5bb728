//! The registry of client connections, for CLIENT LIST, CLIENT KILL and the limits. A connection
//! writes a few relaxed atomics per read from its socket, not per command.

pub(crate) mod buffers;
mod connections;
pub mod http;
mod pause;
pub mod proxy_protocol;

use std::collections::HashMap;
use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicI64, AtomicU64, AtomicU8, AtomicUsize, Ordering::Relaxed,
};
use std::sync::{Arc, Mutex, OnceLock};

use ringfort_commands::{registry, ClientReport, Registered, Session, CLIENT_COUNTER_BITS};
use ringfort_protocol::{Args, Proto};
use ringfort_settings::Startup;
use ringfort_store::Timestamp;

use crate::metrics::slowlog::Slow;
use crate::metrics::stats::Counter;
use crate::os::lock::Lock;
pub(crate) use connections::ConnTable;
pub use connections::{ConnKey, OpenConn};
pub use pause::ClientPause;

const NO_WAIT: u8 = 0;
const WAITS: u8 = 1;
/// Unblocked, but not answered yet.
const END: u8 = 2;
const END_BY_ERROR: u8 = 3;
/// Held by CLIENT PAUSE: counted as blocked, but CLIENT UNBLOCK does not apply.
const PAUSED: u8 = 4;

/// A connection as other threads see it.
pub struct Client {
    pub id: u64,
    pub worker: u16,
    fd: AtomicI32,
    pub address: String,
    pub(super) is_by_http: bool,
    /// The node has connected to itself.
    pub(crate) is_own: bool,
    local_address: String,
    since: Timestamp,
    last_active_ms: AtomicU64,
    last_command: AtomicUsize,
    query_bytes: AtomicU64,
    pub(super) output_bytes: AtomicU64,
    /// Its share of `maxmemory-clients`, CLIENT NO-EVICT, and whether it is being evicted.
    pub(super) held: AtomicU64,
    pub(super) is_spared: AtomicBool,
    pub(super) is_evicted: AtomicBool,
    closing: AtomicBool,
    /// Commands since MULTI; -1 outside of it.
    queued: AtomicI64,
    watched: AtomicUsize,
    /// Totals since it connected.
    pub input_bytes: Counter,
    pub sent_bytes: Counter,
    pub commands: Counter,
    is_subscriber: AtomicBool,
    /// The client that receives its invalidations (REDIRECT) is gone.
    has_broken_redirect: AtomicBool,
    /// One of the constants above.
    wait: AtomicU8,
    /// A copy of the session, updated after each command that changes it.
    session: Mutex<Session>,
    conn: Mutex<Option<ConnKey>>,
}

impl Client {
    pub fn new(session: Session, worker: u16, fd: i32, now: Timestamp) -> Arc<Self> {
        Arc::new(Self {
            id: session.id,
            worker,
            fd: AtomicI32::new(fd),
            address: session.address.clone(),
            is_by_http: session.is_by_http,
            is_own: session.is_own,
            local_address: session.local_address.clone(),
            since: now,
            last_active_ms: AtomicU64::new(now.0),
            last_command: AtomicUsize::new(usize::MAX),
            query_bytes: AtomicU64::new(0),
            output_bytes: AtomicU64::new(0),
            held: AtomicU64::new(0),
            is_spared: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            queued: AtomicI64::new(-1),
            watched: AtomicUsize::new(0),
            input_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            commands: Counter::default(),
            is_subscriber: AtomicBool::new(false),
            has_broken_redirect: AtomicBool::new(false),
            wait: AtomicU8::new(NO_WAIT),
            session: Mutex::new(session),
            conn: Mutex::new(None),
        })
    }

    /// The connection has moved to another thread, with a new descriptor.
    pub fn set_fd(&self, fd: i32) {
        self.fd.store(fd, Relaxed);
    }

    pub fn set_conn(&self, conn: ConnKey) {
        *self.conn.locked() = Some(conn);
    }

    pub fn conn(&self) -> Option<ConnKey> {
        *self.conn.locked()
    }

    /// Called once per read from the socket.
    #[inline]
    pub fn was_active(&self, now: Timestamp, last_command: usize, query_bytes: usize) {
        self.last_active_ms.store(now.0, Relaxed);
        self.last_command.store(last_command, Relaxed);
        self.query_bytes.store(query_bytes as u64, Relaxed);
    }

    /// Publishes a changed session. Returns whether CLIENT NO-EVICT has changed.
    pub fn update(&self, session: &mut Session) -> bool {
        let is_subscriber = session.subscribed.is_any();
        self.is_subscriber.store(is_subscriber, Relaxed);
        let was_spared = self.is_spared.load(Relaxed);
        self.is_spared.store(session.no_evict, Relaxed);
        // A transaction may be large, so only its length is published.
        let (queue, watched) = (session.queue.take(), session.watched.take());
        let steps = session.steps.take();
        let queued = queue.as_ref().map_or(-1, |queue| queue.len() as i64);
        self.queued.store(queued, Relaxed);
        let watching = watched.as_ref().map_or(0, |watched| watched.count());
        self.watched.store(watching, Relaxed);
        let copy = session.clone();
        (session.queue, session.watched, session.steps) = (queue, watched, steps);
        *self.session.locked() = copy;
        was_spared != session.no_evict
    }

    #[inline]
    pub fn is_closing(&self) -> bool {
        self.closing.load(Relaxed)
    }

    /// Subscribers have their own buffer limits.
    #[inline]
    pub fn is_subscriber(&self) -> bool {
        self.is_subscriber.load(Relaxed)
    }

    /// Whether it receives published messages.
    pub fn hears_channels(&self) -> bool {
        self.session.locked().subscribed.is_to_channels()
    }

    pub fn watched_keys(&self) -> usize {
        self.watched.load(Relaxed)
    }

    pub fn set_broken_redirect(&self, is_broken: bool) {
        self.has_broken_redirect.store(is_broken, Relaxed);
    }

    /// The protocol version after its last command.
    pub fn proto(&self) -> Proto {
        self.session.locked().proto
    }

    /// Whether it connected to the cluster port.
    pub fn is_cluster(&self) -> bool {
        self.session.locked().is_cluster
    }

    /// Whether it is an ordinary client of the plain port, to which a sentinel may have sent it.
    pub fn may_use_sentinel(&self) -> bool {
        let it = self.session.locked();
        !(it.is_cluster || it.is_items || it.is_own || it.is_by_http || it.replconf.is_some())
    }

    pub fn set_closing(&self) {
        self.closing.store(true, Relaxed);
    }

    /// Whether it runs a blocking command, such as BLPOP.
    pub fn is_blocked(&self) -> bool {
        self.wait.load(Relaxed) == WAITS
    }

    /// Whether it is blocked or paused.
    pub fn is_held_up(&self) -> bool {
        matches!(self.wait.load(Relaxed), WAITS | PAUSED)
    }

    pub fn set_paused(&self, is_paused: bool) {
        let (from, to) = match is_paused {
            true => (NO_WAIT, PAUSED),
            false => (PAUSED, NO_WAIT),
        };
        // A client that is blocked stays blocked.
        let _ = self.wait.compare_exchange(from, to, Relaxed, Relaxed);
    }

    pub fn set_blocked(&self, is_blocked: bool) {
        let wait = if is_blocked { WAITS } else { NO_WAIT };
        self.wait.store(wait, Relaxed);
    }

    /// CLIENT UNBLOCK. False if the client is not blocked.
    pub fn unblock(&self, is_error: bool) -> bool {
        let told = if is_error { END_BY_ERROR } else { END };
        let wait = self.wait.compare_exchange(WAITS, told, Relaxed, Relaxed);
        wait.is_ok()
    }

    /// Whether CLIENT UNBLOCK was called, and if so whether with ERROR.
    pub fn was_unblocked(&self) -> Option<bool> {
        match self.wait.load(Relaxed) {
            END => Some(false),
            END_BY_ERROR => Some(true),
            _ => None,
        }
    }

    /// Its user after its last command.
    pub fn user_name(&self) -> Vec<u8> {
        self.session.locked().user_name().to_vec()
    }

    pub fn name(&self) -> Vec<u8> {
        self.session.locked().name.clone()
    }

    pub fn idle_ms(&self, now: Timestamp) -> u64 {
        now.0.saturating_sub(self.last_active_ms.load(Relaxed))
    }

    pub fn buffer_bytes(&self) -> (u64, u64) {
        (
            self.query_bytes.load(Relaxed),
            self.output_bytes.load(Relaxed),
        )
    }

    pub(super) fn report(&self, now: Timestamp) -> ClientReport {
        let session = self.session.locked().clone();
        let (query_bytes, output_bytes) = self.buffer_bytes();
        let command = registry().by_id.get(self.last_command.load(Relaxed));
        ClientReport {
            id: self.id,
            address: self.address.clone(),
            local_address: self.local_address.clone(),
            fd: self.fd.load(Relaxed),
            user: session.user_name().to_vec(),
            name: session.name,
            age_seconds: now.0.saturating_sub(self.since.0) / 1000,
            idle_seconds: self.idle_ms(now) / 1000,
            database: session.database,
            query_bytes,
            query_free_bytes: 0,
            argument_bytes: 0,
            output_bytes,
            memory_bytes: self.held.load(Relaxed).max(query_bytes + output_bytes)
                + std::mem::size_of::<Client>() as u64,
            command: command.map_or("NULL", |command| &command.full_name),
            resp: if session.proto == Proto::Resp3 { 3 } else { 2 },
            lib_name: session.lib_name,
            lib_version: session.lib_version,
            no_evict: session.no_evict,
            no_touch: session.no_touch,
            handles_redirects: session.handles_redirects,
            readonly: session.is_readonly,
            is_external_replica: session.replconf.is_some_and(|replconf| replconf.follows),
            subscribed: session.subscribed,
            tracking: session.tracking,
            has_broken_redirect: self.has_broken_redirect.load(Relaxed),
            closing: self.closing.load(Relaxed),
            queued: usize::try_from(self.queued.load(Relaxed)).ok(),
            watched: self.watched_keys(),
            worker: self.worker,
            input_bytes: self.input_bytes.get(),
            sent_bytes: self.sent_bytes.get(),
            commands: self.commands.get(),
            blocked: self.is_held_up(),
        }
    }
}

impl Slow {
    /// Logs a command for which [`Slow::is_slow`] was true.
    #[cold]
    pub fn note(&self, command: &Registered, args: &Args, nanos: u64, client: &Client) {
        let timed = self.timed(command, args, nanos);
        self.record(timed, (&client.address, &client.name()));
    }
}

/// The connections of all workers.
#[derive(Default)]
pub struct Clients {
    next_id: AtomicU64,
    /// The registry whose counter is used instead.
    ids_from: OnceLock<Arc<Clients>>,
    by_id: Mutex<HashMap<u64, Arc<Client>>>,
    /// The bytes that count against `maxmemory-clients`.
    pub(super) held: AtomicU64,
    /// The number of [`ConnectionPermit`]s.
    permits: Arc<AtomicUsize>,
    /// The connections that CLIENT KILL has named, and that are not hung up yet.
    pub(crate) being_killed: AtomicUsize,
}

/// One of the `maxclients` slots, held from accept to close. Clones share the slot.
#[derive(Clone)]
pub struct ConnectionPermit {
    _place: Arc<CountGuard>,
}

impl ConnectionPermit {
    pub(crate) fn take(clients: &Clients, maxclients: u32) -> Option<Self> {
        let (place, taken) = CountGuard::new(&clients.permits);
        let _place = Arc::new(place);
        (taken < maxclients as usize).then_some(Self { _place })
    }
}

/// Increments a counter for as long as it lives.
pub(super) struct CountGuard(Arc<AtomicUsize>);

impl CountGuard {
    /// Also returns the previous count.
    pub(super) fn new(count: &Arc<AtomicUsize>) -> (Self, usize) {
        (Self(count.clone()), count.fetch_add(1, Relaxed))
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Clients {
    /// A node that joins a cluster uses its own range of client ids.
    pub fn new(startup: &Startup, run_id: &str) -> Self {
        let clients = Self::default();
        if !startup.cluster.join.is_empty() {
            clients.use_own_range(run_id);
        }
        clients
    }

    /// Moves the ids of new connections to a range that follows from the random `run_id`, so that
    /// an id names one connection in the whole cluster, also across restarts. Ids stay below 2^53,
    /// which JavaScript and Lua represent exactly.
    pub fn use_own_range(&self, run_id: &str) {
        const OFFSET_BITS: u32 = 28;
        const PREFIXES: u64 = (1 << (53 - CLIENT_COUNTER_BITS)) - 1;
        let random = run_id.get(..16).map(|hex| u64::from_str_radix(hex, 16));
        let random = random.and_then(Result::ok).unwrap_or_default();
        let prefix = 1 + (random >> OFFSET_BITS) % PREFIXES;
        let first = (prefix << CLIENT_COUNTER_BITS) + random % (1 << OFFSET_BITS);
        self.counter().fetch_max(first, Relaxed);
    }

    /// A number for a new connection, ascending from 1 or within the node's own range.
    pub fn next_id(&self) -> u64 {
        self.counter().fetch_add(1, Relaxed) + 1
    }

    /// The last id that was assigned.
    pub fn numbered(&self) -> usize {
        self.counter().load(Relaxed) as usize
    }

    /// Draws ids from the counter of `earlier`, whose connections will move here. To be called
    /// before the first id is assigned.
    pub fn share_ids_with(&self, earlier: &Arc<Clients>) {
        self.ids_from.get_or_init(|| earlier.clone());
    }

    fn counter(&self) -> &AtomicU64 {
        self.ids_from.get().map_or(&self.next_id, |it| &it.next_id)
    }

    pub fn add(&self, client: Arc<Client>) {
        self.by_id.locked().insert(client.id, client);
    }

    pub fn remove(&self, id: u64) {
        let gone = self.by_id.locked().remove(&id);
        if let Some(client) = gone {
            self.hold(&client, 0);
        }
    }

    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.by_id.locked().get(&id).cloned()
    }

    /// Whether a client that CLIENT KILL has named may still have commands in flight.
    pub fn is_any_being_killed(&self) -> bool {
        self.being_killed.load(Relaxed) > 0
    }

    /// The number of `maxclients` slots in use.
    pub fn connections(&self) -> usize {
        self.permits.load(Relaxed)
    }

    pub fn all(&self) -> Vec<Arc<Client>> {
        self.by_id.locked().values().cloned().collect()
    }

    pub fn report(&self, id: u64, now: Timestamp) -> Option<ClientReport> {
        self.get(id).map(|client| client.report(now))
    }

    pub fn reports(&self, now: Timestamp) -> Vec<ClientReport> {
        self.all().iter().map(|client| client.report(now)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_commands::Tracking;

    /// Regression: a connection that was accepted while the node loaded had the id of a REST
    /// request, and left the registry with it.
    #[test]
    fn two_registries_that_share_ids_assign_none_twice() {
        let (earlier, node) = (Arc::new(Clients::default()), Clients::default());
        assert_eq!(earlier.next_id(), 1);
        node.share_ids_with(&earlier);
        assert_eq!(
            [node.next_id(), earlier.next_id(), node.next_id()],
            [2, 3, 4]
        );
    }

    fn first_id(run_id: &str) -> u64 {
        let clients = Clients::default();
        clients.use_own_range(run_id);
        clients.next_id()
    }

    #[test]
    fn ids_of_a_range_are_exact_as_doubles_and_still_work_with_noloop() {
        let ids = ["0", "5a", "f"].map(|digits| first_id(&digits.repeat(40)));
        assert!(ids[0] != ids[1] && ids[1] != ids[2]);
        for id in ids {
            assert!((1 << CLIENT_COUNTER_BITS..1 << 53).contains(&id), "{id}");
            let mut session = Session::new(id, String::new(), String::new(), true);
            session.tracking = Some(Box::new(Tracking {
                noloop: true,
                ..Tracking::default()
            }));
            assert_ne!(session.author(), 0);
        }
    }
}

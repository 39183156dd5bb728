//! Implements [`Host`], through which connection and server commands reach the node.

mod scripts;
mod sentinel;
mod users;

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringfort_cluster::{Monotonic, NodeId};
use ringfort_commands::acl::{DeniedWhat, Users};
use ringfort_commands::acl_log::AclLog;
use ringfort_commands::cluster::RedisClusterView;
use ringfort_commands::hot_keys::HotKeyTracker;
use ringfort_commands::latency::LatencyLog;
use ringfort_commands::report::{CommandUse, ExternalReplicaReport, GatheredInfo, InfoReport};
use ringfort_commands::scripting::{Functions, Scripts};
use ringfort_commands::slowlog::SlowLog;
use ringfort_commands::{
    Call, ClientReach, ClientReport, FollowedServer, Host, LoginRefusal, Pause, Session, Topic,
};
use ringfort_protocol::Proto;
use ringfort_settings::Settings;
use ringfort_store::Timestamp;

use crate::auth::users::UsersReader;
use crate::forward::unblock::UnblockReason;
use crate::metrics::paths::Path;
use crate::notify::{pubsub::PubSub, tracking::Caches, Notifier};
use crate::os::clock::{steady_clock, wall_clock, wall_clock_us};
use crate::request::target::ConnKey;
use crate::scripting::functions::FunctionsReader;
use crate::shared::Shared;
pub(crate) use scripts::answer_scripts;

/// Work that a command leaves for after its handler has returned. A `u16` is the client's worker.
pub enum Deferred {
    Kill(u16, ConnKey),
    Unblock(u16, ConnKey, UnblockReason),
    Snapshot,
    FollowerReads,
}

/// One worker's view of its node, as commands see it.
pub struct NodeHost {
    pub(crate) shared: Arc<Shared>,
    worker: u16,
    /// The other node whose slots and subscribers it shows to a script from there.
    shown_node: Option<NodeId>,
    pub(crate) deferred: RefCell<Vec<Deferred>>,
    /// Killed connections that stay open for their commands in flight, each until a deadline.
    pub(crate) killed: Vec<(ConnKey, Monotonic)>,
    /// For the INFO that is about to run.
    pub(crate) gathered_info: Cell<GatheredInfo>,
    functions: FunctionsReader,
    users: UsersReader,
    /// The version of the users that this worker has applied.
    pub(crate) taken_users: u64,
    /// Whether the node held its metadata lease when those users were taken up.
    pub(crate) has_lease: bool,
    /// Owned by the host because commands change it.
    pub notifier: Notifier,
}

impl NodeHost {
    pub fn new(shared: Arc<Shared>, worker: u16) -> Self {
        Self {
            notifier: Notifier {
                catch_ups: Default::default(),
                publishers: Default::default(),
                interests: shared.interests.clone(),
                trackers: shared.trackers.clone(),
                event_setting: shared.events.clone(),
                pubsub: PubSub::new(worker, shared.interests.clone()),
                gaps: Default::default(),
                held: Default::default(),
                caches: Caches::new(worker, shared.trackers.clone(), shared.clients.clone()),
            },
            shared,
            worker,
            shown_node: None,
            deferred: RefCell::default(),
            gathered_info: Cell::default(),
            killed: Vec::new(),
            functions: FunctionsReader::default(),
            users: UsersReader::default(),
            taken_users: 0,
            has_lease: true,
        }
    }

    fn defer(&self, work: Deferred) {
        self.deferred.borrow_mut().push(work);
    }
}

impl Host for NodeHost {
    fn now(&self) -> Timestamp {
        wall_clock()
    }

    fn now_us(&self) -> u64 {
        wall_clock_us()
    }

    fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    fn report(&self) -> InfoReport {
        InfoReport {
            gathered: self.gathered_info.take(),
            ..self.shared.full_report()
        }
    }

    fn external_replicas(&self) -> Vec<ExternalReplicaReport> {
        self.shared.external_replicas.report(steady_clock().0)
    }

    fn command_use(&self) -> Vec<CommandUse> {
        self.shared.stats.commands()
    }

    fn count_denied(&self, what: Option<DeniedWhat>) {
        self.shared.stats.workers()[usize::from(self.worker)].count_denied(what);
    }

    fn decide_login(
        &self,
        from: &str,
        name: &[u8],
        password: &[u8],
    ) -> Option<Result<(), LoginRefusal>> {
        let logins = &self.shared.users.logins;
        logins.decide_now(&self.users(), name, password, from)
    }

    fn users(&self) -> Arc<Users> {
        self.users.users(self.shared.user_sources())
    }

    fn reset_statistics(&self) {
        self.shared.stats.reset();
    }

    fn hot_keys(&self) -> &HotKeyTracker {
        &self.shared.hot_keys
    }

    fn slowlog(&self) -> &Mutex<SlowLog> {
        &self.shared.slow_logs.slowlog
    }

    fn latency(&self) -> &Mutex<LatencyLog> {
        &self.shared.slow_logs.latency
    }

    fn acl_log(&self) -> &Mutex<AclLog> {
        &self.shared.users.acl_log
    }

    fn scripts(&self) -> &Scripts {
        &self.shared.scripts
    }

    fn shares_scripts(&self) -> bool {
        self.shared.shares_scripts()
    }

    fn functions(&self) -> Arc<Functions> {
        let shared = &self.shared;
        self.functions.current(&shared.functions, &shared.topology)
    }

    fn fill_random(&self, bytes: &mut [u8]) -> std::io::Result<()> {
        crate::os::process::fill_random(bytes)
    }

    fn clients(&self) -> Vec<ClientReport> {
        self.shared.clients.reports(steady_clock())
    }

    fn client(&self, id: u64) -> Option<ClientReport> {
        self.shared.clients.report(id, steady_clock())
    }

    fn kill_client(&self, id: u64) -> bool {
        let Some(client) = self.shared.clients.get(id) else {
            return false;
        };
        client.set_closing();
        if let Some(conn) = client.conn() {
            self.shared.clients.being_killed.fetch_add(1, Relaxed);
            self.defer(Deferred::Kill(client.worker, conn));
        }
        true
    }

    fn unblock_client(&self, id: u64, is_error: bool) -> bool {
        let client = self.shared.clients.get(id);
        let Some(client) = client.filter(|client| client.unblock(is_error)) else {
            return false;
        };
        let reason = match is_error {
            true => UnblockReason::Unblocked,
            false => UnblockReason::Timeout,
        };
        if let Some(conn) = client.conn() {
            self.defer(Deferred::Unblock(client.worker, conn, reason));
        }
        true
    }

    fn pause_clients(&self, pause: Pause) {
        self.shared.pause.extend(pause, steady_clock());
    }

    fn unpause_clients(&self) {
        self.shared.pause.clear();
    }

    fn begin_snapshot(&self) -> bool {
        if self.shared.snapshots.running.load(Relaxed) > 0 {
            return false;
        }
        self.defer(Deferred::Snapshot);
        true
    }

    fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn set_active_expire(&self, on: bool) {
        self.shared.active_expire.store(on, Relaxed);
    }

    fn set_shortcut(&self, name: &[u8], on: bool) -> bool {
        let shortcut = Path::shortcuts().find(|it| it.name().as_bytes().eq_ignore_ascii_case(name));
        shortcut
            .inspect(|it| self.shared.shortcuts.set(*it, on))
            .is_some()
    }

    fn change_replication_id(&self) {
        if let Ok(id) = crate::os::process::random_id() {
            let current = self.shared.replication_id.lock();
            *current.unwrap_or_else(PoisonError::into_inner) = id;
        }
    }

    fn purge_memory(&self) {
        crate::os::allocator::purge_allocator();
    }

    fn allocator_report(&self) -> String {
        crate::os::allocator::allocator_report()
    }

    fn search_figures(&self) -> Vec<(&'static str, u64)> {
        self.shared.search.figures(&self.shared.topology)
    }

    fn replicas(&self) -> Option<u8> {
        let topology = self.shared.topology.current();
        topology.is_formed().then_some(topology.replicas)
    }

    fn semantics(&self) -> u16 {
        match self.shared.topology.semantics() {
            // No group has started yet.
            0 => Call::SEMANTICS_NEWEST,
            known => known,
        }
    }

    fn cluster_view(&self) -> Arc<RedisClusterView> {
        let view = self.shared.view.current();
        match self.shown_node {
            Some(node) => Arc::new(view.seen_by(node.to_string())),
            None => view,
        }
    }

    fn note_map_shown(&self, view: &RedisClusterView) {
        self.shared.shown_maps.note(&view.roles);
    }

    fn want_follower_reads(&self) {
        self.defer(Deferred::FollowerReads);
    }

    fn slot_of(&self, key: &[u8]) -> u16 {
        ringfort_cluster::slot_of(key).0
    }

    fn subscribe(&self, session: &Session, topic: Topic, name: &[u8]) -> bool {
        let conn = || self.shared.clients.get(session.id)?.conn();
        self.notifier.pubsub.subscribe(session, conn, topic, name)
    }

    fn unsubscribe(&self, client: u64, topic: Topic, name: &[u8]) -> bool {
        self.notifier.pubsub.unsubscribe(client, topic, name)
    }

    fn unsubscribe_all(&self, client: u64) {
        self.notifier.pubsub.unsubscribe_all(client);
    }

    fn subscriptions(&self, client: u64, topic: Topic) -> Vec<Arc<[u8]>> {
        self.notifier.pubsub.subscriptions(client, topic)
    }

    fn subscriber_speaks(&self, client: u64, proto: Proto) {
        self.notifier.pubsub.set_protocol(client, proto);
    }

    fn track(&self, session: &Session) {
        // A Sentinel connection reads no keys.
        if !session.is_sentinel {
            self.notifier.caches.track(session);
        }
    }

    fn publish(&self, reach: ClientReach, topic: Topic, channel: &[u8], message: &[u8]) -> u64 {
        self.notifier.pubsub.publish(reach, topic, channel, message)
    }

    fn subscribers(&self, reach: ClientReach, topic: Topic, name: &[u8]) -> u64 {
        (self.notifier.pubsub).count_subscribers((reach, self.shown_node), topic, name)
    }

    fn topics(&self, reach: ClientReach, topic: Topic, pattern: Option<&[u8]>) -> Vec<Arc<[u8]>> {
        (self.notifier.pubsub).topics((reach, self.shown_node), topic, pattern)
    }

    fn count_topics(&self, reach: ClientReach, topic: Topic) -> u64 {
        (self.notifier.pubsub).count_topics((reach, self.shown_node), topic)
    }

    fn sentinel_master(&self, is_tls: bool) -> Option<FollowedServer> {
        sentinel::master(&self.shared, is_tls)
    }

    fn sentinel_replicas(&self, is_tls: bool) -> Vec<ExternalReplicaReport> {
        sentinel::replicas(&self.shared, is_tls)
    }

    fn followed(&self) -> Option<FollowedServer> {
        self.shared.replicaof.followed()
    }

    fn abort_shutdown(&self) -> bool {
        // A shutdown does not wait for replicas, so it cannot be aborted.
        false
    }
}

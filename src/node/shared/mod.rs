//! The node-wide state of every subsystem, wired together for all threads. Each field owns its
//! state and its locking. The request path reads only a few atomics here, such as `pause.is_set()`
//! and the versions of the view, the users and the settings.

mod report;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ringfort_cluster::{NodeId, ReplicaId, ShardId};
use ringfort_commands::acl::Users;
use ringfort_commands::hot_keys::HotKeyTracker;
use ringfort_commands::report::{Identity, ServingState};
use ringfort_commands::scripting::{busy::BusyScripts, Scripts};
use ringfort_durability::StateKeeper;
use ringfort_settings::Settings;

use crate::api::AdminQueue;
use crate::auth::users::NodeUsers;
use crate::changefeed::backups::BackupSource;
use crate::changefeed::psync::ExternalReplicas;
use crate::changefeed::replicaof::ReplicaofBridge;
use crate::clients::{Client, ClientPause, Clients};
use crate::handle::bridge::HttpBridge;
use crate::health::lifecycle::Lifecycle;
use crate::health::NodeHealth;
use crate::membership::clock_check::ClockCheck;
use crate::membership::leadership::Leadership;
use crate::membership::sentinel::MasterCheck;
use crate::membership::serving::Readiness;
use crate::membership::topology::TopologyCell;
use crate::membership::versioned::Versioned;
use crate::membership::view::ViewCell;
use crate::memory::budgets::OverheadGauges;
use crate::memory::eviction::NodeEviction;
use crate::metrics::cache_history::CacheHistory;
use crate::metrics::memory_peak::MemoryPeak;
use crate::metrics::slowlog::SlowLogs;
use crate::metrics::stats::NodeStats;
use crate::notify::event_setting::LatestEventSetting;
use crate::notify::pubsub::interests::Interests;
use crate::notify::tracking::Trackers;
use crate::os::allocator::allocator_memory;
use crate::os::pool::ThreadPool;
use crate::peer::links_table::LinksTable;
use crate::peer::{LocalNode, PeerTls};
use crate::reply::inbox::Inbox;
use crate::reply::io::{Message, Task};
use crate::scripting::functions::{ClusterFunctions, KnownToClients};
use crate::scripting::sharing::ScriptRequests;
use crate::snapshot::move_pace::MovePace;
use crate::snapshot::status::SnapshotStatus;
use crate::tls::ClientCertificates;
use crate::worker::Worker;

/// Jobs that may wait for an offload thread. Beyond that, the worker runs the job itself.
const READS_QUEUED_MAX: usize = 64;

/// What all threads of a node share.
pub struct Shared {
    pub settings: Arc<Settings>,
    pub identity: Identity,
    pub replication_id: Mutex<String>,
    node_id: OnceLock<NodeId>,
    pub lifecycle: Lifecycle,
    pub health: NodeHealth,
    /// Requests of the admin API.
    pub desk: AdminQueue,
    /// By worker.
    pub inboxes: Vec<Inbox>,

    // Clients.
    pub clients: Arc<Clients>,
    pub pause: ClientPause,
    pub users: NodeUsers,
    /// Unset if no client port uses TLS.
    pub certificates: OnceLock<Arc<ClientCertificates>>,
    pub http: HttpBridge,
    pub interests: Arc<Interests>,
    pub trackers: Arc<Trackers>,
    pub events: LatestEventSetting,

    // The cluster. `topology` and `view` are empty until the node has loaded.
    pub topology: TopologyCell,
    pub view: ViewCell,
    cluster_state: OnceLock<Arc<StateKeeper>>,
    pub leadership: Leadership,
    pub serving: Readiness,
    pub sentinel_master: MasterCheck,
    pub clock_check: ClockCheck,
    /// Unset without a peer port.
    pub home: OnceLock<Arc<LocalNode>>,
    /// Unset if the peer port does not use TLS.
    pub peer_certificate: OnceLock<Arc<PeerTls>>,
    pub links: LinksTable,

    // Data.
    pub snapshots: SnapshotStatus,
    pub move_pace: MovePace,
    /// Workers that are writing a large log record in the background.
    pub long_records: AtomicUsize,
    pub active_expire: AtomicBool,
    pub(super) eviction: Arc<NodeEviction>,
    pub(super) readers: ThreadPool,
    pub backups: BackupSource,
    pub replicaof: ReplicaofBridge,
    pub external_replicas: ExternalReplicas,

    // Scripting.
    pub scripts: Arc<Scripts>,
    pub script_requests: ScriptRequests,
    pub busy_scripts: BusyScripts,
    pub functions: Versioned<ClusterFunctions>,
    pub functions_known: KnownToClients,

    // Metrics.
    pub stats: NodeStats,
    cache_history: Mutex<CacheHistory>,
    pub slow_logs: Arc<SlowLogs>,
    pub hot_keys: Arc<HotKeyTracker>,
    pub overhead: OverheadGauges,
    memory_peak: MemoryPeak,
    pub keys_loaded: AtomicU64,
}

impl Shared {
    pub fn new(settings: Arc<Settings>, identity: Identity) -> Arc<Self> {
        let workers = settings.startup().workers;
        let topology = TopologyCell::new(settings.clone());
        let scripts = topology.scripts();
        Arc::new(Self {
            replication_id: Mutex::new(identity.replication_id.clone()),
            node_id: OnceLock::new(),
            lifecycle: Lifecycle::new(workers),
            health: NodeHealth::default(),
            desk: AdminQueue::default(),
            inboxes: (0..workers).map(|_| Inbox::default()).collect(),
            clients: Arc::new(Clients::new(settings.startup(), &identity.run_id)),
            pause: ClientPause::default(),
            users: NodeUsers::default(),
            certificates: OnceLock::new(),
            hot_keys: Arc::default(),
            http: HttpBridge::default(),
            interests: Arc::default(),
            trackers: Arc::default(),
            events: LatestEventSetting::default(),
            topology,
            view: ViewCell::default(),
            cluster_state: OnceLock::new(),
            leadership: Leadership::default(),
            serving: Readiness::default(),
            sentinel_master: MasterCheck::default(),
            clock_check: ClockCheck::default(),
            home: OnceLock::new(),
            peer_certificate: OnceLock::new(),
            links: LinksTable::default(),
            snapshots: SnapshotStatus::new(identity.started),
            move_pace: MovePace::default(),
            long_records: AtomicUsize::new(0),
            active_expire: AtomicBool::new(true),
            eviction: Arc::default(),
            readers: ThreadPool::fifo("ringfort-read", workers, READS_QUEUED_MAX),
            backups: BackupSource::new(workers),
            replicaof: ReplicaofBridge::default(),
            external_replicas: ExternalReplicas::default(),
            scripts,
            script_requests: ScriptRequests::default(),
            busy_scripts: BusyScripts::default(),
            functions: Versioned::default(),
            functions_known: KnownToClients::default(),
            stats: NodeStats::for_threads(settings.startup().threads),
            cache_history: Mutex::default(),
            slow_logs: Arc::default(),
            overhead: OverheadGauges::new(workers),
            memory_peak: MemoryPeak::new(allocator_memory().allocated),
            keys_loaded: AtomicU64::new(0),
            settings,
            identity,
        })
    }

    pub fn workers(&self) -> u16 {
        self.inboxes.len() as u16
    }

    /// Zero until the data directory was read.
    pub fn node_id(&self) -> NodeId {
        self.node_id.get().copied().unwrap_or(NodeId::ZERO)
    }

    pub fn set_node_id(&self, id: NodeId) {
        let _ = self.node_id.set(id);
    }

    /// This node's persistent cluster state.
    ///
    /// # Panics
    /// Before the data directory was read.
    pub fn cluster_state(&self) -> &Arc<StateKeeper> {
        self.cluster_state.get().expect("the directory was read")
    }

    pub fn set_cluster_state(&self, state: Arc<StateKeeper>) {
        let _ = self.cluster_state.set(state);
    }

    /// The last replica of a group that this node dropped.
    pub(super) fn tombstone(&self, group: ShardId) -> Option<ReplicaId> {
        self.cluster_state.get()?.tombstone(group)
    }

    /// Whether the node serves, and if not, why.
    pub fn state(&self) -> ServingState {
        let phase = self.lifecycle.phase();
        if phase != ServingState::Ready {
            return phase;
        }
        match self.lifecycle.write_error() {
            Some(error) => ServingState::WritesRefused(error),
            None => self.serving.refusal().map_or(phase, ServingState::Waiting),
        }
    }

    pub fn users_now(&self) -> Arc<Users> {
        self.users.current(&self.topology, &self.settings)
    }

    /// Whether a script that has held a worker this long makes other clients get BUSY.
    pub fn exceeds_busy_threshold(&self, held: Duration) -> bool {
        let threshold_ms = self.settings.live().busy_reply_threshold_ms;
        threshold_ms > 0 && held >= Duration::from_millis(threshold_ms)
    }

    /// Runs `task` on a worker. Any thread may call this.
    pub fn task(&self, worker: u16, task: impl FnOnce(&mut Worker) + Send + 'static) {
        self.task_as(worker, task);
    }

    /// As [`Shared::task`], for a subsystem that knows the worker only as a `Dispatcher`.
    pub(crate) fn task_as<W: 'static>(
        &self,
        worker: u16,
        task: impl FnOnce(&mut W) + Send + 'static,
    ) {
        self.inboxes[usize::from(worker)].send(&mut vec![Message::Task(Task::new(task))]);
    }

    /// Records a client's buffered bytes, and closes the largest clients while all together exceed
    /// `limit`. Returns how many it closed.
    pub fn note_held(
        &self,
        client: &Client,
        requests: u64,
        replies: u64,
        limit: Option<u64>,
    ) -> u64 {
        let evicted = self.clients.set_buffered(client, requests, replies, limit);
        for client in &evicted {
            if let Some(conn) = client.conn() {
                self.task(client.worker, move |worker| {
                    worker.cx.io.hang_up(conn);
                    worker.cx.flush_wanted = true;
                });
            }
        }
        evicted.len() as u64
    }
}

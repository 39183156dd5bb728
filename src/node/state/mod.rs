//! The node-wide state that the subsystems of a worker build on. It knows none of them. Each field owns
//! its state and its locking. The request path reads only a few atomics here, such as
//! `may_hold_commands()` and the versions of the view, the users and the settings.

pub mod budgets;
pub mod execution;
pub(crate) mod joins;
pub mod lifecycle;
mod logins;
mod peers;
pub mod permits;
pub mod reply_memory;
pub mod snapshots;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ringfort_cluster::topology::Leaders;
use ringfort_cluster::{GroupId, NodeId, ReplicaId};
use ringfort_commands::acl::Users;
use ringfort_commands::compression::CompressionOutcomes;
use ringfort_commands::hot_keys::HotKeyTracker;
use ringfort_commands::report::{Identity, ServingState};
use ringfort_commands::scripting::{busy::BusyScripts, Scripts};
use ringfort_controller::NodeLoad;
use ringfort_durability::StateKeeper;
use ringfort_settings::Settings;

use crate::api::AdminQueue;
use crate::auth::users::{NodeUsers, UserSources};
use crate::clients::{ClientPause, Clients, ConnectionPermit};
use crate::membership::clock_check::ClockCheck;
use crate::membership::exclusion_requests::ExclusionRequests;
use crate::membership::impairment::Impairments;
use crate::membership::leadership::Leadership;
use crate::membership::sentinel::{MasterCheck, Roster};
use crate::membership::serving::Readiness;
use crate::membership::standbys::ShownMaps;
use crate::membership::topology::TopologyCell;
use crate::membership::versioned::Versioned;
use crate::membership::view::ViewCell;
use crate::metrics::paths::Shortcuts;
use crate::metrics::slowlog::SlowLogs;
use crate::metrics::stats::NodeStats;
use crate::metrics::worker_health::ServerError;
use crate::os::allocator::allocator_memory;
use crate::os::clock::steady_clock;
use crate::os::pool::ThreadPool;
use crate::peer::links_table::LinksTable;
use crate::peer::{LocalNode, PeerTls};
use crate::reply::held::HeldReads;
use crate::reply::inbox::Inbox;
use crate::reply::io::{Message, Task};
use crate::tls::ClientCertificates;
use budgets::OverheadGauges;
use execution::{ExecutionReport, Executions, Occupancy};
use lifecycle::Lifecycle;
use snapshots::SnapshotStatus;

/// Jobs that may wait for an offload thread. Beyond that, the worker runs the job itself.
const READS_QUEUED_MAX: usize = 64;

/// What all threads of a node share.
pub struct NodeState {
    pub settings: Arc<Settings>,
    pub identity: Identity,
    pub replication_id: Mutex<String>,
    node_id: OnceLock<NodeId>,
    pub lifecycle: Lifecycle,
    /// Requests of the admin API.
    pub admin_queue: AdminQueue,
    /// By worker.
    pub inboxes: Vec<Inbox>,

    // Clients.
    pub clients: Arc<Clients>,
    pub pause: ClientPause,
    /// For the names of nodes that memcached clients ask for.
    pub lookups: crate::peer::Lookups,
    pub users: NodeUsers,
    /// Unset if no client port uses TLS.
    pub certificates: OnceLock<Arc<ClientCertificates>>,

    // The cluster. `topology` and `view` are empty until the node has loaded.
    pub topology: TopologyCell,
    pub(crate) joins: joins::JoinBoard,
    pub view: ViewCell,
    /// Whether a client has ever connected to the cluster port.
    pub has_cluster_clients: AtomicBool,
    pub shown_maps: ShownMaps,
    /// The last known leaders, as a hint.
    pub leaders: Versioned<Leaders>,
    cluster_state: OnceLock<Arc<StateKeeper>>,
    pub leadership: Leadership,
    pub serving: Readiness,
    pub sentinel_master: MasterCheck,
    pub clock_check: ClockCheck,
    pub impairments: Impairments,
    pub exclusion_requests: ExclusionRequests,
    pub executions: Executions,
    /// Unset without a peer port.
    pub home: OnceLock<Arc<LocalNode>>,
    /// Unset if the peer port does not use TLS.
    pub peer_certificate: OnceLock<Arc<PeerTls>>,
    pub links: LinksTable,

    // Data.
    pub snapshots: SnapshotStatus,
    /// Workers that are writing a large log record in the background.
    pub large_records: AtomicUsize,
    pub active_expire: AtomicBool,
    pub shortcuts: Shortcuts,
    pub(crate) compression: CompressionOutcomes,
    pub(super) readers: ThreadPool,
    pub held_reads: Arc<HeldReads>,

    // Scripting.
    pub scripts: Arc<Scripts>,
    pub busy_scripts: BusyScripts,

    // Metrics.
    pub stats: NodeStats,
    pub slow_logs: Arc<SlowLogs>,
    pub hot_keys: Arc<HotKeyTracker>,
    pub overhead: OverheadGauges,
    pub keys_loaded: AtomicU64,
}

impl NodeState {
    pub fn new(settings: Arc<Settings>, identity: Identity) -> Arc<Self> {
        let workers = settings.startup().workers;
        let topology = TopologyCell::new(settings.clone());
        let scripts = topology.scripts();
        Arc::new(Self {
            replication_id: Mutex::new(identity.replication_id.clone()),
            node_id: OnceLock::new(),
            lifecycle: Lifecycle::new(workers),
            admin_queue: AdminQueue::default(),
            inboxes: (0..workers).map(|_| Inbox::default()).collect(),
            clients: Arc::new(Clients::new(settings.startup(), &identity.run_id)),
            pause: ClientPause::default(),
            lookups: Default::default(),
            users: NodeUsers::default(),
            certificates: OnceLock::new(),
            hot_keys: Arc::default(),
            topology,
            joins: Default::default(),
            view: ViewCell::default(),
            has_cluster_clients: false.into(),
            shown_maps: ShownMaps::default(),
            leaders: Versioned::default(),
            cluster_state: OnceLock::new(),
            leadership: Leadership::default(),
            serving: Readiness::default(),
            sentinel_master: MasterCheck::default(),
            clock_check: ClockCheck::default(),
            impairments: Impairments::default(),
            exclusion_requests: ExclusionRequests::default(),
            executions: Executions::new(workers),
            home: OnceLock::new(),
            peer_certificate: OnceLock::new(),
            links: LinksTable::default(),
            snapshots: SnapshotStatus::new(identity.started),
            large_records: AtomicUsize::new(0),
            active_expire: AtomicBool::new(true),
            shortcuts: Shortcuts::default(),
            compression: CompressionOutcomes::default(),
            readers: ThreadPool::fifo("ringfort-read", workers, READS_QUEUED_MAX),
            held_reads: Arc::default(),
            scripts,
            busy_scripts: BusyScripts::default(),
            stats: NodeStats::for_threads(settings.startup().threads),
            slow_logs: Arc::default(),
            overhead: OverheadGauges::new(workers),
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
    pub(super) fn tombstone(&self, group: GroupId) -> Option<ReplicaId> {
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

    #[inline]
    pub(crate) fn user_sources(&self) -> UserSources<'_> {
        (&self.users, &self.topology, &self.settings)
    }

    pub fn users_now(&self) -> Arc<Users> {
        self.users.current(&self.topology, &self.settings)
    }

    /// Whether a script that has held a worker this long makes other clients get BUSY.
    pub fn exceeds_busy_threshold(&self, held: Duration) -> bool {
        let threshold_ms = self.settings.live().busy_reply_threshold_ms;
        threshold_ms > 0 && held >= Duration::from_millis(threshold_ms)
    }

    /// What other nodes are told while a worker executes a long command.
    pub fn execution_report(&self) -> Option<ExecutionReport> {
        let mut report = (self.executions).report(|it| self.busy_scripts.is_awaited_by(it))?;
        let held = (0..self.workers()).map(|it| self.busy_scripts.held_for(it));
        report.scripts = match held.min().flatten() {
            Some(shortest) if self.exceeds_busy_threshold(shortest) => Occupancy::Overdue,
            Some(_) => Occupancy::Occupied,
            None => Occupancy::Free,
        };
        Some(report)
    }

    /// Runs `task` on a worker, whose type is `W`. Any thread may call this.
    pub(crate) fn task_as<W: 'static>(
        &self,
        worker: u16,
        task: impl FnOnce(&mut W) + Send + 'static,
    ) {
        self.inboxes[usize::from(worker)].send(&mut vec![Message::Task(Task::new(task))]);
    }

    /// The load that is reported to the controller.
    pub fn load(&self) -> NodeLoad {
        NodeLoad {
            memory_bytes: allocator_memory().allocated,
            ops_per_sec: self.stats.rates().commands_per_second,
            clients: u32::try_from(self.clients.all().len()).unwrap_or(u32::MAX),
            p99_us: self.stats.write_p99_us(),
            uptime_s: steady_clock().0.saturating_sub(self.identity.started.0) / 1000,
            refuses_writes: matches!(self.state(), ServingState::WritesRefused(_)),
        }
    }

    /// One of the `maxclients` slots, unless all are taken.
    pub fn connection_permit(&self) -> Option<ConnectionPermit> {
        let permit = ConnectionPermit::take(&self.clients, self.settings.live().maxclients);
        if permit.is_none() {
            self.count_refused_connection();
        }
        permit
    }

    /// A slot for a connection of the node to itself, which `maxclients` must not keep out.
    pub fn own_connection_permit(&self) -> ConnectionPermit {
        ConnectionPermit::take(&self.clients, u32::MAX).expect("fewer files can be open")
    }

    /// Whether a pause or a delayed flush may hold commands back, so that none may take a fast path.
    #[inline]
    pub(crate) fn may_hold_commands(&self) -> bool {
        self.pause.is_set() || self.topology.flush_barrier.is_near()
    }

    /// Reports a rejected connection to the health monitor.
    pub fn count_refused_connection(&self) {
        self.stats.workers()[0]
            .health
            .count(ServerError::MaxClients);
    }

    /// The cluster as Sentinel clients see it.
    pub fn roster(&self) -> Roster {
        Roster::new(
            self.topology.current(),
            self.node_id(),
            self.settings.startup().sentinel.announced,
        )
    }

    /// Whether there are other nodes to share scripts with.
    pub fn shares_scripts(&self) -> bool {
        self.home.get().is_some() && self.topology.current().nodes.len() > 1
    }
}

//! Adds the node-wide part of each subsystem to [`NodeState`], for the worker and the server. A
//! subsystem is handed its own part, and never sees this type.

mod report;

use std::ops::Deref;
use std::sync::{Arc, Mutex};

use ringfort_commands::report::Identity;
use ringfort_settings::Settings;

use ringfort_cluster::NodeId;

use crate::changefeed::backups::BackupSource;
use crate::changefeed::psync::ExternalReplicas;
use crate::changefeed::replicaof::ReplicaofBridge;
use crate::clients::http::HttpBridge;
use crate::health::NodeHealth;
use crate::membership::impairment::Impairment;
use crate::membership::sentinel::Fitness;
use crate::membership::versioned::Versioned;
use crate::memory::eviction::NodeEviction;
use crate::metrics::cache_history::CacheHistory;
use crate::metrics::memory_peak::MemoryPeak;
use crate::notify::event_setting::LatestEventSetting;
use crate::notify::pubsub::interests::Interests;
use crate::notify::tracking::Trackers;
use crate::os::allocator::allocator_memory;
use crate::scripting::functions::{ClusterFunctions, KnownToClients};
use crate::scripting::sharing::ScriptRequests;
use crate::search::NodeSearch;
use crate::snapshot::move_pace::MovePace;
use crate::state::NodeState;

/// A whole node, as all its threads share it.
pub struct Shared {
    pub(crate) node: Arc<NodeState>,
    pub health: NodeHealth,
    pub http: HttpBridge,
    pub interests: Arc<Interests>,
    pub trackers: Arc<Trackers>,
    pub events: Arc<LatestEventSetting>,
    pub move_pace: MovePace,
    pub(super) eviction: Arc<NodeEviction>,
    pub backups: BackupSource,
    pub replicaof: ReplicaofBridge,
    pub external_replicas: ExternalReplicas,
    pub script_requests: ScriptRequests,
    pub functions: Versioned<ClusterFunctions>,
    pub functions_known: KnownToClients,
    pub search: Arc<NodeSearch>,
    cache_history: Mutex<CacheHistory>,
    memory_peak: MemoryPeak,
}

impl Deref for Shared {
    type Target = NodeState;

    #[inline]
    fn deref(&self) -> &NodeState {
        &self.node
    }
}

impl Shared {
    pub fn new(settings: Arc<Settings>, identity: Identity) -> Arc<Self> {
        let workers = settings.startup().workers;
        let node = NodeState::new(settings, identity);
        Arc::new(Self {
            health: NodeHealth::default(),
            http: HttpBridge::default(),
            interests: Arc::default(),
            trackers: Arc::default(),
            events: Arc::default(),
            move_pace: MovePace::default(),
            eviction: Arc::default(),
            backups: BackupSource::new(workers, node.snapshots.requests.clone()),
            replicaof: ReplicaofBridge::default(),
            external_replicas: ExternalReplicas::default(),
            script_requests: ScriptRequests::default(),
            functions: Versioned::default(),
            functions_known: KnownToClients::default(),
            search: Arc::new(NodeSearch::new(workers)),
            cache_history: Mutex::default(),
            memory_peak: MemoryPeak::new(allocator_memory().allocated),
            node,
        })
    }

    /// Whether this node can be the Sentinel master.
    pub fn fitness(&self) -> Fitness {
        let has_port = self.settings.startup().sentinel.announced.has_sentinel();
        // Replacing a master whose symptoms have ended would only disconnect its clients.
        let is_master = || self.roster().master().map(|it| it.id) == Some(self.node_id());
        let is_unwell =
            |it: Impairment| it.affects_clients() && !(it == Impairment::Recovering && is_master());
        if !has_port || !self.health.ready_answer(&self.state()).is_ready {
            Fitness::Unfit
        } else if self.serving.outage().is_some() {
            Fitness::Leaderless
        } else if self.yields_for().is_some_and(is_unwell) {
            Fitness::Impaired
        } else {
            Fitness::Ready
        }
    }

    /// Whether Sentinel clients should use a node, as far as this one knows without asking it.
    pub fn is_up_for_sentinel(&self, node: NodeId) -> bool {
        if node == self.node_id() {
            return self.fitness() == Fitness::Ready;
        }
        let view = self.view.current();
        let known = view.node(node.to_string().as_bytes());
        known.is_some_and(|known| known.is_up)
            && self.reaches(node)
            && self.sentinel_master.former() != Some(node)
            && !self
                .avoided_nodes()
                .remove(&node)
                .is_some_and(Impairment::affects_clients)
    }
}

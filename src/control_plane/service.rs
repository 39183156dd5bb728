//! Cluster management. Runs on every node, on the worker that hosts the meta group's replica.
//!
//! Every node observes its own workers (`observe`), reports to the meta leader (`report`), serves
//! control RPCs (`handlers`) and admin requests (`admin`). The meta leader also runs the control
//! loop (`leader`). This module only does I/O: `ringfort_controller` makes the decisions.

mod admin;
mod auto_split;
mod clocks;
mod discovery;
mod dismissal;
mod handlers;
mod join_check;
mod leader;
mod leases;
mod observe;
mod quorum_loss;
mod report;
mod rpc;
mod samples;
mod sentinel_master;
mod slot_map;
mod status;
mod traffic;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringfort_cluster::topology::{Leaders, Node, Topology, META_GROUP};
use ringfort_cluster::{GroupId, NodeId};
use ringfort_controller::bootstrap::{About, Setup};
use ringfort_controller::{NodeUsage, Traffic};
use ringfort_node::os::tasks::spawn_local;
use ringfort_node::peer::{ControlHandler, LocalNode, WorkerLinks};
use ringfort_node::raft;
use ringfort_node::raft::meta::ReplicaReports;
use ringfort_node::state::lifecycle::Failure;
use ringfort_node::Local;
use ringfort_node::{Dispatcher, Shared, Worker};
use tokio::sync::{mpsc, oneshot, Notify, Semaphore};
use tokio::time::{timeout, timeout_at, Instant};

use crate::lifecycle::bootstrap::Announcing;
pub use sentinel_master::{DOWN_AFTER, NO_SUCCESSOR, SUCCESSOR_LINGER};
pub use status::health::watch_health;
pub use status::serve_status;

/// A worker that takes longer to answer a query to all workers is left out of the result.
const ALL_WORKERS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for the one worker that hosts a group.
const GROUP_WORKER_TIMEOUT: Duration = Duration::from_secs(2);
/// Control requests queued across all workers. Further ones wait on their connections.
const QUEUED_REQUESTS_MAX: usize = 256;

/// An encoded control request from another node.
struct IncomingRequest {
    from: NodeId,
    bytes: Vec<u8>,
    response: oneshot::Sender<Vec<u8>>,
}

/// Routes control requests, which may arrive on any worker, to the control plane's worker.
#[derive(Clone)]
pub struct MetaService {
    requests: mpsc::Sender<IncomingRequest>,
    /// Taken by the worker that runs the control plane.
    parts: Arc<Mutex<Option<Parts>>>,
}

struct Parts {
    home: Arc<LocalNode>,
    setup: Setup,
    announcing: Option<Box<Announcing>>,
    requests: mpsc::Receiver<IncomingRequest>,
}

impl MetaService {
    /// `announcing` is set for a restarted member, which has to announce its current address.
    pub fn new(home: Arc<LocalNode>, setup: Setup, announcing: Option<Box<Announcing>>) -> Self {
        let (sender, requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let parts = Parts {
            home,
            setup,
            announcing,
            requests,
        };
        Self {
            requests: sender,
            parts: Arc::new(Mutex::new(Some(parts))),
        }
    }

    /// The handler for a worker's [`PeerServer`](ringfort_node::peer::PeerServer).
    pub fn handler(&self) -> ControlHandler {
        let requests = self.requests.clone();
        Rc::new(move |from, bytes| {
            let requests = requests.clone();
            Box::pin(async move {
                let (response, received) = oneshot::channel();
                let request = IncomingRequest {
                    from,
                    bytes,
                    response,
                };
                // On failure the request is dropped, and the response is empty.
                let _ = requests.send(request).await;
                received.await.unwrap_or_default()
            })
        })
    }

    /// Starts the control plane if this worker hosts the meta group. Call it on every worker's main
    /// thread, inside its `LocalSet`; the tasks end with that set.
    pub fn start(&self, local: &Local, links: &Rc<WorkerLinks>) {
        let host = local.worker.lock().cx.worker_of_group(META_GROUP);
        if host.map(usize::from) != Some(local.number) {
            return;
        }
        let mut parts = self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(parts) = parts.take() {
            ControlPlane::start(local, links, parts);
        }
    }
}

/// The state that the control plane's tasks share.
struct ControlPlane {
    local: Local,
    shared: Arc<Shared>,
    links: Rc<WorkerLinks>,
    home: Arc<LocalNode>,
    setup: Setup,
    /// This node's replicas and the leaders they know, as last collected from the workers.
    account: RefCell<ReplicaReports>,
    /// This node's traffic, as last measured.
    traffic: Cell<Traffic>,
    /// This node's limits and the usage of its replicas, as last collected.
    usage: RefCell<NodeUsage>,
    leaders: RefCell<Leaders>,
    /// Changes with them. It starts at the time, so that no other process has the same.
    leaders_version: Cell<u64>,
    /// The nodes that the meta leader considers down.
    down: RefCell<BTreeSet<NodeId>>,
    /// The nodes that this process has ever reached.
    reached: RefCell<BTreeSet<NodeId>>,
    /// When the slot map is replaced, if it is outdated.
    slot_map_changes_at: Cell<Option<Instant>>,
    /// When a meta leader last accepted this node's report.
    reported_at: Cell<Instant>,
    /// The meta leader according to other nodes.
    leader_hint: Cell<Option<NodeId>>,
    leadership: RefCell<Option<leader::Leadership>>,
    grants: RefCell<leases::Grants>,
    /// Groups with suspect replicas on other nodes, and when those nodes last asked about them.
    queried_groups: RefCell<BTreeMap<GroupId, Instant>>,
    /// Allows one `verify` at a time.
    verifying: Semaphore,
    /// Allows one `recover` at a time.
    recovering: Semaphore,
    /// Set during forced recovery, when this node's meta state may be older than other nodes'.
    control_paused_until: Cell<Option<Instant>>,
    report_now: Notify,
    control_now: Notify,
    activity: status::dashboard::ClusterActivity,
}

impl ControlPlane {
    fn start(local: &Local, links: &Rc<WorkerLinks>, parts: Parts) {
        let plane = Rc::new(Self {
            local: local.clone(),
            shared: local.shared.clone(),
            links: links.clone(),
            home: parts.home,
            setup: parts.setup,
            account: RefCell::default(),
            traffic: Cell::default(),
            usage: RefCell::default(),
            leaders: RefCell::default(),
            leaders_version: Cell::new(ringfort_node::wall_clock_us()),
            down: RefCell::default(),
            reached: RefCell::default(),
            slot_map_changes_at: Cell::default(),
            reported_at: Cell::new(Instant::now()),
            leader_hint: Cell::default(),
            leadership: RefCell::default(),
            grants: RefCell::new(leases::Grants::new()),
            queried_groups: RefCell::default(),
            verifying: Semaphore::new(1),
            recovering: Semaphore::new(1),
            control_paused_until: Cell::default(),
            report_now: Notify::new(),
            control_now: Notify::new(),
            activity: Default::default(),
        });
        spawn_local(plane.clone().serve_requests(parts.requests));
        spawn_local(plane.clone().observe_loop());
        spawn_local(plane.clone().report_loop());
        spawn_local(plane.clone().lease_loop());
        spawn_local(plane.clone().control_loop());
        spawn_local(plane.clone().auto_split_loop());
        spawn_local(plane.clone().clock_loop());
        spawn_local(plane.clone().suspects_loop());
        spawn_local(plane.clone().check_in_loop());
        spawn_local(plane.clone().exclusion_loop());
        spawn_local(plane.clone().meta_restart_loop());
        spawn_local(plane.clone().discovery_loop());
        spawn_local(plane.clone().join_check_loop());
        spawn_local(plane.clone().announced_address_check_loop());
        spawn_local(plane.clone().activity_loop());
        spawn_local(plane.clone().sentinel_master_loop());
        spawn_local(plane.clone().dismissal_loop());
        spawn_local(plane.clone().standby_loop());
        spawn_local(crate::script_copies::copy_from_peers(plane.shared.clone()));

        if let Some(requests) = plane.shared.admin_queue.open() {
            spawn_local(plane.clone().serve_admin(requests));
        }
        if let Some(announcing) = parts.announcing {
            let shared = plane.shared.clone();
            spawn_local(async move {
                match announcing.announce().await {
                    Ok(Some(topology)) => drop(shared.topology.offer(Arc::from(topology))),
                    Ok(None) => {}
                    // No graceful shutdown: the cluster would not accept a handover from this node.
                    Err(error) => shared.lifecycle.fail(Failure {
                        reason: error.to_string(),
                        is_rejection: error.is_rejection(),
                    }),
                }
            });
        }
    }

    fn me(&self) -> NodeId {
        self.setup.node.id
    }

    fn topology(&self) -> Arc<Topology> {
        self.shared.topology.current()
    }

    /// Whether this node is the meta leader.
    fn is_leader(&self) -> bool {
        raft::meta::leader_term(&self.local.worker.lock().cx).is_some()
    }

    /// The meta leader, if known.
    fn leader(&self) -> Option<NodeId> {
        let own = raft::meta::leader(&self.local.worker.lock().cx);
        own.or(self.leader_hint.get())
    }

    /// This node as it advertises itself.
    fn own_node(&self) -> Node {
        let node = self.setup.node.clone();
        let host = self.home.found_host().unwrap_or(node.host);
        Node { host, ..node }
    }

    fn about(&self) -> About {
        About {
            node: self.own_node(),
            incarnation: self.setup.incarnation,
            expects: None,
            cluster_id: Some(self.topology().cluster_id),
            pledge: None,
            gave_up: 0,
        }
    }

    /// Runs `query` on every worker and returns the results that arrive in time.
    async fn query_workers<T: Send + 'static>(
        &self,
        query: impl Fn(&mut Worker) -> T + Clone + Send + 'static,
    ) -> Vec<T> {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let task = move |there: &mut Worker| drop(sender.send(query(there)));
        self.local.update(|worker| worker.task_everywhere(task));
        let deadline = Instant::now() + ALL_WORKERS_TIMEOUT;
        let mut results = Vec::new();
        while let Ok(Some(result)) = timeout_at(deadline, receiver.recv()).await {
            results.push(result);
        }
        results
    }

    /// Runs `query` on the worker that hosts `group`.
    async fn query_group<T: Send + 'static>(
        &self,
        group: GroupId,
        query: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> Result<T, GroupQueryError> {
        let host = self.local.worker.lock().cx.worker_of_group(group);
        let host = host.ok_or(GroupQueryError::NoSuchShard(group))?;
        let (sender, result) = oneshot::channel();
        let task = move |there: &mut Worker| drop(sender.send(query(there)));
        self.local.update(|worker| worker.task(host, task));
        match timeout(GROUP_WORKER_TIMEOUT, result).await {
            Ok(Ok(result)) => Ok(result),
            _ => Err(GroupQueryError::TimedOut),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum GroupQueryError {
    #[error("there is no group {0}")]
    NoSuchShard(GroupId),
    #[error("the group's worker thread did not respond in time")]
    TimedOut,
}

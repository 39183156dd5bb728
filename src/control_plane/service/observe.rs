//! Collects the state of this node's replicas from the workers, and derives what clients and load
//! balancers see: the slot map and readiness.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::{Epoch, GroupId, NodeId, Term};
use ringfort_node::metrics::report::ServingState;
use ringfort_node::os::process;
use ringfort_node::os::tasks::worked;
use ringfort_node::raft::meta::ReplicaReports;
use ringfort_node::{node_usage, removal, Worker, WorkerUsage};
use tokio::time::{sleep, timeout};

use super::traffic::{BusyTimes, TrafficMeter};
use super::ControlPlane;

/// The interval between observations, and so between reports, while nothing changes.
const OBSERVE_INTERVAL: Duration = Duration::from_secs(1);
/// Changes within this window are reported together.
const COALESCE_WINDOW: Duration = Duration::from_millis(50);

impl ControlPlane {
    pub(super) async fn observe_loop(self: Rc<Self>) {
        let (mut persisted, mut is_removed) = (Epoch::ZERO, false);
        let is_unsaved = Arc::new(AtomicBool::new(false));
        let mut meter = TrafficMeter::default();
        loop {
            let (mut account, mut busy) = (ReplicaReports::default(), BusyTimes::new());
            let query = |it: &mut Worker| {
                (
                    ReplicaReports::of(&it.cx),
                    WorkerUsage::of(it),
                    it.cx.number,
                    worked(),
                )
            };
            let mut usages = Vec::new();
            for (part, usage, worker, worked) in self.query_workers(query).await {
                account.groups.extend(part.groups);
                account.leaders.extend(part.leaders);
                usages.push(usage);
                busy.insert(worker, worked);
            }
            let disk = process::disk(&self.shared.settings.startup().dir);
            *self.usage.borrow_mut() = node_usage(&self.shared, usages, &disk);
            if let Some(traffic) = meter.measure(&self.shared.stats, busy) {
                self.traffic.set(traffic);
            }
            self.learn_leaders(account.leaders.iter().copied());
            *self.account.borrow_mut() = account;
            self.judge_nodes_without_leader();
            self.publish_view();
            self.update_readiness();
            is_removed = is_removed || self.check_removed();
            let epoch = self.shared.topology.epoch();
            if std::mem::replace(&mut persisted, epoch) != epoch || is_unsaved.load(Relaxed) {
                self.persist_topology(is_unsaved.clone());
            }
            self.report_now.notify_one();
            self.control_now.notify_one();
            sleep(COALESCE_WINDOW).await;
            if self.slot_map_changes_at.get().is_none() {
                let _ = timeout(OBSERVE_INTERVAL, self.shared.topology.woken()).await;
            }
        }
    }

    /// The meta leader says which nodes are down. Without one, it is those that this node cannot reach.
    fn judge_nodes_without_leader(&self) {
        let down_after = Duration::from_micros(self.limits().node_down_after_us);
        if self.reported_at.get().elapsed() > down_after && !self.is_leader() {
            let topology = self.topology();
            let nodes = topology.nodes.keys().copied();
            *self.down.borrow_mut() = nodes.filter(|it| !self.shared.reaches(*it)).collect();
        }
    }

    /// At start-up, the stored topology decides which replicas other nodes can rebuild. A diskless node has no other record of its
    /// users, functions and settings, so a write that fails is repeated.
    fn persist_topology(&self, is_unsaved: Arc<AtomicBool>) {
        let shared = self.shared.clone();
        tokio::task::spawn_blocking(move || {
            let result = shared.topology.keep_newest();
            if let (false, Err(error)) = (is_unsaved.swap(result.is_err(), Relaxed), result) {
                tracing::warn!(%error, "cannot persist the cluster topology; will retry");
            }
        });
    }

    /// Records the leaders of groups. Returns whether any of them changed.
    pub(super) fn learn_leaders(&self, led: impl Iterator<Item = (GroupId, Term, NodeId)>) -> bool {
        let (topology, mut leaders) = (self.topology(), self.leaders.borrow_mut());
        let mut changed = false;
        for (group, term, node) in led {
            changed |= leaders.heard(&topology, group, term, node);
        }
        (self.leaders_version).set(self.leaders_version.get() + u64::from(changed));
        self.shared
            .leaders
            .derived(self.leaders_version.get(), |_| Arc::new(leaders.clone()));
        changed
    }

    /// Counts the shards without a reachable leader, for `/readyz`. A local replica knows its
    /// shard's leader; for other shards the last reported leader is used.
    fn update_readiness(&self) {
        let topology = self.topology();
        if !topology.is_formed() {
            return;
        }
        let (account, leaders) = (self.account.borrow(), self.leaders.borrow());
        // A replica that no leader has contacted yet, for example for lack of room, knows nothing.
        let started = account.groups.iter().filter(|group| group.term > Term(0));
        let hosted: BTreeSet<GroupId> = started.map(|group| group.group).collect();
        let led = account.leaders.iter();
        let led: BTreeMap<GroupId, _> = led.map(|(group_id, _, node)| (*group_id, *node)).collect();
        let is_fenced = self.local.worker.lock().raft.healing.is_fenced();
        let has_lease = self.shared.topology.lease.is_held();
        let is_served = |group_id: &GroupId| {
            let leader = match hosted.contains(group_id) {
                true => led.get(group_id).copied(),
                false => leaders.leader(&topology, *group_id),
            };
            leader.filter(|_| has_lease).is_some_and(|node| {
                (node == self.me() && !is_fenced)
                    || self.has_raft_link(node) && !self.shared.impairments.is_silent(node)
            })
        };
        let groups = topology.groups_of_shards();
        let (shards, served) = (groups.len(), groups.into_iter().filter(is_served).count());
        let wait_ms = self.shared.settings.live().unavailable_wait_ms;
        self.shared.serving.note(shards, shards - served, wait_ms);
    }

    /// Returns whether this node was removed from the cluster, and if so logs it and fails
    /// `/readyz`. The process keeps running, because a supervisor would only restart it.
    fn check_removed(&self) -> bool {
        let Some(text) = removal(&self.topology(), self.me()) else {
            return false;
        };
        tracing::warn!("{text}");
        if self.shared.lifecycle.shutdown_requested().is_none() {
            self.shared.lifecycle.set_state(ServingState::Waiting(text));
        }
        true
    }
}

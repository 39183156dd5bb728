//! The meta leader's control loop: feeds reports to the controller, carries out its proposals and
//! orders, and pushes each new topology to all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ringfort_cluster::heal::GroupResets;
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{Epoch, Monotonic, NodeId, ObservedClock, Term};
use ringfort_controller::placement::Reservation;
use ringfort_controller::{
    Controller, ControllerAction, ControllerLimits, LeaderPolicy, NodeReport, NodeUsage, Order,
    ReportLists, Traffic, WriterState,
};
use ringfort_node::os::tasks::{next_period, spawn_local};
use ringfort_node::raft;
use ringfort_node::raft::meta::Proposed;
use ringfort_node::{monotonic_clock, planted};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout, timeout_at, Instant};

use super::auto_split::AutoSplit;
use super::quorum_loss::Unrecorded;
use super::status::leaders::explain;
use super::status::room;
use super::ControlPlane;
use crate::calls::{encode, CallError};
use crate::wire::{ControlRequest, Response};

/// The interval of the control loop while nothing changes, and the shortest one.
const CONTROL_INTERVAL_MAX: Duration = Duration::from_millis(250);
const CONTROL_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// A longer gap in the control loop means that this node was paused or stalled.
const OBSERVED_STEP_US_MAX: u64 = 2 * CONTROL_INTERVAL_MAX.as_micros() as u64;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
const ORDER_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const PUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that this node keeps for one term as the meta leader.
pub(super) struct Leadership {
    term: Term,
    clock: ObservedClock,
    since: Monotonic,
    /// When each node's last report arrived, on the monotonic clock: `status` needs its true age.
    pub reported_at: BTreeMap<NodeId, Monotonic>,
    pub controller: Controller,
    pub resets: GroupResets,
    pub unrecorded: Unrecorded,
    pub auto_split: AutoSplit,
    /// The number of nodes with confirmed leases at the last check.
    pub leased_nodes: usize,
    /// The newest topology sent to each node.
    sent: BTreeMap<NodeId, Epoch>,
    /// The newest topology that each node has acknowledged.
    pub acked: BTreeMap<NodeId, Epoch>,
    /// The last report of each node that shortens them.
    pub lists: BTreeMap<NodeId, ReportLists>,
    /// The nodes with a topology push in flight.
    pushing: BTreeSet<NodeId>,
    /// A search for a layout is running, or its result is being proposed.
    is_searching: bool,
    /// The wall clock's offset from the steady clock at the last clock comparison.
    pub wall_ahead_ms: Option<i64>,
}

impl Leadership {
    /// Whether the term is so recent that some live nodes may not have reported yet.
    pub fn is_new(&self, now: Monotonic, limits: &ControllerLimits) -> bool {
        now.since_us(self.since) < limits.node_down_after_us
    }
}

impl ControlPlane {
    pub(super) fn limits(&self) -> ControllerLimits {
        let live = self.shared.settings.live();
        let mut limits = ControllerLimits::default();
        if ringfort_node::os::ages_groups() {
            limits.changes_kept = 1;
        }
        limits.replacing_after(live.replace_after_seconds * 1_000_000)
    }

    fn leader_policy(&self) -> LeaderPolicy {
        let live = self.shared.settings.live();
        LeaderPolicy {
            follow_writes: live.leaders_follow_writes,
            zone: Some(live.leader_zone.clone()).filter(|zone| !zone.is_empty()),
        }
    }

    /// The numbers of workers that the nodes have, if shards are to share groups.
    fn worker_counts(&self) -> Option<std::collections::BTreeSet<u16>> {
        let of_node = |node: &NodeId| match *node == self.me() {
            true => self.shared.inboxes.len() as u16,
            false => self.shared.links.workers_of(*node),
        };
        (self.shared.settings.live().share_groups)
            .then(|| self.topology().nodes.keys().map(of_node).collect())
    }

    /// Runs `act` on the current term's state. Returns `None` if this node is not the meta leader.
    ///
    /// `act` gets the time on an [`ObservedClock`], so that no decision of the leader takes its own
    /// pause for the silence of other nodes.
    pub(super) fn as_leader<T>(
        &self,
        act: impl FnOnce(&mut Leadership, Monotonic) -> T,
    ) -> Option<T> {
        let term = raft::meta::leader_term(&self.local.worker.lock().cx);
        let mut leadership = self.leadership.borrow_mut();
        // Start each term from scratch: another leader may have made decisions in between.
        leadership.take_if(|state| Some(state.term) != term);
        let (term, now) = (term?, monotonic_clock());
        let state = leadership.get_or_insert_with(|| {
            tracing::info!(%term, "this node is now the leader of the meta group");
            self.grants.borrow_mut().unknown_until = now;
            let step_us_max = if planted!(PauseCountsAsSilence) {
                u64::MAX
            } else {
                OBSERVED_STEP_US_MAX
            };
            let clock = ObservedClock::new(now, step_us_max);
            Leadership {
                term,
                clock,
                since: now,
                reported_at: BTreeMap::new(),
                controller: Controller::new(self.limits()),
                resets: GroupResets::with_clock(clock, now),
                unrecorded: Unrecorded::default(),
                auto_split: AutoSplit::default(),
                leased_nodes: 0,
                sent: BTreeMap::new(),
                acked: BTreeMap::new(),
                lists: BTreeMap::new(),
                pushing: BTreeSet::new(),
                is_searching: false,
                wall_ahead_ms: None,
            }
        });
        let observed = state.clock.read(now);
        Some(act(state, observed))
    }

    pub(super) fn accept_report(
        &self,
        report: NodeReport,
        traffic: Option<Traffic>,
        usage: Option<NodeUsage>,
    ) {
        let node = report.node.id;
        let led = report.groups.iter().filter(|group| group.leads.is_some());
        if self.learn_leaders(led.map(|group| (group.group, group.term, node))) {
            self.publish_view();
        }
        self.as_leader(|state, now| {
            let topology = self.topology();
            if topology.nodes.contains_key(&node) {
                // The response to the report carries the topology if it is newer.
                state.sent.insert(node, topology.epoch);
                state.acked.insert(node, report.epoch);
                state.reported_at.insert(node, monotonic_clock());
            }
            state.controller.heard(report, now);
            (state.controller).heard_traffic(node, traffic.unwrap_or_default());
            if let Some(usage) = usage {
                state.controller.heard_usage(node, usage);
            }
        });
        self.control_now.notify_one();
    }

    pub(super) async fn control_loop(self: Rc<Self>) {
        loop {
            let due = next_period(CONTROL_INTERVAL_MAX);
            let _ = timeout_at(due, self.control_now.notified()).await;
            let is_paused = self.control_paused_until.get() > Some(Instant::now());
            if !is_paused && self.shared.lifecycle.shutdown_requested().is_none() {
                self.control_step();
            }
            if self.is_leader() {
                sleep(CONTROL_INTERVAL_MIN).await;
            }
        }
    }

    fn control_step(self: &Rc<Self>) {
        let (topology, limits) = (self.topology(), self.limits());
        let (mut is_on_writer, mut without_room, mut reservations) = (false, 0, Vec::new());
        let decided = self.as_leader(|state, now| {
            for node in self.shared.executions.others(monotonic_clock()) {
                state.controller.excuse(node, now);
                state.resets.excuse(node, now);
            }
            state.controller.set_limits(limits);
            state.controller.set_leader_policy(self.leader_policy());
            state.controller.set_sharing(self.worker_counts());
            if !planted!(ImpairmentIgnored) {
                state
                    .controller
                    .set_impaired(self.shared.avoided_nodes().into_keys().collect());
            }
            let before = state.controller.leader_reasons().clone();
            let had_room = state.controller.shortage().shards.is_empty();
            let actions = state.controller.tick(now, &topology);
            reservations = state.controller.reservations_due(now);
            let shortage = state.controller.shortage();
            without_room = shortage.shards.len() as u64;
            if let Some((problem, advice)) = had_room
                .then(|| room::explain(&topology, shortage))
                .flatten()
            {
                tracing::warn!(problem, advice, "replicas cannot be placed");
            }
            let reasons = state.controller.leader_reasons();
            is_on_writer = matches!(reasons.writer, Some((_, WriterState::Leads)));
            if *reasons != before {
                let view = explain(&topology, reasons);
                let reason = view
                    .as_ref()
                    .map_or("Leaders are balanced.", |it| &it.reason);
                tracing::info!(reason, "leader placement changed");
            }
            if let Some(reason) = state.controller.new_change_reason(&topology) {
                tracing::info!(reason, "the layout changes");
            }
            let nodes = topology.nodes.keys().copied();
            let down = nodes.filter(|id| !state.controller.is_up(*id, now));
            // Early in a term, a report shows that a node is up, but silence shows nothing.
            let (is_new, known) = (state.is_new(now, &limits), self.down.borrow());
            let down = down.filter(|id| !is_new || known.contains(id));
            (actions, down.collect())
        });
        let stats = &self.shared.stats.workers()[self.local.number];
        stats.leaders_on_writer.set(is_on_writer.into());
        stats.shards_without_room.set(without_room);
        for (node, reservations) in reservations {
            spawn_local(self.clone().reserve(node, reservations));
        }
        let Some((actions, down)) = decided else {
            return;
        };
        if self.down.replace(down) != *self.down.borrow() {
            self.publish_view();
        }
        for action in actions {
            match action {
                ControllerAction::Propose(command) => self.propose_detached(&command),
                ControllerAction::Order(order) => drop(spawn_local(self.clone().issue(order))),
            }
        }
        self.search_layout();
        self.reset_lost_shards(&topology);
        self.reconcile_settings();
        self.push_topology();
    }

    /// Starts the search for a layout that the controller needs, unless one is running.
    fn search_layout(self: &Rc<Self>) {
        let job = self.as_leader(|state, now| {
            let job = (!state.is_searching).then(|| state.controller.layout_job(now))??;
            state.is_searching = true;
            Some(job)
        });
        let (Some(job), plane, topology) = (job.flatten(), self.clone(), self.topology()) else {
            return;
        };
        spawn_local(async move {
            let found = tokio::task::spawn_blocking(move || job.run()).await;
            if let Some(command) = found
                .ok()
                .flatten()
                .filter(|_| plane.topology().layout == topology.layout)
            {
                plane.propose(&command).await;
            }
            plane.as_leader(|state, _| state.is_searching = false);
        });
    }

    /// Proposes a command to the meta group and waits for the outcome.
    pub(super) async fn propose(&self, command: &MetaCommand) -> Proposed {
        let (sender, outcome) = oneshot::channel();
        let done = Box::new(move |reply: &[u8]| drop(sender.send(Proposed::read(reply))));
        self.local
            .update(|worker| raft::meta::propose(worker, command, done));
        match timeout(PROPOSAL_TIMEOUT, outcome).await {
            Ok(Ok(outcome)) => outcome,
            _ => Proposed::Unknown("the meta group did not commit the change in time".into()),
        }
    }

    /// Proposes without waiting. The control loop repeats what does not show up in the topology.
    pub(super) fn propose_detached(&self, command: &MetaCommand) {
        let what = redacted(command);
        tracing::debug!(command = what, "proposing a topology change");
        let done = Box::new(move |reply: &[u8]| match Proposed::read(reply) {
            Proposed::Done(_) => {}
            Proposed::Refused(reason) => {
                tracing::warn!(command = what, reason, "topology change rejected");
            }
            Proposed::NotApplied(reason) | Proposed::Unknown(reason) => {
                tracing::info!(reason, "topology change not confirmed; will retry");
            }
        });
        self.local
            .update(|worker| raft::meta::propose(worker, command, done));
    }

    async fn issue(self: Rc<Self>, order: Order) {
        let (node, group) = (order.to, order.group.name());
        tracing::debug!(%node, %group, task = ?order.task, "sending an order");
        if let Err(error) = self.execute(order).await {
            tracing::debug!(%node, %group, error, "order failed");
        }
        self.control_now.notify_one();
    }

    /// The controller repeats a reservation that is lost.
    async fn reserve(self: Rc<Self>, node: NodeId, reservations: Vec<Reservation>) {
        if node == self.me() {
            return self
                .local
                .update(|worker| ringfort_node::reserve_room(worker, reservations));
        }
        let request = ControlRequest::Reserve(reservations);
        if let Err(error) = self.call(node, &request, ORDER_TIMEOUT).await {
            tracing::debug!(%node, %error, "cannot reserve room for incoming replicas");
        }
    }

    /// Has an order carried out by the node that it is addressed to, which may be this one.
    pub(super) async fn execute(&self, order: Order) -> Result<(), String> {
        let (node, group) = (order.to, order.group);
        if node == self.me() {
            let started = self.query_group(group, move |there| {
                let started = raft::meta::execute_order(there, &order);
                started.map(drop).map_err(|error| error.to_string())
            });
            return started.await.map_err(|error| error.to_string())?;
        }
        let request = ControlRequest::Order(order);
        match self.call(node, &request, ORDER_TIMEOUT).await {
            Ok(Response::Order(result)) => result,
            other => Err(other.err().unwrap_or(CallError::Unexpected).to_string()),
        }
    }

    /// Pushes the topology to nodes with an older one. A node that misses the push gets it in the
    /// response to its next report.
    fn push_topology(self: &Rc<Self>) {
        let topology = self.topology();
        let others = topology.nodes.keys().copied().filter(|id| *id != self.me());
        let stale = self.as_leader(|state, _| {
            let is_stale = |id: &NodeId| {
                let sent = state.sent.get(id).copied().unwrap_or_default();
                sent < topology.epoch && state.pushing.insert(*id)
            };
            others.filter(is_stale).collect::<Vec<_>>()
        });
        if let Some(stale) = stale.filter(|stale| !stale.is_empty()) {
            self.push_to(stale, &topology);
        }
    }

    pub(super) fn push_to(self: &Rc<Self>, nodes: Vec<NodeId>, topology: &Topology) {
        if let Ok(request) = encode(&ControlRequest::Offer(Box::new(topology.clone()))) {
            let request: Rc<[u8]> = request.into();
            for node in nodes {
                spawn_local(self.clone().push(node, topology.epoch, request.clone()));
            }
        }
    }

    async fn push(self: Rc<Self>, node: NodeId, epoch: Epoch, request: Rc<[u8]>) {
        let mut acked = None;
        if let Some(address) = self.address_of(node) {
            match self.call_at(node, &address, &request, PUSH_TIMEOUT).await {
                Ok(Response::Offer(epoch)) => acked = Some(epoch),
                Ok(_) => {}
                Err(error) => tracing::debug!(%node, %error, "cannot push the topology"),
            }
        }
        self.as_leader(|state, _| {
            state.pushing.remove(&node);
            state
                .sent
                .insert(node, acked.unwrap_or_default().max(epoch));
            state.acked.extend(acked.map(|acked| (node, acked)));
        });
        self.control_now.notify_one();
    }
}

/// Formats a command for the log without metadata values, which may be password hashes.
fn redacted(command: &MetaCommand) -> String {
    match command {
        MetaCommand::SetItem { map, name, .. } => format!("SetItem {map:?} {name}"),
        MetaCommand::SetItems { map, items, .. }
        | MetaCommand::SetItemsWithReceipt { map, items, .. } => {
            let names: Vec<&String> = items.iter().map(|(name, _)| name).collect();
            format!("SetItems {map:?} {names:?}")
        }
        MetaCommand::SetLayout(layout) => format!("SetLayout {:?}", layout.reason),
        command => format!("{command:?}"),
    }
}

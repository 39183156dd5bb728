//! The self-healing loops: every node checks in with the meta leader to renew its lease, that
//! leader resets lost shards, and diskless nodes restart the meta group. `ringfort_cluster::heal`
//! makes the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::heal::meta::{self, MetaVerdict};
use ringfort_cluster::heal::{CheckIn, HealAnswer, HealRequest, MetaStatus, ResetPolicy};
use ringfort_cluster::meta::{HealCommand, MetaCommand};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{timers, Epoch, GroupId, NodeId, ObservedClock};
use ringfort_node::os::tasks::{join_all, sleep_period, spawn_local};
use ringfort_node::raft::meta::Proposed;
use ringfort_node::recovery::named_few;
use ringfort_node::{monotonic_clock, raft, wall_clock, Dispatcher, Worker};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, Instant};

use crate::service::ControlPlane;
use crate::wire::{ControlRequest, Response};

const CHECK_IN_POLL: Duration = Duration::from_millis(200);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A promise is synced to disk.
const PROMISE_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before each survey of the meta group. An election takes less.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a restart waits for voters of the meta group that do not respond.
const OVERDUE_AFTER_US: u64 = 5_000_000;
/// A longer gap between two surveys means that this node was paused.
const SURVEY_STEP_US_MAX: u64 = (SURVEY_INTERVAL.as_micros() + REQUEST_TIMEOUT.as_micros()) as u64;
const WAITING_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// Shards or groups listed in a log line.
pub(super) const NAMED_MAX: usize = 16;

impl ControlPlane {
    pub(crate) async fn handle_heal(&self, from: NodeId, request: HealRequest) -> HealAnswer {
        match request {
            HealRequest::CheckIn(check_in) => HealAnswer::Lease(self.grant_lease(from, check_in)),
            HealRequest::Exclude(requests) => self.grant_exclusions(requests).await,
            HealRequest::Survey { epoch, changed } => HealAnswer::Survey(
                raft::healing::meta_status(&self.local.worker.lock().cx, (epoch, changed)),
            ),
            HealRequest::Promise { ballot, base } => {
                let promise = |base| {
                    raft::healing::promise_ballot(&mut *self.local.worker.lock(), ballot, &base)
                };
                HealAnswer::Promised(Topology::decode(&base).is_ok_and(promise))
            }
        }
    }

    /// Asks nodes concurrently, possibly including this one, and omits those that do not respond.
    pub(super) async fn ask_heal(
        &self,
        nodes: BTreeSet<NodeId>,
        request: HealRequest,
        limit: Duration,
    ) -> Vec<(NodeId, HealAnswer)> {
        let (request, control) = (&request, &ControlRequest::Heal(request.clone()));
        let calls = nodes.into_iter().map(|node| async move {
            if node == self.me() {
                return Some((node, self.handle_heal(node, request.clone()).await));
            }
            match self.call(node, control, limit).await {
                Ok(Response::Heal(answer)) => Some((node, answer)),
                _ => None,
            }
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    pub(crate) async fn check_in_loop(self: Rc<Self>) {
        let mut last_granted: Option<(Instant, CheckIn)> = None;
        let (mut persisted, mut unwanted_at) = (Epoch::ZERO, None);
        loop {
            sleep_period(CHECK_IN_POLL).await;
            let topology = self.topology();
            let is_wanted = unwanted_at != Some(topology.epoch)
                && (topology.leases_since().is_some()
                    || topology.groups.iter().any(|place| place.has_lost_replica()));
            unwanted_at = (!is_wanted).then_some(topology.epoch);
            let is_due = last_granted.is_none_or(|(at, last)| {
                at.elapsed() >= timers::CHECK_IN
                    || last.follows < topology.epoch
                    || topology.has_short_leases()
            });
            if !is_wanted || !is_due {
                continue;
            }
            let mut check_in = self.own_check_in().await;
            if check_in.leases_since > Some(persisted) {
                let (shared, epoch) = (self.shared.clone(), self.topology().epoch);
                match spawn_blocking(move || shared.topology.keep_newest()).await {
                    Ok(Ok(())) => persisted = epoch,
                    _ => check_in.leases_since = None,
                }
            }
            if self.renew_lease(check_in).await {
                last_granted = Some((Instant::now(), check_in));
            }
        }
    }

    /// What holds for all workers. Nothing is promised for a worker that does not respond in time.
    async fn own_check_in(&self) -> CheckIn {
        let workers = self.shared.settings.startup().workers;
        let states =
            self.query_workers(|it| (it.raft.topology_epoch, it.raft.healing.leases_since()));
        let mut states = states.await;
        states.resize(workers.max(states.len()), (Epoch::ZERO, None));
        CheckIn {
            follows: states.iter().map(|it| it.0).min().unwrap_or_default(),
            leases_since: states.iter().map(|it| it.1).min().flatten(),
            is_diskless: self.is_diskless(),
        }
    }

    fn is_diskless(&self) -> bool {
        raft::healing::is_diskless(&self.local.worker.lock().cx)
    }

    /// Returns whether the lease was granted.
    async fn renew_lease(&self, check_in: CheckIn) -> bool {
        let (leader, sent) = (self.leader().into_iter().collect(), monotonic_clock());
        let answers = self.ask_heal(leader, HealRequest::CheckIn(check_in), REQUEST_TIMEOUT);
        let Some((_, HealAnswer::Lease(Some(epoch)))) = answers.await.pop() else {
            return false;
        };
        let take = move |there: &mut Worker| there.raft.healing.lease.grant(epoch, sent);
        self.local.update(|worker| worker.task_everywhere(take));
        true
    }

    fn grant_lease(&self, node: NodeId, check_in: CheckIn) -> Option<Epoch> {
        let has_quorum = self.has_meta_lease();
        let topology = self.topology();
        topology.nodes.get(&node)?;
        self.as_leader(|state, now| state.resets.heard(node, check_in, now))?;
        has_quorum.then_some(topology.epoch)
    }

    pub(crate) fn has_meta_lease(&self) -> bool {
        raft::healing::may_grant_leases(&mut self.local.worker.lock().cx)
    }

    /// Runs on the meta leader, in each step of its control loop.
    pub(crate) fn reset_lost_shards(self: &Rc<Self>, topology: &Topology) {
        // Otherwise this node may be the one that is cut off, and a later leader could commit what
        // it has proposed.
        if !self.has_meta_lease() && !ringfort_node::planted!(PauseCountsAsSilence) {
            return;
        }
        let grace_seconds = self.shared.settings.live().reset_lost_shards_after_seconds;
        let policy = ResetPolicy {
            grace_us: grace_seconds * 1_000_000,
            is_diskless: self.is_diskless(),
        };
        let mut unled = Vec::new();
        let commands = self.as_leader(|state, now| {
            let nodes = topology.nodes.keys();
            let all = nodes.len();
            let leased = nodes
                .filter(|id| topology.has_confirmed_leases(**id))
                .count();
            if std::mem::replace(&mut state.leased_nodes, leased) != leased {
                tracing::info!(
                    "reset-lost-shards-after: {leased} of {all} nodes serve under a lease"
                );
            }
            let is_led = |group| state.controller.is_led(group);
            state.resets.refusing = self.shared.links.refusing();
            let peers = topology.nodes.keys().copied();
            state.resets.connected = peers.filter(|it| self.has_raft_link(*it)).collect();
            if policy.is_diskless || policy.grace_us > 0 {
                unled = state.unrecorded.due(now, topology, is_led);
            }
            let actual = state.unrecorded.applied_to(topology);
            state.resets.tick(now, &actual, policy, is_led)
        });
        if !unled.is_empty() {
            spawn_local(self.clone().ask_for_memberships(unled));
        }
        let date = (topology.resets().shards_undated > 0).then(|| HealCommand::DateResets {
            unix_ms: wall_clock().0,
        });
        for command in commands.into_iter().flatten().chain(date) {
            spawn_local(self.clone().propose_heal(command));
        }
    }

    /// Logs a loss of data only if the command took effect. The control loop repeats one that fails.
    async fn propose_heal(self: Rc<Self>, command: HealCommand) {
        let before = self.shared.topology.current();
        match self.propose(&MetaCommand::Heal(command.clone())).await {
            Proposed::Done(reply) if reply.changed => log_data_loss(&command, &before),
            Proposed::Done(_) => {}
            Proposed::Refused(reason) => {
                tracing::warn!(?command, reason, "topology change rejected")
            }
            Proposed::NotApplied(reason) | Proposed::Unknown(reason) => {
                tracing::info!(reason, "topology change not confirmed; will retry");
            }
        }
    }

    /// Runs only on diskless nodes.
    pub(crate) async fn meta_restart_loop(self: Rc<Self>) {
        if !self.is_diskless() {
            return;
        }
        let mut clock = ObservedClock::new(monotonic_clock(), SURVEY_STEP_US_MAX);
        let mut now = || clock.read(monotonic_clock());
        // A membership of the meta group, and since when it has had no leader.
        let (mut membership, mut leaderless_since) = (Epoch::ZERO, now());
        let mut logged_at: Option<Instant> = None;
        loop {
            sleep(SURVEY_INTERVAL).await;
            let topology = self.topology();
            let is_member = (topology.meta.replicas.values()).any(|it| it.node == self.me());
            let has_leader = raft::healing::has_meta_leader(&self.local.worker.lock().cx);
            if has_leader || !is_member || self.shared.lifecycle.shutdown_requested().is_some() {
                leaderless_since = now();
                continue;
            }
            let Some((base, statuses)) = self.survey_meta().await else {
                continue;
            };
            if base.meta.changed != membership || statuses.values().any(|it| it.has_leader) {
                (membership, leaderless_since) = (base.meta.changed, now());
            }
            let is_overdue = now().since_us(leaderless_since) >= OVERDUE_AFTER_US;
            let may_log = logged_at.is_none_or(|at| at.elapsed() >= WAITING_LOG_INTERVAL);
            match meta::decide(&base, &statuses, is_overdue) {
                MetaVerdict::Restart { ballot, nodes } if nodes.first() == Some(&self.me()) => {
                    self.restart_meta(&base, ballot, nodes).await;
                }
                MetaVerdict::Waits(nodes) if is_overdue && may_log => {
                    logged_at = Some(Instant::now());
                    let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
                    tracing::warn!(
                        waiting_for = nodes.join(","),
                        "the meta group has no quorum; it restarts when most of its voters are up with durability none"
                    );
                }
                _ => {}
            }
        }
    }

    /// The newest topology that any member of the meta group has stored, and the members' status.
    async fn survey_meta(&self) -> Option<(Topology, BTreeMap<NodeId, MetaStatus>)> {
        let stored = self.shared.cluster_state().topology()?;
        let mut base = meta::newest(Topology::clone(&self.topology()), stored);
        let (epoch, changed) = (base.epoch, base.meta.changed);
        let members = base.meta.replicas.values().map(|it| it.node).collect();
        let request = HealRequest::Survey { epoch, changed };
        let mut statuses = BTreeMap::new();
        for (node, answer) in self.ask_heal(members, request, REQUEST_TIMEOUT).await {
            let HealAnswer::Survey(mut status) = answer else {
                continue;
            };
            match status.stored.take().map(|bytes| Topology::decode(&bytes)) {
                Some(Ok(theirs)) if theirs.cluster_id == base.cluster_id => {
                    base = meta::newest(base, theirs);
                }
                Some(_) => continue,
                None => {}
            }
            statuses.insert(node, status);
        }
        if base.epoch > self.topology().epoch {
            self.shared.topology.offer(Arc::new(base.clone()));
        }
        Some((base, statuses))
    }

    /// If this fails, the next survey tries again with a higher ballot.
    async fn restart_meta(
        self: &Rc<Self>,
        from: &Topology,
        ballot: Epoch,
        nodes: BTreeSet<NodeId>,
    ) {
        let Ok(base) = from.encode() else {
            return;
        };
        let request = HealRequest::Promise { ballot, base };
        let mut answers = self.ask_heal(nodes, request, PROMISE_TIMEOUT).await;
        answers.retain(|(_, answer)| *answer == HealAnswer::Promised(true));
        let mut promised: BTreeSet<NodeId> = answers.into_iter().map(|(node, _)| node).collect();
        if !meta::has_quorum(from, &promised) {
            return;
        }
        tracing::warn!(
            stored_epoch = from.epoch.0,
            epoch = ballot.0,
            "the meta group lost its quorum in a restart without a disk; restarting it from the stored topology"
        );
        let next = Arc::new(meta::restarted(from, ballot));
        self.shared.topology.offer(next.clone());
        // The remaining nodes get it from the new leader.
        promised.remove(&self.me());
        self.push_to(promised.into_iter().collect(), &next);
    }
}

fn log_data_loss(command: &HealCommand, topology: &Topology) {
    let (what, mut shards): (_, Vec<GroupId>) = match command {
        HealCommand::SetLeases(_)
        | HealCommand::SetShortLeases
        | HealCommand::ConfirmLeases { .. }
        | HealCommand::DateResets { .. } => return,
        HealCommand::Abandon(shards) => {
            let shards = shards.iter().map(|it| it.0).collect();
            ("dropping the remaining replicas", shards)
        }
        HealCommand::Reset(shards) => {
            let shards = shards.iter().map(|it| it.0).collect();
            ("restarting empty, all keys are gone", shards)
        }
    };
    // A group that has joined another one has no keys to lose.
    let with_keys = topology.groups_of_shards();
    shards.retain(|it| with_keys.contains(it));
    if !shards.is_empty() {
        let shards = named_few(&shards, NAMED_MAX);
        tracing::warn!(shards, "quorum lost; {what}");
    }
}

//! Routes admin requests: most go to the meta leader, some run on the node that received them.
//!
//! A read that reaches no leader (`to_leader.rs`) falls back to this node's own view
//! (`status/local_view.rs`).

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfort_node::api::{OperatorAnswer, OperatorRequest, PendingAdminRequest, Refusal};
use ringfort_node::health::config_view::node_settings;
use ringfort_node::monotonic_clock;
use ringfort_node::os::tasks::spawn_local;
use tokio::sync::{mpsc, Semaphore};
use tokio::time::sleep;

use super::{invalid, no_leader, OperatorResult};
use crate::service::status::overview::Overview;
use crate::service::ControlPlane;
use crate::wire::Attempt;

const REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// How often a new leader checks whether all nodes have reported.
const REPORTS_POLL: Duration = Duration::from_millis(50);
/// A shard that has been leaderless for less than this is in a transfer or an election.
const LEADERLESS_GRACE_US: u64 = 2_000_000;

fn is_unavailable(answer: &OperatorAnswer) -> bool {
    matches!(answer, OperatorAnswer::Refused(error) if error.kind == Refusal::Unavailable)
}

impl ControlPlane {
    /// Serves the admin requests that this node receives from its own clients.
    pub(crate) async fn serve_admin(
        self: Rc<Self>,
        mut queue: mpsc::Receiver<PendingAdminRequest>,
    ) {
        let permits = Arc::new(Semaphore::new(REQUESTS_IN_FLIGHT_MAX));
        while let Some(mut pending) = queue.recv().await {
            let (plane, permit) = (self.clone(), permits.clone().acquire_owned().await);
            spawn_local(async move {
                let request = pending.request.clone();
                // These change nothing, so they are cancelled when the caller goes away.
                let is_read =
                    request.is_view() || matches!(request, OperatorRequest::Verify { .. });
                tokio::select! {
                    answer = plane.route(&request) => pending.answer(answer),
                    () = pending.gone(), if is_read => {}
                }
                drop(permit);
            });
        }
    }

    async fn route(&self, request: &OperatorRequest) -> OperatorAnswer {
        use OperatorRequest as Request;
        let result = match request {
            Request::Recover {
                lost,
                accept_data_loss,
            } => self.recover(lost, *accept_data_loss).await,
            Request::Shards => Ok(self.all_shards().await),
            Request::Dashboard => Ok(self.dashboard().await),
            Request::Cache { database, since } => Ok(self.cache(*database, *since).await),
            Request::Keys => Ok(self.key_survey().await),
            Request::Positions => Ok(OperatorAnswer::Positions(self.positions().await)),
            Request::Verify { shard } => self.verify(*shard).await,
            Request::Split { shard, at } => self.split(*shard, *at).await,
            Request::Config { pattern } => self.config(pattern).await,
            Request::Configure { set, unset } => self.configure(set, unset).await,
            Request::Clients { command } => Ok(self.run_on_other_nodes(command).await),
            request => Ok(self.ask_leader(request).await),
        };
        let mut answer = result.unwrap_or_else(OperatorAnswer::Refused);
        if request.is_view() && is_unavailable(&answer) && self.topology().is_formed() {
            answer = (self.local_view(request)).unwrap_or_else(OperatorAnswer::Refused);
            if let OperatorAnswer::Dashboard(view) = &mut answer {
                view.activity = self.own_activity().await;
            }
        }
        answer
    }

    /// Fetches all shards from the leader, page by page.
    pub(crate) async fn all_shards(&self) -> OperatorAnswer {
        let mut all = Vec::new();
        loop {
            let first = all.len() as u32;
            let request = OperatorRequest::ShardsFrom { first };
            match self.ask_leader(&request).await {
                OperatorAnswer::Shards(page) if page.is_empty() => break,
                OperatorAnswer::Shards(page) => all.extend(page),
                other => return other,
            }
        }
        OperatorAnswer::Shards(all)
    }

    /// Answers without forwarding: a request about this node, or any other as the meta leader.
    pub(crate) async fn answer_here(
        &self,
        request: &OperatorRequest,
        attempt: Option<Attempt>,
    ) -> OperatorAnswer {
        use OperatorRequest as Request;
        let result = match request {
            Request::Activity => Ok(OperatorAnswer::Activity(self.own_activity().await)),
            Request::NodeCache { database, since } => {
                let view = self.shared.cache_view(*database, *since);
                Ok(OperatorAnswer::Cache(Box::new(view)))
            }
            Request::NodeKeys => Ok(OperatorAnswer::Keys(self.own_key_survey().await)),
            Request::NodePositions => Ok(OperatorAnswer::Positions(self.own_positions().await)),
            Request::NodeSettings => Ok(OperatorAnswer::NodeSettings(node_settings(&self.shared))),
            Request::NodeClients { command } => self.run_for_other_node(command).await,
            Request::SampleBytes { shard } => {
                (self.sample_own_bytes(*shard).await).map(OperatorAnswer::Sample)
            }
            Request::SampleRequests { slots } => Ok(OperatorAnswer::Sample(
                self.sample_own_requests(slots.0..=slots.1).await,
            )),
            // An answer that commits nothing is current only if no later leader exists.
            _ if !self.has_meta_lease() => Err(no_leader()),
            Request::Cluster
            | Request::Node { .. }
            | Request::ShardsFrom { .. }
            | Request::Shard { .. } => self.with_overview(|all| all.answer(request)).await,
            Request::Dashboard => self.dashboard_as_leader().await,
            Request::Drain { node, force } => self.drain(node, *force).await,
            Request::Undrain { node } => self.undrain(node).await,
            Request::Remove { node } => self.remove(node).await,
            Request::Transfer { shard, to } => self.transfer(*shard, to).await,
            Request::Split { shard, at } => self.begin_split(*shard, *at).await,
            Request::PlanAdd {
                count,
                weight,
                zone,
            } => self.plan_add(*count, *weight, zone).await,
            Request::PlanRemove { node, force } => self.plan_remove(node, *force).await,
            Request::PlanReplicas { count } => self.plan_replicas(*count).await,
            Request::SetReplicas { count } => self.set_replicas(*count).await,
            Request::Rebalance => self.rebalance().await,
            Request::Functions { command } => self.change_functions(command, attempt).await,
            Request::Indexes { command } => self.change_indexes(command, attempt).await,
            Request::Users { command } => self.change_users(command, attempt).await,
            Request::FlushScripts => self.flush_scripts(attempt).await,
            Request::DelayedFlush { step } => self.take_flush_step(*step, attempt).await,
            Request::SwitchMaster => self.switch_master(attempt).await,
            Request::Settings { set } => self.change_settings(set).await,
            Request::Configure { set, unset } => self.store_settings(set, unset, attempt).await,
            // `route` handles these on the node that receives them.
            Request::Shards
            | Request::Cache { .. }
            | Request::Keys
            | Request::Positions
            | Request::Config { .. }
            | Request::Clients { .. }
            | Request::Verify { .. }
            | Request::Recover { .. } => Err(invalid("this request cannot be forwarded")),
        };
        result.unwrap_or_else(OperatorAnswer::Refused)
    }

    /// Runs `read` on the meta leader's view of the cluster. A new leader first waits until every
    /// node has reported or counts as down.
    pub(crate) async fn with_overview<T>(
        &self,
        read: impl Fn(&Overview) -> OperatorResult<T>,
    ) -> OperatorResult<T> {
        let limits = self.limits();
        loop {
            let topology = self.topology();
            let result = self.as_leader(|state, now| {
                let controller = &state.controller;
                if state.is_new(now, &limits) {
                    let reported = controller.reports().map(|(report, _)| report.node.id);
                    let reported: BTreeSet<_> = reported.collect();
                    if !topology.nodes.keys().all(|id| reported.contains(id)) {
                        return None;
                    }
                }
                let reports = controller.reports();
                let reports = reports.filter(|(it, _)| topology.nodes.contains_key(&it.node.id));
                let reports = reports.filter_map(|(report, _)| {
                    let at = state.reported_at.get(&report.node.id)?;
                    Some((report, monotonic_clock().since_us(*at)))
                });
                let mut all =
                    Overview::new(&topology, self.me(), reports, limits.node_down_after_us);
                all.electing = controller.lately_led(LEADERLESS_GRACE_US, now).collect();
                all.clocks = controller.clocks(&topology, now).collect();
                all.majority_clock_us = controller.clock_of_most(&topology, now);
                all.leader_reasons = controller.leader_reasons().clone();
                all.layout_change = controller.change_reason(all.topology);
                all.shortage = controller.shortage().clone();
                let usage = |id: &_| Some((*id, controller.usage_of(*id)?));
                all.usage = topology.nodes.keys().filter_map(usage).collect();
                all.skewed_shards = state.auto_split.skewed_shards();
                all.backup_log = self.shared.backups.log_state();
                Some(read(&all))
            });
            match result.ok_or_else(no_leader)? {
                Some(result) => return result,
                None => sleep(REPORTS_POLL).await,
            }
        }
    }
}

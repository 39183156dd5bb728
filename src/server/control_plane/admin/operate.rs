//! Routes admin requests: most go to the meta leader, some run on the node that received them.
//!
//! A read is retried if the leader is lost, and falls back to this node's own view
//! (`status/local_view.rs`). A change whose response is lost is never retried: its outcome is
//! reported as unknown.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfort_node::api::{OperatorAnswer, OperatorQuestion, PendingQuestion, Refusal};
use ringfort_node::health::config_view::node_settings;
use ringfort_node::monotonic_clock;
use tokio::sync::{mpsc, Semaphore};
use tokio::time::{sleep, Instant};

use super::{invalid, no_leader, unavailable, unknown_outcome, OperatorResult};
use crate::control_plane::rpc::CallError;
use crate::control_plane::status::overview::Overview;
use crate::control_plane::ControlPlane;
use crate::peer::control::{ControlRequest, Response};
use crate::tasks::spawn_local;

const REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// How long a request waits for a leader. An election takes less.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// How long a read waits for a leader before it falls back to this node's view.
const VIEW_LEADER_WAIT: Duration = Duration::from_secs(2);
/// The backoff starts short, because a single node elects itself almost immediately.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(100);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a new leader checks whether all nodes have reported.
const REPORTS_POLL: Duration = Duration::from_millis(50);
/// A shard that has been leaderless for less than this is in a transfer or an election.
const LEADERLESS_GRACE_US: u64 = 2_000_000;

fn is_unavailable(answer: &OperatorAnswer) -> bool {
    matches!(answer, OperatorAnswer::Refused(error) if error.kind == Refusal::Unavailable)
}

impl ControlPlane {
    /// Serves the admin requests that this node receives from its own clients.
    pub(crate) async fn serve_admin(self: Rc<Self>, mut queue: mpsc::Receiver<PendingQuestion>) {
        let permits = Arc::new(Semaphore::new(REQUESTS_IN_FLIGHT_MAX));
        while let Some(mut pending) = queue.recv().await {
            let (plane, permit) = (self.clone(), permits.clone().acquire_owned().await);
            spawn_local(async move {
                let question = pending.question.clone();
                // These change nothing, so they are cancelled when the caller goes away.
                let is_read =
                    question.is_view() || matches!(question, OperatorQuestion::Verify { .. });
                tokio::select! {
                    answer = plane.route(&question) => pending.answer(answer),
                    () = pending.gone(), if is_read => {}
                }
                drop(permit);
            });
        }
    }

    async fn route(&self, question: &OperatorQuestion) -> OperatorAnswer {
        use OperatorQuestion as Question;
        let result = match question {
            Question::Recover {
                lost,
                accept_data_loss,
            } => self.recover(lost, *accept_data_loss).await,
            Question::Shards => Ok(self.all_shards().await),
            Question::Dashboard => Ok(self.dashboard().await),
            Question::Cache { database, since } => Ok(self.cache(*database, *since).await),
            Question::Keys => Ok(self.key_survey().await),
            Question::Verify { shard } => self.verify(*shard).await,
            Question::Split { shard, at } => self.split(*shard, *at).await,
            Question::Config { pattern } => self.config(pattern).await,
            Question::Configure { set, unset } => self.configure(set, unset).await,
            Question::Clients { command } => Ok(self.run_on_other_nodes(command).await),
            question => Ok(self.ask_leader(question).await),
        };
        let mut answer = result.unwrap_or_else(OperatorAnswer::Refused);
        if question.is_view() && is_unavailable(&answer) && self.topology().is_formed() {
            answer = (self.local_view(question)).unwrap_or_else(OperatorAnswer::Refused);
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
            let question = OperatorQuestion::ShardsFrom { first };
            match self.ask_leader(&question).await {
                OperatorAnswer::Shards(page) if page.is_empty() => break,
                OperatorAnswer::Shards(page) => all.extend(page),
                other => return other,
            }
        }
        OperatorAnswer::Shards(all)
    }

    /// Has the meta leader answer, and retries for a while if there is none.
    pub(crate) async fn ask_leader(&self, question: &OperatorQuestion) -> OperatorAnswer {
        let deadline = match question.is_view() {
            true => Instant::now() + VIEW_LEADER_WAIT,
            false => Instant::now() + LEADER_WAIT,
        };
        let mut backoff = BACKOFF_MIN;
        loop {
            let answer = match self.is_leader() {
                true => self.answer_here(question).await,
                false => (self.forward(question).await).unwrap_or_else(OperatorAnswer::Refused),
            };
            if !is_unavailable(&answer) || Instant::now() >= deadline {
                return answer;
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn forward(&self, question: &OperatorQuestion) -> OperatorResult {
        let leader = self.leader().filter(|id| *id != self.me());
        let leader = leader.ok_or_else(no_leader)?;
        let address = self.address_of(leader).ok_or_else(no_leader)?;
        let request = ControlRequest::Operate(Box::new(question.clone()));
        let error = match self.call(leader, &request, FORWARD_TIMEOUT).await {
            Ok(Response::Operate(answer)) => return Ok(*answer),
            other => other.err().unwrap_or(CallError::Unexpected),
        };
        let reason = format!("request to the cluster leader {leader} at {address} failed: {error}");
        Err(match error {
            CallError::Encode(_) => invalid("the request is too large"),
            CallError::Rejected(_) | CallError::NotAMember => unavailable(reason),
            CallError::Transport(error) if error.is_certainly_unseen() => {
                self.leader_hint.set(None);
                unavailable(reason)
            }
            _ if question.changes() => unknown_outcome(&reason),
            _ => unavailable(reason),
        })
    }

    /// Answers without forwarding: a request about this node, or any other as the meta leader.
    pub(crate) async fn answer_here(&self, question: &OperatorQuestion) -> OperatorAnswer {
        use OperatorQuestion as Question;
        let result = match question {
            Question::Activity => Ok(OperatorAnswer::Activity(self.own_activity().await)),
            Question::NodeCache { database, since } => {
                let view = self.shared.cache_view(*database, *since);
                Ok(OperatorAnswer::Cache(Box::new(view)))
            }
            Question::NodeKeys => Ok(OperatorAnswer::Keys(self.own_key_survey().await)),
            Question::NodeSettings => Ok(OperatorAnswer::NodeSettings(node_settings(&self.shared))),
            Question::NodeClients { command } => self.run_for_other_node(command),
            Question::SampleBytes { shard } => {
                (self.sample_own_bytes(*shard).await).map(OperatorAnswer::Sample)
            }
            Question::SampleRequests { slots } => Ok(OperatorAnswer::Sample(
                self.sample_own_requests(slots.0..=slots.1).await,
            )),
            _ if !self.is_leader() => Err(no_leader()),
            Question::Cluster
            | Question::Node { .. }
            | Question::ShardsFrom { .. }
            | Question::Shard { .. } => self.with_overview(|all| all.answer(question)).await,
            Question::Dashboard => self.dashboard_as_leader().await,
            Question::Drain { node, force } => self.drain(node, *force).await,
            Question::Undrain { node } => self.undrain(node).await,
            Question::Remove { node } => self.remove(node).await,
            Question::Transfer { shard, to } => self.transfer(*shard, to).await,
            Question::Split { shard, at } => self.begin_split(*shard, *at).await,
            Question::PlanAdd {
                count,
                weight,
                zone,
            } => self.plan_add(*count, *weight, zone).await,
            Question::PlanRemove { node, force } => self.plan_remove(node, *force).await,
            Question::Rebalance => self.rebalance(),
            Question::Functions { command } => self.change_functions(command).await,
            Question::Users { command } => self.change_users(command).await,
            Question::FlushScripts => self.flush_scripts().await,
            Question::SwitchMaster => self.switch_master().await,
            Question::Settings { set } => self.change_settings(set).await,
            Question::Configure { set, unset } => self.store_settings(set, unset).await,
            // `route` handles these on the node that receives them.
            Question::Shards
            | Question::Cache { .. }
            | Question::Keys
            | Question::Config { .. }
            | Question::Clients { .. }
            | Question::Verify { .. }
            | Question::Recover { .. } => Err(invalid("this request cannot be forwarded")),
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

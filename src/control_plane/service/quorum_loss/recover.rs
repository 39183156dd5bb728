//! `ringfort recover`: forces groups that have permanently lost their quorum to continue on the
//! surviving replicas. The node that receives the request coordinates; `ringfort_cluster::recover`
//! makes the decisions. Every step is idempotent, so any survivor can resume an interrupted run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::meta::Recovery;
use ringfort_cluster::recover::{
    decide, strangers, Choose, Chosen, Obstacle, RecoverAnswer, RecoverRequest, RecoveryPlan, Yield,
};
use ringfort_cluster::suspects::{ReplicaStatuses, GROUPS_PER_REQUEST_MAX};
use ringfort_cluster::topology::{Topology, META_GROUP};
use ringfort_cluster::{GroupId, NodeId, ReplicaId};
use ringfort_node::api::{OperatorAnswer, OperatorError, RecoverView, RecoveredGroup, Refusal};
use ringfort_node::os::tasks::{join_all, poll_until};
use ringfort_node::recovery::named;
use tokio::time::{sleep, Instant};

use crate::calls::CallError;
use crate::service::admin::names::{find_node, find_removed};
use crate::service::admin::{conflict, invalid, no_leader, OperatorResult};
use crate::service::ControlPlane;
use crate::wire::{ControlRequest, Response};

/// A node listed as lost must stay silent for this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// For one request. A survivor writes and applies a change before it responds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// How long the followers of a lost leader may take to notice that it is gone.
const FAILURE_DETECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an election may take on a busy machine.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long recovering the data groups may take.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);
/// How often a survey starts over because it has found a newer topology.
const SURVEY_ATTEMPTS_MAX: usize = 5;
/// Nodes listed in one message.
const NAMED_MAX: usize = 5;

const DRY_RUN_NOTE: &str =
    "Nothing was changed. To recover, run the command again with --accept-data-loss.";
const DATA_NOTE: &str = "All data on the surviving nodes is kept. Acknowledged writes that only the lost nodes had are gone; there is no way to tell whether there were any.";
const EMPTY_NOTE: &str =
    "The empty shards had replicas only on the lost nodes: all their keys are gone.";
const RESTART_NOTE: &str = "Never restart a lost node with its old data: enough of them could form a second, diverging cluster. With an empty --dir, each can join as a new node.";

/// The recovery plan for every group, based on the survivors' replicas.
struct Survey {
    topology: Arc<Topology>,
    survivors: BTreeSet<NodeId>,
    plans: BTreeMap<GroupId, Result<RecoveryPlan, Obstacle>>,
    /// Replicas that survivors know and the topology does not.
    strangers: Vec<(GroupId, ReplicaId)>,
}

impl Survey {
    /// The groups that continue from one chosen replica.
    fn forced(&self) -> impl Iterator<Item = (GroupId, &Chosen)> {
        self.plans.iter().filter_map(|(group, plan)| match plan {
            Ok(RecoveryPlan::Force(chosen)) => Some((*group, &**chosen)),
            _ => None,
        })
    }

    /// The groups without any surviving replica.
    fn emptied(&self) -> impl Iterator<Item = GroupId> + '_ {
        let plans = self.plans.iter();
        plans.filter_map(|(group, plan)| {
            matches!(plan, Ok(RecoveryPlan::RestartEmpty)).then_some(*group)
        })
    }

    /// Describes the first group for which there is no plan yet.
    fn obstacle(&self) -> Option<String> {
        let mut plans = self.plans.iter();
        plans.find_map(|(id, plan)| Some(format!("{}: {}", named(&[*id]), plan.as_ref().err()?)))
    }

    fn view(&self, lost: &BTreeSet<NodeId>, done: bool) -> RecoverView {
        let shards_of = |groups: &[GroupId]| -> Vec<u32> {
            let shards = self.topology.shards_of(groups);
            shards.iter().map(|it| it.0.into()).collect()
        };
        let group = |(group, chosen): (GroupId, &Chosen)| RecoveredGroup {
            shard: shards_of(&[group]).first().copied(),
            shards: shards_of(&[group]),
            node: chosen.node.to_string(),
            term: chosen.status.last.0 .0,
            index: chosen.status.last.1 .0,
            committed: chosen.status.committed.0,
            suspect: chosen.status.suspect,
            others: chosen.others.keys().map(NodeId::to_string).collect(),
        };
        let emptied: Vec<GroupId> = self.emptied().collect();
        let empty_shards = shards_of(&emptied);
        // The source of a recent join has no shards left.
        let is_listed = |it: &(GroupId, _)| it.0 == META_GROUP || !shards_of(&[it.0]).is_empty();
        let groups: Vec<RecoveredGroup> = self.forced().filter(is_listed).map(group).collect();
        let dry_run = (!done).then_some(DRY_RUN_NOTE);
        let empty = (!empty_shards.is_empty()).then_some(EMPTY_NOTE);
        let notes = [dry_run, Some(DATA_NOTE), empty, Some(RESTART_NOTE)];
        RecoverView {
            done,
            lost: lost.iter().map(NodeId::to_string).collect(),
            left_alone: (self.plans.len() - self.forced().count() - emptied.len()) as u32,
            empty_groups: emptied.len() as u32,
            notes: notes.into_iter().flatten().map(String::from).collect(),
            groups,
            empty_shards,
        }
    }
}

fn list(nodes: &BTreeSet<NodeId>) -> String {
    let names: Vec<String> = nodes
        .iter()
        .take(NAMED_MAX)
        .map(NodeId::to_string)
        .collect();
    match nodes.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

fn incomplete(why: String) -> OperatorError {
    let reason = format!("recovery is incomplete: {why}; run it again with the same nodes");
    OperatorError::new(Refusal::Unknown, reason)
}

impl ControlPlane {
    /// Continues without the named nodes. Unless `accepts_loss`, only returns the plan.
    pub(crate) async fn recover(&self, names: &[String], accepts_loss: bool) -> OperatorResult {
        let lost = &self.resolve_lost(names)?;
        let busy = |_| conflict("this node is already running a recovery; wait until it ends");
        let _permit = self.recovering.try_acquire().map_err(busy)?;
        self.check_silent(lost).await?;
        let survey = self.stable_survey(lost).await?;
        if survey.forced().next().is_none() && survey.emptied().next().is_none() {
            return Err(conflict(format!(
                "nothing to recover: every group has a quorum without {}; remove a dead node with `ringfort node remove ID --force`",
                list(lost)
            )));
        }
        if survey.emptied().any(|group| group == META_GROUP) {
            return Err(conflict(
                "the cluster cannot be recovered: no surviving node has a replica of the meta group, which stores the cluster's topology",
            ));
        }
        let view = survey.view(lost, accepts_loss);
        if accepts_loss {
            tracing::warn!(
                lost = list(lost),
                "starting forced recovery at the operator's request"
            );
            self.recover_meta_group(lost, &survey).await?;
            self.recover_groups(lost, survey.emptied().collect())
                .await?;
        }
        Ok(OperatorAnswer::Recover(Box::new(view)))
    }

    fn resolve_lost(&self, names: &[String]) -> OperatorResult<BTreeSet<NodeId>> {
        let topology = self.topology();
        // A run that resumes an interrupted one may name nodes that are already removed.
        let resolve = |name: &String| match find_removed(&topology, name) {
            Some(id) => Ok(id),
            None => find_node(&topology, name).map(|node| node.id),
        };
        let lost: BTreeSet<NodeId> = names.iter().map(resolve).collect::<Result<_, _>>()?;
        if lost.is_empty() {
            return Err(invalid("list the nodes that are permanently lost"));
        }
        if lost.contains(&self.me()) {
            return Err(invalid(
                "the node that received this request is not lost: it is running",
            ));
        }
        Ok(lost)
    }

    /// Fails if a node that is listed as lost responds, even with a rejection.
    async fn check_silent(&self, lost: &BTreeSet<NodeId>) -> OperatorResult<()> {
        let probe = ControlRequest::Recover(RecoverRequest::Tell {
            lost: Vec::new(),
            known: self.topology().epoch,
            groups: Vec::new(),
        });
        let responses = join_all(lost.iter().map(|id| self.call(*id, &probe, PROBE_TIMEOUT)));
        for (id, response) in lost.iter().zip(responses.await) {
            if matches!(response, Ok(_) | Err(CallError::Rejected(_))) {
                return Err(conflict(format!(
                    "node {id} is listed as lost but still responds: stop it first"
                )));
            }
        }
        Ok(())
    }

    /// Repeats the survey until no replica believes in a lost leader any more.
    async fn stable_survey(&self, lost: &BTreeSet<NodeId>) -> OperatorResult<Survey> {
        let deadline = Instant::now() + FAILURE_DETECTION_TIMEOUT;
        loop {
            let survey = self.survey(lost).await?;
            match survey.obstacle() {
                None => return Ok(survey),
                Some(why) if Instant::now() >= deadline => return Err(conflict(why)),
                Some(_) => sleep(POLL).await,
            }
        }
    }

    async fn survey(&self, lost: &BTreeSet<NodeId>) -> OperatorResult<Survey> {
        for _ in 0..SURVEY_ATTEMPTS_MAX {
            let topology = self.topology();
            let nodes = topology.nodes.keys().copied();
            let survivors: BTreeSet<NodeId> = nodes.filter(|id| !lost.contains(id)).collect();
            let mut statuses = self.poll_survivors(&topology, &survivors, lost).await?;
            if self.topology().epoch != topology.epoch {
                continue;
            }
            let (mut plans, mut unknown) = (BTreeMap::new(), Vec::new());
            for (group, place) in topology.places() {
                let statuses = statuses.entry(group).or_default();
                plans.insert(group, decide(place, &survivors, statuses));
                unknown.extend(strangers(place, statuses).into_iter().map(|id| (group, id)));
            }
            return Ok(Survey {
                topology,
                survivors,
                plans,
                strangers: unknown,
            });
        }
        Err(conflict(
            "the topology keeps changing, so the cluster still has a quorum",
        ))
    }

    /// Collects the status of all replicas on the survivors, and any newer topology that they have.
    async fn poll_survivors(
        &self,
        topology: &Topology,
        survivors: &BTreeSet<NodeId>,
        lost: &BTreeSet<NodeId>,
    ) -> OperatorResult<BTreeMap<GroupId, ReplicaStatuses>> {
        let groups: Vec<GroupId> = topology.places().map(|(group, _)| group).collect();
        let mut answers = Vec::new();
        for groups in groups.chunks(GROUPS_PER_REQUEST_MAX) {
            let requests = survivors.iter().map(|id| (*id, groups.to_vec())).collect();
            let request = |groups| RecoverRequest::Tell {
                lost: lost.iter().copied().collect(),
                known: topology.epoch,
                groups,
            };
            answers.extend(self.ask_survivors(requests, request).await);
        }
        let mut statuses = BTreeMap::<GroupId, ReplicaStatuses>::new();
        let mut silent = BTreeSet::new();
        for (node, answer) in answers {
            let Ok(RecoverAnswer::Statuses {
                linked,
                newest,
                groups,
            }) = answer
            else {
                silent.insert(node);
                continue;
            };
            if let Some(id) = linked.first() {
                return Err(conflict(format!("node {id} is listed as lost but is still connected to node {node}: stop it first")));
            }
            if let Some(Ok(newer)) = newest.map(|bytes| Topology::decode(&bytes)) {
                self.shared.topology.offer(Arc::new(newer));
            }
            for (group, status) in groups {
                statuses.entry(group).or_default().insert(node, status);
            }
        }
        if !silent.is_empty() {
            return Err(conflict(format!(
                "node {} does not answer and may have data that the others lack: start it, or list it as lost too",
                list(&silent)
            )));
        }
        Ok(statuses)
    }

    /// Gives the meta group a leader if it needs one, and commits the recovery to the topology.
    async fn recover_meta_group(
        &self,
        lost: &BTreeSet<NodeId>,
        survey: &Survey,
    ) -> OperatorResult<()> {
        let leader = match survey.forced().find(|(group, _)| *group == META_GROUP) {
            Some(meta) => {
                self.force(&[meta]).await;
                meta.1.node
            }
            None => {
                // If a lost node was the leader, the survivors may still be electing a successor.
                let leader = || self.leader().filter(|leader| !lost.contains(leader));
                (poll_until(ELECTION_TIMEOUT, POLL, leader).await).ok_or_else(no_leader)?
            }
        };
        let survivors: Vec<NodeId> = survey.survivors.iter().copied().collect();
        let emptied = survey.emptied().filter_map(|group| {
            let replica = survey.topology.place(group)?.next_replica;
            Some((
                group,
                survivors[group.0 as usize % survivors.len()],
                replica,
            ))
        });
        let request = RecoverRequest::Settle(Recovery {
            lost: lost.iter().copied().collect(),
            newest: survey.topology.encode().ok(),
            restart_empty: emptied.collect(),
            strangers: survey.strangers.clone(),
        });
        let why = match self.ask_survivor(leader, request).await {
            Ok(RecoverAnswer::Settled(None)) => return Ok(()),
            Ok(RecoverAnswer::Settled(Some(why))) => why,
            other => other.err().unwrap_or(CallError::Unexpected).to_string(),
        };
        Err(incomplete(format!(
            "the cluster leader {leader} did not commit it ({why})"
        )))
    }

    /// Forces the groups that lack a quorum, and waits until the `emptied` ones have restarted.
    async fn recover_groups(
        &self,
        lost: &BTreeSet<NodeId>,
        emptied: BTreeSet<GroupId>,
    ) -> OperatorResult<()> {
        let deadline = Instant::now() + GROUPS_TIMEOUT;
        loop {
            let why = match self.survey(lost).await {
                Ok(survey) => {
                    let forced: Vec<_> = survey.forced().collect();
                    self.force(&forced).await;
                    let is_restarting = survey.emptied().any(|group| emptied.contains(&group));
                    match survey.obstacle() {
                        Some(why) => why,
                        None if forced.is_empty() && !is_restarting => return Ok(()),
                        None => "some groups still have no quorum".into(),
                    }
                }
                Err(error) => error.reason,
            };
            if Instant::now() >= deadline {
                return Err(incomplete(format!("it timed out ({why})")));
            }
            sleep(POLL).await;
        }
    }

    /// Has all other replicas of each group yield, and then makes the chosen one the only voter.
    /// The next survey finds the groups for which this fails.
    async fn force(&self, groups: &[(GroupId, &Chosen)]) {
        let mut yields = BTreeMap::<NodeId, Vec<Yield>>::new();
        for &(group_id, chosen) in groups {
            for (node, status) in &chosen.others {
                yields.entry(*node).or_default().push(Yield {
                    group: group_id,
                    replica: status.replica,
                    last: status.last,
                    to: chosen.status.replica,
                    term: chosen.term,
                });
            }
        }
        let mut yielded = BTreeSet::new();
        for (node, answer) in self.ask_survivors(yields, RecoverRequest::Yield).await {
            if let Ok(RecoverAnswer::Yielded(groups)) = answer {
                yielded.extend(groups.into_iter().map(|group| (group, node)));
            }
        }
        let mut choices = BTreeMap::<NodeId, Vec<Choose>>::new();
        for &(group_id, chosen) in groups {
            if (chosen.others.keys()).all(|node| yielded.contains(&(group_id, *node))) {
                choices.entry(chosen.node).or_default().push(Choose {
                    group: group_id,
                    replica: chosen.status.replica,
                    last: chosen.status.last,
                    term: chosen.force.term,
                    learners: chosen.force.learners.clone(),
                    epoch: chosen.force.epoch,
                });
            }
        }
        for (node, answer) in self.ask_survivors(choices, RecoverRequest::Choose).await {
            match answer {
                Ok(RecoverAnswer::Chosen(groups)) if !groups.is_empty() => {
                    let groups = named(&groups);
                    tracing::warn!(%node, groups, "recovered from the most up-to-date survivor");
                }
                Ok(_) => {}
                Err(error) => tracing::warn!(%node, %error, "survivor did not take over; retrying"),
            }
        }
    }

    /// Sends each node its items concurrently, split into requests of a bounded size.
    pub(super) async fn ask_survivors<T: Clone>(
        &self,
        by_node: BTreeMap<NodeId, Vec<T>>,
        request: impl Fn(Vec<T>) -> RecoverRequest,
    ) -> Vec<(NodeId, Result<RecoverAnswer, CallError>)> {
        let mut calls = Vec::new();
        for (node, items) in by_node {
            for chunk in items.chunks(GROUPS_PER_REQUEST_MAX) {
                let call = self.ask_survivor(node, request(chunk.to_vec()));
                calls.push(async move { (node, call.await) });
            }
        }
        join_all(calls).await
    }

    /// `node` may be this node.
    async fn ask_survivor(
        &self,
        node: NodeId,
        request: RecoverRequest,
    ) -> Result<RecoverAnswer, CallError> {
        if node == self.me() {
            return Ok(self.handle_recover(request).await);
        }
        let control = ControlRequest::Recover(request);
        match self.call(node, &control, REQUEST_TIMEOUT).await? {
            Response::Recover(answer) => Ok(answer),
            _ => Err(CallError::Unexpected),
        }
    }
}

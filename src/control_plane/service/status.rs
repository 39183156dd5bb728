//! Serves `status` and the dashboard without depending on a worker. The answer is the leader's view
//! of the cluster plus every node's health report, or a view built from the reports alone while a
//! stalled node blocks the leader's.

mod cache;
mod certificates;
pub(super) mod dashboard;
pub(super) mod health;
pub(super) mod leaders;
mod local_view;
pub(super) mod overview;
mod problems;
mod restarts;
pub(super) mod room;
pub(super) mod skew;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::{NodeId, Term};
use ringfort_controller::{GroupReport, NodeLoad, NodeReport};
use ringfort_node::api::{
    ClusterView, HealthReport, NodeProblem, NodeState, OperatorAnswer, OperatorRequest,
    PendingAdminRequest, Refusal, SettingView, Severity,
};
use ringfort_node::health::config_view::config_view;
use ringfort_node::health::kind;
use ringfort_node::peer::ProbeError;
use ringfort_node::Shared;
use tokio::sync::{mpsc, Mutex, Semaphore};
use tokio::time::{timeout_at, Instant};

use super::admin::names::display_name;
use super::admin::unavailable;
use health::{probe_all, HealthProbe};
use local_view::{inferred_leader, inferred_report};
use overview::Overview;
use problems::{down_prefix, refuses_writes_prefix};

const REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// How long the leader's view may take before a stalled node is blamed.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// Dashboards poll, so they share a survey for this long.
const DASHBOARD_SURVEY_AGE: Duration = Duration::from_secs(1);

/// The health of all nodes at one time.
struct Survey {
    me: NodeId,
    topology: Arc<Topology>,
    nodes: Vec<(Node, HealthProbe)>,
    began: Instant,
}

struct Status {
    shared: Arc<Shared>,
    /// Locked during a survey, so that concurrent requests share one.
    last: Mutex<Option<Arc<Survey>>>,
}

/// Opens the queue for `status` at once, and returns the task that serves it, which must not run on
/// a worker thread. Call it before the workers start, or they would answer without a survey.
pub fn serve_status(shared: &Arc<Shared>) -> impl Future<Output = ()> {
    health::offer_report(shared);
    let (queue, shared) = (shared.health.admin_queue.open(), shared.clone());
    async move {
        if let Some(queue) = queue {
            serve_requests(shared, queue).await;
        }
    }
}

async fn serve_requests(shared: Arc<Shared>, mut queue: mpsc::Receiver<PendingAdminRequest>) {
    let last = Mutex::default();
    let status = Arc::new(Status { shared, last });
    let permits = Arc::new(Semaphore::new(REQUESTS_IN_FLIGHT_MAX));
    while let Some(mut pending) = queue.recv().await {
        let (status, permit) = (status.clone(), permits.clone().acquire_owned().await);
        tokio::spawn(async move {
            let request = pending.request.clone();
            tokio::select! {
                answer = status.answer(&request) => pending.answer(answer),
                () = pending.gone() => {}
            }
            drop(permit);
        });
    }
}

impl Status {
    async fn answer(&self, request: &OperatorRequest) -> OperatorAnswer {
        let mut from_leader = self.shared.admin_queue.ask(request.clone());
        let age_max = match request {
            OperatorRequest::Cluster => Duration::ZERO,
            OperatorRequest::Dashboard => DASHBOARD_SURVEY_AGE,
            // These list no problems, so they need a survey only if the leader is late.
            _ => match timeout_at(Instant::now() + LEADER_TIMEOUT, &mut from_leader).await {
                Ok(OperatorAnswer::Refused(error)) if error.kind == Refusal::Unavailable => {
                    let survey = self.survey(Duration::ZERO).await;
                    return survey.answer_if_stalled(request).unwrap_or(error.into());
                }
                Ok(answer) => return answer,
                Err(_) => Duration::ZERO,
            },
        };
        loop {
            let deadline = Instant::now() + LEADER_TIMEOUT;
            let survey = self.survey(age_max).await;
            let mut answer = match timeout_at(deadline, &mut from_leader).await {
                // The queue of a blocked worker fills up, and then rejects requests.
                Ok(OperatorAnswer::Refused(error)) if error.kind == Refusal::Unavailable => {
                    survey.answer_if_stalled(request).unwrap_or(error.into())
                }
                Ok(answer) => answer,
                Err(_) => match survey.answer_if_stalled(request) {
                    Some(answer) => answer,
                    None => continue,
                },
            };
            if let OperatorAnswer::Cluster(view) = &mut answer {
                survey.add_problems(view);
                view.differing_settings = Some(survey.differing_settings());
            } else if let OperatorAnswer::Dashboard(view) = &mut answer {
                survey.add_problems(&mut view.cluster);
            }
            return answer;
        }
    }

    async fn survey(&self, age_max: Duration) -> Arc<Survey> {
        let requested = Instant::now();
        let mut last = self.last.lock().await;
        if let Some(survey) = last.as_ref().filter(|it| it.began + age_max > requested) {
            return survey.clone();
        }
        let (topology, began) = (self.shared.topology.current(), Instant::now());
        let nodes = probe_all(&self.shared, topology.nodes.values().cloned().collect()).await;
        let me = self.shared.node_id();
        last.insert(Arc::new(Survey {
            me,
            topology,
            nodes,
            began,
        }))
        .clone()
    }
}

fn stall_of(report: &HealthReport) -> Option<&NodeProblem> {
    report.problems.iter().find(|it| it.kind == kind::STALL)
}

impl Survey {
    fn reports(&self) -> impl Iterator<Item = (&Node, &HealthReport)> {
        self.nodes.iter().filter_map(|(node, probe)| match probe {
            HealthProbe::Report(report) => Some((node, &**report)),
            _ => None,
        })
    }

    /// Answers from the health reports alone, if a node accepts requests and does not answer them.
    fn answer_if_stalled(&self, request: &OperatorRequest) -> Option<OperatorAnswer> {
        use OperatorRequest::{Cluster, Dashboard, Node};
        let (stalled, cause) = self.nodes.iter().find_map(|(node, probe)| match probe {
            HealthProbe::Report(report) => Some((node, stall_of(report)?.cause.as_str())),
            HealthProbe::Failed(ProbeError::Unresponsive) => Some((node, "does not respond")),
            _ => None,
        })?;
        // Health reports say too little about individual shards.
        if !matches!(request, Cluster | Dashboard | Node { .. }) {
            let name = display_name(stalled);
            let reason = format!("the cluster leader does not answer: node {name} {cause}");
            return Some(unavailable(reason).into());
        }
        let reports: Vec<_> = (self.nodes.iter())
            .filter_map(|(node, probe)| self.as_node_report(node, probe))
            .collect();
        let mut all = Overview::without_leader(&self.topology, self.me, &reports);
        // A node without a report may lead any shard, so no shard can be called leaderless.
        if reports.len() != self.reports().count() {
            all.electing = all.shards().map(|(_, part, _)| part.group).collect();
        }
        // A stalled node may not know that it was replaced.
        let leaders = self.reports().filter(|(_, report)| report.leads_meta);
        let leader = leaders.min_by_key(|(_, report)| stall_of(report).is_some());
        all.meta_leader = leader.map(|(node, _)| node.id);
        let mut answer = all.answer(request).unwrap_or_else(OperatorAnswer::Refused);
        let views = match &mut answer {
            OperatorAnswer::Cluster(view) => &mut view.nodes[..],
            OperatorAnswer::Dashboard(view) => &mut view.cluster.nodes[..],
            OperatorAnswer::Node(view) => std::slice::from_mut(&mut **view),
            _ => &mut [],
        };
        for (node, report) in self.reports() {
            let id = node.id.to_string();
            if let Some(view) = views.iter_mut().find(|view| view.id == id) {
                view.data_bytes = report.data_bytes;
            }
        }
        Some(answer)
    }

    /// What the node would report to the leader, as far as that is known. `None` if it is down.
    fn as_node_report(&self, node: &Node, probe: &HealthProbe) -> Option<NodeReport> {
        let report = match probe {
            HealthProbe::Report(report) => report,
            HealthProbe::NoReport { is_up: true } => &HealthReport::default(),
            _ => return None,
        };
        let groups = self.topology.groups_of_shards();
        let group = |shard: &u16| {
            Some(GroupReport {
                // Of two nodes that claim a shard, the one that is not stalled is right.
                term: Term(stall_of(report).is_none().into()),
                ..inferred_leader(
                    &self.topology,
                    *groups.get(usize::from(*shard))?,
                    node.id,
                    |_| true,
                )?
            })
        };
        let groups = report.leads.iter().filter_map(group).collect();
        Some(NodeReport {
            load: NodeLoad {
                memory_bytes: report.memory_bytes,
                ops_per_sec: report.ops_per_sec,
                clients: report.clients,
                p99_us: report.p99_us,
                uptime_s: report.uptime_s,
                refuses_writes: false,
            },
            ..inferred_report(node, self.topology.epoch, groups)
        })
    }

    fn differing_settings(&self) -> Vec<SettingView> {
        let nodes = (self.reports()).map(|(node, it)| (node.clone(), Some(it.settings.clone())));
        let mut settings = config_view(&self.topology, nodes.collect()).settings;
        settings.retain(|setting| setting.differs);
        settings
    }

    /// Lists the nodes' own problems first, since they cause the others, and drops the leader's
    /// vaguer lines about the same.
    fn add_problems(&self, view: &mut ClusterView) {
        view.advice.resize(view.problems.len(), String::new());
        let mut of_leader: Vec<_> = view.problems.drain(..).zip(view.advice.drain(..)).collect();
        let mut of_nodes = Vec::new();
        for (node, probe) in &self.nodes {
            let (id, name) = (node.id.to_string(), display_name(node));
            // It may have been removed since the survey.
            let Some(state) = view.nodes.iter().find(|it| it.id == id).map(|it| it.state) else {
                continue;
            };
            let mut drop_line =
                |prefix: String| of_leader.retain(|(it, _)| !it.starts_with(&prefix));
            match probe {
                HealthProbe::Report(report) => {
                    for problem in &report.problems {
                        let line = format!("node {name} {}", problem.cause);
                        if problem.severity == Severity::Warning {
                            view.warnings.push(format!("{line}. {}", problem.advice));
                            continue;
                        }
                        match problem.kind.as_str() {
                            kind::STALL => drop_line(down_prefix(&name)),
                            kind::DISK => drop_line(refuses_writes_prefix(&name)),
                            _ => {}
                        }
                        of_nodes.push((line, problem.advice.clone()));
                    }
                }
                HealthProbe::Failed(ProbeError::Unresponsive)
                    if !matches!(state, NodeState::Drained | NodeState::Suspect) =>
                {
                    drop_line(down_prefix(&name));
                    of_nodes.push((
                        format!("{}: its machine accepts connections, but the process does not respond", down_prefix(&name)),
                        "It is paused (SIGSTOP, a frozen container), swapping or still loading its data. Resume it, or check its machine and its log.".into(),
                    ));
                }
                HealthProbe::Failed(ProbeError::Unauthorized(why)) => {
                    drop_line(down_prefix(&name));
                    view.nodes
                        .iter_mut()
                        .filter(|it| it.id == id)
                        .for_each(|it| it.is_rejected = true);
                    of_nodes.push((
                        format!("node {name} runs, but it and the node that was asked reject each other: {why}"),
                        "Give all nodes the same cluster secret, and peer certificates that their CA file accepts.".into(),
                    ));
                }
                HealthProbe::Failed(ProbeError::Unreachable(why)) if state == NodeState::Down => {
                    let prefix = down_prefix(&name);
                    let lines = of_leader.iter_mut().filter(|it| it.0.starts_with(&prefix));
                    lines.for_each(|it| it.0 += &format!(" (peer port: {why})"));
                }
                HealthProbe::Failed(ProbeError::Unreachable(why)) if state == NodeState::Up => {
                    of_nodes.push((
                        format!("node {name} cannot be reached on its peer port from the node that was asked: {why}"),
                        "Check that it is running, and the network between the nodes.".into(),
                    ));
                }
                _ => {}
            }
        }
        (view.problems, view.advice) = of_nodes.into_iter().chain(of_leader).unzip();
        // With other problems, these lines would add nothing.
        if view.problems.is_empty() {
            (view.problems, view.advice) = restarts::find(&self.nodes, view).into_iter().unzip();
        }
    }
}

//! Elects leaders for groups in which most voters are suspect: they may have lost acknowledged
//! writes in a crash. This node polls all replicas of such a group until it has a leader or the
//! most up-to-date replica can be elected. `ringfort_cluster::suspects` makes the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ringfort_cluster::suspects::{
    decide, Agree, Election, ReplicaStatus, ReplicaStatuses, SuspectsAnswer, SuspectsRequest,
    SuspectsVerdict, GROUPS_PER_REQUEST_MAX,
};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{GroupId, NodeId};
use ringfort_node::os::tasks::{join_all, sleep_period};
use ringfort_node::raft;
use ringfort_node::recovery::named;
use tokio::time::Instant;

use crate::service::ControlPlane;
use crate::wire::{ControlRequest, Response};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// After another node has asked about a group, this node takes part for this long even if its own
/// replica is not suspect: that replica may be the most up-to-date one.
const QUERIED_TTL: Duration = Duration::from_secs(5);
const WAITING_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The groups that cannot elect a leader yet, by what they wait for.
type Waiting = BTreeMap<String, Vec<GroupId>>;

impl ControlPlane {
    /// Never ends: another node may restart with suspect replicas at any time.
    pub(crate) async fn suspects_loop(self: Rc<Self>) {
        let (mut rotation, mut logged_at) = (0usize, None);
        loop {
            sleep_period(ROUND_INTERVAL).await;
            let mut groups = self.groups_in_doubt();
            if groups.is_empty() {
                continue;
            }
            let cleared = self
                .query_workers(|there| raft::suspects::clear_marks(&there.cx))
                .await;
            for error in cleared.into_iter().filter_map(Result::err) {
                tracing::warn!(%error, "cannot persist that replicas are no longer suspect");
            }
            let count = groups.len();
            groups.rotate_left(rotation % count);
            groups.truncate(GROUPS_PER_REQUEST_MAX);
            rotation = rotation.wrapping_add(groups.len());
            let waiting = self.suspects_round(groups).await;
            // Not in the first round: the other nodes may be starting too.
            let since = logged_at.get_or_insert_with(Instant::now);
            if !waiting.is_empty() && since.elapsed() >= WAITING_LOG_INTERVAL {
                *since = Instant::now();
                for (waiting_for, groups) in waiting {
                    let groups = named(&groups);
                    tracing::warn!(groups, waiting_for, "leader election postponed: most voters may have lost their last second of writes in a crash, so all replicas are needed to find the most up-to-date one");
                }
            }
        }
    }

    fn groups_in_doubt(&self) -> Vec<GroupId> {
        let mut queried = self.queried_groups.borrow_mut();
        queried.retain(|_, at| at.elapsed() < QUERIED_TTL);
        let own = self.shared.cluster_state().suspects();
        let own = own.into_iter().map(|(group, _)| group);
        let all: BTreeSet<GroupId> = own.chain(queried.keys().copied()).collect();
        all.into_iter().collect()
    }

    async fn suspects_round(&self, groups: Vec<GroupId>) -> Waiting {
        let topology = self.topology();
        let (mut elections, mut waiting) = (Vec::new(), Waiting::new());
        for (group, statuses) in self.poll_replicas(&topology, groups).await {
            let Some(place) = topology.place(group) else {
                continue;
            };
            let own = statuses.get(&self.me()).cloned().flatten();
            match (decide(place, &statuses), own) {
                (SuspectsVerdict::Elect(election), Some(own)) if election.node == self.me() => {
                    elections.push((group, own, election));
                }
                (SuspectsVerdict::Waits(reason), Some(own)) if own.suspect => {
                    waiting.entry(reason.to_string()).or_default().push(group);
                }
                _ => {}
            }
        }
        self.run_elections(&elections).await;
        waiting
    }

    /// Collects the status of these groups from all nodes that host a replica.
    async fn poll_replicas(
        &self,
        topology: &Topology,
        groups: Vec<GroupId>,
    ) -> BTreeMap<GroupId, ReplicaStatuses> {
        let mut hosted = BTreeMap::<NodeId, Vec<GroupId>>::new();
        for &group in groups.iter().collect::<BTreeSet<_>>() {
            let replicas = topology
                .place(group)
                .into_iter()
                .flat_map(|it| it.replicas.values());
            let nodes: BTreeSet<NodeId> = replicas.map(|replica| replica.node).collect();
            for node in nodes.into_iter().filter(|node| *node != self.me()) {
                hosted.entry(node).or_default().push(group);
            }
        }
        let mut answers = self.ask_about_suspects(hosted, SuspectsRequest::Tell).await;
        // Last, so that this node's status is no older than the others'.
        let own = SuspectsAnswer::Statuses(self.replica_statuses(groups).await);
        answers.push((self.me(), own));
        let mut statuses = BTreeMap::<GroupId, ReplicaStatuses>::new();
        for (node, answer) in answers {
            if let SuspectsAnswer::Statuses(groups) = answer {
                for (group, status) in groups {
                    statuses.entry(group).or_default().insert(node, status);
                }
            }
        }
        statuses
    }

    /// Sends one request to each node concurrently, and omits the nodes that do not respond.
    async fn ask_about_suspects<T>(
        &self,
        by_node: BTreeMap<NodeId, T>,
        make_request: fn(T) -> SuspectsRequest,
    ) -> Vec<(NodeId, SuspectsAnswer)> {
        let calls = by_node.into_iter().map(|(node, items)| async move {
            let request = ControlRequest::Suspects(make_request(items));
            match self.call(node, &request, REQUEST_TIMEOUT).await {
                Ok(Response::Suspects(answer)) => return Some((node, answer)),
                other => tracing::debug!(%node, response = ?other, "no replica status from peer"),
            }
            None
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Asks all other replicas to agree, and campaigns in the groups where they all do.
    async fn run_elections(&self, elections: &[(GroupId, ReplicaStatus, Election)]) {
        let request = |group_id, status: &ReplicaStatus, election: &Election| Agree {
            group: group_id,
            replica: status.replica,
            suspect: status.suspect,
            last: status.last,
            elected: election.elected,
            term: election.term,
        };
        let mut requests = BTreeMap::<NodeId, Vec<Agree>>::new();
        for (group, _, election) in elections {
            for (node, status) in &election.others {
                let request = request(*group, status, election);
                requests.entry(*node).or_default().push(request);
            }
        }
        let mut agreed = BTreeSet::new();
        for (node, answer) in self
            .ask_about_suspects(requests, SuspectsRequest::Agree)
            .await
        {
            if let SuspectsAnswer::Agreed(groups) = answer {
                agreed.extend(groups.into_iter().map(|group| (group, node)));
            }
        }
        let unanimous = elections.iter().filter(|(group, _, election)| {
            (election.others.keys()).all(|node| agreed.contains(&(*group, *node)))
        });
        let own = unanimous.map(|(group, own, election)| request(*group, own, election));
        let groups = self.agree(own.collect()).await;
        if !groups.is_empty() {
            tracing::warn!(groups = named(&groups), "most voters may have lost their last second of writes in a crash; all replicas are back, and this node's is elected as the most up-to-date one");
        }
    }

    pub(crate) async fn handle_suspects(&self, request: SuspectsRequest) -> SuspectsAnswer {
        match request {
            SuspectsRequest::Tell(groups) => {
                let statuses = self.replica_statuses(groups).await;
                for (group, status) in &statuses {
                    if status
                        .as_ref()
                        .is_some_and(|it| !it.suspect && !it.has_leader)
                    {
                        (self.queried_groups.borrow_mut()).insert(*group, Instant::now());
                    }
                }
                SuspectsAnswer::Statuses(statuses)
            }
            SuspectsRequest::Agree(requests) => SuspectsAnswer::Agreed(self.agree(requests).await),
        }
    }

    pub(super) async fn replica_statuses(
        &self,
        groups: Vec<GroupId>,
    ) -> Vec<(GroupId, Option<ReplicaStatus>)> {
        let statuses =
            self.query_workers(move |there| raft::suspects::statuses(&there.cx, &groups));
        statuses.await.into_iter().flatten().collect()
    }

    /// Returns the groups whose local replicas agree.
    async fn agree(&self, requests: Vec<Agree>) -> Vec<GroupId> {
        if requests.is_empty() {
            return Vec::new();
        }
        let agreed = self.query_workers(move |there| {
            let agreed = requests
                .iter()
                .filter(|ask| raft::suspects::agree(there, ask));
            agreed.map(|request| request.group).collect::<Vec<_>>()
        });
        agreed.await.concat()
    }
}

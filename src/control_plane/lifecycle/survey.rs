//! Asks the other nodes which replicas they hold. The topology cannot tell: it records the loss of
//! a replica only after its node has restarted and reported it, and this node's copy may be stale.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::heal::restart::with_losses;
use ringfort_cluster::suspects::{SuspectsAnswer, SuspectsRequest, GROUPS_PER_REQUEST_MAX};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{GroupId, NodeId, ReplicaId};
use ringfort_node::os::tasks::join_all;
use ringfort_node::peer::{ask, DialTarget, LocalNode};
use ringfort_node::peers_of;

use crate::wire::{ControlRequest, Response};

type Replicas = BTreeSet<(GroupId, ReplicaId)>;

/// For each node that has answered, the replicas that run there with all that they have
/// acknowledged.
#[derive(Default)]
pub struct Survey(BTreeMap<NodeId, Replicas>);

impl Survey {
    /// Asks all nodes but `me`, with `limit` for each request. Nodes of every release can answer.
    pub async fn take(
        home: &Arc<LocalNode>,
        topology: &Topology,
        me: NodeId,
        limit: Duration,
    ) -> Self {
        let survey = async |(node, address): (NodeId, String)| {
            let hosted = (topology.places()).filter(|(_, it)| it.replica_on(node).is_some());
            let hosted: Vec<GroupId> = hosted.map(|(group, _)| group).collect();
            let target = DialTarget {
                address: &home.address_book.last_address(node, address),
                node,
                worker: 0,
            };
            let mut intact = Replicas::new();
            // At least one request, which shows that the node is up.
            let chunks = hosted.chunks(GROUPS_PER_REQUEST_MAX);
            for groups in chunks.chain(hosted.is_empty().then_some(&[][..])) {
                intact.extend(intact_on(home, target, groups, limit).await?);
            }
            Some((node, intact))
        };
        let answers = join_all(peers_of(topology, me).into_iter().map(survey)).await;
        Self(answers.into_iter().flatten().collect())
    }

    pub fn has_answered(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    fn confirms(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.0.values().any(|it| it.contains(&(group, replica)))
    }

    /// The surveyed topology, with the losses that the answers show.
    pub(super) fn with_known_losses(&self, surveyed: &Topology) -> Topology {
        with_losses(surveyed, |group, replica, node| {
            self.has_answered(node) && !self.confirms(group, replica)
        })
    }

    /// The same, but the replicas of a node that has not answered count as lost too.
    pub fn with_possible_losses(&self, surveyed: &Topology) -> Topology {
        with_losses(surveyed, |group, replica, _| !self.confirms(group, replica))
    }
}

async fn intact_on(
    home: &Arc<LocalNode>,
    target: DialTarget<'_>,
    groups: &[GroupId],
    limit: Duration,
) -> Option<Replicas> {
    let request = ControlRequest::Suspects(SuspectsRequest::Tell(groups.to_vec()));
    let answer = ask(home, target, &request.encode().ok()?, limit).await;
    let Ok(Response::Suspects(SuspectsAnswer::Statuses(statuses))) =
        Response::decode(&answer.ok()?.1)
    else {
        return None;
    };
    let intact = statuses
        .into_iter()
        .filter_map(|(group, status)| Some((group, status.filter(|it| !it.suspect)?.replica)));
    Some(intact.collect())
}

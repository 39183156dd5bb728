//! Asks the other nodes which replicas they hold. The topology cannot tell: it records the loss of
//! a replica only after its node has restarted and reported it.

use std::collections::BTreeSet;
use std::time::Duration;

use ringfort_cluster::suspects::{SuspectsAnswer, SuspectsRequest, GROUPS_PER_REQUEST_MAX};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{NodeId, ReplicaId, ShardId};
use ringfort_node::peer::{ask, DialTarget, LocalNode};
use ringfort_node::peers_of;

use crate::peer::control::{ControlRequest, Response};
use crate::tasks::join_all;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The replicas that nodes other than `me` confirm to be running, with all that they have
/// acknowledged. Nodes of every release can answer.
pub async fn intact_replicas(
    home: &LocalNode,
    topology: &Topology,
    me: NodeId,
) -> BTreeSet<(ShardId, ReplicaId)> {
    let survey = async |(node, address): (NodeId, String)| {
        let hosted = topology
            .places()
            .filter(|(_, it)| it.replica_on(node).is_some());
        let hosted: Vec<ShardId> = hosted.map(|(group, _)| group).collect();
        let target = DialTarget {
            address: &address,
            node,
            worker: 0,
        };
        let mut intact = Vec::new();
        for groups in hosted.chunks(GROUPS_PER_REQUEST_MAX) {
            match intact_on(home, target, groups).await {
                Some(more) => intact.extend(more),
                None => {
                    tracing::warn!(%node, address, "peer does not confirm its replicas");
                    break;
                }
            }
        }
        intact
    };
    let answers = join_all(peers_of(topology, me).into_iter().map(survey)).await;
    answers.into_iter().flatten().collect()
}

async fn intact_on(
    home: &LocalNode,
    target: DialTarget<'_>,
    groups: &[ShardId],
) -> Option<Vec<(ShardId, ReplicaId)>> {
    let request = ControlRequest::Suspects(SuspectsRequest::Tell(groups.to_vec()));
    let answer = ask(home, target, &request.encode().ok()?, REQUEST_TIMEOUT).await;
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

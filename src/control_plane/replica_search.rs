//! Searches at another node's follower, while the leader is still building its index. Forwarded commands reach only leaders,
//! so these are control requests.

use std::time::{Duration, Instant};

use ringfort_cluster::topology::Node;
use ringfort_cluster::{GroupId, SlotSet};
use ringfort_node::peer::{self, DialTarget, CONTROL_BYTES_MAX};
use ringfort_node::search::serve::answer_as_replica;
use ringfort_node::search::{Outcome, ReplicaRequest, Request};
use ringfort_node::{Local, Shared};
use tokio::sync::oneshot;

use crate::wire::{ControlRequest, Response};

/// A node that hangs must not use up the time of a search.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The other nodes that are up and have a replica of the group, if they can be asked.
pub fn other_replicas(shared: &Shared, group: GroupId) -> Vec<Node> {
    if shared.topology.semantics() < ReplicaRequest::SEMANTICS {
        return Vec::new();
    }
    let (topology, view) = (shared.topology.current(), shared.view.current());
    let is_up = |it: &Node| {
        view.node(it.id.to_string().as_bytes())
            .is_some_and(|it| it.is_up)
    };
    let replicas = topology
        .place_or_parents(group)
        .into_iter()
        .flat_map(|it| it.replicas.values());
    let nodes = replicas.filter_map(|it| topology.nodes.get(&it.node));
    nodes
        .filter(|it| it.id != shared.node_id() && is_up(it))
        .cloned()
        .collect()
}

/// `None` if the node refuses, or does not answer in time.
pub async fn ask(
    shared: &Shared,
    node: &Node,
    request: &Request,
    group: GroupId,
    slots: SlotSet,
) -> Option<Outcome> {
    let _permit = shared.search.rpcs_sent.acquire().await;
    let home = shared.home.get()?;
    let target = DialTarget {
        address: &home.address_book.last_address(node.id, node.peer_address()),
        node: node.id,
        worker: 0,
    };
    let limit = REQUEST_TIMEOUT.min(request.deadline.saturating_duration_since(Instant::now()));
    let request = ControlRequest::Search(ReplicaRequest::new(request, group, slots));
    let (_, response) = peer::ask(home, target, &request.encode().ok()?, limit)
        .await
        .ok()?;
    match Response::decode(&response) {
        Ok(Response::Search(reply)) => Some(Outcome::Encoded(reply)),
        _ => None,
    }
}

pub(crate) async fn answer(local: &Local, request: &ReplicaRequest) -> Response {
    let Ok(_permit) = local.shared.search.rpcs_served.try_acquire() else {
        return Response::Refused("too many searches are running".into());
    };
    let (sender, reply) = oneshot::channel();
    let done = Box::new(move |outcome: Outcome| drop(sender.send(outcome.to_reply())));
    local.update(|worker| {
        worker.cx.refresh_clock();
        answer_as_replica(worker, request, done);
    });
    match reply.await {
        Ok(reply) if reply.len() < CONTROL_BYTES_MAX => Response::Search(reply),
        Ok(_) => Response::Refused("the result is too large".into()),
        Err(_) => Response::Refused("too many searches are waiting".into()),
    }
}

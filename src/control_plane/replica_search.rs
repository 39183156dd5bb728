//! Searches at another node's follower, while the leader is still building its index, and reads of another node's cursors.
//! Forwarded commands reach only leaders, so these are control requests.

use std::time::{Duration, Instant};

use ringfort_cluster::topology::Node;
use ringfort_cluster::{GroupId, SlotSet};
use ringfort_node::peer::{self, DialTarget, CONTROL_BYTES_MAX};
use ringfort_node::search::serve::answer_as_replica;
use ringfort_node::search::{CursorAnswer, CursorRequest, Outcome, ReplicaRequest, Request};
use ringfort_node::{steady_clock, Local, Shared};
use tokio::sync::oneshot;

use crate::wire::{ControlRequest, Response};

/// A node that hangs must not use up the time of a search.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const OVERLOAD_BACKOFF: Duration = Duration::from_millis(5);

pub(crate) const OVERLOADED: &str = "too many searches are running";

/// The other nodes that are up and have a replica of the group.
pub fn other_replicas(shared: &Shared, group: GroupId) -> Vec<Node> {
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
    let sent = ControlRequest::Search(ReplicaRequest::new(request, group, slots));
    match call(shared, node, &sent, REQUEST_TIMEOUT, request.deadline).await? {
        Response::Search(reply) => Some(Outcome::Encoded(reply)),
        _ => None,
    }
}

/// `None` if the node does not answer in time. It may have changed the cursor all the same.
pub async fn ask_cursor(
    shared: &Shared,
    node: &Node,
    request: CursorRequest,
    deadline: Instant,
) -> Option<CursorAnswer> {
    let request = ControlRequest::Cursor(Box::new(request));
    loop {
        match call(shared, node, &request, Duration::MAX, deadline).await? {
            Response::Cursor(answer) => return Some(*answer),
            Response::Refused(reason) if reason == OVERLOADED => {
                tokio::time::sleep(OVERLOAD_BACKOFF).await
            }
            _ => return None,
        }
    }
}

async fn call(
    shared: &Shared,
    node: &Node,
    request: &ControlRequest,
    limit: Duration,
    deadline: Instant,
) -> Option<Response> {
    let _permit = shared.search.rpcs_sent.acquire().await;
    let home = shared.home.get()?;
    let target = DialTarget {
        address: &home.address_book.last_address(node.id, node.peer_address()),
        node: node.id,
        worker: 0,
    };
    let limit = limit.min(deadline.checked_duration_since(Instant::now())?);
    let (_, response) = peer::ask(home, target, &request.encode().ok()?, limit)
        .await
        .ok()?;
    Response::decode(&response).ok()
}

/// It blocks.
pub(crate) fn answer_cursor(shared: &Shared, request: CursorRequest) -> Response {
    Response::Cursor(Box::new(
        shared.search.cursors().answer(request, steady_clock()),
    ))
}

pub(crate) async fn answer(local: &Local, request: &ReplicaRequest) -> Response {
    let Ok(_permit) = local.shared.search.rpcs_served.try_acquire() else {
        return Response::Refused(OVERLOADED.into());
    };
    let (sender, reply) = oneshot::channel();
    let done = Box::new(move |outcome: Outcome| drop(sender.send(outcome.into_reply())));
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

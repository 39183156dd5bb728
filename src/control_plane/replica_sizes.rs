//! Counts the keys of a group without a leader at the replicas of other nodes, for INFO.

use std::time::Duration;

use ringfort_cluster::{GroupId, NodeId};
use ringfort_node::os::tasks::join_all;
use ringfort_node::{on_all_workers, GroupSizes, Shared};

use crate::calls::ask;
use crate::wire::{ControlRequest, Response};

/// Monitors need the other sections of INFO most while nodes are down.
const TIMEOUT: Duration = Duration::from_millis(250);

/// The sizes at the first of a group's replicas that answers in time.
pub async fn fetch(shared: &Shared, group: GroupId) -> GroupSizes {
    let topology = shared.topology.current();
    let replicas = topology
        .place(group)
        .into_iter()
        .flat_map(|it| it.replicas.values());
    let others = replicas
        .map(|it| it.node)
        .filter(|it| *it != shared.node_id());
    let request = ControlRequest::Sizes(group);
    let sizes = async |node: NodeId| match ask(shared, node, &request, TIMEOUT).await {
        Ok(Response::Sizes(reply)) => Some(GroupSizes::of_reply(&reply)),
        _ => None,
    };
    let mut answers = join_all(others.map(sizes)).await.into_iter();
    answers.find_map(|it| it).unwrap_or(GroupSizes::Unknown)
}

pub(crate) async fn answer(shared: &Shared, group: GroupId) -> Response {
    let sizes = on_all_workers(shared, move |worker| {
        let is_known = worker.cx.reader.map.knows(group);
        is_known.then(|| worker.replica_sizes(group, None).to_reply())?
    });
    match sizes.await.into_iter().flatten().next() {
        Some(reply) => Response::Sizes(reply),
        None => Response::Refused("the node has no replica of that group".into()),
    }
}

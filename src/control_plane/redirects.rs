//! Carries invalidations to a client of another node, for CLIENT TRACKING with REDIRECT.

use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use ringfort_cluster::NodeId;
use ringfort_node::notify::tracking::{Invalidation, Relay, Relayed};
use ringfort_node::notify::{run_actions, NotifyHost};
use ringfort_node::os::tasks::{join_all, spawn_local};
use ringfort_node::{ConnKey, Local, Shared};

use crate::calls::ask;
use crate::wire::{ControlRequest, Response};

const TIMEOUT: Duration = Duration::from_secs(2);

/// The client with this id and connection tracks keys.
#[derive(Clone, Copy)]
pub struct Tracker {
    pub id: u64,
    pub conn: ConnKey,
}

/// Finds the node of the client `target`, and starts a task that sends it what the relay is given. `None` if no node has it.
pub async fn open(
    local: &Rc<impl Deref<Target = Local> + 'static>,
    tracker: Tracker,
    target: u64,
) -> Option<Relay> {
    let (shared, topology) = (&local.shared, local.shared.topology.current());
    let has_it = async |node: NodeId| {
        (send(shared, node, target, Invalidation::default()).await?).then_some(node)
    };
    let others = topology.nodes.keys().filter(|it| **it != shared.node_id());
    let node = join_all(others.copied().map(has_it))
        .await
        .into_iter()
        .flatten()
        .next()?;
    let (relay, relayed) = Relay::to(target);
    spawn_local(run(local.clone(), tracker, (node, target), relayed));
    Some(relay)
}

async fn run(
    local: Rc<impl Deref<Target = Local>>,
    tracker: Tracker,
    (node, target): (NodeId, u64),
    mut relayed: Relayed,
) {
    while let Some(next) = relayed.next().await {
        match send(&local.shared, node, target, next).await {
            Some(true) => {}
            Some(false) => {
                drop(relayed);
                // This tells it that its redirection is broken.
                return local.update(|worker| {
                    worker.notifier().0.caches.invalidate_client(tracker.id);
                    run_actions(worker);
                });
            }
            // The target may be connected and notice nothing. A client empties its cache when it loses either connection.
            None => return local.update(|worker| worker.cx.io.hang_up(tracker.conn)),
        }
    }
}

/// Whether the node has the client; `None` if it does not answer.
async fn send(shared: &Shared, node: NodeId, client: u64, keys: Invalidation) -> Option<bool> {
    match ask(
        shared,
        node,
        &ControlRequest::Redirect(client, keys),
        TIMEOUT,
    )
    .await
    {
        Ok(Response::Redirect(is_found)) => Some(is_found),
        _ => None,
    }
}

pub(crate) fn answer(local: &Local, client: u64, keys: &Invalidation) -> Response {
    local.update(|worker| {
        let is_found = worker.notifier().0.caches.send_redirected(client, keys);
        run_actions(worker);
        Response::Redirect(is_found)
    })
}

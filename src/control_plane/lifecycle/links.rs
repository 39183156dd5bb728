//! Keeps a starting node from serving before it is linked with the others. It would not know their
//! subscribers, or could not send to them, and its clients' first messages would be lost.

use std::time::Duration;

use ringfort_cluster::NodeId;
use ringfort_node::os::tasks::poll_until;
use ringfort_node::Shared;

/// A node that hangs or is cut off delays the start by this much, unless it counts as down.
const LINKS_TIMEOUT: Duration = Duration::from_secs(1);
const LINKS_POLL: Duration = Duration::from_millis(2);

/// Waits briefly until every other node that is up is linked with this one in both directions.
pub async fn await_links(shared: &Shared) {
    let (links, me) = (&shared.links, shared.node_id());
    let is_linked = |node: NodeId| {
        links.can_send(node, shared.workers())
            && shared.interests.knows_all_of(node, links.workers_of(node))
    };
    let are_all_linked = || {
        let topology = shared.topology.current();
        let mut nodes = topology.nodes.keys().copied();
        nodes
            .all(|node| node == me || is_linked(node) || links.is_dead(node))
            .then_some(())
    };
    poll_until(LINKS_TIMEOUT, LINKS_POLL, are_all_linked).await;
}

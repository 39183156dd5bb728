//! Runs the [`ShutdownHandshake`](crate::membership::shutdown::ShutdownHandshake) over the Forward
//! links, so that a graceful shutdown leaves no forwarded command with an unknown outcome.

use ringfort_cluster::NodeId;

use super::wire::{put_go_away, put_release};
use super::ForwardHost;
use crate::peer::PeerWorker;

/// Tells all other nodes to send no more commands. Those already sent are answered as usual.
pub fn announce(worker: &mut impl ForwardHost) {
    let (forwarding, links) = worker.forwarding();
    if forwarding.handshake.start() {
        links.cx.shared.topology.wake();
        for node in links.nodes() {
            announce_to(worker, node);
        }
    }
}

/// Repeats the announcement, if one was made, to a node whose link has come up since.
pub(crate) fn announce_to(worker: &mut impl ForwardHost, node: NodeId) {
    let (forwarding, mut links) = worker.forwarding();
    if let Some(peers) = links
        .to(node)
        .filter(|_| forwarding.handshake.has_started())
    {
        peers.push_own_frame(node, put_go_away);
        links.cx.flush_wanted = true;
    }
}

/// Another node has announced its shutdown.
pub(crate) fn on_go_away(worker: &mut impl ForwardHost, from: PeerWorker) {
    let (node, (forwarding, links)) = (from.node, worker.forwarding());
    // If the node has restarted with fewer workers, no new link replaces this one and cancels its
    // announcement.
    if (1..=from.worker).contains(&links.cx.shared.links.workers_of(node)) {
        return;
    }
    forwarding.handshake.goaway_received(node);
    links.cx.shared.topology.wake();
    if let Some(peers) = links.peers {
        peers.expect_end(node);
    }
    forwarding.hold_groups_sent_to(node);
    links.cx.flush_wanted = true;
}

/// Releases the nodes that are shutting down and have answered everything. To be called at the end
/// of each turn, after its commands were sent.
pub(crate) fn release_drained_nodes(worker: &mut impl ForwardHost) {
    let (forwarding, mut links) = worker.forwarding();
    let draining = forwarding.handshake.draining();
    let drained = draining.filter(|node| !forwarding.has_sent_to(*node));
    for node in drained.collect::<Vec<_>>() {
        // Without a link, the node repeats its announcement when the link comes back.
        if let Some(peers) = links.to(node) {
            peers.push_forward(node, 1, put_release);
        }
        forwarding.handshake.release(node);
    }
}

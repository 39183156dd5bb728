//! Publishes the slot map for cluster clients (docs/design.md, "The slot map").

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use ringfort_cluster::{NodeId, Topology};
use ringfort_node::capability::Capability;
use ringfort_node::membership::view;
use ringfort_node::monotonic_clock;
use ringfort_node::notify::on_slot_map_change;

use super::ControlPlane;

/// A node serves the slots that it gets this long before it redirects by the new map. The other nodes have then learned of
/// the change too, and do not send the client back.
const SWITCH_DELAY: Duration = Duration::from_millis(90);

impl ControlPlane {
    pub(super) fn publish_view(&self) {
        let topology = self.topology();
        if !topology.is_formed() {
            return;
        }
        let (leaders, down, unfit) = (
            self.leaders.borrow(),
            self.down.borrow(),
            self.unfit_masters(&topology),
        );
        self.shared.links.set_down(&down);
        let mut next = view::of_topology(&topology, &leaders, self.me(), &down, &unfit);
        let (shown, due) = (self.shared.view.current(), self.slot_map_changes_at.take());
        let is_change =
            Capability::SLOT_MASTERS.is_in(topology.semantics) && !next.has_masters_of(&shown);
        if is_change && due.is_none_or(|it| Instant::now() < it) {
            self.slot_map_changes_at
                .set(due.or(Some(Instant::now() + SWITCH_DELAY)));
            self.shared.topology.wake();
            let incoming = next.own().map(|it| it.ranges.clone());
            next = (*shown).clone();
            next.incoming = incoming.unwrap_or_default();
        }
        // If no cluster client has connected, none holds an old map from this node, unless it has restarted.
        next.history = shown.history.clone();
        if self.shared.has_cluster_clients.load(Relaxed) {
            next.note_changes(&shown, monotonic_clock().0);
        }
        if self.shared.health.has_restarted() {
            next.history
                .changed_at_us
                .get_or_insert(monotonic_clock().0);
        }
        let (is_outdated, has_new_master) = (
            next.history.generation > shown.history.generation,
            next.has_new_master(&shown),
        );
        if self.shared.view.publish(next) && is_outdated {
            for worker in 0..self.shared.workers() {
                self.shared.task(worker, move |there| {
                    on_slot_map_change(there, has_new_master)
                });
            }
        }
    }

    /// The nodes that are unreachable, impaired or stopping. This node knows that sooner than the meta leader.
    fn unfit_masters(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let (impaired, worker) = (self.shared.avoided_nodes(), self.local.worker.lock());
        let handshake = &worker.forwarding.handshake;
        let is_unfit = |node: &NodeId| {
            !self.shared.reaches(*node)
                || impaired.get(node).is_some_and(|it| it.affects_clients())
                || handshake.has_left(*node)
                || *node == self.me() && handshake.has_started()
        };
        topology.nodes.keys().copied().filter(is_unfit).collect()
    }
}

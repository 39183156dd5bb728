//! Publishes the slot map for cluster clients (docs/design/requests.md, "The slot map").

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, Instant};

use ringfort_cluster::{NodeId, Topology};
use ringfort_node::api::OperatorRequest;
use ringfort_node::capability::Capability;
use ringfort_node::membership::{standbys, view};
use ringfort_node::notify::on_slot_map_change;
use ringfort_node::{monotonic_clock, NodeHandle};

use super::ControlPlane;

/// A node serves the slots that it gets this long before it redirects by the new map. The other nodes have then learned of
/// the change too, and do not send the client back.
const SWITCH_DELAY: Duration = Duration::from_millis(90);
/// The pause between attempts to publish the standbys.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl ControlPlane {
    pub(super) fn publish_view(&self) {
        let topology = self.topology();
        if !topology.is_formed() {
            return;
        }
        let (down, unfit) = (self.down.borrow(), self.unfit_masters(&topology));
        self.shared.links.set_down(&down);
        let standbys = self.shared.shown_maps.standbys(&topology);
        let mut next = view::of_topology(&topology, self.me(), &down, &unfit, &standbys);
        let (shown, due) = (self.shared.view.current(), self.slot_map_changes_at.take());
        let is_change = !next.has_masters_of(&shown);
        if is_change && due.is_none_or(|it| Instant::now() < it) {
            self.slot_map_changes_at
                .set(due.or(Some(Instant::now() + SWITCH_DELAY)));
            self.shared.topology.wake();
            let incoming = next.own().map(|it| it.ranges.clone());
            next = (*shown).clone();
            next.incoming = incoming.unwrap_or_default();
        }
        next.history = shown.history.clone();
        // Otherwise no client holds an old map.
        if self.shared.has_cluster_clients.load(Relaxed) || standbys::has_shown_a_map(&topology) {
            next.note_changes(&shown, monotonic_clock().0);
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

    /// Tells the cluster which nodes were missing from the maps that this node has sent to clients.
    pub(super) async fn standby_loop(self: Rc<Self>) {
        let shown = &self.shared.shown_maps;
        loop {
            shown.noted().await;
            while let Some(attribute) = shown.to_publish(&self.topology(), self.me()) {
                if Capability::STANDBYS.is_in(self.topology().semantics) {
                    let set = vec![attribute];
                    self.shared.operate(OperatorRequest::Settings { set }).await;
                }
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// The nodes that are unreachable, impaired or stopping. This node knows that sooner than the meta leader.
    fn unfit_masters(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let (impaired, worker) = (self.shared.avoided_nodes(), self.local.worker.lock());
        let handshake = &worker.forwarding.handshake;
        // A node whose first link is still being opened has not failed.
        let mut reached = self.reached.borrow_mut();
        reached.extend(topology.nodes.keys().filter(|it| self.shared.reaches(**it)));
        let is_unfit = |node: &NodeId| {
            !self.shared.reaches(*node) && reached.contains(node)
                || impaired.get(node).is_some_and(|it| it.affects_clients())
                || handshake.has_left(*node)
                || *node == self.me() && handshake.has_started()
        };
        topology.nodes.keys().copied().filter(is_unfit).collect()
    }
}

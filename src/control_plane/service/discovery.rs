//! Finds nodes whose address has changed. A reachable node lists the new addresses that it knows;
//! each is contacted to verify who is there, and the links then use it
//! (`node/peer/address_book.rs`). Does not change the topology.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ringfort_cluster::topology::Topology;
use ringfort_cluster::NodeId;
use ringfort_controller::bootstrap::{BootstrapMessage, OTHERS_MAX};
use ringfort_node::os::tasks::{sleep_period, spawn_local};

use super::ControlPlane;
use crate::calls::{encode, CallError};
use crate::wire::{ControlRequest, Response};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A search starts each time that this many consecutive checks found an unreachable node.
const CHECKS_PER_SEARCH: u32 = 3;
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

impl ControlPlane {
    /// All other nodes, members of the meta group first.
    fn other_nodes(&self, topology: &Topology) -> Vec<NodeId> {
        let meta: BTreeSet<NodeId> = topology.meta.replicas.values().map(|it| it.node).collect();
        let rest = topology.nodes.keys().filter(|id| !meta.contains(id));
        let all = meta.iter().chain(rest).copied();
        all.filter(|id| *id != self.me()).collect()
    }

    /// The addresses of connected nodes that differ from those in the topology.
    pub(super) fn moved_addresses(&self) -> Vec<String> {
        let topology = self.topology();
        let moved = self.other_nodes(&topology).into_iter().filter_map(|id| {
            let address = self.address_of(id).filter(|_| self.has_link(id))?;
            (topology.nodes.get(&id)?.peer_address() != address).then_some(address)
        });
        moved.take(OTHERS_MAX).collect()
    }

    pub(super) async fn discovery_loop(self: Rc<Self>) {
        let (mut failed_checks, mut rotation) = (0u32, 0usize);
        loop {
            sleep_period(CHECK_INTERVAL).await;
            let others = self.other_nodes(&self.topology()).into_iter();
            let (linked, missing): (Vec<_>, Vec<_>) = others.partition(|id| self.has_link(*id));
            self.stay_connected(&linked);
            failed_checks = if missing.is_empty() {
                0
            } else {
                failed_checks + 1
            };
            if failed_checks == 0 || failed_checks % CHECKS_PER_SEARCH != 0 {
                continue;
            }
            // Ask one connected node and one `--join` address.
            let peer = linked.get(rotation % linked.len().max(1));
            let peer = peer.and_then(|id| self.address_of(*id));
            let seeds = &self.setup.join;
            let seed = seeds.get(rotation % seeds.len().max(1)).cloned();
            rotation = rotation.wrapping_add(1);
            for address in peer.into_iter().chain(seed) {
                match self.hello(&address).await {
                    Ok((_, found)) => found.into_iter().for_each(|address| {
                        // The handshake alone records which node is at that address.
                        let plane = self.clone();
                        spawn_local(async move { drop(plane.hello(&address).await) });
                    }),
                    Err(error) => tracing::debug!(address, %error, "peer discovery failed"),
                }
            }
        }
    }

    /// Asks the node at `address` for its id, and for the addresses of nodes that have moved.
    pub(super) async fn hello(&self, address: &str) -> Result<(NodeId, Vec<String>), CallError> {
        let about = self.about();
        let request = encode(&ControlRequest::Bootstrap(BootstrapMessage::Hello {
            about,
        }))?;
        let response = self.call_at(NodeId::ZERO, address, &request, HELLO_TIMEOUT);
        if let Response::Bootstrap(answer) = response.await? {
            if let BootstrapMessage::HelloAnswer { about, others, .. } = *answer {
                return Ok((about.node.id, others));
            }
        }
        Err(CallError::Unexpected)
    }
}

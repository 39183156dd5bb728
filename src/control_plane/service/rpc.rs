//! Sends control requests to other nodes.

use std::time::Duration;

use ringfort_cluster::heal::HealRequest;
use ringfort_cluster::topology::Node;
use ringfort_cluster::NodeId;
use ringfort_node::api::{OperatorAnswer, OperatorRequest};
use ringfort_node::os::tasks::join_bounded;
use ringfort_node::peer::{ask, ask_repeatable, stay_connected, Channel, DialTarget};

use super::ControlPlane;
use crate::calls::{decode, encode, CallError};
use crate::wire::{ControlRequest, Response};

const BROADCAST_IN_FLIGHT_MAX: usize = 16;

impl ControlPlane {
    /// Sends a request to a member of the cluster.
    pub(super) async fn call(
        &self,
        node: NodeId,
        request: &ControlRequest,
        limit: Duration,
    ) -> Result<Response, CallError> {
        let address = self.address_of(node).ok_or(CallError::NotAMember)?;
        let bytes = encode(request)?;
        match request {
            ControlRequest::Heal(HealRequest::CheckIn(_))
            | ControlRequest::Fitness
            | ControlRequest::Lease(_) => {
                self.call_periodically(node, &address, &bytes, limit).await
            }
            _ => self.call_at(node, &address, &bytes, limit).await,
        }
    }

    /// Sends an encoded request to an address. `NodeId::ZERO` accepts any node there.
    pub(super) async fn call_at(
        &self,
        node: NodeId,
        address: &str,
        request: &[u8],
        limit: Duration,
    ) -> Result<Response, CallError> {
        let (_, bytes) = ask(&self.home, self.target(node, address), request, limit).await?;
        decode(&bytes)
    }

    /// Like [`ControlPlane::call_at`], for a periodic request that is safe to repeat.
    pub(super) async fn call_periodically(
        &self,
        node: NodeId,
        address: &str,
        request: &[u8],
        limit: Duration,
    ) -> Result<Response, CallError> {
        let target = self.target(node, address);
        decode(&ask_repeatable(&self.home, target, request, limit).await?.1)
    }

    /// Keeps a connection open to each linked node, so that a change of the meta leader needs no new ones.
    pub(super) fn stay_connected(&self, nodes: &[NodeId]) {
        for (node, address) in nodes
            .iter()
            .filter_map(|id| Some((*id, self.address_of(*id)?)))
        {
            stay_connected(&self.home, self.target(node, &address));
        }
    }

    fn target<'a>(&self, node: NodeId, address: &'a str) -> DialTarget<'a> {
        DialTarget {
            address,
            node,
            // If the other node has as many workers, this is the one that runs its control plane.
            worker: self.local.number as u16,
        }
    }

    /// Sends an admin request to every other node, and returns the results in node id order.
    /// `limit` applies to each node.
    pub(super) async fn broadcast(
        &self,
        request: OperatorRequest,
        limit: Duration,
    ) -> Vec<(Node, Result<OperatorAnswer, String>)> {
        let control = &ControlRequest::Operate(Box::new(request));
        let call = async |node: &Node| {
            // Do not wait for a node that is disconnected and known to be down.
            if !self.has_link(node.id) && self.down.borrow().contains(&node.id) {
                return Err("it is down".into());
            }
            match self.call(node.id, control, limit).await {
                Ok(Response::Operate(answer)) => match *answer {
                    OperatorAnswer::Refused(error) => Err(error.reason),
                    answer => Ok(answer),
                },
                other => Err(other.err().unwrap_or(CallError::Unexpected).to_string()),
            }
        };
        let topology = self.topology();
        let others = topology.nodes.values().filter(|node| node.id != self.me());
        let results = join_bounded(others.clone().map(call), BROADCAST_IN_FLIGHT_MAX);
        others.cloned().zip(results.await).collect()
    }

    /// The address at which this worker last reached a member, or else the one in the topology.
    pub(super) fn address_of(&self, node: NodeId) -> Option<String> {
        let recorded = self.topology().nodes.get(&node)?.peer_address();
        Some(self.links.address(node).unwrap_or(recorded))
    }

    /// Whether this node can dial `node`. A Raft link does not show that: either side may open it.
    pub(super) fn has_link(&self, node: NodeId) -> bool {
        self.links.is_up(node, Channel::Forward)
    }

    pub(super) fn has_raft_link(&self, node: NodeId) -> bool {
        self.links.is_up(node, Channel::Raft)
    }
}

//! This node's position among the others: which of them it reaches, and which are impaired.

use std::collections::BTreeMap;
use std::time::Duration;

use ringfort_cluster::NodeId;

use super::NodeState;
use crate::membership::impairment::{avoided, Impairment};
use crate::os::clock::monotonic_clock;

/// No election takes this long while a node reaches a majority.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);
/// How long a request waits for a node that is not reached, and for one that answers late. It has
/// its own connection, which may work while the links have yet to recover.
const UNREACHED_WAIT: Duration = Duration::from_millis(250);
const UNSTEADY_WAIT: Duration = Duration::from_secs(1);

impl NodeState {
    /// This node's worst impairment.
    pub fn impairment(&self) -> Option<Impairment> {
        match !planted!(ImpairedNodeKeepsLeading) {
            true => self.impairments.own(monotonic_clock()),
            false => self.clock_check.is_far().then_some(Impairment::ClockSkew),
        }
    }

    /// The nodes that should lead nothing, possibly including this one.
    pub fn avoided_nodes(&self) -> BTreeMap<NodeId, Impairment> {
        let mut impaired = self.impairments.of_peers(monotonic_clock());
        impaired.extend(self.impairment().map(|it| (self.node_id(), it)));
        if impaired.is_empty() {
            return impaired;
        }
        let (reachable, nodes) = self.reachable_nodes();
        avoided(impaired, &reachable, nodes)
    }

    /// Why this node leaves its work to others, if it does.
    pub fn yields_for(&self) -> Option<Impairment> {
        self.avoided_nodes().remove(&self.node_id())
    }

    /// Whether a node is connected and answers, as far as is known.
    pub fn reaches(&self, node: NodeId) -> bool {
        node == self.node_id() || self.links.has(node) && !self.impairments.is_silent(node)
    }

    /// Whether a client's command that can do without a node should go on waiting for it.
    pub fn may_yet_answer(&self, node: NodeId, waited: Duration) -> bool {
        if waited < UNREACHED_WAIT {
            return true;
        } else if !self.reaches(node) {
            return false;
        }
        // If it shares no data group with this node, nothing else would notice its silence.
        self.impairments.suspect(node);
        waited < UNSTEADY_WAIT || !self.impairments.troubled_links().contains(&node)
    }

    /// Whether most groups have no leader that this node reaches, and an election will not help.
    pub fn is_cut_off(&self) -> bool {
        self.serving.outage().is_some_and(|outage| {
            let (reachable, nodes) = self.reachable_nodes();
            outage >= CUT_OFF_AFTER || reachable.len() <= nodes / 2
        })
    }

    /// With the number of all nodes.
    fn reachable_nodes(&self) -> (Vec<NodeId>, usize) {
        let topology = self.topology.current();
        let nodes = topology.nodes.keys().copied();
        (
            nodes.filter(|it| self.reaches(*it)).collect(),
            topology.nodes.len(),
        )
    }
}

//! The cluster as Sentinel clients see it: the nodes that have a Sentinel port, and the one that is
//! named as master. The topology records both, so that all nodes give the same answer.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{Epoch, NodeId};
use ringfort_settings::{Named, SentinelPorts};

use super::attributes::NodeAttribute;
use crate::os::clock::steady_clock;
use crate::os::lock::Lock;

/// The value is the node's ID, a space, and the epoch on which the choice was based.
const MASTER_KEY: &str = "ringfort.sentinel-master";

/// A node with a Sentinel port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    pub host: String,
    pub is_draining: bool,
    plain_port: u16,
    ports: SentinelPorts,
}

impl Member {
    /// Where a client sends its commands. A node with only one data port names that to all clients.
    pub fn address(&self, is_tls: bool) -> (String, u16) {
        let uses_tls = self.plain_port == 0 || is_tls && self.ports.tls_data > 0;
        match uses_tls {
            true => (self.host.clone(), self.ports.tls_data),
            false => (self.host.clone(), self.plain_port),
        }
    }

    pub fn sentinel_port(&self, is_tls: bool) -> Option<u16> {
        let port = match is_tls {
            true => self.ports.tls_sentinel,
            false => self.ports.sentinel,
        };
        (port > 0).then_some(port)
    }
}

/// The members according to one topology.
pub struct Roster {
    topology: Arc<Topology>,
    me: NodeId,
    own_ports: SentinelPorts,
}

impl Roster {
    pub(crate) fn new(topology: Arc<Topology>, me: NodeId, own_ports: SentinelPorts) -> Self {
        Self {
            topology,
            me,
            own_ports,
        }
    }

    pub fn epoch(&self) -> Epoch {
        self.topology.epoch
    }

    pub fn members(&self) -> impl Iterator<Item = Member> + '_ {
        self.topology.nodes.keys().filter_map(|id| self.member(*id))
    }

    /// This node, if it is a member.
    pub fn own(&self) -> Option<Member> {
        self.member(self.me)
    }

    /// The chosen master, which may be down. `None` before the first choice, or if that node is no
    /// longer a member.
    pub fn master(&self) -> Option<Member> {
        self.member(self.choice()?.0)
    }

    /// Grows with each change of the master.
    pub fn config_epoch(&self) -> u64 {
        self.choice().map_or(0, |(_, epoch)| epoch)
    }

    /// The command that makes `node` the master.
    pub fn choose(&self, node: NodeId) -> MetaCommand {
        MetaCommand::SetItem {
            map: MetadataKey::Settings,
            name: MASTER_KEY.into(),
            value: Some(format!("{node} {}", self.epoch().0).into_bytes()),
        }
    }

    /// This node's attribute, if the topology lacks it or has an outdated one.
    pub fn unpublished(&self) -> Option<Named> {
        let is_new = self.published(self.me) != self.own_ports;
        is_new.then(|| NodeAttribute::SentinelPorts.named(self.me, self.own_ports.to_text()))
    }

    fn choice(&self) -> Option<(NodeId, u64)> {
        let text = std::str::from_utf8(self.topology.settings.get(MASTER_KEY)?).ok()?;
        let (node, epoch) = text.split_once(' ')?;
        Some((node.parse().ok()?, epoch.parse().ok()?))
    }

    fn published(&self, id: NodeId) -> SentinelPorts {
        let text = NodeAttribute::SentinelPorts.by(&self.topology, id);
        text.and_then(SentinelPorts::from_text).unwrap_or_default()
    }

    fn member(&self, id: NodeId) -> Option<Member> {
        let node = self.topology.nodes.get(&id)?;
        let ports = match id == self.me {
            true => self.own_ports,
            false => self.published(id),
        };
        ports.has_sentinel().then(|| Member {
            id,
            host: node.host.clone(),
            is_draining: node.draining,
            plain_port: node.port,
            ports,
        })
    }
}

/// Whether a node can take the clients of the Sentinel master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum Fitness {
    Ready,
    /// It reaches no leader for most groups: they are electing, or it has just been cut off.
    Leaderless,
    /// It fails `/readyz`, or has no Sentinel port.
    Unfit,
    /// It serves, but another node would do better.
    Impaired,
}

/// The results of this node's probes.
#[derive(Default)]
pub struct MasterCheck {
    /// The master that was last seen to be ready, and until when that holds on the steady clock.
    ready: Mutex<Option<(NodeId, u64)>>,
    /// The previous master, while it is not known to be a usable replica.
    former: Mutex<Option<NodeId>>,
}

impl MasterCheck {
    pub fn confirm(&self, master: NodeId, valid_for: Duration) {
        *self.ready.locked() = Some((master, steady_clock().0 + valid_for.as_millis() as u64));
    }

    pub fn revoke(&self) {
        *self.ready.locked() = None;
    }

    pub fn is_confirmed(&self, master: NodeId) -> bool {
        let checked = *self.ready.locked();
        checked.is_some_and(|(node, until)| node == master && steady_clock().0 < until)
    }

    pub fn former(&self) -> Option<NodeId> {
        *self.former.locked()
    }

    pub fn set_former(&self, node: Option<NodeId>) {
        *self.former.locked() = node;
    }
}

#[cfg(test)]
mod tests {
    use super::super::shared_settings::keep;
    use super::*;
    use ringfort_cluster::topology::{ClusterId, Node, NodePorts};

    const PORTS: SentinelPorts = SentinelPorts {
        sentinel: 26379,
        tls_sentinel: 0,
        tls_data: 6380,
    };

    fn roster(topology: &Topology, me: u128, own_ports: SentinelPorts) -> Roster {
        Roster {
            topology: Arc::new(topology.clone()),
            me: NodeId(me),
            own_ports,
        }
    }

    fn two_nodes() -> Topology {
        let node = |id: u128| Node::new(NodeId(id), format!("h{id}"), NodePorts::default());
        let mut topology = Topology::default();
        let init = MetaCommand::Init {
            cluster_id: ClusterId(1),
            shards: 4,
            replicas: 3,
            node: node(1),
        };
        let join = MetaCommand::Join {
            cluster_id: None,
            node: node(2),
        };
        topology.apply(&init).unwrap();
        topology.apply(&join).unwrap();
        topology
    }

    #[test]
    fn a_master_that_returns_without_a_sentinel_port_is_no_longer_named() {
        let mut topology = two_nodes();
        let publish = |topology: &mut Topology, ports| {
            let attribute = roster(topology, 2, ports).unpublished().unwrap();
            topology.apply(&keep(&attribute).unwrap()).unwrap();
        };
        publish(&mut topology, PORTS);
        let choice = roster(&topology, 1, PORTS).choose(NodeId(2));
        topology.apply(&choice).unwrap();
        let master = roster(&topology, 1, PORTS).master().unwrap();
        assert_eq!(master.address(false), ("h2".into(), 6379));
        assert_eq!(master.address(true), ("h2".into(), 6380));
        publish(&mut topology, SentinelPorts::default());
        assert_eq!(roster(&topology, 1, PORTS).master(), None);
    }
}

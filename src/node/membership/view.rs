//! The slot map that CLUSTER commands and the cluster port use. It is replaced as a whole, and each
//! thread caches a reference, so that readers never wait.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::NodeId;

use ringfort_commands::state::cluster_view::{RedisClusterView, Roles, SlotRange, ViewNode};
use ringfort_settings::ClusterSettings;

use super::attributes::NodeAttribute;
use super::own_address::announced_host;
use super::versioned::{Versioned, VersionedReader};
use crate::capability::Capability;
use crate::metrics::report::Identity;

/// The node's current view.
pub type ViewCell = Versioned<RedisClusterView>;
/// A thread's cached reference to the view.
pub type ViewReader = VersionedReader<RedisClusterView>;

impl ViewCell {
    /// Replaces the view, unless it is the same or has an older epoch. Returns whether it did.
    pub fn publish(&self, view: RedisClusterView) -> bool {
        self.update(|old| {
            (view.epoch >= old.epoch && view != **old).then(|| (Arc::new(view), self.version() + 1))
        })
    }
}

/// Maps every slot to its master, without holes (docs/design/requests.md, "The slot map"). The nodes that are `down` or `unfit` get slots only if no other node can,
/// and `standbys` only in their place.
pub fn of_topology(
    topology: &Topology,
    me: NodeId,
    down: &BTreeSet<NodeId>,
    unfit: &BTreeSet<NodeId>,
    standbys: &[NodeId],
) -> RedisClusterView {
    let mut ranges: BTreeMap<NodeId, Vec<SlotRange>> = BTreeMap::new();
    for ((first, last), node) in
        topology.acting_masters(standbys, |it| !down.contains(&it) && !unfit.contains(&it))
    {
        let member = Some(node)
            .filter(|it| topology.nodes.contains_key(it))
            .or(topology.nodes.keys().next().copied());
        ranges
            .entry(member.unwrap_or(me))
            .or_default()
            .push(SlotRange { first, last });
    }
    let roles = roles(topology, me, &ranges, down, standbys);
    let shown = |node: &Node| ViewNode {
        id: node.id.to_string(),
        host: node.host.clone(),
        port: node.cluster_port,
        tls_port: NodeAttribute::TlsPort.number_by(topology, node.id) as u16,
        replica_ports: NodeAttribute::REPLICA_PORTS
            .map(|it| it.number_by(topology, node.id) as u16),
        plain_port: node.port,
        peer_port: node.peer_port,
        ranges: ranges.remove(&node.id).unwrap_or_default(),
        is_up: !down.contains(&node.id),
    };
    let nodes = topology.nodes.values().map(shown).collect();
    let mut view = RedisClusterView::new(topology.epoch.0, me.to_string(), nodes);
    view.roles = roles;
    view
}

/// `acting` has the nodes that have slots now.
fn roles(
    topology: &Topology,
    me: NodeId,
    acting: &BTreeMap<NodeId, Vec<SlotRange>>,
    down: &BTreeSet<NodeId>,
    standbys: &[NodeId],
) -> Roles {
    let masters_of = |ranges: &[(_, NodeId)]| BTreeSet::from_iter(ranges.iter().map(|it| it.1));
    let usual = topology.acting_masters(&[], |_| true);
    let planned = masters_of(&usual);
    let own = usual.iter().filter(|it| it.1 == me);
    let own_slots = own.map(|&((first, last), _)| SlotRange { first, last });
    // A node whose replicas were replaced gets new ones when it returns.
    let is_missed = |node: &&Node| {
        let id = &node.id;
        let has_claim =
            planned.contains(id) || standbys.contains(id) || down.contains(id) && !node.draining;
        has_claim && !acting.contains_key(id)
    };
    let omitted = topology.nodes.values().filter(is_missed);
    let omitted = omitted.map(|it| it.id.to_string()).collect();
    let masters = match standbys {
        _ if !Capability::STANDBYS.is_in(topology.semantics) => acting.keys().copied().collect(),
        [] => planned,
        _ => masters_of(&topology.acting_masters(standbys, |_| true)),
    };
    Roles {
        masters: masters.iter().map(NodeId::to_string).collect(),
        standbys: standbys.iter().map(NodeId::to_string).collect(),
        omitted,
        own_slots: own_slots.collect(),
    }
}

/// This node with its announced addresses and no slots.
pub fn described(id: NodeId, settings: &ClusterSettings, identity: &Identity) -> ViewNode {
    let announced = |announced: u16, port: u16| if announced > 0 { announced } else { port };
    let bound = |listeners: &[SocketAddr]| listeners.first().map_or(0, SocketAddr::port);
    let cluster_port = bound(&identity.cluster_listeners);
    ViewNode {
        id: id.to_string(),
        host: announced_host(settings, identity).0,
        port: announced(settings.announce_cluster_port, cluster_port),
        // Until the node has published them.
        tls_port: 0,
        replica_ports: [0; 2],
        plain_port: announced(settings.announce_port, bound(&identity.listeners)),
        peer_port: announced(settings.announce_peer_port, settings.peer_port),
        ranges: Vec::new(),
        is_up: true,
    }
}

#[cfg(test)]
mod tests {
    use super::super::topology::described_node;
    use std::net::IpAddr;

    use super::*;
    use ringfort_cluster::topology::ClusterId;
    use ringfort_cluster::MetaCommand;
    use ringfort_settings::Builder;

    fn view(epoch: u64) -> RedisClusterView {
        RedisClusterView::new(epoch, "a".into(), Vec::new())
    }

    fn identity(plain: &str, cluster: &str) -> Identity {
        Identity {
            listeners: vec![plain.parse().unwrap()],
            cluster_listeners: vec![cluster.parse().unwrap()],
            ..Identity::default()
        }
    }

    fn described_with(flags: &[(&str, &str)], identity: &Identity) -> ViewNode {
        let builder = Builder::new().flags(flags.iter().copied());
        let settings = builder.unwrap().build();
        described(NodeId(7), &settings.startup().cluster, identity)
    }

    #[test]
    fn a_reader_sees_each_new_view_and_no_older_one() {
        let cell = ViewCell::default();
        let mut reader = ViewReader::new(&cell);
        assert_eq!(reader.current(&cell).epoch, 0);
        assert!(cell.publish(view(3)));
        assert_eq!(reader.current(&cell).epoch, 3);
        assert!(!cell.publish(view(2)));
        assert_eq!(reader.current(&cell).epoch, 3);
        // A view can change without the epoch.
        assert!(cell.publish(RedisClusterView::new(3, "b".into(), Vec::new())));
        assert_eq!(cell.current().epoch, 3);
    }

    #[test]
    fn a_node_alone_leads_every_slot() {
        let settings = Builder::new().build();
        let startup = settings.startup();
        let identity = identity("127.0.0.1:6379", "127.0.0.1:7379");
        let node = described_node(NodeId(7), startup, &identity, startup.cluster.peer_port);
        let mut topology = Topology::default();
        let init = MetaCommand::Init {
            cluster_id: ClusterId(1),
            shards: 64,
            replicas: 3,
            node,
        };
        topology.apply(&init).unwrap();
        let view = of_topology(&topology, NodeId(7), &[].into(), &[].into(), &[]);
        assert!((0..ringfort_cluster::SLOTS).all(|slot| view.owns(slot)));
        let own = view.own().unwrap();
        assert_eq!(own.id, NodeId(7).to_string());
        assert_eq!(own.host, "127.0.0.1");
        assert_eq!(
            (own.port, own.plain_port, own.peer_port),
            (7379, 6379, 16379)
        );
    }

    #[test]
    fn announced_addresses_override_bound_ones() {
        let identity = identity("10.0.0.1:6379", "10.0.0.1:7379");
        let node = described_with(&[("announce-cluster-port", "30001")], &identity);
        assert_eq!((node.host.as_str(), node.port), ("10.0.0.1", 30_001));
        let flags = [("announce-host", "a.example"), ("announce-port", "30002")];
        let node = described_with(&flags, &identity);
        assert_eq!(node.host, "a.example");
        assert_eq!((node.port, node.plain_port), (7379, 30_002));
    }

    #[test]
    fn a_node_that_listens_everywhere_names_an_address_that_can_be_reached() {
        let node = described_with(&[], &identity("0.0.0.0:6379", "0.0.0.0:7379"));
        let ip: IpAddr = node.host.parse().unwrap();
        assert!(!ip.is_unspecified());
    }
}

//! Attributes that a node publishes about itself. They are stored among the cluster's settings,
//! because the node record that older versions read has no fields for them.

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::NodeId;
use ringfort_commands::acl::password::is_hash;
use ringfort_commands::items::{ItemServer, ItemServers};
use ringfort_settings::{Named, SentinelPorts, Startup};

/// The value of [`NodeAttribute::Password`] on a node without a password; otherwise it is a hash.
pub(crate) const NO_PASSWORD: &str = "none";
/// The suffix of that value if the cluster uses another password.
pub(crate) const OVERRULED: &str = " overruled";

/// A value that each node publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeAttribute {
    /// The TLS port for cluster-aware clients, or 0.
    TlsPort,
    /// The expiry of the certificate for clients in Unix seconds, or 0 without one.
    CertificateEnd,
    /// The same for the peer certificate.
    PeerCertificateEnd,
    /// The hash of the `requirepass` that the node was started with.
    Password,
    /// The node's [`SentinelPorts`].
    SentinelPorts,
    /// The port at which the node is listed as a replica, or 0.
    ReplicaPort,
    /// The same with TLS.
    TlsReplicaPort,
    /// The port for memcached clients, or 0.
    MemcachedPort,
    /// The same with TLS.
    TlsMemcachedPort,
    /// The nodes that were missing from a slot map that it has sent to a client. Requires `Capability::STANDBYS`.
    Standbys,
    /// 1 while a node with a memcached port is down. The meta leader sets it, so that all nodes list the same servers under
    /// one version. Requires `Capability::MEMCACHED_LIVENESS`.
    MemcachedDown,
}

impl NodeAttribute {
    /// Without and with TLS.
    pub const REPLICA_PORTS: [Self; 2] = [Self::ReplicaPort, Self::TlsReplicaPort];
    pub const MEMCACHED_PORTS: [Self; 2] = [Self::MemcachedPort, Self::TlsMemcachedPort];

    const ALL: [Self; 11] = [
        Self::TlsPort,
        Self::CertificateEnd,
        Self::PeerCertificateEnd,
        Self::Password,
        Self::SentinelPorts,
        Self::ReplicaPort,
        Self::TlsReplicaPort,
        Self::MemcachedPort,
        Self::TlsMemcachedPort,
        Self::Standbys,
        Self::MemcachedDown,
    ];

    /// The settings key is this prefix and the node's ID.
    fn prefix(self) -> &'static str {
        match self {
            Self::TlsPort => "ringfort.tls-cluster-port.",
            Self::CertificateEnd => "ringfort.tls-certificate-end.",
            Self::PeerCertificateEnd => "ringfort.peer-tls-certificate-end.",
            Self::Password => "ringfort.requirepass.",
            Self::SentinelPorts => "ringfort.sentinel-ports.",
            Self::ReplicaPort => "ringfort.cluster-replica-port.",
            Self::TlsReplicaPort => "ringfort.tls-cluster-replica-port.",
            Self::MemcachedPort => "ringfort.memcached-port.",
            Self::TlsMemcachedPort => "ringfort.tls-memcached-port.",
            Self::MemcachedDown => "ringfort.memcached-down.",
            Self::Standbys => "ringfort.standbys.",
        }
    }

    pub(crate) fn accepts(self, value: &str) -> bool {
        match self {
            Self::TlsPort
            | Self::ReplicaPort
            | Self::TlsReplicaPort
            | Self::MemcachedPort
            | Self::TlsMemcachedPort => value.parse::<u16>().is_ok(),
            Self::MemcachedDown => ["0", "1"].contains(&value),
            Self::CertificateEnd | Self::PeerCertificateEnd => value.parse::<i64>().is_ok(),
            Self::SentinelPorts => SentinelPorts::from_text(value).is_some(),
            Self::Standbys => value
                .split_whitespace()
                .all(|it| it.parse::<NodeId>().is_ok()),
            Self::Password => {
                let hash = value.strip_suffix(OVERRULED).unwrap_or(value);
                hash == NO_PASSWORD || is_hash(hash)
            }
        }
    }

    /// The key and value under which the cluster stores it.
    pub fn named(self, node: NodeId, value: impl ToString) -> Named {
        (format!("{}{node}", self.prefix()), value.to_string())
    }

    /// The value that `node` has published.
    pub fn by(self, topology: &Topology, node: NodeId) -> Option<&str> {
        let stored = topology.settings.get(&format!("{}{node}", self.prefix()));
        stored.and_then(|stored| std::str::from_utf8(stored).ok())
    }

    /// That value as a number, or 0.
    pub fn number_by(self, topology: &Topology, node: NodeId) -> i64 {
        let value = self.by(topology, node);
        value.and_then(|it| it.parse().ok()).unwrap_or_default()
    }
}

/// The live nodes that serve memcached clients with or without TLS. The local node is listed even before it has published its port.
pub fn memcached_servers(
    topology: &Topology,
    me: NodeId,
    startup: &Startup,
    is_tls: bool,
) -> ItemServers {
    let own_port = [startup.memcached_port, startup.tls.memcached_port][usize::from(is_tls)];
    let attribute = NodeAttribute::MEMCACHED_PORTS[usize::from(is_tls)];
    let port = |node| match node == me {
        true => own_port,
        false if NodeAttribute::MemcachedDown.number_by(topology, node) > 0 => 0,
        false => attribute.number_by(topology, node) as u16,
    };
    let servers = topology.nodes.values().map(|node| ItemServer {
        host: node.host.clone(),
        address: node.host.parse().ok(),
        port: port(node.id),
    });
    ItemServers {
        version: topology.epoch.0,
        servers: servers.filter(|it| it.port > 0).collect(),
    }
}

/// The [`NodeAttribute::MemcachedDown`] that are out of date. `is_down` is `None` for a node whose state is not known yet.
pub fn memcached_liveness(
    topology: &Topology,
    is_down: impl Fn(NodeId) -> Option<bool>,
) -> Vec<Named> {
    let attribute = NodeAttribute::MemcachedDown;
    let has_port =
        |node| (NodeAttribute::MEMCACHED_PORTS.iter()).any(|it| it.number_by(topology, node) > 0);
    let change = |&node: &NodeId| {
        let value = i64::from(is_down(node)?);
        (has_port(node) && attribute.number_by(topology, node) != value)
            .then(|| attribute.named(node, value))
    };
    topology.nodes.keys().filter_map(change).collect()
}

fn parse_key(name: &str) -> Option<(NodeAttribute, NodeId)> {
    NodeAttribute::ALL.into_iter().find_map(|attribute| {
        let node = name.strip_prefix(attribute.prefix())?;
        Some((attribute, node.parse().ok()?))
    })
}

/// Whether this is a well-formed attribute.
pub(crate) fn is_attribute((name, value): &Named) -> bool {
    parse_key(name).is_some_and(|(attribute, _)| attribute.accepts(value))
}

/// Commands that delete the attributes of nodes that have left the cluster.
pub fn forget_gone(topology: &Topology) -> impl Iterator<Item = MetaCommand> + '_ {
    let is_stale = |name: &&String| {
        let node = parse_key(name);
        node.is_some_and(|(_, node)| !topology.nodes.contains_key(&node))
    };
    let stale = topology.settings.keys().filter(is_stale);
    stale.map(|name| MetaCommand::SetItem {
        map: MetadataKey::Settings,
        name: name.clone(),
        value: None,
    })
}

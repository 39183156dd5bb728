//! `requirepass` as a cluster-wide setting. Once all nodes were started with the same password, the
//! cluster stores it, and it applies on every node, whatever a later node is started with. Until
//! then, and on a single node, each uses its own. None of this applies once the user `default` is
//! changed.
//!
//! Each node publishes a hash of its password, salted with the cluster id so that hashes compare.

use std::collections::BTreeSet;

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::{ClusterId, Topology};
use ringfort_cluster::NodeId;
use ringfort_commands::acl::password::{find_fast, find_slow, is_hash, Hashing};
use ringfort_commands::acl::{Users, DEFAULT_USER};
use ringfort_settings::PasswordHash;
use sha2::{Digest, Sha256};

use crate::membership::attributes::{NodeAttribute, NO_PASSWORD as NONE, OVERRULED};

/// The name under which the cluster stores the hash.
const KEPT: &str = "ringfort.requirepass";

/// The hash that a node publishes of the password that it was started with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishedPassword {
    /// Or [`NONE`].
    hash: String,
    /// The cluster uses another password.
    pub is_overruled: bool,
}

impl PublishedPassword {
    /// Computes a slow hash.
    pub fn of(password: &str, cluster: ClusterId, kind: PasswordHash) -> Self {
        let seed = Sha256::new()
            .chain_update(KEPT)
            .chain_update(cluster.0.to_le_bytes());
        let hashing = Hashing {
            kind,
            seed: seed.finalize().into(),
        };
        Self {
            hash: match password {
                "" => NONE.into(),
                password => hashing.digest(password),
            },
            is_overruled: false,
        }
    }

    fn read(text: &str) -> Self {
        let hash = text.strip_suffix(OVERRULED);
        Self {
            hash: hash.unwrap_or(text).into(),
            is_overruled: hash.is_some(),
        }
    }

    pub fn by(topology: &Topology, node: NodeId) -> Option<Self> {
        NodeAttribute::Password.by(topology, node).map(Self::read)
    }

    pub fn is_none(&self) -> bool {
        self.hash == NONE
    }

    /// Whether the cluster stores another password; `None` if it stores none.
    pub fn is_other_than_kept(&self, topology: &Topology) -> Option<bool> {
        password_hash(topology).map(|kept| kept != self.hash)
    }
}

impl std::fmt::Display for PublishedPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.hash)?;
        f.write_str(if self.is_overruled { OVERRULED } else { "" })
    }
}

/// Whether the cluster stores the user `default`, and with it that user's password.
pub fn keeps_default(topology: &Topology) -> bool {
    let mut names = topology.users.keys();
    names.any(|name| name.as_bytes() == DEFAULT_USER)
}

pub(crate) fn kept(topology: &Topology) -> Option<&str> {
    let kept = topology.settings.get(KEPT)?;
    std::str::from_utf8(kept).ok().filter(|hash| is_hash(hash))
}

/// The hash of the cluster-wide password; `None` if each node uses its own.
pub fn password_hash(topology: &Topology) -> Option<&str> {
    kept(topology).filter(|_| topology.nodes.len() > 1)
}

/// The hash that all nodes have published, if it is the same.
fn agreed(topology: &Topology) -> Option<PublishedPassword> {
    let nodes = topology.nodes.keys();
    let published = nodes.map(|node| PublishedPassword::by(topology, *node));
    let published: Vec<PublishedPassword> = published.collect::<Option<_>>()?;
    let first = published.first()?;
    let is_one = published.iter().all(|other| other.hash == first.hash);
    is_one.then(|| first.clone())
}

/// The command that stores the password of all nodes, if it differs from the stored one.
pub fn newly_agreed(topology: &Topology) -> Option<MetaCommand> {
    let agreed = agreed(topology)?;
    let hash = (!agreed.is_none()).then_some(agreed.hash);
    (hash.as_deref() != kept(topology)).then(|| MetaCommand::SetItem {
        map: MetadataKey::Settings,
        name: KEPT.into(),
        value: hash.map(String::into_bytes),
    })
}

/// Whether any password is published or stored. If so, a node without one must publish that.
pub fn is_of_interest(topology: &Topology) -> bool {
    topology.settings.keys().any(|name| name.starts_with(KEPT))
}

/// Whether nodes were started with different passwords, and each uses its own.
pub fn differ(topology: &Topology) -> bool {
    let is_each_by_own = !keeps_default(topology) && password_hash(topology).is_none();
    let nodes = topology.nodes.keys();
    let published = nodes.filter_map(|node| PublishedPassword::by(topology, *node));
    let published: BTreeSet<String> = published.map(|published| published.hash).collect();
    is_each_by_own && published.len() > 1
}

/// Whether `default` accepts a password. May compute a slow hash.
pub fn counts_for_default(users: &Users, password: &str) -> bool {
    let (known, password) = (users.default_user().passwords(), password.as_bytes());
    find_fast(known, password).is_some() || find_slow(known, password).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_cluster::topology::{Node, NodePorts};

    const CLUSTER: ClusterId = ClusterId(7);

    fn published(password: &str) -> PublishedPassword {
        PublishedPassword::of(password, CLUSTER, PasswordHash::Sha256)
    }

    /// Nodes started with these passwords. `None` publishes nothing, like an older version.
    fn cluster(passwords: &[Option<&str>]) -> Topology {
        let mut topology = Topology::default();
        for (number, password) in passwords.iter().enumerate() {
            let id = NodeId(number as u128 + 1);
            let ports = NodePorts {
                plain: 1,
                cluster: 2,
                peer: 3,
                http: 4,
            };
            topology.nodes.insert(id, Node::new(id, "host", ports));
            start(&mut topology, number, *password);
        }
        topology
    }

    fn start(topology: &mut Topology, number: usize, password: Option<&str>) {
        if let Some(password) = password {
            let node = NodeId(number as u128 + 1);
            let (name, value) = NodeAttribute::Password.named(node, published(password));
            topology.settings.insert(name, value.into_bytes());
        }
    }

    /// Runs the leader's step, and returns the resulting cluster-wide password.
    fn settle(topology: &mut Topology) -> Option<&'static str> {
        if let Some(MetaCommand::SetItem { name, value, .. }) = newly_agreed(topology) {
            match value {
                Some(value) => topology.settings.insert(name, value),
                None => topology.settings.remove(&name),
            };
        }
        assert_eq!(newly_agreed(topology), None);
        let hash = password_hash(topology)?;
        let known = ["old", "new"].into_iter();
        known
            .into_iter()
            .find(|known| published(known).hash == hash)
    }

    #[test]
    fn the_password_of_all_nodes_is_kept_until_all_have_another() {
        let mut topology = cluster(&[Some("old"), Some("old"), Some("old")]);
        assert_eq!(settle(&mut topology), Some("old"));
        start(&mut topology, 0, Some("new"));
        start(&mut topology, 1, Some("new"));
        assert_eq!(settle(&mut topology), Some("old"));
        let by_first = PublishedPassword::by(&topology, NodeId(1)).unwrap();
        assert_eq!(by_first.is_other_than_kept(&topology), Some(true));
        assert!(!differ(&topology));
        start(&mut topology, 2, Some("new"));
        assert_eq!(settle(&mut topology), Some("new"));
        for node in 0..3 {
            start(&mut topology, node, Some(""));
        }
        assert_eq!(settle(&mut topology), None);
        assert!(!differ(&topology));
    }

    #[test]
    fn nodes_that_never_agreed_use_their_own_passwords() {
        let mut topology = cluster(&[Some("old"), Some("old"), None]);
        assert_eq!((settle(&mut topology), differ(&topology)), (None, false));
        start(&mut topology, 2, Some(""));
        assert_eq!((settle(&mut topology), differ(&topology)), (None, true));
        start(&mut topology, 2, Some("old"));
        assert_eq!(
            (settle(&mut topology), differ(&topology)),
            (Some("old"), false)
        );
    }

    #[test]
    fn a_single_node_uses_its_own_password_and_passes_it_to_joiners() {
        let mut topology = cluster(&[Some("old")]);
        assert_eq!(settle(&mut topology), None);
        let more = cluster(&[None, Some("")]);
        topology.nodes = more.nodes;
        start(&mut topology, 1, Some(""));
        assert_eq!(settle(&mut topology), Some("old"));
    }

    #[test]
    fn a_published_password_round_trips() {
        let mut own = published("old");
        own.is_overruled = true;
        let text = own.to_string();
        assert!(NodeAttribute::Password.accepts(&text) && !text.contains("old "));
        assert_eq!(PublishedPassword::read(&text), own);
        assert!(NodeAttribute::Password.accepts(&published("").to_string()));
        for none in ["", "old", "none overruled overruled"] {
            assert!(!NodeAttribute::Password.accepts(none), "{none}");
        }
    }
}

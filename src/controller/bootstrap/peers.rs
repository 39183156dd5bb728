//! Tracks the addresses to poll and the nodes that were seen recently. Knows nothing of pledges.

use super::message::{About, OTHERS_MAX};
use ringfort_cluster::types::Monotonic;
use ringfort_cluster::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of addresses in `--join`.
pub const JOIN_MAX: usize = 256;

/// The maximum number of nodes, and of addresses, that are remembered in addition to those of `--join`.
pub const HEARD_MAX: usize = 256;

/// A node counts as seen for this long after its last message.
const FRESH_US: u64 = 3_000_000;

/// A learned address is polled for this long after it was last mentioned.
const LEARNED_US: u64 = 60_000_000;

/// The known addresses and nodes.
#[derive(Debug, Default)]
pub(super) struct KnownPeers {
    /// The addresses of `--join`, each with the node that last responded there.
    listed: BTreeMap<String, Option<NodeId>>,
    /// The addresses learned from other nodes, and when.
    learned: BTreeMap<String, Monotonic>,
    /// The recently seen nodes without a cluster.
    heard: BTreeMap<NodeId, Heard>,
}

#[derive(Debug)]
struct Heard {
    at: Monotonic,
    address: String,
    /// It may become an initiator.
    may_initiate: bool,
}

impl KnownPeers {
    pub fn new(join: &[String]) -> Self {
        Self {
            listed: join.iter().map(|address| (address.clone(), None)).collect(),
            ..Self::default()
        }
    }

    /// All addresses to poll.
    pub fn addresses(&self) -> impl Iterator<Item = &String> {
        let learned = self.learned.keys();
        let new = learned.filter(|address| !self.listed.contains_key(*address));
        self.listed.keys().chain(new)
    }

    /// Whether an address is being polled.
    pub fn asks(&self, address: &str) -> bool {
        self.listed.contains_key(address) || self.learned.contains_key(address)
    }

    /// Records that `node` responded at `address`.
    pub fn answered(&mut self, address: &str, node: NodeId) {
        if let Some(at) = self.listed.get_mut(address) {
            *at = Some(node);
        }
    }

    /// Records an address that another node has mentioned.
    pub fn learn(&mut self, address: &str, now: Monotonic) {
        if self.learned.len() < HEARD_MAX || self.learned.contains_key(address) {
            self.learned.insert(address.to_owned(), now);
        }
    }

    /// Records a node's own status.
    pub fn heard(&mut self, about: &About, now: Monotonic) {
        let (id, address) = (about.node.id, about.node.peer_address());
        self.learn(&address, now);
        if about.cluster_id.is_some() {
            self.heard.remove(&id);
            return;
        }
        if self.heard.len() < HEARD_MAX || self.heard.contains_key(&id) {
            let heard = Heard {
                at: now,
                address,
                may_initiate: about.expects.is_some(),
            };
            self.heard.insert(id, heard);
        }
    }

    /// Expires old addresses and nodes.
    pub fn forget(&mut self, now: Monotonic) {
        self.learned.retain(|_, at| now.since_us(*at) <= LEARNED_US);
        self.heard
            .retain(|_, heard| now.since_us(heard.at) <= FRESH_US);
    }

    /// The number of recently seen nodes without a cluster.
    pub fn seen(&self) -> usize {
        self.heard.len()
    }

    /// Whether `node` is one of them.
    pub fn has_heard(&self, node: NodeId) -> bool {
        self.heard.contains_key(&node)
    }

    /// Whether one of them takes precedence over this node as the initiator.
    pub fn any_initiates_before(&self, me: NodeId) -> bool {
        let mut before = self.heard.range(..me);
        before.any(|(_, heard)| heard.may_initiate)
    }

    /// Their addresses, to pass on to other nodes.
    pub fn others(&self) -> Vec<String> {
        let addresses = self.heard.values().map(|heard| heard.address.clone());
        addresses.take(OTHERS_MAX).collect()
    }

    pub fn all_listed_answered(&self) -> bool {
        self.listed.values().all(Option::is_some)
    }

    /// How many of the listed addresses answered at all.
    pub fn listed_answered(&self) -> usize {
        self.listed.values().flatten().count()
    }

    pub fn listed_count(&self) -> usize {
        self.listed.len()
    }

    /// How many of these nodes answer at listed addresses.
    pub fn listed_among(&self, nodes: &BTreeSet<NodeId>) -> usize {
        let listed: BTreeSet<NodeId> = self.listed.values().flatten().copied().collect();
        listed.intersection(nodes).count()
    }
}

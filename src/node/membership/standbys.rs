//! The nodes that cluster clients see as replicas, because some client may hold a slot map without them (docs/design/requests.md, "The slot
//! map"). Each node publishes what it has left out of the maps that it has sent, and the longest list counts.

use std::sync::Mutex;

use ringfort_cluster::topology::Topology;
use ringfort_cluster::NodeId;
use ringfort_commands::state::cluster_view::Roles;
use ringfort_settings::Named;
use tokio::sync::Notify;

use super::attributes::NodeAttribute;
use crate::capability::Capability;
use crate::os::lock::Lock;

/// What this node has told clients, and has yet to tell the cluster.
#[derive(Default)]
pub struct ShownMaps {
    /// Set if a map was sent. Has the nodes that it omitted, if they were more than the standbys.
    unpublished: Mutex<Option<Vec<NodeId>>>,
    noted: Notify,
}

impl ShownMaps {
    pub(crate) fn note(&self, roles: &Roles) {
        let mut unpublished = self.unpublished.locked();
        let nodes = unpublished.get_or_insert_default();
        if roles.omitted.len() > roles.standbys.len().max(nodes.len()) {
            *nodes = Vec::from_iter(roles.omitted.iter().filter_map(|it| it.parse().ok()));
        }
        self.noted.notify_one();
    }

    /// Waits until a map is sent. Only one task may wait.
    pub async fn noted(&self) {
        self.noted.notified().await;
    }

    /// The attribute that `me` has to publish, until `topology` has it or makes it needless.
    pub fn to_publish(&self, topology: &Topology, me: NodeId) -> Option<Named> {
        let mut unpublished = self.unpublished.locked();
        let nodes = unpublished.as_mut()?;
        nodes.retain(|it| topology.nodes.contains_key(it));
        let is_first = topology.nodes.len() > 1 && !has_shown_a_map(topology);
        if !is_first && nodes.len() <= published(topology).len() {
            *unpublished = None;
            return None;
        }
        let ids = Vec::from_iter(nodes.iter().map(NodeId::to_string));
        Some(NodeAttribute::Standbys.named(me, ids.join(" ")))
    }

    /// The standbys, including those that this node is about to publish.
    pub fn standbys(&self, topology: &Topology) -> Vec<NodeId> {
        let (published, own) = (published(topology), self.unpublished.locked().clone());
        own.filter(|it| {
            it.len() > published.len() && Capability::STANDBYS.is_in(topology.semantics)
        })
        .unwrap_or(published)
    }
}

/// The standbys that all nodes know of.
pub fn published(topology: &Topology) -> Vec<NodeId> {
    let members = |(_, list): (NodeId, &str)| {
        let nodes = list.split_whitespace().filter_map(|it| it.parse().ok());
        Vec::from_iter(nodes.filter(|it| topology.nodes.contains_key(it)))
    };
    let lists = lists(topology).map(members);
    lists.max_by_key(Vec::len).unwrap_or_default()
}

/// Whether any node has ever sent the slot map to a client.
pub fn has_shown_a_map(topology: &Topology) -> bool {
    lists(topology).next().is_some()
}

/// The attributes that make all standbys masters again.
pub fn released(topology: &Topology) -> Vec<Named> {
    let lists = lists(topology).filter(|it| !it.1.is_empty());
    Vec::from_iter(lists.map(|(node, _)| NodeAttribute::Standbys.named(node, "")))
}

fn lists(topology: &Topology) -> impl Iterator<Item = (NodeId, &str)> {
    let nodes = topology.nodes.keys().copied();
    nodes.filter_map(|node| Some((node, NodeAttribute::Standbys.by(topology, node)?)))
}

//! Which failures a cluster survives: those after which every group, the meta group included, still has a quorum.

use std::collections::BTreeSet;

use super::{GroupPlacement, Topology, META_GROUP};
use crate::types::ReplicaId;
use crate::NodeId;

/// The nodes and zones whose loss would stop a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survival {
    pub critical_nodes: BTreeSet<NodeId>,
    /// `None` if no node has a zone.
    pub critical_zones: Option<BTreeSet<String>>,
}

/// The voters of a group, or of one half of a joint membership.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Quorum {
    /// The nodes of those that have their data.
    nodes: Vec<NodeId>,
    needed: usize,
}

impl Quorum {
    /// Either voter of a shard's pair can go on alone.
    fn new(is_meta: bool, voters: usize, mut nodes: Vec<NodeId>) -> Self {
        nodes.sort_unstable();
        let needed = if voters == 2 && !is_meta {
            1
        } else {
            voters / 2 + 1
        };
        Self { nodes, needed }
    }

    fn holds_without(&self, is_gone: impl Fn(NodeId) -> bool) -> bool {
        self.nodes.iter().filter(|it| !is_gone(**it)).count() >= self.needed
    }
}

impl Topology {
    /// What the cluster survives now, with these nodes down already. `None` if a group has no quorum.
    #[must_use]
    pub fn survival(&self, is_down: impl Fn(NodeId) -> bool) -> Option<Survival> {
        let quorums = self.quorums();
        let is_whole = quorums.iter().all(|it| it.holds_without(&is_down));
        is_whole.then(|| self.survival_of(&quorums, &is_down))
    }

    /// What it survives once it has reached its desired placement.
    #[must_use]
    pub fn desired_survival(&self) -> Survival {
        let quorum = |(group, place): (_, &GroupPlacement)| {
            let voters = &place.desired.voters;
            Quorum::new(group == META_GROUP, voters.len(), voters.clone())
        };
        self.survival_of(&self.places().map(quorum).collect(), |_| false)
    }

    /// Those of the nodes that are down whose groups have no quorum without them.
    #[must_use]
    pub fn missed_nodes(&self, is_down: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        let lacking = self
            .quorums()
            .into_iter()
            .filter(|it| !it.holds_without(&is_down));
        lacking
            .flat_map(|it| it.nodes)
            .filter(|it| is_down(*it))
            .collect()
    }

    /// Many groups have the same nodes, and count once.
    fn quorums(&self) -> BTreeSet<Quorum> {
        let (exclusions, mut all) = (self.exclusions(), BTreeSet::new());
        for (group, place) in self.places() {
            let excluded = exclusions.get(&group).filter(|it| it.binds(place.changed));
            let node = |id: &ReplicaId| {
                let is_current = excluded.is_none_or(|it| it.replica != *id);
                Some(
                    place
                        .replicas
                        .get(id)
                        .filter(|it| !it.lost && is_current)?
                        .node,
                )
            };
            let halves = [&place.members.voters, &place.members.outgoing].into_iter();
            for half in halves.filter(|it| !it.is_empty()) {
                let nodes = half.iter().filter_map(node).collect();
                all.insert(Quorum::new(group == META_GROUP, half.len(), nodes));
            }
        }
        all
    }

    fn survival_of(
        &self,
        quorums: &BTreeSet<Quorum>,
        is_down: impl Fn(NodeId) -> bool,
    ) -> Survival {
        let zone_of = |node| self.nodes.get(&node).map_or("", |it| &it.zone);
        let (mut nodes, mut zones) = (BTreeSet::new(), BTreeSet::new());
        for quorum in quorums {
            for &node in &quorum.nodes {
                if !quorum.holds_without(|it| is_down(it) || it == node) {
                    nodes.insert(node);
                }
                let zone = zone_of(node);
                if !zone.is_empty()
                    && !quorum.holds_without(|it| is_down(it) || zone_of(it) == zone)
                {
                    zones.insert(zone.to_owned());
                }
            }
        }
        Survival {
            critical_nodes: nodes,
            critical_zones: self
                .nodes
                .values()
                .any(|it| !it.zone.is_empty())
                .then_some(zones),
        }
    }
}

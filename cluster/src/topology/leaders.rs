//! The last known leader of each group. This is soft state: each node has its own view, without consensus, so it may be
//! used for redirects but never for decisions.

use super::Topology;
use crate::types::{GroupId, Term};
use crate::{ByGroup, NodeId};

/// The last known leader of every group.
#[derive(Debug, Clone, Default)]
pub struct Leaders {
    heard: ByGroup<Option<(Term, NodeId)>>,
}

impl Leaders {
    /// Records that `node` leads `shard` in `term`, unless that term or a later one is already known. Returns whether
    /// the leader changed. Groups that are not in the topology are ignored, so peers cannot make the table grow.
    pub fn heard(&mut self, topology: &Topology, group: GroupId, term: Term, node: NodeId) -> bool {
        if self.heard.len() != topology.groups.len()
            || self.heard.ids().last() != topology.groups.ids().last()
        {
            self.heard = topology
                .groups
                .map(|group, _| self.heard.of(group).copied().flatten());
        }
        let Some(known) = self.heard.of_mut(group) else {
            return false;
        };
        if known.is_some_and(|(newest, _)| newest >= term) {
            return false;
        }
        let changed = known.map(|(_, leader)| leader) != Some(node);
        *known = Some((term, node));
        changed
    }

    /// The known leaders, for passing on to other nodes.
    pub fn known(&self) -> impl Iterator<Item = (GroupId, Term, NodeId)> + '_ {
        let known = self.heard.pairs();
        known.filter_map(|(group, heard)| heard.map(|(term, node)| (group, term, node)))
    }

    /// The last known leader, if it is still in the cluster. Otherwise the node of the first voter that is, so that the
    /// slot map of cluster clients never has a gap. `None` only if the group does not exist or has lost all its voters.
    #[must_use]
    pub fn leader(&self, topology: &Topology, group: GroupId) -> Option<NodeId> {
        let heard = |group: GroupId| self.heard.of(group).copied().flatten();
        // A new group is first led by its parent's leader.
        let parent = || {
            (group.0 >= topology.founding_groups().into())
                .then(|| topology.group_map()?.parent(group))?
        };
        let known = heard(group).or_else(|| heard(parent()?));
        if let Some((_, node)) = known.filter(|(_, node)| topology.nodes.contains_key(node)) {
            return Some(node);
        }
        let place = topology.groups.of(group)?;
        let voters = place.members.voters.iter();
        let mut nodes = voters.filter_map(|&voter| place.node_of(voter));
        nodes.find(|node| topology.nodes.contains_key(node))
    }
}

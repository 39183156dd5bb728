//! Which sets of nodes can renew each other's metadata leases without the meta leader: any majority of the nodes that they know
//! (docs/design/metadata.md, "Users and functions are leased").

use super::Topology;
use crate::meta::{MetaCommand, MetadataKey};

/// The first semantics version with metadata leases.
pub const METADATA_LEASES_SINCE: u16 = 12;

/// Among the settings: the number of nodes before the joins of which a majority of them may not know yet.
const NODES_BEFORE_JOINS: &str = "ringfort.nodes-before-joins";

/// Up to this many nodes, every majority has a voter that has taken part in each join.
const NODES_ALL_AWARE_MAX: usize = 3;

impl Topology {
    /// Whether this many nodes, which have not confirmed this topology, can be a majority by the one that they have.
    #[must_use]
    pub fn may_be_majority(&self, unaware: usize) -> bool {
        let stored = self.settings.get(NODES_BEFORE_JOINS);
        let before = stored.and_then(|it| std::str::from_utf8(it).ok()?.parse().ok());
        2 * unaware > self.nodes.len().min(before.unwrap_or(usize::MAX))
    }

    /// The command that records that the last joins are known, if there are any and `unaware` nodes are too few to matter.
    #[must_use]
    pub fn confirm_joins(&self, unaware: usize) -> Option<MetaCommand> {
        let is_due =
            self.settings.contains_key(NODES_BEFORE_JOINS) && !self.may_be_majority(unaware);
        is_due.then(|| MetaCommand::SetItems {
            map: MetadataKey::Settings,
            based_on: self.epoch,
            items: vec![(NODES_BEFORE_JOINS.into(), None)],
        })
    }

    /// To be called before a node is added.
    pub(crate) fn note_join(&mut self) {
        let nodes = self.nodes.len();
        if self.semantics >= METADATA_LEASES_SINCE.into() && nodes > NODES_ALL_AWARE_MAX {
            let before = self.settings.entry(NODES_BEFORE_JOINS.into());
            before.or_insert_with(|| nodes.to_string().into_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::tests::node;
    use crate::NodeId;

    #[test]
    fn nodes_that_have_missed_joins_count_by_the_cluster_that_they_know() {
        let mut topology = Topology {
            semantics: METADATA_LEASES_SINCE.into(),
            ..Topology::default()
        };
        let join = |topology: &mut Topology, id: u128| {
            topology.note_join();
            topology.nodes.insert(NodeId(id), node(id));
        };
        (1..=5).for_each(|id| join(&mut topology, id));
        assert!(topology.confirm_joins(3).is_none() && topology.confirm_joins(2).is_some());
        topology.settings.clear();
        assert!(topology.may_be_majority(3) && !topology.may_be_majority(2));
        (6..=9).for_each(|id| join(&mut topology, id));
        assert!(topology.may_be_majority(3) && topology.confirm_joins(3).is_none());
        topology.settings.clear();
        assert!(!topology.may_be_majority(4));
    }
}

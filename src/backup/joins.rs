//! The joins in a log. The target of a join can be replayed only together with its source, from a snapshot that still has
//! the source's keys.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::entry::{RegroupEntry, RegroupStep};
use ringfort_cluster::GroupId;

/// An entry: its group and index.
type Place = (GroupId, u64);

#[derive(Default)]
pub(super) struct Joins {
    /// By source: the index of its freeze, and its target's join.
    freezes: BTreeMap<GroupId, u64>,
    joins: BTreeMap<GroupId, Place>,
}

impl Joins {
    pub fn note(&mut self, group: GroupId, index: u64, entry: &RegroupEntry) {
        match entry.step {
            RegroupStep::Freeze { .. } => _ = self.freezes.entry(group).or_insert(index),
            RegroupStep::Join { source, .. } => {
                _ = self.joins.entry(source).or_insert((group, index))
            }
            RegroupStep::Assign | RegroupStep::Divide(_) => {}
        }
    }

    pub fn has_frozen(&self, source: GroupId) -> bool {
        self.freezes.contains_key(&source)
    }

    /// Each join, and the freeze that it implies.
    pub fn dependencies(&self) -> impl Iterator<Item = (Place, Place)> + '_ {
        (self.joins.iter())
            .filter_map(|(source, join)| Some((*join, (*source, *self.freezes.get(source)?))))
    }

    /// The joins that cannot be replayed, so that their targets need later snapshots. `start` gives the index after which
    /// a group is replayed, or `None` if it is not in the backup.
    pub fn beyond_replay(&self, start: impl Fn(GroupId) -> Option<u64>) -> Vec<Place> {
        let has_keys = |source| {
            start(source).is_some_and(|from| self.freezes.get(&source).is_some_and(|it| from < *it))
        };
        let joins = self.joins.iter().filter(|(source, _)| !has_keys(**source));
        joins
            .map(|it| *it.1)
            .filter(|(target, index)| start(*target).is_some_and(|from| from < *index))
            .collect()
    }

    /// The source and the target of each join in a cut.
    pub fn within<'a>(
        &'a self,
        cut: &'a BTreeMap<GroupId, u64>,
    ) -> impl Iterator<Item = BTreeSet<GroupId>> + 'a {
        let joins = self
            .joins
            .iter()
            .filter(|(_, (target, index))| cut.get(target) >= Some(index));
        joins.map(|(source, (target, _))| BTreeSet::from([*source, *target]))
    }
}

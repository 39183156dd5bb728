//! What a group map knows of its earlier versions, and how it forgets them (docs/design/groups.md, "Forgotten groups"). Questions
//! about a forgotten version get the answer that is safe whatever has happened.

use super::{Group, GroupMap, Regroup, Table, RESERVED_IDS};
use crate::types::{GroupId, MapVersion, Slot};
use crate::wide::ID_BITS;
use bincode::{Decode, Encode};
use std::sync::Arc;

/// The state that replaces the forgotten changes of a map.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct MapBase {
    pub(crate) version: MapVersion,
    pub(super) groups: Vec<(GroupId, Group)>,
    /// The ids of the next children. They were chosen while the tags of forgotten groups were still taken.
    pub(crate) next_ids: Vec<GroupId>,
}

impl GroupMap {
    /// The map with which the cluster was founded.
    #[must_use]
    pub fn as_founded(&self) -> Self {
        Self::founded(self.table.founding.clone())
    }

    /// The oldest version that it remembers.
    #[must_use]
    pub fn oldest_version(&self) -> MapVersion {
        self.table.oldest_version()
    }

    /// Whether it has forgotten any change.
    #[must_use]
    pub fn has_forgotten(&self) -> bool {
        self.table.base.is_some()
    }

    /// Whether a group is retired and has been dropped from the history.
    #[must_use]
    pub fn is_forgotten(&self, group: GroupId) -> bool {
        self.knows(group) && self.table.groups.of(group).is_none()
    }

    /// The map of an earlier version, or the oldest one that it remembers.
    #[must_use]
    pub fn as_of(&self, version: MapVersion) -> Self {
        if version >= self.version {
            return self.clone();
        }
        let mut table = Table::new(self.table.founding.clone(), self.table.base.clone());
        for (change, _) in &self.table.changes[..self.count_up_to(version)] {
            table.apply(change).expect("it was valid");
        }
        Self::of_table(table)
    }

    /// The remembered changes after the map of this version, each with the group that got slots.
    #[must_use]
    pub fn changes_since(&self, version: MapVersion) -> &[(Regroup, GroupId)] {
        &self.table.changes[self.count_up_to(version)..]
    }

    /// Whether there may have been a join after the map of this version.
    #[must_use]
    pub fn has_join_since(&self, version: MapVersion) -> bool {
        let mut changes = self.changes_since(version).iter();
        self.has_gap_after(version) || changes.any(|it| matches!(it.0, Regroup::Join { .. }))
    }

    /// Whether it has forgotten a change after the map of this version.
    #[must_use]
    pub fn has_gap_after(&self, version: MapVersion) -> bool {
        self.has_forgotten() && version < self.oldest_version()
    }

    /// Whether a group certainly had its current slots in the map of this version.
    #[inline]
    #[must_use]
    pub fn is_unchanged_since(&self, group: GroupId, version: MapVersion) -> bool {
        version >= self.version
            || match self.table.groups.of(group) {
                Some(group) => group.since <= version,
                None => !self.knows(group) || !self.has_gap_after(version),
            }
    }

    /// The groups that together own exactly the slots which `group` had in the map of this version, in ascending order.
    /// `None` if a join may have mixed these slots with others.
    #[must_use]
    pub fn successors(&self, group: GroupId, version: MapVersion) -> Option<Vec<GroupId>> {
        if self.has_gap_after(version) && !self.is_unchanged_since(group, version) {
            return None;
        }
        let mut found = vec![group];
        for (change, receiver) in self.changes_since(version) {
            match change {
                _ if !found.iter().any(|it| change.concerns(*it)) => {}
                Regroup::Divide { .. } => found.push(*receiver),
                Regroup::Join { .. } => return None,
            }
        }
        Some(found)
    }

    /// A test for the groups that may ever have owned a slot.
    pub fn owners_of(&self, slot: Slot) -> impl Fn(GroupId) -> bool + '_ {
        let mut owners = vec![self.as_of(MapVersion::ZERO).group_of(slot)];
        for (change, receiver) in &self.table.changes {
            let has_moved = match change {
                Regroup::Divide { slots, .. } => slots.contains(slot),
                Regroup::Join { source, .. } => owners.last() == Some(source),
            };
            owners.extend(has_moved.then_some(*receiver));
        }
        move |group| owners.contains(&group) || self.has_forgotten() && group < owners[0]
    }

    /// The [bits](GroupId::bit) of the groups that may ever have had a slot of this one, including itself.
    #[must_use]
    pub fn predecessor_bits(&self, group: GroupId) -> u64 {
        self.table
            .groups
            .of(group)
            .map_or(u64::MAX, |it| it.predecessor_bits)
    }

    /// The newest version up to which changes can be forgotten without a source that `is_needed`.
    pub fn forgettable_version(&self, is_needed: impl Fn(GroupId) -> bool) -> MapVersion {
        let changes = self.table.changes.iter();
        let unneeded = changes
            .take_while(|it| !matches!(it.0, Regroup::Join { source, .. } if is_needed(source)));
        MapVersion(self.oldest_version().0 + unneeded.count() as u32)
    }

    /// What replaces the changes up to this version.
    pub(crate) fn base_at(&self, version: MapVersion) -> MapBase {
        let then = self.as_of(version);
        let groups = then.table.groups.pairs();
        let kept = groups.filter(|(id, it)| id.0 < self.founding.into() || !it.slots.is_empty());
        let later = self
            .remembered()
            .iter()
            .copied()
            .filter(|it| *it >= then.end());
        MapBase {
            version: then.version,
            groups: kept.map(|it| (it.0, it.1.clone())).collect(),
            next_ids: later.chain(self.next_id()).collect(),
        }
    }

    /// This cluster's map at a base. `None` if the base is invalid.
    pub(crate) fn at_base(&self, base: &MapBase) -> Option<Self> {
        let ids = base.groups.iter().map(|it| &it.0).chain(&base.next_ids);
        let slots = base.groups.iter().map(|it| &it.1.slots);
        let last_founding = base.groups.get(usize::from(self.founding) - 1)?.0;
        let is_valid = ids.clone().is_sorted_by(|a, b| a < b)
            && ids
                .clone()
                .all(|it| !RESERVED_IDS.contains(&it.0) && it.0 >> ID_BITS == 0)
            && last_founding.0 + 1 == self.founding.into()
            && (self.founding.into()..2 << ID_BITS).contains(&base.version.0)
            && super::is_partition(slots);
        let table = || Table::new(self.table.founding.clone(), Some(Arc::new(base.clone())));
        is_valid.then(|| Self::of_table(table()))
    }

    /// How many of the remembered changes the map of this version includes.
    fn count_up_to(&self, version: MapVersion) -> usize {
        version
            .min(self.version)
            .0
            .saturating_sub(self.oldest_version().0) as usize
    }
}

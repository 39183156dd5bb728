//! Which Raft group owns which slots, and how that has changed. Knows nothing of nodes.

use crate::slot::{slot_of, ShardCountError, ShardMap, SLOTS};
use crate::slot_set::SlotSet;
use crate::types::{GroupId, Slot};
use bincode::{Decode, Encode};
use std::sync::Arc;

/// How many groups a cluster can ever have had. An id is never reused.
pub const GROUP_IDS_MAX: u16 = SLOTS;

/// A change of the groups.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Regroup {
    /// A new group, with the next id, gets these slots of `parent`.
    Divide { parent: GroupId, slots: SlotSet },
    /// `target` gets all slots of `source`. It has the higher id, so keys only ever move to groups that a SCAN
    /// visits later.
    Join { source: GroupId, target: GroupId },
}

impl Regroup {
    /// Whether it changes the slots of an existing group.
    #[must_use]
    pub fn concerns(&self, group: GroupId) -> bool {
        match *self {
            Self::Divide { parent, .. } => group == parent,
            Self::Join { source, target } => group == source || group == target,
        }
    }
}

/// Why the groups cannot be changed or founded like this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RegroupError {
    #[error("group {0} does not exist, or has no slots")]
    NoSuchGroup(GroupId),
    #[error("a new group must get some, but not all, of the slots of group {0}")]
    NotAPart(GroupId),
    #[error("group {0} can only join a group with a higher id")]
    NotUpwards(GroupId),
    #[error("the cluster has used all {GROUP_IDS_MAX} group ids")]
    NoIdLeft,
    #[error("every slot must be in exactly one founding group")]
    NoPartition,
}

/// The groups with which a cluster was founded, and its changes in order. A cluster's maps differ only in how many of
/// its changes they include. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMap {
    founding: u16,
    version: u16,
    /// If not 0, this many groups from `first` on share the slots evenly, so a slot's owner is computed. That saves a
    /// cache miss for each key.
    even: u16,
    first: u16,
    table: Arc<Table>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Table {
    founding: Arc<[SlotSet]>,
    changes: Vec<Regroup>,
    /// By id.
    groups: Vec<Group>,
    serving: Vec<GroupId>,
    /// By slot. Empty if the owners are computed.
    owners: Vec<GroupId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Group {
    slots: SlotSet,
    /// The first version in which it has these slots.
    since: u16,
    /// The version of the last join that it was the target of, or 0.
    joined_at: u16,
    /// The group that it was divided from, and one of the slots that it got.
    parent: Option<(GroupId, Slot)>,
}

impl GroupMap {
    /// One group for each of `shards` founding shards.
    ///
    /// # Errors
    /// The number is not from 1 to 16,384.
    pub fn new(shards: u32) -> Result<Self, ShardCountError> {
        let shards = ShardMap::new(shards)?;
        let slots = shards.iter().filter_map(|it| shards.bounds(it));
        Ok(Self::founded(slots.map(SlotSet::from).collect()))
    }

    /// Founding groups with these slots.
    ///
    /// # Errors
    /// They do not partition the slots.
    pub fn of_slots(groups: &[SlotSet]) -> Result<Self, RegroupError> {
        let all: SlotSet = groups.iter().flat_map(SlotSet::ranges).copied().collect();
        let count: usize = groups.iter().map(SlotSet::len).sum();
        match all == SlotSet::all() && count == all.len() && !groups.iter().any(SlotSet::is_empty) {
            true => Ok(Self::founded(groups.into())),
            false => Err(RegroupError::NoPartition),
        }
    }

    /// This map after these changes.
    ///
    /// # Errors
    /// One of them is impossible.
    pub fn with_changes(&self, changes: &[Regroup]) -> Result<Self, RegroupError> {
        if changes.is_empty() {
            return Ok(self.clone());
        }
        let mut table = Table::clone(&self.table);
        changes.iter().try_for_each(|change| table.apply(change))?;
        Ok(Self::of_table(table))
    }

    /// The map of an earlier version.
    #[must_use]
    pub fn as_of(&self, version: u16) -> Self {
        if version >= self.version {
            return self.clone();
        }
        let changes = &self.table.changes[..usize::from(version.saturating_sub(self.founding))];
        let founded = Self::founded(self.table.founding.clone());
        founded.with_changes(changes).expect("they were valid")
    }

    /// The number of founding groups plus the number of changes.
    #[inline]
    #[must_use]
    pub const fn version(&self) -> u16 {
        self.version
    }

    /// How many groups the cluster was founded with.
    #[must_use]
    pub const fn founding(&self) -> u16 {
        self.founding
    }

    /// How many ids have been used, including those of groups that have joined others.
    #[inline]
    #[must_use]
    pub fn ids(&self) -> u16 {
        self.table.groups.len() as u16
    }

    /// Whether a data group has or had this id.
    #[inline]
    #[must_use]
    pub fn knows(&self, group: GroupId) -> bool {
        group.0 < self.ids()
    }

    /// All groups that it [knows](Self::knows), in ascending order.
    pub fn all(&self) -> impl Iterator<Item = GroupId> + Clone {
        (0..self.ids()).map(GroupId)
    }

    /// The groups that have slots, in ascending order.
    #[inline]
    #[must_use]
    pub fn serving(&self) -> &[GroupId] {
        &self.table.serving
    }

    /// The group that has all slots, if one has.
    #[inline]
    #[must_use]
    pub fn sole(&self) -> Option<GroupId> {
        (self.even == 1).then_some(GroupId(self.first))
    }

    /// The changes after the map of this version, each with the version that it leads to.
    pub fn changes_since(&self, version: u16) -> impl Iterator<Item = (u16, &Regroup)> {
        let skipped = usize::from(version.saturating_sub(self.founding));
        (self.founding + 1..).zip(&self.table.changes).skip(skipped)
    }

    /// Whether there was a join after the map of this version.
    #[must_use]
    pub fn has_join_since(&self, version: u16) -> bool {
        self.changes_since(version)
            .any(|(_, it)| matches!(it, Regroup::Join { .. }))
    }

    /// The group that this one was divided from; `None` for a founding group.
    #[must_use]
    pub fn parent(&self, group: GroupId) -> Option<GroupId> {
        Some(self.table.groups.get(group.as_usize())?.parent?.0)
    }

    /// The first of the slots that a group got from its parent.
    #[must_use]
    pub fn first_slot_of_child(&self, group: GroupId) -> Option<Slot> {
        Some(self.table.groups.get(group.as_usize())?.parent?.1)
    }

    /// On every node, a group's worker is this number modulo that node's number of workers. A new group stays on its
    /// parent's worker, whose log has its beginning.
    #[must_use]
    pub fn worker_key(&self, group: GroupId) -> u16 {
        let lineage = std::iter::successors(Some(group), |it| self.parent(*it));
        lineage.last().unwrap_or(group).0
    }

    /// The group that owns a slot.
    #[inline]
    #[must_use]
    pub fn group_of(&self, slot: Slot) -> GroupId {
        match self.even {
            0 => self.table.owners[slot.as_usize()],
            even => GroupId(
                self.first + (u32::from(slot.0) * u32::from(even) / u32::from(SLOTS)) as u16,
            ),
        }
    }

    /// The group that owns a key.
    #[inline]
    #[must_use]
    pub fn group_of_key(&self, key: &[u8]) -> GroupId {
        self.sole().unwrap_or_else(|| self.group_of(slot_of(key)))
    }

    /// The slots of a group, which are none after it has joined another. `None` if the id is unused.
    #[must_use]
    pub fn slots(&self, group: GroupId) -> Option<&SlotSet> {
        Some(&self.table.groups.get(group.as_usize())?.slots)
    }

    /// Whether a group has joined another one.
    #[inline]
    #[must_use]
    pub fn has_joined(&self, group: GroupId) -> bool {
        self.slots(group).is_some_and(SlotSet::is_empty)
    }

    /// The version in which another group last joined this one; 0 if none has.
    #[must_use]
    pub fn last_join_into(&self, group: GroupId) -> u16 {
        self.table
            .groups
            .get(group.as_usize())
            .map_or(0, |it| it.joined_at)
    }

    /// The slots with which a founding group began.
    #[must_use]
    pub fn founding_slots(&self, group: GroupId) -> Option<&SlotSet> {
        self.table.founding.get(group.as_usize())
    }

    /// Whether a group had its current slots in the map of this version.
    #[inline]
    #[must_use]
    pub fn is_unchanged_since(&self, group: GroupId, version: u16) -> bool {
        version >= self.version
            || (self.table.groups.get(group.as_usize())).is_none_or(|it| it.since <= version)
    }

    /// The groups that together own exactly the slots which `group` had in the map of this version, in ascending order.
    /// `None` if a join has mixed these slots with others.
    #[must_use]
    pub fn successors(&self, group: GroupId, version: u16) -> Option<Vec<GroupId>> {
        let is_division = |it: &(u16, &Regroup)| matches!(it.1, Regroup::Divide { .. });
        let mut child = self.ids() - self.changes_since(version).filter(is_division).count() as u16;
        let mut found = vec![group];
        for change in self.changes_since(version) {
            match (
                is_division(&change),
                found.iter().any(|it| change.1.concerns(*it)),
            ) {
                (true, true) => found.push(GroupId(child)),
                (false, true) => return None,
                (_, false) => {}
            }
            child += u16::from(is_division(&change));
        }
        Some(found)
    }

    /// The groups that have owned a slot, in order.
    #[must_use]
    pub fn owners_of(&self, slot: Slot) -> Vec<GroupId> {
        let first = self.table.founding.iter().position(|it| it.contains(slot));
        let (mut owners, mut ids) = (vec![GroupId(first.unwrap_or(0) as u16)], self.founding);
        for change in &self.table.changes {
            match change {
                Regroup::Divide { slots, .. } => {
                    owners.extend(slots.contains(slot).then_some(GroupId(ids)));
                    ids += 1;
                }
                Regroup::Join { source, target } if owners.last() == Some(source) => {
                    owners.push(*target)
                }
                Regroup::Join { .. } => {}
            }
        }
        owners
    }

    /// The groups that may ever have had a slot of this one, including itself.
    #[must_use]
    pub fn predecessors(&self, group: GroupId) -> Vec<GroupId> {
        let (mut found, mut child) = (vec![group], self.ids());
        for change in self.table.changes.iter().rev() {
            let (from, to) = match *change {
                Regroup::Join { source, target } => (source, target),
                Regroup::Divide { parent, .. } => {
                    child -= 1;
                    (parent, GroupId(child))
                }
            };
            if found.contains(&to) && !found.contains(&from) {
                found.push(from);
            }
        }
        found
    }

    fn founded(founding: Arc<[SlotSet]>) -> Self {
        let group = |slots: &SlotSet| Group {
            slots: slots.clone(),
            since: 0,
            joined_at: 0,
            parent: None,
        };
        Self::of_table(Table {
            groups: founding.iter().map(group).collect(),
            founding,
            changes: Vec::new(),
            serving: Vec::new(),
            owners: Vec::new(),
        })
    }

    /// Derives `serving` and `owners`.
    fn of_table(mut table: Table) -> Self {
        let serving = (0..)
            .map(GroupId)
            .zip(&table.groups)
            .filter(|it| !it.1.slots.is_empty());
        table.serving = serving.clone().map(|it| it.0).collect();
        let (first, count) = (table.serving[0].0, table.serving.len() as u16);
        let even = ShardMap::new(count.into()).expect("every serving group has a slot");
        let is_even = (serving.clone().zip(even.iter())).all(|((id, group), at)| {
            id.0 == first + at.0 && group.slots.as_range() == even.bounds(at)
        });
        table.owners = Vec::new();
        if !is_even {
            table.owners.resize(SLOTS.into(), GroupId::ZERO);
            for (id, group) in serving {
                for &(first, last) in group.slots.ranges() {
                    table.owners[usize::from(first)..=usize::from(last)].fill(id);
                }
            }
        }
        let founding = table.founding.len() as u16;
        Self {
            founding,
            version: founding + table.changes.len() as u16,
            even: if is_even { count } else { 0 },
            first,
            table: Arc::new(table),
        }
    }
}

impl Table {
    /// There are fewer joins than ids, so the version cannot overflow.
    fn apply(&mut self, change: &Regroup) -> Result<(), RegroupError> {
        let since = (self.founding.len() + self.changes.len() + 1) as u16;
        match *change {
            Regroup::Divide { parent, ref slots } => {
                let all = self.slots_of(parent)?;
                if slots.is_empty() || slots == all || !all.includes(slots) {
                    return Err(RegroupError::NotAPart(parent));
                }
                if self.groups.len() >= usize::from(GROUP_IDS_MAX) {
                    return Err(RegroupError::NoIdLeft);
                }
                self.assign(parent, all.without(slots), since);
                self.groups.push(Group {
                    slots: slots.clone(),
                    since,
                    joined_at: 0,
                    parent: slots.iter().next().map(|first| (parent, first)),
                });
            }
            Regroup::Join { source, target } => {
                let both = self.slots_of(source)?.union(self.slots_of(target)?);
                if source >= target {
                    return Err(RegroupError::NotUpwards(source));
                }
                self.assign(source, SlotSet::default(), since);
                self.assign(target, both, since);
                self.groups[target.as_usize()].joined_at = since;
            }
        }
        self.changes.push(change.clone());
        Ok(())
    }

    fn slots_of(&self, group: GroupId) -> Result<&SlotSet, RegroupError> {
        let slots = self.groups.get(group.as_usize()).map(|it| &it.slots);
        slots
            .filter(|it| !it.is_empty())
            .ok_or(RegroupError::NoSuchGroup(group))
    }

    fn assign(&mut self, group: GroupId, slots: SlotSet, since: u16) {
        let group = &mut self.groups[group.as_usize()];
        (group.slots, group.since) = (slots, since);
    }
}

#[cfg(test)]
mod tests;

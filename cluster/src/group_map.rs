//! Which Raft group owns which slots, and how that has changed. Knows nothing of nodes.

mod history;

pub use history::MapBase;

use crate::slot::{slot_of, ShardCountError, ShardMap, SLOTS};
use crate::slot_set::SlotSet;
use crate::types::{GroupId, MapVersion, Slot};
use crate::{wide, ByGroup};
use bincode::{Decode, Encode};
use std::ops::Range;
use std::sync::Arc;

/// No data group gets one of these ids: files and messages use some of them for other things. The ids after them are used
/// only once a map has forgotten history, which needs semantics version 10.
pub const RESERVED_IDS: Range<u32> = SLOTS as u32..1 << 16;

static NO_SLOTS: SlotSet = SlotSet::EMPTY;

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
    #[error("no group id is free")]
    NoIdLeft,
    #[error("every slot must be in exactly one founding group")]
    NoPartition,
}

/// The groups with which a cluster was founded, its present ones, and its recent changes in order. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMap {
    founding: u16,
    version: MapVersion,
    /// If not 0, this many groups from `first` on share the slots evenly, so a slot's owner is computed. That saves a
    /// cache miss for each key.
    even: u16,
    first: u32,
    table: Arc<Table>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Table {
    founding: Arc<[SlotSet]>,
    /// Where `changes` begin, unless that is the founding.
    base: Option<Arc<MapBase>>,
    /// Each with the group that got slots.
    changes: Vec<(Regroup, GroupId)>,
    /// The groups that it remembers: the founding ones, and those that have had slots since the base.
    groups: ByGroup<Group>,
    serving: Vec<GroupId>,
    /// By slot. Empty if the owners are computed.
    owners: Vec<GroupId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
struct Group {
    slots: SlotSet,
    /// The first version in which it has these slots.
    since: MapVersion,
    /// The version of the last join that it was the target of, or 0.
    joined_at: MapVersion,
    /// The group that it was divided from, and one of the slots that it got.
    parent: Option<(GroupId, Slot)>,
    /// See [`GroupMap::worker_key`].
    worker_key: u16,
    /// See [`GroupMap::predecessor_bits`].
    predecessor_bits: u64,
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
        match is_partition(groups.iter()) && !groups.iter().any(SlotSet::is_empty) {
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

    /// The number of founding groups plus the number of changes.
    #[inline]
    #[must_use]
    pub const fn version(&self) -> MapVersion {
        self.version
    }

    /// How many groups the cluster was founded with.
    #[must_use]
    pub const fn founding(&self) -> u16 {
        self.founding
    }

    /// The version of the map with which the cluster was founded.
    #[inline]
    #[must_use]
    pub const fn founding_version(&self) -> MapVersion {
        MapVersion(self.founding as u32)
    }

    /// The number after the highest id that has been used.
    #[inline]
    #[must_use]
    pub fn end(&self) -> GroupId {
        self.table.end()
    }

    /// The id that the next division gives its child, if one is free.
    #[must_use]
    pub fn next_id(&self) -> Option<GroupId> {
        self.table.next_id()
    }

    /// How many more divisions are possible at least, even if nothing is forgotten.
    #[must_use]
    pub fn free_ids(&self) -> usize {
        let tags = usize::from(SLOTS).saturating_sub(self.table.groups.len());
        match self.table.base {
            None => tags,
            Some(_) if self.end().0 + u32::from(SLOTS) > 1 << wide::ID_BITS => 0,
            Some(_) => tags.saturating_sub(1),
        }
    }

    /// Whether a data group has or had this id. An id that was skipped counts as that of a forgotten group.
    #[inline]
    #[must_use]
    pub fn knows(&self, group: GroupId) -> bool {
        group < self.end() && !RESERVED_IDS.contains(&group.0)
    }

    /// The groups that it has not forgotten, in ascending order.
    #[must_use]
    pub fn remembered(&self) -> &[GroupId] {
        self.table.groups.ids()
    }

    /// The remembered group that has this [tag](GroupId::tag). If there is none, the result is forgotten or unused.
    #[inline]
    #[must_use]
    pub fn with_tag(&self, tag: u16) -> GroupId {
        let mut large = self
            .remembered()
            .iter()
            .rev()
            .take_while(|it| it.0 >= RESERVED_IDS.end);
        large
            .find(|it| it.tag() == tag)
            .copied()
            .unwrap_or(GroupId(tag.into()))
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

    /// The group that this one was divided from; `None` for a founding or forgotten group.
    #[must_use]
    pub fn parent(&self, group: GroupId) -> Option<GroupId> {
        Some(self.table.groups.of(group)?.parent?.0)
    }

    /// The first of the slots that a group got from its parent.
    #[must_use]
    pub fn first_slot_of_child(&self, group: GroupId) -> Option<Slot> {
        Some(self.table.groups.of(group)?.parent?.1)
    }

    /// On every node, a group's worker is this number modulo that node's number of workers. A new group stays on its
    /// parent's worker, whose log has its beginning.
    #[must_use]
    pub fn worker_key(&self, group: GroupId) -> u16 {
        self.table.groups.of(group).map_or(0, |it| it.worker_key)
    }

    /// The group that owns a slot.
    #[inline]
    #[must_use]
    pub fn group_of(&self, slot: Slot) -> GroupId {
        match self.even {
            0 => self.table.owners[slot.as_usize()],
            even => GroupId(self.first + u32::from(slot.0) * u32::from(even) / u32::from(SLOTS)),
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
        let slots = self.table.groups.of(group).map(|it| &it.slots);
        slots.or_else(|| self.knows(group).then_some(&NO_SLOTS))
    }

    /// Whether a group has joined another one.
    #[inline]
    #[must_use]
    pub fn has_joined(&self, group: GroupId) -> bool {
        self.slots(group).is_some_and(SlotSet::is_empty)
    }

    /// The version in which another group last joined this one; 0 if none has.
    #[must_use]
    pub fn last_join_into(&self, group: GroupId) -> MapVersion {
        self.table
            .groups
            .of(group)
            .map_or(MapVersion::ZERO, |it| it.joined_at)
    }

    /// The slots with which a founding group began.
    #[must_use]
    pub fn founding_slots(&self, group: GroupId) -> Option<&SlotSet> {
        self.table.founding.get(group.0 as usize)
    }

    fn founded(founding: Arc<[SlotSet]>) -> Self {
        Self::of_table(Table::new(founding, None))
    }

    /// Derives `serving` and `owners`.
    fn of_table(mut table: Table) -> Self {
        let serving = table.groups.pairs().filter(|it| !it.1.slots.is_empty());
        table.serving = serving.clone().map(|it| it.0).collect();
        let (first, count) = (table.serving[0].0, table.serving.len() as u16);
        let even = ShardMap::new(count.into()).expect("every serving group has a slot");
        let is_even = (serving.clone().zip(even.iter())).all(|((id, group), at)| {
            id.0 == first + u32::from(at.0) && group.slots.as_range() == even.bounds(at)
        });
        table.owners = Vec::new();
        if !is_even {
            table.owners.resize(SLOTS.into(), GroupId::ZERO);
            for (id, group) in serving.clone() {
                for &(first, last) in group.slots.ranges() {
                    table.owners[usize::from(first)..=usize::from(last)].fill(id);
                }
            }
        }
        drop(serving);
        let founding = table.founding.len() as u16;
        Self {
            founding,
            version: table.version(),
            even: if is_even { count } else { 0 },
            first,
            table: Arc::new(table),
        }
    }
}

impl Table {
    fn new(founding: Arc<[SlotSet]>, base: Option<Arc<MapBase>>) -> Self {
        let group = |(slots, id): (&SlotSet, u16)| Group {
            slots: slots.clone(),
            since: MapVersion::ZERO,
            joined_at: MapVersion::ZERO,
            parent: None,
            worker_key: id,
            predecessor_bits: GroupId(id.into()).bit(),
        };
        let groups = match &base {
            Some(base) => ByGroup::of_pairs(base.groups.iter().cloned()),
            None => founding.iter().zip(0..).map(group).collect(),
        };
        Self {
            founding,
            base,
            groups,
            changes: Vec::new(),
            serving: Vec::new(),
            owners: Vec::new(),
        }
    }

    /// There are fewer joins than ids, so the version cannot overflow.
    fn apply(&mut self, change: &Regroup) -> Result<(), RegroupError> {
        let since = self.version().next();
        let receiver = match *change {
            Regroup::Divide { parent, ref slots } => {
                let all = self.slots_of(parent)?;
                if slots.is_empty() || slots == all || !all.includes(slots) {
                    return Err(RegroupError::NotAPart(parent));
                }
                let id = self.next_id().ok_or(RegroupError::NoIdLeft)?;
                let from = self.assign(parent, all.without(slots), since);
                let child = Group {
                    slots: slots.clone(),
                    since,
                    joined_at: MapVersion::ZERO,
                    parent: slots.iter().next().map(|first| (parent, first)),
                    worker_key: from.worker_key,
                    predecessor_bits: from.predecessor_bits | id.bit(),
                };
                self.groups.insert(id, child);
                id
            }
            Regroup::Join { source, target } => {
                let both = self.slots_of(source)?.union(self.slots_of(target)?);
                if source >= target {
                    return Err(RegroupError::NotUpwards(source));
                }
                let bits = self.assign(source, SlotSet::EMPTY, since).predecessor_bits;
                let joined = self.assign(target, both, since);
                joined.joined_at = since;
                joined.predecessor_bits |= bits;
                target
            }
        };
        self.changes.push((change.clone(), receiver));
        Ok(())
    }

    fn oldest_version(&self) -> MapVersion {
        let founded = MapVersion(self.founding.len() as u32);
        self.base.as_ref().map_or(founded, |it| it.version)
    }

    fn version(&self) -> MapVersion {
        MapVersion(self.oldest_version().0 + self.changes.len() as u32)
    }

    /// The group with the highest id can join no other, so it is never forgotten.
    #[inline]
    fn end(&self) -> GroupId {
        self.groups
            .ids()
            .last()
            .map_or(GroupId::ZERO, |it| it.next())
    }

    fn next_id(&self) -> Option<GroupId> {
        next_id(self.groups.ids(), self.founding.len(), self.base.as_deref())
    }

    fn slots_of(&self, group: GroupId) -> Result<&SlotSet, RegroupError> {
        let slots = self.groups.of(group).map(|it| &it.slots);
        slots
            .filter(|it| !it.is_empty())
            .ok_or(RegroupError::NoSuchGroup(group))
    }

    fn assign(&mut self, group: GroupId, slots: SlotSet, since: MapVersion) -> &mut Group {
        let group = &mut self.groups[group];
        (group.slots, group.since) = (slots, since);
        group
    }
}

/// The lowest id after the `remembered` ones whose tag is free.
pub(crate) fn next_id(
    remembered: &[GroupId],
    founding: usize,
    base: Option<&MapBase>,
) -> Option<GroupId> {
    let end = remembered.last()?.next();
    let narrow = (end.0 < RESERVED_IDS.start).then_some(end);
    let Some(MapBase { next_ids, .. }) = base else {
        return narrow;
    };
    let fixed = next_ids.get(next_ids.partition_point(|it| *it < end));
    // In files, the meta group has the number after the founding groups.
    let is_free = |id: &GroupId| {
        usize::from(id.tag()) > founding && remembered.iter().all(|it| it.tag() != id.tag())
    };
    let later = (end.0.max(RESERVED_IDS.end)..1 << wide::ID_BITS).map(GroupId);
    fixed
        .copied()
        .or(narrow)
        .or_else(|| later.take(SLOTS.into()).find(is_free))
}

/// Whether every slot is in exactly one of these sets.
fn is_partition<'a>(sets: impl Iterator<Item = &'a SlotSet> + Clone) -> bool {
    let all: SlotSet = sets.clone().flat_map(SlotSet::ranges).copied().collect();
    all == SlotSet::all() && sets.map(SlotSet::len).sum::<usize>() == all.len()
}

#[cfg(test)]
mod tests;

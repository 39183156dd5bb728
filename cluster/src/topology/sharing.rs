//! What the topology stores once shards share Raft groups, and the maps that follow from it. Until then every shard has
//! the group with its own id, and a split of a shard also divides its group.

use super::{DesiredPlacement, GroupPlacement, Topology};
use crate::group_map::{next_id, GroupMap, Regroup, RESERVED_IDS};
use crate::slot::{ShardMap, Split};
use crate::slot_set::SlotSet;
use crate::types::{GroupId, MapVersion, ShardId};
use crate::Slot;
use bincode::{Decode, Encode};

/// The history of the groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Sharing {
    pub founding_shards: u16,
    /// The slots of each founding group. Empty if every founding shard had a group.
    pub founding_groups: Vec<SlotSet>,
    /// The completed changes after [`Topology::map_base`], including the splits from before shards shared groups.
    pub changes: Vec<Regroup>,
    pub pending: Option<PendingRegroup>,
}

/// The change that is under way.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PendingRegroup {
    pub change: Regroup,
    /// Where the new group of a division is to move.
    pub destination: Option<DesiredPlacement>,
    /// The target of a join has restarted empty. It may have had newer values than the source, whose keys are therefore
    /// dropped.
    pub drops_keys: bool,
}

impl Topology {
    /// Which shard has which slots; `None` before the cluster is formed.
    #[must_use]
    pub fn shard_map(&self) -> Option<ShardMap> {
        let map = ShardMap::new(self.founding_shards().into()).ok()?;
        map.with_splits(&self.splits).ok()
    }

    /// Which group owns which slots after the completed changes; `None` before the cluster is formed.
    #[must_use]
    pub fn group_map(&self) -> Option<GroupMap> {
        let founded = match self
            .sharing
            .as_ref()
            .filter(|it| !it.founding_groups.is_empty())
        {
            Some(sharing) => GroupMap::of_slots(&sharing.founding_groups).ok()?,
            None => GroupMap::new(self.founding_shards().into()).ok()?,
        };
        let oldest = match &self.map_base {
            Some(base) => founded.at_base(base)?,
            None => founded,
        };
        match &self.sharing {
            Some(sharing) => oldest.with_changes(&sharing.changes).ok(),
            None => oldest.with_changes(&self.divisions_by_splits()?).ok(),
        }
    }

    /// Like [`Topology::group_map`], including the change that is under way.
    #[must_use]
    pub fn next_group_map(&self) -> Option<GroupMap> {
        let pending = match (&self.sharing, self.splitting) {
            (Some(sharing), _) => sharing.pending.as_ref().map(|it| it.change.clone()),
            (None, Some(split)) => Some(division(
                split,
                self.shard_map()?
                    .with_split(split)
                    .ok()?
                    .bounds(ShardId(self.groups.len() as u16))?
                    .1,
            )),
            (None, None) => None,
        };
        self.group_map()?.with_changes(pending.as_slice()).ok()
    }

    /// The version of [`Topology::group_map`].
    #[must_use]
    pub fn map_version(&self) -> MapVersion {
        let changes = self
            .sharing
            .as_ref()
            .map_or(self.splits.len(), |it| it.changes.len());
        let oldest = self.map_base.as_ref().map(|it| it.version.0);
        MapVersion(oldest.unwrap_or(self.founding_groups().into()) + changes as u32)
    }

    /// See [`GroupMap::is_forgotten`].
    #[must_use]
    pub fn is_forgotten(&self, group: GroupId) -> bool {
        Some(&group) < self.groups.ids().last()
            && !RESERVED_IDS.contains(&group.0)
            && self.groups.of(group).is_none()
    }

    /// See [`GroupMap::next_id`].
    #[must_use]
    pub fn next_group_id(&self) -> Option<GroupId> {
        next_id(
            self.groups.ids(),
            self.founding_groups().into(),
            self.map_base.as_ref(),
        )
    }

    /// Lets a new cluster with shared groups continue at this version and id, like one that has had many changes. The
    /// simulator uses it to reach large numbers.
    pub fn skip_to(&mut self, version: MapVersion, next_id: GroupId) {
        self.map_base = self.group_map().map(|map| {
            let mut base = map.base_at(map.version());
            (base.version, base.next_ids) = (version, vec![next_id]);
            base
        });
    }

    /// How many shards the cluster was founded with.
    #[must_use]
    pub fn founding_shards(&self) -> u16 {
        match &self.sharing {
            Some(sharing) => sharing.founding_shards,
            None => u16::try_from(self.groups.len().saturating_sub(self.splits.len())).unwrap_or(0),
        }
    }

    /// How many groups the cluster was founded with, not counting the meta group.
    #[must_use]
    pub fn founding_groups(&self) -> u16 {
        match self
            .sharing
            .as_ref()
            .map_or(0, |it| it.founding_groups.len())
        {
            0 => self.founding_shards(),
            groups => groups as u16,
        }
    }

    /// How many shards there are.
    #[must_use]
    pub fn shard_count(&self) -> usize {
        usize::from(self.founding_shards()) + self.splits.len()
    }

    /// The group of each shard, in the order of the shards' ids.
    #[must_use]
    pub fn groups_of_shards(&self) -> Vec<GroupId> {
        if self.sharing.is_none() {
            return self.groups.ids().to_vec();
        }
        let Some((shards, groups)) = self.shard_map().zip(self.group_map()) else {
            return Vec::new();
        };
        let firsts = shards.iter().filter_map(|it| shards.bounds(it));
        firsts
            .map(|(first, _)| groups.group_of(Slot(first)))
            .collect()
    }

    /// Whether every node is to hold every key, in shared groups. Such a cluster keeps the order of pipelines and the
    /// atomicity of DEL and MGET, however many groups it has at the moment.
    #[must_use]
    pub fn is_fully_replicated(&self) -> bool {
        self.is_fully_replicated_with(0)
    }

    /// The same, once this many nodes are added.
    #[must_use]
    pub fn is_fully_replicated_with(&self, added: usize) -> bool {
        // A node that lost its disk and came back with a new id does not make the cluster larger.
        let staying = self.nodes.values().filter(|it| !it.draining && !it.suspect);
        self.sharing.is_some() && staying.count() + added <= usize::from(self.replicas)
    }

    /// Whether a division or a join is under way.
    #[must_use]
    pub fn is_regrouping(&self) -> bool {
        self.splitting.is_some() || self.pending_regroup().is_some()
    }

    /// Whether a division or a join of this group is under way.
    #[must_use]
    pub fn is_regrouping_of(&self, group: GroupId) -> bool {
        self.pending_child()
            .is_some_and(|(parent, _)| parent == group)
            || self
                .pending_regroup()
                .is_some_and(|it| it.change.concerns(group))
    }

    /// The parent and the child of the division that is under way.
    #[must_use]
    pub fn pending_child(&self) -> Option<(GroupId, GroupId)> {
        let parent = match self.pending_regroup().map(|it| &it.change) {
            Some(Regroup::Divide { parent, .. }) => *parent,
            _ => self.splitting?.parent.own_group(),
        };
        Some((parent, self.next_group_id()?))
    }

    /// The source and the target of the join that is under way.
    #[must_use]
    pub fn pending_join(&self) -> Option<(GroupId, GroupId)> {
        match self.pending_regroup()?.change {
            Regroup::Join { source, target } => Some((source, target)),
            Regroup::Divide { .. } => None,
        }
    }

    #[must_use]
    pub fn pending_regroup(&self) -> Option<&PendingRegroup> {
        self.sharing.as_ref()?.pending.as_ref()
    }

    /// The groups that have replicas, without the meta group. Those that have just joined others have no slots.
    pub fn data_groups(&self) -> impl Iterator<Item = (GroupId, &GroupPlacement)> + Clone {
        self.groups.pairs().filter(|(_, place)| !place.is_retired())
    }

    /// The divisions that the completed splits were, while every shard had its own group.
    pub(crate) fn divisions_by_splits(&self) -> Option<Vec<Regroup>> {
        if self.splits.is_empty() {
            return Some(Vec::new());
        }
        let founded = ShardMap::new(self.founding_shards().into()).ok()?;
        let lasts = founded.iter().filter_map(|it| founded.bounds(it));
        let mut lasts: Vec<u16> = lasts.map(|it| it.1).collect();
        let divide = |split: &Split| {
            let last = std::mem::replace(
                lasts.get_mut(split.parent.as_usize())?,
                split.at.0.checked_sub(1)?,
            );
            lasts.push(last);
            Some(division(*split, last))
        };
        self.splits.iter().map(divide).collect()
    }

    /// Whether the maps are valid and agree with each other and with the placements.
    pub(crate) fn has_sound_maps(&self) -> bool {
        let Some(((shards, groups), next)) = self
            .shard_map()
            .zip(self.group_map())
            .zip(self.next_group_map())
        else {
            return false;
        };
        let is_whole = |bounds: (u16, u16)| {
            (next.slots(next.group_of(Slot(bounds.0))))
                .is_some_and(|it| it.includes(&bounds.into()))
        };
        let mut bounds = shards.iter().filter_map(|it| shards.bounds(it));
        groups.remembered() == self.groups.ids()
            && (self.sharing.is_some() || self.map_base.is_none())
            && groups
                .serving()
                .iter()
                .all(|it| !self.groups[*it].is_retired())
            && (self.sharing.is_none() || self.splitting.is_none() && bounds.all(is_whole))
    }
}

/// The division of a shard's own group by a split. `last` is the shard's last slot.
fn division(split: Split, last: u16) -> Regroup {
    Regroup::Divide {
        parent: split.parent.own_group(),
        slots: (split.at.0, last).into(),
    }
}

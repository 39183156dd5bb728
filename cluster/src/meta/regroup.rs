//! The commands that let shards share groups, begin a division or a join, end a join, and retire and forget its source.
//! `controller::regroup` drives the steps in between.

use super::apply::ApplyResult;
use super::MetaError;
use crate::group_map::Regroup;
use crate::topology::{
    DesiredPlacement, GroupPlacement, PendingRegroup, Sharing, Topology, REPLICAS_MAX,
};
use crate::types::{GroupId, MapVersion};
use crate::Old;

impl Topology {
    pub(super) fn share_groups(&mut self) -> ApplyResult {
        if self.sharing.is_some() {
            return Ok(false);
        }
        if Old::GroupsAreNotShared.is_in(self.semantics) {
            return Err(MetaError::SharingOff);
        }
        if let Some(split) = self.splitting {
            return Err(MetaError::SplitUnderWay(split.parent));
        }
        self.sharing = Some(Sharing {
            founding_shards: self.founding_shards(),
            changes: self.divisions_by_splits().ok_or(MetaError::NotFormed)?,
            ..Sharing::default()
        });
        Ok(true)
    }

    pub(super) fn begin_regroup(
        &mut self,
        based_on: MapVersion,
        change: &Regroup,
        destination: Option<&DesiredPlacement>,
    ) -> ApplyResult {
        if based_on != self.map_version() || self.is_regrouping() {
            return Ok(false);
        }
        let map = self.group_map().ok_or(MetaError::NotFormed)?;
        map.with_changes(std::slice::from_ref(change))?;
        let is_valid = |it: &DesiredPlacement| {
            it.is_sound() && it.nodes().count() <= usize::from(REPLICAS_MAX)
        };
        if !destination.is_none_or(is_valid) {
            return Err(MetaError::InvalidDesiredPlacement(map.end()));
        }
        let mut next = self.clone();
        next.sharing.as_mut().ok_or(MetaError::SharingOff)?.pending = Some(PendingRegroup {
            change: change.clone(),
            destination: destination.cloned(),
            drops_keys: false,
        });
        if !next.has_sound_maps() {
            return Err(MetaError::CutsShard);
        }
        *self = next;
        Ok(true)
    }

    /// Returns whether a join was under way.
    pub(super) fn end_join(&mut self) -> bool {
        self.pending_join().is_some() && self.complete_regroup().is_some()
    }

    /// Moves the change that is under way into the history.
    pub(super) fn complete_regroup(&mut self) -> Option<PendingRegroup> {
        let sharing = self.sharing.as_mut()?;
        let pending = sharing.pending.take()?;
        sharing.changes.push(pending.change.clone());
        Some(pending)
    }

    pub(super) fn retire(&mut self, group: GroupId) -> ApplyResult {
        if !self.group_map().is_some_and(|map| map.has_joined(group)) {
            return Err(MetaError::HasSlots(group));
        }
        let Some(place) = self.groups.of_mut(group) else {
            return Ok(false);
        };
        let retired = GroupPlacement {
            next_replica: place.next_replica,
            changed: place.changed,
            ..GroupPlacement::default()
        };
        Ok(std::mem::replace(place, retired) != *place)
    }

    pub(super) fn forget_changes(&mut self, up_to: MapVersion) -> ApplyResult {
        let map = self.group_map().ok_or(MetaError::NotFormed)?;
        let version = up_to.min(map.forgettable_version(|it| !self.groups[it].is_retired()));
        let sharing = self.sharing.as_mut().ok_or(MetaError::SharingOff)?;
        if version <= map.oldest_version() || Old::ChangesAreNotForgotten.is_in(self.semantics) {
            return Ok(false);
        }
        sharing
            .changes
            .drain(..(version.0 - map.oldest_version().0) as usize);
        self.map_base = Some(map.base_at(version));
        let map = self.group_map().expect("the base is from a valid map");
        self.groups.retain(|group, _| !map.is_forgotten(group));
        Ok(true)
    }

    /// These groups restart empty. The old replicas may have completed the join that is under way, so it cannot be undone.
    pub(super) fn note_restarts_in_join(&mut self, groups: impl Iterator<Item = GroupId> + Clone) {
        let Some((source, target)) = self.pending_join() else {
            return;
        };
        if groups.clone().any(|it| it == source) {
            // The old source serves no more, and the new one never will.
            self.end_join();
        } else if groups.clone().any(|it| it == target) {
            // The source may still serve, so it has to freeze before the target takes its slots.
            let pending = self.sharing.iter_mut().flat_map(|it| &mut it.pending);
            pending.for_each(|it| it.drops_keys = true);
        }
    }

    /// How many shards these groups hold.
    pub(super) fn shards_in(&self, groups: impl Iterator<Item = GroupId>) -> usize {
        let groups: std::collections::BTreeSet<GroupId> = groups.collect();
        self.groups_of_shards()
            .iter()
            .filter(|it| groups.contains(it))
            .count()
    }
}

#[cfg(test)]
mod tests;

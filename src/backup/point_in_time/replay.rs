//! Loads the snapshots of some groups, replays their logs up to the cut, and ends their joins and transactions.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::GroupId;
use ringfort_node::changefeed::image::GroupImage;

use super::{ancestor_with_snapshot, GroupImages, PointInTime};
use crate::continuity::LogCursor;
use crate::log_files::LOG;
use crate::snapshots::load;
use crate::{BackupError, BackupStore};

impl PointInTime<'_> {
    /// The data of some groups with a snapshot, and of the shards that have split off them, up to the cut; transactions may be under way in them.
    fn unsettled_images(
        &self,
        wanted: &BTreeSet<GroupId>,
        buffer: &mut Vec<u8>,
    ) -> Result<GroupImages, BackupError> {
        let (store, backup) = (self.store, &self.backup);
        let (mut images, mut cursors) = (BTreeMap::new(), BTreeMap::new());
        for group in &backup.groups {
            let id = GroupId(group.group);
            if wanted.contains(&id) {
                let mut image = load(store, group, backup.databases, self.hash_seed, buffer)?;
                image.set_founding_slots(self.founding.founding_slots(id));
                images.insert(id, image);
                if !self.is_unchanged(group) {
                    cursors.insert(id, LogCursor::new(group));
                }
            }
        }
        // A join can precede its source's freeze in the files, if they come from different feeds.
        let reached = |cursors: &BTreeMap<GroupId, LogCursor>| {
            Vec::from_iter(cursors.iter().map(|it| (*it.0, it.1.index)))
        };
        loop {
            let before = reached(&cursors);
            if !self.replay(&mut images, &mut cursors)? || reached(&cursors) == before {
                break;
            }
        }
        for (group, cursor) in cursors {
            let (name, first, last) = (group.name(), cursor.index + 1, self.cut[&group]);
            if first <= last {
                let what = format!("{name}: entries {first} to {last} are missing");
                return Err(BackupError::damaged(store, LOG, what));
            }
        }
        Ok(images)
    }

    /// Applies the log up to the cut. Returns whether a group has stopped at a join whose source had not frozen.
    fn replay(
        &self,
        images: &mut GroupImages,
        cursors: &mut BTreeMap<GroupId, LogCursor>,
    ) -> Result<bool, BackupError> {
        let (store, mut is_stalled) = (self.store, false);
        for file in &self.files {
            cursors.retain(|group, cursor| cursor.index < self.cut[group]);
            if cursors.is_empty() {
                break;
            }
            for fed in file.open(store, &self.cluster)?.entries {
                let group = fed.group;
                let Some(cursor) = cursors
                    .get_mut(&group)
                    .filter(|it| it.index < self.cut[&group])
                else {
                    continue;
                };
                let lacking = images[&group].lacks_keys_for(&fed.entry);
                if let Some((source, version)) =
                    lacking.filter(|_| fed.entry.index.0 == cursor.index + 1)
                {
                    let Some(keys) = images
                        .get_mut(&source)
                        .and_then(|it| it.take_frozen_keys(version))
                    else {
                        is_stalled = true;
                        continue;
                    };
                    images
                        .get_mut(&group)
                        .expect("it has a cursor")
                        .give_keys(keys);
                }
                if !cursor.advance(&fed.entry) {
                    continue;
                }
                let image = images.get_mut(&group).expect("it has a cursor");
                image.apply(&fed.entry).map_err(|error| {
                    BackupError::damaged(store, &file.name, format!("{}: {error}", group.name()))
                })?;
                // A child that has a snapshot is restored from that.
                let child = image.take_child();
                if let Some((id, child)) =
                    child.filter(|it| self.backup.snapshot_of(it.0).is_none())
                {
                    images.insert(id, child);
                    let split = self.splits.get(&id).filter(|_| self.cut.contains_key(&id));
                    cursors.extend(split.map(|split| (id, LogCursor::after(split))));
                }
            }
        }
        Ok(is_stalled)
    }

    /// These groups as they were; no transaction is under way in them.
    pub(super) fn images(
        &self,
        wanted: &BTreeSet<GroupId>,
        buffer: &mut Vec<u8>,
    ) -> Result<GroupImages, BackupError> {
        let mut needed = wanted.clone();
        let mut images = loop {
            let images = self.unsettled_images(&needed, buffer)?;
            // The target of a join says whether it has the frozen keys.
            let targets = images.values().filter_map(|it| it.ownership().frozen_for);
            // Others may have to say what has become of a transaction.
            let undecided = images.values().flat_map(GroupImage::undecided);
            let deciders: BTreeSet<GroupId> = undecided
                .flat_map(|(_, deciders)| deciders)
                .map(GroupId)
                .filter(|_| !self.is_unsettled)
                .chain(targets)
                .map(|it| ancestor_with_snapshot(&self.splits, it))
                .collect();
            if deciders.is_subset(&needed) {
                break images;
            }
            needed.extend(deciders);
            // These may be the targets of other joins, which cannot be replayed without their sources.
            needed = self.with_joined(&needed);
        };
        drop_joined_keys(&mut images);
        if !self.is_unsettled {
            settle(self.store, &mut images)?;
        }
        let others: BTreeSet<_> = needed.difference(wanted).collect();
        images.retain(|group, _| !others.contains(&ancestor_with_snapshot(&self.splits, *group)));
        Ok(images)
    }
}

/// Drops the frozen keys that the snapshot of their target has too. A target that is not in the backup has joined another
/// group since.
fn drop_joined_keys(images: &mut GroupImages) {
    let frozen = images
        .iter()
        .filter_map(|(id, it)| Some((*id, it.ownership().frozen_for?, it.ownership().version)));
    for (source, target, version) in frozen.collect::<Vec<_>>() {
        if images
            .get(&target)
            .is_none_or(|it| it.ownership().version >= version)
        {
            images
                .entry(source)
                .and_modify(|it| drop(it.take_frozen_keys(version)));
        }
    }
}

/// Ends the transactions that were under way, as their deciders have decided.
fn settle(store: &dyn BackupStore, images: &mut GroupImages) -> Result<(), BackupError> {
    let undecided = images.iter().flat_map(|(group, image)| {
        let of_group = image.undecided().into_iter();
        of_group.map(|(id, deciders)| (*group, id, deciders))
    });
    for (group, id, deciders) in undecided.collect::<Vec<_>>() {
        let deciders = deciders.into_iter().map(|it| images.get(&GroupId(it)));
        let takes_place = GroupImage::has_committed(id, deciders);
        if let Some(image) = images.get_mut(&group) {
            let settled = image.settle(id, takes_place);
            settled.map_err(|error| BackupError::damaged(store, "log", error))?;
        }
    }
    Ok(())
}

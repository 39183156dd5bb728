//! Decides from which feed each group's entries are taken, and which of them are new. Follows splits,
//! and replicas that move or fail. Stores nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_api::{BackupStart, FeedView};
use ringfort_cluster::entry::RegroupEntry;
use ringfort_cluster::heal::is_first_after_restart;
use ringfort_cluster::GroupId;
use ringfort_node::changefeed::feed_rpc::group_number;
use ringfort_node::changefeed::feed_wire::{FedEntries, FedHead};
use ringfort_node::changefeed::split_record::SplitRecord;

use super::feeds::{feeds_of, positions, retired_in, ReadFeed, SeenEntries};
use super::joins::Joins;
use super::snapshots::SnapshotToFetch;
use super::BackupError;

/// From where the entries of a group come.
#[derive(Clone, Copy)]
struct Source {
    reader: u64,
    /// No other node has a copy.
    alone: bool,
}

/// A feed that is being read.
struct Reader {
    node: String,
    run: u64,
    is_retired: Arc<AtomicBool>,
}

#[derive(Default)]
pub(super) struct Sources {
    groups: BTreeMap<GroupId, Source>,
    readers: BTreeMap<u64, Reader>,
    readers_started: u64,
    /// The last entry of each group that is in the log, or was there before it began.
    pub last: BTreeMap<GroupId, u64>,
    /// The last entry of each group that any node is known to have applied.
    pub applied: BTreeMap<GroupId, u64>,
    /// The splits that the feeds have announced, by child.
    pub splits: BTreeMap<GroupId, SplitRecord>,
    /// The entries of joins that the feeds have brought.
    pub joins: Joins,
    /// Whether shards share groups, so that groups may join.
    pub shares_groups: bool,
    /// Groups that are no longer followed. They stay in `last`, so that checkpoints show where their logs end.
    pub retired: BTreeSet<GroupId>,
}

/// What a reader has brought that belongs in the log.
#[derive(Default)]
pub(super) struct NewEntries {
    pub run: u64,
    pub places: Vec<Range<usize>>,
    /// Groups were divided or joined.
    pub has_split: bool,
}

impl Sources {
    /// Takes note of how far the nodes are.
    pub fn observe(&mut self, starts: &[BackupStart]) {
        for (group, index) in feeds_of(starts).flat_map(|(start, feed)| positions(start, feed)) {
            if !self.retired.contains(&group) {
                self.note_applied(group, index);
            }
        }
        self.shares_groups |= starts.iter().any(|start| start.retired.is_some());
        for group in retired_in(starts) {
            let (last, applied) = (self.last.get(&group), self.applied.get(&group));
            // What follows its freeze changes no key.
            if !self.groups.contains_key(&group) || last >= applied || self.joins.has_frozen(group)
            {
                self.groups.remove(&group);
                self.applied.remove(&group);
                self.retired.insert(group);
            }
        }
    }

    fn note_applied(&mut self, group: GroupId, index: u64) {
        let applied = self.applied.entry(group).or_default();
        *applied = index.max(*applied);
    }

    pub fn is_followed(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    pub fn groups(&self) -> BTreeSet<GroupId> {
        self.groups.keys().copied().collect()
    }

    /// The snapshot from which the log of a group continues, in a cluster of `founding` shards.
    pub fn snapshot_of(&self, group: GroupId, founding: u32, set: u64) -> SnapshotToFetch {
        let source = self.groups[&group];
        let reader = &self.readers[&source.reader];
        SnapshotToFetch {
            set,
            group,
            shard: group_number(group, founding),
            alone: source.alone,
            node: reader.node.clone(),
            // A replica that lags may lack the keys of a group that is retired already.
            from: self.last[&group].max(
                self.applied
                    .get(&group)
                    .copied()
                    .filter(|_| self.shares_groups)
                    .unwrap_or(0),
            ),
        }
    }

    /// The run of a reader's feed and the groups that it brings; `None` if it was retired.
    pub fn of_reader(&self, reader: u64) -> Option<(u64, BTreeSet<GroupId>)> {
        let groups = self.groups.iter().filter(|(_, it)| it.reader == reader);
        let run = self.readers.get(&reader)?.run;
        Some((run, groups.map(|(group, _)| *group).collect()))
    }

    /// The groups whose replicas have left their feeds, which would just go quiet.
    pub fn moved(&self, starts: &[BackupStart]) -> BTreeSet<GroupId> {
        let mut moved = BTreeSet::new();
        for (start, feed) in feeds_of(starts) {
            let reader = self.readers.iter().find(|(_, it)| it.run == feed.run);
            if let Some((_, groups)) = reader.and_then(|(reader, _)| self.of_reader(*reader)) {
                moved.extend(groups.difference(&self.held_by(start, feed)));
            }
        }
        moved
    }

    /// The groups that a feed has, or will have once it has caught up with their splits.
    fn held_by(&self, start: &BackupStart, feed: &FeedView) -> BTreeSet<GroupId> {
        let mut held: BTreeMap<GroupId, u64> = positions(start, feed).collect();
        // A new replica that waits for its snapshot will skip the entries before that.
        held.retain(|group, index| *index > 0 || self.applied.get(group).is_none_or(|it| *it == 0));
        for split in self.splits.values() {
            if let Some(&index) = held.get(&split.parent).filter(|it| **it < split.index.0) {
                held.entry(split.child).or_insert(index);
            }
        }
        held.into_keys().collect()
    }

    /// Finds feeds for the `missing` groups, as few as will do, and has them read.
    pub fn choose(
        &mut self,
        starts: &[BackupStart],
        mut missing: BTreeSet<GroupId>,
        read: &dyn Fn(ReadFeed),
    ) -> Result<(), BackupError> {
        let feeds = feeds_of(starts).map(|(start, feed)| (start, feed, self.held_by(start, feed)));
        let feeds: Vec<_> = feeds.collect();
        let mut copies: BTreeMap<GroupId, usize> = BTreeMap::new();
        for (group, _) in feeds_of(starts).flat_map(|(start, feed)| positions(start, feed)) {
            *copies.entry(group).or_default() += 1;
        }
        missing.retain(|group| !self.retired.contains(group));
        while let Some(&first) = missing.first() {
            let useful = feeds.iter().filter(|it| !it.2.is_disjoint(&missing));
            let most = useful.max_by_key(|it| it.2.intersection(&missing).count());
            let Some((start, feed, held)) = most else {
                return Err(BackupError::Nodes(format!(
                    "no reachable node has a replica of {}; list the HTTP addresses of all nodes with --http",
                    first.name()
                )));
            };
            let taken: Vec<GroupId> = held.intersection(&missing).copied().collect();
            // Where the log goes on from another feed, this one may still have what is missing.
            let goes_on = taken.iter().any(|group| self.last.contains_key(group));
            let reader = self.start_reader(start, feed, goes_on, read);
            for group in taken {
                let alone = copies.get(&group) == Some(&1);
                self.groups.insert(group, Source { reader, alone });
                missing.remove(&group);
            }
            for (group, index) in positions(start, feed) {
                if self
                    .groups
                    .get(&group)
                    .is_some_and(|it| it.reader == reader)
                {
                    self.last.entry(group).or_insert(index);
                }
            }
            self.retire_idle_readers();
        }
        Ok(())
    }

    /// An earlier reader of the feed has skipped the entries of other groups, so the new one takes
    /// over from it.
    fn start_reader(
        &mut self,
        start: &BackupStart,
        feed: &FeedView,
        goes_on: bool,
        read: &dyn Fn(ReadFeed),
    ) -> u64 {
        self.readers_started += 1;
        let (reader, is_retired) = (self.readers_started, Arc::<AtomicBool>::default());
        for source in self.groups.values_mut() {
            if self.readers[&source.reader].run == feed.run {
                source.reader = reader;
            }
        }
        read(ReadFeed {
            node: start.node.clone(),
            worker: feed.worker,
            run: feed.run,
            from: if goes_on { feed.first } else { feed.next },
            reader,
            is_retired: is_retired.clone(),
        });
        let new = Reader {
            node: start.node.clone(),
            run: feed.run,
            is_retired,
        };
        self.readers.insert(reader, new);
        reader
    }

    fn retire_idle_readers(&mut self) {
        let used: BTreeSet<u64> = self.groups.values().map(|it| it.reader).collect();
        self.readers.retain(|number, reader| {
            reader.is_retired.store(!used.contains(number), Relaxed);
            used.contains(number)
        });
    }

    /// Selects the entries that continue the log. The caller must add them to it.
    pub fn take(&mut self, reader: u64, seen: &SeenEntries) -> Result<NewEntries, BackupError> {
        let mut new = NewEntries::default();
        let Some((run, groups)) = self.of_reader(reader) else {
            return Ok(new);
        };
        new.run = run;
        // A vector, because it is needed for every entry. The meta group wraps to place 0.
        let place_of = |group: GroupId| usize::from(group.0.wrapping_add(1));
        let known = self.groups.keys().map(|group| place_of(*group) + 1).max();
        let mut reached = vec![None; known.unwrap_or(0)];
        for group in groups {
            reached[place_of(group)] = Some(self.last[&group]);
        }
        for head in &seen.heads {
            let place = place_of(head.group);
            match reached.get_mut(place).and_then(Option::as_mut) {
                Some(last) if !is_next(head, *last)? => continue,
                Some(last) => *last = head.index.0,
                None if self.adopt_child(reader, head, seen) => {
                    reached.resize(reached.len().max(place + 1), None);
                    reached[place] = Some(head.index.0);
                    new.has_split = true;
                }
                None => continue,
            }
            if let Some(entry) = RegroupEntry::of(head.data(&seen.bytes)) {
                self.joins.note(head.group, head.index.0, &entry);
                new.has_split = true;
            }
            match new.places.last_mut() {
                Some(before) if before.end == head.place.start => before.end = head.place.end,
                _ => new.places.push(head.place.clone()),
            }
        }
        for (place, last) in reached.into_iter().enumerate() {
            let group = GroupId((place as u16).wrapping_sub(1));
            self.last.extend(last.map(|last| (group, last)));
        }
        Ok(new)
    }

    /// If the entry announces a child of one of the reader's groups, that reader brings the child too.
    fn adopt_child(&mut self, reader: u64, head: &FedHead, seen: &SeenEntries) -> bool {
        if self.groups.contains_key(&head.group) {
            return false;
        }
        let fed = FedEntries::new(seen.bytes.slice(head.place.clone())).next();
        let Some(split) = fed.and_then(|fed| SplitRecord::of(&fed.ok()?)) else {
            return false;
        };
        let source = self.groups.get(&split.parent).copied();
        let Some(source) = source.filter(|source| source.reader == reader) else {
            return false;
        };
        self.groups.insert(split.child, source);
        self.splits.insert(split.child, split);
        // No later position may have the child without the parent's split.
        self.note_applied(split.parent, split.index.0);
        self.note_applied(split.child, split.index.0);
        true
    }
}

/// Whether an entry follows entry `last` of its group. False for a repetition.
fn is_next(head: &FedHead, last: u64) -> Result<bool, BackupError> {
    if last > 0 && is_first_after_restart(head.index, head.term) {
        let group = head.group.name();
        return Err(BackupError::Nodes(format!("{group} has restarted empty")));
    }
    if head.index.0 > last + 1 {
        return Err(BackupError::Nodes(format!(
            "the log of group {} has a gap after entry {last}",
            head.group.0
        )));
    }
    Ok(head.index.0 > last)
}

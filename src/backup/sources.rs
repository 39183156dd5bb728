//! Decides from which feed each group's entries are taken, and which of them are new. Follows splits,
//! and replicas that move or fail. Stores nothing.
//!
//! A feed does not say which entries it has: a new replica lacks those before its snapshot, and a
//! removed one leaves its entries behind. So the feeds are tried in turn when a group's log stops.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_api::{BackupStart, FeedView, GroupPosition};
use ringfort_cluster::entry::RegroupEntry;
use ringfort_cluster::heal::is_first_after_restart;
use ringfort_cluster::{ByGroup, GroupId, SLOTS};
use ringfort_node::changefeed::feed_rpc::group_number;
use ringfort_node::changefeed::feed_wire::{FedEntries, FedHead};
use ringfort_node::changefeed::split_record::SplitRecord;

use super::feeds::{feeds_of, positions, retired_in, ReadFeed, RetiredGroups, SeenEntries};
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
    /// The numbers in the feed of its next entry, and of the feed's next entry when it started.
    next: u64,
    backlog_end: u64,
    is_retired: Arc<AtomicBool>,
}

/// The search for the entry after `last` of a group.
#[derive(Default)]
struct Search {
    last: u64,
    /// The runs of the feeds that have not brought it.
    tried: BTreeSet<u64>,
    /// One of them has brought a later entry.
    has_gap: bool,
    /// The reader that is being tried, and how far it must have read before it is given up.
    awaited: Option<(u64, u64)>,
}

#[derive(Default)]
pub(super) struct Sources {
    groups: BTreeMap<GroupId, Source>,
    readers: BTreeMap<u64, Reader>,
    readers_started: u64,
    searches: BTreeMap<GroupId, Search>,
    /// The last entry of each group that is in the log, or was there before it began.
    pub last: BTreeMap<GroupId, u64>,
    /// No entry up to `last` has a higher term. Missing for a group of which nothing is known yet.
    pub terms: BTreeMap<GroupId, u64>,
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
    /// What the nodes have last reported, which includes groups that were never seen here.
    pub reported_retired: RetiredGroups,
}

/// What a reader has brought that belongs in the log.
#[derive(Default)]
pub(super) struct NewEntries {
    pub run: u64,
    pub places: Vec<Range<usize>>,
    /// Groups were divided or joined.
    pub has_split: bool,
    /// The groups whose next entries the feed lacks.
    pub gaps: BTreeSet<GroupId>,
}

impl Sources {
    /// Takes note of how far the nodes are.
    pub fn observe(&mut self, starts: &[BackupStart]) {
        for (group, index) in feeds_of(starts).flat_map(|(start, feed)| positions(start, feed)) {
            self.note_applied(group, index);
        }
        self.shares_groups |= starts.iter().any(|start| start.retired.is_some());
        self.reported_retired = retired_in(starts);
        let founding = (0..starts.first().map_or(0, |it| it.shards.min(SLOTS.into()))).map(GroupId);
        let seen = self
            .last
            .keys()
            .chain(self.applied.keys())
            .copied()
            .chain(founding);
        for group in BTreeSet::from_iter(seen.filter(|it| self.reported_retired.contains(it))) {
            let (last, applied) = (self.last.get(&group), self.applied.get(&group));
            // What follows its freeze changes no key.
            let is_complete = self.joins.has_frozen(group)
                || last >= applied && !self.splits.contains_key(&group);
            if !self.groups.contains_key(&group) || is_complete {
                self.groups.remove(&group);
                self.applied.remove(&group);
                self.searches.remove(&group);
                self.terms.remove(&group);
                self.retired.insert(group);
            }
        }
    }

    pub fn note_applied(&mut self, group: GroupId, index: u64) {
        if !self.retired.contains(&group) {
            let applied = self.applied.entry(group).or_default();
            *applied = index.max(*applied);
        }
    }

    /// Takes note of the positions of the leaders, whose feeds may be out of reach.
    ///
    /// # Errors
    /// One of them contradicts the log.
    pub fn note_confirmed<'a>(
        &mut self,
        confirmed: impl Iterator<Item = &'a GroupPosition>,
    ) -> Result<(), BackupError> {
        for &GroupPosition { group, index, term } in confirmed {
            let group = GroupId(group);
            if self.reported_retired.contains(&group) {
                continue;
            }
            self.note_applied(group, index);
            if let Some(&last) = self.last.get(&group) {
                self.check_term(group, (index, term), last)?;
                if index >= last {
                    self.terms.entry(group).or_insert(term);
                }
            }
        }
        Ok(())
    }

    /// An entry that the log should have already, with a term that none of those has, is from another history.
    fn check_term(
        &self,
        group: GroupId,
        (index, term): (u64, u64),
        last: u64,
    ) -> Result<(), BackupError> {
        match index <= last && self.terms.get(&group).is_some_and(|it| term > *it) {
            true => Err(BackupError::Nodes(format!(
                "{} has lost entries that the backup has, and continues with others",
                group.name()
            ))),
            false => Ok(()),
        }
    }

    /// The groups that are followed, except those that have frozen for a join.
    pub fn changing_groups(&self) -> BTreeSet<GroupId> {
        self.groups
            .keys()
            .copied()
            .filter(|it| !self.joins.has_frozen(*it))
            .collect()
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
            let reader = self
                .readers
                .iter()
                .find(|(_, it)| it.run == feed.run && it.next >= it.backlog_end);
            if let Some((_, groups)) = reader.and_then(|(reader, _)| self.of_reader(*reader)) {
                moved.extend(groups.difference(&self.held_by(start, feed)));
            }
        }
        // A search also tries the feeds of former replicas.
        let is_searched = |group: &GroupId| {
            self.searches
                .get(group)
                .is_some_and(|it| !it.tried.is_empty() && Some(&it.last) == self.last.get(group))
        };
        moved.retain(|group| !is_searched(group));
        moved
    }

    /// The groups that are behind, and have got no entry since an earlier call although their readers have caught up with it.
    pub fn stalled(&mut self, starts: &[BackupStart]) -> BTreeSet<GroupId> {
        let mut stalled = BTreeSet::new();
        for (group, Source { reader, .. }) in self.groups.clone() {
            let Reader { run, next, .. } = self.readers[&reader];
            let feed = feeds_of(starts).find(|(_, feed)| feed.run == run);
            let Some((_, feed)) = feed.filter(|_| self.last.get(&group) < self.applied.get(&group))
            else {
                continue;
            };
            let search = self.search_mut(group);
            match search.awaited.filter(|it| it.0 == reader) {
                None => search.awaited = Some((reader, feed.next)),
                Some((_, end)) if next < end => {}
                Some(_) => {
                    search.tried.insert(run);
                    stalled.insert(group);
                }
            }
        }
        stalled
    }

    fn search_mut(&mut self, group: GroupId) -> &mut Search {
        let (last, search) = (self.last[&group], self.searches.entry(group).or_default());
        if search.last != last {
            *search = Search {
                last,
                ..Search::default()
            };
        }
        search
    }

    /// Has other feeds read for groups that have a gap or have stalled.
    ///
    /// # Errors
    /// If a group has a gap, and all feeds were tried.
    pub fn try_other_feeds(
        &mut self,
        starts: &[BackupStart],
        groups: BTreeSet<GroupId>,
        read: &dyn Fn(ReadFeed),
    ) -> Result<(), BackupError> {
        let feeds = Vec::from_iter(
            feeds_of(starts).map(|(start, feed)| (start, feed, self.held_by(start, feed))),
        );
        let mut started = BTreeMap::new();
        for group in groups {
            let search = self.search_mut(group);
            let untried = feeds.iter().filter(|it| !search.tried.contains(&it.1.run));
            match untried.max_by_key(|it| it.2.contains(&group)) {
                Some((start, feed, _)) => {
                    let reader = *started
                        .entry(feed.run)
                        .or_insert_with(|| self.start_reader(start, feed, true, read));
                    self.groups.entry(group).and_modify(|it| it.reader = reader);
                }
                None if search.has_gap => {
                    return Err(BackupError::Nodes(format!(
                        "the log of {} has a gap after entry {}, which no reachable node can fill",
                        group.name(),
                        search.last
                    )));
                }
                // The replicas may be waiting for an election.
                None => search.tried.clear(),
            }
        }
        self.retire_idle_readers();
        Ok(())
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
        let from = if goes_on { feed.first } else { feed.next };
        read(ReadFeed {
            node: start.node.clone(),
            worker: feed.worker,
            run: feed.run,
            from,
            reader,
            is_retired: is_retired.clone(),
        });
        let new = Reader {
            node: start.node.clone(),
            run: feed.run,
            next: from,
            backlog_end: feed.next,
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
        self.readers
            .entry(reader)
            .and_modify(|it| it.next += seen.heads.len() as u64);
        let mut reached = ByGroup::of_pairs(groups.into_iter().map(|it| (it, self.last[&it])));
        for head in &seen.heads {
            match reached.of_mut(head.group) {
                Some(last) if !is_new(head, *last)? => {
                    self.check_term(head.group, (head.index.0, head.term.0), *last)?;
                    continue;
                }
                Some(last) if head.index.0 > *last + 1 => {
                    new.gaps.insert(head.group);
                    continue;
                }
                Some(last) => *last = head.index.0,
                None => {
                    let last_of = |group| reached.of(group).copied();
                    if !self.adopt_child(head, seen, last_of) {
                        continue;
                    }

                    reached.insert(head.group, head.index.0);
                    new.has_split = true;
                }
            }
            self.terms.insert(head.group, head.term.0);
            if let Some(entry) = RegroupEntry::of(head.data(&seen.bytes)) {
                self.joins.note(head.group, head.index.0, &entry);
                new.has_split = true;
            }
            match new.places.last_mut() {
                Some(before) if before.end == head.place.start => before.end = head.place.end,
                _ => new.places.push(head.place.clone()),
            }
        }
        self.last.extend(reached.pairs().map(|it| (it.0, *it.1)));
        for group in &new.gaps {
            let search = self.search_mut(*group);
            search.tried.insert(run);
            search.has_gap = true;
        }
        Ok(new)
    }

    /// If the entry announces a child of one of the reader's groups, that reader brings the child too.
    /// `last_of` gives the last entries of the reader's groups.
    fn adopt_child(
        &mut self,
        head: &FedHead,
        seen: &SeenEntries,
        last_of: impl Fn(GroupId) -> Option<u64>,
    ) -> bool {
        if self.last.contains_key(&head.group) {
            return false;
        }
        let fed = FedEntries::new(seen.bytes.slice(head.place.clone())).next();
        let Some(split) = fed.and_then(|fed| SplitRecord::of(&fed.ok()?)) else {
            return false;
        };
        let source = self.groups.get(&split.parent).copied();
        // A feed that is read again may announce a child that had retired before the backup began.
        let is_due = |last| {
            last == split.index.0
                || last > split.index.0
                    && !self.retired.contains(&split.child)
                    && !self.reported_retired.contains(&split.child)
        };
        let Some(source) = source.filter(|_| last_of(split.parent).is_some_and(is_due)) else {
            return false;
        };
        self.groups.insert(split.child, source);
        self.retired.remove(&split.child);
        self.splits.insert(split.child, split);
        // No later position may have the child without the parent's split.
        self.note_applied(split.parent, split.index.0);
        self.note_applied(split.child, split.index.0);
        true
    }
}

/// Whether an entry comes after entry `last` of its group. False for a repetition.
fn is_new(head: &FedHead, last: u64) -> Result<bool, BackupError> {
    if last > 0 && is_first_after_restart(head.index, head.term) {
        let group = head.group.name();
        return Err(BackupError::Nodes(format!("{group} has restarted empty")));
    }
    Ok(head.index.0 > last)
}

#[cfg(test)]
mod tests;

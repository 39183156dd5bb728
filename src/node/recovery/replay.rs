//! Replays log records into the groups. It knows no files: a group's applied index tells where
//! its snapshot ends.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringfort_cluster::entry::RegroupEntry;
use ringfort_cluster::{GroupId, GroupNumber, HardState, Index, LogEntry, MapVersion};
use ringfort_durability::wal::{EntryRun, RecordItem};
use ringfort_protocol::Args;
use ringfort_store::Databases;

use super::replicas::RecoveryInputs;
use super::{ChildDisposition, StartError};
use crate::group::split::split_in;
use crate::group::{GroupReplica, PendingCommand, ReplySink};
use crate::membership::group_numbers::file_number;

/// Applies committed entries as they are read. The rest are kept for the replica's Raft log.
pub struct GroupReplay<'a> {
    pub(super) groups: &'a mut [GroupReplica],
    /// The position of each group, by its number in the log.
    positions: BTreeMap<GroupNumber, usize>,
    /// Without them, replay ends at a split.
    inputs: Option<&'a RecoveryInputs<'a>>,
    /// The operator allows skipping missing entries.
    accept_data_loss: bool,
    reload: &'a mut dyn FnMut(GroupNumber) -> Result<GroupReplica, StartError>,
    /// Groups of which this node has no replica.
    absent: BTreeSet<GroupNumber>,
    /// The absent groups that have something in the log.
    orphans: BTreeSet<GroupNumber>,
    /// Groups with missing entries. A gap is harmless if its replica turns out to be dropped.
    gaps: BTreeMap<GroupNumber, StartError>,
    /// By position: the commit index of the groups whose next entry is a join, until its source has frozen.
    stalled: BTreeMap<usize, Index>,
}

impl<'a> GroupReplay<'a> {
    /// `shards` have their snapshots loaded, and `reload` returns one to that state.
    pub fn new(
        groups: &'a mut [GroupReplica],
        accept_data_loss: bool,
        reload: &'a mut dyn FnMut(GroupNumber) -> Result<GroupReplica, StartError>,
    ) -> Self {
        Self {
            positions: groups.iter().map(|it| it.stored.file_id).zip(0..).collect(),
            inputs: None,
            groups,
            accept_data_loss,
            reload,
            absent: BTreeSet::new(),
            orphans: BTreeSet::new(),
            gaps: BTreeMap::new(),
            stalled: BTreeMap::new(),
        }
    }

    /// Ignores the records of these groups.
    #[must_use]
    pub fn without(self, absent: BTreeSet<GroupNumber>) -> Self {
        Self { absent, ..self }
    }

    #[must_use]
    pub(super) fn with_splits(self, inputs: &'a RecoveryInputs<'a>) -> Self {
        let inputs = Some(inputs);
        Self { inputs, ..self }
    }

    /// Replays one item of a record.
    ///
    /// # Errors
    /// It is for a group that does not exist, or a snapshot cannot be reloaded.
    pub fn item(&mut self, item: &RecordItem) -> Result<(), StartError> {
        match item {
            RecordItem::Entries(run) if self.absent.contains(&run.group) => {
                self.orphans.insert(run.group);
            }
            RecordItem::Entries(run)
                if self.inputs.is_some_and(|it| it.is_forgotten(run.group)) => {}
            RecordItem::Entries(run) => self.entries(run)?,
            // Every log starts with the hard states of all groups, including absent ones.
            RecordItem::HardState { group, state } => {
                if self.absent.contains(group) && *state != HardState::default() {
                    self.orphans.insert(*group);
                }
                // A split must be applied before the first entry of its child is read.
                if let Some(&at) = self.positions.get(group) {
                    let entries = self.groups[at].stored.unapplied.iter();
                    let mut committed = entries.take_while(|it| it.index <= state.commit);
                    if committed.any(|it| split_in(it).is_some()) && !self.absent.contains(group) {
                        self.apply_up_to(at, state.commit);
                    }
                }
            }
            RecordItem::Forget(group) => self.forget(*group)?,
        }
        Ok(())
    }

    /// Call this at the end of the log.
    ///
    /// # Errors
    /// Entries are missing.
    pub fn check(&mut self) -> Result<(), StartError> {
        self.take_gap().map_or(Ok(()), |(_, gap)| Err(gap))
    }

    /// At the end of the log, takes the next group that has missing entries.
    pub(super) fn take_gap(&mut self) -> Option<(GroupNumber, StartError)> {
        self.gaps
            .pop_first()
            .or_else(|| self.take_join_without_keys())
    }

    /// A group whose log has a join, although this node has lost the source (invariant 14).
    fn take_join_without_keys(&mut self) -> Option<(GroupNumber, StartError)> {
        for at in 0..self.groups.len() {
            let group = &self.groups[at];
            let mut joins = group.stored.unapplied.iter().filter_map(split_in);
            let lacking = |join: RegroupEntry| {
                group
                    .lacks_keys_for(&join)
                    .filter(|it| self.frozen(*it, join.version).is_none())
            };
            let Some(source) = joins
                .find_map(lacking)
                .filter(|_| !self.absent.contains(&group.stored.file_id))
            else {
                continue;
            };
            let gap = format!(
                "group {}: the keys of group {source}, which has joined it, are missing",
                group.id
            );
            if !self.accept_data_loss {
                return Some((
                    group.stored.file_id,
                    StartError(format!("{gap}; restore the data directory from a backup")),
                ));
            }
            tracing::warn!("{gap}; continuing without them (--accept-data-loss)");
            let none = Databases::new(0, group.databases.seed(), *group.databases.limits());
            self.groups[at].give_keys(none);
        }
        None
    }

    /// The position of a source that has its keys for the join to this version.
    fn frozen(&self, source: GroupId, version: MapVersion) -> Option<usize> {
        let number = file_number(source, self.inputs?.map.founding());
        let at = *self
            .positions
            .get(&number)
            .filter(|_| !self.absent.contains(&number))?;
        let group = &self.groups[at];
        (group.frozen_for().is_some() && group.ownership().version == version).then_some(at)
    }

    /// Stops replaying a group whose replica is discarded. Its state is then meaningless.
    pub(super) fn discard(&mut self, number: GroupNumber) {
        self.absent.insert(number);
        self.orphans.insert(number);
        self.gaps.remove(&number);
    }

    /// The groups without a replica whose entries must be voided, so that they are never replayed.
    pub fn into_traces(self) -> BTreeSet<GroupNumber> {
        self.orphans
    }

    /// The entries so far belonged to a dropped replica, and the snapshot belongs to its successor.
    fn forget(&mut self, number: GroupNumber) -> Result<(), StartError> {
        self.orphans.remove(&number);
        self.gaps.remove(&number);
        let at = self.positions.get(&number);
        self.stalled.retain(|it, _| Some(it) != at);
        if let Some(&at) = at.filter(|_| !self.absent.contains(&number)) {
            let group = &mut self.groups[at];
            group.stored.unapplied.clear();
            // What a split has given it belongs to the recorded replica.
            if group.applied().0 > group.stored.snapshot_index && group.recovered_from().is_none() {
                *group = (self.reload)(number)?;
            }
        }
        Ok(())
    }

    /// An entry whose index was seen before replaces that entry and all that followed it.
    fn entries(&mut self, run: &EntryRun) -> Result<(), StartError> {
        let Some(&at) = self.positions.get(&run.group) else {
            return Err(StartError(format!(
                "the log contains entries of group {}, which does not exist: check that wal/ \
                 belongs to this node, or restore the data directory from a backup",
                run.group
            )));
        };
        if self.gaps.contains_key(&run.group) {
            return Ok(());
        }
        for entry in run.entries() {
            let local = &mut self.groups[at];
            // Truncate even if the snapshot covers the entry: its writer knew of no later one.
            (local.stored.unapplied).retain(|earlier| earlier.index < entry.index);
            let last = local.stored.unapplied.last();
            let (last, last_term) = last.map_or(local.applied(), |it| (it.index, it.term));
            // Terms never decrease along a log, so an older one was cut off by a later snapshot.
            if entry.index <= local.applied().0 || run.term < last_term {
                continue;
            }
            if entry.index > last.next() {
                let (group, next) = (local.replica.group().name(), entry.index);
                let gap = format!("{group}: the log skips from entry {last} to entry {next}");
                if !self.accept_data_loss {
                    let remedy = "restore the data directory from a backup";
                    (self.gaps).insert(run.group, StartError(format!("{gap}; {remedy}")));
                    return Ok(());
                }
                tracing::warn!("{gap}; continuing without the missing writes (--accept-data-loss)");
                local.skip_to(Index(next.0 - 1), run.term);
            }
            local.stored.unapplied.push(LogEntry {
                index: entry.index,
                term: run.term,
                kind: entry.kind,
                data: Bytes::copy_from_slice(entry.data),
            });
            self.apply_up_to(at, run.commit);
        }
        Ok(())
    }

    /// Applies the entries of a group up to `commit`, or up to a division, a join or a script that has to wait.
    fn apply_up_to(&mut self, at: usize, commit: Index) {
        let mut unapplied = std::mem::take(&mut self.groups[at].stored.unapplied);
        let committed = &unapplied[..unapplied.partition_point(|entry| entry.index <= commit)];
        let applied = (committed.iter())
            .take_while(|entry| self.apply(at, entry, committed))
            .count();
        let has_frozen = applied > 0 && self.groups[at].frozen_for().is_some();
        unapplied.drain(..applied);
        if unapplied.first().is_some_and(|it| it.index <= commit) {
            self.stalled.insert(at, commit);
        }
        self.groups[at].stored.unapplied = unapplied;
        // The target may have been on another worker, whose log was read first.
        if has_frozen {
            for (target, commit) in std::mem::take(&mut self.stalled) {
                self.apply_up_to(target, commit);
            }
        }
    }

    fn apply(&mut self, at: usize, entry: &LogEntry, committed: &[LogEntry]) -> bool {
        let split = split_in(entry);
        if let Some((source, version)) = split
            .as_ref()
            .and_then(|it| Some((self.groups[at].lacks_keys_for(it)?, it.version)))
        {
            let keys = self
                .frozen(source, version)
                .and_then(|it| self.groups[it].take_frozen_keys(version));
            let Some(keys) = keys else {
                return false;
            };
            self.groups[at].give_keys(keys);
        }
        let child = split.as_ref().and_then(RegroupEntry::child);
        let (disposition, position) = match child {
            Some(child) => self.disposition(at, child.id),
            None => (ChildDisposition::Dropped, 0),
        };
        if disposition != ChildDisposition::Unknown {
            let group = &mut self.groups[at];
            while !group.apply(entry, &mut NoReplies) {
                if !group.find_verdict_in(committed) {
                    return false;
                }
            }
            if group.databases.is_merging() {
                group.databases.sort_step(usize::MAX);
            }
            let parent = Some(group.id);
            if let Some(child) = group
                .take_child()
                .filter(|_| disposition == ChildDisposition::Kept)
            {
                self.groups[position].begin_as(child, parent);
            }
        }
        disposition != ChildDisposition::Unknown
    }

    /// The fate of a child of the group at `at`, and its position.
    fn disposition(&self, at: usize, child: GroupId) -> (ChildDisposition, usize) {
        let (parent, unknown) = (&self.groups[at], (ChildDisposition::Unknown, 0));
        let Some(inputs) = self.inputs else {
            return unknown;
        };
        if inputs.map.is_forgotten(child) {
            return (ChildDisposition::Dropped, 0);
        }
        let number = file_number(child, inputs.map.founding());
        let found = self
            .positions
            .get(&number)
            .zip(inputs.replica(parent.stored.file_id));
        let Some((&position, id)) = found else {
            return unknown;
        };
        let known = (inputs.topology, inputs.state, inputs.node_id);
        match ChildDisposition::of(known, (id, &parent.membership), &self.groups[position]) {
            ChildDisposition::Kept if self.absent.contains(&number) => {
                (ChildDisposition::Dropped, position)
            }
            disposition => (disposition, position),
        }
    }
}

/// Discards replies: no client waits for a replayed entry.
pub(crate) struct NoReplies;

impl ReplySink for NoReplies {
    fn reply(&mut self, _command: &PendingCommand, _args: &Args, _reply: &[u8]) {}
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::GroupNumber;
    use std::cell::RefCell;
    use std::path::Path;
    use std::sync::Arc;

    use ringfort_cluster::entry::SEMANTICS_VERSION;
    use ringfort_cluster::replica::EntryKind;
    use ringfort_cluster::Term;
    use ringfort_cluster::{BatchBuilder, Config, GroupId, Replica, ReplicaId, Restored, Stamp};

    use super::*;
    use ringfort_durability::wal::{recover_checked, RecordView, RecoverError};
    use ringfort_durability::{
        recover, DiskWorker, LastStop, RecoverOptions, SharedDisk, SimDisk, Wal, WalOptions,
    };
    use ringfort_store::{Databases, Limits, StrRef, Timestamp};

    const DIR: &str = "/data";
    const OPTIONS: RecoverOptions = RecoverOptions {
        last_stop: LastStop::Crash,
        accept_data_loss: false,
    };

    /// A group whose snapshot ends at that index and term.
    fn group(index: u64, term: u64) -> GroupReplica {
        let databases = Databases::new(1, (1, 2), Limits::default());
        let restored = Restored::fresh([ReplicaId(1)]);
        let replica = Replica::new(&Config::new(GroupId(0), ReplicaId(1)), restored).unwrap();
        let applied = (Index(index), Term(term));
        GroupReplica::new(GroupId(0), databases, replica, applied, Timestamp(0))
    }

    /// Term, index, and what was known to be committed.
    type Written = (u64, u64, u64);
    /// Instead of an entry: the replica was dropped.
    const FORGET: Written = (0, 0, 0);

    /// One entry that sets the key `index` to its term.
    fn entry((term, index, _): Written) -> LogEntry {
        let mut batch = BatchBuilder::new();
        let (key, value) = (index.to_string(), term.to_string());
        let set = ringfort_protocol::OwnedArgs::new(["SET", &key, &value]);
        let (bytes, spans) = set.as_args().parts();
        batch.push(0, bytes, spans, &mut Vec::new()).unwrap();
        LogEntry {
            index: Index(index),
            term: Term(term),
            kind: EntryKind::Commands,
            data: batch.finish(
                Stamp {
                    clock_ms: 1,
                    seed: 0,
                },
                SEMANTICS_VERSION,
            ),
        }
    }

    /// Writes each run's entries to its own log, then replays them all on top of the snapshot.
    fn replayed(
        generations: &[&[Written]],
        mut group: GroupReplica,
    ) -> Result<GroupReplica, RecoverError> {
        let snapshot = group.applied();
        group.stored.snapshot_index = snapshot.0;
        let sim = SimDisk::new(1);
        let disk: SharedDisk = Arc::new(sim.clone());
        for entries in generations {
            let found = recover(&disk, Path::new(DIR), OPTIONS, |_| Ok::<(), StartError>(()))?;
            let options = WalOptions::new(DiskWorker::inline());
            let mut wal = Wal::open(disk.clone(), Path::new(DIR), 0, options, &found, &[]).unwrap();
            for written in *entries {
                if *written == FORGET {
                    wal.forget(&[GroupNumber(0)]).unwrap();
                    continue;
                }
                wal.begin();
                wal.push(GroupNumber(0), Index(written.2), &entry(*written));
                wal.write().unwrap();
            }
            sim.process_crash();
        }
        let mut reload = |_| Ok(self::group(snapshot.0 .0, snapshot.1 .0));
        let groups = std::slice::from_mut(&mut group);
        let replay = RefCell::new(GroupReplay::new(groups, false, &mut reload));
        let consume = |record: &RecordView| {
            let mut items = record.items.iter();
            items.try_for_each(|item| replay.borrow_mut().item(&item))
        };
        let check = || replay.borrow_mut().check();
        recover_checked(&disk, Path::new(DIR), OPTIONS, consume, check)?;
        drop(replay);
        Ok(group)
    }

    fn waiting(group: &GroupReplica) -> Vec<(u64, u64)> {
        let pair = |entry: &LogEntry| (entry.term.0, entry.index.0);
        group.stored.unapplied.iter().map(pair).collect()
    }

    /// What the applied entries have set: index and term.
    fn data(group: &GroupReplica) -> Vec<(u64, u64)> {
        let mut found = Vec::new();
        for index in 1..20u64 {
            let key = index.to_string();
            let keyspace = group.databases.keyspace(0);
            match keyspace.get_str(key.as_bytes(), Timestamp(1)) {
                Ok(Some(StrRef::Int(term))) => found.push((term as u64, index)),
                other => assert!(matches!(other, Ok(None)), "{index}: a number was set"),
            }
        }
        found
    }

    #[test]
    fn entries_of_a_newer_term_replace_the_tail_that_was_read_before() {
        let entries = [(1, 1, 0), (1, 2, 1), (1, 3, 1), (2, 2, 1), (2, 3, 3)];
        let group = replayed(&[&entries], group(0, 0)).unwrap();
        assert_eq!(data(&group), [(1, 1), (2, 2), (2, 3)]);
        assert!(group.stored.unapplied.is_empty());
    }

    #[test]
    fn a_shorter_replacement_leaves_nothing_of_the_longer_tail() {
        let entries = [(1, 1, 1), (1, 2, 1), (1, 3, 1), (1, 4, 1), (3, 2, 1)];
        let group = replayed(&[&entries], group(0, 0)).unwrap();
        assert_eq!(data(&group), [(1, 1)]);
        assert_eq!(waiting(&group), [(3, 2)]);
    }

    #[test]
    fn a_tail_is_replaced_over_a_restart_too() {
        let (before, after) = ([(1, 1, 1), (1, 2, 1), (1, 3, 1)], [(2, 2, 2)]);
        let group = replayed(&[&before, &after], group(0, 0)).unwrap();
        assert_eq!(data(&group), [(1, 1), (2, 2)]);
        assert!(group.stored.unapplied.is_empty());
    }

    #[test]
    fn a_commit_index_never_applies_an_entry_that_was_cut_off() {
        let entries = [(1, 1, 1), (1, 2, 1), (1, 3, 1), (2, 2, 3), (2, 3, 3)];
        let group = replayed(&[&entries], group(0, 0)).unwrap();
        assert_eq!(data(&group), [(1, 1), (2, 2), (2, 3)]);
    }

    #[test]
    fn entries_that_the_snapshot_covers_are_skipped() {
        let entries = [(1, 1, 1), (1, 2, 2), (1, 3, 3), (1, 4, 4), (1, 5, 4)];
        let group = replayed(&[&entries], group(3, 1)).unwrap();
        assert_eq!(data(&group), [(1, 4)]);
        assert_eq!(waiting(&group), [(1, 5)]);
    }

    /// Regression: a replacement that the snapshot covers was skipped, so the old tail came back.
    #[test]
    fn a_replacement_that_the_snapshot_covers_still_cuts_off_what_it_replaced() {
        let entries = [(1, 1, 1), (1, 2, 1), (1, 3, 1), (2, 2, 2)];
        let group = replayed(&[&entries], group(2, 2)).unwrap();
        assert_eq!(waiting(&group), []);
        let entries = [(1, 1, 1), (1, 2, 1), (1, 3, 1), (2, 2, 2), (2, 3, 2)];
        let group = replayed(&[&entries], self::group(2, 2)).unwrap();
        assert_eq!(waiting(&group), [(2, 3)]);
    }

    /// A snapshot from a leader truncates the whole log, without any record of that in the log.
    #[test]
    fn entries_older_than_the_snapshot_before_them_are_no_continuation() {
        let entries = [(1, 1, 1), (1, 2, 1), (1, 3, 1), (1, 4, 1)];
        let group = replayed(&[&entries], group(2, 5)).unwrap();
        assert_eq!(waiting(&group), []);
        let entries = [(1, 2, 1), (1, 3, 1), (1, 4, 1), (5, 3, 2), (5, 4, 3)];
        let group = replayed(&[&entries], self::group(2, 5)).unwrap();
        assert_eq!(
            (data(&group), waiting(&group)),
            (vec![(5, 3)], vec![(5, 4)])
        );
    }

    #[test]
    fn a_missing_entry_is_refused_with_its_index() {
        let Err(error) = replayed(&[&[(1, 1, 1), (1, 3, 1)]], group(0, 0)) else {
            panic!("a gap was taken");
        };
        assert!(
            error.to_string().contains("skips from entry 1 to entry 3"),
            "{error}"
        );
    }

    #[test]
    fn the_entries_of_a_dropped_replica_are_undone() {
        let entries = [
            (1, 1, 0),
            (1, 2, 2),
            (1, 3, 2),
            FORGET,
            (2, 1, 0),
            (2, 2, 1),
        ];
        let group = replayed(&[&entries], group(0, 0)).unwrap();
        assert_eq!(
            (data(&group), waiting(&group)),
            (vec![(2, 1)], vec![(2, 2)])
        );
        let group = replayed(&[&entries[..4]], self::group(0, 0)).unwrap();
        assert_eq!((data(&group), waiting(&group)), (vec![], vec![]));
    }

    /// The successor's snapshot may end before or within the dropped replica's entries.
    #[test]
    fn a_snapshot_after_a_replica_was_dropped_is_that_of_its_successor() {
        let (before, after) = (
            [(1, 3, 3), (1, 4, 4), (1, 5, 4), FORGET],
            [(2, 3, 2), (2, 4, 3)],
        );
        let group = replayed(&[&before, &after], group(2, 1)).unwrap();
        assert_eq!(
            (data(&group), waiting(&group)),
            (vec![(2, 3)], vec![(2, 4)])
        );
        // A gap before the dropped replica's entries is harmless.
        let before = [(1, 7, 7), (1, 8, 7), FORGET];
        let group = replayed(&[&before, &after], self::group(2, 1)).unwrap();
        assert_eq!(
            (data(&group), waiting(&group)),
            (vec![(2, 3)], vec![(2, 4)])
        );
        assert!(replayed(&[&before[..2]], self::group(2, 1)).is_err());
    }
}

//! Reconstructs a cluster's data at a point in time from snapshots and the log.
//!
//! A shard that split off after the snapshots arises from the replay of its parent's log, and is in
//! memory together with it.

mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, Seek, Write};
use std::panic::resume_unwind;
use std::sync::mpsc::{channel, sync_channel};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;

use ringfort_cluster::entry::{Ownership, RegroupEntry};
use ringfort_cluster::topology::{Topology, META_GROUP};
use ringfort_cluster::{slot_of, SlotSet};
use ringfort_cluster::{GroupId, GroupMap, SLOTS};
use ringfort_node::changefeed::image::{summarize, GroupImage};
use ringfort_node::changefeed::saved_config::SavedConfig;
use ringfort_node::changefeed::snapshot_keys::SnapshotKeys;
use ringfort_node::changefeed::split_record::SplitRecord;
use ringfort_node::scripting::functions::codes_in;
use ringfort_node::search::{stored_definitions, StoredDefinition};
use ringfort_store::rdb::{RdbWriter, FLAGS_FIELD};
use ringfort_store::{KeyMarks, Limits, Value, ValueRef};

use super::catalog::{Catalog, RestorePoint};
use super::continuity::{prove, Verdict, NEAR_MS};
use super::cut::{ConsistentCut, CutFinder};
use super::flushes::FlushFinder;
use super::format::{GroupBackup, Manifest};
use super::joins::Joins;
use super::log_files::LogFile;
use super::snapshots::{load, load_keys};
use super::{BackupError, BackupStore};

/// Of snapshots whose shards are in memory together, twice: some are shown while the next ones are read, or two threads read.
const TOGETHER_BYTES: u64 = 128 << 20;

const STALE: &str = "this backup is stale: it was taken with --allow-stale while shards had no leader, and may lack acknowledged writes";

/// All data of a moment. Some shards at a time are in memory while it is read.
pub struct PointInTime<'v> {
    store: &'v dyn BackupStore,
    backup: Manifest,
    cut: ConsistentCut,
    /// The splits whose children have no snapshot, by child.
    splits: BTreeMap<GroupId, SplitRecord>,
    /// The groups with which the cluster was founded. One whose slots have changed since knows them itself.
    founding: GroupMap,
    joins: Joins,
    shares_groups: bool,
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// When the last FLUSHALL, FLUSHDB or SWAPDB between the backup and the moment began.
    pub flushed_ms: Option<u64>,
    /// Why the data cannot be proven complete, although nothing is known to be missing.
    pub unproven: Option<String>,
    cluster: String,
    /// The cluster's seed for hashing keys. The guards of logged transactions depend on it.
    hash_seed: u64,
    /// The log files with the entries before the cut.
    files: Vec<LogFile>,
    /// That of the moment, once it has been read.
    topology: OnceLock<Topology>,
    /// The one key that is wanted, and the groups whose snapshots may cover its slot.
    only: Option<(BTreeSet<GroupId>, Vec<u8>)>,
    /// Transactions that were under way are left as they were.
    is_unsettled: bool,
    /// What the check has read last, by the number of the part: whatever is small is read once.
    checked: Mutex<BTreeMap<usize, LoadedPart>>,
}

type GroupImages = BTreeMap<GroupId, GroupImage>;

/// Shards that are in memory.
enum LoadedPart {
    Images(GroupImages),
    /// Of one to which nothing was written between its snapshot and the moment.
    Keys(GroupId, Box<SnapshotKeys>),
}

/// The data at a point in time. `key`: only the shard of that one. The log of every shard is proven complete up to that point.
///
/// # Errors
/// When the backups do not reach there, or something is missing or damaged.
pub fn restore<'v>(
    store: &'v dyn BackupStore,
    point: RestorePoint,
    key: Option<&[u8]>,
) -> Result<PointInTime<'v>, BackupError> {
    let catalog = Catalog::read(store)?;
    let (backup, at_ms) = catalog.resolve(point)?;
    let cluster = catalog.head.cluster.clone();
    let mut cut = backup.cut();
    let (base, mut flushes) = (cut.clone(), FlushFinder::default());
    let mut joins = Joins::default();
    let mut last_file_ms = at_ms.saturating_add(NEAR_MS);
    let claim = catalog.claim(&backup, at_ms)?;
    let proof = prove(
        (store, &cluster),
        &catalog.files,
        &claim,
        |file, fed, looked| {
            // The first entry of a shard that is not in the cut yet is the record of its split.
            let index = fed.entry.index.0;
            let last = cut.entry(fed.group).or_insert(index);
            let is_before =
                at_ms > backup.moment_ms && looked.clock_ms.is_none_or(|it| it <= at_ms);
            *last += u64::from(is_before && index == *last + 1);
            if index <= *last && SplitRecord::of(fed).is_none() {
                last_file_ms = last_file_ms.max(file.begun_ms);
            }
            if let Some(entry) = RegroupEntry::of(&fed.entry.data) {
                joins.note(fed.group, index, &entry);
            }
            let flushed_ms = looked.clock_ms.filter(|_| looked.flushes);
            let is_after_base = base.get(&fed.group).is_none_or(|until| index > *until);
            if let Some(flushed_ms) = flushed_ms.filter(|_| is_after_base) {
                flushes.note(fed.group, (index, flushed_ms), index <= *last);
            }
        },
    )?;
    let unproven = match proof.verdict {
        Verdict::Complete => backup.view().stale.then(|| STALE.into()),
        Verdict::Unproven(why) => Some(why),
        Verdict::Incomplete(error) => return Err(error),
    };
    let mut files = proof.files;
    files.retain(|file| file.begun_ms <= last_file_ms);
    let flushed_ms = flushes.exclude_partial(&mut cut);
    let splits = proof.splits;
    // A parent precedes its children in this order.
    for split in splits.values() {
        if cut.get(&split.parent) < Some(&split.index.0) {
            cut.remove(&split.child);
        }
    }
    let cut = complete_commands(
        (store, &cluster),
        &files,
        (&backup, at_ms),
        cut,
        (&splits, &joins),
    )?;
    let meta = backup.snapshot_of(META_GROUP);
    let meta = meta.map(|meta| load(store, meta, backup.databases, 0, &mut Vec::new()));
    let meta = meta.transpose()?;
    let shared = meta
        .as_ref()
        .and_then(GroupImage::topology)
        .filter(|it| it.sharing.is_some());
    let founding = shared.and_then(Topology::group_map).map_or_else(
        || GroupMap::new(catalog.head.shards),
        |map| Ok(map.as_founded()),
    );
    let mut point_in_time = PointInTime {
        store,
        hash_seed: meta.as_ref().and_then(GroupImage::hash_seed).unwrap_or(0),
        joins,
        shares_groups: shared.is_some(),
        splits,
        founding: founding.map_err(|error| BackupError::damaged(store, "", error))?,
        backup,
        cut,
        at_ms,
        flushed_ms,
        unproven,
        cluster,
        files,
        topology: OnceLock::new(),
        only: None,
        is_unsettled: false,
        checked: Mutex::default(),
    };
    if let Some(key) = key {
        point_in_time.only = Some((point_in_time.snapshots_with(key)?, key.to_vec()));
    }
    Ok(point_in_time)
}

/// Extends a cut until no command over several shards is in it by half.
fn complete_commands(
    (store, cluster): (&dyn BackupStore, &str),
    files: &[LogFile],
    (backup, at_ms): (&Manifest, u64),
    cut: ConsistentCut,
    (splits, joins): (&BTreeMap<GroupId, SplitRecord>, &Joins),
) -> Result<ConsistentCut, BackupError> {
    let groups = backup.groups.iter().map(|group| GroupId(group.group));
    let alone = groups.chain(splits.keys().copied()).filter(|group| {
        let snapshot = backup.snapshot_of(ancestor_with_snapshot(splits, *group));
        snapshot.is_some_and(|it| it.alone)
    });
    let mut finder = CutFinder::new(cut, alone.collect());
    let is_near =
        |file: &&LogFile| at_ms == backup.moment_ms || file.begun_ms + 2 * NEAR_MS >= at_ms;
    for file in files.iter().filter(is_near) {
        for fed in file.open(store, cluster)?.entries {
            let looked = summarize(&fed.entry);
            let looked = looked.map_err(|error| BackupError::damaged(store, &file.name, error))?;
            finder.show(file.run, &fed, &looked);
        }
    }
    Ok(finder.find(splits, joins))
}

/// The shard itself, or the one from whose snapshot it arises.
fn ancestor_with_snapshot(splits: &BTreeMap<GroupId, SplitRecord>, mut group: GroupId) -> GroupId {
    while let Some(split) = splits.get(&group) {
        group = split.parent;
    }
    group
}

/// Shows the keys of a shard that are not due, with deadlines by the wall clock.
fn show_keys(
    image: &GroupImage,
    visit: &mut impl FnMut(u16, &[u8], KeyMarks, ValueRef<'_>) -> io::Result<()>,
) -> Result<(), BackupError> {
    let databases = image.databases();
    for database in (0..=u16::MAX).take(databases.count()) {
        let mut result = Ok(());
        let keyspace = databases.keyspace(database);
        keyspace.for_each_marked(image.clock(), |key, value, marks| {
            if result.is_ok() {
                let deadline = marks.deadline.map(|at| databases.wall_at(at));
                result = visit(database, key, KeyMarks { deadline, ..marks }, value);
            }
        });
        result.map_err(BackupError::Output)?;
    }
    Ok(())
}

impl PointInTime<'_> {
    /// For whoever goes on with the entries behind the moment: these end the transactions that were under way.
    pub fn unsettled(mut self) -> Self {
        self.is_unsettled = true;
        self
    }

    /// The last entry of each shard that is in it.
    pub fn reached(&self) -> &BTreeMap<GroupId, u64> {
        &self.cut
    }

    /// The groups whose snapshots may cover the slot of a key.
    fn snapshots_with(&self, key: &[u8]) -> Result<BTreeSet<GroupId>, BackupError> {
        if !self.shares_groups
            && self.backup.groups.len() == usize::from(self.founding.founding()) + 1
        {
            return Ok([self.founding.group_of_key(key)].into());
        }
        // A change begins in the topology before any group has applied it.
        let map = self.topology()?.next_group_map();
        let map = map.unwrap_or_else(|| self.founding.clone());
        let may_own = map.owners_of(slot_of(key));
        let groups = self.backup.groups.iter().map(|it| GroupId(it.group));
        Ok(groups
            .filter(|it| *it != META_GROUP && may_own(*it))
            .collect())
    }

    /// The shards with a snapshot of which something is wanted, in parts that are in memory together.
    fn parts(&self) -> Vec<BTreeSet<GroupId>> {
        if let Some((groups, _)) = &self.only {
            let part = self.with_joined(groups);
            return Vec::from_iter((!part.is_empty()).then_some(part));
        }
        let groups = self.backup.groups.iter();
        let wanted = groups.filter(|group| GroupId(group.group) != META_GROUP);
        let (unchanged, changed): (Vec<_>, Vec<_>) = wanted.partition(|it| self.is_unchanged(it));
        // Nobody needs to have two of these in memory.
        let mut parts: Vec<BTreeSet<GroupId>> = unchanged
            .iter()
            .map(|group| [GroupId(group.group)].into())
            .collect();
        // What still fits into the last part, once one is open for these.
        let mut room: Option<u64> = None;
        for group in changed {
            let left = room.and_then(|room| room.checked_sub(group.bytes));
            if left.is_none() {
                parts.push(BTreeSet::new());
            }
            room = left.or(Some(TOGETHER_BYTES.saturating_sub(group.bytes)));
            let part = parts.last_mut().expect("there is one");
            part.insert(GroupId(group.group));
        }
        self.join_parts(parts)
    }

    /// These groups, and all that have to be replayed with them.
    fn with_joined(&self, groups: &BTreeSet<GroupId>) -> BTreeSet<GroupId> {
        let parts = self.join_parts(vec![groups.clone()]).into_iter();
        parts
            .filter(|it| !it.is_disjoint(groups))
            .flatten()
            .collect()
    }

    /// Unites the parts between which a join is replayed.
    fn join_parts(&self, mut parts: Vec<BTreeSet<GroupId>>) -> Vec<BTreeSet<GroupId>> {
        for both in self.joins.within(&self.cut) {
            let mut united: BTreeSet<GroupId> = both
                .into_iter()
                .map(|it| ancestor_with_snapshot(&self.splits, it))
                .collect();
            for part in &mut parts {
                if !part.is_disjoint(&united) {
                    united.append(part);
                }
            }
            parts.retain(|part| !part.is_empty());
            parts.push(united);
        }
        parts
    }

    /// As [`Self::parts`], and announces to the store that their snapshots are about to be read.
    fn planned_parts(&self) -> Vec<BTreeSet<GroupId>> {
        let groups = self.backup.groups.iter();
        let groups: BTreeMap<_, _> = groups.map(|it| (GroupId(it.group), it)).collect();
        let parts = self.parts();
        let wanted = parts.iter().flatten().filter_map(|id| groups.get(id));
        let pieces = wanted.flat_map(|group| &group.pieces);
        let names = pieces.map(|piece| super::pieces::place(piece));
        self.store.plan_reads(names.collect());
        parts
    }

    /// Whether a shard was at the moment as its snapshot has it.
    fn is_unchanged(&self, group: &GroupBackup) -> bool {
        self.cut.get(&GroupId(group.group)) == Some(&group.from)
    }

    /// The shards of a part as they were.
    fn load(
        &self,
        part: &BTreeSet<GroupId>,
        buffer: &mut Vec<u8>,
    ) -> Result<LoadedPart, BackupError> {
        let mut groups = self.backup.groups.iter();
        let one = groups.find(|group| part.len() == 1 && part.contains(&GroupId(group.group)));
        if let Some(group) = one.filter(|group| self.is_unchanged(group)) {
            let buffer = std::mem::take(buffer);
            let keys = load_keys(self.store, group, self.backup.databases, buffer)?;
            if let Some(keys) =
                keys.filter(|it| it.ownership().is_none_or(|it| it.frozen_for.is_none()))
            {
                return Ok(LoadedPart::Keys(GroupId(group.group), keys.into()));
            }
        }
        self.images(part, buffer).map(LoadedPart::Images)
    }

    /// The code of the functions that the cluster had.
    ///
    /// # Errors
    /// When the backup is damaged.
    pub fn functions(&self) -> Result<Vec<Vec<u8>>, BackupError> {
        if self.only.is_some() {
            return Ok(Vec::new());
        }
        Ok(codes_in(self.topology()?))
    }

    /// The search indexes that the cluster had.
    ///
    /// # Errors
    /// When the backup is damaged, or a definition is in a newer format.
    pub fn indexes(&self) -> Result<Vec<StoredDefinition>, BackupError> {
        if self.only.is_some() {
            return Ok(Vec::new());
        }
        stored_definitions(&self.topology()?.indexes).map_err(|index| BackupError::Damaged {
            place: "the backup".into(),
            what: index.to_string(),
        })
    }

    /// The users that the cluster had, and its cluster values of settings.
    ///
    /// # Errors
    /// When the backup is damaged.
    pub fn config(&self) -> Result<SavedConfig, BackupError> {
        Ok(SavedConfig::of(self.topology()?))
    }

    fn topology(&self) -> Result<&Topology, BackupError> {
        if let Some(topology) = self.topology.get() {
            return Ok(topology);
        }
        let images = self.images(&[META_GROUP].into(), &mut Vec::new())?;
        let topology = images.get(&META_GROUP).and_then(GroupImage::topology);
        Ok((self.topology).get_or_init(|| topology.cloned().unwrap_or_default()))
    }

    /// Bytes of the snapshots that it begins with.
    pub fn bytes(&self) -> u64 {
        self.backup.view().bytes
    }

    /// Reads all of it, in two threads. Gives the number of keys.
    ///
    /// # Errors
    /// When the backup is damaged.
    pub fn check(&self) -> Result<u64, BackupError> {
        if self.only.is_none() {
            self.topology()?;
        }
        let parts = Mutex::new(self.planned_parts().into_iter().enumerate());
        let next = || parts.lock().unwrap_or_else(PoisonError::into_inner).next();
        let count = || {
            let (mut keys, mut slots, mut last, mut buffer) = (0, 0, None, Vec::new());
            while let Some((number, part)) = next() {
                // Its memory is needed.
                if let Some((_, LoadedPart::Keys(_, keys))) = last.take() {
                    buffer = keys.into_buffer();
                }
                let loaded = self.load(&part, &mut buffer)?;
                slots += self.slots_in(&loaded);
                self.show_part(&loaded, &mut |_, _, _, _| {
                    keys += 1;
                    Ok(())
                })?;
                last = Some((number, loaded));
            }
            self.checked().extend(last);
            Ok((keys, slots))
        };
        thread::scope(|scope| {
            let other = scope.spawn(count);
            let own: Result<(u64, usize), BackupError> = count();
            let other = other.join().unwrap_or_else(|panic| resume_unwind(panic));
            let (own, other) = (own?, other?);
            self.check_slots(own.1 + other.1)?;
            Ok(own.0 + other.0)
        })
    }

    /// How many slots the shards of a part own.
    fn slots_in(&self, part: &LoadedPart) -> usize {
        // A frozen group no longer knows its slots.
        let count = |it: &Ownership| it.frozen_for.map_or(it.slots.len(), |_| SLOTS.into());
        match part {
            LoadedPart::Keys(group, keys) => match keys.ownership() {
                Some(owned) => count(&owned),
                None => self
                    .founding
                    .founding_slots(*group)
                    .map_or(SLOTS.into(), SlotSet::len),
            },
            LoadedPart::Images(images) => images.values().map(|it| count(it.ownership())).sum(),
        }
    }

    /// A shard that split off unnoticed would be missing silently. There may be more slots: a shard that
    /// was restarted empty claims too many until its leader has narrowed it.
    fn check_slots(&self, slots: usize) -> Result<(), BackupError> {
        if self.only.is_some() || slots >= usize::from(SLOTS) {
            return Ok(());
        }
        let name = Manifest::name(self.backup.moment_ms);
        let what = format!(
            "its shards cover only {slots} of the {SLOTS} slots; restore a different backup with --at"
        );
        Err(BackupError::damaged(self.store, &name, what))
    }

    fn checked(&self) -> MutexGuard<'_, BTreeMap<usize, LoadedPart>> {
        self.checked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Shows all keys; deadlines are by the wall clock.
    ///
    /// # Errors
    /// When the backup is damaged, or `visit` cannot write.
    pub fn for_each_key(
        &self,
        mut visit: impl FnMut(u16, &[u8], KeyMarks, ValueRef<'_>) -> io::Result<()>,
    ) -> Result<(), BackupError> {
        let checked = std::mem::take(&mut *self.checked());
        let mut parts: BTreeMap<_, _> = self.planned_parts().into_iter().enumerate().collect();
        parts.retain(|number, _| !checked.contains_key(number));
        thread::scope(|scope| {
            let (sender, read) = sync_channel(0);
            let (shown, buffers) = channel();
            scope.spawn(move || {
                let mut buffer = Vec::new();
                let mut loaded = parts.values().map(|part| {
                    if let Ok(shown) = buffers.try_recv() {
                        buffer = shown;
                    }
                    self.load(part, &mut buffer)
                });
                // Until nobody wants more.
                loaded.all(|part| sender.send(part).is_ok())
            });
            let mut slots = 0;
            for part in checked.into_values().map(Ok).chain(read) {
                let part = part?;
                slots += self.slots_in(&part);
                self.show_part(&part, &mut visit)?;
                if let LoadedPart::Keys(_, keys) = part {
                    // Behind the last one nobody takes it.
                    let _ = shown.send(keys.into_buffer());
                }
            }
            self.check_slots(slots)
        })
    }

    fn show_part(
        &self,
        part: &LoadedPart,
        visit: &mut impl FnMut(u16, &[u8], KeyMarks, ValueRef<'_>) -> io::Result<()>,
    ) -> Result<(), BackupError> {
        let only = self.only.as_ref().map(|(_, key)| &key[..]);
        // A live import may have deferred the expiry times.
        let mut show =
            |limits: &Limits, database, key: &[u8], marks: KeyMarks, value: ValueRef<'_>| {
                if only.is_some_and(|only| only != key) {
                    return Ok(());
                }
                let deadline = marks.deadline.map(|at| limits.shown_deadline(at));
                let shown = limits.shown_value(value);
                let value = shown.as_ref().map_or(value, Value::as_value_ref);
                visit(database, key, KeyMarks { deadline, ..marks }, value)
            };
        match part {
            LoadedPart::Keys(_, keys) => keys
                .for_each(|database, key, marks, value| {
                    show(keys.limits(), database, key, marks, value)
                })
                .map_err(BackupError::Output),
            LoadedPart::Images(images) => images.values().try_for_each(|image| {
                let limits = image.databases().limits();
                show_keys(image, &mut |database, key, marks, value| {
                    show(limits, database, key, marks, value)
                })
            }),
        }
    }

    /// Writes a `dump.rdb`. Gives the number of keys.
    ///
    /// # Errors
    /// When the backup is damaged, or the output cannot be written.
    pub fn write_rdb(&self, out: impl Write + Seek, version: &str) -> Result<u64, BackupError> {
        let functions = self.functions()?;
        let out = BufWriter::with_capacity(1 << 20, out);
        let file = RdbWriter::new(out, version).map_err(BackupError::Output)?;
        self.write_into(file, &functions)
    }

    /// As [`PointInTime::write_rdb`], with functions that are known already.
    ///
    /// # Errors
    /// As there.
    pub fn write_into<W: Write + Seek>(
        &self,
        mut file: RdbWriter<W>,
        functions: &[Vec<u8>],
    ) -> Result<u64, BackupError> {
        let written = functions.iter().try_for_each(|code| file.function(code));
        written.map_err(BackupError::Output)?;
        for (database, command) in self.indexes()? {
            (file.index(database, &command)).map_err(BackupError::Output)?;
        }
        let mut keys = 0;
        self.for_each_key(|database, key, marks, value| {
            keys += 1;
            if marks.item_flags != 0 {
                file.field(FLAGS_FIELD, marks.item_flags.to_string().as_bytes())?;
            }
            file.key(database, key, marks.deadline, value)
        })?;
        file.end().map_err(BackupError::Output)?;
        Ok(keys)
    }
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::{Index, Membership, Term};
    use ringfort_durability::snapshot::SnapshotMeta;

    use super::*;
    use crate::DirectoryStore;

    /// Shards that were empty when their snapshot was made were put to others that had not changed, or nowhere.
    #[test]
    fn shards_that_have_changed_are_in_memory_together_and_others_alone() {
        let group = |group, bytes| {
            let meta = SnapshotMeta {
                group: ringfort_cluster::GroupNumber(group),
                index: Index(5),
                term: Term(1),
                membership: Membership::default(),
                semantics: 1,
                extra: Vec::new(),
            };
            let mut backup = GroupBackup::new(GroupId(group), false, &meta, 0);
            backup.bytes = bytes;
            backup
        };
        let parts = |groups: &[(u32, u64, u64)]| {
            let store = DirectoryStore::new("/nowhere".into());
            let mut backup = Manifest::new("1", (1, 2), 1);
            backup.groups = groups.iter().map(|of| group(of.0, of.1)).collect();
            let cut = groups.iter().map(|of| (GroupId(of.0), of.2)).collect();
            let point_in_time = PointInTime {
                joins: Joins::default(),
                shares_groups: false,
                hash_seed: 0,
                store: &store,
                backup,
                cut,
                splits: BTreeMap::new(),
                founding: GroupMap::new(1).unwrap(),
                at_ms: 2,
                flushed_ms: None,
                unproven: None,
                cluster: String::new(),
                files: Vec::new(),
                topology: OnceLock::new(),
                only: None,
                is_unsettled: false,
                checked: Mutex::default(),
            };
            let parts = point_in_time.parts().into_iter();
            let numbers = |part: BTreeSet<GroupId>| part.into_iter().map(|id| id.0).collect();
            parts.map(numbers).collect::<Vec<Vec<u32>>>()
        };
        const MOST: u64 = TOGETHER_BYTES;
        assert_eq!(parts(&[(0, 0, 6), (1, 0, 7)]), [[0, 1]]);
        assert_eq!(parts(&[(0, 0, 6), (1, 9, 5)]), [[1], [0]]);
        let mixed = [
            (0, 1, 5),
            (1, 1, 6),
            (2, MOST, 6),
            (3, 0, 6),
            (4, 2 * MOST, 6),
            (5, 1, 5),
        ];
        assert_eq!(
            parts(&mixed),
            [vec![0], vec![5], vec![1], vec![2, 3], vec![4]]
        );
    }
}

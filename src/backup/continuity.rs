//! Proves that the log has every entry of every group from a full backup to a point in time, or says what is missing.
//!
//! The entries of a group are numbered, so a gap between two of them is evident. Entries that are missing at the end are not: the group may have been
//! idle. A group is therefore complete up to a time only if its entries continue without a gap to a checkpoint of that time or later, or to an entry that
//! was written clearly later.
//!
//! A group that splits off after its parent's snapshot is followed from the record of that split on.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::heal::is_first_after_restart;
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{GroupId, LogEntry, Term};
use ringfort_node::changefeed::feed::FedEntry;
use ringfort_node::changefeed::image::{summarize, EntrySummary};
use ringfort_node::changefeed::split_record::SplitRecord;

use super::format::{timestamp_text, GroupBackup, Manifest};
use super::log_files::{LogFile, LOG};
use super::spans::Checkpoint;
use super::{BackupError, BackupStore};

/// The steps of a transaction, and the clocks of two nodes, are at most this far apart.
pub(super) const NEAR_MS: u64 = 60_000;
/// A file that was begun this long before a backup may still hold entries that follow its snapshots.
pub(super) const BEFORE_BACKUP_MS: u64 = 2 * NEAR_MS;
/// An entry that is stamped up to this much after a point in time may belong to a command from before it.
const SKEW_MS: u64 = 1_000;
/// Checkpoints that wait for entries in later files. More than a few do so only where entries are lost.
const PENDING_MAX: usize = 256;
/// Files and groups that an error names.
const NAMED_MAX: usize = 4;

/// Follows the entries of one group from its snapshot on.
pub(super) struct LogCursor {
    pub index: u64,
    term: Term,
    /// The group has restarted empty: later entries belong to another log with the same indexes.
    has_ended: bool,
}

impl LogCursor {
    pub fn new(snapshot: &GroupBackup) -> Self {
        Self {
            index: snapshot.from,
            term: snapshot.meta().map_or(Term(0), |meta| meta.term),
            has_ended: false,
        }
    }

    /// For the child of a split.
    pub fn after(split: &SplitRecord) -> Self {
        Self {
            index: split.index.0,
            term: split.term,
            has_ended: false,
        }
    }

    /// Moves on if this is the next entry. Others are repetitions, or follow a gap.
    pub fn advance(&mut self, entry: &LogEntry) -> bool {
        let restarts = entry.term > self.term && is_first_after_restart(entry.index, entry.term);
        self.has_ended |= restarts && self.index > 0;
        let is_next = self.is_ahead(entry) && entry.index.0 == self.index + 1;
        if is_next {
            (self.index, self.term) = (entry.index.0, entry.term);
        }
        is_next
    }

    fn is_ahead(&self, entry: &LogEntry) -> bool {
        !self.has_ended && entry.term >= self.term && entry.index.0 > self.index
    }
}

/// What is to be proven.
pub(super) struct LogClaim<'a> {
    pub base: &'a Manifest,
    pub at_ms: u64,
    /// The first checkpoint at or after `at_ms` that is stored outside the log, if there is one.
    pub end: Option<Checkpoint>,
    /// The time of `end`, or else the end of the span. Later checkpoints may be of another log.
    pub end_ms: u64,
}

pub(super) enum Verdict {
    Complete,
    /// No gap is evident, but the span does not say where its log ends.
    Unproven(String),
    Incomplete(BackupError),
}

pub(super) struct Proof {
    pub verdict: Verdict,
    /// The latest time, up to the claimed one, that can be restored. None if not even the backup can.
    pub complete_ms: Option<u64>,
    /// The intact files that were read, in order.
    pub files: Vec<LogFile>,
    /// The splits whose children have no snapshot, by child.
    pub splits: BTreeMap<GroupId, SplitRecord>,
}

struct GroupLog {
    cursor: LogCursor,
    /// The last entry that the backup itself needs.
    required: u64,
    complete_ms: u64,
    /// The first entry found after a gap, and its file.
    after_gap: Option<(u64, LogFile)>,
}

struct LogCheck<'a> {
    store: &'a dyn BackupStore,
    claim: &'a LogClaim<'a>,
    groups: BTreeMap<GroupId, GroupLog>,
    splits: BTreeMap<GroupId, SplitRecord>,
    pending: Vec<Checkpoint>,
    /// With the time at which each file was begun.
    damaged: Vec<(u64, BackupError)>,
    /// Files that others refer to.
    mentioned: BTreeSet<String>,
}

/// Checks a claim against `all` files of the log. `visit` gets each group's entries after its snapshot, in order and up to the first gap. For a
/// group without a snapshot they begin with the record of its split.
///
/// # Errors
/// When the store cannot be read. Damage is a verdict.
pub(super) fn prove(
    (store, cluster): (&dyn BackupStore, &str),
    all: &[LogFile],
    claim: &LogClaim,
    mut visit: impl FnMut(&LogFile, &FedEntry, &EntrySummary),
) -> Result<Proof, BackupError> {
    let first_ms = claim.base.began_ms.saturating_sub(BEFORE_BACKUP_MS);
    let window = first_ms..=claim.end_ms.saturating_add(NEAR_MS);
    let mut present = all.to_vec();
    present.retain(|file| window.contains(&file.begun_ms));
    LogFile::plan_reads(store, &present);
    let mut check = LogCheck::new(store, claim);
    let mut files = Vec::new();
    for file in &present {
        if file.begun_ms > claim.at_ms.saturating_add(NEAR_MS) && check.is_decided() {
            break;
        }
        match check.read(file, cluster, &mut visit) {
            Ok(()) => files.push(file.clone()),
            Err(error @ BackupError::Damaged { .. }) => check.damaged.push((file.begun_ms, error)),
            Err(error) => return Err(error),
        }
    }
    let mentioned = check.mentioned.iter().filter_map(|it| LogFile::parse(it));
    let mut absent: Vec<LogFile> = mentioned.collect();
    absent.retain(|file| window.contains(&file.begun_ms));
    absent.retain(|file| all.binary_search_by(|it| it.name.cmp(&file.name)).is_err());
    Ok(Proof {
        verdict: check.verdict(&absent),
        complete_ms: check.complete_ms(),
        files,
        splits: check.splits,
    })
}

impl GroupLog {
    fn complete_ms(&self) -> Option<u64> {
        (self.cursor.index >= self.required).then_some(self.complete_ms)
    }
}

impl<'a> LogCheck<'a> {
    fn new(store: &'a dyn BackupStore, claim: &'a LogClaim) -> Self {
        let groups = claim.base.groups.iter().map(|group| {
            let log = GroupLog {
                cursor: LogCursor::new(group),
                required: group.logged(),
                complete_ms: claim.base.moment_ms,
                after_gap: None,
            };
            (GroupId(group.group), log)
        });
        let last_files = claim.end.iter().flat_map(|end| &end.last_file);
        let mut check = Self {
            store,
            claim,
            groups: groups.collect(),
            splits: BTreeMap::new(),
            pending: claim.end.iter().cloned().collect(),
            damaged: Vec::new(),
            mentioned: last_files.chain(&claim.base.last_file).cloned().collect(),
        };
        check.pass_checkpoints();
        check
    }

    fn read(
        &mut self,
        file: &LogFile,
        cluster: &str,
        visit: &mut impl FnMut(&LogFile, &FedEntry, &EntrySummary),
    ) -> Result<(), BackupError> {
        let content = file.open(self.store, cluster)?;
        for fed in &content.entries {
            let Some(log) = self.groups.get_mut(&fed.group) else {
                if SplitRecord::of(fed).is_some_and(|split| self.follow_child(split)) {
                    visit(file, fed, &EntrySummary::default());
                }
                continue;
            };
            if !log.cursor.advance(&fed.entry) {
                if log.after_gap.is_none() && log.cursor.is_ahead(&fed.entry) {
                    log.after_gap = Some((fed.entry.index.0, file.clone()));
                }
                continue;
            }
            // An entry of a newer version cannot be applied either.
            let looked = summarize(&fed.entry).map_err(|error| {
                BackupError::Missing(format!("{}: {error}", self.store.place(&file.name)))
            })?;
            let before_ms = looked.clock_ms.unwrap_or(0).saturating_sub(SKEW_MS);
            log.complete_ms = log.complete_ms.max(before_ms);
            log.after_gap = None;
            visit(file, fed, &looked);
        }
        if let Some(header) = content.header {
            self.mentioned.extend(header.previous);
            let is_useful = self.pending.len() < PENDING_MAX;
            let checkpoint = header.checkpoint;
            let checkpoint = checkpoint.filter(|it| is_useful && it.at_ms <= self.claim.end_ms);
            self.pending.extend(checkpoint);
        }
        self.pass_checkpoints();
        Ok(())
    }

    /// False unless replaying the parent's log leads to the split.
    fn follow_child(&mut self, split: SplitRecord) -> bool {
        let (base, index) = (self.claim.base, split.index.0);
        let is_in_snapshot = (base.snapshot_of(split.parent)).is_some_and(|it| it.from >= index);
        let parent = self.groups.get(&split.parent);
        let Some(parent) = parent.filter(|it| !is_in_snapshot && it.cursor.index >= index) else {
            return false;
        };
        let listed = base.replayed.iter().find(|it| it.group == split.child.0);
        let log = GroupLog {
            cursor: LogCursor::after(&split),
            required: listed.map_or(0, |it| it.logged),
            complete_ms: parent.complete_ms,
            after_gap: None,
        };
        self.groups.insert(split.child, log);
        self.splits.insert(split.child, split);
        true
    }

    fn pass_checkpoints(&mut self) {
        // Any other group that the backup lacks was retired before it.
        let base = self.claim.base;
        let newest = base
            .groups
            .iter()
            .map(|it| it.group)
            .filter(|it| *it != META_GROUP.0)
            .max();
        let may_appear =
            |group: u32| Some(group) > newest || base.replayed.iter().any(|it| it.group == group);
        self.pending.retain(|checkpoint| {
            // It is kept for the groups whose splits are still to come.
            let mut listed = checkpoint.reached.keys().filter(|it| may_appear(**it));
            let mut is_pending = listed.any(|group| !self.groups.contains_key(&GroupId(*group)));
            for (group, log) in &mut self.groups {
                let is_passed = match checkpoint.reached.get(&group.0) {
                    Some(index) => *index <= log.cursor.index,
                    // It has split off since.
                    None => self.splits.contains_key(group),
                };
                if is_passed {
                    log.complete_ms = log.complete_ms.max(checkpoint.at_ms);
                }
                is_pending |= log.complete_ms < checkpoint.at_ms;
            }
            is_pending
        });
    }

    fn lacking(&self) -> impl Iterator<Item = (&GroupId, &GroupLog)> {
        let groups = self.groups.iter();
        groups.filter(|(_, log)| log.complete_ms() < Some(self.claim.at_ms))
    }

    /// Whether further files can change nothing.
    fn is_decided(&self) -> bool {
        self.lacking().next().is_none() || self.lacking().any(|(_, log)| log.after_gap.is_some())
    }

    /// The manifest of an older version does not say how much of the log its transactions need, so any damage near it counts.
    fn may_lack_base(&self) -> bool {
        let base = self.claim.base;
        let period = base.began_ms..=base.moment_ms.saturating_add(SKEW_MS);
        base.groups.iter().any(|group| group.logged.is_none())
            && (self.damaged.iter()).any(|(begun_ms, _)| period.contains(begun_ms))
    }

    fn complete_ms(&self) -> Option<u64> {
        let groups = self.groups.values().map(GroupLog::complete_ms);
        let complete_ms = groups.min().flatten()?.min(self.claim.at_ms);
        (!self.may_lack_base()).then_some(complete_ms)
    }

    fn verdict(&self, absent: &[LogFile]) -> Verdict {
        let complete_ms = self.complete_ms();
        if complete_ms == Some(self.claim.at_ms) {
            return Verdict::Complete;
        }
        let gaps = self.lacking().filter_map(|(id, log)| self.gap(*id, log));
        let gaps: Vec<String> = gaps.collect();
        let damaged = self.damaged.iter().map(|(_, error)| error.to_string());
        let absent = absent.iter().map(|file| self.store.place(&file.name));
        let files = damaged.chain(absent.map(|place| format!("{place}: is missing")));
        let files: Vec<String> = files.collect();
        let (base, at) = (self.claim.base.moment_ms, self.claim.at_ms);
        let (base, at) = (timestamp_text(base), timestamp_text(at));
        let is_open_ended = self.claim.end.is_none() && gaps.is_empty() && files.is_empty();
        if let Some(complete_ms) = complete_ms.filter(|_| is_open_ended) {
            return Verdict::Unproven(format!(
                "the log from {} to {at} has no gap, but cannot be proven complete: the older version that wrote it did not record where it ends",
                timestamp_text(complete_ms)
            ));
        }
        let mut what = match complete_ms.map(timestamp_text) {
            Some(until) => format!("is incomplete between {until} and {at}. The backup of {base} can be restored with --at {until} or earlier."),
            None => format!("is incomplete, so the backup of {base} cannot be restored."),
        };
        for (lines, kind) in [(files, "files"), (gaps, "shards")] {
            for line in lines.iter().take(NAMED_MAX) {
                what += &format!("\n  {line}");
            }
            if lines.len() > NAMED_MAX {
                what += &format!("\n  and {} more {kind}", lines.len() - NAMED_MAX);
            }
        }
        Verdict::Incomplete(BackupError::damaged(self.store, LOG, what))
    }

    /// The entries of a group that are known to be missing.
    fn gap(&self, group: GroupId, log: &GroupLog) -> Option<String> {
        let (name, first) = (group.name(), log.cursor.index + 1);
        let after_gap = log.after_gap.as_ref();
        // A later span naturally begins after a gap.
        if let Some((next, file)) = after_gap.filter(|it| it.1.begun_ms <= self.claim.end_ms) {
            let (last, file) = (next - 1, &file.name);
            return Some(format!(
                "{name}: entries {first} to {last} are missing before {file}"
            ));
        }
        let end = self.claim.end.as_ref();
        let last = end.and_then(|end| end.reached.get(&group.0));
        let last = last.map_or(log.required, |last| log.required.max(*last));
        (first <= last).then(|| format!("{name}: entries {first} to {last} are missing"))
    }
}

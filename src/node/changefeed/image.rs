//! Rebuilds a group offline from a backup: a snapshot and the entries after it.

use ringfort_cluster::entry::{Batch, Ownership};
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{BatchBuilder, GroupId, Index, LogEntry, MapVersion, SlotSet, Stamp, Term};
use ringfort_commands::internal::effects::changes_databases;
use ringfort_commands::steps::{id_of, Ending, StepKind};

use ringfort_commands::audit::is_flush;
use ringfort_commands::internal::staged::{is_tentative, TENTATIVE};
use ringfort_durability::snapshot::SnapshotMeta;
use ringfort_protocol::{Args, Span};
use ringfort_store::{Databases, TransactionId, TxnRecord};

use crate::group::split::split_in;
use crate::group::GroupReplica;
use crate::recovery::replay::NoReplies;
use crate::recovery::{hash_seed, placeholder, BadRecords, LoadedSnapshot};

/// For keyspaces that serve no clients.
pub(crate) const HASH_SEED: u64 = 0x5AFE;

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error(transparent)]
    Snapshot(#[from] BadRecords),
    #[error("the entries between {last} and {found} are missing")]
    Gap { last: Index, found: Index },
    #[error("entry {index}: {reason}")]
    Entry { index: Index, reason: String },
}

fn bad_entry(index: Index, error: impl ToString) -> ImageError {
    let reason = error.to_string();
    ImageError::Entry { index, reason }
}

/// A group's data as of one log entry.
pub struct GroupImage(GroupReplica);

impl GroupImage {
    /// Loads a snapshot. Fails if its records are invalid or of a newer version. Entries apply as
    /// they did in the cluster only if `seed` is its [hash seed](GroupImage::hash_seed).
    pub fn new(
        group: GroupId,
        meta: SnapshotMeta,
        records: &[u8],
        databases: u32,
        seed: u64,
    ) -> Result<Self, ImageError> {
        let loaded =
            LoadedSnapshot::of_records(meta, records, records.len() as u64, databases, seed)?;
        let replica = placeholder(group);
        Ok(Self::of(loaded.into_group(replica)))
    }

    fn of(mut group: GroupReplica) -> Self {
        group.expect_settled_entries();
        Self(group)
    }

    /// Sets the slots that it has unless a split has set others. Scripts and splits depend on them.
    pub fn set_founding_slots(&mut self, slots: Option<&SlotSet>) {
        self.0.set_founding_slots(slots);
    }

    pub fn slots(&self) -> &SlotSet {
        self.0.slots()
    }

    pub fn ownership(&self) -> &Ownership {
        self.0.ownership()
    }

    /// The source and the version of the join in an entry, if this image must be [given](GroupImage::give_keys) its keys first.
    pub fn lacks_keys_for(&self, entry: &LogEntry) -> Option<(GroupId, MapVersion)> {
        let join = split_in(entry)?;
        Some((self.0.lacks_keys_for(&join)?, join.version))
    }

    /// See [`GroupReplica::take_frozen_keys`].
    pub fn take_frozen_keys(&mut self, version: MapVersion) -> Option<Databases> {
        self.0.take_frozen_keys(version)
    }

    pub fn give_keys(&mut self, keys: Databases) {
        self.0.give_keys(keys);
    }

    /// The group that the last entry has split off, with its id.
    pub fn take_child(&mut self) -> Option<(GroupId, Self)> {
        let child = self.0.take_child()?;
        let (id, start) = (child.group.id, (Index::ZERO, Term(0)));
        let empty = Databases::new(0, self.0.databases.seed(), *self.0.databases.limits());
        let mut group = GroupReplica::new(id, empty, placeholder(id), start, self.clock());
        group.begin_as(child, None);
        Some((id, Self::of(group)))
    }

    /// The last applied entry.
    pub fn reached(&self) -> Index {
        self.0.applied().0
    }

    pub fn databases(&self) -> &Databases {
        &self.0.databases
    }

    /// The group's wall-clock time. Keys that expire before it are gone.
    pub fn clock(&self) -> ringfort_store::Timestamp {
        self.0.applied_clock()
    }

    /// The topology, if this is the meta group.
    pub fn topology(&self) -> Option<&Topology> {
        self.0.meta.as_deref()
    }

    /// The cluster's seed for hashing keys, if this is the meta group.
    pub fn hash_seed(&self) -> Option<u64> {
        self.topology().map(hash_seed)
    }

    /// Applies the next entry, and skips older ones. A gap or an invalid entry changes nothing.
    pub fn apply(&mut self, entry: &LogEntry) -> Result<(), ImageError> {
        let last = self.reached();
        if entry.index <= last {
            return Ok(());
        }
        if entry.index != last.next() {
            let found = entry.index;
            return Err(ImageError::Gap { last, found });
        }
        if entry.kind == EntryKind::Commands {
            let sound = Batch::decode(&entry.data).and_then(|batch| batch.validate());
            sound.map_err(|error| bad_entry(entry.index, error))?;
        }
        if self.lacks_keys_for(entry).is_some() {
            return Err(bad_entry(
                entry.index,
                "the keys of the group that it joins are missing",
            ));
        }
        self.0.apply(entry, &mut NoReplies);
        if self.0.databases.is_merging() {
            self.0.databases.sort_step(usize::MAX);
        }
        // Keyspace events have no subscribers here.
        drop(self.0.databases.take_key_events(None));
        Ok(())
    }

    /// The prepared and staged transactions, each with the groups that know its outcome.
    pub fn undecided(&self) -> Vec<(TransactionId, Vec<u32>)> {
        let records = self.0.databases.txn_records().into_iter();
        let undecided = records.filter_map(|(id, record)| match record {
            TxnRecord::Prepared { decider, .. } => Some((id, vec![decider])),
            TxnRecord::Staged {
                mut participants, ..
            } => {
                participants.pop_if(|last| *last == TENTATIVE);
                Some((id, participants))
            }
            TxnRecord::Committed { .. } => None,
        });
        undecided.collect()
    }

    /// Whether a transaction has committed, given the images of the groups that know its outcome.
    pub fn has_committed<'a>(
        id: TransactionId,
        images: impl Iterator<Item = Option<&'a Self>>,
    ) -> bool {
        let records: Vec<_> = images.map(|it| it?.0.databases.txn_record(id)).collect();
        let is_vote = |it: &TxnRecord| matches!(it, TxnRecord::Staged { .. }) && !is_tentative(it);
        (records.iter()).any(|it| matches!(it, Some(TxnRecord::Committed { .. })))
            || (records.iter()).all(|it| it.as_ref().is_some_and(is_vote))
    }

    /// Commits or aborts a prepared transaction, as the group's leader would have.
    pub fn settle(&mut self, id: TransactionId, takes_place: bool) -> Result<(), ImageError> {
        let (index, term) = self.0.applied();
        let (args, mut entry) = (Ending::of(takes_place).args(id), BatchBuilder::new());
        let (bytes, spans) = args.as_args().parts();
        let index = index.next();
        let pushed = entry.push(0, bytes, spans, &mut Vec::new());
        pushed.map_err(|error| bad_entry(index, error))?;
        let stamp = Stamp {
            clock_ms: self.clock().0,
            seed: 0,
        };
        self.apply(&LogEntry {
            index,
            term,
            kind: EntryKind::Commands,
            data: entry.finish(stamp, self.0.semantics()),
        })
    }
}

/// A step of a transaction in the log. A step starts only after all groups took the previous
/// one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransactionStep {
    Prepare,
    Commit,
    Finish,
    Forget,
}

/// The head of a step, and its first effect if that is a flush or a swap.
const SUMMARIZED_ARGS: usize = 8;

/// Decodes an entry's time, its transaction steps and whether it flushes.
pub fn summarize(entry: &LogEntry) -> Result<EntrySummary, ImageError> {
    let mut found = EntrySummary::default();
    if entry.kind != EntryKind::Commands {
        return Ok(found);
    }
    let failed = |error| bad_entry(entry.index, error);
    let batch = Batch::decode(&entry.data).map_err(failed)?;
    found.clock_ms = Some(batch.stamp().clock_ms);
    let (mut cursor, mut spans) = (batch.cursor(), Vec::new());
    while cursor.next_into(&mut spans).map_err(failed)?.is_some() {
        let args: Vec<Span> = spans.drain(..).take(SUMMARIZED_ARGS).collect();
        let args = Args::new(&entry.data, &args);
        let step = match StepKind::named(args.at(0)) {
            Some(StepKind::Prepare | StepKind::Take | StepKind::Stage) => TransactionStep::Prepare,
            Some(StepKind::Commit | StepKind::Seal) => TransactionStep::Commit,
            // An abort waits for no other group, so it implies nothing about them.
            Some(StepKind::Finish) if args.get(2).map(Ending::parse) != Some(Ending::Commit) => {
                continue
            }
            Some(StepKind::Finish) => TransactionStep::Finish,
            Some(StepKind::Forget) => TransactionStep::Forget,
            _ => {
                found.flushes |= is_flush(args.at(0));
                continue;
            }
        };
        found.flushes |= changes_databases(&args);
        found.steps.extend(id_of(&args).map(|id| (id, step)));
    }
    Ok(found)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntrySummary {
    /// The group's time; `None` for an entry without commands.
    pub clock_ms: Option<u64>,
    pub steps: Vec<(TransactionId, TransactionStep)>,
    /// It holds a FLUSHALL, FLUSHDB or SWAPDB.
    pub flushes: bool,
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::Term;

    use super::*;

    /// A stage step can be logged, and refused, long after the other groups have aborted. A restore
    /// must not extend to it.
    #[test]
    fn an_abort_is_not_a_step_that_implies_others() {
        let (aborted, committed) = (TransactionId([1; 16]), TransactionId([2; 16]));
        let mut batch = BatchBuilder::new();
        for args in [Ending::Abort.args(aborted), Ending::Commit.args(committed)] {
            let (bytes, spans) = args.as_args().parts();
            batch.push(0, bytes, spans, &mut Vec::new()).unwrap();
        }
        let entry = LogEntry {
            index: Index(1),
            term: Term(1),
            kind: EntryKind::Commands,
            data: batch.finish(Stamp::default(), 1),
        };
        let steps = summarize(&entry).unwrap().steps;
        assert_eq!(steps, [(committed, TransactionStep::Finish)]);
    }
}

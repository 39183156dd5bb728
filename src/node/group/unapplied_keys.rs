//! The keys that a follower must not answer reads of: those that its unapplied entries or undecided
//! transactions may change. Keys share buckets, so it errs towards sending a read to the leader.

use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{Batch, Index, LogEntry};
use ringfort_commands::internal::effects::changes_databases;
use ringfort_commands::internal::two_phase::for_each_changed_key;
use ringfort_commands::steps::{id_of, StepKind};
use ringfort_commands::{registry, Registered};
use ringfort_protocol::{Args, Span};
use ringfort_store::{Databases, TransactionId};
use smallvec::SmallVec;

use super::written_keys::WrittenKeys;

/// Those of the keys of undecided transactions.
const BUCKETS: usize = 256;
/// An entry with more keys per bucket, or more arguments in one command, counts as changing every key. That
/// bounds the time and memory that it takes to record.
const KEYS_PER_BUCKET_MAX: usize = 2;

/// A transaction that may have prepared effects in the group, which may be committed at any time.
struct Undecided {
    id: TransactionId,
    /// The entry that prepares them.
    index: Index,
    /// `None` if its keys are unknown.
    buckets: Option<SmallVec<[u8; 16]>>,
}

pub(super) struct UnappliedKeys {
    /// The last entry that was recorded.
    last: Index,
    /// The last entry that may change any key.
    any: Index,
    undecided: Vec<Undecided>,
    /// The buckets of those transactions, one bit each.
    undecided_buckets: [u64; BUCKETS / 64],
    /// The last entry that changes a key of each bucket.
    written: Box<[Index]>,
    spans: Vec<Span>,
    keys: WrittenKeys,
}

#[inline]
fn bucket_of(hash: u64) -> u8 {
    hash as u8
}

/// For written keys. A group with more slots has more writes in flight.
fn buckets_for(slots: usize) -> usize {
    slots.next_power_of_two().max(BUCKETS)
}

impl UnappliedKeys {
    /// Starts from the applied state. The entries after it must be recorded next.
    pub fn new(applied: Index, databases: &Databases, slots: usize) -> Box<Self> {
        let ids = databases.txn_records().into_iter().map(|(id, _)| id);
        let undecided = ids.map(|id| Undecided {
            id,
            index: applied,
            buckets: None,
        });
        let mut keys = Box::new(Self {
            last: applied,
            any: applied,
            undecided: undecided.collect(),
            undecided_buckets: Default::default(),
            written: vec![Index::ZERO; buckets_for(slots)].into(),
            spans: Vec::new(),
            keys: WrittenKeys::default(),
        });
        keys.on_applied(applied, databases);
        keys
    }

    /// Whether the key with this hash may be newer elsewhere than at the index `applied`.
    #[inline]
    pub fn contains(&self, hash: u64, applied: Index) -> bool {
        let bucket = usize::from(bucket_of(hash));
        let is_written =
            self.last > applied && self.any.max(self.written[self.place_of(hash)]) > applied;
        is_written && !planted!(UnappliedWriteIgnored)
            || self.undecided_buckets[bucket / 64] >> (bucket % 64) & 1 == 1
                && !planted!(UndecidedKeyRead)
    }

    #[inline]
    fn place_of(&self, hash: u64) -> usize {
        hash as usize & (self.written.len() - 1)
    }

    /// Whether it has the right size for a group with this many slots.
    pub fn suits(&self, slots: usize) -> bool {
        self.written.len() == buckets_for(slots)
    }

    /// Whether `entry` is the next one. If not, the log was truncated, and the caller must start again.
    pub fn is_continued_by(&self, entry: &LogEntry) -> bool {
        entry.index == self.last.next()
    }

    /// Records an entry. This must be done before the entry is acknowledged.
    pub fn record(&mut self, entry: &LogEntry, databases: &Databases) {
        self.last = entry.index;
        if entry.kind != EntryKind::Commands {
            return;
        }
        let Ok(batch) = Batch::decode(&entry.data) else {
            self.any = entry.index;
            return;
        };
        let (mut cursor, mut spans) = (batch.cursor(), std::mem::take(&mut self.spans));
        let (mut command, mut keys_left) = (None, KEYS_PER_BUCKET_MAX * self.written.len());
        while let Ok(Some(_)) = cursor.next_into(&mut spans) {
            let args = Args::new(&entry.data, &spans);
            command = registry().called(&args, command);
            let is_recorded = command.is_some_and(|command| {
                self.record_command(command, &args, &mut keys_left, databases)
            });
            if !is_recorded {
                self.any = entry.index;
            }
            spans.clear();
        }
        if spans.capacity() <= KEYS_PER_BUCKET_MAX * BUCKETS {
            self.spans = spans;
            self.spans.clear();
        }
    }

    /// Returns false if the command may change any key.
    fn record_command(
        &mut self,
        command: &Registered,
        args: &Args,
        keys_left: &mut usize,
        databases: &Databases,
    ) -> bool {
        let hash = |key: &[u8]| databases.keyspace(0).hash(key);
        let (index, args_max) = (self.last, *keys_left);
        let is_small = args.len() <= args_max;
        let mut write = |key: &[u8]| {
            *keys_left = keys_left.saturating_sub(1);
            self.written[hash(key) as usize & (self.written.len() - 1)] = index;
        };
        match command.step {
            Some(StepKind::Commit) if is_small && !changes_databases(args) => {
                for_each_changed_key(args, write)
            }
            Some(StepKind::Stage | StepKind::Prepare | StepKind::Take) => {
                let buckets = (is_small && !changes_databases(args)).then(|| {
                    let mut buckets = SmallVec::new();
                    for_each_changed_key(args, |key| buckets.push(bucket_of(hash(key))));
                    buckets
                });
                let Some(id) = id_of(args) else {
                    return false;
                };
                let transaction = Undecided { id, index, buckets };
                add_buckets(&mut self.undecided_buckets, &transaction);
                self.undecided.push(transaction);
            }
            // The keys of these are undecided until the transaction is finished.
            Some(StepKind::Finish | StepKind::Seal | StepKind::Resolve | StepKind::Forget) => {}
            Some(StepKind::Sync | StepKind::Trim) => {}
            // Keys that have expired, or are about to, are never read at a follower.
            _ if matches!(command.command.name, "RF.SWEEP" | "RF.SWEEPFIELDS") => {}
            _ => {
                return self
                    .keys
                    .visit(command, args, args_max, databases, &mut write)
            }
        }
        true
    }

    /// Drops the transactions that are finished. No entry may be partly applied.
    #[inline]
    pub fn on_applied(&mut self, applied: Index, databases: &Databases) {
        if self.undecided.is_empty() {
            return;
        }
        (self.undecided).retain(|it| it.index > applied || databases.is_undecided(it.id));
        self.undecided_buckets = Default::default();
        for transaction in &self.undecided {
            add_buckets(&mut self.undecided_buckets, transaction);
        }
    }
}

fn add_buckets(bits: &mut [u64; BUCKETS / 64], transaction: &Undecided) {
    let Some(buckets) = &transaction.buckets else {
        return bits.fill(u64::MAX);
    };
    for bucket in buckets {
        bits[usize::from(bucket / 64)] |= 1 << (bucket % 64);
    }
}

#[cfg(test)]
mod tests;

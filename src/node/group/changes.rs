//! When a replica has last changed each key. Reads of several groups need this to take no locks (docs/design/order.md, "Runs that only read").
//!
//! Keys share buckets, and a write whose keys are unknown counts for all of them. Both only make a read run again.

use ringfort_cluster::{Index, Monotonic};
use ringfort_commands::internal::sessions::AFTER;
use ringfort_commands::internal::staged::for_each_written_key_of_record;
use ringfort_commands::internal::two_phase::for_each_changed_key;
use ringfort_commands::steps::Step;
use ringfort_commands::transactions::items::can_run;
use ringfort_commands::{for_each_key, Registered, Run};
use ringfort_protocol::Args;
use ringfort_store::{canonical_int, Databases, Timestamp};

use super::written_keys::WrittenKeys;
use super::{GroupReplica, KeyToRead};
use crate::os::clock::monotonic_clock;
use crate::reply::collector::NEWER;
use crate::request::line::CommandLine;

const BUCKETS_MIN: usize = 256;
/// The buckets are dropped after this many entries without a read that needs them.
const UNUSED_ENTRIES_MAX: u32 = 10_000;
/// A write with more arguments counts as changing every key.
const ARGS_MAX: usize = 10_000;

/// The entry that has made a change, and a time at which it was committed already.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    index: Index,
    at: Monotonic,
}

#[derive(Default)]
pub(super) struct RecentChanges {
    /// The last entry that has begun to be applied.
    last: Change,
    /// Kept only while reads ask for them. Until then, each entry counts for all keys.
    keys: Option<Box<ChangedKeys>>,
}

struct ChangedKeys {
    /// The last change that may concern any key, and the last of all.
    any: Change,
    some: Change,
    buckets: Box<[Change]>,
    unused_entries: u32,
    written: WrittenKeys,
}

impl RecentChanges {
    /// To be called before an entry is applied or resumed. `has_commands`: it changes nothing but through the writes that are noted.
    #[inline]
    pub fn begin_entry(&mut self, index: Index, has_commands: bool) {
        let is_next = index == self.last.index.next();
        let at = monotonic_clock();
        self.last = Change { index, at };
        if let Some(keys) = &mut self.keys {
            keys.unused_entries += 1;
            if !is_next || !has_commands || keys.unused_entries > UNUSED_ENTRIES_MAX {
                self.keys = None;
            }
        }
    }

    /// To be called for every write, before the next read.
    #[inline(always)]
    pub fn note_write(&mut self, command: &Registered, args: &Args, databases: &Databases) {
        if let Some(keys) = self.keys.as_mut().filter(|_| command.step.is_none()) {
            keys.note(self.last, databases, |written, mut visit| {
                written.visit(command, args, ARGS_MAX, databases, &mut visit)
            });
        }
    }

    /// To be called before a step of a transaction is applied.
    pub fn note_step(&mut self, step: &Args, databases: &Databases) {
        let Some((keys, (id, kind))) = self.keys.as_mut().zip(Step::of(step)) else {
            return;
        };
        keys.note(self.last, databases, |_, visit| {
            match (kind, databases.staged_step(id)) {
                (Step::Stage(head), _) if head.participants.len() == 1 => {
                    for_each_changed_key(step, visit)
                }
                (Step::Finish(_) | Step::Seal, Some(record)) if !planted!(ReadSeesHalf) => {
                    for_each_written_key_of_record(record, visit)
                }
                (Step::Finish(_), None) if databases.is_undecided(id) => return false,
                (Step::Commit | Step::Redo, _) => return false,
                _ => {}
            }
            true
        });
    }
}

impl ChangedKeys {
    /// `list` visits the keys of a write, or returns false if it may change any.
    fn note(
        &mut self,
        change: Change,
        databases: &Databases,
        list: impl FnOnce(&mut WrittenKeys, &mut dyn FnMut(&[u8])) -> bool,
    ) {
        let mask = self.buckets.len() - 1;
        let mut visit = |key: &[u8]| {
            self.buckets[databases.keyspace(0).hash(key) as usize & mask] = change;
            self.some = change;
        };
        if !list(&mut self.written, &mut visit) {
            (self.any, self.some) = (change, change);
        }
    }
}

impl GroupReplica {
    /// A time at which all applied entries were committed already.
    pub(crate) fn last_entry_at(&self) -> Monotonic {
        self.changes.last.at
    }

    fn changed_keys(&mut self) -> &ChangedKeys {
        let (applied, slots) = (self.applied.0, self.slots().len());
        let changes = &mut self.changes;
        // A snapshot has replaced the data.
        if changes.last.index != applied && changes.last.index != applied.next() {
            let (index, at) = (applied, monotonic_clock());
            (changes.last, changes.keys) = (Change { index, at }, None);
        }
        let keys = changes.keys.get_or_insert_with(|| {
            Box::new(ChangedKeys {
                any: changes.last,
                some: changes.last,
                buckets: vec![Change::default(); slots.next_power_of_two().max(BUCKETS_MIN)].into(),
                unused_entries: 0,
                written: WrittenKeys::default(),
            })
        });
        keys.unused_entries = 0;
        keys
    }

    /// `None` if the key, or a field of it, has expired by `now` and is not removed yet. That is a change at an unknown time.
    fn last_change(&mut self, key: KeyToRead, now: Timestamp) -> Option<Change> {
        let keyspace = self.databases.keyspace(key.database);
        if keyspace.may_expire_by(key.name, key.hash, || now) {
            return None;
        }
        let keys = self.changed_keys();
        let own = keys.buckets[key.hash as usize & (keys.buckets.len() - 1)];
        Some(own.max(keys.any))
    }

    /// For how long before `at` a key has had its value. `now` is the worker's steady clock.
    pub fn age_us(&mut self, key: KeyToRead, now: Timestamp, at: Monotonic) -> u64 {
        let change = self.last_change(key, self.read_clock(now));
        change.map_or(0, |it| at.since_us(it.at))
    }

    /// The refusal of an RF.AFTER whose keys have changed after its index. A read that names no key depends on all.
    pub(super) fn refusal_of(
        &mut self,
        read: &CheckedRead,
        database: u16,
        now: Timestamp,
    ) -> Option<String> {
        let (line, applied) = (&read.line, self.applied.0);
        // A later index can only come from before a forced recovery.
        let (mut is_unchanged, mut has_keys) = (read.index <= applied, false);
        for_each_key(line.command.command, &line.args, |at, _| {
            let name = line.args.at(at);
            let hash = self.databases.keyspace(0).hash(name);
            let change = self.last_change(
                KeyToRead {
                    database,
                    name,
                    hash,
                },
                now,
            );
            is_unchanged &= change.is_some_and(|it| it.index <= read.index);
            has_keys = true;
        });
        is_unchanged &= has_keys || self.changed_keys().some.index <= read.index;
        (!is_unchanged && !planted!(ChangeIgnored))
            .then(|| format!("{NEWER}{} {}\r\n", self.id, applied.0))
    }
}

/// The content of `RF.AFTER index command ...`.
pub struct CheckedRead<'a> {
    index: Index,
    /// The group has counted this read before. Its index is then sent as -1 - index.
    pub is_repeated: bool,
    pub line: CommandLine<Args<'a>>,
}

impl<'a> CheckedRead<'a> {
    /// `None` for any other command, and for one that is malformed.
    #[inline]
    pub fn of(command: &Registered, args: &Args<'a>) -> Option<Self> {
        if !command.is_special || command.command.name != AFTER {
            return None;
        }
        let is_read = |it: &CommandLine<Args>| {
            let spec = it.command.command;
            matches!(spec.run, Run::Read(_))
                && spec.name != AFTER
                && can_run(spec, &it.args, usize::MAX)
        };
        let index = canonical_int(args.at(1))?;
        Some(Self {
            index: Index(index.max(!index) as u64),
            is_repeated: index < 0,
            line: CommandLine::resolve(args.tail().tail()).filter(is_read)?,
        })
    }
}

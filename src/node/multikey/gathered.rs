//! A scratch keyspace with values from several groups. A command's handler runs on it, and its
//! recorded writes become effects for their groups: commands, or the new value where that is
//! smaller. Does no I/O: `gather` and `txn` fetch the values and apply the effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfort_cluster::GroupId;
use ringfort_commands::internal::effects::{DatabaseWrite, Effect};
use ringfort_commands::internal::recording::{rename_effect, RecordedCommand};
use ringfort_commands::scripting::Said;
use ringfort_commands::tally::{CommandTally, SlowCall};
use ringfort_commands::transactions::items::needs_one_database;
use ringfort_commands::transactions::pauses::View;
use ringfort_commands::{for_each_key, put_args, Further};
use ringfort_protocol::OwnedArgs;
use ringfort_store::{Databases, DetachedValue, KeyMarks, Timestamp, Value, ValueRef};

use super::copy_run::EndedRun;
use crate::group::image::{put_held, WORDS_BYTES};
use crate::memory::eviction::driver::ReadOfCopy;
use crate::reply::io::{Gathered, KeyedEvent};
use crate::request::invocation::Invocation;

/// The overhead of logging and applying one command, expressed in value bytes.
const STEP_BYTES: usize = 1 << 10;

/// The cost up to which the commands on a key are logged because they may have to be redone.
const REDONE_BYTES_MAX: usize = 2 << 20;

/// The result of a command on gathered keys.
pub struct GatheredOutcome {
    pub reply: Vec<u8>,
    /// Flushes and swaps. Every group applies them before its `effects`.
    pub database_effects: Vec<Effect>,
    /// Each with its group.
    pub effects: Vec<(GroupId, Effect)>,
    /// Restore the expiry times of the keys whose effects are commands. Two-phase commit needs them:
    /// it does not keep a key from expiring, and a command would create it again without a TTL.
    expiries: Vec<(GroupId, Effect)>,
    /// The group and the new value of each key whose commands may have removed or postponed an
    /// expiry time. Two-phase commit logs the value: the old one may be gone before the commands.
    extended: BTreeMap<(u16, Vec<u8>), (GroupId, DetachedValue)>,
    /// A value is logged in place of commands that should have been kept: see [`ScratchDatabases::keeps_commands`].
    pub has_lost_commands: bool,
    /// The large values in `effects`, so that local groups need not decode them from the log.
    pub values: Vec<(GroupId, Gathered)>,
    pub notifications: Notifications,
    /// For the searches that have to run before the commit.
    pub views: Vec<View>,
}

/// A script run that is valid only if the keys that it could not see are missing.
pub(crate) struct AssumedRun {
    pub table: ScratchDatabases,
    pub now: Timestamp,
    pub run: EndedRun,
    pub counts: RunCounts,
}

/// Statistics that are recorded only if the run is accepted.
#[derive(Default)]
pub struct RunCounts {
    /// The commands that its scripts called.
    pub tally: Option<CommandTally>,
    pub slow: Vec<SlowCall>,
    pub took_ns: u64,
}

impl GatheredOutcome {
    /// An outcome without effects.
    pub fn without_effects(reply: Vec<u8>) -> Self {
        Self {
            reply,
            database_effects: Vec::new(),
            effects: Vec::new(),
            expiries: Vec::new(),
            extended: BTreeMap::new(),
            has_lost_commands: false,
            values: Vec::new(),
            notifications: Notifications::default(),
            views: Vec::new(),
        }
    }

    /// Makes the effects hold even if keys or fields expire before they are applied.
    pub fn allow_for_expiry(&mut self) {
        self.effects.append(&mut self.expiries);
        if self.extended.is_empty() {
            return;
        }
        // Every effect names its key first.
        let key_of = |it: &Effect| (it.database, it.args.as_args().at(1).to_vec());
        (self.effects).retain(|(_, effect)| !self.extended.contains_key(&key_of(effect)));
        for ((database, key), (group, held)) in std::mem::take(&mut self.extended) {
            let args = put_args(&key, held.form, 0, |out| put_held(&held, out));
            self.effects.push((group, Effect { database, args }));
        }
    }
}

/// Notifications to send after the effects are applied.
#[derive(Default)]
pub struct Notifications {
    pub events: Vec<KeyedEvent>,
    /// The messages that it has published.
    pub messages: Vec<Said>,
    /// See [`Gathered::access`].
    pub reads: Vec<ReadOfCopy>,
}

pub struct ScratchDatabases {
    pub databases: Databases,
    /// The keys that came with large values, as they were.
    large: Vec<Gathered>,
    /// The keys that came with an expiry time, or with fields that have one.
    expiring: BTreeSet<(u16, Vec<u8>)>,
    /// See [`Gathered::access`].
    reports_reads: bool,
    /// The effects may be redone after a power cut. A key's new value would then bring back a part of an earlier transaction that was lost.
    pub keeps_commands: bool,
}

impl ScratchDatabases {
    /// `databases` must be empty.
    pub fn new(databases: Databases, found: Vec<Gathered>, now: Timestamp) -> Self {
        let (large, expiring) = Default::default();
        let mut table = Self {
            databases,
            large,
            expiring,
            reports_reads: false,
            keeps_commands: false,
        };
        table.put(found, now);
        table
    }

    /// Adds more values.
    pub fn put(&mut self, found: Vec<Gathered>, now: Timestamp) {
        for mut value in found {
            value.held.share();
            if let Value::Shared(_) = value.held.value {
                self.large.push(value.clone());
            }
            let has_expiring_fields = match value.held.value.as_value_ref() {
                ValueRef::Hash(hash) => hash.deadline_bound().is_some(),
                _ => false,
            };
            // The first write to a placeholder deletes it, so its expiry cannot change the result.
            let is_placeholder = value.held.value.as_value_ref().is_placeholder();
            if value.held.deadline.is_some() && !is_placeholder || has_expiring_fields {
                self.expiring.insert((value.database, value.key.clone()));
            }
            let keyspace = self.databases.keyspace_mut(value.database);
            keyspace.set_held(&value.key, value.held, now);
            if let Some(access) = value.access {
                keyspace.set_access_of(&value.key, access, now);
                self.reports_reads = true;
            }
        }
    }

    /// The distinct keys that the command derives from the values of its named keys (SORT).
    pub fn more_keys(&self, invocation: &Invocation, now: Timestamp) -> Further {
        let Some(more_keys) = invocation.command.command.more_keys else {
            return Further::default();
        };
        let keyspace = self.databases.keyspace(invocation.database);
        // If the call is invalid, its handler reports that.
        let mut further = more_keys(keyspace, &invocation.call(now)).unwrap_or_default();
        further.keys.sort_unstable();
        further.keys.dedup();
        further
    }

    /// Takes the command's keyspace hits and misses.
    pub fn take_lookups(&mut self) -> (u64, u64) {
        let keyspaces = self.databases.iter_mut();
        let counts = keyspaces.map(|keyspace| keyspace.take_counts());
        counts.fold((0, 0), |sum, (hits, misses, _)| {
            (sum.0 + hits, sum.1 + misses)
        })
    }

    /// The outcome of a command that has run at the wall-clock time `now`.
    pub(crate) fn outcome(
        mut self,
        run: EndedRun,
        now: Timestamp,
        group_of: impl Fn(&[u8]) -> GroupId,
    ) -> GatheredOutcome {
        let (recorded, mut outcome) = (run.writes, GatheredOutcome::without_effects(run.reply));
        outcome.views = run.views;
        outcome.notifications = Notifications {
            reads: self.reads(now, &group_of),
            events: self.databases.take_key_events(None).events,
            messages: run.messages,
        };
        for write in recorded.databases {
            self.follow(write);
            outcome.database_effects.push(write.effect());
        }
        let mut writes = recorded.keys;
        // The sort is stable, so the writes to each key keep their order.
        writes.sort_by(|a, b| (a.database, &a.key).cmp(&(b.database, &b.key)));
        for writes in writes.chunk_by_mut(|a, b| (a.database, &a.key) == (b.database, &b.key)) {
            let commands = writes.iter_mut().map(|write| write.command.take());
            let commands: Option<Vec<RecordedCommand>> = commands.collect();
            let (database, key) = (writes[0].database, &writes[0].key[..]);
            let effect = |args| (group_of(key), Effect { database, args });
            // Storing the value would give the key a new version.
            let keeps_version = writes.iter().all(|it| it.keeps_version);
            let wants_commands = self.keeps_commands && commands.is_some();
            let commands = commands.filter(|it| {
                let is_kept = wants_commands && cost_of(it) <= REDONE_BYTES_MAX;
                keeps_version || is_kept || self.are_cheaper(it, database, key, now)
            });
            outcome.has_lost_commands |= wants_commands && commands.is_none();
            let are_timeless = commands.iter().flatten().all(RecordedCommand::is_timeless);
            if let Some(commands) = commands {
                outcome.effects.extend(
                    commands
                        .into_iter()
                        .map(|it| effect(it.into_effect(key, now))),
                );
                if keeps_version {
                    // They cannot create the key or change its expiry time.
                    continue;
                }
                let deadline = self.databases.keyspace(database).marks(key, now).deadline;
                let expiry = deadline
                    .map(|at| OwnedArgs::new([b"PEXPIREAT", key, at.0.to_string().as_bytes()]));
                outcome.expiries.extend(expiry.map(effect));
                if !are_timeless && self.expiring.contains(&(database, key.to_vec())) {
                    let held = self.databases.keyspace_mut(database).lend(key, now);
                    let held = held.filter(|it| !it.value.as_value_ref().is_bare());
                    outcome
                        .extended
                        .extend(held.map(|held| ((database, key.to_vec()), (group_of(key), held))));
                }
                continue;
            }
            let source = self.take_source(database, key, now, &group_of);
            if let Some(source) = source {
                // It precedes the effect that removes or replaces the source.
                outcome
                    .effects
                    .insert(0, effect(rename_effect(&source, key, now)));
                continue;
            }
            let (args, held) = self.new_value(database, key, now);
            outcome.effects.push(effect(args));
            let value = held.map(|held| Gathered {
                database,
                key: key.to_vec(),
                held,
                access: None,
            });
            outcome.values.extend(value.map(|it| (group_of(key), it)));
        }
        outcome
    }

    /// The uses that the groups have to record. They see those of changed keys in the effects.
    fn reads(&self, now: Timestamp, group_of: impl Fn(&[u8]) -> GroupId) -> Vec<ReadOfCopy> {
        let mut reads = Vec::new();
        let numbers = self.reports_reads.then(|| self.databases.numbers());
        for (database, copies) in numbers.into_iter().flatten().zip(self.databases.iter()) {
            reads.extend(copies.reads_of_copies(now).map(|(key, count)| ReadOfCopy {
                group: group_of(key),
                database,
                hash: copies.hash(key),
                count,
            }));
        }
        reads
    }

    /// Moves what is known about the original values to where a flush or a swap puts them.
    fn follow(&mut self, write: DatabaseWrite) {
        let large = std::mem::take(&mut self.large).into_iter();
        self.large.extend(large.filter_map(|it| {
            let database = write.destination_of(it.database)?;
            Some(Gathered { database, ..it })
        }));
        let expiring = std::mem::take(&mut self.expiring).into_iter();
        self.expiring.extend(
            expiring.filter_map(|(database, key)| Some((write.destination_of(database)?, key))),
        );
    }

    /// Whether the commands that have changed a key should be logged instead of its new value.
    fn are_cheaper(
        &self,
        commands: &[RecordedCommand],
        database: u16,
        key: &[u8],
        now: Timestamp,
    ) -> bool {
        let keyspace = self.databases.keyspace(database);
        match keyspace.key_bytes(key, now) {
            Some(_) if (keyspace.peek(key, now)).is_some_and(|value| value.is_bare()) => true,
            Some(value_bytes) => cost_of(commands) < value_bytes,
            // The key may have been created and removed again, which WATCH has to notice.
            None => commands.len() > 1,
        }
    }

    /// The other key of the same group and database from which `key` has got its large value,
    /// unchanged. That value need not be logged.
    fn take_source(
        &mut self,
        database: u16,
        key: &[u8],
        now: Timestamp,
        group_of: impl Fn(&[u8]) -> GroupId,
    ) -> Option<Vec<u8>> {
        let keyspace = self.databases.keyspace(database);
        let value = keyspace.shared(key, now)?;
        let is_it = |other: &Value| matches!(other, Value::Shared(it) if Arc::ptr_eq(it, value));
        let mut before = self.large.iter().filter(|it| it.database == database);
        // The old value of `key` could be the source of another key.
        if before.clone().any(|it| it.key == key) {
            return None;
        }
        let source = before.find(|it| is_it(&it.held.value))?;
        let marks = KeyMarks {
            version: 0,
            ..keyspace.marks(key, now)
        };
        let is_moved = group_of(&source.key) == group_of(key)
            && source.held.marks() == marks
            // Under two-phase commit it could expire before it is moved.
            && marks.deadline.is_none()
            && !keyspace.contains(&source.key, now);
        let source = is_moved.then(|| source.key.clone())?;
        self.large
            .retain(|it| (it.database, &it.key) != (database, &source));
        Some(source)
    }

    /// The command that sets a key to its new state, and the value if it is large.
    fn new_value(
        &mut self,
        database: u16,
        key: &[u8],
        now: Timestamp,
    ) -> (OwnedArgs, Option<DetachedValue>) {
        let Some(mut held) = self.databases.keyspace_mut(database).lend(key, now) else {
            return (OwnedArgs::new([&b"RF.REMOVE"[..], key]), None);
        };
        let is_bare = held.value.as_value_ref().is_bare();
        assert!(
            !is_bare,
            "changes to a stream placeholder are logged as commands"
        );
        // Leave headroom, so that log headers can be prepended without moving a large value.
        let room = match &held.value {
            Value::Shared(_) => WORDS_BYTES + key.len(),
            _ => 0,
        };
        let args = put_args(key, held.form, room, |out| put_held(&held, out));
        let Value::Shared(value) = &held.value else {
            return (args, None);
        };
        let is_there_too = |other: &Gathered| {
            let shared = self
                .databases
                .keyspace(other.database)
                .shared(&other.key, now);
            (other.database, &other.key[..]) != (database, key)
                && shared.is_some_and(|it| Arc::ptr_eq(it, value))
        };
        if self.large.iter().any(is_there_too) {
            // Copy now; otherwise the next write to either key would stall for the copy.
            held.value = Value::clone(value);
        }
        (args, Some(held))
    }
}

/// In bytes of a value.
fn cost_of(commands: &[RecordedCommand]) -> usize {
    commands
        .iter()
        .map(|it| it.payload_bytes() + STEP_BYTES)
        .sum()
}

/// The database from which a command's keys are copied. `None` stands for all.
pub fn only_database(invocation: &Invocation) -> Option<u16> {
    let (command, selected) = (invocation.command.command, invocation.database);
    needs_one_database(command, selected, &invocation.args).then_some(selected)
}

/// The numbers for the result of [`only_database`], if there are `count` databases.
pub fn database_range(only: Option<u16>, count: usize) -> std::ops::RangeInclusive<u16> {
    only.map_or(0..=count.saturating_sub(1) as u16, |it| it..=it)
}

/// The keys that a command names, sorted and distinct.
pub(crate) fn named_keys(invocation: &Invocation) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    for_each_key(invocation.command.command, &invocation.args, |at, _| {
        keys.push(invocation.args.at(at).to_vec());
    });
    keys.sort_unstable();
    keys.dedup();
    keys
}

#[cfg(test)]
mod tests;

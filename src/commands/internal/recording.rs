//! Records what a command changes in copies of its keys, as commands on single keys. The groups
//! log these instead of the new values, so one push does not send a whole queue through the log.

use std::cell::{Cell, RefCell};

use ringfort_protocol::{Args, OwnedArgs, Proto, Reply, Span};
use ringfort_store::{canonical_int, Databases, Keyspace, Timestamp, ValueRef};
use smallvec::SmallVec;

use crate::events::run_write;
use crate::internal::effects::DatabaseWrite;
use crate::internal::pops;
use crate::transactions::items::after_versioned_guards;
use crate::{for_each_key, registry, streams, Call, CommandError, CommandResult};
use crate::{Find, Registered, Run, Spread};

/// Every group logs each flush or swap of a transaction.
const DATABASE_WRITES_MAX: usize = 4096;

/// What a command has changed. Applying `databases` and then `keys`, each in order, has the same effect.
pub struct RecordedWrites {
    pub databases: Vec<DatabaseWrite>,
    pub keys: Vec<RecordedWrite>,
}

/// A change to one key.
pub struct RecordedWrite {
    pub database: u16,
    pub key: Vec<u8>,
    /// None if only the key's new value can describe it.
    pub command: Option<RecordedCommand>,
    /// Whether it changes only a stream's metadata, which WATCH must not notice.
    pub keeps_version: bool,
}

/// A command that repeats a change, if it runs at the same time and with the same seed.
pub struct RecordedCommand {
    args: OwnedArgs,
    seed: u64,
    /// Whether it depends on neither the time nor the seed.
    is_timeless: bool,
}

impl RecordedCommand {
    pub fn payload_bytes(&self) -> usize {
        self.args.as_args().payload_bytes()
    }

    pub fn is_timeless(&self) -> bool {
        self.is_timeless
    }

    /// The command as an effect on `key`, given the wall-clock time at which it ran.
    pub fn into_effect(mut self, key: &[u8], now: Timestamp) -> OwnedArgs {
        let (mut time, seed) = (itoa::Buffer::new(), self.seed.to_le_bytes());
        let time = time.format(now.0).as_bytes();
        self.args.extend_front([&b"RF.AT"[..], key, time, &seed]);
        self.args
    }
}

/// An effect that moves the value of `source` to `key`, as of the wall-clock time `now`. Both must
/// be in one group, and another effect must name `source`, so that it is locked.
pub fn rename_effect(source: &[u8], key: &[u8], now: Timestamp) -> OwnedArgs {
    let time = now.0.to_string();
    OwnedArgs::new([
        b"RF.AT",
        key,
        time.as_bytes(),
        &[0; 8],
        b"RENAME",
        source,
        key,
    ])
}

/// Single-key writes whose effect on a given value does not depend on when they run.
const TIMELESS: &[&str] = &[
    "APPEND",
    "HDEL",
    "HINCRBY",
    "HMSET",
    "HSET",
    "HSETNX",
    "LINSERT",
    "LPOP",
    "LPUSH",
    "LPUSHX",
    "LREM",
    "LSET",
    "LTRIM",
    "RPOP",
    "RPUSH",
    "RPUSHX",
    "SADD",
    "SETBIT",
    "SREM",
    "XACK",
    "XDEL",
    "XTRIM",
    "ZADD",
    "ZINCRBY",
    "ZPOPMAX",
    "ZPOPMIN",
    "ZREM",
    "ZREMRANGEBYLEX",
    "ZREMRANGEBYRANK",
    "ZREMRANGEBYSCORE",
];

thread_local! {
    /// The version of the last recorded write; None while nothing is recorded.
    static VERSION: Cell<Option<u32>> = const { Cell::new(None) };
    static WRITES: RefCell<Vec<RecordedWrite>> = const { RefCell::new(Vec::new()) };
    static DATABASE_WRITES: RefCell<Vec<DatabaseWrite>> = const { RefCell::new(Vec::new()) };
}

/// Runs `call` with `run`, which must use copies whose versions are 0, and returns its writes in
/// order. Guards with versions are left out: they are checked on the groups.
pub fn record<R>(call: &Call, run: impl FnOnce(&Call) -> R) -> (R, RecordedWrites) {
    let ((bytes, all), first) = (call.args.parts(), after_versioned_guards(&call.args));
    let spans: Vec<Span>;
    let args = match first {
        1 => call.args,
        _ => {
            spans = [&all[..1], &all[first..]].concat();
            Args::new(bytes, &spans)
        }
    };
    VERSION.set(Some(0));
    let result = run(&Call { args, ..*call });
    VERSION.set(None);
    let (databases, keys) = (DATABASE_WRITES.take(), WRITES.take());
    (result, RecordedWrites { databases, keys })
}

/// The number that a database had before the swaps of the command that is being recorded.
pub(crate) fn original_number(database: u16) -> u16 {
    // A swap is its own inverse.
    let undo = |number, write: &DatabaseWrite| write.destination_of(number).unwrap_or(number);
    DATABASE_WRITES.with_borrow(|writes| writes.iter().rev().fold(database, undo))
}

/// The same, or `None` if the command has flushed that database.
pub(crate) fn origin_of(database: u16) -> Option<u16> {
    let undo = |number, write: &DatabaseWrite| write.destination_of(number);
    DATABASE_WRITES.with_borrow(|writes| writes.iter().rev().try_fold(database, undo))
}

/// How much has been recorded at some time.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    databases: usize,
    keys: usize,
}

impl Progress {
    pub(crate) fn now() -> Self {
        Self {
            databases: DATABASE_WRITES.with_borrow(Vec::len),
            keys: WRITES.with_borrow(Vec::len),
        }
    }

    /// Whether no flush or swap lies between them.
    pub(crate) fn has_same_databases(self, other: Self) -> bool {
        self.databases == other.databases
    }
}

/// The keys of a database that were written since the start, or since a time after the last flush or swap. They may repeat.
pub(crate) fn keys_written(database: u16, since: Progress) -> Vec<Vec<u8>> {
    WRITES.with_borrow(|writes| {
        let own = writes
            .iter()
            .skip(since.keys)
            .filter(|it| it.database == database);
        own.map(|it| it.key.clone()).collect()
    })
}

/// Runs a flush or a swap, and moves the earlier writes behind it.
fn run_on_databases(write: DatabaseWrite, run: impl FnOnce() -> CommandResult) -> CommandResult {
    if DATABASE_WRITES.with_borrow(Vec::len) >= DATABASE_WRITES_MAX {
        return Err(CommandError::new(
            "ERR too many flushes and swaps in one transaction",
        ));
    }
    run()?;
    DATABASE_WRITES.with_borrow_mut(|writes| writes.push(write));
    WRITES.with_borrow_mut(|writes| {
        writes.retain_mut(|it| {
            let destination = write.destination_of(it.database);
            it.database = destination.unwrap_or(it.database);
            destination.is_some()
        });
    });
    Ok(())
}

/// Whether a command is running within [`record`].
pub(crate) fn is_on_copies() -> bool {
    VERSION.get().is_some()
}

/// Whether a write that is about to run has to go through [`run_recorded`].
#[inline]
pub(crate) fn applies_to(command: &Registered) -> bool {
    let spec = command.command;
    // Scripts and EXEC are recorded by the commands that they call.
    VERSION.get().is_some() && !spec.is_scripting() && spec.keys_within.is_none()
}

/// A key of a write, in one database.
struct Touched {
    database: u16,
    at: usize,
    /// `None` if the key was missing.
    metadata_version: Option<u32>,
}

/// Runs a write under a new version number, which identifies the keys that it changes.
pub(crate) fn run_recorded(
    databases: &mut Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
    run: impl FnOnce(&mut Databases, &Registered, &Call, &mut Reply) -> CommandResult,
) -> CommandResult {
    if let Some(write) = DatabaseWrite::of(call.database, &call.args) {
        return run_on_databases(write, || run(databases, command, call, reply));
    }
    let version = VERSION.get().map_or(1, |last| last + 1);
    VERSION.set(Some(version));
    let is_local = matches!(command.command.run, Run::Write(_));
    let numbers = match is_local {
        true => SmallVec::from_slice(&[call.database]),
        false => databases.numbers(),
    };
    let mut touched = SmallVec::<[Touched; 4]>::new();
    for_each_key(command.command, &call.args, |at, _| {
        touched.extend(numbers.iter().map(|&database| Touched {
            database,
            at,
            metadata_version:
                (databases.keyspace(database)).metadata_version(call.arg(at), call.now),
        }));
    });
    let has_one_key =
        is_local && (touched.iter()).all(|it| call.arg(it.at) == call.arg(touched[0].at));
    let source_len = (command.command.per_group).map_or(0, |plan| {
        plan.source_len(&call.args, databases.keyspace(call.database), call.now)
    });
    databases.use_version(version);
    let mark = reply.mark();
    let result = run(databases, command, call, reply);
    databases.use_version(0);
    let removals = pops::by_name(command.command, &call.args, reply.since(mark));
    // A key that was given an expiry time in the past has changed too.
    let has_version = |database, key: &[u8]| {
        databases
            .keyspace(database)
            .marks(key, Timestamp(0))
            .version
            == version
    };
    let metadata_version =
        |database, key: &[u8]| databases.keyspace(database).metadata_version(key, call.now);
    touched.retain(|it| {
        let key = call.arg(it.at);
        has_version(it.database, key) || metadata_version(it.database, key) != it.metadata_version
    });
    let keyspace = databases.keyspace(call.database);
    WRITES.with_borrow_mut(|writes| {
        let mut push = |database, key: &[u8], command: Option<(OwnedArgs, bool)>| {
            let keeps_version = !has_version(database, key)
                && metadata_version(database, key).is_some_and(|it| it != 0);
            let (key, seed) = (key.to_vec(), call.seed);
            let command = command.map(|(args, is_timeless)| RecordedCommand {
                args: if keeps_version {
                    without_mkstream(args)
                } else {
                    args
                },
                seed,
                is_timeless,
            });
            writes.push(RecordedWrite {
                database,
                key,
                command,
                keeps_version,
            });
        };
        let (spec, database) = (command.command, call.database);
        if let Some(removals) = removals.filter(|it| !it.is_empty()) {
            let key = removals[0].as_args().at(1).to_vec();
            return (removals.into_iter()).for_each(|it| push(database, &key, Some((it, true))));
        }
        match (&touched[..], spec.per_group, spec.spread) {
            ([], ..) => {}
            ([only, ..], ..) if has_one_key && spec.more_keys.is_none() => {
                let key = call.arg(only.at);
                push(database, key, Some(itself(keyspace, command, call, key)));
            }
            (_, Some(plan), _) => {
                let is_changed = |key: &[u8]| touched.iter().any(|it| call.arg(it.at) == key);
                let (before, after) = ((is_changed, source_len), (&*keyspace, call.now));
                for (key, args) in plan.pieces(spec, &call.args, before, after) {
                    push(database, key, Some((args, true)));
                }
            }
            (_, _, Spread::ByKey(_)) if is_local => {
                let words = match spec.keys.first().map(|it| it.find) {
                    Some(Find::Range { step, .. }) => step,
                    _ => 1,
                };
                for it in &touched {
                    let args = call
                        .args
                        .from(0)
                        .take(1)
                        .chain(call.args.from(it.at).take(words));
                    push(
                        database,
                        call.arg(it.at),
                        Some((OwnedArgs::new(args), false)),
                    );
                }
            }
            (_, _, Spread::EachStream) => {
                for part in streams::split_by_stream(&call.args).0 {
                    // A part ends with its key and id.
                    let key = part.as_args().at(part.as_args().len() - 2).to_vec();
                    push(database, &key, Some((part, false)));
                }
            }
            _ => (touched.iter()).for_each(|it| push(it.database, call.arg(it.at), None)),
        }
    });
    result
}

/// A change of a stream's metadata that does not create the stream again if it has expired by then.
fn without_mkstream(args: OwnedArgs) -> OwnedArgs {
    /// XGROUP CREATE key group id
    const OPTIONS_AT: usize = 5;
    let words = args.as_args();
    if !words.at(0).eq_ignore_ascii_case(b"XGROUP") {
        return args;
    }
    let options =
        (words.from(0).skip(OPTIONS_AT)).filter(|it| !it.eq_ignore_ascii_case(b"MKSTREAM"));
    OwnedArgs::new(words.from(0).take(OPTIONS_AT).chain(options))
}

/// The arguments that repeat a write on one key, and whether they are timeless.
fn itself(keyspace: &Keyspace, command: &Registered, call: &Call, key: &[u8]) -> (OwnedArgs, bool) {
    let name = command.command.name;
    let is_timeless = match keyspace.peek(key, call.now) {
        // Fields may have expired by the time the write is repeated.
        Some(ValueRef::Hash(hash)) if hash.next_deadline().is_some() => false,
        Some(ValueRef::Stream(stream)) if name == "XADD" => {
            match streams::with_id(call, stream.last_id) {
                Some(args) => return (args, true),
                None => false,
            }
        }
        _ => !command.is_subcommand && TIMELESS.binary_search(&name).is_ok(),
    };
    // Released nodes look up an effect by its name in upper case.
    let name = match command.is_subcommand {
        true => call.arg(0),
        false => name.as_bytes(),
    };
    let words = std::iter::once(name).chain(call.args.from(1));
    (OwnedArgs::new(words), is_timeless)
}

/// RF.AT key time seed command...: repeats a write as it ran at a wall-clock time. Its keyspace
/// events were published, and its lookups counted, where it ran first.
pub(super) fn run_at(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let args = call
        .args
        .part(4, call.len() - 4)
        .ok_or(CommandError::Syntax)?;
    let command = registry().called(&args, None).map(|it| it.command);
    let command = command
        .filter(|it| it.name != "RF.AT")
        .ok_or(CommandError::Syntax)?;
    let (Run::Write(run), Some(time), Ok(seed)) = (
        command.run,
        canonical_int(call.arg(2)),
        call.arg(3).try_into(),
    ) else {
        return Err(CommandError::Syntax);
    };
    let call = Call {
        args,
        now: Timestamp(keyspace.at_wall_ms(time).max(0) as u64),
        seed: u64::from_le_bytes(seed),
        proto: Proto::Resp2,
        ..*call
    };
    let mut unread = Vec::new();
    let unread = &mut Reply::unread(&mut unread, call.proto);
    // It fails only if its key was evicted during two-phase commit, which must go on.
    let repeat = |keyspace: &mut Keyspace| run_write((command, run), keyspace, &call, unread);
    let _ = ringfort_store::with_uncounted_lookups(|| keyspace.without_events(repeat));
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeless_commands_are_sorted_and_write_one_key() {
        assert!(TIMELESS.is_sorted());
        for name in TIMELESS {
            let command = registry().find(name.as_bytes()).expect("it is there");
            assert!(command.is_write && command.single_key == Some(1), "{name}");
        }
    }
}

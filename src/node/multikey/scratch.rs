//! Runs a command on temporary databases: on values gathered from several groups, or on no data at
//! all if it names no key.

use ringfort_commands::scripting::{self, KeyPredictor, WantedKeys};
use ringfort_commands::{tally, Call, CommandError};
use ringfort_protocol::Reply;
use ringfort_store::{Databases, Limits, Timestamp};

use super::copy_run::{self, CopyRun, EndedRun};
use super::gathered::{
    database_range, only_database, AssumedRun, GatheredOutcome, RunCounts, ScratchDatabases,
};
use super::MultiKeyHost;
use crate::capability::Capability;
use crate::context::Context;
use crate::notify::commit_messages::answer_after;
use crate::reply::io::Gathered;
use crate::request::invocation::{ClientCall, Invocation};

const UNDECLARED: &str =
    "ERR the script uses a key that is not in KEYS; declare it. No changes were made";

/// Empty databases: only this one, or with `None` as many as a group has.
pub(crate) fn empty_databases(cx: &Context, only: Option<u16>) -> Databases {
    // Limits are set through the log, so only a replica that is held has the current ones.
    let held = cx
        .reader
        .map
        .serving()
        .iter()
        .find_map(|it| cx.held_place(*it));
    let group = cx.groups.get(held.unwrap_or(0));
    let mut limits = group.map_or_else(Limits::default, |group| *group.databases.limits());
    if held.is_none() {
        let topology = cx.shared.topology.current();
        limits.defers_expiry = crate::membership::live_import::is_on(&topology).into();
    }
    let count = cx.databases();
    // The cursors of SCAN in a script are hashes.
    let mut empty = Databases::subset(
        database_range(only, count),
        count,
        cx.reader.hash_seed,
        limits,
    );
    group.inspect(|it| empty.record_accesses_like(&it.databases));
    empty.show_emptied_hashes(!cx.has(Capability::HASHES_EXPIRE));
    empty
}

/// Loads `found` into [`empty_databases`].
pub(crate) fn load(
    cx: &Context,
    only: Option<u16>,
    found: Vec<Gathered>,
    now: Timestamp,
) -> ScratchDatabases {
    let mut table = ScratchDatabases::new(empty_databases(cx, only), found, now);
    table.keeps_commands = cx.keeps_parts() && !planted!(ValuesRedone);
    table
}

/// Runs a data command whose arguments name no key. It fails, or answers for an empty keyspace.
pub(crate) fn run_without_keys(host: &mut impl MultiKeyHost, call: &ClientCall) {
    let (cx, invocation) = (host.cx_mut(), &call.invocation);
    // Flush earlier counts, because those of this run may be discarded.
    cx.io.settle();
    cx.io.start_clock();
    let mut run_in = |only| run(cx, &mut empty_databases(cx, only), invocation, cx.wall());
    let ran = match run_in(only_database(invocation)) {
        CopyRun::Wants(wanted) if wanted.other_databases => run_in(None),
        ran => ran,
    };
    let (mut out, mut messages) = (Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut out, invocation.caller.proto);
    match ran {
        CopyRun::Ended(run) => (out, messages) = (run.reply, run.messages),
        CopyRun::Failed(error) => error.write(&mut reply),
        CopyRun::Wants(_) => reply.error(UNDECLARED),
        CopyRun::Slow => {
            let target = cx.io.target_of(call);
            return host.offload_keyless_script(invocation, target);
        }
    }
    let (command, args) = (invocation.command, &invocation.args);
    cx.io.count(command, args, &out, call.conn.key());
    if messages.is_empty() {
        return cx.answer(call.conn, call.wanted, &out);
    }
    let target = cx.io.target_of(call);
    answer_after(host, target, out, (Vec::new(), messages));
}

/// Runs any command on `scratch`, whose expiry times and `now` use the wall clock.
pub(crate) fn run(
    cx: &mut Context,
    scratch: &mut Databases,
    invocation: &Invocation,
    now: Timestamp,
) -> CopyRun {
    let call = Call {
        seed: cx.rng.next_u64(),
        ..invocation.call(now)
    };
    let may_hold = cx.has(Capability::HELD_READS);
    let limits = (cx.io.reply_limits, may_hold.then_some(&*cx.io.held_reads));
    let run = || copy_run::run(scratch, invocation, &call, limits, None);
    cx.execution.run(cx.monotonic(), None, run)
}

/// The result of [`execute`].
pub(crate) enum Executed {
    /// After an error it has no effects.
    Done(Result<GatheredOutcome, CommandError>),
    /// A script needs these keys. If it has run to its end as if they were missing, that run may be [confirmed](confirm).
    Wants(WantedKeys, Option<Box<AssumedRun>>),
    /// See [`CopyRun::Slow`].
    Slow,
}

/// Runs and counts a command on gathered values at the wall-clock time `now`.
pub(crate) fn execute(
    cx: &mut Context,
    predictor: &mut KeyPredictor,
    invocation: &Invocation,
    mut table: ScratchDatabases,
    now: Timestamp,
) -> Executed {
    // Flush earlier counts, because those of this run may be discarded.
    cx.io.settle();
    cx.io.start_clock();
    let started = cx.io.nanos();
    table.databases.set_event_filter(cx.events);
    let (ran, missing) =
        scripting::while_assuming(|| run(cx, &mut table.databases, invocation, now));
    predictor.learn(scripting::take_key_samples());
    match ran {
        CopyRun::Slow => Executed::Slow,
        CopyRun::Wants(wanted) => Executed::Wants(wanted, None),
        CopyRun::Ended(run) if missing.is_empty() => {
            Executed::Done(Ok(accept(cx, invocation, table, run, now)))
        }
        CopyRun::Ended(run) => {
            let counts = RunCounts {
                tally: tally::take(),
                slow: tally::take_slow(),
                took_ns: cx.io.nanos().saturating_sub(started),
            };
            let assumed = AssumedRun {
                table,
                now,
                run,
                counts,
            };
            Executed::Wants(missing, Some(Box::new(assumed)))
        }
        CopyRun::Failed(error) => {
            // The caller counts the error reply.
            count(cx, invocation, &mut table, b"");
            cx.io.stats.failed(invocation.command.id);
            Executed::Done(Err(error))
        }
    }
}

/// Accepts a run whose assumed-missing keys are indeed missing. `invocation` must include those keys.
pub(crate) fn confirm(
    cx: &mut Context,
    assumed: AssumedRun,
    invocation: &Invocation,
) -> GatheredOutcome {
    if let Some(tally) = &assumed.counts.tally {
        cx.io.add_tally(tally);
    }
    tally::give_back_slow(assumed.counts.slow);
    cx.io.took(assumed.counts.took_ns);
    accept(cx, invocation, assumed.table, assumed.run, assumed.now)
}

fn accept(
    cx: &mut Context,
    invocation: &Invocation,
    mut table: ScratchDatabases,
    run: EndedRun,
    now: Timestamp,
) -> GatheredOutcome {
    count(cx, invocation, &mut table, &run.reply);
    table.outcome(run, now, |key| cx.group_of(key))
}

/// Hits and misses reflect what the command looked up, not what was gathered for it.
fn count(cx: &mut Context, invocation: &Invocation, table: &mut ScratchDatabases, reply: &[u8]) {
    let io = &mut cx.io;
    io.stats
        .count_lookups(invocation.database, table.take_lookups());
    io.gathered_run_ns = Some(io.count_timed(invocation.command, invocation.database, reply, 1));
}

//! Runs a command on temporary databases: on values gathered from several groups, or on no data at
//! all if it names no key.

use std::collections::HashSet;
use std::sync::Arc;

use ringfort_commands::internal::recording::{record, RecordedWrites};
use ringfort_commands::scripting::{self, KeyPredictor, WantedKeys, PUT_OFF, WANTS};
use ringfort_commands::{for_each_key, run_on, tally, Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::{Databases, KeyScope, Limits, Timestamp};

use super::gathered::{
    database_range, only_database, AssumedRun, GatheredOutcome, RunCounts, ScratchDatabases,
};
use super::MultiKeyHost;
use crate::context::Context;
use crate::reply::io::Gathered;
use crate::request::invocation::{ClientCall, Invocation};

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
    let limits = group.map_or_else(Limits::default, |group| *group.databases.limits());
    let count = cx.databases();
    // The cursors of SCAN in a script are hashes.
    Databases::subset(
        database_range(only, count),
        count,
        cx.reader.hash_seed,
        limits,
    )
}

/// Loads `found` into [`empty_databases`].
pub(crate) fn load(
    cx: &Context,
    only: Option<u16>,
    found: Vec<Gathered>,
    now: Timestamp,
) -> ScratchDatabases {
    ScratchDatabases::new(empty_databases(cx, only), found, now)
}

/// Runs a data command whose arguments name no key. It fails, or answers for an empty keyspace.
pub(crate) fn run_without_keys(host: &mut impl MultiKeyHost, call: &ClientCall) {
    let (cx, invocation) = (host.cx_mut(), &call.invocation);
    // Flush earlier counts, because those of this run may be discarded.
    cx.io.settle();
    cx.io.start_clock();
    let mut reply_with = |only| {
        let (mut scratch, mut out) = (empty_databases(cx, only), Vec::new());
        if let Err(error) = run(cx, &mut scratch, invocation, cx.wall(), &mut out) {
            out.clear();
            error.write(&mut Reply::new(&mut out, invocation.caller.proto));
        }
        out
    };
    let mut out = reply_with(only_database(invocation));
    if WantedKeys::read(&out).is_some_and(|it| it.other_databases) {
        tally::go_back_to(Default::default());
        drop(scripting::take_published());
        out = reply_with(None);
    }
    if out == PUT_OFF {
        let target = cx.io.target_of(call);
        return host.offload_keyless_script(invocation, target);
    }
    let (command, args) = (invocation.command, &invocation.args);
    cx.io.count(command, args, &out, call.conn.key());
    cx.answer(call.conn, call.wanted, &out);
    // A client gets its script's own messages after the reply.
    host.publish_script_messages(scripting::take_published());
}

/// Runs any command on `scratch`, whose expiry times and `now` use the wall clock. The caller must
/// take the messages that scripts publish.
pub(crate) fn run(
    cx: &mut Context,
    scratch: &mut Databases,
    invocation: &Invocation,
    now: Timestamp,
    out: &mut Vec<u8>,
) -> CommandResult {
    run_recorded(cx, scratch, invocation, now, out).0
}

fn run_recorded(
    cx: &mut Context,
    scratch: &mut Databases,
    invocation: &Invocation,
    now: Timestamp,
    out: &mut Vec<u8>,
) -> (CommandResult, RecordedWrites) {
    let command = invocation.command;
    let call = Call {
        seed: cx.rng.next_u64(),
        ..invocation.call(now)
    };
    if command.command.is_scripting() || command.command.keys_within.is_some() {
        scratch.set_scope(Some(scope_of(invocation)));
    }
    let run = |call: &Call| run_on(scratch, command, call, &mut Reply::new(out, call.proto));
    let began = cx.monotonic();
    cx.execution.run(began, None, || record(&call, run))
}

/// Runs and counts a command on gathered values at the wall-clock time `now`.
///
/// # Errors
/// The command's error. It then has no effects.
pub(crate) fn execute(
    cx: &mut Context,
    predictor: &mut KeyPredictor,
    invocation: &Invocation,
    mut table: ScratchDatabases,
    now: Timestamp,
) -> Result<GatheredOutcome, CommandError> {
    // Flush earlier counts, because those of this run may be discarded.
    cx.io.settle();
    cx.io.start_clock();
    let (started, mut reply) = (cx.io.nanos(), Vec::new());
    table.databases.set_event_filter(cx.events);
    let ((result, writes), missing) = scripting::while_assuming(|| {
        run_recorded(cx, &mut table.databases, invocation, now, &mut reply)
    });
    predictor.learn(scripting::take_key_samples());
    let messages = scripting::take_published();
    if reply == PUT_OFF || reply.starts_with(WANTS) {
        // Only the run that completes is counted.
        tally::go_back_to(Default::default());
        return Ok(GatheredOutcome::without_effects(reply));
    }
    if !missing.is_empty() && result.is_ok() {
        let counts = RunCounts {
            tally: tally::take(),
            slow: tally::take_slow(),
            took_ns: cx.io.nanos().saturating_sub(started),
        };
        let run = AssumedRun {
            table,
            now,
            reply,
            messages,
            counts,
            writes,
        };
        return Ok(GatheredOutcome::assuming_missing(&missing, run));
    }
    if let Err(error) = result {
        // The caller counts the error reply.
        count(cx, invocation, &mut table, b"");
        cx.io.stats.failed(invocation.command.id);
        return Err(error);
    }
    count(cx, invocation, &mut table, &reply);
    let mut outcome = table.outcome(writes, now, cx.semantics(), reply, |key| cx.group_of(key));
    outcome.notifications.messages = messages;
    Ok(outcome)
}

/// Accepts a speculative run whose assumed-missing keys are indeed missing. `invocation` must
/// include those keys.
pub(crate) fn confirm(
    cx: &mut Context,
    mut run: AssumedRun,
    invocation: &Invocation,
) -> GatheredOutcome {
    let counts = std::mem::take(&mut run.counts);
    if let Some(tally) = &counts.tally {
        cx.io.add_tally(tally);
    }
    tally::give_back_slow(counts.slow);
    cx.io.took(counts.took_ns);
    count(cx, invocation, &mut run.table, &run.reply);
    let group_of = |key: &[u8]| cx.group_of(key);
    let mut outcome = (run.table).outcome(run.writes, run.now, cx.semantics(), run.reply, group_of);
    outcome.notifications.messages = run.messages;
    outcome
}

/// Hits and misses reflect what the command looked up, not what was gathered for it.
fn count(cx: &mut Context, invocation: &Invocation, table: &mut ScratchDatabases, reply: &[u8]) {
    let io = &mut cx.io;
    io.stats
        .count_lookups(invocation.database, table.take_lookups());
    io.gathered_run_ns = Some(io.count_timed(invocation.command, invocation.database, reply, 1));
}

/// The keys that were gathered. A script must not mistake any other key for missing.
pub(crate) fn scope_of(invocation: &Invocation) -> KeyScope {
    let mut keys: HashSet<Box<[u8]>> = HashSet::new();
    for_each_key(invocation.command.command, &invocation.args, |at, _| {
        keys.insert(invocation.args.at(at).into());
    });
    Arc::new(move |key| keys.contains(key))
}

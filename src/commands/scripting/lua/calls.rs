//! `redis.call` and `redis.pcall`: takes a command from Lua, finds it in the table, and runs it on the script's data.

use ringfort_protocol::{format_double, Args, Reply};

use super::super::listing::{cursor_on_copies, scan_reach, ScanReach};
use super::super::{busy, effects, key_predictor};
use super::admission::may_run;
use super::key_checks::check_keys;
use super::limits::{cost, spend, Excess, CALL_INSTRUCTIONS};
use super::running::{running, Buffers, Data, RunningScript};
use super::stack::{LuaResult, LuaType, Raise, Stack};
use super::{growth, own_slots, replies};
use crate::framework::spec::{Flags, Run, Spread};
use crate::generic::scan_in_order;
use crate::scan::ScanOptions;
use crate::scripting::lua::running::not_allowed;
use crate::{registry, run_on, tally, Call, CommandError, CommandNames, Registered};

pub fn call(stack: Stack) -> LuaResult {
    run_command(stack)?;
    match stack.kind(-1) == LuaType::Table && stack.get_field(-1, "err") != LuaType::Nil {
        // `run_command` left an error reply. The table and its `err` field are on the stack.
        true => {
            stack.pop(1);
            Err(Raise::Top)
        }
        false => {
            stack.set_len(1);
            Ok(1)
        }
    }
}

pub fn pcall(stack: Stack) -> LuaResult {
    run_command(stack)?;
    Ok(1)
}

/// Runs the command given by the arguments, and leaves its reply as the only value on the stack.
fn run_command(stack: Stack) -> Result<(), Raise> {
    spend(CALL_INSTRUCTIONS)?;
    // SAFETY: a command runs no Lua code and charges the budget through this reference, whose last
    // use is before `spend`.
    let script = unsafe { running() };
    script.uses_reply = stack.are_results_used();
    let done = take_arguments(stack, script).and_then(|()| run_taken(script));
    if let Data::Lent(borrower) = &script.data {
        // SAFETY: the command has ended, and its reply is a copy.
        unsafe { borrower.rest() };
    }
    stack.set_len(0);
    spend(cost(script.buffers.reply.len()))?;
    match done {
        Ok(()) => {
            // SAFETY: pushing a reply runs no Lua code, and does not access the script.
            let reply = &mut unsafe { running() }.buffers.reply;
            replies::push(stack, reply);
            // The script may return all of it, which would be a third copy.
            if reply.capacity() > REPLY_BYTES_KEPT {
                *reply = Vec::new();
            }
        }
        Err(error) => stack.push_error_reply(error.text().as_bytes()),
    }
    Ok(())
}

/// A larger buffer for replies is freed after each call.
const REPLY_BYTES_KEPT: usize = 4 << 20;

/// Spans have 32 bits. The rest is for numbers.
const ARGUMENT_BYTES_MAX: usize = u32::MAX as usize - (1 << 20);

/// Copies the arguments from the stack. Numbers keep all their digits.
pub fn take_arguments(stack: Stack, running: &mut RunningScript) -> Result<(), CommandError> {
    let buffers = &mut running.buffers;
    buffers.arguments.clear();
    buffers.spans.clear();
    let count = stack.len();
    if count == 0 {
        return Err(CommandError::new(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }
    for at in 1..=count {
        let start = buffers.arguments.len() as u32;
        match stack.kind(at) {
            LuaType::String => {
                let bytes = stack.bytes(at).unwrap_or_default();
                if buffers.arguments.len() + bytes.len() > ARGUMENT_BYTES_MAX {
                    return Err(CommandError::new(
                        "ERR the arguments of the command are too large",
                    ));
                }
                buffers.arguments.extend_from_slice(bytes);
            }
            LuaType::Number => push_number(stack.number(at).unwrap_or(0.0), &mut buffers.arguments),
            _ => {
                return Err(CommandError::new(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ))
            }
        }
        buffers.spans.push((start, buffers.arguments.len() as u32));
    }
    match running.names.clone() {
        Some(names) => take_name(&names, buffers),
        None => Ok(()),
    }
}

/// Translates a renamed command to its name in the command table.
fn take_name(names: &CommandNames, buffers: &mut Buffers) -> Result<(), CommandError> {
    let args = Args::new(&buffers.arguments, &buffers.spans);
    if !names.changes(args.at(0)) {
        return Ok(());
    }
    let meant = names.find(args.at(0)).ok_or(CommandError::new(UNKNOWN))?;
    let start = buffers.arguments.len() as u32;
    buffers
        .arguments
        .extend_from_slice(meant.command.name.as_bytes());
    buffers.spans[0] = (start, buffers.arguments.len() as u32);
    Ok(())
}

fn push_number(value: f64, out: &mut Vec<u8>) {
    /// Every integer up to this value is exactly representable.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    if value.trunc() == value && value.abs() < EXACT_MAX {
        out.extend_from_slice(itoa::Buffer::new().format(value as i64).as_bytes());
    } else {
        out.extend_from_slice(format_double(value).as_bytes());
    }
}

/// Runs the command in the argument buffer, and writes its reply to the reply buffer.
fn run_taken(running: &mut RunningScript) -> Result<(), CommandError> {
    let arguments = std::mem::take(&mut running.buffers.arguments);
    let spans = std::mem::take(&mut running.buffers.spans);
    let mut out = std::mem::take(&mut running.buffers.reply);
    out.clear();
    let call = Call {
        args: Args::new(&arguments, &spans),
        now: running.call.now,
        seed: running.seeds.next_u64(),
        database: running.database,
        proto: running.proto,
        semantics: running.call.semantics,
    };
    let (mut reply, (limit, excess)) = (
        Reply::new(&mut out, running.proto),
        running.limit_for_calls(),
    );
    reply.limit_to(limit);
    let mut result = match find(&call.args, call.semantics, running.called) {
        Ok(command) => {
            running.called = Some(command);
            run_found(running, command, &call, &mut reply)
        }
        Err(error) => {
            tally::refused(registry().named(&call.args), error.text());
            Err(error)
        }
    };
    running.watch.count_reply(&call, reply.mark());
    if result.is_ok() && reply.is_too_large() {
        running.watch.count(cost(limit.bytes()));
        running.watch.count_reply(&call, limit.bytes());
        running.excess.get_or_insert(excess);
        result = Err(CommandError::new("ERR the reply is too large"));
    }
    running.buffers.arguments = arguments;
    running.buffers.spans = spans;
    running.buffers.reply = out;
    result
}

const UNKNOWN: &str = "ERR Unknown Redis command called from script";

/// Resolves a command. `guess` is tried first, since loops tend to repeat one command.
pub fn find(
    args: &Args,
    semantics: u16,
    guess: Option<&'static Registered>,
) -> Result<&'static Registered, CommandError> {
    // Replicas on older nodes may not know commands newer than the entry's semantics version.
    let is_known = |found: &&Registered| {
        !found.command.flags.has(Flags::INTERNAL) && found.command.semantics <= semantics
    };
    if let Some(called) = registry().called(args, guess).filter(is_known) {
        return Ok(called);
    }
    let found = registry().find(args.at(0)).filter(is_known);
    let found = found.ok_or(CommandError::new(UNKNOWN))?;
    let name = args.get(1).unwrap_or_default();
    let mut subcommands = found.subcommands.iter();
    let is_there =
        |sub: &&'static Registered| sub.command.name.as_bytes().eq_ignore_ascii_case(name);
    let is_unknown = !found.subcommands.is_empty() && args.len() > 1 && !subcommands.any(is_there);
    Err(CommandError::new(match is_unknown {
        true => UNKNOWN,
        false => "ERR Wrong number of args calling Redis command from script",
    }))
}

fn run_found(
    running: &mut RunningScript,
    command: &'static Registered,
    call: &Call,
    reply: &mut Reply,
) -> Result<(), CommandError> {
    if let Err(error) = may_run(running, command, call) {
        tally::refused(Some(command), error.text());
        return Err(error);
    }
    if let Some(reads) = &mut running.reads {
        reads.note(command, &call.args);
    }
    let names = running.names.as_deref();
    tally::called_by_script(command, call.database, &call.args, names);
    if let Data::Write(databases) = &running.data {
        (running.watch).count_sizes(command.command, call, databases.keyspace(call.database));
    }
    let (before, started) = (growth::Before::of(running, command, call), tally::start());
    let result = match own_slots::covers(running, command) {
        true => own_slots::run(running, command, call, reply),
        false => run_allowed(running, command, call, reply),
    };
    (running.watch).count_command(call, command.is_write, reply.work());
    if let Some(before) = before {
        let bytes = before.added_bytes(running, command, call);
        running.watch.count(cost(bytes));
    }
    let error = match &result {
        Ok(()) => reply.since(0).strip_prefix(b"-"),
        Err(error) => Some(error.text().as_bytes()),
    };
    tally::ended(started, command, &call.args, error);
    if matches!(command.command.spread, Spread::Everywhere(_)) && error.is_none() {
        tally::flushed(command, call, running.caller.as_deref());
        running.flushed.add(command, call);
    }
    result
}

/// Runs a command that is part of one which the script may call, and returns its reply.
pub fn run_on_behalf(running: &mut RunningScript, call: &Call) -> Result<Vec<u8>, CommandError> {
    let (command, mut out) = (find(&call.args, call.semantics, None)?, Vec::new());
    check_keys(running, command, call)?;
    if let Data::Write(databases) = &running.data {
        (running.watch).count_sizes(command.command, call, databases.keyspace(call.database));
    }
    let mut reply = Reply::new(&mut out, call.proto);
    run_allowed(running, command, call, &mut reply)?;
    (running.watch).count_command(call, command.is_write, reply.work());
    running.budget.left -= cost(out.len());
    Ok(out)
}

pub fn run_allowed(
    running: &mut RunningScript,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> Result<(), CommandError> {
    if !command.runs_on_groups {
        return super::session::run(running, command, call, reply);
    }
    // During an import, only the source's scripts may write.
    let _scope = match (running.data.databases().limits(), running.is_read_only) {
        (limits, true) => limits.read_as_client(),
        (limits, false) => limits.read_as_source(),
    };
    if super::own::is_walk(running.data.databases(), command, call) {
        running.budget.left -= super::own::walk(running.data.databases(), command, call, reply)?;
        return Ok(());
    }
    if command.command.spread == Spread::Cursor {
        return scan_copies(running, call, reply);
    }
    if super::own::is_inspection(command, call) {
        return super::own::inspect(running, command, call, reply);
    }
    let goes_to_replicas = match running.data {
        Data::Write(_) => true,
        Data::Lent(_) => !running.is_read_only,
        Data::Read(_) => false,
    };
    if goes_to_replicas {
        let databases = running.data.databases();
        if let Some(answered) = super::own::run(databases, command, call, reply) {
            running.budget.left -= answered?;
            return Ok(());
        }
    }
    let is_noted = command.is_write && running.works_on_copies();
    match (&mut running.data, command.command.run) {
        (Data::Write(databases), _) => {
            if command.is_write {
                effects::note_write(call, running.budget.run() as usize);
            }
            run_on(databases, command, call, reply)?;
            if is_noted {
                key_predictor::note_taken(command, call, reply.since(0));
            }
            Ok(())
        }
        (Data::Read(databases), Run::Read(run)) => {
            run(databases.keyspace(call.database), call, reply)
        }
        (Data::Lent(borrower), Run::Read(run)) => {
            let databases = borrower.databases(busy::is_killed_here);
            run(databases.keyspace(call.database), call, reply)
        }
        (Data::Lent(_), _) => {
            running.excess = Some(Excess::Tried);
            Err(not_allowed())
        }
        (Data::Read(_), _) => Err(not_allowed()),
    }
}

/// SCAN on the keys that were listed for a script.
fn scan_copies(
    running: &mut RunningScript,
    call: &Call,
    reply: &mut Reply,
) -> Result<(), CommandError> {
    let databases = running.data.databases();
    match scan_reach(databases, call)? {
        ScanReach::Between(from, end) => {
            let (keys, has_placeholders) = scan_in_order(
                databases.keyspace(call.database),
                (from, end),
                cursor_on_copies,
                call,
                reply,
            )?;
            if has_placeholders && ScanOptions::parse(call, 2, true)?.type_name.is_some() {
                return Err(running.want_values());
            }
            running.budget.left -= keys as i64;
        }
        ScanReach::Unlisted(stand_in) => {
            running.want(vec![stand_in], true)?;
            // This run will be discarded. An empty final page ends the script's loop early.
            reply.array(2);
            reply.bulk(b"0");
            reply.array(0);
        }
    }
    Ok(())
}

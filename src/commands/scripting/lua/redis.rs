//! The `redis` table: the API through which a script calls commands and talks to the server.

use sha1::{Digest, Sha1};

use crate::acl::User;
use crate::cluster::{port, SlotList};
use crate::framework::gate::patterns_refusal;
use crate::framework::growth::grown_database;
use crate::framework::spec::{Flags, Run, Spread};
use crate::generic::scan_in_order;
use crate::internal::exclusive::covers_databases;
use crate::scan::ScanOptions;
use crate::scripting::ScriptCaller;
use crate::streams::runs_on_bare;
use crate::tally::{self, ScriptDenial};
use crate::{for_each_key, registry, run_on, Call, CommandError, CommandNames, Registered};
use ringfort_protocol::{format_double, Args, Proto, Reply};
use ringfort_store::Databases;
use ringfort_store::ValueRef;

use super::super::listing::{cursor_on_copies, lists_keys, missing_listing, scan_reach, ScanReach};
use super::super::{busy, effects};
use super::limits::{cost, spend, Excess, CALL_INSTRUCTIONS};
use super::running::{running, text_buffer, with_running, Buffers, Data, RunningScript};
use super::stack::{functions, LuaResult, LuaType, Raise, Stack, REGISTRY};
use super::{own_slots, replies};
use crate::scripting::key_predictor;

/// Pushes the table.
pub fn push(stack: Stack) {
    stack.new_table(0, 32);
    functions!(stack,
        "call" => call,
        "pcall" => pcall,
        "error_reply" => error_reply,
        "status_reply" => status_reply,
        "sha1hex" => sha1hex,
        "log" => log,
        "setresp" => setresp,
        "replicate_commands" => replicate_commands,
        "set_repl" => set_repl,
        "breakpoint" => breakpoint,
        "debug" => debug,
        "acl_check_cmd" => acl_check_cmd,
    );
    let numbers = [
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
    ];
    put_numbers(stack, &numbers);
    put_constants(stack, SCRIPTS_TABLE);
}

fn put_numbers(stack: Stack, numbers: &[(&str, u32)]) {
    for (name, value) in numbers {
        stack.push_number(f64::from(*value));
        stack.set_field(-2, name);
    }
}

/// The registry keys of the `redis` tables for scripts and for library code.
const SCRIPTS_TABLE: &str = "redis";
pub const LIBRARIES_TABLE: &str = "redis of libraries";

/// Adds the constants that libraries also see while loading to the table on top of the stack, and stores the table in
/// the registry under `name`.
pub fn put_constants(stack: Stack, name: &str) {
    let numbers = [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
    ];
    put_numbers(stack, &numbers);
    stack.push_copy(-1);
    stack.set_field(REGISTRY, name);
}

/// The Redis version reported to scripts. They may branch on it, so it must be the same on every replica.
pub fn version(semantics: u16) -> &'static str {
    match semantics {
        ..3 => "7.2.5",
        3..8 => "8.2.3",
        8.. => crate::report::REDIS_VERSION,
    }
}

/// Sets the version that scripts and libraries see.
pub fn put_version(stack: Stack, version: &str) {
    for table in [SCRIPTS_TABLE, LIBRARIES_TABLE] {
        stack.get_field(REGISTRY, table);
        put_numbers(stack, &[("REDIS_VERSION_NUM", version_number(version))]);
        stack.push_bytes(version.as_bytes());
        stack.set_field(-2, "REDIS_VERSION");
        stack.pop(1);
    }
}

/// `7.2.0` as `0x00070200`.
fn version_number(version: &str) -> u32 {
    let parts = version.split('.');
    parts.fold(0, |number, part| {
        number << 8 | part.parse::<u32>().unwrap_or(0)
    })
}

// ---- commands --------------------------------------------------------------------------------------------

fn call(stack: Stack) -> LuaResult {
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

fn pcall(stack: Stack) -> LuaResult {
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
            replies::push(stack, &unsafe { running() }.buffers.reply);
        }
        Err(error) => stack.push_error_reply(error.text().as_bytes()),
    }
    Ok(())
}

/// Spans have 32 bits. The rest is for numbers.
const ARGUMENT_BYTES_MAX: usize = u32::MAX as usize - (1 << 20);

/// Copies the arguments from the stack. Numbers keep all their digits.
fn take_arguments(stack: Stack, running: &mut RunningScript) -> Result<(), CommandError> {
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
    let mut reply = Reply::new(&mut out, running.proto);
    let result = match find(&call.args, call.semantics, running.called) {
        Ok(command) => {
            running.called = Some(command);
            run_found(running, command, &call, &mut reply)
        }
        Err(error) => {
            tally::refused(registry().named(&call.args), error.text());
            Err(error)
        }
    };
    running.buffers.arguments = arguments;
    running.buffers.spans = spans;
    running.buffers.reply = out;
    result
}

const UNKNOWN: &str = "ERR Unknown Redis command called from script";

/// Resolves a command. `guess` is tried first, since loops tend to repeat one command.
fn find(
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
    let started = tally::start();
    let result = match own_slots::covers(running, command) {
        true => own_slots::run(running, command, call, reply),
        false => run_allowed(running, command, call, reply),
    };
    (running.watch).count_command(&call.args, command.is_write, reply.work());
    let error = match &result {
        Ok(()) => reply.since(0).strip_prefix(b"-"),
        Err(error) => Some(error.text().as_bytes()),
    };
    tally::ended(started, command, &call.args, error);
    if matches!(command.command.spread, Spread::Everywhere(_)) && error.is_none() {
        tally::flushed(command, call, running.caller.as_deref());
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
    (running.watch).count_command(&call.args, command.is_write, reply.work());
    running.budget.left -= cost(out.len());
    Ok(out)
}

fn may_run(
    running: &mut RunningScript,
    command: &'static Registered,
    call: &Call,
) -> Result<(), CommandError> {
    let flags = command.command.flags;
    if flags.has(Flags::NOSCRIPT) {
        return Err(not_allowed());
    }
    if let Some(user) = &running.user {
        check_rights(user, running.caller.as_deref(), command, call)?;
    }
    let writes = command.is_write || flags.has(Flags::WRITE);
    if running.is_read_only && writes {
        return Err(match running.is_on_replica {
            true => CommandError::new(port::READ_ONLY),
            false => read_only(),
        });
    }
    // Do not stop a script that has begun to write: a job popped from one list would never reach the other.
    let is_bound = !running.has_written || call.semantics < RUNS_TO_ITS_END_SINCE;
    let is_over_quota = !running.full_databases.is_empty()
        && grown_database(command, &call.args, call.database)
            .is_some_and(|it| running.full_databases.contains(&it));
    if is_bound && (running.is_out_of_memory && flags.has(Flags::DENYOOM) || is_over_quota) {
        return Err(CommandError::new(
            "OOM command not allowed when used memory > 'maxmemory'.",
        ));
    }
    if command.runs_on_groups {
        if let Some(slots) = &running.slots {
            own_slots::check(SlotList(slots), command, call)?;
        }
        if !own_slots::covers(running, command) {
            check_keys(running, command, call)?;
        }
        if command.command.may_leave_database(&call.args) && running.data.databases().is_subset() {
            return Err(running.want_other_databases());
        }
    }
    if writes && matches!(running.data, Data::Lent(_)) {
        // A speculative run ends at the first write.
        running.excess = Some(Excess::Tried);
        return Err(not_allowed());
    }
    if writes {
        running.writes();
    }
    Ok(())
}

/// A script has the permissions of its caller.
fn check_rights(
    user: &User,
    caller: Option<&[u8]>,
    command: &'static Registered,
    call: &Call,
) -> Result<(), CommandError> {
    if let Err(denied) = user.check(command, &call.args, call.database) {
        tally::denied(ScriptDenial {
            what: denied.what,
            object: denied.object(command, &call.args).into_owned(),
            user: user.name().to_vec(),
            client: caller.and_then(ScriptCaller::decode).map(|it| it.client),
        });
        let reason = denied.reason(user, command);
        let text = format!("ERR ACL failure in script: {reason}");
        return Err(CommandError::new(text));
    }
    patterns_refusal(user, command, &call.args, call.database).map_or(Ok(()), Err)
}

/// The first semantics version in which a script that has written is no longer refused for lack of memory.
const RUNS_TO_ITS_END_SINCE: u16 = 3;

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

pub fn read_only() -> CommandError {
    CommandError::new("ERR Write commands are not allowed from read-only scripts.")
}

pub fn not_allowed() -> CommandError {
    CommandError::new("ERR This Redis command is not allowed from script")
}

/// A script can access only the keys stored where it runs. Any other key must be fetched or reported as an error,
/// because treating it as empty would give a wrong result.
fn check_keys(
    running: &mut RunningScript,
    command: &Registered,
    call: &Call,
) -> Result<(), CommandError> {
    let databases = running.data.databases();
    // Copies always have a scope. Any script may be run on copies, whatever its terms are.
    let ignores_values = IGNORE_VALUES.contains(&command.command.name);
    if !databases.holds_all_keys() && !ignores_values {
        if any_value(databases, command, call, |it| it.is_placeholder()) {
            return Err(running.want_values());
        }
        if needs_entries(databases, command, call) {
            running.needs_entries = true;
            return Err(running.want_values());
        }
    }
    let is_scattered = match command.command.spread {
        Spread::Everywhere(_) => !databases.holds_all_keys(),

        Spread::Cursor | Spread::Draw => !super::own::is_walk(databases, command, call),
        Spread::Together | Spread::ByKey(_) | Spread::EachStream => false,
    };
    if is_scattered && running.is_confined {
        return Err(running.want_all_groups());
    }
    if is_scattered && covers_databases(command.command) && running.found_keys.is_some() {
        if databases.has_key_totals() {
            return Ok(());
        }
        // During an upgrade, DBSIZE falls back on listing the keys.
        if !command.is_write {
            let Some(listing) = missing_listing(databases, call) else {
                return Ok(());
            };
            running.want(vec![listing], true)?;
        }
        return Err(running.want_all_groups());
    }
    if is_scattered && lists_keys(command.command) && running.found_keys.is_some() {
        return match command.command.spread {
            Spread::Cursor => Ok(()),
            _ => running.want(missing_listing(databases, call).into_iter().collect(), true),
        };
    }
    if is_scattered {
        return Err(sees_one_group(command, call));
    }
    if databases.holds_all_keys() {
        return Ok(());
    }
    let mut missing: Vec<Vec<u8>> = Vec::new();
    for_each_key(command.command, &call.args, |at, _| {
        if !databases.may_hold(call.arg(at)) {
            missing.push(call.arg(at).to_vec());
        }
    });
    if let Some(more_keys) = command.command.more_keys {
        // If the call is invalid, its handler reports the error.
        let more = more_keys(databases.keyspace(call.database), call).unwrap_or_default();
        let keyspace = databases.keyspace(call.database);
        let is_placeholder = |key: &Vec<u8>| {
            keyspace
                .peek(key, call.now)
                .is_some_and(|it| it.is_placeholder())
        };
        if more.keys.iter().any(is_placeholder) {
            return Err(running.want_values());
        }
        let more = more.keys.into_iter();
        missing.extend(more.filter(|key| !databases.may_hold(key)));
    }
    if running.found_keys.is_some() {
        // A script that tests a few keys usually reads them next.
        let is_enough = command.is_write || running.wanted.len() >= TESTED_KEYS_MIN;
        return running.want(missing, !(ignores_values && is_enough));
    }
    match missing.first() {
        None => Ok(()),
        Some(key) => Err(CommandError::new(format!(
            "ERR the script uses the key '{}', which lives in another {}: declare it in KEYS",
            String::from_utf8_lossy(key),
            group_in_errors(call)
        ))),
    }
}

pub fn sees_one_group(command: &Registered, call: &Call) -> CommandError {
    CommandError::new(format!(
        "ERR '{}' works on the keys of all {}s, of which a script sees one: call it outside of the script",
        command.full_name,
        group_in_errors(call)
    ))
}

/// A script can store an error's text, so that depends on the semantics version.
fn group_in_errors(call: &Call) -> &'static str {
    const GROUP_IN_ERRORS_SINCE: u16 = 11;
    match call.semantics >= GROUP_IN_ERRORS_SINCE {
        true => "Raft group",
        false => "shard",
    }
}

/// Commands for which a key's existence and expiry time are enough.
const IGNORE_VALUES: [&str; 7] = [
    "DEL",
    "UNLINK",
    "EXISTS",
    "TTL",
    "PTTL",
    "EXPIRETIME",
    "PEXPIRETIME",
];
/// A script gets the values of this many keys, even if it has only tested them.
const TESTED_KEYS_MIN: usize = 64;

/// Whether the value of one of a command's keys satisfies `is_it`.
fn any_value(
    databases: &Databases,
    command: &Registered,
    call: &Call,
    is_it: impl Fn(ValueRef) -> bool,
) -> bool {
    let (keyspace, mut is_any) = (databases.keyspace(call.database), false);
    for_each_key(command.command, &call.args, |at, _| {
        is_any |= keyspace.peek(call.arg(at), call.now).is_some_and(&is_it);
    });
    is_any
}

/// Whether a command needs the entries of a stream that was copied without them.
fn needs_entries(databases: &Databases, command: &Registered, call: &Call) -> bool {
    any_value(databases, command, call, |it| it.is_bare())
        && match command.command.name {
            "XLEN" => false,
            "XADD" => !runs_on_bare(call, true),
            "XTRIM" => !runs_on_bare(call, false),
            _ => true,
        }
}

// ---- replies ---------------------------------------------------------------------------------------------

/// The single argument of `error_reply` or `status_reply`, if it is a string.
fn text_of<'a>(stack: Stack<'a>) -> Option<&'a [u8]> {
    let is_text = stack.len() == 1 && stack.kind(1) == LuaType::String;
    is_text.then(|| stack.bytes(1).unwrap_or_default())
}

fn error_reply(stack: Stack) -> LuaResult {
    let Some(text) = text_of(stack) else {
        stack.push_error_reply(b"ERR wrong number or type of arguments");
        return Ok(1);
    };
    let text = text.strip_prefix(b"-").unwrap_or(text);
    // SAFETY: no Lua code runs, and nothing else accesses the script, while it is in use.
    let buffer = unsafe { text_buffer() };
    buffer.clear();
    // A single word has no error code, so add one.
    if !text.contains(&b' ') {
        buffer.extend_from_slice(b"ERR ");
    }
    let end = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n'));
    buffer.extend_from_slice(&text[..end.map_or(0, |end| end + 1)]);
    stack.push_error_reply(buffer);
    Ok(1)
}

fn status_reply(stack: Stack) -> LuaResult {
    if text_of(stack).is_none() {
        stack.push_error_reply(b"ERR wrong number or type of arguments");
        return Ok(1);
    }
    stack.new_table(0, 1);
    stack.push_copy(1);
    stack.set_field(-2, "ok");
    Ok(1)
}

// ---- all else --------------------------------------------------------------------------------------------

/// The SHA-1 of bytes, as hexadecimal digits.
pub fn sha1_hex(bytes: &[u8]) -> [u8; 40] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut hex = [0; 40];
    for (pair, byte) in hex.chunks_exact_mut(2).zip(Sha1::digest(bytes)) {
        pair[0] = DIGITS[usize::from(byte >> 4)];
        pair[1] = DIGITS[usize::from(byte & 15)];
    }
    hex
}

fn sha1hex(stack: Stack) -> LuaResult {
    if stack.len() != 1 {
        return Err(Raise::reply("ERR wrong number of arguments"));
    }
    stack.push_bytes(&sha1_hex(stack.bytes(1).unwrap_or_default()));
    Ok(1)
}

pub fn log(stack: Stack) -> LuaResult {
    if stack.len() < 2 {
        return Err(Raise::reply(
            "ERR redis.log() requires two arguments or more.",
        ));
    }
    let Some(level) = stack.number(1) else {
        return Err(Raise::reply(
            "ERR First argument must be a number (log level).",
        ));
    };
    if !(0.0..4.0).contains(&level) {
        return Err(Raise::reply("ERR Invalid log level."));
    }
    // SAFETY: no Lua code runs, and nothing else accesses the script, while it is in use.
    let buffer = unsafe { text_buffer() };
    buffer.clear();
    for at in 2..=stack.len() {
        if let Some(text) = stack.bytes(at) {
            if !buffer.is_empty() {
                buffer.push(b' ');
            }
            buffer.extend_from_slice(text);
        }
    }
    let text = String::from_utf8_lossy(buffer);
    match level as u32 {
        0 => tracing::trace!("script: {text}"),
        1 => tracing::debug!("script: {text}"),
        2 => tracing::info!("script: {text}"),
        _ => tracing::warn!("script: {text}"),
    }
    Ok(0)
}

fn setresp(stack: Stack) -> LuaResult {
    if stack.len() != 1 {
        return Err(Raise::reply("ERR redis.setresp() requires one argument."));
    }
    let proto = match stack.number(1) {
        Some(2.0) => Proto::Resp2,
        Some(3.0) => Proto::Resp3,
        _ => return Err(Raise::reply("ERR RESP version must be 2 or 3.")),
    };
    with_running(|script| script.proto = proto);
    Ok(0)
}

/// Always returns true, for compatibility. There is no mode to select.
fn replicate_commands(stack: Stack) -> LuaResult {
    stack.push_bool(true);
    Ok(1)
}

/// As [`replicate_commands`]: all that a script writes is replicated.
fn set_repl(stack: Stack) -> LuaResult {
    if stack.len() != 1 {
        return Err(Raise::reply("ERR redis.set_repl() requires one argument."));
    }
    match stack.number(1) {
        Some(flags) if (0.0..4.0).contains(&flags) => Ok(0),
        _ => Err(Raise::reply(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

/// No debugger is attached.
fn breakpoint(stack: Stack) -> LuaResult {
    stack.push_bool(false);
    Ok(1)
}

fn debug(_: Stack) -> LuaResult {
    Ok(0)
}

/// Whether the caller may run a command.
fn acl_check_cmd(stack: Stack) -> LuaResult {
    // SAFETY: no Lua code runs, and nothing else accesses the script, while it is in use.
    let running = unsafe { running() };
    if let Err(error) = take_arguments(stack, running) {
        return Err(Raise::Reply(error.text().to_string().into()));
    }
    let args = Args::new(&running.buffers.arguments, &running.buffers.spans);
    let Ok(command) = find(&args, running.call.semantics, None) else {
        return Err(Raise::reply(
            "ERR Invalid command passed to redis.acl_check_cmd()",
        ));
    };
    let user = running.user.as_ref();
    let may = user.is_none_or(|user| user.check(command, &args, running.database).is_ok());
    stack.push_bool(may);
    Ok(1)
}

//! The `redis` table: the API through which a script talks to the server. Commands are run by [`super::calls`].

use crate::state::scripts::sha1_hex;
use ringfort_cluster::Old;

use ringfort_protocol::{Args, Proto};

use super::calls::{call, find, pcall, take_arguments};
use super::running::{running, text_buffer, with_running};
use super::stack::{functions, LuaResult, LuaType, Raise, Stack, REGISTRY};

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
    match () {
        () if Old::ScriptsSeeRedis7.is_in(semantics) => "7.2.5",
        () if Old::ScriptsSeeRedis82.is_in(semantics) => "8.2.3",
        () => crate::report::REDIS_VERSION,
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

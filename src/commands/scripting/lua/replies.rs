//! Converts command replies to Lua values, and Lua values to replies.

use ringfort_protocol::replies::{Frame, ReplyReader};
use ringfort_protocol::{Proto, Reply};

use super::limits::{charge_for_reply, cost_of_top, count_work};
use super::stack::{LuaType, Stack};

// ---- a reply as a value ----------------------------------------------------------------------------------

/// Pushes the first reply in `bytes`. This program's commands wrote it, so it is complete.
pub fn push(stack: Stack, bytes: &[u8]) {
    push_next(stack, &mut ReplyReader::new(bytes));
}

fn push_next(stack: Stack, reader: &mut ReplyReader) {
    /// The stack slots that one nesting level needs.
    const VALUES_A_LEVEL: i32 = 6;
    let frame = reader.frame().unwrap_or(Frame::Unknown);
    // Replies are a few levels deep at most.
    if !stack.has_room(VALUES_A_LEVEL) {
        return stack.push_bool(false);
    }
    match frame {
        Frame::Status(text) => in_table(stack, "ok", |stack| stack.push_bytes(text)),
        Frame::Error(text) => stack.push_error_reply(text),
        Frame::Int(number) => stack.push_number(number as f64),
        Frame::Bulk(text) => stack.push_bytes(text),
        Frame::Verbatim(text) => {
            in_table(stack, "verbatim_string", |stack| push_verbatim(stack, text));
        }
        Frame::Array(len) | Frame::Push(len) => {
            stack.new_table(len, 0);
            for index in 1..=len {
                push_next(stack, reader);
                stack.raw_set_index(-2, index);
            }
        }
        Frame::Map(len) => in_table(stack, "map", |stack| push_fields(stack, reader, len, true)),
        Frame::Set(len) => in_table(stack, "set", |stack| push_fields(stack, reader, len, false)),
        Frame::Nil => stack.push_nil(),
        Frame::Bool(value) => stack.push_bool(value),
        Frame::Double(text) => {
            let value = std::str::from_utf8(text).ok();
            let value = value.and_then(|text| text.parse().ok()).unwrap_or(f64::NAN);
            in_table(stack, "double", |stack| stack.push_number(value));
        }
        Frame::BigNumber(text) => in_table(stack, "big_number", |stack| stack.push_bytes(text)),
        Frame::Null | Frame::Unknown => stack.push_bool(false),
    }
}

/// Pushes a table of `len` keys. Without values in the reply, each key maps to `true`.
fn push_fields(stack: Stack, reader: &mut ReplyReader, len: usize, with_values: bool) {
    stack.new_table(0, len);
    for _ in 0..len {
        push_next(stack, reader);
        match with_values {
            true => push_next(stack, reader),
            false => stack.push_bool(true),
        }
        stack.raw_set(-3);
    }
}

/// Converts a verbatim string (`txt:...`) to the table that scripts expect.
fn push_verbatim(stack: Stack, text: &[u8]) {
    let (format, text) = text.split_at(text.len().min(4));
    stack.new_table(0, 2);
    stack.push_bytes(&format[..format.len().min(3)]);
    stack.set_field(-2, "format");
    stack.push_bytes(text);
    stack.set_field(-2, "string");
}

fn in_table(stack: Stack, name: &str, push: impl FnOnce(Stack)) {
    stack.new_table(0, 1);
    push(stack);
    stack.set_field(-2, name);
}

// ---- a value as a reply ----------------------------------------------------------------------------------

/// How deep a reply may be nested.
const DEPTH_MAX: u32 = 200;

/// Pops the value on top of the stack and writes it as a reply. `script` is the protocol that the script has selected.
pub fn write(stack: Stack, reply: &mut Reply, script: Proto) {
    write_at(stack, reply, Level { script, depth: 0 });
}

/// The context for writing a nested value.
#[derive(Clone, Copy)]
struct Level {
    script: Proto,
    depth: u32,
}

fn write_at(stack: Stack, reply: &mut Reply, level: Level) {
    /// The stack slots that one nesting level needs.
    const VALUES_A_LEVEL: i32 = 4;
    if level.depth > DEPTH_MAX || !stack.has_room(VALUES_A_LEVEL) {
        reply.error("ERR reached lua stack limit");
        return stack.pop(1);
    }
    // Shared values are written in full each time. If that exhausts the budget, the script is stopped and its reply
    // discarded.
    if charge_for_reply(cost_of_top(stack)).is_some() {
        return stack.pop(1);
    }
    match stack.kind(-1) {
        LuaType::String => reply.bulk(stack.bytes(-1).unwrap_or_default()),
        LuaType::Number => reply.int(truncated(stack.number(-1).unwrap_or(0.0))),
        LuaType::Boolean if level.script == Proto::Resp3 => reply.boolean(stack.truth(-1)),
        LuaType::Boolean if stack.truth(-1) => reply.int(1),
        LuaType::Table => {
            let depth = level.depth + 1;
            write_table(stack, reply, Level { depth, ..level });
        }
        _ => reply.null(),
    }
    reply.check_size();
    stack.pop(1);
}

/// Truncates as x86-64 does: a value out of range becomes the smallest integer.
fn truncated(value: f64) -> i64 {
    let fits = (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&value);
    if fits {
        value as i64
    } else {
        i64::MIN
    }
}

/// A table with a special field (`err`, `ok`, `map` ...) becomes that reply type; any other table becomes an array.
fn write_table(stack: Stack, reply: &mut Reply, level: Level) {
    let field = |name, kind| {
        let is_there = stack.get_field(-1, name) == kind;
        match is_there {
            true => count_work(cost_of_top(stack)),
            false => stack.pop(1),
        }
        is_there
    };
    if field("err", LuaType::String) {
        write_line(reply, b'-', stack.bytes(-1).unwrap_or_default());
        return stack.pop(1);
    }
    if field("ok", LuaType::String) {
        write_line(reply, b'+', stack.bytes(-1).unwrap_or_default());
        return stack.pop(1);
    }
    if field("double", LuaType::Number) {
        reply.double(stack.number(-1).unwrap_or(0.0));
        return stack.pop(1);
    }
    if field("map", LuaType::Table) {
        return write_fields(stack, reply, level, true);
    }
    if field("set", LuaType::Table) {
        return write_fields(stack, reply, level, false);
    }
    if field("big_number", LuaType::String) {
        let digits = String::from_utf8_lossy(stack.bytes(-1).unwrap_or_default());
        reply.big_number(&digits.replace(['\r', '\n'], " "));
        return stack.pop(1);
    }
    if field("verbatim_string", LuaType::Table) {
        return write_verbatim(stack, reply);
    }
    write_array(stack, reply, level);
}

/// Writes the elements up to the first nil.
fn write_array(stack: Stack, reply: &mut Reply, level: Level) {
    let mut len = 0;
    loop {
        stack.raw_get_index(-1, len + 1);
        let is_nil = stack.kind(-1) == LuaType::Nil;
        stack.pop(1);
        if is_nil {
            break;
        }
        len += 1;
    }
    reply.array(len);
    for index in 1..=len {
        stack.raw_get_index(-1, index);
        write_at(stack, reply, level);
    }
}

/// Pops the table on top and writes its fields: keys and values, or only keys.
fn write_fields(stack: Stack, reply: &mut Reply, level: Level, with_values: bool) {
    let mut len = 0;
    stack.push_nil();
    while stack.next(-2) {
        stack.pop(1);
        len += 1;
    }
    match with_values {
        true => reply.map(len),
        false => reply.set(len),
    }
    stack.push_nil();
    while stack.next(-2) {
        // Write a copy of the key: the iteration needs the original unchanged.
        stack.push_copy(-2);
        write_at(stack, reply, level);
        match with_values {
            true => write_at(stack, reply, level),
            false => stack.pop(1),
        }
    }
    stack.pop(1);
}

fn write_verbatim(stack: Stack, reply: &mut Reply) {
    let format_kind = stack.get_field(-1, "format");
    let text_kind = stack.get_field(-2, "string");
    count_work(cost_of_top(stack));
    match (format_kind, text_kind) {
        (LuaType::String, LuaType::String) => {
            let format = String::from_utf8_lossy(stack.bytes(-2).unwrap_or_default());
            // The protocol requires a format of exactly three characters.
            let format: String = format.chars().chain("   ".chars()).take(3).collect();
            reply.verbatim(&format, stack.bytes(-1).unwrap_or_default());
        }
        _ => reply.null(),
    }
    stack.pop(3);
}

/// Writes a status or error reply, replacing line breaks with spaces.
pub fn write_line(reply: &mut Reply, kind: u8, text: &[u8]) {
    reply.raw(&[kind]);
    for part in text.split_inclusive(|byte| matches!(byte, b'\r' | b'\n')) {
        match part.split_last() {
            Some((b'\r' | b'\n', part)) => {
                reply.raw(part);
                reply.raw(b" ");
            }
            _ => reply.raw(part),
        }
    }
    reply.raw(b"\r\n");
}

//! The `cjson` library, which converts between Lua values and JSON. This file holds the settings of `decode` and
//! `encode`. It is a custom implementation because Lua strings are arbitrary bytes, and scripts expect the number
//! formats and errors of Redis' library.

mod decode;
mod encode;

use crate::scripting::lua::json_options::{Invalid, JsonOptions};
use std::ffi::c_int;

use super::running::with_running;
use super::stack::{functions, LuaResult, LuaType, Raise, Stack};

/// Pushes the table.
pub fn push(stack: Stack) {
    stack.new_table(0, 16);
    functions!(stack,
        "encode" => encode::encode,
        "decode" => decode::decode,
        "encode_sparse_array" => encode_sparse_array,
        "encode_max_depth" => encode_max_depth,
        "decode_max_depth" => decode_max_depth,
        "encode_number_precision" => encode_number_precision,
        "encode_keep_buffer" => encode_keep_buffer,
        "encode_invalid_numbers" => encode_invalid_numbers,
        "decode_invalid_numbers" => decode_invalid_numbers,
        "new" => new,
    );
    stack.push_null();
    stack.set_field(-2, "null");
    for (name, text) in [("_NAME", "cjson"), ("_VERSION", "2.1.0")] {
        stack.push_bytes(text.as_bytes());
        stack.set_field(-2, name);
    }
}

/// Returns a new module table. It shares the script's settings.
fn new(stack: Stack) -> LuaResult {
    push(stack);
    Ok(1)
}

/// Checks that a settings function has at most `arguments` arguments; omitted ones keep their values. Returns a copy of
/// the settings, to be passed to [`store`].
fn settings_of(stack: Stack, arguments: c_int) -> Result<JsonOptions, Raise> {
    if stack.len() > arguments {
        return Err(Raise::Argument(
            arguments + 1,
            "found too many arguments".into(),
        ));
    }
    stack.set_len(arguments);
    Ok(with_running(|script| script.json))
}

fn store(settings: JsonOptions) {
    with_running(|script| script.json = settings);
}

fn integer(stack: Stack, at: c_int, setting: &mut u32, min: u32, max: u32) -> Result<(), Raise> {
    if stack.kind(at) != LuaType::Nil {
        let value = stack.check_number(at);
        if !(f64::from(min)..=f64::from(max)).contains(&value) {
            let text = format!("expected integer between {min} and {max}");
            return Err(Raise::Argument(at, text.into()));
        }
        *setting = value as u32;
    }
    stack.push_number(f64::from(*setting));
    Ok(())
}

fn boolean(stack: Stack, at: c_int, setting: &mut bool) -> Result<(), Raise> {
    if stack.kind(at) != LuaType::Nil {
        if stack.kind(at) != LuaType::Boolean {
            let text = match stack.bytes(at) {
                Some(word) => format!("invalid option '{}'", String::from_utf8_lossy(word)),
                None => format!("string expected, got {}", stack.kind_name(at)),
            };
            return Err(Raise::Argument(at, text.into()));
        }
        *setting = stack.truth(at);
    }
    stack.push_bool(*setting);
    Ok(())
}

const INTEGER_MAX: u32 = i32::MAX as u32;

fn encode_sparse_array(stack: Stack) -> LuaResult {
    let mut settings = settings_of(stack, 3)?;
    boolean(stack, 1, &mut settings.sparse_convert)?;
    store(settings);
    integer(stack, 2, &mut settings.sparse_ratio, 0, INTEGER_MAX)?;
    store(settings);
    integer(stack, 3, &mut settings.sparse_safe, 0, INTEGER_MAX)?;
    store(settings);
    Ok(3)
}

fn encode_max_depth(stack: Stack) -> LuaResult {
    let mut settings = settings_of(stack, 1)?;
    integer(stack, 1, &mut settings.encode_depth_max, 1, INTEGER_MAX)?;
    store(settings);
    Ok(1)
}

fn decode_max_depth(stack: Stack) -> LuaResult {
    let mut settings = settings_of(stack, 1)?;
    integer(stack, 1, &mut settings.decode_depth_max, 1, INTEGER_MAX)?;
    store(settings);
    Ok(1)
}

fn encode_number_precision(stack: Stack) -> LuaResult {
    let mut settings = settings_of(stack, 1)?;
    integer(stack, 1, &mut settings.precision, 1, 14)?;
    store(settings);
    Ok(1)
}

fn encode_keep_buffer(stack: Stack) -> LuaResult {
    let mut settings = settings_of(stack, 1)?;
    boolean(stack, 1, &mut settings.keep_buffer)?;
    store(settings);
    Ok(1)
}

fn encode_invalid_numbers(stack: Stack) -> LuaResult {
    let mut settings = settings_of(stack, 1)?;
    let is_null = stack.kind(1) == LuaType::String && stack.bytes(1) == Some(b"null");
    if is_null {
        settings.encode_invalid = Invalid::Null;
    } else {
        let mut is_written = settings.encode_invalid == Invalid::Written;
        let was_null = settings.encode_invalid == Invalid::Null && stack.kind(1) == LuaType::Nil;
        boolean(stack, 1, &mut is_written)?;
        stack.pop(1);
        settings.encode_invalid = match (was_null, is_written) {
            (true, _) => Invalid::Null,
            (_, true) => Invalid::Written,
            _ => Invalid::Refused,
        };
    }
    store(settings);
    match settings.encode_invalid {
        Invalid::Null => stack.push_bytes(b"null"),
        other => stack.push_bool(other == Invalid::Written),
    }
    Ok(1)
}

fn decode_invalid_numbers(stack: Stack) -> LuaResult {
    let mut settings = settings_of(stack, 1)?;
    boolean(stack, 1, &mut settings.decode_invalid)?;
    store(settings);
    Ok(1)
}

//! The `cmsgpack` library, which converts between Lua values and MessagePack.

use std::ffi::c_int;
use std::io;

use rmp::decode::{self, NumValueReadError};
use rmp::{encode, Marker};

use super::limits::{charge_for_text, cost_of_top, spend};
use super::running::text_buffer;
use super::stack::{functions, LuaResult, LuaType, Raise, Stack};

/// Tables within tables beyond this depth are packed as nil.
const DEPTH_MAX: u32 = 16;

/// Pushes the table.
pub fn push(stack: Stack) {
    stack.new_table(0, 8);
    functions!(stack,
        "pack" => pack,
        "unpack" => unpack,
        "unpack_one" => unpack_one,
        "unpack_limit" => unpack_limit,
    );
    let texts = [
        ("_NAME", "cmsgpack"),
        ("_VERSION", "lua-cmsgpack 0.4.0"),
        ("_DESCRIPTION", "MessagePack for Lua"),
    ];
    for (name, text) in texts {
        stack.push_bytes(text.as_bytes());
        stack.set_field(-2, name);
    }
}

// ---- packing ---------------------------------------------------------------------------------------------

fn pack(stack: Stack) -> LuaResult {
    let count = stack.len();
    if count == 0 {
        return Err(Raise::Argument(0, "MessagePack pack needs input.".into()));
    }
    // SAFETY: packing runs no Lua code, and otherwise accesses only the budget.
    let out = unsafe { text_buffer() };
    out.clear();
    for at in 1..=count {
        stack.push_copy(at);
        pack_value(stack, out, 0).expect("memory takes all");
        stack.pop(1);
    }
    // Stop the script here if packing exhausted its budget.
    spend(0)?;
    stack.push_bytes(out);
    Ok(1)
}

/// Appends the value on top of the stack, without popping it.
fn pack_value(stack: Stack, out: &mut Vec<u8>, depth: u32) -> io::Result<()> {
    if charge_for_text(cost_of_top(stack), out.len()).is_some() {
        return Ok(());
    }
    match stack.kind(-1) {
        LuaType::String => {
            let text = stack.bytes(-1).unwrap_or_default();
            encode::write_str_len(out, text.len() as u32)?;
            out.extend_from_slice(text);
            Ok(())
        }
        LuaType::Boolean => encode::write_bool(out, stack.truth(-1)),
        LuaType::Number => pack_number(stack.number(-1).unwrap_or(0.0), out),
        LuaType::Table if depth < DEPTH_MAX && stack.has_room(4) => pack_table(stack, out, depth),
        _ => encode::write_nil(out),
    }
}

/// Packs a number in the smallest encoding that represents it exactly.
fn pack_number(value: f64, out: &mut Vec<u8>) -> io::Result<()> {
    let is_integer = value.floor() == value
        && (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&value);
    let short = value as f32;
    if is_integer {
        encode::write_sint(out, value as i64)?;
    } else if f64::from(short) == value {
        encode::write_f32(out, short)?;
    } else {
        encode::write_f64(out, value)?;
    }
    Ok(())
}

fn pack_table(stack: Stack, out: &mut Vec<u8>, depth: u32) -> io::Result<()> {
    let (len, is_array) = measure(stack);
    if is_array {
        encode::write_array_len(out, len as u32)?;
        for index in 1..=len {
            stack.raw_get_index(-1, index);
            pack_value(stack, out, depth + 1)?;
            stack.pop(1);
        }
        return Ok(());
    }
    encode::write_map_len(out, len as u32)?;
    stack.push_nil();
    while stack.next(-2) {
        // Pack a copy of the key: the iteration needs the original unchanged.
        stack.push_copy(-2);
        pack_value(stack, out, depth + 1)?;
        stack.pop(1);
        pack_value(stack, out, depth + 1)?;
        stack.pop(1);
    }
    Ok(())
}

/// The number of fields of the table on top, and whether its keys are 1 to that number.
fn measure(stack: Stack) -> (usize, bool) {
    let (mut count, mut longest, mut is_array) = (0usize, 0.0f64, true);
    stack.push_nil();
    while stack.next(-2) {
        stack.pop(1);
        count += 1;
        let key = stack
            .number(-1)
            .filter(|_| stack.kind(-1) == LuaType::Number);
        match key.filter(|key| *key > 0.0 && key.floor() == *key) {
            Some(key) => longest = longest.max(key),
            None => is_array = false,
        }
    }
    (count, is_array && longest == count as f64)
}

// ---- unpacking -------------------------------------------------------------------------------------------

fn unpack(stack: Stack) -> LuaResult {
    unpack_some(stack, 0, 0)
}

fn unpack_one(stack: Stack) -> LuaResult {
    let offset = stack.integer_or(2, 0);
    stack.check_bytes(1);
    unpack_some(stack, 1, offset)
}

fn unpack_limit(stack: Stack) -> LuaResult {
    let limit = stack.check_number(2) as i64;
    let offset = stack.integer_or(3, 0);
    stack.check_bytes(1);
    unpack_some(stack, limit, offset)
}

/// Unpacks `limit` values from `offset` on, preceded by the offset of the next value (-1 if there is none). If both are
/// 0, returns all values and no offset.
fn unpack_some(stack: Stack, limit: i64, offset: i64) -> LuaResult {
    let text = stack.check_bytes(1);
    let len = text.len();
    if limit < 0 || offset < 0 {
        return Err(Raise::placed(format!(
            "Invalid request to unpack with offset of {offset} and limit of {len}."
        )));
    }
    if offset as usize > len {
        return Err(Raise::placed(format!(
            "Start offset {offset} greater than input length {len}."
        )));
    }
    let wants_all = limit == 0 && offset == 0;
    let mut reader = Reader {
        stack,
        rest: &text[offset as usize..],
        depth: 0,
    };
    let mut count: c_int = 0;
    while !reader.rest.is_empty() && (wants_all || i64::from(count) < limit) {
        if !stack.has_room(2) {
            return Err(Raise::placed("stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)"));
        }
        reader.value()?;
        count += 1;
    }
    if wants_all {
        return Ok(count);
    }
    let next = match reader.rest.len() {
        0 => -1.0,
        left => (len - left) as f64,
    };
    stack.push_number(next);
    stack.insert(-count - 1);
    Ok(count + 1)
}

/// The only possible error once a value's type is known.
fn missing<E>(_: E) -> Raise {
    Raise::placed("Missing bytes in input.")
}

struct Reader<'s> {
    stack: Stack<'s>,
    rest: &'s [u8],
    depth: u32,
}

impl Reader<'_> {
    /// Pushes the next value.
    fn value(&mut self) -> Result<(), Raise> {
        let (stack, rest) = (self.stack, &mut self.rest);
        let sign = *rest.first().ok_or_else(|| missing(()))?;
        let marker = Marker::from_u8(sign);
        match marker {
            Marker::Null => {
                decode::read_nil(rest).map_err(missing)?;
                stack.push_nil();
            }
            Marker::True | Marker::False => {
                stack.push_bool(decode::read_bool(rest).map_err(missing)?);
            }
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let len = decode::read_str_len(rest).map_err(missing)?;
                let split = rest.split_at_checked(len as usize);
                let (text, behind) = split.ok_or_else(|| missing(()))?;
                *rest = behind;
                stack.push_bytes(text);
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                let len = decode::read_array_len(rest).map_err(missing)?;
                self.elements(len as usize)?;
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                let len = decode::read_map_len(rest).map_err(missing)?;
                self.fields(len as usize)?;
            }
            _ => stack.push_number(self.number(marker)?),
        }
        Ok(())
    }

    fn number(&mut self, marker: Marker) -> Result<f64, Raise> {
        let rest = &mut self.rest;
        match marker {
            Marker::F32 => decode::read_f32(rest).map(f64::from).map_err(missing),
            Marker::F64 => decode::read_f64(rest).map_err(missing),
            // Lua has no unsigned integers: the largest come out negative.
            Marker::U64 => Ok(decode::read_u64(rest).map_err(missing)? as i64 as f64),
            _ => match decode::read_int::<i64, _>(rest) {
                Ok(value) => Ok(value as f64),
                Err(NumValueReadError::TypeMismatch(_)) => {
                    Err(Raise::placed("Bad data format in input."))
                }
                Err(error) => Err(missing(error)),
            },
        }
    }

    fn descend(&mut self) -> Result<(), Raise> {
        /// Deeper than any legitimate input.
        const DEPTH_MAX: u32 = 200;
        self.depth += 1;
        if self.depth > DEPTH_MAX || !self.stack.has_room(4) {
            return Err(Raise::placed("Bad data format in input."));
        }
        self.stack.new_table(0, 0);
        Ok(())
    }

    fn elements(&mut self, len: usize) -> Result<(), Raise> {
        self.descend()?;
        for index in 1..=len {
            self.value()?;
            self.stack.raw_set_index(-2, index);
        }
        self.depth -= 1;
        Ok(())
    }

    fn fields(&mut self, len: usize) -> Result<(), Raise> {
        self.descend()?;
        for _ in 0..len {
            self.value()?;
            self.value()?;
            self.stack.raw_set(-3);
        }
        self.depth -= 1;
        Ok(())
    }
}

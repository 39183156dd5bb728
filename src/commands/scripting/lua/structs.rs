//! The `struct` library: packs numbers and strings in C layouts. It is a custom implementation because scripts supply
//! the layout at run time.

use std::ffi::c_int;

use super::limits::spend_on_text;
use super::running::text_buffer;
use super::stack::{functions, LuaResult, LuaType, Raise, Stack};

/// Pushes the table.
pub fn push(stack: Stack) {
    stack.new_table(0, 4);
    functions!(stack,
        "pack" => pack,
        "unpack" => unpack,
        "size" => size,
    );
}

/// Longest integer, in bytes.
const INTEGER_BYTES_MAX: usize = 32;

/// The maximum alignment in C.
const ALIGNMENT_MAX: usize = 8;

/// One item of a format.
struct Item {
    option: u8,
    size: usize,
    /// The padding bytes before it.
    padding: usize,
}

/// A parser for a format string.
struct Format<'s> {
    rest: &'s [u8],
    is_little: bool,
    alignment: usize,
}

impl<'s> Format<'s> {
    fn new(text: &'s [u8]) -> Self {
        Self {
            rest: text,
            is_little: cfg!(target_endian = "little"),
            alignment: 1,
        }
    }

    /// The next item, which follows `total` bytes of data. Options that only affect later items are not returned.
    fn next(&mut self, total: usize) -> Result<Option<Item>, Raise> {
        while let Some((&option, rest)) = self.rest.split_first() {
            self.rest = rest;
            let size = match option {
                0 => return Ok(None),
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'f' => 4,
                b'i' | b'I' => {
                    let size = self.number(4)?;
                    if size > INTEGER_BYTES_MAX {
                        return Err(Raise::placed(format!(
                            "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                        )));
                    }
                    size
                }
                b'c' => self.number(1)?,
                b's' => 0,
                _ => {
                    self.control(option)?;
                    continue;
                }
            };
            let padding = self.padding(total, option, size);
            return Ok(Some(Item {
                option,
                size,
                padding,
            }));
        }
        Ok(None)
    }

    fn control(&mut self, option: u8) -> Result<(), Raise> {
        match option {
            b' ' => {}
            b'>' => self.is_little = false,
            b'<' => self.is_little = true,
            b'!' => {
                let alignment = self.number(ALIGNMENT_MAX)?;
                if !alignment.is_power_of_two() {
                    return Err(Raise::placed(format!(
                        "alignment {alignment} is not a power of 2"
                    )));
                }
                self.alignment = alignment;
            }
            _ => {
                let option = char::from(option);
                let text = format!("invalid format option '{option}'");
                return Err(Raise::Argument(1, text.into()));
            }
        }
        Ok(())
    }

    /// Parses the digits at the current position, or returns `default` if there are none.
    fn number(&mut self, default: usize) -> Result<usize, Raise> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit());
        let (digits, rest) = self.rest.split_at(digits.count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let value = digits.iter().try_fold(0i32, |value, digit| {
            value.checked_mul(10)?.checked_add(i32::from(digit - b'0'))
        });
        match value {
            Some(value) => Ok(value as usize),
            None => Err(Raise::placed("integral size overflow")),
        }
    }

    fn padding(&self, total: usize, option: u8, size: usize) -> usize {
        if size == 0 || option == b'c' {
            return 0;
        }
        let to = size.min(self.alignment);
        (to - (total & (to - 1))) & (to - 1)
    }
}

fn pack(stack: Stack) -> LuaResult {
    let mut format = Format::new(stack.check_bytes(1));
    // SAFETY: packing runs no Lua code, and otherwise accesses only the budget.
    let out = unsafe { text_buffer() };
    out.clear();
    let mut argument: c_int = 1;
    while let Some(item) = format.next(out.len())? {
        spend_on_text(0, out.len())?;
        out.resize(out.len() + item.padding, 0);
        if item.option == b'x' {
            out.push(0);
            continue;
        }
        argument += 1;
        if stack.kind(argument) == LuaType::None {
            // The original library sees a nil after the last argument.
            stack.push_nil();
        }
        match item.option {
            b'f' | b'd' => {
                let value = stack.check_number(argument);
                put_float(value, &item, format.is_little, out);
            }
            b'c' | b's' => put_string(stack, argument, &item, out)?,
            _ => {
                let value = stack.check_number(argument);
                put_integer(value, &item, format.is_little, out);
            }
        }
    }
    stack.push_bytes(out);
    Ok(1)
}

fn put_float(value: f64, item: &Item, is_little: bool, out: &mut Vec<u8>) {
    let start = out.len();
    match item.option {
        b'f' => out.extend_from_slice(&(value as f32).to_le_bytes()),
        _ => out.extend_from_slice(&value.to_le_bytes()),
    }
    if !is_little {
        out[start..].reverse();
    }
}

fn put_integer(value: f64, item: &Item, is_little: bool, out: &mut Vec<u8>) {
    let value = match value < 0.0 {
        true => value as i64 as u64,
        false => value as u64,
    };
    let start = out.len();
    let bytes = value.to_le_bytes().into_iter().chain(std::iter::repeat(0));
    out.extend(bytes.take(item.size));
    if !is_little {
        out[start..].reverse();
    }
}

fn put_string(stack: Stack, at: c_int, item: &Item, out: &mut Vec<u8>) -> Result<(), Raise> {
    let text = stack.check_bytes(at);
    let len = match item.size {
        0 => text.len(),
        size => size,
    };
    let Some(text) = text.get(..len) else {
        return Err(Raise::Argument(at + 1, "string too short".into()));
    };
    out.extend_from_slice(text);
    if item.option == b's' {
        out.push(0);
    }
    Ok(())
}

fn unpack(stack: Stack) -> LuaResult {
    let mut format = Format::new(stack.check_bytes(1));
    let data = stack.check_bytes(2);
    let from = stack.integer_or(3, 1);
    if from < 1 {
        return Err(Raise::Argument(3, "offset must be 1 or greater".into()));
    }
    let too_short = || Raise::Argument(2, "data string too short".into());
    let mut at = from as usize - 1;
    let mut count: c_int = 0;
    while let Some(item) = format.next(at)? {
        at = at.saturating_add(item.padding);
        let rest = data.get(at..).ok_or_else(too_short)?;
        let bytes = rest.get(..item.size).ok_or_else(too_short)?;
        if !stack.has_room(3) {
            return Err(Raise::placed("stack overflow (too many results)"));
        }
        at += item.size;
        match item.option {
            b'x' => continue,
            b'f' | b'd' => stack.push_number(get_float(bytes, format.is_little)),
            b'c' if item.size > 0 => stack.push_bytes(bytes),
            b'c' => {
                // The preceding number is the length, and is not returned as a result.
                let Some(len) = stack.number(-1).filter(|_| count > 0) else {
                    return Err(Raise::placed("format 'c0' needs a previous size"));
                };
                let text = rest.get(..len as usize).ok_or_else(too_short)?;
                stack.pop(1);
                stack.push_bytes(text);
                at += text.len();
                continue;
            }
            b's' => {
                let Some(end) = memchr::memchr(0, rest) else {
                    return Err(Raise::placed("unfinished string in data"));
                };
                stack.push_bytes(&rest[..end]);
                at += end + 1;
            }
            _ => stack.push_number(get_integer(bytes, item.option, format.is_little)),
        }
        count += 1;
    }
    stack.push_number(at as f64 + 1.0);
    Ok(count + 1)
}

fn get_float(bytes: &[u8], is_little: bool) -> f64 {
    let mut copy = [0; 8];
    let copy = &mut copy[..bytes.len()];
    copy.copy_from_slice(bytes);
    if !is_little {
        copy.reverse();
    }
    match <[u8; 4]>::try_from(&*copy) {
        Ok(short) => f64::from(f32::from_le_bytes(short)),
        Err(_) => f64::from_le_bytes((&*copy).try_into().expect("four bytes or eight")),
    }
}

fn get_integer(bytes: &[u8], option: u8, is_little: bool) -> f64 {
    let join = |value: u64, byte: &u8| value << 8 | u64::from(*byte);
    let value = match is_little {
        true => bytes.iter().rev().fold(0, join),
        false => bytes.iter().fold(0, join),
    };
    if option.is_ascii_uppercase() {
        return value as f64;
    }
    let unused = 64 - 8 * bytes.len().min(8) as u32;
    match unused {
        64 => 0.0,
        _ => ((value << unused) as i64 >> unused) as f64,
    }
}

fn size(stack: Stack) -> LuaResult {
    let mut format = Format::new(stack.check_bytes(1));
    let mut total = 0usize;
    while let Some(item) = format.next(total)? {
        let text = match (item.option, item.size) {
            (b's', _) => "option 's' has no fixed size",
            (b'c', 0) => "option 'c0' has no fixed size",
            _ => {
                total += item.padding + item.size;
                continue;
            }
        };
        return Err(Raise::Argument(1, text.into()));
    }
    stack.push_number(total as f64);
    Ok(1)
}

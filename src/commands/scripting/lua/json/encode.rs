//! `cjson.encode`.

use super::super::limits::{cost, cost_of_top, count_work, spend_on_text};
use super::super::running::{text_buffer, with_running};
use super::super::stack::{LuaResult, LuaType, Raise, Stack};
use super::super::text::push_float;
use crate::scripting::lua::json_options::{Invalid, JsonOptions, DEPTH_MAX};

pub fn encode(stack: Stack) -> LuaResult {
    if stack.len() != 1 {
        return Err(Raise::Argument(1, "expected 1 argument".into()));
    }
    let settings = with_running(|script| script.json);
    // SAFETY: encoding runs no Lua code, and otherwise accesses only the budget.
    let out = unsafe { text_buffer() };
    let mut encoder = Encoder {
        stack,
        settings,
        out,
    };
    encoder.out.clear();
    encoder.value(0)?;
    stack.push_bytes(encoder.out);
    Ok(1)
}

struct Encoder<'s, 'o> {
    stack: Stack<'s>,
    settings: JsonOptions,
    out: &'o mut Vec<u8>,
}

impl Encoder<'_, '_> {
    /// Appends the value on top of the stack, without popping it.
    fn value(&mut self, depth: u32) -> Result<(), Raise> {
        let stack = self.stack;
        spend_on_text(cost_of_top(stack), self.out.len())?;
        match stack.kind(-1) {
            LuaType::String => self.string(stack.bytes(-1).unwrap_or_default()),
            LuaType::Number => self.number(stack.number(-1).unwrap_or(0.0))?,
            LuaType::Boolean if stack.truth(-1) => self.out.extend_from_slice(b"true"),
            LuaType::Boolean => self.out.extend_from_slice(b"false"),
            LuaType::Nil => self.out.extend_from_slice(b"null"),
            LuaType::LightUserData if stack.address(-1).is_null() => {
                self.out.extend_from_slice(b"null");
            }
            LuaType::Table => self.table(depth + 1)?,
            _ => return Err(self.refused("type not supported")),
        }
        Ok(())
    }

    fn refused(&self, why: &str) -> Raise {
        let kind = self.stack.kind_name(-1);
        Raise::placed(format!("Cannot serialise {kind}: {why}"))
    }

    fn table(&mut self, depth: u32) -> Result<(), Raise> {
        if depth > self.settings.encode_depth_max.min(DEPTH_MAX) || !self.stack.has_room(3) {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(Raise::placed(text));
        }
        match self.array_len()? {
            Some(len) if len > 0 => self.array(len, depth),
            _ => self.object(depth),
        }
    }

    /// The length of a table that is an array: all keys are positive integers.
    fn array_len(&self) -> Result<Option<usize>, Raise> {
        let stack = self.stack;
        let (mut longest, mut count) = (0.0f64, 0.0f64);
        stack.push_nil();
        while stack.next(-2) {
            let key = stack
                .number(-2)
                .filter(|_| stack.kind(-2) == LuaType::Number);
            match key.filter(|key| *key > 0.0 && key.floor() == *key) {
                Some(key) => longest = longest.max(key),
                None => {
                    stack.pop(2);
                    return Ok(None);
                }
            }
            count += 1.0;
            stack.pop(1);
        }
        let JsonOptions {
            sparse_ratio,
            sparse_safe,
            sparse_convert,
            ..
        } = self.settings;
        let is_sparse = sparse_ratio > 0
            && longest > count * f64::from(sparse_ratio)
            && longest > f64::from(sparse_safe);
        match (is_sparse, sparse_convert) {
            (true, true) => Ok(None),
            (true, false) => Err(self.refused("excessively sparse array")),
            _ => Ok(Some(longest as usize)),
        }
    }

    fn array(&mut self, len: usize, depth: u32) -> Result<(), Raise> {
        self.out.push(b'[');
        for index in 1..=len {
            if index > 1 {
                self.out.push(b',');
            }
            self.stack.raw_get_index(-1, index);
            self.value(depth)?;
            self.stack.pop(1);
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, depth: u32) -> Result<(), Raise> {
        let stack = self.stack;
        self.out.push(b'{');
        let mut is_first = true;
        stack.push_nil();
        while stack.next(-2) {
            if !is_first {
                self.out.push(b',');
            }
            is_first = false;
            match stack.kind(-2) {
                LuaType::String => {
                    count_work(cost(stack.raw_len(-2)));
                    self.string(stack.bytes(-2).unwrap_or_default());
                }
                LuaType::Number => {
                    self.out.push(b'"');
                    self.number(stack.number(-2).unwrap_or(0.0))?;
                    self.out.push(b'"');
                }
                _ => {
                    stack.pop(1);
                    return Err(self.refused("table key must be a number or string"));
                }
            }
            self.out.push(b':');
            self.value(depth)?;
            stack.pop(1);
        }
        self.out.push(b'}');
        Ok(())
    }

    fn number(&mut self, value: f64) -> Result<(), Raise> {
        if !value.is_finite() {
            match self.settings.encode_invalid {
                Invalid::Refused => {
                    return Err(Raise::placed(
                        "Cannot serialise number: must not be NaN or Inf",
                    ))
                }
                Invalid::Null => {
                    self.out.extend_from_slice(b"null");
                    return Ok(());
                }
                // The sign of a NaN is meaningless.
                Invalid::Written if value.is_nan() => {
                    self.out.extend_from_slice(b"nan");
                    return Ok(());
                }
                Invalid::Written => {}
            }
        }
        push_float(value, self.settings.precision, self.out);
        Ok(())
    }

    fn string(&mut self, text: &[u8]) {
        self.out.push(b'"');
        for &byte in text {
            let short = match byte {
                b'"' | b'\\' | b'/' => byte,
                8 => b'b',
                b'\t' => b't',
                b'\n' => b'n',
                12 => b'f',
                b'\r' => b'r',
                0..=31 | 127 => {
                    let escape = format!("\\u{byte:04x}");
                    self.out.extend_from_slice(escape.as_bytes());
                    continue;
                }
                _ => {
                    self.out.push(byte);
                    continue;
                }
            };
            self.out.extend_from_slice(&[b'\\', short]);
        }
        self.out.push(b'"');
    }
}

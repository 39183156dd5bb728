//! Finds one field of a JSON object without parsing the others. Invalid JSON has no fields.

use std::borrow::Cow;

use super::operand::{read_number, Operand};

/// The maximum nesting of lists. No practical filter compares anything deeper.
const DEPTH_MAX: usize = 16;

/// The value of a field: a string, a number, a boolean as 1 or 0, null, or a list of these. `None` if it is an object
/// or is missing.
pub fn field<'a>(json: &'a [u8], name: &[u8]) -> Option<Operand<'a>> {
    let mut reader = JsonReader { rest: json };
    reader.expect(b'{')?;
    loop {
        let key = reader.text()?;
        reader.expect(b':')?;
        if key == name {
            return reader.value(0);
        }
        reader.skip()?;
        reader.expect(b',')?;
    }
}

struct JsonReader<'a> {
    rest: &'a [u8],
}

impl<'a> JsonReader<'a> {
    /// Skips whitespace and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        // C's `isspace` includes the vertical tab.
        let is_space = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0x0B;
        let start = self.rest.iter().position(|byte| !is_space(byte))?;
        self.rest = &self.rest[start..];
        self.rest.first().copied()
    }

    fn expect(&mut self, wanted: u8) -> Option<()> {
        (self.peek()? == wanted).then(|| self.rest = &self.rest[1..])
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(taken)
    }

    /// The raw contents of a quoted string, without unescaping.
    fn text(&mut self) -> Option<&'a [u8]> {
        self.expect(b'"')?;
        let mut at = 0;
        loop {
            match self.rest.get(at)? {
                b'"' => break,
                b'\\' => at += 2,
                _ => at += 1,
            }
        }
        let text = self.take(at)?;
        self.take(1)?;
        Some(text)
    }

    fn number(&mut self) -> Option<&'a [u8]> {
        let is_part = |byte: &u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
        let end = self.rest.iter().position(|byte| !is_part(byte));
        let number = self.take(end.unwrap_or(self.rest.len()))?;
        (!number.is_empty()).then_some(number)
    }

    /// Skips a value.
    fn skip(&mut self) -> Option<()> {
        match self.peek()? {
            b'"' => self.text().map(drop),
            b'{' => self.skip_to(b'{', b'}'),
            b'[' => self.skip_to(b'[', b']'),
            b't' | b'f' | b'n' => self.word().map(drop),
            _ => self.number().map(drop),
        }
    }

    fn skip_to(&mut self, open: u8, close: u8) -> Option<()> {
        let mut depth = 0;
        loop {
            let byte = self.peek()?;
            if byte == b'"' {
                self.text()?;
                continue;
            }
            self.take(1)?;
            if byte == open {
                depth += 1;
            } else if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Some(());
                }
            }
        }
    }

    fn word(&mut self) -> Option<Operand<'a>> {
        let words = [
            (&b"true"[..], Operand::Number(1.0)),
            (b"false", Operand::Number(0.0)),
            (b"null", Operand::Null),
        ];
        let mut words = words.into_iter();
        let (word, value) = words.find(|(word, _)| self.rest.starts_with(word))?;
        self.take(word.len())?;
        let ends = |byte: &u8| byte.is_ascii_whitespace() || b",]}".contains(byte);
        self.rest.first().is_none_or(ends).then_some(value)
    }

    fn value(&mut self, depth: usize) -> Option<Operand<'a>> {
        match self.peek()? {
            b'"' => self.text().map(|text| Operand::Text(plain(text))),
            b'[' if depth < DEPTH_MAX => self.list(depth),
            b't' | b'f' | b'n' => self.word(),
            b'0'..=b'9' | b'-' | b'+' => read_number(self.number()?).map(Operand::Number),
            _ => None,
        }
    }

    fn list(&mut self, depth: usize) -> Option<Operand<'a>> {
        self.expect(b'[')?;
        let mut elements = Vec::new();
        if self.peek()? == b']' {
            return Some(Operand::List(elements.into()));
        }
        loop {
            elements.push(self.value(depth + 1)?);
            match self.peek()? {
                b',' => self.take(1)?,
                b']' => break,
                _ => return None,
            };
        }
        self.take(1)?;
        Some(Operand::List(elements.into()))
    }
}

/// Unescapes a string. Unicode escapes (`\u0041`) are not supported.
fn plain(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return Cow::Borrowed(text);
    }
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        plain.push(match byte {
            b'\\' => match bytes.next() {
                Some(b'n') => b'\n',
                Some(b'r') => b'\r',
                Some(b't') => b'\t',
                Some(other) => *other,
                None => break,
            },
            _ => *byte,
        });
    }
    Cow::Owned(plain)
}

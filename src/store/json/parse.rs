//! Validates JSON text (RFC 8259) and rewrites it in canonical form. Error messages are those of Redis.

use std::ops::{Deref, Range};

use super::text::{needs_escape, push_escaped, SHORT_ESCAPES};
use super::{FloatType, Json, Number, BYTES_MAX, DEPTH_MAX};

/// Up to this many keys are compared in pairs to find duplicates; more are sorted.
const PAIRWISE_KEYS_MAX: usize = 16;
/// Any integer of this many digits fits in 64 bits.
const SAFE_DIGITS: usize = 18;

#[derive(Clone, Debug)]
pub struct Parsed {
    pub value: Json,
    /// How deeply its containers are nested; 0 for a scalar.
    pub depth: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason} at line {line} column {column}")]
pub struct ParseError {
    reason: &'static str,
    line: usize,
    column: usize,
}

pub(super) fn parse(
    input: impl Deref<Target = [u8]>,
    floats: Option<FloatType>,
) -> Result<Parsed, ParseError> {
    let (text, depth) = canonical(&input, floats)?;
    // Otherwise a document would be in memory three times.
    drop(input);
    let value = Json::from_text(&text);
    Ok(Parsed { value, depth })
}

/// The canonical text and its depth.
fn canonical(input: &[u8], floats: Option<FloatType>) -> Result<(Vec<u8>, usize), ParseError> {
    let mut parser = Parser {
        input,
        at: 0,
        out: Vec::with_capacity(input.len().min(BYTES_MAX)),
        members: Vec::new(),
        floats,
    };
    let depth = parser.document().map_err(|reason| {
        let read = &input[..parser.at.min(input.len())];
        ParseError {
            reason,
            line: 1 + memchr::memchr_iter(b'\n', read).count(),
            column: read.len() - memchr::memrchr(b'\n', read).map_or(0, |at| at + 1),
        }
    })?;
    Ok((parser.out, depth))
}

type Outcome<T = ()> = Result<T, &'static str>;

const EOF_IN_VALUE: &str = "EOF while parsing a value";
const EOF_IN_STRING: &str = "EOF while parsing a string";
const EOF_IN_OBJECT: &str = "EOF while parsing an object";
const BAD_ESCAPE: &str = "invalid escape";
const BAD_NUMBER: &str = "invalid number";
const TOO_LARGE: &str = "document size limit of 256 MiB exceeded";

struct Parser<'a> {
    input: &'a [u8],
    /// How many bytes have been consumed. An error is reported at the last of them.
    at: usize,
    out: Vec<u8>,
    /// The members of the objects that are open.
    members: Vec<Member>,
    /// The precision of arrays of numbers.
    floats: Option<FloatType>,
}

/// Offsets in the output, which is limited to far less than 4 GiB.
#[derive(Clone, Copy)]
struct Member {
    start: u32,
    key_end: u32,
    end: u32,
    depth: u8,
}

impl Member {
    fn key(self) -> Range<usize> {
        self.start as usize..self.key_end as usize
    }
}

impl Parser<'_> {
    fn document(&mut self) -> Outcome<usize> {
        if let Err(error) = std::str::from_utf8(self.input) {
            self.at = error.valid_up_to() + 1;
            return Err("invalid unicode code point");
        }
        let first = self.token().ok_or(EOF_IN_VALUE)?;
        let depth = self.value(first, 0)?;
        self.token()
            .map_or(Ok(depth), |_| Err("trailing characters"))
    }

    #[inline]
    fn byte(&mut self) -> Option<u8> {
        let byte = *self.input.get(self.at)?;
        self.at += 1;
        Some(byte)
    }

    /// Consumes the next byte that is not whitespace.
    #[inline]
    fn token(&mut self) -> Option<u8> {
        std::iter::from_fn(|| self.byte()).find(|it| !matches!(it, b' ' | b'\n' | b'\t' | b'\r'))
    }

    /// Consumes the next byte if it is one of these.
    #[inline]
    fn skip(&mut self, any_of: &[u8]) -> bool {
        let is_there = (self.input.get(self.at)).is_some_and(|byte| any_of.contains(byte));
        self.at += usize::from(is_there);
        is_there
    }

    /// Parses the value that starts with the consumed byte `first`, and returns its depth.
    fn value(&mut self, first: u8, level: usize) -> Outcome<usize> {
        let depth = match first {
            b'[' | b'{' if level == DEPTH_MAX => return Err("recursion limit exceeded"),
            b'[' => self.array(level + 1)? + 1,
            b'{' => self.object(level + 1)? + 1,
            b'"' => self.string().map(|()| 0)?,
            b'n' => self.word(b"null").map(|()| 0)?,
            b't' => self.word(b"true").map(|()| 0)?,
            b'f' => self.word(b"false").map(|()| 0)?,
            b'-' | b'0'..=b'9' => self.number().map(|()| 0)?,
            _ => return Err("expected value"),
        };
        match self.out.len() <= BYTES_MAX {
            true => Ok(depth),
            false => Err(TOO_LARGE),
        }
    }

    /// Returns the greatest depth among the elements.
    fn array(&mut self, level: usize) -> Outcome<usize> {
        const EOF: &str = "EOF while parsing a list";
        self.out.push(b'[');
        let start = self.out.len();
        let (mut depth, mut next) = (0, self.token().ok_or(EOF)?);
        while next != b']' {
            depth = depth.max(self.value(next, level)?);
            next = self.after_member(b']', EOF, "expected `,` or `]`")?;
        }
        if let (Some(floats), 0) = (self.floats, depth) {
            self.round(start, floats)?;
        }
        self.out.push(b']');
        Ok(depth)
    }

    /// Rounds the elements from `self.out[start]` on, if all of them are numbers.
    fn round(&mut self, start: usize, floats: FloatType) -> Outcome {
        let is_numeric = |byte: &u8| byte.is_ascii_digit() || b"+-.e,".contains(byte);
        if self.out.len() == start || !self.out[start..].iter().all(is_numeric) {
            return Ok(());
        }
        let elements = String::from_utf8(self.out.split_off(start)).map_err(|_| BAD_NUMBER)?;
        for element in elements.split(',') {
            let rounded = element.parse().ok().and_then(|it| floats.round(it));
            let write = |it| Number::Float(it).with_text(|text| self.out.extend_from_slice(text));
            rounded.and_then(write).ok_or(floats.out_of_range())?;
            self.out.push(b',');
        }
        self.out.pop();
        Ok(())
    }

    /// Returns the greatest depth among the members.
    fn object(&mut self, level: usize) -> Outcome<usize> {
        self.out.push(b'{');
        let (first, mut next) = (self.members.len(), self.token().ok_or(EOF_IN_OBJECT)?);
        while next != b'}' {
            if next != b'"' {
                return Err("key must be a string");
            }
            let start = self.out.len() as u32;
            self.string()?;
            let key_end = self.out.len() as u32;
            if self.token().ok_or(EOF_IN_OBJECT)? != b':' {
                return Err("expected `:`");
            }
            self.out.push(b':');
            next = self.token().ok_or(EOF_IN_VALUE)?;
            let depth = self.value(next, level)? as u8;
            self.members.push(Member {
                start,
                key_end,
                end: self.out.len() as u32,
                depth,
            });
            next = self.after_member(b'}', EOF_IN_OBJECT, "expected `,` or `}`")?;
        }
        self.drop_duplicates(first);
        self.out.push(b'}');
        let depths = self.members.drain(first..).map(|member| member.depth);
        Ok(depths.max().map_or(0, usize::from))
    }

    /// Consumes and returns `close`, or else a comma and the first byte of the next member.
    fn after_member(&mut self, close: u8, eof: &'static str, other: &'static str) -> Outcome<u8> {
        match self.token().ok_or(eof)? {
            b',' => self.out.push(b','),
            byte if byte == close => return Ok(close),
            _ => return Err(other),
        }
        let next = self.token().ok_or(EOF_IN_VALUE)?;
        (next != close).then_some(next).ok_or("trailing comma")
    }

    /// Rewrites the object whose members start at `self.members[first]`, if it has equal keys.
    fn drop_duplicates(&mut self, first: usize) {
        let (members, out) = (&mut self.members[first..], &self.out);
        let is_same = |a: &Member, b: &Member| out[a.key()] == out[b.key()];
        let is_repeated = |at: usize| members[..at].iter().any(|it| is_same(it, &members[at]));
        if members.len() <= PAIRWISE_KEYS_MAX && !(1..members.len()).any(is_repeated) {
            return;
        }
        let start = members[0].start as usize;
        members.sort_unstable_by_key(|member| (&out[member.key()], member.start));
        if !members.windows(2).any(|pair| is_same(&pair[0], &pair[1])) {
            return;
        }
        let groups = members.chunk_by(is_same);
        let mut kept: Vec<_> = groups.map(|it| (it[0].start, it[it.len() - 1])).collect();
        kept.sort_unstable_by_key(|(place, _)| *place);
        let text_of = |(_, it): &(u32, Member)| &out[it.start as usize..it.end as usize];
        let text = kept.iter().map(text_of).collect::<Vec<_>>().join(&b',');
        self.out.truncate(start);
        self.out.extend(text);
        self.members.truncate(first);
        self.members.extend(kept.iter().map(|(_, member)| member));
    }

    fn word(&mut self, word: &[u8]) -> Outcome {
        for expected in &word[1..] {
            if self.byte().ok_or(EOF_IN_VALUE)? != *expected {
                return Err("expected ident");
            }
        }
        self.out.extend_from_slice(word);
        Ok(())
    }

    fn number(&mut self) -> Outcome {
        self.at -= 1;
        let start = self.at;
        self.skip(b"-");
        let digits = self.digits()?;
        if digits > 1 && self.input[self.at - digits] == b'0' {
            self.at -= digits - 2;
            return Err(BAD_NUMBER);
        }
        let integer_end = self.at;
        if self.skip(b".") {
            self.digits()?;
        }
        if self.skip(b"eE") {
            self.skip(b"+-");
            self.digits()?;
        }
        let (text, out) = (&self.input[start..self.at], &mut self.out);
        let is_integer = self.at == integer_end && text != b"-0";
        if is_integer && digits <= SAFE_DIGITS {
            out.extend_from_slice(text);
            return Ok(());
        }
        let text = std::str::from_utf8(text).map_err(|_| BAD_NUMBER)?;
        let mut write = |number: Number| number.with_text(|text| out.extend_from_slice(text));
        let integer = is_integer.then(|| text.parse().ok()).flatten();
        (integer.and_then(|integer| write(Number::Integer(integer))))
            .or_else(|| write(Number::Float(text.parse().ok()?)))
            .ok_or("number out of range")
    }

    /// Consumes at least one digit, and returns how many.
    fn digits(&mut self) -> Outcome<usize> {
        let rest = self.input[self.at..].iter();
        let count = rest.take_while(|byte| byte.is_ascii_digit()).count();
        self.at += count;
        match count {
            0 => Err(self.byte().map_or(EOF_IN_VALUE, |_| BAD_NUMBER)),
            _ => Ok(count),
        }
    }

    /// Parses a string whose opening quote has been consumed.
    fn string(&mut self) -> Outcome {
        self.out.push(b'"');
        loop {
            let rest = &self.input[self.at..];
            let plain = rest.iter().take_while(|it| !needs_escape(**it)).count();
            if self.out.len() + plain > BYTES_MAX {
                return Err(TOO_LARGE);
            }
            self.out.extend_from_slice(&rest[..plain]);
            self.at += plain;
            match self.byte().ok_or(EOF_IN_STRING)? {
                b'"' => break,
                b'\\' => {
                    let character = self.escape()?;
                    for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                        push_escaped(byte, &mut self.out);
                    }
                }
                _ => {
                    return Err("control character (\\u0000-\\u001F) found while parsing a string")
                }
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    /// The character that follows a backslash.
    fn escape(&mut self) -> Outcome<char> {
        const LONE: &str = "lone leading surrogate in hex escape";
        match self.byte().ok_or(EOF_IN_STRING)? {
            b'/' => Ok('/'),
            b'u' => {
                let first = self.code_unit()?;
                let mut second = None;
                if (0xD800..0xDC00).contains(&first) {
                    if !(self.skip(b"\\") && self.skip(b"u")) {
                        return Err("unexpected end of hex escape");
                    }
                    second = Some(self.code_unit()?);
                }
                let mut decoded = char::decode_utf16([first].into_iter().chain(second));
                decoded.next().and_then(Result::ok).ok_or(LONE)
            }
            letter => {
                let short = SHORT_ESCAPES.iter().find(|it| it.0 == letter);
                short.map(|it| char::from(it.1)).ok_or(BAD_ESCAPE)
            }
        }
    }

    fn code_unit(&mut self) -> Outcome<u16> {
        (0..4).try_fold(0, |unit, _| {
            let digit = char::from(self.byte().ok_or(EOF_IN_STRING)?).to_digit(16);
            Ok(unit << 4 | digit.ok_or(BAD_ESCAPE)? as u16)
        })
    }
}

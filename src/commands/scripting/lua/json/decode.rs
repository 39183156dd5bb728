//! `cjson.decode`.

use super::super::running::{text_buffer, with_running};
use super::super::stack::{LuaResult, Raise, Stack};
use super::super::text::parse_float;
use crate::scripting::lua::json_options::{JsonOptions, DEPTH_MAX};

pub fn decode(stack: Stack) -> LuaResult {
    if stack.len() != 1 {
        return Err(Raise::Argument(1, "expected 1 argument".into()));
    }
    let text = stack.check_bytes(1);
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err(Raise::placed(
            "JSON parser does not support UTF-16 or UTF-32",
        ));
    }
    let mut decoder = Decoder {
        stack,
        text,
        at: 0,
        depth: 0,
        settings: with_running(|script| script.json),
    };
    let first = decoder.next();
    decoder.value(first)?;
    match decoder.next() {
        (Token::End, _) => Ok(1),
        other => Err(expected("the end", other)),
    }
}

/// A JSON token.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    /// Its bytes are in the text buffer of the script.
    String,
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Bad(&'static str),
}

impl Token {
    fn name(self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::String => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Bad(why) => why,
        }
    }
}

/// A token and where it begins.
type Placed = (Token, usize);

fn expected(what: &str, (found, at): Placed) -> Raise {
    let (found, at) = (found.name(), at + 1);
    Raise::placed(format!(
        "Expected {what} but found {found} at character {at}"
    ))
}

struct Decoder<'s> {
    stack: Stack<'s>,
    text: &'s [u8],
    at: usize,
    depth: u32,
    settings: JsonOptions,
}

impl Decoder<'_> {
    /// Pushes the value that begins with a token.
    fn value(&mut self, (token, at): Placed) -> Result<(), Raise> {
        match token {
            Token::String => self.push_string(),
            Token::Number(value) => self.stack.push_number(value),
            Token::Boolean(value) => self.stack.push_bool(value),
            Token::Null => self.stack.push_null(),
            Token::ObjectBegin => self.object()?,
            Token::ArrayBegin => self.array()?,
            _ => return Err(expected("value", (token, at))),
        }
        Ok(())
    }

    /// Pushes the bytes of the last [`Token::String`].
    fn push_string(&self) {
        // SAFETY: the buffer is used only for this copy, which runs no Lua code.
        self.stack.push_bytes(unsafe { text_buffer() });
    }

    fn descend(&mut self) -> Result<(), Raise> {
        self.depth += 1;
        if self.depth > self.settings.decode_depth_max.min(DEPTH_MAX) || !self.stack.has_room(3) {
            return Err(Raise::placed(format!(
                "Found too many nested data structures ({}) at character {}",
                self.depth, self.at
            )));
        }
        Ok(())
    }

    fn object(&mut self) -> Result<(), Raise> {
        self.descend()?;
        self.stack.new_table(0, 0);
        let mut key = self.next();
        if key.0 == Token::ObjectEnd {
            self.depth -= 1;
            return Ok(());
        }
        loop {
            if key.0 != Token::String {
                return Err(expected("object key string", key));
            }
            self.push_string();
            let colon = self.next();
            if colon.0 != Token::Colon {
                return Err(expected("colon", colon));
            }
            let value = self.next();
            self.value(value)?;
            self.stack.raw_set(-3);
            match self.next() {
                (Token::ObjectEnd, _) => break,
                (Token::Comma, _) => key = self.next(),
                other => return Err(expected("comma or object end", other)),
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn array(&mut self) -> Result<(), Raise> {
        self.descend()?;
        self.stack.new_table(0, 0);
        let mut value = self.next();
        if value.0 == Token::ArrayEnd {
            self.depth -= 1;
            return Ok(());
        }
        for index in 1.. {
            self.value(value)?;
            self.stack.raw_set_index(-2, index);
            match self.next() {
                (Token::ArrayEnd, _) => break,
                (Token::Comma, _) => value = self.next(),
                other => return Err(expected("comma or array end", other)),
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn next(&mut self) -> Placed {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        let begin = self.at;
        let Some(&byte) = self.text.get(begin) else {
            return (Token::End, begin);
        };
        let sign = match byte {
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ArrayBegin,
            b']' => Token::ArrayEnd,
            b':' => Token::Colon,
            b',' => Token::Comma,
            // Like the original cjson, treat the input as a C string.
            0 => return (Token::End, begin),
            b'"' => {
                let token = self.string();
                // Report a bad string at the position of the error.
                let at = match token {
                    Token::Bad(_) => self.at,
                    _ => begin,
                };
                return (token, at);
            }
            _ => return (self.word_or_number(), begin),
        };
        self.at += 1;
        (sign, begin)
    }

    fn word_or_number(&mut self) -> Token {
        let rest = &self.text[self.at..];
        let is_invalid = is_invalid_number(rest);
        if matches!(rest[0], b'-' | b'0'..=b'9') {
            if is_invalid && !self.settings.decode_invalid {
                return Token::Bad("invalid number");
            }
            return self.number();
        }
        let words = [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ];
        for (word, token) in words {
            if rest.starts_with(word) {
                self.at += word.len();
                return token;
            }
        }
        match self.settings.decode_invalid && is_invalid {
            true => self.number(),
            false => Token::Bad("invalid token"),
        }
    }

    fn number(&mut self) -> Token {
        match parse_float(&self.text[self.at..]) {
            Some((value, len)) => {
                self.at += len;
                Token::Number(value)
            }
            None => Token::Bad("invalid number"),
        }
    }

    /// Decodes a string into the text buffer.
    fn string(&mut self) -> Token {
        // SAFETY: no Lua code runs, and nothing else accesses the script, while it is in use.
        let buffer = unsafe { text_buffer() };
        buffer.clear();
        self.at += 1;
        loop {
            let Some(&byte) = self.text.get(self.at).filter(|byte| **byte != 0) else {
                return Token::Bad("unexpected end of string");
            };
            match byte {
                b'"' => break,
                b'\\' => match self.escape(buffer) {
                    Ok(len) => self.at += len,
                    Err(why) => return Token::Bad(why),
                },
                _ => {
                    buffer.push(byte);
                    self.at += 1;
                }
            }
        }
        self.at += 1;
        Token::String
    }

    /// Appends the decoded escape sequence at the current position, and returns its length in the input.
    fn escape(&self, out: &mut Vec<u8>) -> Result<usize, &'static str> {
        let text = &self.text[self.at..];
        let plain = match text.get(1) {
            Some(&byte @ (b'"' | b'\\' | b'/')) => byte,
            Some(b'b') => 8,
            Some(b'f') => 12,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'u') => {
                let (letter, len) = unicode(text).ok_or("invalid unicode escape code")?;
                out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(len);
            }
            _ => return Err("invalid escape code"),
        };
        out.push(plain);
        Ok(2)
    }
}

/// Decodes a `\u` escape or a surrogate pair of them. Returns the character and the length in the input.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at + 2..at + 6)?;
        let is_escape = text[at..].starts_with(b"\\u") && digits.iter().all(u8::is_ascii_hexdigit);
        let digits = std::str::from_utf8(digits).ok()?;
        u32::from_str_radix(digits, 16).ok().filter(|_| is_escape)
    };
    let first = unit(0)?;
    if let Some(letter) = char::from_u32(first) {
        return Some((letter, 6));
    }
    let second = unit(6)?;
    let is_pair = (0xD800..0xDC00).contains(&first) && (0xDC00..0xE000).contains(&second);
    let letter = 0x1_0000 + ((first & 0x3FF) << 10) + (second & 0x3FF);
    char::from_u32(letter)
        .filter(|_| is_pair)
        .map(|letter| (letter, 12))
}

/// Whether `text` starts with a number in a notation that JSON does not allow.
fn is_invalid_number(text: &[u8]) -> bool {
    let text = match text {
        [b'+', ..] => return true,
        [b'-', text @ ..] => text,
        text => text,
    };
    match text {
        [b'0', next, ..] => matches!(next, b'x' | b'X' | b'0'..=b'9'),
        [b'0'..=b'9', ..] => false,
        _ => {
            let begins_with = |word: &[u8]| {
                let start = text.get(..word.len());
                start.is_some_and(|start| start.eq_ignore_ascii_case(word))
            };
            begins_with(b"inf") || begins_with(b"nan")
        }
    }
}

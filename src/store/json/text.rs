//! Reads and edits canonical JSON text, which it trusts to be valid.
//!
//! Canonical text has no whitespace, no duplicate keys, and one spelling for each string and number:
//! the one that Redis prints. Scalars and keys are thus equal if their bytes are.

use std::borrow::Cow;
use std::ops::Range;

use smallvec::SmallVec;

use super::{Edit, Json, Step, TEXT_BYTES_MAX};

/// The letters after a backslash, and the bytes that they stand for.
pub(super) const SHORT_ESCAPES: [(u8, u8); 7] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'b', 8),
    (b'f', 12),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
];

/// Escapes a string as in canonical text, without the quotes.
pub fn escape(string: &[u8]) -> Cow<'_, [u8]> {
    if !string.iter().copied().any(needs_escape) {
        return Cow::Borrowed(string);
    }
    let mut out = Vec::with_capacity(string.len() + 8);
    string.iter().for_each(|byte| push_escaped(*byte, &mut out));
    Cow::Owned(out)
}

/// The inverse of [`escape`].
pub fn unescape(escaped: &[u8]) -> Cow<'_, [u8]> {
    let (mut out, mut rest) = (Vec::new(), escaped);
    while let Some(at) = memchr::memchr(b'\\', rest) {
        out.extend_from_slice(&rest[..at]);
        let digit = |at: usize| char::from(rest[at]).to_digit(16).unwrap_or(0) as u8;
        let (byte, len) = match SHORT_ESCAPES.iter().find(|it| it.0 == rest[at + 1]) {
            Some((_, byte)) => (*byte, 2),
            None => (digit(at + 4) << 4 | digit(at + 5), 6),
        };
        out.push(byte);
        rest = &rest[at + len..];
    }
    if out.is_empty() {
        return Cow::Borrowed(escaped);
    }
    out.extend_from_slice(rest);
    Cow::Owned(out)
}

#[inline]
pub(super) fn needs_escape(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

pub(super) fn push_escaped(byte: u8, out: &mut Vec<u8>) {
    if !needs_escape(byte) {
        return out.push(byte);
    }
    let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
    match SHORT_ESCAPES.iter().find(|it| it.1 == byte) {
        Some((letter, _)) => out.extend([b'\\', *letter]),
        None => out.extend([b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]),
    }
}

#[inline]
pub(super) fn is_container(text: &[u8]) -> bool {
    matches!(text.first(), Some(b'[' | b'{'))
}

/// The length of the value with which `text` starts; `None` if a string or container does not end in it.
#[inline]
pub(super) fn value_len(text: &[u8]) -> Option<usize> {
    match text.first()? {
        b'"' => string_end(text, 0),
        b'[' | b'{' => container_len(text),
        _ => {
            let end = text.iter().position(|it| matches!(it, b',' | b']' | b'}'));
            Some(end.unwrap_or(text.len()))
        }
    }
}

/// The offset after the string whose opening quote is at `start`.
#[inline]
fn string_end(text: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        if text[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

fn container_len(text: &[u8]) -> Option<usize> {
    let (mut at, mut depth) = (0, 0usize);
    loop {
        match text.get(at)? {
            b'"' => at = string_end(text, at)? - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' if depth == 1 => return Some(at + 1),
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
}

/// The length of the `"key":` with which a member of an object starts; 0 in an array.
#[inline]
pub(super) fn label_len(member: &[u8], is_object: bool) -> usize {
    match is_object {
        true => string_end(member, 0).expect("a key ends") + 1,
        false => 0,
    }
}

/// `"key":`
pub(super) fn label_of(key: &[u8]) -> Vec<u8> {
    [b"\"", key, b"\":"].concat()
}

/// The inverse of [`label_of`]; empty for the empty label of an array's element.
#[inline]
pub(super) fn key_of(label: &[u8]) -> &[u8] {
    match label {
        [_, key @ .., _, _] => key,
        _ => &[],
    }
}

/// The position of a member in the text of its container.
pub(super) struct Span {
    pub label: Range<usize>,
    pub value: Range<usize>,
}

/// The members of a container.
#[derive(Clone)]
pub(super) struct Spans<'a> {
    pub text: &'a [u8],
    at: usize,
}

impl<'a> Spans<'a> {
    /// Yields nothing for a scalar.
    #[inline]
    pub fn new(text: &'a [u8]) -> Self {
        let at = if is_container(text) { 1 } else { text.len() };
        Self { text, at }
    }
}

impl Iterator for Spans<'_> {
    type Item = Span;

    #[inline]
    fn next(&mut self) -> Option<Span> {
        let (text, start) = (self.text, self.at);
        if start + 1 >= text.len() {
            return None;
        }
        let value_start = start + label_len(&text[start..], text[0] == b'{');
        let end = value_start + value_len(&text[value_start..])?;
        self.at = end + 1;
        let (label, value) = (start..value_start, value_start..end);
        Some(Span { label, value })
    }
}

#[inline]
pub(super) fn find(text: &[u8], step: Step<'_>) -> Option<Span> {
    match (text[0], step) {
        (b'{', Step::Key(key)) => {
            Spans::new(text).find(|it| key_of(&text[it.label.clone()]) == key)
        }
        (b'[', Step::Index(index)) => Spans::new(text).nth(index),
        _ => None,
    }
}

/// `text` with an edit applied to the container that `steps` lead to.
pub(super) fn edit(text: &[u8], steps: &[Step<'_>], edit: &Edit<'_>) -> Json {
    let within = steps.iter().fold(0..text.len(), |outer, step| {
        let span = find(&text[outer.clone()], *step).expect("the location exists");
        outer.start + span.value.start..outer.start + span.value.end
    });
    let container = &text[within.clone()];
    let end = container.len() - 1;
    // The byte range of the members to remove, excluding the surrounding commas.
    let (gone, label, values) = match *edit {
        Edit::Member(key, value) => {
            let values = value.map_or(&[][..], std::slice::from_ref);
            let span = find(container, Step::Key(key));
            let gone = span.map_or(end..end, |it| it.label.start..it.value.end);
            (gone, Some(key), values)
        }
        Edit::Elements(ref range, values) => {
            let mut spans = Spans::new(container).skip(range.start).peekable();
            let start = spans.peek().map_or(end, |it| it.value.start);
            let last = spans.take(range.len()).last();
            (start..last.map_or(start, |it| it.value.end), None, values)
        }
    };
    let (before, after) = (&container[1..gone.start], &container[gone.end..end]);
    let mut out = SmallVec::<[u8; 2 * TEXT_BYTES_MAX]>::from_slice(&text[..=within.start]);
    let first = out.len();
    let separate = |out: &mut SmallVec<_>| out.extend((out.len() > first).then_some(b','));
    out.extend_from_slice(before.strip_suffix(b",").unwrap_or(before));
    for value in values {
        separate(&mut out);
        for part in label.iter().flat_map(|key| [b"\"", *key, b"\":"]) {
            out.extend_from_slice(part);
        }
        out.extend_from_slice(&value.root().to_text());
    }
    if !after.is_empty() {
        separate(&mut out);
        out.extend_from_slice(after.strip_prefix(b",").unwrap_or(after));
    }
    out.extend_from_slice(&text[within.end - 1..]);
    Json::from_text(&out)
}

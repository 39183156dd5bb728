//! Read access to a value within a document, whatever its layout.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::large::Large;
use super::rope::Slots;
use super::text::{self, Spans};
use super::{Json, Location, Step};

/// A borrowed JSON value.
#[derive(Clone, Copy, Debug)]
pub struct JsonRef<'a>(Layout<'a>);

#[derive(Clone, Copy, Debug)]
enum Layout<'a> {
    Text(&'a [u8]),
    Large(&'a Large),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Null,
    Boolean,
    /// A number without a fraction or an exponent that fits in 64 bits, signed or not.
    Integer,
    Float,
    String,
    Array,
    Object,
}

#[derive(Clone, Copy, Debug)]
pub enum Number {
    /// From `i64::MIN` to `u64::MAX`.
    Integer(i128),
    Float(f64),
}

/// The members of a container in their order, each with the step that leads to it.
pub struct Members<'a> {
    source: Source<'a>,
    is_object: bool,
    index: usize,
}

enum Source<'a> {
    Text(Spans<'a>),
    Large(Slots<'a>),
}

impl<'a> JsonRef<'a> {
    #[inline]
    pub(super) fn of_text(text: &'a [u8]) -> Self {
        Self(Layout::Text(text))
    }

    #[inline]
    pub(super) fn of_large(large: &'a Large) -> Self {
        Self(Layout::Large(large))
    }

    #[inline]
    pub fn kind(self) -> Kind {
        match self.0 {
            Layout::Large(large) if large.is_object() => Kind::Object,
            Layout::Large(_) | Layout::Text([b'[', ..]) => Kind::Array,
            Layout::Text([b'{', ..]) => Kind::Object,
            Layout::Text([b'"', ..]) => Kind::String,
            Layout::Text([b'n', ..]) => Kind::Null,
            Layout::Text([b't' | b'f', ..]) => Kind::Boolean,
            Layout::Text(text) if text.iter().any(|it| matches!(it, b'.' | b'e')) => Kind::Float,
            Layout::Text(_) => Kind::Integer,
        }
    }

    pub fn as_bool(self) -> Option<bool> {
        match self.0 {
            Layout::Text(b"true") => Some(true),
            Layout::Text(b"false") => Some(false),
            _ => None,
        }
    }

    pub fn as_number(self) -> Option<Number> {
        let Layout::Text(digits @ [b'-' | b'0'..=b'9', ..]) = self.0 else {
            return None;
        };
        let digits = std::str::from_utf8(digits).ok()?;
        match self.kind() {
            Kind::Integer => digits.parse().ok().map(Number::Integer),
            _ => digits.parse().ok().map(Number::Float),
        }
    }

    /// The UTF-8 bytes of a string.
    pub fn as_string(self) -> Option<Cow<'a, [u8]>> {
        self.escaped().map(text::unescape)
    }

    pub(super) fn escaped(self) -> Option<&'a [u8]> {
        match self.0 {
            Layout::Text([b'"', escaped @ .., _]) => Some(escaped),
            _ => None,
        }
    }

    /// `None` for a scalar.
    pub fn member_count(self) -> Option<usize> {
        match self.0 {
            Layout::Text(text) => text::is_container(text).then(|| Spans::new(text).count()),
            Layout::Large(large) => Some(large.len()),
        }
    }

    #[inline]
    pub fn get(self, step: Step<'_>) -> Option<JsonRef<'a>> {
        match self.0 {
            Layout::Text(text) => text::find(text, step).map(|it| Self::of_text(&text[it.value])),
            Layout::Large(large) => large.get(step),
        }
    }

    /// The value at a location below this one.
    pub fn at(self, location: &Location) -> Option<JsonRef<'a>> {
        location.steps().try_fold(self, JsonRef::get)
    }

    /// Yields nothing for a scalar.
    pub fn members(self) -> Members<'a> {
        self.elements_from(0)
    }

    /// The elements of an array from an index on.
    pub fn elements_from(self, index: usize) -> Members<'a> {
        let source = match self.0 {
            Layout::Text(text) => {
                let mut spans = Spans::new(text);
                spans.by_ref().take(index).for_each(drop);
                Source::Text(spans)
            }
            Layout::Large(large) => Source::Large(large.slots_from(index)),
        };
        let is_object = self.kind() == Kind::Object;
        Members {
            source,
            is_object,
            index,
        }
    }

    /// How many members adding a key to this object would visit: 0, unless the index must be rebuilt.
    pub fn insert_work(self) -> usize {
        match self.0 {
            Layout::Large(large) if large.is_index_full() => large.len(),
            _ => 0,
        }
    }

    /// The length of the canonical text. It takes constant time.
    #[inline]
    pub fn text_len(self) -> usize {
        match self.0 {
            Layout::Text(text) => text.len(),
            Layout::Large(large) => large.text_len(),
        }
    }

    /// Appends the canonical text: minified, with members in insertion order.
    pub fn write(self, out: &mut Vec<u8>) {
        match self.0 {
            Layout::Text(text) => out.extend_from_slice(text),
            Layout::Large(large) => large.write(out),
        }
    }

    /// What [`JsonRef::write`] appends.
    #[inline]
    pub fn to_text(self) -> Cow<'a, [u8]> {
        if let Layout::Text(text) = self.0 {
            return Cow::Borrowed(text);
        }
        let mut out = Vec::with_capacity(self.text_len());
        self.write(&mut out);
        Cow::Owned(out)
    }

    pub fn to_json(self) -> Json {
        match self.0 {
            Layout::Text(text) => Json::from_text(text),
            Layout::Large(large) => Json::from_large(large.clone()),
        }
    }

    /// Deep equality. The order of keys does not count, and 1 differs from 1.0.
    pub fn equals(self, other: JsonRef<'_>) -> bool {
        // Equal values differ at most in the order of their keys, so their texts are equally long.
        if self.text_len() != other.text_len() || self.kind() != other.kind() {
            return false;
        }
        match self.kind() {
            Kind::Array => (self.members().zip(other.members())).all(|(a, b)| a.1.equals(b.1)),
            Kind::Object => (self.members())
                .all(|(key, value)| other.get(key).is_some_and(|it| it.equals(value))),
            _ => self.to_text() == other.to_text(),
        }
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = (Step<'a>, JsonRef<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (label, value) = match &mut self.source {
            Source::Text(spans) => {
                let (span, text) = (spans.next()?, spans.text);
                (&text[span.label], JsonRef::of_text(&text[span.value]))
            }
            Source::Large(slots) => slots.find_map(|slot| slot.member(self.is_object))?,
        };
        self.index += 1;
        match self.is_object {
            true => Some((Step::Key(text::key_of(label)), value)),
            false => Some((Step::Index(self.index - 1), value)),
        }
    }
}

impl Number {
    pub fn as_f64(self) -> f64 {
        match self {
            Number::Integer(integer) => integer as f64,
            Number::Float(float) => float,
        }
    }

    /// Compares by value, so 1 equals 1.0.
    pub fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Number::Integer(a), Number::Integer(b)) => Some(a.cmp(&b)),
            _ => self.as_f64().partial_cmp(&other.as_f64()),
        }
    }

    /// Calls `f` with the canonical text. `None` if the number is out of range.
    pub(super) fn with_text<R>(self, f: impl FnOnce(&[u8]) -> R) -> Option<R> {
        match self {
            Number::Integer(integer) => (i64::MIN.into()..=u64::MAX.into())
                .contains(&integer)
                .then(|| f(itoa::Buffer::new().format(integer).as_bytes())),
            Number::Float(float) => {
                (float.is_finite()).then(|| f(ryu::Buffer::new().format_finite(float).as_bytes()))
            }
        }
    }
}

//! The operands of filter expressions, and their conversion to numbers and booleans as in Redis.

use std::borrow::Cow;
use std::rc::Rc;

use memchr::memmem;
use ringfort_protocol::parse_f64;

/// A longer string is not treated as a number.
const NUMBER_BYTES_MAX: usize = 255;

#[derive(Clone, Debug, PartialEq)]
pub enum Operand<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    List(Rc<[Operand<'a>]>),
}

impl Operand<'_> {
    pub fn truth(is_true: bool) -> Self {
        Operand::Number(f64::from(u8::from(is_true)))
    }

    pub fn number(&self) -> f64 {
        match self {
            Operand::Number(number) => *number,
            Operand::Text(text) => read_number(text).unwrap_or(0.0),
            Operand::Null | Operand::List(_) => 0.0,
        }
    }

    pub fn is_true(&self) -> bool {
        match self {
            Operand::Null => false,
            Operand::Number(number) => *number != 0.0,
            Operand::Text(text) => !text.is_empty(),
            Operand::List(_) => true,
        }
    }

    pub fn equals(&self, other: &Operand<'_>) -> bool {
        match (self, other) {
            (Operand::Text(a), Operand::Text(b)) => a == b,
            (Operand::Null, Operand::Null) => true,
            (Operand::Null, _) | (_, Operand::Null) => false,
            // Other combinations of types are compared as numbers.
            _ => self.number() == other.number(),
        }
    }

    /// Whether it is an element of a list, or a substring of a string.
    pub fn is_in(&self, other: &Operand<'_>) -> bool {
        match (self, other) {
            (_, Operand::List(list)) => list.iter().any(|element| self.equals(element)),
            (Operand::Text(part), Operand::Text(text)) => memmem::find(text, part).is_some(),
            _ => false,
        }
    }
}

/// Parses a number as C does: an empty string is 0, and leading whitespace is ignored.
pub fn read_number(text: &[u8]) -> Option<f64> {
    if text.len() > NUMBER_BYTES_MAX {
        return None;
    }
    match std::str::from_utf8(text).ok()?.trim_ascii_start() {
        "" => text.is_empty().then_some(0.0),
        // The fallback parses hexadecimal numbers.
        text => text.parse().ok().or_else(|| parse_f64(text.as_bytes())),
    }
}

//! One value in a row of results, its order and its text.

use std::borrow::Cow;
use std::cmp::Ordering;

use bincode::{Decode, Encode};
use ringfort_protocol::{format_significant, parse_f64};
use ringfort_store::memory::allocation_bytes;

/// Numbers sort before text and lists, and absent values last.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub enum Cell {
    /// Left out of the reply.
    #[default]
    Missing,
    Null,
    Number(f64),
    /// A number with the text that its document has for it.
    Stored(f64, Box<[u8]>),
    Text(Box<[u8]>),
    /// Its elements are no lists.
    List(Vec<Cell>),
}

impl Cell {
    pub fn is_absent(&self) -> bool {
        matches!(self, Self::Missing | Self::Null)
    }

    pub fn is_number(&self) -> bool {
        matches!(self, Self::Number(_) | Self::Stored(..))
    }

    /// Also for text that spells a number. As in Redis, an empty one is 0.
    pub fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) | Self::Stored(number, _) => Some(*number),
            Self::Text(text) if text.is_empty() => Some(0.0),
            Self::Text(text) => parse_f64(text),
            Self::Missing | Self::Null | Self::List(_) => None,
        }
    }

    pub fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Stored(_, text) | Self::Text(text) => Some(Cow::Borrowed(text)),
            Self::Number(number) => Some(format_number(*number).into_bytes().into()),
            Self::Missing | Self::Null | Self::List(_) => None,
        }
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Stored(_, text) | Self::Text(text) => {
                size_of::<Self>() + allocation_bytes(text.len())
            }
            Self::List(cells) => size_of::<Self>() + Self::bytes_of(cells),
            _ => size_of::<Self>(),
        }
    }

    pub fn bytes_of(cells: &[Self]) -> usize {
        cells.iter().map(Self::bytes).sum()
    }

    /// The elements of a list, or else the value itself.
    pub fn elements(&self) -> &[Self] {
        match self {
            Self::List(cells) => cells,
            _ => std::slice::from_ref(self),
        }
    }

    /// The same form for all values that are equal, so that it does not matter which one is seen first.
    pub fn canonical(&self) -> Self {
        match self {
            Self::Stored(number, _) => Self::Number(*number),
            Self::Missing => Self::Null,
            _ => self.clone(),
        }
    }

    /// Absent values come last in both directions.
    pub fn compare(&self, other: &Self, is_descending: bool) -> Ordering {
        match is_descending && !self.is_absent() && !other.is_absent() {
            true => other.cmp(self),
            false => self.cmp(other),
        }
    }
}

impl Ord for Cell {
    fn cmp(&self, other: &Self) -> Ordering {
        use Cell::{List, Number, Stored, Text};
        let kind = |cell: &Self| {
            (
                cell.is_absent(),
                matches!(cell, List(_)),
                matches!(cell, Text(_)),
            )
        };
        match (self, other) {
            (Number(a) | Stored(a, _), Number(b) | Stored(b, _)) => (a + 0.0).total_cmp(&(b + 0.0)),
            (Text(a), Text(b)) => a.cmp(b),
            (List(a), List(b)) => a.cmp(b),
            _ => kind(self).cmp(&kind(other)),
        }
    }
}

impl PartialOrd for Cell {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cell {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cell {}

/// Integers in full, and other numbers as C's `%.12g` prints them.
pub fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    format_significant(number, 12)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_twelve_digits_at_most() {
        let numbers = [
            3.0,
            -0.0,
            0.1f32.into(),
            1.0 / 3.0,
            5.96e-8,
            1e30,
            99_999_999_999.99,
            f64::NEG_INFINITY,
            f64::NAN,
        ];
        let texts = "3 0 0.10000000149 0.333333333333 5.96e-08 1e+30 100000000000 -inf nan";
        assert_eq!(numbers.map(format_number).join(" "), texts);
    }
}

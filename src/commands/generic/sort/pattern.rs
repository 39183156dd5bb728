//! The patterns of BY and GET: `weight_*` names a string, `object_*->field` a field of a hash, `#` the
//! element itself.

use super::options::{SortBy, SortOptions};
use super::run::{chosen, elements};
use crate::{Call, CommandError, Further};
use ringfort_store::{Keyspace, Timestamp, ValueRef};

/// A parsed pattern.
pub enum Pattern<'a> {
    Element,
    /// A pattern without `*`, which refers to no key.
    Constant,
    Key {
        before: &'a [u8],
        after: &'a [u8],
        field: Option<&'a [u8]>,
    },
}

impl<'a> Pattern<'a> {
    pub fn new(text: &'a [u8]) -> Self {
        if text == b"#" {
            return Pattern::Element;
        }
        let Some(star) = memchr::memchr(b'*', text) else {
            return Pattern::Constant;
        };
        let (before, rest) = (&text[..star], &text[star + 1..]);
        // A trailing `->` is part of the key.
        let arrow = memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len());
        Pattern::Key {
            before,
            after: &rest[..arrow.unwrap_or(rest.len())],
            field: arrow.map(|arrow| &rest[arrow + 2..]),
        }
    }

    /// Whether it is the same for every element: BY with such a pattern means "do not sort".
    pub fn is_constant(&self) -> bool {
        !matches!(self, Pattern::Key { .. })
    }

    /// The key that the pattern names for an element.
    fn key(&self, element: &[u8]) -> Option<Vec<u8>> {
        match self {
            Pattern::Key { before, after, .. } => Some([before, element, after].concat()),
            _ => None,
        }
    }

    /// The value that the pattern refers to for an element.
    pub fn look_up(&self, keyspace: &Keyspace, element: &[u8], now: Timestamp) -> Option<Vec<u8>> {
        let field = match self {
            Pattern::Element => return Some(element.to_vec()),
            Pattern::Constant => return None,
            Pattern::Key { field, .. } => field,
        };
        let value = keyspace.get(&self.key(element)?, now)?;
        match (field, value) {
            (None, ValueRef::Str(string)) => Some(string.to_vec()),
            (Some(field), ValueRef::Hash(hash)) => {
                let value = hash.get_live(field, keyspace.wall_now(now));
                value.map(|value| value.to_vec())
            }
            _ => None,
        }
    }
}

/// The keys that BY and GET refer to, which depend on the elements. If they are on other groups, they must be fetched
/// before the command runs. Fails if the command would fail anyway.
pub fn pattern_keys(keyspace: &Keyspace, call: &Call) -> Result<Further, CommandError> {
    let options = SortOptions::parse(call, true)?;
    let mut patterns: Vec<&Pattern> = options.gets.iter().collect();
    if let Some(SortBy::Key(pattern)) = &options.by {
        patterns.push(pattern);
    }
    patterns.retain(|pattern| !pattern.is_constant());
    if patterns.is_empty() {
        return Ok(Further::default());
    }
    let value = keyspace.peek(call.arg(1), call.now);
    let elements = match (&options.by, &value) {
        // Every element needs its weight.
        (Some(SortBy::Key(_)), _) => elements(value)?,
        // Each copy of a set may iterate in a different order.
        (Some(SortBy::Nothing), Some(ValueRef::Set(_))) => elements(value)?,
        _ => chosen(value, keyspace, call, &options)?,
    };
    let keys = elements
        .iter()
        .flat_map(|element| patterns.iter().filter_map(|pattern| pattern.key(element)));
    let mut further = Further {
        keys: keys.collect(),
        ..Further::default()
    };
    for pattern in patterns {
        match pattern {
            Pattern::Key { field: None, .. } => further.strings = true,
            Pattern::Key {
                field: Some(field), ..
            } => further.fields.push(field.to_vec()),
            Pattern::Element | Pattern::Constant => {}
        }
    }
    Ok(further)
}

//! The patterns of BY and GET: `weight_*` names a string, `object_*->field` a field of a hash, `#` the
//! element itself.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::options::{SortBy, SortOptions};
use super::run::{chosen, elements};
use crate::{Call, CommandError, Further};
use ringfort_store::{Keyspace, Timestamp, ValueRef};

/// Each pattern names one key for each element, and these names are collected before the keys are fetched.
const KEY_PATTERNS_MAX: usize = 32;
const KEY_PATTERN_BYTES_MAX: usize = 1024;

/// An element or a value, borrowed where the store has it as bytes.
pub type Text<'a> = Cow<'a, [u8]>;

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

    /// What stands before and after the element in the names of its keys.
    fn ends(&self) -> Option<[&'a [u8]; 2]> {
        match self {
            Pattern::Key { before, after, .. } => Some([before, after]),
            _ => None,
        }
    }

    /// The value that the pattern refers to for an element.
    pub fn look_up<'k>(
        &self,
        keyspace: &'k Keyspace,
        element: &'k [u8],
        now: Timestamp,
    ) -> Option<Text<'k>> {
        let field = match self {
            Pattern::Element => return Some(element.into()),
            Pattern::Constant => return None,
            Pattern::Key { field, .. } => field,
        };
        let value = keyspace.get(&self.ends()?.join(element), now)?;
        match (field, value) {
            (None, ValueRef::Str(string)) => Some(string.to_bytes()),
            (Some(field), ValueRef::Hash(hash)) => {
                let value = hash.get_live(field, keyspace.wall_now(now));
                value.map(|value| value.to_bytes())
            }
            _ => None,
        }
    }
}

/// Patterns that differ only in their fields name the same keys.
fn distinct_ends<'p, 'a: 'p>(
    patterns: impl Iterator<Item = &'p Pattern<'a>>,
) -> BTreeSet<[&'a [u8]; 2]> {
    patterns.filter_map(Pattern::ends).collect()
}

/// Each `#` counts too, because it repeats the elements.
pub fn are_too_many<'p, 'a: 'p>(patterns: impl Iterator<Item = &'p Pattern<'a>> + Clone) -> bool {
    let repeats = patterns.clone().filter(|it| matches!(it, Pattern::Element));
    let ends = distinct_ends(patterns);
    let bytes: usize = ends.iter().flatten().map(|it| it.len()).sum();
    ends.len() + repeats.count() > KEY_PATTERNS_MAX || bytes > KEY_PATTERN_BYTES_MAX
}

/// The keys that BY and GET refer to, which depend on the elements. If they are on other groups, they must be fetched
/// before the command runs. Fails if the command would fail anyway.
pub fn pattern_keys(keyspace: &Keyspace, call: &Call) -> Result<Further, CommandError> {
    let options = SortOptions::parse(call, true)?;
    let ends = distinct_ends(options.patterns());
    if ends.is_empty() {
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
        .flat_map(|element| ends.iter().map(|ends| ends.join(&**element)));
    let mut further = Further {
        keys: keys.collect(),
        ..Further::default()
    };
    for pattern in options.patterns() {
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

//! The sorting itself.

use crate::framework::call::IS_IN_SCRIPT;
use ringfort_cluster::Old;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::rc::Rc;

use super::options::{SortBy, SortOptions};
use super::pattern::{Pattern, Text};
use crate::{Call, CommandError};
use ringfort_protocol::{parse_f64, parse_f64_loosely, Reply};
use ringfort_store::{Keyspace, ValueRef};

/// A list may repeat an element, so a text of this size that it is sorted by is kept only once.
const SHARED_WEIGHT_BYTES_MIN: usize = 64;

/// An element's sort key.
enum Weight {
    Number(f64),
    /// `None` if the key that BY names does not exist.
    Text(Option<Rc<[u8]>>),
    /// The element itself, as text.
    Element,
}

/// The selected elements of the call's key. Writes nothing to `reply`.
pub fn sorted<'a>(
    keyspace: &'a Keyspace,
    call: &Call,
    options: &SortOptions<'_>,
    reply: &Reply,
) -> Result<Vec<Text<'a>>, CommandError> {
    let value = keyspace.get(call.arg(1), call.now);
    // Sorting an element costs about as much as looking it up.
    // Scripts count this work, so it must not change for earlier entries.
    const PAGES_SINCE: u16 = 12;
    let all = value.map_or(0, |value| value.elements());
    let is_page = call.semantics >= PAGES_SINCE && is_in_stored_order(value, options);
    reply.expect_look_ups(if is_page {
        options.range(all).len()
    } else {
        all
    })?;
    chosen(value, keyspace, call, options)
}

/// The selected elements, in reply order.
pub fn chosen<'a>(
    value: Option<ValueRef<'a>>,
    keyspace: &Keyspace,
    call: &Call,
    options: &SortOptions<'_>,
) -> Result<Vec<Text<'a>>, CommandError> {
    if let Some(value) = value.filter(|_| is_in_stored_order(value, options)) {
        return Ok(page(value, options));
    }
    let mut elements = elements(value)?;
    match options.by {
        Some(SortBy::Nothing) if options.store.is_some() || is_sorted_for_script(call) => {
            elements = ordered(elements, options.descending, |_| Ok(Weight::Element))?;
        }
        Some(SortBy::Nothing) => {}
        _ => {
            let mut shared = HashMap::new();
            let weigh = |element: &Text<'a>| weight(keyspace, call, options, element, &mut shared);
            elements = ordered(elements, options.descending, weigh)?;
        }
    }
    let range = options.range(elements.len());
    elements.truncate(range.end);
    elements.drain(..range.start);
    Ok(elements)
}

fn is_in_stored_order(value: Option<ValueRef<'_>>, options: &SortOptions<'_>) -> bool {
    matches!(options.by, Some(SortBy::Nothing))
        && matches!(value, Some(ValueRef::List(_) | ValueRef::ZSet(_)))
}

/// The elements of a list or sorted set within LIMIT, without visiting the others.
fn page<'a>(value: ValueRef<'a>, options: &SortOptions<'_>) -> Vec<Text<'a>> {
    let (len, mut range) = (value.elements(), options.range(value.elements()));
    if options.descending {
        range = len - range.end..len - range.start;
    }
    let mut page: Vec<Text> = match value {
        ValueRef::List(list) => {
            let elements = list.iter_from(range.start).take(range.len());
            elements.map(|it| it.to_bytes()).collect()
        }
        ValueRef::ZSet(zset) => zset.pairs(range).map(|it| it.0.to_bytes()).collect(),
        _ => Vec::new(),
    };
    if options.descending {
        page.reverse();
    }
    page
}

fn is_sorted_for_script(call: &Call) -> bool {
    const SORTED_IN_SCRIPTS_SINCE: u16 = 12;
    call.semantics >= SORTED_IN_SCRIPTS_SINCE && IS_IN_SCRIPT.get()
}

/// The rows of the result: the elements, or the GET values for each. They are looked up one by one, because they may repeat a large value.
pub fn rows<'a>(
    keyspace: &'a Keyspace,
    call: &Call,
    options: &'a SortOptions<'a>,
    elements: &'a [Text<'a>],
) -> impl Iterator<Item = Option<Text<'a>>> {
    let (gets, now) = match &options.gets[..] {
        [] => (&[Pattern::Element][..], call.now),
        gets => (gets, call.now),
    };
    (elements.iter()).flat_map(move |it| gets.iter().map(move |get| get.look_up(keyspace, it, now)))
}

/// The elements of a list, set or sorted set in their natural order; empty if the key does not exist.
pub fn elements(value: Option<ValueRef<'_>>) -> Result<Vec<Text<'_>>, CommandError> {
    Ok(match value {
        None => Vec::new(),
        Some(ValueRef::List(list)) => list.iter().map(|element| element.to_bytes()).collect(),
        Some(ValueRef::Set(set)) => set.iter().map(|member| member.to_bytes()).collect(),
        Some(ValueRef::ZSet(zset)) => zset.iter().map(|(member, _)| member.to_bytes()).collect(),
        Some(_) => return Err(CommandError::WrongType),
    })
}

fn weight<'a>(
    keyspace: &Keyspace,
    call: &Call,
    options: &SortOptions<'_>,
    element: &Text<'a>,
    shared: &mut HashMap<Text<'a>, Rc<[u8]>>,
) -> Result<Weight, CommandError> {
    let text = match &options.by {
        Some(SortBy::Key(pattern)) => pattern.look_up(keyspace, element, call.now),
        _ if options.alpha => return Ok(Weight::Element),
        _ => return number(element, call).map(Weight::Number),
    };
    match (text, options.alpha) {
        (Some(text), true) if text.len() >= SHARED_WEIGHT_BYTES_MIN => {
            let kept = shared.entry(element.clone()).or_insert_with(|| text.into());
            Ok(Weight::Text(Some(kept.clone())))
        }
        (text, true) => Ok(Weight::Text(text.map(Rc::from))),
        (None, false) => Ok(Weight::Number(0.0)),
        (Some(text), false) => number(&text, call).map(Weight::Number),
    }
}

/// Parses `text` as a number, up to the first NUL.
fn number(text: &[u8], call: &Call) -> Result<f64, CommandError> {
    let text = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
    let number = match () {
        () if call.has(Old::ScoresAreReadLikeStrtod) => like_strtod(text),
        () if call.has(Old::ScoresAreReadLoosely) => parse_f64_loosely(text),
        () => parse_f64(text),
    };
    number.ok_or(CommandError::new(
        "ERR One or more scores can't be converted into double",
    ))
}

/// Parses like C's `strtod`, as Redis 7 does: leading whitespace is skipped, and an empty string is 0.
fn like_strtod(text: &[u8]) -> Option<f64> {
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c);
    let start = text.iter().position(|byte| !is_blank(byte)).unwrap_or(0);
    match text {
        [] => Some(0.0),
        _ => parse_f64(&text[start..]),
    }
}

fn ordered<'a>(
    elements: Vec<Text<'a>>,
    descending: bool,
    mut weigh: impl FnMut(&Text<'a>) -> Result<Weight, CommandError>,
) -> Result<Vec<Text<'a>>, CommandError> {
    let mut weighed = elements
        .into_iter()
        .map(|element| Ok((weigh(&element)?, element)))
        .collect::<Result<Vec<_>, CommandError>>()?;
    weighed.sort_by(|a, b| match descending {
        true => compare(b, a),
        false => compare(a, b),
    });
    Ok(weighed.into_iter().map(|(_, element)| element).collect())
}

fn compare(a: &(Weight, Text), b: &(Weight, Text)) -> Ordering {
    match (&a.0, &b.0) {
        // Break ties by comparing the elements' bytes, so that the result is deterministic.
        (Weight::Number(x), Weight::Number(y)) => {
            let by_number = x.partial_cmp(y).unwrap_or(Ordering::Equal);
            by_number.then_with(|| a.1.cmp(&b.1))
        }
        (Weight::Text(x), Weight::Text(y)) => x.cmp(y),
        _ => a.1.cmp(&b.1),
    }
}

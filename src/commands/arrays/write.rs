//! Writes to arrays: by index, at the cursor, and as a ring buffer.

use ringfort_protocol::Reply;
use ringfort_store::{Array, Keyspace};

use super::{arity_error, index, span, unsigned, write_index};
use crate::large_work::expect_elements;
use crate::{Call, CommandError, CommandResult};

pub fn arset(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (first, count) = (index(call.arg(2))?, call.len() - 3);
    let after = first.checked_add(count as u64);
    let after = after.ok_or(CommandError::Fixed(&"ERR array index overflow"))?;
    reply.expect(count)?;
    let mut array = keyspace.edit_or_default::<Array>(call.arg(1), call.now)?;
    reply.int(set_all(&mut array, (first..after).zip(call.args.from(3))));
    Ok(())
}

pub fn armset(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if !call.len().is_multiple_of(2) {
        return Err(arity_error("armset"));
    }
    reply.expect_look_ups(call.len() / 2 - 1)?;
    let pairs = (2..call.len()).step_by(2);
    let pairs = pairs.map(|at| Ok((index(call.arg(at))?, call.arg(at + 1))));
    let pairs: Vec<_> = pairs.collect::<Result<_, CommandError>>()?;
    let mut array = keyspace.edit_or_default::<Array>(call.arg(1), call.now)?;
    reply.int(set_all(&mut array, pairs.into_iter()));
    Ok(())
}

/// Returns how many of the indexes were empty.
fn set_all<'a>(array: &mut Array, pairs: impl Iterator<Item = (u64, &'a [u8])>) -> i64 {
    pairs
        .map(|(index, value)| i64::from(array.set(index, value)))
        .sum()
}

pub fn ardel(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.expect_look_ups(call.len() - 2)?;
    let ranges = call.args.from(2).map(|text| index(text).map(|at| (at, at)));
    let ranges: Vec<_> = ranges.collect::<Result<_, _>>()?;
    remove(keyspace, call, &ranges, reply)
}

pub fn ardelrange(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if !call.len().is_multiple_of(2) {
        return Err(arity_error("ardelrange"));
    }
    reply.expect_look_ups(call.len() / 2 - 1)?;
    let (mut ranges, mut spans) = (Vec::new(), 0usize);
    for at in (2..call.len()).step_by(2) {
        let (start, end) = (index(call.arg(at))?, index(call.arg(at + 1))?);
        ranges.push((start.min(end), start.max(end)));
        spans = spans.saturating_add(span(start, end));
    }
    expect_elements(keyspace, call, reply, spans)?;
    remove(keyspace, call, &ranges, reply)
}

fn remove(
    keyspace: &mut Keyspace,
    call: &Call,
    ranges: &[(u64, u64)],
    reply: &mut Reply,
) -> CommandResult {
    let mut removed = 0;
    if let Some(mut array) = keyspace.edit::<Array>(call.arg(1), call.now)? {
        for (low, high) in ranges {
            removed += array.remove_range(*low, *high);
        }
    }
    reply.int(removed as i64);
    Ok(())
}

pub fn arinsert(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let count = call.len() - 2;
    reply.expect(count)?;
    let mut array = keyspace.edit_or_default::<Array>(call.arg(1), call.now)?;
    let first = array.cursor();
    let after = first.checked_add(count as u64);
    let after = after.ok_or(CommandError::Fixed(&"ERR insert index overflow"))?;
    set_all(&mut array, (first..after).zip(call.args.from(2)));
    array.set_cursor(after);
    write_index(reply, after - 1);
    Ok(())
}

pub fn arseek(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let cursor = unsigned(call.arg(2))?;
    let array = keyspace.edit::<Array>(call.arg(1), call.now)?;
    reply.int(i64::from(array.is_some()));
    if let Some(mut array) = array {
        array.set_cursor(cursor);
    }
    Ok(())
}

pub fn arring(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let size = match call.int_at_least(2, i64::MIN, "ERR invalid size")? {
        ..=0 => return Err(CommandError::new("ERR size must be positive")),
        size => size as u64,
    };
    let old = keyspace.peek_as::<Array>(call.arg(1), call.now)?;
    let old = old.filter(|old| needs_resize(old, size));
    reply.expect(call.len() - 3 + old.map_or(0, Array::len))?;
    let resized = old.map(|old| resize(old, size));
    let mut array = keyspace.edit_or_default::<Array>(call.arg(1), call.now)?;
    if let Some(resized) = resized {
        *array = resized;
    }
    for value in call.args.from(3) {
        let index = array.cursor() % size;
        array.set(index, value);
        array.set_cursor(index + 1);
    }
    write_index(reply, array.cursor() - 1);
    Ok(())
}

/// The size of a ring is not stored. It has shrunk if an element lies beyond it, and it has grown
/// if it has wrapped before reaching it.
fn needs_resize(array: &Array, size: u64) -> bool {
    size < array.end() || (size > array.end() && (1..array.end()).contains(&array.cursor()))
}

/// Keeps the newest `size` elements, back to the first gap, and stores them from index 0.
fn resize(old: &Array, size: u64) -> Array {
    let end = old.end();
    let newest = old.cursor().checked_sub(1).map_or(end - 1, |at| at % end);
    let indexes = (0..=newest).rev().chain((newest + 1..end).rev());
    let kept = indexes.take(size as usize).map_while(|at| old.get(at));
    let kept: Vec<&[u8]> = kept.collect();
    let mut array = Array::default();
    array.set_cursor(kept.len() as u64);
    set_all(&mut array, (0..).zip(kept.into_iter().rev()));
    array
}

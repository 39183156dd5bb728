//! Reads of arrays by index, and of their metadata.

use ringfort_protocol::Reply;
use ringfort_store::{Array, Keyspace};

use super::{arity_error, array, bounds, index, limit, span, write_index, write_pair};
use crate::{Call, CommandError, CommandResult};

/// ARGETRANGE replies to every index, so its range is limited even if the array is empty.
const RANGE_MAX: usize = 1_000_000;
/// ARINFO counts a slice with more elements as dense, as Redis does by default.
const SPARSE_LEN_MAX: usize = 10;

pub fn arget(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (array, index) = (array(keyspace, call)?, index(call.arg(2))?);
    reply.bulk_or_null(array.and_then(|array| array.get(index)));
    Ok(())
}

pub fn armget(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let array = array(keyspace, call)?;
    reply.expect_look_ups(call.len() - 2)?;
    let indexes: Vec<u64> = call.args.from(2).map(index).collect::<Result<_, _>>()?;
    reply.array(indexes.len());
    for index in indexes {
        reply.bulk_or_null(array.and_then(|array| array.get(index)));
    }
    Ok(())
}

pub fn argetrange(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (start, end) = bounds(call)?;
    let (array, len) = (array(keyspace, call)?, span(start, end));
    if len > RANGE_MAX {
        let text = format!("ERR range exceeds maximum of {RANGE_MAX} items");
        return Err(CommandError::new(text));
    }
    reply.expect(len)?;
    reply.array(len);
    write_range(reply, array, start, end);
    Ok(())
}

/// Writes a value or a null for each index from `start` to `end`.
fn write_range(reply: &mut Reply, array: Option<&Array>, start: u64, end: u64) {
    let mut written = 0;
    for (index, value) in array.iter().flat_map(|array| array.range(start, end)) {
        let position = span(start, index);
        (written + 1..position).for_each(|_| reply.null());
        reply.bulk(value);
        written = position;
    }
    (written..span(start, end)).for_each(|_| reply.null());
}

pub fn arscan(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (start, end) = bounds(call)?;
    let limit = match call.len() {
        4 => usize::MAX,
        6 if call.is_word(4, "LIMIT") => limit(call, 5)?,
        6 => return Err(CommandError::Syntax),
        _ => return Err(arity_error("arscan")),
    };
    let mut found = Vec::new();
    if let Some(array) = array(keyspace, call)? {
        reply.expect(2 * limit.min(span(start, end)).min(array.len()))?;
        found.extend(array.range(start, end).take(limit));
    }
    reply.array(found.len());
    found.into_iter().for_each(|pair| write_pair(reply, pair));
    Ok(())
}

/// Walks back from the last insertion, wrapping from index 0 to the end of the array.
pub fn arlastitems(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let count = call.int_at_least(2, i64::MIN, "ERR invalid COUNT")?;
    let array = match call.len() {
        _ if count <= 0 => None,
        4 if !call.is_word(3, "REV") => return Err(CommandError::Syntax),
        3 | 4 => array(keyspace, call)?,
        _ => return Err(arity_error("arlastitems")),
    };
    let Some(array) = array else {
        reply.array(0);
        return Ok(());
    };
    let count = (count as u64).min(array.len() as u64);
    reply.expect(count as usize)?;
    let after_newest = match array.cursor() {
        0 => array.end(),
        cursor => cursor,
    };
    let wrapped = count.saturating_sub(after_newest);
    let runs = [(array.end(), wrapped), (after_newest, count - wrapped)];
    let runs = runs.into_iter().filter(|(_, len)| *len > 0);
    let runs = runs.map(|(end, len)| (end - len, end - 1));
    reply.array(count as usize);
    match call.is_word(3, "REV") {
        true => (runs.rev()).for_each(|(low, high)| write_range(reply, Some(array), high, low)),
        false => runs.for_each(|(low, high)| write_range(reply, Some(array), low, high)),
    }
    Ok(())
}

pub fn arlen(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    write_index(reply, array(keyspace, call)?.map_or(0, Array::end));
    Ok(())
}

pub fn arcount(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.int(array(keyspace, call)?.map_or(0, Array::len) as i64);
    Ok(())
}

pub fn arnext(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    match array(keyspace, call)?.map_or(0, Array::cursor) {
        u64::MAX => reply.null(),
        next => write_index(reply, next),
    }
    Ok(())
}

/// Every field depends on the contents only, so a script reads the same on all replicas.
pub fn arinfo(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let is_full = call.is_word(2, "FULL");
    if call.len() != 2 + usize::from(is_full) {
        return Err(CommandError::Syntax);
    }
    let array = array(keyspace, call)?.ok_or(CommandError::NoSuchKey)?;
    if is_full {
        reply.expect(array.slice_count())?;
    }
    let next = Some(array.cursor()).filter(|next| *next <= Array::INDEX_MAX);
    reply.map(if is_full { 12 } else { 7 });
    for (name, number) in [
        ("count", array.len() as u64),
        ("len", array.end()),
        ("next-insert-index", next.unwrap_or(0)),
        ("slices", array.slice_count() as u64),
        ("directory-size", array.slice_count() as u64),
        ("super-dir-entries", 0),
        ("slice-size", Array::SLICE_LEN),
    ] {
        reply.bulk(name.as_bytes());
        write_index(reply, number);
    }
    if is_full {
        write_slice_statistics(reply, array);
    }
    Ok(())
}

fn write_slice_statistics(reply: &mut Reply, array: &Array) {
    let dense = array.slice_lens().filter(|len| *len > SPARSE_LEN_MAX);
    let (dense, in_dense) = dense.fold((0, 0), |(slices, sum), len| (slices + 1, sum + len));
    let (sparse, in_sparse) = (array.slice_count() - dense, array.len() - in_dense);
    for (name, count) in [("dense-slices", dense), ("sparse-slices", sparse)] {
        reply.bulk(name.as_bytes());
        reply.int(count as i64);
    }
    let dense_slots = dense * Array::SLICE_LEN as usize;
    for (name, sum, count) in [
        ("avg-dense-size", dense_slots, dense),
        ("avg-dense-fill", in_dense, dense_slots),
        ("avg-sparse-size", in_sparse, sparse),
    ] {
        reply.bulk(name.as_bytes());
        reply.double(sum as f64 / count.max(1) as f64);
    }
}

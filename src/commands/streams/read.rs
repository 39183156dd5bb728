//! Stream reads without a consumer group: XLEN, XRANGE and XREVRANGE.

use ringfort_protocol::{Reply, TooLong};
use ringfort_store::{Keyspace, Stream, StreamEntry, StreamId, StreamLog};

use super::ids::{self, write_id};
use crate::element::write_element;
use crate::{Call, CommandError, CommandResult};

/// The maximum number of entries counted to decide whether a read is offloaded.
const COUNTED_MAX: usize = 100_000;

pub(super) fn xlen(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let stream = keyspace.get_as::<Stream>(call.arg(1), call.now)?;
    reply.int(stream.map_or(0, Stream::len) as i64);
    Ok(())
}

pub(super) fn xrange(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (start, end) = (ids::start(call.arg(2))?, ids::end(call.arg(3))?);
    range(keyspace, call, reply, (start, end), false)
}

pub(super) fn xrevrange(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (end, start) = (ids::end(call.arg(2))?, ids::start(call.arg(3))?);
    range(keyspace, call, reply, (start, end), true)
}

fn range(
    keyspace: &Keyspace,
    call: &Call,
    reply: &mut Reply,
    (start, end): (StreamId, StreamId),
    is_reverse: bool,
) -> CommandResult {
    let mut count = None;
    let mut at = 4;
    while at < call.len() {
        if !call.is_word(at, "COUNT") || at + 1 == call.len() {
            return Err(CommandError::Syntax);
        }
        count = Some(call.int(at + 1)?.max(0) as usize);
        at += 2;
    }
    let Some(stream) = keyspace.get_as::<Stream>(call.arg(1), call.now)? else {
        reply.array(0);
        return Ok(());
    };
    if count == Some(0) {
        reply.null_array();
        return Ok(());
    }
    let count = count.unwrap_or(usize::MAX);
    expect_range(stream, (start, end), count, reply)?;
    match is_reverse {
        false => {
            let entries = || stream.entries_from(start).take_while(|it| it.id <= end);
            write_entries(|| entries().take(count), reply);
        }
        true => {
            let entries = || {
                stream
                    .entries_back_from(end)
                    .take_while(|it| it.id >= start)
            };
            write_entries(|| entries().take(count), reply);
        }
    }
    Ok(())
}

/// Call this before traversing the entries of a range.
pub(super) fn expect_range(
    stream: &StreamLog,
    (start, end): (StreamId, StreamId),
    count: usize,
    reply: &Reply,
) -> Result<(), TooLong> {
    let most = count.min(stream.len());
    if reply.is_short(most) {
        return Ok(());
    }
    reply.expect(most.min(stream.count_about(start, end, COUNTED_MAX)))
}

/// An array of the entries that each call of `entries` yields. Returns their number.
pub(super) fn write_entries<'a, I: Iterator<Item = StreamEntry<'a>>>(
    entries: impl Fn() -> I,
    reply: &mut Reply,
) -> usize {
    /// The count comes first. Up to this size, copying the entries is faster than iterating twice.
    const COPIED_BYTES_MAX: usize = 1 << 20;
    // Large enough for most single-entry reads.
    let (mut out, mut count) = (Vec::with_capacity(256), 0);
    let mut inner = Reply::new(&mut out, reply.proto());
    let is_short = entries().all(|entry| {
        write_entry(&entry, &mut inner);
        count += 1;
        inner.mark() <= COPIED_BYTES_MAX
    });
    if is_short {
        reply.array(count);
        reply.elements(&out);
    } else {
        count = entries().count();
        reply.array(count);
        entries().for_each(|entry| write_entry(&entry, reply));
    }
    count
}

/// The id of an entry, with its fields and values.
pub(super) fn write_entry(entry: &StreamEntry<'_>, reply: &mut Reply) {
    reply.array(2);
    write_id_and_pairs(entry, reply);
}

pub(super) fn write_id_and_pairs(entry: &StreamEntry<'_>, reply: &mut Reply) {
    write_id(reply, entry.id);
    reply.array(2 * entry.len());
    for (field, value) in entry.pairs() {
        write_element(reply, field);
        write_element(reply, value);
    }
}

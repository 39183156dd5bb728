//! Commands that read or change a part of a string.

use std::ops::Range;

use ringfort_protocol::Reply;
use ringfort_store::{Deadline, Keyspace};

use super::super::events::STRING;
use super::super::large_work::expect_change;
use super::super::{Call, CommandError, CommandResult};
use super::TOO_LONG;

pub fn strlen(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let string = keyspace.get_str(call.arg(1), call.now)?;
    reply.int(string.map_or(0, |string| string.len() as i64));
    Ok(())
}

/// GETRANGE and SUBSTR.
pub fn getrange(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (start, end) = (call.int(2)?, call.int(3)?);
    match keyspace.get_str(call.arg(1), call.now)? {
        None => reply.bulk(b""),
        Some(string) => {
            let part = part(string.len(), start, end);
            reply.expect_bytes(part.len())?;
            reply.bulk_with(part.len(), |range, out| {
                string.append_to(part.start + range.start..part.start + range.end, out);
            });
        }
    }
    Ok(())
}

/// The byte range from `start` to `end` inclusive. Negative indexes count from the end.
fn part(length: usize, start: i64, end: i64) -> Range<usize> {
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let length = length as i64;
    // Clamp indexes before the start to the first byte, even `end`: Redis returns one byte for GETRANGE k 0 -100.
    let place = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    let (start, end) = (place(start), place(end).min(length - 1));
    if start > end {
        return 0..0;
    }
    start as usize..end as usize + 1
}

pub fn append(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, tail) = (call.arg(1), call.arg(2));
    let Some(string) = keyspace.peek_str(key, call.now)? else {
        keyspace.set_str(key, tail, Deadline::None, call.now);
        reply.int(tail.len() as i64);
        return Ok(());
    };
    check_length(keyspace, string.len(), tail.len())?;
    let end = Some(string.len()..string.len() + tail.len());
    expect_change(keyspace, call, reply)?;
    let length = keyspace.edit_str_within(key, call.now, end, |bytes| {
        bytes.extend_from_slice(tail);
        bytes.len()
    })?;
    reply.int(length as i64);
    Ok(())
}

pub fn setrange(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, patch) = (call.arg(1), call.arg(3));
    let offset = usize::try_from(call.int(2)?)
        .map_err(|_| CommandError::new("ERR offset is out of range"))?;
    let old_length = keyspace
        .peek_str(key, call.now)?
        .map_or(0, |string| string.len());
    if patch.is_empty() {
        reply.int(old_length as i64);
        return Ok(());
    }
    check_length(keyspace, offset, patch.len())?;
    expect_change(keyspace, call, reply)?;
    let end = offset + patch.len();
    reply.count_bytes(end.saturating_sub(old_length));
    let length = keyspace.edit_str_within(key, call.now, Some(offset..end), |bytes| {
        bytes.lengthen(end);
        bytes[offset..end].copy_from_slice(patch);
        bytes.len()
    })?;
    keyspace.notify(STRING, "setrange", key);
    reply.int(length as i64);
    Ok(())
}

fn check_length(keyspace: &Keyspace, before: usize, more: usize) -> CommandResult {
    let total = (before as u64).checked_add(more as u64);
    match total {
        Some(total) if total <= keyspace.limits().bulk_len_max => Ok(()),
        _ => Err(TOO_LONG),
    }
}

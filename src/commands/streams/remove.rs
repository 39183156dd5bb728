//! Commands that delete entries by id or set a stream's last id: XDEL, XDELEX, XACKDEL, XSETID.

use ringfort_cluster::Old;
use std::ops::Range;

use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, Stream, StreamId, StreamLog};
use smallvec::SmallVec;

use super::groups::no_group;
use super::references::References;
use super::{edit_metadata, ids};
use crate::events::STREAM;
use crate::{Call, CommandError, CommandResult};

/// Parses all arguments from `first` on as ids.
pub(super) fn ids_from(call: &Call, first: usize) -> Result<SmallVec<[StreamId; 8]>, CommandError> {
    ids_at(call, first..call.len())
}

/// Deletes a single entry, and updates the highest deleted id.
fn delete(stream: &mut StreamLog, id: StreamId) -> bool {
    let is_gone = stream.delete(id);
    if is_gone {
        stream.max_deleted_id = stream.max_deleted_id.max(id);
    }
    is_gone
}

pub(super) fn xdel(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let there = keyspace.peek_as::<Stream>(call.arg(1), call.now)?;
    if there.is_none() {
        reply.int(0);
        return Ok(());
    }
    let ids = ids_from(call, 2)?;
    reply.expect(ids.len())?;
    let deleted = match keyspace.edit::<Stream>(call.arg(1), call.now)? {
        Some(mut stream) => ids.iter().filter(|id| delete(&mut stream, **id)).count(),
        None => 0,
    };
    reply.int(deleted as i64);
    Ok(())
}

/// `[KEEPREF|DELREF|ACKED] IDS numids id [id ...]` from an argument on. Returns the positions of the ids.
fn counted_ids(call: &Call, first: usize) -> Result<(References, Range<usize>), CommandError> {
    let (mut references, mut ids) = (References::Keep, None);
    let mut at = first;
    while at < call.len() {
        if let Some(wanted) = References::parse(call, at) {
            references = wanted;
            at += 1;
        } else if call.is_word(at, "IDS") && at + 1 < call.len() {
            let count =
                call.int_at_least(at + 1, 1, "ERR Number of IDs must be a positive integer")?
                    as usize;
            if count > call.len() - at - 2 {
                return Err(CommandError::new(
                    "ERR The `numids` parameter must match the number of arguments",
                ));
            }
            let places = at + 2..at + 2 + count;
            if call.has(Old::XdelexParsesIdsFirst) {
                ids_at(call, places.clone())?;
            }
            ids = Some(places);
            at += 2 + count;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((references, ids.ok_or(CommandError::Syntax)?))
}

pub(super) fn ids_at(
    call: &Call,
    places: Range<usize>,
) -> Result<SmallVec<[StreamId; 8]>, CommandError> {
    places.map(|at| ids::id(call.arg(at), 0)).collect()
}

/// The per-id reply codes of XDELEX and XACKDEL.
const MISSING: i64 = -1;
const DELETED: i64 = 1;
const STILL_WANTED: i64 = 2;

pub(super) fn xdelex(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    delete_each(keyspace, call, reply, None, delete_referring)
}

pub(super) fn xackdel(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let group = Some(call.arg(2));
    delete_each(keyspace, call, reply, group, |stream, id, references| {
        let group = stream.group_mut(call.arg(2));
        if !group.is_some_and(|group| group.acknowledge(id)) {
            return MISSING;
        }
        match delete_referring(stream, id, references) {
            // An entry that was already deleted counts as deleted.
            MISSING => DELETED,
            said => said,
        }
    })
}

/// Applies `delete` to each id and writes its result. `group` is set for XACKDEL.
fn delete_each(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    group: Option<&[u8]>,
    delete: impl Fn(&mut StreamLog, StreamId, References) -> i64,
) -> CommandResult {
    let there = keyspace.peek_as::<Stream>(call.arg(1), call.now)?;
    let (references, places) = counted_ids(call, 2 + usize::from(group.is_some()))?;
    // As in Redis, the ids are not parsed if the stream or the group is missing.
    let is_missing = there.is_none_or(|it| group.is_some_and(|group| it.group(group).is_none()));
    if is_missing && !call.has(Old::XdelexParsesIdsFirst) {
        reply.array(places.len());
        places.for_each(|_| reply.int(MISSING));
        return Ok(());
    }
    let ids = ids_at(call, places)?;
    reply.expect(ids.len())?;
    let len = there.map(Stream::len);
    let mut stream = edit_metadata(keyspace, call.arg(1), call)?;
    let mut has_deleted = false;
    reply.array(ids.len());
    for id in ids {
        let said = match &mut stream {
            Some(stream) => delete(stream, id, references),
            None => MISSING,
        };
        has_deleted |= said == DELETED;
        reply.int(said);
    }
    if stream.map(|it| it.len()) != len {
        // Only the removal of an entry gives the key a new version.
        keyspace.edit::<Stream>(call.arg(1), call.now)?;
    }
    if has_deleted {
        keyspace.notify(STREAM, "xdel", call.arg(1));
    }
    Ok(())
}

fn delete_referring(stream: &mut StreamLog, id: StreamId, references: References) -> i64 {
    if !references.allows(stream, id) {
        return STILL_WANTED;
    }
    let is_gone = delete(stream, id);
    references.release(stream, id);
    if is_gone {
        DELETED
    } else {
        MISSING
    }
}

pub(super) fn xack(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let there = keyspace.peek_as::<Stream>(call.arg(1), call.now)?;
    if there.and_then(|stream| stream.group(call.arg(2))).is_none() {
        reply.int(0);
        return Ok(());
    }
    let ids = ids_from(call, 3)?;
    reply.expect(ids.len())?;
    let mut stream = edit_metadata(keyspace, call.arg(1), call)?;
    let group = stream
        .as_mut()
        .and_then(|stream| stream.group_mut(call.arg(2)));
    let group = group.ok_or_else(|| no_group(call, 1, 2))?;
    let acknowledged = ids.iter().filter(|id| group.acknowledge(**id)).count();
    reply.int(acknowledged as i64);
    Ok(())
}

pub(super) fn xsetid(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let id = ids::id(call.arg(2), 0)?;
    let (mut added, mut max_deleted) = (None, None);
    let mut at = 3;
    while at < call.len() {
        if call.is_word(at, "ENTRIESADDED") && at + 1 < call.len() {
            added =
                Some(call.int_at_least(at + 1, 0, "ERR entries_added must be positive")? as u64);
        } else if call.is_word(at, "MAXDELETEDID") && at + 1 < call.len() {
            let given = ids::id(call.arg(at + 1), 0)?;
            if id < given {
                return Err(CommandError::new(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
            max_deleted = Some(given);
        } else {
            return Err(CommandError::Syntax);
        }
        at += 2;
    }
    let there = keyspace.peek_as::<Stream>(call.arg(1), call.now)?;
    let stream = there.ok_or(CommandError::NoSuchKey)?;
    let wrong = match () {
        () if id < stream.max_deleted_id => {
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"
        }
        () if stream.last_entry_id().is_some_and(|last| id < last) => {
            "ERR The ID specified in XSETID is smaller than the target stream top item"
        }
        () if !stream.is_empty() && added.is_some_and(|added| added < stream.len() as u64) => {
            "ERR The entries_added specified in XSETID is smaller than the target stream length"
        }
        () => "",
    };
    if !wrong.is_empty() {
        return Err(CommandError::new(wrong));
    }
    if let Some(mut stream) = edit_metadata(keyspace, call.arg(1), call)? {
        stream.last_id = id;
        stream.entries_added = added.unwrap_or(stream.entries_added);
        stream.max_deleted_id = max_deleted.unwrap_or(stream.max_deleted_id);
    }
    reply.ok();
    Ok(())
}

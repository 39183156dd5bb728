//! XGROUP: creates and deletes consumer groups and their consumers.

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::{ConsumerGroup, Keyspace, Stream, StreamId};

use super::{edit_metadata, ids};
use crate::events::STREAM;
use crate::{Call, CommandError, CommandResult};

const NO_KEY: CommandError = CommandError::Fixed(
    &"ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
);

fn text(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// The error for a missing key or group. `key` and `group` are argument indexes.
pub(super) fn no_group(call: &Call, key: usize, group: usize) -> CommandError {
    CommandError::new(format!(
        "NOGROUP No such key '{}' or consumer group '{}'",
        text(call.arg(key)),
        text(call.arg(group))
    ))
}

/// The error for a subcommand whose key exists but whose group does not.
pub(super) fn no_group_in_key(call: &Call) -> CommandError {
    CommandError::new(format!(
        "NOGROUP No such consumer group '{}' for key name '{}'",
        text(call.arg(3)),
        text(call.arg(2))
    ))
}

/// Parses `[MKSTREAM] [ENTRIESREAD entries-read]` after the id.
fn options(call: &Call, creates: bool) -> Result<(bool, Option<u64>), CommandError> {
    let (mut makes, mut entries_read, mut at) = (false, None, 5);
    while at < call.len() {
        if creates && call.is_word(at, "MKSTREAM") {
            makes = true;
            at += 1;
        } else if call.is_word(at, "ENTRIESREAD") && at + 1 < call.len() {
            let wrong = "ERR value for ENTRIESREAD must be positive or -1";
            let read = call.int(at + 1)?;
            if read < -1 {
                return Err(CommandError::new(wrong));
            }
            entries_read = u64::try_from(read).ok();
            at += 2;
        } else {
            return Err(CommandError::new(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try XGROUP HELP.",
                text(call.arg(1))
            )));
        }
    }
    Ok((makes, entries_read))
}

/// A group's read position: an id, or `$` for the stream's last id.
fn from(call: &Call, last: StreamId) -> Result<StreamId, CommandError> {
    match call.arg(4) {
        b"$" => Ok(last),
        text => ids::id(text, 0),
    }
}

pub(super) fn create(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (makes, entries_read) = options(call, true)?;
    let there = keyspace.peek_as::<Stream>(call.arg(2), call.now)?;
    if there.is_none() && !makes {
        return Err(NO_KEY);
    }
    let last = there.map_or(StreamId::MIN, |stream| stream.last_id);
    let added = there.map_or(0, |stream| stream.entries_added);
    let entries_read = entries_read.map(|read| read.min(added));
    let group = ConsumerGroup::new(from(call, last)?, entries_read);
    if there.is_some_and(|stream| stream.group(call.arg(3)).is_some()) {
        return Err(CommandError::new(
            "BUSYGROUP Consumer Group name already exists",
        ));
    }
    let stream = match there {
        Some(_) => edit_metadata(keyspace, call.arg(2), call)?,
        None => Some(keyspace.edit_or_default(call.arg(2), call.now)?),
    };
    stream.ok_or(NO_KEY)?.add_group(call.arg(3), group);
    keyspace.notify(STREAM, "xgroup-create", call.arg(2));
    reply.ok();
    Ok(())
}

/// Changes a group, which must exist.
fn change<R>(
    keyspace: &mut Keyspace,
    call: &Call,
    change: impl FnOnce(&mut ConsumerGroup) -> R,
) -> Result<R, CommandError> {
    let there = keyspace
        .peek_as::<Stream>(call.arg(2), call.now)?
        .ok_or(NO_KEY)?;
    if there.group(call.arg(3)).is_none() {
        return Err(no_group_in_key(call));
    }
    let mut stream = edit_metadata(keyspace, call.arg(2), call)?;
    let group = stream
        .as_mut()
        .and_then(|stream| stream.group_mut(call.arg(3)));
    group.map(change).ok_or(NO_KEY)
}

pub(super) fn setid(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (_, entries_read) = options(call, false)?;
    let there = keyspace
        .peek_as::<Stream>(call.arg(2), call.now)?
        .ok_or(NO_KEY)?;
    let (last, added) = (there.last_id, there.entries_added);
    if there.group(call.arg(3)).is_none() {
        return Err(no_group_in_key(call));
    }
    let id = match call.arg(4) {
        text @ (b"-" | b"+") if !call.has(Old::XgroupSetidTakesNoLimits) => {
            ids::id_or_limit(text, 0)?
        }
        _ => from(call, last)?,
    };
    let entries_read = entries_read.map(|read| read.min(added));
    change(keyspace, call, |group| {
        (group.last_id, group.entries_read) = (id, entries_read);
    })?;
    keyspace.notify(STREAM, "xgroup-setid", call.arg(2));
    reply.ok();
    Ok(())
}

pub(super) fn destroy(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    keyspace
        .peek_as::<Stream>(call.arg(2), call.now)?
        .ok_or(NO_KEY)?;
    let stream = edit_metadata(keyspace, call.arg(2), call)?;
    let is_gone = stream.is_some_and(|mut stream| stream.remove_group(call.arg(3)));
    if is_gone {
        keyspace.notify(STREAM, "xgroup-destroy", call.arg(2));
    }
    reply.int(i64::from(is_gone));
    Ok(())
}

pub(super) fn create_consumer(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let now = keyspace.wall_ms(call.now);
    let is_new = change(keyspace, call, |group| group.add_consumer(call.arg(4), now))?;
    if is_new {
        keyspace.notify(STREAM, "xgroup-createconsumer", call.arg(2));
    }
    reply.int(i64::from(is_new));
    Ok(())
}

pub(super) fn delete_consumer(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let gone = change(keyspace, call, |group| {
        let was_there = group.consumer(call.arg(4)).is_some();
        (was_there, group.remove_consumer(call.arg(4)))
    });
    let (was_there, pending) = gone?;
    if was_there {
        keyspace.notify(STREAM, "xgroup-delconsumer", call.arg(2));
    }
    reply.int(pending as i64);
    Ok(())
}

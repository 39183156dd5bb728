//! List commands that add, change, move or drop elements.

use super::{popped, pushed, side, span};
use crate::events::LIST;
use crate::{Call, CommandError, CommandResult};
use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::list::{List, Side};
use ringfort_store::Keyspace;

/// Scanning this many elements takes about as long as adding one.
const PASSED_LIKE_ONE: usize = 32;

pub(super) fn lpush(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    push(keyspace, call, reply, Side::Head)
}

pub(super) fn rpush(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    push(keyspace, call, reply, Side::Tail)
}

fn push(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply, side: Side) -> CommandResult {
    reply.expect(call.len() - 2)?;
    let limits = *keyspace.limits();
    let mut list = keyspace.edit_or_default::<List>(call.arg(1), call.now)?;
    list.extend(side, call.args.from(2), &limits);
    reply.int(list.len() as i64);
    Ok(())
}

pub(super) fn lpushx(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    push_existing(keyspace, call, reply, Side::Head)
}

pub(super) fn rpushx(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    push_existing(keyspace, call, reply, Side::Tail)
}

fn push_existing(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    side: Side,
) -> CommandResult {
    reply.expect(call.len() - 2)?;
    let limits = *keyspace.limits();
    let Some(mut list) = keyspace.edit::<List>(call.arg(1), call.now)? else {
        reply.int(0);
        return Ok(());
    };
    list.extend(side, call.args.from(2), &limits);
    reply.int(list.len() as i64);
    Ok(())
}

pub(super) fn linsert(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let before = call.is_word(2, "BEFORE");
    if !before && !call.is_word(2, "AFTER") {
        return Err(CommandError::Syntax);
    }
    let limits = *keyspace.limits();
    let Some(mut list) = keyspace.edit::<List>(call.arg(1), call.now)? else {
        reply.int(0);
        return Ok(());
    };
    match list.insert(call.arg(3), call.arg(4), before, &limits) {
        true => reply.int(list.len() as i64),
        false => reply.int(-1),
    }
    Ok(())
}

pub(super) fn lset(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let limits = *keyspace.limits();
    let Some(mut list) = keyspace.edit::<List>(call.arg(1), call.now)? else {
        return Err(CommandError::NoSuchKey);
    };
    if !list.set(call.int(2)?, call.arg(3), &limits) {
        return Err(CommandError::IndexOutOfRange);
    }
    reply.ok();
    Ok(())
}

pub(super) fn lrem(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let count = match !call.has(Old::LremTakesAnyCount) {
        // Reject `i64::MIN`, which cannot be negated.
        true => call.int_within(2, -i64::MAX, i64::MAX)?,
        false => call.int(2)?,
    };
    let list = keyspace.peek_as::<List>(call.arg(1), call.now)?;
    reply.expect(list.map_or(0, List::len) / PASSED_LIKE_ONE)?;
    let limits = *keyspace.limits();
    let removed = match keyspace.edit::<List>(call.arg(1), call.now)? {
        Some(mut list) => list.remove(count, call.arg(3), &limits),
        None => 0,
    };
    reply.int(removed as i64);
    Ok(())
}

pub(super) fn ltrim(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (start, stop) = (call.int(2)?, call.int(3)?);
    let limits = *keyspace.limits();
    reply.ok();
    let Some(mut list) = keyspace.edit::<List>(call.arg(1), call.now)? else {
        return Ok(());
    };
    let (start, count) = span(start, stop, list.len());
    list.trim(start, count, &limits);
    drop(list);
    keyspace.notify(LIST, "ltrim", call.arg(1));
    Ok(())
}

pub(super) fn lmove(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (from, to) = (side(call, 3)?, side(call, 4)?);
    move_element(keyspace, call, reply, from, to)
}

pub(super) fn rpoplpush(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    move_element(keyspace, call, reply, Side::Tail, Side::Head)
}

pub(super) fn move_element(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    from: Side,
    to: Side,
) -> CommandResult {
    let (source, destination) = (call.arg(1), call.arg(2));
    let limits = *keyspace.limits();
    if keyspace.peek_as::<List>(source, call.now)?.is_none() {
        reply.null();
        return Ok(());
    }
    // Both types are checked before anything changes.
    keyspace.peek_as::<List>(destination, call.now)?;
    let moved = match keyspace.edit::<List>(source, call.now)? {
        Some(mut list) if source == destination => list.rotate(from, to, &limits),
        Some(mut list) => list.pop(from, &limits),
        None => None,
    };
    let Some(value) = moved else {
        reply.null();
        return Ok(());
    };
    if source != destination {
        keyspace
            .edit_or_default::<List>(destination, call.now)?
            .push(to, &value, &limits);
    }
    keyspace.notify(LIST, pushed(to), destination);
    keyspace.notify(LIST, popped(from), source);
    reply.bulk(&value);
    Ok(())
}

//! Propagation of pops and moves on lists and sorted sets. A blocking or multi-key command is rewritten as the
//! equivalent plain command.

use ringfort_store::Keyspace;

use super::{propagate, propagate_all, Propagation};
use crate::Call;

pub const FROM_HEAD: Propagation = Propagation::Done(from_head);
pub const FROM_TAIL: Propagation = Propagation::Done(from_tail);
pub const LOWEST: Propagation = Propagation::Done(lowest);
pub const HIGHEST: Propagation = Propagation::Done(highest);
pub const SEVERAL: Propagation = Propagation::Done(several);
pub const WAITED_MOVE: Propagation = Propagation::Done(waited_move);

/// The bulk strings in a reply, at any nesting depth.
pub fn texts(reply: &[u8]) -> Vec<&[u8]> {
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(len) = reply[at..].iter().position(|byte| *byte == b'\n') {
        let line = &reply[at..at + len];
        at += len + 1;
        if line.first() != Some(&b'$') {
            continue;
        }
        let digits = std::str::from_utf8(&line[1..]).ok();
        let Some(bytes) = digits.and_then(|digits| digits.trim_end().parse::<usize>().ok()) else {
            continue;
        };
        found.extend(reply.get(at..at + bytes));
        at = reply.len().min(at + bytes + 2);
    }
    found
}

/// The length, as digits, of the array that follows the key in the reply of LMPOP and similar commands.
fn taken(reply: &[u8]) -> Option<&[u8]> {
    let key = *texts(reply).first()?;
    let behind = key.as_ptr() as usize + key.len() - reply.as_ptr() as usize;
    let rest = &reply[behind..];
    let array = rest.windows(3).position(|bytes| bytes == b"\r\n*")? + 3;
    let end = rest[array..].iter().position(|byte| *byte == b'\r')?;
    Some(&rest[array..array + end])
}

/// Emits the command `name` for the key in the reply.
fn of_key(keyspace: &mut Keyspace, reply: &[u8], name: &[u8]) -> bool {
    if let Some(key) = texts(reply).first() {
        propagate(keyspace, [name, key]);
    }
    true
}

/// BLPOP.
fn from_head(keyspace: &mut Keyspace, _: &Call, reply: &[u8]) -> bool {
    of_key(keyspace, reply, b"LPOP")
}

/// BRPOP.
fn from_tail(keyspace: &mut Keyspace, _: &Call, reply: &[u8]) -> bool {
    of_key(keyspace, reply, b"RPOP")
}

/// BZPOPMIN.
fn lowest(keyspace: &mut Keyspace, _: &Call, reply: &[u8]) -> bool {
    of_key(keyspace, reply, b"ZPOPMIN")
}

/// BZPOPMAX.
fn highest(keyspace: &mut Keyspace, _: &Call, reply: &[u8]) -> bool {
    of_key(keyspace, reply, b"ZPOPMAX")
}

/// LMPOP, ZMPOP and their blocking variants. The arguments are the key count, the keys and the end to pop from.
fn several(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    let waits = call
        .arg(0)
        .first()
        .is_some_and(|first| first.eq_ignore_ascii_case(&b'B'));
    let keys_at = 1 + usize::from(waits);
    let keys = call
        .args
        .get(keys_at)
        .and_then(ringfort_store::canonical_int);
    let side = keys.and_then(|keys| call.args.get(keys_at + 1 + usize::try_from(keys).ok()?));
    let name: &[u8] = match side {
        Some(side) if side.eq_ignore_ascii_case(b"LEFT") => b"LPOP",
        Some(side) if side.eq_ignore_ascii_case(b"RIGHT") => b"RPOP",
        Some(side) if side.eq_ignore_ascii_case(b"MIN") => b"ZPOPMIN",
        Some(side) if side.eq_ignore_ascii_case(b"MAX") => b"ZPOPMAX",
        _ => return false,
    };
    if let (Some(key), Some(count)) = (texts(reply).first(), taken(reply)) {
        propagate(keyspace, [name, key, count]);
    }
    true
}

/// BLMOVE and BRPOPLPUSH: emits the non-blocking variant if an element was moved.
fn waited_move(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    if !texts(reply).is_empty() {
        let name = &call.arg(0)[1..];
        let words = call.args.from(1).take(call.len() - 2);
        propagate_all(keyspace, std::iter::once(name).chain(words));
    }
    true
}

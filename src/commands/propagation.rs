//! The replication stream for external replicas, such as a Redis server that replicates from the cluster. Each write is
//! translated into deterministic commands that depend on neither time nor randomness and that Redis 7.0 and
//! later support, except RF.KEEP for a string with memcached flags. A replica with the same data before them has the same data after them.
//!
//! By default, every key that a command touched is sent with its full new value, which is correct for any command.
//! Commands that make small changes to large values declare their own [`Propagation`] in the command table.

pub mod lists;
pub mod parts;
/// The first semantics version in which payloads and replication streams carry memcached flags.
pub(crate) const FLAGS_SINCE: u16 = 12;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ringfort_protocol::{Proto, Reply};
use ringfort_store::rdb::{encode_value, seal_value, Form};
use ringfort_store::{KeyMarks, Keyspace, Timestamp, Value, ValueRef};

use crate::{Call, Command};

/// Emits the effects of a call, given its reply and the resulting keyspace. Returns false if it cannot, in which case
/// the full values of the touched keys are sent.
pub type PropagateFn = fn(&mut Keyspace, &Call, &[u8]) -> bool;

/// How a command is propagated to external replicas.
#[derive(Clone, Copy)]
pub enum Propagation {
    /// As the new values of the touched keys.
    Values,
    /// As its effects. A failed command has none.
    Done(PropagateFn),
    /// As the new state of the parts of the value that it names. This also applies if it failed, because it may have
    /// removed expired parts.
    Parts(PropagateFn),
}

/// Propagates the call verbatim.
pub const SAME: Propagation = Propagation::Done(same);
/// Propagates the call verbatim, unless its reply is 0.
pub const UNLESS_ZERO: Propagation = Propagation::Done(unless_zero);
pub const STRING_PART: Propagation = Propagation::Done(string_part);
pub const DEADLINE: Propagation = Propagation::Done(deadline);

/// The maximum number of keys in one DEL.
const KEYS_TOGETHER: usize = 1_000;
/// Strings up to this length are sent in full.
const SHORT_BYTES: usize = 256;

/// Appends a command to the replication stream.
pub fn propagate<const N: usize>(keyspace: &mut Keyspace, words: [&[u8]; N]) {
    propagate_all(keyspace, words.into_iter());
}

/// Like [`propagate`], with any number of arguments.
pub fn propagate_all<'a>(keyspace: &mut Keyspace, words: impl Iterator<Item = &'a [u8]> + Clone) {
    keyspace.propagate(|out| {
        let mut out = Reply::new(out, Proto::Resp2);
        out.array(words.clone().count());
        words.for_each(|word| out.bulk(word));
    });
}

/// Propagates a write. Call this only directly after a write has run on a keyspace that has external replicas.
#[cold]
pub(crate) fn propagate_write(
    command: &Command,
    keyspace: &mut Keyspace,
    call: &Call,
    (has_failed, reply): (bool, &[u8]),
) {
    if !keyspace.has_touched() {
        return;
    }
    let mut touched = keyspace.take_touched();
    let recreated = match command.propagation {
        Propagation::Parts(_) => &touched.recreated[..],
        _ => &[],
    };
    // A replica does not expire keys on its own, so delete them explicitly.
    for key in touched.due.iter().chain(recreated) {
        propagate(keyspace, [b"DEL", key]);
    }
    for (key, fields) in &touched.due_fields {
        let fields = fields.iter().map(|field| &**field);
        propagate_all(keyspace, [&b"HDEL"[..], key].into_iter().chain(fields));
        touched.keys.retain(|other| other != key);
    }
    if touched
        .keys
        .iter()
        .all(|key| touched.due.contains(key) && !keyspace.contains(key, call.now))
    {
        return;
    }
    let is_propagated = match command.propagation {
        Propagation::Parts(emit) => emit(keyspace, call, reply),
        _ if has_failed => true,
        Propagation::Done(emit) => emit(keyspace, call, reply),
        Propagation::Values => false,
    };
    if !is_propagated {
        tell_values(keyspace, &touched.keys, call.now, call.semantics);
    }
    // Reading the values must not mark any key as touched.
    debug_assert!(!keyspace.has_touched());
}

/// Propagates all touched keys that have not been propagated yet.
pub fn propagate_rest(keyspace: &mut Keyspace, now: Timestamp, semantics: u16) {
    if keyspace.has_touched() {
        let touched = keyspace.take_touched();
        tell_values(keyspace, &touched.keys, now, semantics);
    }
}

fn tell_values(keyspace: &mut Keyspace, keys: &[Box<[u8]>], now: Timestamp, semantics: u16) {
    // Send each key once, however often it was changed.
    let keys: BTreeSet<&[u8]> = keys.iter().map(|key| &**key).collect();
    let (there, gone): (Vec<&[u8]>, Vec<&[u8]>) = keys
        .into_iter()
        .partition(|key| keyspace.contains(key, now));
    for some in gone.chunks(KEYS_TOGETHER) {
        propagate_all(
            keyspace,
            std::iter::once(&b"DEL"[..]).chain(some.iter().copied()),
        );
    }
    there
        .into_iter()
        .for_each(|key| tell_value(keyspace, key, now, semantics));
}

/// Propagates the full value of a key.
fn tell_value(keyspace: &mut Keyspace, key: &[u8], now: Timestamp, semantics: u16) {
    let KeyMarks {
        deadline,
        item_flags,
        ..
    } = keyspace.marks(key, now);
    let at = deadline.map_or(0, |at| shown_ms(keyspace, at));
    let mut digits = itoa::Buffer::new();
    let at = digits.format(at).as_bytes();
    let mut value = Vec::new();
    match keyspace.peek(key, now) {
        None => return propagate(keyspace, [b"DEL", key]),
        Some(ValueRef::Str(string)) => string.with_bytes(|bytes| value.extend_from_slice(bytes)),
        Some(other) => {
            let shown = keyspace.limits().shown_value(other);
            let other = shown.as_ref().map_or(other, Value::as_value_ref);
            encode_value(other, Form::Dump, &mut value);
            seal_value(&mut value);
            let words = [b"RESTORE", key, at, &value[..], b"REPLACE", b"ABSTTL"];
            let count = words.len() - usize::from(deadline.is_none());
            return propagate_all(keyspace, words.into_iter().take(count));
        }
    }
    if item_flags != 0 && semantics >= FLAGS_SINCE {
        let flags = item_flags.to_string();
        return propagate(
            keyspace,
            [b"RF.KEEP", key, &value, flags.as_bytes(), at, b"1"],
        );
    }
    match deadline {
        None => propagate(keyspace, [b"SET", key, &value]),
        Some(_) => propagate(keyspace, [b"SET", key, &value, b"PXAT", at]),
    }
}

/// A key's expiry time as clients see it, in Unix time.
fn shown_ms(keyspace: &Keyspace, stored: Timestamp) -> u64 {
    keyspace.wall_ms(keyspace.limits().shown_deadline(stored))
}

/// Propagates the call verbatim. For commands whose result depends only on the values of their keys.
pub fn same(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    propagate_all(keyspace, call.args.from(0));
    true
}

fn unless_zero(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    reply.starts_with(b":0") || same(keyspace, call, reply)
}

/// Like [`same`], for a command that changes part of a string. A short string is sent in full instead.
fn string_part(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    let held = keyspace.peek_str(call.arg(1), call.now).ok().flatten();
    held.is_some_and(|string| string.len() > SHORT_BYTES) && same(keyspace, call, reply)
}

/// Propagates the current expiry of the first key.
fn deadline(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let key = call.arg(1);
    match keyspace.deadline(key, call.now) {
        None => propagate(keyspace, [b"DEL", key]),
        Some(None) => propagate(keyspace, [b"PERSIST", key]),
        Some(Some(at)) => {
            let mut digits = itoa::Buffer::new();
            let at = digits.format(shown_ms(keyspace, at)).as_bytes();
            propagate(keyspace, [b"PEXPIREAT", key, at]);
        }
    }
    true
}

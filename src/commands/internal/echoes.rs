//! What a write has done, told as commands that any Redis since 7.0 carries out with the same outcome: neither time nor chance decides about them any more.
//! For readers outside the cluster, such as a Redis that is a replica of it. Whoever holds the same data before has the same behind them.
//!
//! Without a word in the command table each key that a command has touched is told with all that it holds now. That is right for every command. Those that
//! change little of long values have an [`Echo`] of their own.

pub mod lists;
pub mod parts;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ringfort_protocol::{Proto, Reply};
use ringfort_store::rdb::{encode_value, seal_value, Form};
use ringfort_store::{Databases, Keyspace, Timestamp, ValueRef};

use crate::{Call, Command};

/// Tells what a call has done, from its reply and from what the keyspace holds now. False where it cannot: its keys are told with all that they hold then.
pub type TellEcho = fn(&mut Keyspace, &Call, &[u8]) -> bool;

/// How a command is told to readers outside the cluster.
#[derive(Clone, Copy)]
pub enum Echo {
    /// By the values that the touched keys have now.
    Values,
    /// By what it did. It did nothing where it failed.
    Done(TellEcho),
    /// By how the parts are now that it names, also where it failed: it may have removed some that were due.
    Parts(TellEcho),
}

/// The call itself.
pub const SAME: Echo = Echo::Done(same);
/// The call itself, unless it answers that there was nothing to do.
pub const UNLESS_ZERO: Echo = Echo::Done(unless_zero);
pub const STRING_PART: Echo = Echo::Done(string_part);
pub const DEADLINE: Echo = Echo::Done(deadline);

/// Told to be gone by one command.
const KEYS_TOGETHER: usize = 1_000;
/// Strings of fewer bytes are told as a whole.
const SHORT_BYTES: usize = 256;

/// Appends a command for readers.
pub fn echo<const N: usize>(keyspace: &mut Keyspace, words: [&[u8]; N]) {
    echo_all(keyspace, words.into_iter());
}

/// As [`echo`], with any number of words.
pub fn echo_all<'a>(keyspace: &mut Keyspace, words: impl Iterator<Item = &'a [u8]> + Clone) {
    keyspace.echo(|out| {
        let mut out = Reply::new(out, Proto::Resp2);
        out.array(words.clone().count());
        words.for_each(|word| out.bulk(word));
    });
}

/// To be called when a write has run on a keyspace that is echoed, and at no other time.
#[cold]
pub(crate) fn tell(
    command: &Command,
    keyspace: &mut Keyspace,
    call: &Call,
    (has_failed, reply): (bool, &[u8]),
) {
    if !keyspace.has_touched() {
        return;
    }
    let mut touched = keyspace.take_touched();
    let made_anew = match command.echo {
        Echo::Parts(_) => &touched.made_anew[..],
        _ => &[],
    };
    // A replica does not know that they are due before it is told.
    for key in touched.due.iter().chain(made_anew) {
        echo(keyspace, [b"DEL", key]);
    }
    for (key, fields) in &touched.due_fields {
        let fields = fields.iter().map(|field| &**field);
        echo_all(keyspace, [&b"HDEL"[..], key].into_iter().chain(fields));
        touched.keys.retain(|other| other != key);
    }
    if touched
        .keys
        .iter()
        .all(|key| touched.due.contains(key) && !keyspace.contains(key, call.now))
    {
        return;
    }
    let is_told = match command.echo {
        Echo::Parts(tell) => tell(keyspace, call, reply),
        _ if has_failed => true,
        Echo::Done(tell) => tell(keyspace, call, reply),
        Echo::Values => false,
    };
    if !is_told {
        tell_values(keyspace, &touched.keys, call.now);
    }
    // To look is not to touch.
    debug_assert!(!keyspace.has_touched());
}

/// Tells of all keys that were touched and not told of yet.
pub fn tell_rest(keyspace: &mut Keyspace, now: Timestamp) {
    if keyspace.has_touched() {
        let touched = keyspace.take_touched();
        tell_values(keyspace, &touched.keys, now);
    }
}

/// As [`tell_rest`], in all databases.
pub fn tell_rest_of_all(databases: &mut Databases, now: Timestamp) {
    databases
        .iter_mut()
        .for_each(|keyspace| tell_rest(keyspace, now));
}

fn tell_values(keyspace: &mut Keyspace, keys: &[Box<[u8]>], now: Timestamp) {
    // Each once, whatever was done to it.
    let keys: BTreeSet<&[u8]> = keys.iter().map(|key| &**key).collect();
    let (there, gone): (Vec<&[u8]>, Vec<&[u8]>) = keys
        .into_iter()
        .partition(|key| keyspace.contains(key, now));
    for some in gone.chunks(KEYS_TOGETHER) {
        echo_all(
            keyspace,
            std::iter::once(&b"DEL"[..]).chain(some.iter().copied()),
        );
    }
    there
        .into_iter()
        .for_each(|key| tell_value(keyspace, key, now));
}

/// Tells a key with all that it holds.
fn tell_value(keyspace: &mut Keyspace, key: &[u8], now: Timestamp) {
    let deadline = keyspace.deadline(key, now).flatten();
    let at = deadline.map_or(0, |at| keyspace.wall_ms(at));
    let mut digits = itoa::Buffer::new();
    let at = digits.format(at).as_bytes();
    let mut value = Vec::new();
    match keyspace.peek(key, now) {
        None => return echo(keyspace, [b"DEL", key]),
        Some(ValueRef::Str(string)) => string.with_bytes(|bytes| value.extend_from_slice(bytes)),
        Some(other) => {
            encode_value(other, Form::Dump, &mut value);
            seal_value(&mut value);
            let words = [b"RESTORE", key, at, &value[..], b"REPLACE", b"ABSTTL"];
            let count = words.len() - usize::from(deadline.is_none());
            return echo_all(keyspace, words.into_iter().take(count));
        }
    }
    match deadline {
        None => echo(keyspace, [b"SET", key, &value]),
        Some(_) => echo(keyspace, [b"SET", key, &value, b"PXAT", at]),
    }
}

/// The call itself: it comes to the same wherever its keys hold the same.
pub fn same(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    echo_all(keyspace, call.args.from(0));
    true
}

fn unless_zero(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    reply.starts_with(b":0") || same(keyspace, call, reply)
}

/// [`same`], of a command that changes a part of a string. A short one is told as a whole.
fn string_part(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    let held = keyspace.peek_str(call.arg(1), call.now).ok().flatten();
    held.is_some_and(|string| string.len() > SHORT_BYTES) && same(keyspace, call, reply)
}

/// The deadline that the first key has now.
fn deadline(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let key = call.arg(1);
    match keyspace.deadline(key, call.now) {
        None => echo(keyspace, [b"DEL", key]),
        Some(None) => echo(keyspace, [b"PERSIST", key]),
        Some(Some(at)) => {
            let mut digits = itoa::Buffer::new();
            let at = digits.format(keyspace.wall_ms(at)).as_bytes();
            echo(keyspace, [b"PEXPIREAT", key, at]);
        }
    }
    true
}

//! Arrays: sparse sequences of strings with 64-bit indexes, as in Redis 8.8. This file parses and
//! writes indexes; the handlers are in the modules.

mod aggregate;
mod grep;
mod read;
mod regex;
mod table;
#[cfg(test)]
mod tests;
mod write;

use ringfort_protocol::Reply;
use ringfort_store::{Array, Keyspace};

use crate::framework::registry::wrong_arity_of;
use crate::{Call, CommandError};
pub use table::COMMANDS;

const INVALID_INDEX: CommandError = CommandError::Fixed(&"ERR invalid array index");

fn array<'a>(keyspace: &'a Keyspace, call: &Call) -> Result<Option<&'a Array>, CommandError> {
    Ok(keyspace.get_as(call.arg(1), call.now)?)
}

/// Like Redis, accepts leading white space, a plus sign and leading zeros.
fn unsigned(text: &[u8]) -> Result<u64, CommandError> {
    let text = std::str::from_utf8(text.trim_ascii_start()).map_err(|_| INVALID_INDEX)?;
    let text = if text == "-0" { "0" } else { text };
    text.parse().map_err(|_| INVALID_INDEX)
}

fn index(text: &[u8]) -> Result<u64, CommandError> {
    let index = unsigned(text)?;
    (index <= Array::INDEX_MAX)
        .then_some(index)
        .ok_or(INVALID_INDEX)
}

/// The start and end that follow the key.
fn bounds(call: &Call) -> Result<(u64, u64), CommandError> {
    Ok((index(call.arg(2))?, index(call.arg(3))?))
}

/// The number of indexes from `start` to `end`, in either direction.
fn span(start: u64, end: u64) -> usize {
    start.abs_diff(end) as usize + 1
}

/// The argument of LIMIT.
fn limit(call: &Call, at: usize) -> Result<usize, CommandError> {
    match call.int(at)? {
        ..=0 => Err(CommandError::new("ERR LIMIT must be positive")),
        limit => Ok(limit as usize),
    }
}

/// An index that does not fit a RESP integer is a big number.
fn write_index(reply: &mut Reply, index: u64) {
    match i64::try_from(index) {
        Ok(index) => reply.int(index),
        Err(_) => reply.big_number(itoa::Buffer::new().format(index)),
    }
}

fn write_pair(reply: &mut Reply, (index, value): (u64, &[u8])) {
    reply.array(2);
    write_index(reply, index);
    reply.bulk(value);
}

fn arity_error(name: &str) -> CommandError {
    CommandError::new(wrong_arity_of(name))
}

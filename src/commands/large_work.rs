//! Size checks for writes that may traverse many elements. A write calls them before it changes anything, so that it
//! can be offloaded if it is large ([`Reply::expect`]).

use ringfort_protocol::{Reply, TooLong};
use ringfort_store::{Keyspace, Timestamp};

use super::Call;

/// Decoding this many bytes takes about as long as visiting one element.
const READ_LIKE_ONE: usize = 64;
/// Copying this many bytes takes a millisecond or two.
const COPIED_AT_ONCE: usize = 4 << 20;

/// Call this before a write traverses `wanted` elements of its first key, or all of them if there are fewer.
#[inline]
pub fn expect_elements(
    keyspace: &Keyspace,
    call: &Call,
    reply: &Reply,
    wanted: usize,
) -> Result<(), TooLong> {
    match reply.is_short(wanted) {
        true => Ok(()),
        false => reply.expect(wanted.min(elements(keyspace, call.arg(1), call.now))),
    }
}

/// Like [`expect_elements`], for the first of `keys` that exists.
pub fn expect_elements_of_first<'a>(
    keyspace: &Keyspace,
    call: &Call,
    mut keys: impl Iterator<Item = &'a [u8]>,
    reply: &Reply,
    wanted: usize,
) -> Result<(), TooLong> {
    if reply.is_short(wanted) {
        return Ok(());
    }
    let first = keys.find(|key| keyspace.contains(key, call.now));
    let there = first.map_or(0, |key| elements(keyspace, key, call.now));
    reply.expect(wanted.min(there))
}

fn elements(keyspace: &Keyspace, key: &[u8], now: Timestamp) -> usize {
    keyspace.peek(key, now).map_or(0, |value| value.elements())
}

/// Call this before decoding a value of `bytes` bytes.
#[inline]
pub fn expect_encoded(reply: &Reply, bytes: usize) -> Result<(), TooLong> {
    reply.expect(bytes / READ_LIKE_ONE)
}

/// Call this before modifying the string at a write's first key in place, which may require a copy.
#[inline]
pub fn expect_change(keyspace: &Keyspace, call: &Call, reply: &Reply) -> Result<(), TooLong> {
    let copied = keyspace.copied_to_change(call.arg(1), call.now);
    match copied <= COPIED_AT_ONCE {
        true => Ok(()),
        false => reply.expect_local_copy(copied),
    }
}

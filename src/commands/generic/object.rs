//! OBJECT: inspects how a key is stored. The lookup counts as a hit or miss, but does not mark the key as used.

use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, StrRef, ValueRef};

pub fn encoding(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let encoding = keyspace.encoding(call.arg(2), call.now);
    keyspace.count_lookup(encoding.is_some());
    reply.bulk_or_null(encoding.map(str::as_bytes));
    Ok(())
}

pub fn freq(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let found = keyspace.access_of(call.arg(2), call.now);
    keyspace.count_lookup(found.is_some());
    match found {
        None => reply.null(),
        Some(access) if keyspace.access.is_lfu() => {
            reply.int(i64::from(keyspace.access.frequency(access, call.now)));
        }
        Some(_) => {
            return Err(CommandError::new(
                "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
                 switching between policies at runtime LRU and LFU data will take some time to adjust.",
            ))
        }
    }
    Ok(())
}

pub fn idletime(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let found = keyspace.access_of(call.arg(2), call.now);
    keyspace.count_lookup(found.is_some());
    match found {
        None => reply.null(),
        Some(access) if !keyspace.access.is_lfu() => {
            reply.int(access.idle_seconds(call.now) as i64);
        }
        Some(_) => {
            return Err(CommandError::new(
                "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching \
                 between policies at runtime LRU and LFU data will take some time to adjust.",
            ))
        }
    }
    Ok(())
}

pub fn refcount(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let found = keyspace.peek(call.arg(2), call.now);
    keyspace.count_lookup(found.is_some());
    write_refcount(found, reply);
    Ok(())
}

/// No values are shared here, but small integers are reported as shared, as in Redis.
fn write_refcount(found: Option<ValueRef>, reply: &mut Reply) {
    const SHARED: i64 = i32::MAX as i64;
    const SHARED_INTEGERS: std::ops::Range<i64> = 0..10_000;
    match found {
        None => reply.null(),
        Some(ValueRef::Str(StrRef::Int(value))) if SHARED_INTEGERS.contains(&value) => {
            reply.int(SHARED);
        }
        Some(_) => reply.int(1),
    }
}

/// OBJECT ENCODING with the same result on every replica. It ignores whether a string was edited in place, because
/// loading a snapshot loses that.
pub fn shared_encoding(keyspace: &Keyspace, call: &Call, reply: &mut Reply) {
    let encoding = match keyspace.peek(call.arg(2), call.now) {
        Some(ValueRef::Str(string)) => Some(string.natural().encoding(false)),
        _ => keyspace.encoding(call.arg(2), call.now),
    };
    reply.bulk_or_null(encoding.map(str::as_bytes));
}

/// OBJECT REFCOUNT with the same result on every replica.
pub fn shared_refcount(keyspace: &Keyspace, call: &Call, reply: &mut Reply) {
    let found = keyspace.peek(call.arg(2), call.now);
    let found = found.map(|value| match value {
        ValueRef::Str(string) => ValueRef::Str(string.natural()),
        other => other,
    });
    write_refcount(found, reply);
}

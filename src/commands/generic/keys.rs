//! DEL, UNLINK, EXISTS, TYPE and TOUCH.

use crate::events::GENERIC;
use crate::{Call, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::Keyspace;

/// DEL and UNLINK, which remove keys in the same way.
pub fn del(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let removed = call
        .args
        .from(1)
        .filter(|key| {
            let there = keyspace.remove(key, call.now);
            if there {
                keyspace.notify(GENERIC, "del", key);
            }
            there
        })
        .count();
    reply.int(removed as i64);
    Ok(())
}

/// A key that is named twice counts twice.
pub fn exists(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let mut found = 0;
    keyspace.expect_each(call.args.from(1), |key| {
        let there = keyspace.contains(key, call.now);
        keyspace.count_key_lookup(key, there);
        found += i64::from(there);
    });
    reply.int(found);
    Ok(())
}

pub fn type_of(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let value = keyspace.peek(call.arg(1), call.now);
    keyspace.count_key_lookup(call.arg(1), value.is_some());
    reply.simple(value.map_or("none", |value| value.type_name()));
    Ok(())
}

pub fn touch(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let mut found = 0;
    keyspace.expect_each(call.args.from(1), |key| {
        found += i64::from(keyspace.touch(key, call.now));
    });
    reply.int(found);
    Ok(())
}

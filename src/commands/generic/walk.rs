//! SCAN, KEYS and RANDOMKEY on one shard. The node combines the shards.

use crate::scan::{parse_cursor, ScanOptions};
use crate::{Call, CommandResult};
use ringfort_protocol::Reply;
use ringfort_settings::glob;
use ringfort_store::Keyspace;

/// One scan step on this shard. The cursor is the hash to resume from, in the order of [`Keyspace::scan`]; it is 0 at
/// the start and at the end. Clients see a different cursor, which also encodes the shard.
pub fn scan(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let from = parse_cursor(call.arg(1))?;
    let options = ScanOptions::parse(call, 2, true)?;
    let mut keys = Vec::new();
    let mut shown = 0;
    let mut out = Reply::new(&mut keys, call.proto);
    let next = keyspace.scan(from, options.count, call.now, |key, value| {
        let wanted_type = options
            .type_name
            .is_none_or(|name| name.eq_ignore_ascii_case(value.type_name().as_bytes()));
        if wanted_type && options.lets_through(key) {
            out.bulk(key);
            shown += 1;
        }
    });
    reply.array(2);
    reply.bulk(next.unwrap_or(0).to_string().as_bytes());
    reply.array(shown);
    reply.raw(&keys);
    Ok(())
}

pub fn keys(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let mut keys = Vec::new();
    let mut shown = 0;
    let mut out = Reply::new(&mut keys, call.proto);
    for_each_match(keyspace, call, |key| {
        out.bulk(key);
        shown += 1;
    });
    reply.array(shown);
    reply.raw(&keys);
    Ok(())
}

/// Like KEYS, but sorted, because the storage order differs between replicas.
pub fn keys_in_order(keyspace: &Keyspace, call: &Call, reply: &mut Reply) {
    let mut keys: Vec<Box<[u8]>> = Vec::new();
    for_each_match(keyspace, call, |key| keys.push(key.into()));
    keys.sort_unstable();
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
}

fn for_each_match(keyspace: &Keyspace, call: &Call, mut visit: impl FnMut(&[u8])) {
    let pattern = call.arg(1);
    keyspace.for_each(call.now, |key, _, _| {
        if pattern == b"*" || glob::matches(pattern, key) {
            visit(key);
        }
    });
}

pub fn randomkey(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let mut key = Vec::new();
    // Bypass the reply size limit, however long the name is: an offloaded read would have no key to work on.
    Reply::new(&mut key, call.proto).bulk_or_null(keyspace.random_key(&mut call.rng(), call.now));
    reply.raw(&key);
    Ok(())
}

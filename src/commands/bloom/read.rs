//! Lookups and statistics: BF.EXISTS, BF.MEXISTS, BF.CARD, BF.INFO and BF.DEBUG.

use ringfort_protocol::Reply;
use ringfort_store::{Bloom, BloomLayer, Keyspace};

use super::not_found;
use crate::{Call, CommandError, CommandResult};

/// What Redis adds to the bits in the size that it reports: for the filter, and for each layer.
const FILTER_OVERHEAD_BYTES: usize = 32;
const LAYER_OVERHEAD_BYTES: usize = 64;

pub fn exists(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    look_up(keyspace, call, reply);
    Ok(())
}

pub fn mexists(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.expect_look_ups(call.len() - 2)?;
    reply.array(call.len() - 2);
    look_up(keyspace, call, reply);
    Ok(())
}

/// As documented for Redis, a key of another type contains nothing, and is not an error.
fn look_up(keyspace: &Keyspace, call: &Call, reply: &mut Reply) {
    let filter = keyspace.get_as::<Bloom>(call.arg(1), call.now);
    let filter = filter.ok().flatten();
    for item in call.args.from(2) {
        reply.boolean(filter.is_some_and(|filter| filter.contains(item)));
    }
}

pub fn card(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let filter = keyspace.get_as::<Bloom>(call.arg(1), call.now)?;
    reply.int(filter.map_or(0, Bloom::items) as i64);
    Ok(())
}

pub fn info(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() > 3 {
        return Err(CommandError::new(
            "ERR wrong number of arguments for 'bf.info' command",
        ));
    }
    let filter = keyspace.get_as::<Bloom>(call.arg(1), call.now)?;
    let filter = filter.ok_or_else(not_found)?;
    let layers = filter.layers().len();
    let bytes = FILTER_OVERHEAD_BYTES + layers * LAYER_OVERHEAD_BYTES + filter.bit_bytes();
    let expansion = Some(u64::from(filter.scaling().expansion)).filter(|&factor| factor > 0);
    let mut fields = vec![
        ("CAPACITY", "Capacity", Some(filter.capacity())),
        ("SIZE", "Size", Some(bytes as u64)),
        ("FILTERS", "Number of filters", Some(layers as u64)),
        ("ITEMS", "Number of items inserted", Some(filter.items())),
        ("EXPANSION", "Expansion rate", expansion),
    ];
    fields.retain(|(option, ..)| call.len() == 2 || call.is_word(2, option));
    let has_names = call.len() == 2 || reply.is_resp3();
    match fields.len() {
        0 => return Err(CommandError::new("Invalid information value")),
        count if has_names => reply.map(count),
        count => reply.array(count),
    }
    for (_, name, value) in fields {
        if has_names {
            reply.simple(name);
        }
        match value {
            Some(value) => reply.int(value as i64),
            None => reply.null(),
        }
    }
    Ok(())
}

pub fn debug(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let filter = keyspace.get_as::<Bloom>(call.arg(1), call.now)?;
    let filter = filter.ok_or_else(not_found)?;
    reply.array(1 + filter.layers().len());
    reply.bulk(format!("size:{}", filter.items()).as_bytes());
    for layer in filter.layers() {
        reply.bulk(described(layer).as_bytes());
    }
    Ok(())
}

fn described(layer: &BloomLayer) -> String {
    let bytes = layer.bits.len();
    format!(
        "bytes:{bytes} bits:{} hashes:{} hashwidth:64 capacity:{} size:{} ratio:{}",
        bytes * 8,
        layer.hashes,
        layer.capacity,
        layer.items,
        six_digits(layer.error_rate)
    )
}

/// C's `%g`, for a number between 0 and 1.
fn six_digits(rate: f64) -> String {
    let scientific = format!("{rate:.5e}");
    let rounded: f64 = scientific.parse().unwrap_or(rate);
    match format!("{rounded:e}").split_once("e-") {
        Some((digits, exponent)) if rounded < 1e-4 => format!("{digits}e-{exponent:0>2}"),
        _ => rounded.to_string(),
    }
}

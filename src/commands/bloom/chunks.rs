//! Copying a filter in chunks: BF.SCANDUMP and BF.LOADCHUNK, compatible with Redis' in both
//! directions.
//!
//! The first chunk is the header, and has the cursor 1. The others are the layers' bits in order.
//! A chunk's cursor is one more than the offset of its end.

use ringfort_protocol::Reply;
use ringfort_store::rdb::{bloom_header, BloomHeader};
use ringfort_store::{Bloom, Deadline, Keyspace, Value};

use super::not_found;
use crate::{Call, CommandError, CommandResult};

const HEADER_CURSOR: i64 = 1;
const CHUNK_BYTES_MAX: usize = 16 << 20;

pub fn scandump(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let filter = keyspace.get_as::<Bloom>(call.arg(1), call.now)?;
    let filter = filter.ok_or_else(not_found)?;
    let not_numeric = |_| CommandError::new("Second argument must be numeric");
    let cursor = call.int(2).map_err(not_numeric)?;
    let (mut next, mut chunk) = (0, Vec::new());
    if cursor == 0 {
        let error = "ERR this filter has Valkey's format, which BF.SCANDUMP lacks: use DUMP";
        chunk = bloom_header(filter).ok_or(CommandError::new(error))?;
        next = HEADER_CURSOR;
    } else if let Some((layer, offset)) = locate(filter, cursor) {
        let bits = &filter.layers()[layer].bits;
        reply.expect_bytes(CHUNK_BYTES_MAX.min(bits.len() - offset))?;
        bits.read(offset, CHUNK_BYTES_MAX, &mut chunk);
        next = cursor + chunk.len() as i64;
    }
    reply.array(2);
    reply.int(next);
    reply.bulk(&chunk);
    Ok(())
}

pub fn loadchunk(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let bad_data = || CommandError::new("ERR received bad data");
    let not_numeric = |_| CommandError::new("ERR Second argument must be numeric");
    let (key, cursor, chunk) = (call.arg(1), call.int(2).map_err(not_numeric)?, call.arg(3));
    let Some(filter) = keyspace.peek_as::<Bloom>(key, call.now)? else {
        if cursor != HEADER_CURSOR {
            return Err(not_found());
        }
        let header = BloomHeader::parse(chunk).map_err(|_| bad_data())?;
        reply.expect_bytes(header.bit_bytes())?;
        let filter = header.into_filter().map_err(|_| bad_data())?;
        keyspace.set(key, Value::Bloom(filter), Deadline::None, call.now);
        reply.ok();
        return Ok(());
    };
    if cursor < chunk.len().max(1) as i64 {
        return Err(bad_data());
    }
    let (layer, offset) = locate(filter, cursor - chunk.len() as i64)
        .ok_or(CommandError::new("ERR invalid offset - no link found"))?;
    if chunk.len() > filter.layers()[layer].bits.len() - offset {
        return Err(CommandError::new(
            "ERR invalid chunk - Too big for current filter",
        ));
    }
    reply.expect_bytes(chunk.len())?;
    let filter = keyspace.edit::<Bloom>(key, call.now)?;
    filter
        .ok_or_else(not_found)?
        .write_bits(layer, offset, chunk);
    reply.ok();
    Ok(())
}

/// The layer and the offset in it at which the chunk after `cursor` starts.
fn locate(filter: &Bloom, cursor: i64) -> Option<(usize, usize)> {
    let mut offset = usize::try_from(cursor.checked_sub(HEADER_CURSOR)?).ok()?;
    for (index, layer) in filter.layers().iter().enumerate() {
        match offset.checked_sub(layer.bits.len()) {
            Some(rest) => offset = rest,
            None => return Some((index, offset)),
        }
    }
    None
}

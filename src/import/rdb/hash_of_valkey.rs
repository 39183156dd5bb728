//! Converts Valkey 9 hashes with field TTLs (`field | value | deadline: i64 ms, or -1` per field)
//! to the Redis layout.

use std::io::Read;

use ringfort_store::rdb::{expiry_of_valkey, kind};

use super::shape::{length, text, ValueBytes};
use super::RdbProblem;
use crate::source::ByteSource;

/// Appends the whole hash. Returns true if it has no fields.
pub fn read<R: Read>(from: &mut ByteSource<R>, out: &mut ValueBytes) -> Result<bool, RdbProblem> {
    let mut scratch = ValueBytes::default();
    let count = length(from, &mut scratch)?;
    out.push(kind::HASH_TIMED);
    // The base to which all expiry times are relative. With a base of 1, they are stored unchanged.
    out.extend(&1u64.to_le_bytes());
    out.put_count(out.len()..out.len(), count);
    for _ in 0..count {
        scratch.clear();
        text(from, &mut scratch)?;
        text(from, &mut scratch)?;
        let deadline_ms = expiry_of_valkey(i64::from_le_bytes(from.array()?));
        out.put_count(out.len()..out.len(), deadline_ms);
        match scratch.get() {
            Some(field) => out.extend(field),
            None => out.give_up(),
        }
    }
    Ok(count == 0)
}

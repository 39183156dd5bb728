//! Marks: log entries without commands, identified by their otherwise unused seed. Every release applies an empty entry
//! by only advancing the clock, so a mark needs no newer semantics version, and nodes that do not know marks ignore it.

use super::{Batch, BatchBuilder, Stamp, HEADER_BYTES, SEMANTICS_FIRST};
use bytes::Bytes;

/// Builds a mark, whose id is `stamp.seed`.
#[must_use]
pub fn mark(stamp: Stamp) -> Bytes {
    BatchBuilder::new().finish(stamp, SEMANTICS_FIRST)
}

/// The mark's id, if the entry is a mark.
#[must_use]
pub fn mark_of(data: &[u8]) -> Option<u64> {
    if data.len() != HEADER_BYTES {
        return None;
    }
    let batch = Batch::decode(data).ok()?;
    batch.is_empty().then(|| batch.stamp().seed)
}

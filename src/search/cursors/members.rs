//! The documents that matched when a cursor was opened. Its later batches run the query again, and may find others too.

use std::sync::Arc;

use ringfort_store::hash_key;

use crate::{Account, Part};

/// Identifies a document on every node, unlike its number in an index. Nodes exchange these, so the hash must not change.
pub(crate) fn member_id(key: &[u8]) -> u64 {
    hash_key((0, 0), key)
}

pub(crate) const MEMBER_BYTES: usize = size_of::<u64>();

pub struct Members {
    /// Sorted.
    ids: Vec<u64>,
    memory: Arc<Account>,
}

impl Members {
    /// From the merged parts of [`Pass::Members`](crate::Pass::Members), and the account that holds them.
    pub fn new(part: Part, memory: Arc<Account>) -> Self {
        let mut ids = part.members;
        ids.sort_unstable();
        ids.shrink_to_fit();
        memory.set(ids.len() * MEMBER_BYTES);
        Self { ids, memory }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.ids.binary_search(&member_id(key)).is_ok()
    }

    pub(super) fn bytes(&self) -> usize {
        self.memory.bytes()
    }
}

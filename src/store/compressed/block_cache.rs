//! The decoded blocks of compressed strings that are read in parts, shared by all threads. A string
//! never changes and its id is never reused, so no entry can be stale.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Not counted in `maxmemory`.
const BYTES_MAX: usize = 16 << 20;
/// What an entry takes besides its block.
const ENTRY_BYTES: usize = 128;

/// The id of a string, and the offset of the block in it.
type BlockId = (u64, usize);

static CACHE: Mutex<BlockCache> = Mutex::new(BlockCache::new());

/// The block, which is decoded if it is not cached.
pub(super) fn get_or_decode(id: BlockId, decode: impl FnOnce() -> Vec<u8>) -> Arc<Vec<u8>> {
    let cached = lock().get(id);
    cached.unwrap_or_else(|| {
        let block = Arc::new(decode());
        lock().insert(id, block.clone());
        block
    })
}

fn lock() -> MutexGuard<'static, BlockCache> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Evicts by the CLOCK algorithm.
struct BlockCache {
    /// With whether the block was read since the clock last passed it.
    blocks: BTreeMap<BlockId, (Arc<Vec<u8>>, bool)>,
    clock: VecDeque<BlockId>,
    bytes: usize,
}

impl BlockCache {
    const fn new() -> Self {
        Self {
            blocks: BTreeMap::new(),
            clock: VecDeque::new(),
            bytes: 0,
        }
    }

    fn get(&mut self, id: BlockId) -> Option<Arc<Vec<u8>>> {
        let (block, was_read) = self.blocks.get_mut(&id)?;
        *was_read = true;
        Some(block.clone())
    }

    fn insert(&mut self, id: BlockId, block: Arc<Vec<u8>>) {
        let bytes = block.len() + ENTRY_BYTES;
        // Two threads may decode the same block.
        if self.blocks.insert(id, (block, false)).is_some() {
            return;
        }
        self.bytes += bytes;
        self.clock.push_back(id);
        while self.bytes > BYTES_MAX {
            let oldest = self.clock.pop_front().expect("blocks take the bytes");
            let (block, was_read) = self.blocks.get_mut(&oldest).expect("it is cached");
            if std::mem::take(was_read) {
                self.clock.push_back(oldest);
            } else {
                self.bytes -= block.len() + ENTRY_BYTES;
                self.blocks.remove(&oldest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded_and_keeps_what_is_read() {
        let (mut cache, block) = (BlockCache::new(), Arc::new(vec![0; 64 << 10]));
        for string in 0..2000 {
            cache.insert((string, 0), block.clone());
            assert!(cache.get((0, 0)).is_some());
        }
        assert_eq!(cache.blocks.len(), BYTES_MAX / (block.len() + ENTRY_BYTES));
        assert!(cache.get((1, 0)).is_none() && cache.get((1999, 0)).is_some());
    }
}

//! Moves the segments and the directory of a key table to other blocks of the allocator.

use std::ptr::NonNull;

use super::{KeyTable, TableSegment};
use crate::entry::KeyEntry;
use crate::Mover;

impl KeyTable {
    /// Defragments the segment that covers `hash`, without its entries; with the first segment also the directory.
    pub fn defrag_segment(&mut self, hash: u64, mover: &mut Mover<'_>) {
        let Some(old) = self.segment_at(hash) else {
            return;
        };
        // SAFETY: the table owns its segments, which were made as boxes. The box is leaked again below.
        let mut segment = unsafe { Box::from_raw(old.as_ptr()) };
        mover.boxed(&mut segment);
        let (first, span) = self.slots_of(hash, segment.depth);
        self.directory[first..first + span].fill(NonNull::from(Box::leak(segment)));
        if first == 0 {
            mover.vec(&mut self.directory);
        }
    }
}

impl TableSegment {
    /// The segment's own pointers to its entries.
    pub fn entries_mut(&mut self) -> impl Iterator<Item = &mut KeyEntry> {
        self.entries.iter_mut().flatten().chain(&mut self.overflow)
    }
}

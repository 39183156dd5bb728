//! Reallocates the segments and the directory of a key table, for defragmentation.

use super::{KeyTable, SegmentPtr, Side, TableSegment};
use crate::entry::KeyEntry;
use crate::Mover;

impl KeyTable {
    /// Defragments the segment that covers `hash`, but not its entries. For the first segment, it also moves the
    /// directory.
    pub fn defrag_segment(&mut self, side: Side, hash: u64, mover: &mut Mover<'_>) {
        let slot = self.slot_on(side, hash);
        let Some(&old) = self.directory.get(slot) else {
            return;
        };
        // SAFETY: the segment was allocated as a box. Every slot that points to it is overwritten
        // below.
        let mut segment = unsafe { Box::from_raw(old.0.as_ptr()) };
        mover.boxed(&mut segment);
        let (first, span) = self.slots_of(slot, segment.depth);
        self.directory[first..first + span].fill(SegmentPtr::leak(segment));
        if first == 0 {
            mover.vec(&mut self.directory);
        }
    }
}

impl TableSegment {
    /// All entries, in the order of [`TableSegment::entries`].
    pub fn entries_mut(&mut self) -> impl Iterator<Item = &mut KeyEntry> {
        self.entries.iter_mut().flatten().chain(&mut self.overflow)
    }
}

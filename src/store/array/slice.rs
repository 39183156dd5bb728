//! The elements of 64 consecutive indexes of an array.

use std::ops::Range;
use std::sync::Arc;

use crate::memory::allocation_bytes;
use crate::sharing::ARC_BYTES;
use crate::Mover;

/// Longer values have their own allocation, so a write moves about 4 KiB at most.
pub const INLINE_BYTES_MAX: usize = 64;
/// A length byte that means the value is stored in [`Slice::large`].
const LARGE: u8 = u8::MAX;

#[derive(Clone, Debug, Default)]
pub struct Slice {
    /// A bit for each offset that has an element.
    occupied: u64,
    /// One length byte per element, then the short values, both in order of offset.
    packed: Vec<u8>,
    /// The long values, in order of offset.
    large: Vec<Arc<[u8]>>,
    large_bytes: usize,
}

/// Where an element is, or would be inserted.
struct Position {
    /// The index of its length byte in `packed`.
    rank: usize,
    /// The offset of its bytes in `packed`, if it is short.
    start: usize,
    /// Its index in `large`, if it is long.
    large: usize,
}

impl Slice {
    pub fn occupied(&self) -> u64 {
        self.occupied
    }

    /// The highest occupied offset plus one.
    pub fn end(&self) -> u64 {
        u64::from(u64::BITS - self.occupied.leading_zeros())
    }

    pub fn get(&self, offset: u32) -> Option<&[u8]> {
        if self.occupied & (1 << offset) == 0 {
            return None;
        }
        let at = self.locate(offset);
        Some(match self.packed[at.rank] {
            LARGE => &self.large[at.large],
            len => &self.packed[at.start..][..usize::from(len)],
        })
    }

    /// The elements at the offsets whose bits are set.
    pub fn iter(&self, offsets: u64) -> impl DoubleEndedIterator<Item = (u32, &[u8])> {
        let wanted = offsets & self.occupied;
        let candidates = wanted.trailing_zeros()..u64::BITS - wanted.leading_zeros();
        candidates.filter_map(|offset| Some((offset, self.get(offset)?)))
    }

    /// Returns whether the offset was empty.
    pub fn set(&mut self, offset: u32, value: &[u8]) -> bool {
        let is_new = self.occupied & (1 << offset) == 0;
        let at = self.locate(offset);
        let old = if is_new { 0 } else { self.release(&at) };
        let (len, inline) = match value.len() {
            len @ ..=INLINE_BYTES_MAX => (len as u8, value),
            len => {
                self.large_bytes += allocation_bytes(ARC_BYTES + len);
                self.large.insert(at.large, value.into());
                (LARGE, &[][..])
            }
        };
        self.replace(at.start..at.start + old, inline);
        self.replace(at.rank..at.rank + usize::from(!is_new), &[len]);
        self.occupied |= 1 << offset;
        self.shrink();
        is_new
    }

    /// Removes the elements whose bits are set. All of them must exist.
    pub fn remove(&mut self, mut offsets: u64) {
        while offsets != 0 {
            let offset = offsets.ilog2();
            let at = self.locate(offset);
            let len = self.release(&at);
            self.packed.drain(at.start..at.start + len);
            self.packed.remove(at.rank);
            self.occupied ^= 1 << offset;
            offsets ^= 1 << offset;
        }
        self.shrink();
    }

    /// Includes the `Arc` that holds the slice.
    pub fn heap_bytes(&self) -> usize {
        allocation_bytes(ARC_BYTES + size_of::<Self>())
            + allocation_bytes(self.packed.capacity())
            + allocation_bytes(self.large.capacity() * size_of::<Arc<[u8]>>())
            + self.large_bytes
    }

    pub fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.vec(&mut self.packed);
        mover.vec(&mut self.large);
        for value in &mut self.large {
            mover.arc_slice(value);
        }
    }

    fn locate(&self, offset: u32) -> Position {
        let rank = (self.occupied & ((1 << offset) - 1)).count_ones() as usize;
        let lens = &self.packed[..rank];
        let large = match self.large.is_empty() {
            true => 0,
            false => lens.iter().filter(|len| **len == LARGE).count(),
        };
        let sum: usize = lens.iter().map(|len| usize::from(*len)).sum();
        let start = self.occupied.count_ones() as usize + sum - large * usize::from(LARGE);
        Position { rank, start, large }
    }

    /// Drops an element's value if it is long. Returns the length of its value in `packed`.
    fn release(&mut self, at: &Position) -> usize {
        if self.packed[at.rank] != LARGE {
            return usize::from(self.packed[at.rank]);
        }
        self.large_bytes -= allocation_bytes(ARC_BYTES + self.large.remove(at.large).len());
        0
    }

    /// Grows by the allocator's size classes: doubling would waste a quarter of the memory.
    fn replace(&mut self, range: Range<usize>, bytes: &[u8]) {
        let len = self.packed.len() + bytes.len() - range.len();
        if len > self.packed.capacity() {
            let more = allocation_bytes(len) - self.packed.len();
            self.packed.reserve_exact(more);
        }
        self.packed.splice(range, bytes.iter().copied());
    }

    fn shrink(&mut self) {
        if self.packed.len() < self.packed.capacity() / 2 {
            self.packed.shrink_to(allocation_bytes(self.packed.len()));
        }
        if self.large.len() < self.large.capacity() / 4 {
            self.large.shrink_to_fit();
        }
    }
}

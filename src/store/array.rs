//! A sparse array of strings with 64-bit indexes. Memory and time depend on the elements that exist, not on their
//! indexes. Knows nothing of commands.

mod slice;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use super::memory::allocation_bytes;
use super::pieced_map::PiecedMap;
use super::sharing::own;
use crate::Mover;
use slice::Slice;

/// An array. A clone shares its slices with the original.
#[derive(Clone, Debug, Default)]
pub struct Array(Box<Slices>);

#[derive(Clone, Debug, Default)]
struct Slices {
    /// Keyed by `index / SLICE_LEN`. No slice is empty.
    map: PiecedMap<u64, Arc<Slice>>,
    count: usize,
    /// The sum of [`Slice::heap_bytes`].
    bytes: usize,
    cursor: u64,
}

impl Array {
    pub const INDEX_MAX: u64 = u64::MAX - 1;
    /// The number of consecutive indexes that are stored together.
    pub const SLICE_LEN: u64 = u64::BITS as u64;

    /// The number of elements.
    pub fn len(&self) -> usize {
        self.0.count
    }

    pub fn is_empty(&self) -> bool {
        self.0.count == 0
    }

    /// The highest index plus one; 0 without elements.
    pub fn end(&self) -> u64 {
        let last = self.0.map.last();
        last.map_or(0, |(id, slice)| id * Self::SLICE_LEN + slice.end())
    }

    /// The index after the last insertion, which may exceed [`Array::INDEX_MAX`].
    pub fn cursor(&self) -> u64 {
        self.0.cursor
    }

    pub fn set_cursor(&mut self, cursor: u64) {
        self.0.cursor = cursor;
    }

    pub fn get(&self, index: u64) -> Option<&[u8]> {
        let (id, offset) = split(index);
        self.0.map.get(id)?.get(offset)
    }

    /// Returns whether the index was empty. It must not exceed [`Array::INDEX_MAX`].
    pub fn set(&mut self, index: u64, value: &[u8]) -> bool {
        assert!(index <= Self::INDEX_MAX, "array index out of range");
        let (id, offset) = split(index);
        let slices = &mut *self.0;
        let (before, is_new, after) = match slices.map.get_mut(id) {
            Some(slice) => {
                let before = slice.heap_bytes();
                (before, own(slice).set(offset, value), slice.heap_bytes())
            }
            None => {
                let mut slice = Slice::default();
                slice.set(offset, value);
                let after = slice.heap_bytes();
                slices.map.insert(id, Arc::new(slice));
                (0, true, after)
            }
        };
        slices.bytes = slices.bytes + after - before;
        slices.count += usize::from(is_new);
        is_new
    }

    /// Removes the elements of `low..=high`, and returns their number.
    pub fn remove_range(&mut self, low: u64, high: u64) -> usize {
        let slices = &mut *self.0;
        let (before, last) = (slices.count, split(high).0);
        let touched = slices.map.iter_from(split(low).0);
        let touched: Vec<(u64, u64)> = (touched.take_while(|(id, _)| *id <= last))
            .map(|(id, slice)| (id, slice.occupied() & offsets_within(id, low, high)))
            .filter(|(_, offsets)| *offsets != 0)
            .collect();
        for (id, offsets) in touched {
            let slice = slices.map.get_mut(id).expect("it was just found");
            slices.count -= offsets.count_ones() as usize;
            slices.bytes -= slice.heap_bytes();
            if offsets == slice.occupied() {
                slices.map.remove(id);
            } else {
                own(slice).remove(offsets);
                slices.bytes += slice.heap_bytes();
            }
        }
        before - slices.count
    }

    /// All elements, by ascending index.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.range(0, Self::INDEX_MAX)
    }

    /// The elements from `start` to `end`, both included; descending if `start` is greater.
    pub fn range(&self, start: u64, end: u64) -> Box<dyn Iterator<Item = (u64, &[u8])> + '_> {
        let (low, high) = (start.min(end), start.max(end));
        let (first, last) = (split(start).0, split(end).0);
        if start <= end {
            let slices = self.0.map.iter_from(first);
            let slices = slices.take_while(move |(id, _)| *id <= last);
            return Box::new(slices.flat_map(move |(id, slice)| within(id, slice, low, high)));
        }
        let slices = self.0.map.iter_back_from(first);
        let slices = slices.take_while(move |(id, _)| *id >= last);
        Box::new(slices.flat_map(move |(id, slice)| within(id, slice, low, high).rev()))
    }

    pub fn slice_count(&self) -> usize {
        self.0.map.len()
    }

    /// The number of elements in each slice.
    pub fn slice_lens(&self) -> impl Iterator<Item = usize> + '_ {
        let slices = self.0.map.iter();
        slices.map(|(_, slice)| slice.occupied().count_ones() as usize)
    }

    pub fn heap_bytes(&self) -> usize {
        allocation_bytes(size_of::<Slices>()) + self.0.map.heap_bytes() + self.0.bytes
    }

    /// An estimate: a long value has an allocation of its own.
    pub fn allocations(&self) -> usize {
        2 * self.slice_count() + self.len().min(self.0.bytes / slice::INLINE_BYTES_MAX)
    }

    pub fn encoding(&self) -> &'static str {
        "sliced-array"
    }

    pub(crate) fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.boxed(&mut self.0);
        self.0.map.defrag_by_value(mover, |mover, slice| {
            if let Some(slice) = mover.arc(slice) {
                slice.defrag(mover);
            }
        });
    }
}

/// The slice of an index, and the offset in it.
fn split(index: u64) -> (u64, u32) {
    (index / Array::SLICE_LEN, (index % Array::SLICE_LEN) as u32)
}

/// A bit for each offset of slice `id` that is within `low..=high`. The two must overlap.
fn offsets_within(id: u64, low: u64, high: u64) -> u64 {
    let (base, last) = (id * Array::SLICE_LEN, Array::SLICE_LEN - 1);
    (u64::MAX << low.saturating_sub(base)) & (u64::MAX >> (last - (high - base).min(last)))
}

fn within(
    id: u64,
    slice: &Slice,
    low: u64,
    high: u64,
) -> impl DoubleEndedIterator<Item = (u64, &[u8])> {
    let elements = slice.iter(offsets_within(id, low, high));
    elements.map(move |(offset, value)| (id * Array::SLICE_LEN + u64::from(offset), value))
}

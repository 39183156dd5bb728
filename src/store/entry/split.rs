//! Strings in two parts, which waste less memory than one allocation.
//!
//! The allocator has four size classes per doubling, so an allocation wastes up to a fifth of its size. A *split* string fills
//! a block of the next smaller class exactly. Its remainder follows the key, in an entry that is small enough for finer classes:
//!
//! ```text
//! ... | *block | version | ... | key | string length: u32 | remainder
//! ```

use std::fmt;
use std::ops::Range;
use std::ptr::{slice_from_raw_parts_mut, NonNull};

use super::{KeyEntry, HEADER_BYTES, INLINE_MAX, KIND_SPLIT, VERSION_BYTES};
use crate::memory::{allocation_bytes, whole_class_bytes};
use crate::{Mover, Value};

/// A shorter string gains too little. A longer one wastes at most a page, and is shared instead of copied.
pub const SPLIT_BYTES: Range<usize> = 256..16 << 10;
/// A second allocation must save at least one byte in this many.
const SAVES_ONE_IN: usize = 32;
pub(super) const LENGTH_BYTES: usize = 4;

/// Whether a string of `len` bytes is worth splitting, in an entry with `other_bytes` of key and optional fields.
#[inline]
pub fn is_worth_splitting(len: usize, other_bytes: usize) -> bool {
    if !SPLIT_BYTES.contains(&len) {
        return false;
    }
    let (head, block) = (
        HEADER_BYTES + VERSION_BYTES + other_bytes,
        whole_class_bytes(len),
    );
    let whole = match len <= INLINE_MAX {
        true => allocation_bytes(head + LENGTH_BYTES + len),
        false => allocation_bytes(head + 8) + size_of::<Value>() + allocation_bytes(len),
    };
    block + allocation_bytes(head + 8 + LENGTH_BYTES + len - block) <= whole - whole / SAVES_ONE_IN
}

/// A borrowed split string.
#[derive(Clone, Copy)]
pub struct SplitRef<'a>(&'a KeyEntry);

impl<'a> SplitRef<'a> {
    /// The string is their concatenation.
    #[inline]
    pub fn parts(self) -> [&'a [u8]; 2] {
        // SAFETY: the entry is split, owns both parts, and is borrowed for as long as the result.
        self.0.split_parts().map(|part| unsafe { &*part })
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        self.0.split_len()
    }

    /// The nonempty pieces of `range`, with their offsets.
    #[inline]
    pub(crate) fn pieces(self, range: Range<usize>) -> impl Iterator<Item = (usize, &'a [u8])> {
        let [block, remainder] = self.parts();
        let (start, end, at) = (range.start, range.end, block.len());
        let pieces = [
            (start, &block[start.min(at)..end.min(at)]),
            (
                start.max(at),
                &remainder[start.max(at) - at..end.max(at) - at],
            ),
        ];
        pieces.into_iter().filter(|piece| !piece.1.is_empty())
    }
}

impl PartialEq for SplitRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for SplitRef<'_> {}

impl fmt::Debug for SplitRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.parts().fmt(f)
    }
}

/// The two parts into which `bytes` is split.
#[inline]
pub fn parts_of(bytes: &[u8]) -> [&[u8]; 2] {
    bytes.split_at(whole_class_bytes(bytes.len())).into()
}

/// Stores a string in a new entry.
///
/// # Safety
/// `body` must be aligned and have room for a pointer, and `key_end` for the length and the remainder.
pub(super) unsafe fn write(body: *mut u8, key_end: *mut u8, [block, remainder]: [&[u8]; 2]) {
    let len = block.len() + remainder.len();
    assert_eq!(block.len(), whole_class_bytes(len));
    let block: *mut [u8] = Box::into_raw(block.into());
    body.cast::<*mut u8>().write(block.cast());
    key_end.cast::<u32>().write_unaligned(len as u32);
    (key_end.add(LENGTH_BYTES)).copy_from_nonoverlapping(remainder.as_ptr(), remainder.len());
}

impl KeyEntry {
    #[inline(always)]
    pub(super) fn split(&self) -> Option<SplitRef<'_>> {
        (self.kind() == KIND_SPLIT).then_some(SplitRef(self))
    }

    #[inline]
    fn split_len(&self) -> usize {
        debug_assert!(self.kind() == KIND_SPLIT);
        // SAFETY: a split string has its length after the key.
        unsafe { self.0.add(self.key_end()).cast::<u32>().read_unaligned() as usize }
    }

    /// The entry must be split.
    #[inline]
    fn split_parts(&self) -> [*mut [u8]; 2] {
        let (len, at) = (self.split_len(), self.key_end() + LENGTH_BYTES);
        let block_len = whole_class_bytes(len);
        [
            // SAFETY: the body of a split entry is an aligned pointer.
            slice_from_raw_parts_mut(unsafe { self.block_pointer().read() }, block_len),
            slice_from_raw_parts_mut(self.0.as_ptr().wrapping_add(at), len - block_len),
        ]
    }

    fn block_pointer(&self) -> NonNull<*mut u8> {
        // SAFETY: the body is within the entry.
        unsafe { self.0.add(self.body_offset()).cast() }
    }

    /// Overwrites a split string with another of the same length. Returns false for any other entry.
    #[inline]
    pub(super) fn overwrite_split(&mut self, parts: [&[u8]; 2]) -> bool {
        let lengths = parts.map(<[u8]>::len);
        let fits = self.split().map(|it| it.parts().map(<[u8]>::len)) == Some(lengths);
        if fits {
            for (old, new) in self.split_parts().into_iter().zip(parts) {
                // SAFETY: the entry owns both parts, and is borrowed exclusively.
                unsafe { &mut *old }.copy_from_slice(new);
            }
        }
        fits
    }

    /// Takes the block of a split string.
    ///
    /// # Safety
    /// The block must not be used through the entry afterwards, unless its pointer is replaced.
    #[inline]
    pub(super) unsafe fn take_block(&self) -> Option<Box<[u8]>> {
        self.split().map(|_| Box::from_raw(self.split_parts()[0]))
    }

    pub(super) fn defrag_block(&mut self, mover: &mut Mover<'_>) {
        // SAFETY: the pointer is replaced, and the entry is borrowed exclusively. A failed allocation aborts and does not unwind.
        unsafe {
            if let Some(mut block) = self.take_block() {
                mover.slice(&mut block);
                self.block_pointer().write(Box::into_raw(block).cast());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{put_record, KeyRecords};
    use crate::{Databases, Deadline, Keyspace, Limits, StrRef, Timestamp};

    const NOW: Timestamp = Timestamp(1_000);
    const KEY: &[u8] = b"page:000000000000001";

    fn bytes(len: usize, salt: usize) -> Vec<u8> {
        (0..len).map(|at| ((at + salt) % 251) as u8).collect()
    }

    fn read(keyspace: &Keyspace) -> StrRef<'_> {
        keyspace.get_str(KEY, NOW).unwrap().unwrap()
    }

    #[test]
    fn every_length_is_read_back_and_wastes_little() {
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        for len in (200..SPLIT_BYTES.end + 10).step_by(7) {
            // The second write is in place.
            for value in [bytes(len, 0), bytes(len, 1)] {
                keyspace.set_str(KEY, &value, Deadline::At(Timestamp(9_000)), NOW);
                assert_eq!(read(&keyspace).to_vec(), value);
            }
            let entry = keyspace.table.find(keyspace.hash(KEY), KEY).unwrap().1;
            let needed = len + KEY.len() + 24;
            let is_tight = entry.total_bytes() <= needed + (needed / 14).max(80);
            assert!(is_tight || len >= SPLIT_BYTES.end, "{len}");
        }
        keyspace.remove(KEY, NOW);
        keyspace.clear();
        assert_eq!(keyspace.bytes(), 0);
    }

    #[test]
    fn a_range_is_read_across_both_parts() {
        let (mut keyspace, value) = (Keyspace::new((1, 2), Limits::default()), bytes(1000, 0));
        keyspace.set_str(KEY, &value, Deadline::None, NOW);
        let string = read(&keyspace);
        assert!(matches!(string, StrRef::Split(it) if it.parts()[0].len() == 896));
        let edges = [0, 1, 895, 896, 897, 999, 1000];
        for (at, &start) in edges.iter().enumerate() {
            for &end in &edges[at..] {
                let (mut appended, mut visited) = (Vec::new(), Vec::new());
                string.append_to(start..end, &mut appended);
                string.for_each_piece(start..end, |offset, piece| {
                    assert_eq!(offset, start + visited.len());
                    visited.extend_from_slice(piece);
                });
                assert!(appended == value[start..end] && visited == appended);
            }
        }
    }

    #[test]
    fn a_split_string_survives_changes_of_its_entry_and_a_snapshot() {
        for value in [bytes(1000, 0), bytes(9000, 0)] {
            let mut keyspace = Keyspace::new((1, 2), Limits::default());
            keyspace.set_str(KEY, &value, Deadline::None, NOW);
            let before = keyspace.key_bytes(KEY, NOW);
            keyspace.set_deadline(KEY, Some(Timestamp(9_000)), NOW);
            keyspace.mark_item(KEY, 7, NOW);
            assert!(matches!(read(&keyspace), StrRef::Split(_)));
            let taken = keyspace.take(KEY, NOW).unwrap();
            keyspace.set(KEY, taken.value, Deadline::None, NOW);
            assert_eq!(keyspace.key_bytes(KEY, NOW), before);

            let (mut record, stored) = (Vec::new(), keyspace.peek(KEY, NOW).unwrap());
            put_record(0, KEY, keyspace.marks(KEY, NOW), stored, &mut record);
            let mut loaded = Keyspace::new((1, 2), Limits::default());
            KeyRecords::new(&record).for_each(|it| loaded.set_recorded(it.unwrap(), NOW));
            assert_eq!(read(&loaded), read(&keyspace));

            let append = |string: &mut crate::EditedStr| string.extend_from_slice(b"end");
            keyspace.edit_str(KEY, NOW, append).unwrap();
            assert_eq!(read(&keyspace).to_vec(), [&value[..], b"end"].concat());
        }
    }

    /// Their readers borrow a record as one slice.
    #[test]
    fn internal_records_are_never_split() {
        let (mut databases, code) = (Databases::new(1, (1, 2), Limits::default()), bytes(1000, 0));
        databases.codes.set_str(KEY, &code, Deadline::None, NOW);
        assert_eq!(databases.code(KEY), Some(&code[..]));
    }
}

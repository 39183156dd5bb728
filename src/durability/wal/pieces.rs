//! A record in memory. Large entries are written from their own buffers instead of being copied into the record's,
//! which saves time and avoids a second copy of a value of hundreds of megabytes. On disk the pieces are contiguous,
//! and one checksum covers them all.

use std::io::{self, IoSlice};

use bytes::Bytes;

use crate::disk::{write_all_at, write_all_pieces_at, DiskFile};

/// A large entry, and the offset in the buffer at which it is inserted.
pub(super) type Large = (usize, Bytes);

/// The pieces of a record: a buffer, and the large entries that are inserted into it.
#[derive(Clone, Copy)]
pub(super) struct RecordPieces<'a> {
    buffer: &'a [u8],
    /// Sorted by offset.
    large: &'a [Large],
}

impl<'a> RecordPieces<'a> {
    pub fn new(buffer: &'a [u8], large: &'a [Large]) -> Self {
        Self { buffer, large }
    }

    /// The total length.
    pub fn len(&self) -> usize {
        let large = self.large.iter().map(|(_, entry)| entry.len());
        self.buffer.len() + large.sum::<usize>()
    }

    /// Visits the pieces from byte `first` on. No large entry may precede that offset.
    #[inline]
    pub fn for_each_from(&self, first: usize, mut visit: impl FnMut(&'a [u8])) {
        let mut from = first;
        for (at, entry) in self.large {
            visit(&self.buffer[from..*at]);
            visit(entry);
            from = *at;
        }
        visit(&self.buffer[from..]);
    }

    /// # Errors
    /// A disk error. Part of the record may have been written.
    pub fn write_at(&self, file: &dyn DiskFile, offset: u64) -> io::Result<()> {
        if self.large.is_empty() {
            return write_all_at(file, offset, self.buffer);
        }
        let mut pieces = Vec::with_capacity(2 * self.large.len() + 1);
        self.for_each_from(0, |piece| {
            if !piece.is_empty() {
                pieces.push(IoSlice::new(piece));
            }
        });
        write_all_pieces_at(file, offset, &mut pieces)
    }
}

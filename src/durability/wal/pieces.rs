//! A record as it lies in memory: long entries are written from where they are and not copied into the record's buffer, which saves the time, and has a value of
//! hundreds of megabytes not there once more. On disk nothing tells the pieces apart, and one checksum covers them all.

use std::io::{self, IoSlice};

use bytes::Bytes;

use crate::disk::{write_all_at, write_all_pieces_at, DiskFile};

/// A long entry, and the place in the buffer where it belongs.
pub(super) type Long = (usize, Bytes);

/// What a record is made of: a buffer, and long entries between its bytes.
#[derive(Clone, Copy)]
pub(super) struct RecordPieces<'a> {
    buffer: &'a [u8],
    /// In the order of their places.
    long: &'a [Long],
}

impl<'a> RecordPieces<'a> {
    pub fn new(buffer: &'a [u8], long: &'a [Long]) -> Self {
        Self { buffer, long }
    }

    /// Length of the whole.
    pub fn len(&self) -> usize {
        let long = self.long.iter().map(|(_, entry)| entry.len());
        self.buffer.len() + long.sum::<usize>()
    }

    /// From the so-manieth byte on, which no long entry stands before.
    #[inline]
    pub fn for_each_from(&self, first: usize, mut visit: impl FnMut(&'a [u8])) {
        let mut from = first;
        for (at, entry) in self.long {
            visit(&self.buffer[from..*at]);
            visit(entry);
            from = *at;
        }
        visit(&self.buffer[from..]);
    }

    /// # Errors
    /// That of the disk; some of it may be written then.
    pub fn write_at(&self, file: &dyn DiskFile, offset: u64) -> io::Result<()> {
        if self.long.is_empty() {
            return write_all_at(file, offset, self.buffer);
        }
        let mut pieces = Vec::with_capacity(2 * self.long.len() + 1);
        self.for_each_from(0, |piece| {
            if !piece.is_empty() {
                pieces.push(IoSlice::new(piece));
            }
        });
        write_all_pieces_at(file, offset, &mut pieces)
    }
}

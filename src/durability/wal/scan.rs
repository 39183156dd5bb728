//! Reads a segment's records sequentially through a large buffer, and searches for records after corruption.

use std::io;

use super::layout::{
    u64_at, RecordHeader, SegmentHeader, RECORD_ALIGN, RECORD_HEADER_BYTES, SEGMENT_HEADER_BYTES,
};
use super::record::Items;
use super::RecordNumber;
use crate::disk::{read_full_at, DiskFile};

/// The size of one read. At this size, the data that the kernel copies is still in the CPU cache when it is parsed;
/// larger reads measured slower. A larger record grows the buffer to its own length, but never beyond the file's.
const READ_BYTES: usize = 256 << 10;
/// The size of the window for a search after corruption.
const SEARCH_BYTES: usize = 256 << 10;

/// A part of a file in memory; used for one file after another.
#[derive(Default)]
pub(super) struct ReadBuffer {
    bytes: Vec<u8>,
    /// File offset of the first byte.
    start: u64,
    filled: usize,
}

/// What was found at the reader's offset.
pub(super) enum ScannedRecord<'a> {
    Record {
        header: RecordHeader,
        items: Items<'a>,
    },
    /// No record with the expected number, or one that fails its checksum.
    Nothing,
    /// A record with a valid checksum but an invalid body. A crash cannot cause that.
    Malformed,
}

/// The valid record headers found after a bad record, from the same use of the file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence {
    pub records: u64,
    pub synced_through: RecordNumber,
}

pub(super) struct SegmentReader<'a> {
    file: &'a dyn DiskFile,
    len: u64,
    sequence: u64,
    crc_seed: u32,
    buffer: &'a mut ReadBuffer,
    /// The offset of the next record.
    pub offset: u64,
}

impl<'a> SegmentReader<'a> {
    pub fn new(
        file: &'a dyn DiskFile,
        len: u64,
        header: &SegmentHeader,
        buffer: &'a mut ReadBuffer,
    ) -> Self {
        buffer.filled = 0;
        Self {
            file,
            len,
            sequence: header.sequence,
            crc_seed: header.crc_seed(),
            buffer,
            offset: SEGMENT_HEADER_BYTES as u64,
        }
    }

    /// Reads the record at the offset and advances past it. It must have the `expected` number, if one is given.
    pub fn step(&mut self, expected: Option<RecordNumber>) -> io::Result<ScannedRecord<'_>> {
        let (offset, sequence, crc_seed) = (self.offset, self.sequence, self.crc_seed);
        let window = self.window(offset, RECORD_HEADER_BYTES)?;
        let Some(header) = RecordHeader::decode(window, sequence, crc_seed) else {
            return Ok(ScannedRecord::Nothing);
        };
        let len = header.len as usize;
        if expected.is_some_and(|number| number != header.number) {
            return Ok(ScannedRecord::Nothing);
        }
        if self.len.saturating_sub(offset) < len as u64 {
            return Ok(ScannedRecord::Nothing);
        }
        self.offset += len as u64;
        let window = self.window(offset, len)?;
        let record = window.get(..len).unwrap_or_default();
        if !header.is_whole(record, crc_seed) {
            return Ok(ScannedRecord::Nothing);
        }
        let body = &record[RECORD_HEADER_BYTES..];
        Ok(match Items::parse(body, header.items) {
            Some(items) => ScannedRecord::Record { header, items },
            None => ScannedRecord::Malformed,
        })
    }

    /// Searches from the offset `from` for record headers with numbers above `after`. Without `after`, the bound is the
    /// number of the torn record at `from`, if there is one. A header is sufficient evidence: its checksum is salted,
    /// so only a write to this log can have produced it.
    pub fn search(&mut self, from: u64, after: Option<RecordNumber>) -> io::Result<Evidence> {
        let (sequence, crc_seed) = (self.sequence, self.crc_seed);
        let mut found = Evidence::default();
        let after = match after {
            Some(after) => Some(after),
            None => {
                RecordHeader::decode(self.window(from, RECORD_HEADER_BYTES)?, sequence, crc_seed)
                    .map(|torn| torn.number)
            }
        };
        let mut at = from;
        loop {
            let window = self.window(at, SEARCH_BYTES)?;
            let mut pos = 0;
            while pos + RECORD_HEADER_BYTES <= window.len() {
                // Most offsets fail this test, so the whole header is rarely decoded.
                let header = (u64_at(window, pos + 16) == sequence)
                    .then(|| RecordHeader::decode(&window[pos..], sequence, crc_seed))
                    .flatten();
                pos += match header {
                    Some(header) if after.is_none_or(|after| header.number > after) => {
                        found.records += 1;
                        found.synced_through = found.synced_through.max(header.synced_through);
                        header.len as usize
                    }
                    _ => RECORD_ALIGN,
                };
            }
            if window.len() < RECORD_HEADER_BYTES {
                return Ok(found);
            }
            at += pos as u64;
        }
    }

    /// The file from `offset` on: at least `want` bytes unless the file ends before.
    fn window(&mut self, offset: u64, want: usize) -> io::Result<&[u8]> {
        let want = self.len.saturating_sub(offset).min(want as u64) as usize;
        let buffer = &mut *self.buffer;
        let inside = offset >= buffer.start
            && offset + want as u64 <= buffer.start + buffer.filled as u64
            && buffer.filled > 0;
        if !inside {
            let size = want.max(READ_BYTES);
            if buffer.bytes.len() < size {
                buffer.bytes.resize(size, 0);
            }
            let overlap = offset
                .checked_sub(buffer.start)
                .filter(|from| *from < buffer.filled as u64);
            let kept = overlap.map_or(0, |from| {
                buffer.bytes.copy_within(from as usize..buffer.filled, 0);
                buffer.filled - from as usize
            });
            buffer.start = offset;
            buffer.filled = kept;
            let limit = self
                .len
                .saturating_sub(offset)
                .min(buffer.bytes.len() as u64) as usize;
            let read = read_full_at(
                self.file,
                offset + kept as u64,
                &mut buffer.bytes[kept..limit.max(kept)],
            )?;
            buffer.filled += read;
        }
        let from = (offset - self.buffer.start) as usize;
        Ok(self
            .buffer
            .bytes
            .get(from..self.buffer.filled)
            .unwrap_or_default())
    }
}

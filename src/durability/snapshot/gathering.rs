//! A file that is written once, from its beginning to its end. Its bytes are gathered, and go to the disk in long writes past the system's cache: to find
//! pages there and fill them costs ten times as much, and drives out what others read. Knows nothing of snapshots.

use std::io;

use crate::disk::{write_all_at, write_all_by, SharedFile, BLOCK_BYTES};

/// So much is gathered before it is written. Each write waits for the disk.
const WRITE_BYTES: usize = 2 << 20;
/// Synced along the way each time so much was written: one sync of a gigabyte would hold up all other disk work.
const SYNC_EVERY_BYTES: u64 = 16 << 20;

pub(super) struct GatheringFile {
    file: SharedFile,
    /// What is not written yet stands from `first` on, where a block of memory begins.
    buffer: Vec<u8>,
    first: usize,
    written: u64,
    synced: u64,
}

impl GatheringFile {
    /// Up to `added_max` bytes are added between two calls of [`GatheringFile::write_some`].
    pub fn new(file: SharedFile, added_max: usize) -> Self {
        let mut buffer = Vec::<u8>::with_capacity(BLOCK_BYTES + WRITE_BYTES + added_max);
        let first = buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        buffer.resize(first, 0);
        Self {
            file,
            buffer,
            first,
            written: 0,
            synced: 0,
        }
    }

    /// All bytes that were added.
    pub fn bytes(&self) -> u64 {
        self.written + (self.buffer.len() - self.first) as u64
    }

    pub fn add(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The last so many bytes, which were added since the last write.
    pub fn last_mut(&mut self, bytes: usize) -> &mut [u8] {
        let gathered = &mut self.buffer[self.first..];
        let from = gathered.len() - bytes;
        &mut gathered[from..]
    }

    /// Writes whole blocks, once there are enough.
    pub fn write_some(&mut self) -> io::Result<()> {
        let gathered = &self.buffer[self.first..];
        if gathered.len() < WRITE_BYTES {
            return Ok(());
        }
        let blocks = &gathered[..gathered.len() / BLOCK_BYTES * BLOCK_BYTES];
        let write_at = |offset, rest: &[u8]| self.file.write_uncached_at(offset, rest);
        write_all_by(write_at, self.written, blocks)?;
        self.written += blocks.len() as u64;
        self.buffer.drain(self.first..self.first + blocks.len());
        if self.written - self.synced >= SYNC_EVERY_BYTES {
            self.file.sync()?;
            self.synced = self.written;
        }
        Ok(())
    }

    /// Writes what is left, and makes all durable.
    pub fn finish(&self) -> io::Result<()> {
        write_all_at(&*self.file, self.written, &self.buffer[self.first..])?;
        self.file.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, RealDisk};

    #[test]
    fn all_stands_in_the_file_in_its_order_and_long_writes_are_of_whole_blocks() {
        const PIECE: usize = 100_003;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let mut file = GatheringFile::new(RealDisk.create(&path).unwrap(), PIECE);
        let mut expected = Vec::new();
        for number in 0..50 {
            file.add(&vec![number; PIECE]);
            file.last_mut(PIECE)[0] = 0xAA;
            expected.push(0xAA);
            expected.resize(expected.len() + PIECE - 1, number);
            file.write_some().unwrap();
            assert_eq!(file.buffer[file.first..].as_ptr().addr() % BLOCK_BYTES, 0);
            assert_eq!(file.written % BLOCK_BYTES as u64, 0);
        }
        assert!(file.written >= 2 * WRITE_BYTES as u64);
        file.finish().unwrap();
        assert_eq!(file.bytes(), expected.len() as u64);
        assert!(std::fs::read(&path).unwrap() == expected);
    }
}

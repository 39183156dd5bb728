//! A buffered writer for a file that is written once, sequentially. It uses large writes that bypass the page cache,
//! because allocating and filling cache pages costs ten times as much and evicts other data. Knows nothing of
//! snapshots.

use std::io;
use std::ops::DerefMut;

use memmap2::MmapMut;

use crate::disk::{write_all_at, write_all_by, SharedFile, BLOCK_BYTES};
use crate::HugePage;

/// A file of at least this size counts as large. A smaller one goes through the page cache, and is not worth a huge
/// page.
const LARGE_BYTES: usize = 512 << 10;
/// The file is synced each time this much has been written. A single sync of a gigabyte would stall all other disk I/O.
const SYNC_EVERY_BYTES: u64 = 16 << 20;

pub(super) struct GatheringFile {
    file: SharedFile,
    /// A [`HugePage`] once the file is large. Until then it is an anonymous mapping, which uses only the pages that are
    /// touched and also bypasses the allocator.
    buffer: Box<dyn DerefMut<Target = [u8]> + Send>,
    is_large: bool,
    added_max: usize,
    /// The number of buffered bytes that are not written yet.
    gathered: usize,
    written: u64,
    synced: u64,
}

impl GatheringFile {
    /// The caller may add up to `added_max` bytes between two calls of [`GatheringFile::write_some`].
    pub fn new(file: SharedFile, added_max: usize) -> io::Result<Self> {
        assert!(LARGE_BYTES + added_max <= HugePage::BYTES);
        Ok(Self {
            file,
            buffer: Box::new(MmapMut::map_anon(LARGE_BYTES + added_max)?),
            is_large: false,
            added_max,
            gathered: 0,
            written: 0,
            synced: 0,
        })
    }

    /// The total number of bytes added.
    pub fn bytes(&self) -> u64 {
        self.written + self.gathered as u64
    }

    pub fn add(&mut self, bytes: &[u8]) {
        self.buffer[self.gathered..][..bytes.len()].copy_from_slice(bytes);
        self.gathered += bytes.len();
    }

    /// The last `bytes` bytes, which must have been added since the last write.
    pub fn last_mut(&mut self, bytes: usize) -> &mut [u8] {
        &mut self.buffer[self.gathered - bytes..self.gathered]
    }

    /// Writes only when the buffer is nearly full, because each write waits for the disk.
    pub fn write_some(&mut self) -> io::Result<()> {
        if !self.is_large && self.gathered >= LARGE_BYTES {
            let mut page = HugePage::new()?;
            page[..self.gathered].copy_from_slice(&self.buffer[..self.gathered]);
            (self.buffer, self.is_large) = (Box::new(page), true);
        }
        if self.gathered + self.added_max <= self.buffer.len() {
            return Ok(());
        }
        self.write_whole_blocks()?;
        if self.written - self.synced >= SYNC_EVERY_BYTES {
            self.file.sync()?;
            self.synced = self.written;
        }
        Ok(())
    }

    /// Writes the remaining bytes, and syncs the file.
    pub fn finish(&mut self) -> io::Result<()> {
        if self.is_large {
            self.write_whole_blocks()?;
        }
        write_all_at(&*self.file, self.written, &self.buffer[..self.gathered])?;
        self.file.sync()
    }

    fn write_whole_blocks(&mut self) -> io::Result<()> {
        let whole = self.gathered / BLOCK_BYTES * BLOCK_BYTES;
        let write_at = |offset, rest: &[u8]| self.file.write_uncached_at(offset, rest);
        write_all_by(write_at, self.written, &self.buffer[..whole])?;
        self.buffer.copy_within(whole..self.gathered, 0);
        self.written += whole as u64;
        self.gathered -= whole;
        Ok(())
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
        let mut file = GatheringFile::new(RealDisk.create(&path).unwrap(), PIECE).unwrap();
        let mut expected = Vec::new();
        for number in 0..70 {
            file.add(&vec![number; PIECE]);
            file.last_mut(PIECE)[0] = 0xAA;
            expected.push(0xAA);
            expected.resize(expected.len() + PIECE - 1, number);
            file.write_some().unwrap();
            assert_eq!(file.written % BLOCK_BYTES as u64, 0);
        }
        assert!(file.written >= 2 * HugePage::BYTES as u64);
        file.finish().unwrap();
        assert!(
            file.gathered < BLOCK_BYTES,
            "no more went through the cache"
        );
        assert_eq!(file.bytes(), expected.len() as u64);
        assert!(std::fs::read(&path).unwrap() == expected);
    }
}

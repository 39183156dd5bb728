//! A file that is written once, from its beginning to its end. Its bytes are gathered, and go to the disk in long writes past the system's cache: to find
//! pages there and fill them costs ten times as much, and drives out what others read. Knows nothing of snapshots.

use std::io;
use std::ops::DerefMut;

use memmap2::MmapMut;

use crate::disk::{write_all_at, write_all_by, SharedFile, BLOCK_BYTES};
use crate::HugePage;

/// A file of so many bytes is long. A shorter one goes through the cache, and is not worth a huge page.
const LONG_BYTES: usize = 512 << 10;
/// Synced along the way each time so much was written: one sync of a gigabyte would hold up all other disk work.
const SYNC_EVERY_BYTES: u64 = 16 << 20;

pub(super) struct GatheringFile {
    file: SharedFile,
    /// A [`HugePage`] once the file is long. Until then it takes only the pages that are used, and is not the allocator's either.
    buffer: Box<dyn DerefMut<Target = [u8]> + Send>,
    is_long: bool,
    added_max: usize,
    /// So many of its bytes are not written yet.
    gathered: usize,
    written: u64,
    synced: u64,
}

impl GatheringFile {
    /// Up to `added_max` bytes are added between two calls of [`GatheringFile::write_some`].
    pub fn new(file: SharedFile, added_max: usize) -> io::Result<Self> {
        assert!(LONG_BYTES + added_max <= HugePage::BYTES);
        Ok(Self {
            file,
            buffer: Box::new(MmapMut::map_anon(LONG_BYTES + added_max)?),
            is_long: false,
            added_max,
            gathered: 0,
            written: 0,
            synced: 0,
        })
    }

    /// All bytes that were added.
    pub fn bytes(&self) -> u64 {
        self.written + self.gathered as u64
    }

    pub fn add(&mut self, bytes: &[u8]) {
        self.buffer[self.gathered..][..bytes.len()].copy_from_slice(bytes);
        self.gathered += bytes.len();
    }

    /// The last so many bytes, which were added since the last write.
    pub fn last_mut(&mut self, bytes: usize) -> &mut [u8] {
        &mut self.buffer[self.gathered - bytes..self.gathered]
    }

    /// Writes once there is no room for more: each write waits for the disk.
    pub fn write_some(&mut self) -> io::Result<()> {
        if !self.is_long && self.gathered >= LONG_BYTES {
            let mut page = HugePage::new()?;
            page[..self.gathered].copy_from_slice(&self.buffer[..self.gathered]);
            (self.buffer, self.is_long) = (Box::new(page), true);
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

    /// Writes what is left, and makes all durable.
    pub fn finish(&mut self) -> io::Result<()> {
        if self.is_long {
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

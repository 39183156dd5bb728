//! Tracks the part of a file whose contents are unused or obsolete, and which is overwritten sequentially. Each of its
//! blocks is first written in full, many at a time for short writes. A partial write to a block that is not in the page
//! cache would make the writer wait while the kernel reads that block. Also, a page that is first touched through a
//! memory map costs four times as much as one that was written before.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const BLOCK_BYTES: u64 = super::disk::BLOCK_BYTES as u64;
/// How much is zeroed ahead of short writes, so that most of them need no extra write.
const AHEAD_BYTES: u64 = 64 << 10;
/// Longer writes cover most of their blocks themselves.
const LARGE_BYTES: u64 = BLOCK_BYTES;

static ZEROS: [u8; AHEAD_BYTES as usize] = [0; AHEAD_BYTES as usize];

/// The byte range that has not been overwritten yet.
#[derive(Debug)]
pub(super) struct Outdated {
    from: u64,
    end: u64,
}

impl Default for Outdated {
    /// The empty range.
    fn default() -> Self {
        Self {
            from: u64::MAX,
            end: u64::MAX,
        }
    }
}

impl Outdated {
    pub fn new(from: u64, end: u64) -> Self {
        Self { from, end }
    }

    /// Prepares the blocks for an upcoming write. Returns the zeros that the write must append to fill its last block.
    #[inline]
    pub fn prepare_write(
        &mut self,
        file: &File,
        offset: u64,
        len: u64,
    ) -> io::Result<&'static [u8]> {
        let end = offset + len;
        if end <= self.from {
            return Ok(&[]);
        }
        if len <= LARGE_BYTES || offset > self.from {
            self.cover(file, end.next_multiple_of(AHEAD_BYTES))?;
            return Ok(&[]);
        }
        let until = end.next_multiple_of(BLOCK_BYTES).min(self.end);
        self.note_covered(until);
        Ok(&ZEROS[..until.saturating_sub(end) as usize])
    }

    #[cold]
    fn cover(&mut self, file: &File, until: u64) -> io::Result<()> {
        let mut at = self.from;
        let until = until.min(self.end);
        while at < until {
            let bytes = (until - at).min(AHEAD_BYTES);
            file.write_all_at(&ZEROS[..bytes as usize], at)?;
            at += bytes;
        }
        self.note_covered(until);
        Ok(())
    }

    fn note_covered(&mut self, until: u64) {
        self.from = match until == self.end {
            true => u64::MAX,
            false => until,
        };
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Regression test: the log of a node that had been busy for a while waited for a disk read at every new page.
    /// While a backup kept the disk busy, p99 rose from 2 ms to over 100 ms.
    #[test]
    fn each_block_is_written_whole_before_a_part_of_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let len = 5 * AHEAD_BYTES + 1000;
        fs::write(&path, vec![0xAA; len as usize]).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let mut outdated = Outdated::new(512, len);
        let mut expected = vec![0xAA; 512];
        let (mut step, mut offset) = (1, 512);
        while offset + step <= len {
            let zeros = outdated.prepare_write(&file, offset, step).unwrap();
            let bytes = vec![offset as u8 | 1; step as usize];
            file.write_all_at(&[&bytes, zeros].concat(), offset)
                .unwrap();
            expected.extend(&bytes);
            offset += step;
            let read = fs::read(&path).unwrap();
            assert_eq!(read.len() as u64, len);
            assert!(read.starts_with(&expected), "at {offset}");
            let block_end = offset.next_multiple_of(BLOCK_BYTES).min(len);
            let rest = &read[offset as usize..block_end as usize];
            assert!(rest.iter().all(|byte| *byte == 0), "at {offset}");
            step = step * 7 % 40_000 + 99;
        }
        assert!(offset > 4 * AHEAD_BYTES);
    }

    #[test]
    fn a_write_further_on_leaves_nothing_old_before_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, vec![0xAA; 1 << 20]).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let mut outdated = Outdated::new(0, 1 << 20);
        outdated.prepare_write(&file, 300_000, 9000).unwrap();
        let read = fs::read(&path).unwrap();
        assert!(read[..309_000].iter().all(|byte| *byte == 0));
        assert_eq!(read[(1 << 20) - 1], 0xAA);
    }
}

//! Writes large files with direct I/O. A backup is rarely read soon after it is written, and
//! filling the page cache would dominate the cost of a continuous backup. Falls back to buffered
//! writes where the file system lacks direct I/O.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use ringfort_durability::HugePage;
use rustix::fs::{fcntl_getfl, fcntl_setfl, OFlags};

/// What is shorter goes the usual way.
const LARGE_BYTES: usize = 1 << 20;
/// Written at a time.
const CHUNK_BYTES: usize = HugePage::BYTES;
/// Of which what is written past the cache must be a multiple. No disk asks for more.
const BLOCK_BYTES: usize = 4096;

/// Writes files. Keeps the memory through which a long one went for the next.
#[derive(Default)]
pub(super) struct FileWriter {
    chunk: Mutex<Option<HugePage>>,
}

impl FileWriter {
    /// Makes a file of pieces that follow each other.
    pub fn write_file<'a>(
        &self,
        path: &Path,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> io::Result<()> {
        let options = super::private::new_file();
        if pieces.clone().map(<[u8]>::len).sum::<usize>() < LARGE_BYTES {
            return write_cached(&options.open(path)?, pieces);
        }
        let mut uncached = options.clone();
        uncached.custom_flags(OFlags::DIRECT.bits() as i32);
        let file = match uncached.open(path) {
            Err(error) if is_unknown(&error) => return write_cached(&options.open(path)?, pieces),
            opened => opened?,
        };
        let kept = self.kept().take();
        let mut file = LargeFile {
            file,
            is_cached: false,
            chunk: kept.map_or_else(HugePage::new, Ok)?,
            len: 0,
        };
        let written = file.write(pieces);
        *self.kept() = Some(file.chunk);
        written
    }

    fn kept(&self) -> std::sync::MutexGuard<'_, Option<HugePage>> {
        self.chunk.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn write_cached<'a>(mut file: &File, mut pieces: impl Iterator<Item = &'a [u8]>) -> io::Result<()> {
    pieces.try_for_each(|piece| file.write_all(piece))
}

/// Whether the file system cannot do without its cache.
fn is_unknown(error: &io::Error) -> bool {
    error.kind() == ErrorKind::InvalidInput
}

struct LargeFile {
    file: File,
    is_cached: bool,
    chunk: HugePage,
    /// How much of the chunk is to be written.
    len: usize,
}

impl LargeFile {
    fn write<'a>(&mut self, pieces: impl Iterator<Item = &'a [u8]>) -> io::Result<()> {
        for mut piece in pieces {
            while !piece.is_empty() {
                let (next, rest) = piece.split_at(piece.len().min(CHUNK_BYTES - self.len));
                let end = self.len + next.len();
                self.chunk[self.len..end].copy_from_slice(next);
                self.len = end;
                piece = rest;
                if self.len == CHUNK_BYTES {
                    self.put(0..CHUNK_BYTES)?;
                    self.len = 0;
                }
            }
        }
        let last_block = self.len / BLOCK_BYTES * BLOCK_BYTES;
        self.put(0..last_block)?;
        if last_block < self.len {
            // No whole one.
            self.use_cache()?;
            self.put(last_block..self.len)?;
        }
        Ok(())
    }

    /// Writes a part of the chunk.
    fn put(&mut self, part: Range<usize>) -> io::Result<()> {
        let mut at = part.start;
        while at < part.end {
            let rest = &self.chunk[at..part.end];
            match self.file.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => at += written,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // Some file systems say so only now, and a disk that is nearly full may have taken a part of a block.
                Err(error) if is_unknown(&error) && !self.is_cached => self.use_cache()?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn use_cache(&mut self) -> io::Result<()> {
        let flags = fcntl_getfl(&self.file)?;
        fcntl_setfl(&self.file, flags - OFlags::DIRECT)?;
        self.is_cached = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_and_short_files_have_all_that_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let (path, writer) = (dir.path().join("file"), FileWriter::default());
        for len in [
            0,
            5,
            LARGE_BYTES - 1,
            LARGE_BYTES,
            LARGE_BYTES + 1,
            3 * CHUNK_BYTES + 5000,
        ] {
            let bytes: Vec<u8> = (0..len).map(|at| (at / 3) as u8).collect();
            for piece in [len.max(1), 700_001, 4096] {
                writer.write_file(&path, bytes.chunks(piece)).unwrap();
                assert!(
                    std::fs::read(&path).unwrap() == bytes,
                    "{len} in pieces of {piece}"
                );
            }
        }
    }
}

//! Spools the replication stream to disk until it is applied, so that the source never has to wait.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The size of one spool file. A file is removed once it has been read.
const FILE_BYTES: u64 = 64 << 20;
/// The resolution of arrival times.
const ARRIVALS_EVERY: Duration = Duration::from_millis(5);
/// Beyond this many arrival times, they are recorded less often.
const ARRIVALS_MAX: usize = 100_000;

struct Piece {
    file: Arc<File>,
    begins: u64,
    len: u64,
}

#[derive(Default)]
struct Contents {
    pieces: VecDeque<Piece>,
    written: u64,
    is_closed: bool,
    /// Pairs of an end offset and the time at which the bytes up to it arrived.
    arrivals: VecDeque<(u64, Instant)>,
}

/// A byte queue between one writer thread and one reader thread. Its files are unlinked, so they disappear when the
/// process exits.
#[derive(Default)]
pub struct StreamSpool {
    /// The directory for its files; `None` for the system's temporary directory.
    dir: Option<PathBuf>,
    contents: Mutex<Contents>,
    more: Condvar,
}

impl StreamSpool {
    pub fn in_dir(dir: Option<PathBuf>) -> Self {
        Self {
            dir,
            ..Self::default()
        }
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// # Errors
    /// If the write fails, for example because the disk is full.
    pub fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let (file, at) = {
            let mut contents = self.lock();
            let begins = contents.written;
            match contents.pieces.back() {
                Some(last) if last.len < FILE_BYTES => (last.file.clone(), last.len),
                _ => {
                    let file = Arc::new(match &self.dir {
                        Some(dir) => tempfile::tempfile_in(dir)?,
                        None => tempfile::tempfile()?,
                    });
                    contents.pieces.push_back(Piece {
                        file: file.clone(),
                        begins,
                        len: 0,
                    });
                    (file, 0)
                }
            }
        };
        file.write_all_at(bytes, at)?;
        let mut contents = self.lock();
        contents.written += bytes.len() as u64;
        if let Some(last) = contents.pieces.back_mut() {
            last.len += bytes.len() as u64;
        }
        contents.note_arrival();
        self.more.notify_one();
        Ok(())
    }

    /// Ends the stream. The reader gets no more data.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.more.notify_all();
    }

    pub fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// How long the data after offset `at` has been waiting; zero if there is none.
    pub fn waiting_since(&self, at: u64) -> Duration {
        let mut contents = self.lock();
        while contents.arrivals.front().is_some_and(|(end, _)| *end <= at) {
            contents.arrivals.pop_front();
        }
        let first = contents.arrivals.front();
        first.map_or(Duration::ZERO, |(_, came)| came.elapsed())
    }
}

impl Contents {
    fn note_arrival(&mut self) {
        let (written, now) = (self.written, Instant::now());
        let every = match self.arrivals.len() < ARRIVALS_MAX {
            true => ARRIVALS_EVERY,
            false => ARRIVALS_EVERY * 1000,
        };
        match self.arrivals.back_mut() {
            // Keep the arrival time of the first byte.
            Some((end, came)) if now.duration_since(*came) < every => *end = written,
            _ => self.arrivals.push_back((written, now)),
        }
    }
}

/// The reading side. It blocks for more data, and reports the end only when the spool is closed.
pub struct SpoolReader {
    spool: Arc<StreamSpool>,
    at: u64,
}

impl SpoolReader {
    pub fn new(spool: Arc<StreamSpool>) -> Self {
        Self { spool, at: 0 }
    }

    /// Whether data can be read without blocking.
    pub fn has_more(&self) -> bool {
        self.spool.lock().written > self.at
    }
}

impl Read for SpoolReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut contents = self.spool.lock();
        loop {
            if contents.is_closed {
                return Ok(0);
            }
            if contents.written > self.at {
                break;
            }
            let woken = self.spool.more.wait(contents);
            contents = woken.unwrap_or_else(PoisonError::into_inner);
        }
        while let Some(first) = contents.pieces.front() {
            if first.begins + first.len > self.at {
                break;
            }
            contents.pieces.pop_front();
        }
        let Some(piece) = contents.pieces.front() else {
            return Ok(0);
        };
        let (file, at) = (piece.file.clone(), self.at - piece.begins);
        let there = usize::try_from(piece.len - at).unwrap_or(usize::MAX);
        drop(contents);
        let wanted = there.min(buffer.len());
        let count = file.read_at(&mut buffer[..wanted], at)?;
        self.at += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read_across_files_while_more_comes() {
        let spool = Arc::new(StreamSpool::default());
        let block: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
        let blocks = FILE_BYTES / block.len() as u64 + 3;
        let mut reader = SpoolReader::new(spool.clone());
        let (writer, written) = (spool.clone(), block.clone());
        let thread = std::thread::spawn(move || {
            for _ in 0..blocks {
                writer.write(&written).unwrap();
            }
        });
        let mut read = vec![0; block.len()];
        for _ in 0..blocks {
            reader.read_exact(&mut read).unwrap();
            assert!(read == block);
        }
        thread.join().unwrap();
        assert!(!reader.has_more());
        assert!(spool.lock().pieces.len() <= 1);
        assert_eq!(spool.waiting_since(reader.at), Duration::ZERO);
        spool.write(b"x").unwrap();
        std::thread::sleep(Duration::from_millis(2));
        assert!(spool.waiting_since(reader.at) > Duration::ZERO);
        spool.close();
        assert_eq!(reader.read(&mut read).unwrap(), 0);
    }
}

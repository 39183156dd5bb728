//! The `Disk` implementation on the operating system's file system. Knows nothing of logs and snapshots.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{
    fallocate, fcntl_getfl, fcntl_setfl, flock, FallocateFlags, FlockOperation, OFlags,
};

use super::disk::{write_all_at, Disk, DiskFile, DiskLock, SharedFile};
use super::outdated::Outdated;
use super::private;
use super::window::Window;

/// How much is zeroed at once if the file system has no `fallocate`.
const ZERO_FILL_BYTES: usize = 1 << 20;

/// Linux accepts one more per system call, which is reserved for the zero padding.
const PIECES_MAX: usize = 1023;

/// The operating system's files and directories.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path) -> io::Result<SharedFile> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn create(&self, path: &Path) -> io::Result<SharedFile> {
        Ok(Arc::new(RealFile::new(private::create_file(path)?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            // A name that is not UTF-8 is not one of ours.
            if let (true, Ok(name)) = (
                entry.file_type()?.is_file(),
                entry.file_name().into_string(),
            ) {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() {
            return Ok(());
        }
        private::create_dir(dir)?;
        // The new directory's own name is durable only once its parent is synced.
        match dir.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => self.sync_dir(parent),
            _ => self.sync_dir(Path::new(".")),
        }
    }

    fn free(&self, dir: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        let file = private::options().open(path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(DiskLock::new(file))
    }
}

struct RealFile {
    file: File,
    writing: Mutex<Writing>,
}

#[derive(Default)]
struct Writing {
    /// Set once small writes are expected.
    window: Option<Window>,
    outdated: Outdated,
}

impl RealFile {
    fn new(file: File) -> Self {
        Self {
            file,
            writing: Mutex::default(),
        }
    }

    fn writing(&self) -> MutexGuard<'_, Writing> {
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes `pieces` and the `zeros` after them in one system call. Returns how many bytes of `pieces` were written.
    fn write_with(&self, offset: u64, pieces: &[IoSlice], zeros: &[u8]) -> io::Result<usize> {
        let len: usize = pieces.iter().map(|piece| piece.len()).sum();
        let written = match pieces {
            [one] => rustix::io::pwritev(&self.file, &[*one, IoSlice::new(zeros)], offset),
            _ => rustix::io::pwritev(
                &self.file,
                &[pieces, &[IoSlice::new(zeros)]].concat(),
                offset,
            ),
        };
        Ok(written?.min(len))
    }
}

impl DiskFile for RealFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        let mut writing = self.writing();
        let len = bytes.len() as u64;
        let zeros = writing.outdated.prepare_write(&self.file, offset, len)?;
        if !zeros.is_empty() {
            drop(writing);
            return self.write_with(offset, &[IoSlice::new(bytes)], zeros);
        }
        if let Some(window) = &mut writing.window {
            if window.write(&self.file, offset, bytes) {
                return Ok(bytes.len());
            }
        }
        drop(writing);
        self.file.write_at(bytes, offset)
    }

    fn write_pieces_at(&self, offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let pieces = &pieces[..pieces.len().min(PIECES_MAX)];
        let len = pieces.iter().map(|piece| piece.len() as u64).sum();
        let zeros = self
            .writing()
            .outdated
            .prepare_write(&self.file, offset, len)?;
        self.write_with(offset, pieces, zeros)
    }

    fn write_uncached_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        let flags = fcntl_getfl(&self.file)?;
        if fcntl_setfl(&self.file, flags | OFlags::DIRECT).is_ok() {
            let written = self.file.write_at(bytes, offset);
            fcntl_setfl(&self.file, flags)?;
            match written {
                // The file system requires a different alignment.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
                written => return written,
            }
        }
        self.write_at(offset, bytes)
    }

    fn expect_small_writes(&self) {
        self.writing().window = Window::for_file(&self.file);
    }

    fn write_over_from(&self, offset: u64) -> io::Result<()> {
        self.writing().outdated = Outdated::new(offset, self.len()?);
        Ok(())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(into, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let before = self.len()?;
        match fallocate(&self.file, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(()),
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => {
                zero_fill(self, before, len)
            }
            Err(error) => {
                // A partly allocated file would waste the last free blocks of a full disk.
                self.set_len(before)?;
                Err(error.into())
            }
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        // A mapped page beyond the end of its file must not be touched.
        let mut writing = self.writing();
        writing.outdated = Outdated::default();
        if let Some(window) = &mut writing.window {
            window.close();
        }
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
}

/// Allocation by writing, for file systems without `fallocate`.
fn zero_fill(file: &RealFile, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; ZERO_FILL_BYTES];
    let mut offset = from;
    while offset < to {
        let bytes = (to - offset).min(ZERO_FILL_BYTES as u64) as usize;
        if let Err(error) = write_all_at(file, offset, &zeros[..bytes]) {
            file.set_len(from)?;
            return Err(error);
        }
        offset += bytes as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_by_writing_lengthens_the_file_and_keeps_what_is_there() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, b"kept").unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        zero_fill(&RealFile::new(file), 4, ZERO_FILL_BYTES as u64 + 100).unwrap();
        let bytes = fs::read(&path).unwrap();
        assert_eq!(bytes.len(), ZERO_FILL_BYTES + 100);
        assert!(bytes.starts_with(b"kept") && bytes[4..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn allocation_never_shortens_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("file")).unwrap();
        file.allocate(8192).unwrap();
        file.allocate(4096).unwrap();
        assert_eq!(file.len().unwrap(), 8192);
    }

    #[test]
    fn expected_small_writes_and_long_ones_make_one_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = RealDisk.create(&path).unwrap();
        file.allocate(1 << 20).unwrap();
        file.expect_small_writes();
        let mut expected = vec![0; 1 << 20];
        for (at, len) in [
            (0, 30),
            (30, 9000),
            (9030, 100),
            (262_000, 300),
            (262_300, 5),
        ] {
            let bytes = vec![at as u8 | 1; len];
            write_all_at(&*file, at as u64, &bytes).unwrap();
            expected[at..at + len].copy_from_slice(&bytes);
        }
        file.sync().unwrap();
        let mut read = vec![0; 1 << 20];
        assert_eq!(file.read_at(0, &mut read).unwrap(), 1 << 20);
        assert!(read == expected && fs::read(&path).unwrap() == expected);
        file.set_len(100).unwrap();
        write_all_at(&*file, 90, b"0123456789abcdef").unwrap();
        assert_eq!(file.len().unwrap(), 106);
    }

    #[test]
    fn what_cannot_go_past_the_cache_goes_through_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = RealDisk.create(&path).unwrap();
        assert_eq!(file.write_uncached_at(3, b"no block").unwrap(), 8);
        write_all_at(&*file, 0, b"is ").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"is no block");
    }

    #[test]
    fn more_pieces_than_one_call_takes_are_written_in_their_order() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, vec![0xAA; 1 << 20]).unwrap();
        let file = RealDisk.open(&path).unwrap();
        file.write_over_from(7).unwrap();
        let pieces = (0..2 * PIECES_MAX + 5).map(|at| vec![at as u8; 1 + at % 300]);
        let pieces: Vec<Vec<u8>> = pieces.collect();
        let mut slices: Vec<IoSlice> = pieces.iter().map(|it| IoSlice::new(it)).collect();
        crate::disk::write_all_pieces_at(&*file, 7, &mut slices).unwrap();
        let expected = [vec![0xAA; 7], pieces.concat()].concat();
        assert!(fs::read(&path).unwrap().starts_with(&expected));
    }

    #[test]
    fn what_a_file_takes_is_not_free_any_more() {
        let dir = tempfile::tempdir().unwrap();
        assert!(RealDisk.free(dir.path()).unwrap() > 0);
        assert!(RealDisk.free(&dir.path().join("none")).is_err());
    }

    #[test]
    fn only_files_are_listed_in_order() {
        let dir = tempfile::tempdir().unwrap();
        RealDisk.create_dir(&dir.path().join("deep/er")).unwrap();
        for name in ["b", "a"] {
            RealDisk.create(&dir.path().join(name)).unwrap();
        }
        assert_eq!(RealDisk.list(dir.path()).unwrap(), ["a", "b"]);
        RealDisk
            .rename(&dir.path().join("a"), &dir.path().join("c"))
            .unwrap();
        RealDisk.remove(&dir.path().join("b")).unwrap();
        RealDisk.sync_dir(dir.path()).unwrap();
        assert_eq!(RealDisk.list(dir.path()).unwrap(), ["c"]);
    }
}

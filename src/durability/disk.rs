//! The seam between the durability code and storage. `RealDisk` stands behind it in production, `SimDisk`
//! in the simulator and in tests that cut the power. Knows nothing of logs, snapshots or their bytes.

use std::any::Any;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

/// No file system has larger blocks.
pub(super) const BLOCK_BYTES: usize = 4 << 10;

/// A disk as everyone in this room holds it.
pub type SharedDisk = Arc<dyn Disk>;
/// An open file; the background thread may sync it while its owner writes on.
pub type SharedFile = Arc<dyn DiskFile>;

/// What the durability code asks of a file system.
///
/// A created, renamed or removed name is durable only after `sync_dir` of its directory.
pub trait Disk: Send + Sync {
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<SharedFile>;
    /// Creates an empty file, or empties the one that is there.
    fn create(&self, path: &Path) -> io::Result<SharedFile>;
    /// The names of the files in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Gives a file another name, replacing the file that had it.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the directory's names durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Creates a directory and those above it; no error if it is there.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Bytes that files in the directory may still take, as far as the file system knows.
    fn free(&self, dir: &Path) -> io::Result<u64>;
    /// Takes an exclusive lock on a file (created if need be). `WouldBlock`: another process holds it.
    fn lock(&self, path: &Path) -> io::Result<DiskLock>;
}

/// One open file. Offsets and lengths are in bytes.
pub trait DiskFile: Send + Sync {
    /// Writes some of `bytes` and says how many: fewer than asked is no error.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize>;
    /// As [`DiskFile::write_at`], for bytes that lie in several pieces, none of them empty.
    fn write_pieces_at(&self, offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        pieces
            .first()
            .map_or(Ok(0), |first| self.write_at(offset, first))
    }
    /// As [`DiskFile::write_at`], for many bytes that nobody will read soon: they need not go by way of the system's cache. That takes whole blocks
    /// ([`BLOCK_BYTES`]), in the file and in memory.
    fn write_uncached_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        self.write_at(offset, bytes)
    }
    /// Says that many small writes follow, each behind the last, into space that `allocate` has given: a disk may take
    /// them by a cheaper way. For the contents of the file, and for what survives, it makes no difference.
    fn expect_small_writes(&self) {}
    /// Says that what the file holds from `offset` on has no meaning any more, and that writes follow from there, each behind the last.
    /// Zeros may come behind them, so that no block has to be read to be written in part.
    fn write_over_from(&self, _offset: u64) -> io::Result<()> {
        Ok(())
    }
    /// Reads some bytes and says how many; 0 at the end of the file.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize>;
    /// `fdatasync`: the contents, and the length as far as reading them needs it, are durable.
    fn sync(&self) -> io::Result<()>;
    /// Makes the file at least `len` long with space on the disk for all of it. A full disk shows here, not at a later write.
    fn allocate(&self, len: u64) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Held as long as the lock is to last.
pub struct DiskLock {
    _held: Box<dyn Any + Send + Sync>,
}

impl DiskLock {
    pub(super) fn new(held: impl Any + Send + Sync) -> Self {
        Self {
            _held: Box::new(held),
        }
    }
}

impl std::fmt::Debug for DiskLock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DiskLock")
    }
}

/// Writes all of `bytes`, going on after short writes and interruptions.
pub(super) fn write_all_at(file: &dyn DiskFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
    write_all_by(|offset, rest| file.write_at(offset, rest), offset, bytes)
}

/// As [`write_all_at`], by one of a file's ways to write.
pub(super) fn write_all_by(
    write_at: impl Fn(u64, &[u8]) -> io::Result<usize>,
    mut offset: u64,
    mut bytes: &[u8],
) -> io::Result<()> {
    while !bytes.is_empty() {
        match write_at(offset, bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                bytes = bytes.get(written..).unwrap_or_default();
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// As [`write_all_at`], for bytes that lie in several pieces, none of them empty.
pub(super) fn write_all_pieces_at(
    file: &dyn DiskFile,
    mut offset: u64,
    mut pieces: &mut [IoSlice<'_>],
) -> io::Result<()> {
    while !pieces.is_empty() {
        match file.write_pieces_at(offset, pieces) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut pieces, written);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Fills `into` as far as the file reaches; says how many bytes there were.
pub(super) fn read_full_at(file: &dyn DiskFile, offset: u64, into: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < into.len() {
        match file.read_at(offset + filled as u64, &mut into[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Whether the error means that there is no room: bad luck that may pass, unlike a failing device.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

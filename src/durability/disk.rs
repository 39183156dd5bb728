//! The interface between the durability code and storage. It is implemented by `RealDisk` in production, and by
//! `SimDisk` in the simulator and in tests of power failures. Knows nothing of logs, snapshots or their formats.

use std::any::Any;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

/// No file system has larger blocks.
pub(super) const BLOCK_BYTES: usize = 4 << 10;

/// A shared handle to a disk.
pub type SharedDisk = Arc<dyn Disk>;
/// An open file. The background thread may sync it while its owner keeps writing.
pub type SharedFile = Arc<dyn DiskFile>;

/// The file system operations that the durability code needs.
///
/// A file's creation, rename or removal is durable only after `sync_dir` of its directory.
pub trait Disk: Send + Sync {
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<SharedFile>;
    /// Creates an empty file, or truncates the existing one.
    fn create(&self, path: &Path) -> io::Result<SharedFile>;
    /// The names of the files in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Renames a file, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the directory's entries durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Creates a directory and its parents. Succeeds if it exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// The free space of the directory's file system, in bytes.
    fn free(&self, dir: &Path) -> io::Result<u64>;
    /// Takes an exclusive lock on a file, creating it if necessary. Fails with `WouldBlock` if another process holds
    /// the lock.
    fn lock(&self, path: &Path) -> io::Result<DiskLock>;
}

/// One open file. Offsets and lengths are in bytes.
pub trait DiskFile: Send + Sync {
    /// Writes some of `bytes`, and returns how many. A short write is not an error.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize>;
    /// The vectored form of [`DiskFile::write_at`]. No piece may be empty.
    fn write_pieces_at(&self, offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        pieces
            .first()
            .map_or(Ok(0), |first| self.write_at(offset, first))
    }
    /// Like [`DiskFile::write_at`], for bulk data that will not be read soon and may bypass the page cache. That
    /// requires alignment to whole blocks ([`BLOCK_BYTES`]), both in the file and in memory.
    fn write_uncached_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        self.write_at(offset, bytes)
    }
    /// A hint that many small sequential writes follow, into space reserved by `allocate`, so that the disk can use a
    /// cheaper method. It affects neither the file's contents nor their durability.
    fn expect_small_writes(&self) {}
    /// Declares that the contents from `offset` on are obsolete and will be overwritten sequentially. Writes may then
    /// be padded with zeros, so that no block has to be read in order to be partly written.
    fn write_over_from(&self, _offset: u64) -> io::Result<()> {
        Ok(())
    }
    /// Reads some bytes, and returns how many; 0 at the end of the file.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize>;
    /// `fdatasync`: makes the contents durable, and the length as far as it is needed to read them.
    fn sync(&self) -> io::Result<()>;
    /// Extends the file to at least `len`, and reserves disk space for all of it. A full disk fails this call rather
    /// than a later write.
    fn allocate(&self, len: u64) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Holds the lock until it is dropped.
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

/// Writes all of `bytes`, retrying after short writes and interruptions.
pub(super) fn write_all_at(file: &dyn DiskFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
    write_all_by(|offset, rest| file.write_at(offset, rest), offset, bytes)
}

/// Like [`write_all_at`], with the given write function.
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

/// The vectored form of [`write_all_at`]. No piece may be empty.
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

/// Fills `into`, unless the file ends first. Returns the number of bytes read.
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

/// Whether the error means that the disk is full, which may be temporary, unlike a device failure.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

//! A machine's [`SimDisk`] as one process sees it: writes and syncs block the calling thread, and the
//! process dies inside the call in which the disk stops it.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use ringfort::durability::{Disk, DiskFile, DiskLock, SharedFile, SimDisk};

use crate::kernel::{self, Exit};

const SYNC_US: u64 = 150;

/// What outlives a process, in addition to the files.
#[derive(Default)]
pub struct DiskState {
    /// A [`SimDisk`] knows only files.
    folders: Mutex<BTreeSet<PathBuf>>,
    pub write_delay_us: AtomicU64,
    pub sync_delay_us: AtomicU64,
    /// The current process has got an injected error.
    pub has_failed: AtomicBool,
    /// It has found the disk full. That may prevent its start, but must not end it later.
    pub was_full: AtomicBool,
}

#[derive(Clone)]
pub struct ProcessDisk {
    pub disk: SimDisk,
    pub state: Arc<DiskState>,
}

struct ProcessFile {
    disk: ProcessDisk,
    file: SharedFile,
}

impl ProcessDisk {
    fn call<T>(&self, call: impl FnOnce(&SimDisk) -> io::Result<T>) -> io::Result<T> {
        let (result, is_stopped) = (call(&self.disk), self.disk.is_stopped());
        let error = result.as_ref().err().map(io::Error::kind);
        if is_stopped || error == Some(ErrorKind::Other) {
            self.state.has_failed.store(true, Relaxed);
        }
        if error == Some(ErrorKind::StorageFull) {
            self.state.was_full.store(true, Relaxed);
        }
        if is_stopped {
            kernel::exit(Exit::StoppedByDisk);
        }
        result
    }

    fn folders(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.state
            .folders
            .try_lock()
            .expect("no thread blocks with it")
    }

    fn wrap(&self, file: SharedFile) -> SharedFile {
        let disk = self.clone();
        Arc::new(ProcessFile { disk, file })
    }
}

impl Disk for ProcessDisk {
    fn open(&self, path: &Path) -> io::Result<SharedFile> {
        Ok(self.wrap(self.call(|disk| disk.open(path))?))
    }

    fn create(&self, path: &Path) -> io::Result<SharedFile> {
        Ok(self.wrap(self.call(|disk| disk.create(path))?))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        if !self.folders().contains(dir) {
            return Err(ErrorKind::NotFound.into());
        }
        self.call(|disk| disk.list(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if !self.folders().contains(from) {
            return self.call(|disk| disk.rename(from, to));
        }
        for name in self.list(from)? {
            self.rename(&from.join(&name), &to.join(&name))?;
        }
        self.folders().remove(from);
        self.create_dir(to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.call(|disk| disk.remove(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.call(|disk| disk.sync_dir(dir))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.folders().insert(dir.into());
        self.call(|disk| disk.create_dir(dir))
    }

    fn free(&self, dir: &Path) -> io::Result<u64> {
        self.call(|disk| disk.free(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        self.call(|disk| disk.lock(path))
    }
}

impl DiskFile for ProcessFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        if let delay_us @ 1.. = self.disk.state.write_delay_us.load(Relaxed) {
            kernel::sleep(delay_us);
        }
        self.disk.call(|_| self.file.write_at(offset, bytes))
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        self.disk.call(|_| self.file.read_at(offset, into))
    }

    fn sync(&self) -> io::Result<()> {
        kernel::sleep(SYNC_US + self.disk.state.sync_delay_us.load(Relaxed));
        self.disk.call(|_| self.file.sync())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.disk.call(|_| self.file.allocate(len))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.call(|_| self.file.set_len(len))
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.call(|_| self.file.len())
    }
}

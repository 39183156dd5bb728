//! The storage interface for backups (named blobs) and its implementation for a local directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::large_file::FileWriter;
use super::{for_each_parallel, private, BackupError};

/// A place for backups. Names are parts of a path, with `/` between them.
pub trait BackupStore: Send + Sync {
    /// None where there is nothing of this name.
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>>;

    fn has(&self, name: &str) -> io::Result<bool>;

    /// All of it is there afterwards, or nothing.
    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()>;

    /// As [`write`](Self::write), for bytes that lie in pieces.
    fn write_pieces(&self, name: &str, pieces: &[Bytes]) -> io::Result<()> {
        self.write(name, &pieces.concat())
    }

    /// The names in a directory, without that, in their order. Empty where there is none.
    fn list(&self, directory: &str) -> io::Result<Vec<String>>;

    fn remove(&self, name: &str) -> io::Result<()>;

    /// Removes objects in no particular order, in bulk where the store can. One that does not exist is no error. After an error,
    /// any of them may remain.
    fn remove_many(&self, names: &[String]) -> io::Result<()> {
        for_each_parallel(self.parallelism(), names, |name| self.remove(name))
    }

    /// How many requests one transfer should have in flight.
    fn parallelism(&self) -> usize {
        1
    }

    /// A hint: these immutable objects, all below one top-level directory, are about to be read in this order.
    fn plan_reads(&self, _names: Vec<String>) {}

    /// What was written outlives a power cut from now on.
    fn settle(&self) -> io::Result<()>;

    /// A name as people find it.
    fn place(&self, name: &str) -> String;
}

impl dyn BackupStore + '_ {
    fn failed(&self, action: &'static str, name: &str) -> impl FnOnce(io::Error) -> BackupError {
        let place = self.place(name);
        move |error| BackupError::BackupStore {
            action,
            place,
            error,
        }
    }

    pub(super) fn get(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        self.read(name).map_err(self.failed("read", name))
    }

    pub(super) fn put(&self, name: &str, bytes: &[u8]) -> Result<(), BackupError> {
        self.write(name, bytes).map_err(self.failed("write", name))
    }

    pub(super) fn put_pieces(&self, name: &str, pieces: &[Bytes]) -> Result<(), BackupError> {
        let written = self.write_pieces(name, pieces);
        written.map_err(self.failed("write", name))
    }

    pub(super) fn names(&self, directory: &str) -> Result<Vec<String>, BackupError> {
        self.list(directory).map_err(self.failed("list", directory))
    }

    pub(super) fn holds(&self, name: &str) -> Result<bool, BackupError> {
        self.has(name).map_err(self.failed("look for", name))
    }

    pub(super) fn delete(&self, name: &str) -> Result<(), BackupError> {
        self.remove(name).map_err(self.failed("remove", name))
    }

    pub(super) fn delete_many(&self, names: &[String]) -> Result<(), BackupError> {
        let removed = self.remove_many(names);
        removed.map_err(self.failed("remove files from", ""))
    }

    pub(super) fn make_last(&self) -> Result<(), BackupError> {
        self.settle().map_err(self.failed("sync", ""))
    }
}

/// How names end while a file is written.
const UNFINISHED: &str = ".part";

/// A directory.
pub struct DirectoryStore {
    root: PathBuf,
    writer: FileWriter,
}

impl DirectoryStore {
    pub fn new(root: PathBuf) -> Self {
        Self {
            root,
            writer: FileWriter::default(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        match name {
            "" => self.root.clone(),
            _ => self.root.join(name),
        }
    }

    fn write_all<'a>(
        &self,
        name: &str,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> io::Result<()> {
        let path = self.path(name);
        if let Some(directory) = path.parent() {
            private::create_directory(directory)?;
        }
        let mut unfinished = path.clone().into_os_string();
        unfinished.push(UNFINISHED);
        let written = self.writer.write_file(Path::new(&unfinished), pieces);
        match written.and_then(|()| fs::rename(&unfinished, &path)) {
            Ok(()) => Ok(()),
            Err(error) => {
                // What is left of it would take room on a disk that may be full.
                let _ = fs::remove_file(&unfinished);
                Err(error)
            }
        }
    }
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl BackupStore for DirectoryStore {
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        found(fs::read(self.path(name)))
    }

    fn has(&self, name: &str) -> io::Result<bool> {
        self.path(name).try_exists()
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.write_all(name, [bytes].into_iter())
    }

    fn write_pieces(&self, name: &str, pieces: &[Bytes]) -> io::Result<()> {
        self.write_all(name, pieces.iter().map(|piece| &piece[..]))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let Some(entries) = found(fs::read_dir(self.path(directory)))? else {
            return Ok(Vec::new());
        };
        let mut names = Vec::new();
        for entry in entries {
            let name = entry?.file_name();
            let name = name.to_str().filter(|name| !name.ends_with(UNFINISHED));
            names.extend(name.map(str::to_string));
        }
        names.sort_unstable();
        Ok(names)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        found(fs::remove_file(self.path(name))).map(|_| ())
    }

    fn settle(&self) -> io::Result<()> {
        // All files at once: there may be thousands.
        Ok(rustix::fs::syncfs(File::open(&self.root)?)?)
    }

    fn place(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_bytes_under_their_names() {
        let dir = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(dir.path().join("new"));
        assert_eq!(store.list("log").unwrap(), [""; 0]);
        assert_eq!(store.read("log/a").unwrap(), None);
        store.write("log/b", b"1").unwrap();
        store.write("log/a", b"2").unwrap();
        store.write("log/a", b"3").unwrap();
        fs::write(store.path("log/c.part"), "half").unwrap();
        assert_eq!(store.list("log").unwrap(), ["a", "b"]);
        assert_eq!(store.read("log/a").unwrap().unwrap(), b"3");
        assert!(store.has("log/b").unwrap() && !store.has("log/x").unwrap());
        store.settle().unwrap();
        store.remove("log/b").unwrap();
        store.remove("log/b").unwrap();
        assert_eq!(store.list("log").unwrap(), ["a"]);
        store
            .remove_many(&["log/b".into(), "log/a".into()])
            .unwrap();
        assert_eq!(store.list("log").unwrap(), [""; 0]);
    }
}

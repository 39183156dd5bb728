//! File access for snapshot transfers. Everything here blocks on the disk. Errors are texts for
//! the log or for the sending node.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_cluster::{GroupId, GroupNumber, Index, ReplicaId};
use ringfort_durability::snapshot::{
    remove_older, remove_snapshot, IncomingFile, OutgoingFile, SnapshotError,
};
use ringfort_durability::{SharedDisk, SnapshotReader};

use super::wire::Header;
use crate::membership::group_numbers::{file_number, group_of_file};
use crate::os::region::free;
use crate::recovery::{read_snapshot, LoadedSnapshot};

/// A handle to a worker's snapshot files.
#[derive(Clone)]
pub struct SnapshotFiles {
    pub(super) disk: SharedDisk,
    pub(super) dir: PathBuf,
    /// The number of databases and the hash seed, for loading a snapshot.
    pub(super) databases: u32,
    pub(super) seed: u64,
    /// The number of founding groups.
    pub(super) founding: u16,
    /// The files are kept for a restart, and not only until they have been transferred.
    pub(super) is_durable: bool,
    /// Tells the worker that its snapshots still have a reader.
    pub(super) was_opened: Arc<AtomicBool>,
}

/// An open snapshot file that is being sent.
pub type Outgoing = Arc<OutgoingFile>;

/// A snapshot that is being received.
pub struct ReceivedSnapshot {
    files: SnapshotFiles,
    group: GroupNumber,
    header: Header,
    file: IncomingFile,
}

impl SnapshotFiles {
    pub fn group_of(&self, number: GroupNumber) -> GroupId {
        group_of_file(number, self.founding)
    }

    fn file_number(&self, group: GroupId) -> GroupNumber {
        file_number(group, self.founding)
    }

    /// Like [`SnapshotFiles::newest_from`], if replica `to` is in the snapshot's membership.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn newest(
        &self,
        group: GroupId,
        at_least: Index,
        to: ReplicaId,
    ) -> Result<Option<Outgoing>, String> {
        let newest = self.newest_from(group, at_least)?;
        let newest = newest.filter(|file| file.meta().membership.contains(to));
        Ok(newest.map(Arc::new))
    }

    /// Opens a group's newest snapshot, if it reaches index `at_least`.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn newest_from(
        &self,
        group: GroupId,
        at_least: Index,
    ) -> Result<Option<OutgoingFile>, String> {
        let newest = OutgoingFile::newest(&self.disk, &self.dir, self.file_number(group));
        let newest = newest.map_err(|error| error.to_string())?;
        let newest = newest.filter(|file| file.meta().index >= at_least);
        self.was_opened.fetch_or(newest.is_some(), Relaxed);
        Ok(newest)
    }

    /// Creates the file for an incoming snapshot. `number` distinguishes concurrent transfers.
    ///
    /// # Errors
    /// The disk is full or failing.
    pub fn begin(
        &self,
        group: GroupId,
        header: &Header,
        number: u64,
    ) -> Result<ReceivedSnapshot, String> {
        let group = self.file_number(group);
        let to = (group, header.index);
        let file = IncomingFile::begin(&self.disk, &self.dir, to, number, header.bytes);
        Ok(ReceivedSnapshot {
            files: self.clone(),
            group,
            header: header.clone(),
            file: file.map_err(|error| error.in_short())?,
        })
    }

    /// Removes the snapshots that the one installed at `index` supersedes; on a diskless node,
    /// that one too.
    pub fn clear_below(&self, group: GroupId, index: Index) {
        let below = if self.is_durable { index } else { index.next() };
        remove_older(&self.disk, &self.dir, self.file_number(group), below);
    }

    /// On a diskless node, frees the snapshots of a group after they have been sent.
    pub fn clear_sent(&self, group: GroupId) {
        if !self.is_durable {
            remove_older(
                &self.disk,
                &self.dir,
                self.file_number(group),
                Index(u64::MAX),
            );
        }
    }

    /// Like [`SnapshotFiles::clear_sent`] for the worker of a diskless node: another thread frees the memory.
    pub(crate) fn clear_unread(&self, group: GroupId) {
        let file = OutgoingFile::newest(&self.disk, &self.dir, self.file_number(group));
        self.clear_sent(group);
        if let Ok(Some(file)) = file {
            let bytes = file.bytes() as usize;
            free(file, bytes);
        }
    }

    /// Removes a received snapshot that the replica has rejected.
    pub fn remove(&self, group: GroupId, index: Index) {
        if let Err(error) = remove_snapshot(&self.disk, &self.dir, self.file_number(group), index) {
            tracing::warn!(shard = group.0, %error, "cannot remove a rejected snapshot");
        }
    }
}

impl ReceivedSnapshot {
    /// # Errors
    /// The chunk exceeds the announced length, or the disk is failing.
    pub fn append(&mut self, chunk: &[u8]) -> Result<(), String> {
        self.file.append(chunk).map_err(|error| error.in_short())
    }

    /// Loads the complete file, which verifies all of it, and durably moves it into place.
    ///
    /// # Errors
    /// It is corrupt or does not match its header. The file is removed.
    pub fn check_and_place(mut self) -> Result<LoadedSnapshot, String> {
        let in_short = |error: SnapshotError| error.in_short();
        let (files, to) = (&self.files, self.header.to);
        let temp = self.file.complete().map_err(in_short)?;
        let Ok(loaded) = read_snapshot(&files.disk, temp, files.databases, files.seed) else {
            // That error is worded for start-up, and names a local path.
            SnapshotReader::open(&files.disk, temp).map_err(in_short)?;
            return Err("the snapshot contains invalid data".into());
        };
        if (loaded.meta.group, loaded.meta.term) != (self.group, self.header.index_term) {
            return Err("the snapshot does not match its header".into());
        }
        if !loaded.meta.membership.contains(to) {
            return Err(format!("replica {to} is not in the snapshot's membership"));
        }
        self.file.put_in_place().map_err(in_short)?;
        Ok(loaded)
    }
}

//! The storage of a running node: its logs, its marker file, and the disk thread.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfort_cluster::GroupNumber;
use ringfort_durability::wal::{Headroom, Recovered};
use ringfort_durability::{DiskLock, DiskWorker, Marker, SharedDisk, StateKeeper, Wal, WalOptions};
use ringfort_settings::{Durability, Startup};

use super::StartError;
use crate::group::GroupReplica;

/// The storage of a node that is not diskless.
pub struct NodeStorage {
    pub disk: SharedDisk,
    pub dir: std::path::PathBuf,
    pub worker: DiskWorker,
    pub thread: std::thread::JoinHandle<()>,
    pub recovered: Recovered,
    pub(super) headroom: Arc<Headroom>,
    pub(super) marker: Marker,
    pub(super) state: Arc<StateKeeper>,
    /// Groups without a replica that still have entries in the log.
    pub(super) orphans: BTreeSet<GroupNumber>,
    pub(super) _lock: Option<DiskLock>,
}

impl NodeStorage {
    /// Opens a worker's new log, which continues the recovered ones.
    ///
    /// # Errors
    /// The disk is full or failing.
    pub fn open_wal(
        &self,
        worker: u16,
        groups: &[&GroupReplica],
        startup: &Startup,
    ) -> Result<Wal, StartError> {
        let is_everysec = startup.durability == Durability::Everysec;
        let options = WalOptions {
            segment_bytes: crate::os::scaled(startup.wal_segment_bytes),
            headroom: self.headroom.clone(),
            expects_small_writes: is_everysec,
            ..WalOptions::new(self.worker.clone())
        };
        let states = groups
            .iter()
            .map(|it| (it.stored.file_id, it.replica.hard_state()));
        let (states, disk, dir) = (
            Vec::from_iter(states),
            self.disk.clone(),
            self.dir.join("wal"),
        );
        let wal = Wal::open(disk, &dir, worker.into(), options, &self.recovered, &states);
        let mut wal = wal.map_err(StartError::from)?;
        // The entries of a dropped replica must never be mistaken for those of its successor.
        let orphans = || {
            groups
                .iter()
                .filter(|it| self.orphans.contains(&it.stored.file_id))
        };
        match wal.forget(&Vec::from_iter(orphans().map(|group| group.stored.file_id))) {
            Ok(()) => orphans().for_each(|group| self.state.tidied(group.replica.group())),
            // A full node must be able to start, so that data can be deleted.
            Err(error) if error.is_full() => tracing::warn!(
                %error,
                "cannot void the log entries of dropped replicas; their shards get no new replica \
                 on this node until disk space is freed"
            ),
            Err(error) => return Err(StartError::from(error)),
        }
        if is_everysec {
            self.worker.sync_regularly(wal.syncer());
        }
        Ok(wal)
    }

    /// Waits for the disk thread to exit. All other handles to it must have been dropped.
    pub fn end(self) {
        drop((self.worker, self.recovered));
        if self.thread.join().is_err() {
            tracing::error!("the disk thread panicked");
        }
    }

    /// Records a clean shutdown: all logs are synced and closed.
    ///
    /// # Errors
    /// The disk is failing.
    pub fn mark_clean(&self) -> Result<(), StartError> {
        let mut marker = self.marker.clone();
        marker.clean = true;
        (marker.write(&self.disk, &self.dir)).map_err(StartError::from)
    }
}

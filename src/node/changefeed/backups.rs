//! What backups and external replicas read from this node: its workers' feeds, and snapshots, which
//! are written on demand. Callers run on threads that may block on the disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
pub use ringfort_cluster::GroupNumber;
use ringfort_cluster::Index;

use super::feed::{Feed, FeedLost, FeedPosition, FeedStart};
use super::feed_rpc::FeedKind;
use crate::membership::group_numbers::GroupTable;
use crate::os::clock::steady_clock;
use crate::os::lock::Lock;
use crate::recovery::ends_within_entry;
use crate::snapshot::catch_up::{Outgoing, SnapshotFiles};
use crate::state::snapshots::SnapshotRequests;

/// How long a snapshot stays open between two parts of a transfer.
const PINNED_MS: u64 = 60_000;

pub struct BackupSource {
    /// By worker and [`FeedKind`].
    feeds: Vec<[Feed; 2]>,
    /// By worker; set when its entry feed first starts.
    files: Vec<OnceLock<SnapshotFiles>>,
    /// By the number in its files: a worker has a place for the group.
    known: GroupTable<AtomicBool, GroupNumber>,
    requests: Arc<SnapshotRequests>,
    /// Snapshots in transfer and when they were last read, by group and requested index.
    pinned: Mutex<BTreeMap<(GroupNumber, u64), (Outgoing, u64)>>,
    log: Mutex<Option<BackupLogState>>,
}

/// The progress of the continuous backup (`backup-log`) that this node runs. Times are Unix
/// milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupLogState {
    pub place: String,
    /// The latest restorable time; `None` until the first full backup is complete.
    pub reached_ms: Option<u64>,
    pub began_ms: u64,
    /// Why it makes no progress.
    pub trouble: Option<String>,
}

impl BackupLogState {
    /// The age of the latest restorable time.
    pub fn behind_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.reached_ms.unwrap_or(self.began_ms))
    }
}

impl BackupSource {
    pub fn new(workers: usize, requests: Arc<SnapshotRequests>) -> Self {
        Self {
            feeds: (0..workers).map(|_| Default::default()).collect(),
            files: (0..workers).map(|_| OnceLock::new()).collect(),
            known: GroupTable::default(),
            requests,
            pinned: Mutex::default(),
            log: Mutex::default(),
        }
    }

    #[inline]
    pub(crate) fn feed(&self, kind: FeedKind, worker: u16) -> &Feed {
        &self.feeds[usize::from(worker)][kind as usize]
    }

    /// Asks every worker to start a feed, and returns the positions. `None` until all have done so,
    /// which takes one cycle.
    pub(super) fn start(&self, kind: FeedKind) -> Option<Vec<FeedStart>> {
        let now = steady_clock().0;
        // Collected first, so that every feed is asked even if an earlier one has not started.
        let starts: Vec<_> = self
            .feeds
            .iter()
            .map(|it| it[kind as usize].start(now))
            .collect();
        starts.into_iter().collect()
    }

    /// About `bytes_max` bytes of a feed. Fails if the entries are not retained, or the worker does
    /// not exist.
    pub fn read(
        &self,
        kind: FeedKind,
        worker: u16,
        at: FeedPosition,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, FeedLost> {
        let feeds = self.feeds.get(usize::from(worker)).ok_or(FeedLost)?;
        feeds[kind as usize].read(at, bytes_max, steady_clock().0)
    }

    /// The size of the entry feed from `at` to its end. Fails like [`Self::read`].
    pub fn waiting_bytes(&self, worker: u16, at: FeedPosition) -> Result<usize, FeedLost> {
        let feeds = self.feeds.get(usize::from(worker)).ok_or(FeedLost)?;
        feeds[FeedKind::Entries as usize].waiting_bytes(at, steady_clock().0)
    }

    /// `None` unless this node runs the continuous backup.
    pub fn log_state(&self) -> Option<BackupLogState> {
        self.log.locked().clone()
    }

    pub fn update_log_state(&self, change: impl FnOnce(&mut Option<BackupLogState>)) {
        change(&mut self.log.locked());
    }

    pub(crate) fn note_files(&self, worker: u16, files: SnapshotFiles) {
        // A later call passes the same files.
        let _ = self.files[usize::from(worker)].set(files);
    }

    /// Whether a group has this number in its files. False once a request has found no replica of it here.
    pub fn has(&self, group: GroupNumber) -> bool {
        self.known.get(group).is_some_and(|it| it.load(Relaxed)) && !self.requests.is_absent(group)
    }

    /// A worker has a place for the group with this number in its files.
    pub(crate) fn add_group(&self, group: GroupNumber) {
        self.requests.add_group(group);
        self.known.entry(group).store(true, Relaxed);
    }

    /// The group's newest snapshot, if it covers `at_least`. Otherwise requests a new one.
    pub fn snapshot(&self, group: GroupNumber, at_least: u64) -> Result<Option<Outgoing>, String> {
        for files in self.files.iter().filter_map(OnceLock::get) {
            let newest = files.newest_from(files.group_of(group), Index(at_least))?;
            // A checkpoint lies between two entries.
            if let Some(file) = newest.filter(|it| !ends_within_entry(it.meta())) {
                return Ok(Some(Arc::new(file)));
            }
        }
        self.requests.request(group);
        Ok(None)
    }

    /// Requests snapshots of all groups at once, which is faster than one after the other.
    pub fn want_all(&self) {
        self.requests.request_all();
    }

    /// A snapshot was read to its end. Without durability it existed only for that, and is deleted.
    pub fn snapshot_read(&self, group: GroupNumber) {
        let files = self.files.iter().filter_map(OnceLock::get);
        files.for_each(|files| files.clear_sent(files.group_of(group)));
    }

    pub(super) fn pinned(&self, group: GroupNumber, at_least: u64) -> Option<Outgoing> {
        Some(self.pinned.locked().get(&(group, at_least))?.0.clone())
    }

    /// Keeps a file open for the next part of its transfer, or with `None` releases it.
    pub(super) fn pin(&self, group: GroupNumber, at_least: u64, file: Option<Outgoing>) {
        let mut pinned = self.pinned.locked();
        // Dropped after the lock: closing a deleted file can be slow.
        let _previous = match file {
            Some(file) => pinned.insert((group, at_least), (file, steady_clock().0)),
            None => pinned.remove(&(group, at_least)),
        };
        drop(pinned);
    }

    /// Releases the snapshots of abandoned transfers.
    pub(super) fn expire_pins(&self, now_ms: u64) {
        self.pinned
            .locked()
            .retain(|_, (_, at)| now_ms < *at + PINNED_MS);
    }
}

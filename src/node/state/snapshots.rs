//! The newest snapshot of each group, and the number in progress, for all threads of the node.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringfort_cluster::{GroupId, GroupNumber, Index};
use ringfort_store::Timestamp;
use tokio::time::Instant;

use crate::membership::group_numbers::GroupTable;
use crate::metrics::stats::NodeStats;
use crate::os::lock::Lock;

/// A snapshot that is still needed has been tried again by then.
const FAILURE_REPORTED: Duration = Duration::from_secs(20);

/// The size of a group's newest snapshot; zero before the first one.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotSize {
    /// Of the file.
    pub bytes: u64,
    /// Of the group in memory when the snapshot was taken.
    pub memory_bytes: u64,
}

/// The groups of which a backup needs a newer snapshot than there is.
#[derive(Default)]
pub struct SnapshotRequests {
    /// By the number in the group's files.
    wanted: GroupTable<AtomicBool, GroupNumber>,
    /// A request has found no replica of the group on this node.
    absent: GroupTable<AtomicBool, GroupNumber>,
    /// So that workers need not search `wanted` on every cycle.
    count: AtomicU64,
}

impl SnapshotRequests {
    pub(crate) fn add_group(&self, group: GroupNumber) {
        self.wanted.entry(group);
    }

    pub(crate) fn request(&self, group: GroupNumber) {
        if let Some(wanted) = self.wanted.get(group) {
            wanted.store(true, Relaxed);
            self.count.fetch_add(1, Release);
        }
    }

    pub(crate) fn request_all(&self) {
        self.wanted.values().for_each(|it| it.store(true, Relaxed));
        self.count.fetch_add(1, Release);
    }

    pub(crate) fn is_absent(&self, group: GroupNumber) -> bool {
        self.absent.get(group).is_some_and(|it| it.load(Relaxed))
    }

    /// A number that grows with every request for a snapshot.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Acquire)
    }

    /// Whether a reader has requested a snapshot of the group. Clears the request.
    #[inline]
    pub(crate) fn take(&self, group: GroupNumber, is_held: bool) -> bool {
        let wanted = self.wanted.entry(group);
        let is_wanted = wanted.load(Relaxed) && wanted.swap(false, Relaxed);
        if is_held || is_wanted {
            self.absent.entry(group).store(!is_held, Relaxed);
        }
        is_wanted
    }
}

#[derive(Default)]
pub struct SnapshotStatus {
    /// By group: the last index that its durable snapshot covers, and that snapshot's size.
    groups: GroupTable<(AtomicU64, Mutex<SnapshotSize>)>,
    /// Snapshots that are queued or being written.
    pub running: AtomicUsize,
    pub(crate) requests: Arc<SnapshotRequests>,
    last_ms: AtomicU64,
    /// The node's change count when the last snapshot ended.
    changes_saved: AtomicU64,
    /// When and why the last snapshot failed, if it did.
    failure: Mutex<Option<(Instant, String)>>,
}

impl SnapshotStatus {
    pub fn new(started: Timestamp) -> Self {
        Self {
            last_ms: AtomicU64::new(started.0),
            ..Self::default()
        }
    }

    pub fn covered(&self, group: GroupId) -> Index {
        Index(self.groups.get(group).map_or(0, |it| it.0.load(Acquire)))
    }

    pub fn set_covered(&self, group: GroupId, index: Index) {
        self.groups.entry(group).0.store(index.0, Release);
    }

    pub fn size(&self, group: GroupId) -> SnapshotSize {
        *self.groups.entry(group).1.locked()
    }

    pub fn set_size(&self, group: GroupId, size: SnapshotSize) {
        *self.groups.entry(group).1.locked() = size;
    }

    /// Records a snapshot that this node has written.
    pub fn written(&self, group: GroupId, size: SnapshotSize, now: Timestamp, stats: &NodeStats) {
        self.set_size(group, size);
        *self.failure.locked() = None;
        self.last_ms.store(now.0, Relaxed);
        if self.running.load(Relaxed) == 0 {
            let changes = stats.sum(|worker| &worker.changes);
            self.changes_saved.store(changes, Relaxed);
        }
    }

    pub fn failed(&self, error: String) {
        *self.failure.locked() = Some((Instant::now(), error));
    }

    pub fn recent_error(&self) -> Option<String> {
        let failure = self.failure.locked().clone();
        failure
            .filter(|it| it.0.elapsed() < FAILURE_REPORTED)
            .map(|it| it.1)
    }

    /// When the last snapshot ended, and the node's change count when all had.
    pub fn last_written(&self) -> (Timestamp, u64) {
        let at = Timestamp(self.last_ms.load(Relaxed));
        (at, self.changes_saved.load(Relaxed))
    }

    pub fn total_bytes(&self) -> u64 {
        self.groups.values().map(|it| it.1.locked().bytes).sum()
    }
}

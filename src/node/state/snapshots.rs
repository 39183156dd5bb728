//! The newest snapshot of each shard, and the number in progress, for all threads of the node.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use ringfort_cluster::{GroupId, GroupNumber, Index};
use ringfort_store::Timestamp;

use crate::membership::shard_numbers::ShardTable;
use crate::metrics::stats::NodeStats;
use crate::os::lock::Lock;

/// The size of a shard's newest snapshot; zero before the first one.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotSize {
    /// Of the file.
    pub bytes: u64,
    /// Of the shard in memory when the snapshot was taken.
    pub memory_bytes: u64,
}

/// The shards of which a backup needs a newer snapshot than there is.
#[derive(Default)]
pub struct SnapshotRequests {
    /// By the number in the shard's files.
    wanted: ShardTable<AtomicBool, GroupNumber>,
    /// A request has found no replica of the shard on this node.
    absent: ShardTable<AtomicBool, GroupNumber>,
    /// So that workers need not search `wanted` on every cycle.
    count: AtomicU64,
}

impl SnapshotRequests {
    pub(crate) fn add_shard(&self, shard: GroupNumber) {
        self.wanted.entry(shard);
    }

    pub(crate) fn request(&self, shard: GroupNumber) {
        if let Some(wanted) = self.wanted.get(shard) {
            wanted.store(true, Relaxed);
            self.count.fetch_add(1, Release);
        }
    }

    pub(crate) fn request_all(&self) {
        self.wanted.values().for_each(|it| it.store(true, Relaxed));
        self.count.fetch_add(1, Release);
    }

    pub(crate) fn is_absent(&self, shard: GroupNumber) -> bool {
        self.absent.get(shard).is_some_and(|it| it.load(Relaxed))
    }

    /// A number that grows with every request for a snapshot.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Acquire)
    }

    /// Whether a reader has requested a snapshot of the shard. Clears the request.
    #[inline]
    pub(crate) fn take(&self, shard: GroupNumber, is_held: bool) -> bool {
        let wanted = self.wanted.entry(shard);
        let is_wanted = wanted.load(Relaxed) && wanted.swap(false, Relaxed);
        if is_held || is_wanted {
            self.absent.entry(shard).store(!is_held, Relaxed);
        }
        is_wanted
    }
}

#[derive(Default)]
pub struct SnapshotStatus {
    /// By shard: the last index that its durable snapshot covers, and that snapshot's size.
    shards: ShardTable<(AtomicU64, Mutex<SnapshotSize>)>,
    /// Snapshots that are queued or being written.
    pub running: AtomicUsize,
    pub(crate) requests: Arc<SnapshotRequests>,
    last_ms: AtomicU64,
    /// The node's change count when the last snapshot ended.
    changes_saved: AtomicU64,
}

impl SnapshotStatus {
    pub fn new(started: Timestamp) -> Self {
        Self {
            last_ms: AtomicU64::new(started.0),
            ..Self::default()
        }
    }

    pub fn covered(&self, shard: GroupId) -> Index {
        Index(self.shards.entry(shard).0.load(Acquire))
    }

    pub fn set_covered(&self, shard: GroupId, index: Index) {
        self.shards.entry(shard).0.store(index.0, Release);
    }

    pub fn size(&self, shard: GroupId) -> SnapshotSize {
        *self.shards.entry(shard).1.locked()
    }

    pub fn set_size(&self, shard: GroupId, size: SnapshotSize) {
        *self.shards.entry(shard).1.locked() = size;
    }

    /// Records a snapshot that this node has written.
    pub fn written(&self, shard: GroupId, size: SnapshotSize, now: Timestamp, stats: &NodeStats) {
        self.set_size(shard, size);
        self.last_ms.store(now.0, Relaxed);
        if self.running.load(Relaxed) == 0 {
            let changes = stats.sum(|worker| &worker.changes);
            self.changes_saved.store(changes, Relaxed);
        }
    }

    /// When the last snapshot ended, and the node's change count when all had.
    pub fn last_written(&self) -> (Timestamp, u64) {
        let at = Timestamp(self.last_ms.load(Relaxed));
        (at, self.changes_saved.load(Relaxed))
    }

    pub fn total_bytes(&self) -> u64 {
        self.shards.values().map(|it| it.1.locked().bytes).sum()
    }
}

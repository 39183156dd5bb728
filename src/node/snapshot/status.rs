//! The newest snapshot of each shard, and the number in progress, for all threads of the node.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::Mutex;

use ringfort_cluster::Index;
use ringfort_store::Timestamp;

use crate::membership::shard_numbers::ShardTable;
use crate::metrics::stats::NodeStats;
use crate::os::lock::Lock;
use crate::recovery::SnapshotSize;

#[derive(Default)]
pub struct SnapshotStatus {
    /// By shard: the last index that its durable snapshot covers, and that snapshot's size.
    shards: ShardTable<(AtomicU64, Mutex<SnapshotSize>)>,
    /// Snapshots that are queued or being written.
    pub running: AtomicUsize,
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

    pub fn covered(&self, shard: u16) -> Index {
        Index(self.shards.entry(shard).0.load(Acquire))
    }

    pub fn set_covered(&self, shard: u16, index: Index) {
        self.shards.entry(shard).0.store(index.0, Release);
    }

    pub fn size(&self, shard: u16) -> SnapshotSize {
        *self.shards.entry(shard).1.locked()
    }

    pub fn set_size(&self, shard: u16, size: SnapshotSize) {
        *self.shards.entry(shard).1.locked() = size;
    }

    /// Records a snapshot that this node has written.
    pub fn written(&self, shard: u16, size: SnapshotSize, now: Timestamp, stats: &NodeStats) {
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

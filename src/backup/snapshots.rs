//! Downloads shard snapshots from the nodes, verifies them and stores them as pieces.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_cluster::GroupId;
use ringfort_durability::snapshot::SnapshotMeta;
use ringfort_durability::{RealDisk, SharedDisk, SnapshotReader};
use ringfort_node::changefeed::image::GroupImage;
use ringfort_node::changefeed::snapshot_keys::SnapshotKeys;

use super::format::GroupBackup;
use super::{pieces, private, BackupError, BackupStore, Nodes};

/// This many snapshots are fetched at the same time, whatever their size.
const FETCHES_MIN: usize = 2;
/// More are fetched together while they fit into this many bytes: small ones have too few pieces to hide the latency of a store.
const TOGETHER_BYTES: u64 = 64 << 20;
/// And while they are at most one in this many shards: a node without a disk holds them in memory.
const GROUPS_PER_FETCH: usize = 8;

/// Decides how many snapshots are fetched at the same time.
pub(super) struct FetchLimit {
    pub threads: usize,
    /// Zero before the first snapshot.
    largest_bytes: AtomicU64,
}

impl FetchLimit {
    pub fn new(parallelism: usize, shards: u32) -> Self {
        let useful = (parallelism / 2).min(shards as usize / GROUPS_PER_FETCH);
        Self {
            threads: useful.max(FETCHES_MIN),
            largest_bytes: AtomicU64::new(0),
        }
    }

    pub fn record(&self, snapshot_bytes: u64) {
        self.largest_bytes.fetch_max(snapshot_bytes.max(1), Relaxed);
    }

    /// Whether the thread with this number, from 0, may start another fetch.
    pub fn admits(&self, thread: usize) -> bool {
        let fitting = TOGETHER_BYTES.checked_div(self.largest_bytes.load(Relaxed));
        thread < FETCHES_MIN.max(fitting.unwrap_or(0) as usize)
    }
}

/// A snapshot to be fetched.
#[derive(Clone, Debug)]
pub(super) struct SnapshotToFetch {
    pub group: GroupId,
    /// Its number on every node.
    pub shard: u32,
    pub alone: bool,
    pub node: String,
    /// The entry that must be in it.
    pub from: u64,
    /// The number of the set of snapshots that it belongs to.
    pub set: u64,
}

/// Downloads a snapshot and stores it in the store. Also returns the bytes written.
pub(super) fn fetch(
    nodes: &dyn Nodes,
    store: &dyn BackupStore,
    scratch: &Path,
    wanted: &SnapshotToFetch,
) -> Result<(GroupBackup, u64), BackupError> {
    let path = scratch.join(format!("{}-{}.snap", wanted.set, wanted.shard));
    let failed = |error: io::Error| BackupError::BackupStore {
        action: "write",
        place: path.display().to_string(),
        error,
    };
    let mut source = nodes.snapshot(&wanted.node, wanted.shard, wanted.from)?;
    let mut file = private::new_file().open(&path).map_err(failed)?;
    io::copy(&mut source, &mut file).map_err(|error| {
        let (node, group) = (&wanted.node, wanted.shard);
        BackupError::Nodes(format!(
            "cannot download the snapshot of group {group} from node {node}: {error}"
        ))
    })?;
    let disk: SharedDisk = Arc::new(RealDisk);
    let unsound = |error: &dyn std::fmt::Display| {
        BackupError::Nodes(format!(
            "node {} sent an invalid snapshot of group {}: {error}",
            wanted.node, wanted.shard
        ))
    };
    let mut snapshot =
        SnapshotReader::open_any(&disk, &path).map_err(|error| unsound(&error.in_short()))?;
    let meta = snapshot.meta().clone();
    if meta.index.0 < wanted.from {
        return Err(unsound(&"it is older than the start of the change feed"));
    }
    let mut backup = GroupBackup::new(wanted.group, wanted.alone, &meta, snapshot.records());
    let kept = pieces::keep(store, &mut snapshot)?;
    (backup.pieces, backup.bytes, backup.sum) = (kept.pieces, kept.bytes, Some(kept.sum));
    // It is of no more use, and there may be many.
    let _ = std::fs::remove_file(&path);
    Ok((backup, kept.written_bytes))
}

/// The data of a group as its snapshot has it.
pub(super) fn load(
    store: &dyn BackupStore,
    backup: &GroupBackup,
    databases: u32,
    hash_seed: u64,
    buffer: &mut Vec<u8>,
) -> Result<GroupImage, BackupError> {
    let meta = meta_of(store, backup)?;
    let records = pieces::join(store, &backup.pieces, backup.sum.as_deref(), buffer)?;
    GroupImage::new(GroupId(backup.group), meta, records, databases, hash_seed)
        .map_err(|error| unusable(store, backup, &error))
}

/// Like [`load`], for a caller that only visits the keys. `None` if the snapshot needs [`load`].
pub(super) fn load_keys(
    store: &dyn BackupStore,
    backup: &GroupBackup,
    databases: u32,
    mut buffer: Vec<u8>,
) -> Result<Option<SnapshotKeys>, BackupError> {
    let meta = meta_of(store, backup)?;
    let records = pieces::join(store, &backup.pieces, backup.sum.as_deref(), &mut buffer)?;
    let len = records.len();
    SnapshotKeys::new(&meta, buffer, len, databases)
        .map_err(|error| unusable(store, backup, &error))
}

fn meta_of(store: &dyn BackupStore, backup: &GroupBackup) -> Result<SnapshotMeta, BackupError> {
    let meta = backup.meta();
    meta.ok_or_else(|| {
        unsound(
            store,
            backup,
            "has invalid metadata in the manifest; restore a different backup with --at",
        )
    })
}

fn unusable(store: &dyn BackupStore, backup: &GroupBackup, error: &dyn Error) -> BackupError {
    unsound(store, backup, &format!("cannot be used: {error}"))
}

fn unsound(store: &dyn BackupStore, backup: &GroupBackup, what: &str) -> BackupError {
    BackupError::Damaged {
        place: store.place(""),
        what: format!("the snapshot of group {} {what}", backup.group),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_snapshots_are_fetched_together_only_if_they_are_small_and_the_store_is_remote() {
        let admitted = |limit: &FetchLimit| (0..limit.threads).filter(|n| limit.admits(*n)).count();
        let limit = FetchLimit::new(16, 64);
        assert_eq!(admitted(&limit), 2);
        for (bytes, fetches) in [(0, 8), (16 << 20, 4), (1, 4), (1 << 30, 2)] {
            limit.record(bytes);
            assert_eq!(admitted(&limit), fetches);
        }
        assert_eq!(FetchLimit::new(1, 64).threads, 2);
        assert_eq!(FetchLimit::new(16, 8).threads, 2);
    }
}

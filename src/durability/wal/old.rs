//! The segments of earlier generations. They are read at startup, never written again, and removed once snapshots cover
//! them. They belong to the node rather than to a worker, because a restart may distribute the groups differently.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringfort_cluster::{GroupNumber, Index};

use super::segment::Closed;
use crate::disk::SharedDisk;

/// The segments in replay order.
pub struct OldSegments {
    disk: SharedDisk,
    segments: Mutex<VecDeque<Closed>>,
    gone: AtomicBool,
}

impl OldSegments {
    pub(super) fn new(disk: SharedDisk, segments: VecDeque<Closed>) -> Self {
        let gone = AtomicBool::new(segments.is_empty());
        Self {
            disk,
            segments: Mutex::new(segments),
            gone,
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }

    /// Bytes of records in these segments.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.lock().iter().map(|segment| segment.bytes).sum()
    }

    /// How many there are.
    #[must_use]
    pub fn segments(&self) -> u64 {
        self.lock().len() as u64
    }

    /// The groups that pin the oldest segment. Snapshot them to free it.
    #[must_use]
    pub fn oldest_holders(&self, covered: &dyn Fn(GroupNumber) -> Index) -> Vec<GroupNumber> {
        self.lock()
            .front()
            .map(|oldest| oldest.holdings.uncovered(covered).collect())
            .unwrap_or_default()
    }

    /// Marks the group's entries here as obsolete. The current log must have durably recorded that.
    pub(super) fn forget(&self, group: GroupNumber) {
        for segment in self.lock().iter_mut() {
            segment.holdings.forget(group);
        }
    }

    /// Removes the oldest segments as far as `covered` (the index of each group's durable snapshot, for the groups of
    /// all workers) allows, and returns how many. A segment after one that must stay is never removed: it may overwrite
    /// entries of the earlier one, which would then reappear.
    pub fn release(&self, covered: &dyn Fn(GroupNumber) -> Index) -> usize {
        let mut segments = self.lock();
        let mut removed = 0;
        while let Some(oldest) = segments.front() {
            if oldest.holdings.uncovered(covered).next().is_some() {
                break;
            }
            if let Err(error) = self.disk.remove(&oldest.path) {
                tracing::warn!(path = %oldest.path.display(), %error, "cannot remove an old WAL segment");
                break;
            }
            segments.pop_front();
            removed += 1;
        }
        self.gone.store(segments.is_empty(), Ordering::Release);
        removed
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Closed>> {
        self.segments.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for OldSegments {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OldSegments")
            .field("segments", &self.lock().len())
            .finish()
    }
}

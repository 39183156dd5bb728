//! Frees the snapshots that a diskless node has built for a reader that left.
//!
//! A reader frees a snapshot when it has read all of it. One that disconnects earlier would leave a second copy of the data in memory.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_cluster::GroupId;

/// Snapshots are freed when none has been built or opened for this many cycles (15 s). A reader
/// keeps the file that it has open, and requests the others again.
pub(super) const UNREAD_CYCLES_MAX: u32 = 150;

/// The snapshots that a worker has built in memory.
#[derive(Default)]
pub(super) struct UnreadSnapshots {
    groups: Vec<GroupId>,
    /// Set by the threads that open the worker's snapshots.
    pub(super) was_opened: Arc<AtomicBool>,
    idle_cycles: u32,
}

impl UnreadSnapshots {
    pub(super) fn add(&mut self, group: GroupId) {
        self.idle_cycles = 0;
        if !self.groups.contains(&group) {
            self.groups.push(group);
        }
    }

    /// Counts a cycle. Returns the groups whose snapshots must be freed, if they still exist.
    pub(super) fn cycle(&mut self) -> Vec<GroupId> {
        if self.groups.is_empty() || self.was_opened.swap(false, Relaxed) {
            self.idle_cycles = 0;
        } else {
            self.idle_cycles += 1;
        }
        match self.idle_cycles >= UNREAD_CYCLES_MAX {
            true => std::mem::take(&mut self.groups),
            false => Vec::new(),
        }
    }
}

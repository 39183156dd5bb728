//! The disk space that the logs leave free for the snapshots that will let them be truncated. The caller sets how much
//! the snapshots need.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::disk::Disk;

/// After writes were refused, this much space must be free before they are accepted again. Otherwise a log that fills
/// the last few kilobytes would flap between the two states.
const RESUME_BYTES: u64 = 256 << 10;
/// The free space must also be at least the snapshots' reserve divided by this.
const RESUME_PART: u64 = 8;

/// Shared by the logs of all workers.
#[derive(Debug, Default)]
pub struct Headroom {
    keep_free: AtomicU64,
}

impl Headroom {
    /// Sets the number of bytes that logs must leave free.
    pub fn set(&self, bytes: u64) {
        self.keep_free.store(bytes, Ordering::Relaxed);
    }

    /// The disk space that the logs may still use. If the free space is unknown, it counts as unlimited, and a full
    /// disk is detected at the next allocation.
    #[must_use]
    pub fn room(&self, disk: &dyn Disk, dir: &Path) -> u64 {
        disk.free(dir).map_or(u64::MAX, |free| {
            free.saturating_sub(self.keep_free.load(Ordering::Relaxed))
        })
    }

    /// Whether there is enough space to accept writes again after a refusal.
    pub(super) fn may_resume(&self, disk: &dyn Disk, dir: &Path) -> bool {
        let part = self.keep_free.load(Ordering::Relaxed) / RESUME_PART;
        self.room(disk, dir) >= RESUME_BYTES.max(part)
    }
}

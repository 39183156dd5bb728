//! Admission control for the memory that snapshots take while they are sent or loaded.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;

/// Bytes of the snapshots in flight in one direction.
#[derive(Default)]
pub(crate) struct SnapshotGauge(Arc<AtomicU64>);

/// Counts in its gauge until it is dropped.
pub struct SnapshotPermit {
    gauge: Arc<AtomicU64>,
    bytes: u64,
}

impl SnapshotGauge {
    /// Admits a snapshot that fits into `budget` with the others. A single one always fits.
    pub fn admit(&self, bytes: u64, budget: u64) -> Option<SnapshotPermit> {
        let add = |used: u64| Some(used + bytes).filter(|&sum| used == 0 || sum <= budget);
        self.0.fetch_update(Relaxed, Relaxed, add).ok()?;
        let gauge = self.0.clone();
        Some(SnapshotPermit { gauge, bytes })
    }

    pub fn bytes(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Drop for SnapshotPermit {
    fn drop(&mut self) {
        self.gauge.fetch_sub(self.bytes, Relaxed);
    }
}

//! Remembers which values have not compressed, so that most others like them are not tried. Values are alike if their keys
//! have the same prefix and their sizes the same power of two.

use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

/// Kinds of values that share a slot are at worst tried too often or, between two successes, too rarely.
const SLOTS: usize = 1024;
const PREFIX_BYTES_MAX: usize = 32;
/// After this many failures in a row, every further one makes the pause longer by one value.
const FAILURES_FREE: u8 = 16;
/// One in this many values is always tried.
const PERIOD_MAX: u8 = 64;

/// Shared by the threads of a node. An update may be lost.
pub struct CompressionOutcomes([Outcome; SLOTS]);

/// The failures in a row, and the values that are still to be skipped.
pub(super) struct Outcome(AtomicU16);

impl Default for CompressionOutcomes {
    fn default() -> Self {
        Self([const { Outcome(AtomicU16::new(0)) }; SLOTS])
    }
}

impl CompressionOutcomes {
    pub(super) fn of(&self, key: &[u8], value_bytes: usize) -> &Outcome {
        // The part from the first digit to the end, or after the last colon, names the object.
        let start = &key[..key.len().min(PREFIX_BYTES_MAX)];
        let start = start.split(u8::is_ascii_digit).next().unwrap_or_default();
        let prefix = &start[..memchr::memrchr(b':', start).unwrap_or(0)];
        let seed = value_bytes.max(1).ilog2().into();
        &self.0[twox_hash::XxHash3_64::oneshot_with_seed(seed, prefix) as usize % SLOTS]
    }
}

impl Outcome {
    /// Whether to try this value. Counts it as skipped otherwise.
    pub fn is_due(&self) -> bool {
        let [failures, skips] = self.0.load(Relaxed).to_le_bytes();
        if skips > 0 {
            self.set(failures, skips - 1);
        }
        skips == 0
    }

    pub fn record(&self, has_shrunk: bool) {
        let [failures, _] = self.0.load(Relaxed).to_le_bytes();
        let failures = match has_shrunk {
            true => 0,
            false => (failures + 1).min(FAILURES_FREE + PERIOD_MAX - 1),
        };
        self.set(failures, failures.saturating_sub(FAILURES_FREE));
    }

    fn set(&self, failures: u8, skips: u8) {
        self.0.store(u16::from_le_bytes([failures, skips]), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of `count` values of 5,000 bytes are tried.
    fn tried(outcomes: &CompressionOutcomes, prefix: &str, count: u32, shrink: bool) -> usize {
        let is_tried = |number: &u32| {
            let outcome = outcomes.of(format!("{prefix}:{number:x}").as_bytes(), 5000);
            outcome.is_due().then(|| outcome.record(shrink)).is_some()
        };
        (0..count).filter(is_tried).count()
    }

    #[test]
    fn a_prefix_that_does_not_shrink_is_only_sampled_until_it_does() {
        let outcomes = CompressionOutcomes::default();
        assert_eq!(tried(&outcomes, "app:image", 17, false), 17);
        tried(&outcomes, "app:image", 3000, false);
        assert_eq!(tried(&outcomes, "app:image", 6400, false), 100);
        assert_eq!(tried(&outcomes, "app:page", 100, true), 100);
        assert!(outcomes.of(b"app:image:1", 50_000).is_due());
        tried(&outcomes, "app:image", 64, true);
        assert_eq!(tried(&outcomes, "app:image", 100, true), 100);
    }
}

//! Measures the commands per second of one replica. An idle replica needs no upkeep: its rates decay
//! when they are read.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringfort_controller::GroupLoad;
use ringfort_store::Timestamp;

/// The time constant of the moving average.
const AVERAGE_SECONDS: f64 = 10.0;
/// One in this many concurrent reads is counted, so that threads rarely write to a shared cache line.
const SHARED_READS_SAMPLED: u64 = 64;

#[derive(Default)]
pub struct LoadMeter {
    /// Since the last update.
    writes: u64,
    shared_reads: AtomicU64,
    /// Reads and writes per second, as of `updated`.
    rates: [f64; 2],
    updated: Option<Timestamp>,
}

impl LoadMeter {
    #[inline(always)]
    pub(super) fn count_writes(&mut self, writes: u64) {
        self.writes += writes;
    }

    /// Counts a read whose lookup its keyspace does not count, such as one without the worker lock. `random` must be uniformly distributed.
    #[inline(always)]
    pub(crate) fn count_shared_read(&self, random: u64) {
        if random.is_multiple_of(SHARED_READS_SAMPLED) {
            self.shared_reads.fetch_add(SHARED_READS_SAMPLED, Relaxed);
        }
    }

    /// Adds the counts since the last call to the rates. `reads` ran under the worker lock. The first
    /// call discards them, because they come from replaying the log.
    pub(crate) fn update(&mut self, reads: u64, now: Timestamp) {
        let reads = reads + std::mem::take(self.shared_reads.get_mut());
        let counts = [reads, std::mem::take(&mut self.writes)];
        if self.updated.is_none() {
            self.updated = Some(now);
        } else if counts != [0, 0] {
            let rates = self.rates_at(now);
            self.rates = [0, 1].map(|at| rates[at] + counts[at] as f64 / AVERAGE_SECONDS);
            self.updated = Some(now);
        }
    }

    /// `now` is the steady clock.
    pub fn load(&self, now: Timestamp) -> GroupLoad {
        let [reads_per_sec, writes_per_sec] = self.rates_at(now).map(|rate| rate as u32);
        GroupLoad {
            reads_per_sec,
            writes_per_sec,
        }
    }

    fn rates_at(&self, now: Timestamp) -> [f64; 2] {
        let elapsed_ms = self.updated.map_or(0, |at| now.0.saturating_sub(at.0));
        let kept = (elapsed_ms as f64 / -1000.0 / AVERAGE_SECONDS).exp();
        self.rates.map(|rate| rate * kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_follow_the_commands_and_decay_without_updates() {
        let mut meter = LoadMeter::default();
        meter.count_writes(1_000_000);
        meter.update(0, Timestamp(0));
        assert_eq!(meter.load(Timestamp(0)), GroupLoad::default(), "a replay");
        for cycle in 1..=600 {
            meter.count_writes(50);
            (0..128).for_each(|random| meter.count_shared_read(random));
            meter.update(72, Timestamp(cycle * 100));
        }
        let load = meter.load(Timestamp(60_000));
        assert!(load.reads_per_sec.abs_diff(2000) < 20, "{load:?}");
        assert!(load.writes_per_sec.abs_diff(500) < 5, "{load:?}");
        assert_eq!(meter.load(Timestamp(150_000)), GroupLoad::default());
    }
}

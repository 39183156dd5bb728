//! Write latency, from joining a group's turn to the reply. All writes of a turn are counted with
//! the latency of its oldest.

use crate::metrics::stats::Counter;
use ringfort_commands::histogram::{bucket_of, Histogram, BUCKETS};

/// One worker's histogram.
#[derive(Debug)]
pub struct WriteTimes(Box<[Counter]>);

impl Default for WriteTimes {
    fn default() -> Self {
        Self((0..BUCKETS).map(|_| Counter::default()).collect())
    }
}

impl WriteTimes {
    /// Counts a turn's writes, `nanoseconds` after the first of them arrived.
    pub fn answered(&self, writes: u64, nanoseconds: u64) {
        self.0[bucket_of(nanoseconds)].add(writes);
    }

    pub fn histogram(&self) -> Histogram {
        Histogram::from_counts(self.0.iter().map(Counter::get).collect())
    }
}

/// Recent writes, with a half-life of one second.
#[derive(Debug, Default)]
pub struct RecentWrites {
    seen: Histogram,
    recent: Histogram,
    /// No write was answered in the last second.
    pub is_idle: bool,
}

impl RecentWrites {
    /// Called once a second with the cumulative histogram. Returns 0 without recent writes.
    pub fn p99_us(&mut self, all: Histogram) -> u64 {
        let mut recent = all.since(&self.seen);
        self.is_idle = recent.count() == 0;
        recent.add(&self.recent.halved());
        self.seen = all;
        self.recent = recent;
        self.recent.percentile_ns(99.0) / 1000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_p99_follows_what_happens_now_within_seconds() {
        let times = WriteTimes::default();
        let mut recent = RecentWrites::default();
        assert_eq!(recent.p99_us(times.histogram()), 0);
        times.answered(10_000, 1_000_000);
        let calm = recent.p99_us(times.histogram());
        assert!((1_000..1_200).contains(&calm), "{calm}");
        times.answered(9_000, 1_000_000);
        times.answered(1_000, 50_000_000);
        assert!(recent.p99_us(times.histogram()) > 50_000);
        for _ in 0..4 {
            times.answered(10_000, 1_000_000);
            recent.p99_us(times.histogram());
        }
        times.answered(10_000, 1_000_000);
        assert_eq!(recent.p99_us(times.histogram()), calm);
        assert!(!recent.is_idle);
        assert!(recent.p99_us(times.histogram()) > 0 && recent.is_idle);
        (0..40).for_each(|_| {
            recent.p99_us(times.histogram());
        });
        assert_eq!(recent.p99_us(times.histogram()), 0, "nobody writes");
    }
}

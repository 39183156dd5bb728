//! A clock for timeouts that take silence as evidence. It counts only time that its owner has observed.

use crate::types::Monotonic;

/// Advances with the monotonic clock, but by at most one step between two readings. A process that was paused, or a
/// leader that was cut off and stopped reading it, therefore does not mistake its own absence for the silence of
/// others.
///
/// It never runs faster than the monotonic clock, so it can also be used to wait for the end of a lease.
#[derive(Debug, Clone, Copy)]
pub struct ObservedClock {
    read_at: Monotonic,
    observed: Monotonic,
    step_us_max: u64,
}

impl ObservedClock {
    /// Starts at `now`. `step_us_max` must exceed the usual interval between readings, or the clock runs slow.
    #[must_use]
    pub fn new(now: Monotonic, step_us_max: u64) -> Self {
        Self {
            read_at: now,
            observed: now,
            step_us_max,
        }
    }

    /// The observed time. It is comparable only with other readings of this clock.
    pub fn read(&mut self, now: Monotonic) -> Monotonic {
        let step_us = now.since_us(self.read_at).min(self.step_us_max);
        self.read_at = self.read_at.max(now);
        self.observed = self.observed.plus_us(step_us);
        self.observed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_as_one_step() {
        let mut clock = ObservedClock::new(Monotonic(1_000), 500);
        let readings = [1_200, 1_700, 90_000, 90_100, 90_100].map(|us| clock.read(Monotonic(us)).0);
        assert_eq!(readings, [1_200, 1_700, 2_200, 2_300, 2_300]);
    }
}

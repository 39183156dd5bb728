//! The machine's clocks. All other code is handed its time.
//!
//! The wall clock can be stepped at any moment, by seconds or by hours. Durations (key TTLs, idle
//! clients) therefore use the steady clock: it starts at the wall clock's value when the process
//! starts, and advances with the monotonic clock. The offset between the two is measured ten times
//! a second, which is how the node notices a step.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

use ringfort_cluster::Monotonic;
use ringfort_store::Timestamp;

/// Two clocks cannot be read at the same instant: a smaller change of their offset is noise.
const STEP_US_MIN: i64 = 2_000;
/// A measurement of the offset that took longer is repeated.
const READING_US_MAX: u64 = 200;

/// How far the wall clock is ahead of the other clocks of a process.
pub(super) struct WallOffsets {
    /// Of the monotonic clock, when the process started.
    at_start_us: OnceLock<i64>,
    /// Of the steady clock, at the last measurement.
    ahead_ms: AtomicI64,
}

impl WallOffsets {
    pub(super) const fn new() -> Self {
        Self {
            at_start_us: OnceLock::new(),
            ahead_ms: AtomicI64::new(0),
        }
    }

    #[inline]
    fn with<T>(read: impl Fn(&Self) -> T) -> T {
        static PROCESS: WallOffsets = WallOffsets::new();
        #[cfg(feature = "testing")]
        if let Some(value) = super::simulated::with(|machine| read(&machine.offsets)) {
            return value;
        }
        read(&PROCESS)
    }

    #[inline]
    fn at_start_us() -> i64 {
        Self::with(|offsets| *offsets.at_start_us.get_or_init(wall_ahead_of_monotonic_us))
    }
}

/// The node's monotonic clock, which keeps running while the machine is suspended.
pub fn monotonic_clock() -> Monotonic {
    #[cfg(feature = "testing")]
    if let Some(now) = super::simulated::with(|machine| machine.monotonic_us.get()) {
        return Monotonic(now);
    }
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Monotonic(time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000)
}

/// The CPU's cycle counter: cheap enough to read once per command.
pub(crate) fn tick_counter() -> quanta::Clock {
    #[cfg(feature = "testing")]
    if let Some(counter) = super::simulated::with(|machine| machine.counter.clone()) {
        return counter;
    }
    quanta::Clock::new()
}

/// The wall clock, for times that people and other machines see.
pub fn wall_clock() -> Timestamp {
    Timestamp(wall_clock_us() / 1_000)
}

/// As [`wall_clock`], in microseconds.
pub fn wall_clock_us() -> u64 {
    #[cfg(feature = "testing")]
    if let Some(now) = super::simulated::with(|machine| machine.wall_us.get()) {
        return now;
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_micros() as u64
}

/// The steady clock, for durations.
pub fn steady_clock() -> Timestamp {
    steady_at(monotonic_clock())
}

/// The steady clock at a reading of the monotonic one.
#[inline]
pub fn steady_at(now: Monotonic) -> Timestamp {
    Timestamp(now.0.saturating_add_signed(WallOffsets::at_start_us()) / 1_000)
}

/// The sum of the wall clock's steps since the process started, as of the last measurement.
#[inline]
pub fn wall_ahead_ms() -> i64 {
    WallOffsets::with(|offsets| offsets.ahead_ms.load(Relaxed))
}

/// Measures [`wall_ahead_ms`] and returns it.
pub fn measure_wall_clock() -> i64 {
    let at_start_us = WallOffsets::at_start_us();
    let ahead_us = wall_ahead_of_monotonic_us().saturating_sub(at_start_us);
    let known = wall_ahead_ms();
    if (ahead_us - known.saturating_mul(1_000)).abs() < STEP_US_MIN {
        return known;
    }
    let ahead = ahead_us.saturating_add(500).div_euclid(1_000);
    WallOffsets::with(|offsets| offsets.ahead_ms.store(ahead, Relaxed));
    ahead
}

/// NTP slews both clocks alike, so this changes only when the wall clock is stepped.
fn wall_ahead_of_monotonic_us() -> i64 {
    let read = || {
        let before = monotonic_clock().0;
        let wall = wall_clock_us();
        let took = monotonic_clock().0.saturating_sub(before);
        (took, wall as i64 - (before + took / 2) as i64)
    };
    let mut best = read();
    for _ in 0..5 {
        if best.0 <= READING_US_MAX {
            break;
        }
        best = best.min(read());
    }
    best.1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steady_clock_equals_the_wall_clock_until_that_is_stepped() {
        let ahead = measure_wall_clock();
        let (steady, wall) = (steady_clock().0 as i64, wall_clock().0 as i64);
        // The thread may have been preempted between the two readings.
        assert!((wall - ahead - steady).abs() < 1_000, "{steady} and {wall}");
        assert!(steady_clock() >= steady_at(Monotonic(0)));
    }
}

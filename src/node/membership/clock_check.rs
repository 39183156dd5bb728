//! Tracks the skew of this node's wall clock against the majority's. While it is too large, the
//! node gives up leadership and does not campaign. The server's control plane measures it.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};
use std::sync::Mutex;

use ringfort_controller::ClockReading;

use crate::os::lock::Lock;

/// Consecutive readings needed to declare skew: one may be taken while another clock is stepped.
const SKEWED_READINGS: u32 = 2;

/// The result of the latest comparisons. Here `wall_ahead_ms` is the wall clock's offset from the
/// steady clock, which changes when the wall clock is stepped.
#[derive(Debug, Default)]
pub struct ClockCheck {
    ahead_us: AtomicI64,
    skewed_readings: AtomicU32,
    is_skewed: AtomicBool,
    /// The `wall_ahead_ms` at which the clock was last found correct.
    verified_at: Mutex<Option<i64>>,
    /// If it was last found skewed: the `wall_ahead_ms` at which it would be correct.
    correct_at: Mutex<Option<i64>>,
    /// Consecutive comparisons in which no majority agreed.
    inconclusive_readings: AtomicU32,
    is_pending: AtomicBool,
    /// The only other node has a different time.
    is_disputed: AtomicBool,
    round_trip_us: AtomicU64,
}

impl ClockCheck {
    /// About the shortest round trip of the recent comparisons, which excludes the waits of busy nodes. 0 before the first.
    pub fn round_trip_us(&self) -> u64 {
        self.round_trip_us.load(Relaxed)
    }

    /// A shorter one counts at once, and longer ones raise it slowly.
    pub fn note_round_trip(&self, reading: ClockReading) {
        let (us, before) = (2 * reading.within_us, self.round_trip_us());
        let us_max = if before == 0 {
            us
        } else {
            before + before.div_ceil(32)
        };
        self.round_trip_us.store(us.min(us_max), Relaxed);
    }

    /// The offset from the majority's clock; without a majority, from the meta group leader's.
    pub fn ahead_us(&self) -> i64 {
        self.ahead_us.load(Relaxed)
    }

    /// Whether the skew is too large for this node to lead.
    #[inline]
    pub fn is_far(&self) -> bool {
        self.is_skewed.load(Relaxed)
    }

    /// Whether the clock has been found correct since it was last stepped.
    pub fn is_right(&self, wall_ahead_ms: i64) -> bool {
        !self.is_far() && *self.verified_at.locked() == Some(wall_ahead_ms)
    }

    /// Whether the clock agrees with the other nodes'. Of two nodes that disagree, both are
    /// [right](Self::is_right), so that they can lead, but neither is trusted. A pending comparison
    /// counts as agreement, because no replica leads on an estimate before it ends.
    pub fn is_trusted(&self, wall_ahead_ms: i64) -> bool {
        self.is_pending() || self.is_right(wall_ahead_ms) && !self.is_disputed.load(Relaxed)
    }

    /// `wall_ahead_ms`, or less if the clock is known to be ahead of the majority's.
    pub fn capped(&self, wall_ahead_ms: i64) -> i64 {
        (self.correct_at.locked()).map_or(wall_ahead_ms, |it| it.min(wall_ahead_ms))
    }

    /// Whether any comparison has had a result.
    pub fn has_result(&self) -> bool {
        self.verified_at.locked().is_some() || self.correct_at.locked().is_some()
    }

    /// Whether the first result after the start is expected soon.
    pub fn is_pending(&self) -> bool {
        self.is_pending.load(Acquire)
    }

    pub fn set_pending(&self, is_pending: bool) {
        self.is_pending.store(is_pending, Release);
    }

    /// Records that no majority agrees on a time. The earlier verdict then no longer holds.
    /// One such reading is usual after a change of the meta leader.
    pub fn found_no_majority(&self) {
        let readings = self.inconclusive_readings.fetch_add(1, Relaxed);
        if readings > 0 && self.is_skewed.swap(false, Relaxed) {
            *self.verified_at.locked() = None;
            tracing::warn!("no majority of the clocks agrees; this node can lead again, although its clock may be wrong");
        }
    }

    /// Records a comparison with the majority's clock.
    pub fn compared(&self, reading: ClockReading, wall_ahead_ms: i64) {
        if !reading.is_far_from(0) {
            return self.compared_with_one(reading, wall_ahead_ms);
        }
        self.ahead_us.store(reading.ahead_us, Relaxed);
        self.inconclusive_readings.store(0, Relaxed);
        *self.correct_at.locked() = Some(wall_ahead_ms.saturating_sub(reading.ahead_us / 1000));
        let readings = self.skewed_readings.load(Relaxed).saturating_add(1);
        self.skewed_readings.store(readings, Relaxed);
        if readings >= SKEWED_READINGS && !self.is_skewed.swap(true, Relaxed) {
            tracing::warn!(
                offset_ms = reading.ahead_us / 1000,
                "clock skew detected; this node gives up leadership until its clock is corrected"
            );
        }
    }

    /// Records a comparison with one other node. Without a majority, the clock counts as correct.
    pub fn compared_with_one(&self, reading: ClockReading, wall_ahead_ms: i64) {
        self.ahead_us.store(reading.ahead_us, Relaxed);
        self.is_disputed.store(reading.is_far_from(0), Relaxed);
        self.skewed_readings.store(0, Relaxed);
        *self.correct_at.locked() = None;
        *self.verified_at.locked() = Some(wall_ahead_ms);
        if self.is_skewed.swap(false, Relaxed) {
            tracing::info!("clock skew resolved; this node can lead again");
        }
    }
}

/// Describes a clock's offset from the majority's, to follow "the clock is".
pub fn off(ahead_us: i64) -> String {
    let seconds = ahead_us.unsigned_abs() as f64 / 1e6;
    let direction = if ahead_us < 0 { "behind" } else { "ahead of" };
    format!("{seconds:.1} s {direction} that of most nodes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(ahead_us: i64) -> ClockReading {
        ClockReading {
            ahead_us,
            within_us: 2_000,
        }
    }

    #[test]
    fn skew_is_declared_after_two_readings_and_cleared_after_one() {
        let check = ClockCheck::default();
        assert!(!check.is_right(0), "nothing is known");
        check.compared(reading(-3_000), 0);
        assert!(check.is_right(0) && !check.is_right(5_000));
        check.compared(reading(5_000_000), 5_000);
        assert!(!check.is_far() && !check.is_right(5_000));
        check.compared(reading(5_000_000), 5_000);
        assert!(check.is_far() && check.ahead_us() == 5_000_000);
        check.compared(reading(1_000), 0);
        assert!(!check.is_far() && check.is_right(0));
    }

    #[test]
    fn a_clock_is_trusted_only_while_it_agrees_with_the_others() {
        let check = ClockCheck::default();
        assert!(!check.is_trusted(0), "nothing is known");
        check.compared_with_one(reading(5_000_000), 0);
        assert!(check.is_right(0) && !check.is_trusted(0));
        check.compared(reading(1_000), 0);
        assert!(check.is_trusted(0) && !check.is_trusted(5_000));
    }

    #[test]
    fn skew_ends_with_the_majority_but_the_clock_stays_unverified() {
        let check = ClockCheck::default();
        check.compared(reading(0), 0);
        (0..2).for_each(|_| check.compared(reading(5_000_000), 0));
        check.found_no_majority();
        assert!(check.is_far());
        check.found_no_majority();
        assert!(!check.is_far() && !check.is_right(0));
        assert_eq!([0, -9_000].map(|it| check.capped(it)), [-5_000, -9_000]);
    }

    #[test]
    fn without_a_majority_no_clock_is_wrong() {
        let check = ClockCheck::default();
        check.compared_with_one(reading(3_600_000_000), 0);
        assert!(!check.is_far() && check.is_right(0));
    }

    #[test]
    fn an_offset_is_described_in_seconds() {
        assert_eq!(off(-1_500_000), "1.5 s behind that of most nodes");
        assert_eq!(off(3_600_000_000), "3600.0 s ahead of that of most nodes");
    }
}

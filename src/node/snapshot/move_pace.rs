//! Rate-limits outgoing snapshots across all workers: to the configured rate, and further while
//! client writes are much slower than without moves.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The rate that "no limit" stands for while moves are throttled.
const UNLIMITED_BYTES_PER_SEC: u64 = 1 << 30;
/// The time that reading and sending a chunk takes counts as part of its pause, up to this.
const CHUNK_TIME_MAX: Duration = Duration::from_millis(20);

/// Writes are degraded when their p99 exceeds the baseline by this factor and by this margin.
const DEGRADED_FACTOR: u64 = 3;
const DEGRADED_US: u64 = 3_000;
/// They are healthy below these. In between, the rate does not change.
const HEALTHY_FACTOR: u64 = 2;
const HEALTHY_US: u64 = 1_500;
/// Added to the baseline while a group is divided for a catch-up. Pipelines are then transactions, which a lower rate does not
/// make faster: it only makes the division last longer.
const DIVIDED_US: u64 = 30_000;
/// After this many healthy seconds in a row, the rate rises by half, or fully if writes have stopped.
const HEALTHY_SECONDS: u32 = 3;
/// The bounds of the share of the configured rate that moves get, in thousandths.
const SHARE_MIN: u64 = 60;
const SHARE_MAX: u64 = 1000;
/// How long after the last byte of a move the p99 counts towards the baseline again.
const IDLE_AFTER: Duration = Duration::from_secs(4);
/// Throttling never stretches a move beyond this time, well below the transfer timeout.
const SECONDS_MAX: u64 = 300;

/// The rate limiter of a node's moves.
pub struct MovePace {
    sent_bytes: AtomicU64,
    /// The current share of the configured rate, in thousandths.
    share: AtomicU64,
    state: Mutex<State>,
}

struct State {
    /// When the bytes granted so far will have been sent.
    granted_until: Instant,
    last_sent: Option<Instant>,
    /// The p99 without moves, in microseconds; 0: not known.
    baseline_us: u64,
    is_divided: bool,
    healthy_seconds: u32,
}

impl Default for MovePace {
    fn default() -> Self {
        Self {
            sent_bytes: AtomicU64::new(0),
            share: AtomicU64::new(SHARE_MAX),
            state: Mutex::new(State {
                granted_until: Instant::now(),
                last_sent: None,
                baseline_us: 0,
                is_divided: false,
                healthy_seconds: 0,
            }),
        }
    }
}

impl MovePace {
    /// Records sent bytes under a `limit` per second (0: none). Returns the pause before the next.
    pub fn sent(&self, bytes: u64, limit: u64, now: Instant) -> Duration {
        self.sent_bytes.fetch_add(bytes, Relaxed);
        let mut state = self.state();
        let is_first = state.last_sent.replace(now).is_none();
        let share = self.share.load(Relaxed);
        let allowed = match limit {
            0 if share == SHARE_MAX => {
                state.granted_until = now;
                return Duration::ZERO;
            }
            0 => UNLIMITED_BYTES_PER_SEC,
            limit => limit,
        };
        let pace = (allowed as f64 * share as f64 / SHARE_MAX as f64).max(1.0);
        let takes = Duration::from_secs_f64(bytes as f64 / pace);
        if is_first || now > state.granted_until + CHUNK_TIME_MAX {
            state.granted_until = now;
        }
        state.granted_until += takes;
        state.granted_until.saturating_duration_since(now)
    }

    /// The minimum rate for a file of this size, in bytes per second.
    pub fn least(file_bytes: u64) -> u64 {
        file_bytes / SECONDS_MAX + 1
    }

    /// Once per second, with the p99 latency of client writes; 0 if there were none.
    pub fn heard_p99(&self, p99_us: u64, now: Instant) {
        let mut state = self.state();
        let moves = state
            .last_sent
            .is_some_and(|at| now.saturating_duration_since(at) < IDLE_AFTER);
        let share = self.share.load(Relaxed);
        self.share
            .store(state.next_share(share, p99_us, moves), Relaxed);
    }

    /// Whether groups are divided although every node holds every key.
    pub fn set_divided(&self, is_divided: bool) {
        self.state().is_divided = is_divided;
    }

    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Relaxed)
    }

    /// The current share of the configured rate, up to 1.
    pub fn share(&self) -> f64 {
        self.share.load(Relaxed) as f64 / SHARE_MAX as f64
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Halves the share while writes are degraded, and raises it by half once they are healthy.
    fn next_share(&mut self, share: u64, p99_us: u64, moves: bool) -> u64 {
        if !moves {
            self.healthy_seconds = 0;
            if p99_us > 0 && !self.is_divided {
                self.baseline_us = match self.baseline_us {
                    0 => p99_us,
                    baseline => (7 * baseline + p99_us) / 8,
                };
            }
            return SHARE_MAX;
        }
        let baseline = self.baseline_us + u64::from(self.is_divided) * DIVIDED_US;
        if p99_us > (DEGRADED_FACTOR * baseline).max(baseline + DEGRADED_US) {
            self.healthy_seconds = 0;
            return (share / 2).max(SHARE_MIN);
        }
        if p99_us > (HEALTHY_FACTOR * baseline).max(baseline + HEALTHY_US) {
            self.healthy_seconds = 0;
            return share;
        }
        self.healthy_seconds += 1;
        if self.healthy_seconds < HEALTHY_SECONDS {
            return share;
        }
        self.healthy_seconds = 0;
        match p99_us {
            0 => SHARE_MAX,
            _ => (share * 3 / 2).min(SHARE_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn at(start: Instant, seconds: u64) -> Instant {
        start + Duration::from_secs(seconds)
    }

    #[test]
    fn all_transfers_together_keep_to_the_limit() {
        let (pace, now) = (MovePace::default(), Instant::now());
        assert_eq!(pace.sent(MIB, 2 * MIB, now), Duration::from_millis(500));
        assert_eq!(pace.sent(MIB, 2 * MIB, now), Duration::from_secs(1));
        let later = at(now, 60);
        assert_eq!(pace.sent(MIB, 2 * MIB, later), Duration::from_millis(500));
        assert_eq!(pace.sent_bytes(), 3 * MIB);
        let after_sending = later + Duration::from_millis(510);
        assert_eq!(
            pace.sent(MIB, 2 * MIB, after_sending),
            Duration::from_millis(490)
        );
        assert_eq!(pace.sent(MIB, 0, at(now, 70)), Duration::ZERO);
    }

    #[test]
    fn moves_slow_down_while_writes_are_slow_and_recover_step_by_step() {
        let (pace, start) = (MovePace::default(), Instant::now());
        let mut second = 10;
        let mut hear = |p99_us, is_moving| {
            second += 1;
            if is_moving {
                pace.sent(1, 0, at(start, second));
            }
            pace.heard_p99(p99_us, at(start, second));
            pace.share()
        };
        (0..20).for_each(|_| assert!(hear(2_000, false) > 0.99));
        assert!(hear(5_000, true) > 0.99, "worse, but bearable");
        assert!(hear(20_000, true) < 0.51);
        assert!(hear(4_500, true) > 0.49, "in between nothing changes");
        (0..20).for_each(|_| {
            hear(20_000, true);
        });
        let least = hear(20_000, true);
        assert!(
            (0.05..0.1).contains(&least),
            "a move always goes on: {least}"
        );
        let steps: Vec<f64> = (0..6).map(|_| hear(2_000, true)).collect();
        assert!(
            steps[1] <= least && steps[2] > least && steps[5] > steps[2],
            "{steps:?}"
        );
        (0..30).for_each(|_| {
            hear(2_000, true);
        });
        assert!(hear(2_000, true) > 0.99);
    }

    /// Regression: moves stayed at a fraction of their rate for 40 seconds after the last write.
    #[test]
    fn moves_return_to_the_full_rate_when_writes_stop() {
        let (pace, start) = (MovePace::default(), Instant::now());
        let share_after = |second, p99_us| {
            pace.sent(1, 0, at(start, second));
            pace.heard_p99(p99_us, at(start, second));
            (pace.share() * 1000.0).round() as u64
        };
        assert_eq!(
            (1..10).map(|it| share_after(it, 60_000)).min(),
            Some(SHARE_MIN)
        );
        let shares = [10, 11, 12].map(|it| share_after(it, 0));
        assert_eq!(shares, [SHARE_MIN, SHARE_MIN, SHARE_MAX]);
    }

    #[test]
    fn latency_during_moves_does_not_raise_the_baseline() {
        let (pace, start) = (MovePace::default(), Instant::now());
        pace.heard_p99(1_000, start);
        for second in 1..30 {
            pace.sent(1, 0, at(start, second));
            pace.heard_p99(60_000, at(start, second));
        }
        assert!(pace.share() < 0.1);
        pace.heard_p99(60_000, at(start, 32));
        assert_eq!(
            pace.state().baseline_us,
            1_000,
            "what was sent last still counts"
        );
    }

    #[test]
    fn the_slowest_move_completes_before_its_timeout() {
        let file = 100 << 30;
        assert!(file / MovePace::least(file) <= SECONDS_MAX);
    }

    #[test]
    fn the_cost_of_a_division_does_not_slow_the_catch_up_that_ends_it() {
        let (pace, now) = (MovePace::default(), Instant::now());
        pace.heard_p99(500, now);
        pace.set_divided(true);
        pace.sent(1, 0, now);
        pace.heard_p99(20_000, now);
        assert_eq!(pace.share(), 1.0);
        pace.heard_p99(200_000, now);
        assert_eq!(pace.share(), 0.5);
    }
}

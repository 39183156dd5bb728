//! What a key entry remembers about its use, and how reads and writes update that under each kind of eviction policy.
//!
//! This is not replicated data: it is in no digest and no log entry, and only guides the choice of keys to evict. Replicas exchange
//! it approximately (`keyspace/eviction.rs`). LFU follows <https://redis.io/docs/latest/develop/reference/eviction/>.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{Rng, Timestamp};
use crate::shared_lookups::with_rng_state;

/// Resolution of the time of last use.
pub const ACCESS_TICK_MS: u64 = 4;
/// The highest count under S3-FIFO, which has two bits for it.
pub const S3FIFO_COUNT_MAX: u8 = 3;

/// The counter of a new key under LFU, so that it is not evicted immediately.
const LFU_INIT: u8 = 5;
/// The time wraps after 198 days. The last 18 hours of that range stand for the future: another replica's clock may be ahead.
const IDLE_TICKS_MAX: u32 = u32::MAX - (1 << 24);

/// The access history of a key, in 40 bits: the time of its last use in ticks (32 bits), and a count of uses (8 bits).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccessHistory(u64);

impl AccessHistory {
    /// Length of [`AccessHistory::to_bytes`].
    pub const BYTES: usize = 5;

    #[inline]
    pub fn new(used_at: Timestamp, count: u8) -> Self {
        Self::of_tick(tick_of(used_at), count)
    }

    #[inline]
    fn of_tick(tick: u32, count: u8) -> Self {
        Self(u64::from(tick) << 8 | u64::from(count))
    }

    #[inline]
    pub(super) fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    #[inline]
    pub(super) fn bits(self) -> u64 {
        self.0
    }

    /// The encoding used in snapshots and in messages between nodes.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let [a, b, c, d, e, ..] = self.0.to_le_bytes();
        [a, b, c, d, e]
    }

    pub fn from_bytes([a, b, c, d, e]: [u8; Self::BYTES]) -> Self {
        Self(u64::from_le_bytes([a, b, c, d, e, 0, 0, 0]))
    }

    #[inline]
    fn tick(self) -> u32 {
        (self.0 >> 8) as u32
    }

    /// Under LFU the logarithmic counter before decay. Under S3-FIFO 0 in the small queue, and from 1 in the main queue.
    #[inline]
    pub fn count(self) -> u8 {
        self.0 as u8
    }

    /// Milliseconds since the last use.
    #[inline]
    pub fn idle_ms(self, now: Timestamp) -> u64 {
        u64::from(ticks_between(self.tick(), tick_of(now))) * ACCESS_TICK_MS
    }

    /// Whether its last use was after that of `other`. Needs no clock, so all replicas agree.
    fn is_later_than(self, other: Self) -> bool {
        self.tick().wrapping_sub(other.tick()) as i32 > 0
    }

    /// The same history on a clock that shows `new` when the present one shows `old`.
    pub fn on_other_clock(self, old: Timestamp, new: Timestamp) -> Self {
        let shift = tick_of(new).wrapping_sub(tick_of(old));
        Self::of_tick(self.tick().wrapping_add(shift), self.count())
    }

    /// Seconds since the last use (OBJECT IDLETIME).
    pub fn idle_seconds(self, now: Timestamp) -> u64 {
        self.idle_ms(now) / 1000
    }
}

#[inline]
fn tick_of(at: Timestamp) -> u32 {
    (at.0 / ACCESS_TICK_MS) as u32
}

#[inline]
fn ticks_between(earlier: u32, later: u32) -> u32 {
    match later.wrapping_sub(earlier) {
        ticks @ ..=IDLE_TICKS_MAX => ticks,
        _ => 0,
    }
}

/// What the count of an [`AccessHistory`] means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessCounting {
    /// Nothing is counted.
    #[default]
    Off,
    Lfu,
    S3Fifo,
}

/// How accesses to one database are recorded. It follows the node's settings, so replicas may differ in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessRules {
    pub counting: AccessCounting,
    pub lfu_log_factor: u32,
    /// The minutes after which the LFU counter decreases by one; 0 for never.
    pub lfu_decay_minutes: u32,
    /// Time is divided into periods of 2^this ticks. Uses within one period count once under S3-FIFO, and are reported once.
    pub period_log2: u8,
    /// Whether reads are queued for the other replicas.
    pub reports_reads: bool,
    /// Whether snapshots include the access history.
    pub is_in_snapshots: bool,
}

impl Default for AccessRules {
    fn default() -> Self {
        Self {
            counting: AccessCounting::Off,
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
            period_log2: 0,
            reports_reads: false,
            is_in_snapshots: false,
        }
    }
}

/// Updates the [`AccessHistory`] of keys.
#[derive(Default)]
pub struct AccessClock {
    pub rules: AccessRules,
    /// The client's accesses are not recorded (CLIENT NO-TOUCH).
    is_untouched: bool,
    /// The RNG state for LFU. Concurrent readers use their thread's instead.
    random: AtomicU64,
}

impl Clone for AccessClock {
    fn clone(&self) -> Self {
        Self {
            random: AtomicU64::new(self.random.load(Relaxed)),
            ..*self
        }
    }
}

impl AccessClock {
    /// A clock with the same rules that reports nothing. Its random numbers differ from those of the previous one.
    pub(super) fn for_copies(&self) -> Self {
        let mut rng = Rng::new(self.random.load(Relaxed));
        let random = rng.next_u64();
        if self.is_lfu() {
            self.random.store(rng.next_u64(), Relaxed);
        }
        Self {
            rules: AccessRules {
                reports_reads: false,
                ..self.rules
            },
            random: AtomicU64::new(random),
            ..Self::default()
        }
    }

    /// While set, reads and changes in place leave the history as it is.
    pub fn set_untouched(&mut self, untouched: bool) {
        self.is_untouched = untouched;
    }

    #[inline]
    pub fn is_untouched(&self) -> bool {
        self.is_untouched
    }

    /// Whether OBJECT FREQ has an answer, and OBJECT IDLETIME none.
    pub fn is_lfu(&self) -> bool {
        self.rules.counting == AccessCounting::Lfu
    }

    /// The history of a key that is created at `now`.
    pub fn fresh(&self, now: Timestamp) -> AccessHistory {
        AccessHistory::new(now, if self.is_lfu() { LFU_INIT } else { 0 })
    }

    /// The history after an access at `now`.
    #[inline]
    pub fn touched(&self, access: AccessHistory, now: Timestamp) -> AccessHistory {
        match self.is_untouched() {
            true => access,
            false => self.marked(access, now),
        }
    }

    /// The history of a key that gets a new value at `now`. Under CLIENT NO-TOUCH the value still counts as new, but no
    /// use is counted.
    #[inline]
    pub fn replaced(&self, access: AccessHistory, now: Timestamp) -> AccessHistory {
        match self.is_untouched() {
            true if self.is_lfu() => access,
            true => AccessHistory::new(now, access.count()),
            false => self.marked(access, now),
        }
    }

    /// Like [`AccessClock::touched`], but even under CLIENT NO-TOUCH (for TOUCH).
    #[inline]
    pub fn marked(&self, access: AccessHistory, now: Timestamp) -> AccessHistory {
        match self.rules.counting {
            AccessCounting::Off => AccessHistory::new(now, access.count()),
            _ => self.counted(access, now),
        }
    }

    #[inline(never)]
    fn counted(&self, access: AccessHistory, now: Timestamp) -> AccessHistory {
        let count = match self.is_lfu() {
            true => self.incremented(self.frequency(access, now)),
            false => {
                let is_new_period = self.periods_differ(access, AccessHistory::new(now, 0));
                let count = access.count().saturating_add(u8::from(is_new_period));
                count.min(S3FIFO_COUNT_MAX)
            }
        };
        AccessHistory::new(now, count)
    }

    /// Whether a change from `old` to `new` should be reported to the other replicas.
    #[inline]
    pub(super) fn is_reported(&self, old: AccessHistory, new: AccessHistory) -> bool {
        self.rules.reports_reads && (old.count() != new.count() || self.periods_differ(old, new))
    }

    #[inline]
    fn periods_differ(&self, one: AccessHistory, other: AccessHistory) -> bool {
        (one.tick() ^ other.tick()) >> self.rules.period_log2 != 0
    }

    /// The logarithmic counter after decay, under LFU.
    pub fn frequency(&self, access: AccessHistory, now: Timestamp) -> u8 {
        // As in Redis, count the minute boundaries crossed since the last use.
        let minutes = now.0 / 60_000 - now.0.saturating_sub(access.idle_ms(now)) / 60_000;
        let decay = minutes.checked_div(u64::from(self.rules.lfu_decay_minutes));
        u64::from(access.count()).saturating_sub(decay.unwrap_or(0)) as u8
    }

    /// The count of a key at `now`: under LFU it decays.
    #[inline]
    pub fn count(&self, access: AccessHistory, now: Timestamp) -> u8 {
        match self.is_lfu() {
            true => self.frequency(access, now),
            false => access.count(),
        }
    }

    /// The later use and the higher count of two replicas.
    pub fn merged(
        &self,
        one: AccessHistory,
        other: AccessHistory,
        now: Timestamp,
    ) -> AccessHistory {
        let (earlier, later) = match other.is_later_than(one) {
            true => (one, other),
            false => (other, one),
        };
        // The result decays from the later use on, so the earlier count is taken as of then.
        let then = Timestamp(now.0.saturating_sub(later.idle_ms(now)));
        let count = later.count().max(self.count(earlier, then));
        AccessHistory::of_tick(later.tick(), count)
    }

    /// Whether `known` has a use that would have been reported to a replica which knows only `seen`.
    pub(super) fn is_warmer(
        &self,
        known: AccessHistory,
        seen: AccessHistory,
        now: Timestamp,
    ) -> bool {
        known.is_later_than(seen) && self.periods_differ(known, seen)
            || self.count(known, now) > self.count(seen, now)
    }

    /// The history for RESTORE's IDLETIME (seconds) or FREQ.
    pub fn restored(
        &self,
        idle_seconds: Option<u64>,
        freq: Option<u8>,
        now: Timestamp,
    ) -> AccessHistory {
        match (self.is_lfu(), idle_seconds, freq) {
            (false, Some(idle), _) => {
                // Half the range: the key must not wrap around and look new soon after.
                let ticks = idle.saturating_mul(1000 / ACCESS_TICK_MS).min(1 << 31);
                AccessHistory::of_tick(tick_of(now).wrapping_sub(ticks as u32), 0)
            }
            (true, _, Some(freq)) => AccessHistory::new(now, freq),
            _ => self.fresh(now),
        }
    }

    fn incremented(&self, counter: u8) -> u8 {
        let drawn = with_rng_state(&self.random, |random| {
            let mut rng = Rng::new(random.load(Relaxed));
            let drawn = rng.fraction();
            random.store(rng.next_u64(), Relaxed);
            drawn
        });
        let above_init = f64::from(counter.saturating_sub(LFU_INIT));
        let probability = 1.0 / (above_init * f64::from(self.rules.lfu_log_factor) + 1.0);
        counter.saturating_add(u8::from(drawn < probability))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn after(ms: u64) -> Timestamp {
        Timestamp(NOW.0 + ms)
    }

    fn clock(counting: AccessCounting, period_log2: u8) -> AccessClock {
        let rules = AccessRules {
            counting,
            period_log2,
            reports_reads: true,
            ..AccessRules::default()
        };
        AccessClock {
            rules,
            ..AccessClock::default()
        }
    }

    #[test]
    fn idle_time_is_exact_to_a_tick_and_lasts_for_months() {
        let access = AccessHistory::new(NOW, 7);
        assert_eq!(access.idle_ms(after(9)), 8);
        assert_eq!(access.idle_seconds(after(190 * 86_400_000)), 190 * 86_400);
        assert_eq!(AccessHistory::from_bytes(access.to_bytes()), access);
    }

    #[test]
    fn a_use_by_a_clock_that_is_ahead_is_recent() {
        let ahead = AccessHistory::new(after(500), 1);
        assert_eq!(ahead.idle_ms(NOW), 0);
        let old = AccessHistory::new(Timestamp(NOW.0 - 5000), 3);
        let clock = AccessClock::default();
        assert_eq!(
            clock.merged(old, ahead, NOW),
            AccessHistory::new(after(500), 3)
        );
        assert_eq!(
            clock.merged(ahead, old, NOW),
            AccessHistory::new(after(500), 3)
        );
    }

    #[test]
    fn s3fifo_counts_and_reports_one_use_per_period() {
        let clock = clock(AccessCounting::S3Fifo, 4);
        let mut access = clock.fresh(NOW);
        let mut read = |ms| {
            let new = clock.touched(access, after(ms));
            let is_reported = clock.is_reported(std::mem::replace(&mut access, new), new);
            (new.count(), is_reported)
        };
        assert_eq!([read(8), read(60)], [(0, false); 2]);
        assert_eq!([read(64), read(70)], [(1, true), (1, false)]);
        assert_eq!([read(200), read(300)], [(2, true), (3, true)]);
        assert_eq!(read(400), (3, true));
    }

    /// Regression test: a merged counter decayed twice. The leader then considered the key warmer than the follower
    /// did, and never let it be evicted.
    #[test]
    fn an_lfu_counter_does_not_decay_by_being_merged() {
        let (clock, now) = (clock(AccessCounting::Lfu, 0), after(180_000));
        let (old, new) = (
            AccessHistory::new(NOW, 20),
            AccessHistory::new(after(60_000), 9),
        );
        assert_eq!(clock.merged(old, old, now), old);
        let merged = clock.merged(new, old, now);
        assert_eq!(clock.frequency(merged, now), clock.frequency(old, now));
        assert!(!clock.is_warmer(old, merged, now) && !clock.is_warmer(new, merged, now));
    }

    #[test]
    fn the_lfu_counter_decays_by_the_minute() {
        let clock = clock(AccessCounting::Lfu, 0);
        let access = clock.restored(None, Some(10), NOW);
        assert_eq!(clock.frequency(access, after(59_000)), 10);
        assert_eq!(clock.frequency(access, after(3 * 60_000)), 7);
        assert_eq!(clock.frequency(access, after(3_600_000)), 0);
    }
}

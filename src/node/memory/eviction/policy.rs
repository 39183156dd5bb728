//! How cold a key is under each eviction policy. Coldness is comparable across groups; the coldest
//! keys are evicted.
//!
//! S3-FIFO is after Yang, Zhang, Qiu, Yue, Rashmi: "FIFO queues are all you need for cache
//! eviction" (SOSP 2023). It is approximated without lists, as Redis approximates LRU, so that
//! replicas can merge what they know of a key:
//! - A new key has count 0, which stands for the small queue. A later use, or a hit in the ghost
//!   queue, raises the count up to 3.
//! - In the main queue a key survives one pass of the queue for each count. So its coldness is its
//!   idle time divided by its count.
//! - Keys in the small queue live for a fraction of one such pass. That fraction is regulated to
//!   keep the queue at its size.

use ringfort_settings::MaxmemoryPolicy as Policy;
use ringfort_store::{
    AccessCounting, EvictionCandidate, GhostCounts, Rng, Timestamp, ACCESS_TICK_MS,
    S3FIFO_COUNT_MAX,
};

/// More milliseconds than a key can be idle.
const BEYOND_IDLE_MS: f64 = (1u64 << 35) as f64;

/// The part of the cache that the small queue has at least, as in the paper, and at most.
const SMALL_SIZES: (f64, f64) = (0.1, 0.7);
/// How long a key lives in the small queue at least, in passes of the main queue.
const SMALL_LIFETIME_MIN: f64 = 0.002;
/// With each adaptation the size of the small queue changes by this factor, and older hits in the
/// ghost queue lose as much weight.
const ADAPTATION: f64 = 1.03;
/// The small queue grows if its victims return this many times as often as those of the main queue.
/// Chosen by replaying traces.
const SMALL_GROWS_ABOVE: f64 = 1.5;

/// What the count of a key's access history means under a policy.
pub(super) fn counting(policy: Policy) -> AccessCounting {
    match policy {
        Policy::AllkeysLfu | Policy::VolatileLfu => AccessCounting::Lfu,
        Policy::AllkeysS3fifo | Policy::VolatileS3fifo => AccessCounting::S3Fifo,
        _ => AccessCounting::Off,
    }
}

/// Whether the choice of victims depends on how keys are used.
pub(super) fn uses_history(policy: Policy) -> bool {
    let is_lru = matches!(policy, Policy::AllkeysLru | Policy::VolatileLru);
    is_lru || counting(policy) != AccessCounting::Off
}

/// What the policies need to know of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyUse {
    pub idle_ms: u64,
    pub count: u8,
    /// Negative if it has expired.
    ttl_ms: Option<i64>,
}

impl KeyUse {
    /// `clock` is the time of the key's group.
    #[inline]
    pub fn of(candidate: &EvictionCandidate, clock: Timestamp) -> Self {
        let ttl_ms = |at: Timestamp| at.0.min(i64::MAX as u64) as i64 - clock.0 as i64;
        Self {
            idle_ms: candidate.access().idle_ms(clock),
            count: candidate.count(clock),
            ttl_ms: candidate.deadline().map(ttl_ms),
        }
    }

    /// What all policies have in common, for comparing their databases.
    pub fn idleness(&self) -> f64 {
        match self.ttl_ms {
            Some(..0) => BEYOND_IDLE_MS,
            _ => self.idle_ms as f64,
        }
    }
}

/// A policy, with what it has learned about the workload.
#[derive(Clone, Copy)]
pub(super) struct Ranking {
    policy: Policy,
    /// The part of the cache that S3-FIFO's small queue should have.
    small_size: f64,
    /// How long a key lives there, in passes of the main queue.
    small_lifetime: f64,
    /// Recent evictions from the small and the main queue, and how many of those keys came back.
    evicted: [f64; 2],
    returned: [f64; 2],
}

impl Ranking {
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            small_size: SMALL_SIZES.0,
            small_lifetime: 0.25,
            evicted: [1.0; 2],
            returned: [0.0; 2],
        }
    }

    /// Ties are broken at random, by less than 1, so that any fraction of the keys can be the
    /// coldest.
    #[inline]
    pub fn coldness(&self, key: &KeyUse, rng: &mut Rng) -> f64 {
        let idle_ms = key.idle_ms as f64;
        rng.fraction()
            + match self.policy {
                _ if key.ttl_ms.is_some_and(|ttl| ttl < 0) => 1024.0 * BEYOND_IDLE_MS,
                Policy::AllkeysLru | Policy::VolatileLru => idle_ms,
                Policy::AllkeysLfu | Policy::VolatileLfu => {
                    f64::from(u8::MAX - key.count) * BEYOND_IDLE_MS + idle_ms
                }
                // Half a tick is the mean error of the idle time. Without it the queues would be
                // alike for keys that were just used.
                Policy::AllkeysS3fifo | Policy::VolatileS3fifo => {
                    (idle_ms + ACCESS_TICK_MS as f64 / 2.0) / self.lifetime(key.count)
                }
                Policy::VolatileTtl => -(key.ttl_ms.unwrap_or(i64::MAX) as f64),
                Policy::AllkeysRandom | Policy::VolatileRandom | Policy::Noeviction => 0.0,
            }
    }

    #[inline]
    fn lifetime(&self, count: u8) -> f64 {
        match count {
            0 => self.small_lifetime,
            count => f64::from(count.min(S3FIFO_COUNT_MAX)),
        }
    }

    /// How close together uses of a key may be to count as one, in milliseconds, if `key` is the
    /// warmest that is evicted. Such bursts say little about later uses.
    pub fn period_ms(&self, key: &KeyUse) -> u64 {
        if counting(self.policy) != AccessCounting::S3Fifo {
            return key.idle_ms / 16;
        }
        let pass_ms = key.idle_ms as f64 / self.lifetime(key.count);
        (pass_ms * (self.small_lifetime / 4.0).min(1.0 / 32.0)) as u64
    }

    /// To be called each time a few percent of the cache were evicted. `small_share` is the part
    /// that the small queue has now, and
    /// `ghost` what has happened since the last call.
    pub fn adapt(&mut self, small_share: f64, ghost: GhostCounts) {
        for queue in 0..2 {
            self.evicted[queue] = self.evicted[queue] / ADAPTATION + ghost.evicted[queue] as f64;
            self.returned[queue] = self.returned[queue] / ADAPTATION + ghost.returned[queue] as f64;
        }
        // As in ARC, the queue whose victims come back more often grows. A fixed size loses to LRU
        // if the working set moves.
        let rates = [0, 1].map(|queue| self.returned[queue] / self.evicted[queue].max(1.0));
        let grows = rates[0] > rates[1] * SMALL_GROWS_ABOVE;
        let factor = if grows { ADAPTATION } else { 1.0 / ADAPTATION };
        self.small_size = (self.small_size * factor).clamp(SMALL_SIZES.0, SMALL_SIZES.1);
        let error = self.small_size / small_share.max(0.001);
        let lifetime = self.small_lifetime * error.powf(0.25).clamp(0.7, 1.25);
        self.small_lifetime = lifetime.clamp(SMALL_LIFETIME_MIN, 1.0);
    }
}

//! Finds the most requested keys by sampling a few hundred requests per second and worker, whatever
//! the load. Counts decay, so the result reflects about the last minute.

use std::ops::RangeInclusive;

use ringfort_store::{hash_key, HashSeed, Rng};

use super::key_sample::KEY_BYTES_MAX;
use super::recent_keys::RecentKeys;
use crate::api::{BusyKey, NodeActivity, Packed, SampledKey};

/// Keys tracked per worker.
const KEYS_MAX: usize = 128;
/// Keys reported per worker.
const REPORTED_MAX: usize = 32;
const SAMPLES_PER_SEC: u32 = 256;
/// A key with fewer samples may be noise.
const SEEN_MIN: u32 = 4;
/// The decay per second, for a half-life of 23 seconds.
const DECAY_PER_SEC: f64 = 0.97;

pub struct HotKeySampler {
    /// Requests to skip before the next sample.
    skip: usize,
    /// The mean distance between samples.
    every: u32,
    /// Samples in the current second, and the number of requests that they stand for.
    seen: u32,
    requests: u64,
    rng: Rng,
    /// The seed of the worker's groups.
    hash_seed: HashSeed,
    keys: Vec<CountedKey>,
    /// The decayed requests for all keys, tracked or not.
    all_requests: f64,
    /// The decayed length of the observed period.
    seconds: f64,
    recent: Box<RecentKeys>,
}

/// Counts are of requests, not of samples.
#[derive(Default)]
struct CountedKey {
    hash: u64,
    key: Vec<u8>,
    database: u16,
    requests: f64,
    writes: f64,
    /// The number of samples, without weights.
    seen: u32,
    /// The count inherited from the key that it replaced.
    inherited: f64,
}

impl HotKeySampler {
    pub fn new(seed: u64, hash_seed: HashSeed) -> Self {
        Self {
            skip: 0,
            every: 1,
            seen: 0,
            requests: 0,
            rng: Rng::new(seed),
            hash_seed,
            keys: Vec::new(),
            all_requests: 0.0,
            seconds: 1.0,
            recent: Box::new(RecentKeys::new()),
        }
    }

    /// Counts a sample and returns the next skip. It is random, to avoid aliasing with periodic
    /// load.
    fn next_skip(&mut self) -> usize {
        self.seen += 1;
        self.requests += u64::from(self.every);
        // Backs off at once when the load jumps.
        if self.seen.is_multiple_of(2 * SAMPLES_PER_SEC) {
            self.every = self.every.saturating_mul(2);
        }
        self.rng.below(2 * self.every as usize - 1)
    }

    /// Counts `requests` requests, and returns whether any is sampled. For each of those, `picked`
    /// gets its index and the number of requests that it stands for.
    #[inline]
    pub(crate) fn sample(&mut self, requests: usize, picked: &mut Vec<(usize, u32)>) -> bool {
        let left = self.skip.checked_sub(requests);
        match left {
            Some(skip) => self.skip = skip,
            None => self.pick(requests, picked),
        }
        left.is_none()
    }

    #[cold]
    fn pick(&mut self, requests: usize, picked: &mut Vec<(usize, u32)>) {
        let mut at = self.skip;
        while at < requests {
            picked.push((at, self.every));
            at += 1 + self.next_skip();
        }
        self.skip = at - requests;
    }

    /// Counts a key of a sampled request that stands for `weight` requests.
    pub(crate) fn note_key(&mut self, key: &[u8], database: u16, is_write: bool, weight: u32) {
        let requests = f64::from(weight);
        self.all_requests += requests;
        self.recent.record(key, database, weight);
        if key.len() > KEY_BYTES_MAX {
            return;
        }
        let hash = hash_key(self.hash_seed, key);
        let is_it = |it: &CountedKey| it.hash == hash && it.key == key && it.database == database;
        let known = self.keys.iter().position(is_it);
        let at = known.unwrap_or_else(|| self.make_room(hash, key, database));
        let counted = &mut self.keys[at];
        counted.requests += requests;
        counted.seen = counted.seen.saturating_add(1);
        counted.writes += if is_write { requests } else { 0.0 };
    }

    /// Makes room for a new key, if necessary by replacing the one with the lowest count. The new
    /// key inherits that count as its error bound (the Space-Saving algorithm).
    fn make_room(&mut self, hash: u64, key: &[u8], database: u16) -> usize {
        let mut at = self.keys.len();
        if at < KEYS_MAX {
            self.keys.push(CountedKey::default());
        } else {
            let counts = self.keys.iter().map(|counted| counted.requests).enumerate();
            (at, _) = counts
                .min_by(|a, b| a.1.total_cmp(&b.1))
                .unwrap_or_default();
        }
        let counted = &mut self.keys[at];
        key.clone_into(&mut counted.key);
        (counted.hash, counted.database, counted.writes, counted.seen) = (hash, database, 0.0, 0);
        counted.inherited = counted.requests;
        at
    }

    /// Called once a second: decays the counts and adapts the sampling rate.
    pub fn second(&mut self) {
        let every = self.requests / u64::from(SAMPLES_PER_SEC);
        self.every = u32::try_from(every.max(1)).unwrap_or(u32::MAX / 2);
        (self.seen, self.requests) = (0, 0);
        self.recent.second();
        // If the load has dropped, the pending skip could last for minutes.
        self.skip = self.skip.min(2 * self.every as usize - 1);
        self.seconds = self.seconds * DECAY_PER_SEC + 1.0;
        self.all_requests *= DECAY_PER_SEC;
        for counted in &mut self.keys {
            counted.requests *= DECAY_PER_SEC;
            counted.writes *= DECAY_PER_SEC;
            counted.inherited *= DECAY_PER_SEC;
        }
    }

    /// The hottest keys, in descending order.
    pub fn busiest(&self) -> NodeActivity {
        let least = f64::from(SEEN_MIN) * f64::from(self.every);
        let own = |counted: &CountedKey| counted.requests - counted.inherited;
        let mut busy: Vec<&CountedKey> = self.keys.iter().collect();
        busy.retain(|counted| counted.seen >= SEEN_MIN && own(counted) >= least);
        busy.sort_by(|a, b| own(b).total_cmp(&own(a)));
        busy.truncate(REPORTED_MAX);
        let report = |counted: &CountedKey| BusyKey {
            key: Packed(counted.key.clone()),
            database: counted.database,
            per_sec: own(counted) / self.seconds,
            writes_per_sec: counted.writes.min(own(counted)) / self.seconds,
        };
        NodeActivity {
            keys: busy.into_iter().map(report).collect(),
            all_keys_per_sec: self.all_requests / self.seconds,
            slow: Vec::new(),
        }
    }

    /// A sample of the last seconds' requests for keys in these slots.
    pub fn recent_in(&self, slots: &RangeInclusive<u16>) -> Vec<SampledKey> {
        self.recent.sample(slots)
    }

    /// Hands up to `most` skips to a thread that serves requests without the worker's lock.
    pub(crate) fn take_unseen(&mut self, most: usize) -> usize {
        let taken = self.skip.min(most);
        self.skip -= taken;
        taken
    }

    /// Takes back skips that were not used.
    pub(crate) fn give_unseen(&mut self, requests: usize) {
        self.skip += requests;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `per_sec` requests per second.
    fn ask(
        busy: &mut HotKeySampler,
        per_sec: usize,
        seconds: usize,
        key: impl Fn(usize) -> String,
    ) {
        for number in 0..per_sec * seconds {
            let mut picked = Vec::new();
            if busy.sample(1, &mut picked) {
                busy.note_key(key(number).as_bytes(), 0, number % 2 == 0, picked[0].1);
            }
            if (number + 1) % per_sec == 0 {
                busy.second();
            }
        }
    }

    fn rates(busy: &HotKeySampler) -> Vec<(String, f64)> {
        let busiest = busy.busiest().keys.into_iter();
        let named = |busy: BusyKey| (String::from_utf8(busy.key.0).unwrap(), busy.per_sec);
        busiest.map(named).collect()
    }

    /// Every fifth request is for one key, every tenth for another, the rest for keys that never
    /// come again.
    fn skewed(number: usize) -> String {
        match number % 10 {
            0 | 5 => "hot".into(),
            3 => "warm".into(),
            _ => format!("cold:{number}"),
        }
    }

    #[test]
    fn keys_that_many_requests_name_stand_out() {
        let mut busy = HotKeySampler::new(7, HashSeed::default());
        ask(&mut busy, 50_000, 40, skewed);
        let rates = rates(&busy);
        let names: Vec<&str> = rates.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(names[..2], ["hot", "warm"], "{rates:?}");
        assert!((7_000.0..13_000.0).contains(&rates[0].1), "{rates:?}");
        assert!((3_000.0..7_500.0).contains(&rates[1].1), "{rates:?}");
    }

    #[test]
    fn the_sampling_rate_is_independent_of_the_load() {
        let mut busy = HotKeySampler::new(7, HashSeed::default());
        ask(&mut busy, 1_000_000, 1, skewed);
        // A sudden load.
        assert!(busy.every > 1_000, "{}", busy.every);
        let (samples, every) = (1_000_000 / busy.every, busy.every);
        ask(&mut busy, 1_000_000, 1, skewed);
        assert!(samples < 1_000 && busy.every.abs_diff(every) < every / 2);
        // At a low rate, every request is sampled.
        ask(&mut busy, 20, 60, |_| "one".into());
        assert_eq!(busy.every, 1);
        let rates = rates(&busy);
        let one = rates.iter().find(|(key, _)| key == "one").unwrap();
        assert!((15.0..25.0).contains(&one.1), "{rates:?}");
    }

    #[test]
    fn keys_without_requests_are_forgotten() {
        let mut busy = HotKeySampler::new(7, HashSeed::default());
        ask(&mut busy, 1_000, 10, |_| "old".into());
        (0..600).for_each(|_| busy.second());
        assert!(rates(&busy).is_empty());
    }

    /// Regression: rates over a minute were divided by the load of the last seconds, so the shares
    /// added up to 141 % after the load had dropped.
    #[test]
    fn shares_stay_right_when_the_load_drops() {
        let mut busy = HotKeySampler::new(7, HashSeed::default());
        ask(&mut busy, 20_000, 20, skewed);
        ask(&mut busy, 100, 5, skewed);
        let shares: Vec<f64> = busy.busiest().key_views().map(|it| it.share).collect();
        assert!((0.15..0.25).contains(&shares[0]), "{shares:?}");
        assert!(shares.iter().sum::<f64>() < 0.4, "{shares:?}");
    }
}

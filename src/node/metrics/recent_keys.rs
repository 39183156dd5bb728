//! Keeps the keys of a worker's latest sampled requests, from which the load of a group is broken
//! down by slot.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use ringfort_cluster::slot_of;

use super::key_sample::{WeightedSample, KEY_BYTES_MAX};
use crate::api::{Packed, SampledKey};

/// Four seconds of sampled requests with one key each.
const KEYS_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 32 << 10;
const SECONDS_MAX: u32 = 8;
/// The size of the sample that a worker gives out.
const SAMPLES: u64 = 256;

/// Two rings of fixed size, so recording a key allocates nothing.
pub(super) struct RecentKeys {
    keys: VecDeque<RecentKey>,
    /// The names of `keys`, concatenated.
    names: VecDeque<u8>,
    second: u32,
}

#[derive(Clone, Copy)]
struct RecentKey {
    slot: u16,
    database: u16,
    /// `None` if the name is too long to keep.
    name_bytes: Option<u16>,
    /// The requests that this sample stands for.
    requests: u32,
    second: u32,
}

impl RecentKeys {
    pub fn new() -> Self {
        Self {
            keys: VecDeque::with_capacity(KEYS_MAX),
            names: VecDeque::with_capacity(NAME_BYTES_MAX),
            second: 0,
        }
    }

    pub fn record(&mut self, key: &[u8], database: u16, requests: u32) {
        let name = Some(key).filter(|key| key.len() <= KEY_BYTES_MAX);
        let room = NAME_BYTES_MAX - name.map_or(0, <[u8]>::len);
        while self.keys.len() >= KEYS_MAX || self.names.len() > room {
            self.drop_oldest();
        }
        self.names.extend(name.unwrap_or_default());
        self.keys.push_back(RecentKey {
            slot: slot_of(key).0,
            database,
            name_bytes: name.map(|name| name.len() as u16),
            requests,
            second: self.second,
        });
    }

    /// Called once a second.
    pub fn second(&mut self) {
        self.second = self.second.wrapping_add(1);
        while self.seconds() > SECONDS_MAX {
            self.drop_oldest();
        }
    }

    /// The keys in these slots. Weights are proportional to requests per second, so that the samples
    /// of several workers and nodes can be combined.
    pub fn sample(&self, slots: &RangeInclusive<u16>) -> Vec<SampledKey> {
        let scale = u64::from(1000 / self.seconds().max(1));
        let weight = |key: &RecentKey| match slots.contains(&key.slot) {
            true => u64::from(key.requests) * scale,
            false => 0,
        };
        let mut sample = WeightedSample::new(self.keys.iter().map(weight).sum(), SAMPLES);
        let mut start = 0;
        for key in &self.keys {
            let name = start..start + usize::from(key.name_bytes.unwrap_or(0));
            start = name.end;
            sample.offer(weight(key), || SampledKey {
                slot: key.slot,
                database: key.database,
                key: (key.name_bytes).map(|_| Packed(self.names.range(name).copied().collect())),
                weight: 0,
            });
        }
        sample.keys
    }

    /// The seconds that the keys span, including the current one.
    fn seconds(&self) -> u32 {
        let oldest = self.keys.front();
        oldest.map_or(0, |key| self.second.wrapping_sub(key.second) + 1)
    }

    fn drop_oldest(&mut self) {
        let oldest = self.keys.pop_front().and_then(|key| key.name_bytes);
        self.names.drain(..usize::from(oldest.unwrap_or(0)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_keys_of_some_slots_are_sampled_within_fixed_memory() {
        let mut recent = RecentKeys::new();
        let capacities = (recent.keys.capacity(), recent.names.capacity());
        for number in 0..5000 {
            recent.record(
                format!("{{a}}{}", "x".repeat(number % 600)).as_bytes(),
                0,
                1,
            );
            recent.record(b"hot", 3, 10);
        }
        assert_eq!(
            (recent.keys.capacity(), recent.names.capacity()),
            capacities
        );

        let slot = slot_of(b"hot").0;
        let hot = recent.sample(&(slot..=slot));
        let is_hot = |it: &SampledKey| it.key == Some(Packed(b"hot".into())) && it.database == 3;
        assert!(!hot.is_empty() && hot.iter().all(is_hot));
        let total = |keys: &[SampledKey]| keys.iter().map(|it| it.weight).sum::<u64>();
        let percent = 100 * total(&hot) / total(&recent.sample(&(0..=u16::MAX)));
        assert!((88..=93).contains(&percent), "{percent}");

        (0..SECONDS_MAX).for_each(|_| recent.second());
        assert!(recent.keys.is_empty() && recent.names.is_empty());
    }
}

//! Draws samples of keys in which each key appears in proportion to its weight: its bytes, or its
//! requests.

use ringfort_cluster::slot_of;
use ringfort_store::Databases;

use crate::api::{Packed, SampledKey};

/// Longer keys are sampled without their names.
pub(super) const KEY_BYTES_MAX: usize = 512;
/// The size of a sample of a group's data. It estimates a share to within about 3 %.
const BYTE_SAMPLES: u64 = 1024;
/// Keys and table segments visited in one step of a walk, which takes less than a millisecond.
const VISITS_PER_STEP: usize = 8192;

/// Systematic sampling: takes the key at which the running total passes a multiple of the
/// interval. A key that weighs an interval or more is always taken.
pub(super) struct Stride {
    interval: u64,
    carried: u64,
}

impl Stride {
    /// For about `size` keys out of a weight of `total`.
    pub fn new(total: u64, size: u64) -> Self {
        Self {
            interval: total.div_ceil(size).max(1),
            carried: 0,
        }
    }

    /// Returns the weight that the key stands for, which is 0 unless it is taken.
    #[inline]
    pub fn offer(&mut self, weight: u64) -> u64 {
        self.carried += weight;
        if self.carried < self.interval {
            return 0;
        }
        let taken = self.carried - self.carried % self.interval;
        self.carried -= taken;
        taken
    }
}

/// The keys that a [`Stride`] takes.
pub(super) struct WeightedSample {
    stride: Stride,
    /// The total may grow while it is sampled, so the size has its own bound.
    keys_max: usize,
    pub keys: Vec<SampledKey>,
}

impl WeightedSample {
    /// For about `size` keys out of a weight of `total`.
    pub fn new(total: u64, size: u64) -> Self {
        Self {
            stride: Stride::new(total, size),
            keys_max: 2 * size as usize,
            keys: Vec::new(),
        }
    }

    /// `describe` is called if the key is taken. The weight of its result is ignored.
    pub fn offer(&mut self, weight: u64, describe: impl FnOnce() -> SampledKey) {
        let weight = self.stride.offer(weight);
        if weight > 0 && !self.is_full() {
            self.keys.push(SampledKey {
                weight,
                ..describe()
            });
        }
    }

    fn is_full(&self) -> bool {
        self.keys.len() >= self.keys_max
    }
}

/// Samples a group's keys by size, in short steps between which the data may change.
///
/// It reads the size of every key, because a random choice would miss one huge key among millions.
/// Keys come in the order of a seeded hash, so a walk that is stopped early is a random sample.
pub struct ByteWalk {
    database: usize,
    cursor: u64,
    sample: Option<WeightedSample>,
}

impl ByteWalk {
    pub const START: Self = Self {
        database: 0,
        cursor: 0,
        sample: None,
    };

    /// Continues the walk. Returns whether it is complete.
    pub fn step(&mut self, databases: &Databases) -> bool {
        let new = || WeightedSample::new(databases.bytes() as u64, BYTE_SAMPLES);
        let sample = self.sample.get_or_insert_with(new);
        let mut visits = 0;
        while let Some(keyspace) = databases.in_use().get(self.database) {
            if visits >= VISITS_PER_STEP {
                return sample.is_full();
            }
            let database = self.database as u16;
            let (entries, next) = keyspace.eviction_candidates(self.cursor, false);
            for entry in entries {
                visits += 1;
                sample.offer(entry.bytes() as u64, || {
                    let key = entry.key();
                    SampledKey {
                        slot: slot_of(key).0,
                        database,
                        key: (key.len() <= KEY_BYTES_MAX).then(|| Packed(key.to_vec())),
                        weight: 0,
                    }
                });
            }
            visits += 1;
            self.cursor = next;
            self.database += usize::from(next == 0);
        }
        true
    }

    pub fn into_keys(self) -> Vec<SampledKey> {
        self.sample.map(|sample| sample.keys).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use ringfort_store::{Deadline, HashSeed, Limits, Timestamp};

    use super::*;

    #[test]
    fn one_huge_key_is_found_among_many_small_ones() {
        let mut databases = Databases::new(4, HashSeed::default(), Limits::default());
        let mut set = |database, key: &str, bytes| {
            let (keyspace, value) = (databases.keyspace_mut(database), vec![b'x'; bytes]);
            keyspace.set_str(key.as_bytes(), &value, Deadline::None, Timestamp(1));
        };
        (0..20_000).for_each(|number| set(0, &format!("key:{number}"), 8));
        set(2, "huge", 4 << 20);
        set(3, &"long".repeat(KEY_BYTES_MAX), 64 << 10);

        let (mut walk, mut steps) = (ByteWalk::START, 1);
        while !walk.step(&databases) {
            steps += 1;
        }
        let keys = walk.into_keys();
        assert!(steps >= 3 && keys.len() <= BYTE_SAMPLES as usize);
        let total: u64 = keys.iter().map(|it| it.weight).sum();
        let [.., huge, long] = &keys[..] else {
            panic!("{keys:?}");
        };
        assert_eq!(huge.key, Some(Packed(b"huge".into())));
        assert_eq!((huge.slot, huge.database), (slot_of(b"huge").0, 2));
        assert!((75..92).contains(&(100 * huge.weight / total)));
        assert_eq!((&long.key, long.database), (&None, 3));
    }

    #[test]
    fn a_sample_stays_bounded_when_the_total_grows() {
        let mut sample = WeightedSample::new(0, 8);
        (0..100).for_each(|_| sample.offer(5, SampledKey::default));
        assert_eq!(sample.keys.len(), 16);
    }
}

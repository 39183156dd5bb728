//! One pass over a worker's keys, in short steps between which the data may change. It finds the
//! biggest keys of each database, and samples the keys.

use std::collections::BTreeMap;

use ringfort_store::{Databases, Keyspace, Timestamp};

use super::key_sample::{Stride, KEY_BYTES_MAX};
use crate::api::{BigKey, KeySample, Packed, SurveyedKey, BIGGEST_KEYS_MAX};

/// Only the first databases that have keys are visited.
const DATABASES_MAX: usize = 32;
const SAMPLES_OF_DATABASE_MIN: u64 = 16;

/// The keys and bytes of each database that has any.
pub(crate) type DatabaseSizes = BTreeMap<u16, (u64, u64)>;

/// Sums the sizes of the databases of these groups.
pub(crate) fn sizes_of<'a>(groups: impl Iterator<Item = &'a Databases>) -> DatabaseSizes {
    let mut sizes = DatabaseSizes::new();
    for (keyspace, number) in groups.flat_map(|it| it.in_use().iter().zip(0..=u16::MAX)) {
        if !keyspace.is_empty() {
            let (keys, bytes) = sizes.entry(number).or_default();
            *keys += keyspace.len() as u64;
            *bytes += keyspace.bytes() as u64;
        }
    }
    sizes
}

pub(crate) struct KeyCensus {
    /// The places of the groups that are left. The last one is being visited.
    groups: Vec<usize>,
    /// The index in `databases`, and the position in that keyspace.
    database: usize,
    cursor: u64,
    databases: Vec<DatabaseCensus>,
    keys_expected: u64,
    keys_visited: u64,
}

/// Each database has its own sample, so a small one is not drowned out by a large one.
struct DatabaseCensus {
    number: u16,
    /// Larger keys are sampled by size and smaller ones by count, which keeps both the bytes and
    /// the keys of a prefix accurate.
    mean_bytes: u64,
    by_bytes: Stride,
    by_count: Stride,
    samples: Vec<KeySample>,
    /// The data may grow during the pass, so the sample has its own bound.
    samples_max: usize,
    /// Biggest first.
    biggest: Vec<BigKey>,
}

impl KeyCensus {
    /// A pass over the groups at these places. It draws between `samples` and twice as many keys.
    pub fn new(groups: Vec<usize>, sizes: &DatabaseSizes, samples: u64) -> Self {
        let sizes = || sizes.iter().take(DATABASES_MAX);
        let samples = (samples / sizes().count().max(1) as u64).max(SAMPLES_OF_DATABASE_MIN);
        let database = |(&number, &(keys, bytes)): (&u16, &(u64, u64))| DatabaseCensus {
            number,
            mean_bytes: bytes / keys.max(1),
            by_bytes: Stride::new(bytes, samples),
            by_count: Stride::new(keys, samples),
            samples: Vec::new(),
            samples_max: 3 * samples as usize,
            biggest: Vec::new(),
        };
        Self {
            groups,
            database: 0,
            cursor: 0,
            databases: sizes().map(database).collect(),
            keys_expected: sizes().map(|(_, (keys, _))| keys).sum(),
            keys_visited: 0,
        }
    }

    /// The place of the group that the next step needs; `None` once the pass is complete.
    pub fn next_group(&self) -> Option<usize> {
        self.groups.last().copied()
    }

    /// Visits one segment of a table of that group.
    pub fn step(&mut self, databases: &Databases, now: Timestamp) {
        let Some(census) = self.databases.get_mut(self.database) else {
            self.groups.pop();
            self.database = 0;
            return;
        };
        let mut next = 0;
        if let Some(keyspace) = databases.in_use().get(usize::from(census.number)) {
            let entries;
            (entries, next) = keyspace.eviction_candidates(self.cursor, false);
            for entry in entries {
                self.keys_visited += 1;
                census.visit(keyspace, entry.key(), entry.bytes() as u64, now);
            }
        }
        self.cursor = next;
        self.database += usize::from(next == 0);
    }

    /// From 0 to 1.
    pub fn progress(&self) -> f32 {
        match self.groups.is_empty() {
            true => 1.0,
            false => (self.keys_visited as f32 / self.keys_expected.max(1) as f32).min(0.99),
        }
    }

    /// The samples, scaled to add up to the current `sizes`. That accounts for the tables, for an
    /// incomplete pass, and for growth since the pass.
    pub fn samples(&self, sizes: &DatabaseSizes) -> Vec<KeySample> {
        let mut all = Vec::new();
        for census in &self.databases {
            let Some(&(keys, bytes)) = sizes.get(&census.number) else {
                continue;
            };
            let sum = |of: fn(&KeySample) -> f32| census.samples.iter().map(of).sum::<f32>();
            let keys_scale = keys as f32 / sum(|it| it.keys).max(1.0);
            let bytes_scale = bytes as f32 / sum(|it| it.bytes).max(1.0);
            all.extend(census.samples.iter().map(|sample| KeySample {
                keys: sample.keys * keys_scale,
                bytes: sample.bytes * bytes_scale,
                ..sample.clone()
            }));
        }
        all
    }

    pub fn biggest(&self) -> impl Iterator<Item = &BigKey> {
        self.databases.iter().flat_map(|it| &it.biggest)
    }
}

impl DatabaseCensus {
    #[inline]
    fn visit(&mut self, keyspace: &Keyspace, key: &[u8], bytes: u64, now: Timestamp) {
        let keys = match bytes > self.mean_bytes {
            true => self.by_bytes.offer(bytes) as f32 / bytes as f32,
            false => self.by_count.offer(1) as f32,
        };
        if keys > 0.0 && self.samples.len() < self.samples_max {
            self.samples.push(KeySample {
                key: surveyed(self.number, key),
                bytes: keys * bytes as f32,
                keys,
                ..KeySample::default()
            });
        }
        let smallest = self.biggest.get(BIGGEST_KEYS_MAX - 1);
        if smallest.is_none_or(|smallest| bytes > smallest.bytes) {
            self.add_big_key(keyspace, key, bytes, now);
        }
    }

    #[cold]
    fn add_big_key(&mut self, keyspace: &Keyspace, key: &[u8], bytes: u64, now: Timestamp) {
        let Some(value) = keyspace.peek(key, now) else {
            return;
        };
        let big = BigKey {
            key: surveyed(self.number, key),
            kind: value.type_name().into(),
            bytes,
        };
        self.biggest.truncate(BIGGEST_KEYS_MAX - 1);
        let at = self.biggest.partition_point(|it| it.bytes >= bytes);
        self.biggest.insert(at, big);
    }
}

pub(crate) fn surveyed(database: u16, key: &[u8]) -> SurveyedKey {
    SurveyedKey {
        database,
        name: Packed(key[..key.len().min(KEY_BYTES_MAX)].to_vec()),
        is_truncated: key.len() > KEY_BYTES_MAX,
    }
}

#[cfg(test)]
mod tests {
    use ringfort_store::{Deadline, HashSeed, Limits};

    use super::*;

    #[test]
    fn a_pass_finds_the_biggest_keys_and_the_shares_of_small_and_large_ones() {
        let now = Timestamp(1);
        let mut databases = Databases::new(4, HashSeed::default(), Limits::default());
        let mut set = |database, key: &str, bytes| {
            let (keyspace, value) = (databases.keyspace_mut(database), vec![b'x'; bytes]);
            keyspace.set_str(key.as_bytes(), &value, Deadline::None, now);
        };
        (0..9_000).for_each(|number| set(0, &format!("small:{number}"), 8));
        (0..1_000).for_each(|number| set(0, &format!("large:{number}"), 4000));
        set(0, "huge", 1 << 20);
        set(2, &"long".repeat(KEY_BYTES_MAX), 8);

        let sizes = sizes_of([&databases].into_iter());
        let mut census = KeyCensus::new(vec![0], &sizes, 1024);
        (0..10).for_each(|_| census.step(&databases, now));
        assert!((0.001..0.9).contains(&census.progress()));
        while census.next_group().is_some() {
            census.step(&databases, now);
        }
        assert_eq!(census.progress(), 1.0);

        let biggest: Vec<&BigKey> = census.biggest().collect();
        assert_eq!(biggest.len(), BIGGEST_KEYS_MAX + 1);
        assert_eq!(biggest[0].key, surveyed(0, b"huge"));
        assert_eq!(biggest[0].kind, "string");
        assert!(biggest[BIGGEST_KEYS_MAX].key.is_truncated);

        let samples = census.samples(&sizes);
        assert!(samples.len() <= 1025, "{}", samples.len());
        let large = samples.iter().filter(|it| it.key.name.0.starts_with(b"la"));
        let (keys, bytes) = large.fold((0.0, 0.0), |sum, it| (sum.0 + it.keys, sum.1 + it.bytes));
        assert!((600.0..1400.0).contains(&keys), "{keys}");
        assert!((3.6e6..4.8e6).contains(&bytes), "{bytes}");
    }
}

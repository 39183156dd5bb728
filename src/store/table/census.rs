//! Counts a table's keys by slot, so that the keys of some slots can be counted without reading them. It begins with the first request, so
//! other tables pay nothing, and is built in steps by readers.

use std::sync::{Mutex, PoisonError};

use super::KeyTable;
use crate::entry::KeyEntry;
use crate::sip::{hash_key, HashSeed};
use crate::{Container, Hash};

/// Gives the slot of a key.
pub type SlotOf = fn(&[u8]) -> u16;

const SLOTS: usize = 1 << 14;
/// A table of up to this many keys is read instead.
const READ_KEYS_MAX: usize = 1024;
/// A step reads about this many keys, in a millisecond or two.
const STEP_KEYS: usize = 16_384;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyCounts {
    pub keys: u64,
    pub with_deadline: u64,
    /// The hashes with expiring fields.
    pub with_timed_fields: u64,
}

#[derive(Default)]
pub(super) struct Census(Mutex<Option<Box<Counts>>>);

struct Counts {
    /// In the order of the fields of [`KeyCounts`].
    by_slot: Box<[[u32; 3]]>,
    /// The keys from this hash on are not counted yet.
    uncounted_from: Option<u64>,
    seed: HashSeed,
    slot_of: SlotOf,
}

impl Census {
    #[inline(always)]
    pub fn is_active(&mut self) -> bool {
        self.counts().is_some()
    }

    #[inline(always)]
    fn counts(&mut self) -> &mut Option<Box<Counts>> {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a key, its deadline, or those of its fields were added (1) or removed (-1).
    #[inline(always)]
    pub fn note(&mut self, key: &[u8], change: [i32; 3]) {
        if let Some(counts) = self.counts() {
            counts.note(key, change);
        }
    }
}

impl Counts {
    #[inline(never)]
    fn note(&mut self, key: &[u8], change: [i32; 3]) {
        if self
            .uncounted_from
            .is_none_or(|it| hash_key(self.seed, key) < it)
        {
            self.add(key, change);
        }
    }

    fn add(&mut self, key: &[u8], change: [i32; 3]) {
        let counts = &mut self.by_slot[usize::from((self.slot_of)(key))];
        *counts = [0, 1, 2].map(|at| counts[at].wrapping_add_signed(change[at]));
    }
}

impl KeyTable {
    /// Like [`Census::note`], for the entry at `place`.
    #[cold]
    pub(crate) fn count_change_at(&mut self, place: super::TablePosition, change: [i32; 3]) {
        let mut census = std::mem::take(&mut self.census);
        census.note(self.entry(place).key(), change);
        self.census = census;
    }

    /// Records that a hash with expiring fields was added (1) or removed (-1).
    pub(crate) fn count_timed_fields(&mut self, key: &[u8], change: i32) {
        self.census.note(key, [0, 0, change]);
    }

    /// The keys in these inclusive ranges of slots. `None` while a large table is being counted, which each call advances by a step.
    pub fn count_in(
        &self,
        slots: &[(u16, u16)],
        slot_of: SlotOf,
        seed: HashSeed,
    ) -> Option<KeyCounts> {
        let mut census = self.census.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut total = KeyCounts::default();
        let mut add = |[keys, with_deadline, with_timed_fields]: [u32; 3]| {
            total.keys += u64::from(keys);
            total.with_deadline += u64::from(with_deadline);
            total.with_timed_fields += u64::from(with_timed_fields);
        };
        if self.len <= READ_KEYS_MAX {
            *census = None;
            self.read_from(0, usize::MAX, seed, |entry| {
                let slot = slot_of(entry.key());
                if slots.iter().any(|it| (it.0..=it.1).contains(&slot)) {
                    add(counts_of(entry).map(u32::from));
                }
            });
            return Some(total);
        }
        let new = || {
            Box::new(Counts {
                by_slot: vec![[0; 3]; SLOTS].into(),
                uncounted_from: Some(0),
                seed,
                slot_of,
            })
        };
        let counts = census.get_or_insert_with(new);
        if let Some(from) = counts.uncounted_from {
            let count = |entry: &KeyEntry| counts.add(entry.key(), counts_of(entry).map(i32::from));
            counts.uncounted_from = self.read_from(from, STEP_KEYS, seed, count);
        }
        counts.uncounted_from.is_none().then(|| {
            let of_slots = slots
                .iter()
                .flat_map(|it| &counts.by_slot[it.0.into()..=it.1.into()]);
            of_slots.copied().for_each(add);
        })?;
        Some(total)
    }

    /// Visits whole ranges of hashes until it has seen `keys` keys. Returns the hash at which to continue.
    fn read_from(
        &self,
        mut from: u64,
        mut keys: usize,
        seed: HashSeed,
        mut visit: impl FnMut(&KeyEntry),
    ) -> Option<u64> {
        while keys > 0 {
            let range = self.range_from(from)?;
            for segment in range.segments() {
                segment.expect_entries();
                let is_whole = range.covers(segment);
                for entry in segment.entries().chain(&segment.overflow) {
                    if is_whole || range.contains(hash_key(seed, entry.key())) {
                        visit(entry);
                        keys = keys.saturating_sub(1);
                    }
                }
            }
            from = range.next?;
        }
        Some(from)
    }
}

fn counts_of(entry: &KeyEntry) -> [bool; 3] {
    let hash = entry.boxed().and_then(Hash::of);
    let has_timed_fields = hash.is_some_and(|it| it.deadline_bound().is_some());
    [true, entry.deadline().is_some(), has_timed_fields]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, Keyspace, Limits, Rng, Timestamp};

    fn slot_of(key: &[u8]) -> u16 {
        key.iter().map(|it| u16::from(*it)).sum::<u16>() % 64
    }

    #[test]
    fn counts_follow_the_writes_during_and_after_the_census() {
        let (mut keyspace, now) = (
            Keyspace::new(HashSeed::default(), Limits::default()),
            Timestamp(1),
        );
        let (mut model, mut rng) = (std::collections::BTreeMap::new(), Rng::new(1));
        let mut answers = 0;
        for writes in [500, 100_000, 9_000, 9_000, 9_000, 9_000, 9_000] {
            for _ in 0..writes {
                let (key, action) = (rng.below(80_000).to_string(), rng.below(4));
                if action == 0 {
                    keyspace.remove(key.as_bytes(), now);
                    model.remove(&key);
                } else {
                    let deadline = if action == 1 {
                        Deadline::At(Timestamp(9))
                    } else {
                        Deadline::None
                    };
                    keyspace.set_str(key.as_bytes(), b"v", deadline, now);
                    model.insert(key, action == 1);
                }
            }
            let own = model
                .iter()
                .filter(|it| matches!(slot_of(it.0.as_bytes()), 0..=20 | 40));
            let expected = KeyCounts {
                keys: own.clone().count() as u64,
                with_deadline: own.filter(|it| *it.1).count() as u64,
                with_timed_fields: 0,
            };
            let counts = keyspace.count_in(&[(0, 20), (40, 40)], slot_of);
            assert!(
                counts.is_none_or(|it| it == expected),
                "{counts:?} for {expected:?}"
            );
            answers += usize::from(counts.is_some());
        }
        assert!(
            (3..=5).contains(&answers),
            "a large table takes several steps: {answers}"
        );
    }
}

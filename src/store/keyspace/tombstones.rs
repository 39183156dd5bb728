//! The tombstones of missing keys that have been watched. Creating a key removes its tombstone, so one that is still there proves
//! that the key has not existed since. This is replicated data.
//!
//! The end of a watch does not remove its tombstone. Instead there are two generations, and the older one is dropped when
//! the younger one is full.

use std::sync::Arc;

use hashbrown::HashTable;

/// A tombstone outlasts this many later ones whose keys are still missing: as many as one connection may watch.
const GENERATION_MAX: usize = 100_000;
const ENCODED_BYTES: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Tombstone {
    /// The low bits of its key's hash.
    hash: u32,
    /// The others.
    high: u32,
    /// Differs from that of any earlier tombstone of the key.
    id: u32,
    /// It must stay with the group that would create the key.
    slot: u16,
}

/// Shared with undo logs.
type Generation = Option<Arc<HashTable<Tombstone>>>;

/// The younger generation comes first. A hash is in at most one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tombstones([Generation; 2]);

impl Tombstones {
    /// Gives a key a tombstone with this id, or renews the one that it has.
    pub(super) fn put(&mut self, hash: u64, slot: u16, id: u32) {
        let (hash, high) = (hash as u32, (hash >> 32) as u32);
        let own = (self.remove(hash)).filter(|it| (it.high, it.slot) == (high, slot));
        if (self.0[0].as_ref()).is_some_and(|young| young.len() >= GENERATION_MAX) {
            self.0[1] = self.0[0].take();
        }
        self.insert(
            0,
            own.unwrap_or(Tombstone {
                hash,
                high,
                id,
                slot,
            }),
        );
    }

    /// The id of a key's tombstone, and whether that is of the younger generation.
    pub(super) fn get(&self, hash: u32) -> Option<(u32, bool)> {
        let find = |at: usize| Some((find_in(&self.0[at], hash)?.id, at == 0));
        find(0).or_else(|| find(1))
    }

    #[inline]
    pub(super) fn note_creation(&mut self, hash: u32) {
        if self.0.iter().any(Option::is_some) {
            self.remove(hash);
        }
    }

    /// The hashes of their keys, in no defined order.
    pub(super) fn hashes(&self) -> impl Iterator<Item = u64> + '_ {
        (self.all()).map(|(_, it)| u64::from(it.high) << 32 | u64::from(it.hash))
    }

    pub(crate) fn retain_slots(&mut self, keeps: &dyn Fn(u16) -> bool) {
        for (at, tombstone) in std::mem::take(self).all() {
            if keeps(tombstone.slot) {
                self.insert(at, tombstone);
            }
        }
    }

    /// Adds those of another group.
    pub(super) fn join(&mut self, other: &Self) {
        for (at, tombstone) in other.all() {
            if self.get(tombstone.hash).is_none() {
                self.insert(at, tombstone);
            }
        }
    }

    /// For each, in order: `generation u8 | hash u64 | id u32 | slot u16`, little-endian.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut all = Vec::from_iter(self.all());
        all.sort_unstable();
        let mut out = Vec::with_capacity(all.len() * ENCODED_BYTES);
        for (at, it) in all {
            out.push(at as u8);
            out.extend(it.hash.to_le_bytes());
            out.extend(it.high.to_le_bytes());
            out.extend(it.id.to_le_bytes());
            out.extend(it.slot.to_le_bytes());
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let mut all = Self::default();
        for it in bytes.as_chunks::<ENCODED_BYTES>().0 {
            let word = |at: usize| u32::from_le_bytes([it[at], it[at + 1], it[at + 2], it[at + 3]]);
            let (hash, high, id) = (word(1), word(5), word(9));
            let slot = u16::from_le_bytes([it[13], it[14]]);
            all.insert(
                usize::from(it[0] != 0),
                Tombstone {
                    hash,
                    high,
                    id,
                    slot,
                },
            );
        }
        all
    }

    /// Each with the number of its generation.
    fn all(&self) -> impl Iterator<Item = (usize, Tombstone)> + '_ {
        let of =
            |at: usize| (self.0[at].iter()).flat_map(move |it| it.iter().map(move |it| (at, *it)));
        of(0).chain(of(1))
    }

    fn insert(&mut self, generation: usize, tombstone: Tombstone) {
        let table = Arc::make_mut(self.0[generation].get_or_insert_default());
        table.insert_unique(spread(tombstone.hash), tombstone, |it| spread(it.hash));
    }

    #[inline(never)]
    fn remove(&mut self, hash: u32) -> Option<Tombstone> {
        let generation = (self.0.iter_mut()).find(|it| find_in(it, hash).is_some())?;
        let table = Arc::make_mut(generation.as_mut()?);
        let entry = table.find_entry(spread(hash), |it| it.hash == hash);
        let (tombstone, _) = entry.ok()?.remove();
        generation.take_if(|it| it.is_empty());
        Some(tombstone)
    }
}

impl PartialEq for Tombstones {
    fn eq(&self, other: &Self) -> bool {
        self.encode() == other.encode()
    }
}

impl Eq for Tombstones {}

fn find_in(generation: &Generation, hash: u32) -> Option<&Tombstone> {
    (generation.as_ref()?).find(spread(hash), |it| it.hash == hash)
}

/// The table uses both ends of a hash.
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tombstone_outlasts_a_generation_and_no_more_than_two_are_kept() {
        let (mut all, hash) = (Tombstones::default(), |it: u32| {
            it.wrapping_mul(0x9E37_79B9)
        });
        let generation = GENERATION_MAX as u32;
        for number in 0..3 * generation {
            all.put(hash(number).into(), 0, number);
            let earlier = number.saturating_sub(generation);
            assert_eq!(all.get(hash(earlier)).map(|it| it.0), Some(earlier));
        }
        assert_eq!(all.all().count(), 2 * GENERATION_MAX);
        assert_eq!(Tombstones::decode(&all.encode()), all);
        all.put(hash(generation).into(), 0, 0);
        assert_eq!(all.get(hash(generation)), Some((generation, true)));
    }

    #[test]
    fn a_join_does_not_bring_back_the_tombstone_of_a_created_key() {
        let mut parent = Tombstones::default();
        (1..=3).for_each(|it| parent.put(it, it as u16, 7));
        let mut child = parent.clone();
        parent.retain_slots(&|slot| slot == 1);
        child.retain_slots(&|slot| slot != 1);
        child.note_creation(2);
        parent.join(&child);
        assert_eq!(
            [1, 2, 3].map(|it| parent.get(it).is_some()),
            [true, false, true]
        );
    }
}

//! The ghost queue of S3-FIFO, which remembers recently evicted keys. It is a direct-mapped table of short hashes, in
//! which a newer key replaces an older one. Like the access history, it is not replicated data.

use super::memory::allocation_bytes;

const SLOTS_MIN: usize = 16;
/// The bit of a slot that is set if the key was evicted from the main queue.
const FROM_MAIN: u16 = 1;

/// Evictions, and evicted keys that were created again, for the small queue (0) and the main queue (1). The counts only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GhostCounts {
    pub evicted: [u64; 2],
    pub returned: [u64; 2],
}

#[derive(Default)]
pub(super) struct Ghost {
    /// Its length is zero or a power of two. A slot of 0 is free.
    slots: Box<[u16]>,
    pub counts: GhostCounts,
}

impl Ghost {
    /// Remembers an evicted key. The table has about two slots for each of the `keys` that are left.
    pub fn add(&mut self, hash: u64, from_main: bool, keys: usize) {
        let wanted = (keys + keys / 2).next_power_of_two().max(SLOTS_MIN);
        if wanted > self.slots.len() || wanted * 2 < self.slots.len() {
            self.resize(wanted);
        }
        self.slots[slot_of(hash, self.slots.len())] = tag_of(hash) | u16::from(from_main);
        self.counts.evicted[usize::from(from_main)] += 1;
    }

    /// Returns whether a key that is being created was evicted recently, and forgets it.
    #[inline]
    pub fn take(&mut self, hash: u64) -> bool {
        let at = slot_of(hash, self.slots.len());
        let slot = self.slots.get_mut(at);
        let Some(slot) = slot.filter(|slot| **slot & !FROM_MAIN == tag_of(hash)) else {
            return false;
        };
        self.counts.returned[usize::from(std::mem::take(slot) & FROM_MAIN)] += 1;
        true
    }

    /// Forgets all keys.
    pub fn clear(&mut self) {
        self.slots = Box::default();
    }

    pub fn heap_bytes(&self) -> usize {
        allocation_bytes(size_of_val(&*self.slots))
    }

    /// Slots follow the top bits of the hash, so a key is in the slot that covers the same hashes as before.
    fn resize(&mut self, len: usize) {
        let old = &self.slots;
        let moved = |at: usize| old.get(at * old.len() / len).copied().unwrap_or(0);
        self.slots = (0..len).map(moved).collect();
    }
}

#[inline]
fn slot_of(hash: u64, slots: usize) -> usize {
    ((u128::from(hash) * slots as u128) >> 64) as usize
}

#[inline]
fn tag_of(hash: u64) -> u16 {
    (hash as u16 & !FROM_MAIN).max(2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn recent_keys_are_remembered_once_also_when_the_table_grows() {
        let (mut ghost, mut rng) = (Ghost::default(), Rng::new(1));
        let hashes: Vec<u64> = (0..10_000).map(|_| rng.next_u64()).collect();
        assert!(!ghost.take(hashes[0]));
        hashes.iter().for_each(|&hash| ghost.add(hash, false, 1000));
        ghost.add(rng.next_u64(), true, 4000);
        let mut known = |hashes: &[u64]| hashes.iter().filter(|&&it| ghost.take(it)).count();
        assert!(known(&hashes[..200]) < 10);
        assert!(known(&hashes[9800..]) > 180);
        assert_eq!(known(&hashes[9800..]), 0);
        assert_eq!(ghost.counts.evicted, [10_000, 1]);
    }
}

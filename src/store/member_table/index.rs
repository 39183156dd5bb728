//! The hash index of a table's members. A large index is divided into parts that grow and split one at a time, so that
//! neither growth nor copying causes a stall: linear hashing (Litwin, 1980). A small index has a single part.

use std::sync::Arc;

use hashbrown::HashTable;

use crate::memory::allocation_bytes;
use crate::sharing::{own, ARC_BYTES};
use crate::Mover;

/// The average number of members per part.
const PART: usize = 8 * 1024;
/// The hash bits from this one up select the part. Within a part, the lower bits and the highest bits are used.
const PART_SHIFT: u32 = 15;
/// A part never shrinks below this capacity.
const SHRINK_CAPACITY_MIN: usize = 64;

/// A member's index and 32 bits of its hash, which are stored so that growing does not rehash the members.
#[derive(Clone, Copy)]
pub(super) struct HashedIndex {
    pub hash: u32,
    pub index: u32,
}

/// Repeats the 32 bits, because a part takes its bucket from the low bits and its tag from the high bits.
pub(super) fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

fn spread_of(slot: &HashedIndex) -> u64 {
    spread(slot.hash)
}

#[derive(Clone)]
pub(super) struct Index {
    first: HashTable<HashedIndex>,
    rest: Vec<Arc<HashTable<HashedIndex>>>,
    len: usize,
    /// Bytes allocated for the buckets of `rest`.
    rest_bytes: usize,
}

impl Index {
    pub fn with_capacity(members: usize) -> Self {
        Self {
            first: HashTable::with_capacity(members.min(PART)),
            rest: Vec::new(),
            len: 0,
            rest_bytes: 0,
        }
    }

    /// The index of the member that has this hash and satisfies `is_it`.
    #[inline]
    pub fn find(&self, hash: u32, mut is_it: impl FnMut(u32) -> bool) -> Option<usize> {
        let part = match self.part_of(hash) {
            0 => &self.first,
            number => &*self.rest[number - 1],
        };
        let found = part.find(spread(hash), |slot| slot.hash == hash && is_it(slot.index));
        found.map(|slot| slot.index as usize)
    }

    /// Adds a member, which must not be present.
    pub fn insert(&mut self, slot: HashedIndex) {
        self.change(self.part_of(slot.hash), |part| {
            part.insert_unique(spread(slot.hash), slot, spread_of);
        });
        self.len += 1;
        if self.len > (self.rest.len() + 1) * PART {
            self.split();
        }
    }

    /// Removes a member, given its hash and index.
    pub fn remove(&mut self, slot: HashedIndex) {
        self.change(self.part_of(slot.hash), |part| {
            part.find_entry(spread(slot.hash), |other| other.index == slot.index)
                .unwrap_or_else(|_| unreachable!("every member is in the index"))
                .remove();
            let (len, capacity) = (part.len(), part.capacity());
            if capacity > SHRINK_CAPACITY_MIN && len < capacity / 8 {
                part.shrink_to(len * 2, spread_of);
            }
        });
        self.len -= 1;
        if self.len < self.rest.len() * PART / 4 {
            self.join();
        }
    }

    /// Records that a member has moved to `index`.
    pub fn renumber(&mut self, slot: HashedIndex, index: u32) {
        self.change(self.part_of(slot.hash), |part| {
            part.find_mut(spread(slot.hash), |other| other.index == slot.index)
                .unwrap_or_else(|| unreachable!("every member is in the index"))
                .index = index;
        });
    }

    pub fn heap_bytes(&self) -> usize {
        allocation_bytes(self.first.allocation_size())
            + allocation_bytes(self.rest.capacity() * size_of::<usize>())
            + self.rest.len() * allocation_bytes(ARC_BYTES + size_of::<HashTable<HashedIndex>>())
            + self.rest_bytes
    }

    /// The part for a hash. If the part that its bits select does not exist yet, it belongs to that part's parent.
    #[inline]
    fn part_of(&self, hash: u32) -> usize {
        match self.rest.len() {
            0 => 0,
            last => {
                let wide = usize::MAX >> last.leading_zeros();
                let number = (hash >> PART_SHIFT) as usize & wide;
                if number <= last {
                    number
                } else {
                    number & (wide >> 1)
                }
            }
        }
    }

    /// Modifies a part and updates the byte total.
    #[inline]
    fn change(&mut self, number: usize, change: impl FnOnce(&mut HashTable<HashedIndex>)) {
        if number == 0 {
            return change(&mut self.first);
        }
        let part = own(&mut self.rest[number - 1]);
        let before = allocation_bytes(part.allocation_size());
        change(part);
        self.rest_bytes = self.rest_bytes + allocation_bytes(part.allocation_size()) - before;
    }

    /// The part that part `number` was split from, and is merged back into.
    fn parent(number: usize) -> usize {
        number & (usize::MAX >> number.leading_zeros() >> 1)
    }

    fn split(&mut self) {
        let number = self.rest.len() + 1;
        self.rest.push(Arc::default());
        let parent = Self::parent(number);
        let mut slots = Vec::new();
        self.change(parent, |part| {
            slots.extend(part.drain());
            *part = HashTable::with_capacity(slots.len() / 2);
        });
        for slot in slots {
            let part = self.part_of(slot.hash);
            debug_assert!(part == number || part == parent);
            self.change(part, |part| {
                part.insert_unique(spread(slot.hash), slot, spread_of);
            });
        }
    }

    fn join(&mut self) {
        let number = self.rest.len();
        let last = self.rest.pop().expect("there is more than one part");
        self.rest_bytes -= allocation_bytes(last.allocation_size());
        self.change(Self::parent(number), |part| {
            for slot in last.iter() {
                part.insert_unique(spread(slot.hash), *slot, spread_of);
            }
        });
    }

    pub fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.each(1 + self.rest.len(), |mover, number| {
            if number == 0 {
                mover.hash_table(&mut self.first);
                mover.vec(&mut self.rest);
            } else if let Some(part) = mover.arc(&mut self.rest[number - 1]) {
                mover.hash_table(part);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn members_are_found_while_parts_split_and_join() {
        const MEMBERS: u32 = 100_000;
        let mut rng = Rng::new(7);
        let hashes: Vec<u32> = (0..MEMBERS).map(|_| rng.next_u64() as u32).collect();
        let mut index = Index::with_capacity(0);
        let slot = |index: u32| HashedIndex {
            hash: hashes[index as usize],
            index,
        };
        let has = |table: &Index, index| table.find(slot(index).hash, |at| at == index).is_some();
        (0..MEMBERS).for_each(|at| index.insert(slot(at)));
        assert_eq!(index.rest.len(), MEMBERS as usize / PART);
        let largest = index.rest.iter().map(|part| part.len()).max().unwrap();
        assert!(largest < 3 * PART, "{largest}: no growth takes long");
        let (copy, full) = (index.clone(), index.heap_bytes());
        for at in 0..MEMBERS - 10 {
            assert!(has(&index, at));
            index.remove(slot(at));
            assert!(!has(&index, at));
        }
        assert!((MEMBERS - 10..MEMBERS).all(|at| has(&index, at)));
        assert!(index.rest.is_empty() && index.heap_bytes() < full / 100);
        assert!(
            (0..MEMBERS).all(|at| has(&copy, at)),
            "a copy stays as it was"
        );
        let parts = copy
            .rest
            .iter()
            .map(|part| allocation_bytes(part.allocation_size()));
        assert_eq!(parts.sum::<usize>(), copy.rest_bytes);
    }
}

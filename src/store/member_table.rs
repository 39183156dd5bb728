//! Byte strings with a value each, found by hash or by index: what full sets and sorted sets stand on.
//! Knows nothing of types or encodings.
//!
//! Members lie densely in the order of their arrival; a removal moves the last one into the gap. So the
//! order, and with it every random pick and every scan, is a function of the operation history alone
//! (invariant 4): a copy that takes the members in order behaves alike. The hash decides nothing
//! that anyone can see.
//!
//! Memory: 16 bytes a member plus its value and its own bytes, and 9 bytes a bucket of the index, which
//! is filled between 7/16 and 7/8.
//!
//! A copy of a large table shares nearly all with it until one of the two is changed: it takes microseconds.

mod index;
mod pieces;

use super::memory::allocation_bytes;
use super::sip::{hash_key, HashSeed};
use crate::Mover;
use index::{HashedIndex, Index};
pub(super) use pieces::{ChunkedVec, ChunkedVecIter};
use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;

/// Below this capacity a table never gives memory back.
const SHRINK_CAPACITY_MIN: usize = 64;

/// Whoever goes over many members has the memory of those so many places ahead fetched meanwhile.
pub(super) const AHEAD: usize = 12;

/// Members are numbered with `u32`: the memory they take ends a node long before.
const MEMBERS_MAX: usize = u32::MAX as usize;

/// See the module's text.
#[derive(Clone)]
pub(super) struct MemberTable<V> {
    members: ChunkedVec<KeyedMember<V>>,
    index: Index,
    /// Bytes that the allocator holds for all the boxes.
    boxes_bytes: usize,
}

/// A member and its value.
type KeyedMember<V> = (Box<[u8]>, V);

impl<V> Default for MemberTable<V> {
    fn default() -> Self {
        Self::with_capacity(0)
    }
}

impl<V> MemberTable<V> {
    pub fn with_capacity(members: usize) -> Self {
        Self {
            members: ChunkedVec::with_capacity(members),
            index: Index::with_capacity(members),
            boxes_bytes: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// The member at `index` and its value; panics when `index` is not below [`MemberTable::len`].
    pub fn at(&self, index: usize) -> (&[u8], &V) {
        let (member, value) = self.members.at(index);
        (member, value)
    }

    pub fn find(&self, member: &[u8]) -> Option<usize> {
        self.find_hashed(hash_of(member), member)
    }

    fn find_hashed(&self, hash: u32, member: &[u8]) -> Option<usize> {
        let is_it = |index: u32| *self.members.at(index as usize).0 == *member;
        self.index.find(hash, is_it)
    }

    /// Members and values in index order.
    pub fn iter(&self) -> ChunkedVecIter<'_, KeyedMember<V>> {
        self.members.iter()
    }

    /// Shows about `count` members and answers the cursor to go on from; 0 begins and 0 ends a walk.
    ///
    /// The walk goes downwards: a cursor is the number of members still to visit, those with the lowest
    /// indexes. A removal moves only the last member, and only to a lower index: from the part
    /// already seen, or within the part to come. So whoever stays all the time is seen.
    pub fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        mut show: impl FnMut(&'a [u8], &'a V),
    ) -> u64 {
        let len = self.members.len();
        let end = match usize::try_from(cursor) {
            Ok(cursor) if cursor > 0 => cursor.min(len),
            _ => len,
        };
        let start = end.saturating_sub(count.max(1));
        for index in (start..end).rev() {
            let (member, value) = self.members.at(index);
            show(member, value);
        }
        start as u64
    }

    /// Bytes that the allocator holds for this table.
    pub fn heap_bytes(&self) -> usize {
        self.members.heap_bytes() + self.index.heap_bytes() + self.boxes_bytes
    }

    /// What [`MemberTable::heap_bytes`] must answer, counted anew.
    #[cfg(test)]
    pub fn recount_bytes(&self) -> usize {
        let boxes: usize = self
            .members
            .iter()
            .map(|(member, _)| allocation_bytes(member.len()))
            .sum();
        self.heap_bytes() - self.boxes_bytes + boxes
    }

    /// `value` moves what a member's value owns.
    pub fn defrag<'m>(
        &mut self,
        mover: &mut Mover<'m>,
        mut value: impl FnMut(&mut Mover<'m>, &mut V),
    ) {
        self.members.defrag(mover, |mover, (member, its_value)| {
            mover.slice(member);
            value(mover, its_value);
        });
        self.index.defrag(mover);
    }
}

impl<V: Clone> MemberTable<V> {
    pub fn value_mut(&mut self, index: usize) -> &mut V {
        &mut self.members.at_mut(index).1
    }

    /// Appends a member that is not there yet and answers its index; else `Err` with the one it has.
    pub fn insert(&mut self, member: &[u8], value: V) -> Result<usize, usize> {
        let hash = hash_of(member);
        if let Some(index) = self.find_hashed(hash, member) {
            return Err(index);
        }
        let index = self.members.len();
        assert!(index < MEMBERS_MAX, "more members than a u32 can number");
        self.index.insert(HashedIndex {
            hash,
            index: index as u32,
        });
        self.boxes_bytes += allocation_bytes(member.len());
        self.members.push((member.into(), value));
        Ok(index)
    }

    /// Takes out the member at `index`; the last one moves there.
    pub fn swap_remove(&mut self, index: usize) -> KeyedMember<V> {
        let last = self.members.len() - 1;
        self.index.remove(self.slot(index));
        if index != last {
            self.index.renumber(self.slot(last), index as u32);
        }
        let removed = self.members.swap_remove(index);
        self.boxes_bytes -= allocation_bytes(removed.0.len());
        self.members.shrink_when_sparse(SHRINK_CAPACITY_MIN);
        removed
    }

    fn slot(&self, index: usize) -> HashedIndex {
        HashedIndex {
            hash: hash_of(self.at(index).0),
            index: index as u32,
        }
    }
}

/// Keyed, so that no client can choose members that collide. The key differs from process to process:
/// nothing that leaves the table depends on it, so replicas agree nevertheless (invariant 2).
fn hash_of(member: &[u8]) -> u32 {
    hash_unforeseen(member) as u32
}

/// A hash that nobody outside can foresee. It must not show in the data.
pub(super) fn hash_unforeseen(bytes: &[u8]) -> u64 {
    static KEY: OnceLock<HashSeed> = OnceLock::new();
    let key = KEY.get_or_init(|| {
        let keys = RandomState::new();
        (keys.hash_one(0), keys.hash_one(1))
    });
    hash_key(*key, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    fn numbered(members: std::ops::Range<u32>) -> MemberTable<u32> {
        let mut table = MemberTable::with_capacity(0);
        for n in members {
            table.insert(n.to_string().as_bytes(), n).unwrap();
        }
        table
    }

    #[test]
    fn the_last_member_fills_a_gap() {
        let mut table = numbered(0..5);
        assert_eq!(table.swap_remove(1), (Box::from(*b"1"), 1));
        let order: Vec<u32> = table.iter().map(|(_, n)| *n).collect();
        assert_eq!(order, [0, 4, 2, 3]);
        assert_eq!(table.find(b"4"), Some(1));
        assert_eq!(table.find(b"1"), None);
        assert_eq!(table.insert(b"3", 9), Err(3));
    }

    #[test]
    fn a_scan_shows_whoever_stays_while_others_come_and_go() {
        let mut table = numbered(0..1000);
        let mut seen = HashSet::new();
        let (mut cursor, mut turn) = (0, 0u32);
        loop {
            cursor = table.scan(cursor, 7, |_, n| {
                seen.insert(*n);
            });
            if cursor == 0 {
                break;
            }
            // Odd members leave from both ends and the middle, newcomers arrive.
            for victim in [turn * 2 + 1, 999 - turn * 2, 501 + turn * 2] {
                if let Some(index) = table.find(victim.to_string().as_bytes()) {
                    table.swap_remove(index);
                }
            }
            let newcomer = 5000 + turn;
            table
                .insert(newcomer.to_string().as_bytes(), newcomer)
                .unwrap();
            turn += 1;
        }
        assert!((0..1000).step_by(2).all(|even| seen.contains(&even)));
    }

    #[test]
    fn memory_returns_after_most_members_left() {
        let mut table = numbered(0..100_000);
        let full = table.heap_bytes();
        while table.len() > 10 {
            table.swap_remove(table.len() / 2);
        }
        assert!(table.heap_bytes() < full / 100);
        assert_eq!(table.heap_bytes(), table.recount_bytes());
        let found = |(member, _): &(Box<[u8]>, u32)| table.find(member).is_some();
        assert!(table.iter().all(found));
    }
}

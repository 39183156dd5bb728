//! A map from byte strings to values, with lookup by hash or by index. It backs large sets and sorted sets. Knows
//! nothing of types or encodings.
//!
//! Members are stored densely in insertion order; a removal moves the last one into the gap. So the order, and with it
//! every random pick and every scan, depends only on the operation history (invariant 4), and a copy built by inserting
//! the members in order behaves identically. The hash function has no observable effect.
//!
//! Memory: 16 bytes per member plus its value and its own bytes, and 9 bytes per bucket of the index, whose load factor
//! is between 7/16 and 7/8.
//!
//! A clone shares all members. The first changes to either table go into an `overlay`; after more
//! of them, the table unshares the pieces that it changes.

mod index;
mod overlay;
mod pieces;

use super::memory::allocation_bytes;
use super::sharing::{own, ARC_BYTES};
use super::sip::{hash_key, HashSeed};
use crate::Mover;
use index::{HashedIndex, Index};
use overlay::{Overlay, CHANGES_MAX};
pub(super) use pieces::ChunkedVec;
use pieces::ChunkedVecIter;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, OnceLock};

/// A table never shrinks below this capacity.
const SHRINK_CAPACITY_MIN: usize = 64;

/// The prefetch distance, in members, when iterating over many of them.
pub(super) const AHEAD: usize = 12;

/// Members are indexed with `u32`. A node runs out of memory long before reaching this limit.
const MEMBERS_MAX: usize = u32::MAX as usize;

/// See the module documentation.
#[derive(Clone)]
pub(super) struct MemberTable<V> {
    base: Arc<Members<V>>,
    overlay: Option<Box<Overlay<V>>>,
}

#[derive(Clone)]
struct Members<V> {
    members: ChunkedVec<KeyedMember<V>>,
    index: Index,
    /// Bytes allocated for the members' boxes.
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
        let base = Members {
            members: ChunkedVec::with_capacity(members),
            index: Index::with_capacity(members),
            boxes_bytes: 0,
        };
        let (base, overlay) = (Arc::new(base), None);
        Self { base, overlay }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match &self.overlay {
            None => self.base.members.len(),
            Some(overlay) => overlay.len,
        }
    }

    /// The member at `index` and its value; panics when `index` is not below [`MemberTable::len`].
    #[inline]
    pub fn at(&self, index: usize) -> (&[u8], &V) {
        let (member, value) = match &self.overlay {
            None => self.base.members.at(index),
            Some(overlay) => overlay.at(&self.base, index),
        };
        (member, value)
    }

    pub fn find(&self, member: &[u8]) -> Option<usize> {
        self.find_hashed(hash_of(member), member)
    }

    #[inline]
    fn find_hashed(&self, hash: u32, member: &[u8]) -> Option<usize> {
        match &self.overlay {
            None => self.base.find(hash, member),
            Some(overlay) => overlay.find(&self.base, hash, member),
        }
    }

    /// Members and values in index order.
    pub fn iter(&self) -> MemberIter<'_, V> {
        MemberIter {
            base: self.base.members.iter(),
            overlay: self.overlay.as_deref().map(|overlay| (overlay, 0)),
        }
    }

    /// Visits about `count` members and returns the next cursor. A scan starts and ends with cursor 0.
    ///
    /// The scan goes from high indexes to low: the cursor is the number of members still to visit. A removal moves only
    /// the last member, and only to a lower index, so an unvisited member never moves into the visited part. Every
    /// member that exists throughout the scan is therefore visited.
    pub fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        mut show: impl FnMut(&'a [u8], &'a V),
    ) -> u64 {
        let len = self.len();
        let end = match usize::try_from(cursor) {
            Ok(cursor) if cursor > 0 => cursor.min(len),
            _ => len,
        };
        let start = end.saturating_sub(count.max(1));
        for index in (start..end).rev() {
            let (member, value) = self.at(index);
            show(member, value);
        }
        start as u64
    }

    /// Heap bytes allocated for this table.
    pub fn heap_bytes(&self) -> usize {
        let Members { members, index, .. } = &*self.base;
        let shell = allocation_bytes(ARC_BYTES + size_of::<Members<V>>());
        shell + members.heap_bytes() + index.heap_bytes() + self.boxes_bytes()
    }

    fn boxes_bytes(&self) -> usize {
        (self.overlay.as_ref()).map_or(self.base.boxes_bytes, |overlay| overlay.boxes_bytes)
    }

    /// The expected result of [`MemberTable::heap_bytes`], recomputed from scratch.
    #[cfg(test)]
    pub fn recount_bytes(&self) -> usize {
        let boxes = self.iter().map(|it| allocation_bytes(it.0.len()));
        self.heap_bytes() - self.boxes_bytes() + boxes.sum::<usize>()
    }

    /// `value` defragments the allocations that a member's value owns.
    pub fn defrag<'m>(
        &mut self,
        mover: &mut Mover<'m>,
        mut value: impl FnMut(&mut Mover<'m>, &mut V),
    ) {
        let Some(base) = mover.arc(&mut self.base) else {
            return;
        };
        base.members.defrag(mover, |mover, (member, its_value)| {
            mover.slice(member);
            value(mover, its_value);
        });
        base.index.defrag(mover);
    }
}

/// Where a change is applied.
enum Target<'a, V> {
    Base(&'a mut Members<V>),
    Overlay(&'a mut Overlay<V>, &'a Members<V>),
}

impl<V: Clone> MemberTable<V> {
    pub fn value_mut(&mut self, index: usize) -> &mut V {
        match self.target() {
            Target::Base(base) => &mut base.members.at_mut(index).1,
            Target::Overlay(overlay, base) => overlay.value_mut(base, index),
        }
    }

    /// Appends a new member and returns its index. If it already exists, returns `Err` with its index.
    pub fn insert(&mut self, member: &[u8], value: V) -> Result<usize, usize> {
        let hash = hash_of(member);
        if let Some(index) = self.find_hashed(hash, member) {
            return Err(index);
        }
        let index = self.len();
        assert!(index < MEMBERS_MAX, "more members than a u32 can number");
        match self.target() {
            Target::Base(base) => {
                let index = index as u32;
                base.index.insert(HashedIndex { hash, index });
                base.boxes_bytes += allocation_bytes(member.len());
                base.members.push((member.into(), value));
            }
            Target::Overlay(overlay, _) => overlay.push((member.into(), value)),
        }
        Ok(index)
    }

    /// Removes the member at `index` and moves the last one into its place.
    pub fn swap_remove(&mut self, index: usize) -> KeyedMember<V> {
        match self.target() {
            Target::Base(base) => base.swap_remove(index),
            Target::Overlay(overlay, base) => overlay.swap_remove(base, index),
        }
    }

    #[inline]
    fn target(&mut self) -> Target<'_, V> {
        let changes = self.overlay.as_ref().map_or(0, |overlay| overlay.changes);
        if Arc::strong_count(&self.base) > 1 && changes < CHANGES_MAX {
            let base = &*self.base;
            let overlay = (self.overlay).get_or_insert_with(|| Box::new(Overlay::new(base)));
            overlay.changes += 1;
            return Target::Overlay(overlay, base);
        }
        let base = own(&mut self.base);
        if let Some(overlay) = self.overlay.take() {
            overlay.merge_into(base);
        }
        Target::Base(base)
    }
}

impl<V> Members<V> {
    #[inline]
    fn find(&self, hash: u32, member: &[u8]) -> Option<usize> {
        let is_it = |index: u32| *self.members.at(index as usize).0 == *member;
        self.index.find(hash, is_it)
    }

    fn slot(&self, index: usize) -> HashedIndex {
        HashedIndex {
            hash: hash_of(&self.members.at(index).0),
            index: index as u32,
        }
    }
}

impl<V: Clone> Members<V> {
    fn swap_remove(&mut self, index: usize) -> KeyedMember<V> {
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
}

/// The members of a table and their values, in index order.
#[derive(Clone)]
pub struct MemberIter<'a, V> {
    base: ChunkedVecIter<'a, KeyedMember<V>>,
    /// The overlay and the index of the next member.
    overlay: Option<(&'a Overlay<V>, usize)>,
}

impl<'a, V> MemberIter<'a, V> {
    /// The member that is probably `places` positions after the next one, for prefetching.
    #[inline]
    pub fn ahead(&self, places: usize) -> Option<&'a KeyedMember<V>> {
        self.base.ahead(places)
    }
}

impl<'a, V> Iterator for MemberIter<'a, V> {
    type Item = &'a KeyedMember<V>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let shared = self.base.next();
        let Some((overlay, index)) = &mut self.overlay else {
            return shared;
        };
        (*index < overlay.len).then(|| *index += 1)?;
        overlay.replaced.get(&(*index as u32 - 1)).or(shared)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = (self.overlay).map_or(self.base.len(), |(overlay, at)| overlay.len - at);
        (left, Some(left))
    }
}

impl<V> ExactSizeIterator for MemberIter<'_, V> {}

/// A keyed hash, so that clients cannot choose colliding members. The key differs between processes, but no observable
/// result depends on it, so replicas still agree (invariant 2).
fn hash_of(member: &[u8]) -> u32 {
    hash_unforeseen(member) as u32
}

/// A hash with a secret per-process key. It must never affect the stored data.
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
    fn a_table_and_its_clones_change_independently() {
        let mut rng = crate::Rng::new(11);
        let mut table = numbered(0..2_000);
        let mut model: Vec<_> = table.iter().cloned().collect();
        let mut clone = None;
        let check = |table: &MemberTable<u32>, model: &[KeyedMember<u32>]| {
            assert!(table.iter().eq(model) && table.iter().len() == model.len());
            assert!((model.iter().zip(0..)).all(|(it, at)| table.find(&it.0) == Some(at)));
            assert_eq!(table.heap_bytes(), table.recount_bytes());
        };
        for round in 0..200 {
            // The overlay is merged because the clone is gone, or because it is full.
            for _ in 0..rng.below(2 * CHANGES_MAX) {
                let at = model.len() - 1 - rng.below([3, model.len()][round % 2]);
                let new: Box<[u8]> = rng.below(4_000).to_string().as_bytes().into();
                match rng.below(4) {
                    0 => {
                        assert_eq!(table.swap_remove(at), model[at]);
                        assert_eq!(table.find(&model.swap_remove(at).0), None);
                    }
                    1 => (*table.value_mut(at), model[at].1) = (7, 7),
                    _ => model.extend(table.insert(&new, 1).ok().map(|_| (new, 1))),
                }
            }
            check(&table, &model);
            let next = (rng.below(3) > 0).then(|| (table.clone(), model.clone()));
            if let Some((table, model)) = std::mem::replace(&mut clone, next) {
                check(&table, &model);
            }
        }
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

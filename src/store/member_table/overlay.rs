//! The changes to a table whose members are shared with a clone. They cost a constant each, whereas
//! unsharing even one piece of the members copies a thousand of them.

use std::collections::BTreeMap;

use hashbrown::HashTable;

use super::index::{spread, HashedIndex};
use super::{hash_of, KeyedMember, Members};
use crate::memory::allocation_bytes;

/// After this many changes, a table stops using the overlay and unshares its members.
pub(super) const CHANGES_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct Overlay<V> {
    pub len: usize,
    /// The positions below `len` that differ from the shared members, or are past their end.
    pub replaced: BTreeMap<u32, KeyedMember<V>>,
    /// The positions in `replaced`, by the hash of their member.
    index: HashTable<HashedIndex>,
    /// As [`Members::boxes_bytes`], for the table with these changes.
    pub boxes_bytes: usize,
    pub changes: usize,
}

impl<V> Overlay<V> {
    pub fn new(base: &Members<V>) -> Self {
        Self {
            len: base.members.len(),
            replaced: BTreeMap::new(),
            index: HashTable::new(),
            boxes_bytes: base.boxes_bytes,
            changes: 0,
        }
    }

    pub fn at<'a>(&'a self, base: &'a Members<V>, index: usize) -> &'a KeyedMember<V> {
        assert!(index < self.len, "member {index} of {}", self.len);
        let replaced = self.replaced.get(&(index as u32));
        replaced.unwrap_or_else(|| base.members.at(index))
    }

    pub fn find(&self, base: &Members<V>, hash: u32, member: &[u8]) -> Option<usize> {
        let is_it = |it: &HashedIndex| it.hash == hash && *self.replaced[&it.index].0 == *member;
        let is_current = |at: &usize| *at < self.len && !self.replaced.contains_key(&(*at as u32));
        let found = self.index.find(spread(hash), is_it);
        (found.map(|it| it.index as usize)).or_else(|| base.find(hash, member).filter(is_current))
    }

    pub fn push(&mut self, member: KeyedMember<V>) {
        self.boxes_bytes += allocation_bytes(member.0.len());
        self.len += 1;
        self.put(self.len - 1, member);
    }

    /// The position must not be in `replaced`.
    fn put(&mut self, index: usize, member: KeyedMember<V>) {
        let (hash, index) = (hash_of(&member.0), index as u32);
        let slot = HashedIndex { hash, index };
        (self.index).insert_unique(spread(hash), slot, |it| spread(it.hash));
        self.replaced.insert(index, member);
    }
}

impl<V: Clone> Overlay<V> {
    pub fn value_mut(&mut self, base: &Members<V>, index: usize) -> &mut V {
        let member = self.take(base, index);
        self.put(index, member);
        let member = self.replaced.get_mut(&(index as u32));
        &mut member.expect("it was just put there").1
    }

    pub fn swap_remove(&mut self, base: &Members<V>, index: usize) -> KeyedMember<V> {
        let removed = self.take(base, index);
        self.boxes_bytes -= allocation_bytes(removed.0.len());
        self.len -= 1;
        if index < self.len {
            let last = self.take(base, self.len);
            self.put(index, last);
        }
        removed
    }

    /// Takes the member at a position. The caller then refills the position or truncates it away.
    fn take(&mut self, base: &Members<V>, index: usize) -> KeyedMember<V> {
        let Some(member) = self.replaced.remove(&(index as u32)) else {
            return base.members.at(index).clone();
        };
        let is_it = |slot: &HashedIndex| slot.index as usize == index;
        if let Ok(slot) = self.index.find_entry(spread(hash_of(&member.0)), is_it) {
            slot.remove();
        }
        member
    }

    /// Applies the changes to the base on which they were made.
    pub fn merge_into(self, base: &mut Members<V>) {
        while base.members.len() > self.len {
            base.swap_remove(base.members.len() - 1);
        }
        let kept = base.members.len();
        for (&index, _) in self.replaced.range(..kept as u32) {
            base.index.remove(base.slot(index as usize));
        }
        for (index, member) in self.replaced {
            let hash = hash_of(&member.0);
            base.index.insert(HashedIndex { hash, index });
            match (index as usize) < kept {
                true => *base.members.at_mut(index as usize) = member,
                false => base.members.push(member),
            }
        }
        base.boxes_bytes = self.boxes_bytes;
    }
}

//! Finds the slot of a key in a large object: an open-addressing hash table in copy-on-write pages.
//! It stores no keys, so the caller confirms each candidate.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;

use crate::memory::allocation_bytes;
use crate::sharing::ARC_BYTES;
use crate::Mover;

/// With its reference counts, a page fills an allocation of 4 KiB.
const PAGE_ENTRIES: usize = 1020;
const EMPTY: u32 = 0;
const REMOVED: u32 = 1;
/// Any other entry has its slot plus this number in the low bits, and bits of its hash above them.
const FIRST_SLOT: u32 = 2;

#[derive(Clone, Debug)]
pub(super) struct KeyIndex {
    /// Randomly seeded, to resist hash flooding. No result depends on the seed.
    hasher: RandomState,
    capacity: usize,
    pages: Box<[Arc<[u32]>]>,
}

impl KeyIndex {
    pub fn with_capacity(capacity: usize) -> Self {
        let page = |start: usize| vec![EMPTY; PAGE_ENTRIES.min(capacity - start)].into();
        Self {
            hasher: RandomState::new(),
            capacity,
            pages: (0..capacity).step_by(PAGE_ENTRIES).map(page).collect(),
        }
    }

    /// Slots must be below this number. Each is inserted at most once, so some entries stay empty.
    pub fn slots_max(&self) -> usize {
        self.capacity / 8 * 7
    }

    /// The first result of `confirm` among the slots that may hold `key`.
    #[inline]
    pub fn find<R>(&self, key: &[u8], mut confirm: impl FnMut(usize) -> Option<R>) -> Option<R> {
        let (tag, places) = self.probe(key);
        let mask = self.slot_mask();
        let entries = places.map(|place| self.entry(place));
        (entries.take_while(|entry| *entry != EMPTY))
            .filter(|entry| *entry != REMOVED && entry & !mask == tag)
            .find_map(|entry| confirm(((entry & mask) - FIRST_SLOT) as usize))
    }

    /// `key` must be new.
    pub fn insert(&mut self, key: &[u8], slot: usize) {
        let (tag, mut places) = self.probe(key);
        let place = places.find(|place| self.entry(*place) < FIRST_SLOT);
        self.set(place, tag | (slot as u32 + FIRST_SLOT));
    }

    pub fn remove(&mut self, key: &[u8], slot: usize) {
        let (tag, mut places) = self.probe(key);
        let place = places.find(|place| self.entry(*place) == tag | (slot as u32 + FIRST_SLOT));
        self.set(place, REMOVED);
    }

    pub fn heap_bytes(&self) -> usize {
        let page_bytes = |entries: usize| allocation_bytes(ARC_BYTES + entries * size_of::<u32>());
        let full_pages = self.pages.len() - 1;
        allocation_bytes(size_of_val(&*self.pages))
            + full_pages * page_bytes(PAGE_ENTRIES)
            + page_bytes(self.capacity - full_pages * PAGE_ENTRIES)
    }

    /// See [`super::Json::defrag_window`].
    pub fn defrag_window(&mut self, start: usize, window: &Range<usize>, mover: &mut Mover<'_>) {
        let pages_before = |end: usize| end.saturating_sub(start).div_ceil(PAGE_ENTRIES * 4);
        let pages = self.pages.iter_mut().take(pages_before(window.end));
        (pages.skip(pages_before(window.start))).for_each(|page| mover.arc_slice(page));
    }

    /// The key's hash tag as stored in an entry, and its probe sequence.
    #[inline]
    fn probe(&self, key: &[u8]) -> (u32, impl Iterator<Item = usize>) {
        let hash = self.hasher.hash_one(key);
        let first = (((hash >> 32) * self.capacity as u64) >> 32) as usize;
        let places = (first..self.capacity).chain(0..first);
        (hash as u32 & !self.slot_mask(), places)
    }

    #[inline]
    fn slot_mask(&self) -> u32 {
        self.capacity.next_power_of_two() as u32 - 1
    }

    #[inline]
    fn entry(&self, place: usize) -> u32 {
        self.pages[place / PAGE_ENTRIES][place % PAGE_ENTRIES]
    }

    fn set(&mut self, place: Option<usize>, entry: u32) {
        let place = place.expect("the index has room, and every key of its object");
        Arc::make_mut(&mut self.pages[place / PAGE_ENTRIES])[place % PAGE_ENTRIES] = entry;
    }
}

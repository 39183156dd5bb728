//! One segment of the table: 64 places, whose fingerprints are all compared at once. Knows nothing of other segments.

use crate::entry::KeyEntry;
use crate::prefetch::prefetch;
use crate::Timestamp;

/// The number of places in a segment. A bit mask of them fits into one word.
pub(super) const PLACES: usize = 64;

/// Ten cache lines: the fingerprints, the small fields, and the pointers. A lookup touches the first, one of the last
/// eight, and the entry.
#[repr(C, align(64))]
pub struct TableSegment {
    /// One byte of each key's hash, never 0; 0 where the place is empty.
    pub(super) fingerprints: [u8; PLACES],
    pub(super) occupied: u64,
    /// Which places hold an entry with a deadline.
    pub(super) with_deadline: u64,
    /// A lower bound on the entries' deadlines, which is exact after a sweep.
    pub(super) earliest: Timestamp,
    /// How many top bits of the hash all entries here share.
    pub(super) depth: u8,
    /// Generation of the last capture that has reached this segment.
    pub(super) copied_in: u32,
    /// The places whose entries that capture has yet to copy.
    pub(super) uncopied: u64,
    /// The entries beyond 64 that no split within the directory's size limit could separate.
    pub(super) overflow: Vec<KeyEntry>,
    pub(super) entries: [Option<KeyEntry>; PLACES],
}

/// The byte of a hash that a segment compares.
#[inline]
pub(super) fn fingerprint(hash: u64) -> u8 {
    (hash as u8).max(1)
}

impl TableSegment {
    pub(super) fn new(depth: u8, copied_in: u32) -> Box<TableSegment> {
        Box::new(TableSegment {
            fingerprints: [0; PLACES],
            entries: [const { None }; PLACES],
            occupied: 0,
            with_deadline: 0,
            earliest: Timestamp(u64::MAX),
            depth,
            copied_in,
            uncopied: 0,
            overflow: Vec::new(),
        })
    }

    /// The places whose fingerprint is `fingerprint`, as a bit mask.
    #[inline]
    pub(super) fn candidates(&self, fingerprint: u8) -> u64 {
        places_of(&self.fingerprints, fingerprint)
    }

    #[inline(never)]
    pub(super) fn prefetch_candidates(&self, hash: u64) {
        let places = ones(self.candidates(fingerprint(hash)));
        let entries = places.filter_map(|index| self.entries[index].as_ref());
        entries.for_each(|entry| entry.prefetch_lines());
    }

    pub(super) fn place(&mut self, index: usize, hash: u64, entry: KeyEntry) {
        self.fingerprints[index] = fingerprint(hash);
        self.occupied |= 1 << index;
        self.note_deadline(index, entry.deadline());
        self.entries[index] = Some(entry);
    }

    /// The entry at `index`. Indexes from [`PLACES`] on are in the overflow.
    #[inline(always)]
    pub(super) fn entry(&self, index: usize) -> &KeyEntry {
        match self.entries.get(index) {
            Some(entry) => entry.as_ref().expect("occupied place"),
            None => &self.overflow[index - PLACES],
        }
    }

    #[inline(always)]
    pub(super) fn entry_mut(&mut self, index: usize) -> &mut KeyEntry {
        match self.entries.get_mut(index) {
            Some(entry) => entry.as_mut().expect("occupied place"),
            None => &mut self.overflow[index - PLACES],
        }
    }

    /// Takes the entry at `index` out. `earliest` remains a lower bound.
    pub(super) fn take(&mut self, index: usize) -> KeyEntry {
        if index >= PLACES {
            return self.overflow.swap_remove(index - PLACES);
        }
        self.fingerprints[index] = 0;
        self.occupied &= !(1 << index);
        self.uncopied &= !(1 << index);
        self.with_deadline &= !(1 << index);
        self.entries[index].take().expect("occupied place")
    }

    /// Moves the entry at `index` to a free place of another segment that the same capture has reached.
    pub(super) fn move_to(&mut self, index: usize, other: &mut TableSegment) {
        let free = other.occupied.trailing_ones() as usize;
        other.uncopied |= (self.uncopied >> index & 1) << free;
        other.place(free, self.fingerprints[index].into(), self.take(index));
    }

    /// Whether the capture of this generation has yet to copy an entry.
    #[inline]
    pub fn is_awaited_by(&self, generation: u32) -> bool {
        self.copied_in != generation || self.uncopied != 0
    }

    /// Passes entries to `copy` that the capture of this generation has not copied: at least those with `hash`, or else all.
    pub fn capture(
        &mut self,
        generation: u32,
        hash: Option<u64>,
        mut copy: impl FnMut(&mut KeyEntry),
    ) {
        if std::mem::replace(&mut self.copied_in, generation) != generation {
            self.uncopied = self.occupied;
            self.overflow.iter_mut().for_each(&mut copy);
        }
        let places = self.uncopied & hash.map_or(u64::MAX, |it| self.candidates(fingerprint(it)));
        self.uncopied &= !places;
        // The entries are scattered in memory, so prefetch them all to overlap the cache misses.
        ones(places).for_each(|index| self.entry(index).prefetch_lines());
        ones(places).for_each(|index| copy(self.entry_mut(index)));
    }

    pub(super) fn place_or_overflow(&mut self, hash: u64, entry: KeyEntry) {
        if self.occupied != u64::MAX {
            return self.place(self.occupied.trailing_ones() as usize, hash, entry);
        }
        self.earliest = self
            .earliest
            .min(entry.deadline().unwrap_or(Timestamp(u64::MAX)));
        self.overflow.push(entry);
    }

    pub(super) fn note_deadline(&mut self, index: usize, deadline: Option<Timestamp>) {
        match deadline {
            Some(at) => {
                self.with_deadline |= 1 << index;
                self.earliest = self.earliest.min(at);
            }
            None => self.with_deadline &= !(1 << index),
        }
    }

    pub fn entries(&self) -> impl Iterator<Item = &KeyEntry> {
        self.entries_at(self.occupied)
    }

    /// The entries that may have a deadline. The others are not read.
    pub fn entries_with_deadline(&self) -> impl Iterator<Item = &KeyEntry> {
        self.entries_at(self.with_deadline)
    }

    /// All entries, or only those with a deadline.
    pub fn entries_for_eviction(&self, with_deadline: bool) -> impl Iterator<Item = &KeyEntry> {
        let places = ones(self.places_for_eviction(with_deadline));
        let overflow = self.overflow.iter();
        let overflow = overflow.filter(move |entry| !with_deadline || entry.deadline().is_some());
        places
            .filter_map(|at| self.entries[at].as_ref())
            .chain(overflow)
    }

    pub(super) fn places_for_eviction(&self, with_deadline: bool) -> u64 {
        match with_deadline {
            true => self.with_deadline,
            false => self.occupied,
        }
    }

    /// The entries at the places in a mask, and all overflow entries.
    pub(super) fn entries_at(&self, places: u64) -> impl Iterator<Item = &KeyEntry> {
        ones(places)
            .map(|index| self.entries[index].as_ref().expect("occupied place"))
            .chain(self.overflow.iter())
    }

    /// Prefetches all entries. They are scattered in memory, so this overlaps their cache misses.
    pub fn expect_entries(&self) {
        self.entries().for_each(|entry| prefetch(entry.lines().0));
    }

    /// Whether it covers hashes before `from`, which must be in its range.
    pub fn begins_before(&self, from: u64) -> bool {
        u64::MAX.checked_shr(u32::from(self.depth)).unwrap_or(0) & from != 0
    }

    /// The first hash after its range, which must contain `hash`; `None` for the last segment.
    pub fn end(&self, hash: u64) -> Option<u64> {
        (hash | u64::MAX.checked_shr(u32::from(self.depth)).unwrap_or(0)).checked_add(1)
    }

    pub(super) fn has_overflow(&self) -> bool {
        !self.overflow.is_empty()
    }
}

/// The indexes of the bits set in `mask`, ascending.
#[inline]
pub(super) fn ones(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        (mask != 0).then(|| {
            let index = mask.trailing_zeros() as usize;
            mask &= mask - 1;
            index
        })
    })
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn places_of(bytes: &[u8; PLACES], wanted: u8) -> u64 {
    use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_loadu_si128, _mm_movemask_epi8, _mm_set1_epi8};
    let mut mask = 0;
    // SAFETY: SSE2 is part of x86_64, and each load reads 16 of the 64 bytes.
    unsafe {
        let wanted = _mm_set1_epi8(wanted as i8);
        for part in 0..4 {
            let chunk = _mm_loadu_si128(bytes.as_ptr().add(part * 16).cast());
            let equal = _mm_movemask_epi8(_mm_cmpeq_epi8(chunk, wanted)) as u16;
            mask |= u64::from(equal) << (part * 16);
        }
    }
    mask
}

#[cfg(not(target_arch = "x86_64"))]
fn places_of(bytes: &[u8; PLACES], wanted: u8) -> u64 {
    bytes.iter().enumerate().fold(0, |mask, (index, &byte)| {
        mask | (u64::from(byte == wanted) << index)
    })
}

//! The hash table of a keyspace: extendible hashing over segments of 64 entries. Knows entries, not
//! value types.
//!
//! The top bits of a key's hash select a segment through the directory. Within the segment, one
//! byte of the hash is compared for all 64 places at once. A full segment splits in two by its next
//! hash bit, so growth never pauses: one insertion does the work of at most one segment (and,
//! rarely, a copy of the directory, at eight bytes per segment). Segments partition the hash space
//! in order. Therefore:
//! - SCAN's cursor is a hash prefix, and splits and merges neither hide nor repeat an entry.
//! - A snapshot copies segment by segment, each just before its first change.
//! - A segment's earliest deadline shows whether any of its keys can have expired.
//!
//! While a group prepares to split, its tables have a second side; see `table/sides.rs`.
//!
//! `hashbrown` is not used because it rehashes all at once and keeps no such order.
//!
//! After Fagin, Nievergelt, Pippenger, Strong: "Extendible hashing" (1979).

mod census;
mod defrag;
mod segment;
mod sides;

use std::ptr::NonNull;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use super::entry::KeyEntry;
use super::freeing::free_table;
use super::memory::allocation_bytes;
use super::prefetch::prefetch;
use super::word::same_bytes;
use super::{Rng, Timestamp};
use census::Census;
pub use census::{KeyCounts, SlotOf};
pub use segment::TableSegment;
use segment::{fingerprint, ones, PLACES};
pub use sides::Side;
use sides::Sorting;

/// Two neighbours merge when both fit into one with this many entries.
const MERGE_AT_MOST: u32 = 24;
/// The directory may double while it has fewer slots than this, or than the table has entries. Keys
/// whose hashes share more bits (an attacker knows the seed) overflow instead of exhausting memory.
const DIRECTORY_FREE_SLOTS: usize = 64;

/// The position of an entry, valid until an entry is added or removed. It holds only indexes, so a
/// stale one selects the wrong entry or panics, but cannot dangle.
#[derive(Clone, Copy)]
pub struct TablePosition {
    slot: usize,
    index: usize,
}

/// The table. It owns its entries.
#[repr(C)]
pub struct KeyTable {
    /// `1 << depth` pointers for each side. A segment of a lesser depth occupies several adjacent
    /// slots.
    directory: Vec<SegmentPtr>,
    depth: u8,
    /// Where in its segment the next lookup is likely to find its key: see [`KeyTable::expect_at`].
    likely: AtomicU8,
    /// Generation of the running snapshot, which must skip the first segment of an empty table.
    pub born_in: u32,
    len: usize,
    with_deadline: usize,
    segments: usize,
    /// Present while the table has two sides.
    sorting: Option<Box<Sorting>>,
    census: Census,
}

/// A pointer to a segment that the table owns. Not a `Box`, because several slots may hold it.
#[derive(Clone, Copy)]
struct SegmentPtr(NonNull<TableSegment>);

// SAFETY: all copies are in one table, and are dereferenced only under a borrow of that table, so
// together they behave like one `Box<TableSegment>`.
unsafe impl Send for SegmentPtr where TableSegment: Send {}

// SAFETY: as for `Send`. A shared borrow of the table yields only `&TableSegment`.
unsafe impl Sync for SegmentPtr where TableSegment: Sync {}

impl SegmentPtr {
    fn leak(segment: Box<TableSegment>) -> Self {
        Self(NonNull::from(Box::leak(segment)))
    }
}

/// The hint value for no likely place.
const NOWHERE: u8 = u8::MAX;

/// Added to a place hint if several places have the fingerprint: only the keys can tell them apart.
const AND_OTHERS: u8 = PLACES as u8;

impl Default for KeyTable {
    fn default() -> Self {
        Self::new()
    }
}

/// The result of one step of the search for expired keys.
pub struct DueScan {
    /// The hash at which to continue; `None` at the end.
    pub next: Option<u64>,
    /// A hash in a range that may have expired keys.
    pub due: Option<u64>,
    /// No key in the scanned ranges has an earlier deadline.
    pub earliest: Timestamp,
}

impl KeyTable {
    /// An empty table takes no memory until its first entry.
    pub fn new() -> Self {
        Self {
            directory: Vec::new(),
            depth: 0,
            len: 0,
            with_deadline: 0,
            segments: 0,
            born_in: 0,
            likely: AtomicU8::new(NOWHERE),
            sorting: None,
            census: Census::default(),
        }
    }

    /// Sets the place that [`KeyTable::find`] tries first: prefetching saw the next key's
    /// fingerprint there. `find` verifies the hint, so one that is stale, or was set by another
    /// thread, only costs time.
    #[inline]
    pub fn expect_at(&self, place: Option<u8>) {
        self.likely.store(place.unwrap_or(NOWHERE), Relaxed);
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Number of entries with a deadline.
    pub fn with_deadline(&self) -> usize {
        self.with_deadline
    }

    /// Bytes of directory and segments, without the entries.
    pub fn heap_bytes(&self) -> usize {
        allocation_bytes(self.directory.capacity() * 8)
            + self.segments * allocation_bytes(std::mem::size_of::<TableSegment>())
    }

    #[inline]
    fn slot_of(&self, hash: u64) -> usize {
        // A shift by 64 (depth 0) would overflow: shift in two steps.
        ((hash >> 1) >> (63 - self.depth)) as usize
    }

    #[inline]
    fn segment_at(&self, hash: u64) -> Option<SegmentPtr> {
        self.directory.get(self.slot_of(hash)).copied()
    }

    #[inline(always)]
    fn segment(&self, slot: usize) -> Option<&TableSegment> {
        // SAFETY: the directory points to live segments, and the table is borrowed.
        self.directory.get(slot).map(|it| unsafe { it.0.as_ref() })
    }

    #[inline(always)]
    fn segment_mut(&mut self, slot: usize) -> Option<&mut TableSegment> {
        let pointer = self.directory.get_mut(slot)?;
        // SAFETY: the directory points to live segments, and the table is borrowed exclusively.
        Some(unsafe { pointer.0.as_mut() })
    }

    /// The segment of one side that covers this hash.
    pub fn segment_for(&mut self, side: Side, hash: u64) -> Option<&mut TableSegment> {
        self.segment_mut(self.slot_on(side, hash))
    }

    /// Visits the segments that hold (or would hold) keys with this hash, one for each side.
    #[inline]
    pub fn for_segments_of(&mut self, hash: u64, mut visit: impl FnMut(&mut TableSegment)) {
        for side in Side::BOTH {
            if let Some(segment) = self.segment_for(side, hash) {
                visit(segment);
            }
        }
    }

    /// Prefetches the directory slot.
    #[inline]
    pub fn prefetch_directory(&self, hash: u64) {
        prefetch(self.directory.as_ptr().wrapping_add(self.slot_of(hash)));
    }

    /// First step of a lookup ahead of time: prefetches the segment's fingerprints.
    #[inline]
    pub fn prefetch_segment(&self, hash: u64) {
        if let Some(segment) = self.segment_at(hash) {
            prefetch(segment.0.as_ptr());
        }
    }

    /// Second step: prefetches the pointers at the places whose fingerprint matches.
    #[inline]
    pub fn prefetch_place(&self, hash: u64) -> Option<u8> {
        let segment = self.segment(self.slot_of(hash))?;
        let mask = segment.candidates(fingerprint(hash));
        if mask == 0 {
            // The key may still be on the other side.
            return self.sorting.is_some().then_some(AND_OTHERS);
        }
        let place = mask.trailing_zeros() as usize;
        prefetch(&segment.entries[place]);
        let others = mask & (mask - 1);
        if others == 0 {
            return Some(place as u8);
        }
        ones(others).for_each(|other| prefetch(&segment.entries[other]));
        Some(place as u8 | AND_OTHERS)
    }

    /// Third step: prefetches the entry. `place` is a hint, since the table may have changed.
    #[inline]
    pub fn prefetch_entry(&self, hash: u64, place: u8) {
        let Some(segment) = self.segment(self.slot_of(hash)) else {
            return;
        };
        match segment.entries.get(usize::from(place)) {
            Some(entry) => entry.iter().for_each(KeyEntry::prefetch_lines),
            None => segment.prefetch_candidates(hash),
        }
    }

    /// Third step, for a command that reads far into a string.
    #[inline]
    pub fn prefetch_large_entry(&self, hash: u64, place: u8) {
        self.prefetch_entry(hash, place);
        if let Some(entry) = self.entry_hinted(hash, place) {
            entry.prefetch_further_lines();
        }
    }

    /// The entry at a hinted place, if the hint names only one.
    #[inline]
    fn entry_hinted(&self, hash: u64, place: u8) -> Option<&KeyEntry> {
        let segment = self.segment(self.slot_of(hash))?;
        segment.entries.get(usize::from(place))?.as_ref()
    }

    /// The entry that a prefetched lookup will most likely find.
    #[inline]
    pub fn begun_entry(&self, hash: u64, place: u8, key: &[u8]) -> Option<&KeyEntry> {
        if place & AND_OTHERS == 0 {
            return self.entry_hinted(hash, place);
        }
        let found = Self::find_in(self.segment(self.slot_of(hash))?, hash, key);
        found.map(|(_, entry)| entry)
    }

    /// The entry of a key, and its position.
    #[inline(always)]
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<(TablePosition, &KeyEntry)> {
        let slot = self.slot_of(hash);
        let segment = self.segment(slot)?;
        let index = usize::from(self.likely.load(Relaxed));
        if segment.fingerprints.get(index) == Some(&fingerprint(hash)) {
            let entry = segment.entry(index);
            if same_bytes(entry.key(), key) {
                return Some((TablePosition { slot, index }, entry));
            }
        }
        match Self::find_in(segment, hash, key) {
            Some((index, entry)) => Some((TablePosition { slot, index }, entry)),
            None if self.sorting.is_none() => None,
            None => {
                let slot = self.slot_on(Side::Child, hash);
                let (index, entry) = Self::find_in(self.segment(slot)?, hash, key)?;
                Some((TablePosition { slot, index }, entry))
            }
        }
    }

    /// The entries whose keys may have this hash.
    pub fn candidates(&self, hash: u64) -> impl Iterator<Item = &KeyEntry> {
        let of_child = (self.sorting.is_some()).then(|| self.slot_on(Side::Child, hash));
        let slots = std::iter::once(self.slot_of(hash)).chain(of_child);
        (slots.filter_map(|slot| self.segment(slot))).flat_map(move |segment| {
            let placed = ones(segment.candidates(fingerprint(hash)));
            (placed.map(|index| segment.entry(index))).chain(&segment.overflow)
        })
    }

    #[inline(never)]
    fn find_in<'a>(
        segment: &'a TableSegment,
        hash: u64,
        key: &[u8],
    ) -> Option<(usize, &'a KeyEntry)> {
        for index in ones(segment.candidates(fingerprint(hash))) {
            let entry = segment.entry(index);
            if same_bytes(entry.key(), key) {
                return Some((index, entry));
            }
        }
        let mut overflow = (PLACES..).zip(&segment.overflow);
        overflow.find(|(_, entry)| entry.key() == key)
    }

    /// The entry at `place`.
    #[inline(always)]
    pub fn entry(&self, place: TablePosition) -> &KeyEntry {
        let segment = self.segment(place.slot).expect("a valid position");
        segment.entry(place.index)
    }

    /// The entry at `place`. After changing its deadline, call [`KeyTable::after_deadline_change`].
    #[inline(always)]
    pub fn entry_mut(&mut self, place: TablePosition) -> &mut KeyEntry {
        let segment = self.segment_mut(place.slot).expect("a valid position");
        segment.entry_mut(place.index)
    }

    /// Replaces the entry at `place` with one of the same key. The caller frees the old one.
    pub fn replace(&mut self, place: TablePosition, new: KeyEntry) -> KeyEntry {
        let deadline = new.deadline();
        let old = std::mem::replace(self.entry_mut(place), new);
        self.after_deadline_change(place, old.deadline().is_some(), deadline);
        old
    }

    /// To be called when the deadline of the entry at `place` was changed in place.
    pub fn after_deadline_change(
        &mut self,
        place: TablePosition,
        had: bool,
        deadline: Option<Timestamp>,
    ) {
        self.with_deadline += deadline.is_some() as usize;
        self.with_deadline -= had as usize;
        if had != deadline.is_some() && self.census.is_active() {
            self.count_change_at(place, [0, if had { -1 } else { 1 }, 0]);
        }
        if let Some(child) = self.child_counts(place.slot) {
            child.with_deadline += deadline.is_some() as usize;
            child.with_deadline -= had as usize;
        }
        let segment = self.segment_mut(place.slot).expect("a valid position");
        if place.index < PLACES {
            segment.note_deadline(place.index, deadline);
        } else if let Some(at) = deadline {
            segment.earliest = segment.earliest.min(at);
        }
    }

    /// Adds an entry whose key is not in the table, on the side that [`KeyTable::side_for`] names.
    /// `hash_of` rehashes the keys of a segment that must split.
    pub fn insert(
        &mut self,
        side: Side,
        hash: u64,
        entry: KeyEntry,
        hash_of: impl Fn(&[u8]) -> u64,
    ) {
        if self.directory.is_empty() {
            let first = TableSegment::new(0, self.born_in);
            self.directory.push(SegmentPtr::leak(first));
            self.segments = 1;
            if self.sorting.is_some() {
                self.add_child_side();
            }
        }
        let has_deadline = entry.deadline().is_some() as usize;
        self.len += 1;
        self.with_deadline += has_deadline;
        self.census.note(entry.key(), [1, has_deadline as i32, 0]);
        if let Some(child) = self.child_counts(self.slot_on(side, hash)) {
            child.len += 1;
            child.with_deadline += has_deadline;
        }
        loop {
            let may_double = 1 << self.depth <= self.len.max(DIRECTORY_FREE_SLOTS);
            let depth = self.depth;
            let segment = self.segment_for(side, hash);
            let segment = segment.expect("directory is not empty");
            if segment.occupied != u64::MAX || (segment.depth == depth && !may_double) {
                return segment.place_or_overflow(hash, entry);
            }
            if segment.depth == depth {
                self.double_directory();
            }
            self.split(self.slot_on(side, hash), &hash_of);
        }
    }

    /// Splits the segment at `slot`, whose depth must be less than the directory's.
    fn split(&mut self, slot: usize, hash_of: &impl Fn(&[u8]) -> u64) {
        let segment = self.segment_mut(slot).expect("only a full segment splits");
        let depth = segment.depth + 1;
        let mut upper = TableSegment::new(depth, segment.copied_in);
        segment.depth = depth;
        let mut earliest = Timestamp(u64::MAX);
        // Prefetch the entries. Otherwise serial cache misses take most of the time of growing a table.
        segment.expect_entries();
        for index in ones(segment.occupied) {
            let entry = segment.entry(index);
            let entry_hash = hash_of(entry.key());
            if (entry_hash >> (64 - depth)) & 1 == 1 {
                segment.move_to(index, &mut upper);
            } else if let Some(at) = entry.deadline() {
                earliest = earliest.min(at);
            }
        }
        segment.earliest = earliest;
        for entry in std::mem::take(&mut segment.overflow) {
            let entry_hash = hash_of(entry.key());
            let half = if (entry_hash >> (64 - depth)) & 1 == 1 {
                &mut *upper
            } else {
                &mut *segment
            };
            half.place_or_overflow(entry_hash, entry);
        }
        self.segments += 1;
        if let Some(child) = self.child_counts(slot) {
            child.segments += 1;
        }
        let (first, span) = self.slots_of(slot, depth - 1);
        self.directory[first + span / 2..first + span].fill(SegmentPtr::leak(upper));
    }

    /// First directory slot, and number of slots, of the segment of `depth` that covers `slot`.
    fn slots_of(&self, slot: usize, depth: u8) -> (usize, usize) {
        let span = 1usize << (self.depth - depth);
        (slot & !(span - 1), span)
    }

    fn double_directory(&mut self) {
        let mut doubled = Vec::with_capacity(self.directory.len() * 2);
        for &segment in &self.directory {
            doubled.extend([segment, segment]);
        }
        self.directory = doubled;
        self.depth += 1;
    }

    /// Takes the entry at `place` out. The caller frees it.
    pub fn remove(&mut self, place: TablePosition) -> KeyEntry {
        let entry = self.take(place);
        let segment = self.segment(place.slot).expect("a valid position");
        if segment.occupied.count_ones() <= MERGE_AT_MOST / 2 {
            self.merge(place.slot, MERGE_AT_MOST);
        }
        entry
    }

    #[inline(always)]
    fn take(&mut self, place: TablePosition) -> KeyEntry {
        let segment = self.segment_mut(place.slot).expect("a valid position");
        let entry = segment.take(place.index);
        let had_deadline = entry.deadline().is_some() as usize;
        self.len -= 1;
        self.with_deadline -= had_deadline;
        self.census
            .note(entry.key(), [-1, -(had_deadline as i32), 0]);
        if let Some(child) = self.child_counts(place.slot) {
            child.len -= 1;
            child.with_deadline -= had_deadline;
        }
        entry
    }

    /// Merges the segment at `slot` with its neighbour if the two have at most `entries_max`
    /// entries. Returns whether it did.
    fn merge(&mut self, slot: usize, entries_max: u32) -> bool {
        let segment = self.segment(slot).expect("directory is not empty");
        if segment.depth == 0 {
            return false;
        }
        let neighbour_slot = slot ^ (1 << (self.depth - segment.depth));
        let neighbour = self.segment(neighbour_slot).expect("directory is full");
        let together = segment.occupied.count_ones() + neighbour.occupied.count_ones();
        // A capture that has reached only one of the two must still find them separate.
        if neighbour.depth != segment.depth
            || together > entries_max
            || neighbour.copied_in != segment.copied_in
            || segment.has_overflow()
            || neighbour.has_overflow()
        {
            return false;
        }
        let (first, span) = self.slots_of(slot, segment.depth - 1);
        let (kept, merged) = (self.directory[slot], self.directory[neighbour_slot]);
        self.directory[first..first + span].fill(kept);
        self.segments -= 1;
        if let Some(child) = self.child_counts(slot) {
            child.segments -= 1;
        }
        // SAFETY: the neighbour was allocated as a box, and no slot points to it any more.
        let mut neighbour = unsafe { Box::from_raw(merged.0.as_ptr()) };
        let segment = self.segment_mut(slot).expect("directory is not empty");
        segment.depth -= 1;
        for index in ones(neighbour.occupied) {
            neighbour.move_to(index, segment);
        }
        true
    }

    /// Rejection sampling: draws a segment and a place uniformly, and returns `None` if that place
    /// is empty. The caller retries, so every entry is equally likely.
    pub fn draw(&self, rng: &mut Rng) -> Option<&KeyEntry> {
        if self.directory.is_empty() {
            return None;
        }
        let slot = rng.below(self.directory.len());
        let segment = self.segment(slot)?;
        // A segment that occupies several slots counts only at its first.
        if slot & ((1 << (self.depth - segment.depth)) - 1) != 0 {
            return None;
        }
        match segment.overflow.len() {
            0 => segment.entries[rng.below(PLACES)].as_ref(),
            extra => segment.entries().nth(rng.below(PLACES + extra)),
        }
    }

    /// Eviction candidates from a random place on. Fewer than `wanted` if the segment has fewer.
    pub fn sample(
        &self,
        rng: &mut Rng,
        wanted: usize,
        with_deadline: bool,
    ) -> impl Iterator<Item = &KeyEntry> {
        let range = self.range_from(rng.next_u64());
        let segment = range.map(|range| range.draw_segment(rng, with_deadline));
        let turned = rng.below(PLACES);
        segment.into_iter().flat_map(move |segment| {
            let places = segment.places_for_eviction(with_deadline);
            let places = ones(places.rotate_right(turned as u32)).take(wanted);
            places.filter_map(move |index| segment.entries[(index + turned) % PLACES].as_ref())
        })
    }

    /// The entry whose key has this hash according to `hash_of`, and its position.
    pub fn find_hash(
        &self,
        hash: u64,
        hash_of: impl Fn(&[u8]) -> u64,
    ) -> Option<(TablePosition, &KeyEntry)> {
        Side::BOTH.into_iter().find_map(|side| {
            let slot = self.slot_on(side, hash);
            let segment = self.segment(slot)?;
            let overflow = PLACES..PLACES + segment.overflow.len();
            let mut indexes = ones(segment.candidates(fingerprint(hash))).chain(overflow);
            let index = indexes.find(|&index| hash_of(segment.entry(index).key()) == hash)?;
            Some((TablePosition { slot, index }, segment.entry(index)))
        })
    }

    /// Scans at most `budget` ranges from hash `from` for one that may hold a deadline before
    /// `now`.
    pub fn next_due(
        &self,
        from: u64,
        now: Timestamp,
        budget: usize,
        hash_of: impl Fn(&[u8]) -> u64,
    ) -> DueScan {
        let (mut next, mut due, mut earliest) = (Some(from), None, Timestamp(u64::MAX));
        for _ in 0..budget {
            let Some((from, range)) = next.take().and_then(|at| Some((at, self.range_from(at)?)))
            else {
                break;
            };
            next = range.next;
            earliest = range
                .segments()
                .fold(earliest, |at, it| at.min(it.earliest));
            if range.may_have_expired(now, &hash_of) {
                due = Some(from);
                break;
            }
        }
        DueScan {
            next,
            due,
            earliest,
        }
    }

    /// How many entries in the segments at `from` have a deadline before `now`.
    pub fn count_due(&self, from: u64, now: Timestamp) -> usize {
        let segments = self
            .range_from(from)
            .into_iter()
            .flat_map(|it| it.segments());
        let deadlines = segments
            .flat_map(|it| it.entries_with_deadline())
            .filter_map(KeyEntry::deadline);
        deadlines.filter(|at| *at < now).count()
    }

    /// Offers `pick` each entry with a deadline in the segments at `from`. The caller must remove
    /// the picked ones: a segment's earliest deadline is recomputed without them.
    pub fn pick_due(&mut self, from: u64, mut pick: impl FnMut(&KeyEntry) -> bool) {
        self.for_segments_of(from, |segment| {
            let mut earliest = Timestamp(u64::MAX);
            for entry in segment.entries() {
                if let Some(at) = entry.deadline().filter(|_| !pick(entry)) {
                    earliest = earliest.min(at);
                }
            }
            segment.earliest = earliest;
        });
    }

    /// Empties the table: frees all segments, and passes each entry to `free`.
    pub fn free_entries(&mut self, free: impl Fn(KeyEntry)) {
        let directory = std::mem::take(&mut self.directory);
        let mut slot = 0;
        while slot < directory.len() {
            // SAFETY: the segment was allocated as a box. It is visited once, at its first slot,
            // and the table no longer points to it.
            let mut segment = unsafe { Box::from_raw(directory[slot].0.as_ptr()) };
            slot += 1 << (self.depth - segment.depth);
            segment.expect_entries();
            ones(segment.occupied).for_each(|index| free(segment.take(index)));
            segment.overflow.drain(..).for_each(&free);
        }
        *self = Self::new();
    }

    /// All segments of one side and then the other, each in hash order.
    pub fn segments(&self) -> impl Iterator<Item = &TableSegment> + '_ {
        let mut slot = 0;
        std::iter::from_fn(move || {
            let segment = self.segment(slot)?;
            slot += 1 << (self.depth - segment.depth);
            Some(segment)
        })
    }
}

impl Drop for KeyTable {
    fn drop(&mut self) {
        if !self.directory.is_empty() {
            free_table(std::mem::take(self));
        }
    }
}

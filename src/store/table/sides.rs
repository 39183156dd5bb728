//! The two sides of a table whose group prepares to split: the keys that stay, and those that go to
//! the child. Knows neither slots nor captures.
//!
//! The child's side is the upper half of the directory, with segments of its own. A lookup consults
//! it after a miss, and a new key goes straight to its side. Existing keys are moved over one segment
//! at a time, and the thinned segments are merged, so that the table hardly grows. Splitting the
//! table then only cuts the directory in two.
//!
//! The segments of the two sides need not end at the same hashes. Walks therefore go by
//! [`HashRange`], and their cursors do not depend on the side that a key is on.

use super::segment::{ones, PLACES};
use super::{KeyTable, SegmentPtr, TablePosition, TableSegment};
use crate::entry::KeyEntry;
use crate::{KeyScope, Rng, Timestamp};

/// A table that is not being sorted has only the parent's side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Side {
    #[default]
    Parent,
    Child,
}

impl Side {
    pub const BOTH: [Side; 2] = [Side::Parent, Side::Child];

    pub fn other(self) -> Side {
        match self {
            Side::Parent => Side::Child,
            Side::Child => Side::Parent,
        }
    }
}

pub(super) struct Sorting {
    moves: KeyScope,
    /// For each side, the hash from which it may hold keys of the other.
    unsorted_from: [Option<u64>; 2],
    child: ChildCounts,
}

/// The child's part of the table's counts.
#[derive(Clone, Copy, Default)]
pub(super) struct ChildCounts {
    pub len: usize,
    pub with_deadline: usize,
    pub segments: usize,
}

/// The hashes from a given one up to the first end of a segment on either side.
#[derive(Clone, Copy)]
pub struct HashRange<'a> {
    parent: &'a TableSegment,
    child: Option<&'a TableSegment>,
    from: u64,
    /// The first hash after the range; `None` for the last range.
    pub next: Option<u64>,
}

impl KeyTable {
    /// Gives the table two sides. If it has them already, it is sorted again by the new rule.
    pub fn begin_sorting(&mut self, moves: KeyScope) {
        let before = self.sorting.take().map(|sorting| sorting.child);
        let child = before.unwrap_or_default();
        self.sorting = Some(Box::new(Sorting {
            moves,
            unsorted_from: [self.len, child.len].map(|len| (len > 0).then_some(0)),
            child,
        }));
        if before.is_none() && !self.directory.is_empty() {
            self.add_child_side();
        }
    }

    /// An empty table that is sorted by the same rule.
    pub fn emptied(&self) -> KeyTable {
        let mut table = KeyTable::new();
        if let Some(sorting) = &self.sorting {
            table.begin_sorting(sorting.moves.clone());
        }
        table
    }

    /// The side on which a key belongs.
    #[inline]
    pub fn side_for(&self, key: &[u8]) -> Side {
        match &self.sorting {
            Some(sorting) if (sorting.moves)(key) => Side::Child,
            _ => Side::Parent,
        }
    }

    /// The side on which an entry is.
    #[inline(always)]
    pub fn side_of(&self, place: TablePosition) -> Side {
        match place.slot >> self.depth {
            0 => Side::Parent,
            _ => Side::Child,
        }
    }

    /// The side and a hash of the next segment to sort.
    pub fn next_unsorted(&self) -> Option<(Side, u64)> {
        let from = self.sorting.as_ref()?.unsorted_from;
        let mut sides = Side::BOTH.into_iter();
        sides.find_map(|side| Some((side, from[side as usize]?)))
    }

    /// Takes the entries that belong on the other side out of the segment that
    /// [`KeyTable::next_unsorted`] has named. The caller inserts them there. A running capture must
    /// have copied the segment. Returns how many entries were examined.
    pub fn take_misplaced(&mut self, side: Side, hash: u64, out: &mut Vec<KeyEntry>) -> usize {
        let (slot, generation) = (self.slot_on(side, hash), self.born_in);
        let segment = self.segment_mut(slot).expect("an unsorted segment");
        // The marks of an abandoned capture would prevent merges.
        (segment.copied_in, segment.uncopied) = (generation, 0);
        segment.expect_entries();
        let (occupied, overflow) = (segment.occupied, segment.overflow.len());
        let next = segment.end(hash);
        // Taking from the overflow moves its last entry, so iterate over it backwards.
        for index in ones(occupied).chain((PLACES..PLACES + overflow).rev()) {
            let place = TablePosition { slot, index };
            if self.side_for(self.entry(place).key()) != side {
                out.push(self.take(place));
            }
        }
        while self.follows_its_neighbour(slot) && self.merge(slot, PLACES as u32) {}
        if let Some(sorting) = &mut self.sorting {
            sorting.unsorted_from[side as usize] = next;
        }
        occupied.count_ones() as usize + overflow
    }

    /// Gives the table two sides, with the keys of `other` on the child's. Both must have one side. `moves` must be false for
    /// every key, so that sorting empties the child's side.
    pub fn attach(&mut self, mut other: KeyTable, moves: KeyScope) {
        assert!(
            self.sorting.is_none() && other.sorting.is_none(),
            "the tables have one side"
        );
        if other.len == 0 {
            self.begin_sorting(moves);
            self.sorting
                .as_mut()
                .expect("it was just set")
                .unsorted_from = [None; 2];
            return;
        }
        assert!(self.len >= other.len, "the smaller table is attached");
        while self.depth < other.depth {
            self.double_directory();
        }
        while other.depth < self.depth {
            other.double_directory();
        }
        // The segments change their owner with the directory.
        self.directory.append(&mut other.directory);
        let child = ChildCounts {
            len: std::mem::take(&mut other.len),
            with_deadline: std::mem::take(&mut other.with_deadline),
            segments: std::mem::take(&mut other.segments),
        };
        self.len += child.len;
        self.census = Default::default();
        self.with_deadline += child.with_deadline;
        self.segments += child.segments;
        self.born_in = self.born_in.max(other.born_in);
        self.sorting = Some(Box::new(Sorting {
            moves,
            unsorted_from: [None, Some(0)],
            child,
        }));
    }

    /// Returns the child's side as a table. Both then have one side.
    pub fn split_off(&mut self) -> KeyTable {
        assert!(self.next_unsorted().is_none(), "the table is sorted");
        let counts = self.sorting.take().expect("the table has two sides").child;
        let mut child = KeyTable::new();
        let (lower, upper) = self.directory.split_at(self.directory.len() / 2);
        let (lower, upper) = (smallest_directory(lower), smallest_directory(upper));
        for (table, directory) in [(&mut *self, lower), (&mut child, upper)] {
            table.depth = directory.len().checked_ilog2().unwrap_or(0) as u8;
            table.directory = directory;
        }
        (child.len, child.with_deadline) = (counts.len, counts.with_deadline);
        (child.segments, child.born_in) = (counts.segments, self.born_in);
        self.len -= child.len;
        self.census = Default::default();
        self.with_deadline -= child.with_deadline;
        self.segments -= child.segments;
        child
    }

    /// The range that begins at hash `from`; `None` if the table has no segment.
    #[inline]
    pub fn range_from(&self, from: u64) -> Option<HashRange<'_>> {
        let parent = self.segment(self.slot_of(from))?;
        let child = self.segment(self.slot_on(Side::Child, from));
        let narrower = child.filter(|child| child.depth > parent.depth);
        Some(HashRange {
            parent,
            child,
            from,
            next: narrower.unwrap_or(parent).end(from),
        })
    }

    /// The directory slot of `hash` on one side. It is out of bounds if the table lacks that side.
    #[inline(always)]
    pub(super) fn slot_on(&self, side: Side, hash: u64) -> usize {
        (side as usize) << self.depth | self.slot_of(hash)
    }

    /// The child's counts, if `slot` is on its side.
    #[inline(always)]
    pub(super) fn child_counts(&mut self, slot: usize) -> Option<&mut ChildCounts> {
        let sorting = self.sorting.as_mut()?;
        (slot >> self.depth != 0).then_some(&mut sorting.child)
    }

    pub(super) fn add_child_side(&mut self) {
        let segment = SegmentPtr::leak(TableSegment::new(0, self.born_in));
        let slots = self.directory.len();
        self.directory.reserve_exact(slots);
        self.directory.resize(2 * slots, segment);
        self.segments += 1;
        self.child_counts(slots).expect("two sides").segments = 1;
    }

    /// Whether the segment at `slot` covers the later hashes of a pair that could merge. Its
    /// neighbour is then sorted too.
    fn follows_its_neighbour(&self, slot: usize) -> bool {
        let depth = self.segment(slot).expect("a valid slot").depth;
        depth > 0 && (slot >> (self.depth - depth)) & 1 == 1
    }
}

/// A copy of one side's slots, halved as often as possible without losing a segment.
fn smallest_directory(slots: &[SegmentPtr]) -> Vec<SegmentPtr> {
    let mut step = 1;
    let is_halvable = |step: usize| {
        let mut pairs = slots.chunks_exact(2 * step);
        pairs.all(|pair| pair[0].0 == pair[step].0)
    };
    while step < slots.len() && is_halvable(step) {
        step *= 2;
    }
    let mut directory = Vec::with_capacity(slots.len() / step);
    directory.extend(slots.iter().step_by(step));
    directory
}

impl<'a> HashRange<'a> {
    /// One for each side. They may also hold keys outside the range.
    pub fn segments(self) -> impl Iterator<Item = &'a TableSegment> {
        std::iter::once(self.parent).chain(self.child)
    }

    pub fn contains(self, hash: u64) -> bool {
        hash >= self.from && self.next.is_none_or(|next| hash < next)
    }

    /// Whether all keys of one of its segments are in the range.
    pub fn covers(self, segment: &TableSegment) -> bool {
        !segment.begins_before(self.from) && segment.end(self.from) == self.next
    }

    /// Whether one of its segments is wider than the other, and so is part of several ranges.
    pub fn is_shared(self, segment: &TableSegment) -> bool {
        self.segments().any(|other| other.depth > segment.depth)
    }

    /// Whether a sweep of the range would remove a key, or correct a segment's earliest deadline.
    pub(super) fn may_have_expired(self, now: Timestamp, hash_of: impl Fn(&[u8]) -> u64) -> bool {
        let has_expired = |entry: &KeyEntry| {
            entry.deadline().is_some_and(|at| at < now) && self.contains(hash_of(entry.key()))
        };
        let mut segments = self.segments().filter(|segment| segment.earliest < now);
        // One expired key in a wide segment must not cause a sweep of each of its ranges.
        segments.any(|segment| {
            !(self.is_shared(segment) && segment.begins_before(self.from))
                || segment.entries_with_deadline().any(has_expired)
        })
    }

    /// One of its segments, in proportion to their eviction candidates in the range.
    pub(super) fn draw_segment(self, rng: &mut Rng, with_deadline: bool) -> &'a TableSegment {
        let Some(child) = self.child else {
            return self.parent;
        };
        let [of_parent, of_child] = [self.parent, child].map(|segment| {
            let candidates = segment.places_for_eviction(with_deadline).count_ones();
            f64::from(candidates) * f64::from(segment.depth).exp2()
        });
        match rng.fraction() * (of_parent + of_child) < of_parent {
            true => self.parent,
            false => child,
        }
    }
}

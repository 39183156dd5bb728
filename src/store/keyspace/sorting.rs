//! Sorts the keys of one database onto the two sides of its table, and splits or joins it there. Moving a key between the sides
//! is not a change of data, so it records no event and changes no version.

use super::names::KeyNamesWalk;
use super::{hash_key, Keyspace};
use crate::table::Side;
use crate::{KeyScope, Timestamp};

/// Bytes of entries and what they own, on each side of the table.
#[derive(Default)]
pub(super) struct EntryBytes([usize; 2]);

impl EntryBytes {
    /// An entry that took `before` bytes now takes `after`.
    #[inline(always)]
    pub fn change(&mut self, side: Side, before: usize, after: usize) {
        self.0[side as usize] = self.0[side as usize] + after - before;
    }

    #[inline]
    pub fn total(&self) -> usize {
        self.0[0] + self.0[1]
    }
}

impl Keyspace {
    /// Sorts segments until `keys_left` is used up. Returns whether the keyspace is sorted.
    pub(crate) fn sort_step(&mut self, keys_left: &mut usize) -> bool {
        let mut misplaced = Vec::new();
        while let Some((side, from)) = self.table.next_unsorted() {
            // Ahead of a capture, sorting would copy the whole table into the capture's buffer.
            let segment = self.table.segment_for(side, from);
            let capture = self.capture.as_ref().zip(segment);
            if *keys_left == 0 || capture.is_some_and(|(it, segment)| it.awaits(segment)) {
                return false;
            }
            let examined = self.table.take_misplaced(side, from, &mut misplaced);
            *keys_left = keys_left.saturating_sub(examined.max(1));
            for entry in misplaced.drain(..) {
                let hash = hash_key(self.seed, entry.key());
                self.capture_key(hash);
                self.entry_bytes.change(side, entry.total_bytes(), 0);
                self.forget_fields(hash, &entry);
                self.compressed.forget(side, entry.boxed());
                self.link(side.other(), hash, entry);
            }
        }
        true
    }

    /// Takes the child's keys out of a sorted keyspace.
    pub(crate) fn split_off(&mut self) -> Keyspace {
        let mut child = Keyspace::new(self.seed, self.limits);
        child.table = self.table.split_off();
        let bytes = std::mem::take(&mut self.entry_bytes.0[Side::Child as usize]);
        child.entry_bytes.change(Side::Parent, 0, bytes);
        child.compressed = self.compressed.split_off();
        child.fields = self.fields.split_off();
        (child.wall_ahead_ms, child.access) = (self.wall_ahead_ms, self.access.clone());
        child.shows_emptied_hashes = self.shows_emptied_hashes;
        child.versions.current = self.versions.current;
        child.versions.history = self.versions.history.clone();
        child.indexed = self.indexed.clone();
        self.void_walks();
        child
    }

    /// Takes out all keys, and a copy of their history.
    pub(crate) fn take_keys(&mut self) -> Keyspace {
        let mut keys = Keyspace::new(self.seed, self.limits);
        self.swap_keys(&mut keys);
        keys.versions.history = self.versions.history.clone();
        keys.indexed = self.indexed.take();
        self.void_walks();
        keys
    }

    /// Adds the keys of `other`. Both tables have one side, and this one then has two; see `KeyTable::attach`.
    pub(crate) fn absorb(&mut self, mut other: Keyspace, moves: KeyScope, branch: Option<u32>) {
        if self.table.len() < other.table.len() {
            self.swap_keys(&mut other);
        }
        self.table.attach(std::mem::take(&mut other.table), moves);
        self.entry_bytes
            .change(Side::Child, 0, other.entry_bytes.total());
        self.compressed.attach(&other.compressed);
        self.fields.attach(std::mem::take(&mut other.fields));
        self.versions.history.join(&other.versions.history, branch);
        let trackers = self.indexed.take().zip(other.indexed.take());
        self.indexed = trackers.and_then(|(own, other)| own.joined(*other));
        self.void_walks();
    }

    /// Adds `shift_ms` to the deadline of every key, and keeps their versions. Those of hash fields are by the wall clock.
    pub(crate) fn shift_deadlines(&mut self, shift_ms: i64) {
        if shift_ms == 0 {
            return;
        }
        let mut keys = Vec::new();
        self.for_each_marked(Timestamp(0), |key, _, marks| {
            keys.extend(marks.deadline.map(|at| (key.to_vec(), at, marks.version)));
        });
        for (key, at, version) in keys {
            self.versions.current = version;
            let shifted = Timestamp(at.0.saturating_add_signed(shift_ms).max(1));
            self.set_deadline(&key, Some(shifted), Timestamp(0));
        }
    }

    fn swap_keys(&mut self, other: &mut Keyspace) {
        std::mem::swap(&mut self.table, &mut other.table);
        std::mem::swap(&mut self.entry_bytes, &mut other.entry_bytes);
        std::mem::swap(&mut self.compressed, &mut other.compressed);
        self.fields.swap(&mut other.fields);
    }

    fn void_walks(&mut self) {
        if let Some(watched) = &mut self.watched {
            watched.names.iter_mut().for_each(KeyNamesWalk::all_changed);
        }
    }
}

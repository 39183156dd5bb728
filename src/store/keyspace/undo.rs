//! A keyspace's part of an [undo log](crate::UndoLog): what its keys were before their first change.
//!
//! Small values are copied. Large collections share their pieces with the copy, and an edit of a large string saves only the
//! bytes that it changes.

use std::ops::Range;

use hashbrown::HashTable;

use super::{is_due, KeyHistory, Keyspace};
use crate::edited_str::EditedStr;
use crate::entry::{KeyEntry, KeyEntryContent, KeyMarks};
use crate::value::{StrRef, Value};
use crate::{Timestamp, WrongType};

/// A longer string is not copied.
const COPIED_BYTES_MAX: usize = 16 << 10;
/// The approximate size of a [`Patch`], without its bytes.
const PATCH_BYTES: usize = 160;

/// The changes of one keyspace, oldest first.
pub(crate) struct KeyspaceUndo {
    changes: Vec<Change>,
    /// The names of their keys.
    names: Vec<u8>,
    /// The positions of the [`Saved::Entry`] changes. Later changes of these keys need no record.
    whole: HashTable<u32>,
    history: KeyHistory,
    patch_bytes: usize,
    /// A patch covers the change that is being made.
    is_patched: bool,
}

struct Change {
    hash: u64,
    name: Range<usize>,
    saved: Saved,
    /// The saved value probably shares most of its memory with the key's, and is therefore quick to free.
    is_shared: bool,
}

enum Saved {
    /// `None` if the key did not exist.
    Entry(Option<KeyEntry>),
    Patch(Box<Patch>),
}

/// A large string, as far as one edit changes it.
struct Patch {
    marks: KeyMarks,
    len: usize,
    ranges: Vec<Range<usize>>,
    /// The contents of the ranges, as far as they are within `len`.
    bytes: Vec<u8>,
}

impl Patch {
    fn of(string: &[u8], marks: KeyMarks, ranges: Vec<Range<usize>>) -> Self {
        let (len, mut bytes) = (string.len(), Vec::new());
        for range in &ranges {
            bytes.extend_from_slice(&string[clipped(range, len)]);
        }
        Self {
            marks,
            len,
            ranges,
            bytes,
        }
    }

    fn write_to(&self, string: &mut Vec<u8>) {
        string.resize(self.len, 0);
        let mut rest = &self.bytes[..];
        for range in self.ranges.iter().map(|it| clipped(it, self.len)) {
            let (bytes, later) = rest.split_at(range.len());
            string[range].copy_from_slice(bytes);
            rest = later;
        }
    }
}

fn clipped(range: &Range<usize>, len: usize) -> Range<usize> {
    range.start.min(len)..range.end.min(len)
}

impl KeyspaceUndo {
    fn has_whole(&self, hash: u64, key: &[u8]) -> bool {
        let is_it = |at: &u32| self.names[self.changes[*at as usize].name.clone()] == *key;
        self.whole.find(hash, is_it).is_some()
    }

    fn push(&mut self, hash: u64, key: &[u8], saved: Saved) {
        if matches!(saved, Saved::Entry(_)) {
            let (at, changes) = (self.changes.len() as u32, &self.changes);
            (self.whole).insert_unique(hash, at, |at| changes[*at as usize].hash);
        }
        let name = self.names.len()..self.names.len() + key.len();
        self.names.extend_from_slice(key);
        self.changes.push(Change {
            hash,
            name,
            saved,
            is_shared: false,
        });
    }
}

impl Drop for KeyspaceUndo {
    fn drop(&mut self) {
        for change in self.changes.drain(..) {
            match change.saved {
                Saved::Entry(Some(entry)) if change.is_shared => entry.free_here(),
                Saved::Entry(Some(entry)) => entry.free(),
                _ => {}
            }
        }
    }
}

impl Keyspace {
    /// Records the following changes. Returns false if it already does.
    pub(crate) fn begin_undo(&mut self) -> bool {
        if self.undo.is_some() {
            return false;
        }
        self.undo = Some(Box::new(KeyspaceUndo {
            changes: Vec::with_capacity(16),
            names: Vec::with_capacity(512),
            whole: HashTable::with_capacity(14),
            history: self.versions.history.clone(),
            patch_bytes: 0,
            is_patched: false,
        }));
        true
    }

    pub(crate) fn end_undo(&mut self) -> Option<Box<KeyspaceUndo>> {
        let mut undo = self.undo.take()?;
        for change in &mut undo.changes {
            let Saved::Entry(Some(old)) = &change.saved else {
                continue;
            };
            let elements = old.value().elements();
            let new = || {
                self.table
                    .find(change.hash, &undo.names[change.name.clone()])
            };
            change.is_shared = elements > 1
                && new()
                    .is_some_and(|(_, it)| it.value().elements().abs_diff(elements) < elements / 2);
        }
        Some(undo)
    }

    /// Like [`Keyspace::edit_str`], for an edit that changes only the bytes in `ranges`, and may pad the string with zeros up to their end.
    #[inline]
    pub fn edit_str_within<R>(
        &mut self,
        key: &[u8],
        now: Timestamp,
        ranges: impl IntoIterator<Item = Range<usize>>,
        edit: impl FnOnce(&mut EditedStr) -> R,
    ) -> Result<R, WrongType> {
        self.patching(key, now, ranges, |it| it.edit_str(key, now, edit))
    }

    /// Runs a change of a key that keeps its value, except for the bytes in `ranges`.
    #[inline(always)]
    pub(super) fn patching<R>(
        &mut self,
        key: &[u8],
        now: Timestamp,
        ranges: impl IntoIterator<Item = Range<usize>>,
        change: impl FnOnce(&mut Self) -> R,
    ) -> R {
        if self.undo.is_some() {
            self.save_patch(key, now, &mut ranges.into_iter());
        }
        let result = change(self);
        if let Some(undo) = &mut self.undo {
            undo.is_patched = false;
        }
        result
    }

    /// Does nothing unless the key holds a large string, and a copy of that would be larger than the patches so far.
    #[inline(never)]
    fn save_patch(
        &mut self,
        key: &[u8],
        now: Timestamp,
        ranges: &mut dyn Iterator<Item = Range<usize>>,
    ) {
        let hash = self.hash(key);
        let (Some(undo), Some((_, entry))) = (&mut self.undo, self.table.find(hash, key)) else {
            return;
        };
        let Some(StrRef::Bytes(string)) = entry.string().filter(|_| !is_due(entry, now)) else {
            return;
        };
        if string.len() > COPIED_BYTES_MAX.max(undo.patch_bytes) && !undo.has_whole(hash, key) {
            let patch = Patch::of(string, entry.marks(), ranges.collect());
            undo.patch_bytes += PATCH_BYTES + patch.bytes.len();
            undo.push(hash, key, Saved::Patch(Box::new(patch)));
            undo.is_patched = true;
        }
    }

    /// Called before `key` is created, changed or removed.
    #[inline(never)]
    pub(super) fn save_key(&mut self, hash: u64, key: &[u8]) {
        let Some(undo) = &mut self.undo else { return };
        if !undo.is_patched && !undo.has_whole(hash, key) {
            let place = self.table.find(hash, key).map(|(place, _)| place);
            let copy = place.map(|place| copy_of(self.table.entry_mut(place)));
            undo.push(hash, key, Saved::Entry(copy));
        }
    }

    /// Moves an entry that was just removed into the undo log. Returns it if it is not needed there.
    pub(super) fn save_removed(
        &mut self,
        hash: u64,
        key: &[u8],
        entry: KeyEntry,
    ) -> Option<KeyEntry> {
        let Some(undo) = self.undo.as_mut().filter(|it| !it.has_whole(hash, key)) else {
            return Some(entry);
        };
        undo.push(hash, key, Saved::Entry(Some(entry)));
        None
    }

    /// Moves all keys into the undo log, before the keyspace is cleared.
    pub(super) fn save_all(&mut self) {
        let Some(mut undo) = self.undo.take() else {
            return;
        };
        let entries = self.table.segments().flat_map(|segment| segment.entries());
        let keys: Vec<Box<[u8]>> = entries.map(|entry| entry.key().into()).collect();
        let removals = self.versions.history.removals;
        for key in keys {
            let hash = self.hash(&key);
            if !undo.has_whole(hash, &key) {
                let entry = self.exchange_entry(hash, &key, None);
                undo.push(hash, &key, Saved::Entry(entry));
            }
        }
        self.versions.history.removals = removals;
        self.undo = Some(undo);
    }

    /// Exchanges the recorded state with the present one. That undoes the changes, or with `is_redo` makes them again.
    pub(crate) fn exchange_with(&mut self, undo: &mut KeyspaceUndo, is_redo: bool) {
        let (history, count) = (self.take_history(), undo.changes.len());
        for at in 0..count {
            let change = &mut undo.changes[if is_redo { at } else { count - 1 - at }];
            let (hash, key) = (change.hash, &undo.names[change.name.clone()]);
            self.note_change(key);
            match &mut change.saved {
                Saved::Entry(entry) => *entry = self.exchange_entry(hash, key, entry.take()),
                Saved::Patch(patch) => self.exchange_patch(hash, key, patch),
            }
        }
        self.versions.history = std::mem::replace(&mut undo.history, history);
    }

    fn exchange_entry(&mut self, hash: u64, key: &[u8], new: Option<KeyEntry>) -> Option<KeyEntry> {
        self.capture_key(hash);
        let place = self.table.find(hash, key).map(|(place, _)| place);
        let old = place.map(|place| self.unlink(hash, place));
        if let Some(new) = new {
            self.link(self.table.side_for(key), hash, new);
        }
        old
    }

    fn exchange_patch(&mut self, hash: u64, key: &[u8], patch: &mut Patch) {
        const IS_STRING: &str = "the key is as the edit has found or left it";
        self.capture_key(hash);
        let (place, _) = self.table.find(hash, key).expect(IS_STRING);
        let side = self.table.side_of(place);
        let entry = self.table.entry_mut(place);
        let marks = entry.marks();
        let value = entry.boxed_mut().expect(IS_STRING);
        let bytes_before = value.total_bytes();
        let Value::Str(string) = value.own() else {
            unreachable!("{IS_STRING}")
        };
        let present = Patch::of(string, marks, patch.ranges.clone());
        patch.write_to(string);
        (self.entry_bytes).change(side, bytes_before, value.total_bytes());
        self.remake(place, key, patch.marks);
        *patch = present;
    }
}

fn copy_of(entry: &mut KeyEntry) -> KeyEntry {
    let boxed = entry.boxed_mut().map(|value| {
        let is_string = matches!(value, Value::Str(_) | Value::Compressed(_));
        if is_string && value.total_bytes() > COPIED_BYTES_MAX {
            value.share();
        }
        Box::new(value.clone())
    });
    let content = boxed.map(KeyEntryContent::Boxed);
    let content = (content.or_else(|| entry.unboxed_content())).expect("it is not boxed");
    KeyEntry::new(entry.key(), content, entry.marks(), entry.access())
}

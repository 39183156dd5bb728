//! One database of one group: keys, values, expiry times and memory accounting. Every change of data goes through here.
//! It knows nothing of commands or RESP, and uses no clock or randomness.
//!
//! An expired key reads as absent. It is removed only by a method that takes `&mut self`, which only `apply` can call
//! (invariant 3).

mod ahead;
mod compression;
mod creations;
mod edit;
mod edit_str;
mod eviction;
mod expiry;
mod fields;
mod held;
mod history;
mod indexed;
mod items;
mod key_events;
mod names;
mod partial_clear;
mod propagation;
mod sorting;
mod strings;
mod tombstones;
mod traces;
mod undo;
mod versions;
mod walks;
mod watched;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use super::access::{AccessClock, AccessHistory};
use super::capture::KeyspaceCapture;
use super::container::Container;
use super::entry::split::SPLIT_BYTES;
use super::entry::{KeyEntry, KeyEntryContent, KeyMarks};
use super::freeing::free_table;
use super::sip::{hash_key, HashSeed};
use super::table::{KeyCounts, KeyTable, Side, SlotOf, TablePosition};
use super::value::{StrRef, Value, ValueRef};
use super::{Hash, Limits, Timestamp, WrongType};
use crate::deferral::has_passed;
use crate::shared_lookups::{known_hash, KnownHash};

pub use ahead::BegunLookup;
pub use edit::Edit;
pub use eviction::{AccessReport, EvictionCandidate};
pub use held::{DetachedValue, StringForm};
pub use history::{HistoryPosition, KeyHistory};
pub use indexed::SharedDocument;
pub use items::Item;
pub use key_events::{EventFilter, KeyEvents, KeyspaceEvent};
pub use names::NamesStep;
pub use propagation::{PropagatedCommands, TouchedKeys};
pub(crate) use tombstones::Tombstones;
pub(crate) use undo::KeyspaceUndo;
pub use versions::KeyState;

/// What a write does to the expiry time of the key that it replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// The key does not expire.
    None,
    /// The expiry time is unchanged (SET KEEPTTL, APPEND, INCR).
    Keep,
    At(Timestamp),
}

/// The metadata that a write stores with the value: the expiry time and the memcached flags.
type WriteMetadata = (Deadline, u64);

// Several threads read a keyspace at once. No `unsafe impl` covers it, so a field with a `Cell` fails
// here.
const _: () = {
    const fn is_thread_safe<T: Send + Sync>() {}
    is_thread_safe::<Keyspace>();
    is_thread_safe::<crate::Databases>();
};

/// One database of one group. Commands alternate between many of them, so the fields are ordered for
/// a lookup to touch only the first two cache lines.
///
/// It is `Sync`. Read handlers get `&Keyspace` and may run on several threads at once, so whatever a
/// read records is atomic, locked or thread-local:
///
/// ```
/// # use ringfort_store::{BegunLookup, Keyspace, Timestamp};
/// fn handler(keyspace: &Keyspace, key: &[u8], begun: BegunLookup) -> bool {
///     keyspace.expect_read(key, begun, |keyspace| keyspace.contains(key, Timestamp(0)))
/// }
/// ```
///
/// State that belongs to one command needs `&mut`, and is out of a read handler's reach:
///
/// ```compile_fail,E0596
/// # use ringfort_store::{BegunLookup, Keyspace, Timestamp};
/// fn handler(keyspace: &Keyspace, key: &[u8], begun: BegunLookup) -> bool {
///     keyspace.expect(key, begun, |keyspace| keyspace.contains(key, Timestamp(0)))
/// }
/// ```
#[repr(C, align(64))]
pub struct Keyspace {
    /// The key of the running write; see [`Keyspace::expect`].
    expected: KnownHash,
    pub(super) table: KeyTable,
    hits: AtomicU64,
    pub(super) capture: Option<Box<KeyspaceCapture>>,
    pub(super) watched: Option<Box<watched::AwaitedKeys>>,
    pub access: AccessClock,
    pub(super) listed_for: crate::databases::ListedFor,
    /// Bytes of entries and what they own, table excluded.
    entry_bytes: sorting::EntryBytes,
    indexed: Option<Box<indexed::IndexTracker>>,
    undo: Option<Box<KeyspaceUndo>>,
    misses: AtomicU64,
    pub(super) versions: versions::Versions,
    /// The number of keys removed because they had expired.
    expired: u64,
    seed: HashSeed,
    limits: Limits,
    /// See [`super::wall`].
    pub(super) wall_ahead_ms: i64,
    /// See [`Databases::show_emptied_hashes`](crate::Databases::show_emptied_hashes).
    pub(super) shows_emptied_hashes: bool,
    /// Values passed in memory to the next command; see [`Keyspace::give`].
    pub(super) given: BTreeMap<Vec<u8>, DetachedValue>,
    /// In a copy of some keys of a database: what is known of its other keys.
    pub(super) uncopied: Option<Box<UncopiedKeys>>,
    /// The index of hashes with expiring fields.
    fields: fields::FieldDeadlines,
    eviction: eviction::EvictionState,
    compressed: compression::CompressedBySide,
    splits_strings: bool,
}

/// See [`crate::Databases::set_uncopied`].
#[derive(Default)]
pub(super) struct UncopiedKeys {
    pub counts: KeyCounts,
    /// Of all keys that have a TTL.
    pub ttl_ms_mean: u64,
    pub names: Vec<Vec<u8>>,
}

impl Keyspace {
    /// `seed` keys the hash function. It must be the same on all replicas of a cluster, and unknown to clients.
    pub fn new(seed: HashSeed, limits: Limits) -> Self {
        Self {
            table: KeyTable::new(),
            seed,
            limits,
            entry_bytes: sorting::EntryBytes::default(),
            capture: None,
            indexed: None,
            undo: None,
            access: AccessClock::default(),
            listed_for: crate::databases::ListedFor::default(),
            expected: KnownHash::NONE,
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            versions: versions::Versions::default(),
            expired: 0,
            watched: None,
            wall_ahead_ms: 0,
            shows_emptied_hashes: false,
            given: BTreeMap::new(),
            uncopied: None,
            fields: fields::FieldDeadlines::default(),
            eviction: eviction::EvictionState::default(),
            compressed: compression::CompressedBySide::default(),
            splits_strings: true,
        }
    }

    /// A keyspace for the store's own records, which are borrowed as one slice.
    pub(super) fn for_records(seed: HashSeed, limits: Limits) -> Box<Self> {
        let mut keyspace = Box::new(Self::new(seed, limits));
        keyspace.splits_strings = false;
        keyspace
    }

    #[inline]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// The number of keys in the database, of which this may be a [partial copy](crate::Databases::set_uncopied).
    pub fn total_keys(&self) -> usize {
        self.len()
            + self
                .uncopied
                .as_ref()
                .map_or(0, |it| it.counts.keys as usize)
    }

    /// Like [`Keyspace::total_keys`], with those that expire.
    pub fn total_counts(&self) -> KeyCounts {
        let others = self.uncopied.as_ref().map(|it| it.counts);
        let others = others.unwrap_or_default();
        KeyCounts {
            keys: self.len() as u64 + others.keys,
            with_deadline: self.len_with_deadline() as u64 + others.with_deadline,
            with_timed_fields: self.len_with_field_deadline() as u64 + others.with_timed_fields,
        }
    }

    /// The names of the listed keys that a partial copy lacks.
    pub fn uncopied_names(&self) -> &[Vec<u8>] {
        self.uncopied.as_ref().map_or(&[], |it| &it.names)
    }

    // ---- reading -------------------------------------------------------------------------------------

    /// The value of `key`; counts a hit or miss and marks the key as used.
    #[inline]
    pub fn get(&self, key: &[u8], now: Timestamp) -> Option<ValueRef<'_>> {
        self.lookup_entry(key, now).map(|entry| entry.value())
    }

    /// Finds the entry for [`Keyspace::get`]. A reference is returned in a register, whereas a value returned through
    /// memory would stall the reader on the stores of its parts.
    fn lookup_entry(&self, key: &[u8], now: Timestamp) -> Option<&KeyEntry> {
        let found = self.find_live(key, now);
        self.count_key_lookup(key, found.is_some());
        if let Some(entry) = found {
            self.note_read(entry, now);
        }
        found
    }

    /// The value of `key`, without counting a hit or recording an access (DEBUG, writes); see [`Keyspace::count_lookup`].
    #[inline]
    pub fn peek(&self, key: &[u8], now: Timestamp) -> Option<ValueRef<'_>> {
        self.find_live(key, now).map(|entry| entry.value())
    }

    /// Whether `key`, which has this hash, is stored, even if it has expired.
    #[inline]
    pub fn stores(&self, hash: u64, key: &[u8]) -> bool {
        self.table.find(hash, key).is_some()
    }

    #[inline]
    pub fn contains(&self, key: &[u8], now: Timestamp) -> bool {
        !self.is_empty() && self.find_live(key, now).is_some()
    }

    /// [`Keyspace::get`] for commands that work on strings.
    #[inline(always)]
    pub fn get_str(&self, key: &[u8], now: Timestamp) -> Result<Option<StrRef<'_>>, WrongType> {
        let entry = self.lookup_entry(key, now);
        entry.map(|it| it.string().ok_or(WrongType)).transpose()
    }

    /// Like [`Keyspace::get_str`], without counting a hit or recording an access. For writes that read first.
    #[inline]
    pub fn peek_str(&self, key: &[u8], now: Timestamp) -> Result<Option<StrRef<'_>>, WrongType> {
        let entry = self.find_live(key, now);
        entry.map(|it| it.string().ok_or(WrongType)).transpose()
    }

    /// [`Keyspace::get`] for commands that work on one container type: `keyspace.get_as::<List>(key, now)?`.
    pub fn get_as<T: Container>(
        &self,
        key: &[u8],
        now: Timestamp,
    ) -> Result<Option<&T>, WrongType> {
        self.lookup_entry(key, now).map(container_in).transpose()
    }

    /// Like [`Keyspace::get_as`], without counting a hit or recording an access.
    pub fn peek_as<T: Container>(
        &self,
        key: &[u8],
        now: Timestamp,
    ) -> Result<Option<&T>, WrongType> {
        self.find_live(key, now).map(container_in).transpose()
    }

    /// The expiry time of `key`. The outer `None` means that there is no such key.
    pub fn deadline(&self, key: &[u8], now: Timestamp) -> Option<Option<Timestamp>> {
        self.find_live(key, now).map(|entry| entry.deadline())
    }

    /// The access history of `key`.
    pub fn access_of(&self, key: &[u8], now: Timestamp) -> Option<AccessHistory> {
        self.find_live(key, now).map(|entry| entry.access())
    }

    pub fn set_access_of(&self, key: &[u8], access: AccessHistory, now: Timestamp) {
        if let Some(entry) = self.find_live(key, now) {
            entry.set_access(access);
        }
    }

    /// The name that OBJECT ENCODING returns.
    pub fn encoding(&self, key: &[u8], now: Timestamp) -> Option<&'static str> {
        let entry = self.find_live(key, now)?;
        Some(entry.value().encoding(entry.is_raw()))
    }

    /// The memory used by `key` and its value, excluding its table slot (MEMORY USAGE).
    pub fn key_bytes(&self, key: &[u8], now: Timestamp) -> Option<usize> {
        let entry = self.find_live(key, now)?;
        Some(entry.total_bytes())
    }

    /// The number of keys, including expired ones that are not removed yet (as DBSIZE counts).
    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn is_empty(&self) -> bool {
        self.table.len() == 0
    }

    /// The number of keys with an expiry time.
    pub fn len_with_deadline(&self) -> usize {
        self.table.with_deadline()
    }

    /// The keys in these inclusive ranges of slots. `None` while a large keyspace is being counted, which each call advances.
    pub fn count_in(&self, slots: &[(u16, u16)], slot_of: SlotOf) -> Option<KeyCounts> {
        self.table.count_in(slots, slot_of, self.seed)
    }

    /// The mean TTL of the keys that have one, in milliseconds, estimated from a sample.
    pub fn ttl_ms_mean(&self, now: Timestamp) -> u64 {
        const RANGES_SAMPLED: usize = 8;
        if let Some(uncopied) = self
            .uncopied
            .as_ref()
            .filter(|it| it.counts.with_deadline > 0)
        {
            return uncopied.ttl_ms_mean;
        }
        if self.len_with_deadline() == 0 {
            return 0;
        }
        let first = self.table.range_from(0);
        let ranges = std::iter::successors(first, |range| self.table.range_from(range.next?));
        let deadlines = (ranges.take(RANGES_SAMPLED))
            .flat_map(|range| range.segments())
            .flat_map(|segment| segment.entries_with_deadline())
            .filter_map(|entry| entry.deadline());
        let (sum, count) = deadlines.fold((0u64, 0u64), |(sum, count), at| {
            (
                sum.saturating_add(self.limits.shown_deadline(at).0.saturating_sub(now.0)),
                count + 1,
            )
        });
        sum.checked_div(count).unwrap_or(0)
    }

    /// The memory used by all keys, values, the table and search indexes, by allocator size class.
    pub fn bytes(&self) -> usize {
        let indexes = self.fields.heap_bytes() + self.eviction.ghost.heap_bytes();
        self.with_index_share(self.entry_bytes.total()) + self.table.heap_bytes() + indexes
    }

    /// Adds to the bytes of entries their share of the search indexes.
    #[inline]
    fn with_index_share(&self, bytes: usize) -> usize {
        bytes + self.indexed.as_ref().map_or(0, |it| it.share_of(bytes))
    }

    /// Hits, misses and expired keys since the last call.
    pub fn take_counts(&mut self) -> (u64, u64, u64) {
        (
            std::mem::take(self.hits.get_mut()),
            std::mem::take(self.misses.get_mut()),
            std::mem::take(&mut self.expired),
        )
    }

    // ---- writing -------------------------------------------------------------------------------------

    /// Sets `key` to a value of any type, replacing any existing one. An empty container that cannot be stored removes
    /// the key.
    pub fn set(&mut self, key: &[u8], value: Value, deadline: Deadline, now: Timestamp) {
        match value {
            Value::Str(bytes) if bytes.len() < SPLIT_BYTES.end => {
                self.set_str(key, &bytes, deadline, now);
            }
            value if !value.keeps_its_key() => self.empty(key, now),
            container => self.put_other(
                key,
                KeyEntryContent::Boxed(Box::new(container)),
                (deadline, 0),
                now,
            ),
        }
    }

    /// Removes `key`; false if there was none.
    pub fn remove(&mut self, key: &[u8], now: Timestamp) -> bool {
        let hash = self.hash(key);
        let Some(place) = self.prepare(hash, key, now) else {
            return false;
        };
        self.remove_at(hash, place);
        true
    }

    /// Sets or clears the expiry time; false if there is no such key. A time at or before `now` does not remove the
    /// key. That is up to the caller (EXPIRE deletes it).
    pub fn set_deadline(
        &mut self,
        key: &[u8],
        deadline: Option<Timestamp>,
        now: Timestamp,
    ) -> bool {
        self.patching(key, now, [], |it| it.change_deadline(key, deadline, now))
    }

    fn change_deadline(&mut self, key: &[u8], deadline: Option<Timestamp>, now: Timestamp) -> bool {
        let hash = self.hash(key);
        let Some(place) = self.prepare(hash, key, now) else {
            return false;
        };
        self.stamp_edit(hash, place);
        let entry = self.table.entry_mut(place);
        let had = entry.deadline().is_some();
        if entry.set_deadline_in_place(deadline) {
            self.table.after_deadline_change(place, had, deadline);
            return true;
        }
        let marks = KeyMarks {
            deadline,
            ..entry.marks()
        };
        self.remake(place, key, marks);
        true
    }

    /// Removes everything.
    pub fn clear(&mut self) {
        self.note_all_changed();
        self.save_all();
        self.versions.note_removal();
        let emptied = self.table.emptied();
        let table = std::mem::replace(&mut self.table, emptied);
        self.entry_bytes = sorting::EntryBytes::default();
        self.compressed = compression::CompressedBySide::default();
        self.uncopied = None;
        self.fields.clear();
        self.eviction.ghost.clear();
        match &mut self.capture {
            Some(capture) => {
                self.table.born_in = table.born_in;
                capture.set_aside(table);
            }
            None => free_table(table),
        }
    }

    // ---- inner ---------------------------------------------------------------------------------------

    /// The keyed hash that orders the keyspace (SipHash-1-3).
    #[inline(always)]
    pub fn hash(&self, key: &[u8]) -> u64 {
        match self.expected.of(key) {
            Some(hash) => hash,
            None => self.compute_hash(key),
        }
    }

    #[inline(never)]
    fn compute_hash(&self, key: &[u8]) -> u64 {
        known_hash(self, key).unwrap_or_else(|| hash_key(self.seed, key))
    }

    #[inline]
    fn find_live(&self, key: &[u8], now: Timestamp) -> Option<&KeyEntry> {
        let (_, entry) = self.table.find(self.hash(key), key)?;
        Some(entry).filter(|entry| !self.has_expired(entry, now))
    }

    /// Prepares a change of `key`: a running snapshot or undo log copies it first, and an expired key is removed.
    #[inline]
    fn prepare(&mut self, hash: u64, key: &[u8], now: Timestamp) -> Option<TablePosition> {
        self.copy_key(hash, key);
        let (place, entry) = self.table.find(hash, key)?;
        self.begin_change(
            hash,
            key,
            place,
            self.has_expired(entry, now).then_some(now),
        )
    }

    #[inline(always)]
    fn begin_change(
        &mut self,
        hash: u64,
        key: &[u8],
        place: TablePosition,
        expired_by: Option<Timestamp>,
    ) -> Option<TablePosition> {
        self.note_change(key);
        if let Some(now) = expired_by {
            self.remove_expired(hash, key, place, now);
            return None;
        }
        Some(place)
    }

    #[cold]
    fn remove_expired(&mut self, hash: u64, key: &[u8], place: TablePosition, now: Timestamp) {
        let entry = self.table.entry(place);
        let fields = container_in::<Hash>(entry).ok().map(Hash::len);
        let fields = fields.filter(|_| !is_due(entry, now));
        self.remove_at(hash, place);
        if let Some(fields) = fields {
            self.count_expired_fields(fields);
            self.note_event(key, KeyspaceEvent::FieldsExpired);
            return self.note_event(key, KeyspaceEvent::EmptiedByExpiry);
        }
        self.expired += 1;
        self.note_event(key, KeyspaceEvent::Expired);
    }

    #[inline(always)]
    fn has_expired(&self, entry: &KeyEntry, now: Timestamp) -> bool {
        is_due(entry, now) || self.field_clock().has_emptied(entry, now)
    }

    /// Must precede every change of a key by a command.
    #[inline(always)]
    fn copy_key(&mut self, hash: u64, key: &[u8]) {
        self.capture_key(hash);
        if self.undo.is_some() {
            self.save_key(hash, key);
        }
    }

    #[inline]
    fn capture_key(&mut self, hash: u64) {
        if let Some(capture) = &mut self.capture {
            (self.table).for_segments_of(hash, |segment| capture.before_change(segment, hash));
        }
    }

    fn remove_at(&mut self, hash: u64, place: TablePosition) {
        self.unlink(hash, place).free();
    }

    /// Takes an entry out of the table and the accounting. The caller frees it.
    #[inline]
    fn unlink(&mut self, hash: u64, place: TablePosition) -> KeyEntry {
        let side = self.table.side_of(place);
        let entry = self.table.remove(place);
        self.versions.note_removal();
        self.forget_fields(hash, &entry);
        self.compressed.forget(side, entry.boxed());
        self.entry_bytes.change(side, entry.total_bytes(), 0);
        entry
    }

    #[inline(always)]
    fn put(
        &mut self,
        key: &[u8],
        content: KeyEntryContent<'_>,
        metadata: WriteMetadata,
        now: Timestamp,
    ) {
        let hash = self.hash(key);
        let found = self.prepare(hash, key, now);
        self.put_found(found, hash, key, content, metadata, now);
    }

    /// A non-inlined [`Keyspace::put`].
    fn put_other(
        &mut self,
        key: &[u8],
        content: KeyEntryContent<'_>,
        metadata: WriteMetadata,
        now: Timestamp,
    ) {
        self.put(key, content, metadata, now);
    }

    /// Like [`Keyspace::put`], with the result of a preceding [`Keyspace::prepare`] as `found`.
    #[inline(always)]
    fn put_found(
        &mut self,
        found: Option<TablePosition>,
        hash: u64,
        key: &[u8],
        content: KeyEntryContent<'_>,
        (deadline, item_flags): WriteMetadata,
        now: Timestamp,
    ) {
        let deadline = match (deadline, found) {
            (Deadline::At(at), _) => Some(at),
            (Deadline::Keep, Some(place)) => self.table.entry(place).deadline(),
            _ => None,
        };
        let marks = KeyMarks {
            deadline,
            item_flags,
            version: self.versions.current,
        };
        let Some(place) = found else {
            return self.put_new(hash, key, content, marks, now);
        };
        let old = self.table.entry_mut(place);
        let access = self.access.replaced(old.access(), now);
        let had = old.deadline();
        if !old.overwrite_in_place(&content, marks) {
            return self.exchange(hash, place, key, content, marks, access);
        }
        old.set_access(access);
        if had != deadline {
            self.table
                .after_deadline_change(place, had.is_some(), deadline);
        }
    }

    #[inline(never)]
    fn put_new(
        &mut self,
        hash: u64,
        key: &[u8],
        content: KeyEntryContent<'_>,
        marks: KeyMarks,
        now: Timestamp,
    ) {
        self.note_change(key);
        self.note_event(key, KeyspaceEvent::New);
        self.versions.note_creation(hash);
        let entry = KeyEntry::new(key, content, marks, self.first_access(hash, now));
        self.link(self.table.side_for(key), hash, entry);
    }

    /// Adds an entry to the table and the accounting.
    #[inline(always)]
    fn link(&mut self, side: Side, hash: u64, entry: KeyEntry) {
        self.entry_bytes.change(side, 0, entry.total_bytes());
        self.note_fields(side, hash, &entry);
        self.compressed.note(side, entry.boxed());
        let seed = self.seed;
        (self.table).insert(side, hash, entry, |key| hash_key(seed, key));
    }

    #[inline(never)]
    fn exchange(
        &mut self,
        hash: u64,
        place: TablePosition,
        key: &[u8],
        content: KeyEntryContent<'_>,
        marks: KeyMarks,
        access: AccessHistory,
    ) {
        let entry = KeyEntry::new(key, content, marks, access);
        let (old, side) = (self.table.entry(place), self.table.side_of(place));
        (self.entry_bytes).change(side, old.total_bytes(), entry.total_bytes());
        self.compressed.forget(side, old.boxed());
        self.compressed.note(side, entry.boxed());
        let bounds = [old, &entry].map(fields::deadline_bound);
        if bounds[0] != bounds[1] {
            self.change_bound((hash, place), bounds[0], bounds[1]);
        }
        self.table.replace(place, entry).free();
    }
}

impl Drop for Keyspace {
    fn drop(&mut self) {
        if !self.is_empty() {
            free_table(std::mem::take(&mut self.table));
        }
    }
}

/// The container of this type that an entry holds.
#[inline]
fn container_in<T: Container>(entry: &KeyEntry) -> Result<&T, WrongType> {
    entry.boxed().and_then(T::of).ok_or(WrongType)
}

/// Whether the entry has expired. As in Redis, a key is still alive during the millisecond of its expiry time.
#[inline]
pub(super) fn is_due(entry: &KeyEntry, now: Timestamp) -> bool {
    matches!(entry.deadline(), Some(at) if has_passed(at, now))
}

#[cfg(test)]
mod tests;

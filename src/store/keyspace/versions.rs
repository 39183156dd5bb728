//! Key versions, which WATCH, memcached's CAS and optimistic transactions compare. They are
//! replicated data: snapshots carry them and digests include them.
//!
//! Each write in the log has a random, non-zero 32-bit version, and every key that it changes
//! stores that. A missing key stores nothing, so WATCH gives it a tombstone, and the keyspace also remembers the hashes of the
//! keys that were created last. Before semantics version 6 all versions are 0.
//!
//! A stream has a second version for its consumer groups and other metadata. Transactions on
//! copies compare both, and WATCH only the key's.

use std::collections::BTreeMap;
use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use super::history::{HistoryPosition, KeyHistory};
use super::Keyspace;
use crate::entry::KeyEntry;
use crate::table::TablePosition;
use crate::{Timestamp, Value, ValueRef};

/// The version state of one keyspace.
#[derive(Default)]
pub(crate) struct Versions {
    /// The version of the running write.
    pub current: u32,
    /// The hash and previous version of the last key that the running write has opened for editing.
    edited: Option<(u64, u32)>,
    /// The running write has reported a keyspace event.
    pub(super) has_notified: bool,
    pub history: KeyHistory,
    /// The hashes of the keys that prepared transactions will write, with their counts. Expiry and
    /// eviction spare these keys.
    pub pins: BTreeMap<u64, u32>,
}

/// What WATCH remembers of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The expiry time is included because memcached's `touch` keeps the version.
    Present {
        version: u32,
        deadline: Option<Timestamp>,
    },
    Missing(HistoryPosition),
}

impl Versions {
    /// The version that WATCH and stamps see. A swap of databases changes it for all keys.
    fn seen_in(&self, entry: &KeyEntry) -> u32 {
        entry.version().wrapping_add(self.history.swaps)
    }

    #[inline]
    pub(super) fn note_creation(&mut self, hash: u64) {
        if self.current != 0 {
            self.history.note_creation(hash as u32);
        }
    }

    #[inline]
    pub(crate) fn note_removal(&mut self) {
        let removals = &mut self.history.removals;
        *removals = removals.wrapping_add(u32::from(self.current != 0));
    }

    pub(crate) fn note_swap(&mut self) {
        self.note_removal();
        let swaps = &mut self.history.swaps;
        *swaps = swaps.wrapping_add(u32::from(self.current != 0));
    }

    #[inline]
    pub(super) fn is_pinned(&self, hash: u64) -> bool {
        !self.pins.is_empty() && self.pins.contains_key(&hash)
    }
}

impl Keyspace {
    /// Sets the version of the following writes, and returns the previous one. With 0 they leave
    /// no history.
    #[inline]
    pub fn use_version(&mut self, version: u32) -> u32 {
        std::mem::replace(&mut self.versions.current, version)
    }

    /// See [`Databases::has_versions`](crate::Databases::has_versions).
    pub fn has_versions(&self) -> bool {
        self.versions.current != 0
    }

    /// Gives the entry at `place` the current version, in a way that can be undone.
    #[inline]
    pub(super) fn stamp_edit(&mut self, hash: u64, place: TablePosition) {
        let (entry, versions) = (self.table.entry_mut(place), &mut self.versions);
        if entry.version() != versions.current {
            versions.edited = Some((hash, entry.version()));
            entry.set_version(versions.current);
        }
    }

    /// Starts a write command.
    #[inline(always)]
    pub fn begin_write(&mut self) {
        (self.versions.edited, self.versions.has_notified) = (None, false);
    }

    /// Whether the running write has opened a key for editing without reporting a keyspace event.
    /// The caller decides whether that key was changed.
    #[inline(always)]
    pub fn has_silent_edit(&self) -> bool {
        self.versions.edited.is_some() && !self.versions.has_notified
    }

    /// Restores the version of `key`, because the running write has left it unchanged.
    pub fn undo_edit(&mut self, key: &[u8]) {
        let hash = self.hash(key);
        if let Some((_, version)) = self.versions.edited.take().filter(|it| it.0 == hash) {
            self.set_version(key, version);
        }
    }

    /// Overwrites the version of a key that the running write has changed or just loaded.
    pub fn set_version(&mut self, key: &[u8], version: u32) {
        if let Some((place, _)) = self.table.find(self.hash(key), key) {
            self.table.entry_mut(place).set_version(version);
        }
    }

    /// The state of a key, for [`Keyspace::is_unchanged`].
    pub fn key_state(&self, key: &[u8], now: Timestamp) -> KeyState {
        // A state is compared where no key is hidden.
        let _scope = self.limits.read_as_source();
        match self.find_live(key, now) {
            Some(entry) => KeyState::Present {
                version: self.versions.seen_in(entry),
                deadline: entry.deadline(),
            },
            None => KeyState::Missing(self.versions.history.position()),
        }
    }

    /// The version of a stream's metadata, 0 for other types, and `None` if the key is missing.
    pub fn metadata_version(&self, key: &[u8], now: Timestamp) -> Option<u32> {
        self.find_live(key, now).map(metadata_version_of)
    }

    /// See [`Databases::key_stamp`](crate::Databases::key_stamp). `number` is that of this database.
    pub(crate) fn key_stamp(&self, number: u16, key: &[u8], now: Timestamp) -> u64 {
        let Some(entry) = self.find_live(key, now) else {
            return 0;
        };
        let version = self.versions.seen_in(entry);
        let mut hasher = SipHasher13::new();
        hasher.write(&(u64::from(number) << 32 | u64::from(version)).to_le_bytes());
        hasher.write(&entry.deadline().map_or(0, |at| at.0).to_le_bytes());
        // Without a metadata version, the stamp equals that of released nodes.
        match metadata_version_of(entry) {
            0 => {}
            version => hasher.write(&version.to_le_bytes()),
        }
        hasher.finish()
    }

    /// Whether a key has been neither written nor removed since it was in `state`.
    pub fn is_unchanged(&self, key: &[u8], state: KeyState, now: Timestamp) -> bool {
        let KeyState::Missing(since) = state else {
            return self.key_state(key, now) == state;
        };
        let _scope = self.limits.read_as_source();
        let (hash, history) = (self.hash(key), &self.versions.history);
        match self.table.find(hash, key) {
            Some((_, entry)) if !self.has_expired(entry, now) => false,
            found => !history.may_have_existed(hash as u32, since, found.is_some()),
        }
    }

    /// Gives a key of this slot a tombstone, if it is missing.
    pub fn put_tombstone(&mut self, key: &[u8], slot: u16, now: Timestamp) {
        if self.find_live(key, now).is_none() {
            let (hash, id) = (self.hash(key), self.versions.current);
            self.versions.history.tombstones.put(hash, slot, id);
        }
    }

    /// After a swap of databases: the keys with tombstones that it has brought here count as created.
    pub fn note_arrivals(&mut self, now: Timestamp) {
        let mut hashes = Vec::from_iter(self.versions.history.tombstones.hashes());
        hashes.retain(|&hash| {
            (self.table.candidates(hash))
                .any(|it| self.hash(it.key()) == hash && !self.has_expired(it, now))
        });
        hashes.sort_unstable();
        (hashes.into_iter()).for_each(|hash| self.versions.note_creation(hash));
    }

    /// The id of a missing key's tombstone, unless that may be dropped soon.
    pub fn lasting_tombstone(&self, key: &[u8]) -> Option<u32> {
        let found = self.versions.history.tombstones.get(self.hash(key) as u32);
        found.and_then(|(id, is_young)| is_young.then_some(id))
    }

    /// Whether a key has been missing since it got the tombstone with this id. If not, it may still have been.
    pub fn has_tombstone(&self, key: &[u8], id: u32) -> bool {
        let found = self.versions.history.tombstones.get(self.hash(key) as u32);
        found.is_some_and(|it| it.0 == id)
    }

    /// Whether a prepared transaction will write the key.
    pub fn is_pinned(&self, key: &[u8]) -> bool {
        !self.versions.pins.is_empty() && self.versions.is_pinned(self.hash(key))
    }

    /// An empty keyspace for a write that is applied on another thread. Its history is then
    /// passed to [`Keyspace::append_history`].
    pub fn for_offloaded_write(&self) -> Keyspace {
        let mut keyspace = self.elsewhere();
        keyspace.seed = self.seed;
        keyspace.versions.history.tombstones = self.versions.history.tombstones.clone();
        keyspace
    }

    /// An empty keyspace in which copies of keys, with their versions, can be checked for changes.
    pub fn for_offloaded_guards(&self) -> Keyspace {
        let mut keyspace = self.for_offloaded_write();
        keyspace.versions.history = self.versions.history.clone();
        keyspace
    }

    pub fn take_history(&mut self) -> KeyHistory {
        std::mem::take(&mut self.versions.history)
    }

    pub fn append_history(&mut self, later: KeyHistory) {
        self.versions.history.append(later);
    }
}

fn metadata_version_of(entry: &KeyEntry) -> u32 {
    match entry.boxed().map(Value::as_value_ref) {
        Some(ValueRef::Stream(stream)) => stream.metadata_version,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::creations::CREATIONS_MAX;
    use crate::{Deadline, Limits};

    const NOW: Timestamp = Timestamp(1_000);

    fn keyspace() -> Keyspace {
        Keyspace::new((1, 2), Limits::default())
    }

    fn set(keyspace: &mut Keyspace, key: &str, deadline: Deadline) {
        keyspace.versions.current += 1;
        keyspace.set_str(key.as_bytes(), b"v", deadline, NOW);
    }

    #[test]
    fn a_write_of_the_same_value_is_a_change() {
        let mut keyspace = keyspace();
        set(&mut keyspace, "k", Deadline::None);
        let state = keyspace.key_state(b"k", NOW);
        set(&mut keyspace, "other", Deadline::None);
        assert!(keyspace.is_unchanged(b"k", state, NOW));
        set(&mut keyspace, "k", Deadline::None);
        assert!(!keyspace.is_unchanged(b"k", state, NOW));
    }

    #[test]
    fn a_missing_key_that_came_and_went_has_changed() {
        let mut keyspace = keyspace();
        let state = keyspace.key_state(b"k", NOW);
        set(&mut keyspace, "other", Deadline::None);
        keyspace.remove(b"other", NOW);
        assert!(keyspace.is_unchanged(b"k", state, NOW));
        set(&mut keyspace, "k", Deadline::None);
        keyspace.remove(b"k", NOW);
        assert!(!keyspace.is_unchanged(b"k", state, NOW));
    }

    #[test]
    fn a_tombstone_lasts_until_its_key_is_created_here_or_by_an_offloaded_write() {
        let mut keyspace = keyspace();
        keyspace.use_version(7);
        for key in ["k", "large", "untouched"] {
            keyspace.put_tombstone(key.as_bytes(), 0, NOW);
        }
        let mut offloaded = keyspace.for_offloaded_write();
        set(&mut offloaded, "large", Deadline::None);
        for number in 0..CREATIONS_MAX {
            set(&mut offloaded, &number.to_string(), Deadline::None);
        }
        keyspace.append_history(offloaded.take_history());
        set(&mut keyspace, "k", Deadline::None);
        keyspace.remove(b"k", NOW);
        keyspace.put_tombstone(b"k", 0, NOW);
        let has = |key: &str| keyspace.has_tombstone(key.as_bytes(), 7);
        assert_eq!(["k", "large", "untouched"].map(has), [false, false, true]);
    }

    #[test]
    fn a_change_is_not_missed_when_the_history_overflows() {
        let later = Timestamp(3_000);
        let mut keyspace = keyspace();
        let state = keyspace.key_state(b"k", NOW);
        set(&mut keyspace, "expired", Deadline::At(Timestamp(2_000)));
        set(&mut keyspace, "k", Deadline::None);
        for number in 0..CREATIONS_MAX {
            set(&mut keyspace, &number.to_string(), Deadline::None);
        }
        assert!(keyspace.is_unchanged(b"untouched", state, later));
        assert!(!keyspace.is_unchanged(b"expired", state, later));
        keyspace.remove(b"k", NOW);
        assert!(!keyspace.is_unchanged(b"k", state, later));
        let history = &keyspace.versions.history;
        assert_eq!(KeyHistory::decode(&history.encode()), *history);
    }
}

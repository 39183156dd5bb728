//! Tracks changes to the keys that blocked clients wait for. Only watched keys are recorded, so without any, a write
//! costs one comparison. This is not replicated data: each replica may watch different keys.

use std::collections::BTreeMap;

use super::key_events::NotedEvents;
use super::names::KeyNamesWalk;
use super::{hash_key, Keyspace};
use crate::Timestamp;

/// The watched keys of one database, and its other change tracking.
#[derive(Default)]
pub(crate) struct AwaitedKeys {
    keys: BTreeMap<Box<[u8]>, AwaitedKey>,
    /// The keys changed since the last `take_changed`, each with the sequence number of its first change.
    changed: BTreeMap<Box<[u8]>, u64>,
    /// The number of changes recorded so far.
    changes: u64,
    pub(super) heard: NotedEvents,
    /// The walks over key names that are in progress.
    pub(super) names: Vec<KeyNamesWalk>,
}

#[derive(Default)]
struct AwaitedKey {
    watchers: usize,
    /// Its expiry time before its last change.
    deadline: Option<Timestamp>,
}

impl AwaitedKeys {
    fn note(&mut self, key: &[u8]) {
        if let Some((key, _)) = self.keys.get_key_value(key) {
            self.changes += 1;
            self.changed.entry(key.clone()).or_insert(self.changes);
        }
    }
}

impl Keyspace {
    /// Records changes of `key` until [`Keyspace::unwatch`] has been called as many times as this.
    pub fn watch(&mut self, key: &[u8]) {
        let watched = self.watched.get_or_insert_default();
        match watched.keys.get_mut(key) {
            Some(awaited) => awaited.watchers += 1,
            None => watched.keys.entry(key.into()).or_default().watchers = 1,
        }
    }

    /// Removes one watcher of `key`.
    pub fn unwatch(&mut self, key: &[u8]) {
        let Some(watched) = &mut self.watched else {
            return;
        };
        if let Some(awaited) = watched.keys.get_mut(key) {
            awaited.watchers -= 1;
            if awaited.watchers == 0 {
                watched.keys.remove(key);
                watched.changed.remove(key);
            }
        }
        self.drop_idle_watch();
    }

    /// The expiry time of a watched key, or the one that it had when it was removed.
    pub fn last_deadline(&self, key: &[u8]) -> Option<Timestamp> {
        match self.table.find(self.hash(key), key) {
            Some((_, entry)) => entry.deadline(),
            None => self.watched.as_ref()?.keys.get(key)?.deadline,
        }
    }

    /// Whether any key is watched.
    pub(crate) fn has_watched_keys(&self) -> bool {
        let watched = self.watched.as_ref();
        watched.is_some_and(|watched| !watched.keys.is_empty())
    }

    /// Drops the tracking state if it is unused, so that writes skip it.
    pub(super) fn drop_idle_watch(&mut self) {
        let is_idle = |watched: &AwaitedKeys| {
            watched.keys.is_empty() && watched.names.is_empty() && !watched.heard.is_on()
        };
        if self.watched.as_deref().is_some_and(is_idle) {
            self.watched = None;
        }
    }

    /// The watched keys that writes have touched since the last call, in the order of their first change. A write that
    /// changed nothing (SADD of an existing member) counts too.
    pub fn take_changed(&mut self) -> Vec<Box<[u8]>> {
        let changed = self.watched.as_mut().map(|watched| &mut watched.changed);
        let mut changed: Vec<_> = changed.map_or_else(Vec::new, |changed| {
            std::mem::take(changed).into_iter().collect()
        });
        changed.sort_unstable_by_key(|(_, at)| *at);
        changed.into_iter().map(|(key, _)| key).collect()
    }

    /// Records that `key` is about to change, or just has.
    #[inline(always)]
    pub(super) fn note_change(&mut self, key: &[u8]) {
        if self.watched.is_some() {
            self.note_watched(key);
        }
        if let Some(tracker) = &mut self.indexed {
            tracker.note(key);
        }
    }

    #[cold]
    fn note_watched(&mut self, key: &[u8]) {
        if let Some(watched) = &mut self.watched {
            if let Some(awaited) = watched.keys.get_mut(key) {
                if let Some((_, entry)) = self.table.find(hash_key(self.seed, key), key) {
                    awaited.deadline = entry.deadline();
                }
                watched.note(key);
            }
            watched.heard.touch(key);
            if !watched.names.is_empty() {
                self.note_named(key);
            }
        }
    }

    /// Records that all keys are removed or replaced.
    pub(crate) fn note_all_changed(&mut self) {
        self.indexed = None;
        self.tell_watchers_all_changed();
    }

    pub(crate) fn tell_watchers_all_changed(&mut self) {
        self.touch_all();
        if let Some(watched) = &mut self.watched {
            let keys: Vec<Box<[u8]>> = watched.keys.keys().cloned().collect();
            keys.iter().for_each(|key| watched.note(key));
            watched.heard.touch_all();
            watched.names.iter_mut().for_each(KeyNamesWalk::all_changed);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Databases, Deadline, Limits, Timestamp};

    fn changed(databases: &mut Databases) -> Vec<(u16, String)> {
        let changed = databases.take_changed().into_iter();
        changed
            .map(|(database, key)| (database, String::from_utf8_lossy(&key).into_owned()))
            .collect()
    }

    #[test]
    fn only_watched_keys_are_noted_and_only_when_they_are_touched() {
        let now = Timestamp(1_000);
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        databases.watch(0, b"a");
        databases.watch(0, b"a");
        for key in [&b"a"[..], b"b"] {
            let keyspace = databases.keyspace_mut(0);
            keyspace.set_str(key, b"v", Deadline::At(Timestamp(1_010)), now);
            databases
                .keyspace_mut(1)
                .set_str(key, b"v", Deadline::None, now);
        }
        assert_eq!(changed(&mut databases), [(0, "a".to_string())]);
        assert!(databases.keyspace(0).get(b"a", now).is_some());
        assert!(changed(&mut databases).is_empty());
        databases
            .keyspace_mut(0)
            .remove_due(0, u64::MAX, Timestamp(2_000));
        assert_eq!(changed(&mut databases), [(0, "a".to_string())]);
        assert!(!databases.keyspace_mut(0).remove(b"a", now), "it is gone");
        assert!(changed(&mut databases).is_empty());
        databases.unwatch(0, b"a");
        assert!(databases.is_watched());
        databases.unwatch(0, b"a");
        assert!(!databases.is_watched());
    }

    /// Regression test: waiters were served in the alphabetical order of their keys, instead of the order in which the
    /// keys became ready.
    #[test]
    fn changed_keys_come_in_the_order_in_which_they_changed() {
        let now = Timestamp(1_000);
        let mut databases = Databases::new(1, (1, 2), Limits::default());
        for key in ["a", "b", "c"] {
            databases.watch(0, key.as_bytes());
        }
        for key in ["c", "a", "b", "c"] {
            let keyspace = databases.keyspace_mut(0);
            keyspace.set_str(key.as_bytes(), b"v", Deadline::None, now);
        }
        let expected = ["c", "a", "b"].map(|key| (0, key.to_string()));
        assert_eq!(changed(&mut databases), expected);
    }

    #[test]
    fn a_key_is_watched_in_the_database_of_its_number() {
        let now = Timestamp(1_000);
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        databases.watch(0, b"a");
        databases.swap(0, 1);
        assert_eq!(changed(&mut databases), [(0, "a".to_string())]);
        databases
            .keyspace_mut(1)
            .set_str(b"a", b"v", Deadline::None, now);
        assert!(changed(&mut databases).is_empty());
        databases.clear();
        assert_eq!(changed(&mut databases), [(0, "a".to_string())]);
    }
}

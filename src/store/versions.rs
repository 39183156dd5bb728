//! The version state of a whole group (`keyspace/versions.rs`), and how snapshots carry it: as keys
//! of the `wall` keyspace, which exist only at the instant when a capture begins.

use super::databases::{SLOTS, WALL};
use super::keyspace::{KeyHistory, Tombstones};
use super::transactions::FENCE;
use super::{Databases, Deadline, Timestamp, SESSIONS_KEY};

/// Nothing here expires, so the time does not matter.
const ANY_TIME: Timestamp = Timestamp(0);

/// Present once the group has applied a write with a version.
pub(super) const MARKER: &[u8] = b"versions";

pub(super) const HISTORY: &str = "history ";

fn history_key(database: usize) -> Vec<u8> {
    format!("{HISTORY}{database}").into_bytes()
}

fn tombstones_key(database: usize) -> Vec<u8> {
    format!("{HISTORY}{database} tombstones").into_bytes()
}

/// Whether a record of a snapshot or digest counts as a key.
#[inline]
pub(super) fn is_counted(database: u16, key: &[u8]) -> bool {
    database != WALL
        || !([MARKER, FENCE, SESSIONS_KEY, SLOTS].contains(&key)
            || key.starts_with(HISTORY.as_bytes()))
}

impl Databases {
    /// Sets the version of the following writes in all databases.
    #[inline(always)]
    pub fn use_version(&mut self, version: u32) {
        if (self.version == 0) != (version == 0) {
            self.version = version;
            // Reads see only one keyspace, and need to know whether there are versions.
            let _ = self.iter_mut();
        }
        self.version = version;
    }

    /// Whether the last write had a version. All later ones then have one too.
    pub fn has_versions(&self) -> bool {
        self.version != 0
    }

    /// A number that changes when the key changes in this database, or with `None` in any. It is 0 if the key is missing.
    pub fn key_stamp(&self, database: Option<u16>, key: &[u8], now: Timestamp) -> u64 {
        let stamps = (self.in_use_among(database))
            .filter(|it| !it.1.is_empty())
            .map(|(number, keyspace)| keyspace.key_stamp(number, key, now));
        stamps.fold(0, u64::wrapping_add)
    }

    /// The keys and values under which a snapshot stores the version state.
    pub(super) fn version_records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let histories = self.iter().map(|it| it.versions.history.encode());
        let histories = histories.enumerate().filter(|(_, bytes)| !bytes.is_empty());
        let marker = self.has_versions().then(|| (MARKER.into(), b"on".into()));
        let histories = histories.map(|(number, bytes)| (history_key(number), bytes));
        let tombstones = self
            .iter()
            .map(|it| it.versions.history.tombstones.encode());
        let tombstones = tombstones
            .enumerate()
            .filter(|(_, bytes)| !bytes.is_empty());
        let tombstones = tombstones.map(|(number, bytes)| (tombstones_key(number), bytes));
        marker
            .into_iter()
            .chain(histories)
            .chain(tombstones)
            .collect()
    }

    /// Runs `begin`, which starts a capture, with `records` in the `wall` keyspace.
    pub(super) fn with_records(
        &mut self,
        mut records: Vec<(Vec<u8>, Vec<u8>)>,
        begin: impl FnOnce(&mut Self),
    ) {
        for (key, bytes) in &mut records {
            (self.wall).set_bytes(key, std::mem::take(bytes), true, Deadline::None, ANY_TIME);
        }
        begin(self);
        for (key, _) in &records {
            self.wall.remove(key, ANY_TIME);
        }
    }

    /// Takes the version state out of the records of a snapshot.
    pub(super) fn recall_versions(&mut self) {
        if !self.wall.remove(MARKER, ANY_TIME) {
            return;
        }
        // Any version but 0: the next write sets its own.
        self.use_version(1);
        for number in 0..self.count() {
            let key = history_key(number);
            if let Ok(Some(bytes)) = self.wall.peek_str(&key, ANY_TIME) {
                let history = bytes.with_bytes(KeyHistory::decode);
                self.keyspace_mut(number as u16).versions.history = history;
                self.wall.remove(&key, ANY_TIME);
            }
            let key = tombstones_key(number);
            if let Ok(Some(bytes)) = self.wall.peek_str(&key, ANY_TIME) {
                let tombstones = bytes.with_bytes(Tombstones::decode);
                self.keyspace_mut(number as u16).versions.history.tombstones = tombstones;
                self.wall.remove(&key, ANY_TIME);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{put_record, KeyRecords};
    use crate::{Copied, Digest, Limits, Stream};

    #[test]
    fn versions_and_history_survive_a_snapshot() {
        let now = Timestamp(1_000);
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        let missing = databases.keyspace(1).key_state(b"gone", now);
        for (version, key) in [(7, b"kept"), (8, b"gone")] {
            databases.use_version(version);
            (databases.keyspace_mut(1)).set_str(key, b"v", Deadline::None, now);
        }
        let keyspace = databases.keyspace_mut(1);
        keyspace.remove(b"gone", now);
        keyspace.put_tombstone(b"never", 0, now);
        drop(keyspace.edit_or_default::<Stream>(b"stream", now));
        let watched = keyspace.key_state(b"stream", now);
        let before = databases.key_stamp(None, b"stream", now);
        drop(databases.keyspace_mut(1).edit_metadata(b"stream", now));
        assert_ne!(databases.key_stamp(None, b"stream", now), before);
        let mut copied = Copied::default();
        databases.begin_capture(put_record);
        while !databases.capture_step(usize::MAX, &mut copied) {}
        let mut loaded = Databases::new(2, (1, 2), Limits::default());
        for mut record in KeyRecords::new(&copied.into_records()).map(Result::unwrap) {
            let keyspace = loaded.place_of_record(&mut record).unwrap();
            keyspace.set_recorded(record, ANY_TIME);
        }
        loaded.recall();
        assert!(loaded.has_versions() && loaded.digest() == databases.digest());
        for key in [&b"kept"[..], b"stream"] {
            let stamp = databases.key_stamp(None, key, now);
            assert_eq!(loaded.key_stamp(None, key, now), stamp);
        }
        assert!(loaded.keyspace(1).is_unchanged(b"stream", watched, now));
        assert!(!loaded.keyspace(1).is_unchanged(b"gone", missing, now));
        assert!(loaded.keyspace(1).is_unchanged(b"never", missing, now));
        assert!(loaded.keyspace(1).has_tombstone(b"never", 8));
        let mut stepwise: Digest = loaded.begin_digest();
        while !loaded.digest_step(usize::MAX, &mut stepwise) {}
        assert!(stepwise == databases.digest());
    }
}

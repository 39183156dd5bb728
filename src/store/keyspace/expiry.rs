//! Finds and removes expired keys. The caller passes in the time; nothing here reads a clock.

use super::{hash_key, is_due, Keyspace, KeyspaceEvent};
use crate::{DueScan, Timestamp};

impl Keyspace {
    /// Searches up to `segments_max` segments from hash `from` for keys that have expired at `now`.
    pub fn next_due(&self, from: u64, now: Timestamp, segments_max: usize) -> DueScan {
        (self.table).next_due(from, now, segments_max, |key| hash_key(self.seed, key))
    }

    /// Removes the keys that have expired at `now` and whose hashes are from `from` to `to`, except pinned ones.
    /// Returns how many.
    pub fn remove_due(&mut self, from: u64, to: u64, now: Timestamp) -> usize {
        let mut removed = 0;
        let mut at = Some(from);
        while let Some(hash) = at.filter(|&hash| hash <= to) {
            let Some(next) = self.table.range_from(hash).map(|range| range.next) else {
                break;
            };
            let seed = self.seed;
            // Copy the keys into one buffer, because they are needed while the table changes.
            let (mut keys, mut due) = (Vec::new(), Vec::new());
            let is_swept =
                |hash: &u64| (from..=to).contains(hash) && !self.versions.is_pinned(*hash);
            self.table.pick_due(hash, |entry| {
                let hash = is_due(entry, now).then(|| hash_key(seed, entry.key()));
                let Some(hash) = hash.filter(is_swept) else {
                    return false;
                };
                due.push((hash, keys.len()..keys.len() + entry.key().len()));
                keys.extend_from_slice(entry.key());
                true
            });
            for (hash, range) in due {
                let key = &keys[range];
                self.copy_key(hash, key);
                self.note_change(key);
                self.note_event(key, KeyspaceEvent::Expired);
                let (place, _) = self.table.find(hash, key).expect("just listed");
                self.remove_at(hash, place);
                removed += 1;
            }
            at = next;
        }
        self.expired += removed as u64;
        removed
    }

    /// At most this many keys have expired at `now` in the segment that covers `from`.
    pub fn count_due(&self, from: u64, now: Timestamp) -> usize {
        self.table.count_due(from, now)
    }

    /// Last hash of the segment that covers `from`.
    pub fn segment_end(&self, from: u64) -> u64 {
        let next = self.table.range_from(from).and_then(|range| range.next);
        next.map_or(u64::MAX, |next| next - 1)
    }
}

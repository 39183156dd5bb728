//! Finds and removes keys that have expired. The choice is the caller's: nothing
//! here reads a clock.

use super::{hash_key, is_due, Keyspace, KeyspaceEvent};
use crate::Timestamp;

impl Keyspace {
    /// Looks for keys due at `now`, `segments_max` segments from hash `from` on. Returns where to go on
    /// (`None`: the end was reached) and the hash of a segment in which keys may be due.
    pub fn next_due(
        &self,
        from: u64,
        now: Timestamp,
        segments_max: usize,
    ) -> (Option<u64>, Option<u64>) {
        (self.table).next_due(from, now, segments_max, |key| hash_key(self.seed, key))
    }

    /// Removes the keys due at `now` in the part of the hash range from `from` on that one segment covers
    /// today, at most up to hash `to`. Returns how many.
    pub fn remove_due(&mut self, from: u64, to: u64, now: Timestamp) -> usize {
        let mut removed = 0;
        let mut at = Some(from);
        while let Some(hash) = at.filter(|&hash| hash <= to) {
            self.capture_segment(hash);
            let Some(next) = self.table.range_from(hash).map(|range| range.next) else {
                break;
            };
            let seed = self.seed;
            // The keys are copied into one buffer: they are needed while the table changes.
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

    /// Last hash of the segment that covers `from`.
    pub fn segment_end(&self, from: u64) -> u64 {
        let next = self.table.range_from(from).and_then(|range| range.next);
        next.map_or(u64::MAX, |next| next - 1)
    }
}

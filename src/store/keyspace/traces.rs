//! The side effects of lookups: the hit and miss counters, and the access history that eviction uses.

use std::sync::atomic::Ordering::Relaxed;

use super::Keyspace;
use crate::{shared_lookups, Timestamp};

impl Keyspace {
    /// Counts a hit or miss, without recording an access (EXISTS, TTL, OBJECT).
    #[inline]
    pub fn count_lookup(&self, found: bool) {
        if !shared_lookups::counts(found) {
            let count = if found { &self.hits } else { &self.misses };
            // No atomic increment is needed: concurrent readers count in `with_shared_lookups`.
            count.store(count.load(Relaxed) + 1, Relaxed);
        }
    }

    /// Like [`Keyspace::count_lookup`], and also records a miss event for a missing key.
    #[inline]
    pub fn count_key_lookup(&self, key: &[u8], found: bool) {
        self.count_lookup(found);
        if !found {
            self.note_miss(key);
        }
    }

    /// Records an access to `key` and counts the lookup; false if there is no such key. It does so even under CLIENT
    /// NO-TOUCH, because that is the purpose of TOUCH.
    pub fn touch(&self, key: &[u8], now: Timestamp) -> bool {
        let found = self.find_live(key, now);
        self.count_key_lookup(key, found.is_some());
        if let Some(entry) = found {
            self.set_read_access(entry, self.access.marked(entry.access(), now));
        }
        found.is_some()
    }

    /// Records an access to `key` without counting the lookup, which is counted elsewhere.
    pub fn mark_used(&self, key: &[u8], now: Timestamp) {
        if let Some(entry) = self.find_live(key, now) {
            self.note_read(entry, now);
        }
    }

    /// The hits and misses since [`Keyspace::take_counts`].
    pub(crate) fn lookup_counts(&self) -> (u64, u64) {
        (self.hits.load(Relaxed), self.misses.load(Relaxed))
    }

    pub(crate) fn set_lookup_counts(&mut self, counts: (u64, u64)) {
        (*self.hits.get_mut(), *self.misses.get_mut()) = counts;
    }

    /// While set, reads and in-place changes record no access (CLIENT NO-TOUCH). New values are recorded as usual.
    pub fn set_untouched(&mut self, untouched: bool) {
        self.access.set_untouched(untouched);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, EditedStr, Limits};

    const MADE: Timestamp = Timestamp(1_000_000);
    const LATER: Timestamp = Timestamp(1_090_000);

    fn keyspace() -> Keyspace {
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        keyspace.set_bytes(b"k", b"v".to_vec(), true, Deadline::None, MADE);
        keyspace
    }

    fn idle_seconds(keyspace: &Keyspace) -> u64 {
        let bits = keyspace.access_of(b"k", LATER).expect("the key is there");
        bits.idle_seconds(LATER)
    }

    #[test]
    fn what_an_untouched_look_sees_stays_idle_but_for_touch() {
        let mut keyspace = keyspace();
        keyspace.set_untouched(true);
        assert!(keyspace.get(b"k", LATER).is_some());
        keyspace.mark_used(b"k", LATER);
        assert_eq!(idle_seconds(&keyspace), 90);
        assert_eq!(keyspace.take_counts(), (1, 0, 0), "the look counts");
        assert!(keyspace.touch(b"k", LATER));
        assert_eq!(idle_seconds(&keyspace), 0);
    }

    #[test]
    fn an_untouched_change_in_place_leaves_no_mark_and_a_new_value_does() {
        let mut keyspace = keyspace();
        keyspace.set_untouched(true);
        for added in [1, 5_000, 1] {
            let add = |bytes: &mut EditedStr| bytes.extend_from_slice(&vec![b'x'; added]);
            assert_eq!(keyspace.edit_str(b"k", LATER, add), Ok(()));
            assert_eq!(idle_seconds(&keyspace), 90);
        }
        keyspace.set_str(b"k", b"new", Deadline::None, LATER);
        assert_eq!(idle_seconds(&keyspace), 0);
    }

    #[test]
    fn looks_are_marked_again_once_the_untouched_ones_are_over() {
        let mut keyspace = keyspace();
        keyspace.set_untouched(true);
        keyspace.set_untouched(false);
        assert!(keyspace.get(b"k", LATER).is_some());
        assert_eq!(idle_seconds(&keyspace), 0);
    }

    #[test]
    fn untouched_looks_do_not_count_for_frequency() {
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        keyspace.access.rules.counting = crate::AccessCounting::Lfu;
        keyspace.access.rules.lfu_log_factor = 0;
        keyspace.set_str(b"k", b"v", Deadline::None, MADE);
        let before = keyspace.access_of(b"k", LATER);
        keyspace.set_untouched(true);
        assert!(keyspace.get(b"k", LATER).is_some());
        keyspace.set_str(b"k", b"w", Deadline::None, LATER);
        assert_eq!(keyspace.access_of(b"k", LATER), before);
        keyspace.set_untouched(false);
        assert!(keyspace.get(b"k", LATER).is_some());
        assert_ne!(keyspace.access_of(b"k", LATER), before);
    }
}

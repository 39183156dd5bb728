//! Iterates over the keys of a database, and picks random keys.

use super::Keyspace;
use crate::entry::{KeyEntry, KeyMarks};
use crate::table::TableSegment;
use crate::{Rng, Timestamp, ValueRef};

impl Keyspace {
    /// One step of SCAN. Calls `visit` for every key of at least one segment from hash `cursor` on, until `wanted` keys
    /// have been seen. Returns the hash at which to continue; `None` at the end. A key that exists during the whole
    /// scan is visited exactly once.
    pub fn scan(
        &self,
        cursor: u64,
        wanted: usize,
        now: Timestamp,
        visit: impl FnMut(&[u8], ValueRef<'_>),
    ) -> Option<u64> {
        self.scan_matching(cursor, wanted, now, |_, _| true, visit)
    }

    /// The same for the keys that `matches` accepts. The others count as seen, but are neither hashed nor sorted.
    pub fn scan_matching(
        &self,
        mut cursor: u64,
        wanted: usize,
        now: Timestamp,
        matches: impl Fn(&[u8], ValueRef<'_>) -> bool,
        mut visit: impl FnMut(&[u8], ValueRef<'_>),
    ) -> Option<u64> {
        let (mut seen, mut found) = (0, Vec::<(u64, &KeyEntry)>::with_capacity(64));
        loop {
            let range = self.table.range_from(cursor)?;
            range.segments().for_each(TableSegment::expect_entries);
            for segment in range.segments() {
                let is_covered = range.covers(segment);
                for entry in segment.entries().filter(|it| !self.has_expired(it, now)) {
                    let hash = || self.hash(entry.key());
                    if is_covered || range.contains(hash()) {
                        seen += 1;
                        found.extend(matches(entry.key(), entry.value()).then(|| (hash(), entry)));
                    }
                }
            }
            // Sort by hash and then by key, so that the order does not depend on the segment's history.
            found.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.key().cmp(b.1.key())));
            (found.drain(..)).for_each(|(_, entry)| visit(entry.key(), entry.value()));
            match range.next {
                Some(next) if seen < wanted => cursor = next,
                next => return next,
            }
        }
    }

    /// Calls `visit` for each key, in no particular order.
    pub fn for_each(
        &self,
        now: Timestamp,
        mut visit: impl FnMut(&[u8], ValueRef<'_>, Option<Timestamp>),
    ) {
        self.for_each_marked(now, |key, value, marks| visit(key, value, marks.deadline));
    }

    /// Like [`Keyspace::for_each`], with all of each key's metadata.
    pub fn for_each_marked(
        &self,
        now: Timestamp,
        mut visit: impl FnMut(&[u8], ValueRef<'_>, KeyMarks),
    ) {
        for segment in self.table.segments() {
            segment.expect_entries();
            for entry in segment
                .entries()
                .filter(|entry| !self.has_expired(entry, now))
            {
                visit(entry.key(), entry.value(), entry.marks());
            }
        }
    }

    /// A uniformly random key; `None` if there is no unexpired key.
    pub fn random_key(&self, rng: &mut Rng, now: Timestamp) -> Option<&[u8]> {
        /// The number of failed draws (empty slots or expired keys) before falling back to a linear search.
        const DRAWS_MAX: usize = 4096;
        if self.is_empty() {
            return None;
        }
        let drawn = (0..DRAWS_MAX).find_map(|_| {
            self.table
                .draw(rng)
                .filter(|entry| !self.has_expired(entry, now))
        });
        let all = || self.table.segments().flat_map(|segment| segment.entries());
        drawn
            .or_else(|| all().find(|entry| !self.has_expired(entry, now)))
            .map(|entry| entry.key())
    }
}

//! Finds the hashes with expired fields, and removes those fields. Replicas with the same data find them in the same
//! order, so a count of fields is enough for all to remove the same ones.

use super::Keyspace;
use crate::deferral::has_passed;
use crate::entry::KeyEntry;
use crate::pieced_map::PiecedMap;
use crate::table::{Side, TablePosition};
use crate::{Container, Hash, Timestamp, Value};

/// The keyspace's index of hashes with expiring fields.
#[derive(Default)]
pub(super) struct FieldDeadlines {
    /// For each such hash, the wall-clock time before which no field expires ([`Hash::deadline_bound`]), and the hash
    /// of its key. One map for each side of the table.
    first: [PiecedMap<(Timestamp, u64), ()>; 2],
    /// The number of fields removed because they had expired.
    expired: u64,
}

impl FieldDeadlines {
    /// Updates the bound of a hash.
    fn change(&mut self, side: Side, hash: u64, old: Option<Timestamp>, new: Option<Timestamp>) {
        self.remove(hash, old);
        if let Some(new) = new {
            self.first[side as usize].insert((new, hash), ());
        }
    }

    fn remove(&mut self, hash: u64, bound: Option<Timestamp>) {
        if let Some(bound) = bound {
            for first in self.first.iter_mut().filter(|first| !first.is_empty()) {
                first.remove((bound, hash));
            }
        }
    }

    #[inline]
    fn len(&self) -> usize {
        self.first.iter().map(PiecedMap::len).sum()
    }

    /// The `max` earliest bounds before `now`, with the hashes of their keys, in order.
    fn before(&self, now: Timestamp, max: usize) -> Vec<(Timestamp, u64)> {
        let sides = self.first.iter().flat_map(|first| {
            let bounds = first.iter().map(|(bound, ())| bound);
            bounds.take_while(|(at, _)| *at < now).take(max)
        });
        let mut bounds: Vec<_> = sides.collect();
        bounds.sort_unstable();
        bounds.truncate(max);
        bounds
    }

    fn earliest(&self) -> Option<(Timestamp, u64)> {
        let sides = self.first.iter().filter_map(PiecedMap::first);
        sides.map(|(bound, ())| bound).min()
    }

    pub fn clear(&mut self) {
        self.first = Default::default();
    }

    /// Exchanges the index with another one.
    pub fn swap(&mut self, other: &mut Self) {
        std::mem::swap(&mut self.first, &mut other.first);
    }

    /// Makes the index of a table with one side that of the child's side.
    pub fn attach(&mut self, mut other: Self) {
        self.first[Side::Child as usize] = std::mem::take(&mut other.first[Side::Parent as usize]);
    }

    /// Takes out the child's side of the index.
    pub fn split_off(&mut self) -> Self {
        let mut child = Self::default();
        child.first[Side::Parent as usize] = std::mem::take(&mut self.first[Side::Child as usize]);
        child
    }

    /// The heap memory of the index.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.first.iter().map(PiecedMap::heap_bytes).sum()
    }
}

#[inline]
pub(super) fn deadline_bound(entry: &KeyEntry) -> Option<Timestamp> {
    entry.boxed().and_then(Hash::of)?.deadline_bound()
}

/// Tells whether all fields of a hash have expired.
#[derive(Clone, Copy)]
pub(super) struct FieldClock {
    wall_ahead_ms: i64,
    is_off: bool,
}

impl FieldClock {
    #[inline(always)]
    pub fn has_emptied(self, entry: &KeyEntry, now: Timestamp) -> bool {
        entry
            .boxed()
            .is_some_and(|it| !self.is_off && self.is_empty(it, now))
    }

    fn is_empty(self, value: &Value, now: Timestamp) -> bool {
        let wall = Timestamp(now.0.saturating_add_signed(self.wall_ahead_ms));
        let has_due = |hash: &&Hash| hash.deadline_bound().is_some_and(|at| has_passed(at, wall));
        let hash = Hash::of(value).filter(has_due);
        hash.is_some_and(|hash| hash.len_live(wall) == 0)
    }
}

impl Keyspace {
    /// Records the fields of an entry that is being added.
    #[inline]
    pub(super) fn note_fields(&mut self, side: Side, hash: u64, entry: &KeyEntry) {
        if let Some(bound) = deadline_bound(entry) {
            self.fields.change(side, hash, None, Some(bound));
            self.table.count_timed_fields(entry.key(), 1);
        }
    }

    /// Records that an entry was removed.
    #[inline]
    pub(super) fn forget_fields(&mut self, hash: u64, entry: &KeyEntry) {
        if self.fields.len() > 0 && deadline_bound(entry).is_some() {
            self.fields.remove(hash, deadline_bound(entry));
            self.table.count_timed_fields(entry.key(), -1);
        }
    }

    /// Records that the bound of the hash at `place` has changed.
    pub(super) fn change_bound(
        &mut self,
        (hash, place): (u64, TablePosition),
        old: Option<Timestamp>,
        new: Option<Timestamp>,
    ) {
        let side = self.table.side_of(place);
        self.fields.change(side, hash, old, new);
        let change = i32::from(new.is_some()) - i32::from(old.is_some());
        if change != 0 {
            self.table.count_change_at(place, [0, 0, change]);
        }
    }

    #[inline(always)]
    pub(super) fn field_clock(&self) -> FieldClock {
        FieldClock {
            wall_ahead_ms: self.wall_ahead_ms,
            is_off: self.shows_emptied_hashes || self.fields.len() == 0,
        }
    }

    /// Converts the group's time to wall-clock time, in which fields' expiry times are stored.
    #[inline]
    pub fn wall_now(&self, now: Timestamp) -> Timestamp {
        Timestamp(self.wall_ms(now))
    }

    /// Whether a key or one of its fields may have expired at the time that `horizon` gives. The key
    /// has this hash.
    #[inline]
    pub fn may_expire_by(
        &self,
        key: &[u8],
        hash: u64,
        horizon: impl FnOnce() -> Timestamp,
    ) -> bool {
        let has_fields = self.fields.len() > 0;
        if self.len_with_deadline() == 0 && !has_fields {
            return false;
        }
        self.table.find(hash, key).is_some_and(|(_, entry)| {
            let (horizon, field) = (horizon(), has_fields.then(|| deadline_bound(entry)));
            entry.deadline().is_some_and(|at| at <= horizon)
                || (field.flatten()).is_some_and(|at| at <= self.wall_now(horizon))
        })
    }

    /// The number of hashes with expiring fields.
    pub fn len_with_field_deadline(&self) -> usize {
        self.fields.len()
    }

    /// How many hashes have expired fields, among the first `max` that may have.
    pub fn hashes_with_due_fields(&mut self, now: Timestamp, max: usize) -> usize {
        let now = self.wall_now(now);
        let may_be = self.fields.before(now, max);
        let due = may_be.iter().filter(|(at, hash)| {
            let next = self.renew_bound(*at, *hash);
            next.is_some_and(|next| next < now)
        });
        due.count()
    }

    /// Tightens the `bound` of a hash to its actual earliest expiry time, and returns that.
    fn renew_bound(&mut self, bound: Timestamp, hash: u64) -> Option<Timestamp> {
        let found = self.table.find_hash(hash, |key| self.hash(key));
        let place = found.map(|(place, _)| place);
        let side = place.map_or(Side::Parent, |place| self.table.side_of(place));
        let value = place.and_then(|place| self.table.entry_mut(place).boxed_mut());
        let next = value
            .as_deref()
            .and_then(Hash::of)
            .and_then(Hash::next_deadline);
        if next == Some(bound) {
            return next;
        }
        if let Some(value) = value {
            let before = value.total_bytes();
            if let Some(inner) = Hash::of_mut(value) {
                inner.renew_deadline_bound();
            }
            self.entry_bytes.change(side, before, value.total_bytes());
        }
        match place {
            Some(place) => self.change_bound((hash, place), Some(bound), next),
            None => self.fields.remove(hash, Some(bound)),
        }
        next
    }

    /// Removes expired fields, earliest first, from at most `hashes_max` hashes and about `fields_max` in total.
    /// Returns how many. `told` is called with each key before its fields are removed.
    pub fn remove_due_fields(
        &mut self,
        now: Timestamp,
        (hashes_max, fields_max): (usize, usize),
        told: impl Fn(&mut Self, &[u8]),
    ) -> usize {
        let (wall, mut removed, mut hashes) = (self.wall_now(now), 0, 0);
        // The limits hold for the last fields of a hash too.
        let was_shown = std::mem::replace(&mut self.shows_emptied_hashes, true);
        while hashes < hashes_max && removed < fields_max {
            let Some((at, hash)) = self.fields.earliest().filter(|(at, _)| *at < wall) else {
                break;
            };
            // Replicas may have different bounds, but must remove the same fields.
            if self.renew_bound(at, hash) != Some(at) {
                continue;
            }
            if self.versions.is_pinned(hash) {
                break;
            }
            hashes += 1;
            let entry = self.table.find_hash(hash, |key| self.hash(key));
            let Some((_, entry)) = entry else {
                continue;
            };
            let (key, access) = (entry.key().to_vec(), entry.access());
            if self.contains(&key, now) {
                told(self, &key);
            }
            let max = fields_max - removed;
            let due = match self.peek_as::<Hash>(&key, now) {
                Ok(Some(hash)) if self.is_propagating() => hash.due_fields(wall, max),
                _ => Vec::new(),
            };
            if let Ok(Some(mut hash)) = self.edit::<Hash>(&key, now) {
                removed += hash.remove_due(wall, max);
            }
            self.note_due_fields(&key, due);
            // Expiry does not count as an access.
            self.set_access_of(&key, access, now);
        }
        self.shows_emptied_hashes = was_shown;
        self.count_expired_fields(removed);
        removed
    }

    /// Adds to the count of expired fields.
    pub fn count_expired_fields(&mut self, count: usize) {
        self.fields.expired += count as u64;
    }

    /// The number of fields that have expired since the last call.
    pub fn take_expired_fields(&mut self) -> u64 {
        std::mem::take(&mut self.fields.expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, Limits};

    const NOW: Timestamp = Timestamp(1_000);

    fn put(keyspace: &mut Keyspace, key: &str, deadlines: &[(&str, u64)]) {
        let limits = Limits::default();
        let mut hash = keyspace
            .edit_or_default::<Hash>(key.as_bytes(), NOW)
            .unwrap();
        for (field, at) in deadlines {
            hash.set(field.as_bytes(), b"v", &limits);
            hash.set_deadline(field.as_bytes(), Some(Timestamp(*at)), &limits);
        }
    }

    #[test]
    fn hashes_are_known_by_their_earliest_deadline_wherever_they_go() {
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        put(&mut keyspace, "a", &[("f", 1_010), ("g", 1_020)]);
        put(&mut keyspace, "b", &[("f", 1_005)]);
        put(&mut keyspace, "c", &[]);
        assert_eq!(keyspace.len_with_field_deadline(), 2);
        assert_eq!(keyspace.hashes_with_due_fields(Timestamp(1_006), 10), 1);
        let moved = keyspace.take(b"b", NOW).unwrap();
        assert_eq!(keyspace.len_with_field_deadline(), 1);
        keyspace.set_held(b"d", moved, NOW);
        assert_eq!(keyspace.hashes_with_due_fields(Timestamp(1_006), 10), 1);
        keyspace.set_str(b"d", b"v", Deadline::None, NOW);
        keyspace
            .edit::<Hash>(b"a", NOW)
            .unwrap()
            .unwrap()
            .remove(b"f");
        assert_eq!(keyspace.hashes_with_due_fields(Timestamp(1_015), 10), 0);
        keyspace.remove(b"a", NOW);
        assert_eq!(keyspace.len_with_field_deadline(), 0);
    }

    #[test]
    fn due_fields_go_in_the_order_of_their_deadlines_and_no_more_than_asked_for() {
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        put(&mut keyspace, "late", &[("f", 1_003), ("g", 9_000)]);
        put(&mut keyspace, "early", &[("f", 1_001), ("g", 1_002)]);
        let mut sweep = |max| keyspace.remove_due_fields(Timestamp(1_010), max, |_, _| ());
        assert_eq!(sweep((10, 1)), 1);
        assert_eq!(sweep((1, 10)), 1);
        assert_eq!(keyspace.len(), 1);
        let mut sweep = |max| keyspace.remove_due_fields(Timestamp(1_010), max, |_, _| ());
        assert_eq!(sweep((10, 10)), 1);
        assert_eq!(sweep((10, 10)), 0);
        assert_eq!(keyspace.len_with_field_deadline(), 1);
        assert_eq!(keyspace.take_expired_fields(), 3);
    }

    /// Regression test: extending an expiry time used to move the hash in the index each time.
    #[test]
    fn deadlines_that_were_put_off_count_by_what_they_are_now() {
        let [mut one, mut other] = [(); 2].map(|()| Keyspace::new((1, 2), Limits::default()));
        let put_off = |keyspace: &mut Keyspace, at| {
            let mut hash = keyspace.edit::<Hash>(b"late", NOW).unwrap().unwrap();
            hash.set_deadline(b"f", Some(Timestamp(at)), &Limits::default());
        };
        put(&mut one, "late", &[("f", 1_001)]);
        put_off(&mut one, 1_050);
        put(&mut one, "early", &[("f", 1_003)]);
        put(&mut other, "early", &[("f", 1_003)]);
        put(&mut other, "late", &[("f", 1_050)]);
        let late = one.peek_as::<Hash>(b"late", NOW).unwrap().unwrap();
        assert_eq!(late.deadline_bound(), Some(Timestamp(1_001)));
        for keyspace in [&mut one, &mut other] {
            let sweep = keyspace.remove_due_fields(Timestamp(1_060), (1, 10), |_, _| ());
            assert_eq!(sweep, 1);
            assert!(keyspace.contains(b"late", NOW) && !keyspace.contains(b"early", NOW));
        }
        put_off(&mut one, 1_090);
        assert_eq!(one.hashes_with_due_fields(Timestamp(1_080), 10), 0);
        assert_eq!(one.hashes_with_due_fields(Timestamp(1_091), 10), 1);
        one.remove(b"late", NOW);
        assert_eq!(one.len_with_field_deadline(), 0);
    }
}

//! Splits the data of a group in two. The keys are sorted beforehand, incrementally. That is a local, physical change,
//! which no command, digest or snapshot can observe, so replicas need not agree on its progress.

use super::{Databases, KeyScope, Touched, SLOTS};
use crate::{Deadline, Keyspace, StrRef, Timestamp, ValueRef};

/// Nothing in the internal keyspaces expires, so the time does not matter.
const ANY_TIME: Timestamp = Timestamp(0);

impl Databases {
    /// The first and last slot of the group, if it is one shard that a split has set. They are replicated data.
    pub fn slots(&self) -> Option<(u16, u16)> {
        match self.wall.peek(SLOTS, ANY_TIME)? {
            ValueRef::Str(StrRef::Int(both)) => Some(((both >> 16) as u16, both as u16)),
            _ => None,
        }
    }

    pub fn set_slots(&mut self, first: u16, last: u16) {
        let both = i64::from(first) << 16 | i64::from(last);
        self.wall.set_int(SLOTS, both, Deadline::None, ANY_TIME);
    }

    /// The group's slots in the caller's encoding, if they are not given by [`Databases::slots`].
    pub fn slot_record(&self) -> Option<Vec<u8>> {
        let record = self
            .wall
            .peek_str(SLOTS, ANY_TIME)
            .ok()?
            .filter(|_| self.slots().is_none())?;
        Some(record.with_bytes(<[u8]>::to_vec))
    }

    /// `record` must not be the digits of an integer.
    pub fn set_slot_record(&mut self, record: &[u8]) {
        self.wall.set_str(SLOTS, record, Deadline::None, ANY_TIME);
    }

    /// Prepares for [`Databases::split_off`]. `moves` says whether a key goes to the child. A second
    /// call replaces the rule, and the sorting starts over.
    pub fn begin_sorting(&mut self, moves: KeyScope) {
        (self.is_sorting, self.is_merging) = (true, false);
        self.touched = Touched::all();
        for keyspace in &mut self.keyspaces {
            keyspace.table.begin_sorting(moves.clone());
        }
    }

    /// Whether the tables have two sides, for a split or after a join.
    pub fn is_sorting(&self) -> bool {
        self.is_sorting
    }

    /// Whether the sorting has begun and is complete. It then stays complete under any write.
    pub fn is_sorted(&self) -> bool {
        self.is_sorting
            && !self.is_merging
            && self.iter().all(|it| it.table.next_unsorted().is_none())
    }

    /// Examines about `keys_max` keys, and returns whether that was the last step. It does not overtake a
    /// running capture, so it makes no progress while that makes none.
    pub fn sort_step(&mut self, keys_max: usize) -> bool {
        if self.is_sorting {
            self.touched = Touched::all();
        }
        let mut keys_left = keys_max;
        let mut keyspaces = self.keyspaces.iter_mut();
        let is_done =
            self.is_sorting && keyspaces.all(|keyspace| keyspace.sort_step(&mut keys_left));
        if is_done && self.is_merging {
            self.end_merging();
        }
        is_done
    }

    /// Returns the child's data, and keeps the parent's. Finishes the sorting first, and abandons a running capture.
    /// Walks over key names become void. The caller sets the scope and the slots of both.
    ///
    /// The child gets copies of the limits, function code, wall offset, access rules, fence and key history.
    /// Transaction records, other groups' parts, sessions and watched keys stay here.
    ///
    /// # Panics
    /// Unless [`Databases::begin_sorting`] was called.
    pub fn split_off(&mut self) -> Databases {
        assert!(
            self.is_sorting && !self.is_merging,
            "a split begins with `begin_sorting`"
        );
        self.end_capture();
        self.sort_step(usize::MAX);
        (self.is_sorting, self.touched) = (false, Touched::all());
        let mut child = Databases::new(0, self.seed, self.limits);
        child.keyspaces = self.keyspaces.iter_mut().map(Keyspace::split_off).collect();
        (child.reach, child.version) = (self.reach, self.version);
        // The child's segments carry the marks of this group's captures.
        child.generation = self.generation;
        child.wall_ahead_ms = self.wall_ahead_ms;
        child.show_emptied_hashes(self.shows_emptied_hashes);
        copy_keys(&self.codes, &mut child.codes);
        copy_keys(&self.wall, &mut child.wall);
        child.wall.remove(SLOTS, ANY_TIME);
        (self.groups_with_parts().iter()).for_each(|it| child.drop_parts(it.0));
        child
    }
}

fn copy_keys(from: &Keyspace, to: &mut Keyspace) {
    from.for_each(ANY_TIME, |key, _, _| {
        let value = from.held(key, ANY_TIME).expect("just listed");
        to.set_held(key, value, ANY_TIME);
    });
}

#[cfg(test)]
mod tests;

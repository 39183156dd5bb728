//! Lists all key names as of one instant, incrementally, while the keyspace keeps changing. Before a key ahead of the
//! walk is changed, the walk records whether it existed. Writes cost nothing extra while there is no walk.

use std::collections::BTreeMap;

use super::{hash_key, is_due, Keyspace};
use crate::Timestamp;

/// A walk over the names of one database.
#[derive(Debug)]
pub(crate) struct KeyNamesWalk {
    number: u64,
    /// The instant of the walk. Keys that had expired by then are omitted.
    now: Timestamp,
    /// The hash at which to continue; `None` at the end.
    next: Option<u64>,
    /// The keys ahead of the walk that were touched since it began, and whether they existed then.
    touched: BTreeMap<Box<[u8]>, bool>,
    /// All keys have changed at once, so the names read so far are invalid.
    is_void: bool,
}

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamesStep {
    More,
    Done,
    /// All keys were removed or replaced. The walk has ended, and the caller must start over.
    Void,
}

impl Keyspace {
    /// Starts a walk over the names of all current keys. Continue it until it ends.
    pub fn begin_names(&mut self, number: u64, now: Timestamp) {
        let watched = self.watched.get_or_insert_default();
        watched.names.push(KeyNamesWalk {
            number,
            now,
            next: Some(0),
            touched: BTreeMap::new(),
            is_void: false,
        });
    }

    /// Visits the names in up to `segments` more table segments, of at most 64 keys each.
    pub fn names_step(
        &mut self,
        number: u64,
        segments: usize,
        mut visit: impl FnMut(&[u8]),
    ) -> NamesStep {
        let Some(mut names) = self.take_names(number).filter(|names| !names.is_void) else {
            return NamesStep::Void;
        };
        for _ in 0..segments {
            let Some(from) = names.next else { break };
            names.next = self.show_segment(&names, from, &mut visit);
        }
        if names.next.is_some() {
            self.watched.get_or_insert_default().names.push(names);
            return NamesStep::More;
        }
        let were_there = names.touched.iter().filter(|(_, was_there)| **was_there);
        were_there.for_each(|(name, _)| visit(name));
        NamesStep::Done
    }

    fn take_names(&mut self, number: u64) -> Option<KeyNamesWalk> {
        let names = &mut self.watched.as_mut()?.names;
        let at = names.iter().position(|names| names.number == number)?;
        let taken = names.swap_remove(at);
        self.drop_idle_watch();
        Some(taken)
    }

    /// Visits one segment's names, and returns the first hash after it.
    fn show_segment(
        &self,
        names: &KeyNamesWalk,
        from: u64,
        visit: &mut impl FnMut(&[u8]),
    ) -> Option<u64> {
        let range = self.table.range_from(from)?;
        let _scope = self.limits.read_as_client();
        for segment in range.segments() {
            segment.expect_entries();
            // Segments may have been merged since, or be wider on one side of the table.
            let is_covered = range.covers(segment);
            for entry in segment
                .entries()
                .filter(|entry| !self.has_expired(entry, names.now))
            {
                let is_in_range = is_covered || range.contains(hash_key(self.seed, entry.key()));
                if is_in_range && !names.touched.contains_key(entry.key()) {
                    visit(entry.key());
                }
            }
        }
        range.next
    }

    /// Called before `key` is created, changed or removed.
    pub(super) fn note_named(&mut self, key: &[u8]) {
        let clock = self.field_clock();
        let Some(watched) = &mut self.watched else {
            return;
        };
        let _scope = self.limits.read_as_client();
        let hash = hash_key(self.seed, key);
        let found = self.table.find(hash, key).map(|(_, entry)| entry);
        for names in &mut watched.names {
            let is_ahead = names.next.is_some_and(|next| hash >= next);
            if is_ahead && !names.touched.contains_key(key) {
                let was_there = found.is_some_and(|entry| {
                    !is_due(entry, names.now) && !clock.has_emptied(entry, names.now)
                });
                names.touched.insert(key.into(), was_there);
            }
        }
    }
}

impl KeyNamesWalk {
    pub(super) fn all_changed(&mut self) {
        self.is_void = true;
        self.touched.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{Databases, Deadline, Limits, Rng};

    const NOW: Timestamp = Timestamp(1_000);

    fn set(keyspace: &mut Keyspace, number: usize, deadline: Deadline) {
        keyspace.set_str(number.to_string().as_bytes(), b"v", deadline, NOW);
    }

    /// Regression test: KEYS blocked all clients until it had read every key of a node.
    #[test]
    fn a_walk_shows_the_keys_of_its_first_instant_whatever_happens_meanwhile() {
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let mut keyspace = Keyspace::new((seed, 2), Limits::default());
            for number in 0..3_000 {
                let deadline = match number % 3 {
                    0 => Deadline::At(Timestamp(1_005)),
                    _ => Deadline::None,
                };
                set(&mut keyspace, number, deadline);
            }
            let mut expected = BTreeSet::new();
            keyspace.for_each(NOW, |key, _, _| {
                expected.insert(key.to_vec());
            });
            keyspace.begin_names(7, NOW);
            let mut seen = Vec::new();
            while keyspace.names_step(7, 1, |name| seen.push(name.to_vec())) == NamesStep::More {
                // Remove many keys, so that segments merge. Also add some, and let some expire.
                for _ in 0..60 {
                    let victim = rng.below(3_000).to_string();
                    keyspace.remove(victim.as_bytes(), NOW);
                }
                set(&mut keyspace, rng.below(6_000), Deadline::None);
                let from = rng.next_u64();
                keyspace.remove_due(from, from | u64::MAX >> 4, Timestamp(1_010));
            }
            assert_eq!(seen.len(), expected.len(), "none twice, seed {seed}");
            assert_eq!(seen.into_iter().collect::<BTreeSet<_>>(), expected);
            assert!(keyspace.watched.is_none(), "writes pay nothing any more");
        }
    }

    #[test]
    fn a_walk_is_void_once_all_keys_have_changed() {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        let changes: [fn(&mut Databases); 2] = [Databases::clear, |databases| databases.swap(0, 1)];
        for change in changes {
            for number in 0..500 {
                set(databases.keyspace_mut(0), number, Deadline::None);
            }
            databases.keyspace_mut(0).begin_names(1, NOW);
            let step =
                |databases: &mut Databases| databases.keyspace_mut(0).names_step(1, 1, |_| {});
            assert_eq!(step(&mut databases), NamesStep::More);
            change(&mut databases);
            assert_eq!(step(&mut databases), NamesStep::Void);
            assert!(databases.keyspace(0).watched.is_none());
        }
    }
}

//! Temporary databases for commands that run on copies of their keys. Only the databases that a command needs are
//! created, because a thousand empty ones take longer than most commands.

use super::touched::DatabaseNumbers;
use super::Databases;
use crate::{HashSeed, Keyspace, Limits, Timestamp, Value};

pub(super) struct Subset {
    /// The number of each keyspace.
    numbers: DatabaseNumbers,
    /// How many databases there are, including those that are left out.
    pub count: usize,
}

impl Subset {
    #[inline(never)]
    fn position(&self, number: u16) -> usize {
        let found = self.numbers.binary_search(&number);
        found.expect("a command uses only the databases that were created for it")
    }
}

impl Databases {
    /// Some of `count` databases, all empty. An access to any other panics.
    pub fn subset(
        numbers: impl IntoIterator<Item = u16>,
        count: usize,
        seed: HashSeed,
        limits: Limits,
    ) -> Self {
        let mut numbers: DatabaseNumbers = numbers.into_iter().collect();
        numbers.sort_unstable();
        numbers.dedup();
        let mut databases = Self::new(numbers.len(), seed, limits);
        databases.subset = (numbers.len() < count).then(|| Box::new(Subset { numbers, count }));
        databases
    }

    /// Makes empty databases record accesses as those of a group do.
    pub fn record_accesses_like(&mut self, group: &Databases) {
        for (number, copy) in self.numbers().into_iter().zip(&mut self.keyspaces) {
            if let Some(original) = group.unobserved(number) {
                copy.access = original.access.for_copies();
            }
        }
    }

    /// Whether any database is left out.
    pub fn is_subset(&self) -> bool {
        self.subset.is_some()
    }

    /// Whether this database exists and is not left out.
    pub fn includes(&self, number: u16) -> bool {
        match &self.subset {
            Some(subset) => subset.numbers.contains(&number),
            None => usize::from(number) < self.keyspaces.len(),
        }
    }

    /// The databases that it [includes](Databases::includes).
    pub fn numbers(&self) -> DatabaseNumbers {
        match &self.subset {
            Some(subset) => subset.numbers.clone(),
            None => (0..=u16::MAX).take(self.keyspaces.len()).collect(),
        }
    }

    /// The index of a database in `keyspaces`.
    #[inline(always)]
    pub(super) fn position(&self, number: u16) -> usize {
        match &self.subset {
            Some(subset) => subset.position(number),
            None => number.into(),
        }
    }

    /// An empty subset of these databases. On copies of keys in it, commands behave as they would here.
    pub fn copies(&self, numbers: impl Iterator<Item = u16> + Clone) -> Databases {
        let mut copies = Databases::subset(numbers, self.count(), self.seed, self.limits);
        for (number, copy) in copies.numbers().into_iter().zip(&mut copies.keyspaces) {
            let original = &self.keyspaces[self.position(number)];
            (copy.wall_ahead_ms, copy.access) = (self.wall_ahead_ms, original.access.clone());
            copy.access.rules.reports_reads = false;
        }
        copies.wall_ahead_ms = self.wall_ahead_ms;
        copies.show_emptied_hashes(self.shows_emptied_hashes);
        copies
    }

    /// Adds a key, with its version, to the result of [`Databases::copies`], which must include its database.
    pub fn copy_into(&mut self, copies: &mut Databases, database: u16, key: &[u8], now: Timestamp) {
        // Not `keyspace_mut`: only one replica does this, so it must not mark a database as used.
        let at = self.position(database);
        let keyspace = &mut self.keyspaces[at];
        self.touched.note(database, keyspace);
        keyspace.lend_to(copies.keyspace_mut(database), key, now, |_| {});
    }

    /// A keyspace with these keys as they are now. Large values are shared with it. `added` gets each value.
    pub fn snapshot(
        &mut self,
        database: u16,
        keys: &[&[u8]],
        now: Timestamp,
        mut added: impl FnMut(&Value),
    ) -> Keyspace {
        let at = self.position(database);
        let keyspace = &mut self.keyspaces[at];
        self.touched.note(database, keyspace);
        let mut snapshot = keyspace.elsewhere();
        for key in keys {
            keyspace.lend_to(&mut snapshot, key, now, &mut added);
        }
        snapshot
    }

    /// Adds the hits and misses on copies to those of the originals.
    pub fn count_lookups_of(&self, copies: &mut Databases) {
        for (database, copy) in copies.numbers().into_iter().zip(&mut copies.keyspaces) {
            let (hits, misses, _) = copy.take_counts();
            (0..hits + misses)
                .for_each(|number| self.keyspace(database).count_lookup(number < hits));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Deadline;

    const NOW: Timestamp = Timestamp(1);

    #[test]
    fn copies_have_only_the_databases_of_their_keys() {
        let mut databases = Databases::new(1000, (1, 2), Limits::default());
        (databases.keyspace_mut(700)).set_str(b"k", b"v", Deadline::None, NOW);
        let mut copies = databases.copies([700, 3, 700].into_iter());
        for number in [700, 3] {
            databases.copy_into(&mut copies, number, b"k", NOW);
        }
        assert_eq!((copies.count(), copies.iter().count()), (1000, 2));
        assert!(copies.includes(3) && !copies.includes(0));
        assert!(copies.keyspace(700).get(b"k", NOW).is_some());
        assert!(copies.keyspace(3).get(b"k", NOW).is_none());
        databases.count_lookups_of(&mut copies);
        assert_eq!(databases.keyspace_mut(700).take_counts(), (1, 0, 0));
        assert_eq!(databases.keyspace_mut(3).take_counts(), (0, 1, 0));
    }
}

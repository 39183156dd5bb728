//! Joins the data of two groups. The smaller table of each database becomes the second side of the larger one, which takes
//! no time per key. Its keys are then moved over incrementally, as when they are sorted for a split.

use std::sync::Arc;

use super::{Databases, Touched};
use crate::Keyspace;

impl Databases {
    /// Takes out all keys, with their history. Abandons a running capture, and voids the walks over key names.
    pub fn take_keys(&mut self) -> Databases {
        self.end_capture();
        self.touched = Touched::all();
        let mut keys = Databases::new(0, self.seed, self.limits);
        keys.keyspaces = self.keyspaces.iter_mut().map(Keyspace::take_keys).collect();
        (keys.reach, keys.version, keys.generation) = (self.reach, self.version, self.generation);
        (keys.is_sorting, keys.is_merging) = (self.is_sorting, self.is_merging);
        (self.is_sorting, self.is_merging) = (false, false);
        keys
    }

    /// Hides all keys until [`Databases::restore_keys`], so that nothing can change them.
    pub fn without_keys(&mut self) -> HiddenKeys {
        let empty = (self.keyspaces.iter())
            .map(|_| Keyspace::new(self.seed, self.limits))
            .collect();
        self.touched = Touched::all();
        HiddenKeys(std::mem::replace(&mut self.keyspaces, empty))
    }

    pub fn restore_keys(&mut self, HiddenKeys(keyspaces): HiddenKeys) {
        (self.keyspaces, self.touched) = (keyspaces, Touched::all());
    }

    /// After a division: gives the history of its keys a number that is higher than all earlier ones, and differs from that
    /// of the other half.
    pub fn begin_branch(&mut self, branch: u32) {
        for keyspace in &mut self.keyspaces {
            keyspace.versions.history.begin_branch(branch);
        }
    }

    /// After a division: drops the tombstones of the slots that it does not own.
    pub fn retain_tombstones(&mut self, owns: &dyn Fn(u16) -> bool) {
        for keyspace in &mut self.keyspaces {
            keyspace.versions.history.tombstones.retain_slots(owns);
        }
    }

    /// Adds the result of another group's [`Databases::take_keys`], and adds `shift_ms` to its deadlines. The two have no key
    /// in common. This takes time per key only for a shift, or for a table that still has two sides. Abandons a running
    /// capture, and voids the walks over key names. With `branch`, as for [`Databases::begin_branch`], WATCH is not disturbed.
    pub fn absorb(&mut self, mut other: Databases, shift_ms: i64, branch: Option<u32>) {
        for databases in [&mut *self, &mut other] {
            databases.end_capture();
            databases.begin_merging();
            databases.sort_step(usize::MAX);
        }
        self.reach = self.reach.max(other.reach.min(self.count()));
        self.generation = self.generation.max(other.generation);
        if other.has_versions() && !self.has_versions() {
            self.use_version(1);
        }
        (self.is_sorting, self.is_merging) = (true, true);
        self.touched = Touched::all();
        let mut others = other.keyspaces.into_iter();
        for keyspace in &mut self.keyspaces {
            let mut other = others
                .next()
                .unwrap_or_else(|| Keyspace::new(self.seed, self.limits));
            other.shift_deadlines(shift_ms);
            keyspace.absorb(other, Arc::new(|_| false), branch);
        }
    }

    /// Has [`Databases::sort_step`] bring all keys to one side, if the tables have two.
    pub fn begin_merging(&mut self) {
        if self.is_sorting && !self.is_merging {
            self.begin_sorting(Arc::new(|_| false));
            self.is_merging = true;
        }
    }

    pub fn is_merging(&self) -> bool {
        self.is_merging
    }

    pub(super) fn end_merging(&mut self) {
        self.touched = Touched::all();
        (self.is_sorting, self.is_merging) = (false, false);
        for keyspace in &mut self.keyspaces {
            assert_eq!(
                keyspace.table.split_off().len(),
                0,
                "all keys are on one side"
            );
        }
    }
}

/// See [`Databases::without_keys`].
#[must_use]
pub struct HiddenKeys(Vec<Keyspace>);

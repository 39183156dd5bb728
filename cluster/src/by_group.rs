//! A table with a value for each of some groups. Ids grow without bound, so they cannot index a vector.

use crate::types::GroupId;
use std::ops::{Deref, DerefMut, Index, IndexMut};

/// Values in the order of their ids. As a slice it is indexed by position, which equals the id only while every shard has
/// its own group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ByGroup<T, K = GroupId> {
    ids: Vec<K>,
    values: Vec<T>,
}

impl<T, K: Copy + Ord + Into<u32>> ByGroup<T, K> {
    /// A later pair replaces an earlier one with the same id.
    pub fn of_pairs(pairs: impl IntoIterator<Item = (K, T)>) -> Self {
        let mut table = Self::default();
        pairs
            .into_iter()
            .for_each(|(id, value)| table.insert(id, value));
        table
    }

    #[inline]
    pub fn of(&self, id: K) -> Option<&T> {
        self.values.get(self.search(id).ok()?)
    }

    #[inline]
    pub fn of_mut(&mut self, id: K) -> Option<&mut T> {
        self.search(id).ok().map(|at| &mut self.values[at])
    }

    /// Adds the default value if the group has none.
    #[inline]
    pub fn entry(&mut self, id: K) -> &mut T
    where
        T: Default,
    {
        let at = self.search(id).unwrap_or_else(|at| {
            self.insert(id, T::default());
            at
        });
        &mut self.values[at]
    }

    pub fn insert(&mut self, id: K, value: T) {
        match self.search(id) {
            Ok(at) => self.values[at] = value,
            Err(at) => {
                self.ids.insert(at, id);
                self.values.insert(at, value);
            }
        }
    }

    pub fn remove(&mut self, id: K) -> Option<T> {
        let at = self.search(id).ok()?;
        self.ids.remove(at);
        Some(self.values.remove(at))
    }

    pub fn retain(&mut self, keeps: impl Fn(K, &T) -> bool) {
        let Self { ids, values } = std::mem::take(self);
        (self.ids, self.values) = ids
            .into_iter()
            .zip(values)
            .filter(|it| keeps(it.0, &it.1))
            .unzip();
    }

    /// In ascending order.
    #[inline]
    #[must_use]
    pub fn ids(&self) -> &[K] {
        &self.ids
    }

    pub fn pairs(&self) -> impl DoubleEndedIterator<Item = (K, &T)> + Clone {
        self.ids.iter().copied().zip(&self.values)
    }

    /// A table for the same groups.
    pub fn map<U>(&self, mut value: impl FnMut(K, &T) -> U) -> ByGroup<U, K> {
        ByGroup {
            ids: self.ids.clone(),
            values: self.pairs().map(|it| value(it.0, it.1)).collect(),
        }
    }

    /// The founding groups and the newest ones have consecutive ids, so most lookups need no search.
    #[inline]
    fn search(&self, id: K) -> Result<usize, usize> {
        let from_start = id.into() as usize;
        if self.ids.get(from_start) == Some(&id) {
            return Ok(from_start);
        }
        let end = self
            .ids
            .last()
            .map_or(0, |last| (*last).into() as usize + 1);
        let from_end = (from_start + self.ids.len()).wrapping_sub(end);
        match self.ids.get(from_end) == Some(&id) {
            true => Ok(from_end),
            false => self.ids.binary_search(&id),
        }
    }
}

impl<T, K> Default for ByGroup<T, K> {
    fn default() -> Self {
        Self {
            ids: Vec::new(),
            values: Vec::new(),
        }
    }
}

/// Numbers the values from 0.
impl<T> FromIterator<T> for ByGroup<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        let (ids, values) = (0..).map(GroupId).zip(values).unzip();
        Self { ids, values }
    }
}

impl<T, K> Deref for ByGroup<T, K> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.values
    }
}

impl<T, K> DerefMut for ByGroup<T, K> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.values
    }
}

impl<T> Index<GroupId> for ByGroup<T> {
    type Output = T;

    #[track_caller]
    fn index(&self, id: GroupId) -> &T {
        self.of(id).expect("the group is in the table")
    }
}

impl<T> IndexMut<GroupId> for ByGroup<T> {
    #[track_caller]
    fn index_mut(&mut self, id: GroupId) -> &mut T {
        self.of_mut(id).expect("the group is in the table")
    }
}

impl<T> Index<usize> for ByGroup<T> {
    type Output = T;

    fn index(&self, position: usize) -> &T {
        &self.values[position]
    }
}

impl<T> IndexMut<usize> for ByGroup<T> {
    fn index_mut(&mut self, position: usize) -> &mut T {
        &mut self.values[position]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimRng;
    use std::collections::BTreeMap;

    #[test]
    fn it_agrees_with_an_ordered_map() {
        let (mut rng, mut table, mut model) = (SimRng::new(1), ByGroup::default(), BTreeMap::new());
        for step in 0..5000 {
            let id = GroupId((rng.below(3) * 40_000 + rng.below(5)) as u32);
            assert_eq!(table.of(id), model.get(&id));
            if rng.one_in(2) {
                *table.entry(id) = step;
                model.insert(id, step);
            } else {
                assert_eq!(table.remove(id), model.remove(&id));
            }
            assert!(table.pairs().eq(model.iter().map(|it| (*it.0, it.1))));
        }
    }
}

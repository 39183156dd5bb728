//! GROUPBY. It keeps the state of each group's reducers, and none of its rows.

use std::collections::btree_map::{BTreeMap, Entry};

use super::reducers::{Reducer, State};
use crate::cell::Cell;
use crate::rows::Row;
use crate::{Budget, Result};

pub type Groups = BTreeMap<Vec<Cell>, Vec<State>>;

pub struct Grouping {
    pub keys: Vec<usize>,
    pub reducers: Vec<Reducer>,
}

impl Grouping {
    /// Adds a row to its group, or with lists to the group of each combination of their elements. `key` orders the rows for
    /// FIRST_VALUE. Returns the change in the memory that it holds.
    pub fn add(
        &self,
        groups: &mut Groups,
        row: &[Cell],
        key: &[u8],
        budget: &Budget,
    ) -> Result<isize> {
        let choices = self.keys.iter().map(|at| row[*at].elements());
        let mut held = 0;
        for mut number in 0..choices
            .clone()
            .map(|it| it.len().max(1))
            .fold(1, usize::saturating_mul)
        {
            let mut values = Vec::with_capacity(self.keys.len());
            for list in choices.clone() {
                values.push(
                    list.get(number % list.len().max(1))
                        .map_or(Cell::Null, Cell::canonical),
                );
                number /= list.len().max(1);
            }
            let mut bytes = 0;
            let states = groups.entry(values).or_insert_with_key(|values| {
                bytes = self.group_bytes(values) as isize;
                self.reducers.iter().map(Reducer::start).collect()
            });
            for (reducer, state) in self.reducers.iter().zip(states) {
                bytes += reducer.add(state, row, key);
                budget.memory.check(bytes.unsigned_abs())?;
            }
            budget.spend((1 + self.reducers.len()) * (1 + Cell::bytes_of(row) / 256))?;
            match bytes {
                0 => {}
                1.. => budget.memory.hold(bytes.unsigned_abs())?,
                _ => budget.memory.release(bytes.unsigned_abs()),
            }
            held += bytes;
        }
        Ok(held)
    }

    /// Adds the groups of another part. Returns the memory that this frees.
    pub fn merge(&self, all: &mut Groups, mut more: Groups) -> usize {
        if more.len() > all.len() {
            std::mem::swap(all, &mut more);
        }
        let mut freed = 0;
        for (values, states) in more {
            match all.entry(values) {
                Entry::Vacant(entry) => _ = entry.insert(states),
                Entry::Occupied(mut entry) => {
                    freed += self.group_bytes(entry.key());
                    for ((reducer, state), other) in
                        self.reducers.iter().zip(entry.get_mut()).zip(states)
                    {
                        freed += reducer.merge(state, other);
                    }
                }
            }
        }
        freed
    }

    /// With the row that it becomes, and without the values that its reducers collect.
    fn group_bytes(&self, values: &[Cell]) -> usize {
        let states = self.reducers.iter().map(Reducer::state_bytes);
        size_of::<Row>() + Cell::bytes_of(values) + states.sum::<usize>()
    }

    /// One row for each group, in the order of their values.
    pub fn rows(&self, all: Groups) -> Vec<Row> {
        let row = |(mut cells, states): (Vec<Cell>, Vec<State>)| {
            cells.reserve_exact(states.len());
            cells.extend(
                self.reducers
                    .iter()
                    .zip(states)
                    .map(|(it, state)| it.finish(state)),
            );
            Row {
                cells,
                ..Row::default()
            }
        };
        all.into_iter().map(row).collect()
    }
}

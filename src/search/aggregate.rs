//! Runs the steps of an aggregation. Each part streams its matches through the steps up to the first one that groups, sorts or limits,
//! the *barrier*. The client's node completes that step, and runs the rest.

mod distinct;
mod groups;
mod reducers;
mod steps;
mod sum;

use std::cmp::Ordering;

use crate::cell::Cell;
use crate::expression::{is_true, Expression};
use crate::rows::Row;
use crate::text::lowercase;
use crate::{Budget, Result};
pub(crate) use groups::{Grouping, Groups};
pub(crate) use steps::StepTexts;

pub struct Pipeline {
    steps: Vec<Step>,
    /// The properties of the resulting rows.
    pub names: Vec<Vec<u8>>,
}

/// Properties are given by position.
pub(crate) enum Step {
    Row(RowStep),
    Group(Grouping),
    Arrange(Arrangement<usize>),
}

/// A step that needs one row at a time. An expression comes with its length, which stands for its cost.
pub(crate) enum RowStep {
    FoldCase(usize),
    Apply(Expression, usize, usize),
    Filter(Expression, usize),
}

/// A page of sorted rows.
pub(crate) struct Arrangement<K> {
    /// True for a descending order.
    keys: Vec<(K, bool)>,
    offset: usize,
    count: usize,
}

impl Pipeline {
    fn leading(&self) -> impl Iterator<Item = &RowStep> {
        self.steps.iter().map_while(|it| {
            if let Step::Row(step) = it {
                Some(step)
            } else {
                None
            }
        })
    }

    pub(crate) fn barrier(&self) -> Option<&Step> {
        self.steps.get(self.leading().count())
    }

    pub(crate) fn has_group(&self) -> bool {
        self.steps.iter().any(|it| matches!(it, Step::Group(_)))
    }

    pub(crate) fn is_sorted(&self) -> bool {
        (self.steps.iter()).any(|it| matches!(it, Step::Arrange(page) if !page.keys.is_empty()))
    }

    /// Runs the steps before the barrier. Returns whether the row has passed their filters.
    pub(crate) fn admits(&self, cells: &mut Vec<Cell>, budget: &Budget) -> Result<bool> {
        self.leading()
            .try_fold(true, |passes, step| Ok(passes && step.run(cells, budget)?))
    }

    /// Runs the steps for single rows, on rows that were read again.
    pub(crate) fn recompute(&self, rows: Vec<Row>, budget: &Budget) -> Result<Vec<Row>> {
        let mut steps = self.steps.iter().filter(|it| matches!(it, Step::Row(_)));
        steps.try_fold(rows, |rows, step| {
            Ok(run_steps(std::slice::from_ref(step), rows, 0, budget)?.0)
        })
    }

    /// Runs all steps. Returns the rows, and how many there were before the last LIMIT steps.
    pub(crate) fn run(&self, rows: Vec<Row>, budget: &Budget) -> Result<(Vec<Row>, u64)> {
        let total = rows.len() as u64;
        run_steps(&self.steps, rows, total, budget)
    }

    /// The same for what the parts have kept of `total` rows at the barrier.
    pub(crate) fn resume(
        &self,
        rows: Vec<Row>,
        groups: Groups,
        total: u64,
        budget: &Budget,
    ) -> Result<(Vec<Row>, u64)> {
        match &self.steps[self.leading().count()..] {
            [Step::Group(grouping), rest @ ..] => {
                let rows = grouping.rows(groups);
                let total = rows.len() as u64;
                run_steps(rest, rows, total, budget)
            }
            rest => run_steps(rest, rows, total, budget),
        }
    }
}

fn run_steps(
    steps: &[Step],
    mut rows: Vec<Row>,
    mut total: u64,
    budget: &Budget,
) -> Result<(Vec<Row>, u64)> {
    for step in steps {
        budget.spend(rows.len())?;
        match step {
            Step::Row(step) => {
                let mut kept = 0;
                for at in 0..rows.len() {
                    budget.memory.release(rows[at].bytes());
                    if step.run(&mut rows[at].cells, budget)? {
                        budget.memory.hold(rows[at].bytes())?;
                        rows.swap(kept, at);
                        kept += 1;
                    }
                }
                rows.truncate(kept);
            }
            Step::Group(grouping) => {
                let mut groups = Groups::new();
                for row in rows {
                    budget.memory.release(row.bytes());
                    grouping.add(&mut groups, &row.cells, b"", budget)?;
                }
                rows = grouping.rows(groups);
            }
            Step::Arrange(page) => {
                Row::sort(&mut rows, &|a, b| page.compare(&a.cells, &b.cells));
                rows.truncate(page.end());
                rows.drain(..page.offset.min(rows.len()));
            }
        }
        if matches!(step, Step::Group(_) | Step::Row(RowStep::Filter(..))) {
            total = rows.len() as u64;
        }
    }
    Ok((rows, total))
}

impl RowStep {
    /// Returns whether the row stays.
    fn run(&self, cells: &mut Vec<Cell>, budget: &Budget) -> Result<bool> {
        let evaluate = |expression: &Expression, length: &usize| {
            budget.spend(length + cells.len())?;
            expression.evaluate(cells, Cell::bytes_of(cells), budget)
        };
        match self {
            Self::Filter(expression, length) => return Ok(is_true(&evaluate(expression, length)?)),
            Self::Apply(expression, length, at) => {
                let value = evaluate(expression, length)?;
                cells.resize(cells.len().max(at + 1), Cell::Missing);
                cells[*at] = value;
            }
            Self::FoldCase(at) => {
                if let Cell::Text(text) = &mut cells[*at] {
                    *text = lowercase(text).into();
                }
            }
        }
        Ok(true)
    }
}

impl<K> Arrangement<K> {
    pub const ALL: Self = Self {
        keys: Vec::new(),
        offset: 0,
        count: usize::MAX,
    };

    pub fn end(&self) -> usize {
        self.offset.saturating_add(self.count)
    }
}

impl Arrangement<usize> {
    pub fn compare(&self, a: &[Cell], b: &[Cell]) -> Ordering {
        let mut orders = self
            .keys
            .iter()
            .map(|(at, is_descending)| a[*at].compare(&b[*at], *is_descending));
        orders.find(|it| it.is_ne()).unwrap_or(Ordering::Equal)
    }
}

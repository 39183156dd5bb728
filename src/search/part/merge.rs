//! Merges the parts of a query one at a time, so that many parts need no more memory than one.

use std::cmp::Ordering;

use super::{Part, Pass};
use crate::aggregate::Step;
use crate::hybrid::VECTOR_SIDE;
use crate::query::Output;
use crate::rows::Row;
use crate::{Account, Query, Result};

impl Query {
    /// Adds `part` to `all`, and drops the rows that cannot be in the result. `memory` holds both parts.
    ///
    /// # Errors
    /// What remains exceeds the memory for searches.
    pub fn merge(&self, all: &mut Part, part: Part, pass: &Pass, memory: &Account) -> Result<()> {
        all.total += part.total;
        append(&mut all.rows, part.rows);
        append(&mut all.members, part.members);
        let mut freed = self.drop_excess(&mut all.rows, pass);
        if let Output::Aggregate(pipeline, _) = &self.output {
            if let Some(Step::Group(grouping)) = pipeline.barrier() {
                freed += grouping.merge(&mut all.groups, part.groups);
            }
        }
        all.bytes = (all.bytes.saturating_add(part.bytes)).saturating_sub(freed as u64);
        memory.release(freed);
        self.check_copy(pass, all.bytes)?;
        memory.hold(0)
    }

    /// Returns the bytes of the dropped rows. The orders are those of [`Query::finish`].
    fn drop_excess(&self, rows: &mut Vec<Row>, pass: &Pass) -> usize {
        let unordered = |_: &Row, _: &Row| Ordering::Equal;
        if let Some(knn) = &self.knn {
            return keep_first(rows, knn.count, &unordered);
        } else if let Some(hybrid) = &self.hybrid {
            let is_near = |it: &mut Row| it.rank.score == VECTOR_SIDE;
            let mut nearest = Vec::from_iter(rows.extract_if(.., is_near));
            let by_score = |a: &Row, b: &Row| b.rank.score.total_cmp(&a.rank.score);
            let freed = keep_first(rows, hybrid.window, &by_score)
                + keep_first(&mut nearest, hybrid.window, &unordered);
            rows.append(&mut nearest);
            return freed;
        }
        match (&self.output, pass) {
            (_, Pass::Batch(count, _)) => keep_first(rows, *count, &unordered),
            (Output::Search(page), _) => keep_first(rows, page.offset + page.count, &|a, b| {
                page.compare(&a.rank, &b.rank)
            }),
            (Output::Aggregate(pipeline, _), _) => match pipeline.barrier() {
                Some(Step::Arrange(page)) if self.is_reduced_in(pass) => {
                    keep_first(rows, page.end(), &|a, b| page.compare(&a.cells, &b.cells))
                }
                _ => 0,
            },
        }
    }
}

/// Copies the shorter list.
fn append<T>(all: &mut Vec<T>, mut more: Vec<T>) {
    if more.len() > all.len() {
        std::mem::swap(all, &mut more);
    }
    all.append(&mut more);
}

/// Returns the bytes of the other rows.
fn keep_first(rows: &mut Vec<Row>, count: usize, order: &dyn Fn(&Row, &Row) -> Ordering) -> usize {
    if rows.len() <= count {
        return 0;
    }
    rows.select_nth_unstable_by(count, |a, b| order(a, b).then_with(|| a.break_tie(b)));
    rows.drain(count..).map(|it| it.bytes()).sum()
}

//! Completes a query from its merged parts, and writes the result in the shapes that Redis has for RESP2 and RESP3.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringfort_protocol::{format_significant, Reply};

use crate::cell::Cell;
use crate::query::{Command, Output};
use crate::rows::Row;
use crate::{Account, Budget, Part, Pass, Query, Result};

/// The result of a query, or a page of it.
pub struct Table {
    pub query: Arc<Query>,
    pub(crate) total: u64,
    pub(crate) rows: Vec<Row>,
    pub(crate) lacks_fields: bool,
    /// It has the whole rows of a cursor that can also work with an outline.
    pub(crate) is_copy: bool,
    /// It is a batch, and more may follow.
    pub(crate) is_partial: bool,
    /// Counts its rows.
    pub memory: Arc<Account>,
}

impl Part {
    /// About the memory of its rows or groups.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Query {
    /// Whether its parts are merged by more than a sort.
    pub fn has_steps(&self) -> bool {
        matches!(self.output, Output::Aggregate(..))
    }

    /// Whether its reply takes long to write for its size.
    pub fn has_markup(&self) -> bool {
        matches!(&self.output, Output::Search(page) if !page.markup.is_empty())
    }

    /// `all` are the [merged](Query::merge) parts.
    ///
    /// # Errors
    /// The budget is used up, or an expression fails.
    pub fn finish(self: &Arc<Self>, all: Part, pass: &Pass, budget: &Budget) -> Result<Table> {
        let (mut total, mut rows, groups) = (all.total, all.rows, all.groups);
        Row::sort(&mut rows, &Row::break_tie);
        if let Some(knn) = &self.knn {
            total = total.min(knn.count as u64);
        } else if let Some(hybrid) = &self.hybrid {
            rows = hybrid.fuse(rows, &self.columns);
        }
        match &self.output {
            Output::Search(page) => {
                Row::sort(&mut rows, &|a, b| page.compare(&a.rank, &b.rank));
                rows.truncate(page.offset + page.count);
                rows.drain(..page.offset.min(rows.len()));
            }
            Output::Aggregate(pipeline, _) if self.is_reduced_in(pass) => {
                (rows, total) = pipeline.resume(rows, groups, total, budget)?
            }
            Output::Aggregate(pipeline, _) => (rows, total) = pipeline.run(rows, budget)?,
        }
        let lacks_fields = pass.omits_fields() && self.has_deferrable_fields();
        let mut table = Table {
            query: self.clone(),
            total,
            rows,
            lacks_fields,
            is_copy: self.is_copied_in(pass),
            is_partial: false,
            memory: budget.memory.clone(),
        };
        if let Pass::Batch(..) = pass {
            table.limit_batch();
        }
        table.rows.shrink_to_fit();
        table.count_bytes();
        Ok(table)
    }
}

impl Table {
    /// The keys of the documents in it. Groups have none.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.iter().filter_map(|row| row.key.as_deref())
    }

    pub fn bytes(&self) -> usize {
        self.memory.bytes()
    }

    pub(crate) fn count_bytes(&self) {
        self.memory.set(self.rows.iter().map(Row::bytes).sum());
    }

    /// Turns it into an outline.
    pub(crate) fn omit_fields(&mut self) {
        for row in &mut self.rows {
            let cells = row.cells.iter_mut().zip(&self.query.columns);
            (cells.filter(|it| it.1.is_deferrable())).for_each(|it| *it.0 = Cell::Missing);
            row.content = Vec::new();
        }
        self.lacks_fields = true;
    }

    /// The pass that gets the fields that it lacks, if it is an outline.
    pub fn missing_fields(&self) -> Option<Pass> {
        (self.lacks_fields && !self.rows.is_empty())
            .then(|| Pass::Fields(self.keys().map(<[u8]>::to_vec).collect()))
    }

    /// Takes the merged parts of that pass. A document may have changed meanwhile. Its row keeps its place, and is computed and
    /// filtered again. Sorted rows instead keep the values that the steps have used, so that they stay in order.
    ///
    /// # Errors
    /// The budget is used up, or an expression fails.
    pub fn fill(mut self, all: Part, budget: &Budget) -> Result<Self> {
        let (mut found, is_sorted) = (BTreeMap::new(), self.query.is_sorted());
        for row in all.rows {
            found.insert(row.key, (row.cells, row.content));
        }
        for row in std::mem::take(&mut self.rows) {
            if let Some((mut cells, content)) = found.remove(&row.key) {
                for ((cell, old), column) in
                    cells.iter_mut().zip(row.cells).zip(&self.query.columns)
                {
                    if column.is_rank() || is_sorted && !column.is_deferrable() {
                        *cell = old;
                    }
                }
                self.rows.push(Row {
                    cells,
                    content,
                    ..row
                });
            }
        }
        if let (Output::Aggregate(pipeline, _), false) = (&self.query.output, is_sorted) {
            self.rows = pipeline.recompute(self.rows, budget)?;
        }
        (self.lacks_fields, self.memory) = (false, budget.memory.clone());
        self.count_bytes();
        Ok(self)
    }

    /// Writes the reply of a command that `took` this long so far.
    ///
    /// # Errors
    /// The budget is used up. Nothing was written.
    pub fn write(mut self, took: Duration, budget: &Budget, reply: &mut Reply) -> Result<()> {
        let query = self.query.clone();
        match (&query.output, query.command) {
            (Output::Search(page), _) => {
                page.markup.apply(&query, &mut self.rows, budget)?;
                let names = Vec::from_iter(query.columns.iter().map(|it| it.name.clone()));
                let shown = [true, page.has_scores, page.has_sort_keys, page.has_content];
                self.write_rows(&names, shown, reply);
            }
            (_, Command::TagValues) => {
                let tags = self
                    .rows
                    .iter()
                    .map(|it| &it.cells[0])
                    .filter(|it| !it.is_absent());
                reply.set(tags.clone().count());
                tags.for_each(|it| write_cell(it, reply));
            }
            (Output::Aggregate(pipeline, _), Command::Hybrid) => {
                self.write_fused(&pipeline.names, took, reply)
            }
            (Output::Aggregate(pipeline, _), _) => {
                self.write_rows(&pipeline.names, [false, false, false, true], reply)
            }
        }
        Ok(())
    }

    fn write_fused(self, names: &[Vec<u8>], took: Duration, reply: &mut Reply) {
        reply.map(4);
        reply.simple("total_results");
        reply.int(self.total as i64);
        reply.simple("results");
        reply.array(self.rows.len());
        self.rows
            .into_iter()
            .for_each(|row| write_fields(names, &row, reply));
        reply.simple("warnings");
        reply.array(0);
        reply.simple("execution_time");
        reply.double(took.as_micros() as f64 / 1000.0);
    }

    fn write_rows(self, names: &[Vec<u8>], shown: [bool; 4], reply: &mut Reply) {
        let ([has_keys, has_scores, has_sort_keys, has_content], count) = (shown, self.rows.len());
        let per_row = shown.into_iter().filter(|it| *it).count();
        let is_resp3 = reply.is_resp3();
        let label = |reply: &mut Reply, name: &str| {
            if is_resp3 {
                reply.simple(name);
            }
        };
        if is_resp3 {
            reply.map(5);
            reply.simple("attributes");
            reply.array(0);
            reply.simple("format");
            reply.simple("STRING");
            reply.simple("results");
            reply.array(count);
        } else {
            reply.array(1 + count * per_row);
            reply.int(self.total as i64);
        }
        for row in self.rows {
            if is_resp3 {
                reply.map(per_row + 1);
            }
            if has_keys {
                label(reply, "id");
                reply.bulk_or_null(row.key.as_deref());
            }
            if has_scores {
                label(reply, "score");
                reply.double(row.rank.score);
            }
            if has_sort_keys {
                label(reply, "sortkey");
                reply.bulk_or_null(sort_key(&row.rank.sort).as_deref());
            }
            if has_content {
                label(reply, "extra_attributes");
                write_fields(names, &row, reply);
            }
            if is_resp3 {
                reply.simple("values");
                reply.array(0);
            }
        }
        if is_resp3 {
            reply.simple("total_results");
            reply.int(self.total as i64);
            reply.simple("warning");
            reply.array(0);
        }
    }
}

/// The value of the SORTBY field, after `#` for a number or `$` for text.
fn sort_key(cell: &Cell) -> Option<Vec<u8>> {
    match *cell {
        Cell::Number(number) | Cell::Stored(number, _) => {
            Some(format!("#{}", format_significant(number, 17)).into())
        }
        _ => Some([b"$", &*cell.text()?].concat()),
    }
}

fn write_fields(names: &[Vec<u8>], row: &Row, reply: &mut Reply) {
    let cells = names
        .iter()
        .zip(&row.cells)
        .filter(|it| !matches!(it.1, Cell::Missing));
    let content = row
        .content
        .iter()
        .filter(|it| !cells.clone().any(|cell| *cell.0 == it.0));
    reply.map(cells.clone().count() + content.clone().count());
    for (name, cell) in cells.clone() {
        reply.bulk(name);
        write_cell(cell, reply);
    }
    for (name, value) in content {
        reply.bulk(name);
        reply.bulk(value);
    }
}

fn write_cell(cell: &Cell, reply: &mut Reply) {
    match cell {
        Cell::List(cells) => {
            reply.array(cells.len());
            cells.iter().for_each(|it| write_cell(it, reply));
        }
        _ => reply.bulk_or_null(cell.text().as_deref()),
    }
}

//! Merges the parts of a query, and writes the result in the shapes that Redis has for RESP2 and RESP3.

use std::collections::VecDeque;

use ringfort_protocol::Reply;

use crate::cell::Cell;
use crate::cursors::CursorOptions;
use crate::part::{check_size, Row};
use crate::query::Output;
use crate::{Budget, Part, Query, Result};

/// The result of a query.
pub struct Table {
    total: u64,
    names: Vec<Vec<u8>>,
    pub(crate) rows: VecDeque<Row>,
    has_keys: bool,
    has_scores: bool,
    has_content: bool,
    pub(crate) cursor: Option<CursorOptions>,
}

impl Part {
    /// About the memory of its rows.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Query {
    /// Whether [`Query::finish`] does more than sort the rows.
    pub fn is_aggregation(&self) -> bool {
        matches!(self.output, Output::Aggregate(..))
    }

    /// # Errors
    /// The budget is used up, the results are too large, or an expression fails.
    pub fn finish(&self, parts: Vec<Part>, budget: &Budget) -> Result<Table> {
        check_size(parts.iter().map(Part::bytes).sum())?;
        let mut total = parts.iter().map(|it| it.total).sum();
        let mut rows: Vec<Row> = parts.into_iter().flat_map(|it| it.rows).collect();
        if self.knn.is_some() || self.is_aggregation() {
            rows.sort_by(|a, b| {
                a.rank
                    .distance
                    .total_cmp(&b.rank.distance)
                    .then_with(|| a.key.cmp(&b.key))
            });
        }
        if let Some(knn) = &self.knn {
            rows.truncate(knn.count);
            total = u64::min(total, knn.count as u64);
        }
        Ok(match &self.output {
            Output::Search(page) => {
                rows.sort_by(|a, b| {
                    page.compare(&a.rank, &b.rank)
                        .then_with(|| a.key.cmp(&b.key))
                });
                Table {
                    total,
                    names: self.columns.iter().map(|it| it.name.clone()).collect(),
                    rows: rows
                        .into_iter()
                        .skip(page.offset)
                        .take(page.count)
                        .collect(),
                    has_keys: true,
                    has_scores: page.has_scores,
                    has_content: page.has_content,
                    cursor: None,
                }
            }
            Output::Aggregate(pipeline, cursor) => {
                let (rows, total) = pipeline.run(rows, budget)?;
                let names = pipeline.names.clone();
                Table {
                    total,
                    names,
                    rows: rows.into(),
                    has_keys: false,
                    has_scores: false,
                    has_content: true,
                    cursor: *cursor,
                }
            }
        })
    }
}

impl Table {
    /// The keys of the documents in it. Groups have none.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.iter().filter_map(|row| row.key.as_deref())
    }

    /// Writes the first `count` rows, and removes them.
    pub(crate) fn write_rows(&mut self, count: usize, reply: &mut Reply) {
        let count = count.min(self.rows.len());
        let per_row = [self.has_keys, self.has_scores, self.has_content]
            .map(usize::from)
            .iter()
            .sum::<usize>();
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
        for row in self.rows.drain(..count) {
            if is_resp3 {
                reply.map(per_row + 1);
            }
            if self.has_keys {
                label(reply, "id");
                reply.bulk_or_null(row.key.as_deref());
            }
            if self.has_scores {
                label(reply, "score");
                reply.double(row.rank.score);
            }
            if self.has_content {
                label(reply, "extra_attributes");
                write_fields(&self.names, &row, reply);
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
        reply.bulk_or_null(cell.text().as_deref());
    }
    for (name, value) in content {
        reply.bulk(name);
        reply.bulk(value);
    }
}

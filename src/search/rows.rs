//! The rows of a result, and how they are read from the documents of an index.

use std::cmp::Ordering;

use bincode::{Decode, Encode};
use ringfort_store::memory::allocation_bytes;

use crate::cell::Cell;
use crate::definition::Kind;
use crate::document::Values;
use crate::matching::Matcher;
use crate::query::{Column, Output, Page, Source};
use crate::text::{for_each_token, lowercase};
use crate::{DocId, Query, Result};

#[derive(Clone, Debug, PartialEq, Default, Encode, Decode)]
pub(crate) struct Row {
    /// `None` for a group.
    pub key: Option<Box<[u8]>>,
    pub rank: Rank,
    /// In the order of the query's columns.
    pub cells: Vec<Cell>,
    /// All fields, if the query loads them.
    pub content: Vec<(Vec<u8>, Vec<u8>)>,
}

/// What decides a document's place, before its key does.
#[derive(Clone, Debug, PartialEq, Default, Encode, Decode)]
pub(crate) struct Rank {
    pub sort: Cell,
    pub score: f64,
    /// From the vector of KNN.
    pub distance: f32,
}

impl Page {
    pub(crate) fn compare(&self, a: &Rank, b: &Rank) -> Ordering {
        let first = match self.sort {
            Some(_) => a.sort.compare(&b.sort, self.is_descending),
            None => b.score.total_cmp(&a.score),
        };
        first.then(a.distance.total_cmp(&b.distance))
    }
}

impl Row {
    /// A stable sort. The order is dynamic, so that the program has one copy of the algorithm.
    pub fn sort(rows: &mut [Self], order: &dyn Fn(&Self, &Self) -> Ordering) {
        rows.sort_by(order);
    }

    /// The order of documents that the query itself does not order.
    pub fn break_tie(&self, other: &Self) -> Ordering {
        let by_distance = self.rank.distance.total_cmp(&other.rank.distance);
        by_distance.then_with(|| self.key.cmp(&other.key))
    }

    pub fn bytes(&self) -> usize {
        let content = self.content.iter().map(|it| {
            size_of_val(it) + allocation_bytes(it.0.len()) + allocation_bytes(it.1.len())
        });
        let cells = self.cells.iter().chain([&self.rank.sort]).map(Cell::bytes);
        size_of::<Self>()
            + self.key.as_ref().map_or(0, |it| it.len())
            + cells.chain(content).sum::<usize>()
    }
}

/// A match that may become a row.
#[derive(Default)]
pub(crate) struct Candidate {
    pub id: DocId,
    pub rank: Rank,
    /// Empty until some are read.
    pub cells: Vec<Cell>,
}

pub(crate) struct RowReader<'a> {
    pub query: &'a Query,
    pub matcher: Matcher<'a>,
}

impl RowReader<'_> {
    /// Its distance is the one with this name.
    pub fn candidate(&self, id: DocId, score: f64, distance: Option<usize>) -> Result<Candidate> {
        self.matcher.budget.spend(1)?;
        let distance = distance
            .and_then(|name| self.matcher.distances.get(&(name, id)))
            .copied()
            .unwrap_or(0.0);
        let sort = match &self.query.output {
            Output::Search(Page {
                sort: Some(source), ..
            }) => self.sort_cell(id, source)?,
            _ => Cell::Missing,
        };
        Ok(Candidate {
            id,
            rank: Rank {
                sort,
                score,
                distance,
            },
            cells: Vec::new(),
        })
    }

    /// Reads the chosen columns.
    pub fn read(
        &self,
        candidate: &mut Candidate,
        is_chosen: &dyn Fn(&Column) -> bool,
    ) -> Result<()> {
        let (columns, budget, mut bytes) = (&self.query.columns, self.matcher.budget, 0);
        candidate
            .cells
            .reserve_exact(columns.len() - candidate.cells.len());
        candidate.cells.resize(columns.len(), Cell::Missing);
        for (column, cell) in columns
            .iter()
            .zip(&mut candidate.cells)
            .filter(|it| is_chosen(it.0))
        {
            *cell = match column.source {
                Source::Score => Cell::Number(candidate.rank.score),
                _ => self.cell(candidate.id, &column.source)?,
            };
            bytes += cell.bytes();
            budget.memory.check(bytes)?;
        }
        budget.spend(columns.len() + bytes / 16)
    }

    fn sort_cell(&self, id: DocId, source: &Source) -> Result<Cell> {
        let Source::Field(at) = *source else {
            return self.cell(id, source);
        };
        let field = &self.query.definition.fields[at];
        let number = match field.kind {
            Kind::Numeric if !field.has("NOINDEX") => self.matcher.numbers(at).first(id),
            _ => match self.matcher.index.document(id).content.values(field) {
                Some(Values::Numbers(numbers)) => numbers.first().copied(),
                Some(Values::Strings(strings)) => {
                    let text = strings.first().map(|it| {
                        if field.folds_case() {
                            lowercase(it)
                        } else {
                            it.to_vec()
                        }
                    });
                    self.matcher
                        .budget
                        .spend(text.as_ref().map_or(0, Vec::len) / 64)?;
                    return Ok(text.map_or(Cell::Missing, |it| Cell::Text(it.into())));
                }
                _ => return self.cell(id, source),
            },
        };
        Ok(number.map_or(Cell::Missing, Cell::Number))
    }

    fn cell(&self, id: DocId, source: &Source) -> Result<Cell> {
        let document = self.matcher.index.document(id);
        Ok(match source {
            Source::Key => Cell::Text((*document.key).into()),
            Source::Tags(at) => self.tags(id, *at),
            Source::Distance(name) => (self.matcher.distances.get(&(*name, id)))
                .map_or(Cell::Missing, |it| Cell::Number((*it).into())),
            Source::Field(at) => document.content.cell(&self.query.definition.fields[*at])?,
            Source::HashField(name) => (document.content.hash_field(name))
                .map_or(Cell::Missing, |it| Cell::Text(it.into())),
            Source::Path(path) => document.content.json_cell(path)?,
            Source::Score | Source::Nothing => Cell::Missing,
        })
    }

    fn tags(&self, id: DocId, field: usize) -> Cell {
        let (definition, mut tags) = (&self.query.definition, Vec::new());
        let field = &definition.fields[field];
        if let Some(Values::Strings(strings)) =
            self.matcher.index.document(id).content.values(field)
        {
            for text in &strings {
                for_each_token(definition, field, text, |it| {
                    tags.push(Cell::Text(it.into()))
                });
            }
        }
        Cell::List(tags)
    }
}

//! The figures of an index, and their sums over groups.

use std::sync::Arc;

use bincode::{Decode, Encode};
use roaring::MultiOps;

use super::{Document, FieldIndex, Index, View, TREE_ENTRY_BYTES};
use crate::arguments::quoted;
use crate::definition::{Field, Kind};
use crate::DocId;

/// The size and the progress of an index, on one replica or in all.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Summary {
    pub documents: u64,
    /// Documents that are left out, because a value does not suit its field.
    pub failures: u64,
    pub last_failure: String,
    pub bytes: u64,
    pub vector_bytes: u64,
    /// Changes that the vector graphs have yet to make.
    pub vector_backlog: u64,
    /// The share of the keys that are not indexed yet, from 0 to 1.
    pub unindexed: f64,
    pub(crate) details: Box<Details>,
}

#[derive(Clone, Debug, Default, Encode, Decode)]
pub(crate) struct Details {
    /// By [`Figure`]. They have fractions, so that the shares of groups add up to the whole.
    figures: [f64; 8],
    pub failures: Vec<Failures>,
}

#[derive(Clone, Copy)]
pub(crate) enum Figure {
    DocumentNumbers,
    Terms,
    Tags,
    Records,
    InvertedBytes,
    DocumentBytes,
    KeyBytes,
    IndexingMicros,
}

/// The documents of a group that one field has left out.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Failures {
    pub field: usize,
    pub count: u64,
    /// One of them.
    pub key: Vec<u8>,
}

impl Summary {
    pub fn of_all(parts: &[Summary]) -> Self {
        let sum = |figure: fn(&Summary) -> u64| parts.iter().map(figure).sum();
        let failing = parts.iter().find(|it| it.failures > 0);
        Self {
            documents: sum(|it| it.documents),
            failures: sum(|it| it.failures),
            last_failure: failing
                .map(|it| it.last_failure.clone())
                .unwrap_or_default(),
            bytes: sum(|it| it.bytes),
            vector_bytes: sum(|it| it.vector_bytes),
            vector_backlog: sum(|it| it.vector_backlog),
            unindexed: parts.iter().map(|it| it.unindexed).sum::<f64>() / parts.len().max(1) as f64,
            details: Box::new(Details {
                figures: std::array::from_fn(|at| {
                    parts.iter().map(|it| it.details.figures[at]).sum()
                }),
                failures: parts
                    .iter()
                    .flat_map(|it| it.details.failures.clone())
                    .collect(),
            }),
        }
    }

    /// An estimate for a share of the documents, from 0 to 1.
    pub fn scaled(mut self, share: f64) -> Self {
        self.details.figures.iter_mut().for_each(|it| *it *= share);
        let scale = |figure: u64| (figure as f64 * share).ceil() as u64;
        Self {
            documents: scale(self.documents),
            failures: scale(self.failures),
            bytes: scale(self.bytes),
            vector_bytes: scale(self.vector_bytes),
            vector_backlog: scale(self.vector_backlog),
            ..self
        }
    }

    pub(crate) fn figure(&self, figure: Figure) -> u64 {
        self.details.figures[figure as usize].round() as u64
    }

    /// From 0 to 1.
    pub fn progress(&self) -> f64 {
        (1.0 - self.unindexed)
            * (1.0
                - self.vector_backlog as f64 / self.documents.max(self.vector_backlog + 1) as f64)
    }
}

impl Field {
    /// Why a document is left out.
    pub fn failure(&self) -> String {
        format!(
            "invalid {} value in field '{}'",
            self.kind.name(),
            quoted(&self.name)
        )
    }
}

impl Index {
    pub fn summary(&self) -> Summary {
        let documents = self.valid.difference_len(&self.hidden);
        let mut summary = Summary {
            documents,
            failures: self.ids.len() as u64 - self.hidden.len() - documents,
            ..Summary::default()
        };
        let mut add =
            |figure: Figure, value: usize| summary.details.figures[figure as usize] += value as f64;
        add(Figure::DocumentNumbers, self.documents.len());
        add(
            Figure::IndexingMicros,
            self.indexing_time.as_micros() as usize,
        );
        add(
            Figure::DocumentBytes,
            self.documents.capacity() * size_of::<Option<Document>>(),
        );
        add(
            Figure::DocumentBytes,
            self.free.capacity() * size_of::<DocId>(),
        );
        add(
            Figure::DocumentBytes,
            (self.key_deadlines.len() + self.field_deadlines.len()) * TREE_ENTRY_BYTES,
        );
        add(
            Figure::KeyBytes,
            self.ids.capacity() * (size_of::<(Arc<[u8]>, DocId)>() + 4) + self.key_bytes,
        );
        for (index, field) in self.fields.iter().zip(&self.definition.fields) {
            match index {
                FieldIndex::Terms(terms) => {
                    add(Figure::InvertedBytes, terms.bytes());
                    add(Figure::Records, terms.records());
                    add(
                        if matches!(field.kind, Kind::Text { .. }) {
                            Figure::Terms
                        } else {
                            Figure::Tags
                        },
                        terms.distinct(),
                    );
                }
                FieldIndex::Numbers(numbers) => {
                    add(Figure::InvertedBytes, numbers.bytes());
                    add(Figure::Records, numbers.records());
                }
                FieldIndex::Vectors(vectors) => {
                    summary.vector_bytes += vectors.bytes() as u64;
                    summary.vector_backlog += vectors.backlog();
                }
            }
        }
        let sizes = [
            Figure::DocumentBytes,
            Figure::KeyBytes,
            Figure::InvertedBytes,
        ]
        .map(|it| summary.figure(it));
        summary.bytes = sizes.iter().sum::<u64>() + summary.vector_bytes;
        summary
    }
}

impl View<'_> {
    /// Documents and failures are exact. The other figures are those of the index, in proportion to the documents.
    pub fn summary(&self) -> Summary {
        let (index, invalid) = (self.index, self.invalid.iter().map(|it| &**it).union());
        let share = (self.valid.len() + invalid.len()) as f64 / index.ids.len().max(1) as f64;
        let mut summary = Summary {
            documents: self.valid.len(),
            failures: invalid.len(),
            ..index.summary().scaled(share)
        };
        for (field, all) in index.invalid.iter().enumerate() {
            let own = all & &invalid;
            if let Some(id) = own.max() {
                summary.last_failure = index.definition.fields[field].failure();
                summary.details.failures.push(Failures {
                    field,
                    count: own.len(),
                    key: index.document(id).key.to_vec(),
                });
            }
        }
        summary
    }
}

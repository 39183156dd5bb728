//! Scores documents by the text terms of a query, with the formulas in Redis' documentation. The statistics are those of
//! the whole cluster, so a score does not depend on which replica has the document.

use std::collections::{BTreeMap, HashMap};

use bincode::{Decode, Encode};
use roaring::RoaringBitmap;

use crate::clause::Clause;
use crate::matching::Matcher;
use crate::proximity::Tokens;
use crate::{Budget, DocId, Result, View};

/// Rounded as in Redis, so that scores are equal to the last digit.
const K1: f64 = 1.2f32 as f64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scorer {
    Bm25Std,
    Bm25,
    TfIdf,
    TfIdfDocNorm,
    DisMax,
    DocScore,
}

pub const SCORERS: [(&str, Scorer); 6] = [
    ("BM25STD", Scorer::Bm25Std),
    ("BM25", Scorer::Bm25),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfDocNorm),
    ("DISMAX", Scorer::DisMax),
    ("DOCSCORE", Scorer::DocScore),
];

/// What the scores of one query depend on, besides the documents themselves.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Statistics {
    documents: u64,
    total_length: u64,
    /// The number of documents with each [unit](crate::matching::Unit).
    frequencies: BTreeMap<(Vec<u8>, bool), u64>,
}

pub type Scores = HashMap<DocId, f64>;

impl Statistics {
    pub(crate) fn of(clause: &Clause, view: &View, budget: &Budget) -> Result<Self> {
        let (index, matcher) = (view.index, Matcher::new(view.index, budget));
        let is_whole = view.valid.len() == index.valid.len();
        let mut statistics = Self {
            documents: view.valid.len(),
            total_length: view.total_length,
            frequencies: BTreeMap::new(),
        };
        let (fields, mut clauses) = (index.definition.text_fields(), vec![clause]);
        while let Some(clause) = clauses.pop() {
            clauses.extend(clause.scored_parts());
            if let Clause::Text { pattern, .. } = clause {
                for ((term, is_stem), postings) in matcher.expand(pattern, &fields)? {
                    let count = match postings[..] {
                        [(_, only)] if is_whole => only.len(),
                        _ => matcher.union(postings.iter(), &view.valid)?.len(),
                    };
                    if count > 0 {
                        statistics
                            .frequencies
                            .insert((term.into_owned(), is_stem), count);
                    }
                }
            }
        }
        Ok(statistics)
    }

    /// Adds those of other documents.
    pub fn add(&mut self, other: Self) {
        self.documents += other.documents;
        self.total_length += other.total_length;
        for (unit, count) in other.frequencies {
            *self.frequencies.entry(unit).or_default() += count;
        }
    }

    /// The inverse document frequency of a term that `count` documents have.
    fn idf(&self, scorer: Scorer, count: u64) -> f64 {
        let (count, all) = (count as f64, self.documents.max(count) as f64);
        match scorer {
            Scorer::Bm25Std => (1.0 + (all - count + 0.5) / (count + 0.5)).ln(),
            _ => (1.0 + all / count).log2().floor(),
        }
    }

    /// The score for one term, which a document of `length` terms has `frequency` times.
    fn term_score(&self, scorer: Scorer, idf: f64, frequency: f64, length: u32) -> f64 {
        let mean_length = self.total_length.max(1) as f64 / self.documents.max(1) as f64;
        match scorer {
            Scorer::Bm25Std => {
                idf * frequency * (K1 + 1.0)
                    / (frequency + K1 * (0.25 + 0.75 * f64::from(length) / mean_length))
            }
            Scorer::Bm25 => idf * frequency / (frequency + K1 * (0.5 + 0.5 * mean_length)),
            Scorer::TfIdf | Scorer::TfIdfDocNorm => idf * frequency,
            Scorer::DisMax | Scorer::DocScore => frequency,
        }
    }
}

pub struct Scoring<'m, 'a> {
    pub matcher: &'m mut Matcher<'a>,
    pub scorer: Scorer,
    pub statistics: &'m Statistics,
}

impl<'a> Scoring<'_, 'a> {
    /// The scores of documents that match `clause`. Those that are left out score 0.
    pub fn scores(&mut self, clause: &'a Clause, matching: &RoaringBitmap) -> Result<Scores> {
        let mut scores = match clause {
            Clause::All => self.of_wildcard(matching)?,
            _ => self.of_clause(clause, matching)?,
        };
        let (index, budget) = (self.matcher.index, self.matcher.budget);
        for (id, score) in scores.iter_mut().filter(|_| self.scorer != Scorer::DisMax) {
            *score *= index.definition.score;
            if self.scorer != Scorer::Bm25Std {
                let tokens = Tokens::of(index, *id, budget)?;
                *score /= tokens.distance_penalty(clause.scored_parts())?;
                *score /= match self.scorer {
                    Scorer::TfIdf => tokens.max_frequency(),
                    Scorer::TfIdfDocNorm => index.document(*id).length.max(1).into(),
                    _ => 1.0,
                };
            }
        }
        Ok(scores)
    }

    /// `*` counts as a term that each document has once, with an inverse document frequency of 1.
    fn of_wildcard(&self, matching: &RoaringBitmap) -> Result<Scores> {
        let score = |id| {
            self.matcher.budget.spend(1)?;
            let length = self.matcher.index.document(id).length;
            Ok((
                id,
                self.statistics.term_score(self.scorer, 1.0, 1.0, length),
            ))
        };
        matching.iter().map(score).collect()
    }

    fn of_clause(&mut self, clause: &'a Clause, matching: &RoaringBitmap) -> Result<Scores> {
        let mut scores = Scores::new();
        let takes_max =
            self.scorer == Scorer::DisMax && matches!(clause, Clause::Or(_) | Clause::Text { .. });
        let weight = if let Clause::Weighted(_, weight) = clause {
            *weight
        } else {
            1.0
        };
        let mut add = |part: Scores| {
            for (id, score) in part {
                let sum = scores.entry(id).or_default();
                *sum = if takes_max {
                    sum.max(score)
                } else {
                    *sum + weight * score
                };
            }
        };
        if let Clause::Text { fields, pattern } = clause {
            let index = self.matcher.index;
            for ((term, is_stem), postings) in self.matcher.expand(pattern, fields)? {
                let mut frequencies = Scores::new();
                for (field, posting) in postings {
                    let (found, weight) = (
                        posting.among(matching),
                        index.definition.fields[field].weight(),
                    );
                    self.matcher.budget.spend(1 + found.len() as usize)?;
                    for id in found {
                        *frequencies.entry(id).or_default() +=
                            weight * f64::from(posting.frequency(id));
                    }
                }
                // A term may be newer than the statistics.
                let count = self
                    .statistics
                    .frequencies
                    .get(&(term.into_owned(), is_stem))
                    .map_or(1, |it| *it);
                let idf = self.statistics.idf(self.scorer, count);
                for (id, value) in &mut frequencies {
                    *value = self.statistics.term_score(
                        self.scorer,
                        idf,
                        *value,
                        index.document(*id).length,
                    );
                }
                add(frequencies);
            }
        }
        for part in clause.scored_parts().iter().filter(|it| it.has_text()) {
            // A term scores only where it occurs, but a part with several has to match as a whole.
            let is_implied = matches!(clause, Clause::And(..) | Clause::Weighted(..))
                || matches!(part, Clause::Text { .. });
            let subset = if is_implied {
                None
            } else {
                Some(self.matcher.matches(part, matching)?)
            };
            add(self.of_clause(part, subset.as_ref().unwrap_or(matching))?);
        }
        Ok(scores)
    }
}

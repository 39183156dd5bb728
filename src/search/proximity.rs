//! The positions of a query's terms in one document, for phrases, SLOP and INORDER, and the older scorers.

use std::collections::BTreeMap;

use crate::clause::{Clause, Proximity};
use crate::document::Values;
use crate::language::Language;
use crate::text::terms;
use crate::{Budget, DocId, Index, Result};

/// The distance between two values or fields, so that no phrase spans them.
const GAP: usize = 100;

/// The terms of a document, each with its field and position.
pub struct Tokens<'a> {
    index: &'a Index,
    budget: &'a Budget,
    tokens: Vec<(Vec<u8>, usize, usize)>,
    language: Language,
}

impl<'a> Tokens<'a> {
    pub fn of(index: &'a Index, id: DocId, budget: &'a Budget) -> Result<Self> {
        let (definition, content) = (&*index.definition, &index.document(id).content);
        let (mut tokens, mut position) = (Vec::new(), 0);
        for at in definition.text_fields() {
            let field = &definition.fields[at];
            let Some(Values::Strings(strings)) =
                content.values(field).filter(|_| !field.has("NOINDEX"))
            else {
                continue;
            };
            for text in &strings {
                for term in terms(definition, text) {
                    budget.spend(1)?;
                    tokens.push((term, at, position));
                    position += 1;
                }
                position += GAP;
            }
        }
        Ok(Self {
            index,
            budget,
            tokens,
            language: content.language(definition),
        })
    }

    /// The weighted frequency of the most frequent term.
    pub fn max_frequency(&self) -> f64 {
        let mut frequencies: BTreeMap<&[u8], f64> = BTreeMap::new();
        for (term, field, _) in &self.tokens {
            *frequencies.entry(term).or_default() += self.index.definition.fields[*field].weight();
        }
        frequencies.into_values().fold(1.0, f64::max)
    }

    fn add_positions(&self, clause: &Clause, positions: &mut Vec<usize>) -> Result<()> {
        if let Clause::Text { fields, pattern } = clause {
            self.budget.spend(self.tokens.len())?;
            let stems = |field: usize| {
                self.index.definition.fields[field]
                    .stems()
                    .then_some(self.language)
            };
            let found = self
                .tokens
                .iter()
                .filter(|it| fields.contains(&it.1) && pattern.matches(&it.0, stems(it.1)));
            positions.extend(found.map(|it| it.2));
        }
        (clause.scored_parts().iter()).try_for_each(|part| self.add_positions(part, positions))
    }

    /// The sorted positions of each part that has any.
    fn positions(&self, parts: &[Clause]) -> Result<Vec<Vec<usize>>> {
        let mut lists = Vec::new();
        for part in parts {
            let mut positions = Vec::new();
            self.add_positions(part, &mut positions)?;
            positions.sort_unstable();
            lists.extend(Some(positions).filter(|it| !it.is_empty()));
        }
        Ok(lists)
    }

    pub fn are_near(&self, parts: &[Clause], near: Proximity) -> Result<bool> {
        let lists = self.positions(parts)?;
        let first_from = |list: &Vec<usize>, from: usize| {
            list.get(list.partition_point(|it| *it < from)).copied()
        };
        let starts = if near.is_in_order {
            lists.len().min(1)
        } else {
            lists.len()
        };
        for &start in lists[..starts].iter().flatten() {
            self.budget.spend(lists.len())?;
            let end = match near.is_in_order {
                true => {
                    (lists[1..].iter()).try_fold(start, |last, list| first_from(list, last + 1))
                }
                false => (lists.iter())
                    .try_fold(start, |last, list| Some(last.max(first_from(list, start)?))),
            };
            if end.is_some_and(|end| (end - start).saturating_sub(lists.len() - 1) <= near.slop) {
                return Ok(true);
            }
        }
        Ok(lists.is_empty())
    }

    /// What TFIDF and BM25 divide by: the root of the squared smallest distances between consecutive parts.
    pub fn distance_penalty(&self, parts: &[Clause]) -> Result<f64> {
        let nearest = |position: &usize, list: &[usize]| {
            let at = list.partition_point(|it| it < position);
            list[at.saturating_sub(1)..]
                .iter()
                .take(2)
                .map(|it| it.abs_diff(*position))
                .min()
        };
        let lists = self.positions(parts)?;
        let gaps = lists
            .windows(2)
            .filter_map(|it| it[0].iter().filter_map(|at| nearest(at, &it[1])).min());
        Ok(gaps
            .map(|it| (it as f64).powi(2))
            .sum::<f64>()
            .sqrt()
            .floor()
            .max(1.0))
    }
}

//! Finds the documents of an index that match a clause. An intersection starts with its most selective part, and the
//! others check only the documents that have matched so far.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use ringfort_commands::distance_m;
use roaring::RoaringBitmap;

use crate::clause::{Clause, Knn, VectorTarget};
use crate::document::{Point, Values};
use crate::index::numbers::Numbers;
use crate::index::terms::{Posting, Terms};
use crate::index::vectors::{Neighbour, Vectors};
use crate::index::FieldIndex;
use crate::proximity::Tokens;
use crate::text::Pattern;
use crate::{Budget, DocId, Index, Result};

/// A range with more values counts as unselective.
const PROBED_VALUES_MAX: usize = 256;
/// An entry of [`Matcher::distances`], with unused room.
const DISTANCE_BYTES: usize = 40;
/// A little less than the length of a degree of latitude.
const METRES_PER_DEGREE: f64 = 111_000.0;

/// A term, or if true a stem that stands for its variants. Scores treat each as one term.
pub type Unit<'a> = (Cow<'a, [u8]>, bool);
/// The postings of each unit that a pattern matches, with their fields.
pub type Expansion<'a> = BTreeMap<Unit<'a>, Vec<(usize, &'a Posting)>>;

pub struct Matcher<'a> {
    pub index: &'a Index,
    pub budget: &'a Budget,
    /// By the position of their name, and document.
    pub distances: HashMap<(usize, DocId), f32>,
}

impl<'a> Matcher<'a> {
    pub fn new(index: &'a Index, budget: &'a Budget) -> Self {
        Self {
            index,
            budget,
            distances: HashMap::new(),
        }
    }

    /// The documents in `within` that match.
    pub fn matches(&mut self, clause: &'a Clause, within: &RoaringBitmap) -> Result<RoaringBitmap> {
        self.budget.spend(16 + within.len() as usize / 1024)?;
        Ok(match clause {
            _ if within.is_empty() => RoaringBitmap::new(),
            Clause::All => within.clone(),
            Clause::Nothing => RoaringBitmap::new(),
            Clause::And(parts, proximity) => {
                let found = self.intersection(parts, within)?;
                match proximity {
                    Some(near) => self.keep(&found, |id| {
                        Tokens::of(self.index, id, self.budget)?.are_near(parts, *near)
                    })?,
                    None => found,
                }
            }
            Clause::Or(parts) => {
                let mut found = RoaringBitmap::new();
                for part in parts {
                    found |= self.matches(part, within)?;
                }
                found
            }
            Clause::Not(inner) => within - self.matches(inner, within)?,
            // It may yield distances.
            Clause::Optional(inner) => self.matches(inner, within).map(|_| within.clone())?,
            Clause::Weighted(inner, _) => self.matches(inner, within)?,
            Clause::Text { fields, pattern } => {
                self.union(self.expand(pattern, fields)?.values().flatten(), within)?
            }
            Clause::Tag { field, pattern } => {
                self.union(self.expand(pattern, &[*field])?.values().flatten(), within)?
            }
            Clause::Range { field, min, max } => {
                let found = self.numbers(*field).among(*min, *max, within);
                self.budget.spend(found.len() as usize).map(|()| found)?
            }
            Clause::Radius {
                field,
                center,
                metres,
            } => self.in_radius(*field, *center, *metres, within)?,
            Clause::Missing { field } => within - &self.index.present[*field],
            Clause::VectorRange {
                target,
                radius,
                epsilon,
            } => {
                let found = self.vectors(target).in_range(
                    &target.vector,
                    (*radius, *epsilon),
                    within,
                    self.budget,
                )?;
                self.note_distances(target, &found)?
            }
        })
    }

    pub fn nearest(&mut self, knn: &Knn, within: &RoaringBitmap) -> Result<RoaringBitmap> {
        let (index, target) = (self.index, &knn.target);
        let key_of = |id| &*index.document(id).key;
        let found = self.vectors(target).nearest(
            &target.vector,
            (knn.count, knn.ef),
            within,
            key_of,
            self.budget,
        )?;
        self.note_distances(target, &found)
    }

    fn note_distances(
        &mut self,
        target: &VectorTarget,
        found: &[Neighbour],
    ) -> Result<RoaringBitmap> {
        if let Some(name) = target.distance {
            self.budget.memory.hold(found.len() * DISTANCE_BYTES)?;
            self.distances
                .extend(found.iter().map(|it| ((name, it.0), it.1)));
        }
        Ok(found.iter().map(|it| it.0).collect())
    }

    fn intersection(
        &mut self,
        parts: &'a [Clause],
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let mut order: Vec<(u64, usize)> = Vec::with_capacity(parts.len());
        for (at, part) in parts.iter().enumerate() {
            order.push((self.estimate(part)?, at));
        }
        order.sort_unstable();
        let mut found = Cow::Borrowed(within);
        for (_, at) in order {
            found = Cow::Owned(self.matches(&parts[at], &found)?);
        }
        Ok(found.into_owned())
    }

    /// About how many documents match. It only decides the order of evaluation.
    fn estimate(&self, clause: &Clause) -> Result<u64> {
        self.budget.spend(16)?;
        let all = self.index.ids.len() as u64;
        let count =
            |field: &usize, term: &[u8]| self.terms(*field).get(term).map_or(0, Posting::len);
        Ok(match clause {
            Clause::Nothing => 0,
            Clause::And(parts, None) => parts
                .iter()
                .try_fold(all, |least, it| self.estimate(it).map(|it| it.min(least)))?,
            Clause::Or(parts) => parts
                .iter()
                .map(|it| self.estimate(it))
                .sum::<Result<u64>>()?,
            Clause::Weighted(inner, _) => self.estimate(inner)?,
            Clause::Tag {
                field,
                pattern: Pattern::Exact(tag),
            } => count(field, tag),
            Clause::Text {
                fields,
                pattern: Pattern::Exact(word) | Pattern::Stemmed { word, .. },
            } => fields.iter().map(|field| count(field, word)).sum(),
            Clause::Range { field, min, max } => match self
                .numbers(*field)
                .between(*min, *max)
                .take(PROBED_VALUES_MAX)
                .count()
            {
                PROBED_VALUES_MAX => all / 2,
                count => count as u64,
            },
            _ => all,
        })
    }

    pub fn expand(&self, pattern: &'a Pattern, fields: &[usize]) -> Result<Expansion<'a>> {
        let mut expansion = Expansion::new();
        for &field in fields {
            self.budget.spend(1)?;
            let terms = self.terms(field);
            let mut add = |term: &'a [u8], is_stem, posting: Option<&'a Posting>| {
                if let Some(posting) = posting {
                    expansion
                        .entry((term.into(), is_stem))
                        .or_default()
                        .push((field, posting));
                }
            };
            let prefix = match pattern {
                Pattern::Exact(word) => {
                    add(word, false, terms.get(word));
                    continue;
                }
                Pattern::Stemmed { word, stem } => {
                    add(word, false, terms.get(word));
                    add(stem, false, terms.get(stem).filter(|_| stem != word));
                    terms
                        .with_stem(stem)
                        .for_each(|it| add(stem, true, Some(it)));
                    continue;
                }
                Pattern::Wildcard { prefix, .. } => &prefix[..],
                Pattern::Fuzzy { .. } => &[],
            };
            for (term, posting) in terms.with_prefix(prefix) {
                self.budget.spend(1 + term.len())?;
                add(term, false, pattern.matches(term, None).then_some(posting));
            }
        }
        Ok(expansion)
    }

    pub fn union<'p>(
        &self,
        postings: impl Iterator<Item = &'p (usize, &'p Posting)>,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        for (_, posting) in postings {
            self.budget.spend(16 + posting.len() as usize / 64)?;
            found |= posting.among(within);
        }
        Ok(found)
    }

    fn in_radius(
        &self,
        field: usize,
        center: Point,
        metres: f64,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let degrees = metres / METRES_PER_DEGREE;
        let band = self
            .numbers(field)
            .among(center.1 - degrees, center.1 + degrees, within);
        self.keep(&band, |id| {
            let values = self.index.document(id).content.values(&self.index.definition.fields[field]);
            Ok(matches!(values, Some(Values::Points(it)) if it.iter().any(|point| distance_m(center, *point) <= metres)))
        })
    }

    pub fn keep(
        &self,
        ids: &RoaringBitmap,
        passes: impl Fn(DocId) -> Result<bool>,
    ) -> Result<RoaringBitmap> {
        let mut kept = RoaringBitmap::new();
        for id in ids {
            self.budget.spend(1)?;
            kept.extend(passes(id)?.then_some(id));
        }
        Ok(kept)
    }

    fn terms(&self, field: usize) -> &'a Terms {
        match &self.index.fields[field] {
            FieldIndex::Terms(terms) => terms,
            _ => unreachable!("the parser has checked the field's type"),
        }
    }

    pub fn numbers(&self, field: usize) -> &'a Numbers {
        match &self.index.fields[field] {
            FieldIndex::Numbers(numbers) => numbers,
            _ => unreachable!("the parser has checked the field's type"),
        }
    }

    fn vectors(&self, target: &VectorTarget) -> &'a Vectors {
        match &self.index.fields[target.field] {
            FieldIndex::Vectors(vectors) => vectors,
            _ => unreachable!("the parser has checked the field's type"),
        }
    }
}

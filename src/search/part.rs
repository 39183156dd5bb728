//! Runs a query on one index. The result is a part of the answer.

mod best;
mod merge;

use std::cmp::Ordering;
use std::mem::take;

use bincode::{Decode, Encode};
use roaring::RoaringBitmap;

use crate::aggregate::{Arrangement, Groups, Pipeline, Step};
use crate::clause::{Clause, Knn};
use crate::cursors::{member_id, MEMBER_BYTES};
use crate::hybrid::{Hybrid, DISTANCE, VECTOR_SIDE};
use crate::matching::Matcher;
use crate::query::{Column, Output, Usage};
use crate::rows::{Candidate, Row, RowReader};
use crate::scoring::{Scorer, Scores, Scoring};
use crate::{Budget, Query, Result, Statistics, View};
use best::{Best, Order};

/// Matches that are scored together. Their scores take a few megabytes.
const SCORED_AT_ONCE: usize = 50_000;

/// Says which keys the client may read.
pub type KeyFilter<'a> = Option<&'a dyn Fn(&[u8]) -> bool>;

/// What the parts of a query are asked for.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Pass {
    /// Like `Whole`, but an aggregation gets all its matches. Tests compare the others with it.
    Unreduced,
    /// The rows that can be in the result.
    Whole,
    /// The same without the fields that only the reply needs.
    Outline,
    /// An outline of this many rows of an aggregation without a barrier: those with the lowest keys after the given one.
    Batch(usize, Option<Box<[u8]>>),
    /// The fields of these documents, if they still match.
    Fields(Vec<Vec<u8>>),
    /// An id for each row of an aggregation without a barrier.
    Members,
}

#[derive(Debug, Default, Encode, Decode)]
pub struct Part {
    /// The number of matches, which may be more than the rows.
    pub(crate) total: u64,
    pub(crate) rows: Vec<Row>,
    pub(crate) bytes: u64,
    pub(crate) groups: Groups,
    pub(crate) members: Vec<u64>,
}

impl Pass {
    pub(crate) fn omits_fields(&self) -> bool {
        matches!(self, Self::Outline | Self::Batch(..))
    }
}

impl Query {
    /// # Errors
    /// The budget is used up.
    pub fn statistics(&self, view: &View, budget: &Budget) -> Result<Statistics> {
        Statistics::of(&self.filter, view, budget)
    }

    /// Whether the parts run an aggregation up to its barrier. Which of the nearest documents count depends on the other parts.
    pub(crate) fn is_reduced_in(&self, pass: &Pass) -> bool {
        self.knn.is_none()
            && self.hybrid.is_none()
            && !matches!(pass, Pass::Unreduced | Pass::Fields(_))
    }

    /// Adds the part of `view` to `earlier`, which the budget holds. `statistics` are those of all parts. They may be left out if
    /// this is the only one.
    ///
    /// # Errors
    /// The budget is used up, or an expression fails.
    pub fn run(
        &self,
        view: &View,
        mut earlier: Part,
        pass: &Pass,
        statistics: Option<&Statistics>,
        may_read: KeyFilter,
        budget: &Budget,
    ) -> Result<Part> {
        let is_scored = self.needs_statistics(pass);
        let own = (is_scored && statistics.is_none())
            .then(|| self.statistics(view, budget))
            .transpose()?;
        let earlier_total = take(&mut earlier.total);
        let mut run = Run {
            reader: RowReader {
                query: self,
                matcher: Matcher::new(view.index, budget),
            },
            valid: &view.valid,
            pass,
            statistics: statistics.or(own.as_ref()).filter(|_| is_scored),
            may_read,
            part: earlier,
        };
        let found = run.find(&self.filter, self.knn.as_ref())?;
        run.part.total = found.len();
        match (&self.output, &self.hybrid) {
            (_, Some(hybrid)) => run.both_sides(hybrid, &found)?,
            (Output::Search(page), _) if page.count == 0 => {}
            (Output::Search(page), _) if self.knn.is_none() => {
                run.first(&found, page.offset + page.count, &|a, b| {
                    page.compare(&a.rank, &b.rank)
                })?
            }
            (Output::Aggregate(pipeline, _), _) if *pass == Pass::Members => {
                run.members(pipeline, &found)?
            }
            (Output::Aggregate(pipeline, _), _) if self.is_reduced_in(pass) => {
                run.reduce(pipeline, &found)?
            }
            _ => run.first(&found, usize::MAX, &|_, _| Ordering::Equal)?,
        }
        run.part.total += earlier_total;
        Ok(run.part)
    }
}

struct Run<'a> {
    reader: RowReader<'a>,
    valid: &'a RoaringBitmap,
    pass: &'a Pass,
    /// `None` if the matches need no scores.
    statistics: Option<&'a Statistics>,
    may_read: KeyFilter<'a>,
    part: Part,
}

impl<'a> Run<'a> {
    fn find(&mut self, filter: &'a Clause, knn: Option<&Knn>) -> Result<RoaringBitmap> {
        let (keys, knn) = match self.pass {
            Pass::Fields(keys) => (Some(keys), None),
            _ => (self.reader.query.keys.as_ref(), knn),
        };
        let (index, matcher) = (self.reader.matcher.index, &mut self.reader.matcher);
        let named = keys.map(|keys| {
            let ids = keys
                .iter()
                .filter_map(|key| index.ids.get(&key[..]).copied());
            ids.collect::<RoaringBitmap>() & self.valid
        });
        let mut found = matcher.matches(filter, named.as_ref().unwrap_or(self.valid))?;
        if let Pass::Batch(_, Some(after)) = self.pass {
            found = matcher.keep(&found, |id| Ok(*index.document(id).key > **after))?;
        }
        if let Some(may_read) = self.may_read {
            found = matcher.keep(&found, |id| Ok(may_read(&index.document(id).key)))?;
        }
        match knn {
            Some(knn) => matcher.nearest(knn, &found),
            None => Ok(found),
        }
    }

    /// Visits the matches of the query's filter, with their scores.
    fn scan(
        &mut self,
        found: &RoaringBitmap,
        visit: &mut dyn FnMut(&RowReader, Candidate) -> Result<()>,
    ) -> Result<()> {
        let (query, mut ids) = (self.reader.query, found.iter());
        let distance = query.knn.as_ref().and_then(|it| it.target.distance);
        let unscored = if query.scorer == Scorer::DocScore {
            query.definition.score
        } else {
            0.0
        };
        while ids.len() > 0 {
            let mut scores = Scores::new();
            if let Some(statistics) = self.statistics {
                let mut scoring = Scoring {
                    matcher: &mut self.reader.matcher,
                    scorer: query.scorer,
                    statistics,
                };
                scores =
                    scoring.scores(&query.filter, &ids.clone().take(SCORED_AT_ONCE).collect())?;
            }
            for id in ids.by_ref().take(SCORED_AT_ONCE) {
                let score = scores.get(&id).copied().unwrap_or(unscored);
                visit(&self.reader, self.reader.candidate(id, score, distance)?)?;
            }
        }
        Ok(())
    }

    fn best<'o>(&self, wanted: usize, order: Order<'o>) -> Best<'o>
    where
        'a: 'o,
    {
        Best::new(
            wanted,
            order,
            self.reader.matcher.index,
            &self.reader.matcher.budget.memory,
        )
    }

    /// Adds the first matches in this order.
    fn first(&mut self, found: &RoaringBitmap, wanted: usize, order: Order) -> Result<()> {
        let mut best = self.best(wanted, order);
        self.scan(found, &mut |_, candidate| best.offer(candidate))?;
        self.add(best)
    }

    fn both_sides(&mut self, hybrid: &'a Hybrid, found: &RoaringBitmap) -> Result<()> {
        self.first(found, hybrid.window, &|a, b| {
            b.rank.score.total_cmp(&a.rank.score)
        })?;
        let mut nearest = self.best(hybrid.window, &|a, b| {
            a.rank.distance.total_cmp(&b.rank.distance)
        });
        for id in self.find(&hybrid.filter, hybrid.knn.as_ref())? {
            nearest.offer(self.reader.candidate(id, VECTOR_SIDE, Some(DISTANCE))?)?;
        }
        self.add(nearest)
    }

    fn reduce(&mut self, pipeline: &Pipeline, found: &RoaringBitmap) -> Result<()> {
        let (barrier, all) = (pipeline.barrier(), Arrangement::ALL);
        let page = if let Some(Step::Arrange(page)) = barrier {
            page
        } else {
            &all
        };
        let wanted = if let Pass::Batch(count, _) = self.pass {
            *count
        } else {
            page.end()
        };
        let order = |a: &Candidate, b: &Candidate| page.compare(&a.cells, &b.cells);
        let (mut best, mut groups) = (self.best(wanted, &order), take(&mut self.part.groups));
        let (pass, mut total, mut bytes) = (self.pass, 0, 0);
        self.scan(found, &mut |reader, mut candidate| {
            let Matcher { index, budget, .. } = reader.matcher;
            reader.read(&mut candidate, &|it| it.usage == Usage::InParts)?;
            if pipeline.admits(&mut candidate.cells, budget)? {
                total += 1;
                let least_bytes = wanted.min(total) * size_of::<Row>();
                reader.query.check_copy(pass, least_bytes as u64)?;
                match barrier {
                    Some(Step::Group(by)) => {
                        bytes += by.add(
                            &mut groups,
                            &candidate.cells,
                            &index.document(candidate.id).key,
                            budget,
                        )?
                    }
                    _ => best.offer(candidate)?,
                }
            }
            Ok(())
        })?;
        (self.part.total, self.part.groups) = (total as u64, groups);
        self.part.bytes = self.part.bytes.saturating_add_signed(bytes as i64);
        self.add(best)
    }

    fn members(&mut self, pipeline: &Pipeline, found: &RoaringBitmap) -> Result<()> {
        let mut ids = take(&mut self.part.members);
        ids.reserve_exact(found.len() as usize);
        self.scan(found, &mut |reader, mut candidate| {
            let Matcher { index, budget, .. } = reader.matcher;
            reader.read(&mut candidate, &|it| it.usage == Usage::InParts)?;
            if pipeline.admits(&mut candidate.cells, budget)? {
                budget.memory.hold(MEMBER_BYTES)?;
                ids.push(member_id(&index.document(candidate.id).key));
            }
            Ok(())
        })?;
        (self.part.bytes, self.part.members) = ((ids.len() * MEMBER_BYTES) as u64, ids);
        Ok(())
    }

    /// Reads the rest of these rows.
    fn add(&mut self, best: Best) -> Result<()> {
        let (query, Matcher { index, budget, .. }) = (self.reader.query, &self.reader.matcher);
        let omits_fields =
            self.pass.omits_fields() && query.has_deferrable_fields() || query.is_grouped();
        for mut candidate in best.finish() {
            let is_begun = !candidate.cells.is_empty();
            let is_skipped = |it: &Column| {
                is_begun && it.usage == Usage::InParts || omits_fields && it.is_deferrable()
            };
            self.reader.read(&mut candidate, &|it| !is_skipped(it))?;
            let document = index.document(candidate.id);
            let row = Row {
                key: Some((*document.key).into()),
                rank: candidate.rank,
                cells: candidate.cells,
                content: if query.loads_all && !omits_fields {
                    document.content.everything()
                } else {
                    Vec::new()
                },
            };
            budget.memory.hold(row.bytes())?;
            self.part.bytes += row.bytes() as u64;
            self.part.rows.push(row);
            query.check_copy(self.pass, self.part.bytes)?;
        }
        Ok(())
    }
}

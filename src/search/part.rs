//! Runs a query on one index. The result is a part of the answer.

use std::cmp::Ordering;

use bincode::{Decode, Encode};
use roaring::RoaringBitmap;

use crate::arguments::invalid;
use crate::cell::Cell;
use crate::definition::Kind;
use crate::document::Values;
use crate::matching::Matcher;
use crate::query::{Output, Page, Source};
use crate::scoring::{Scorer, Scores, Scoring};
use crate::text::lowercase;
use crate::{Budget, DocId, Query, Result, Statistics, View};

/// The size of all rows of a query, before they are grouped or limited.
pub const ROW_BYTES_MAX: usize = 512 << 20;

/// Says which keys the client may read.
pub type KeyFilter<'a> = Option<&'a dyn Fn(&[u8]) -> bool>;

#[derive(Debug, Default, Encode, Decode)]
pub struct Part {
    /// The number of matches, which may be more than the rows.
    pub(crate) total: u64,
    pub(crate) rows: Vec<Row>,
    pub(crate) bytes: u64,
}

#[derive(Debug, Default, Encode, Decode)]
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
#[derive(Debug, Default, Encode, Decode)]
pub(crate) struct Rank {
    sort: Cell,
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

pub(crate) fn check_size(bytes: u64) -> Result<()> {
    match bytes > ROW_BYTES_MAX as u64 {
        true => Err(invalid(
            "the results exceed 512 MiB; use a narrower query, or load fewer fields",
        )),
        false => Ok(()),
    }
}

impl Row {
    pub fn bytes(&self) -> usize {
        let content = self
            .content
            .iter()
            .map(|it| size_of_val(it) + it.0.len() + it.1.len());
        let cells = self.cells.iter().chain([&self.rank.sort]).map(Cell::bytes);
        size_of::<Self>()
            + self.key.as_ref().map_or(0, |it| it.len())
            + cells.chain(content).sum::<usize>()
    }
}

impl Query {
    /// # Errors
    /// The budget is used up.
    pub fn statistics(&self, view: &View, budget: &Budget) -> Result<Statistics> {
        Statistics::of(&self.filter, view, budget)
    }

    /// `statistics` are those of all parts. They may be left out if this is the only one.
    ///
    /// # Errors
    /// The budget is used up, or the results are too large.
    pub fn run(
        &self,
        view: &View,
        statistics: Option<&Statistics>,
        may_read: KeyFilter,
        budget: &Budget,
    ) -> Result<Part> {
        let mut matcher = Matcher::new(view.index, budget);
        let found = self.find(&mut matcher, &view.valid, may_read)?;
        let mut scores = Scores::new();
        if self.needs_statistics() {
            let own = statistics
                .is_none()
                .then(|| self.statistics(view, budget))
                .transpose()?;
            let statistics = statistics.or(own.as_ref()).expect("one of the two");
            scores = Scoring {
                matcher: &mut matcher,
                scorer: self.scorer,
                statistics,
            }
            .scores(&self.filter, &found)?;
        }
        let reader = RowReader {
            query: self,
            matcher,
            scores,
        };
        let mut part = Part {
            total: found.len(),
            ..Part::default()
        };
        let mut add = |id, rank| {
            let row = reader.row(id, rank)?;
            part.bytes += row.bytes() as u64;
            part.rows.push(row);
            check_size(part.bytes)
        };
        match &self.output {
            Output::Search(page) if self.knn.is_none() || page.count == 0 => {
                reader
                    .first_ranked(&found, page)?
                    .into_iter()
                    .try_for_each(|(id, rank)| add(id, rank))?;
            }
            // Which of the nearest documents are on the page depends on the other parts.
            _ => found.iter().try_for_each(|id| add(id, reader.rank(id)?))?,
        }
        Ok(part)
    }

    fn find<'a>(
        &'a self,
        matcher: &mut Matcher<'a>,
        within: &RoaringBitmap,
        may_read: KeyFilter,
    ) -> Result<RoaringBitmap> {
        let index = matcher.index;
        let named = self.keys.as_ref().map(|keys| {
            let ids = keys
                .iter()
                .filter_map(|key| index.ids.get(&key[..]).copied());
            ids.collect::<RoaringBitmap>() & within
        });
        let mut found = matcher.matches(&self.filter, named.as_ref().unwrap_or(within))?;
        if let Some(may_read) = may_read {
            found = matcher.keep(&found, |id| Ok(may_read(&index.document(id).key)))?;
        }
        match &self.knn {
            Some(knn) => matcher.nearest(knn, &found),
            None => Ok(found),
        }
    }
}

struct RowReader<'a> {
    query: &'a Query,
    matcher: Matcher<'a>,
    scores: Scores,
}

impl RowReader<'_> {
    /// The documents up to the end of the page, in no particular order.
    fn first_ranked(&self, found: &RoaringBitmap, page: &Page) -> Result<Vec<(DocId, Rank)>> {
        let (wanted, mut first, mut bytes) = (page.offset + page.count, Vec::new(), 0);
        if page.count == 0 {
            return Ok(first);
        }
        let key = |id| &self.matcher.index.document(id).key;
        let order = |a: &(DocId, Rank), b: &(DocId, Rank)| {
            page.compare(&a.1, &b.1)
                .then_with(|| key(a.0).cmp(key(b.0)))
        };
        let cut = |list: &mut Vec<(DocId, Rank)>| {
            if list.len() > wanted {
                list.select_nth_unstable_by(wanted - 1, order);
                list.truncate(wanted);
            }
        };
        let mut is_cut = false;
        for id in found {
            let next = (id, self.rank(id)?);
            // After a cut, the last of the wanted ones is at this position.
            if is_cut && order(&next, &first[wanted - 1]).is_gt() {
                continue;
            }
            bytes += next.1.sort.bytes() as u64;
            check_size(bytes)?;
            first.push(next);
            if first.len() > 2 * wanted {
                cut(&mut first);
                (is_cut, bytes) = (true, first.iter().map(|it| it.1.sort.bytes() as u64).sum());
            }
        }
        cut(&mut first);
        Ok(first)
    }

    fn score(&self, id: DocId) -> f64 {
        match self.query.scorer {
            Scorer::DocScore => self.query.definition.score,
            _ => self.scores.get(&id).copied().unwrap_or(0.0),
        }
    }

    fn rank(&self, id: DocId) -> Result<Rank> {
        self.matcher.budget.spend(1)?;
        let distance = self
            .query
            .knn
            .as_ref()
            .and_then(|knn| self.matcher.distances.get(&(knn.target.distance?, id)));
        let sort = match &self.query.output {
            Output::Search(Page {
                sort: Some(source), ..
            }) => self.sort_cell(id, source)?,
            _ => Cell::Missing,
        };
        Ok(Rank {
            sort,
            score: self.score(id),
            distance: distance.copied().unwrap_or(0.0),
        })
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
                    let folds_case =
                        field.has("SORTABLE") && !field.has("UNF") && !field.has("CASESENSITIVE");
                    let text = strings.first().map(|it| {
                        if folds_case {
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
            Source::Score => Cell::Number(self.score(id)),
            Source::Distance(name) => (self.matcher.distances.get(&(*name, id)))
                .map_or(Cell::Missing, |it| Cell::Number((*it).into())),
            Source::Field(at) => document.content.cell(&self.query.definition.fields[*at])?,
            Source::HashField(name) => (document.content.hash_field(name))
                .map_or(Cell::Missing, |it| Cell::Text(it.into())),
            Source::Path(path) => document.content.json_cell(path)?,
            Source::Nothing => Cell::Missing,
        })
    }

    fn row(&self, id: DocId, rank: Rank) -> Result<Row> {
        let (document, mut cells, mut bytes) = (self.matcher.index.document(id), Vec::new(), 0);
        for column in &self.query.columns {
            let cell = self.cell(id, &column.source)?;
            bytes += cell.bytes();
            self.matcher.budget.spend(cell.bytes() / 16)?;
            check_size(bytes as u64)?;
            cells.push(cell);
        }
        let content = if self.query.loads_all {
            document.content.everything()
        } else {
            Vec::new()
        };
        Ok(Row {
            key: Some((*document.key).into()),
            rank,
            cells,
            content,
        })
    }
}

//! A JSONPath that outlives its command, for search indexes.

use ringfort_protocol::{Proto, Reply};
use ringfort_store::json::{Json, JsonRef};
use smallvec::SmallVec;

use super::path::{Filter, Path, Segment, Term};
use super::select::Selector;
use crate::CommandError;

pub struct JsonPath(Vec<Segment<'static>>);

impl JsonPath {
    /// # Errors
    /// The path is invalid or too complex.
    pub fn parse(text: &[u8]) -> Result<Self, CommandError> {
        Ok(Self(owned(Path::parse(text, true)?.segments)))
    }

    /// # Errors
    /// It visits or matches too many values.
    pub fn select<'d>(
        &self,
        document: &'d Json,
    ) -> Result<SmallVec<[JsonRef<'d>; 1]>, CommandError> {
        let mut unused = Vec::new();
        let unlimited = Reply::new(&mut unused, Proto::Resp2);
        let found = Selector::with_semantics(document, crate::Call::SEMANTICS_NEWEST, &unlimited)
            .select(&self.0)?;
        Ok(found.into_iter().map(|it| it.value).collect())
    }
}

fn owned(segments: Vec<Segment>) -> Vec<Segment<'static>> {
    let one = |segment| match segment {
        Segment::Key(key) => Segment::Key(key.into_owned().into()),
        Segment::Index(index) => Segment::Index(index),
        Segment::Union(all) => Segment::Union(owned(all)),
        Segment::Slice(from, to, step) => Segment::Slice(from, to, step),
        Segment::All => Segment::All,
        Segment::Descend => Segment::Descend,
        Segment::Filter(filter) => Segment::Filter(Box::new(owned_filter(*filter))),
    };
    segments.into_iter().map(one).collect()
}

fn owned_filter(filter: Filter) -> Filter<'static> {
    let term = |term| match term {
        Term::Current(segments) => Term::Current(owned(segments)),
        Term::Root(segments) => Term::Root(owned(segments)),
        Term::Literal(value) => Term::Literal(value),
    };
    match filter {
        Filter::Or(all) => Filter::Or(all.into_iter().map(owned_filter).collect()),
        Filter::And(all) => Filter::And(all.into_iter().map(owned_filter).collect()),
        Filter::Not(inner) => Filter::Not(Box::new(owned_filter(*inner))),
        Filter::Exists(one) => Filter::Exists(term(one)),
        Filter::Compare(left, operator, right) => {
            Filter::Compare(term(left), operator, term(right))
        }
    }
}

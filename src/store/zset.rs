//! The sorted set type: its two encodings, the conversions between them, and a common interface. Knows nothing of
//! commands.
//!
//! | encoding | while |
//! |---|---|
//! | listpack | at most `zset_max_listpack_entries`, none longer than `zset_max_listpack_value` bytes |
//! | skiplist | always; the name is Redis', the order is kept in a counted B+ tree |
//!
//! As in Redis, a sorted set is never converted back to the smaller encoding, except when a command stores a new one
//! ([`ZSet::compact`]).
//!
//! Ranks count from the lowest (score, member). Every kind of range is first converted to a range of ranks, on which
//! counting, reading in either direction and removal all operate.

mod bounds;
mod compact;
mod full;
#[cfg(test)]
mod tests;
mod tree;

pub use bounds::{LexBound, LexRange, ScoreBound, ScoreRange};

use super::freeing::free_value;
use super::listpack::{Element, Listpack};
use super::memory::allocation_bytes;
use super::{Limits, Rng, Value};
use crate::Mover;
use compact::Compact;
use full::FullZSet;
use std::iter::FusedIterator;
use std::ops::Range;

/// Members with a score each, in order of (score, member). No score is NaN.
#[derive(Clone)]
pub struct ZSet(Encoded);

#[derive(Clone)]
enum Encoded {
    Compact(Compact),
    /// Boxed, because most sorted sets are small and every key pays for this enum's size.
    Full(Box<FullZSet>),
}

/// The parts of a sorted set that a snapshot or DUMP needs to restore it exactly.
pub enum ZSetView<'a> {
    /// Member, score, member, score, in order.
    Listpack(&'a Listpack),
    /// Members and scores in table order, in which they must be restored. This is not rank order.
    Table(full::ScoredMembers<'a>),
}

/// The input is not a valid sorted set: it is out of order, or has a duplicate member or an invalid score.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a sorted set")]
pub struct BadZSet;

/// What [`ZSet::update`] did.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Updated {
    /// The member is new.
    Added,
    /// The member's score changed.
    Changed,
    /// Nothing changed.
    Unchanged,
}

impl ZSet {
    /// An empty sorted set sized for `expected` members, the first of `first_bytes` bytes. It starts in the skiplist
    /// encoding if they cannot fit a listpack.
    pub fn expecting(expected: usize, first_bytes: usize, limits: &Limits) -> Self {
        if expected <= limits.zset_max_listpack_entries as usize
            && first_bytes <= limits.zset_max_listpack_value as usize
            && limits.zset_max_listpack_entries > 0
        {
            Self(Encoded::Compact(Compact::new()))
        } else {
            Self(Encoded::Full(Box::new(FullZSet::with_capacity(0))))
        }
    }

    /// Call it before adding `expected` members at once. Converts a compact sorted set if that number alone exceeds its
    /// limit.
    pub fn expect(&mut self, expected: usize, limits: &Limits) {
        if expected > limits.zset_max_listpack_entries as usize {
            self.become_full();
        }
    }

    /// A sorted set in the listpack encoding.
    pub fn from_listpack(pairs: Listpack) -> Result<Self, BadZSet> {
        let compact = Compact::from_listpack(pairs).ok_or(BadZSet)?;
        Ok(Self(Encoded::Compact(compact)))
    }

    /// A sorted set in the skiplist encoding, from members in the order of [`ZSetView::Table`].
    pub fn from_members(
        members: impl IntoIterator<Item = (impl AsRef<[u8]>, f64)>,
    ) -> Result<Self, BadZSet> {
        let full = FullZSet::from_members(members.into_iter()).ok_or(BadZSet)?;
        Ok(Self(Encoded::Full(Box::new(full))))
    }

    pub fn view(&self) -> ZSetView<'_> {
        match &self.0 {
            Encoded::Compact(compact) => ZSetView::Listpack(compact.listpack()),
            Encoded::Full(full) => ZSetView::Table(full.members()),
        }
    }

    /// The name that OBJECT ENCODING shows.
    pub fn encoding(&self) -> &'static str {
        match self.0 {
            Encoded::Compact(_) => "listpack",
            Encoded::Full(_) => "skiplist",
        }
    }

    /// Whether it is stored as a listpack, in which case [`ZSet::at`] and [`ZSet::score`] are O(n).
    pub fn is_compact(&self) -> bool {
        matches!(self.0, Encoded::Compact(_))
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            Encoded::Compact(compact) => compact.len(),
            Encoded::Full(full) => full.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap bytes allocated for this sorted set. O(1).
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Encoded::Compact(compact) => compact.heap_bytes(),
            Encoded::Full(full) => allocation_bytes(size_of::<FullZSet>()) + full.heap_bytes(),
        }
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.0 {
            Encoded::Compact(compact) => compact.find(member).map(|place| place.score),
            Encoded::Full(full) => full.find(member).map(|index| full.at(index).1),
        }
    }

    /// How many members come before this one, and its score.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        match &self.0 {
            Encoded::Compact(compact) => compact.find(member).map(|p| (p.rank, p.score)),
            Encoded::Full(full) => full
                .find(member)
                .map(|index| (full.rank_of(index), full.at(index).1)),
        }
    }

    /// Sets a member's score, adding the member if necessary. May change the encoding.
    ///
    /// `decide` receives the current score and returns the new one, or `None` to change nothing. NaN is treated as
    /// `None`, because it cannot be ordered.
    pub fn update(
        &mut self,
        member: &[u8],
        limits: &Limits,
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> Updated {
        match &mut self.0 {
            Encoded::Compact(compact) => match compact.find(member) {
                Some(place) => match wanted(Some(place.score), decide) {
                    Some(score) => {
                        compact.remove(&place);
                        compact.insert(member, score);
                        Updated::Changed
                    }
                    None => Updated::Unchanged,
                },
                None => match wanted(None, decide) {
                    Some(score) => {
                        self.insert_compact(member, score, limits);
                        Updated::Added
                    }
                    None => Updated::Unchanged,
                },
            },
            Encoded::Full(full) => {
                let found = full.find(member);
                let current = found.map(|index| full.at(index).1);
                match (found, wanted(current, decide)) {
                    (_, None) => Updated::Unchanged,
                    (Some(index), Some(score)) => {
                        full.rescore(index, score);
                        Updated::Changed
                    }
                    (None, Some(score)) => {
                        full.insert(member, score);
                        Updated::Added
                    }
                }
            }
        }
    }

    /// Sets a member's score; NaN is ignored. See [`ZSet::update`].
    pub fn insert(&mut self, member: &[u8], score: f64, limits: &Limits) -> Updated {
        self.update(member, limits, |_| Some(score))
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match &mut self.0 {
            Encoded::Compact(compact) => {
                let place = compact.find(member)?;
                compact.remove(&place);
                Some(place.score)
            }
            Encoded::Full(full) => full.find(member).map(|index| full.remove(index).1),
        }
    }

    /// The ranks of the members whose scores are in `range`.
    pub fn ranks_by_score(&self, range: &ScoreRange) -> Range<usize> {
        let (start, end) = match &self.0 {
            Encoded::Compact(compact) => (
                compact.count(|_, score| range.starts_after(score)),
                compact.count(|_, score| !range.ends_before(score)),
            ),
            Encoded::Full(full) => (
                full.count_scores(|score| range.starts_after(score)),
                full.count_scores(|score| !range.ends_before(score)),
            ),
        };
        start..end.max(start)
    }

    /// The ranks of the members in `range`. Meaningful only if all scores are equal.
    pub fn ranks_by_lex(&self, range: &LexRange<'_>) -> Range<usize> {
        let (start, end) = match &self.0 {
            Encoded::Compact(compact) => (
                compact.count(|member, _| member.with_bytes(|m| range.starts_after(m))),
                compact.count(|member, _| member.with_bytes(|m| !range.ends_before(m))),
            ),
            Encoded::Full(full) => (
                full.count_members(|member| range.starts_after(member)),
                full.count_members(|member| !range.ends_before(member)),
            ),
        };
        start..end.max(start)
    }

    /// The members and scores in a half-open range of ranks. Use `.rev()` for descending order.
    pub fn pairs(&self, ranks: Range<usize>) -> Pairs<'_> {
        let end = ranks.end.min(self.len());
        let ranks = ranks.start.min(end)..end;
        Pairs(match &self.0 {
            Encoded::Compact(compact) => Walk::Compact(compact.pairs(ranks)),
            Encoded::Full(full) => Walk::Full(full.pairs(ranks)),
        })
    }

    /// Members and scores from the lowest to the highest.
    pub fn iter(&self) -> Pairs<'_> {
        self.pairs(0..self.len())
    }

    /// Removes the members with these ranks and returns how many were removed.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) -> usize {
        let end = ranks.end.min(self.len());
        let ranks = ranks.start.min(end)..end;
        let removed = ranks.len();
        match &mut self.0 {
            Encoded::Compact(compact) => compact.remove_ranks(ranks),
            Encoded::Full(full) if removed == full.len() => {
                let all = std::mem::replace(full, Box::new(FullZSet::with_capacity(0)));
                free_value(Box::new(Value::ZSet(Self(Encoded::Full(all)))));
            }
            Encoded::Full(full) => {
                for _ in ranks.clone() {
                    full.remove(full.index_at(ranks.start));
                }
            }
        }
        removed
    }

    /// The member at `index`, which must be below [`ZSet::len`], in an order that depends only on the operation
    /// history. Used for random picks. O(n) for a listpack, otherwise O(1).
    pub fn at(&self, index: usize) -> (Element<'_>, f64) {
        match &self.0 {
            Encoded::Compact(compact) => compact
                .pairs(index..compact.len())
                .next()
                .unwrap_or_else(|| panic!("member {index} of {}", compact.len())),
            Encoded::Full(full) => {
                let (member, score) = full.at(index);
                (Element::Bytes(member), score)
            }
        }
    }

    /// A uniformly random member; `None` if the set is empty.
    pub fn random(&self, rng: &mut Rng) -> Option<(Element<'_>, f64)> {
        let len = self.len();
        (len > 0).then(|| self.at(rng.below(len)))
    }

    /// Visits about `count` members and returns the next cursor. A scan starts and ends with cursor 0. As in Redis, a
    /// listpack is visited in one step. A member that exists throughout the scan is never missed.
    pub fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        mut show: impl FnMut(Element<'a>, f64),
    ) -> u64 {
        match &self.0 {
            Encoded::Compact(_) => {
                self.iter().for_each(|(member, score)| show(member, score));
                0
            }
            Encoded::Full(full) => full.scan(cursor, count, |member, score| {
                show(Element::Bytes(member), score)
            }),
        }
    }

    /// Converts back to the listpack encoding if `limits` allow it. Used for a sorted set that a command has built and
    /// is about to store.
    pub fn compact(&mut self, limits: &Limits) {
        let Encoded::Full(full) = &self.0 else {
            return;
        };
        let fits =
            |(member, _): (&[u8], f64)| member.len() <= limits.zset_max_listpack_value as usize;
        if full.len() > limits.zset_max_listpack_entries as usize || !full.members().all(fits) {
            return;
        }
        let mut pairs = Compact::new();
        for (member, score) in full.pairs(0..full.len()) {
            if !pairs.has_room_for(member.len()) {
                return;
            }
            pairs.push(member, score);
        }
        self.0 = Encoded::Compact(pairs);
    }

    /// Adds a new member to a sorted set in the listpack encoding, converting it if the member does not fit.
    fn insert_compact(&mut self, member: &[u8], score: f64, limits: &Limits) {
        match &mut self.0 {
            Encoded::Compact(compact)
                if compact.len() < limits.zset_max_listpack_entries as usize
                    && member.len() <= limits.zset_max_listpack_value as usize
                    && compact.has_room_for(member.len()) =>
            {
                compact.insert(member, score);
            }
            _ => {
                self.become_full().insert(member, score);
            }
        }
    }

    /// Converts to the skiplist encoding, inserting the members in rank order.
    fn become_full(&mut self) -> &mut FullZSet {
        if let Encoded::Compact(compact) = &self.0 {
            let mut full = Box::new(FullZSet::with_capacity(compact.len() + 1));
            for (member, score) in compact.pairs(0..compact.len()) {
                member.with_bytes(|bytes| full.insert(bytes, score));
            }
            self.0 = Encoded::Full(full);
        }
        match &mut self.0 {
            Encoded::Full(full) => full,
            Encoded::Compact(_) => unreachable!("it was just made one"),
        }
    }

    pub(crate) fn defrag(&mut self, mover: &mut Mover<'_>) {
        match &mut self.0 {
            Encoded::Compact(compact) => compact.defrag(mover),
            Encoded::Full(full) => {
                mover.boxed(full);
                full.defrag(mover);
            }
        }
    }
}

impl Default for ZSet {
    fn default() -> Self {
        Self(Encoded::Compact(Compact::new()))
    }
}

impl std::fmt::Debug for ZSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ", self.encoding())?;
        f.debug_map().entries(self.iter()).finish()
    }
}

/// The score to set, unless it is NaN or equals the current score.
fn wanted(current: Option<f64>, decide: impl FnOnce(Option<f64>) -> Option<f64>) -> Option<f64> {
    decide(current).filter(|score| !score.is_nan() && current != Some(*score))
}

/// A double-ended iterator over members and scores in rank order; see [`ZSet::pairs`].
#[derive(Clone)]
pub struct Pairs<'a>(Walk<'a>);

#[derive(Clone)]
enum Walk<'a> {
    Compact(compact::CompactPairs<'a>),
    Full(full::FullPairs<'a>),
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (Element<'a>, f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Walk::Compact(pairs) => pairs.next(),
            Walk::Full(pairs) => pairs.next().map(|(m, score)| (Element::Bytes(m), score)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.0 {
            Walk::Compact(pairs) => pairs.size_hint(),
            Walk::Full(pairs) => pairs.size_hint(),
        }
    }
}

impl DoubleEndedIterator for Pairs<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Walk::Compact(pairs) => pairs.next_back(),
            Walk::Full(pairs) => pairs
                .next_back()
                .map(|(m, score)| (Element::Bytes(m), score)),
        }
    }
}

impl ExactSizeIterator for Pairs<'_> {}
impl FusedIterator for Pairs<'_> {}

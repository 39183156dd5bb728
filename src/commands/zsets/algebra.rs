//! Union, intersection and difference over weighted inputs. Knows no arguments and no replies.

use indexmap::IndexMap;
use ringfort_store::listpack::Element;
use ringfort_store::{Set, ZSet};
use std::borrow::Cow;
use std::cmp::Ordering;

/// Distinct members and their scores, in the order in which they were found.
pub type Scored<'a> = Vec<(Cow<'a, [u8]>, f64)>;

/// One input of an operation.
#[derive(Clone, Copy)]
pub struct WeightedInput<'a> {
    members: Members<'a>,
    /// The factor applied to every score of this input.
    pub weight: f64,
}

#[derive(Clone, Copy)]
enum Members<'a> {
    Absent,
    /// Every member has the score 1.
    Set(&'a Set),
    ZSet(&'a ZSet),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SetOperation {
    Union,
    Intersection,
    Difference,
}

/// How a member's weighted scores from several inputs are combined.
#[derive(Clone, Copy)]
pub enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights alone.
    Count,
}

impl SetOperation {
    /// The result over these inputs; none of its scores is NaN.
    pub fn run(self, inputs: Vec<WeightedInput<'_>>, aggregate: Aggregate) -> Scored<'_> {
        match self {
            SetOperation::Union => union(inputs, aggregate),
            SetOperation::Intersection => {
                let mut result = Scored::new();
                intersect(inputs, aggregate, |member, score| {
                    result.push((member.to_bytes(), score));
                    true
                });
                result
            }
            SetOperation::Difference => difference(&inputs),
        }
    }

    /// The size of an intersection, counting no further than `wanted`.
    pub fn count(self, inputs: Vec<WeightedInput>, wanted: usize) -> usize {
        debug_assert!(self == SetOperation::Intersection);
        let mut count = 0;
        intersect(inputs, Aggregate::Sum, |_, _| {
            count += 1;
            count < wanted
        });
        count
    }
}

/// A result in the order of a sorted set.
pub fn in_order(mut result: Scored) -> Scored {
    let by_score = |a: f64, b: f64| a.partial_cmp(&b).unwrap_or(Ordering::Equal);
    result.sort_unstable_by(|a, b| by_score(a.1, b.1).then_with(|| a.0.cmp(&b.0)));
    result
}

/// Aggregates the inputs from smallest to largest. The order affects how sums are rounded.
fn union(mut inputs: Vec<WeightedInput>, aggregate: Aggregate) -> Scored {
    inputs.sort_by_key(WeightedInput::len);
    let mut union: IndexMap<Cow<[u8]>, f64> = IndexMap::new();
    for input in inputs {
        input.for_each(|member, score| {
            let score = or_zero(aggregate.weighted(score, input.weight));
            member.with_bytes(|bytes| match union.get_mut(bytes) {
                Some(sum) => *sum = aggregate.both(*sum, score),
                None => drop(union.insert(member.to_bytes(), score)),
            });
            true
        });
    }
    union.into_iter().collect()
}

/// Calls `show` for each member of the intersection with its score, until it returns false.
fn intersect<'a>(
    mut inputs: Vec<WeightedInput<'a>>,
    aggregate: Aggregate,
    mut show: impl FnMut(Element<'a>, f64) -> bool,
) {
    inputs.sort_by_key(WeightedInput::len);
    let Some((smallest, others)) = inputs.split_first() else {
        return;
    };
    smallest.for_each(|member, score| {
        let mut sum = or_zero(aggregate.weighted(score, smallest.weight));
        for other in others {
            match other.score(member) {
                Some(score) => sum = aggregate.both(sum, aggregate.weighted(score, other.weight)),
                None => return true,
            }
        }
        show(member, sum)
    });
}

/// The members of the first input that are in no other.
fn difference<'a>(inputs: &[WeightedInput<'a>]) -> Scored<'a> {
    let mut result = Scored::new();
    let Some((first, others)) = inputs.split_first() else {
        return result;
    };
    first.for_each(|member, score| {
        if !others.iter().any(|other| other.score(member).is_some()) {
            result.push((member.to_bytes(), score));
        }
        true
    });
    result
}

impl<'a> WeightedInput<'a> {
    pub fn absent() -> Self {
        Self::of(Members::Absent)
    }

    pub fn set(set: &'a Set) -> Self {
        Self::of(Members::Set(set))
    }

    pub fn zset(zset: &'a ZSet) -> Self {
        Self::of(Members::ZSet(zset))
    }

    fn of(members: Members<'a>) -> Self {
        Self {
            members,
            weight: 1.0,
        }
    }

    pub fn len(&self) -> usize {
        match self.members {
            Members::Absent => 0,
            Members::Set(set) => set.len(),
            Members::ZSet(zset) => zset.len(),
        }
    }

    fn score(&self, member: Element<'_>) -> Option<f64> {
        match self.members {
            Members::Absent => None,
            Members::Set(set) => set.has(member).then_some(1.0),
            Members::ZSet(zset) => member.with_bytes(|bytes| zset.score(bytes)),
        }
    }

    /// Calls `each` for every member and score, until it returns false.
    fn for_each(&self, mut each: impl FnMut(Element<'a>, f64) -> bool) {
        match self.members {
            Members::Absent => {}
            Members::Set(set) => {
                set.iter().all(|member| each(member, 1.0));
            }
            Members::ZSet(zset) => {
                zset.iter().all(|(member, score)| each(member, score));
            }
        }
    }
}

impl Aggregate {
    fn weighted(self, score: f64, weight: f64) -> f64 {
        match self {
            Aggregate::Count => weight,
            _ => score * weight,
        }
    }

    fn both(self, a: f64, b: f64) -> f64 {
        match self {
            // As in Redis, positive and negative infinity add up to 0.
            Aggregate::Sum | Aggregate::Count => or_zero(a + b),
            // A comparison with NaN is false, which keeps the current value.
            Aggregate::Min if b < a => b,
            Aggregate::Max if b > a => b,
            Aggregate::Min | Aggregate::Max => a,
        }
    }
}

/// Maps NaN, such as 0 times infinity, to 0, as Redis does.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() {
        0.0
    } else {
        score
    }
}

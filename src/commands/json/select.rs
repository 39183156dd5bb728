//! Finds the values that a path selects, within a budget. The budget counts only what is the same
//! on every replica, so all of them refuse the same calls.

use ringfort_cluster::Old;
use std::cmp::Ordering;

use regex_lite::{Regex, RegexBuilder};
use ringfort_protocol::Reply;
use ringfort_store::json::{Json, JsonRef, Kind, Location, Step};
use smallvec::SmallVec;

use super::path::{Filter, Segment, Term};
use crate::{Call, CommandError, CommandResult};

const MATCHES_MAX: usize = 1 << 20;
/// A command's step budget: the base, plus an allowance per byte of the document, up to the maximum.
const STEPS_BASE: usize = 1 << 20;
const STEPS_PER_BYTE: usize = 16;
const STEPS_MAX: usize = 1 << 27;
/// Bytes that are scanned or copied in one step.
pub const BYTES_PER_STEP: usize = 64;
/// A lookup scans at most about this much text.
const SCANNED_BYTES_MAX: usize = 1024;
const REGEX_BYTES_MAX: usize = 64 << 10;
/// About how many states fit in [`REGEX_BYTES_MAX`], and how many are tried in one step.
const REGEX_STATES_MAX: usize = 2048;
const REGEX_STATES_PER_STEP: usize = 8;

const TOO_MUCH_WORK: CommandError =
    CommandError::Fixed(&"ERR the path visits or matches too many values; use a narrower path");

pub struct Match<'d> {
    pub value: JsonRef<'d>,
    pub location: Location,
}

pub type Matches<'d> = SmallVec<[Match<'d>; 1]>;

/// The work of one command on one document.
pub struct Selector<'d, 'r> {
    root: JsonRef<'d>,
    reply: &'r Reply<'r>,
    semantics: u16,
    steps: usize,
    steps_max: usize,
    location: Location,
    /// The last pattern, compiled if it is valid.
    regex: Option<(Vec<u8>, Option<Regex>)>,
}

impl<'d, 'r> Selector<'d, 'r> {
    pub fn new(document: &'d Json, call: &Call, reply: &'r Reply<'r>) -> Self {
        Self::with_semantics(document, call.semantics, reply)
    }

    pub fn with_semantics(document: &'d Json, semantics: u16, reply: &'r Reply<'r>) -> Self {
        let root = document.root();
        Self {
            root,
            reply,
            semantics,
            steps: 0,
            steps_max: STEPS_MAX.min(STEPS_BASE + STEPS_PER_BYTE * root.text_len()),
            location: Location::default(),
            regex: None,
        }
    }

    pub fn select(&mut self, segments: &[Segment]) -> Result<Matches<'d>, CommandError> {
        self.select_in(self.root, segments)
    }

    /// The value at a location in the unchanged document.
    pub fn value_at(&mut self, location: &Location) -> Result<Option<JsonRef<'d>>, CommandError> {
        self.charge_lookup(location)?;
        Ok(self.root.at(location))
    }

    /// Charges for following a location from the root.
    pub fn charge_lookup(&mut self, location: &Location) -> CommandResult {
        self.charge(SCANNED_BYTES_MAX / BYTES_PER_STEP + location.bytes())
    }

    pub fn charge(&mut self, steps: usize) -> CommandResult {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > self.steps_max {
            return Err(TOO_MUCH_WORK);
        }
        Ok(self.reply.expect(self.steps)?)
    }

    /// Deep equality, charged to the budget.
    pub fn equals(&mut self, a: JsonRef, b: JsonRef) -> Result<bool, CommandError> {
        self.charge(1 + a.text_len().min(b.text_len()) / 8)?;
        Ok(a.equals(b))
    }

    fn select_in(
        &mut self,
        value: JsonRef<'d>,
        segments: &[Segment],
    ) -> Result<Matches<'d>, CommandError> {
        let mut found = Matches::new();
        self.visit(value, segments, &[], &mut found)?;
        Ok(found)
    }

    /// Applies the first of `segments` to `value`. Its results continue with the remaining segments, or with `then` if
    /// none remain.
    fn visit(
        &mut self,
        value: JsonRef<'d>,
        segments: &[Segment],
        then: &[Segment],
        found: &mut Matches<'d>,
    ) -> CommandResult {
        self.charge(1 + value.text_len().min(SCANNED_BYTES_MAX) / BYTES_PER_STEP)?;
        let Some((segment, rest)) = segments.split_first() else {
            self.charge(self.location.bytes() / 4)?;
            let location = self.location.clone();
            found.push(Match { value, location });
            return (found.len() <= MATCHES_MAX)
                .then_some(())
                .ok_or(TOO_MUCH_WORK);
        };
        let rest = if rest.is_empty() { then } else { rest };
        let from_start = |index: i64| match index < 0 {
            true => {
                (value.member_count().unwrap_or(0)).saturating_sub(index.unsigned_abs() as usize)
            }
            false => index as usize,
        };
        let member = |step| value.get(step).map(|child| (step, child));
        match segment {
            Segment::Key(key) => self.enter(member(Step::Key(key)), rest, found),
            Segment::Index(index) => {
                self.enter(member(Step::Index(from_start(*index))), rest, found)
            }
            Segment::Union(all) => {
                (all.chunks(1)).try_for_each(|one| self.visit(value, one, rest, found))
            }
            Segment::Slice(start, end, step) if value.kind() == Kind::Array => {
                let (start, end) = (
                    start.map_or(0, from_start),
                    end.map_or(usize::MAX, from_start),
                );
                let elements = value.elements_from(start).take(end.saturating_sub(start));
                for (number, element) in elements.enumerate() {
                    self.charge(1)?;
                    self.enter((number % step == 0).then_some(element), rest, found)?;
                }
                Ok(())
            }
            Segment::Slice(..) => Ok(()),
            Segment::All => value
                .members()
                .try_for_each(|it| self.enter(Some(it), rest, found)),
            Segment::Descend => {
                self.visit(value, rest, &[], found)?;
                for member in value.members() {
                    self.charge(1)?;
                    self.enter(
                        Some(member).filter(|it| is_container(it.1)),
                        segments,
                        found,
                    )?;
                }
                Ok(())
            }
            Segment::Filter(filter) => {
                for member in value.members() {
                    let passes = self.test(filter, member.1)?;
                    self.enter(passes.then_some(member), rest, found)?;
                }
                Ok(())
            }
        }
    }

    fn enter(
        &mut self,
        member: Option<(Step, JsonRef<'d>)>,
        segments: &[Segment],
        found: &mut Matches<'d>,
    ) -> CommandResult {
        let Some((step, value)) = member else {
            return Ok(());
        };
        let mark = self.location.bytes();
        self.location.push(step);
        self.charge((self.location.bytes() - mark) / BYTES_PER_STEP)?;
        self.visit(value, segments, &[], found)?;
        self.location.truncate(mark);
        Ok(())
    }

    fn test(&mut self, filter: &Filter, current: JsonRef<'d>) -> Result<bool, CommandError> {
        match filter {
            Filter::Or(parts) | Filter::And(parts) => {
                let decisive = matches!(filter, Filter::Or(_));
                for part in parts {
                    if self.test(part, current)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Filter::Not(inner) => Ok(!self.test(inner, current)?),
            Filter::Exists(term) => Ok(!self.term(term, current)?.is_empty()),
            Filter::Compare(a, operator, b) => {
                let (a, b) = (self.term(a, current)?, self.term(b, current)?);
                match *operator {
                    "!=" => Ok(!self.holds_for_any(&a, "==", &b)?),
                    operator => self.holds_for_any(&a, operator, &b),
                }
            }
        }
    }

    /// The values of a term. Before semantics version 9, several matches count as none.
    fn term<'t>(
        &mut self,
        term: &'t Term,
        current: JsonRef<'d>,
    ) -> Result<SmallVec<[JsonRef<'t>; 1]>, CommandError>
    where
        'd: 't,
    {
        let found = match term {
            Term::Literal(value) => return self.charge(1).map(|()| [value.root()].into()),
            Term::Current(segments) => self.select_in(current, segments)?,
            Term::Root(segments) => self.select(segments)?,
        };
        let counts = !Old::JsonFilterNeedsOneMatch.is_in(self.semantics) || found.len() == 1;
        Ok(found.iter().filter(|_| counts).map(|it| it.value).collect())
    }

    /// Whether the comparison holds for any pair of a left and a right value.
    fn holds_for_any(
        &mut self,
        left: &[JsonRef],
        operator: &str,
        right: &[JsonRef],
    ) -> Result<bool, CommandError> {
        // A single pair was paid for by its selection.
        let steps_per_pair = usize::from(left.len() > 1 || right.len() > 1);
        // The right side is the outer loop, so that each pattern is compiled once.
        for b in right {
            for a in left {
                self.charge(steps_per_pair)?;
                if self.holds(*a, operator, *b)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn holds(&mut self, a: JsonRef, operator: &str, b: JsonRef) -> Result<bool, CommandError> {
        if operator == "=~" {
            return self.matches_regex(a, b);
        }
        let is_old = Old::JsonFilterOrdersOtherwise.is_in(self.semantics);
        let order = match a.as_bool().zip(b.as_bool()) {
            Some((a, b)) if !is_old => Some(a.cmp(&b)),
            // Containers can be equal, but they have no order.
            _ if !is_old && operator != "==" && is_container(a) => None,
            _ => self.compare(a, b)?,
        };
        Ok(match order {
            Some(Ordering::Less) => operator.starts_with('<'),
            Some(Ordering::Equal) => operator.ends_with('='),
            Some(Ordering::Greater) => operator.starts_with('>'),
            None => false,
        })
    }

    fn compare(&mut self, a: JsonRef, b: JsonRef) -> Result<Option<Ordering>, CommandError> {
        if let (Some(a), Some(b)) = (a.as_number(), b.as_number()) {
            return Ok(a.compare(b));
        }
        if (a.kind(), b.kind()) == (Kind::String, Kind::String) {
            self.charge((a.text_len() + b.text_len()) / BYTES_PER_STEP)?;
            return Ok(Some(a.as_string().cmp(&b.as_string())));
        }
        Ok(self.equals(a, b)?.then_some(Ordering::Equal))
    }

    /// As in Redis, an invalid pattern matches nothing.
    fn matches_regex(&mut self, text: JsonRef, pattern: JsonRef) -> Result<bool, CommandError> {
        if (text.kind(), pattern.kind()) != (Kind::String, Kind::String) {
            return Ok(false);
        }
        let [text, pattern] = [text, pattern].map(|it| it.as_string().unwrap_or_default());
        // Counted repetition multiplies the states.
        let states = match pattern.contains(&b'{') {
            true => (pattern.split(|it| *it == b'{').skip(1))
                .map(|after| after.split(|it| *it == b'}').next().unwrap_or_default())
                .flat_map(|bounds| {
                    bounds
                        .rsplit(|it| *it == b',')
                        .find_map(ringfort_store::canonical_int)
                })
                .fold(pattern.len(), |all, count| {
                    all.saturating_mul(count.max(1) as usize)
                }),
            false => pattern.len(),
        };
        let states = states.min(REGEX_STATES_MAX);
        self.charge((text.len() * (1 + states) + pattern.len()) / REGEX_STATES_PER_STEP)?;
        if self.regex.as_ref().is_none_or(|last| last.0 != *pattern) {
            self.charge(BYTES_PER_STEP + pattern.len() + states)?;
            let source = String::from_utf8_lossy(&pattern);
            let compiled = RegexBuilder::new(&source)
                .size_limit(REGEX_BYTES_MAX)
                .build();
            self.regex = Some((pattern.to_vec(), compiled.ok()));
        }
        let regex = self.regex.as_ref().and_then(|last| last.1.as_ref());
        Ok(regex.is_some_and(|regex| regex.is_match(&String::from_utf8_lossy(&text))))
    }
}

pub fn is_container(value: JsonRef) -> bool {
    matches!(value.kind(), Kind::Array | Kind::Object)
}

/// Sorts matches, and drops those that repeat another or lie inside one.
pub fn keep_outermost(matches: &mut Matches) {
    matches.sort_by(|a, b| a.location.cmp(&b.location));
    matches.dedup_by(|later, earlier| later.location.is_within(&earlier.location));
}

/// Whether a match repeats another or lies inside one.
pub fn overlap<'m, 'd: 'm>(matches: impl Iterator<Item = &'m Match<'d>>) -> bool {
    let mut sorted: SmallVec<[&Location; 1]> = matches.map(|it| &it.location).collect();
    sorted.sort_unstable();
    sorted.windows(2).any(|pair| pair[1].is_within(pair[0]))
}

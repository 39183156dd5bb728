//! ARGREP: searches the elements of an array with text predicates.

use memchr::memmem::Finder;
use regex_automata::meta::Regex;
use ringfort_protocol::Reply;
use ringfort_settings::glob;
use ringfort_store::Keyspace;

use super::{array, index, limit, regex, write_index, write_pair};
use crate::framework::patterns::{self, PATTERNS_LIMITED_SINCE};
use crate::{Call, CommandError, CommandResult};

const PREDICATES_MAX: usize = 250;
const REGEX_BYTES_MAX: usize = 2048;
/// This many steps of a match take about as long as replying with one element.
const STEPS_PER_ELEMENT: usize = 64;
/// The steps of comparing one byte with one of a glob pattern.
const GLOB_STEPS: usize = 4;

const KINDS: [(&str, Kind); 4] = [
    ("EXACT", Kind::Exact),
    ("MATCH", Kind::Substring),
    ("GLOB", Kind::Glob),
    ("RE", Kind::Regex),
];

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Exact,
    Substring,
    Glob,
    Regex,
}

#[derive(Default)]
struct Search<'a> {
    patterns: Vec<(Kind, &'a [u8])>,
    needs_all: bool,
    ignores_case: bool,
    with_values: bool,
    limit: Option<usize>,
}

enum Predicate<'a> {
    Exact(&'a [u8]),
    /// In lower case if case is ignored.
    Substring(Box<Finder<'static>>),
    Glob(&'a [u8]),
    Regex(Regex),
}

pub fn argrep(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (start, end) = (bound(call.arg(2))?, bound(call.arg(3))?);
    let search = Search::parse(call)?;
    let (predicates, steps_per_byte) = search.compile(call, reply)?;
    let Some(array) = array(keyspace, call)? else {
        reply.array(0);
        return Ok(());
    };
    let last = array.end() - 1;
    let (mut found, mut work) = (Vec::new(), 0usize);
    for (index, value) in array.range(start.unwrap_or(last), end.unwrap_or(last)) {
        // Counted as it goes, because LIMIT may end the search early.
        let steps = value.len().saturating_mul(steps_per_byte);
        work = work.saturating_add(predicates.len() + steps / STEPS_PER_ELEMENT);
        reply.expect(work)?;
        let holds = |predicate: &Predicate| predicate.holds(value, search.ignores_case);
        let is_match = match search.needs_all {
            true => predicates.iter().all(holds),
            false => predicates.iter().any(holds),
        };
        found.extend(is_match.then_some((index, value)));
        if Some(found.len()) == search.limit {
            break;
        }
    }
    reply.array(found.len());
    for (index, value) in found {
        match search.with_values {
            true => write_pair(reply, (index, value)),
            false => write_index(reply, index),
        }
    }
    Ok(())
}

/// `None` stands for the last index.
fn bound(text: &[u8]) -> Result<Option<u64>, CommandError> {
    match text {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => index(text).map(Some),
    }
}

impl<'a> Search<'a> {
    fn parse(call: &Call<'a>) -> Result<Self, CommandError> {
        let (mut search, mut at) = (Self::default(), 4);
        while at < call.len() {
            let is = |word: &str| call.is_word(at, word);
            let has_value = at + 1 < call.len();
            if let Some((_, kind)) = KINDS.iter().find(|(name, _)| has_value && is(name)) {
                at += 1;
                if *kind == Kind::Glob && call.semantics >= PATTERNS_LIMITED_SINCE {
                    patterns::check(call.arg(at))?;
                }
                search.add(*kind, call.arg(at))?;
            } else if has_value && is("LIMIT") {
                at += 1;
                search.limit = Some(limit(call, at)?);
            } else if is("AND") || is("OR") {
                search.needs_all = is("AND");
            } else if is("WITHVALUES") {
                search.with_values = true;
            } else if is("NOCASE") {
                search.ignores_case = true;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        match search.patterns.is_empty() {
            true => Err(CommandError::Syntax),
            false => Ok(search),
        }
    }

    fn add(&mut self, kind: Kind, pattern: &'a [u8]) -> CommandResult {
        if self.patterns.len() == PREDICATES_MAX {
            let text = format!("ERR too many predicates, maximum is {PREDICATES_MAX}");
            return Err(CommandError::new(text));
        }
        if kind == Kind::Regex && pattern.len() > REGEX_BYTES_MAX {
            return Err(CommandError::new(format!(
                "ERR regular expression is too long, maximum is {REGEX_BYTES_MAX} bytes"
            )));
        }
        self.patterns.push((kind, pattern));
        Ok(())
    }

    /// The compiled predicates, and their combined worst-case steps per byte of a value.
    fn compile(
        &self,
        call: &Call,
        reply: &Reply,
    ) -> Result<(Vec<Predicate<'a>>, usize), CommandError> {
        let (mut predicates, mut steps) = (Vec::new(), 0);
        for &(kind, pattern) in &self.patterns {
            let (predicate, cost) = match kind {
                Kind::Exact => (Predicate::Exact(pattern), 1),
                Kind::Glob if call.semantics < PATTERNS_LIMITED_SINCE => {
                    (Predicate::Glob(pattern), pattern.len())
                }
                Kind::Glob => (Predicate::Glob(pattern), pattern.len() * GLOB_STEPS),
                Kind::Substring => {
                    reply.expect_bytes(pattern.len())?;
                    let finder = match self.ignores_case {
                        true => Finder::new(&pattern.to_ascii_lowercase()).into_owned(),
                        false => Finder::new(pattern).into_owned(),
                    };
                    (Predicate::Substring(Box::new(finder)), 1)
                }
                Kind::Regex => {
                    let expression = regex::parse(pattern, self.ignores_case)?;
                    reply.expect_look_ups(steps + expression.size)?;
                    (Predicate::Regex(expression.compile()?), expression.size)
                }
            };
            predicates.push(predicate);
            steps += cost;
        }
        Ok((predicates, steps))
    }
}

impl Predicate<'_> {
    fn holds(&self, value: &[u8], ignores_case: bool) -> bool {
        match (self, ignores_case) {
            (Self::Exact(text), false) => value == *text,
            (Self::Exact(text), true) => value.eq_ignore_ascii_case(text),
            (Self::Substring(finder), false) => finder.find(value).is_some(),
            (Self::Substring(finder), true) => finder.find(&value.to_ascii_lowercase()).is_some(),
            // As in Redis, not even `*` matches an empty value.
            (Self::Glob(pattern), _) if value.is_empty() => pattern.is_empty(),
            (Self::Glob(pattern), false) => glob::matches(pattern, value),
            (Self::Glob(pattern), true) => glob::matches_in_any_case(pattern, value),
            (Self::Regex(regex), _) => regex.is_match(value),
        }
    }
}

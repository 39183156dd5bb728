//! Parses JSONPath in Redis' dialect, and legacy paths. Knows no documents.

use std::borrow::Cow;
use std::collections::BTreeSet;

use ringfort_store::json::{escape, Json};

use crate::CommandError;

const PATH_BYTES_MAX: usize = 64 << 10;
/// The maximum number of segments in a path, including those in its filters, and the maximum nesting of expressions.
/// Both bound the recursion of a selection.
const SEGMENTS_MAX: usize = 256;
const NESTING_MAX: usize = 32;

pub struct Path<'a> {
    pub text: &'a [u8],
    /// It does not start with `$`, so commands answer with one value and not with all matches.
    pub is_legacy: bool,
    pub segments: Vec<Segment<'a>>,
}

/// Keys are escaped as in a document.
pub enum Segment<'a> {
    Key(Cow<'a, [u8]>),
    Index(i64),
    /// Several keys and indexes.
    Union(Vec<Segment<'a>>),
    Slice(Option<i64>, Option<i64>, usize),
    All,
    /// `..`: the value and all containers in it.
    Descend,
    Filter(Box<Filter<'a>>),
}

pub enum Filter<'a> {
    Or(Vec<Filter<'a>>),
    And(Vec<Filter<'a>>),
    Not(Box<Filter<'a>>),
    Exists(Term<'a>),
    Compare(Term<'a>, &'static str, Term<'a>),
}

pub enum Term<'a> {
    Current(Vec<Segment<'a>>),
    Root(Vec<Segment<'a>>),
    Literal(Json),
}

impl<'a> Path<'a> {
    /// `is_strict`, except in old entries: as in Redis, the only blank is the space, and a
    /// legacy path that starts with one has an implied dot before it.
    pub fn parse(text: &'a [u8], is_strict: bool) -> Result<Self, CommandError> {
        if text.len() > PATH_BYTES_MAX || std::str::from_utf8(text).is_err() {
            return Err(CommandError::Fixed(
                &"ERR a path must be UTF-8 of at most 64 KiB",
            ));
        }
        let is_legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..]);
        let rest = &text[usize::from(!is_legacy || text == b".")..];
        let mut parser = Parser {
            rest,
            segments: 0,
            is_strict,
        };
        let lacks_name = match text {
            [b' ', ..] => is_strict && matches!(parser.after_blanks(), [] | [b'.', ..]),
            _ => text.is_empty(),
        };
        let segments = (parser.segments(is_legacy, 0)).filter(|_| parser.rest.is_empty());
        let Some(segments) = segments.filter(|_| !lacks_name) else {
            let position = text.len() - parser.rest.len() + 1;
            return Err(CommandError::new(format!(
                "ERR Error occurred on position {position}: the path is invalid or too complex"
            )));
        };
        Ok(Self {
            text,
            is_legacy,
            segments,
        })
    }

    /// Whether, in some document, one match could repeat another or lie inside it.
    pub fn may_overlap(&self) -> bool {
        self.segments.iter().any(|segment| match segment {
            Segment::Descend => true,
            Segment::Union(all) => {
                let (mut keys, mut indexes) = (BTreeSet::new(), BTreeSet::new());
                !all.iter().all(|one| match one {
                    Segment::Key(key) => keys.insert(key),
                    Segment::Index(index @ 0..) => indexes.insert(index),
                    _ => false,
                })
            }
            _ => false,
        })
    }

    /// The error for a legacy path without a fitting match. `or` is empty, or says what was expected.
    pub fn missing(&self, or: &str) -> CommandError {
        let (root, rest) = match self.text {
            b"." => ("$", &b""[..]),
            text if !self.is_legacy => ("", text),
            text @ [b'.', ..] => ("$", text),
            text => ("$.", text),
        };
        let rest = String::from_utf8_lossy(rest);
        CommandError::new(format!("ERR Path '{root}{rest}' does not exist{or}"))
    }
}

struct Parser<'a> {
    rest: &'a [u8],
    segments: usize,
    is_strict: bool,
}

impl<'a> Parser<'a> {
    fn after_blanks(&self) -> &'a [u8] {
        match self.is_strict {
            true => &self.rest[self.rest.iter().take_while(|it| **it == b' ').count()..],
            false => self.rest.trim_ascii_start(),
        }
    }

    /// Consumes blanks, and then `token` if it follows.
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.after_blanks();
        let after = self.rest.strip_prefix(token.as_bytes());
        after.map(|after| self.rest = after).is_some()
    }

    fn take(&mut self, belongs: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = self.after_blanks();
        let taken;
        (taken, self.rest) = rest.split_at(rest.iter().take_while(|it| belongs(**it)).count());
        taken
    }

    /// With `may_be_bare`, the first name needs no dot.
    fn segments(&mut self, may_be_bare: bool, nesting: usize) -> Option<Vec<Segment<'a>>> {
        let mut segments = Vec::new();
        while self.segments <= SEGMENTS_MAX {
            let descends = self.eat("..");
            segments.extend(descends.then_some(Segment::Descend));
            let has_dot = descends || self.eat(".");
            let segment = if self.eat("[") {
                self.bracket(nesting).filter(|_| self.eat("]"))?
            } else if !(has_dot || may_be_bare && segments.is_empty() && !self.rest.is_empty()) {
                return Some(segments);
            } else if self.eat("*") {
                Segment::All
            } else {
                let name = self.take(|it| {
                    it.is_ascii_alphanumeric() || !it.is_ascii() || b"-_`~+#%$^/:".contains(&it)
                });
                (!name.is_empty()).then_some(Segment::Key(name.into()))?
            };
            segments.push(segment);
            self.segments += 1 + usize::from(descends);
        }
        None
    }

    fn bracket(&mut self, nesting: usize) -> Option<Segment<'a>> {
        if self.eat("*") {
            return Some(Segment::All);
        }
        if self.eat("?") {
            return Some(Segment::Filter(Box::new(self.filter(nesting + 1)?)));
        }
        let first = self.selector()?;
        if !self.eat(",") {
            return Some(first);
        }
        let mut all = vec![first, self.selector()?];
        while self.eat(",") {
            all.push(self.selector()?);
        }
        Some(Segment::Union(all))
    }

    /// A quoted key, an index or a slice.
    fn selector(&mut self) -> Option<Segment<'a>> {
        if let Some(key) = self.string() {
            return Some(Segment::Key(key.into()));
        }
        let start = self.integer()?;
        if !self.eat(":") {
            return start.map(Segment::Index);
        }
        let end = self.integer()?;
        let step = if self.eat(":") { self.integer()? } else { None };
        let step = usize::try_from(step.unwrap_or(1))
            .ok()
            .filter(|it| *it > 0)?;
        Some(Segment::Slice(start, end, step))
    }

    /// Returns `Some(None)` if there is no integer, and `None` if it is invalid.
    fn integer(&mut self) -> Option<Option<i64>> {
        match self.take(|it| it == b'-' || it.is_ascii_digit()) {
            [] => Some(None),
            digits => std::str::from_utf8(digits).ok()?.parse().ok().map(Some),
        }
    }

    /// A quoted string, escaped as in a document. A backslash escapes only itself and quotes, so
    /// regular expressions can be written as they are.
    fn string(&mut self) -> Option<Vec<u8>> {
        let [quote @ (b'"' | b'\''), rest @ ..] = self.after_blanks() else {
            return None;
        };
        let (mut rest, mut string) = (rest, Vec::new());
        loop {
            rest = match rest {
                [byte, after @ ..] if byte == quote => break self.rest = after,
                [b'\\', byte @ (b'\\' | b'"' | b'\''), after @ ..] | [byte, after @ ..] => {
                    string.push(*byte);
                    after
                }
                [] => return None,
            };
        }
        Some(escape(&string).into_owned())
    }

    fn filter(&mut self, nesting: usize) -> Option<Filter<'a>> {
        let mut any = Vec::new();
        while any.is_empty() || self.eat("||") {
            let mut all = Vec::new();
            while all.is_empty() || self.eat("&&") {
                all.push(self.condition(nesting)?);
            }
            any.push(Filter::And(all));
        }
        Some(Filter::Or(any))
    }

    fn condition(&mut self, nesting: usize) -> Option<Filter<'a>> {
        if nesting > NESTING_MAX {
            return None;
        }
        if self.eat("!") {
            return Some(Filter::Not(Box::new(self.condition(nesting + 1)?)));
        }
        if self.eat("(") {
            return self.filter(nesting + 1).filter(|_| self.eat(")"));
        }
        let left = self.term(nesting)?;
        let operators = ["==", "!=", "<=", ">=", "<", ">", "=~"];
        Some(match operators.into_iter().find(|it| self.eat(it)) {
            Some(operator) => Filter::Compare(left, operator, self.term(nesting)?),
            None => Filter::Exists(left),
        })
    }

    fn term(&mut self, nesting: usize) -> Option<Term<'a>> {
        if self.eat("@") {
            return self.segments(false, nesting).map(Term::Current);
        }
        if self.eat("$") {
            return self.segments(false, nesting).map(Term::Root);
        }
        let literal = match self.string() {
            Some(string) => Json::parse(&[b"\"", &string[..], b"\""].concat()),
            None => Json::parse(self.take(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it))),
        };
        Some(Term::Literal(literal.ok()?.value))
    }
}

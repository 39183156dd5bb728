//! Parses a query string, in Redis' dialect 1 or 2. The dialects differ in precedence: in dialect 1, `|` binds tighter
//! than juxtaposition, except within a run of words, and `-` and `~` cover the rest of their group.
//!
//! A part that has only stop words is `None`, and is left out of the clause around it.

mod brackets;
mod tags;

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_commands::CommandError;

use crate::arguments::{invalid, quoted};
use crate::clause::{Clause, Knn, Proximity};
use crate::definition::Definition;
use crate::language::Language;
use crate::text::{is_word_byte, lowercase, take_word, terms, Pattern, FUZZY_BYTES_MAX};
use crate::Result;
pub use brackets::{geo_filter, vector_target};

const QUERY_BYTES_MAX: usize = 1 << 20;
pub const NESTING_MAX: usize = 200;
/// The total size of the parameters, counted each time that they are used.
const SUBSTITUTED_BYTES_MAX: usize = 16 << 20;

/// The options of a command that affect its query string.
#[derive(Default)]
pub struct SyntaxOptions<'a> {
    pub parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub is_dialect_2: bool,
    pub is_verbatim: bool,
    pub language: Language,
    pub proximity: Option<Proximity>,
    /// The text fields for terms that name none; all by default.
    pub fields: Option<Vec<usize>>,
}

#[derive(Debug, PartialEq)]
pub struct Parsed {
    pub filter: Clause,
    pub knn: Option<Knn>,
    /// The names under which results have vector distances.
    pub distances: Vec<Vec<u8>>,
}

type Fields = Arc<[usize]>;

struct Parser<'a> {
    definition: &'a Definition,
    options: &'a SyntaxOptions<'a>,
    text: &'a [u8],
    rest: &'a [u8],
    depth: usize,
    substituted_bytes: usize,
    distances: Vec<Vec<u8>>,
}

pub fn parse(text: &[u8], definition: &Definition, options: &SyntaxOptions) -> Result<Parsed> {
    if text.len() > QUERY_BYTES_MAX {
        return Err(invalid("a query may have at most 1 MiB"));
    }
    let mut parser = Parser {
        definition,
        options,
        text,
        rest: text,
        depth: 0,
        substituted_bytes: 0,
        distances: Vec::new(),
    };
    let fields = options
        .fields
        .clone()
        .unwrap_or_else(|| definition.text_fields());
    let filter = if parser.peek().is_some() {
        parser.group(&fields.into())?
    } else {
        None
    };
    let knn = if parser.takes_arrow(b'[') {
        Some(parser.knn()?)
    } else {
        None
    };
    match parser.peek() {
        Some(_) => Err(parser.syntax_error()),
        None => Ok(Parsed {
            filter: filter.unwrap_or(Clause::Nothing),
            knn,
            distances: parser.distances,
        }),
    }
}

impl<'a> Parser<'a> {
    fn syntax_error(&self) -> CommandError {
        let offset = self.text.len() - self.rest.len();
        invalid(format!(
            "Syntax error at offset {offset} near {}",
            quoted(self.rest)
        ))
    }

    /// The next byte that has a meaning. Other punctuation only separates words.
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.rest {
                [byte, ..] if is_word_byte(byte) || b"()|-~@\"%*${}[]:".contains(&byte) => {
                    return Some(byte)
                }
                [byte @ b'\\', _, ..] | [byte @ b'=', b'>', ..] => return Some(byte),
                [b'\'', ref rest @ ..]
                    if self.options.is_dialect_2
                        && self.follows_blank()
                        && rest.contains(&b'\'') =>
                {
                    return Some(b'\'')
                }
                [_, ref rest @ ..] => self.rest = rest,
                [] => return None,
            }
        }
    }

    /// False directly after a word, where an apostrophe is not a quote.
    fn follows_blank(&self) -> bool {
        let before = &self.text[..self.text.len() - self.rest.len()];
        before.last().is_none_or(|it| !is_word_byte(*it))
    }

    fn takes(&mut self, byte: u8) -> bool {
        self.peek() == Some(byte) && self.takes_text(&[byte])
    }

    /// Unlike [`Parser::takes`], it skips nothing.
    fn takes_text(&mut self, text: &[u8]) -> bool {
        self.rest
            .strip_prefix(text)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn expect(&mut self, byte: u8) -> Result<()> {
        if self.takes(byte) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// Takes `=>` and the bracket after it.
    fn takes_arrow(&mut self, bracket: u8) -> bool {
        self.peek();
        let after = self.rest.strip_prefix(b"=>").map(<[u8]>::trim_ascii_start);
        let after = after.and_then(|it| it.strip_prefix(&[bracket]));
        after.map(|rest| self.rest = rest).is_some()
    }

    /// Takes everything before the next unescaped `end`, and that too.
    fn until(&mut self, end: u8) -> Result<&'a [u8]> {
        let (all, mut at) = (self.rest, 0);
        while *all.get(at).ok_or_else(|| self.syntax_error())? != end {
            at += 1 + usize::from(all[at] == b'\\');
        }
        self.rest = &all[at + 1..];
        Ok(&all[..at])
    }

    fn word(&mut self) -> Result<Vec<u8>> {
        Some(take_word(&mut self.rest))
            .filter(|it| !it.is_empty())
            .ok_or_else(|| self.syntax_error())
    }

    fn parameter(&mut self, name: &[u8]) -> Result<&'a [u8]> {
        let value = self.options.parameters.get(name);
        let value =
            value.ok_or_else(|| invalid(format!("No such parameter `{}`", quoted(name))))?;
        self.substituted_bytes += value.len();
        match self.substituted_bytes > SUBSTITUTED_BYTES_MAX {
            true => Err(invalid("the parameters of a query may have at most 16 MiB")),
            false => Ok(value),
        }
    }

    /// Quoted text, or the parameter if it is the name of one after `$`.
    fn substituted(&mut self, text: &'a [u8]) -> Result<&'a [u8]> {
        let name = text
            .strip_prefix(b"$")
            .filter(|it| self.options.parameters.contains_key(it));
        name.map_or(Ok(text), |it| self.parameter(it))
    }

    fn group(&mut self, fields: &Fields) -> Result<Option<Clause>> {
        match self.options.is_dialect_2 {
            true => self.alternatives(|it| it.sequence(|it| it.unary(fields))),
            false => self.sequence(|it| it.alternatives(|it| it.unary(fields))),
        }
    }

    fn alternatives(
        &mut self,
        part: impl Fn(&mut Self) -> Result<Option<Clause>>,
    ) -> Result<Option<Clause>> {
        let mut parts = Vec::from_iter(part(self)?);
        while self.takes(b'|') {
            parts.extend(part(self)?);
        }
        Ok(Clause::any_of(parts))
    }

    fn sequence(
        &mut self,
        part: impl Fn(&mut Self) -> Result<Option<Clause>>,
    ) -> Result<Option<Clause>> {
        let mut parts = Vec::from_iter(part(self)?);
        while self.peek().is_some_and(|it| !b")|=".contains(&it)) {
            parts.extend(part(self)?);
        }
        Ok(Clause::all_of(parts, self.options.proximity))
    }

    fn unary(&mut self, fields: &Fields) -> Result<Option<Clause>> {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            return Err(invalid(format!(
                "a query may be nested at most {NESTING_MAX} deep"
            )));
        }
        let clause = match self.peek() {
            Some(operator @ (b'-' | b'~')) => {
                self.takes(operator);
                let inner = if self.options.is_dialect_2 {
                    self.unary(fields)?
                } else {
                    self.group(fields)?
                };
                inner.map(Box::new).map(if operator == b'-' {
                    Clause::Not
                } else {
                    Clause::Optional
                })
            }
            _ => match self.atom(fields)? {
                clause if self.takes_arrow(b'{') => self.with_attributes(clause)?,
                clause => clause,
            },
        };
        self.depth -= 1;
        Ok(clause)
    }

    fn atom(&mut self, fields: &Fields) -> Result<Option<Clause>> {
        if self.takes(b'(') {
            let inner = self.group(fields)?;
            return self.expect(b')').map(|()| inner);
        } else if self.takes(b'@') {
            return self.field_clause();
        } else if self.takes_text(b"ismissing(") {
            return self.missing().map(Some);
        }
        // In dialect 1 adjacent words bind more tightly than any operator.
        let is_run = !self.options.is_dialect_2 && self.peek().is_some_and(is_word_byte);
        let mut words = Vec::from_iter(self.text_clause(fields)?);
        while is_run
            && self.peek().is_some_and(is_word_byte)
            && !self.rest.starts_with(b"ismissing(")
        {
            words.extend(self.text_clause(fields)?);
        }
        Ok(Clause::all_of(words, self.options.proximity))
    }

    /// The field with this name, if it has one of these types. In dialect 1 any other field matches nothing.
    fn field(&self, name: &[u8], types: &str) -> Result<Option<usize>> {
        let found = self.definition.field(name);
        let suitable = found.filter(|at| types.contains(self.definition.fields[*at].kind.name()));
        let (name, offset) = (quoted(name), self.text.len() - self.rest.len());
        match (suitable, found) {
            (None, None) if self.options.is_dialect_2 => Err(invalid(format!(
                "Unknown field at offset {offset} near {name}"
            ))),
            (None, _) if self.options.is_dialect_2 => Err(invalid(format!(
                "Expected a {types} field at offset {offset} near {name}"
            ))),
            _ => Ok(suitable),
        }
    }

    /// What follows `@`.
    fn field_clause(&mut self) -> Result<Option<Clause>> {
        let mut names = vec![self.word()?];
        while self.takes_text(b"|") {
            names.push(self.word()?);
        }
        self.rest = self.rest.trim_ascii_start();
        if !self.takes_text(b":") {
            return match &names[..] {
                [name] if self.options.is_dialect_2 => self.comparison(name).map(Some),
                _ => Err(self.syntax_error()),
            };
        }
        match &names[..] {
            [name] if self.takes(b'{') => return self.tags(name).map(Some),
            [name] if self.takes(b'[') => return self.bracket_clause(name).map(Some),
            _ if self.takes_lone_star() => return Ok(Some(Clause::All)),
            _ => {}
        }
        let fields = names
            .iter()
            .filter_map(|name| self.field(name, "TEXT").transpose());
        let mut fields = fields.collect::<Result<Vec<usize>>>()?;
        fields.sort_unstable();
        fields.dedup();
        let fields = fields.into();
        match self.options.is_dialect_2 {
            true => self.unary(&fields),
            false => self.alternatives(|it| it.unary(&fields)),
        }
    }

    fn missing(&mut self) -> Result<Clause> {
        self.expect(b'@')?;
        let name = self.word()?;
        self.expect(b')')?;
        let field = self
            .definition
            .field(&name)
            .filter(|at| self.definition.fields[*at].has("INDEXMISSING"));
        let error = || {
            invalid(format!(
                "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                quoted(&name)
            ))
        };
        field
            .map(|field| Clause::Missing { field })
            .ok_or_else(error)
    }

    fn takes_lone_star(&mut self) -> bool {
        let starts: &[u8] = if self.options.is_dialect_2 {
            b"\\$\"'"
        } else {
            b"\\$"
        };
        let starts_term = |it: &u8| is_word_byte(*it) || starts.contains(it);
        self.peek() == Some(b'*') && !self.rest.get(1).is_some_and(starts_term) && self.takes(b'*')
    }

    fn text_clause(&mut self, fields: &Fields) -> Result<Option<Clause>> {
        let clause = |pattern| Clause::Text {
            fields: fields.clone(),
            pattern,
        };
        if self.takes_lone_star() {
            return Ok(Some(Clause::All));
        }
        if let Some(quote @ (b'"' | b'\'')) = self.peek() {
            self.takes(quote);
            let phrase = self.until(quote)?;
            if self.options.is_dialect_2 && self.takes_text(b"*") {
                let parts = [tags::literal(phrase), vec![tags::STAR]].concat();
                return Ok(Some(clause(Pattern::of_parts(&parts, lowercase)?)));
            }
            let phrase = self.substituted(phrase)?;
            if phrase.is_empty() {
                self.require_empty_values(fields)?;
                return Ok(Some(clause(Pattern::Exact(Vec::new()))));
            }
            let words = terms(self.definition, phrase).map(|it| clause(Pattern::Exact(it)));
            return Ok(Clause::all_of(
                words.collect(),
                Some(Proximity {
                    slop: 0,
                    is_in_order: true,
                }),
            ));
        }
        Ok(match self.pattern()? {
            Pattern::Exact(word) if self.definition.is_stop_word(&word) => None,
            Pattern::Exact(word)
                if !self.options.is_verbatim
                    && fields.iter().any(|at| self.definition.fields[*at].stems()) =>
            {
                Some(clause(Pattern::Stemmed {
                    stem: self.options.language.stem(&word).into_owned(),
                    word,
                }))
            }
            pattern => Some(clause(pattern)),
        })
    }

    fn require_empty_values(&self, fields: &[usize]) -> Result<()> {
        match fields
            .iter()
            .any(|at| self.definition.fields[*at].has("INDEXEMPTY"))
        {
            true => Ok(()),
            false => Err(invalid(
                "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
            )),
        }
    }

    /// A word, `pre*`, `*suf`, `*in*`, `%fuzzy%` or `w'wildcard'`.
    fn pattern(&mut self) -> Result<Pattern> {
        if self.takes_text(b"w'") {
            return Pattern::of_parts(&self.wildcard()?, lowercase);
        }
        let edits_max = (0..3).take_while(|_| self.takes_text(b"%")).count();
        let star =
            |parser: &mut Self| (edits_max == 0 && parser.takes_text(b"*")).then_some(tags::STAR);
        let before = star(self);
        let word = match self.quoted_or_parameter()? {
            Some(parts) => parts.into_iter().map(|it| it.0).collect(),
            None => self.word()?,
        };
        if edits_max == 0 {
            let parts = before
                .into_iter()
                .chain(word.iter().map(|it| (*it, false)))
                .chain(star(self));
            return Pattern::of_parts(&parts.collect::<Vec<_>>(), lowercase);
        }
        if word.len() > FUZZY_BYTES_MAX {
            return Err(invalid(format!(
                "a fuzzy term may have at most {FUZZY_BYTES_MAX} bytes"
            )));
        }
        (0..edits_max).try_for_each(|_| self.expect(b'%'))?;
        Ok(Pattern::Fuzzy {
            word: String::from_utf8_lossy(&lowercase(&word)).chars().collect(),
            edits_max,
        })
    }
}

//! Parses the list of tags in `@field:{a | b}`.

use super::Parser;
use crate::clause::Clause;
use crate::text::{normalized_tag, Pattern};
use crate::Result;

/// The bytes of `text` without escapes, each with whether it is one of `wildcards`.
pub fn unescaped(text: &[u8], wildcards: &[u8]) -> Vec<(u8, bool)> {
    let (mut bytes, mut parts) = (text.iter().copied(), Vec::new());
    while let Some(byte) = bytes.next() {
        let escaped = if byte == b'\\' { bytes.next() } else { None };
        parts.push(escaped.map_or((byte, wildcards.contains(&byte)), |it| (it, false)));
    }
    parts
}

impl Parser<'_> {
    /// What follows `{`.
    pub(super) fn tags(&mut self, name: &[u8]) -> Result<Clause> {
        let (field, mut clauses) = (self.field(name, "TAG")?, Vec::new());
        loop {
            self.rest = self.rest.trim_ascii_start();
            let parts = self.tag()?;
            if let Some(field) = field {
                if parts.is_empty() {
                    self.require_empty_values(&[field])?;
                }
                let pattern = Pattern::of_parts(&parts, |it| {
                    normalized_tag(&self.definition.fields[field], it)
                });
                clauses.push(Clause::Tag {
                    field,
                    pattern: pattern?,
                });
            }
            self.rest = self.rest.trim_ascii_start();
            if self.takes_text(b"}") {
                return Ok(Clause::any_of(clauses).unwrap_or(Clause::Nothing));
            } else if !self.takes_text(b"|") {
                return Err(self.syntax_error());
            }
        }
    }

    fn tag(&mut self) -> Result<Vec<(u8, bool)>> {
        if self.takes_text(b"w'") {
            return Ok(unescaped(self.until(b'\'')?, b"*?"));
        }
        if let Some(&quote @ (b'"' | b'\'')) = self.rest.first() {
            self.takes_text(&[quote]);
            return Ok(unescaped(self.until(quote)?, b""));
        }
        if self.takes_text(b"$") {
            let name = self.word()?;
            let literal = self.parameter(&name)?.iter().map(|it| (*it, false));
            return Ok(literal
                .chain(self.takes_text(b"*").then_some((b'*', true)))
                .collect());
        }
        // `end` excludes trailing blanks, unless they are escaped.
        let (mut at, mut end) = (0, 0);
        while let Some(byte) = self.rest.get(at).filter(|it| !b"|{}".contains(it)) {
            at += 1 + usize::from(*byte == b'\\');
            end = if byte.is_ascii_whitespace() { end } else { at };
        }
        let split = self.rest.split_at_checked(end).filter(|_| end > 0);
        let (tag, rest) = split.ok_or_else(|| self.syntax_error())?;
        self.rest = rest;
        Ok(unescaped(tag, b"*"))
    }
}

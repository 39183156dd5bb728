//! Parses the list of tags in `@field:{a | b}`, and the quoted strings, parameters and wildcards that tags and terms share.

use super::Parser;
use crate::clause::Clause;
use crate::text::{is_escapable, normalized_tag, Pattern};
use crate::Result;

/// Bytes, each with whether it is a wildcard.
type Parts = Vec<(u8, bool)>;
pub const STAR: (u8, bool) = (b'*', true);

/// A quoted string or a parameter. A backslash before a letter is part of it.
pub fn literal(text: &[u8]) -> Parts {
    unescaped(text, b"", is_escapable)
}

fn unescaped(text: &[u8], wildcards: &[u8], may_escape: fn(&u8) -> bool) -> Parts {
    let (mut bytes, mut parts) = (text.iter().copied().peekable(), Vec::new());
    while let Some(byte) = bytes.next() {
        let escaped = bytes.next_if(|it| byte == b'\\' && may_escape(it));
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

    /// What follows `w'`.
    pub(super) fn wildcard(&mut self) -> Result<Parts> {
        let text = self.until(b'\'')?;
        Ok(unescaped(self.substituted(text)?, b"*?", |_| true))
    }

    pub(super) fn quoted_or_parameter(&mut self) -> Result<Option<Parts>> {
        let Some(&first @ (b'"' | b'\'' | b'$')) = self.rest.first() else {
            return Ok(None);
        };
        self.takes_text(&[first]);
        let text = match first {
            b'$' => self.word().and_then(|name| self.parameter(&name))?,
            quote => self.until(quote)?,
        };
        Ok(Some(literal(text)))
    }

    fn tag(&mut self) -> Result<Parts> {
        if self.takes_text(b"w'") {
            return self.wildcard();
        }
        let (whole, before) = (self.rest, self.takes_text(b"*").then_some(STAR));
        if let Some(parts) = self.quoted_or_parameter()? {
            return Ok(before
                .into_iter()
                .chain(parts)
                .chain(self.takes_text(b"*").then_some(STAR))
                .collect());
        }
        self.rest = whole;
        // `end` excludes trailing blanks, unless they are escaped.
        let (mut at, mut end) = (0, 0);
        while let Some(byte) = self.rest.get(at).filter(|it| !b"|{}".contains(it)) {
            at += 1 + usize::from(*byte == b'\\');
            end = if byte.is_ascii_whitespace() { end } else { at };
        }
        let split = self.rest.split_at_checked(end).filter(|_| end > 0);
        let (tag, rest) = split.ok_or_else(|| self.syntax_error())?;
        self.rest = rest;
        Ok(unescaped(tag, b"*", |_| true))
    }
}

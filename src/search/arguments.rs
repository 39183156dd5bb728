//! Reads the options of an FT.* command, and words the errors about them.

use ringfort_commands::CommandError;
use ringfort_protocol::{parse_f64, parse_i64};

use crate::Result;

pub struct Arguments<'a>(pub &'a [Vec<u8>]);

pub fn invalid(reason: impl std::fmt::Display) -> CommandError {
    CommandError::new(format!("ERR {reason}"))
}

pub fn unsupported(kind: &str, word: &[u8]) -> CommandError {
    invalid(format!("unknown or unsupported {kind} '{}'", quoted(word)))
}

/// The start of a client's text, for an error message.
pub fn quoted(text: &[u8]) -> String {
    let start = String::from_utf8_lossy(&text[..text.len().min(64)]);
    start.replace(char::is_control, " ")
}

pub fn upper(word: &[u8]) -> String {
    quoted(word).to_ascii_uppercase()
}

pub fn integer(name: &str, text: &[u8], min: usize, max: usize) -> Result<usize> {
    let value = parse_i64(text).and_then(|it| usize::try_from(it).ok());
    let value = value.filter(|it| (min..=max).contains(it));
    value.ok_or_else(|| invalid(format!("{name} must be an integer from {min} to {max}")))
}

pub fn non_negative(name: &str, text: &[u8]) -> Result<f64> {
    let value = parse_f64(text).filter(|it| *it >= 0.0 && it.is_finite());
    value.ok_or_else(|| invalid(format!("{name} must be a non-negative number")))
}

impl<'a> Arguments<'a> {
    pub fn next(&mut self) -> Option<&'a [u8]> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(first)
    }

    /// Takes the next argument if it is this keyword.
    pub fn takes(&mut self, keyword: &str) -> bool {
        let is_next =
            (self.0.first()).is_some_and(|it| it.eq_ignore_ascii_case(keyword.as_bytes()));
        is_next && self.next().is_some()
    }

    pub fn value(&mut self, option: &str) -> Result<&'a [u8]> {
        self.next()
            .ok_or_else(|| invalid(format!("missing argument for {option}")))
    }

    pub fn integer(&mut self, option: &str, min: usize, max: usize) -> Result<usize> {
        integer(option, self.value(option)?, min, max)
    }

    /// A count, followed by that many arguments.
    pub fn counted(&mut self, option: &str, max: usize) -> Result<&'a [Vec<u8>]> {
        let count = self.integer(&format!("the count after {option}"), 0, max)?;
        let split = self.0.split_at_checked(count);
        let (list, rest) =
            split.ok_or_else(|| invalid(format!("missing argument for {option}")))?;
        self.0 = rest;
        Ok(list)
    }

    /// The value after `keyword`, if that comes next.
    pub fn option(&mut self, keyword: &str) -> Result<Option<&'a [u8]>> {
        self.takes(keyword).then(|| self.value(keyword)).transpose()
    }

    /// Takes ASC or DESC, if one comes next.
    pub fn is_descending(&mut self) -> bool {
        !self.takes("ASC") && self.takes("DESC")
    }
}

pub(crate) fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

//! The words of a line.

use std::ops::RangeInclusive;
use std::str::FromStr;

use super::{ItemRequest, BAD_LINE, ITEM_KEY_BYTES_MAX, NO_COMMAND};

/// Iterates over space-separated words. The field is the rest of the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Words<'a>(pub &'a [u8]);

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let start = self.0.iter().position(|byte| *byte != b' ')?;
        let rest = &self.0[start..];
        // Words are short, so a byte-by-byte search is fastest.
        let end = rest.iter().position(|byte| *byte == b' ');
        let (word, rest) = rest.split_at(end.unwrap_or(rest.len()));
        self.0 = rest;
        Some(word)
    }
}

/// The arguments of a command that accepts `noreply`.
#[derive(Clone, Copy)]
pub struct Arguments<'a> {
    /// Including `noreply`. Those that the line lacks are empty.
    pub words: [&'a [u8]; 6],
    /// The last word is `noreply`.
    pub is_quiet: bool,
}

impl<'a> Arguments<'a> {
    /// `None` if the number of words is not in `counts`. memcached answers such a line even if it
    /// ends with `noreply`.
    #[inline]
    pub fn read(line: &'a [u8], counts: RangeInclusive<usize>) -> Option<Self> {
        let (mut words, mut count, mut last) = ([&b""[..]; 6], 0, &b""[..]);
        for word in Words(line) {
            *words.get_mut(count)? = word;
            (count, last) = (count + 1, word);
        }
        let is_quiet = last == b"noreply";
        counts.contains(&count).then_some(Self { words, is_quiet })
    }

    /// Answers with `text`, unless the client does not read an answer.
    pub fn say(&self, text: &'static str) -> ItemRequest<'a> {
        let is_quiet = self.is_quiet;
        ItemRequest::Say { text, is_quiet }
    }
}

/// At least one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ItemKeys<'a> {
    line: &'a [u8],
    pub count: usize,
}

impl<'a> ItemKeys<'a> {
    /// # Errors
    /// The error line to reply with, if there is no key or a key is too long.
    #[inline]
    pub fn read(line: &'a [u8]) -> Result<Self, &'static str> {
        let mut count = 0;
        for key in Words(line) {
            if key.len() > ITEM_KEY_BYTES_MAX {
                return Err(BAD_LINE);
            }
            count += 1;
        }
        match count {
            0 => Err(NO_COMMAND),
            _ => Ok(Self { line, count }),
        }
    }

    /// The keys of a line that was validated earlier.
    pub fn again(line: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        Words(line)
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &'a [u8]> {
        Words(self.line)
    }

    /// Consecutive runs of at most `count_max` keys.
    pub fn chunks(&self, count_max: usize) -> impl Iterator<Item = Self> {
        let mut rest = *self;
        std::iter::from_fn(move || {
            let count = Some(rest.count.min(count_max)).filter(|it| *it > 0)?;
            let mut words = Words(rest.line);
            let after = match count < rest.count {
                true => words.nth(count - 1).map_or(0, |_| words.0.len()),
                false => 0,
            };
            let line;
            (line, rest.line) = rest.line.split_at(rest.line.len() - after);
            rest.count -= count;
            Some(Self { line, count })
        })
    }

    /// The keys as the client sent them.
    #[inline]
    pub fn line(&self) -> &'a [u8] {
        self.line
    }
}

/// A number without spaces or `+`.
pub fn number<T: FromStr>(text: &[u8]) -> Option<T> {
    if text.first() == Some(&b'+') {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

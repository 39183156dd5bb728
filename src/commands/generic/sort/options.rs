//! The options of SORT.

use super::pattern::{are_too_many, Pattern, Text};
use crate::{Call, CommandError};
use ringfort_protocol::Args;

/// The first semantics version with this refusal.
const LIMITED_SINCE: u16 = 12;
const TOO_MANY_PATTERNS: CommandError = CommandError::Fixed(
    &"ERR SORT takes up to 32 different key patterns, with 1024 bytes in total",
);

#[derive(Default)]
pub struct SortOptions<'a> {
    pub by: Option<SortBy<'a>>,
    pub gets: Vec<Pattern<'a>>,
    pub descending: bool,
    /// Compare as byte strings instead of numbers.
    pub alpha: bool,
    /// Offset and count.
    pub limit: Option<(i64, i64)>,
    pub store: Option<&'a [u8]>,
}

/// What the elements are sorted by.
pub enum SortBy<'a> {
    /// A constant pattern, which disables sorting.
    Nothing,
    Key(Pattern<'a>),
}

impl<'a> SortOptions<'a> {
    pub fn parse(call: &Call<'a>, may_store: bool) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut index = 2;
        while index < call.len() {
            let values = call.len() - index - 1;
            match () {
                _ if call.is_word(index, "ASC") => options.descending = false,
                _ if call.is_word(index, "DESC") => options.descending = true,
                _ if call.is_word(index, "ALPHA") => options.alpha = true,
                _ if call.is_word(index, "LIMIT") && values >= 2 => {
                    options.limit = Some((call.int(index + 1)?, call.int(index + 2)?));
                    index += 2;
                }
                _ if call.is_word(index, "STORE") && values >= 1 && may_store => {
                    options.store = Some(call.arg(index + 1));
                    index += 1;
                }
                _ if call.is_word(index, "BY") && values >= 1 => {
                    let pattern = Pattern::new(call.arg(index + 1));
                    options.by = Some(match pattern.is_constant() {
                        true => SortBy::Nothing,
                        false => SortBy::Key(pattern),
                    });
                    index += 1;
                }
                _ if call.is_word(index, "GET") && values >= 1 => {
                    options.gets.push(Pattern::new(call.arg(index + 1)));
                    index += 1;
                }
                _ => return Err(CommandError::Syntax),
            }
            index += 1;
        }
        if call.semantics >= LIMITED_SINCE && are_too_many(options.patterns()) {
            return Err(TOO_MANY_PATTERNS);
        }
        Ok(options)
    }

    /// Those of GET and BY.
    pub fn patterns(&self) -> impl Iterator<Item = &Pattern<'a>> + Clone {
        let by = match &self.by {
            Some(SortBy::Key(pattern)) => Some(pattern),
            _ => None,
        };
        self.gets.iter().chain(by)
    }

    /// The length of the result for these elements.
    pub fn row_count(&self, elements: &[Text]) -> usize {
        elements.len() * self.gets.len().max(1)
    }

    /// The range of `len` elements that LIMIT selects.
    pub fn range(&self, len: usize) -> std::ops::Range<usize> {
        let Some((offset, count)) = self.limit else {
            return 0..len;
        };
        let start = usize::try_from(offset.max(0)).map_or(len, |offset| offset.min(len));
        // A negative count means all elements.
        let count = usize::try_from(count).unwrap_or(len);
        start..start.saturating_add(count).min(len)
    }
}

/// The error for a user who may not read all keys, if the call has options that can reach arbitrary keys. Syntax errors
/// are left to the handler.
pub fn refusal(args: &Args) -> Option<&'static str> {
    let is_word = |at: usize, word: &str| args.at(at).eq_ignore_ascii_case(word.as_bytes());
    let mut at = 2;
    while at + 1 < args.len() {
        at += match () {
            _ if is_word(at, "BY") && args.at(at + 1).contains(&b'*') => {
                return Some("ERR BY option of SORT denied due to insufficient ACL permissions.")
            }
            _ if is_word(at, "GET") => {
                return Some("ERR GET option of SORT denied due to insufficient ACL permissions.")
            }
            _ if is_word(at, "LIMIT") => 3,
            _ if is_word(at, "BY") || is_word(at, "STORE") => 2,
            _ => 1,
        };
    }
    None
}

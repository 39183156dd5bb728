//! Shared code of HSCAN, SSCAN, ZSCAN and SCAN: the cursor, the options and the reply.

use super::element::write_element;
use super::{Call, CommandError, CommandResult};
use ringfort_cluster::Old;
use ringfort_protocol::{parse_i64, Reply};
use ringfort_settings::glob;
use ringfort_store::listpack::Element;
use ringfort_store::{Container, Keyspace, ReadScope, Timestamp, ValueRef};

/// The number of elements per step if COUNT is not given.
const COUNT_DEFAULT: usize = 10;
/// The maximum number of elements per step, regardless of COUNT, because a step blocks other clients.
pub const COUNT_MAX: usize = 10_000;

/// Parses a cursor like C's `strtoull`, which allows leading whitespace and a sign. Like Redis, rejects an empty string
/// and a plain negative number.
pub fn parse_cursor(text: &[u8]) -> Result<u64, CommandError> {
    let invalid = || CommandError::new("ERR invalid cursor");
    if parse_i64(text).is_some_and(|number| number < 0) {
        return Err(invalid());
    }
    let (negative, digits) = match text.trim_ascii_start() {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(invalid());
    }
    let value = std::str::from_utf8(digits)
        .ok()
        .and_then(|digits| digits.parse::<u64>().ok())
        .ok_or_else(invalid)?;
    Ok(if negative {
        value.wrapping_neg()
    } else {
        value
    })
}

/// The options that follow the cursor.
pub struct ScanOptions<'a> {
    /// About how many elements to look at in this step; at least 1, and [`COUNT_MAX`] at most.
    pub count: usize,
    /// COUNT as the client gave it. SCAN takes several steps if it exceeds `count`.
    pub count_asked: usize,
    /// `None` matches everything.
    pub pattern: Option<&'a [u8]>,
    /// The type of SCAN's TYPE, for commands that take it.
    pub type_name: Option<&'a [u8]>,
    /// NOVALUES and NOSCORES: omit the values of a hash, or the scores of a sorted set.
    pub is_without_values: bool,
    /// RF.STORED: also list the keys and fields that an import hides, so that it can restore their expiry times.
    is_stored: bool,
}

impl<'a> ScanOptions<'a> {
    /// Whether TYPE lets a key with this value through.
    pub fn has_type_of(&self, value: ValueRef) -> bool {
        (self.type_name).is_none_or(|name| name.eq_ignore_ascii_case(value.type_name().as_bytes()))
    }

    /// Parses the options from argument `first` on. TYPE is accepted only if `with_type`.
    pub fn parse(call: &Call<'a>, first: usize, with_type: bool) -> Result<Self, CommandError> {
        let mut options = Self {
            count: COUNT_DEFAULT,
            count_asked: COUNT_DEFAULT,
            pattern: None,
            type_name: None,
            is_without_values: false,
            is_stored: false,
        };
        let mut at = first;
        while at < call.len() {
            if call.is_word(at, "NOSCORES")
                && call.is_word(0, "ZSCAN")
                && !call.has(Old::ZscanHasNoNoscores)
            {
                options.is_without_values = true;
                at += 1;
                continue;
            }
            if call.is_word(at, "NOVALUES") && !call.has(Old::HscanHasNoNovalues) {
                if !call.is_word(0, "HSCAN") {
                    return Err(CommandError::new(
                        "ERR NOVALUES option can only be used in HSCAN",
                    ));
                }
                options.is_without_values = true;
                at += 1;
                continue;
            }
            if call.is_word(at, "RF.STORED") && call.semantics >= 12 {
                options.is_stored = true;
                at += 1;
                continue;
            }
            if at + 1 == call.len() {
                return Err(CommandError::Syntax);
            }
            if call.is_word(at, "COUNT") {
                match call.int(at + 1)? {
                    count @ 1.. => options.count_asked = count as usize,
                    _ => return Err(CommandError::Syntax),
                }
            } else if call.is_word(at, "MATCH") {
                // A lone star matches everything: nothing to compare.
                options.pattern = Some(call.arg(at + 1)).filter(|&pattern| pattern != b"*");
            } else if with_type && call.is_word(at, "TYPE") {
                options.type_name = Some(call.arg(at + 1));
            } else {
                return Err(CommandError::Syntax);
            }
            at += 2;
        }
        options.count = options.count_asked.min(COUNT_MAX);
        Ok(options)
    }

    /// Applies RF.STORED.
    pub fn scope(&self, keyspace: &Keyspace) -> Option<ReadScope> {
        self.is_stored.then(|| keyspace.limits().read_as_source())?
    }

    /// Whether `text` matches the pattern. True if there is no pattern.
    pub fn lets_through(&self, text: &[u8]) -> bool {
        self.pattern
            .is_none_or(|pattern| glob::matches(pattern, text))
    }
}

/// A container whose elements HSCAN, SSCAN or ZSCAN shows.
pub trait Scanned: Container {
    /// The data associated with an element, such as a value or a score.
    type With<'a>;
    /// The number of reply items for an element and its associated data.
    const WORDS: usize;

    /// Visits about `count` elements from `cursor` on and returns the next cursor. `now` is the wall-clock time.
    fn step<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        now: Timestamp,
        show: impl FnMut(Element<'a>, Self::With<'a>),
    ) -> u64;

    fn write_with(&self, with: Self::With<'_>, reply: &mut Reply);
}

/// HSCAN, SSCAN and ZSCAN.
pub fn scan<T: Scanned + 'static>(
    keyspace: &Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let cursor = parse_cursor(call.arg(2))?;
    // As in Redis, the options are not validated if the key does not exist.
    let Some(container) = keyspace.get_as::<T>(call.arg(1), call.now)? else {
        reply.array(2);
        reply.bulk(b"0");
        reply.array(0);
        return Ok(());
    };
    let options = ScanOptions::parse(call, 3, false)?;
    let _scope = options.scope(keyspace);
    let there = keyspace.peek(call.arg(1), call.now);
    let there = there.map_or(0, |value| value.elements());
    reply.expect_look_ups(options.count.min(there))?;
    let mut shown = Vec::new();
    let now = keyspace.wall_now(call.now);
    let next = container.step(cursor, options.count, now, |element, with| {
        if element.with_bytes(|bytes| options.lets_through(bytes)) {
            shown.push((element, with));
        }
    });
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(next).as_bytes());
    let words = if options.is_without_values {
        1
    } else {
        T::WORDS
    };
    reply.array(words * shown.len());
    for (element, with) in shown {
        write_element(reply, element);
        if !options.is_without_values {
            container.write_with(with, reply);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_read_as_c_reads_them() {
        for (text, expected) in [
            ("0", Some(0)),
            ("", None),
            ("007", Some(7)),
            ("+1", Some(1)),
            ("-1", None),
            ("-0", Some(0)),
            ("-01", Some(u64::MAX)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("+", None),
            (" 0", Some(0)),
            ("0 ", None),
            ("1x", None),
            ("--1", None),
        ] {
            assert_eq!(parse_cursor(text.as_bytes()).ok(), expected, "{text:?}");
        }
    }
}

//! AROP: aggregates over a range of an array.

use ringfort_protocol::{format_double, parse_f64, parse_i64, LongDouble, Reply};
use ringfort_store::Keyspace;

use super::{arity_error, array, bounds, span};
use crate::{Call, CommandError, CommandResult};

#[derive(Clone, Copy)]
enum Operation {
    Numeric(fn(LongDouble, LongDouble) -> LongDouble),
    Bitwise(fn(i64, i64) -> i64),
    Match,
    Used,
}

const OPERATIONS: [(&str, Operation); 8] = [
    ("SUM", Operation::Numeric(|a, b| a + b)),
    ("MIN", Operation::Numeric(|a, b| if b < a { b } else { a })),
    ("MAX", Operation::Numeric(|a, b| if b > a { b } else { a })),
    ("AND", Operation::Bitwise(|a, b| a & b)),
    ("OR", Operation::Bitwise(|a, b| a | b)),
    ("XOR", Operation::Bitwise(|a, b| a ^ b)),
    ("MATCH", Operation::Match),
    ("USED", Operation::Used),
];

pub fn arop(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (start, end) = bounds(call)?;
    let named = OPERATIONS.iter().find(|(name, _)| call.is_word(4, name));
    let (_, operation) = *named.ok_or(CommandError::Fixed(&"ERR unknown operation"))?;
    match (operation, call.len()) {
        (Operation::Match, 6) => {}
        (Operation::Match, _) => {
            return Err(CommandError::new("ERR MATCH requires a value argument"))
        }
        (_, 5) => {}
        _ => return Err(arity_error("arop")),
    }
    let array = array(keyspace, call)?;
    reply.expect_look_ups(array.map_or(0, |array| array.len().min(span(start, end))))?;
    let elements = array.iter().flat_map(|array| array.range(start, end));
    let values = elements.map(|(_, value)| value);
    match operation {
        Operation::Used => reply.int(values.count() as i64),
        Operation::Match => reply.int(values.filter(|it| *it == call.arg(5)).count() as i64),
        Operation::Numeric(combine) => {
            let result = values.filter_map(number).reduce(combine);
            let text = result.map(LongDouble::to_significant_text);
            reply.bulk_or_null(text.as_deref().map(str::as_bytes));
        }
        Operation::Bitwise(combine) => {
            let integers = values.filter_map(|value| number(value)?.truncate());
            match integers.reduce(combine) {
                Some(result) => reply.int(result),
                None => reply.null(),
            }
        }
    }
    Ok(())
}

fn number(text: &[u8]) -> Option<LongDouble> {
    match parse_i64(text) {
        Some(integer) => Some(integer.into()),
        None => (stored_double(text).map(LongDouble::from)).or_else(|| LongDouble::parse(text)),
    }
}

/// Redis stores a plain decimal as a double if its two lowest bits are zero and it prints back
/// the same. Such an element has the precision of a double, which shows in the 17th digit.
fn stored_double(text: &[u8]) -> Option<f64> {
    const TEXT_BYTES_MAX: usize = 64;
    if text.len() > TEXT_BYTES_MAX || !text.contains(&b'.') || text.contains(&b'e') {
        return None;
    }
    let double = parse_f64(text).filter(|double| double.to_bits() & 3 == 0)?;
    let digits = text.strip_suffix(b".0").unwrap_or(text);
    (format_double(double).as_bytes() == digits).then_some(double)
}

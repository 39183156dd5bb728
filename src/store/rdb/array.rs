//! Arrays, as Redis 8.8 writes them:
//!
//! ```text
//! count | 0, or 1 and the index of the last insertion | count * (index | tag | value)
//! ```

use super::kind;
use super::output::Output;
use super::wire::{put_len, put_string, BadFormat, Reader};
use crate::Array;

mod tag {
    pub const STRING: usize = 0;
    pub const INTEGER: usize = 1;
    pub const FLOAT: usize = 2;
    pub const SHORT_STRING: usize = 3;
}

/// An index, a tag and an empty string.
const ELEMENT_BYTES_MIN: usize = 3;

/// Every value is written as a string. Redis picks its own encodings when it reads them.
pub(super) fn put_array(array: &Array, out: &mut Output) {
    out.push(kind::ARRAY);
    put_len(out, array.len());
    let last_inserted = array.cursor().checked_sub(1);
    put_len(out, usize::from(last_inserted.is_some()));
    if let Some(index) = last_inserted {
        put_len(out, index as usize);
    }
    for (index, value) in array.iter() {
        put_len(out, index as usize);
        put_len(out, tag::STRING);
        put_string(out, value);
        out.flush_if_full();
    }
}

pub(super) fn read_array(reader: &mut Reader<'_>) -> Result<Array, BadFormat> {
    let mut array = Array::default();
    let count = reader.count(ELEMENT_BYTES_MIN)?;
    match reader.len()? {
        0 => {}
        1 => array.set_cursor(read_index(reader)? + 1),
        _ => return Err(BadFormat),
    }
    for _ in 0..count {
        let index = read_index(reader)?;
        let value = match reader.len()? {
            tag::STRING | tag::SHORT_STRING => reader.string()?,
            tag::INTEGER => (reader.u64()? as i64).to_string().into_bytes().into(),
            tag::FLOAT => float_text(reader.double()?)?.into_bytes().into(),
            _ => return Err(BadFormat),
        };
        array.set(index, &value);
    }
    Ok(array)
}

fn read_index(reader: &mut Reader<'_>) -> Result<u64, BadFormat> {
    let index = reader.len()? as u64;
    (index <= Array::INDEX_MAX)
        .then_some(index)
        .ok_or(BadFormat)
}

/// Redis stores a value as a double only if it is a plain decimal with a point that prints back
/// the same. It prints integers up to 2^62 exactly, and other numbers with the fewest digits.
fn float_text(number: f64) -> Result<String, BadFormat> {
    const EXACT_MAX: f64 = (1u64 << 62) as f64;
    match number.fract() == 0.0 {
        _ if !number.is_finite() => Err(BadFormat),
        true if number.abs() <= EXACT_MAX => Ok(format!("{number:.1}")),
        true => Ok(format!("{number}.0")),
        false => Ok(number.to_string()),
    }
}

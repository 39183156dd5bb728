//! Parses the floating-point syntax of C's `strtod` family into any binary format.

use rustc_apfloat::{Float, Round, Status};

/// Parses all of `text` and rounds to nearest. Returns `None` for invalid text, NaN, overflow, or underflow to zero.
/// Takes time quadratic in the length of a decimal.
pub fn parse<F: Float>(text: &[u8]) -> Option<F> {
    let (negative, unsigned) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    if unsigned.eq_ignore_ascii_case(b"inf") || unsigned.eq_ignore_ascii_case(b"infinity") {
        return Some(if negative { -F::INFINITY } else { F::INFINITY });
    }
    let (is_hex, exponent) = match unsigned {
        [b'0', b'x' | b'X', digits @ ..] => (true, skip_digits(digits, u8::is_ascii_hexdigit)?),
        digits => (false, skip_digits(digits, u8::is_ascii_digit)?),
    };
    if !is_exponent(exponent, if is_hex { b'p' } else { b'e' }) {
        return None;
    }
    let text = std::str::from_utf8(text).ok()?;
    let read = |text: &str| F::from_str_r(text, Round::NearestTiesToEven).ok();
    let read = match is_hex && exponent.is_empty() {
        // The crate requires an exponent in hexadecimal numbers.
        true => read(&format!("{text}p0")),
        false => read(text),
    }?;
    let vanished = read.value.is_zero() && read.status.contains(Status::UNDERFLOW);
    (!vanished && !read.status.contains(Status::OVERFLOW)).then_some(read.value)
}

/// Skips the digits and an optional point, and returns the rest. Requires at least one digit before or after the point.
fn skip_digits(text: &[u8], is_digit: fn(&u8) -> bool) -> Option<&[u8]> {
    let len = |text: &[u8]| text.iter().take_while(|byte| is_digit(byte)).count();
    let whole = len(text);
    match &text[whole..] {
        [b'.', rest @ ..] => {
            let fraction = len(rest);
            (whole + fraction > 0).then_some(&rest[fraction..])
        }
        rest => (whole > 0).then_some(rest),
    }
}

/// Whether `text` is empty or an exponent such as `e+12`. `marker` must be lower case.
fn is_exponent(text: &[u8], marker: u8) -> bool {
    let digits = match text {
        [] => return true,
        [_, b'-' | b'+', digits @ ..] | [_, digits @ ..] => digits,
    };
    text[0].to_ascii_lowercase() == marker
        && !digits.is_empty()
        && digits.iter().all(u8::is_ascii_digit)
}

//! Converts between Unix times and text, in UTC and with the formats of `strftime`.

use std::fmt::Write;

use chrono::format::{parse_and_remainder, Parsed, StrftimeItems};
use chrono::{DateTime, Utc};

use crate::cell::Cell;

const FORMAT_BYTES_MAX: usize = 1024;

pub type Moment = DateTime<Utc>;

pub fn moment(seconds: &Cell) -> Option<Moment> {
    Moment::from_timestamp(seconds.number().filter(|it| it.is_finite())? as i64, 0)
}

fn items(format: &[u8]) -> Option<StrftimeItems<'_>> {
    let format = std::str::from_utf8(format).ok();
    format
        .filter(|it| (1..=FORMAT_BYTES_MAX).contains(&it.len()))
        .map(StrftimeItems::new)
}

pub fn format(seconds: &Cell, format: &[u8]) -> Option<Cell> {
    let mut text = String::new();
    write!(
        text,
        "{}",
        moment(seconds)?.format_with_items(items(format)?)
    )
    .ok()?;
    Some(Cell::Text(text.into_bytes().into()))
}

pub fn parse(text: &[u8], format: &[u8]) -> Option<Cell> {
    let mut parsed = Parsed::new();
    parse_and_remainder(&mut parsed, std::str::from_utf8(text).ok()?, items(format)?).ok()?;
    // What the format leaves out is the start of its period. A field that is set refuses another value.
    if parsed.to_naive_date().is_err() {
        let _ = (parsed.set_month(1), parsed.set_day(1));
    }
    let _ = (parsed.set_hour(0), parsed.set_minute(0));
    let local = || {
        Some(
            parsed
                .to_naive_date()
                .ok()?
                .and_time(parsed.to_naive_time().ok()?)
                .and_utc()
                .timestamp(),
        )
    };
    let seconds = parsed
        .timestamp()
        .or_else(|| Some(local()? - i64::from(parsed.offset().unwrap_or(0))))?;
    Some(Cell::Number(seconds as f64))
}

//! The functions of expressions. As in Redis, those on strings count bytes and change the case of ASCII letters only.

use std::ops::RangeInclusive;

use chrono::{Datelike, Timelike};

use super::number;
use super::time::{self, Moment};
use crate::arguments::{invalid, unsupported};
use crate::cell::Cell;
use crate::{Budget, Result};

const FORMAT_ARGUMENTS_MAX: usize = 256;
const SPLIT_ELEMENTS_MAX: usize = 1024;

pub struct Function {
    pub name: &'static str,
    pub arity: RangeInclusive<usize>,
    body: Body,
}

enum Body {
    /// NaN for an argument that is no number.
    Math(fn(f64) -> f64),
    /// Null for an argument that is no Unix time.
    Time(fn(Moment) -> i64),
    General(fn(&[Cell], &Budget) -> Result<Cell>),
}

const fn math(name: &'static str, body: fn(f64) -> f64) -> Function {
    Function {
        name,
        arity: 1..=1,
        body: Body::Math(body),
    }
}

const fn calendar(name: &'static str, body: fn(Moment) -> i64) -> Function {
    Function {
        name,
        arity: 1..=1,
        body: Body::Time(body),
    }
}

const fn general(
    name: &'static str,
    arity: RangeInclusive<usize>,
    body: fn(&[Cell], &Budget) -> Result<Cell>,
) -> Function {
    Function {
        name,
        arity,
        body: Body::General(body),
    }
}

static FUNCTIONS: &[Function] = &[
    math("abs", f64::abs),
    math("ceil", f64::ceil),
    math("exp", f64::exp),
    math("floor", f64::floor),
    math("log", f64::ln),
    math("log2", f64::log2),
    math("sqrt", f64::sqrt),
    calendar("minute", |it| it.timestamp() / 60 * 60),
    calendar("hour", |it| it.timestamp() / 3600 * 3600),
    calendar("day", |it| it.timestamp() / 86_400 * 86_400),
    calendar("month", |it| {
        it.timestamp() - i64::from(it.day0() * 86_400 + it.num_seconds_from_midnight())
    }),
    calendar("year", |it| it.year().into()),
    calendar("dayofweek", |it| it.weekday().num_days_from_sunday().into()),
    calendar("dayofmonth", |it| it.day().into()),
    calendar("dayofyear", |it| it.ordinal0().into()),
    calendar("monthofyear", |it| it.month0().into()),
    general("timefmt", 1..=2, |it, _| {
        Ok(time::format(&it[0], text_or(it.get(1), b"%FT%TZ")?).unwrap_or(Cell::Null))
    }),
    general("parsetime", 2..=2, |it, _| {
        Ok(time::parse(text(&it[0])?, text(&it[1])?).unwrap_or(Cell::Null))
    }),
    general("exists", 1..=1, |it, _| {
        Ok(Cell::Number((!it[0].is_absent()).into()))
    }),
    general("case", 3..=3, |_, _| {
        unreachable!("only the chosen branch is evaluated")
    }),
    general("lower", 1..=1, |it, _| {
        Ok(converted(&it[0], <[u8]>::to_ascii_lowercase))
    }),
    general("upper", 1..=1, |it, _| {
        Ok(converted(&it[0], <[u8]>::to_ascii_uppercase))
    }),
    general("strlen", 1..=1, |it, _| {
        Ok(Cell::Number(text(&it[0])?.len() as f64))
    }),
    general("startswith", 2..=2, |it, _| {
        Ok(Cell::Number(
            text(&it[0])?.starts_with(text(&it[1])?).into(),
        ))
    }),
    general("contains", 2..=2, contains),
    general("substr", 3..=3, substr),
    general("format", 1..=FORMAT_ARGUMENTS_MAX, format),
    general("split", 1..=3, split),
    general("to_number", 1..=1, |it, _| number(&it[0]).map(Cell::Number)),
    general("to_str", 1..=1, |it, _| {
        Ok(Cell::Text(it[0].text().unwrap_or_default().into()))
    }),
];

impl Function {
    pub fn named(name: &[u8]) -> Result<&'static Self> {
        let found = FUNCTIONS
            .iter()
            .find(|it| name.eq_ignore_ascii_case(it.name.as_bytes()));
        found.ok_or_else(|| unsupported("function", name))
    }

    pub fn call(&self, arguments: &[Cell], budget: &Budget) -> Result<Cell> {
        budget.spend(Cell::bytes_of(arguments) / 32)?;
        let absent = arguments.iter().find(|it| it.is_absent());
        if let Some(absent) = absent.filter(|_| !matches!(self.name, "exists" | "format")) {
            return Ok(absent.clone());
        }
        match self.body {
            Body::Math(body) => Ok(Cell::Number(arguments[0].number().map_or(f64::NAN, body))),
            Body::Time(body) => {
                let moment = time::moment(&arguments[0]).filter(|it| it.timestamp() >= 0);
                Ok(moment.map_or(Cell::Null, |it| Cell::Number(body(it) as f64)))
            }
            Body::General(body) => body(arguments, budget),
        }
    }
}

fn text(cell: &Cell) -> Result<&[u8]> {
    match cell {
        Cell::Text(text) | Cell::Stored(_, text) => Ok(text),
        _ => Err(invalid(
            "Invalid type for a function's argument: expected a string",
        )),
    }
}

fn text_or<'a>(cell: Option<&'a Cell>, default: &'a [u8]) -> Result<&'a [u8]> {
    cell.map_or(Ok(default), text)
}

fn converted(cell: &Cell, convert: fn(&[u8]) -> Vec<u8>) -> Cell {
    text(cell).map_or(Cell::Null, |it| Cell::Text(convert(it).into()))
}

/// The number of occurrences, which may overlap.
fn contains(arguments: &[Cell], budget: &Budget) -> Result<Cell> {
    let (whole, part) = (text(&arguments[0])?, text(&arguments[1])?);
    let (finder, mut from, mut count) = (memchr::memmem::Finder::new(part), 0, 0.0);
    while let Some(at) = whole.get(from..).and_then(|rest| finder.find(rest)) {
        budget.spend(1 + part.len() / 64)?;
        (from, count) = (from + at + 1, count + 1.0);
    }
    Ok(Cell::Number(count))
}

/// A negative offset or length counts from the end.
fn substr(arguments: &[Cell], _: &Budget) -> Result<Cell> {
    let position = |text: &[u8], at: f64| match at.trunc() {
        at if at < 0.0 => text.len().saturating_sub(-at as usize),
        at => text.len().min(at as usize),
    };
    let whole = text(&arguments[0])?;
    let rest = &whole[position(whole, number(&arguments[1])?)..];
    Ok(Cell::Text(
        rest[..position(rest, number(&arguments[2])?)].into(),
    ))
}

fn format(arguments: &[Cell], _: &Budget) -> Result<Cell> {
    let (mut bytes, mut values, mut out) = (
        text(&arguments[0])?.iter(),
        arguments[1..].iter(),
        Vec::new(),
    );
    while let Some(&byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => out.push(byte),
            Some(Some(b's')) => {
                let value = values
                    .next()
                    .ok_or_else(|| invalid("Not enough arguments for format"))?;
                out.extend_from_slice(value.text().as_deref().unwrap_or(b"(null)"));
            }
            Some(_) => return Err(invalid("a format may contain only %s and %%")),
        }
    }
    Ok(Cell::Text(out.into()))
}

fn split(arguments: &[Cell], _: &Budget) -> Result<Cell> {
    let set = |at: usize, default| {
        let mut set = [false; 256];
        text_or(arguments.get(at), default)?
            .iter()
            .for_each(|it| set[usize::from(*it)] = true);
        Result::Ok(move |byte: &u8| set[usize::from(*byte)])
    };
    let (separates, is_stripped) = (set(1, b",")?, set(2, b" ")?);
    let elements = text(&arguments[0])?.split(separates).filter_map(|piece| {
        let is_kept = |byte| !is_stripped(byte);
        Some(Cell::Text(
            piece[piece.iter().position(is_kept)?..=piece.iter().rposition(is_kept)?].into(),
        ))
    });
    Ok(Cell::List(elements.take(SPLIT_ELEMENTS_MAX).collect()))
}

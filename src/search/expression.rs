//! The expressions of APPLY and FILTER in FT.AGGREGATE. An absent operand gives an absent result.

mod functions;
mod time;

use std::cmp::Ordering;

use ringfort_commands::CommandError;
use ringfort_protocol::parse_f64;

use crate::arguments::{invalid, quoted};
use crate::cell::Cell;
use crate::syntax::NESTING_MAX;
use crate::text::{is_escapable, take_word};
use crate::{Budget, Result};
use functions::Function;

const EXPRESSION_BYTES_MAX: usize = 1 << 20;

/// The binary operators, from the loosest to the tightest. Longer ones come before their prefixes.
const LEVELS: [&[&str]; 6] = [
    &["||"],
    &["&&"],
    &["==", "!=", "<=", ">=", "<", ">"],
    &["+", "-"],
    &["*", "/", "%"],
    &["^"],
];

pub enum Expression {
    Constant(Cell),
    Column(usize),
    Call(&'static Function, Vec<Expression>),
    Not(Box<Expression>),
    Negated(Box<Expression>),
    /// Operators of one level, applied from left to right.
    Chain(Box<Expression>, Vec<(&'static str, Expression)>),
}

struct Parser<'a> {
    rest: &'a [u8],
    depth: usize,
    column: &'a mut dyn FnMut(&[u8]) -> Result<usize>,
}

pub fn is_true(cell: &Cell) -> bool {
    match cell {
        Cell::Text(text) => !text.is_empty(),
        Cell::List(cells) => !cells.is_empty(),
        cell => cell.number().is_some_and(|it| it != 0.0),
    }
}

fn number(cell: &Cell) -> Result<f64> {
    let error = || {
        invalid(format!(
            "Could not convert '{}' to a number",
            quoted(&cell.text().unwrap_or_default())
        ))
    };
    cell.number().ok_or_else(error)
}

/// As numbers if one is a number and the other spells one, and otherwise as text.
fn compare(a: &Cell, b: &Cell) -> Option<Ordering> {
    match (a.is_number() || b.is_number())
        .then(|| a.number().zip(b.number()))
        .flatten()
    {
        Some((a, b)) => a.partial_cmp(&b),
        None => Some(a.text()?.cmp(&b.text()?)),
    }
}

fn apply(operator: &str, a: &Cell, b: &Cell) -> Result<Cell> {
    let holds = |test: fn(Ordering) -> bool| compare(a, b).is_some_and(test);
    Ok(Cell::Number(match operator {
        "||" => (is_true(a) || is_true(b)).into(),
        "&&" => (is_true(a) && is_true(b)).into(),
        "==" => holds(Ordering::is_eq).into(),
        "!=" => (!holds(Ordering::is_eq)).into(),
        "<=" => holds(Ordering::is_le).into(),
        ">=" => holds(Ordering::is_ge).into(),
        "<" => holds(Ordering::is_lt).into(),
        ">" => holds(Ordering::is_gt).into(),
        _ if a.is_absent() || b.is_absent() => return Ok(Cell::Missing),
        "+" => number(a)? + number(b)?,
        "-" => number(a)? - number(b)?,
        "*" => number(a)? * number(b)?,
        "/" if number(b)? == 0.0 => number(a).map(|_| f64::NAN)?,
        "/" => number(a)? / number(b)?,
        "%" => number(a)? % number(b)?,
        _ => number(a)?.powf(number(b)?),
    }))
}

impl Expression {
    /// `column` gives the position of a property.
    pub fn parse(text: &[u8], column: &mut dyn FnMut(&[u8]) -> Result<usize>) -> Result<Self> {
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(invalid("an expression may have at most 1 MiB"));
        }
        let mut parser = Parser {
            rest: text,
            depth: 0,
            column,
        };
        let expression = parser.binary(0)?;
        if parser.rest.trim_ascii().is_empty() {
            Ok(expression)
        } else {
            Err(parser.syntax_error())
        }
    }

    /// `held_bytes` is the size of the row and of the operands that wait for this one.
    pub fn evaluate(&self, row: &[Cell], mut held_bytes: usize, budget: &Budget) -> Result<Cell> {
        budget.memory.check(held_bytes)?;
        Ok(match self {
            Self::Constant(cell) => cell.clone(),
            Self::Column(at) => budget
                .spend(row[*at].bytes() / 64)
                .map(|()| row[*at].clone())?,
            Self::Call(function, arguments) if function.name == "case" => {
                let is_first = is_true(&arguments[0].evaluate(row, held_bytes, budget)?);
                arguments[if is_first { 1 } else { 2 }].evaluate(row, held_bytes, budget)?
            }
            Self::Call(function, arguments) => {
                let mut values = Vec::with_capacity(arguments.len());
                for argument in arguments {
                    let value = argument.evaluate(row, held_bytes, budget)?;
                    held_bytes += value.bytes();
                    values.push(value);
                }
                function.call(&values, budget)?
            }
            Self::Not(inner) => {
                Cell::Number((!is_true(&inner.evaluate(row, held_bytes, budget)?)).into())
            }
            Self::Negated(inner) => apply(
                "-",
                &Cell::Number(0.0),
                &inner.evaluate(row, held_bytes, budget)?,
            )?,
            Self::Chain(first, rest) => {
                let mut value = first.evaluate(row, held_bytes, budget)?;
                for (operator, operand) in rest {
                    // The left operand may guard the right one.
                    let is_decided = *operator == if is_true(&value) { "||" } else { "&&" };
                    let operand = if is_decided {
                        Cell::Missing
                    } else {
                        operand.evaluate(row, held_bytes + value.bytes(), budget)?
                    };
                    value = apply(operator, &value, &operand)?;
                }
                value
            }
        })
    }
}

impl Parser<'_> {
    fn syntax_error(&self) -> CommandError {
        invalid(format!(
            "Syntax error in expression near '{}'",
            quoted(self.rest)
        ))
    }

    fn takes(&mut self, token: &str) -> bool {
        let rest = self.rest.trim_ascii_start().strip_prefix(token.as_bytes());
        rest.map(|rest| self.rest = rest).is_some()
    }

    fn closed<T>(&mut self, inner: T) -> Result<T> {
        if self.takes(")") {
            Ok(inner)
        } else {
            Err(self.syntax_error())
        }
    }

    /// An expression with the operators from this level on.
    fn binary(&mut self, level_min: usize) -> Result<Expression> {
        let mut left = self.operand()?;
        for level in (level_min..LEVELS.len()).rev() {
            let mut rest = Vec::new();
            while let Some(operator) = LEVELS[level].iter().find(|it| self.takes(it)) {
                rest.push((*operator, self.binary(level + 1)?));
            }
            if !rest.is_empty() {
                left = Expression::Chain(Box::new(left), rest);
            }
        }
        Ok(left)
    }

    fn operand(&mut self) -> Result<Expression> {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            return Err(invalid(format!(
                "an expression may be nested at most {NESTING_MAX} deep"
            )));
        }
        let operand = match () {
            () if self.takes("(") => self.binary(0).and_then(|it| self.closed(it))?,
            () if self.takes("!") => Expression::Not(Box::new(self.operand()?)),
            () if self.takes("-") => Expression::Negated(Box::new(self.operand()?)),
            () if self.takes("@") => Expression::Column(self.property()?),
            () => self.constant_or_call()?,
        };
        self.depth -= 1;
        Ok(operand)
    }

    fn property(&mut self) -> Result<usize> {
        (self.column)(&take_word(&mut self.rest))
    }

    fn constant_or_call(&mut self) -> Result<Expression> {
        self.rest = self.rest.trim_ascii_start();
        if let [quote @ (b'"' | b'\''), rest @ ..] = self.rest {
            let (mut bytes, mut text) = (rest.iter(), Vec::new());
            loop {
                match bytes.next().ok_or_else(|| self.syntax_error())? {
                    b'\\' if bytes.as_slice().first().is_some_and(is_escapable) => {
                        text.extend(bytes.next())
                    }
                    byte if byte == quote => break,
                    byte => text.push(*byte),
                }
            }
            self.rest = bytes.as_slice();
            return Ok(Expression::Constant(Cell::Text(text.into())));
        }
        let is_inside = |at: &usize| match self.rest[*at] {
            b'+' | b'-' => *at == 0 || self.rest[at - 1].eq_ignore_ascii_case(&b'e'),
            byte => byte.is_ascii_alphanumeric() || b"._".contains(&byte),
        };
        let (word, rest) = self
            .rest
            .split_at((0..self.rest.len()).take_while(is_inside).count());
        if let Some(rest) = rest.trim_ascii_start().strip_prefix(b"(") {
            self.rest = rest;
            return self.call(Function::named(word)?);
        }
        let number = parse_f64(word).ok_or_else(|| self.syntax_error())?;
        self.rest = rest;
        Ok(Expression::Constant(Cell::Number(number)))
    }

    /// What follows the opening parenthesis.
    fn call(&mut self, function: &'static Function) -> Result<Expression> {
        let mut arguments = vec![self.binary(0)?];
        while self.takes(",") {
            arguments.push(self.binary(0)?);
        }
        match function.arity.contains(&arguments.len()) {
            true => self.closed(Expression::Call(function, arguments)),
            false => Err(invalid(format!(
                "wrong number of arguments for function '{}'",
                function.name
            ))),
        }
    }
}

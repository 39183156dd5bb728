//! VSIM's FILTER expressions over attributes, with Redis 8's syntax and quirks: `.year >= 1980 and .genre in ["action",
//! "comedy"]`.

mod json;
mod operand;
#[cfg(test)]
mod tests;
mod token;

use operand::Operand;
use smallvec::SmallVec;
use token::{tokens, FilterToken, Operator};

use crate::CommandError;

/// A longer expression is refused.
const EXPRESSION_BYTES_MAX: usize = 1 << 20;

/// A filter expression in postfix order.
pub struct AttributeFilter<'a> {
    program: Vec<FilterToken<'a>>,
}

impl<'a> AttributeFilter<'a> {
    /// # Errors
    /// If the expression is invalid. The error quotes it from the point of the mistake.
    pub fn parse(expression: &'a [u8]) -> Result<Self, CommandError> {
        if expression.len() > EXPRESSION_BYTES_MAX {
            return Err(CommandError::new("ERR FILTER expression is too long"));
        }
        // Like Redis, treat the expression as a C string.
        let end = expression.iter().position(|byte| *byte == 0);
        let expression = &expression[..end.unwrap_or(expression.len())];
        let program = tokens(expression).and_then(|tokens| ordered(tokens).ok_or(0));
        program.map(|program| Self { program }).map_err(|at| {
            let at = if at >= expression.len() { 0 } else { at };
            let rest = String::from_utf8_lossy(&expression[at..]);
            CommandError::new(format!(
                "ERR syntax error in FILTER expression near: {rest}"
            ))
        })
    }

    /// The number of steps in one evaluation.
    pub fn steps(&self) -> usize {
        self.program.len()
    }

    /// Whether attributes match. They do not if they lack a field that the expression names.
    pub fn passes(&self, attributes: &[u8]) -> bool {
        self.value(attributes).is_some_and(|value| value.is_true())
    }

    fn value<'b>(&'b self, attributes: &'b [u8]) -> Option<Operand<'b>> {
        let mut values: SmallVec<[Operand<'b>; 8]> = SmallVec::new();
        for token in &self.program {
            let value = match token {
                FilterToken::Value(value) => value.clone(),
                FilterToken::Field(name) => json::field(attributes, name)?,
                FilterToken::Operator(Operator::Not) => Operand::truth(!values.pop()?.is_true()),
                FilterToken::Operator(operator) => {
                    let b = values.pop()?;
                    computed(*operator, &values.pop()?, &b)
                }
            };
            values.push(value);
        }
        values.pop()
    }
}

fn computed<'a>(operator: Operator, a: &Operand<'_>, b: &Operand<'_>) -> Operand<'a> {
    let (left, right) = (a.number(), b.number());
    Operand::Number(match operator {
        // Use `libm` for the same result on every node, since scripts may store what they find.
        Operator::Power => libm::pow(left, right),
        Operator::Multiply => left * right,
        Operator::Divide => left / right,
        Operator::Remainder => left % right,
        Operator::Add => left + right,
        Operator::Subtract => left - right,
        Operator::Greater => return Operand::truth(left > right),
        Operator::GreaterOrEqual => return Operand::truth(left >= right),
        Operator::Less => return Operand::truth(left < right),
        Operator::LessOrEqual => return Operand::truth(left <= right),
        Operator::Equal => return Operand::truth(a.equals(b)),
        Operator::Unequal => return Operand::truth(!a.equals(b)),
        Operator::In => return Operand::truth(a.is_in(b)),
        Operator::And => return Operand::truth(a.is_true() && b.is_true()),
        Operator::Or => return Operand::truth(a.is_true() || b.is_true()),
        Operator::Open | Operator::Close | Operator::Not => 0.0,
    })
}

/// Converts the tokens to postfix order (Dijkstra's shunting yard). `None` if an operator lacks an operand, or more
/// than one value remains.
fn ordered(tokens: Vec<FilterToken<'_>>) -> Option<Vec<FilterToken<'_>>> {
    let mut program = Program {
        tokens: Vec::with_capacity(tokens.len()),
        values: 0,
    };
    let mut waiting: Vec<Operator> = Vec::new();
    for token in tokens {
        let operator = match token {
            FilterToken::Operator(operator) => operator,
            value => {
                program.tokens.push(value);
                program.values += 1;
                continue;
            }
        };
        if operator == Operator::Close {
            loop {
                match waiting.pop()? {
                    Operator::Open => break,
                    before => program.apply(before)?,
                }
            }
            continue;
        }
        while let Some(before) = waiting.last().copied() {
            let goes_first = match operator {
                Operator::Open => false,
                // Exponentiation is right-associative.
                Operator::Power => before.binds() > operator.binds(),
                _ => before.binds() >= operator.binds(),
            };
            if before == Operator::Open || !goes_first {
                break;
            }
            waiting.pop();
            program.apply(before)?;
        }
        waiting.push(operator);
    }
    while let Some(operator) = waiting.pop() {
        program.apply(operator)?;
    }
    (program.values == 1).then_some(program.tokens)
}

struct Program<'a> {
    tokens: Vec<FilterToken<'a>>,
    /// The depth of the value stack after the program so far.
    values: usize,
}

impl Program<'_> {
    fn apply(&mut self, operator: Operator) -> Option<()> {
        if operator == Operator::Open {
            return None;
        }
        self.values = self.values.checked_sub(operator.takes())? + 1;
        self.tokens.push(FilterToken::Operator(operator));
        Some(())
    }
}

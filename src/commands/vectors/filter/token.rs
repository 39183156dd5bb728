//! The lexer for filter expressions.

use std::borrow::Cow;

use super::operand::{read_number, Operand};

#[derive(Clone, Debug)]
pub enum FilterToken<'a> {
    Value(Operand<'a>),
    /// A field of the attributes.
    Field(&'a [u8]),
    Operator(Operator),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    Open,
    Close,
    Not,
    Power,
    Multiply,
    Divide,
    Remainder,
    Add,
    Subtract,
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
    Equal,
    Unequal,
    In,
    And,
    Or,
}

/// Each operator's spelling and precedence.
const OPERATORS: &[(&[u8], Operator, u8)] = &[
    (b"(", Operator::Open, 7),
    (b")", Operator::Close, 7),
    (b"!", Operator::Not, 6),
    (b"not", Operator::Not, 6),
    (b"**", Operator::Power, 5),
    (b"*", Operator::Multiply, 4),
    (b"/", Operator::Divide, 4),
    (b"%", Operator::Remainder, 4),
    (b"+", Operator::Add, 3),
    (b"-", Operator::Subtract, 3),
    (b">", Operator::Greater, 2),
    (b">=", Operator::GreaterOrEqual, 2),
    (b"<", Operator::Less, 2),
    (b"<=", Operator::LessOrEqual, 2),
    (b"==", Operator::Equal, 2),
    (b"!=", Operator::Unequal, 2),
    (b"in", Operator::In, 2),
    (b"and", Operator::And, 1),
    (b"&&", Operator::And, 1),
    (b"or", Operator::Or, 0),
    (b"||", Operator::Or, 0),
];

const SIGNS: &[u8] = b"+-*%/!()<>=|&";

impl Operator {
    pub fn binds(self) -> u8 {
        let found = OPERATORS.iter().find(|(_, operator, _)| *operator == self);
        found.map_or(0, |(_, _, binds)| *binds)
    }

    /// Its number of operands.
    pub fn takes(self) -> usize {
        match self {
            Operator::Open | Operator::Close => 0,
            Operator::Not => 1,
            _ => 2,
        }
    }
}

/// The tokens of an expression, or the offset at which lexing failed.
pub fn tokens(expression: &[u8]) -> Result<Vec<FilterToken<'_>>, usize> {
    let mut lexer = Lexer {
        text: expression,
        at: 0,
    };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_spaces();
        if lexer.next() == 0 {
            return Ok(tokens);
        }
        // After a value, a minus is a subtraction and not a sign.
        let is_sign = match tokens.last() {
            None => true,
            Some(FilterToken::Operator(operator)) => *operator != Operator::Close,
            Some(_) => false,
        };
        tokens.push(lexer.token(is_sign).ok_or(lexer.at)?);
    }
}

struct Lexer<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Lexer<'a> {
    /// The next byte, or 0 at the end.
    fn next(&self) -> u8 {
        self.text.get(self.at).copied().unwrap_or(0)
    }

    fn skip_spaces(&mut self) {
        self.take_while(|byte| byte.is_ascii_whitespace() || byte == 0x0B);
    }

    fn take_while(&mut self, is_part: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let end = rest.iter().position(|byte| *byte == 0 || !is_part(*byte));
        let taken = &rest[..end.unwrap_or(rest.len())];
        self.at += taken.len();
        taken
    }

    fn token(&mut self, is_sign: bool) -> Option<FilterToken<'a>> {
        let behind = self.text.get(self.at + 1).copied().unwrap_or(0);
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        match self.next() {
            b'0'..=b'9' => self.number().map(FilterToken::Value),
            b'-' if is_sign && behind.is_ascii_digit() => self.number().map(FilterToken::Value),
            b'"' | b'\'' => self.string().map(FilterToken::Value),
            b'.' if is_name(behind) || behind == 0 => {
                self.at += 1;
                Some(FilterToken::Field(self.take_while(is_name)))
            }
            b'[' => self.list().map(FilterToken::Value),
            byte if byte.is_ascii_alphabetic() || SIGNS.contains(&byte) => self.operator(),
            _ => None,
        }
    }

    fn number(&mut self) -> Option<Operand<'a>> {
        let start = self.at;
        if self.next() == b'-' {
            self.at += 1;
        }
        self.take_while(|byte| byte.is_ascii_digit() || b".eE".contains(&byte));
        read_number(&self.text[start..self.at]).map(Operand::Number)
    }

    /// Reads a string. A backslash escapes a quote, but is kept in the value.
    fn string(&mut self) -> Option<Operand<'a>> {
        let quote = self.next();
        self.at += 1;
        let start = self.at;
        loop {
            match self.next() {
                0 => return None,
                b'\\' if self.at + 1 < self.text.len() => self.at += 2,
                byte => {
                    self.at += 1;
                    if byte == quote {
                        break;
                    }
                }
            }
        }
        let text = &self.text[start..self.at - 1];
        Some(Operand::Text(Cow::Borrowed(text)))
    }

    /// Reads a list of numbers and strings.
    fn list(&mut self) -> Option<Operand<'a>> {
        self.at += 1;
        let mut elements = Vec::new();
        loop {
            self.skip_spaces();
            if self.next() == b']' {
                break;
            }
            elements.push(match self.next() {
                b'0'..=b'9' | b'-' => self.number()?,
                b'"' | b'\'' => self.string()?,
                _ => return None,
            });
            self.skip_spaces();
            match self.next() {
                b',' => self.at += 1,
                b']' => break,
                _ => return None,
            }
        }
        self.at += 1;
        Some(Operand::List(elements.into()))
    }

    /// Reads the longest operator that matches here, or the keyword `null`.
    fn operator(&mut self) -> Option<FilterToken<'a>> {
        let is_part = |byte: u8| byte.is_ascii_alphabetic() || SIGNS.contains(&byte);
        let rest = &self.text[self.at..];
        let fitting = OPERATORS.iter().filter(|it| rest.starts_with(it.0));
        if let Some((text, operator, _)) = fitting.max_by_key(|it| it.0.len()) {
            self.at += text.len();
            return Some(FilterToken::Operator(*operator));
        }
        let word = self.take_while(is_part);
        (word == b"null").then_some(FilterToken::Value(Operand::Null))
    }
}

//! Parses ARGREP's regular expressions: POSIX extended syntax over bytes, with Redis' escapes and
//! error messages. `regex-automata` matches them in linear time. Its own parser does not fit,
//! because it reads bracket expressions differently and takes only UTF-8 patterns.

use regex_automata::meta::Regex;
use regex_syntax::hir::{Class, ClassBytes, ClassBytesRange, Hir, Look, Repetition};

use crate::CommandError;

/// Limits of our own, so that all replicas refuse the same expressions whatever the crate does.
const SIZE_MAX: usize = 10_000;
const DEPTH_MAX: usize = 40;
const REPEAT_MAX: u32 = 255;
const CACHE_BYTES_MAX: usize = 256 << 10;

const TOO_COMPLEX: &str = "Expression is too complex";
const BAD_BRACES: &str = "Invalid contents of {}";
const BAD_RANGE: &str = "Invalid character range";

/// The bytes of named classes, as pairs of first and last.
const CLASSES: [(&str, &[u8]); 12] = [
    ("alnum", b"09AZaz"),
    ("alpha", b"AZaz"),
    ("blank", b"\t\t  "),
    ("cntrl", b"\x00\x1f\x7f\x7f"),
    ("digit", b"09"),
    ("graph", b"!~"),
    ("lower", b"az"),
    ("print", b" ~"),
    ("punct", b"!/:@[`{~"),
    ("space", b"\t\r  "),
    ("upper", b"AZ"),
    ("xdigit", b"09AFaf"),
];

pub struct Expression {
    hir: Hir,
    /// The number of atoms once repetitions are expanded.
    pub size: usize,
    /// The nesting depth of repetitions.
    depth: usize,
}

impl Expression {
    pub fn compile(&self) -> Result<Regex, CommandError> {
        let config = (Regex::config().utf8_empty(false).nfa_size_limit(None))
            .hybrid_cache_capacity(CACHE_BYTES_MAX);
        let built = Regex::builder().configure(config).build_from_hir(&self.hir);
        built.map_err(|_| invalid(TOO_COMPLEX))
    }

    fn atom(hir: Hir) -> Self {
        let (size, depth) = (1, 0);
        Self { hir, size, depth }
    }

    fn join(parts: Vec<Self>, join: fn(Vec<Hir>) -> Hir) -> Self {
        Self {
            size: parts.iter().map(|part| part.size).sum::<usize>().max(1),
            depth: parts.iter().map(|part| part.depth).max().unwrap_or(0),
            hir: join(parts.into_iter().map(|part| part.hir).collect()),
        }
    }

    fn checked(self) -> Parsed<Self> {
        let is_small = self.size <= SIZE_MAX && self.depth <= DEPTH_MAX;
        is_small.then_some(self).ok_or(TOO_COMPLEX)
    }
}

pub fn parse(pattern: &[u8], ignores_case: bool) -> Result<Expression, CommandError> {
    if pattern.is_empty() {
        return Err(CommandError::new("ERR regular expression is empty"));
    }
    let mut parser = Parser {
        rest: pattern,
        ignores_case,
        ..Parser::default()
    };
    let expression = parser.alternation().map_err(invalid)?;
    match parser.reference_max {
        None => Ok(expression),
        Some(group) if group > parser.groups => Err(invalid("Invalid back reference")),
        Some(_) => Err(CommandError::new(
            "ERR regular expression backreferences are not supported",
        )),
    }
}

fn invalid(reason: &str) -> CommandError {
    CommandError::new(format!("ERR invalid regular expression: {reason}"))
}

type Parsed<T> = Result<T, &'static str>;

#[derive(Default)]
struct Parser<'a> {
    rest: &'a [u8],
    ignores_case: bool,
    /// `(?n)`: a dot or a negated bracket expression does not match a newline.
    excludes_newline: bool,
    open_groups: usize,
    groups: usize,
    reference_max: Option<usize>,
}

impl<'a> Parser<'a> {
    fn alternation(&mut self) -> Parsed<Expression> {
        let mut branches = Vec::new();
        loop {
            let mut parts = Vec::new();
            while !self.is_at_branch_end() {
                let atom = self.atom()?;
                parts.push(self.repetitions(atom)?);
            }
            branches.push(Expression::join(parts, Hir::concat));
            if !self.skip(b"|") {
                return Expression::join(branches, Hir::alternation).checked();
            }
        }
    }

    fn is_at_branch_end(&self) -> bool {
        match self.rest {
            [] | [b'|', ..] => true,
            [byte, ..] => *byte == b')' && self.open_groups > 0,
        }
    }

    fn atom(&mut self) -> Parsed<Expression> {
        // An operator without an operand repeats the empty string.
        if matches!(self.rest, [b'*' | b'+' | b'?' | b'{', ..]) {
            return Ok(Expression::atom(Hir::empty()));
        }
        Ok(Expression::atom(match self.next("Invalid regexp")? {
            b'(' => return self.group(),
            b'\\' if self.skip(b"Q") => return Ok(self.quoted()),
            b'\\' => self.escape()?,
            b'[' => self.bracket()?,
            b'.' => self.class(b"", true),
            b'^' => Hir::look(Look::Start),
            b'$' => Hir::look(Look::End),
            byte => self.literal(byte),
        }))
    }

    /// `(...)`, `(?flags:...)`, `(?#comment)`, or `(?flags)` with the rest of the enclosing group.
    fn group(&mut self) -> Parsed<Expression> {
        if self.skip(b"?#") {
            self.take_while(|byte| byte != b')');
            self.next("Invalid regexp")?;
            return Ok(Expression::atom(Hir::empty()));
        }
        if self.open_groups == DEPTH_MAX {
            return Err(TOO_COMPLEX);
        }
        let outer = (self.ignores_case, self.excludes_newline);
        let has_flags = self.skip(b"?");
        self.groups += usize::from(!has_flags);
        let needs_close = !has_flags || self.flags()? == b':';
        self.open_groups += 1;
        let inner = self.alternation()?;
        self.open_groups -= 1;
        (self.ignores_case, self.excludes_newline) = outer;
        match !needs_close || self.skip(b")") {
            true => Ok(inner),
            false => Err("Missing ')'"),
        }
    }

    /// Applies flags, and returns the `:` or `)` after them.
    fn flags(&mut self) -> Parsed<u8> {
        let mut is_on = true;
        loop {
            match self.next("Invalid regexp")? {
                b'i' => self.ignores_case = is_on,
                b'n' => self.excludes_newline = is_on,
                b'-' => is_on = false,
                // Associativity and greediness do not change whether there is a match.
                b'r' | b'U' => {}
                end @ (b':' | b')') => return Ok(end),
                _ => return Err("Invalid regexp"),
            }
        }
    }

    fn repetitions(&mut self, mut operand: Expression) -> Parsed<Expression> {
        while let [operator @ (b'*' | b'+' | b'?' | b'{'), rest @ ..] = self.rest {
            self.rest = rest;
            let (min, max) = match operator {
                b'*' => (0, None),
                b'+' => (1, None),
                b'?' => (0, Some(1)),
                _ => self.braces()?,
            };
            if !self.skip(b"?") && matches!(self.rest, [b'*' | b'+', ..]) {
                return Err("Invalid use of repetition operators");
            }
            let (greedy, sub) = (true, Box::new(operand.hir));
            let repeated = Expression {
                hir: Hir::repetition(Repetition {
                    min,
                    max,
                    greedy,
                    sub,
                }),
                size: operand.size * max.unwrap_or(min).max(1) as usize + 1,
                depth: operand.depth + 1,
            };
            operand = repeated.checked()?;
        }
        Ok(operand)
    }

    fn braces(&mut self) -> Parsed<(u32, Option<u32>)> {
        let min = self.number(10);
        let has_comma = self.skip(b",");
        let max = if has_comma { self.number(10) } else { min };
        if max.is_some() && min > max {
            return Err(BAD_BRACES);
        }
        if min.max(max) > Some(REPEAT_MAX) {
            return Err("Maximum repetition in {} larger than 255");
        }
        match self.next("Missing '}'")? {
            b'}' if has_comma || min.is_some() => Ok((min.unwrap_or(0), max)),
            _ => Err(BAD_BRACES),
        }
    }

    fn escape(&mut self) -> Parsed<Hir> {
        let letter = self.next("Trailing backslash")?;
        let is_negated = letter.is_ascii_uppercase();
        Ok(match letter {
            b'd' | b'D' => self.class(b"09", is_negated),
            b's' | b'S' => self.class(b"\t\r  ", is_negated),
            b'w' | b'W' => self.class(b"09AZ__az", is_negated),
            b'b' => Hir::look(Look::WordAscii),
            b'B' => Hir::look(Look::WordAsciiNegate),
            b'<' => Hir::look(Look::WordStartAscii),
            b'>' => Hir::look(Look::WordEndAscii),
            b'a' => self.literal(0x07),
            b'e' => self.literal(0x1b),
            b'f' => self.literal(0x0c),
            b'n' => self.literal(b'\n'),
            b'r' => self.literal(b'\r'),
            b't' => self.literal(b'\t'),
            b'x' => self.hexadecimal()?,
            b'0'..=b'9' => {
                self.reference_max = self.reference_max.max(Some(usize::from(letter - b'0')));
                Hir::empty()
            }
            byte => self.literal(byte),
        })
    }

    /// `\xHH` or `\x{H...}`. As in Redis, it matches only that byte, even if case is ignored.
    fn hexadecimal(&mut self) -> Parsed<Hir> {
        let code = if self.skip(b"{") {
            let code = self.number(16);
            self.skip(b"}").then_some(code).ok_or("Missing '}'")?
        } else {
            let digits = self.rest.iter().take(2);
            let len = digits.take_while(|byte| byte.is_ascii_hexdigit()).count();
            let (digits, rest) = self.rest.split_at(len);
            self.rest = rest;
            number(digits, 16)
        };
        Ok(u8::try_from(code.unwrap_or(0)).map_or_else(|_| Hir::fail(), |it| Hir::literal([it])))
    }

    /// The literal text from `\Q` to `\E`.
    fn quoted(&mut self) -> Expression {
        let mut parts = Vec::new();
        while !self.skip(b"\\E") {
            let Ok(byte) = self.next("") else { break };
            parts.push(Expression::atom(self.literal(byte)));
        }
        Expression::join(parts, Hir::concat)
    }

    /// A backslash is an ordinary character here.
    fn bracket(&mut self) -> Parsed<Hir> {
        let is_negated = self.skip(b"^");
        let mut pairs = Vec::new();
        loop {
            self.rest = match self.rest {
                [] => return Err("Missing ']'"),
                [b']', rest @ ..] if !pairs.is_empty() => {
                    self.rest = rest;
                    return Ok(self.class(&pairs, is_negated));
                }
                [first, b'-', last, rest @ ..] if *last != b']' => {
                    if first > last {
                        return Err(BAD_RANGE);
                    }
                    pairs.extend([first, last]);
                    rest
                }
                [b'[', b'.' | b'=', ..] => return Err("Unknown collating element"),
                [b'[', b':', rest @ ..] => {
                    let named = CLASSES.iter().find_map(|(name, bytes)| {
                        let rest = rest.strip_prefix(name.as_bytes())?.strip_prefix(b":]")?;
                        Some((*bytes, rest))
                    });
                    let (bytes, rest) = named.ok_or("Unknown character class name")?;
                    pairs.extend(bytes);
                    rest
                }
                [b'-', next, ..] if *next != b']' && !pairs.is_empty() => return Err(BAD_RANGE),
                [byte, rest @ ..] => {
                    pairs.extend([byte, byte]);
                    rest
                }
            };
        }
    }

    fn literal(&self, byte: u8) -> Hir {
        self.class(&[byte, byte], false)
    }

    fn class(&self, pairs: &[u8], is_negated: bool) -> Hir {
        let range = |pair: &[u8]| ClassBytesRange::new(pair[0], pair[1]);
        let mut class = ClassBytes::new(pairs.chunks(2).map(range));
        if self.ignores_case {
            class.case_fold_simple();
        }
        if is_negated {
            if self.excludes_newline {
                class.push(range(b"\n\n"));
            }
            class.negate();
        }
        Hir::class(Class::Bytes(class))
    }

    fn number(&mut self, radix: u32) -> Option<u32> {
        let digits = self.take_while(|byte| char::from(byte).is_digit(radix));
        number(digits, radix)
    }

    fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let len = self.rest.iter().take_while(|it| is_wanted(**it)).count();
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }

    /// The next byte, or `error` at the end.
    fn next(&mut self, error: &'static str) -> Parsed<u8> {
        let (byte, rest) = self.rest.split_first().ok_or(error)?;
        self.rest = rest;
        Ok(*byte)
    }

    fn skip(&mut self, prefix: &[u8]) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }
}

/// Saturates; `None` without digits.
fn number(digits: &[u8], radix: u32) -> Option<u32> {
    let digits = digits
        .iter()
        .filter_map(|it| char::from(*it).to_digit(radix));
    digits.reduce(|sum, digit| sum.saturating_mul(radix).saturating_add(digit))
}

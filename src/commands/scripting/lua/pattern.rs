//! Lua pattern matching. The C implementation takes exponential time and unbounded stack on crafted patterns; this one
//! counts its steps as instructions.

/// As in Lua.
const CAPTURES_MAX: usize = 32;
const STEPS_PER_CHECK: u32 = 100_000;

/// The recursion limit. Each repeatable item adds a level, and no legitimate pattern has this many.
const DEPTH_MAX: u32 = 200;

/// Why a pattern cannot be matched.
type PatternFault = &'static str;

/// The script has used up its instructions.
pub const EXHAUSTED: PatternFault = "the script was ended";

type Matched = Result<Option<usize>, PatternFault>;

/// The extent of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    Unfinished,
    /// `()` captures the position itself.
    Position,
    Len(usize),
}

#[derive(Clone, Copy)]
pub struct PatternCapture {
    pub start: usize,
    pub extent: Extent,
}

/// Matches one pattern against one text.
pub struct Matcher<'s> {
    text: &'s [u8],
    pattern: &'s [u8],
    captures: [PatternCapture; CAPTURES_MAX],
    level: usize,
    depth: u32,
    /// The remaining step budget.
    pub steps: i64,
    /// Called with that at intervals. If it returns false, the match ends as if the budget were used up.
    pub may_go_on: fn(i64) -> bool,
    steps_to_check: u32,
}

impl<'s> Matcher<'s> {
    /// `pattern` must not include the `^` anchor.
    pub fn new(text: &'s [u8], pattern: &'s [u8], steps: i64) -> Self {
        // Patterns are C strings in this version of Lua.
        let end = memchr::memchr(0, pattern).unwrap_or(pattern.len());
        Self {
            text,
            pattern: &pattern[..end],
            captures: [PatternCapture {
                start: 0,
                extent: Extent::Unfinished,
            }; CAPTURES_MAX],
            level: 0,
            depth: 0,
            steps,
            may_go_on: |_| true,
            steps_to_check: STEPS_PER_CHECK,
        }
    }

    /// Matches at `start` and returns the end of the match.
    pub fn match_at(&mut self, start: usize) -> Matched {
        self.level = 0;
        self.depth = 0;
        self.matches(start, 0)
    }

    pub fn captures(&self) -> &[PatternCapture] {
        &self.captures[..self.level]
    }

    fn at(&self, place: usize) -> Option<u8> {
        self.pattern.get(place).copied()
    }

    fn step(&mut self) -> Result<(), PatternFault> {
        self.steps -= 1;
        self.steps_to_check = self
            .steps_to_check
            .checked_sub(1)
            .unwrap_or(STEPS_PER_CHECK);
        match self.steps < 0 || self.steps_to_check == 0 && !(self.may_go_on)(self.steps) {
            true => Err(EXHAUSTED),
            false => Ok(()),
        }
    }

    /// Matches the pattern from `item` on, one recursion level deeper.
    fn deeper(&mut self, at: usize, item: usize) -> Matched {
        if self.depth >= DEPTH_MAX {
            return Err("pattern too complex");
        }
        self.depth += 1;
        let matched = self.matches(at, item);
        self.depth -= 1;
        matched
    }

    fn matches(&mut self, mut at: usize, mut item: usize) -> Matched {
        loop {
            self.step()?;
            let Some(sign) = self.at(item) else {
                return Ok(Some(at));
            };
            match (sign, self.at(item + 1)) {
                (b'(', Some(b')')) => return self.open(at, item + 2, Extent::Position),
                (b'(', _) => return self.open(at, item + 1, Extent::Unfinished),
                (b')', _) => return self.close(at, item + 1),
                (b'$', None) => return Ok((at == self.text.len()).then_some(at)),
                (b'%', Some(b'b')) => match self.balanced(at, item + 2)? {
                    Some(end) => (at, item) = (end, item + 4),
                    None => return Ok(None),
                },
                (b'%', Some(b'f')) => match self.frontier(at, item + 2)? {
                    Some(end) => item = end,
                    None => return Ok(None),
                },
                (b'%', Some(digit @ b'0'..=b'9')) => match self.repeated(at, digit)? {
                    Some(end) => (at, item) = (end, item + 2),
                    None => return Ok(None),
                },
                _ => {
                    let end = self.class_end(item)?;
                    let is_match = self.is_single(at, item, end);
                    match (self.at(end), is_match) {
                        (Some(b'?'), _) => {
                            if is_match {
                                if let Some(end) = self.deeper(at + 1, end + 1)? {
                                    return Ok(Some(end));
                                }
                            }
                            item = end + 1;
                        }
                        (Some(b'*'), _) => return self.longest(at, at, item, end),
                        (Some(b'+'), true) => return self.longest(at + 1, at + 1, item, end),
                        (Some(b'-'), _) => return self.shortest(at, item, end),
                        (_, true) => (at, item) = (at + 1, end),
                        (_, false) => return Ok(None),
                    }
                }
            }
        }
    }

    /// Greedy repetition: matches as many as possible, then backtracks.
    fn longest(&mut self, least: usize, from: usize, item: usize, end: usize) -> Matched {
        let mut at = from;
        while self.is_single(at, item, end) {
            self.step()?;
            at += 1;
        }
        loop {
            if let Some(end) = self.deeper(at, end + 1)? {
                return Ok(Some(end));
            }
            if at == least {
                return Ok(None);
            }
            at -= 1;
        }
    }

    /// Lazy repetition: matches as few as possible.
    fn shortest(&mut self, mut at: usize, item: usize, end: usize) -> Matched {
        loop {
            if let Some(end) = self.deeper(at, end + 1)? {
                return Ok(Some(end));
            }
            if !self.is_single(at, item, end) {
                return Ok(None);
            }
            at += 1;
        }
    }

    fn open(&mut self, at: usize, item: usize, extent: Extent) -> Matched {
        let Some(capture) = self.captures.get_mut(self.level) else {
            return Err("too many captures");
        };
        *capture = PatternCapture { start: at, extent };
        self.level += 1;
        let matched = self.deeper(at, item)?;
        if matched.is_none() {
            self.level -= 1;
        }
        Ok(matched)
    }

    fn close(&mut self, at: usize, item: usize) -> Matched {
        let mut captures = self.captures().iter();
        let open = captures.rposition(|capture| capture.extent == Extent::Unfinished);
        let number = open.ok_or("invalid pattern capture")?;
        let start = self.captures[number].start;
        self.captures[number].extent = Extent::Len(at - start);
        let matched = self.deeper(at, item)?;
        if matched.is_none() {
            self.captures[number].extent = Extent::Unfinished;
        }
        Ok(matched)
    }

    /// `%b()`: from a bracket to the one that closes it.
    fn balanced(&mut self, at: usize, item: usize) -> Matched {
        let (Some(open), Some(close)) = (self.at(item), self.at(item + 1)) else {
            return Err("unbalanced pattern");
        };
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1usize;
        for (place, &byte) in self.text.iter().enumerate().skip(at + 1) {
            self.step()?;
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(place + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `%f[set]`: matches at a transition into the set. Returns the position of the next pattern item.
    fn frontier(&mut self, at: usize, item: usize) -> Matched {
        if self.at(item) != Some(b'[') {
            return Err("missing '[' after '%f' in pattern");
        }
        let end = self.class_end(item)?;
        let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
        let here = self.text.get(at).copied().unwrap_or(0);
        let begins = !self.is_in_set(before, item, end - 1) && self.is_in_set(here, item, end - 1);
        Ok(begins.then_some(end))
    }

    /// `%1`: a back-reference to a capture.
    fn repeated(&mut self, at: usize, digit: u8) -> Matched {
        let number = usize::from(digit).checked_sub(usize::from(b'1'));
        let capture = number.and_then(|number| self.captures().get(number));
        let capture = capture.filter(|capture| capture.extent != Extent::Unfinished);
        let PatternCapture { start, extent } = *capture.ok_or("invalid capture index")?;
        let Extent::Len(len) = extent else {
            return Ok(None);
        };
        self.steps -= len as i64 / 16;
        let captured = &self.text[start..start + len];
        Ok(self.text[at..].starts_with(captured).then_some(at + len))
    }

    /// The position after the character class that starts at `item`.
    fn class_end(&self, item: usize) -> Result<usize, PatternFault> {
        match self.at(item) {
            Some(b'%') if item + 1 < self.pattern.len() => return Ok(item + 2),
            Some(b'%') => return Err("malformed pattern (ends with '%')"),
            Some(b'[') => {}
            _ => return Ok(item + 1),
        }
        let mut at = item + 1;
        if self.at(at) == Some(b'^') {
            at += 1;
        }
        // The first character belongs to the set even if it is `]`.
        loop {
            let Some(sign) = self.at(at) else {
                return Err("malformed pattern (missing ']')");
            };
            at += 1;
            if sign == b'%' && at < self.pattern.len() {
                at += 1;
            }
            if self.at(at) == Some(b']') {
                return Ok(at + 1);
            }
        }
    }

    /// Whether the class from `item` to `end` matches the byte at `at`.
    fn is_single(&self, at: usize, item: usize, end: usize) -> bool {
        let Some(&byte) = self.text.get(at) else {
            return false;
        };
        match self.pattern[item] {
            b'.' => true,
            b'%' => is_in_class(byte, self.pattern[item + 1]),
            b'[' => self.is_in_set(byte, item, end - 1),
            sign => sign == byte,
        }
    }

    /// Whether the set between the brackets at `open` and `close` contains a byte.
    fn is_in_set(&self, byte: u8, open: usize, close: usize) -> bool {
        let set = &self.pattern[open + 1..close];
        let (set, is_wanted) = match set {
            [b'^', set @ ..] => (set, false),
            set => (set, true),
        };
        let mut rest = set;
        loop {
            let is_found;
            (is_found, rest) = match rest {
                [] => return !is_wanted,
                [b'%', class, rest @ ..] => (is_in_class(byte, *class), rest),
                [from, b'-', to, rest @ ..] => ((*from..=*to).contains(&byte), rest),
                [sign, rest @ ..] => (*sign == byte, rest),
            };
            if is_found {
                return is_wanted;
            }
        }
    }
}

/// Matches a class such as `%a`. An upper-case letter means the complement.
fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | 9..=13),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

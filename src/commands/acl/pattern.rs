//! Compiled key patterns. Almost all patterns in practice are a prefix and a star, which one word comparison decides.

use ringfort_settings::glob;
use ringfort_store::word;

/// Read, write, or both, as bits.
pub(super) const READS: u8 = 1;
pub(super) const WRITES: u8 = 2;

/// A pattern's first bytes and its access mode, which are enough to reject most keys that do not match. Several fit in
/// one cache line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PatternStart {
    start: u64,
    mask: u64,
    /// The prefix length, if `start` holds the whole prefix; `u32::MAX` if there is more to compare.
    len: u32,
    access: u8,
}

impl PatternStart {
    /// Patterns that match every key, and no key.
    pub const ALL: Self = Self {
        start: 0,
        mask: 0,
        len: 0,
        access: READS | WRITES,
    };
    pub const NONE: Self = Self {
        access: 0,
        ..Self::ALL
    };

    /// Whether a key whose first bytes are `start` may match, with all the permissions in `access`.
    #[inline]
    pub fn may_fit(&self, start: u64, access: u8) -> bool {
        (start ^ self.start) & self.mask == 0 && self.access & access == access
    }

    /// Whether a key that passed `may_fit` definitely matches.
    #[inline]
    pub fn fits(&self, key: &[u8]) -> bool {
        key.len() >= self.len as usize
    }
}

/// A key pattern and the access that it allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyRule {
    pub text: Vec<u8>,
    pub reads: bool,
    pub writes: bool,
    shape: Shape,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Shape {
    /// A prefix of `len` bytes. `start` holds up to eight of them, and `mask` selects the valid ones.
    Prefix {
        len: usize,
        start: u64,
        mask: u64,
    },
    Glob,
}

impl KeyRule {
    /// Whether it matches every key that starts with `prefix`.
    pub fn covers_prefix(&self, prefix: &[u8]) -> bool {
        matches!(self.shape, Shape::Prefix { len, .. } if self.text.len() > len && prefix.starts_with(&self.text[..len]))
    }
}

impl Shape {
    fn of(text: &[u8]) -> Self {
        let is_special = |byte: &u8| b"*?[\\".contains(byte);
        let len = text.iter().take_while(|byte| !is_special(byte)).count();
        if text.len() != len + 1 || text[len] != b'*' {
            return Self::Glob;
        }
        let start = &text[..len.min(8)];
        let mask = match len {
            0..=7 => (1 << (8 * len)) - 1,
            _ => u64::MAX,
        };
        Self::Prefix {
            len,
            start: word(start),
            mask,
        }
    }
}

impl KeyRule {
    pub fn new(text: &[u8], reads: bool, writes: bool) -> Self {
        Self {
            text: text.to_vec(),
            reads,
            writes,
            shape: Shape::of(text),
        }
    }

    pub fn start(&self) -> PatternStart {
        let (start, mask, len) = match self.shape {
            Shape::Prefix { len, start, mask } => (start, mask, len),
            Shape::Glob => (0, 0, usize::MAX),
        };
        PatternStart {
            start,
            mask,
            len: if len <= 8 { len as u32 } else { u32::MAX },
            access: (u8::from(self.reads) * READS) | (u8::from(self.writes) * WRITES),
        }
    }

    /// Whether a key matches. `start` holds its first bytes.
    pub fn allows(&self, key: &[u8], start: u64) -> bool {
        match self.shape {
            Shape::Prefix {
                len,
                start: own,
                mask,
            } => {
                (start ^ own) & mask == 0
                    && key.len() >= len
                    && (len <= 8 || key[8..len] == self.text[8..len])
            }
            Shape::Glob => glob::matches(&self.text, key),
        }
    }

    /// As a rule: `~k`, `%R~k` or `%W~k`.
    pub fn written(&self) -> Vec<u8> {
        let sign: &[u8] = match (self.reads, self.writes) {
            (true, false) => b"%R~",
            (false, true) => b"%W~",
            _ => b"~",
        };
        [sign, &self.text].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_compared_as_the_pattern_would_be() {
        let keys = [
            "",
            "a",
            "ap",
            "app:",
            "app:1",
            "app:12345",
            "app:12346",
            "app:1234567",
            "b\0",
            "\0",
        ];
        let patterns = [
            "*",
            "a*",
            "app:*",
            "app:1234*",
            "app:12345*",
            "app:123456*",
            "app:1",
            "a*p*",
            "a?",
            "\\a*",
            "b*",
            "",
        ];
        for pattern in patterns {
            let rule = KeyRule::new(pattern.as_bytes(), true, true);
            for key in keys {
                let key = key.as_bytes();
                let expected = glob::matches(pattern.as_bytes(), key);
                let (start, first) = (rule.start(), word(&key[..key.len().min(8)]));
                let allowed =
                    start.may_fit(first, READS) && (start.fits(key) || rule.allows(key, first));
                assert_eq!(allowed, expected, "{pattern} {key:?}");
            }
        }
    }
}

//! Requests of the meta commands: a two-letter name, a key, and one-letter flags, some of which take a token.

use base64::prelude::{Engine, BASE64_STANDARD};

use super::words::{number, Words};
use super::{BAD_LINE, ITEM_KEY_BYTES_MAX};

const INVALID: &str = "CLIENT_ERROR invalid flag";
const DUPLICATE: &str = "CLIENT_ERROR duplicate flag";
const LONG_OPAQUE: &str = "CLIENT_ERROR opaque token too long";
const BAD_TOKEN: &str = "CLIENT_ERROR bad token in command line format";
const BAD_KEY: &str = "CLIENT_ERROR error decoding key";
/// The maximum size of the opaque token, which the response echoes.
const OPAQUE_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaKind {
    Get,
    Store,
    Delete,
    Count,
    Debug,
}

impl MetaKind {
    /// Does not cover `ms`, whose line is followed by a data block.
    pub(super) fn named(name: &[u8]) -> Option<Self> {
        Some(match name {
            b"mg" => Self::Get,
            b"md" => Self::Delete,
            b"ma" => Self::Count,
            b"me" => Self::Debug,
            _ => return None,
        })
    }

    /// The flags that it accepts, and those among them that take a number. P and L are hints for proxies, which servers
    /// ignore.
    fn letters(self) -> (&'static [u8], &'static [u8]) {
        match self {
            Self::Get => (b"bcfhklqstuvLNOPRT", b"NRT"),
            Self::Store => (b"bckqsCFILMNOPT", b"CFNT"),
            Self::Delete => (b"bkqCILOPT", b"CT"),
            Self::Count => (b"bckqtvCDJLMNOPT", b"CDJNT"),
            Self::Debug => (b"bkLP", b""),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetaRequest<'a> {
    pub kind: MetaKind,
    /// The key as sent, possibly in Base64; see [`MetaRequest::key`].
    pub word: &'a [u8],
    pub flags: MetaFlags<'a>,
    pub value: &'a [u8],
}

/// Validated flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetaFlags<'a>(&'a [u8]);

impl<'a> MetaFlags<'a> {
    /// Wraps the flags of a line that was validated earlier.
    pub fn again(line: &'a [u8]) -> Self {
        Self(line)
    }

    pub fn line(&self) -> &'a [u8] {
        self.0
    }

    /// Each flag's letter and token.
    pub fn iter(&self) -> impl Iterator<Item = (u8, &'a [u8])> {
        Words(self.0).map(|word| (word[0], &word[1..]))
    }

    /// The token of a flag, if the flag is present.
    pub fn get(&self, letter: u8) -> Option<&'a [u8]> {
        self.iter()
            .find(|(found, _)| *found == letter)
            .map(|(_, text)| text)
    }

    pub fn has(&self, letter: u8) -> bool {
        self.get(letter).is_some()
    }

    fn check(&self, kind: MetaKind) -> Result<(), &'static str> {
        let (known, numbers) = kind.letters();
        let mut seen = 0u128;
        for (letter, text) in self.iter() {
            if !known.contains(&letter) {
                return Err(INVALID);
            }
            let bit = 1 << letter;
            if seen & bit != 0 {
                return Err(DUPLICATE);
            }
            seen |= bit;
            let is_number = match letter {
                b'T' | b'N' => number::<i64>(text).is_some(),
                b'F' => number::<u32>(text).is_some(),
                _ => number::<u64>(text).is_some(),
            };
            if numbers.contains(&letter) && !is_number {
                return Err(BAD_TOKEN);
            }
            if letter == b'O' && text.len() > OPAQUE_BYTES_MAX {
                return Err(LONG_OPAQUE);
            }
        }
        Ok(())
    }
}

impl<'a> MetaRequest<'a> {
    /// # Errors
    /// The error line to reply with.
    pub(super) fn new(
        kind: MetaKind,
        word: &'a [u8],
        flags: &'a [u8],
    ) -> Result<Self, &'static str> {
        if word.len() > ITEM_KEY_BYTES_MAX {
            return Err(BAD_LINE);
        }
        let request = Self {
            kind,
            word,
            flags: MetaFlags(flags),
            value: b"",
        };
        request.flags.check(kind)?;
        request.mode()?;
        if request.flags.has(b'b') && request.key().is_empty() {
            return Err(BAD_KEY);
        }
        Ok(request)
    }

    /// The decoded key, which may have been sent as Base64.
    pub fn key(&self) -> Vec<u8> {
        Self::key_in(self.word, &self.flags)
    }

    /// Decodes the key from a word and flags that were parsed earlier.
    pub fn key_in(word: &[u8], flags: &MetaFlags) -> Vec<u8> {
        match flags.has(b'b') {
            true => BASE64_STANDARD.decode(word).unwrap_or_default(),
            false => word.to_vec(),
        }
    }

    /// The numeric token of a flag, unparsed.
    pub fn number(&self, letter: u8) -> Option<&'a [u8]> {
        self.flags.get(letter)
    }

    /// The upper-case letter that selects the mode of `ms` or `ma`; by default S and I respectively.
    ///
    /// # Errors
    /// If the mode is invalid.
    pub fn mode(&self) -> Result<u8, &'static str> {
        let mode = self.flags.get(b'M');
        match (self.kind, mode) {
            (MetaKind::Store, Some([letter, ..])) => match letter.to_ascii_uppercase() {
                letter @ (b'E' | b'A' | b'P' | b'R' | b'S') => Ok(letter),
                _ => Err("CLIENT_ERROR invalid mode for ms M token"),
            },
            (MetaKind::Count, Some([letter, ..])) => match letter {
                b'I' | b'i' | b'+' => Ok(b'I'),
                b'D' | b'd' | b'-' => Ok(b'D'),
                _ => Err("CLIENT_ERROR invalid mode for ma M token"),
            },
            (_, Some([])) => Err(BAD_LINE),
            (MetaKind::Count, None) => Ok(b'I'),
            _ => Ok(b'S'),
        }
    }
}

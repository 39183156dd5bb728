//! The languages for which terms are stemmed: those of Redis that have a Snowball stemmer.

use std::borrow::Cow;

use frostem::{Algorithm, Stemmer};

use crate::arguments::unsupported;
use crate::Result;

/// As in Redis, a shorter term of a document is its own stem. This does not apply to queries.
const INDEXED_BYTES_MIN: usize = 4;
/// Longer terms are not words.
const WORD_BYTES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Language(Algorithm);

impl Default for Language {
    fn default() -> Self {
        Self(Algorithm::English)
    }
}

impl Language {
    pub fn named(name: &[u8]) -> Result<Self> {
        let mut all = Algorithm::all().iter().copied().map(Self);
        all.find(|it| name.eq_ignore_ascii_case(it.name().as_bytes()))
            .ok_or_else(|| unsupported("language", name))
    }

    pub fn name(self) -> &'static str {
        // Snowball has renamed its original stemmer for Dutch.
        self.0.name().trim_end_matches("_porter")
    }

    /// For a word of a query.
    pub fn stem(self, word: &[u8]) -> Cow<'_, [u8]> {
        let text = std::str::from_utf8(word)
            .ok()
            .filter(|it| it.len() <= WORD_BYTES_MAX);
        let stem = text.map(|it| Stemmer::new(self.0).stem(it).into_owned().into_bytes());
        stem.filter(|it| !it.is_empty())
            .map_or(word.into(), Cow::Owned)
    }

    /// For a term of a document.
    pub fn indexed_stem(self, term: &[u8]) -> Cow<'_, [u8]> {
        if term.len() < INDEXED_BYTES_MIN {
            term.into()
        } else {
            self.stem(term)
        }
    }

    /// Whether a term of a document has this stem.
    pub fn has_stem(self, term: &[u8], stem: &[u8]) -> bool {
        // English keeps the first letter, which rules out most terms cheaply.
        (self != Self::default() || term.first() == stem.first())
            && *self.indexed_stem(term) == *stem
    }
}

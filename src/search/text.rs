//! Splits text into terms and tags, and compares terms with the patterns of a query.

use std::ops::Range;

use crate::arguments::invalid;
use crate::definition::{Definition, Field, Kind};
use crate::language::Language;
use crate::Result;

/// The list in Redis' documentation.
pub const DEFAULT_STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

pub const FUZZY_BYTES_MAX: usize = 256;
/// Matching takes time for the product of the lengths of the pattern and the term.
const WILDCARD_BYTES_MAX: usize = 4096;

/// The terms or tags that a query asks for.
#[derive(Clone, Debug, PartialEq)]
pub enum Pattern {
    Exact(Vec<u8>),
    Stemmed {
        word: Vec<u8>,
        stem: Vec<u8>,
    },
    /// Every match of `glob` starts with `prefix`.
    Wildcard {
        prefix: Vec<u8>,
        glob: Vec<u8>,
    },
    Fuzzy {
        word: Vec<char>,
        edits_max: usize,
    },
}

pub fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}

/// Bytes that are not UTF-8 stay as they are.
pub fn lowercase(text: &[u8]) -> Vec<u8> {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut lower = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        // By character: `str::to_lowercase` depends on the position in a word, which a prefix does not know.
        let letters: String = chunk.valid().chars().flat_map(char::to_lowercase).collect();
        lower.extend_from_slice(letters.as_bytes());
        lower.extend_from_slice(chunk.invalid());
    }
    lower
}

/// Whether a backslash before this byte is an escape, in quotes and in parameters.
pub fn is_escapable(byte: &u8) -> bool {
    byte.is_ascii_punctuation() || byte.is_ascii_whitespace()
}

/// Takes the word at the start of `text`, in which a backslash escapes the next byte.
pub fn take_word(text: &mut &[u8]) -> Vec<u8> {
    let mut word = Vec::new();
    loop {
        match **text {
            [b'\\', byte, ref rest @ ..] => {
                word.push(byte);
                *text = rest;
            }
            [byte, ref rest @ ..] if is_word_byte(byte) => {
                word.push(byte);
                *text = rest;
            }
            _ => return word,
        }
    }
}

/// The terms of a text in their order, without stop words.
pub fn terms<'a>(definition: &'a Definition, text: &'a [u8]) -> impl Iterator<Item = Vec<u8>> + 'a {
    located_terms(definition, text).map(|it| it.0)
}

/// The same, each with its place in the text.
pub fn located_terms<'a>(
    definition: &'a Definition,
    mut text: &'a [u8],
) -> impl Iterator<Item = (Vec<u8>, Range<usize>)> + 'a {
    let length = text.len();
    std::iter::from_fn(move || loop {
        let (start, mut word) = (length - text.len(), take_word(&mut text));
        if word.is_empty() {
            text = text.get(1..)?;
            continue;
        }
        match word.is_ascii() {
            true => word.make_ascii_lowercase(),
            false => word = lowercase(&word),
        }
        if !definition.is_stop_word(&word) {
            return Some((word, start..length - text.len()));
        }
    })
}

/// A tag as a field stores it.
pub fn normalized_tag(field: &Field, tag: &[u8]) -> Vec<u8> {
    match field.has("CASESENSITIVE") {
        true => tag.to_vec(),
        false => lowercase(tag),
    }
}

/// Calls `visit` with each term or tag in one value of a field.
pub fn for_each_token(
    definition: &Definition,
    field: &Field,
    text: &[u8],
    mut visit: impl FnMut(Vec<u8>),
) {
    let keeps_empty = field.has("INDEXEMPTY");
    match field.kind {
        Kind::Tag { separator: None } if keeps_empty || !text.is_empty() => {
            visit(normalized_tag(field, text))
        }
        Kind::Tag { separator } => {
            let tags = text
                .split(|byte| Some(*byte) == separator)
                .map(<[u8]>::trim_ascii);
            (tags.filter(|it| keeps_empty || !it.is_empty()))
                .for_each(|it| visit(normalized_tag(field, it)));
        }
        _ if text.is_empty() && keeps_empty => visit(Vec::new()),
        _ => terms(definition, text).for_each(visit),
    }
}

impl Pattern {
    /// From literal bytes, and wildcards (`*` or `?`), which are marked true.
    pub fn of_parts(parts: &[(u8, bool)], normalize: impl Fn(&[u8]) -> Vec<u8>) -> Result<Self> {
        let literal = parts.iter().take_while(|it| !it.1).map(|it| it.0);
        let prefix = normalize(&literal.collect::<Vec<u8>>());
        if parts.iter().all(|it| !it.1) {
            return Ok(Self::Exact(prefix));
        } else if parts.len() > WILDCARD_BYTES_MAX {
            return Err(invalid(format!(
                "a term or tag with a wildcard may have at most {WILDCARD_BYTES_MAX} bytes"
            )));
        }
        let mut glob = Vec::new();
        for &(byte, is_wildcard) in parts {
            glob.extend((!is_wildcard && b"*?\\".contains(&byte)).then_some(b'\\'));
            glob.push(byte);
        }
        Ok(Self::Wildcard {
            prefix,
            glob: normalize(&glob),
        })
    }

    /// `language` is the term's, if its field is stemmed.
    pub fn matches(&self, term: &[u8], language: Option<Language>) -> bool {
        match self {
            Self::Exact(word) => word == term,
            Self::Stemmed { word, stem: wanted } => {
                word == term
                    || wanted == term
                    || language.is_some_and(|it| it.has_stem(term, wanted))
            }
            Self::Wildcard { glob, .. } => fits_glob(glob, term),
            Self::Fuzzy { word, edits_max } => is_within_edits(word, term, *edits_max),
        }
    }
}

/// Unlike in the patterns for keys, `?` stands for a whole UTF-8 character.
fn fits_glob(mut glob: &[u8], mut text: &[u8]) -> bool {
    fn after_character(text: &[u8]) -> &[u8] {
        &text[1 + text[1..]
            .iter()
            .take_while(|it| text[0] >= 0xc0 && **it & 0xc0 == 0x80)
            .count()..]
    }
    // What follows the last star, and the text at which that was tried.
    let mut star = None;
    loop {
        (glob, text) = match (glob, text) {
            ([b'*'], _) | ([], []) => return true,
            ([b'*', rest @ ..], _) => *star.insert((rest, text)),
            (_, []) => return false,
            ([b'?', rest @ ..], _) => (rest, after_character(text)),
            ([b'\\', byte, rest @ ..], [first, more @ ..]) if byte == first => (rest, more),
            ([byte, rest @ ..], [first, more @ ..]) if byte == first && *byte != b'\\' => {
                (rest, more)
            }
            _ => match star {
                Some((rest, tried)) => *star.insert((rest, after_character(tried))),
                None => return false,
            },
        };
    }
}

/// By Levenshtein distance.
fn is_within_edits(word: &[char], term: &[u8], edits_max: usize) -> bool {
    let term = String::from_utf8_lossy(term);
    if term.chars().count().abs_diff(word.len()) > edits_max {
        return false;
    }
    let mut row: Vec<usize> = (0..=word.len()).collect();
    for letter in term.chars() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (at, wanted) in word.iter().enumerate() {
            let replaced = diagonal + usize::from(*wanted != letter);
            diagonal = row[at + 1];
            row[at + 1] = replaced.min(row[at] + 1).min(diagonal + 1);
        }
        if row.iter().all(|edits| *edits > edits_max) {
            return false;
        }
    }
    row[word.len()] <= edits_max
}

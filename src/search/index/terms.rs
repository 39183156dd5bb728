//! The inverted index of one TEXT or TAG field. It has no positions: phrases are checked in the documents.

use std::collections::BTreeMap;
use std::ops::Bound;

use ringfort_store::memory::allocation_bytes;
use roaring::RoaringBitmap;
use smallvec::SmallVec;

use crate::definition::{Definition, Field};
use crate::language::Language;
use crate::DocId;

/// Most terms are rare, and a list of a few documents is smaller than their bitmap.
const LISTED_MAX: usize = 32;

/// Estimates, which include unused room in tree nodes and vectors.
const TERM_BYTES: usize = 96;
const STEM_BYTES: usize = 96;
const BITMAP_BYTES: usize = 192;
const POSTING_BYTES: usize = 3;
const REPEATS_BYTES: usize = 128;
const REPEAT_BYTES: usize = 14;

pub struct Terms {
    postings: BTreeMap<Box<[u8]>, Posting>,
    stems: Stems,
    bytes: usize,
    /// The pairs of a term and a document.
    records: usize,
}

/// Finds the terms that differ from their stems.
enum Stems {
    None,
    OfTerms(Language, BTreeMap<Box<[u8]>, Variants>),
    /// With LANGUAGE_FIELD a term's stem depends on its document, so stems have postings of their own.
    OfDocuments(Box<Terms>),
}

/// How often a document has each term.
pub type Frequencies = BTreeMap<Vec<u8>, u32>;

type Variants = SmallVec<[Box<[u8]>; 1]>;

/// The documents that have a term.
#[derive(Default)]
pub struct Posting {
    listed: SmallVec<[DocId; 4]>,
    more: Option<Box<More>>,
}

#[derive(Default)]
struct More {
    bitmap: RoaringBitmap,
    /// The frequencies above one.
    repeats: BTreeMap<DocId, u32>,
}

impl Posting {
    pub fn len(&self) -> u64 {
        self.listed.len() as u64 + self.more.as_ref().map_or(0, |it| it.bitmap.len())
    }

    /// Those of its documents that are in `within`.
    pub fn among(&self, within: &RoaringBitmap) -> RoaringBitmap {
        let mut found = self
            .more
            .as_ref()
            .map_or_else(RoaringBitmap::new, |it| &it.bitmap & within);
        found.extend(self.listed.iter().filter(|id| within.contains(**id)));
        found
    }

    /// How often one of its documents has the term.
    pub fn frequency(&self, id: DocId) -> u32 {
        self.more
            .as_ref()
            .and_then(|it| it.repeats.get(&id))
            .map_or(1, |count| *count)
    }

    fn bytes(&self) -> usize {
        let spilled =
            usize::from(self.listed.spilled()) * self.listed.capacity() * size_of::<DocId>();
        let more = self.more.as_ref().map_or(0, |it| {
            let bitmap = if it.bitmap.is_empty() {
                0
            } else {
                BITMAP_BYTES + it.bitmap.len() as usize * POSTING_BYTES
            };
            size_of::<More>()
                + bitmap
                + usize::from(!it.repeats.is_empty()) * REPEATS_BYTES
                + it.repeats.len() * REPEAT_BYTES
        });
        spilled + more
    }

    fn insert(&mut self, id: DocId, frequency: u32) {
        if frequency > 1 {
            self.more
                .get_or_insert_default()
                .repeats
                .insert(id, frequency);
        }
        match self.more.as_mut().filter(|it| !it.bitmap.is_empty()) {
            Some(more) => _ = more.bitmap.insert(id),
            None if self.listed.len() < LISTED_MAX => self.listed.push(id),
            None => {
                let ids = std::mem::take(&mut self.listed).into_iter().chain([id]);
                self.more.get_or_insert_default().bitmap.extend(ids);
            }
        }
    }

    fn remove(&mut self, id: DocId) {
        self.listed.retain(|it| *it != id);
        if let Some(more) = &mut self.more {
            more.bitmap.remove(id);
            more.repeats.remove(&id);
        }
        self.more
            .take_if(|it| it.bitmap.is_empty() && it.repeats.is_empty());
    }
}

impl Terms {
    pub fn new(definition: &Definition, field: &Field) -> Self {
        let with = |stems| Self {
            postings: BTreeMap::new(),
            stems,
            bytes: 0,
            records: 0,
        };
        with(match definition.language_field {
            _ if !field.stems() => Stems::None,
            None => Stems::OfTerms(definition.language, BTreeMap::new()),
            Some(_) => Stems::OfDocuments(Box::new(with(Stems::None))),
        })
    }

    pub fn bytes(&self) -> usize {
        match &self.stems {
            Stems::OfDocuments(stems) => self.bytes + stems.bytes,
            _ => self.bytes,
        }
    }

    pub fn distinct(&self) -> usize {
        self.postings.len()
    }

    pub fn records(&self) -> usize {
        self.records
    }

    pub fn get(&self, term: &[u8]) -> Option<&Posting> {
        self.postings.get(term)
    }

    /// The terms that have this stem, and differ from it.
    pub fn with_stem(&self, stem: &[u8]) -> impl Iterator<Item = &Posting> {
        let (variants, own) = match &self.stems {
            Stems::None => (None, None),
            Stems::OfTerms(_, by_stem) => (by_stem.get(stem), None),
            Stems::OfDocuments(stems) => (None, stems.get(stem)),
        };
        variants
            .into_iter()
            .flatten()
            .filter_map(|term| self.get(term))
            .chain(own)
    }

    pub fn with_prefix<'a, 'p>(
        &'a self,
        prefix: &'p [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Posting)> + use<'a, 'p> {
        let from = self
            .postings
            .range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(term, posting)| (&**term, posting))
            .take_while(move |it| it.0.starts_with(prefix))
    }

    /// Adds or removes the terms of a document.
    pub fn change(&mut self, id: DocId, terms: &Frequencies, language: Language, adds: bool) {
        for (term, frequency) in terms {
            match adds {
                true => self.insert(term, id, *frequency),
                false => self.remove(term, id),
            }
        }
        if let Stems::OfDocuments(postings) = &mut self.stems {
            let mut stems = Frequencies::new();
            for (term, frequency) in terms {
                let stem = language.indexed_stem(term);
                if *stem != **term {
                    *stems.entry(stem.into()).or_default() += frequency;
                }
            }
            postings.change(id, &stems, language, adds);
        }
    }

    fn insert(&mut self, term: &[u8], id: DocId, frequency: u32) {
        self.records += 1;
        let posting = match self.postings.get_mut(term) {
            Some(posting) => posting,
            None => {
                self.bytes += self.change_stem(term, true);
                self.postings.entry(term.into()).or_default()
            }
        };
        self.bytes -= posting.bytes();
        posting.insert(id, frequency);
        self.bytes += posting.bytes();
    }

    fn remove(&mut self, term: &[u8], id: DocId) {
        self.records -= 1;
        let posting = self
            .postings
            .get_mut(term)
            .expect("the document has added it");
        self.bytes -= posting.bytes();
        posting.remove(id);
        if posting.len() > 0 {
            self.bytes += posting.bytes();
        } else {
            self.postings.remove(term);
            self.bytes -= self.change_stem(term, false);
        }
    }

    /// Adds a term to its stem or removes it. Returns the size of the term, with that entry.
    fn change_stem(&mut self, term: &[u8], adds: bool) -> usize {
        let text_bytes = allocation_bytes(term.len());
        let stemmed = match &mut self.stems {
            Stems::OfTerms(language, by_stem) => Some((by_stem, language.indexed_stem(term))),
            _ => None,
        };
        let Some((by_stem, stem)) = stemmed.filter(|it| *it.1 != *term) else {
            return TERM_BYTES + text_bytes;
        };
        let variants = by_stem.entry((*stem).into()).or_default();
        match adds {
            true => variants.push(term.into()),
            false => variants.retain(|it| **it != *term),
        }
        if variants.is_empty() {
            by_stem.remove(&*stem);
        }
        TERM_BYTES + STEM_BYTES + 3 * text_bytes
    }
}

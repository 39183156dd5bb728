//! One index over the documents of one replica. It keeps a reference to each document's value, so a query needs no
//! access to the keyspace, and a removal can tell what the document had added.

pub mod numbers;
pub mod terms;
pub mod vectors;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ringfort_store::memory::allocation_bytes;
use ringfort_store::{SharedDocument, Timestamp};
use roaring::RoaringBitmap;

use crate::definition::{Definition, Kind};
use crate::document::{Content, Values};
use crate::text::for_each_token;
use crate::{DocId, Summary};
use numbers::Numbers;
use terms::Terms;
use vectors::Vectors;

/// An index is rebuilt when fewer than one in this many of its document numbers are in use.
const SPARSE_RATIO: usize = 4;
const PROGRESS_EVERY: usize = 1024;
/// The reference counts of a key and of a value, and the second box of a shared value.
const SHARING_BYTES: usize = 64;
/// An entry of a `BTreeSet` of pairs, in nodes that are two thirds full.
const TREE_ENTRY_BYTES: usize = 26;

/// The latest values of the keys that have changed. `None` is a key that is no longer a document.
///
/// When all keys of a replica are replaced, they are listed again under the next generation. Documents that are not
/// listed are removed once that generation is complete.
#[derive(Default)]
pub struct Changes {
    pub documents: BTreeMap<Box<[u8]>, Option<SharedDocument>>,
    pub generation: u32,
    pub is_complete: bool,
}

/// The time of a query: the group's, by which keys expire, and the wall clock's, by which hash fields do.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    pub shard: Timestamp,
    pub wall: Timestamp,
}

pub(crate) struct Document {
    pub key: Arc<[u8]>,
    pub content: Content,
    deadline: Option<Timestamp>,
    generation: u32,
    /// The number of its terms.
    pub length: u32,
}

pub(crate) enum FieldIndex {
    Terms(Terms),
    /// For a GEO field, its latitudes.
    Numbers(Numbers),
    Vectors(Box<Vectors>),
}

pub struct Index {
    pub(crate) definition: Arc<Definition>,
    documents: Vec<Option<Document>>,
    free: Vec<DocId>,
    pub(crate) ids: HashMap<Arc<[u8]>, DocId>,
    /// The documents without invalid values. Only these are in `fields`.
    pub(crate) valid: RoaringBitmap,
    pub(crate) fields: Vec<FieldIndex>,
    /// For each field with INDEXMISSING, the documents that have it.
    pub(crate) present: Vec<RoaringBitmap>,
    pub(crate) total_length: u64,
    key_deadlines: BTreeSet<(Timestamp, DocId)>,
    field_deadlines: BTreeSet<(Timestamp, DocId)>,
    key_bytes: usize,
    last_failure: String,
    generation: u32,
    is_complete: bool,
}

impl Index {
    pub fn new(definition: Arc<Definition>) -> Self {
        let fields = definition.fields.iter().map(|field| match field.kind {
            Kind::Tag { .. } | Kind::Text { .. } => FieldIndex::Terms(Terms::new(field.stems())),
            Kind::Numeric | Kind::Geo => FieldIndex::Numbers(Numbers::default()),
            Kind::Vector(options) => FieldIndex::Vectors(Box::new(Vectors::new(options))),
        });
        Self {
            documents: Vec::new(),
            free: Vec::new(),
            ids: HashMap::new(),
            valid: RoaringBitmap::new(),
            fields: fields.collect(),
            present: vec![RoaringBitmap::new(); definition.fields.len()],
            total_length: 0,
            key_deadlines: BTreeSet::new(),
            field_deadlines: BTreeSet::new(),
            key_bytes: 0,
            last_failure: String::new(),
            generation: 0,
            is_complete: false,
            definition,
        }
    }

    /// The generation of the last changes, if it has all documents of that generation.
    pub fn complete_generation(&self) -> Option<u32> {
        self.is_complete.then_some(self.generation)
    }

    /// `progress` is called now and then, with the number of changes that are left.
    pub fn apply(&mut self, changes: Changes, mut progress: impl FnMut(&Self, usize)) {
        let was_complete = self.complete_generation() == Some(changes.generation);
        (self.generation, self.is_complete) = (changes.generation, changes.is_complete);
        let count = changes.documents.len();
        for (done, (key, document)) in changes.documents.into_iter().enumerate() {
            if done % PROGRESS_EVERY == PROGRESS_EVERY - 1 {
                progress(self, count - done);
            }
            match document {
                Some(SharedDocument { value, deadline }) => {
                    self.put(
                        &key,
                        Content {
                            value,
                            as_of: Timestamp(0),
                        },
                        deadline,
                    );
                }
                None => self.remove(&key),
            }
        }
        if self.is_complete && !was_complete {
            self.remove_unlisted();
        } else if self.is_complete && self.ids.len() * SPARSE_RATIO < self.documents.len() {
            self.rebuild();
        }
    }

    /// Whether [`Index::expire`] has work.
    pub fn has_expired(&self, clock: Clock) -> bool {
        due(&self.key_deadlines, clock.shard)
            .or(due(&self.field_deadlines, clock.wall))
            .is_some()
    }

    /// Removes the keys and hash fields that have expired. The keyspace may keep them for longer.
    pub fn expire(&mut self, clock: Clock) {
        while let Some(id) = due(&self.key_deadlines, clock.shard) {
            self.remove(&self.document(id).key.clone());
        }
        while let Some(id) = due(&self.field_deadlines, clock.wall) {
            let document = self.document(id);
            let content = Content {
                as_of: clock.wall,
                ..document.content.clone()
            };
            self.put(&document.key.clone(), content, document.deadline);
        }
    }

    /// Does a few milliseconds of the work on vector graphs. Searches are correct without it, but slower.
    pub fn maintain(&mut self) {
        for field in &mut self.fields {
            match field {
                FieldIndex::Vectors(vectors) if vectors.backlog() > 0 => return vectors.maintain(),
                _ => {}
            }
        }
    }

    pub fn summary(&self) -> Summary {
        let mut summary = Summary {
            documents: self.valid.len(),
            failures: self.ids.len() as u64 - self.valid.len(),
            last_failure: self.last_failure.clone(),
            ..Summary::default()
        };
        let mut bytes = self.documents.capacity() * size_of::<Option<Document>>()
            + self.free.capacity() * size_of::<DocId>()
            + self.ids.capacity() * (size_of::<(Arc<[u8]>, DocId)>() + 4)
            + (self.key_deadlines.len() + self.field_deadlines.len()) * TREE_ENTRY_BYTES
            + self.key_bytes;
        for field in &self.fields {
            match field {
                FieldIndex::Terms(terms) => bytes += terms.bytes(),
                FieldIndex::Numbers(numbers) => bytes += numbers.bytes(),
                FieldIndex::Vectors(vectors) => {
                    summary.vector_bytes += vectors.bytes() as u64;
                    summary.vector_backlog += vectors.backlog();
                }
            }
        }
        Summary {
            bytes: bytes as u64 + summary.vector_bytes,
            ..summary
        }
    }

    pub(crate) fn document(&self, id: DocId) -> &Document {
        self.documents[id as usize]
            .as_ref()
            .expect("a number in use")
    }

    fn put(&mut self, key: &[u8], content: Content, deadline: Option<Timestamp>) {
        if !content.belongs_to(&self.definition) {
            return self.remove(key);
        }
        let known = self.ids.get(key).copied();
        let id = known.or_else(|| self.free.pop()).unwrap_or_else(|| {
            self.documents.push(None);
            self.documents.len() as DocId - 1
        });
        let old = self.documents[id as usize].take();
        let key = old
            .as_ref()
            .map_or_else(|| key.into(), |old| old.key.clone());
        if known.is_none() {
            self.key_bytes += allocation_bytes(key.len()) + SHARING_BYTES;
            self.ids.insert(key.clone(), id);
        }
        let is_same = |old: &&Document| {
            Arc::ptr_eq(&old.content.value, &content.value) && old.content.as_of == content.as_of
        };
        let length = match old.as_ref().filter(is_same) {
            Some(old) => old.length,
            None => self.replace_values(id, old.as_ref(), Some(&content)),
        };
        self.forget_deadlines(id, old.as_ref());
        self.key_deadlines.extend(deadline.map(|at| (at, id)));
        self.field_deadlines
            .extend(content.field_deadline().map(|at| (at, id)));
        let generation = self.generation;
        self.documents[id as usize] = Some(Document {
            key,
            content,
            deadline,
            generation,
            length,
        });
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(id) = self.ids.remove(key) {
            let old = self.documents[id as usize].take();
            self.replace_values(id, old.as_ref(), None);
            self.forget_deadlines(id, old.as_ref());
            self.key_bytes -= allocation_bytes(key.len()) + SHARING_BYTES;
            self.free.push(id);
        }
    }

    fn forget_deadlines(&mut self, id: DocId, old: Option<&Document>) {
        if let Some(at) = old.and_then(|it| it.deadline) {
            self.key_deadlines.remove(&(at, id));
        }
        if let Some(at) = old.and_then(|it| it.content.field_deadline()) {
            self.field_deadlines.remove(&(at, id));
        }
    }

    /// Updates the fields whose values differ. Returns the document's new length.
    fn replace_values(&mut self, id: DocId, old: Option<&Document>, new: Option<&Content>) -> u32 {
        let definition = self.definition.clone();
        let mut length = old.map_or(0, |it| it.length);
        let old = old.and_then(|it| it.content.all_values(&definition).ok());
        let new = new.and_then(|it| {
            it.all_values(&definition)
                .map_err(|reason| self.last_failure = reason)
                .ok()
        });
        _ = if new.is_some() {
            self.valid.insert(id)
        } else {
            self.valid.remove(id)
        };
        self.total_length -= u64::from(length);
        for at in 0..self.fields.len() {
            let [old, new] =
                [&old, &new].map(|values| values.as_ref().map_or(&Values::Missing, |it| &it[at]));
            if old != new {
                length -= self.change_field(at, id, old, false);
                length += self.change_field(at, id, new, true);
            }
        }
        self.total_length += u64::from(length);
        length
    }

    /// Adds or removes the values of one field. Returns the number of their terms.
    fn change_field(&mut self, at: usize, id: DocId, values: &Values, adds: bool) -> u32 {
        let field = &self.definition.fields[at];
        if field.has("NOINDEX") || *values == Values::Missing {
            return 0;
        }
        if field.has("INDEXMISSING") {
            _ = if adds {
                self.present[at].insert(id)
            } else {
                self.present[at].remove(id)
            };
        }
        match (&mut self.fields[at], values) {
            (FieldIndex::Terms(terms), Values::Strings(strings)) => {
                let mut counts: BTreeMap<Vec<u8>, u32> = BTreeMap::new();
                let is_text = matches!(field.kind, Kind::Text { .. });
                for text in strings {
                    for_each_token(&self.definition, field, text, |it| {
                        *counts.entry(it).or_default() += u32::from(is_text)
                    });
                }
                for (term, count) in &counts {
                    match adds {
                        true => terms.insert(term, id, *count),
                        false => terms.remove(term, id),
                    }
                }
                return counts.values().sum();
            }
            (FieldIndex::Numbers(numbers), Values::Numbers(list)) => numbers.change(id, list, adds),
            (FieldIndex::Numbers(numbers), Values::Points(points)) => {
                numbers.change(id, &points.iter().map(|it| it.1).collect::<Vec<_>>(), adds);
            }
            (FieldIndex::Vectors(vectors), Values::Vector(vector)) if adds => {
                vectors.insert(id, vector)
            }
            (FieldIndex::Vectors(vectors), _) => vectors.remove(id),
            _ => unreachable!("values are read by the type of their field"),
        }
        0
    }

    fn remove_unlisted(&mut self) {
        let unlisted = self
            .documents
            .iter()
            .flatten()
            .filter(|it| it.generation != self.generation);
        let keys: Vec<Arc<[u8]>> = unlisted.map(|it| it.key.clone()).collect();
        match (self.ids.len() - keys.len()) * SPARSE_RATIO < self.documents.len() {
            true => self.rebuild(),
            false => keys.iter().for_each(|key| self.remove(key)),
        }
    }

    /// Starts over with the listed documents, which frees the memory of all others.
    fn rebuild(&mut self) {
        let (generation, is_complete) = (self.generation, self.is_complete);
        let new = Self {
            generation,
            is_complete,
            ..Self::new(self.definition.clone())
        };
        for old in std::mem::replace(self, new).documents.into_iter().flatten() {
            if old.generation == generation {
                self.put(&old.key, old.content, old.deadline);
            }
        }
    }
}

/// As in the keyspace, a key or field is still alive in the millisecond of its deadline.
fn due(deadlines: &BTreeSet<(Timestamp, DocId)>, now: Timestamp) -> Option<DocId> {
    deadlines.first().filter(|it| it.0 < now).map(|it| it.1)
}

//! One index over the documents of one worker. It keeps a reference to each document's value, so a query needs no
//! access to the keyspace, and a removal can tell what the document had added.

pub mod numbers;
pub mod terms;
pub mod vectors;
mod view;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ringfort_cluster::slot::slot_of;
use ringfort_cluster::{Slot, SlotSet};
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
use view::Scope;
pub use view::View;

/// An index is rebuilt when fewer than one in this many of its document numbers are in use.
const SPARSE_RATIO: usize = 4;
/// The reference counts of a key and of a value, and the second box of a shared value.
const SHARING_BYTES: usize = 64;
/// An entry of a `BTreeSet` of pairs, in nodes that are two thirds full.
const TREE_ENTRY_BYTES: usize = 26;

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
    slot: Slot,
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
    key_deadlines: BTreeSet<(Timestamp, DocId)>,
    field_deadlines: BTreeSet<(Timestamp, DocId)>,
    key_bytes: usize,
    last_failure: String,
    /// The documents that no query sees.
    hidden: RoaringBitmap,
    /// The slots of the groups that were queried. They do not overlap.
    scopes: Vec<Scope>,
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
            key_deadlines: BTreeSet::new(),
            field_deadlines: BTreeSet::new(),
            key_bytes: 0,
            last_failure: String::new(),
            hidden: RoaringBitmap::new(),
            scopes: Vec::new(),
            definition,
        }
    }

    /// Sets the value of a key. `None` is a key that is no longer a document.
    pub fn set(&mut self, key: &[u8], document: Option<SharedDocument>) {
        match document {
            Some(SharedDocument { value, deadline }) => {
                let as_of = Timestamp(0);
                self.put(key, Content { value, as_of }, deadline);
            }
            None => self.remove(key),
        }
    }

    /// Hides the documents in these slots, whose keys were replaced or have left. One that is set to the same value again
    /// is not indexed again.
    pub fn hide(&mut self, slots: &SlotSet) {
        if !slots.is_empty() {
            self.scopes.retain(|it| !it.slots.overlaps(slots));
            self.hidden |= self.documents_in(slots);
        }
    }

    pub fn has_hidden(&self) -> bool {
        !self.hidden.is_empty()
    }

    /// Frees up to `count_max` hidden documents, or all of them if few others are left.
    pub fn free_hidden(&mut self, count_max: usize) {
        let visible = self.ids.len() - self.hidden.len() as usize;
        if visible * SPARSE_RATIO < self.documents.len() {
            return self.rebuild();
        }
        for id in self.hidden.iter().take(count_max).collect::<Vec<_>>() {
            self.remove(&self.document(id).key.clone());
        }
    }

    /// Whether [`Index::prepare`] has no work.
    pub fn is_prepared(&self, slots: &SlotSet, clock: Clock) -> bool {
        let keys = self.due(&self.key_deadlines, slots, clock.shard);
        let fields = self.due(&self.field_deadlines, slots, clock.wall);
        self.scope(slots).is_some() && keys.chain(fields).next().is_none()
    }

    /// Makes a [view](Index::view) of a group's slots possible, and removes their keys and hash fields that have expired by
    /// its clock. The keyspace may keep them for longer.
    pub fn prepare(&mut self, slots: &SlotSet, clock: Clock) {
        for id in Vec::from_iter(self.due(&self.key_deadlines, slots, clock.shard)) {
            self.remove(&self.document(id).key.clone());
        }
        for id in Vec::from_iter(self.due(&self.field_deadlines, slots, clock.wall)) {
            let document = self.document(id);
            let content = Content {
                as_of: clock.wall,
                ..document.content.clone()
            };
            self.put(&document.key.clone(), content, document.deadline);
        }
        self.add_scope(slots);
    }

    /// As in the keyspace, a key or field is still alive in the millisecond of its deadline.
    fn due<'a>(
        &'a self,
        deadlines: &'a BTreeSet<(Timestamp, DocId)>,
        slots: &'a SlotSet,
        now: Timestamp,
    ) -> impl Iterator<Item = DocId> + 'a {
        let due = deadlines.range(..(now, 0)).map(|it| it.1);
        due.filter(|id| slots.contains(self.document(*id).slot) && !self.hidden.contains(*id))
    }

    fn documents_in(&self, slots: &SlotSet) -> RoaringBitmap {
        let is_inside =
            |it: &Option<Document>| it.as_ref().is_some_and(|it| slots.contains(it.slot));
        let inside = (0..).zip(&self.documents).filter(|it| is_inside(it.1));
        RoaringBitmap::from_sorted_iter(inside.map(|it| it.0)).expect("the numbers ascend")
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
        let documents = self.valid.difference_len(&self.hidden);
        let mut summary = Summary {
            documents,
            failures: self.ids.len() as u64 - self.hidden.len() - documents,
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
        self.leave_scope(id, old.as_ref());
        self.documents[id as usize] = Some(Document {
            slot: slot_of(&key),
            key,
            content,
            deadline,
            length,
        });
        self.enter_scope(id);
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(id) = self.ids.remove(key) {
            let old = self.documents[id as usize].take();
            self.replace_values(id, old.as_ref(), None);
            self.forget_deadlines(id, old.as_ref());
            self.leave_scope(id, old.as_ref());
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
        for at in 0..self.fields.len() {
            let [old, new] =
                [&old, &new].map(|values| values.as_ref().map_or(&Values::Missing, |it| &it[at]));
            if old != new {
                length -= self.change_field(at, id, old, false);
                length += self.change_field(at, id, new, true);
            }
        }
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

    /// Starts over with the visible documents, which frees the memory of all others.
    fn rebuild(&mut self) {
        let old = std::mem::replace(self, Self::new(self.definition.clone()));
        for (id, document) in (0..).zip(old.documents) {
            if let Some(it) = document.filter(|_| !old.hidden.contains(id)) {
                self.put(&it.key, it.content, it.deadline);
            }
        }
    }
}

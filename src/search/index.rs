//! One index over the documents of one worker. It keeps a reference to each document's value, so a query needs no
//! access to the keyspace, and a removal can tell what the document had added.

pub mod numbers;
mod summary;
pub mod terms;
pub mod vectors;
mod view;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::slot::slot_of;
use ringfort_cluster::{Slot, SlotSet};
use ringfort_store::memory::allocation_bytes;
use ringfort_store::{SharedDocument, Timestamp};
use roaring::RoaringBitmap;

use crate::definition::{Definition, Kind};
use crate::document::{Content, Values};
use crate::language::Language;
use crate::text::for_each_token;
use crate::DocId;
use numbers::Numbers;
pub use summary::Summary;
pub(crate) use summary::{Failures, Figure};
use terms::{Frequencies, Terms};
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
    /// How many fields the definition had when it was indexed.
    fields: u16,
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
    /// For each field, the documents whose first invalid value is in it.
    invalid: Vec<RoaringBitmap>,
    /// For FT.INFO. Its owner adds to it.
    pub indexing_time: Duration,
    /// The documents that no query sees.
    hidden: RoaringBitmap,
    outdated: RoaringBitmap,
    /// The slots of the groups that were queried. They do not overlap.
    scopes: Vec<Scope>,
}

impl Index {
    pub fn new(definition: Arc<Definition>) -> Self {
        let mut index = Self {
            documents: Vec::new(),
            free: Vec::new(),
            ids: HashMap::new(),
            valid: RoaringBitmap::new(),
            fields: Vec::new(),
            present: Vec::new(),
            key_deadlines: BTreeSet::new(),
            field_deadlines: BTreeSet::new(),
            key_bytes: 0,
            invalid: Vec::new(),
            indexing_time: Duration::ZERO,
            hidden: RoaringBitmap::new(),
            outdated: RoaringBitmap::new(),
            scopes: Vec::new(),
            definition: definition.clone(),
        };
        index.extend(definition);
        index
    }

    /// Adopts a definition that [extends](Definition::extends) its own. All documents are then outdated.
    pub fn extend(&mut self, definition: Arc<Definition>) {
        let added = &definition.fields[self.fields.len()..];
        self.fields
            .extend(added.iter().map(|field| match field.kind {
                Kind::Tag { .. } | Kind::Text { .. } => {
                    FieldIndex::Terms(Terms::new(&definition, field))
                }
                Kind::Numeric | Kind::Geo => FieldIndex::Numbers(Numbers::default()),
                Kind::Vector(options) => FieldIndex::Vectors(Box::new(Vectors::new(options))),
            }));
        self.present.resize(self.fields.len(), RoaringBitmap::new());
        self.invalid.resize(self.fields.len(), RoaringBitmap::new());
        self.definition = definition;
        self.outdated = self.valid.clone();
    }

    /// The number of documents that lack fields. Queries must wait until there are none.
    pub fn outdated(&self) -> u64 {
        self.outdated.len()
    }

    /// Indexes the further fields of up to this many outdated documents.
    pub fn update_outdated(&mut self, count_max: usize) {
        for id in Vec::from_iter(self.outdated.iter().take(count_max)) {
            self.outdated.remove(id);
            // A hidden one gets them if it is set again.
            if !self.hidden.contains(id) {
                let it = self.document(id);
                self.put(&it.key.clone(), it.content.clone(), it.deadline);
            }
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
        self.scope(slots).is_some() && !self.has_expired(slots, clock)
    }

    fn has_expired(&self, slots: &SlotSet, clock: Clock) -> bool {
        let keys = self.due(&self.key_deadlines, slots, clock.shard);
        let fields = self.due(&self.field_deadlines, slots, clock.wall);
        keys.chain(fields).next().is_some()
    }

    /// Makes a [view](Index::view) of a group's slots possible, and removes their keys and hash fields that have expired by
    /// its clock. The keyspace may keep them for longer. Returns whether there were any.
    pub fn prepare(&mut self, slots: &SlotSet, clock: Clock) -> bool {
        let has_expired = self.has_expired(slots, clock);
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
        has_expired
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
            // Unused capacity counts against maxmemory, so it does not double.
            if self.documents.len() == self.documents.capacity() {
                self.documents.reserve_exact(self.documents.len() / 8 + 4);
            }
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
            Arc::ptr_eq(&old.content.value, &content.value)
                && old.content.as_of == content.as_of
                && usize::from(old.fields) == self.fields.len()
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
            fields: self.fields.len() as u16,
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
        self.outdated.remove(id);
        let old_fields = &definition.fields[..old.map_or(0, |it| it.fields.into())];
        let old = old.map(|it| &it.content);
        let languages =
            [old, new].map(|it| it.map(|it| it.language(&definition)).unwrap_or_default());
        let [old, new] = [(old, old_fields), (new, &definition.fields)]
            .map(|(it, fields)| it.map(|it| it.all_values(fields)));
        let old = old.and_then(|it| it.map_err(|at| self.invalid[at].remove(id)).ok());
        let new = new.and_then(|it| it.map_err(|at| self.invalid[at].insert(id)).ok());
        _ = if new.is_some() {
            self.valid.insert(id)
        } else {
            self.valid.remove(id)
        };
        for at in 0..self.fields.len() {
            let [old, new] = [&old, &new].map(|values| {
                values
                    .as_ref()
                    .and_then(|it| it.get(at))
                    .unwrap_or(&Values::Missing)
            });
            if old != new || languages[0] != languages[1] && definition.fields[at].stems() {
                length -= self.change_field(at, id, old, languages[0], false);
                length += self.change_field(at, id, new, languages[1], true);
            }
        }
        length
    }

    /// Adds or removes the values of one field. Returns the number of their terms.
    fn change_field(
        &mut self,
        at: usize,
        id: DocId,
        values: &Values,
        language: Language,
        adds: bool,
    ) -> u32 {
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
                let mut counts = Frequencies::new();
                let is_text = matches!(field.kind, Kind::Text { .. });
                for text in strings {
                    for_each_token(&self.definition, field, text, |it| {
                        *counts.entry(it).or_default() += u32::from(is_text)
                    });
                }
                terms.change(id, &counts, language, adds);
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
        self.indexing_time = old.indexing_time;
        for (id, document) in (0..).zip(old.documents) {
            if let Some(it) = document.filter(|_| !old.hidden.contains(id)) {
                self.put(&it.key, it.content, it.deadline);
            }
        }
    }
}

//! Restricts an index to the documents of given slots. A query sees only the slots of the groups that it was asked for.

use std::borrow::Cow;

use ringfort_cluster::SlotSet;
use roaring::RoaringBitmap;

use super::{Document, Index};
use crate::DocId;

/// The visible documents of one group. Writes keep it up to date, so that a query need not visit them all.
pub(super) struct Scope {
    pub slots: SlotSet,
    valid: RoaringBitmap,
    invalid: RoaringBitmap,
    total_length: u64,
}

/// The documents of some groups.
pub struct View<'a> {
    pub(crate) index: &'a Index,
    /// Those without invalid values.
    pub(crate) valid: Cow<'a, RoaringBitmap>,
    pub(crate) total_length: u64,
    pub(super) invalid: Vec<Cow<'a, RoaringBitmap>>,
}

impl View<'_> {
    /// Leaves out the documents with these keys, also from the statistics.
    pub fn remove(&mut self, keys: &[Vec<u8>]) {
        for &id in keys.iter().filter_map(|it| self.index.ids.get(&it[..])) {
            if self.valid.contains(id) {
                self.valid.to_mut().remove(id);
                self.total_length -= u64::from(self.index.document(id).length);
            } else if let Some(invalid) = self.invalid.iter_mut().find(|it| it.contains(id)) {
                invalid.to_mut().remove(id);
            }
        }
    }
}

impl Index {
    /// # Panics
    /// Unless each of the slot sets is [prepared](Index::prepare).
    pub fn view<'s>(&self, groups: impl IntoIterator<Item = &'s SlotSet>) -> View<'_> {
        let mut view = View {
            index: self,
            valid: Cow::default(),
            total_length: 0,
            invalid: Vec::new(),
        };
        for slots in groups {
            let scope = self.scope(slots).expect("the slots were prepared");
            match view.valid.is_empty() {
                true => view.valid = Cow::Borrowed(&scope.valid),
                false => *view.valid.to_mut() |= &scope.valid,
            }
            view.total_length += scope.total_length;
            view.invalid.push(Cow::Borrowed(&scope.invalid));
        }
        view
    }

    pub(super) fn scope(&self, slots: &SlotSet) -> Option<&Scope> {
        self.scopes.iter().find(|it| it.slots == *slots)
    }

    pub(super) fn add_scope(&mut self, slots: &SlotSet) {
        if self.scope(slots).is_some() {
            return;
        }
        self.scopes.retain(|it| !it.slots.overlaps(slots));
        let visible = self.documents_in(slots) - &self.hidden;
        let lengths = visible.iter().map(|id| u64::from(self.document(id).length));
        self.scopes.push(Scope {
            slots: slots.clone(),
            total_length: lengths.sum(),
            invalid: &visible - &self.valid,
            valid: &visible & &self.valid,
        });
    }

    pub(super) fn enter_scope(&mut self, id: DocId) {
        let &Document { slot, length, .. } = self.document(id);
        if let Some(scope) = self.scopes.iter_mut().find(|it| it.slots.contains(slot)) {
            match self.valid.contains(id) {
                true => scope.valid.insert(id),
                false => scope.invalid.insert(id),
            };
            scope.total_length += u64::from(length);
        }
    }

    /// Takes a replaced or removed document out of its scope, or out of the hidden ones.
    pub(super) fn leave_scope(&mut self, id: DocId, old: Option<&Document>) {
        let was_hidden = self.hidden.remove(id);
        let Some(old) = old.filter(|_| !was_hidden) else {
            return;
        };
        if let Some(scope) = self
            .scopes
            .iter_mut()
            .find(|it| it.slots.contains(old.slot))
        {
            scope.valid.remove(id);
            scope.invalid.remove(id);
            scope.total_length -= u64::from(old.length);
        }
    }
}

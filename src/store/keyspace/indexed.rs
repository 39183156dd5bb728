//! What search indexes need from a database: the keys that have changed, their values, and a place in the memory
//! accounting. This is not replicated data. Knows nothing of the indexes themselves.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;

use super::Keyspace;
use crate::table::TableSegment;
use crate::{KeyScope, Timestamp, Value, ValueRef};

/// With this many changed keys, the tracker asks to be emptied.
const CHANGES_WANTED_MAX: usize = 1024;

/// A hash or a JSON document. It is shared with its key, so the next write copies it.
#[derive(Clone, Debug)]
pub struct SharedDocument {
    pub value: Arc<Value>,
    pub deadline: Option<Timestamp>,
}

/// Dropped whenever all keys are removed or replaced, so its absence tells the indexes to start over. It follows the keys
/// through divisions and joins.
#[derive(Clone)]
pub(crate) struct IndexTracker {
    covers: KeyScope,
    /// The numbers under which the indexes know these keys. There are several after a join.
    tokens: Vec<u64>,
    /// May have duplicates, and keys that a division has taken away.
    changed: Vec<Box<[u8]>>,
    is_full: Arc<AtomicBool>,
    /// The size of the indexes, and that of the entries from which they were built.
    index_bytes: usize,
    basis_bytes: usize,
}

impl IndexTracker {
    #[inline(never)]
    pub(super) fn note(&mut self, key: &[u8]) {
        if (self.covers)(key) && self.changed.last().is_none_or(|last| **last != *key) {
            self.changed.push(key.into());
            if self.changed.len() == CHANGES_WANTED_MAX {
                self.is_full.store(true, Relaxed);
            }
        }
    }

    /// The tracker for the keys of both. There is none unless they have recorded for the same indexes.
    pub(super) fn joined(mut self: Box<Self>, other: Self) -> Option<Box<Self>> {
        self.tokens.extend(other.tokens);
        self.changed.extend(other.changed);
        self.index_bytes += other.index_bytes;
        self.basis_bytes += other.basis_bytes;
        Arc::ptr_eq(&self.covers, &other.covers).then_some(self)
    }

    /// The part of the indexes that `entry_bytes` account for. It shrinks as soon as keys are removed, before the indexes
    /// have caught up, because eviction would otherwise remove too many.
    pub(super) fn share_of(&self, entry_bytes: usize) -> usize {
        let share = entry_bytes as f64 / self.basis_bytes.max(1) as f64;
        (self.index_bytes as f64 * share.min(1.0)) as usize
    }
}

impl Keyspace {
    /// Records changes of the keys that `covers` selects, and sets `is_full` when many have been recorded.
    pub fn track_for_indexes(&mut self, token: u64, covers: KeyScope, is_full: Arc<AtomicBool>) {
        match &mut self.indexed {
            Some(tracker) => (tracker.tokens, tracker.covers) = (vec![token], covers),
            None => {
                self.indexed = Some(Box::new(IndexTracker {
                    covers,
                    tokens: vec![token],
                    changed: Vec::new(),
                    is_full,
                    index_bytes: 0,
                    basis_bytes: 0,
                }));
            }
        }
    }

    pub fn stop_tracking_for_indexes(&mut self) {
        self.indexed = None;
    }

    /// The tokens of [`Keyspace::track_for_indexes`] since which all changes of its keys were recorded.
    pub fn index_tokens(&self) -> &[u64] {
        self.indexed.as_ref().map_or(&[], |it| &it.tokens)
    }

    /// How many changes are recorded. `None` if all keys may have changed, and nothing is being recorded.
    pub fn indexed_changes(&self) -> Option<usize> {
        self.indexed.as_ref().map(|it| it.changed.len())
    }

    pub fn take_indexed_changes(&mut self) -> Vec<Box<[u8]>> {
        let changed = self.indexed.as_mut().map(|it| &mut it.changed);
        changed.map(std::mem::take).unwrap_or_default()
    }

    /// Counts the memory of the indexes in [`Keyspace::bytes`]. `basis_bytes` is [`Keyspace::entry_bytes`] as of the
    /// last change that they include.
    pub fn set_index_bytes(&mut self, index_bytes: usize, basis_bytes: usize) {
        if let Some(tracker) = &mut self.indexed {
            (tracker.index_bytes, tracker.basis_bytes) = (index_bytes, basis_bytes);
        }
    }

    /// Bytes of the keys and their values.
    pub fn entry_bytes(&self) -> usize {
        self.entry_bytes.total()
    }

    /// The hash or JSON document at `key`, even if it has expired, with the expiry times that clients see.
    pub fn share_document(&mut self, key: &[u8]) -> Option<SharedDocument> {
        let (place, _) = self.table.find(self.hash(key), key)?;
        let entry = self.table.entry_mut(place);
        let deadline = entry.deadline().map(|at| self.limits.shown_deadline(at));
        let value = entry.boxed_mut().filter(|it| is_document(it))?;
        if let Some(value) = self.limits.shown_value(value.as_value_ref()).map(Arc::new) {
            return Some(SharedDocument { value, deadline });
        }
        value.share();
        let Value::Shared(value) = value else {
            unreachable!("it was just shared")
        };
        let value = value.clone();
        Some(SharedDocument { value, deadline })
    }

    /// Lists the tracked documents of at least `ranges` segments, from the hash `cursor` on. Returns the hash at which to
    /// continue, or `None` at the end. A key may be listed more than once.
    pub fn list_documents(
        &self,
        mut cursor: u64,
        ranges: usize,
        keys: &mut Vec<Box<[u8]>>,
    ) -> Option<u64> {
        let tracker = self.indexed.as_ref()?;
        for _ in 0..ranges {
            let range = self.table.range_from(cursor)?;
            range.segments().for_each(TableSegment::expect_entries);
            for entry in range.segments().flat_map(TableSegment::entries) {
                if (tracker.covers)(entry.key()) && entry.boxed().is_some_and(is_document) {
                    keys.push(entry.key().into());
                }
            }
            cursor = range.next?;
        }
        Some(cursor)
    }
}

fn is_document(value: &Value) -> bool {
    matches!(value.as_value_ref(), ValueRef::Hash(_) | ValueRef::Json(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Databases, Deadline, Hash, Limits};

    const NOW: Timestamp = Timestamp(1_000);

    fn tracked() -> Databases {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        let covers = Arc::new(|key: &[u8]| key.starts_with(b"doc"));
        databases
            .keyspace_mut(0)
            .track_for_indexes(7, covers, Arc::default());
        databases
    }

    fn set_field(keyspace: &mut Keyspace, key: &[u8], value: &[u8]) {
        let mut hash = keyspace.edit_or_default::<Hash>(key, NOW).unwrap();
        hash.set(b"f", value, &Limits::default());
    }

    #[test]
    fn a_shared_document_keeps_its_value_when_the_key_changes() {
        let mut databases = tracked();
        let keyspace = databases.keyspace_mut(0);
        set_field(keyspace, b"doc", b"old");
        keyspace.set_str(b"other", b"v", Deadline::None, NOW);
        assert_eq!(keyspace.take_indexed_changes(), [Box::from(&b"doc"[..])]);
        let shared = keyspace.share_document(b"doc").unwrap();
        set_field(keyspace, b"doc", b"new");
        let ValueRef::Hash(hash) = shared.value.as_value_ref() else {
            panic!("not a hash")
        };
        assert_eq!(hash.get(b"f").unwrap().to_vec(), b"old");
        assert_eq!(keyspace.indexed_changes(), Some(1));
    }

    #[test]
    fn a_change_of_all_keys_ends_the_tracking() {
        let changes: [fn(&mut Databases); 4] = [
            Databases::clear,
            |it| it.swap(0, 1),
            |it| drop(it.take_keys()),
            |it| it.absorb(Databases::new(2, (1, 2), Limits::default()), 0, None),
        ];
        for change in changes {
            let mut databases = tracked();
            change(&mut databases);
            assert!(databases.iter().all(|it| it.indexed_changes().is_none()));
        }
    }

    #[test]
    fn tracking_follows_the_keys_through_a_division_and_a_join() {
        let mut parent = tracked();
        parent.begin_sorting(Arc::new(|key| key == b"doc2"));
        let mut child = parent.split_off();
        set_field(parent.keyspace_mut(0), b"doc1", b"v");
        set_field(child.keyspace_mut(0), b"doc2", b"v");
        child.absorb(parent.take_keys(), 0, None);
        assert_eq!(child.keyspace(0).index_tokens(), [7, 7]);
        let changed = child.keyspace_mut(0).take_indexed_changes();
        assert_eq!(changed, [b"doc2", b"doc1"].map(|it| Box::from(&it[..])));

        child.absorb(tracked(), 0, None);
        assert_eq!(
            child.keyspace(0).indexed_changes(),
            None,
            "those keys are in other indexes"
        );
    }

    #[test]
    fn index_memory_shrinks_with_the_keys_but_does_not_grow_with_them() {
        let mut databases = tracked();
        let keyspace = databases.keyspace_mut(0);
        [b"doc1", b"doc2"]
            .iter()
            .for_each(|key| set_field(keyspace, *key, b"v"));
        keyspace.set_index_bytes(1 << 20, keyspace.entry_bytes());
        keyspace.set_str(b"large", &[0; 100_000], Deadline::None, NOW);
        assert!((1_148_576..1_200_000).contains(&keyspace.bytes()));
        assert!(keyspace.remove(b"large", NOW) && keyspace.remove(b"doc1", NOW));
        assert!((1 << 19..550_000).contains(&keyspace.bytes()));
    }
}

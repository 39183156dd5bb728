//! Values that are detached from their key to be moved or copied, with everything that OBJECT ENCODING shows of them.

use std::sync::Arc;

use bytes::Bytes;

use super::{Deadline, Keyspace};
use crate::entry::{KeyEntry, KeyMarks};
use crate::value::canonical_int;
use crate::{StrRef, Timestamp, Value, ValueRef};

/// A larger value is shared instead of copied when a command works on it in another keyspace.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// A value with the metadata of its key.
#[derive(Clone, Debug)]
pub struct DetachedValue {
    pub value: Value,
    pub form: StringForm,
    pub deadline: Option<Timestamp>,
    /// See [`KeyMarks`].
    pub item_flags: u64,
}

/// A string's representation, for the cases in which its bytes do not determine it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StringForm {
    /// The form in which [`Keyspace::set_str`] stores these bytes. Also used for all containers.
    Natural,
    /// Stored as bytes, although they parse as an integer (INCRBYFLOAT).
    Bytes,
    /// Edited in place, and therefore `raw` whatever its length (APPEND, SETRANGE).
    Raw,
}

impl DetachedValue {
    /// Its key's metadata, without a version.
    pub fn marks(&self) -> KeyMarks {
        KeyMarks {
            deadline: self.deadline,
            item_flags: self.item_flags,
            version: 0,
        }
    }

    /// Makes a large value shared, so that it can be passed on without a copy.
    pub fn share(&mut self) {
        share_large(&mut self.value);
    }
}

fn share_large(value: &mut Value) {
    if value.total_bytes() > COPIED_BYTES_MAX {
        value.share();
    }
}

impl StringForm {
    fn of(entry: &KeyEntry) -> StringForm {
        match entry.value() {
            ValueRef::Str(StrRef::Bytes(_)) if entry.is_raw() => StringForm::Raw,
            ValueRef::Str(StrRef::Bytes(bytes)) if canonical_int(bytes).is_some() => {
                StringForm::Bytes
            }
            _ => StringForm::Natural,
        }
    }
}

impl Keyspace {
    /// A copy of the value of `key`, without counting a hit or recording an access. A large value that is already
    /// shared only gets another reference.
    pub fn held(&self, key: &[u8], now: Timestamp) -> Option<DetachedValue> {
        let entry = self.find_live(key, now)?;
        let value = match entry.boxed() {
            // A small value is shared only with a search index.
            Some(Value::Shared(value)) if value.total_bytes() > COPIED_BYTES_MAX => {
                Value::Shared(value.clone())
            }
            _ => entry.value().to_value(),
        };
        Some(DetachedValue {
            value,
            form: StringForm::of(entry),
            deadline: entry.deadline(),
            item_flags: entry.item_flags(),
        })
    }

    /// Like [`Keyspace::held`], for a command that runs in another keyspace. A large value is made shared first.
    pub fn lend(&mut self, key: &[u8], now: Timestamp) -> Option<DetachedValue> {
        if self.is_empty() {
            return None;
        }
        let found = self.table.find(self.hash(key), key);
        let (place, _) = found.filter(|(_, entry)| !self.has_expired(entry, now))?;
        self.table.entry_mut(place).boxed_mut().map(share_large);
        self.held(key, now)
    }

    /// Lends a key to a snapshot, with its version and access history, unless that has it already. `added` gets its value.
    pub fn lend_to(
        &mut self,
        snapshot: &mut Keyspace,
        key: &[u8],
        now: Timestamp,
        added: impl FnOnce(&Value),
    ) {
        if snapshot.contains(key, now) {
            return;
        }
        if let Some(held) = self.lend(key, now) {
            added(&held.value);
            snapshot.set_held(key, held, now);
            snapshot.set_access_of(key, self.access_of(key, now).unwrap_or_default(), now);
            snapshot.set_version(key, self.marks(key, now).version);
        }
    }

    /// An empty keyspace with this one's settings, in which a command behaves the same on lent values as it would here.
    pub fn elsewhere(&self) -> Keyspace {
        let mut keyspace = Keyspace::new((0, 0), self.limits);
        (keyspace.wall_ahead_ms, keyspace.access) = (self.wall_ahead_ms, self.access.clone());
        keyspace.access.rules.reports_reads = false;
        keyspace.shows_emptied_hashes = self.shows_emptied_hashes;
        keyspace
    }

    /// The bytes that a change of the string at `key` would have to copy, because it is shared.
    pub fn copied_to_change(&self, key: &[u8], now: Timestamp) -> usize {
        let entry = self.find_live(key, now);
        match entry.and_then(|entry| entry.boxed()) {
            Some(Value::ZeroCopy(bytes)) => bytes.len(),
            Some(Value::Shared(value)) => match value.as_value_ref() {
                ValueRef::Str(string) => string.len(),
                _ => 0,
            },
            _ => 0,
        }
    }

    /// The string at `key`, if it is stored in a shared zero-copy buffer.
    pub fn zero_copy_bytes(&self, key: &[u8], now: Timestamp) -> Option<&Bytes> {
        let entry = self.find_live(key, now)?;
        let value = match entry.boxed()? {
            Value::Shared(value) => value,
            value => value,
        };
        match value {
            Value::ZeroCopy(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// The value of `key`, if it is shared.
    pub fn shared(&self, key: &[u8], now: Timestamp) -> Option<&Arc<Value>> {
        let entry = self.find_live(key, now)?;
        match entry.boxed()? {
            Value::Shared(value) => Some(value),
            _ => None,
        }
    }

    /// Provides the value that the next command will set `key` to, so that it need not be decoded from the log.
    pub fn give(&mut self, key: Vec<u8>, held: DetachedValue) {
        self.given.insert(key, held);
    }

    /// Whether a value was provided for `key`.
    pub fn is_given(&self, key: &[u8]) -> bool {
        self.given.contains_key(key)
    }

    /// Takes the value that was provided for `key`.
    pub fn take_given(&mut self, key: &[u8]) -> Option<DetachedValue> {
        self.given.remove(key)
    }

    /// Drops the provided values, after their command has run.
    pub fn forget_given(&mut self) {
        self.given.clear();
    }

    /// The representation of the string at `key`.
    pub fn string_form(&self, key: &[u8], now: Timestamp) -> Option<StringForm> {
        let entry = self.find_live(key, now)?;
        Some(StringForm::of(entry))
    }

    /// Removes `key` and returns its value.
    pub fn take(&mut self, key: &[u8], now: Timestamp) -> Option<DetachedValue> {
        let hash = self.hash(key);
        let place = self.prepare(hash, key, now)?;
        let entry = self.unlink(hash, place);
        let (form, marks) = (StringForm::of(&entry), entry.marks());
        let inline = match entry.value() {
            ValueRef::Str(string) if entry.boxed().is_none() => Some(string.to_vec()),
            _ => None,
        };
        let boxed = entry.into_boxed();
        let value = boxed.map_or_else(|| Value::Str(inline.expect("not boxed")), |value| *value);
        Some(DetachedValue {
            value,
            form,
            deadline: marks.deadline,
            item_flags: marks.item_flags,
        })
    }

    /// Sets `key` to a detached value, replacing any existing one.
    pub fn set_held(&mut self, key: &[u8], held: DetachedValue, now: Timestamp) {
        let deadline = held.deadline.map_or(Deadline::None, Deadline::At);
        match (held.value, held.form) {
            (Value::Str(bytes), StringForm::Bytes) => {
                self.set_bytes(key, bytes, false, deadline, now);
            }
            (Value::Str(bytes), StringForm::Raw) => {
                self.set_bytes(key, bytes, true, deadline, now);
            }
            (value, _) => self.set(key, value, deadline, now),
        }
        if held.item_flags != 0 {
            self.mark_item(key, held.item_flags, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    #[test]
    fn a_string_that_moves_is_kept_as_it_was() {
        let now = Timestamp(1_000);
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        keyspace.set_str(b"int", b"12", Deadline::None, now);
        keyspace.set_bytes(b"embstr", b"12".to_vec(), false, Deadline::None, now);
        keyspace.set_bytes(b"raw", b"12".to_vec(), true, Deadline::None, now);
        for form in ["int", "embstr", "raw"] {
            let copy = keyspace.held(form.as_bytes(), now).expect("just set");
            keyspace.set_held(b"copy", copy, now);
            assert_eq!(keyspace.encoding(b"copy", now), Some(form), "copied");
            let moved = keyspace.take(form.as_bytes(), now).expect("still there");
            keyspace.set_held(b"moved", moved, now);
            assert_eq!(keyspace.encoding(b"moved", now), Some(form), "moved");
            assert!(!keyspace.contains(form.as_bytes(), now));
        }
    }

    #[test]
    fn a_long_string_and_a_deadline_move_too() {
        let now = Timestamp(1_000);
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        let until = Timestamp(5_000);
        keyspace.set_str(b"long", &[b'x'; 10_000], Deadline::At(until), now);
        let bytes = keyspace.bytes();
        let held = keyspace.take(b"long", now).expect("just set");
        keyspace.set_held(b"gone", held, now);
        assert_eq!(keyspace.deadline(b"gone", now), Some(Some(until)));
        assert_eq!(keyspace.bytes(), bytes);
    }
}

//! A value on its way from one key to another, with all that OBJECT ENCODING tells of it. Knows no commands.

use std::sync::Arc;

use bytes::Bytes;

use super::{is_due, Deadline, Keyspace};
use crate::entry::{KeyEntry, KeyMarks};
use crate::value::canonical_int;
use crate::{StrRef, Timestamp, Value, ValueRef};

/// A value that takes more is shared and not copied where a command elsewhere works on it.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// A value as its key held it.
#[derive(Clone, Debug)]
pub struct DetachedValue {
    pub value: Value,
    pub form: StringForm,
    pub deadline: Option<Timestamp>,
    /// See [`KeyMarks`].
    pub item_flags: u64,
}

/// How a string is kept, where its bytes alone do not tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StringForm {
    /// As [`Keyspace::set_str`] keeps these bytes. All containers, too.
    Natural,
    /// As bytes, although they read as an integer (INCRBYFLOAT).
    Bytes,
    /// As bytes that were edited in place: `raw` whatever their length (APPEND, SETRANGE).
    Raw,
}

impl DetachedValue {
    /// What stands beside it.
    pub fn marks(&self) -> KeyMarks {
        KeyMarks {
            deadline: self.deadline,
            item_flags: self.item_flags,
            version: 0,
        }
    }

    /// A long value is shared from now on, so that it can be handed on without a copy.
    pub fn share(&mut self) {
        share_long(&mut self.value);
    }
}

fn share_long(value: &mut Value) {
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
    /// A copy of what `key` holds, without any trace of the look. What is shared already is shared with one more.
    pub fn held(&self, key: &[u8], now: Timestamp) -> Option<DetachedValue> {
        let entry = self.find_live(key, now)?;
        let value = match entry.boxed() {
            Some(Value::Shared(value)) => Value::Shared(value.clone()),
            _ => entry.value().to_value(),
        };
        Some(DetachedValue {
            value,
            form: StringForm::of(entry),
            deadline: entry.deadline(),
            item_flags: entry.item_flags(),
        })
    }

    /// As [`Keyspace::held`], for a command that works on it elsewhere: what is long is shared from now on.
    pub fn lend(&mut self, key: &[u8], now: Timestamp) -> Option<DetachedValue> {
        if self.is_empty() {
            return None;
        }
        let found = self.table.find(self.hash(key), key);
        let (place, _) = found.filter(|(_, entry)| !is_due(entry, now))?;
        self.table.entry_mut(place).boxed_mut().map(share_long);
        self.held(key, now)
    }

    /// An empty keyspace in which a command does with what this one lends what it would do here.
    pub fn elsewhere(&self) -> Keyspace {
        let mut keyspace = Keyspace::new((0, 0), self.limits);
        (keyspace.wall_ahead_ms, keyspace.access) = (self.wall_ahead_ms, self.access.clone());
        keyspace.access.rules.reports_reads = false;
        keyspace
    }

    /// Bytes of the string at `key` that are copied when it is changed, since somebody else has them too.
    pub fn copied_to_change(&self, key: &[u8], now: Timestamp) -> usize {
        let entry = self.find_live(key, now);
        match entry.and_then(|entry| entry.boxed()) {
            Some(Value::Brought(bytes)) => bytes.len(),
            Some(Value::Shared(value)) => match value.as_value_ref() {
                ValueRef::Str(string) => string.len(),
                _ => 0,
            },
            _ => 0,
        }
    }

    /// The string at `key` where it lies in memory that others may have too.
    pub fn brought(&self, key: &[u8], now: Timestamp) -> Option<&Bytes> {
        let entry = self.find_live(key, now)?;
        match entry.boxed()? {
            Value::Brought(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// The value of `key` where it is shared.
    pub fn shared(&self, key: &[u8], now: Timestamp) -> Option<&Arc<Value>> {
        let entry = self.find_live(key, now)?;
        match entry.boxed()? {
            Value::Shared(value) => Some(value),
            _ => None,
        }
    }

    /// What the next command is about to set `key` to lies in this process already: it need not be read from the log.
    pub fn give(&mut self, key: Vec<u8>, held: DetachedValue) {
        self.given.insert(key, held);
    }

    /// Whether anything was given for `key`.
    pub fn is_given(&self, key: &[u8]) -> bool {
        self.given.contains_key(key)
    }

    /// What was given for `key`.
    pub fn take_given(&mut self, key: &[u8]) -> Option<DetachedValue> {
        self.given.remove(key)
    }

    /// The command for which something was given has run.
    pub fn forget_given(&mut self) {
        self.given.clear();
    }

    /// How the string at `key` is kept.
    pub fn string_form(&self, key: &[u8], now: Timestamp) -> Option<StringForm> {
        let entry = self.find_live(key, now)?;
        Some(StringForm::of(entry))
    }

    /// Removes `key` and hands out what it held.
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

    /// Sets `key` to what another key held, whatever it held itself.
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

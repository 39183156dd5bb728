//! Detects whether a command has changed a value that was taken out of its group.

use std::sync::Arc;

use ringfort_store::rdb::put_record;
use ringfort_store::{DetachedValue, KeyMarks, StringForm, Value, ValueRef};

/// Spare capacity on each side of a large value, for the arguments that surround it in a log entry.
pub(crate) const WORDS_BYTES: usize = 4 << 10;

/// The state of a key before a command, kept to detect changes.
pub enum Image {
    /// Everything that RF.PUT carries of a key.
    Record(Vec<u8>, StringForm),
    /// Large values are copy-on-write, so a changed one has a different address.
    Shared(Arc<Value>, KeyMarks),
}

impl Image {
    pub fn of(held: &DetachedValue) -> Self {
        match &held.value {
            Value::Shared(value) => Image::Shared(value.clone(), held.marks()),
            _ => Image::Record(record(held), held.form),
        }
    }

    pub fn is_of(&self, held: &DetachedValue) -> bool {
        match (self, &held.value) {
            (Image::Shared(old, marks), Value::Shared(new)) => {
                Arc::ptr_eq(old, new) && *marks == held.marks()
            }
            (Image::Shared(..), _) | (_, Value::Shared(_)) => false,
            (Image::Record(old, form), _) => *form == held.form && *old == record(held),
        }
    }
}

fn record(held: &DetachedValue) -> Vec<u8> {
    let mut record = Vec::new();
    put_held(held, &mut record);
    record
}

/// Encodes a value and its expiry as RF.PUT carries them.
pub(crate) fn put_held(held: &DetachedValue, out: &mut Vec<u8>) {
    let value = held.value.as_value_ref();
    if let (Value::Shared(_), ValueRef::Str(string)) = (&held.value, value) {
        out.reserve_exact(string.len() + 2 * WORDS_BYTES);
    }
    put_record(0, &[], held.marks(), value, out);
}

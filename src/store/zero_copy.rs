//! Keeps a string of megabytes in the buffer of the log entry that wrote it. Copying it would stall the worker and
//! double its memory.

use std::cell::Cell;

use bytes::Bytes;

use super::Value;

/// Shorter strings are copied. That takes about a millisecond, and saves memory if the entry shares a frame with
/// others.
const LARGE_BYTES: usize = 2 << 20;
/// A string that is less than this fraction of its entry is copied, because it would pin the memory of the rest.
const PART_MIN: (usize, usize) = (7, 8);

thread_local! {
    /// The entry that is being applied, if it is large.
    static ENTRY: Cell<Option<Bytes>> = const { Cell::new(None) };
}

/// While this guard lives, strings may be stored as slices of the entry.
pub struct ZeroCopyGuard;

impl Drop for ZeroCopyGuard {
    fn drop(&mut self) {
        ENTRY.set(None);
    }
}

/// Registers the entry that is about to be applied on this thread.
#[inline]
pub fn zero_copy_scope(entry: &Bytes) -> Option<ZeroCopyGuard> {
    (entry.len() > LARGE_BYTES).then(|| {
        ENTRY.set(Some(entry.clone()));
        ZeroCopyGuard
    })
}

/// Builds the value of a string that is too long to be stored inline.
pub(super) fn string(bytes: &[u8]) -> Value {
    match bytes.len() >= LARGE_BYTES {
        true => in_entry(bytes).map_or_else(
            || Value::Str(bytes.to_vec()),
            |slice| Value::ZeroCopy(Box::new(slice)),
        ),
        false => Value::Str(bytes.to_vec()),
    }
}

fn in_entry(bytes: &[u8]) -> Option<Bytes> {
    let entry = ENTRY.take()?;
    let is_within = entry.as_ptr_range().contains(&bytes.as_ptr());
    let is_most = bytes.len() / PART_MIN.0 >= entry.len() / PART_MIN.1;
    let part = (is_within && is_most).then(|| entry.slice_ref(bytes));
    ENTRY.set(Some(entry));
    part
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, Keyspace, Limits, StrRef, Timestamp, ValueRef};

    const NOW: Timestamp = Timestamp(1_000);

    fn place_of(keyspace: &Keyspace, key: &[u8]) -> *const u8 {
        match keyspace.peek(key, NOW) {
            Some(ValueRef::Str(StrRef::Bytes(bytes))) => bytes.as_ptr(),
            _ => panic!("a long string was set"),
        }
    }

    #[test]
    fn a_string_that_is_most_of_its_entry_is_not_copied() {
        let entry = Bytes::from(vec![b'x'; 4 << 20]);
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        let zero_copy_scope = zero_copy_scope(&entry);
        let (most, half) = (&entry[100..], &entry[2 << 20..]);
        keyspace.set_str(b"most", most, Deadline::None, NOW);
        keyspace.set_str(b"half", half, Deadline::None, NOW);
        let elsewhere = most.to_vec();
        keyspace.set_str(b"other", &elsewhere, Deadline::None, NOW);
        drop(zero_copy_scope);
        keyspace.set_str(b"later", most, Deadline::None, NOW);
        assert_eq!(place_of(&keyspace, b"most"), most.as_ptr());
        assert_ne!(place_of(&keyspace, b"half"), half.as_ptr());
        assert_ne!(place_of(&keyspace, b"later"), most.as_ptr());
        // It behaves like any other string, and is accounted for like one.
        let bytes = |key| keyspace.key_bytes(key, NOW).unwrap();
        assert!(bytes(b"most").abs_diff(bytes(b"later")) <= 64);
        let appended = keyspace.edit_str(b"most", NOW, |string| {
            string.extend_from_slice(b"y");
            string.len()
        });
        assert_eq!(appended, Ok(most.len() + 1));
        // It was copied once, with room for more.
        let place = place_of(&keyspace, b"most");
        let more = keyspace.edit_str(b"most", NOW, |string| {
            string.extend_from_slice(&entry[..1000])
        });
        assert_eq!((more, place_of(&keyspace, b"most")), (Ok(()), place));
        assert!(entry.iter().all(|byte| *byte == b'x'));
        keyspace.remove(b"most", NOW);
        keyspace.clear();
        assert_eq!(keyspace.bytes(), 0);
    }
}

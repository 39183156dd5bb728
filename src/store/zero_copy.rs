//! Keeps a long string in a buffer that can be shared: with the log entry that wrote it, and with the replies that are being sent.

use std::cell::Cell;
use std::ops::Deref;

use bytes::Bytes;
use ringfort_copy::{COPIED_BYTES_MAX, SLACK_BYTES_MAX};

use super::memory::allocation_bytes;
use super::Value;

/// A string is copied out of its entry if the rest of that would add more than one part in this many to its memory.
const WASTES_ONE_IN: usize = 16;
/// The reference count, which `bytes` allocates separately.
const COUNTER_BYTES: usize = 32;

/// An immutable string within a reference-counted buffer.
#[derive(Clone, Debug)]
pub struct ZeroCopyString {
    bytes: Bytes,
    /// The size of the buffer, or an upper bound.
    buffer_bytes: usize,
}

impl ZeroCopyString {
    /// The memory that it keeps allocated, when boxed.
    pub(crate) fn total_bytes(&self) -> usize {
        allocation_bytes(size_of::<Self>()) + COUNTER_BYTES + allocation_bytes(self.buffer_bytes)
    }

    /// Reuses the buffer if there is no other reference to it.
    pub(crate) fn into_vec(self) -> Vec<u8> {
        self.bytes.into()
    }
}

impl Deref for ZeroCopyString {
    type Target = Bytes;

    #[inline]
    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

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
    (entry.len() > COPIED_BYTES_MAX).then(|| {
        ENTRY.set(Some(entry.clone()));
        ZeroCopyGuard
    })
}

/// Builds the value of a string that is too long to be stored inline.
pub(super) fn string(bytes: &[u8]) -> Value {
    match (bytes.len() > COPIED_BYTES_MAX).then(|| in_entry(bytes)) {
        Some(Some(string)) => Value::ZeroCopy(Box::new(string)),
        _ => owned_string(bytes.to_vec()),
    }
}

/// The same for a string that has its own buffer.
pub(super) fn owned_string(bytes: Vec<u8>) -> Value {
    match bytes.len() > COPIED_BYTES_MAX {
        true => Value::ZeroCopy(Box::new(ZeroCopyString {
            buffer_bytes: bytes.capacity(),
            bytes: bytes.into(),
        })),
        false => Value::Str(bytes),
    }
}

fn in_entry(bytes: &[u8]) -> Option<ZeroCopyString> {
    let entry = ENTRY.take()?;
    let is_within = entry.as_ptr_range().contains(&bytes.as_ptr());
    let (buffer_bytes, copy_bytes) = (entry.len() + SLACK_BYTES_MAX, allocation_bytes(bytes.len()));
    let is_most = allocation_bytes(buffer_bytes) <= copy_bytes + copy_bytes / WASTES_ONE_IN;
    let string = (is_within && is_most).then(|| ZeroCopyString {
        bytes: entry.slice_ref(bytes),
        buffer_bytes,
    });
    ENTRY.set(Some(entry));
    string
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
        // It behaves like any other string, and is accounted for like one, with its entry's slack.
        let bytes = |key| keyspace.key_bytes(key, NOW).unwrap();
        assert!(bytes(b"most").abs_diff(bytes(b"later") + 4096) <= 64);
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

    #[test]
    fn a_string_shares_its_entry_only_if_little_is_wasted_and_counts_all_of_it() {
        for (string_bytes, other_bytes, is_shared) in [
            (COPIED_BYTES_MAX, 100, false),
            (33_000, 100, true),
            (40 << 10, 100, false),
            (64 << 10, 100, true),
            (100_000, 5_000, true),
            (100_000, 10_000, false),
        ] {
            let entry = Bytes::from(vec![b'x'; other_bytes + string_bytes]);
            let string = &entry[other_bytes..];
            let mut keyspace = Keyspace::new((1, 2), Limits::default());
            let _scope = zero_copy_scope(&entry);
            keyspace.set_str(b"k", string, Deadline::None, NOW);
            let shares = place_of(&keyspace, b"k") == string.as_ptr();
            assert_eq!(shares, is_shared, "{string_bytes}, {other_bytes}");
            let kept = if shares {
                entry.len() + SLACK_BYTES_MAX
            } else {
                string_bytes
            };
            let counted = keyspace.key_bytes(b"k", NOW).unwrap() - allocation_bytes(kept);
            assert!(counted < 256, "{string_bytes}, {other_bytes}");

            // An edit changes neither the entry nor a reply that is being sent, and needs no more memory.
            let reply = keyspace.zero_copy_bytes(b"k", NOW).cloned();
            assert_eq!(reply.is_some(), string_bytes > COPIED_BYTES_MAX);
            let before = keyspace.bytes();
            keyspace.edit_str(b"k", NOW, |it| it[0] = b'y').unwrap();
            assert!(entry
                .iter()
                .chain(reply.iter().flatten())
                .all(|it| *it == b'x'));
            assert!(keyspace.bytes() <= before);
            keyspace.remove(b"k", NOW);
            keyspace.clear();
            assert_eq!(keyspace.bytes(), 0);
        }
    }
}

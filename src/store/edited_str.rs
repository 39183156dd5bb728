//! A string that a command is editing. An inline string is edited within its key entry as long as it fits, so a small
//! change needs no copy.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};

use super::entry::{InlineStr, INLINE_MAX};

/// The largest [`SPARE_BYTES`] that is kept: an inline string and room to append to it.
const SPARE_BYTES_MAX: usize = 2 * INLINE_MAX;

thread_local! {
    /// A reusable buffer for short strings that are new or outgrow their entry, so that edits need not allocate.
    static SPARE_BYTES: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

enum Place<'a> {
    Inline(InlineStr<'a>),
    /// A long string's own buffer.
    Own(&'a mut Vec<u8>),
    Spare(Vec<u8>),
}

/// The bytes of a string, which may be changed, extended and shortened.
pub struct EditedStr<'a>(Place<'a>);

impl<'a> From<&'a mut Vec<u8>> for EditedStr<'a> {
    fn from(bytes: &'a mut Vec<u8>) -> Self {
        Self(Place::Own(bytes))
    }
}

impl<'a> EditedStr<'a> {
    /// A copy of `bytes` in the thread's spare buffer.
    pub(crate) fn copy_of(bytes: &[u8]) -> Self {
        let mut spare = SPARE_BYTES.take();
        spare.extend_from_slice(bytes);
        Self(Place::Spare(spare))
    }

    pub(crate) fn inline(string: InlineStr<'a>) -> Self {
        Self(Place::Inline(string))
    }

    /// Ends the edit. Returns `None` if the entry holds the result. Otherwise the caller stores the
    /// returned bytes, and passes the buffer to [`EditedStr::recycle`] if it does not keep it.
    #[inline]
    pub(crate) fn finish(mut self) -> Option<Vec<u8>> {
        if let Place::Inline(string) = &mut self.0 {
            if string.commit() {
                return None;
            }
        }
        Some(std::mem::take(self.as_vec()))
    }

    /// Keeps a buffer for the next edit.
    pub(crate) fn recycle(mut bytes: Vec<u8>) {
        if bytes.capacity() <= SPARE_BYTES_MAX {
            bytes.clear();
            SPARE_BYTES.set(bytes);
        }
    }

    /// The bytes as a vector. An inline string is copied out first.
    pub fn as_vec(&mut self) -> &mut Vec<u8> {
        if let Place::Inline(_) = self.0 {
            *self = Self::copy_of(self);
        }
        match &mut self.0 {
            Place::Own(bytes) => bytes,
            Place::Spare(bytes) => bytes,
            Place::Inline(_) => unreachable!("it was copied out"),
        }
    }

    pub fn extend_from_slice(&mut self, more: &[u8]) {
        let before = self.len();
        if self.resize_inline(before + more.len()) {
            self[before..].copy_from_slice(more);
        } else {
            self.as_vec().extend_from_slice(more);
        }
    }

    /// Replaces the `count` bytes from offset `at` with `others`.
    #[inline]
    pub fn replace_some(&mut self, (at, count): (usize, usize), others: &[u8]) {
        if let Place::Inline(string) = &mut self.0 {
            if string.splice(at..at + count, others) {
                return;
            }
        }
        self.as_vec().splice(at..at + count, others.iter().copied());
    }

    /// Pads with zeros to at least `len` bytes. If most of the result is new, it is allocated
    /// zeroed, which for large sizes the kernel does without touching the pages.
    pub fn lengthen(&mut self, len: usize) {
        if self.len() >= len || self.resize_inline(len) {
            return;
        }
        let bytes = self.as_vec();
        if len / 2 > bytes.capacity() {
            let mut longer = vec![0; len];
            longer[..bytes.len()].copy_from_slice(bytes);
            *bytes = longer;
        } else {
            bytes.resize(len, 0);
        }
    }

    /// Resizes in place. Returns false unless the string is inline and has the room.
    #[inline]
    fn resize_inline(&mut self, len: usize) -> bool {
        match &mut self.0 {
            Place::Inline(string) => string.resize(len),
            _ => false,
        }
    }
}

impl Deref for EditedStr<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Place::Inline(string) => string.bytes(),
            Place::Own(bytes) => bytes,
            Place::Spare(bytes) => bytes,
        }
    }
}

impl DerefMut for EditedStr<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Place::Inline(string) => string.bytes_mut(),
            Place::Own(bytes) => bytes,
            Place::Spare(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, Keyspace, Limits, Rng, Timestamp};

    const NOW: Timestamp = Timestamp(1_000);

    /// Applies one random edit to both the string and a vector.
    fn edit(draw: &mut Rng, string: &mut EditedStr, vec: &mut Vec<u8>) {
        let len = draw.below(40);
        match draw.below(6) {
            0 => {
                string.extend_from_slice(&[b'x'; 40][..len]);
                vec.extend_from_slice(&[b'x'; 40][..len]);
            }
            1 => {
                string.lengthen(len);
                vec.resize(len.max(vec.len()), 0);
            }
            2 => {
                string.replace_some((0, vec.len()), &vec![0; len]);
                *vec = vec![0; len];
            }
            3 => {
                let at = draw.below(vec.len() + 1);
                let count = draw.below(vec.len() - at + 1);
                string.replace_some((at, count), &[b'z'; 40][..len]);
                vec.splice(at..at + count, [b'z'; 40][..len].iter().copied());
            }
            4 => {
                string.as_vec().push(b'y');
                vec.push(b'y');
            }
            _ => {
                string.iter_mut().for_each(|byte| *byte ^= 1);
                vec.iter_mut().for_each(|byte| *byte ^= 1);
            }
        }
    }

    #[test]
    fn an_inline_string_is_edited_like_a_vector() {
        let mut draw = Rng::new(1);
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        let deadline = Timestamp(9_000);
        for (key, deadline) in [("k", Deadline::None), ("other", Deadline::At(deadline))] {
            let key = key.as_bytes();
            let mut wanted = b"begun".to_vec();
            keyspace.set_str(key, &wanted, deadline, NOW);
            for _ in 0..5_000 {
                let edits = 1 + draw.below(3);
                let edited = keyspace.edit_str(key, NOW, |string| {
                    assert_eq!(&string[..], wanted);
                    (0..edits).for_each(|_| edit(&mut draw, string, &mut wanted));
                });
                assert_eq!(edited, Ok(()));
                let found = keyspace.peek_str(key, NOW).unwrap();
                let found = found.map(|string| string.to_vec());
                assert_eq!(found.as_ref(), Some(&wanted));
                assert_eq!(keyspace.encoding(key, NOW), Some("raw"));
            }
        }
        let at = keyspace.deadline(b"other", NOW);
        assert_eq!(at, Some(Some(deadline)));
        keyspace.clear();
        assert_eq!(keyspace.bytes(), 0);
    }
}

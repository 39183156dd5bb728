//! Sets keys to strings, and chooses the form in which each is stored.

use super::{Deadline, Keyspace, WriteMetadata};
use crate::entry::{split, KeyEntry, KeyEntryContent, INLINE_MAX};
use crate::value::{canonical_int, StrRef, Value, ValueRef};
use crate::{zero_copy, Timestamp, WrongType};

impl Keyspace {
    /// Sets `key` to a string, replacing any value. A canonical integer is stored as an integer.
    #[inline(always)]
    pub fn set_str(&mut self, key: &[u8], bytes: &[u8], deadline: Deadline, now: Timestamp) {
        self.set_string(key, bytes, (deadline, 0), now);
    }

    /// Like [`Keyspace::set_str`], for a string in any form. A compressed one is stored as it is.
    #[inline(always)]
    pub fn store_str(
        &mut self,
        key: &[u8],
        string: StrRef<'_>,
        deadline: Deadline,
        now: Timestamp,
    ) {
        match string {
            StrRef::Bytes(bytes) => self.set_str(key, bytes, deadline, now),
            other => self.store_item(key, other, 0, deadline, now),
        }
    }

    #[inline(always)]
    pub(super) fn set_string(
        &mut self,
        key: &[u8],
        bytes: &[u8],
        metadata: WriteMetadata,
        now: Timestamp,
    ) {
        // One call per kind of content, so that the inlined SET path is specialized for each.
        match canonical_int(bytes) {
            Some(value) => self.put(key, KeyEntryContent::Int(value), metadata, now),
            None if self.splits(key, bytes, metadata) => {
                let content = KeyEntryContent::Split(split::parts_of(bytes));
                self.put_other(key, content, metadata, now);
            }
            None if bytes.len() <= INLINE_MAX => {
                self.put(
                    key,
                    KeyEntryContent::Bytes { bytes, raw: false },
                    metadata,
                    now,
                );
            }
            None => {
                let value = Box::new(zero_copy::string(bytes));
                self.put_other(key, KeyEntryContent::Boxed(value), metadata, now);
            }
        }
    }

    #[inline(always)]
    fn splits(&self, key: &[u8], bytes: &[u8], (deadline, item_flags): WriteMetadata) -> bool {
        let fields =
            usize::from(!matches!(deadline, Deadline::None)) + usize::from(item_flags != 0);
        split::is_worth_splitting(bytes.len(), key.len() + 8 * fields) && self.splits_strings
    }

    /// Sets `key` to a string that is stored as bytes even if it parses as an integer. With `edited`, it counts as
    /// edited in place, so its encoding is `raw` whatever its length.
    pub fn set_bytes(
        &mut self,
        key: &[u8],
        bytes: Vec<u8>,
        edited: bool,
        deadline: Deadline,
        now: Timestamp,
    ) {
        let content = if bytes.len() <= INLINE_MAX {
            KeyEntryContent::Bytes {
                bytes: &bytes,
                raw: edited,
            }
        } else {
            KeyEntryContent::Boxed(Box::new(Value::Str(bytes)))
        };
        self.put_other(key, content, (deadline, 0), now);
    }

    /// Sets `key` to an integer (INCR and related commands).
    #[inline]
    pub fn set_int(&mut self, key: &[u8], value: i64, deadline: Deadline, now: Timestamp) {
        self.put_other(key, KeyEntryContent::Int(value), (deadline, 0), now);
    }

    /// Sets `key` to the integer that `change` computes from its current string, if any, and keeps its expiry time.
    /// This gives INCR a single lookup.
    ///
    /// # Errors
    /// The error of `change`, or [`WrongType`]. Nothing is set then.
    #[inline]
    pub fn change_int<E: From<WrongType>>(
        &mut self,
        key: &[u8],
        now: Timestamp,
        change: impl FnOnce(Option<StrRef<'_>>) -> Result<i64, E>,
    ) -> Result<i64, E> {
        let hash = self.hash(key);
        let found = self.prepare(hash, key, now);
        let entry = found.map(|place| self.table.entry(place));
        let old = match entry.map(KeyEntry::value) {
            None => None,
            Some(ValueRef::Str(string)) => Some(string),
            Some(_) => return Err(WrongType.into()),
        };
        let new = change(old)?;
        let item_flags = entry.map_or(0, KeyEntry::item_flags);
        self.put_found(
            found,
            hash,
            key,
            KeyEntryContent::Int(new),
            (Deadline::Keep, item_flags),
            now,
        );
        Ok(new)
    }
}

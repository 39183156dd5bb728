//! Strings that a command edits: SETRANGE, SETBIT, PFADD and others.

use super::{Deadline, Keyspace, WriteMetadata};
use crate::edited_str::EditedStr;
use crate::entry::{KeyEntryContent, INLINE_MAX};
use crate::table::TablePosition;
use crate::value::{StrRef, Value, ValueRef};
use crate::{Timestamp, WrongType};

impl Keyspace {
    /// Edits the bytes of a string in place, and keeps its expiry time. A missing key is treated as empty, and is not
    /// created if it is still empty afterwards.
    pub fn edit_str<R>(
        &mut self,
        key: &[u8],
        now: Timestamp,
        edit: impl FnOnce(&mut EditedStr) -> R,
    ) -> Result<R, WrongType> {
        self.edit_str_if(key, now, |_| Ok(()), edit)
    }

    /// Like [`Keyspace::edit_str`], but only if `check` accepts the existing string.
    ///
    /// # Errors
    /// The error of `check`, or [`WrongType`]. Nothing is changed then.
    pub fn edit_str_if<R, E: From<WrongType>>(
        &mut self,
        key: &[u8],
        now: Timestamp,
        check: impl FnOnce(StrRef<'_>) -> Result<(), E>,
        edit: impl FnOnce(&mut EditedStr) -> R,
    ) -> Result<R, E> {
        let hash = self.hash(key);
        self.copy_key(hash, key);
        let found = self.table.find(hash, key);
        if let Some((_, entry)) = found.filter(|(_, entry)| !self.has_expired(entry, now)) {
            check(entry.string().ok_or(WrongType)?)?;
        }
        let found =
            found.map(|(place, entry)| (place, self.has_expired(entry, now).then_some(now)));
        let place = found.and_then(|(place, expired)| self.begin_change(hash, key, place, expired));
        let Some(place) = place else {
            let mut edited = EditedStr::copy_of(b"");
            let result = edit(&mut edited);
            if let Some(bytes) = edited.finish().filter(|bytes| !bytes.is_empty()) {
                self.put_edited(None, hash, key, bytes, (Deadline::Keep, 0), now);
            }
            return Ok(result);
        };
        self.stamp_edit(hash, place);
        let side = self.table.side_of(place);
        let entry = self.table.entry_mut(place);
        if let Some(value) = entry.boxed_mut() {
            let before = value.total_bytes();
            if let ValueRef::Str(string @ StrRef::Compressed(_)) = value.as_value_ref() {
                self.compressed.forget(side, Some(&*value));
                *value = Value::Str(string.to_vec());
            }
            let Value::Str(bytes) = value.own() else {
                return Err(WrongType.into());
            };
            let result = edit(&mut bytes.into());
            self.entry_bytes.change(side, before, value.total_bytes());
            entry.set_access(self.access.touched(entry.access(), now));
            return Ok(result);
        }
        // Redis edits a raw string in place, and replaces any other with a new object.
        let kept = (entry.is_raw() && self.access.is_untouched()).then(|| entry.access());
        let mut edited = match entry.inline_str() {
            Some(string) => EditedStr::inline(string),
            None => (entry.string().ok_or(WrongType)?).with_bytes(EditedStr::copy_of),
        };
        let result = edit(&mut edited);
        let Some(bytes) = edited.finish() else {
            let access = kept.unwrap_or_else(|| self.access.replaced(entry.access(), now));
            entry.set_access(access);
            return Ok(result);
        };
        let metadata = (Deadline::Keep, entry.item_flags());
        self.put_edited(Some(place), hash, key, bytes, metadata, now);
        if let Some(access) = kept {
            self.set_access_of(key, access, now);
        }
        Ok(result)
    }

    /// Stores the result of an edit that did not fit into an existing entry.
    fn put_edited(
        &mut self,
        place: Option<TablePosition>,
        hash: u64,
        key: &[u8],
        buffer: Vec<u8>,
        metadata: WriteMetadata,
        now: Timestamp,
    ) {
        if buffer.len() > INLINE_MAX {
            let content = KeyEntryContent::Boxed(Box::new(Value::Str(buffer)));
            return self.put_found(place, hash, key, content, metadata, now);
        }
        let bytes = &buffer;
        let content = KeyEntryContent::Bytes { bytes, raw: true };
        self.put_found(place, hash, key, content, metadata, now);
        EditedStr::recycle(buffer);
    }
}

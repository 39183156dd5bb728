//! Strings that a command edits: SETRANGE, SETBIT, PFADD and others.

use super::{is_due, Beside, Deadline, Keyspace};
use crate::edited_str::EditedStr;
use crate::entry::{KeyEntry, KeyEntryContent, INLINE_MAX};
use crate::table::TablePosition;
use crate::value::{StrRef, Value, ValueRef};
use crate::{Timestamp, WrongType};

impl Keyspace {
    /// Edits the bytes of a string in place, an absent one as empty; the deadline stays. A string that was
    /// absent and is still empty afterwards is not made.
    pub fn edit_str<R>(
        &mut self,
        key: &[u8],
        now: Timestamp,
        edit: impl FnOnce(&mut EditedStr) -> R,
    ) -> Result<R, WrongType> {
        self.edit_str_if(key, now, |_| Ok(()), edit)
    }

    /// As [`Keyspace::edit_str`], where `check` accepts the string that is there.
    ///
    /// # Errors
    /// That of `check`, and [`WrongType`]; nothing was touched then.
    pub fn edit_str_if<R, E: From<WrongType>>(
        &mut self,
        key: &[u8],
        now: Timestamp,
        check: impl FnOnce(StrRef<'_>) -> Result<(), E>,
        edit: impl FnOnce(&mut EditedStr) -> R,
    ) -> Result<R, E> {
        let hash = self.hash(key);
        self.capture_segment(hash);
        let found = self.table.find(hash, key);
        match found.filter(|(_, entry)| !is_due(entry, now)) {
            None => {}
            Some((_, entry)) => match entry.value() {
                ValueRef::Str(string) => check(string)?,
                _ => return Err(WrongType.into()),
            },
        }
        let found = found.and_then(|found| self.begin_change(hash, key, found, now));
        let Some((place, entry)) = found else {
            let mut edited = EditedStr::copy_of(b"");
            let result = edit(&mut edited);
            if !edited.is_empty() {
                self.put_edited(None, (hash, key), edited, (Deadline::Keep, 0), now);
            }
            return Ok(result);
        };
        if let Some(value) = entry.boxed_mut() {
            let before = value.total_bytes();
            let Value::Str(bytes) = value.own() else {
                return Err(WrongType.into());
            };
            let result = edit(&mut bytes.into());
            self.entry_bytes = self.entry_bytes + value.total_bytes() - before;
            entry.set_access(self.access.touched(entry.access(), now));
            return Ok(result);
        }
        // Redis edits a string in place once it is raw, and makes a new one of any other.
        let kept = (entry.is_raw() && self.access.is_untouched()).then(|| entry.access());
        let mut edited = match entry.str_beside_key() {
            Some(place) => EditedStr::beside_key(place),
            None => match entry.value() {
                ValueRef::Str(string) => string.with_bytes(EditedStr::copy_of),
                _ => return Err(WrongType.into()),
            },
        };
        let result = edit(&mut edited);
        if edited
            .len_beside_key()
            .is_some_and(|len| entry.keep_str(len, true, true).is_some())
        {
            let access = kept.unwrap_or_else(|| self.access.replaced(entry.access(), now));
            entry.set_access(access);
            return Ok(result);
        }
        let beside = (Deadline::Keep, entry.item_flags());
        self.put_edited(Some((place, entry)), (hash, key), edited, beside, now);
        if let Some(access) = kept {
            self.set_access_of(key, access, now);
        }
        Ok(result)
    }

    /// Puts what [`Keyspace::edit_str`] has made of a short string, or of none, in its place.
    fn put_edited(
        &mut self,
        found: Option<(TablePosition, KeyEntry)>,
        (hash, key): (u64, &[u8]),
        mut edited: EditedStr,
        beside: Beside,
        now: Timestamp,
    ) {
        if edited.len() > INLINE_MAX {
            let bytes = std::mem::take(edited.as_vec());
            let content = KeyEntryContent::Boxed(Box::new(Value::Str(bytes)));
            return self.put_found(found, hash, key, content, beside, now);
        }
        // A copy, where it still lies beside the key: that entry is written anew.
        let bytes = edited.as_vec();
        let content = KeyEntryContent::Bytes { bytes, raw: true };
        self.put_found(found, hash, key, content, beside, now);
        edited.give_back();
    }
}

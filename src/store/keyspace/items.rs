//! The metadata that memcached clients store with a string, and the reallocation of entries that it requires.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use super::{Deadline, Keyspace};
use crate::entry::{KeyEntry, KeyEntryContent, KeyMarks, ITEM_WON};
use crate::rdb::KeyRecord;
use crate::table::TablePosition;
use crate::{StrRef, Timestamp, Value, ValueRef, WrongType};

/// A string with its memcached metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item<'a> {
    pub string: StrRef<'a>,
    pub marks: KeyMarks,
    /// Its access history, which includes the time of its last use.
    pub access: crate::AccessHistory,
    /// Whether a memcached client had read this value on this replica before.
    pub was_fetched: bool,
}

impl Item<'_> {
    /// A hash of the bytes and flags, never 0: the CAS number of an item without a version.
    pub fn content_hash(&self) -> u64 {
        let flags = self.marks.without(ITEM_WON).item_flags;
        // The hash key is fixed, because clients compare the values from different nodes.
        let mut hasher = SipHasher13::new_with_keys(0x6974_656d, flags);
        self.string.with_bytes(|bytes| hasher.write(bytes));
        hasher.finish().max(1)
    }
}

impl Keyspace {
    /// Like [`Keyspace::get_str`], with the string's metadata.
    ///
    /// # Errors
    /// If the key holds another type.
    #[inline]
    pub fn get_item(&self, key: &[u8], now: Timestamp) -> Result<Option<Item<'_>>, WrongType> {
        let Some(entry) = self.find_live(key, now) else {
            self.count_key_lookup(key, false);
            return Ok(None);
        };
        let item = item_in(entry)?;
        self.count_lookup(true);
        if !self.access.is_untouched() {
            self.note_read(entry, now);
            entry.set_fetched(true);
        }
        Ok(Some(item))
    }

    /// Like [`Keyspace::get_item`], but does not record the access.
    ///
    /// # Errors
    /// As for `get_item`.
    pub fn get_item_untouched(
        &self,
        key: &[u8],
        now: Timestamp,
    ) -> Result<Option<Item<'_>>, WrongType> {
        let item = self.peek_item(key, now)?;
        self.count_key_lookup(key, item.is_some());
        Ok(item)
    }

    /// Sets [`Item::was_fetched`] for the next read, unless accesses are not recorded.
    pub fn set_fetched(&self, key: &[u8], is_fetched: bool, now: Timestamp) {
        let found = self.find_live(key, now);
        if let Some(entry) = found.filter(|_| !self.access.is_untouched()) {
            entry.set_fetched(is_fetched);
        }
    }

    /// Like [`Keyspace::get_item`], without counting a hit or recording an access.
    ///
    /// # Errors
    /// As for `get_item`.
    pub fn peek_item(&self, key: &[u8], now: Timestamp) -> Result<Option<Item<'_>>, WrongType> {
        let found = self.find_live(key, now);
        found.map(item_in).transpose()
    }

    /// Like [`Keyspace::set_str`], with memcached flags.
    pub fn set_item(
        &mut self,
        key: &[u8],
        bytes: &[u8],
        item_flags: u64,
        deadline: Deadline,
        now: Timestamp,
    ) {
        self.set_string(key, bytes, (deadline, item_flags), now);
    }

    /// Like [`Keyspace::set_item`], for a string in any form. A compressed one is stored as it is.
    pub fn store_item(
        &mut self,
        key: &[u8],
        string: StrRef<'_>,
        item_flags: u64,
        deadline: Deadline,
        now: Timestamp,
    ) {
        let content = match string {
            StrRef::Bytes(bytes) => return self.set_item(key, bytes, item_flags, deadline, now),
            StrRef::Int(value) => KeyEntryContent::Int(value),
            StrRef::Split(_) => {
                return self.set_item(key, &string.to_vec(), item_flags, deadline, now)
            }
            StrRef::Compressed(string) => {
                KeyEntryContent::Boxed(Box::new(Value::Compressed(string.into())))
            }
        };
        self.put_other(key, content, (deadline, item_flags), now);
    }

    /// Restores a key from a snapshot record.
    pub fn set_recorded(&mut self, record: KeyRecord, now: Timestamp) {
        let deadline = record.deadline.map_or(Deadline::None, Deadline::At);
        let value = match record.value {
            Value::Str(bytes) => crate::zero_copy::owned_string(bytes),
            other => other,
        };
        self.set(&record.key, value, deadline, now);
        if record.item_flags != 0 {
            self.mark_item(&record.key, record.item_flags, now);
        }
        if record.version != 0 {
            self.set_version(&record.key, record.version);
        }
        if let Some(access) = record.access {
            self.set_access_of(&record.key, access, now);
        }
    }

    /// The metadata of `key`.
    pub fn marks(&self, key: &[u8], now: Timestamp) -> KeyMarks {
        let found = self.find_live(key, now);
        found.map_or_else(KeyMarks::default, |entry| entry.marks())
    }

    /// Sets the memcached flags of a string; see [`KeyMarks`].
    pub fn mark_item(&mut self, key: &[u8], item_flags: u64, now: Timestamp) {
        let hash = self.hash(key);
        if let Some(place) = self.prepare(hash, key, now) {
            self.stamp_edit(hash, place);
            let marks = KeyMarks {
                item_flags,
                ..self.table.entry(place).marks()
            };
            self.remake(place, key, marks);
        }
    }

    /// Reallocates an entry whose set of optional fields changes with `marks`.
    pub(super) fn remake(&mut self, place: TablePosition, key: &[u8], marks: KeyMarks) {
        let entry = self.table.entry_mut(place);
        // The old entry keeps an empty value, which is freed with it.
        let boxed = entry.boxed_mut();
        let boxed = boxed.map(|value| std::mem::replace(value, Value::Str(Vec::new())));
        let content = boxed.map(|value| KeyEntryContent::Boxed(Box::new(value)));
        let content = (content.or_else(|| entry.unboxed_content())).expect("it is not boxed");
        let moved = KeyEntry::new(key, content, marks, entry.access());
        moved.set_fetched(entry.is_fetched());
        let (before, side) = (entry.shell_bytes(), self.table.side_of(place));
        self.entry_bytes.change(side, before, moved.shell_bytes());
        self.table.replace(place, moved).free();
    }
}

#[inline]
fn item_in(entry: &KeyEntry) -> Result<Item<'_>, WrongType> {
    match entry.value() {
        ValueRef::Str(string) => Ok(Item {
            string,
            marks: entry.marks(),
            access: entry.access(),
            was_fetched: entry.is_fetched(),
        }),
        _ => Err(WrongType),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    const NOW: Timestamp = Timestamp(1_000);

    fn keyspace() -> Keyspace {
        Keyspace::new((1, 2), Limits::default())
    }

    fn flags(keyspace: &Keyspace, key: &[u8]) -> u64 {
        keyspace.marks(key, NOW).item_flags
    }

    #[test]
    fn a_number_is_kept_beside_strings_of_every_kind() {
        let mut keyspace = keyspace();
        for (key, bytes) in [
            ("int", vec![b'7']),
            ("short", b"abc".to_vec()),
            ("long", vec![b'x'; 9_000]),
        ] {
            let key = key.as_bytes();
            for item_flags in [5, u64::MAX, 0, 1] {
                keyspace.set_item(key, &bytes, item_flags, Deadline::None, NOW);
                let item = keyspace.get_item(key, NOW).unwrap().unwrap();
                assert_eq!(
                    (item.string.to_vec(), item.marks.item_flags),
                    (bytes.clone(), item_flags)
                );
            }
            // Setting or clearing the expiry time keeps the flags.
            for deadline in [Some(Timestamp(9_000)), None] {
                assert!(keyspace.set_deadline(key, deadline, NOW));
                assert_eq!(
                    keyspace.marks(key, NOW),
                    KeyMarks {
                        deadline,
                        item_flags: 1,
                        version: 0
                    }
                );
                assert_eq!(keyspace.get_str(key, NOW).unwrap().unwrap().to_vec(), bytes);
            }
            let moved = keyspace.take(key, NOW).unwrap();
            keyspace.set_held(b"moved", moved, NOW);
            assert_eq!(flags(&keyspace, b"moved"), 1);
        }
        keyspace.remove(b"moved", NOW);
        assert_eq!(keyspace.entry_bytes(), 0);
    }

    #[test]
    fn an_edit_keeps_the_number_and_a_new_value_has_none() {
        let mut keyspace = keyspace();
        keyspace.set_item(b"k", b"7", 5, Deadline::None, NOW);
        let more: Result<i64, WrongType> = keyspace.change_int(b"k", NOW, |_| Ok(8));
        assert_eq!((more, flags(&keyspace, b"k")), (Ok(8), 5));
        keyspace
            .edit_str(b"k", NOW, |bytes| bytes.extend_from_slice(b"!"))
            .unwrap();
        assert_eq!(flags(&keyspace, b"k"), 5);
        keyspace.set_str(b"k", b"8!", Deadline::Keep, NOW);
        assert_eq!(flags(&keyspace, b"k"), 0);
    }

    #[test]
    fn a_version_tells_bytes_and_numbers_apart() {
        let mut keyspace = keyspace();
        let mut version = |bytes: &[u8], item_flags| {
            keyspace.set_item(b"k", bytes, item_flags, Deadline::None, NOW);
            keyspace
                .peek_item(b"k", NOW)
                .unwrap()
                .unwrap()
                .content_hash()
        };
        let versions = [version(b"12", 0), version(b"12", 1), version(b"13", 0)];
        assert!(
            versions[0] != versions[1] && versions[0] != versions[2] && versions[1] != versions[2]
        );
        assert_eq!(version(b"12", 0), versions[0]);
    }
}

//! The guard through which a container is modified. It updates the keyspace's accounting when it is dropped.

use std::ops::{Deref, DerefMut};

use super::{Deadline, Keyspace, KeyspaceEvent};
use crate::entry::KeyEntryContent;
use crate::table::TablePosition;
use crate::{Container, Stream, Timestamp, Value, WrongType};

/// Mutable access to a container; see [`Keyspace::edit`].
pub struct Edit<'a, T: Container> {
    keyspace: &'a mut Keyspace,
    hash: u64,
    place: TablePosition,
    bytes_before: usize,
    bound_before: Option<Timestamp>,
    inner: *mut T,
}

impl Keyspace {
    /// Mutable access to the container at `key`, if there is one. If the container is empty when the guard is dropped,
    /// the key is removed.
    pub fn edit<T: Container>(
        &mut self,
        key: &[u8],
        now: Timestamp,
    ) -> Result<Option<Edit<'_, T>>, WrongType> {
        let hash = self.hash(key);
        match self.prepare(hash, key, now) {
            Some(found) => self.edit_found(hash, found, now).map(Some),
            None => Ok(None),
        }
    }

    /// Like [`Keyspace::edit`], but creates an empty container if there is none.
    pub fn edit_or_default<T: Container>(
        &mut self,
        key: &[u8],
        now: Timestamp,
    ) -> Result<Edit<'_, T>, WrongType> {
        let hash = self.hash(key);
        let found = self.prepare(hash, key, now).or_else(|| {
            let value = Box::new(T::default().into_value());
            self.put_other(key, KeyEntryContent::Boxed(value), (Deadline::None, 0), now);
            self.prepare(hash, key, now)
        });
        self.edit_found(hash, found.expect("it was just found or made"), now)
    }

    /// Like [`Keyspace::edit`], for changes to a stream that neither add nor remove entries. WATCH does not see them.
    pub fn edit_metadata(
        &mut self,
        key: &[u8],
        now: Timestamp,
    ) -> Result<Option<Edit<'_, Stream>>, WrongType> {
        let (hash, version) = (self.hash(key), self.versions.current);
        let Some(place) = self.prepare(hash, key, now) else {
            return Ok(None);
        };
        let mut stream = self.open::<Stream>(hash, place, now)?;
        // Adding also distinguishes the writes of one log entry, which share a version.
        stream.metadata_version = stream.metadata_version.wrapping_add(version);
        Ok(Some(stream))
    }

    fn edit_found<T: Container>(
        &mut self,
        hash: u64,
        place: TablePosition,
        now: Timestamp,
    ) -> Result<Edit<'_, T>, WrongType> {
        self.stamp_edit(hash, place);
        self.open(hash, place, now)
    }

    #[inline]
    fn open<T: Container>(
        &mut self,
        hash: u64,
        place: TablePosition,
        now: Timestamp,
    ) -> Result<Edit<'_, T>, WrongType> {
        let entry = self.table.entry_mut(place);
        entry.set_access(self.access.touched(entry.access(), now));
        let value = entry.boxed_mut().ok_or(WrongType)?;
        let bytes_before = value.total_bytes();
        let inner = T::of_mut(value).ok_or(WrongType)?;
        Ok(Edit {
            hash,
            place,
            bytes_before,
            bound_before: inner.deadline_bound(),
            inner,
            keyspace: self,
        })
    }
}

impl<T: Container> Deref for Edit<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        // SAFETY: the value is boxed, and the guard borrows the keyspace that owns it exclusively.
        unsafe { &*self.inner }
    }
}

impl<T: Container> DerefMut for Edit<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: as in `deref`, and the guard itself is borrowed exclusively.
        unsafe { &mut *self.inner }
    }
}

impl<T: Container> Drop for Edit<'_, T> {
    fn drop(&mut self) {
        let bytes_after = {
            let entry = self.keyspace.table.entry(self.place);
            entry.boxed().map_or(0, Value::total_bytes)
        };
        let side = self.keyspace.table.side_of(self.place);
        (self.keyspace.entry_bytes).change(side, self.bytes_before, bytes_after);
        let bound = self.deadline_bound();
        if bound != self.bound_before {
            (self.keyspace).change_bound((self.hash, self.place), self.bound_before, bound);
        }
        if !self.keeps_its_key() {
            let entry = self.keyspace.unlink(self.hash, self.place);
            self.keyspace
                .note_event(entry.key(), KeyspaceEvent::Emptied);
            entry.free();
        }
    }
}

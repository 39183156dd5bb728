//! A read over several keyspaces: a command runs on one that is empty, and finds the keys that it names where they lie.

use std::cell::Cell;
use std::ptr::NonNull;

use super::{is_due, Keyspace};
use crate::entry::KeyEntry;
use crate::Timestamp;

/// A key that a command names, and where it lies.
pub struct PlacedKey<'a> {
    pub key: &'a [u8],
    pub hash: u64,
    pub keyspace: &'a Keyspace,
    /// By the time of its keyspace.
    pub now: Timestamp,
}

type Placed<'a> = NonNull<[PlacedKey<'a>]>;

/// The keys that lie elsewhere, while a command runs.
#[derive(Default)]
pub(super) struct PlacedKeys(Cell<Option<Placed<'static>>>);

/// They are forgotten whatever becomes of the command.
struct Forget<'a>(&'a PlacedKeys);

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.0 .0.set(None);
    }
}

impl PlacedKeys {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.get().is_none()
    }

    #[cold]
    pub fn find(&self, key: &[u8]) -> Option<KeyEntry> {
        // SAFETY: `Keyspace::read_over` borrows them for as long as they are known here, and no other thread can ask.
        let keys = unsafe { self.0.get()?.as_ref() };
        // Nearly always it is the very argument.
        let same = keys.iter().find(|placed| std::ptr::eq(placed.key, key));
        let placed = same.or_else(|| keys.iter().find(|placed| placed.key == key))?;
        let (_, entry) = placed.keyspace.table.find(placed.hash, key)?;
        Some(entry).filter(|entry| !is_due(entry, placed.now))
    }
}

impl Keyspace {
    /// Runs a read that finds `keys` here as well. What it looks up counts as hits and misses of this keyspace.
    pub fn read_over<R>(&self, keys: &[PlacedKey<'_>], read: impl FnOnce(&Self) -> R) -> R {
        // SAFETY: only the lifetime changes, and they are forgotten before it ends.
        let keys = unsafe { std::mem::transmute::<Placed<'_>, Placed<'static>>(keys.into()) };
        self.placed.0.set(Some(keys));
        let _forget = Forget(&self.placed);
        read(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, Limits};

    #[test]
    fn a_read_finds_what_lies_elsewhere_by_the_time_that_holds_there() {
        let now = Timestamp(1_000);
        let [mut one, mut other] = [(); 2].map(|()| Keyspace::new((1, 2), Limits::default()));
        one.set_str(b"a", b"1", Deadline::At(Timestamp(1_500)), now);
        other.set_str(b"b", b"two", Deadline::At(Timestamp(1_500)), now);
        let placed = |key: &'static [u8], keyspace, now| PlacedKey {
            key,
            hash: Keyspace::hash(keyspace, key),
            keyspace,
            now: Timestamp(now),
        };
        let keys = [placed(b"a", &one, 1_000), placed(b"b", &other, 2_000)];
        let over = one.elsewhere();
        let sees = |over: &Keyspace, key: &[u8]| over.get(key, now).is_some();
        let seen = over.read_over(&keys, |over| {
            [&b"a"[..], b"b", b"c"].map(|key| sees(over, key))
        });
        assert_eq!(seen, [true, false, false], "b is due by its own time");
        assert!(!sees(&over, b"a"), "only while the read runs");
    }
}

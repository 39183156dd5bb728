//! A read over several keyspaces: the command runs on an empty one, whose lookups are redirected to
//! the keyspaces that hold its keys.

use super::{is_due, Keyspace};
use crate::entry::KeyEntry;
use crate::Timestamp;

/// A key of a command, and the keyspace that holds it.
pub struct PlacedKey<'a> {
    pub key: &'a [u8],
    pub hash: u64,
    pub keyspace: &'a Keyspace,
    /// The current time of that keyspace's shard.
    pub now: Timestamp,
}

/// The redirected keys. They are not really `'static`: they are set only during [`Keyspace::read_over`], and what is
/// found through them borrows from `self`.
#[derive(Default)]
pub(super) struct PlacedKeys(Option<&'static [PlacedKey<'static>]>);

/// Ends the redirection, even if the command panics.
struct Redirected<'a>(&'a mut Keyspace);

impl Drop for Redirected<'_> {
    fn drop(&mut self) {
        self.0.placed.0 = None;
    }
}

impl PlacedKeys {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    #[cold]
    pub fn find(&self, key: &[u8]) -> Option<&KeyEntry> {
        let keys = self.0?;
        // Nearly always `key` is the same slice as the argument.
        let same = keys.iter().find(|placed| std::ptr::eq(placed.key, key));
        let placed = same.or_else(|| keys.iter().find(|placed| placed.key == key))?;
        let (_, entry) = placed.keyspace.table.find(placed.hash, key)?;
        Some(entry).filter(|entry| !is_due(entry, placed.now))
    }
}

impl Keyspace {
    /// Runs a read that also finds `keys`. Its lookups count as hits and misses of this keyspace.
    pub fn read_over<R>(&mut self, keys: &[PlacedKey<'_>], read: impl FnOnce(&Self) -> R) -> R {
        // SAFETY: only the lifetime changes. The reference is cleared before this function returns
        // or unwinds, and `R` cannot borrow from the argument of `read`.
        let keys = unsafe { std::mem::transmute::<&[PlacedKey], &[PlacedKey<'static>]>(keys) };
        self.placed.0 = Some(keys);
        let redirected = Redirected(self);
        read(redirected.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, Limits};

    #[test]
    fn a_redirected_key_expires_by_the_clock_of_its_own_keyspace() {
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
        let mut over = one.elsewhere();
        let sees = |over: &Keyspace, key: &[u8]| over.get(key, now).is_some();
        let seen = over.read_over(&keys, |over| {
            [&b"a"[..], b"b", b"c"].map(|key| sees(over, key))
        });
        assert_eq!(seen, [true, false, false], "b is due by its own time");
        assert!(!sees(&over, b"a"), "only while the read runs");
    }
}

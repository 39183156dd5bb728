//! Lookups that begin ahead of time: their memory is prefetched before the command runs.

use smallvec::SmallVec;

use super::Keyspace;
use crate::shared_lookups::KnownHash;

/// Lookups per batch: about as many cache misses as a processor can have outstanding.
const TOGETHER: usize = 16;
/// Batching does not pay for fewer.
const TOGETHER_MIN: usize = 4;

type Batch<'a, V> = SmallVec<[((&'a [u8], V), BegunLookup); TOGETHER]>;

/// A lookup in progress: the key's hash and, after the second step, the slot in its segment where its fingerprint was
/// found.
#[derive(Clone, Copy, Debug)]
pub struct BegunLookup {
    pub hash: u64,
    pub place: Option<u8>,
}

impl Keyspace {
    /// Call this well before the first step, if the keyspace has not been used for a while.
    #[inline]
    pub fn prefetch_directory(&self, hash: u64) {
        self.table.prefetch_directory(hash);
    }

    /// First step of the lookup of a key that is about to be used. A lookup has three dependent
    /// cache misses. Taking its steps while other commands run hides them.
    #[inline]
    pub fn prefetch_segment(&self, hash: u64) {
        self.table.prefetch_segment(hash);
    }

    /// Second step. Returns the hint for the third, unless the key is certainly absent.
    #[inline]
    pub fn prefetch_place(&self, hash: u64) -> Option<u8> {
        self.table.prefetch_place(hash)
    }

    /// Third step.
    #[inline]
    pub fn prefetch_entry(&self, hash: u64, place: u8) {
        self.table.prefetch_entry(hash, place);
    }

    /// Third step, for a command that scans a string.
    #[inline]
    pub fn prefetch_large_entry(&self, hash: u64, place: u8) {
        self.table.prefetch_large_entry(hash, place);
    }

    /// Runs `f`, in which lookups of `key` (the same slice) continue from `begun`.
    #[inline]
    pub fn expect<R>(
        &mut self,
        key: &[u8],
        begun: BegunLookup,
        f: impl FnOnce(&mut Self) -> R,
    ) -> R {
        self.expected = KnownHash::new(key, begun.hash);
        self.table.expect_at(begun.place);
        let result = f(self);
        self.expected = KnownHash::NONE;
        self.table.expect_at(None);
        result
    }

    /// [`Keyspace::expect`] for reads. Safe on several threads at once: the hash is thread-local,
    /// and the place is only a hint.
    #[inline]
    pub fn expect_read<R>(&self, key: &[u8], begun: BegunLookup, f: impl FnOnce(&Self) -> R) -> R {
        self.table.expect_at(begun.place);
        let result = self.with_known_hash(key, begun.hash, || f(self));
        self.table.expect_at(None);
        result
    }

    /// Calls `read` for each key in order. Lookups begin in batches, so their cache misses overlap.
    pub fn expect_each<'a>(
        &self,
        mut keys: impl ExactSizeIterator<Item = &'a [u8]>,
        mut read: impl FnMut(&'a [u8]),
    ) {
        if keys.len() < TOGETHER_MIN {
            return keys.for_each(read);
        }
        while keys.len() > 0 {
            for ((key, ()), begun) in self.begin_batch(keys.by_ref().map(|key| (key, ()))) {
                self.expect_read(key, begun, |_| read(key));
            }
        }
    }

    /// [`Keyspace::expect_each`] for writes, each of a key and its value.
    pub fn write_each<'a, V>(
        &mut self,
        mut pairs: impl ExactSizeIterator<Item = (&'a [u8], V)>,
        mut write: impl FnMut(&mut Self, &'a [u8], V),
    ) {
        if pairs.len() < TOGETHER_MIN {
            return pairs.for_each(|(key, value)| write(self, key, value));
        }
        while pairs.len() > 0 {
            for ((key, value), begun) in self.begin_batch(pairs.by_ref()) {
                self.expect(key, begun, |keyspace| write(keyspace, key, value));
            }
        }
    }

    /// Takes all three steps for the next [`TOGETHER`] keys.
    #[inline]
    fn begin_batch<'a, V>(&self, pairs: impl Iterator<Item = (&'a [u8], V)>) -> Batch<'a, V> {
        let begin = |pair: (&'a [u8], V)| {
            let hash = self.hash(pair.0);
            self.prefetch_segment(hash);
            (pair, BegunLookup { hash, place: None })
        };
        let mut batch: Batch<V> = pairs.take(TOGETHER).map(begin).collect();
        for (_, begun) in &mut batch {
            begun.place = self.prefetch_place(begun.hash);
        }
        for (_, begun) in &batch {
            if let Some(place) = begun.place {
                self.prefetch_entry(begun.hash, place);
            }
        }
        batch
    }
}

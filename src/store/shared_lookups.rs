//! The per-thread state of reads: hit counters, a precomputed hash, and LFU's RNG. Concurrent
//! readers of one keyspace therefore neither lose counts nor write to the keyspace's cache lines.

use std::cell::Cell;
use std::sync::atomic::AtomicU64;

use crate::Keyspace;

/// The lookups of one thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LookupCounts {
    pub hits: u64,
    pub misses: u64,
}

/// The hash of one key slice, which is identified by address. It must be reset before the slice's
/// borrow ends.
#[derive(Clone, Copy)]
pub(super) struct KnownHash {
    address: usize,
    len: usize,
    hash: u64,
}

impl KnownHash {
    pub const NONE: Self = Self {
        address: 0,
        len: 0,
        hash: 0,
    };

    #[inline]
    pub fn new(key: &[u8], hash: u64) -> Self {
        let (address, len) = (key.as_ptr().addr(), key.len());
        Self { address, len, hash }
    }

    #[inline(always)]
    pub fn of(&self, key: &[u8]) -> Option<u64> {
        (self.address == key.as_ptr().addr() && self.len == key.len()).then_some(self.hash)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CountedBy {
    Keyspace,
    Thread,
    Nobody,
}

thread_local! {
    static COUNTED_BY: Cell<CountedBy> = const { Cell::new(CountedBy::Keyspace) };
    static HITS: Cell<u64> = const { Cell::new(0) };
    static MISSES: Cell<u64> = const { Cell::new(0) };
    /// The hash, with the keyspace that it is valid for, because another one may have a different seed.
    static KNOWN_HASH: Cell<(*const Keyspace, KnownHash)> =
        const { Cell::new((std::ptr::null(), KnownHash::NONE)) };
    static RNG_STATE: AtomicU64 = const { AtomicU64::new(1) };
}

/// Runs `read`, and returns its hits and misses instead of counting them in the keyspace.
/// Concurrent readers must use this, or counts may be lost.
pub fn with_shared_lookups<R>(read: impl FnOnce() -> R) -> (R, LookupCounts) {
    let before = COUNTED_BY.replace(CountedBy::Thread);
    let result = read();
    COUNTED_BY.set(before);
    let (hits, misses) = (HITS.take(), MISSES.take());
    (result, LookupCounts { hits, misses })
}

/// Runs `apply` without counting its hits and misses, because another replica counts them.
pub fn with_uncounted_lookups<R>(apply: impl FnOnce() -> R) -> R {
    with_counter(CountedBy::Nobody, apply)
}

/// Runs `read` and counts its hits and misses, even within [`with_uncounted_lookups`].
pub fn with_counted_lookups<R>(read: impl FnOnce() -> R) -> R {
    with_counter(CountedBy::Keyspace, read)
}

#[inline]
fn with_counter<R>(counter: CountedBy, run: impl FnOnce() -> R) -> R {
    let before = COUNTED_BY.replace(counter);
    let result = run();
    COUNTED_BY.set(before);
    result
}

impl Keyspace {
    /// Runs `read`, in which this thread need not hash `key` (the same slice) again.
    #[inline]
    pub fn with_known_hash<R>(&self, key: &[u8], hash: u64, read: impl FnOnce() -> R) -> R {
        KNOWN_HASH.set((self, KnownHash::new(key, hash)));
        let result = read();
        KNOWN_HASH.set((std::ptr::null(), KnownHash::NONE));
        result
    }
}

#[inline]
pub(super) fn known_hash(keyspace: &Keyspace, key: &[u8]) -> Option<u64> {
    let (owner, known) = KNOWN_HASH.get();
    known.of(key).filter(|_| std::ptr::eq(owner, keyspace))
}

/// Counts a lookup within [`with_shared_lookups`]. Returns false if the keyspace has to count it.
#[inline]
pub(super) fn counts(found: bool) -> bool {
    let counted_by = COUNTED_BY.get();
    if counted_by == CountedBy::Thread {
        let count = if found { &HITS } else { &MISSES };
        count.set(count.get() + 1);
    }
    counted_by != CountedBy::Keyspace
}

/// Calls `draw` with the thread's RNG state within [`with_shared_lookups`], and with `own` outside of it.
pub(super) fn with_rng_state<R>(own: &AtomicU64, draw: impl FnOnce(&AtomicU64) -> R) -> R {
    match COUNTED_BY.get() == CountedBy::Thread {
        true => RNG_STATE.with(draw),
        false => draw(own),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AccessCounting, BegunLookup, Deadline, Limits, Timestamp};

    #[test]
    fn shared_lookups_are_counted_by_the_thread() {
        let now = Timestamp(1_000_000);
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        keyspace.access.rules.counting = AccessCounting::Lfu;
        keyspace.access.rules.lfu_log_factor = 0;
        keyspace.set_str(b"a", b"1", Deadline::None, now);
        let look = |keyspace: &Keyspace| {
            [&b"a"[..], b"b", b"a"].map(|key| {
                let hash = keyspace.hash(key);
                keyspace.with_known_hash(key, hash, || keyspace.get(key, now).is_some())
            })
        };
        let (found, counted) = with_shared_lookups(|| look(&keyspace));
        assert_eq!(found, [true, false, true]);
        assert_eq!(counted, LookupCounts { hits: 2, misses: 1 });
        assert_eq!(keyspace.take_counts(), (0, 0, 0), "nothing is left there");
        assert_eq!(look(&keyspace), found);
        assert_eq!(keyspace.take_counts(), (2, 1, 0), "now it is alone");
        let bits = keyspace.access_of(b"a", now).unwrap();
        assert_eq!(bits.count(), 9, "each hit is in the history");
    }

    #[test]
    fn a_known_hash_applies_to_one_thread_and_one_keyspace() {
        let [one, other] = [1, 2].map(|seed| Keyspace::new((seed, 0), Limits::default()));
        let key = &b"key"[..];
        let (of_one, of_other) = (one.hash(key), other.hash(key));
        let (hash, place) = (!of_one, None);
        one.expect_read(key, BegunLookup { hash, place }, |one| {
            assert_eq!((one.hash(key), other.hash(key)), (hash, of_other));
            let elsewhere = std::thread::scope(|scope| scope.spawn(|| one.hash(key)).join());
            assert_eq!(elsewhere.unwrap(), of_one);
        });
        assert_eq!(one.hash(key), of_one);
    }
}

//! The idempotent ids of a stream's producers (XADD with IDMP or IDMPAUTO), by which a repeated
//! message is recognized.
//!
//! An id expires with the timestamp of its entry. Lookups and counts ignore expired ids, and later
//! additions to the stream free them, so all replicas hold the same ids.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use siphasher::sip128::SipHasher13;

use super::StreamId;
use crate::memory::allocation_bytes;
use crate::pieced_map::PiecedMap;
use crate::sharing::{own, ARC_BYTES};
use crate::Limits;

/// Each addition checks this many producers for expired ids. It adds one producer at most, so the
/// expired ones stay a minority.
const SWEPT_PER_ADD: usize = 4;

/// For how long, and how many, idempotent ids are remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyWindow {
    pub seconds: u64,
    /// Per producer.
    pub ids_max: u64,
}

impl IdempotencyWindow {
    pub const LARGEST: Self = Self {
        seconds: 86_400,
        ids_max: 10_000,
    };

    /// The window of a stream that has none of its own yet.
    pub fn of(limits: &Limits) -> Self {
        Self {
            seconds: limits.stream_idmp_duration_seconds,
            ids_max: limits.stream_idmp_maxsize,
        }
    }

    fn has_expired(self, entry: StreamId, now_ms: u64) -> bool {
        entry.ms.saturating_add(self.seconds * 1000) <= now_ms
    }
}

#[derive(Clone, Debug)]
pub struct Producers {
    window: IdempotencyWindow,
    /// The number of ids ever recorded.
    pub added: u64,
    /// The number of messages ever recognized as duplicates.
    pub duplicates: u64,
    /// Whether the latest idempotent XADD was a duplicate. Its reply does not show that. Not stored.
    pub was_duplicate: bool,
    /// Keyed by a 128-bit hash of the name. Every producer has at least one id.
    by_hash: PiecedMap<u128, Arc<Producer>>,
    /// The sum of [`Producer::bytes`].
    bytes: usize,
}

#[derive(Clone, Debug)]
pub struct Producer {
    name: Box<[u8]>,
    /// Oldest first.
    order: VecDeque<(Arc<[u8]>, StreamId)>,
    entries: BTreeMap<Arc<[u8]>, StreamId>,
    bytes: usize,
}

impl Producers {
    pub fn new(window: IdempotencyWindow) -> Self {
        Self {
            window,
            added: 0,
            duplicates: 0,
            was_duplicate: false,
            by_hash: PiecedMap::default(),
            bytes: 0,
        }
    }

    pub fn window(&self) -> IdempotencyWindow {
        self.window
    }

    /// As in Redis, a different window forgets all ids.
    pub fn set_window(&mut self, window: IdempotencyWindow) {
        if window != self.window {
            (self.window, self.by_hash, self.bytes) = (window, PiecedMap::default(), 0);
        }
    }

    /// The entry that a producer has added under an id, unless that has expired.
    pub fn find(&self, producer: &[u8], id: &[u8], now_ms: u64) -> Option<StreamId> {
        let entry = *self.by_hash.get(hash_of(producer))?.entries.get(id)?;
        (!self.window.has_expired(entry, now_ms)).then_some(entry)
    }

    /// Remembers an id. If the producer has too many, its oldest one is forgotten.
    pub fn record(&mut self, producer: &[u8], id: &[u8], entry: StreamId) {
        let (hash, ids_max) = (hash_of(producer), self.window.ids_max as usize);
        if !self.by_hash.contains(hash) {
            let new = Producer::new(producer);
            self.bytes += new.bytes;
            self.by_hash.insert(hash, Arc::new(new));
        }
        self.change(hash, |producer| {
            producer.push(id, entry);
            producer.forget_oldest(producer.order.len().saturating_sub(ids_max));
        });
        self.added = self.added.wrapping_add(1);
    }

    /// Frees the expired ids of a few producers, chosen by hashing the id of a new entry.
    pub fn sweep(&mut self, new_entry: StreamId, now_ms: u64) {
        let from = self.by_hash.iter_from(hash_of(&new_entry.to_bytes()));
        let chosen = from.chain(self.by_hash.iter());
        let chosen = chosen.take(SWEPT_PER_ADD.min(self.by_hash.len()));
        let expired = chosen.map(|(hash, producer)| (hash, producer.expired(self.window, now_ms)));
        for (hash, count) in expired.filter(|it| it.1 > 0).collect::<Vec<_>>() {
            self.change(hash, |producer| producer.forget_oldest(count));
        }
    }

    fn change(&mut self, hash: u128, change: impl FnOnce(&mut Producer)) {
        let Some(producer) = self.by_hash.get_mut(hash).map(own) else {
            return;
        };
        self.bytes -= producer.bytes;
        change(producer);
        match producer.order.is_empty() {
            true => drop(self.by_hash.remove(hash)),
            false => self.bytes += producer.bytes,
        }
    }

    /// How many producers have ids that have not expired, and how many such ids there are.
    pub fn tracked(&self, now_ms: u64) -> (usize, usize) {
        let live = |it: &Producer| it.order.len() - it.expired(self.window, now_ms);
        let counts = self.iter().map(live).filter(|count| *count > 0);
        counts.fold((0, 0), |(producers, ids), count| {
            (producers + 1, ids + count)
        })
    }

    /// The number of producers, including those whose ids have expired.
    pub fn count(&self) -> usize {
        self.by_hash.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Producer> {
        self.by_hash.iter().map(|(_, producer)| &**producer)
    }

    pub fn heap_bytes(&self) -> usize {
        allocation_bytes(size_of::<Self>()) + self.by_hash.heap_bytes() + self.bytes
    }
}

impl Producer {
    fn new(name: &[u8]) -> Self {
        /// The first node of the tree, and the first slots of the queue.
        const EMPTY_BYTES: usize = 512;
        let own_bytes = allocation_bytes(ARC_BYTES + size_of::<Self>());
        Self {
            name: name.into(),
            order: VecDeque::new(),
            entries: BTreeMap::new(),
            bytes: own_bytes + allocation_bytes(name.len()) + EMPTY_BYTES,
        }
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Its ids with their entries, oldest first.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = (&[u8], StreamId)> {
        self.order.iter().map(|(id, entry)| (&**id, *entry))
    }

    /// How many of its oldest ids have expired.
    fn expired(&self, window: IdempotencyWindow, now_ms: u64) -> usize {
        let is_expired = |(_, entry): &(&[u8], StreamId)| window.has_expired(*entry, now_ms);
        self.ids().take_while(is_expired).count()
    }

    fn push(&mut self, id: &[u8], entry: StreamId) {
        let id: Arc<[u8]> = id.into();
        // This reuses an id that has expired but has not been freed yet.
        if self.entries.remove(&id).is_some() {
            let at = self.order.iter().position(|it| it.0 == id);
            self.order.remove(at.expect("both hold the same ids"));
        } else {
            self.bytes += id_bytes(&id);
        }
        self.entries.insert(id.clone(), entry);
        self.order.push_back((id, entry));
    }

    fn forget_oldest(&mut self, count: usize) {
        for (id, _) in self.order.drain(..count) {
            self.entries.remove(&id);
            self.bytes -= id_bytes(&id);
        }
        if self.order.len() < self.order.capacity() / 4 {
            self.order.shrink_to(2 * self.order.len());
        }
    }
}

/// The text, and its slots in the queue and the tree, which are about two thirds full.
fn id_bytes(id: &[u8]) -> usize {
    allocation_bytes(ARC_BYTES + id.len()) + 3 * size_of::<(Arc<[u8]>, StreamId)>()
}

fn hash_of(bytes: &[u8]) -> u128 {
    SipHasher13::new().hash(bytes).as_u128()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: IdempotencyWindow = IdempotencyWindow {
        seconds: 1,
        ids_max: 2,
    };

    #[test]
    fn ids_are_forgotten_by_age_and_by_number() {
        let mut producers = Producers::new(WINDOW);
        for (ms, id) in [(100, b"a"), (200, b"b"), (300, b"c")] {
            producers.record(b"ann", id, StreamId::new(ms, 0));
        }
        let found = |id, now_ms| producers.find(b"ann", id, now_ms).map(|entry| entry.ms);
        assert_eq!([found(b"a", 300), found(b"b", 1199)], [None, Some(200)]);
        assert_eq!([found(b"b", 1200), found(b"c", 1200)], [None, Some(300)]);
        assert_eq!(producers.find(b"bob", b"c", 300), None);
        assert_eq!(producers.tracked(1200), (1, 1));
        // The expired id is still stored when it is used again.
        producers.record(b"ann", b"b", StreamId::new(1250, 0));
        assert_eq!(producers.tracked(1250), (1, 2));
        assert_eq!(producers.tracked(2250), (0, 0));
    }

    #[test]
    fn producers_that_never_return_are_freed() {
        let mut producers = Producers::new(WINDOW);
        for number in 0..5_000 {
            let entry = StreamId::new(10 * number, 0);
            producers.record(&number.to_le_bytes(), b"id", entry);
            producers.sweep(entry, entry.ms);
        }
        assert_eq!(producers.tracked(49_990).0, 100);
        assert!(producers.count() < 200, "{}", producers.count());
        (0..200).for_each(|seq| producers.sweep(StreamId::new(60_000, seq), 60_000));
        assert_eq!((producers.count(), producers.bytes), (0, 0));
    }
}

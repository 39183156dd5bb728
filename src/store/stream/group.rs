//! A consumer group: its read position, its consumers, and the entries delivered but not yet acknowledged.

use super::consumers::Consumers;
use super::{IdMap, StreamId};
use crate::pieced_map::PiecedMap;
use crate::Mover;

/// The consumer number of a released entry.
const RELEASED: u32 = u32::MAX;

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingEntry {
    /// The consumer's number, or [`RELEASED`].
    consumer: u32,
    /// The time of the last delivery, or for a released entry its key in the group's `released`.
    position: u64,
    pub deliveries: u64,
}

impl PendingEntry {
    /// Whether XNACK has taken it from its consumer.
    pub fn is_released(&self) -> bool {
        self.consumer == RELEASED
    }

    /// When it was last delivered, by the wall clock; 0 if it is released.
    pub fn delivered_ms(&self) -> u64 {
        match self.is_released() {
            true => 0,
            false => self.position,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct StreamConsumer {
    pub name: Box<[u8]>,
    /// When it last tried to read or to claim, by the wall clock ...
    pub seen_ms: u64,
    /// ... and when it last got something.
    pub active_ms: Option<u64>,
    pub(super) pending: IdMap<()>,
}

impl StreamConsumer {
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub fn pending_ids(&self) -> impl Iterator<Item = StreamId> + '_ {
        self.pending.iter().map(|(id, ())| id)
    }
}

#[derive(Clone, Debug, Default)]
pub struct ConsumerGroup {
    /// The last entry that was delivered.
    pub last_id: StreamId,
    /// How many entries were delivered since the stream was created, if known.
    pub entries_read: Option<u64>,
    pending: IdMap<PendingEntry>,
    consumers: Consumers,
    /// The pending entries without a consumer, in the order of their release.
    released: PiecedMap<u64, StreamId>,
    /// The other pending entries, by delivery time. Only groups that read with CLAIM pay for it.
    by_time: Option<PiecedMap<(u64, StreamId), ()>>,
}

impl ConsumerGroup {
    pub fn new(last_id: StreamId, entries_read: Option<u64>) -> Self {
        Self {
            last_id,
            entries_read,
            ..Self::default()
        }
    }

    /// An estimate of the heap bytes allocated.
    pub fn heap_bytes(&self) -> usize {
        // Each entry is also in one consumer's pending list.
        let by_consumer = self.pending.len() * std::mem::size_of::<StreamId>();
        let by_time = self.by_time.as_ref().map_or(0, PiecedMap::heap_bytes);
        let indexes = by_consumer + by_time + self.released.heap_bytes();
        self.pending.heap_bytes() + indexes + self.consumers.heap_bytes()
    }

    pub fn allocations(&self) -> usize {
        self.pending.pieces() + 3 * self.consumers.len()
    }

    /// The consumers, ordered by name.
    pub fn consumers(&self) -> impl Iterator<Item = &StreamConsumer> {
        self.consumers.iter()
    }

    pub fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    pub fn consumer(&self, name: &[u8]) -> Option<&StreamConsumer> {
        self.consumers.get(self.consumers.number_of(name)?)
    }

    pub fn consumer_mut(&mut self, name: &[u8]) -> Option<&mut StreamConsumer> {
        let number = self.consumers.number_of(name)?;
        self.consumers.slot_mut(number).as_mut()
    }

    /// Adds a consumer. Returns false if it exists.
    pub fn add_consumer(&mut self, name: &[u8], now_ms: u64) -> bool {
        self.consumers.number_of(name).is_none()
            && self.consumers.add(StreamConsumer {
                name: name.into(),
                seen_ms: now_ms,
                ..StreamConsumer::default()
            })
    }

    /// Removes a consumer and its pending entries, and returns their number.
    pub fn remove_consumer(&mut self, name: &[u8]) -> usize {
        let Some(gone) = self.consumers.remove(name) else {
            return 0;
        };
        for id in gone.pending_ids() {
            self.acknowledge(id);
        }
        gone.pending.len()
    }

    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    pub fn pending_entry(&self, id: StreamId) -> Option<&PendingEntry> {
        self.pending.get(id)
    }

    pub fn is_pending(&self, id: StreamId) -> bool {
        self.pending.contains(id)
    }

    /// The pending entries, starting at `id`.
    pub fn pending_from(&self, id: StreamId) -> impl Iterator<Item = (StreamId, &PendingEntry)> {
        self.pending.iter_from(id)
    }

    /// One consumer's pending entries, starting at `from`.
    pub fn pending_of(
        &self,
        consumer: &[u8],
        from: StreamId,
    ) -> impl Iterator<Item = (StreamId, &PendingEntry)> {
        let consumer = self.consumer(consumer).into_iter();
        let ids = consumer.flat_map(move |consumer| consumer.pending.iter_from(from));
        ids.filter_map(|(id, ())| Some((id, self.pending.get(id)?)))
    }

    pub fn first_pending(&self) -> Option<StreamId> {
        self.pending.first().map(|(id, _)| id)
    }

    pub fn last_pending(&self) -> Option<StreamId> {
        self.pending.last().map(|(id, _)| id)
    }

    /// The name of the consumer that an entry was delivered to; empty if it is released.
    pub fn owner(&self, entry: &PendingEntry) -> &[u8] {
        let consumer = (!entry.is_released()).then(|| self.consumers.get(entry.consumer));
        consumer.flatten().map_or(&[], |consumer| &consumer.name)
    }

    pub fn released_count(&self) -> usize {
        self.released.len()
    }

    /// The released entries, in the order of their release.
    pub fn released(&self) -> impl Iterator<Item = (StreamId, &PendingEntry)> {
        let ids = self.released.iter().map(|(_, id)| *id);
        ids.filter_map(|id| Some((id, self.pending.get(id)?)))
    }

    pub fn is_indexed_by_time(&self) -> bool {
        self.by_time.is_some()
    }

    /// Builds the index that [`ConsumerGroup::longest_idle`] needs, and maintains it from now on.
    pub fn index_by_time(&mut self) {
        self.by_time.get_or_insert_with(|| {
            let owned = self.pending.iter().filter(|it| !it.1.is_released());
            let mut keys: Vec<_> = owned.map(|(id, entry)| (entry.position, id)).collect();
            keys.sort_unstable();
            let mut index = PiecedMap::default();
            for key in keys {
                index.insert(key, ());
            }
            index
        });
    }

    /// The released entries, and then the others by delivery time and id. Lacks the others until
    /// [`ConsumerGroup::index_by_time`] is called.
    pub fn longest_idle(&self) -> impl Iterator<Item = (StreamId, &PendingEntry)> {
        let owned = self.by_time.iter().flat_map(PiecedMap::iter);
        let owned = owned.filter_map(|((_, id), ())| Some((id, self.pending.get(id)?)));
        self.released().chain(owned)
    }

    /// Records that an entry was delivered to a consumer, which must exist. Any previous owner loses the entry.
    pub fn deliver(&mut self, id: StreamId, consumer: &[u8], delivered_ms: u64, deliveries: u64) {
        let Some(number) = self.consumers.number_of(consumer) else {
            return;
        };
        self.put(id, number, delivered_ms, deliveries);
        if let Some(owner) = self.consumers.slot_mut(number) {
            owner.pending.insert(id, ());
        }
        if let Some(by_time) = &mut self.by_time {
            by_time.insert((delivered_ms, id), ());
        }
    }

    /// Makes an entry pending without a consumer, after all that were released before.
    pub fn release(&mut self, id: StreamId, deliveries: u64) {
        let position = self.released.last().map_or(0, |(last, _)| last + 1);
        self.put(id, RELEASED, position, deliveries);
        self.released.insert(position, id);
    }

    /// Removes an entry from the pending list. Returns false if it was not pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(entry) = self.pending.remove(id) else {
            return false;
        };
        self.unindex(id, entry);
        true
    }

    /// Adds or replaces a pending entry. The caller adds it to the indexes.
    fn put(&mut self, id: StreamId, consumer: u32, position: u64, deliveries: u64) {
        let entry = PendingEntry {
            consumer,
            position,
            deliveries,
        };
        if let Some(before) = self.pending.insert(id, entry) {
            self.unindex(id, before);
        }
    }

    fn unindex(&mut self, id: StreamId, entry: PendingEntry) {
        if entry.is_released() {
            self.released.remove(entry.position);
            return;
        }
        if let Some(owner) = self.consumers.slot_mut(entry.consumer) {
            owner.pending.remove(id);
        }
        if let Some(by_time) = &mut self.by_time {
            by_time.remove((entry.position, id));
        }
    }

    pub(super) fn defrag(&mut self, mover: &mut Mover<'_>) {
        self.pending.defrag(mover, |_, _| {});
        self.consumers.defrag(mover);
        self.released.defrag(mover, |_, _| {});
        if let Some(by_time) = &mut self.by_time {
            by_time.defrag(mover, |_, ()| {});
        }
    }
}

//! A consumer group: how far it has read, who reads, and what was delivered and not acknowledged yet.

use super::consumers::Consumers;
use super::{IdMap, StreamId};
use crate::Mover;

/// An entry that was delivered to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingEntry {
    /// The consumer's number.
    consumer: u32,
    /// When that was last, by the wall clock.
    pub delivered_ms: u64,
    pub deliveries: u64,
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
    /// How many entries were delivered since the stream began, where that is known.
    pub entries_read: Option<u64>,
    pending: IdMap<PendingEntry>,
    consumers: Consumers,
}

impl ConsumerGroup {
    pub fn new(last_id: StreamId, entries_read: Option<u64>) -> Self {
        Self {
            last_id,
            entries_read,
            ..Self::default()
        }
    }

    /// About what it takes.
    pub fn heap_bytes(&self) -> usize {
        // Each entry is pending at one consumer as well.
        let by_consumer = self.pending.len() * std::mem::size_of::<StreamId>();
        self.pending.heap_bytes() + by_consumer + self.consumers.heap_bytes()
    }

    pub fn allocations(&self) -> usize {
        self.pending.pieces() + 3 * self.consumers.len()
    }

    /// The consumers, by their names.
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
            self.pending.remove(id);
        }
        gone.pending.len()
    }

    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    pub fn pending_entry(&self, id: StreamId) -> Option<&PendingEntry> {
        self.pending.get(id)
    }

    pub fn pending_entry_mut(&mut self, id: StreamId) -> Option<&mut PendingEntry> {
        self.pending.get_mut(id)
    }

    pub fn is_pending(&self, id: StreamId) -> bool {
        self.pending.contains(id)
    }

    /// What is pending from an id on.
    pub fn pending_from(&self, id: StreamId) -> impl Iterator<Item = (StreamId, &PendingEntry)> {
        self.pending.iter_from(id)
    }

    /// The same, of one consumer.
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

    /// The name of the consumer that an entry was delivered to.
    pub fn owner(&self, entry: &PendingEntry) -> &[u8] {
        let consumer = self.consumers.get(entry.consumer);
        consumer.map_or(&[], |consumer| &consumer.name)
    }

    /// Notes an entry as delivered to a consumer, which is there. Whoever had it before has it no more.
    pub fn deliver(&mut self, id: StreamId, consumer: &[u8], delivered_ms: u64, deliveries: u64) {
        let Some(number) = self.consumers.number_of(consumer) else {
            return;
        };
        let entry = PendingEntry {
            consumer: number,
            delivered_ms,
            deliveries,
        };
        if let Some(before) = self.pending.insert(id, entry) {
            if before.consumer == number {
                return;
            }
            if let Some(owner) = self.consumers.slot_mut(before.consumer) {
                owner.pending.remove(id);
            }
        }
        if let Some(owner) = self.consumers.slot_mut(number) {
            owner.pending.insert(id, ());
        }
    }

    /// An entry is pending no more; false where it was not.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(entry) = self.pending.remove(id) else {
            return false;
        };
        if let Some(owner) = self.consumers.slot_mut(entry.consumer) {
            owner.pending.remove(id);
        }
        true
    }

    pub(super) fn defrag(&mut self, mover: &mut Mover<'_>) {
        self.pending.defrag(mover, |_, _| {});
        self.consumers.defrag(mover);
    }
}

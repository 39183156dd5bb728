//! A consumer group: how far it has read, who reads, and what was delivered and not acknowledged yet.

use std::collections::BTreeMap;

use super::{IdMap, StreamId};
use crate::memory::allocation_bytes;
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
    pending: IdMap<()>,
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
    numbers: BTreeMap<Box<[u8]>, u32>,
    /// By number; places of those that are gone are used again.
    consumers: Vec<Option<StreamConsumer>>,
    /// The unused places of `consumers`.
    free: Vec<u32>,
    name_bytes: usize,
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
        let consumers = allocation_bytes(
            self.consumers.capacity() * std::mem::size_of::<Option<StreamConsumer>>(),
        );
        self.pending.heap_bytes() + by_consumer + consumers + self.name_bytes
    }

    pub fn allocations(&self) -> usize {
        self.pending.pieces() + 3 * self.numbers.len()
    }

    /// The consumers, by their names.
    pub fn consumers(&self) -> impl Iterator<Item = &StreamConsumer> {
        let numbers = self.numbers.values();
        numbers.filter_map(|number| self.consumers[*number as usize].as_ref())
    }

    pub fn consumer(&self, name: &[u8]) -> Option<&StreamConsumer> {
        let number = *self.numbers.get(name)?;
        self.consumers[number as usize].as_ref()
    }

    pub fn consumer_mut(&mut self, name: &[u8]) -> Option<&mut StreamConsumer> {
        let number = *self.numbers.get(name)?;
        self.consumers[number as usize].as_mut()
    }

    /// Adds a consumer; false where it is there.
    pub fn add_consumer(&mut self, name: &[u8], now_ms: u64) -> bool {
        if self.numbers.contains_key(name) {
            return false;
        }
        let free = self.free.pop().map(|number| number as usize);
        let number = free.unwrap_or_else(|| {
            self.consumers.push(None);
            self.consumers.len() - 1
        });
        self.consumers[number] = Some(StreamConsumer {
            name: name.into(),
            seen_ms: now_ms,
            ..StreamConsumer::default()
        });
        self.numbers.insert(name.into(), number as u32);
        self.name_bytes += name_bytes(name);
        true
    }

    /// Removes a consumer with all that is pending at it; gives how much that was.
    pub fn remove_consumer(&mut self, name: &[u8]) -> usize {
        let Some(number) = self.numbers.remove(name) else {
            return 0;
        };
        self.name_bytes -= name_bytes(name);
        self.free.push(number);
        let Some(gone) = self.consumers[number as usize].take() else {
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
        let consumer = self.consumers[entry.consumer as usize].as_ref();
        consumer.map_or(&[], |consumer| &consumer.name)
    }

    /// Notes an entry as delivered to a consumer, which is there. Whoever had it before has it no more.
    pub fn deliver(&mut self, id: StreamId, consumer: &[u8], delivered_ms: u64, deliveries: u64) {
        let Some(&number) = self.numbers.get(consumer) else {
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
            if let Some(owner) = &mut self.consumers[before.consumer as usize] {
                owner.pending.remove(id);
            }
        }
        if let Some(owner) = &mut self.consumers[number as usize] {
            owner.pending.insert(id, ());
        }
    }

    /// An entry is pending no more; false where it was not.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(entry) = self.pending.remove(id) else {
            return false;
        };
        if let Some(owner) = &mut self.consumers[entry.consumer as usize] {
            owner.pending.remove(id);
        }
        true
    }

    pub(super) fn defrag(&mut self, mover: &mut Mover<'_>) {
        self.pending.defrag(mover, |_, _| {});
        mover.each(self.consumers.len(), |mover, number| {
            if number == 0 {
                mover.vec(&mut self.consumers);
            }
            if let Some(consumer) = &mut self.consumers[number] {
                mover.slice(&mut consumer.name);
            }
        });
        for consumer in self.consumers.iter_mut().flatten() {
            consumer.pending.defrag(mover, |_, ()| {});
        }
    }
}

fn name_bytes(name: &[u8]) -> usize {
    // The consumer has its name, and so has the list of numbers.
    2 * allocation_bytes(name.len()) + 32
}

//! The consumers of a group, by name and by number. Both indexes consist of copy-on-write chunks,
//! so a transaction can change a copy of a group that has very many consumers.

use std::sync::Arc;

use super::StreamConsumer;
use crate::memory::allocation_bytes;
use crate::sharing::own;
use crate::Mover;

const CHUNK_MAX: usize = 512;

/// Names in ascending order, each with its consumer's number.
type Names = Vec<(Arc<[u8]>, u32)>;

#[derive(Clone, Debug, Default)]
pub(super) struct Consumers {
    /// No chunk is empty.
    names: Vec<Arc<Names>>,
    /// By number. All chunks but the last are full.
    slots: Vec<Arc<Vec<Option<StreamConsumer>>>>,
    /// The numbers of removed consumers, available for reuse.
    free: Vec<u32>,
    name_bytes: usize,
}

impl Consumers {
    pub fn len(&self) -> usize {
        self.slot_count() - self.free.len()
    }

    fn slot_count(&self) -> usize {
        (self.slots.last()).map_or(0, |last| (self.slots.len() - 1) * CHUNK_MAX + last.len())
    }

    pub fn heap_bytes(&self) -> usize {
        let slots = self.slot_count().next_multiple_of(4) * size_of::<Option<StreamConsumer>>();
        allocation_bytes(slots) + self.name_bytes
    }

    /// In the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &StreamConsumer> {
        let names = self.names.iter().flat_map(|chunk| chunk.iter());
        names.filter_map(|(_, number)| self.get(*number))
    }

    /// The chunk in which a name is or belongs, and its position there.
    fn find(&self, name: &[u8]) -> (usize, Result<usize, usize>) {
        let after = self.names.partition_point(|chunk| *chunk[0].0 <= *name);
        let chunk = after.saturating_sub(1);
        let search = |names: &Arc<Names>| names.binary_search_by(|it| (*it.0).cmp(name));
        (chunk, self.names.get(chunk).map_or(Err(0), search))
    }

    pub fn number_of(&self, name: &[u8]) -> Option<u32> {
        let (chunk, at) = self.find(name);
        at.ok().map(|at| self.names[chunk][at].1)
    }

    pub fn get(&self, number: u32) -> Option<&StreamConsumer> {
        self.slots[number as usize / CHUNK_MAX][number as usize % CHUNK_MAX].as_ref()
    }

    pub fn slot_mut(&mut self, number: u32) -> &mut Option<StreamConsumer> {
        &mut own(&mut self.slots[number as usize / CHUNK_MAX])[number as usize % CHUNK_MAX]
    }

    /// Returns false if there is a consumer of that name already.
    pub fn add(&mut self, consumer: StreamConsumer) -> bool {
        let (chunk, Err(at)) = self.find(&consumer.name) else {
            return false;
        };
        let number = self.free.pop().unwrap_or_else(|| self.add_slot());
        if self.names.is_empty() {
            self.names.push(Arc::default());
        }
        let names = own(&mut self.names[chunk]);
        names.insert(at, (Arc::from(&*consumer.name), number));
        if names.len() > CHUNK_MAX {
            let upper = names.split_off(CHUNK_MAX / 2);
            names.shrink_to_fit();
            self.names.insert(chunk + 1, Arc::new(upper));
        }
        self.name_bytes += name_bytes(&consumer.name);
        *self.slot_mut(number) = Some(consumer);
        true
    }

    fn add_slot(&mut self) -> u32 {
        let number = self.slot_count();
        if number.is_multiple_of(CHUNK_MAX) {
            self.slots.push(Arc::default());
        }
        own(&mut self.slots[number / CHUNK_MAX]).push(None);
        number as u32
    }

    pub fn remove(&mut self, name: &[u8]) -> Option<StreamConsumer> {
        let (chunk, at) = self.find(name);
        let at = at.ok()?;
        let (_, number) = own(&mut self.names[chunk]).remove(at);
        if self.names[chunk].is_empty() {
            self.names.remove(chunk);
        }
        self.name_bytes -= name_bytes(name);
        self.free.push(number);
        self.slot_mut(number).take()
    }

    /// Shared chunks stay where they are.
    pub fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.each(self.slot_count(), |mover, number| {
            let Some(chunk) = Arc::get_mut(&mut self.slots[number / CHUNK_MAX]) else {
                return;
            };
            if number % CHUNK_MAX == 0 {
                mover.vec(chunk);
            }
            if let Some(consumer) = &mut chunk[number % CHUNK_MAX] {
                mover.slice(&mut consumer.name);
            }
        });
        let owned = self.slots.iter_mut().filter_map(Arc::get_mut);
        for consumer in owned.flatten().flatten() {
            consumer.pending.defrag(mover, |_, ()| {});
        }
    }
}

fn name_bytes(name: &[u8]) -> usize {
    // The name is stored twice: in the consumer and in the name index.
    2 * allocation_bytes(name.len()) + 48
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_stay_sorted_and_a_copy_is_independent() {
        let name = |number: usize| format!("{:05}", number * 7919 % 3000).into_bytes();
        let named = |name: &[u8]| StreamConsumer {
            name: name.into(),
            ..StreamConsumer::default()
        };
        let mut consumers = Consumers::default();
        assert!((0..3000).all(|number| consumers.add(named(&name(number)))));
        assert!(!consumers.add(named(&name(5))));
        let copy = consumers.clone();
        assert!((0..2900).all(|number| consumers.remove(&name(number)).is_some()));
        assert!(consumers.remove(&name(0)).is_none() && consumers.add(named(b"")));
        for (it, len) in [(&consumers, 101), (&copy, 3000)] {
            assert_eq!(
                (it.len(), it.iter().count(), it.slot_count()),
                (len, len, 3000)
            );
            assert!(it.iter().map(|consumer| &consumer.name).is_sorted());
            let found = it.number_of(&name(2950)).and_then(|number| it.get(number));
            assert_eq!(*found.expect("it is there").name, name(2950));
        }
    }
}

//! Streams: entries of field-value pairs ordered by id, and the consumer groups that read them.

mod consumers;
mod group;
mod id;
mod node;
mod producers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

pub use group::{ConsumerGroup, PendingEntry, StreamConsumer};
pub use id::StreamId;
pub use node::{StreamEntry, StreamNode, StreamPair};
pub use producers::{IdempotencyWindow, Producer, Producers};

use super::listpack::{ELEMENT_OVERHEAD_MAX, LISTPACK_BYTES_MAX};
use super::memory::allocation_bytes;
use super::pieced_map::PiecedMap;
use super::prefetch::prefetch_range;
use super::sharing::{own, ARC_BYTES};
use super::Limits;
use crate::Mover;

type IdMap<V> = PiecedMap<StreamId, V>;

/// A hard limit on the size of a node, regardless of the settings. It leaves room in a listpack for the node's header
/// and its last entry's metadata.
const NODE_BYTES_MAX: usize = LISTPACK_BYTES_MAX - (1 << 20);

/// A stream. Boxed to keep the value enum small, since most values are of other types.
#[derive(Clone, Debug, Default)]
pub struct Stream(Box<StreamLog>);

impl From<StreamLog> for Stream {
    fn from(log: StreamLog) -> Self {
        Self(Box::new(log))
    }
}

impl Stream {
    pub fn len(&self) -> usize {
        self.0.len
    }

    pub fn is_empty(&self) -> bool {
        self.0.len == 0
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    pub fn encoding(&self) -> &'static str {
        "stream"
    }

    pub(crate) fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.boxed(&mut self.0);
        self.0.nodes.defrag(mover, |mover, node| {
            if let Some(node) = mover.arc(node) {
                node.defrag(mover);
            }
        });
        self.0
            .groups
            .values_mut()
            .filter_map(Arc::get_mut)
            .for_each(|group| group.defrag(mover));
    }
}

impl Deref for Stream {
    type Target = StreamLog;

    fn deref(&self) -> &StreamLog {
        &self.0
    }
}

impl DerefMut for Stream {
    fn deref_mut(&mut self) -> &mut StreamLog {
        &mut self.0
    }
}

#[derive(Clone, Debug, Default)]
pub struct StreamLog {
    /// Keyed by master id, to which the ids of a node's entries are relative.
    nodes: IdMap<Arc<StreamNode>>,
    len: usize,
    /// Heap bytes allocated for the nodes' entries.
    packed_bytes: usize,
    /// The greatest id ever added. New ids must be greater.
    pub last_id: StreamId,
    first_id: StreamId,
    pub max_deleted_id: StreamId,
    /// How many entries were ever added.
    pub entries_added: u64,
    groups: BTreeMap<Box<[u8]>, Arc<ConsumerGroup>>,
    /// `None` until idempotent production is used or configured.
    pub producers: Option<Box<Producers>>,
    /// Changes with each [`Keyspace::edit_metadata`](crate::Keyspace::edit_metadata), which keeps the key's version.
    pub(crate) metadata_version: u32,
    /// Whether its groups and most of its entries have been left out; see [`StreamLog::be_bare`].
    pub is_bare: bool,
}

/// How far to trim a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamBound {
    /// Keep this many entries (MAXLEN).
    Length(usize),
    /// Remove the entries before this id (MINID).
    First(StreamId),
}

impl StreamLog {
    /// Rebuilds a stream from nodes such as [`StreamLog::nodes`] returns.
    pub fn from_nodes(nodes: impl IntoIterator<Item = (StreamId, StreamNode)>) -> Self {
        let mut log = Self::default();
        for (master, node) in nodes {
            log.len += node.counts().0;
            log.packed_bytes += node.heap_bytes();
            log.nodes.insert(master, Arc::new(node));
        }
        log.find_first();
        log
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// A copy of the stream with only its last node, and the entry count of each earlier node.
    pub fn end(&self) -> (Self, Vec<u32>) {
        let last = self
            .nodes
            .last()
            .map(|(id, node)| (id, StreamNode::clone(node)));
        let end = Self {
            last_id: self.last_id,
            max_deleted_id: self.max_deleted_id,
            entries_added: self.entries_added,
            ..Self::from_nodes(last)
        };
        let before = self.nodes().take(self.node_count().saturating_sub(1));
        let counts = before.map(|(_, node)| node.counts().0 as u32);
        (end, counts.collect())
    }

    /// Prepends placeholder nodes with the given entry counts to the result of [`StreamLog::end`]. That is enough to
    /// append to the stream, count its entries, and trim whole nodes.
    pub fn be_bare(&mut self, counts: impl Iterator<Item = u32>) {
        for (number, count) in (1..).zip(counts) {
            let node = StreamNode::of_count(count as usize);
            self.packed_bytes += node.heap_bytes();
            self.len += count as usize;
            // The nth node's real id cannot be smaller than 0-n, so the placeholders sort first.
            self.nodes.insert(StreamId::new(0, number), Arc::new(node));
        }
        self.is_bare = true;
    }

    /// A bare stream without nodes. It stands for a value of any type, of which only the existence is known.
    pub fn placeholder() -> Self {
        Self {
            is_bare: true,
            ..Self::default()
        }
    }

    pub fn nodes(&self) -> impl Iterator<Item = (StreamId, &StreamNode)> {
        self.nodes.iter().map(|(id, node)| (id, &**node))
    }

    /// The first node whose master id is at least `from`, with the ids of its entries.
    pub fn ids_of_node(&self, from: StreamId) -> Option<(StreamId, Vec<StreamId>)> {
        let (master, node) = self.nodes.iter_from(from).next()?;
        let ids = node.entries(master).map(|entry| entry.id);
        Some((master, ids.collect()))
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub fn heap_bytes(&self) -> usize {
        let groups = self.groups.values().map(|group| {
            allocation_bytes(std::mem::size_of::<ConsumerGroup>()) + group.heap_bytes()
        });
        allocation_bytes(std::mem::size_of::<Self>())
            + self.nodes.heap_bytes()
            + self.nodes.len() * allocation_bytes(ARC_BYTES + size_of::<StreamNode>())
            + self.packed_bytes
            + self.producers.as_ref().map_or(0, |it| it.heap_bytes())
            + groups.sum::<usize>()
    }

    /// Prefetches the end of the stream, where entries are appended; see [`Container::reach`].
    pub(super) fn reach(&self, step: usize) -> bool {
        const NODE: usize = 4;
        match step {
            0 => {
                prefetch_range(self, std::mem::size_of::<Self>());
                true
            }
            1..NODE => self.nodes.reach_last(step),
            _ => {
                if let Some((_, node)) = self.nodes.last() {
                    node.reach();
                }
                false
            }
        }
    }

    pub fn allocations(&self) -> usize {
        let groups = self.groups.values().map(|group| group.allocations());
        let producers = self.producers.as_ref().map_or(0, |it| it.count());
        self.nodes.len() + groups.sum::<usize>() + 4 * producers
    }

    /// The id of the first entry; 0-0 if the stream is empty.
    pub fn first_id(&self) -> StreamId {
        self.first_id
    }

    fn find_first(&mut self) {
        let first = self
            .entries_from(StreamId::MIN)
            .next()
            .map(|entry| entry.id);
        self.first_id = first.unwrap_or_default();
    }

    /// The id of the last entry that has not been deleted.
    pub fn last_entry_id(&self) -> Option<StreamId> {
        self.entries_back_from(StreamId::MAX)
            .next()
            .map(|entry| entry.id)
    }

    /// The entries in ascending order, starting at `id`.
    pub fn entries_from(&self, id: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        // The id may be inside a node that starts before it.
        let begin = self
            .nodes
            .iter_back_from(id)
            .next()
            .map_or(id, |(master, _)| master);
        let nodes = self.nodes.iter_from(begin);
        nodes.flat_map(move |(master, node)| node.entries_from(master, id))
    }

    /// The entries in descending order, starting at `id`.
    pub fn entries_back_from(&self, id: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let nodes = self.nodes.iter_back_from(id);
        let entries = nodes.flat_map(|(master, node)| node.entries_back(master));
        entries.skip_while(move |entry| entry.id > id)
    }

    pub fn entry(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        let found = self.entries_from(id).next();
        found.filter(|entry| entry.id == id)
    }

    /// Whether an entry with these pairs is small enough to store. A node must fit into a single listpack.
    pub fn takes(pairs: &[StreamPair<'_>]) -> bool {
        let bytes = pairs.iter().map(|(field, value)| {
            let overhead = 2 * ELEMENT_OVERHEAD_MAX;
            field.len() + value.len() + overhead
        });
        bytes.sum::<usize>() < NODE_BYTES_MAX
    }

    /// Appends an entry. Its id must be greater than all previous ids, and [`takes`](Self::takes) must accept it.
    pub fn push(&mut self, id: StreamId, pairs: &[StreamPair<'_>], limits: &Limits) {
        let added: usize = pairs
            .iter()
            .map(|(field, value)| field.len() + value.len())
            .sum();
        let has_room = |node: &StreamNode| {
            let bytes_max = match limits.stream_node_max_bytes as usize {
                0 => NODE_BYTES_MAX,
                bytes => bytes.min(NODE_BYTES_MAX),
            };
            let entries_max = limits.stream_node_max_entries as usize;
            let (live, deleted) = node.counts();
            node.bytes() + added < bytes_max && (entries_max == 0 || live + deleted < entries_max)
        };
        if !self.nodes.last().is_some_and(|(_, node)| has_room(node)) {
            if let Some((_, full)) = self.nodes.last_mut() {
                let before = full.heap_bytes();
                own(full).finish();
                self.packed_bytes = self.packed_bytes + full.heap_bytes() - before;
            }
            let node = StreamNode::new(pairs);
            self.packed_bytes += node.heap_bytes();
            self.nodes.insert(id, Arc::new(node));
        }
        if let Some((master, node)) = self.nodes.last_mut() {
            let before = node.heap_bytes();
            own(node).push(master, id, pairs);
            self.packed_bytes = self.packed_bytes + node.heap_bytes() - before;
        }
        self.len += 1;
        self.entries_added += 1;
        self.last_id = id;
        if self.len == 1 {
            self.first_id = id;
        }
    }

    /// Deletes the entry with this id. Returns false if it does not exist.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let Some(master) = self
            .nodes
            .iter_back_from(id)
            .next()
            .map(|(master, _)| master)
        else {
            return false;
        };
        let is_gone = self.change_node(master, |node| node.delete(master, id));
        if is_gone {
            self.len -= 1;
            if id == self.first_id {
                self.find_first();
            }
        }
        is_gone
    }

    /// Modifies a node, and removes it if no live entries remain.
    fn change_node<R>(&mut self, master: StreamId, change: impl FnOnce(&mut StreamNode) -> R) -> R {
        let node = self.nodes.get_mut(master).expect("it was just seen");
        let before = node.heap_bytes();
        let result = change(own(node));
        let (after, is_empty) = (node.heap_bytes(), node.counts().0 == 0);
        self.packed_bytes = self.packed_bytes + after - before;
        if is_empty {
            self.packed_bytes -= after;
            self.nodes.remove(master);
        }
        result
    }

    /// Deletes entries from the front and returns how many. `at_most` limits the work, unless it is 0. With
    /// `whole_nodes`, only entire nodes are removed.
    pub fn trim(&mut self, bound: StreamBound, whole_nodes: bool, at_most: usize) -> usize {
        let mut deleted = 0;
        while let Some((master, node)) = self.nodes.first() {
            let left = match bound {
                StreamBound::Length(length) if self.len <= length => break,
                StreamBound::Length(length) => self.len - length,
                StreamBound::First(_) => usize::MAX,
            };
            let entries = node.counts().0;
            if at_most > 0 && deleted + entries > at_most {
                break;
            }
            let goes_whole = match bound {
                StreamBound::Length(_) => entries <= left,
                StreamBound::First(id) => {
                    let last = node.entries_back(master).next();
                    last.is_none_or(|last| last.id < id)
                }
            };
            if goes_whole {
                self.packed_bytes -= node.heap_bytes();
                self.nodes.remove(master);
                (self.len, deleted) = (self.len - entries, deleted + entries);
                continue;
            }
            if whole_nodes {
                break;
            }
            let gone = self.change_node(master, |node| {
                let mut left = left;
                node.delete_first(master, |id| match bound {
                    StreamBound::Length(_) => {
                        left = left.wrapping_sub(1);
                        left != usize::MAX
                    }
                    StreamBound::First(first) => id < first,
                })
            });
            (self.len, deleted) = (self.len - gone, deleted + gone);
            break;
        }
        if deleted > 0 {
            self.find_first();
        }
        deleted
    }

    /// Estimates the number of entries in a range. Once the count exceeds `up_to`, returns the stream's length instead.
    pub fn count_about(&self, start: StreamId, end: StreamId, up_to: usize) -> usize {
        let begin = self.nodes.iter_back_from(start).next();
        let nodes = self
            .nodes
            .iter_from(begin.map_or(start, |(master, _)| master));
        let mut count = 0;
        for (_, node) in nodes.take_while(|(master, _)| *master <= end) {
            count += node.counts().0;
            if count > up_to {
                return self.len;
            }
        }
        count
    }

    /// The groups, ordered by name.
    pub fn groups(&self) -> impl Iterator<Item = (&[u8], &ConsumerGroup)> {
        self.groups.iter().map(|(name, group)| (&**name, &**group))
    }

    pub fn group_count(&self) -> usize {
        self.groups.len()
    }

    pub fn group(&self, name: &[u8]) -> Option<&ConsumerGroup> {
        self.groups.get(name).map(|group| &**group)
    }

    pub fn group_mut(&mut self, name: &[u8]) -> Option<&mut ConsumerGroup> {
        self.groups.get_mut(name).map(own)
    }

    pub fn groups_mut(&mut self) -> impl Iterator<Item = &mut ConsumerGroup> {
        self.groups.values_mut().map(own)
    }

    /// Adds a group. Returns false if it already exists.
    pub fn add_group(&mut self, name: &[u8], group: ConsumerGroup) -> bool {
        if self.groups.contains_key(name) {
            return false;
        }
        self.groups.insert(name.into(), Arc::new(group));
        true
    }

    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        self.groups.remove(name).is_some()
    }

    /// The stream's own window for idempotent ids, or else the configured default.
    pub fn window(&self, limits: &Limits) -> IdempotencyWindow {
        let own = self.producers.as_ref().map(|it| it.window());
        own.unwrap_or_else(|| IdempotencyWindow::of(limits))
    }

    /// On first use, the stream adopts the configured default window.
    pub fn producers_mut(&mut self, limits: &Limits) -> &mut Producers {
        let new = || Box::new(Producers::new(IdempotencyWindow::of(limits)));
        self.producers.get_or_insert_with(new)
    }

    /// Converts it for readers that know neither idempotent ids nor released entries. The ids are
    /// dropped, and the entries become pending for a consumer with an empty name.
    pub fn downgrade(&mut self) {
        self.producers = None;
        for group in self.groups_mut() {
            let released = group.released().map(|(id, entry)| (id, entry.deliveries));
            for (id, deliveries) in released.collect::<Vec<_>>() {
                group.add_consumer(b"", 0);
                group.deliver(id, b"", 0, deliveries);
            }
        }
    }

    /// How many entries were ever added up to and including `id`. `None` if that cannot be determined, for example
    /// because of deletions.
    pub fn entries_up_to(&self, id: StreamId) -> Option<u64> {
        if self.entries_added == 0 {
            return Some(0);
        }
        if self.is_empty() && id <= self.last_id {
            return Some(self.entries_added);
        }
        // A later entry was deleted, so the count is unknown.
        if id != StreamId::MIN && id < self.max_deleted_id {
            return None;
        }
        if id == self.last_id {
            return Some(self.entries_added);
        }
        if id > self.last_id {
            return None;
        }
        let is_whole = self.max_deleted_id == StreamId::MIN || self.max_deleted_id < self.first_id;
        let before = self.entries_added.saturating_sub(self.len as u64);
        match id.cmp(&self.first_id) {
            _ if !is_whole => None,
            std::cmp::Ordering::Less => Some(before),
            std::cmp::Ordering::Equal => Some(before + 1),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// Whether any entry at or after `id` was deleted individually.
    pub fn has_gaps_from(&self, id: StreamId) -> bool {
        !self.is_empty() && self.max_deleted_id != StreamId::MIN && id <= self.max_deleted_id
    }
}

//! How much data each database holds on this node. Only keys and values count: logs, buffers and
//! the state of transactions do not.

use std::sync::{Mutex, PoisonError};

use ringfort_store::{Keyspace, Observer};
use smallvec::SmallVec;

use super::EvictionHost;

/// What a database holds, in one group or on the whole node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DatabaseUsage {
    pub bytes: u64,
    pub keys: u64,
    pub keys_with_ttl: u64,
}

impl DatabaseUsage {
    pub fn of(keyspace: &Keyspace) -> Self {
        Self {
            bytes: keyspace.bytes() as u64,
            keys: keyspace.len() as u64,
            keys_with_ttl: keyspace.len_with_deadline() as u64,
        }
    }

    /// One part of this sum has changed from `old` to `new`.
    pub fn exchange(&mut self, old: Self, new: Self) {
        self.bytes = self.bytes + new.bytes - old.bytes;
        self.keys = self.keys + new.keys - old.keys;
        self.keys_with_ttl = self.keys_with_ttl + new.keys_with_ttl - old.keys_with_ttl;
    }
}

/// The sums over all workers.
#[derive(Default)]
pub(super) struct NodeUsage(Mutex<Sums>);

#[derive(Default)]
struct Sums {
    by_database: Vec<DatabaseUsage>,
    /// By worker: the databases whose sums have changed since it last copied them.
    uncopied: Vec<IndexQueue>,
}

/// Small numbers, each at most once.
#[derive(Default)]
struct IndexQueue {
    queued: Vec<usize>,
    is_queued: Vec<bool>,
}

impl IndexQueue {
    #[inline]
    fn push(&mut self, index: usize) {
        if !std::mem::replace(slot(&mut self.is_queued, index), true) {
            self.queued.push(index);
        }
    }

    fn pop(&mut self) -> Option<usize> {
        let index = self.queued.pop()?;
        self.is_queued[index] = false;
        Some(index)
    }
}

#[inline]
fn slot<T: Default>(all: &mut Vec<T>, index: usize) -> &mut T {
    if all.len() <= index {
        all.resize_with(index + 1, T::default);
    }
    &mut all[index]
}

/// What a count has found.
#[derive(Default)]
pub(super) struct UsageChanges {
    /// Databases, with what they held on the node before and now.
    pub sums: SmallVec<[(u16, DatabaseUsage, DatabaseUsage); 2]>,
    /// Databases in which a keyspace of this worker has got its first key, or its first one with a TTL.
    pub with_new_candidates: SmallVec<[u16; 4]>,
}

/// Adds the groups of one worker to the [`NodeUsage`]. Data changes only when entries are applied,
/// so only those groups are counted again, and in them only the databases that were accessed.
#[derive(Default)]
pub(super) struct UsageCounter {
    /// By place and database, as of the last count.
    counted: Vec<Vec<DatabaseUsage>>,
    /// Places that have changed since.
    changed: IndexQueue,
    is_stale: bool,
    /// A copy of the node's sums, as of the last count.
    node: Vec<DatabaseUsage>,
    bytes: u64,
}

impl UsageCounter {
    #[inline]
    pub fn note_changed(&mut self, place: usize) {
        self.changed.push(place);
        self.is_stale = true;
    }

    /// Asks for a count, although no group of this worker may have changed.
    pub fn invalidate(&mut self) {
        self.is_stale = true;
    }

    #[inline]
    pub fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Brings the sums up to date.
    pub fn count(
        &mut self,
        host: &impl EvictionHost,
        node: &NodeUsage,
        worker: u16,
    ) -> UsageChanges {
        let sums = &mut *node.0.lock().unwrap_or_else(PoisonError::into_inner);
        while sums.uncopied.len() <= usize::from(worker) {
            let mut all = IndexQueue::default();
            (0..sums.by_database.len()).for_each(|at| all.push(at));
            sums.uncopied.push(all);
        }
        let mut changes = UsageChanges::default();
        while let Some(place) = self.changed.pop() {
            let (databases, counted) =
                (&host.group(place).databases, slot(&mut self.counted, place));
            let (keyspaces, known) = (databases.in_use(), counted.len());
            let mut count = |at: usize| {
                let new = keyspaces.get(at).map(DatabaseUsage::of).unwrap_or_default();
                let old = std::mem::replace(slot(counted, at), new);
                if old != new {
                    slot(&mut sums.by_database, at).exchange(old, new);
                    sums.uncopied.iter_mut().for_each(|queue| queue.push(at));
                }
                if old.keys == 0 && new.keys > 0 || old.keys_with_ttl == 0 && new.keys_with_ttl > 0
                {
                    changes.with_new_candidates.push(at as u16);
                }
            };
            match databases.take_touched(Observer::Memory) {
                Some(touched) => touched.iter().for_each(|&number| count(number.into())),
                None => (0..known.max(keyspaces.len())).for_each(count),
            }
        }
        while let Some(at) = sums.uncopied[usize::from(worker)].pop() {
            let new = sums.by_database[at];
            let old = std::mem::replace(slot(&mut self.node, at), new);
            self.bytes = self.bytes + new.bytes - old.bytes;
            changes.sums.push((at as u16, old, new));
        }
        self.is_stale = false;
        changes
    }

    /// What all databases hold on the node.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// What a database holds on the node.
    pub fn of(&self, database: u16) -> DatabaseUsage {
        let usage = self.node.get(usize::from(database));
        usage.copied().unwrap_or_default()
    }

    /// The same for all databases that are in use.
    pub fn databases(&self) -> impl Iterator<Item = (u16, DatabaseUsage)> + '_ {
        (0..=u16::MAX).zip(self.node.iter().copied())
    }
}

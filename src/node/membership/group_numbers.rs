//! How a node numbers its groups in files, and tables by group that grow while it runs.

use std::marker::PhantomData;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Mutex, OnceLock};

use ringfort_cluster::group_map::RESERVED_IDS;
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{GroupId, GroupNumber, SLOTS};

use crate::os::lock::Lock;

const CHUNK_LEN: usize = 64;
/// The number of the first group that was divided off.
const FIRST_CHILD: u32 = RESERVED_IDS.start;
/// The id of the empty place that stands in for all forgotten groups.
pub const NO_GROUP: GroupId = GroupId(FIRST_CHILD + 1);

/// A group's number in the log and in snapshots. On disk the meta group follows the `founding`
/// groups, so the first one that was divided off has a reserved number.
pub fn file_number(group: GroupId, founding: u16) -> GroupNumber {
    GroupNumber(match group {
        META_GROUP => founding.into(),
        GroupId(id) if id == u32::from(founding) => FIRST_CHILD,
        GroupId(id) => id,
    })
}

/// The inverse of [`file_number`].
pub fn group_of_file(number: GroupNumber, founding: u16) -> GroupId {
    match number.0 {
        id if id == u32::from(founding) => META_GROUP,
        FIRST_CHILD => GroupId(founding.into()),
        id => GroupId(id),
    }
}

/// A value of a [`GroupTable`].
pub trait Reset: Default {
    /// Restores the default.
    fn reset(&self);
}

impl Reset for AtomicBool {
    fn reset(&self) {
        self.store(false, Relaxed);
    }
}

impl Reset for AtomicU32 {
    fn reset(&self) {
        self.store(0, Relaxed);
    }
}

impl Reset for AtomicU64 {
    fn reset(&self) {
        self.store(0, Relaxed);
    }
}

impl<T: Default> Reset for Mutex<T> {
    fn reset(&self) {
        *self.locked() = T::default();
    }
}

impl<A: Reset, B: Reset> Reset for (A, B) {
    fn reset(&self) {
        self.0.reset();
        self.1.reset();
    }
}

/// A value for each group, shared between threads. There is one cell for each [tag](GroupId::tag), which a new group
/// takes over from a forgotten one. Memory is allocated as tags are used.
pub struct GroupTable<T, K = GroupId> {
    chunks: Vec<OnceLock<Box<[Cell<T>; CHUNK_LEN]>>>,
    /// Held while a cell changes its owner.
    handover: Mutex<()>,
    /// For the groups that have lost their cells.
    discarded: T,
    key: PhantomData<K>,
}

#[derive(Default)]
struct Cell<T> {
    /// The bits of its owner's id above the tag.
    generation: AtomicU32,
    value: T,
}

/// The index of an id's cell, and its generation.
#[inline]
fn cell_of(id: u32) -> (usize, u32) {
    match RESERVED_IDS.contains(&id) {
        true => (usize::from(SLOTS) + (id - FIRST_CHILD).min(2) as usize, 0),
        false => (GroupId(id).tag().into(), id / u32::from(SLOTS)),
    }
}

impl<T: Default, K> Default for GroupTable<T, K> {
    fn default() -> Self {
        let chunks = 0..=usize::from(SLOTS) / CHUNK_LEN;
        Self {
            chunks: chunks.map(|_| OnceLock::new()).collect(),
            handover: Mutex::default(),
            discarded: T::default(),
            key: PhantomData,
        }
    }
}

impl<T: Reset, K: Into<u32>> GroupTable<T, K> {
    /// `None` stands for the default value.
    #[inline]
    pub fn get(&self, group: K) -> Option<&T> {
        let (at, generation) = cell_of(group.into());
        let cell = &self.chunks[at / CHUNK_LEN].get()?[at % CHUNK_LEN];
        (cell.generation.load(Acquire) == generation).then_some(&cell.value)
    }

    /// The group must be one that a map of this node has had.
    pub fn entry(&self, group: K) -> &T {
        let (at, generation) = cell_of(group.into());
        let new = || Box::new(std::array::from_fn(|_| Cell::default()));
        let cell = &self.chunks[at / CHUNK_LEN].get_or_init(new)[at % CHUNK_LEN];
        if cell.generation.load(Acquire) != generation {
            let _handover = self.handover.locked();
            let owner = cell.generation.load(Acquire);
            if owner > generation {
                return &self.discarded;
            } else if owner < generation {
                cell.value.reset();
                cell.generation.store(generation, Release);
            }
        }
        &cell.value
    }

    /// All values that are in use, and some default ones.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        let chunks = self.chunks.iter().filter_map(OnceLock::get);
        chunks.flat_map(|chunk| chunk.iter().map(|it| &it.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_sees_nothing_of_the_earlier_owner_of_its_tag() {
        let (table, old, new) = (
            GroupTable::<AtomicU64>::default(),
            GroupId(7),
            GroupId(65_543),
        );
        table.entry(old).store(1, Relaxed);
        assert!(table.get(new).is_none());
        assert_eq!(table.entry(new).swap(2, Relaxed), 0);
        table.entry(old).store(3, Relaxed);
        assert!(table.get(old).is_none());
        assert_eq!(table.entry(new).load(Relaxed), 2);
    }
}

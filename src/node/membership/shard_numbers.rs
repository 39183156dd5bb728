//! How a node numbers its groups, and tables by these numbers that grow while it runs.

use std::sync::OnceLock;

use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{GroupId, SLOTS};

/// The meta group's number in memory. A data shard's number is its id.
pub const META_NUMBER: u16 = SLOTS;

const CHUNK_LEN: usize = 64;

/// The group that has this number in memory.
pub fn group_of(number: u16) -> GroupId {
    match number {
        META_NUMBER => META_GROUP,
        _ => GroupId(number),
    }
}

/// Converts between a number in memory and the one in the log and in snapshots, in either
/// direction. On disk the meta group follows the `founding` shards, so it changes places with the
/// first shard that was split off.
pub fn file_number(number: u16, founding: u16) -> u16 {
    match number {
        META_NUMBER => founding,
        _ if number == founding => META_NUMBER,
        _ => number,
    }
}

/// A value for each number, shared between threads. Memory is allocated as numbers are used.
pub struct ShardTable<T>(Vec<OnceLock<Box<[T; CHUNK_LEN]>>>);

impl<T> Default for ShardTable<T> {
    fn default() -> Self {
        let chunks = 0..=usize::from(META_NUMBER) / CHUNK_LEN;
        Self(chunks.map(|_| OnceLock::new()).collect())
    }
}

impl<T: Default> ShardTable<T> {
    /// `None` stands for the default value.
    #[inline]
    pub fn get(&self, number: u16) -> Option<&T> {
        let chunk = self.0.get(usize::from(number) / CHUNK_LEN)?.get()?;
        Some(&chunk[usize::from(number) % CHUNK_LEN])
    }

    /// # Panics
    /// If no group can have this number.
    pub fn entry(&self, number: u16) -> &T {
        let new = || Box::new(std::array::from_fn(|_| T::default()));
        &self.0[usize::from(number) / CHUNK_LEN].get_or_init(new)[usize::from(number) % CHUNK_LEN]
    }

    /// All values that are in use, and some default ones.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        (self.0.iter().filter_map(OnceLock::get)).flat_map(|chunk| chunk.iter())
    }
}

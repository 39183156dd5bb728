//! How a node numbers its groups in files, and tables by group that grow while it runs.

use std::marker::PhantomData;
use std::sync::OnceLock;

use ringfort_cluster::group_map::GROUP_IDS_MAX;
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{GroupId, GroupNumber};

const CHUNK_LEN: usize = 64;

/// A group's number in the log and in snapshots. On disk the meta group follows the `founding`
/// groups, so the first one that was divided off has the number after all others.
pub fn file_number(group: GroupId, founding: u16) -> GroupNumber {
    GroupNumber(match group {
        META_GROUP => founding,
        GroupId(id) if id == founding => GROUP_IDS_MAX,
        GroupId(id) => id,
    })
}

/// The inverse of [`file_number`].
pub fn group_of_file(number: GroupNumber, founding: u16) -> GroupId {
    match number.0 {
        id if id == founding => META_GROUP,
        GROUP_IDS_MAX => GroupId(founding),
        id => GroupId(id),
    }
}

/// What a [`GroupTable`] can be indexed by.
pub trait TableKey: Copy {
    fn index(self) -> usize;
}

impl TableKey for GroupId {
    #[inline]
    fn index(self) -> usize {
        usize::from(if self == META_GROUP {
            GROUP_IDS_MAX
        } else {
            self.0
        })
    }
}

impl TableKey for GroupNumber {
    fn index(self) -> usize {
        self.0.into()
    }
}

/// A value for each group, shared between threads. Memory is allocated as ids are used.
pub struct GroupTable<T, K = GroupId>(Vec<OnceLock<Box<[T; CHUNK_LEN]>>>, PhantomData<K>);

impl<T, K> Default for GroupTable<T, K> {
    fn default() -> Self {
        let chunks = 0..=META_GROUP.index() / CHUNK_LEN;
        Self(chunks.map(|_| OnceLock::new()).collect(), PhantomData)
    }
}

impl<T: Default, K: TableKey> GroupTable<T, K> {
    /// `None` stands for the default value.
    #[inline]
    pub fn get(&self, group: K) -> Option<&T> {
        let chunk = self.0.get(group.index() / CHUNK_LEN)?.get()?;
        Some(&chunk[group.index() % CHUNK_LEN])
    }

    /// # Panics
    /// If no group can have this id.
    pub fn entry(&self, group: K) -> &T {
        let new = || Box::new(std::array::from_fn(|_| T::default()));
        &self.0[group.index() / CHUNK_LEN].get_or_init(new)[group.index() % CHUNK_LEN]
    }

    /// All values that are in use, and some default ones.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        (self.0.iter().filter_map(OnceLock::get)).flat_map(|chunk| chunk.iter())
    }
}

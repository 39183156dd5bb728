//! Tracks which databases have been accessed, so that work after each command or turn visits those
//! and not all. A database that was accessed need not have changed.

use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use smallvec::SmallVec;

use super::Databases;
use crate::Keyspace;

/// Who asks for the databases that were accessed. Each has its own list.
#[derive(Clone, Copy, Debug)]
pub enum Observer {
    Memory,
    Counters,
    AccessReports,
    KeyEvents,
    Misses,
    Watchers,
    Propagation,
    Expiry,
    Sizes,
}

const OBSERVERS: usize = Observer::Sizes as usize + 1;
const ALL_OBSERVERS: u16 = u16::MAX >> (16 - OBSERVERS);

/// Ascending database numbers.
pub type DatabaseNumbers = SmallVec<[u16; 8]>;

/// In a keyspace: a bit for each observer whose list has it.
#[derive(Default)]
pub(crate) struct ListedFor(AtomicU16);

/// Locked, because several threads may read the databases at once. Lists are taken only while none does.
pub(super) struct Touched(Mutex<Lists>);

/// By observer. `None` stands for all databases.
type Lists = [Option<DatabaseNumbers>; OBSERVERS];

impl Touched {
    pub fn all() -> Self {
        Self(Mutex::default())
    }

    #[inline(always)]
    pub fn note(&self, number: u16, keyspace: &Keyspace) {
        if keyspace.listed_for.0.load(Relaxed) != ALL_OBSERVERS {
            self.list(number, &keyspace.listed_for);
        }
    }

    #[cold]
    fn list(&self, number: u16, listed_for: &ListedFor) {
        let mut lists = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let listed = listed_for.0.load(Relaxed);
        listed_for.0.store(ALL_OBSERVERS, Relaxed);
        for (observer, list) in lists.iter_mut().enumerate() {
            if let (Some(list), 0) = (list, listed & 1 << observer) {
                list.push(number);
            }
        }
    }
}

/// The bytes of each database when they were last counted, and their sum.
#[derive(Default)]
pub(super) struct Sizes(Mutex<(Vec<usize>, usize)>);

impl Databases {
    /// Bytes of all keys, values and tables.
    pub fn bytes(&self) -> usize {
        let internal = [&self.shares, &self.codes, &self.wall];
        self.client_bytes() + internal.map(|it| it.bytes()).iter().sum::<usize>()
    }

    /// The same without the group's own records. Only this counts against `maxmemory`.
    pub fn client_bytes(&self) -> usize {
        let (sizes, sum) = &mut *self.sizes.0.lock().unwrap_or_else(PoisonError::into_inner);
        sizes.resize(self.count(), 0);
        for (number, keyspace) in self.touched(Observer::Sizes) {
            let bytes = keyspace.bytes();
            *sum = *sum + bytes - std::mem::replace(&mut sizes[usize::from(number)], bytes);
        }
        debug_assert_eq!(*sum, self.iter().map(Keyspace::bytes).sum::<usize>());
        *sum
    }

    /// The databases that were accessed since this observer last asked. `None` means that it must
    /// check all of them, for example because the group's data was replaced.
    pub fn take_touched(&self, observer: Observer) -> Option<DatabaseNumbers> {
        let mut lists = self
            .touched
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut taken = lists[observer as usize].replace(DatabaseNumbers::new());
        let unlist = |keyspace: &Keyspace| {
            let bits = &keyspace.listed_for.0;
            bits.store(bits.load(Relaxed) & !(1 << observer as u8), Relaxed);
        };
        match &mut taken {
            None => self.keyspaces.iter().for_each(unlist),
            Some(numbers) => {
                numbers.sort_unstable();
                (numbers.iter()).for_each(|&number| unlist(&self.keyspaces[self.position(number)]));
            }
        }
        taken
    }

    /// The same with their keyspaces, which this call does not count as an access.
    pub fn touched(&self, observer: Observer) -> impl Iterator<Item = (u16, &Keyspace)> {
        let numbers = self.take_touched_numbers(observer).into_iter();
        numbers.map(|number| (number, &self.keyspaces[self.position(number)]))
    }

    /// For collecting what the keyspaces have recorded. `collect` must not change any key.
    pub fn collect_touched(
        &mut self,
        observer: Observer,
        mut collect: impl FnMut(u16, &mut Keyspace),
    ) {
        for number in self.take_touched_numbers(observer) {
            let at = self.position(number);
            collect(number, &mut self.keyspaces[at]);
        }
    }

    fn take_touched_numbers(&self, observer: Observer) -> DatabaseNumbers {
        self.take_touched(observer)
            .unwrap_or_else(|| self.numbers())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    #[test]
    fn each_observer_learns_of_each_access_once() {
        let mut databases = Databases::new(1000, (1, 2), Limits::default());
        let take = |databases: &Databases, observer| {
            databases.take_touched(observer).map(|it| it.to_vec())
        };
        assert_eq!(take(&databases, Observer::Memory), None, "new data");
        assert_eq!(take(&databases, Observer::Misses), None);
        databases.keyspace_mut(700);
        databases.keyspace(3);
        databases.swap(700, 9);
        assert_eq!(take(&databases, Observer::Memory), Some(vec![3, 9, 700]));
        assert_eq!(take(&databases, Observer::Memory), Some(vec![]));
        databases.keyspace(9);
        assert_eq!(take(&databases, Observer::Misses), Some(vec![3, 9, 700]));
        assert_eq!(take(&databases, Observer::Memory), Some(vec![9]));
        databases.clear();
        assert_eq!(take(&databases, Observer::Memory), None);
        databases.keyspace(3);
        assert_eq!(take(&databases, Observer::Memory), Some(vec![3]));
    }
}

//! Lazy freeing: large values and tables are handed to a background thread, because freeing a hash of a million fields
//! takes a tenth of a second or more. Small ones are freed inline.
//!
//! The caller starts the thread ([`free_for_others`]). Without one, as in tools and most tests, everything is freed
//! inline.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{channel, Sender};
use std::sync::OnceLock;

use super::entry::KeyEntry;
use super::table::KeyTable;
use super::Value;

/// A value with at most this many allocations is freed inline, in microseconds.
const FREED_AT_ONCE: usize = 128;
/// While more allocations than this are queued, values are freed inline. That applies backpressure to a client that
/// keeps creating and deleting them, and bounds the memory that waits to be freed. Whole keyspaces are exempt, because
/// they cannot be filled as fast as they are freed.
const WAITING_MAX: u64 = 16 << 20;

static THREAD: OnceLock<Sender<Gone>> = OnceLock::new();
static ALLOCATIONS_WAITING: AtomicU64 = AtomicU64::new(0);
static KEYS_WAITING: AtomicU64 = AtomicU64::new(0);
static KEYS_FREED: AtomicU64 = AtomicU64::new(0);

/// Statistics of the background thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FreedElsewhere {
    /// The keys that are not freed yet.
    pub keys_waiting: u64,
    /// The keys freed since the process started.
    pub keys_freed: u64,
}

pub fn freed_elsewhere() -> FreedElsewhere {
    FreedElsewhere {
        keys_waiting: KEYS_WAITING.load(Relaxed),
        keys_freed: KEYS_FREED.load(Relaxed),
    }
}

/// An unreachable value or table that waits to be freed.
enum Gone {
    Value(Box<Value>),
    Table(KeyTable),
    Entries(Vec<KeyEntry>),
}

impl Gone {
    /// The number of keys, and the approximate number of allocations.
    fn size(&self) -> (u64, u64) {
        match self {
            Gone::Value(value) => (1, value.allocations() as u64),
            Gone::Table(table) => (table.len() as u64, table.len() as u64),
            Gone::Entries(all) => (all.len() as u64, all.len() as u64),
        }
    }

    /// Sends it to the background thread, or returns it if there is none.
    fn hand_over(self) -> Result<(), Gone> {
        let Some(thread) = THREAD.get() else {
            return Err(self);
        };
        let (keys, allocations) = self.size();
        ALLOCATIONS_WAITING.fetch_add(allocations, Relaxed);
        KEYS_WAITING.fetch_add(keys, Relaxed);
        thread.send(self).map_err(|back| back.0)
    }
}

/// Frees what the other threads hand over, until the process exits. Call it on a dedicated thread.
pub fn free_for_others() {
    let (sender, gone) = channel::<Gone>();
    if THREAD.set(sender).is_err() {
        return;
    }
    for one in gone {
        let (keys, allocations) = one.size();
        match one {
            Gone::Value(value) => drop(value),
            Gone::Table(mut table) => table.free_entries(KeyEntry::free_here),
            Gone::Entries(all) => all.into_iter().for_each(KeyEntry::free_here),
        }
        ALLOCATIONS_WAITING.fetch_sub(allocations, Relaxed);
        KEYS_WAITING.fetch_sub(keys, Relaxed);
        KEYS_FREED.fetch_add(keys, Relaxed);
    }
}

pub(super) fn free_value(value: Box<Value>) {
    let is_small = value.allocations() <= FREED_AT_ONCE;
    if is_small || ALLOCATIONS_WAITING.load(Relaxed) > WAITING_MAX {
        return drop(value);
    }
    // If the value is returned, it is freed here.
    drop(Gone::Value(value).hand_over());
}

pub(super) fn free_table(table: KeyTable) {
    let left = match table.len() <= FREED_AT_ONCE {
        true => Err(Gone::Table(table)),
        false => Gone::Table(table).hand_over(),
    };
    if let Err(Gone::Table(mut table)) = left {
        table.free_entries(KeyEntry::free);
    }
}

/// Frees entries that were taken out of a table.
pub(super) fn free_entries(entries: Vec<KeyEntry>) {
    let left = match entries.len() <= FREED_AT_ONCE {
        true => Err(Gone::Entries(entries)),
        false => Gone::Entries(entries).hand_over(),
    };
    if let Err(Gone::Entries(entries)) = left {
        entries.into_iter().for_each(KeyEntry::free);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, Keyspace, Limits, Set, Timestamp};

    /// Regression test: freeing a hash of a million fields blocked other clients for 0.1 to 1.3 s.
    #[test]
    fn what_is_large_goes_elsewhere_and_what_is_small_does_not() {
        let now = Timestamp(1_000);
        let set_of = |members: usize| {
            let members: Vec<String> = (0..members).map(|n| format!("member {n}")).collect();
            Value::Set(Set::from_members(members.iter().map(String::as_bytes)))
        };
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        let put = |keyspace: &mut Keyspace, members| {
            keyspace.set(b"k", set_of(members), Deadline::None, now);
        };
        // There is no background thread yet, unless another test has started one.
        let before = freed_elsewhere().keys_freed;
        put(&mut keyspace, 1_000);
        assert!(keyspace.remove(b"k", now));
        std::thread::spawn(free_for_others);
        while THREAD.get().is_none() {
            std::thread::yield_now();
        }
        let wait_for = |keys: u64| {
            while freed_elsewhere().keys_freed < before + keys {
                std::thread::yield_now();
            }
        };
        put(&mut keyspace, 1_000);
        put(&mut keyspace, 10);
        wait_for(1);
        put(&mut keyspace, 1_000);
        assert!(keyspace.remove(b"k", now));
        wait_for(2);
        for number in 0..1_000 {
            let key = format!("key {number}");
            keyspace.set_str(key.as_bytes(), b"v", Deadline::None, now);
        }
        keyspace.clear();
        wait_for(1_002);
        assert_eq!(keyspace.bytes(), 0);
    }
}

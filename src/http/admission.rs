//! Bounds the HTTP connections that hold no `maxclients` slot: probes, operators, and connections
//! that have not sent a request yet. Knows no route.
//!
//! A new connection is never refused, because it may be a probe. When there are too many, the one
//! that has been quiet for longest is closed instead.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use ringfort_node::os::open_files;

/// HTTP connections that are allowed beyond `maxclients`.
pub const EXTRA_CONNECTIONS: usize = 256;

/// Which file descriptors a connection uses.
#[derive(Clone, Copy)]
pub enum DescriptorPool {
    /// Those that all clients share.
    Shared,
    /// Those that are reserved for HTTP, because clients have taken all others.
    Reserved,
}

/// The connections of all HTTP listeners.
#[derive(Default)]
pub struct ConnectionTable(Mutex<Table>);

#[derive(Default)]
struct Table {
    pools: [Pool; 2],
    /// Connections that hold a `maxclients` slot. They are in no pool and are never evicted.
    clients: usize,
    next_sequence: u64,
}

/// Eviction signals, from the least recently active connection on.
#[derive(Default)]
struct Pool {
    anonymous: BTreeMap<u64, Arc<Notify>>,
    operators: BTreeMap<u64, Arc<Notify>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Anonymous,
    Operator,
    Client,
    Evicted,
}

/// A connection's entry in the table; removed on drop.
pub struct ConnectionEntry {
    table: Arc<ConnectionTable>,
    pool: DescriptorPool,
    role: Role,
    sequence: u64,
    evicted: Arc<Notify>,
}

impl ConnectionTable {
    /// Adds a connection. Also returns whether another one was evicted for it.
    pub fn admit(
        self: &Arc<Self>,
        pool: DescriptorPool,
        maxclients: usize,
    ) -> (ConnectionEntry, bool) {
        let mut table = self.lock();
        let limit = match pool {
            // A burst of REST clients may connect before any of them sends a request.
            DescriptorPool::Shared => {
                let wanted = EXTRA_CONNECTIONS + maxclients.saturating_sub(table.clients);
                wanted.min(usize::try_from(open_files::limit_now() / 4).unwrap_or(usize::MAX))
            }
            DescriptorPool::Reserved => open_files::reserved_for_http() as usize,
        };
        let has_evicted = table.pools[pool as usize].make_room(limit);
        let mut entry = ConnectionEntry {
            table: self.clone(),
            pool,
            role: Role::Anonymous,
            sequence: 0,
            evicted: Arc::default(),
        };
        table.insert(&mut entry);
        (entry, has_evicted)
    }

    /// The connections of clients, and those that may become such.
    pub fn possible_clients(&self) -> usize {
        let table = self.lock();
        table.clients + table.pools[DescriptorPool::Shared as usize].anonymous.len()
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pool {
    /// Authenticated operators keep half of the pool, so that a flood of connections does not end a backup or a drain.
    fn make_room(&mut self, limit: usize) -> bool {
        if self.anonymous.len() + self.operators.len() < limit {
            return false;
        }
        let victim = match self.operators.len() > limit / 2 {
            true => self.operators.pop_first(),
            false => self.anonymous.pop_first(),
        };
        victim.map(|(_, evicted)| evicted.notify_one()).is_some()
    }
}

impl Table {
    fn insert(&mut self, entry: &mut ConnectionEntry) {
        self.next_sequence += 1;
        entry.sequence = self.next_sequence;
        let pool = &mut self.pools[entry.pool as usize];
        let (sequence, evicted) = (entry.sequence, entry.evicted.clone());
        match entry.role {
            Role::Anonymous => drop(pool.anonymous.insert(sequence, evicted)),
            Role::Operator => drop(pool.operators.insert(sequence, evicted)),
            Role::Client => self.clients += 1,
            Role::Evicted => {}
        }
    }

    /// False if the entry has been evicted.
    fn remove(&mut self, entry: &ConnectionEntry) -> bool {
        let pool = &mut self.pools[entry.pool as usize];
        match entry.role {
            Role::Anonymous => pool.anonymous.remove(&entry.sequence).is_some(),
            Role::Operator => pool.operators.remove(&entry.sequence).is_some(),
            Role::Client => {
                self.clients -= 1;
                true
            }
            Role::Evicted => false,
        }
    }
}

impl ConnectionEntry {
    /// Notified when the connection must close.
    pub fn eviction(&self) -> Arc<Notify> {
        self.evicted.clone()
    }

    pub fn pool(&self) -> DescriptorPool {
        self.pool
    }

    /// Marks the connection as most recently active, and so the last to be evicted.
    pub fn touch(&mut self) {
        if self.role != Role::Client {
            self.reinsert(self.role);
        }
    }

    /// The connection has sent an authorized request to the operator's API.
    pub fn become_operator(&mut self) {
        if self.role != Role::Client {
            self.reinsert(Role::Operator);
        }
    }

    /// The connection has taken a `maxclients` slot.
    pub fn become_client(&mut self) {
        self.reinsert(Role::Client);
    }

    fn reinsert(&mut self, role: Role) {
        let table = self.table.clone();
        let mut table = table.lock();
        self.role = match table.remove(self) {
            true => role,
            false => Role::Evicted,
        };
        table.insert(self);
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        self.table.lock().remove(self);
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::task::{Context, Waker};

    use super::*;

    fn is_evicted(entry: &ConnectionEntry) -> bool {
        let notified = std::pin::pin!(entry.evicted.notified());
        let mut context = Context::from_waker(Waker::noop());
        notified.poll(&mut context).is_ready()
    }

    #[test]
    fn a_flood_evicts_neither_clients_nor_operators_nor_active_connections() {
        let table = Arc::new(ConnectionTable::default());
        let admit = || table.admit(DescriptorPool::Shared, 1).0;
        let (mut client, mut operator, mut active, quiet) = (admit(), admit(), admit(), admit());
        client.become_client();
        operator.become_operator();
        let flood = (0..2 * EXTRA_CONNECTIONS).map(|_| {
            active.touch();
            admit()
        });
        let flood: Vec<_> = flood.collect();
        assert!(is_evicted(&quiet));
        assert!(![&client, &operator, &active].into_iter().any(is_evicted));
        let open = flood.iter().filter(|entry| !is_evicted(entry));
        assert!(open.count() <= EXTRA_CONNECTIONS - 2);
        drop((client, operator, active, quiet, flood));
        let table = table.lock();
        let pool = &table.pools[0];
        assert_eq!(
            table.clients + pool.anonymous.len() + pool.operators.len(),
            0
        );
    }

    #[test]
    fn operators_do_not_crowd_out_probes() {
        let table = Arc::new(ConnectionTable::default());
        let admit = || table.admit(DescriptorPool::Shared, 0).0;
        let mut operators: Vec<_> = (0..EXTRA_CONNECTIONS).map(|_| admit()).collect();
        operators
            .iter_mut()
            .for_each(ConnectionEntry::become_operator);
        let probes = [admit(), admit()];
        assert!(!probes.iter().any(is_evicted));
        assert!(is_evicted(&operators[0]));
    }
}

//! What the simulator sees of a node beyond its sockets and its disk.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ringfort_cluster::{LogEntry, NodeId, Replica};
use ringfort_controller::{BegunOrder, Order, OrderRefused};

use crate::group::GroupReplica;
use crate::peer::PeerWorker;
use crate::{Shared, SharedWorker, Worker, WorkerGuard};

/// Is called on the threads of all workers in this process.
pub trait Observer: Sync {
    /// A worker has its recovered data, and has not run yet.
    fn started(&self, worker: &mut Worker);

    fn before_turn(&self, worker: &mut Worker);

    /// May sleep, to stand for commands that take long.
    fn applying(&self, group: &GroupReplica, entry: &LogEntry);

    /// `group` is the state after the entry.
    fn applied(&self, group: &GroupReplica, entry: &LogEntry);

    /// Is called on the thread of a slow script before it runs. May sleep, to stand for its computation.
    fn computing(&self);

    /// A snapshot from the leader has replaced the group's data.
    fn installed(&self, group: &GroupReplica);

    /// Returns whether the frame is withheld from the worker with this number.
    fn intercepts(&self, worker: u16, from: NodeId, raft_frame: &Bytes) -> bool;

    /// Takes the place of `controller::carry_out`.
    fn carry_out(&self, order: &Order, replica: &mut Replica) -> Result<BegunOrder, OrderRefused>;
}

/// Only the simulator sets one.
pub static OBSERVER: OnceLock<&dyn Observer> = OnceLock::new();

#[inline]
pub(crate) fn observe<T>(call: impl FnOnce(&dyn Observer) -> T) -> Option<T> {
    OBSERVER.get().map(|observer| call(*observer))
}

/// The workers that are running. A worker cannot stop cleanly while the result is kept.
pub fn workers(shared: &Shared) -> Vec<Arc<SharedWorker>> {
    let workers = shared.http.workers.read().expect("no panic");
    let workers = workers
        .iter()
        .map(|it| it.clone().downcast().expect("a worker"));
    workers.collect()
}

/// `None` while one of the worker's threads holds the lock.
pub fn try_lock(worker: &SharedWorker) -> Option<WorkerGuard<'_>> {
    worker.worker.try_lock()
}

/// Whether a worker serves a blocked command that it has received from `peer`.
pub fn has_waiter_of(worker: &Worker, peer: PeerWorker) -> bool {
    let origin = worker.forwarding.origins.find(peer);
    origin.is_some_and(|it| worker.blocking.waiters.has_origin(worker.cx.number, it))
}

/// Names something that a worker keeps for a client or its commands.
pub fn held_for_clients(worker: &Worker) -> Option<&'static str> {
    let (notifier, mut groups) = (&worker.host.notifier, worker.cx.groups.iter());
    let has_locks = groups.any(|group| group.locks.as_ref().is_some_and(|it| !it.is_empty()));
    let held = [
        ("a blocked command", !worker.blocking.is_empty()),
        ("a lock", has_locks),
        ("a transaction", !worker.transactions.is_empty()),
        ("a subscription", !notifier.pubsub.is_empty()),
        ("a tracking client", !notifier.caches.is_empty()),
        ("a place for a reply", worker.cx.io.expects_replies()),
    ];
    held.into_iter().find(|it| it.1).map(|it| it.0)
}

/// The number of the log segment that a worker is writing.
pub fn log_segment(worker: &Worker) -> u64 {
    worker.cx.log.wal.as_ref().map_or(0, |wal| wal.sequence())
}

/// Whether a replica has nothing left to write to its log.
pub fn is_persisted(group: &GroupReplica) -> bool {
    !group.standing.is_stirred && !group.replica.is_writing()
}

//! Budgets for memory other than the dataset, derived from `maxmemory`, and their current use.
//!
//! None of it counts against `maxmemory`. An exhausted budget throttles clients or makes a follower
//! catch up by snapshot. It never loses data, and closes only connections that have stopped reading.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_commands::report::{BudgetUse, OverheadReport};

use super::permits::{SnapshotGauge, SnapshotPermit};
use super::reply_memory::ReplyMemory;
use crate::metrics::stats::Counter;
use crate::reply::pieces::held_reply_bytes;

/// Added to each budget's fraction of `maxmemory`, so that a small node can absorb a burst.
const FLOOR_BYTES: u64 = 4 << 20;

/// The budgets of one node, in bytes. Without `maxmemory` all are `u64::MAX`, and only the fixed
/// bounds of each queue apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudgets {
    /// Applied Raft log that is kept for followers.
    pub log: u64,
    /// Log that is written while followers receive snapshots.
    pub catch_up_log: u64,
    /// Raft messages that wait on the link to one node.
    pub link: u64,
    /// Replies that wait for a client or for another node.
    pub replies: u64,
    /// Beyond this much of them, clients that have stopped reading are closed.
    pub stalled_replies: u64,
    /// Commands that wait for another node or for locks, and the state of running transactions.
    pub commands: u64,
    /// Snapshots that are being sent or loaded. Each direction has its own half, so that two nodes
    /// never wait for each other.
    pub snapshots: u64,
    /// The rows of running searches and of cursors. They may also use what is free below `maxmemory`.
    pub searches: u64,
}

impl MemoryBudgets {
    pub fn of(maxmemory_bytes: u64) -> Self {
        let one_in = |parts: u64| match maxmemory_bytes {
            0 => u64::MAX,
            bytes => bytes / parts + FLOOR_BYTES,
        };
        Self {
            log: one_in(16),
            catch_up_log: one_in(4),
            link: one_in(16).saturating_add(FLOOR_BYTES),
            replies: one_in(16),
            stalled_replies: one_in(4),
            commands: one_in(16),
            snapshots: one_in(8),
            searches: one_in(8).saturating_add(FLOOR_BYTES),
        }
    }

    pub(crate) fn per_worker(self, workers: u16) -> Self {
        let share = |bytes: u64| match bytes {
            u64::MAX => bytes,
            _ => bytes / u64::from(workers),
        };
        Self {
            log: share(self.log),
            catch_up_log: share(self.catch_up_log),
            // A link must hold the entries of one turn.
            link: share(self.link).max(FLOOR_BYTES),
            replies: share(self.replies),
            stalled_replies: share(self.stalled_replies),
            commands: share(self.commands),
            snapshots: share(self.snapshots),
            searches: share(self.searches),
        }
    }
}

/// How much of the budgets a node uses. Workers write it, and any thread reads it.
pub struct OverheadGauges {
    pub(crate) workers: Box<[WorkerGauges]>,
    pub(crate) snapshots_sent: SnapshotGauge,
    snapshots_loaded: SnapshotGauge,
    pub clients: Arc<ReplyMemory>,
}

/// The sum of some [`Charge`]s.
#[derive(Default)]
pub struct SharedGauge(Arc<AtomicU64>);

impl SharedGauge {
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub fn charge(&self) -> Charge {
        Charge {
            sum: self.0.clone(),
            bytes: Cell::new(0),
        }
    }
}

/// One connection's part of a [`SharedGauge`], until it is dropped.
pub struct Charge {
    sum: Arc<AtomicU64>,
    bytes: Cell<u64>,
}

impl Charge {
    #[inline]
    pub fn get(&self) -> u64 {
        self.bytes.get()
    }

    #[inline]
    pub fn set(&self, bytes: u64) {
        let before = self.bytes.replace(bytes);
        if bytes != before {
            self.sum.fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[derive(Default)]
pub(crate) struct WorkerGauges {
    pub log: Counter,
    pub catch_up_log: Counter,
    pub links: Counter,
    pub forwarded: Counter,
    pub transactions: Counter,
    pub is_congested: AtomicBool,
}

impl OverheadGauges {
    pub fn new(workers: usize) -> Self {
        Self {
            workers: (0..workers).map(|_| WorkerGauges::default()).collect(),
            snapshots_sent: SnapshotGauge::default(),
            snapshots_loaded: SnapshotGauge::default(),
            clients: Arc::default(),
        }
    }

    /// Whether a worker is over its budget for pending commands. Connections that are waiting for
    /// a reply must then not add more.
    #[inline]
    pub fn is_congested(&self, worker: usize) -> bool {
        self.workers[worker].is_congested.load(Relaxed)
    }

    /// Reserves memory for sending a snapshot, if the budget allows.
    pub fn admit_sending(&self, bytes: u64, maxmemory_bytes: u64) -> Option<SnapshotPermit> {
        (self.snapshots_sent).admit(bytes, MemoryBudgets::of(maxmemory_bytes).snapshots / 2)
    }

    /// Reserves memory for loading a received snapshot, if the budget allows.
    pub fn admit_loading(&self, bytes: u64, maxmemory_bytes: u64) -> Option<SnapshotPermit> {
        (self.snapshots_loaded).admit(bytes, MemoryBudgets::of(maxmemory_bytes).snapshots / 2)
    }

    /// For INFO and the metrics.
    pub fn report(&self, maxmemory_bytes: u64) -> OverheadReport {
        let budgets = MemoryBudgets::of(maxmemory_bytes);
        let sum = |gauge: fn(&WorkerGauges) -> &Counter| -> u64 {
            self.workers.iter().map(|of| gauge(of).get()).sum()
        };
        let part = |used, budget| BudgetUse {
            used,
            budget: if budget == u64::MAX { 0 } else { budget },
        };
        let commands = sum(|of| &of.forwarded) + sum(|of| &of.transactions);
        let snapshots = self.snapshots_sent.bytes() + self.snapshots_loaded.bytes();
        OverheadReport {
            log: part(sum(|of| &of.log), budgets.log),
            catch_up_log: part(sum(|of| &of.catch_up_log), budgets.catch_up_log),
            links: part(sum(|of| &of.links), budgets.link),
            replies: part(held_reply_bytes(), budgets.replies),
            commands: part(commands, budgets.commands),
            snapshots: part(snapshots, budgets.snapshots),
        }
    }
}

//! Knows which workers are occupied by a long command, on this node and on others. Such a worker is silent, but has not failed
//! (docs/design/failures.md, "A busy worker keeps its leaderships").

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bincode::{Decode, Encode};
use ringfort_cluster::{timers, GroupId, Index, Monotonic, NodeId, ReplicaId, Term};

use crate::os::clock::{monotonic_clock, tick_counter};
use crate::os::lock::Lock;

/// Shorter executions cause no timeout.
const LONG_US: u64 = 100_000;

/// The entry that a replica is applying, which is therefore committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CommittedEntry {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub index: Index,
    pub term: Term,
}

/// What a node tells others while one of its workers is executing a long command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ExecutionReport {
    pub entries: Vec<CommittedEntry>,
    pub scripts: Occupancy,
}

/// Whether scripts occupy all workers of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Occupancy {
    #[default]
    Free,
    /// For longer than `busy-reply-threshold`.
    Overdue,
    Occupied,
}

#[derive(Clone, Copy)]
struct Execution {
    since: Monotonic,
    entry: Option<CommittedEntry>,
}

/// What one worker is executing. Aligned to prevent false sharing.
#[derive(Default)]
#[repr(align(128))]
struct Current(Mutex<Option<Execution>>);

/// The node-wide state.
pub struct Executions {
    workers: Box<[Arc<Current>]>,
    /// Until when each other node counts as executing, and what it has reported.
    others: Mutex<BTreeMap<NodeId, (Monotonic, Occupancy)>>,
    /// The latest of those times.
    others_until: AtomicU64,
}

impl Executions {
    pub fn new(workers: usize) -> Self {
        Self {
            workers: (0..workers).map(|_| Arc::default()).collect(),
            others: Mutex::default(),
            others_until: AtomicU64::new(0),
        }
    }

    /// `None` unless a worker has been executing for long. Any thread may call this. The entry of a worker that `is_awaited` is
    /// left out, so that its followers wait for its effects or its verdict.
    pub fn report(&self, is_awaited: impl Fn(u16) -> bool) -> Option<ExecutionReport> {
        let current = (0..)
            .zip(&self.workers)
            .filter_map(|(number, it)| Some((number, (*it.0.locked())?)));
        let long =
            Vec::from_iter(current.filter(|it| monotonic_clock().since_us(it.1.since) > LONG_US));
        let repeated = long.iter().filter(|it| !is_awaited(it.0));
        (!long.is_empty()).then(|| ExecutionReport {
            entries: repeated.filter_map(|it| it.1.entry).collect(),
            scripts: Occupancy::Free,
        })
    }

    pub(crate) fn heard(&self, node: NodeId, report: &ExecutionReport, now: Monotonic) {
        let (mut others, until) = (self.others.locked(), now.plus(timers::PROBE_VALID));
        others.retain(|_, it| now < it.0);
        others.insert(node, (until, report.scripts));
        self.others_until.fetch_max(until.0, Relaxed);
    }

    /// Whether another node is executing a long command.
    #[inline]
    pub fn has_others(&self, now: Monotonic) -> bool {
        now.0 < self.others_until.load(Relaxed)
    }

    /// The other nodes that are executing a long command.
    pub fn others(&self, now: Monotonic) -> Vec<NodeId> {
        let others = self.others.locked();
        let current = others.iter().filter(|(_, it)| now < it.0);
        current.map(|(node, _)| *node).collect()
    }

    #[inline]
    pub(crate) fn occupancy(&self, node: NodeId, now: Monotonic) -> Occupancy {
        let reported = self
            .has_others(now)
            .then(|| self.others.locked().get(&node).copied());
        reported
            .flatten()
            .filter(|it| now < it.0)
            .map_or(Occupancy::Free, |it| it.1)
    }

    /// A worker of another node has sent a message, so scripts do not occupy all of them.
    #[inline]
    pub(crate) fn heard_worker(&self, node: NodeId, now: Monotonic) {
        if self.has_others(now) {
            self.others
                .locked()
                .entry(node)
                .and_modify(|it| it.1 = Occupancy::Free);
        }
    }
}

/// A worker's part: publishes what it executes, and keeps the *wait clock*. That is the monotonic clock, except that it stands still
/// while this worker or another node executes a long command. Timeouts that fail a command run on it.
pub(crate) struct ExecutionTimer {
    current: Arc<Current>,
    ticks: quanta::Clock,
    /// The tick count at which the current execution began.
    began: Option<u64>,
    /// Since the last Raft tick.
    executed_ns: u64,
    /// How far the wait clock was behind at that tick.
    paused_us: u64,
}

impl ExecutionTimer {
    pub fn new(executions: &Executions, worker: u16) -> Self {
        Self {
            current: executions.workers[usize::from(worker)].clone(),
            ticks: tick_counter(),
            began: None,
            executed_ns: 0,
            paused_us: 0,
        }
    }

    /// Runs commands. `execute` must not wait for a disk or the network: a worker that is stuck there has to be replaced. `now` is the
    /// start of the worker's step, so that many short executions in one step add up.
    #[inline]
    pub fn run<T>(
        &mut self,
        now: Monotonic,
        entry: Option<CommittedEntry>,
        execute: impl FnOnce() -> T,
    ) -> T {
        let is_nested = self.began.is_some();
        self.begin(now, entry);
        let result = execute();
        if !is_nested {
            self.end();
        }
        result
    }

    /// As [`ExecutionTimer::run`], for code that needs the whole worker. The execution lasts until [`ExecutionTimer::end`], which
    /// is also called before the worker waits for its log.
    #[inline]
    pub fn begin(&mut self, now: Monotonic, entry: Option<CommittedEntry>) {
        *self.current.0.locked() = Some(Execution { since: now, entry });
        self.began.get_or_insert_with(|| self.ticks.raw());
    }

    #[inline]
    pub fn end(&mut self) {
        if let Some(began) = self.began.take() {
            self.executed_ns += self.ticks.delta_as_nanos(began, self.ticks.raw());
            *self.current.0.locked() = None;
        }
    }

    /// The time of its long executions since the last tick.
    fn long_us(&self) -> u64 {
        Some(self.executed_ns / 1000)
            .filter(|it| *it > LONG_US)
            .unwrap_or(0)
    }

    /// To be called on every Raft tick, `gap_us` after the previous one. Returns the part of that time in which it executed long commands.
    pub fn tick(&mut self, gap_us: u64, are_others_executing: bool) -> u64 {
        let long_us = self.long_us().min(gap_us);
        self.paused_us += if are_others_executing {
            gap_us
        } else {
            long_us
        };
        self.executed_ns = 0;
        long_us
    }

    /// The wait clock at `now`, for the start of a wait. `now` may be from before an execution of this step.
    #[inline]
    pub fn wait_start(&self, now: Monotonic) -> Monotonic {
        Monotonic(now.0.saturating_sub(self.paused_us))
    }

    /// The wait clock at `now`, to be compared with a deadline.
    pub fn wait_clock(&self, now: Monotonic) -> Monotonic {
        Monotonic(self.wait_start(now).0.saturating_sub(self.long_us()))
    }
}

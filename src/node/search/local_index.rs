//! One index of a worker, as the worker and the background threads share it. The worker only queues changes. They are
//! applied by the indexing thread, or by a query that needs them first.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use ringfort_cluster::{Monotonic, SlotSet};
use ringfort_search::{Clock, Definition, Index, Summary};
use tokio::sync::{RwLock, RwLockReadGuard};

use super::queue::{Documents, Queue};
use crate::os::background::{step_back, NICENESS};
use crate::os::clock::monotonic_clock;
use crate::os::lock::Lock;
use crate::os::pool::ThreadPool;

/// A query does not wait for the indexing thread if a new index lacks at most this many documents.
const APPLIED_BY_QUERY_MAX: usize = 4096;
/// Documents that the indexing thread adds from a scan, or frees, before a query gets its turn.
const SLICE_DOCUMENTS: usize = 256;
/// A scan pauses until the next cycle when this many of its documents wait. Their memory is not counted.
const SCANNED_QUEUED_MAX: usize = 32_768;

pub(super) struct LocalIndex {
    /// This lock is fair, so neither queries nor indexing can starve the other.
    index: RwLock<Index>,
    state: Mutex<State>,
    pool: Arc<ThreadPool>,
    /// The sum over the indexes of its database.
    total_bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct State {
    queue: Queue,
    /// A definition with further fields, to be applied before the queue.
    extension: Option<Arc<Definition>>,
    version: Version,
    /// No queued or applied change of a document has taken effect later.
    changed_at: Monotonic,
    is_scheduled: bool,
    /// The rest is as of the last update of the index.
    applied: u64,
    summary: Summary,
    has_hidden: bool,
    outdated: u64,
}

/// The changes that were queued at some time.
#[derive(Clone, Copy, Default)]
pub(super) struct Version {
    /// How often it has forgotten slots.
    resets: u64,
    queued: u64,
}

/// What a query needs of an index for one group.
pub(super) struct Demand {
    pub slots: SlotSet,
    pub version: Version,
    pub clock: Clock,
}

impl State {
    fn progress(&self, slots: &SlotSet) -> Summary {
        let indexed = self.queue.indexed(slots);
        let all = self.queue.indexed(&SlotSet::all());
        let mut summary = self
            .summary
            .clone()
            .scaled(indexed / all.max(f64::MIN_POSITIVE));
        summary.unindexed = (slots.len() as f64 - indexed) / slots.len().max(1) as f64;
        summary.unindexed = summary.unindexed.max(
            self.outdated() as f64 / self.summary.documents.max(self.outdated()).max(1) as f64,
        );
        summary
    }

    /// The documents that lack the fields of an FT.ALTER.
    fn outdated(&self) -> u64 {
        self.extension
            .as_ref()
            .map_or(self.outdated, |_| self.summary.documents)
    }

    fn has_work(&self) -> bool {
        self.queue.has_batch()
            || self.extension.is_some()
            || self.outdated > 0
            || self.summary.vector_backlog > 0
            || self.has_hidden && !self.queue.has_scans()
    }
}

impl LocalIndex {
    pub fn new(
        definition: Arc<Definition>,
        pool: Arc<ThreadPool>,
        total_bytes: Arc<AtomicUsize>,
    ) -> Arc<Self> {
        let index = RwLock::new(Index::new(definition));
        Arc::new(Self {
            index,
            state: Mutex::default(),
            pool,
            total_bytes,
        })
    }

    /// Queues the fields that FT.ALTER has added.
    pub fn extend(self: &Arc<Self>, definition: Arc<Definition>) {
        let mut state = self.state.locked();
        state.extension = Some(definition);
        state.version.queued += 1;
        self.schedule(&mut state);
    }

    /// Queues changes that become visible together, and have taken effect by the time `at`.
    pub fn push_changes(self: &Arc<Self>, documents: Documents, at: Monotonic) {
        let mut state = self.state.locked();
        state.changed_at = state.changed_at.max(at);
        state.queue.push_changes(documents);
        state.version.queued += 1;
        self.schedule(&mut state);
    }

    /// Expects a scan for those of `slots` that it lacks, or that are not among the `tracked` ones. Returns whether there are any.
    pub fn begin_scan(&self, token: u64, slots: &SlotSet, tracked: &SlotSet) -> bool {
        let mut state = self.state.locked();
        let lacking = state.queue.unscanned(slots).union(&slots.without(tracked));
        if lacking.is_empty() {
            return false;
        }
        self.reset(&mut state, &lacking);
        state.queue.begin_scan(token, lacking);
        true
    }

    /// `visited` is the progress of the scan, and 1 at its end.
    pub fn push_scanned(self: &Arc<Self>, token: u64, documents: Documents, visited: f64) {
        let mut state = self.state.locked();
        state.queue.push_scanned(token, documents, visited);
        self.schedule(&mut state);
    }

    /// The keys of these slots have left the worker.
    pub fn forget(self: &Arc<Self>, slots: &SlotSet) {
        let mut state = self.state.locked();
        self.reset(&mut state, slots);
        self.schedule(&mut state);
    }

    fn reset(&self, state: &mut State, slots: &SlotSet) {
        state.version.resets += u64::from(state.queue.slots().overlaps(slots));
        state.changed_at = monotonic_clock();
        let stale = state.queue.forget(slots);
        if !stale.is_empty() {
            self.pool.submit(Box::new(move || drop(stale)));
        }
    }

    pub fn changed_at(&self) -> Monotonic {
        self.state.locked().changed_at
    }

    pub fn is_congested(&self) -> bool {
        self.state.locked().queue.backlog(&SlotSet::all()) >= SCANNED_QUEUED_MAX
    }

    /// Whether its size may include documents that were removed. A scan only adds documents.
    pub fn lags(&self) -> bool {
        let state = self.state.locked();
        state.applied < state.version.queued || state.queue.is_hiding() || state.has_hidden
    }

    /// What was queued so far. While the index is being built for these slots, its progress instead.
    pub fn version(&self, slots: &SlotSet) -> Result<Version, Summary> {
        let state = self.state.locked();
        let is_close = || {
            state.queue.unscanned(slots).is_empty()
                && state.queue.backlog(slots) <= APPLIED_BY_QUERY_MAX
        };
        match (state.queue.is_complete(slots) || is_close())
            && state.outdated() <= APPLIED_BY_QUERY_MAX as u64
        {
            true => Ok(state.version),
            false => Err(state.progress(slots)),
        }
    }

    /// As of the last update.
    pub fn summary(&self) -> Summary {
        let state = self.state.locked();
        state.progress(&state.queue.slots())
    }

    /// The index with at least the demanded changes, and prepared for their slots. It blocks.
    /// Returns `None` if keys were replaced since, or if FT.ALTER has not finished.
    pub fn read(self: &Arc<Self>, demands: &[Demand]) -> Option<RwLockReadGuard<'_, Index>> {
        let is_reset = || {
            let resets = self.state.locked().version.resets;
            demands.iter().any(|it| it.version.resets != resets)
        };
        let is_applied = |it: &Demand| {
            let state = self.state.locked();
            state.queue.is_complete(&it.slots)
                && (state.applied >= it.version.queued
                    || state.extension.is_none() && planted!(SearchOfStaleIndex))
        };
        let index = self.index.blocking_read();
        if is_reset() {
            return None;
        } else if demands.iter().all(|it| {
            is_applied(it) && index.outdated() == 0 && index.is_prepared(&it.slots, it.clock)
        }) {
            return Some(index);
        }
        drop(index);
        let slots = demands
            .iter()
            .flat_map(|it| it.slots.ranges())
            .copied()
            .collect();
        let mut index = self.index.blocking_write();
        self.update(&mut index, &slots, usize::MAX, |index| {
            // Other keys may be on another clock.
            if is_reset() {
                return;
            }
            for demand in demands {
                if index.prepare(&demand.slots, demand.clock) {
                    self.state.locked().changed_at = monotonic_clock();
                }
            }
        });
        (!is_reset() && index.outdated() == 0).then(|| index.downgrade())
    }

    /// Applies a [batch](Queue::take), runs `then`, and publishes the result.
    fn update(
        self: &Arc<Self>,
        index: &mut Index,
        slots: &SlotSet,
        scanned_max: usize,
        then: impl FnOnce(&mut Index),
    ) {
        let mut state = self.state.locked();
        let (batch, queued) = (state.queue.take(slots, scanned_max), state.version.queued);
        // A scan may find the hidden documents again.
        let may_free = !state.queue.has_scans();
        state.has_hidden |= !batch.to_hide.is_empty();
        let (extension, began) = (state.extension.take(), Instant::now());
        drop(state);
        if let Some(definition) = extension {
            index.extend(definition);
        }
        for (done, (key, document)) in (1usize..).zip(batch.changes) {
            if batch.to_hide.is_empty() || !batch.to_hide.contains_key(&key) {
                index.set(&key, document);
            }
            if done.is_multiple_of(SLICE_DOCUMENTS) {
                self.publish(index, &mut self.state.locked());
            }
        }
        index.hide(&batch.to_hide);
        for (key, document) in batch.scanned {
            index.set(&key, document);
        }
        index.update_outdated(scanned_max.min(APPLIED_BY_QUERY_MAX));
        if may_free {
            index.free_hidden(SLICE_DOCUMENTS);
        }
        then(index);
        index.indexing_time += began.elapsed();
        let mut state = self.state.locked();
        state.applied = queued;
        self.publish(index, &mut state);
        self.schedule(&mut state);
    }

    fn publish(&self, index: &Index, state: &mut State) {
        state.has_hidden = index.has_hidden();
        state.outdated = index.outdated();
        let before = std::mem::replace(&mut state.summary, index.summary()).bytes;
        self.total_bytes
            .fetch_add(state.summary.bytes.wrapping_sub(before) as usize, Relaxed);
    }

    /// Has the indexing thread do one slice of work, after those of the other indexes.
    fn schedule(self: &Arc<Self>, state: &mut State) {
        thread_local!(static HAS_STEPPED_BACK: Cell<bool> = const { Cell::new(false) });
        if state.is_scheduled || !state.has_work() {
            return;
        }
        let weak = Arc::downgrade(self);
        let slice = move || {
            if !HAS_STEPPED_BACK.replace(true) {
                step_back(NICENESS);
            }
            if let Some(this) = weak.upgrade() {
                let mut index = this.index.blocking_write();
                this.state.locked().is_scheduled = false;
                this.update(
                    &mut index,
                    &SlotSet::all(),
                    SLICE_DOCUMENTS,
                    Index::maintain,
                );
            }
        };
        state.is_scheduled = self.pool.try_submit((), Box::new(slice)).is_ok();
    }
}

impl Drop for LocalIndex {
    fn drop(&mut self) {
        self.total_bytes
            .fetch_sub(self.state.locked().summary.bytes as usize, Relaxed);
    }
}

//! One index of one replica, as its worker and the background threads share it. The worker only queues changes. They are
//! applied by the indexing thread, or by a query that needs them first.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use ringfort_search::{Changes, Clock, Definition, Index, Summary};
use ringfort_store::SharedDocument;
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::os::background::{step_back, NICENESS};
use crate::os::lock::Lock;
use crate::os::pool::ThreadPool;

/// A query does not wait for the indexing thread if a new index lacks at most this many documents.
const APPLIED_BY_QUERY_MAX: usize = 4096;

pub(super) type Documents = Vec<(Box<[u8]>, Option<SharedDocument>)>;

pub(super) struct LocalIndex {
    /// This lock is fair, so neither queries nor indexing can starve the other.
    index: RwLock<Index>,
    state: Mutex<State>,
    /// The changes that are being applied, and are not yet.
    applying: AtomicUsize,
    pool: Arc<ThreadPool>,
    /// The sum over the indexes of its database.
    total_bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct State {
    /// Only the latest value of each key, so the queue stays bounded when indexing lags.
    queue: Changes,
    /// The share of the keyspace that was scanned in this generation.
    scanned: f64,
    /// Counts the changes of `queue`.
    queued: u64,
    /// The rest is as of the last update of the index.
    applied: u64,
    complete_generation: Option<u32>,
    summary: Summary,
    is_scheduled: bool,
}

/// The changes that were queued at some time.
#[derive(Clone, Copy)]
pub(super) struct Version {
    generation: u32,
    queued: u64,
}

impl State {
    fn is_built(&self) -> bool {
        self.complete_generation == Some(self.queue.generation)
    }

    /// Its summary, with `left` documents that were scanned and are not indexed yet.
    fn progress(&self, left: usize) -> Summary {
        let applied = self.summary.documents as f64 + 1.0;
        let unindexed = 1.0 - self.scanned * applied / (applied + left as f64);
        Summary {
            unindexed,
            ..self.summary.clone()
        }
    }

    fn has_work(&self) -> bool {
        self.applied < self.queued || self.summary.vector_backlog > 0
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
            applying: AtomicUsize::new(0),
            pool,
            total_bytes,
        })
    }

    /// Queues changes that become visible together. `scanned` is the progress of the scan that has found them.
    pub fn push(self: &Arc<Self>, documents: Documents, scanned: Option<f64>) {
        let mut state = self.state.locked();
        state.scanned = scanned.unwrap_or(state.scanned);
        state.queue.is_complete = state.scanned == 1.0;
        if !documents.is_empty() || state.queue.is_complete {
            state.queue.documents.extend(documents);
            state.queued += 1;
            self.schedule(&mut state);
        }
    }

    /// All keys were replaced, and a scan will list them.
    pub fn restart(&self) {
        let mut state = self.state.locked();
        state.queue.generation += 1;
        (state.queue.is_complete, state.scanned) = (false, 0.0);
        let stale = std::mem::take(&mut state.queue.documents);
        drop(state);
        self.pool.submit(Box::new(move || drop(stale)));
    }

    pub fn lags(&self) -> bool {
        let state = self.state.locked();
        state.applied < state.queued || !state.is_built()
    }

    /// What was queued so far. While the index is being built, its progress instead.
    pub fn version(&self) -> Result<Version, Summary> {
        let state = self.state.locked();
        let left = state.queue.documents.len() + self.applying.load(Relaxed);
        if state.is_built() || state.queue.is_complete && left <= APPLIED_BY_QUERY_MAX {
            return Ok(Version {
                generation: state.queue.generation,
                queued: state.queued,
            });
        }
        Err(state.progress(left))
    }

    /// As of the last update.
    pub fn summary(&self) -> Summary {
        let state = self.state.locked();
        state.progress(if state.is_built() {
            0
        } else {
            state.queue.documents.len() + self.applying.load(Relaxed)
        })
    }

    /// The index with at least the changes of `version`, and without what has expired. `None` if all keys were replaced
    /// since. It blocks.
    pub fn read(
        self: &Arc<Self>,
        version: Version,
        clock: Clock,
    ) -> Option<RwLockReadGuard<'_, Index>> {
        let is_same_generation =
            |index: &Index| index.complete_generation() == Some(version.generation);
        let mut index = self.index.blocking_read();
        let is_stale =
            self.state.locked().applied < version.queued && !planted!(SearchOfStaleIndex);
        if is_stale || index.has_expired(clock) {
            drop(index);
            let mut exclusive = self.index.blocking_write();
            self.update(&mut exclusive, |index| {
                if is_same_generation(index) {
                    index.expire(clock);
                }
            });
            index = exclusive.downgrade();
        }
        Some(index).filter(|it| is_same_generation(it))
    }

    /// Applies the queue, runs `then`, and publishes the result.
    fn update(self: &Arc<Self>, index: &mut Index, then: impl FnOnce(&mut Index)) {
        let (changes, queued) = {
            let mut state = self.state.locked();
            let documents = std::mem::take(&mut state.queue.documents);
            self.applying.store(documents.len(), Relaxed);
            (
                Changes {
                    documents,
                    ..state.queue
                },
                state.queued,
            )
        };
        index.apply(changes, |index, left| {
            self.applying.store(left, Relaxed);
            self.publish(index, &mut self.state.locked());
        });
        then(index);
        let mut state = self.state.locked();
        self.applying.store(0, Relaxed);
        (state.applied, state.complete_generation) = (queued, index.complete_generation());
        self.publish(index, &mut state);
        self.schedule(&mut state);
    }

    fn publish(&self, index: &Index, state: &mut State) {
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
                this.update(&mut index, Index::maintain);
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

//! A thread's access to its worker.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::shared_worker::SharedWorker;
use super::Worker;
use crate::metrics::stats::WorkerStats;
use crate::shared::Shared;

/// A worker, as seen from one of its threads.
#[derive(Clone)]
pub struct Local {
    pub worker: Arc<SharedWorker>,
    pub shared: Arc<Shared>,
    /// The worker's number.
    pub number: usize,
    /// The thread's number within the worker; 0 is the main thread.
    pub thread: usize,
}

impl Local {
    pub fn new(worker: Arc<SharedWorker>, thread: usize) -> Self {
        let (shared, number) = {
            let worker = worker.lock();
            (worker.shared.clone(), usize::from(worker.cx.number))
        };
        Self {
            worker,
            shared,
            number,
            thread,
        }
    }

    /// Schedules the end of the turn, after the connections that are ready now have been read.
    #[inline]
    pub fn want_turn(&self) {
        self.worker.wake(self.thread).notify_one();
    }

    /// Runs `change` with the worker locked, and schedules the end of the turn.
    pub fn update<T>(&self, change: impl FnOnce(&mut Worker) -> T) -> T {
        let result = change(&mut self.worker.lock());
        self.want_turn();
        result
    }

    /// This thread's index in the node's per-thread statistics.
    #[inline]
    pub fn stats_index(&self) -> usize {
        self.thread * usize::from(self.shared.workers()) + self.number
    }

    /// This thread's counters. The main thread's are those of the worker.
    #[inline]
    pub fn stats(&self) -> &WorkerStats {
        &self.shared.stats.workers()[self.stats_index()]
    }
}

/// Runs `task` on every worker's main thread, the only one that has its links, and collects the
/// results.
pub async fn on_all_workers<T: Send + 'static>(
    shared: &Shared,
    task: impl Fn(&mut Worker) -> T + Clone + Send + 'static,
) -> Vec<T> {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    for worker in 0..shared.workers() {
        let (sender, task) = (sender.clone(), task.clone());
        shared.task(worker, move |there| drop(sender.send(task(there))));
    }
    drop(sender);
    let mut results = Vec::new();
    while let Some(result) = receiver.recv().await {
        results.push(result);
    }
    results
}

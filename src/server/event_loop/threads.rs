//! Starts and stops the workers' threads. Each worker has a main thread, which also runs its timers
//! and links, and may have further threads that only serve clients.

use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use ringfort_node::os::allocator::begin_worker_memory;
use ringfort_node::Local;
use ringfort_node::{stop_the_process, Shared, SharedWorker, Worker, WorkerParts, STACK_BYTES};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use super::turn::{serve, serve_clients, PeerSetup, StopSignals, ThreadInbox};
use crate::arrival::{ArrivalSender, ARRIVALS_MAX};
use crate::connection::ClientThread;

/// How long clients have to receive their replies at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The threads of all workers.
#[derive(Default)]
pub struct Workers {
    threads: Vec<JoinHandle<()>>,
    signals: Vec<Arc<StopSignals>>,
    /// The queues of all main threads in worker order, then those of all second threads, and so on.
    pub accepted: Vec<ArrivalSender>,
    /// How many of these get new clients.
    entrances: usize,
}

impl Workers {
    /// The threads that get new clients.
    pub fn entrances(&self) -> &[ArrivalSender] {
        &self.accepted[..self.entrances]
    }

    /// Starts the threads of each worker.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub fn start(
        parts: Vec<WorkerParts>,
        shared: &Arc<Shared>,
        setup: Option<PeerSetup>,
    ) -> std::io::Result<Self> {
        let (mut workers, startup) = (Self::default(), shared.settings.startup());
        let count = parts.len();
        let mut inboxes: Vec<Vec<ThreadInbox>> = parts.iter().map(|_| Vec::new()).collect();
        for number in 0..startup.threads.max(count) {
            let (sender, arrivals) = mpsc::channel(ARRIVALS_MAX);
            let signals = Arc::<StopSignals>::default();
            let is_permanent = number / count < startup.threads_min;
            workers.accepted.push(sender);
            workers.signals.push(signals.clone());
            workers.entrances += usize::from(is_permanent);
            inboxes[number % count].push(ThreadInbox {
                arrivals,
                signals,
                is_permanent,
            });
        }
        for (parts, inboxes) in parts.into_iter().zip(inboxes) {
            let siblings = workers.accepted.iter().skip(usize::from(parts.number));
            let (siblings, setup) = (siblings.step_by(count).cloned().collect(), setup.clone());
            let thread = builder(format!("worker-{}", parts.number));
            let thread = thread.spawn(move || run_worker(parts, setup, siblings, inboxes))?;
            workers.threads.push(thread);
        }
        Ok(workers)
    }

    /// Each worker finishes its turn and closes its log, even if senders of arrivals still exist.
    pub fn stop(self) {
        self.signals.iter().for_each(|it| it.stop.notify_one());
        join(self.threads);
    }
}

/// Answers what clients have already sent, and closes their connections. Stop accepting first.
pub async fn drain_clients(workers: &Workers) {
    workers.signals.iter().for_each(|it| it.drain.notify_one());
    let drained = async {
        for signals in &workers.signals {
            signals.drained.notified().await;
        }
    };
    if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        tracing::info!("some clients did not read their replies in time; disconnecting them");
    }
}

fn builder(name: String) -> Builder {
    Builder::new().name(name).stack_size(STACK_BYTES)
}

fn runtime() -> Runtime {
    ringfort_node::os::tasks::runtime().unwrap_or_else(|error| stop_the_process(&error))
}

fn join(threads: Vec<JoinHandle<()>>) {
    for thread in threads {
        if thread.join().is_err() {
            tracing::error!("a worker thread panicked");
        }
    }
}

/// A worker's main thread. It starts the further threads, and ends after them.
fn run_worker(
    parts: WorkerParts,
    setup: Option<PeerSetup>,
    siblings: Vec<ArrivalSender>,
    mut inboxes: Vec<ThreadInbox>,
) {
    let number = parts.number;
    begin_worker_memory(number);
    let main_runtime = runtime();
    let worker = Arc::new(SharedWorker::new(Worker::start(parts), inboxes.len()));
    let shared = worker.lock().shared.clone();
    shared.http.add(worker.clone());
    let own_inbox = inboxes.remove(0);
    let spawn = |(thread, inbox)| {
        let (worker, siblings) = (worker.clone(), siblings.clone());
        let spawned = builder(format!("worker-{number}-{thread}")).spawn(move || {
            let runtime = runtime();
            let local = ClientThread::new(Local::new(worker, thread), siblings);
            local.worker.lock().begin_thread();
            LocalSet::new().block_on(&runtime, serve_clients(&local, inbox));
        });
        spawned.unwrap_or_else(|error| stop_the_process(&error))
    };
    let threads = (1..).zip(inboxes).map(spawn).collect();
    let local = ClientThread::new(Local::new(worker.clone(), 0), siblings);
    // The tasks hold the worker. They are dropped with the set, before the log is closed.
    LocalSet::new().block_on(&main_runtime, serve(local, setup, own_inbox));
    join(threads);
    shared.http.remove(&worker);
    match Arc::try_unwrap(worker) {
        Ok(worker) => worker.into_inner().stop(),
        Err(_) => tracing::error!(
            worker = number,
            "a connection outlived its worker; the next start recovers the log as after a crash"
        ),
    }
}

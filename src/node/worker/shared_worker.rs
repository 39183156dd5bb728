//! A worker whose connections are served by several threads. Thread 0 also receives the worker's
//! messages, talks to other nodes and runs its timers. Every thread runs the requests of its own
//! connections and ends turns. It locks the worker only for that, a few microseconds at a time, and
//! does its socket I/O while other threads hold the lock.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::lock::{ViewLock, Viewable, WriteGuard};
use super::Worker;
use crate::dispatch::shared_reads::ReadView;
use crate::reply::io::PendingIo;
use crate::request::reader::RequestReader;
use crate::shared::Shared;

/// Attempts to get the lock: about ten microseconds, which is longer than most commands take.
const LOCK_ATTEMPTS_MAX: usize = 500;

/// Exclusive access to a worker.
pub type WorkerGuard<'a> = WriteGuard<'a, Worker>;

impl Viewable for Worker {
    type View<'a> = ReadView<'a>;

    #[inline]
    fn view(&self) -> ReadView<'_> {
        ReadView {
            groups: &self.cx.groups,
            map_version: self.cx.reader.map.version(),
            healing: &self.raft.healing,
            forwarding: &self.forwarding,
            connections: &self.cx.io.connections,
            live: &self.cx.live,
            slow: &self.cx.io.slow,
            brief: &self.cx.io.brief,
            users_version: self.host.taken_users,
            records_misses: self.cx.events.misses,
        }
    }
}

pub struct SharedWorker {
    pub(crate) worker: ViewLock<Worker>,
    /// As of the start: what it prepares has to be [relocated](RequestReader::relocate).
    pub(crate) reader: Arc<RequestReader>,
    shared: Arc<Shared>,
    number: usize,
    /// For the threads from 1 on. Thread 0 is woken through the worker's inbox.
    wakes: Vec<Notify>,
    /// The recent utilization of each thread, in percent.
    busy: Vec<AtomicU32>,
    /// The number of clients of each thread.
    clients: Vec<AtomicU32>,
    is_shared: AtomicBool,
    pub backoff: ContentionBackoff,
}

/// The period in which one thread serves all clients, because several mostly waited for the lock.
/// It doubles each time the contention returns soon.
#[derive(Default)]
pub struct ContentionBackoff(Mutex<Option<Period>>);

#[derive(Clone, Copy)]
struct Period {
    end: Instant,
    length: Duration,
}

impl ContentionBackoff {
    /// Begins a period at `now`. The first one has the shortest of `lengths`.
    pub fn begin(&self, now: Instant, lengths: RangeInclusive<Duration>) {
        let mut period = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let length = match *period {
            Some(last) if now < last.end + last.length => (last.length * 2).min(*lengths.end()),
            _ => *lengths.start(),
        };
        let end = now + length;
        *period = Some(Period { end, length });
    }

    pub fn is_active(&self, now: Instant) -> bool {
        let period = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        period.is_some_and(|period| now < period.end)
    }
}

impl SharedWorker {
    /// `threads` includes thread 0.
    pub fn new(mut worker: Worker, threads: usize) -> Self {
        let pending_io = &mut worker.cx.io.pending_io;
        pending_io.resize_with(threads, PendingIo::default);
        Self {
            shared: worker.shared.clone(),
            number: usize::from(worker.cx.number),
            reader: worker.cx.reader.clone(),
            worker: ViewLock::new(worker, threads),
            wakes: (1..threads).map(|_| Notify::new()).collect(),
            busy: (0..threads).map(|_| AtomicU32::new(0)).collect(),
            clients: (0..threads).map(|_| AtomicU32::new(0)).collect(),
            is_shared: AtomicBool::new(false),
            backoff: ContentionBackoff::default(),
        }
    }

    /// Deadlocks if this thread already has the lock or is reading.
    #[inline]
    pub fn lock(&self) -> WorkerGuard<'_> {
        self.worker.lock()
    }

    /// Calls `read` on the thread with this number, concurrently with the reads of other threads.
    #[inline]
    pub fn read<R>(&self, thread: usize, read: impl FnOnce(&ReadView) -> R) -> R {
        self.worker.read(thread, |view| read(view))
    }

    /// As [`SharedWorker::lock`], for a thread that must not block. Returns `None` if a slow
    /// command holds the lock.
    pub(crate) fn lock_soon(&self) -> Option<WorkerGuard<'_>> {
        for _ in 0..LOCK_ATTEMPTS_MAX {
            if let Some(worker) = self.worker.try_lock() {
                return Some(worker);
            }
            std::hint::spin_loop();
        }
        None
    }

    /// The total time that its threads have waited for the lock.
    pub fn waited(&self) -> Duration {
        self.worker.waited()
    }

    /// Notifying this makes the thread end a turn and send the replies of its connections.
    #[inline]
    pub fn wake(&self, thread: usize) -> &Notify {
        match thread.checked_sub(1) {
            None => &self.shared.inboxes[self.number].wake,
            Some(other) => &self.wakes[other],
        }
    }

    /// Records a thread's utilization, and returns that of all threads.
    pub fn note_busy(&self, thread: usize, percent: u32) -> Vec<u32> {
        self.busy[thread].store(percent, Relaxed);
        self.busy.iter().map(|busy| busy.load(Relaxed)).collect()
    }

    /// Records how many clients a thread serves.
    pub fn note_clients(&self, thread: usize, count: usize) {
        self.clients[thread].store(count as u32, Relaxed);
        let serving = self.clients.iter();
        let serving = serving.filter(|count| count.load(Relaxed) > 0).count();
        self.is_shared.store(serving > 1, Relaxed);
    }

    /// Whether several threads serve clients, as last recorded.
    #[inline]
    pub fn is_shared(&self) -> bool {
        self.is_shared.load(Relaxed)
    }

    pub fn into_inner(self) -> Worker {
        self.worker.into_inner()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_while_contention_returns() {
        let (backoff, mut now) = (ContentionBackoff::default(), Instant::now());
        let seconds = Duration::from_secs;
        assert!(!backoff.is_active(now));
        for lasts in [10, 20, 40, 60, 60] {
            backoff.begin(now, seconds(10)..=seconds(60));
            assert!(backoff.is_active(now + seconds(lasts - 1)));
            now += seconds(lasts);
            assert!(!backoff.is_active(now), "{lasts}");
        }
        now += seconds(120);
        backoff.begin(now, seconds(10)..=seconds(60));
        assert!(!backoff.is_active(now + seconds(10)), "it has been reset");
    }
}

//! A bounded thread pool for CPU-heavy jobs that must not block a worker or the async runtime.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

pub type Job = Box<dyn FnOnce() + Send>;

#[derive(Clone, Copy)]
pub struct PoolLimits {
    pub threads: usize,
    /// Jobs that may wait for a thread.
    pub queued: usize,
    pub queued_per_key: usize,
}

/// Runs jobs on threads that start on demand, with the default stack size and the priority of the
/// submitting thread. Keys are served round-robin, so one submitter cannot starve the others; jobs
/// with the same key start in FIFO order. After the pool is dropped, its threads drain the queue
/// and exit.
pub struct ThreadPool<K = ()> {
    name: &'static str,
    limits: PoolLimits,
    inner: Arc<Inner<K>>,
}

struct Inner<K> {
    state: Mutex<State<K>>,
    has_work: Condvar,
}

struct State<K> {
    /// Ordered by round, then by arrival. Each key has at most one job per round.
    queue: BTreeMap<(u64, u64), (K, Job)>,
    /// For each key in the queue: its number of jobs, and the round of its last job.
    keys: BTreeMap<K, (usize, u64)>,
    round: u64,
    arrivals: u64,
    threads: usize,
    running: usize,
    has_logged_failure: bool,
    is_closed: bool,
}

impl ThreadPool {
    /// A FIFO pool.
    pub fn fifo(name: &'static str, threads: usize, queued: usize) -> Self {
        let limits = PoolLimits {
            threads,
            queued,
            queued_per_key: queued,
        };
        Self::new(name, limits)
    }

    /// Runs `job` in the pool, or on the calling thread if the pool rejects it.
    pub fn submit(&self, job: Job) {
        self.try_submit((), job).unwrap_or_else(|job| job());
    }
}

impl<K: Copy + Ord + Send + 'static> ThreadPool<K> {
    pub fn new(name: &'static str, limits: PoolLimits) -> Self {
        let state = Mutex::new(State {
            queue: BTreeMap::new(),
            keys: BTreeMap::new(),
            round: 0,
            arrivals: 0,
            threads: 0,
            running: 0,
            has_logged_failure: false,
            is_closed: false,
        });
        let has_work = Condvar::new();
        let inner = Arc::new(Inner { state, has_work });
        Self {
            name,
            limits,
            inner,
        }
    }

    /// Queues `job`.
    ///
    /// # Errors
    /// Returns the job if the queue is full, or if no thread could be started.
    pub fn try_submit(&self, key: K, job: Job) -> Result<(), Job> {
        let mut state = self.inner.lock();
        let (queued, last_round) = state.keys.get(&key).copied().unwrap_or_default();
        if queued >= self.limits.queued_per_key || state.queue.len() >= self.limits.queued {
            return Err(job);
        }
        let is_busy = state.queue.len() + state.running >= state.threads;
        if is_busy && state.threads < self.limits.threads {
            self.start_thread(&mut state);
        }
        if state.threads == 0 {
            return Err(job);
        }
        state.arrivals += 1;
        let position = (state.round.max(last_round) + 1, state.arrivals);
        state.keys.insert(key, (queued + 1, position.0));
        state.queue.insert(position, (key, job));
        drop(state);
        self.inner.has_work.notify_one();
        Ok(())
    }

    fn start_thread(&self, state: &mut State<K>) {
        let (inner, pool) = (self.inner.clone(), self.name);
        let thread = std::thread::Builder::new().name(pool.into());
        match thread.spawn(move || inner.run()) {
            Ok(_) => state.threads += 1,
            Err(error) if !std::mem::replace(&mut state.has_logged_failure, true) => {
                tracing::error!(pool, %error, "cannot start a pool thread; check the thread limit");
            }
            Err(_) => {}
        }
    }
}

impl<K> Drop for ThreadPool<K> {
    fn drop(&mut self) {
        self.inner.lock().is_closed = true;
        self.inner.has_work.notify_all();
    }
}

impl<K> Inner<K> {
    fn lock(&self) -> MutexGuard<'_, State<K>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Ord> Inner<K> {
    fn run(&self) {
        while let Some(job) = self.next_job() {
            job();
            self.lock().running -= 1;
        }
    }

    /// Blocks until a job is available. `None` once the pool is closed and drained.
    fn next_job(&self) -> Option<Job> {
        let is_idle = |state: &mut State<K>| state.queue.is_empty() && !state.is_closed;
        let state = self.has_work.wait_while(self.lock(), is_idle);
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        let ((round, _), (key, job)) = state.queue.pop_first()?;
        state.round = round;
        state.running += 1;
        match state.keys.get_mut(&key) {
            Some((queued @ 2.., _)) => *queued -= 1,
            _ => _ = state.keys.remove(&key),
        }
        Some(job)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{channel, Sender};

    use super::*;

    /// Occupies a thread of the pool until the returned sender is dropped.
    fn occupy<K: Copy + Ord + Send + 'static>(pool: &ThreadPool<K>, key: K) -> Sender<()> {
        let ((started, has_started), (release, is_released)) = (channel(), channel::<()>());
        let job = Box::new(move || {
            started.send(()).unwrap();
            is_released.recv().unwrap_err();
        });
        assert!(pool.try_submit(key, job).is_ok());
        has_started.recv().unwrap();
        release
    }

    #[test]
    fn keys_are_served_round_robin_and_bounded_separately() {
        let limits = PoolLimits {
            threads: 1,
            queued: 4,
            queued_per_key: 2,
        };
        let pool = ThreadPool::new("test", limits);
        let release = occupy(&pool, 'a');
        let (done, order) = channel();
        let accepted = ["a2", "a3", "a4", "b1", "b2", "c1"].map(|name| {
            let done = done.clone();
            let job = Box::new(move || done.send(name).unwrap());
            pool.try_submit(name.chars().next().unwrap(), job).is_ok()
        });
        assert_eq!(accepted, [true, true, false, true, true, false]);
        drop((release, done));
        assert_eq!(order.iter().collect::<Vec<_>>(), ["a2", "b1", "a3", "b2"]);
        assert!(pool.inner.lock().keys.is_empty());
    }

    #[test]
    fn a_saturated_pool_runs_the_job_on_the_calling_thread() {
        let pool = ThreadPool::fifo("test", 2, 1);
        let _busy = [occupy(&pool, ()), occupy(&pool, ())];
        pool.submit(Box::new(|| {}));
        let (sender, thread) = channel();
        pool.submit(Box::new(move || {
            sender.send(std::thread::current().id()).unwrap();
        }));
        assert_eq!(thread.try_recv(), Ok(std::thread::current().id()));
        assert_eq!(pool.inner.lock().threads, 2);
    }

    #[test]
    fn threads_drain_the_queue_and_exit_after_the_pool_is_dropped() {
        let pool = ThreadPool::fifo("test", 1, 1);
        let release = occupy(&pool, ());
        let (sender, result) = channel();
        pool.submit(Box::new(move || sender.send(7).unwrap()));
        let inner = Arc::downgrade(&pool.inner);
        drop((pool, release));
        assert_eq!(result.recv(), Ok(7));
        while inner.strong_count() > 0 {
            std::thread::yield_now();
        }
    }
}

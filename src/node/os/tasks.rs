//! Small helpers for async tasks.

use std::collections::BTreeMap;
use std::future::{poll_fn, Future};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{sleep, Instant};

/// A runtime for the current thread.
pub fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// The time that this thread's runtime has not been parked. CPU time would be too low on a shared
/// machine.
pub fn worked() -> Duration {
    let runtime = Handle::try_current();
    runtime.map_or(Duration::ZERO, |it| {
        it.metrics().worker_total_busy_duration(0)
    })
}

/// Erases a future's type, because tokio's task code is compiled once per type.
pub fn boxed<T>(task: impl Future<Output = T> + 'static) -> Pin<Box<dyn Future<Output = T>>> {
    Box::pin(task)
}

/// [`tokio::task::spawn_local`] with a [`boxed`] future.
pub fn spawn_local<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local(boxed(task))
}

/// Aborts tasks and waits until they have ended.
pub async fn abort_all(tasks: impl IntoIterator<Item = JoinHandle<()>>) {
    for task in tasks {
        task.abort();
        let _ = task.await;
    }
}

/// Runs futures concurrently in the current task, and returns their outputs in the input's order.
pub async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    join_bounded(futures, usize::MAX).await
}

/// [`join_all`] with a bound on the futures that run at the same time.
pub async fn join_bounded<F: Future>(
    futures: impl IntoIterator<Item = F>,
    in_flight_max: usize,
) -> Vec<F::Output> {
    let mut waiting = futures.into_iter().enumerate();
    let (mut running, mut outputs) = (Vec::new(), BTreeMap::new());
    let all = poll_fn(|cx| loop {
        let next = waiting.by_ref().take(in_flight_max - running.len());
        running.extend(next.map(|(at, future)| (at, Box::pin(future))));
        let count = running.len();
        running.retain_mut(|(at, future)| match future.as_mut().poll(cx) {
            Poll::Ready(output) => {
                outputs.insert(*at, output);
                false
            }
            Poll::Pending => true,
        });
        if count == 0 {
            return Poll::Ready(());
        } else if running.len() == count {
            return Poll::Pending;
        }
    });
    all.await;
    outputs.into_values().collect()
}

/// Calls `check` every `interval` until it returns a value or `limit` has passed.
pub async fn poll_until<T>(
    limit: Duration,
    interval: Duration,
    mut check: impl FnMut() -> Option<T>,
) -> Option<T> {
    let deadline = Instant::now() + limit;
    loop {
        match check() {
            None if Instant::now() < deadline => sleep(interval).await,
            result => return result,
        }
    }
}

/// Periodic tasks wake at multiples of this, the Raft tick.
const GRID: Duration = Duration::from_millis(50);

/// The multiple of [`GRID`] that is nearest to `period` from now. Periodic tasks that sleep until then
/// share their wake-ups, which are most of an idle node's CPU time. Short periods are kept exactly.
pub fn next_period(period: Duration) -> tokio::time::Instant {
    static ORIGIN: std::sync::OnceLock<tokio::time::Instant> = std::sync::OnceLock::new();
    let now = tokio::time::Instant::now();
    if period < GRID {
        return now + period;
    }
    let latest = now + period + GRID / 2;
    let since_origin = latest.saturating_duration_since(*ORIGIN.get_or_init(|| now));
    latest - Duration::from_nanos((since_origin.as_nanos() % GRID.as_nanos()) as u64)
}

/// Sleeps until [`next_period`].
pub async fn sleep_period(period: Duration) {
    tokio::time::sleep_until(next_period(period)).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn join_bounded_keeps_the_order_and_the_bound() {
        let (running, peak) = (&Cell::new(0), &Cell::new(0));
        let futures = (0..10).map(|number| async move {
            running.set(running.get() + 1);
            peak.set(peak.get().max(running.get()));
            // Later futures finish first.
            for _ in number..10 {
                tokio::task::yield_now().await;
            }
            running.set(running.get() - 1);
            number
        });
        assert_eq!(join_bounded(futures, 3).await, Vec::from_iter(0..10));
        assert_eq!(peak.get(), 3);
    }
}

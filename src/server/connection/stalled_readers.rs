//! Closes clients that have stopped reading, when their replies take too much of a node with `maxmemory`. Pausing their requests is not
//! enough: messages and invalidations keep coming, and each of many connections has one batch of replies.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ringfort_node::reply::pieces::held_reply_bytes;
use ringfort_node::state::budgets::MemoryBudgets;

use super::{ClientThread, Handle};

/// A client that has neither sent nor accepted a byte for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Beyond the limit, the clients are checked this often. Many of them can fill the node within a second.
const URGENT_INTERVAL: Duration = Duration::from_millis(1);
/// This many clients of a thread always get the full time, however large their replies are.
const SPARED_CLIENTS: usize = 8;
/// So does a client that waits for smaller replies and has sent nothing more. Its socket may be full only because the kernel is short of memory.
const SPARED_REPLY_BYTES: usize = 64 << 10;
/// The approximate memory of a busy connection, without its replies.
const CONNECTION_BYTES: u64 = 24 << 10;

/// The bytes that a connection has transferred, and since when that number has not changed.
#[derive(Default)]
pub(super) struct Progress {
    last: Cell<Option<(u64, Instant)>>,
    /// Its task waits for other clients to free memory.
    is_stopped: Cell<bool>,
}

impl Handle {
    fn holds_little(&self) -> bool {
        self.replies_held() < SPARED_REPLY_BYTES && self.blocked_requests.get() == 0
    }

    fn stalled_for(&self, now: Instant) -> Duration {
        let bytes = self.client.sent_bytes.get() + self.client.input_bytes.get();
        let last = self.progress.last.get().filter(|it| it.0 == bytes);
        let since = last.map_or(now, |it| it.1);
        self.progress.last.set(Some((bytes, since)));
        now - since
    }
}

/// The unsent replies of all clients, and the requests that wait behind them.
fn used_bytes(local: &ClientThread) -> u64 {
    held_reply_bytes() + local.shared.overhead.clients.blocked_requests.get()
}

/// Unlimited if `maxmemory-clients` replaces this rule.
fn budgets(local: &ClientThread) -> MemoryBudgets {
    let mut live = local.live.borrow_mut();
    live.refresh();
    let mut budgets =
        MemoryBudgets::of(live.maxmemory_bytes * u64::from(live.maxmemory_clients.is_default()));
    let connections = local.shared.clients.connections() as u64 * CONNECTION_BYTES;
    budgets.stalled_replies = budgets
        .stalled_replies
        .saturating_sub(connections)
        .max(budgets.replies);
    budgets
}

/// Whether a client whose socket is full must not send more either. It then reads, stalls, or is woken when there is memory.
pub(super) fn must_stop(local: &ClientThread, handle: &Handle) -> bool {
    let must_stop =
        used_bytes(local) > budgets(local).stalled_replies && !handle.client.is_spared();
    handle.progress.is_stopped.set(must_stop);
    if must_stop && local.swept_at.get().is_none() {
        local.swept_at.set(Some(Instant::now()));
    }
    must_stop
}

/// To be called when a client's socket is full.
#[cold]
pub(super) fn close_if_urgent(local: &ClientThread) {
    if used_bytes(local) > budgets(local).stalled_replies
        && (local.swept_at.get()).is_none_or(|at| at.elapsed() >= URGENT_INTERVAL)
    {
        close_stalled(local);
    }
}

/// Closes this thread's stalled clients while they exceed their limit. From a quarter above it, one that has made no progress since
/// the last call counts as stalled.
pub fn close_stalled(local: &ClientThread) {
    let budgets = budgets(local);
    let (limit, was_watching) = (budgets.stalled_replies, local.swept_at.take().is_some());
    let is_watching = used_bytes(local) > budgets.replies;
    if !is_watching && !was_watching {
        return;
    }
    let (now, conns) = (Instant::now(), local.conns.borrow());
    local.swept_at.set(is_watching.then_some(now));
    let blocked = conns
        .iter()
        .flatten()
        .filter(|it| it.is_blocked.get() && !it.is_broken.get());
    let mut blocked = Vec::from_iter(blocked.map(|it| (it.stalled_for(now), it)));
    let largest = blocked
        .iter()
        .map(|it| it.1.replies_held() as u64)
        .max()
        .unwrap_or(0);
    // A single large reply must not cost other clients their connections.
    let ignored = if largest > limit { largest } else { 0 };
    let is_urgent = used_bytes(local).saturating_sub(ignored) > limit.saturating_add(limit / 4);
    blocked.retain(|it| !it.1.client.is_spared());
    blocked.sort_by_key(|it| (it.0.min(STALLED_AFTER), it.1.replies_held()));
    for (rank, (stalled, handle)) in blocked.into_iter().enumerate().rev() {
        if used_bytes(local) <= limit {
            if handle.progress.is_stopped.take() {
                handle.wake();
            }
        } else if stalled >= STALLED_AFTER
            || is_urgent && rank >= SPARED_CLIENTS && !stalled.is_zero() && !handle.holds_little()
        {
            close(local, handle);
        }
    }
}

fn close(local: &ClientThread, handle: &Handle) {
    tracing::warn!(
        client = handle.client.id,
        address = handle.client.address,
        bytes = handle.replies_held(),
        "closing client: it does not read its replies, and they take too much of maxmemory"
    );
    handle.close();
    handle.blocked_requests.set(0);
    let io = &mut local.worker.lock().cx.io;
    io.stats.evicted_clients.add(1);
    // Shared replies are freed with their last reader, so only this shows whether more must go.
    io.outbox(handle.conn).backlog = Default::default();
}

//! Closes clients that have stopped reading, when their replies take too much of a node with `maxmemory`. Pausing their requests is not
//! enough: messages and invalidations keep coming, and each of many connections has one batch of replies.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ringfort_node::state::reply_memory::{is_stalled, STALL_TIMEOUT_MIN};

use super::{ClientThread, Handle};

/// Beyond the limit, the clients are checked this often.
const URGENT_INTERVAL: Duration = Duration::from_millis(2);

/// The bytes that a connection has transferred, and since when that number has not changed.
#[derive(Default)]
pub(super) struct Progress {
    last: Cell<Option<(u64, Instant)>>,
    /// Its task waits for other clients to free memory.
    is_stopped: Cell<bool>,
}

impl Handle {
    fn stalled_for(&self, now: Instant) -> Duration {
        let bytes = self.client.sent_bytes.get() + self.client.input_bytes.get();
        let last = self.progress.last.get().filter(|it| it.0 == bytes);
        let since = last.map_or(now, |it| it.1);
        self.progress.last.set(Some((bytes, since)));
        now - since
    }
}

/// Applies the current settings and number of clients.
pub(super) fn update_limits(local: &ClientThread) {
    let mut live = local.live.borrow_mut();
    live.refresh();
    let connections = local.shared.clients.connections() as u64;
    local.reply_memory().set_limits(
        live.maxmemory_bytes,
        live.maxmemory_clients.is_default(),
        connections,
    );
}

fn is_over_limit(local: &ClientThread) -> bool {
    local.reply_memory().used_bytes() > local.reply_memory().limit_bytes()
}

/// Whether a client whose socket is full must not send more either. It then reads, stalls, or is woken when there is memory.
pub(super) fn must_stop(local: &ClientThread, handle: &Handle) -> bool {
    let must_stop = is_over_limit(local) && !handle.client.is_spared();
    handle.progress.is_stopped.set(must_stop);
    if must_stop && local.swept_at.get().is_none() {
        local.swept_at.set(Some(Instant::now()));
    }
    must_stop
}

/// To be called when a client's socket is full, or a client waits for memory.
#[cold]
pub(super) fn close_if_urgent(local: &ClientThread) {
    if is_over_limit(local)
        && (local.swept_at.get()).is_none_or(|at| at.elapsed() >= URGENT_INTERVAL)
    {
        close_stalled(local);
    }
}

/// Closes this thread's stalled clients while memory is short, the largest first.
pub fn close_stalled(local: &ClientThread) {
    update_limits(local);
    let memory = local.reply_memory();
    let (limit, was_watching) = (memory.limit_bytes(), local.swept_at.take().is_some());
    let is_watching = memory.used_bytes() > limit / 4;
    if !is_watching && !was_watching {
        return;
    }
    let (now, conns) = (Instant::now(), local.conns.borrow());
    local.swept_at.set(is_watching.then_some(now));
    let is_blocked = |it: &Handle| it.is_blocked.get() && !it.is_broken.get();
    let mut blocked = Vec::from_iter(conns.iter().flatten().filter(|it| is_blocked(it)));
    blocked.sort_by_key(|it| it.replies_held());
    let timeout = memory.stall_timeout(now);
    for handle in blocked.into_iter().rev() {
        // Messages cannot be paused, and many subscribers fill the node within a second.
        let is_urgent = handle.client.is_subscriber()
            && memory.used_bytes().min(memory.blocked_replies.get())
                > limit.saturating_add(limit / 4);
        let timeout = if is_urgent {
            STALL_TIMEOUT_MIN
        } else {
            timeout
        };
        let idle = handle.stalled_for(now);
        if !handle.client.is_spared()
            && memory.is_short(now)
            && is_stalled(handle.socket(), idle, timeout)
        {
            memory.note_closed(now);
            close(local, handle);
        } else if !is_over_limit(local) && handle.progress.is_stopped.take() {
            handle.wake();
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
    handle.blocked_replies.set(0);
    let io = &mut local.worker.lock().cx.io;
    io.stats.evicted_clients.add(1);
    // Shared replies are freed with their last reader, so only this shows whether more must go.
    if let Some(outbox) = io.outbox_if_open(handle.conn) {
        outbox.backlog = Default::default();
    }
}

//! Closes clients that have stopped reading, when their replies take too much of a node with `maxmemory`. Pausing their requests is not
//! enough: messages and invalidations keep coming, and each of many connections has one batch of replies.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ringfort_node::reply::pieces::held_reply_bytes;
use ringfort_node::state::budgets::MemoryBudgets;

use super::{ClientThread, Handle};

/// A client that has neither sent nor accepted a byte for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The bytes that a connection has transferred, and since when that number has not changed.
#[derive(Default)]
pub(super) struct Progress(Cell<Option<(u64, Instant)>>);

impl Progress {
    fn is_stalled(&self, bytes: u64, now: Instant) -> bool {
        let since = self
            .0
            .get()
            .filter(|it| it.0 == bytes)
            .map_or(now, |it| it.1);
        self.0.set(Some((bytes, since)));
        now - since >= STALLED_AFTER
    }
}

/// Closes the larger half of this thread's stalled clients, if replies exceed their limit. Shared replies are freed only with their
/// last reader, so the next call shows whether that was enough.
pub fn close_stalled(local: &ClientThread) {
    let (budgets, is_enabled) = {
        let mut live = local.live.borrow_mut();
        live.refresh();
        (
            MemoryBudgets::of(live.maxmemory_bytes),
            live.maxmemory_clients.is_default(),
        )
    };
    if !is_enabled || held_reply_bytes() <= budgets.replies {
        return;
    }
    let (now, conns) = (Instant::now(), local.conns.borrow());
    let is_stalled = |it: &&Handle| {
        let bytes = it.client.sent_bytes.get() + it.client.input_bytes.get();
        it.is_blocked.get()
            && !it.is_broken.get()
            && it.progress.is_stalled(bytes, now)
            && !it.client.is_spared()
    };
    let mut stalled = Vec::from_iter(conns.iter().flatten().map(|it| &**it).filter(is_stalled));
    if held_reply_bytes() <= budgets.stalled_replies {
        return;
    }
    stalled.sort_by_key(|it| it.replies_held());
    for handle in &stalled[stalled.len() / 2..] {
        tracing::warn!(
            client = handle.client.id,
            address = handle.client.address,
            bytes = handle.replies_held(),
            "closing client: it does not read its replies, and they take too much of maxmemory"
        );
        local.worker.lock().cx.io.stats.evicted_clients.add(1);
        handle.close();
    }
}

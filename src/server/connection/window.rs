//! Limits the commands that a connection runs ahead of its replies, on a node with `maxmemory`. A reply cannot be refused when it
//! arrives, so memory is reserved for it, by the size of the connection's recent replies.

use std::cell::Cell;

use ringfort_node::reply::pieces::held_reply_bytes;
use ringfort_node::state::budgets::{Charge, ClientGauges, MemoryBudgets};

use super::Connection;

/// The assumed size of a new connection's replies, and the limits of the estimate.
const FIRST_REPLY_BYTES: u64 = 64 << 10;
const REPLY_BYTES_MIN: u64 = 256;
const REPLY_BYTES_MAX: u64 = 4 << 20;
/// The estimate halves after this many smaller replies.
const HALVING_REPLIES: u64 = 4;
/// A connection may use this part of the free memory, and at least [`SHARE_BYTES_MIN`].
const SHARES: u64 = 4;
const SHARE_BYTES_MIN: u64 = 8 << 10;

pub(super) struct Window {
    reply_bytes: Cell<u64>,
    /// The number and the size of all replies when that was last estimated.
    seen: Cell<(u64, u64)>,
    /// The commands in flight after the first one, which may be blocked for long and is always allowed.
    ahead: Cell<u64>,
    replies: Charge,
    /// Requests that are read and held back.
    requests: Charge,
}

impl Window {
    pub fn new(gauges: &ClientGauges) -> Self {
        Self {
            reply_bytes: Cell::new(FIRST_REPLY_BYTES),
            seen: Cell::default(),
            ahead: Cell::new(0),
            replies: gauges.reserved.charge(),
            requests: gauges.reserved.charge(),
        }
    }

    #[inline]
    pub fn set_in_flight(&self, commands: usize) {
        self.ahead.set(commands.saturating_sub(1) as u64);
        self.replies.set(self.ahead.get() * self.reply_bytes.get());
    }

    #[inline]
    pub fn set_held_requests(&self, bytes: usize) {
        self.requests.set(bytes as u64);
    }

    /// The connection has run `commands` and got `bytes` of replies so far. Returns how many more fit into `share_bytes`.
    fn room(&self, commands: u64, bytes: u64, share_bytes: u64) -> u64 {
        let in_flight = self.ahead.get() + u64::from(self.ahead.get() > 0);
        let (replies, seen) = (commands.saturating_sub(in_flight), self.seen.get());
        if let new @ 1.. = replies.saturating_sub(seen.0) {
            let faded = self.reply_bytes.get() * HALVING_REPLIES / (HALVING_REPLIES + new);
            let estimate = faded.max(bytes.saturating_sub(seen.1) / new);
            self.reply_bytes
                .set(estimate.clamp(REPLY_BYTES_MIN, REPLY_BYTES_MAX));
            self.seen.set((replies, bytes));
        }
        (share_bytes / self.reply_bytes.get()).saturating_sub(in_flight)
    }
}

impl Connection {
    /// Sets how much the connection may read and run now. Returns false if it may run only one command, with no other in flight.
    #[inline]
    pub(super) fn open_window(&mut self) -> bool {
        let maxmemory_bytes = self.local.live.borrow().maxmemory_bytes;
        if maxmemory_bytes == 0 {
            (self.commands_max, self.read_bytes_max) = (usize::MAX, usize::MAX);
            return true;
        }
        let (handle, gauges) = (&self.handle, &self.local.shared.overhead.clients);
        let budget =
            MemoryBudgets::of(maxmemory_bytes).stalled_replies + handle.window.replies.get();
        let free = budget.saturating_sub(held_reply_bytes() + gauges.reserved.get());
        let share = (free / SHARES).max(SHARE_BYTES_MIN);
        let unsent = handle.replies_held() + handle.ready.borrow().len();
        let bytes = handle.client.sent_bytes.get() + unsent as u64;
        let room = handle
            .window
            .room(handle.client.commands.get(), bytes, share);
        (self.commands_max, self.read_bytes_max) = (room.max(1) as usize, share as usize);
        room > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_size_of_recent_replies() {
        let gauges = ClientGauges::default();
        let (window, share) = (Window::new(&gauges), 8 << 20);
        assert_eq!(window.room(0, 0, share), 128);
        window.set_in_flight(128);
        assert_eq!(window.room(128, 0, share), 0);
        assert_eq!(gauges.reserved.get(), 127 * FIRST_REPLY_BYTES);
        window.set_in_flight(0);
        assert!(window.room(128, 640, share) > 4000);
        assert_eq!(window.room(129, 640 + (1 << 20), share), 8);
        window.set_in_flight(8);
        drop(window);
        assert_eq!(gauges.reserved.get(), 0);
    }
}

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
/// A connection with smaller replies may always run one command. Others take turns while the budget is full.
const LARGE_REPLY_BYTES: u64 = 16 << 10;
/// A command with this many arguments may read many keys.
const WIDE_ARGS_MIN: usize = 8;

pub(super) struct Window {
    /// The estimate. 0 without `maxmemory`.
    reply_bytes: Cell<u64>,
    /// The number and the size of all replies when that was last estimated.
    seen: Cell<(u64, u64)>,
    /// From this many arguments per command on, earlier replies say nothing about the next ones. 0 while it has only stored data.
    wide_args: Cell<usize>,
    /// The commands in flight after the first one, and their replies.
    ahead: Cell<u64>,
    replies: Charge,
    /// The reply of the first one, if it is large and the command does not block.
    first_reply: Charge,
    /// Requests that are read and held back.
    requests: Charge,
}

impl Window {
    pub fn new(gauges: &ClientGauges) -> Self {
        Self {
            reply_bytes: Cell::new(FIRST_REPLY_BYTES),
            seen: Cell::default(),
            ahead: Cell::new(0),
            wide_args: Cell::new(0),
            replies: gauges.expected_replies.charge(),
            first_reply: gauges.expected_replies.charge(),
            requests: gauges.held_requests.charge(),
        }
    }

    #[inline]
    pub fn set_in_flight(&self, commands: usize) {
        self.ahead.set(commands.saturating_sub(1) as u64);
        self.replies.set(self.ahead.get() * self.reply_bytes.get());
        if commands == 0 {
            self.release_first();
        }
    }

    /// The connection has run commands, and now has this many in flight.
    #[inline]
    pub fn started(&self, commands: usize) {
        self.set_in_flight(commands);
        if commands > 0 && self.has_large_replies() {
            self.first_reply.set(self.reply_bytes.get());
        }
    }

    #[inline]
    pub fn release_first(&self) {
        self.first_reply.set(0);
    }

    /// The connection is about to store data. If it has done nothing else, its replies are small until it does.
    fn expect_small_replies(&self) {
        if self.wide_args.get() == 0 && self.seen.get().1 == 0 {
            self.reply_bytes.set(REPLY_BYTES_MIN);
        }
    }

    /// Whether commands with this many arguments each raise the estimate, as a connection's first MGET does.
    fn is_widened_by(&self, args: usize) -> bool {
        if args < self.wide_args.get() {
            return false;
        }
        self.wide_args.set(WIDE_ARGS_MIN.max(args * 4));
        let estimate = (args as u64 * LARGE_REPLY_BYTES).clamp(FIRST_REPLY_BYTES, REPLY_BYTES_MAX);
        estimate
            > self
                .reply_bytes
                .replace(estimate.max(self.reply_bytes.get()))
    }

    pub fn reply_bytes(&self) -> u64 {
        self.reply_bytes.get()
    }

    pub fn has_large_replies(&self) -> bool {
        self.reply_bytes.get() >= LARGE_REPLY_BYTES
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
        (share_bytes / self.reply_bytes.get().max(REPLY_BYTES_MIN)).saturating_sub(in_flight)
    }
}

impl Connection {
    /// Sets how much the connection may read and run now. Returns false if it may run only one command, with no other in flight.
    #[inline]
    pub(super) fn open_window(&mut self) -> bool {
        let maxmemory_bytes = self.local.live.borrow().maxmemory_bytes;
        if maxmemory_bytes == 0 {
            self.handle.window.reply_bytes.set(0);
            (self.commands_max, self.read_bytes_max) = (usize::MAX, usize::MAX);
            return true;
        }
        let (handle, gauges) = (&self.handle, &self.local.shared.overhead.clients);
        let budgets = MemoryBudgets::of(maxmemory_bytes);
        let unused = (budgets.stalled_replies)
            .saturating_sub(held_reply_bytes() + gauges.held_requests.get());
        let free = (unused.min(budgets.replies) + handle.window.replies.get())
            .saturating_sub(gauges.expected_replies.get());
        let share = (free / SHARES).max(SHARE_BYTES_MIN);
        let unsent = handle.replies_held() + handle.ready.borrow().len();
        let bytes = handle.client.sent_bytes.get() + unsent as u64;
        let room = handle
            .window
            .room(handle.client.commands.get(), bytes, share);
        (self.commands_max, self.read_bytes_max) = (room.max(1) as usize, share as usize);
        room > 0
    }

    /// Counts the parsed requests against the window.
    #[inline]
    pub(super) fn use_window(&mut self) {
        if self.commands_max == usize::MAX || self.requests.is_empty() {
            return;
        }
        self.commands_max = self.commands_max.saturating_sub(self.requests.len());
        if self.requests.iter().all(|it| it.prepared.stores_data()) {
            self.handle.window.expect_small_replies();
        } else if (self.handle.window).is_widened_by(self.spans.len() / self.requests.len()) {
            self.commands_max = 0;
        }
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
        assert_eq!(gauges.expected_replies.get(), 127 * FIRST_REPLY_BYTES);
        window.set_in_flight(0);
        assert!(window.room(128, 640, share) > 4000);
        assert_eq!(window.room(129, 640 + (1 << 20), share), 8);
        assert!(window.is_widened_by(128) && !window.is_widened_by(200));
        window.started(1);
        assert_eq!(gauges.expected_replies.get(), 2 << 20);
        drop(window);
        assert_eq!(gauges.expected_replies.get(), 0);
    }
}

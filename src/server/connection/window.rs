//! Limits the commands that a connection runs ahead of its replies, on a node with `maxmemory`. A reply cannot be refused when it
//! arrives, so memory is reserved for it, by the size of the connection's recent replies.

use std::cell::Cell;

use ringfort_node::state::budgets::Charge;
use ringfort_node::state::reply_memory::{ReplyMemory, LARGE_REPLY_BYTES};

use super::Connection;

/// The limits of the estimate.
const REPLY_BYTES_MIN: u64 = 256;
const REPLY_BYTES_MAX: u64 = 4 << 20;
/// The estimate halves after this many smaller replies.
const HALVING_REPLIES: u64 = 4;
/// A connection may use this part of the free memory, and at least [`SHARE_BYTES_MIN`].
const SHARES: u64 = 4;
const SHARE_BYTES_MIN: u64 = 8 << 10;
/// With large replies, this part of the share may be read at once.
const REQUEST_SHARES: u64 = 4;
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
    pub fn new(memory: &ReplyMemory) -> Self {
        Self {
            reply_bytes: Cell::new(memory.first_reply_bytes(1)),
            seen: Cell::default(),
            ahead: Cell::new(0),
            wide_args: Cell::new(0),
            replies: memory.expected_replies.charge(),
            first_reply: memory.expected_replies.charge(),
            requests: memory.held_requests.charge(),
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
    fn is_widened_by(&self, args: usize, memory: &ReplyMemory) -> bool {
        if args < self.wide_args.get() {
            return false;
        }
        self.wide_args.set(WIDE_ARGS_MIN.max(args * 4));
        let estimate = (memory.first_reply_bytes(args.saturating_sub(1))).min(REPLY_BYTES_MAX);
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
        let (handle, memory) = (&self.handle, self.local.reply_memory());
        let unused =
            (memory.limit_bytes()).saturating_sub(memory.used_bytes() + memory.held_requests.get());
        let free = (unused.min(memory.room_bytes().unwrap_or(0))).saturating_sub(
            memory
                .expected_replies
                .get()
                .saturating_sub(handle.window.replies.get()),
        );
        let must_queue = handle.window.has_large_replies() && memory.is_crowded();
        let share = if must_queue { 0 } else { free / SHARES }.max(SHARE_BYTES_MIN);
        let unsent = handle.replies_held() + handle.ready.borrow().len();
        let bytes = handle.client.sent_bytes.get() + unsent as u64;
        let room = handle
            .window
            .room(handle.client.commands.get(), bytes, share);
        // Requests with large replies run a few at a time, and the others can wait in the socket.
        let read_bytes = match handle.window.reply_bytes() >= SHARE_BYTES_MIN / REQUEST_SHARES {
            true => share / REQUEST_SHARES,
            false => share,
        };
        (self.commands_max, self.read_bytes_max) = (room.max(1) as usize, read_bytes as usize);
        room > 0
    }

    /// A batch ends after a read with this many arguments, because the window was not computed for it.
    #[inline]
    pub(super) fn wide_args(&self) -> usize {
        match self.commands_max {
            usize::MAX => usize::MAX,
            _ => self.handle.window.wide_args.get().max(WIDE_ARGS_MIN),
        }
    }

    /// Counts the parsed requests against the window.
    #[inline]
    pub(super) fn use_window(&mut self) {
        if self.commands_max == usize::MAX || self.requests.is_empty() {
            return;
        }
        self.commands_max = self.commands_max.saturating_sub(self.requests.len());
        let last = self.requests.last().filter(|it| !it.prepared.stores_data());
        let args = last.map_or(0, |it| it.last - it.first);
        if self.requests.iter().all(|it| it.prepared.stores_data()) {
            self.handle.window.expect_small_replies();
        } else if (self.handle.window).is_widened_by(args, self.local.reply_memory()) {
            self.commands_max = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_size_of_recent_replies() {
        let memory = ReplyMemory::default();
        let (window, share) = (Window::new(&memory), 8 << 20);
        assert_eq!(window.room(0, 0, share), 128);
        window.set_in_flight(128);
        assert_eq!(window.room(128, 0, share), 0);
        assert_eq!(memory.expected_replies.get(), 127 * (64 << 10));
        window.set_in_flight(0);
        assert!(window.room(128, 640, share) > 4000);
        assert_eq!(window.room(129, 640 + (1 << 20), share), 8);
        assert!(window.is_widened_by(129, &memory) && !window.is_widened_by(200, &memory));
        window.started(1);
        assert_eq!(memory.expected_replies.get(), 2 << 20);
        drop(window);
        assert_eq!(memory.expected_replies.get(), 0);
    }
}

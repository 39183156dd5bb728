//! Counts a response that waits for a full socket against the node's reply memory, and finds out whether its client has stalled.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Instant;

use tokio::net::TcpStream;
use tokio::time::{sleep, Sleep};

use ringfort_node::state::budgets::Charge;
use ringfort_node::state::reply_memory::{is_stalled, ReplyMemory};

/// A response that is counted until this is dropped.
pub struct BlockedResponse {
    memory: Arc<ReplyMemory>,
    _charges: [Charge; 2],
    since: Instant,
    next_check: Pin<Box<Sleep>>,
}

impl BlockedResponse {
    pub fn new(memory: Arc<ReplyMemory>, bytes: u64) -> Self {
        let charges = [
            memory.blocked_responses.charge(),
            memory.blocked_replies.charge(),
        ];
        charges[0].set(bytes);
        charges[1].set(memory.capped(bytes));
        let since = Instant::now();
        Self {
            next_check: Box::pin(sleep(memory.stall_timeout(since))),
            memory,
            _charges: charges,
            since,
        }
    }

    /// # Errors
    /// The client has stalled while memory is short, and must be closed.
    pub fn check(&mut self, socket: &TcpStream, cx: &mut Context<'_>) -> io::Result<()> {
        while self.next_check.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            let timeout = self.memory.stall_timeout(now);
            if self.memory.is_short(now) && is_stalled(socket, now - self.since, timeout) {
                tracing::warn!("closing HTTP client: unread responses take too much of maxmemory");
                self.memory.note_closed(now);
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            self.next_check.set(sleep(timeout / 2));
        }
        Ok(())
    }
}

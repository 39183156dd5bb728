//! Limits a connection's commands in flight, and applies backpressure while a memory budget is
//! full.

use std::future::{poll_fn, Future};
use std::pin::pin;
use std::task::{Context, Poll};

use ringfort_node::reply::pieces::held_reply_bytes;
use ringfort_node::state::budgets::MemoryBudgets;
use tokio::io::ReadBuf;

use super::{reschedule, stalled_readers, Connection, Next, Ran, PIPELINE_MAX};

/// A throttled connection may always buffer this many bytes of requests.
const THROTTLED_INPUT_BYTES: usize = 1 << 20;

impl Connection {
    /// Whether the pipeline certainly has room. An exact count would need the worker's lock.
    #[inline]
    pub(super) fn has_pipeline_room(&self, leaves: bool) -> bool {
        let handle = &self.handle;
        !leaves
            && !self.is_barred
            && !handle.is_closing.get()
            && self.wait.is_none()
            && self.items.is_none()
            && handle.client.commands.get() < self.full_at
    }

    /// Whether the worker's budget for commands in progress is full.
    #[inline]
    pub(super) fn is_congested(&self) -> bool {
        self.local.shared.overhead.is_congested(self.local.number)
    }

    /// Whether the connection must [wait](Connection::wait_for_turn) before it runs more.
    #[inline]
    pub(super) fn needs_turn(&self) -> bool {
        !self.has_turn
            && self.handle.window.has_large_replies()
            && !self.has_region
            && self.local.reply_memory().is_crowded()
    }

    /// `new` bytes have just arrived, and are kept until its turn.
    pub(super) fn queue_for_turn(&self, new: usize) -> Ran {
        self.local
            .worker
            .lock()
            .cx
            .io
            .stats
            .input_bytes
            .add(new as u64);
        self.handle.client.input_bytes.add(new as u64);
        Ran::Stopped(Next::Crowded)
    }

    /// Waits for room for its reply, and keeps sending meanwhile. Returns false if the connection is closed.
    pub(super) async fn wait_for_turn(&mut self) -> bool {
        let (local, reply_bytes) = (self.local.clone(), self.handle.window.reply_bytes());
        self.handle.window.set_held_requests(self.buffered_bytes());
        let close_stalled = || stalled_readers::close_if_urgent(&local);
        let mut turn = pin!(local.reply_memory().turn(reply_bytes, close_stalled));
        self.has_turn = poll_fn(|cx| {
            self.handle.remember(cx.waker());
            if self.handle.is_blocked.get() && !self.handle.is_broken.get() {
                self.resume_write(cx);
            }
            if self.handle.is_broken.get() {
                return Poll::Ready(false);
            }
            turn.as_mut().poll(cx).map(|()| true)
        })
        .await;
        self.has_turn
    }

    /// For a client that does not read its replies: whether its requests must wait because the
    /// node's reply budget is full. The socket wakes the connection when the client reads.
    ///
    /// Many clients write a whole pipeline before they read, so requests are still buffered. They
    /// run once they take more memory than the replies. Beyond the limit for stalled clients, nothing is read or run.
    #[cold]
    pub(super) fn is_throttled(&mut self, cx: &mut Context<'_>) -> bool {
        let local = self.local.clone();
        let (budget, query_limit) = {
            let mut live = local.live.borrow_mut();
            live.refresh();
            let budgets = MemoryBudgets::of(live.maxmemory_bytes);
            (budgets.replies, live.client_query_buffer_limit_bytes)
        };
        let input_max = self.handle.replies_held().max(THROTTLED_INPUT_BYTES);
        let input_max = input_max.min(query_limit as usize / 2);
        if stalled_readers::must_stop(&local, &self.handle) {
            return true;
        }
        let has_room = held_reply_bytes() <= budget && !local.reply_memory().is_crowded();
        if has_room || self.buffered_bytes() >= input_max {
            return false;
        }
        if self.has_sent_all {
            return true;
        }
        let mut buffer = local.read_buffer.borrow_mut();
        let mut into = ReadBuf::new(&mut buffer);
        let Poll::Ready(read) = self.read_socket(cx, &mut into) else {
            return true;
        };
        let bytes = into.filled();
        self.has_sent_all = bytes.is_empty();
        self.handle.is_broken.set(read.is_err());
        match &mut self.items {
            Some(items) => items.add(bytes),
            None => {
                self.input.add(bytes);
                self.is_held_back |= !bytes.is_empty();
            }
        }
        self.handle.client.input_bytes.add(bytes.len() as u64);
        let mut worker = local.worker.lock();
        worker.cx.io.stats.input_bytes.add(bytes.len() as u64);
        self.handle
            .hold_requests(&mut worker, self.buffered_bytes());
        reschedule(cx);
        true
    }

    /// Publishes the size of the requests that wait while the connection's task does.
    #[inline]
    pub(super) fn count_held_requests(&self) {
        let (handle, bytes) = (&self.handle, self.buffered_bytes());
        let is_held = self.is_held_back && !self.input.has_region();
        handle
            .window
            .set_held_requests(if is_held { bytes } else { 0 });
        handle.blocked_requests.set(if handle.is_blocked.get() {
            bytes as u64
        } else {
            0
        });
    }

    /// The size of the requests that have been read and not run.
    fn buffered_bytes(&self) -> usize {
        self.input.len() + self.items.as_ref().map_or(0, |it| it.untranslated_bytes())
    }

    /// [`Connection::outstanding`], which also updates `full_at`.
    pub(super) fn update_pipeline_room(&mut self) -> (usize, usize) {
        let (unsent, waiting) = self.outstanding();
        let free = PIPELINE_MAX.saturating_sub(waiting) as u64;
        self.full_at = self.handle.client.commands.get() + free;
        (unsent, waiting)
    }

    /// Bytes that wait to be sent, and commands that wait for their reply.
    pub(super) fn outstanding(&self) -> (usize, usize) {
        let (local, conn) = (&self.local, self.handle.conn);
        let ready = self.handle.ready.borrow().len();
        if self.wait.is_none() {
            let (unsent, waiting) = local
                .worker
                .read(local.thread, |view| view.outstanding(conn));
            return (ready + unsent, waiting + self.staged_writes() as usize);
        }
        let mut worker = local.worker.lock();
        // Its command may have been answered in the middle of a turn, before anything was sent.
        let worker = &mut *worker;
        worker.blocking.on_answered(&mut worker.cx, conn);
        let outbox = worker.cx.io.outbox(&self.conn);
        (ready + outbox.unsent_bytes(), outbox.waiting())
    }

    /// The number of its writes staged in this thread's turn.
    #[inline]
    pub(super) fn staged_writes(&self) -> u32 {
        let (turn, count) = self.handle.staged_writes.get();
        match count > 0 && turn == self.local.writes.borrow().number() {
            true => count,
            false => 0,
        }
    }
}

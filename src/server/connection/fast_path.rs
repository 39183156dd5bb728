//! Runs simple commands without the worker's exclusive lock, concurrently with other threads. Reads
//! are answered and sent at once. Writes are staged in the thread's own turn, which is submitted to
//! the worker as a whole.

use std::cell::RefCell;
use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Arc;

use ringfort_node::metrics::stats::WorkerStats;
use ringfort_node::os::reached;
use ringfort_node::{
    ConnKey, PipelinePart, PreparedCommand, ReadingThread, ReplyBuffers, Requester, Shared, Worker,
};
use tokio::sync::Notify;

use super::ClientThread;
use super::{
    write_together, Connection, Handle, ParsedPart, Ran, ReadyReplies, SEND_AT_ONCE_BYTES,
};

/// Larger replies are sent at once: batching would keep a copy for each connection.
const SENT_TOGETHER_BYTES_MAX: usize = 64 << 10;

/// A thread's state for unlocked reads.
pub struct Reads {
    thread: RefCell<ReadingThread>,
    stats: Arc<WorkerStats>,
    /// Connections whose replies are ready. Some may be closed before these are sent.
    answered: RefCell<Vec<ConnKey>>,
    has_answered: Notify,
    buffers: RefCell<ReplyBuffers>,
}

impl Reads {
    pub fn new(shared: Arc<Shared>, stats: Arc<WorkerStats>, seed: u64) -> Self {
        Self {
            thread: RefCell::new(ReadingThread::new(shared, stats.clone(), seed)),
            stats,
            answered: RefCell::default(),
            has_answered: Notify::new(),
            buffers: RefCell::default(),
        }
    }
}

impl Connection {
    /// Runs the parsed requests and those after them for as long as none needs the exclusive lock.
    /// Returns `None` at the first one that does, and leaves it in `parsed`. Advances `at` past the
    /// last request that ran; `new` bytes have just arrived.
    pub(super) fn run_unlocked(
        &mut self,
        input: &mut [u8],
        new: usize,
        at: &mut usize,
        parsed: &mut ParsedPart,
    ) -> Option<Ran> {
        let local = self.local.clone();
        let puts_writes = local.worker.is_shared();
        let is_ours = |first: &PreparedCommand| {
            first.is_simple_read() || puts_writes && first.is_simple_write()
        };
        let first = self.requests.first().map(|first| &first.prepared);
        if self.has_region || !first.is_some_and(is_ours) {
            return None;
        }
        let reads = &local.reads;
        let mut thread = reads.thread.borrow_mut();
        let mut out = self.handle.ready.take();
        let was_ready = !out.is_empty();
        if out.capacity() == 0 {
            out = reads.buffers.borrow_mut().take();
        }
        let mut writes = self.staged_writes();
        let ran = loop {
            let mut part = PipelinePart {
                input,
                spans: &self.spans,
                requests: &mut self.requests,
            };
            // A client must read its own staged writes.
            let first = part.requests.first().map(|first| &first.prepared);
            let reads_some = writes == 0 && first.is_some_and(PreparedCommand::is_simple_read);
            let mut asking = Requester {
                session: &mut self.session,
                conn: self.handle.conn,
                client: &self.handle.client,
                slice: &mut self.slice,
                out: &mut out,
                tail: None,
            };
            let mut count = 0;
            if reads_some {
                count = local.worker.read(local.thread, |view| {
                    view.run_reads(&mut asking, &mut part, &mut thread)
                });
                // The other requests are sampled on the path that they take.
                if !thread.skip_sampling(count) {
                    let worker = &mut *local.worker.lock();
                    worker.sampler.sample_reads(
                        &worker.cx,
                        &mut thread,
                        asking.session,
                        &part,
                        count,
                    );
                }
            }
            let read_count = count;
            if puts_writes && count < part.requests.len() {
                let turn = &mut *local.writes.borrow_mut();
                let put = turn.put(&mut asking, &part, count, &mut thread);
                (count, writes) = (count + put, writes + put as u32);
                self.handle.staged_writes.set((turn.number(), writes));
            }
            let has_tail = asking.tail.is_some();
            if let Some(tail) = asking.tail {
                self.handle
                    .send_with_tail(&local, std::mem::take(&mut out), &tail);
            }
            if count > 0 {
                reached("fast-path reads", read_count);
                reached("fast-path writes", count - read_count);
                self.handle.client.commands.add(count as u64);
                (reads.stats).count_traffic(self.session.is_cluster, count, count - read_count);
                *at = self.requests[count - 1].end;
            }
            if count < self.requests.len() || parsed.error.is_some() {
                self.requests.drain(..count);
                if has_tail && !self.requests.is_empty() && !thread.is_over(&self.slice) {
                    continue;
                }
                break None;
            }
            *at = parsed.end;
            if !parsed.is_more {
                break Some(Ran::All);
            }
            if thread.is_over(&self.slice) || self.commands_max == 0 || self.handle.is_blocked.get()
            {
                break Some(Ran::Yields);
            }
            if writes > 0 && local.writes.borrow().is_full() {
                // The replies to earlier reads go first.
                self.handle.ready.replace(out);
                let mut worker = local.worker.lock();
                submit_writes(&local, &mut worker);
                worker.end_turn_before();
                drop(worker);
                // The turn sends the replies.
                local.want_turn();
                (out, writes) = (reads.buffers.borrow_mut().take(), 0);
            }
            if out.len() >= SEND_AT_ONCE_BYTES {
                self.handle.send_unlocked(&local, out);
                out = reads.buffers.borrow_mut().take();
            }
            *parsed = self.parse_part(input, *at);
        };
        thread.settle();
        if out.len() > SENT_TOGETHER_BYTES_MAX {
            self.handle.send_unlocked(&local, std::mem::take(&mut out));
        }
        let is_ready = !out.is_empty();
        *self.handle.ready.borrow_mut() = out;
        if writes > 0 {
            local.want_turn();
        }
        if ran.is_some() {
            let left = input.len() - *at;
            reads.stats.input_bytes.add(new as u64);
            let client = &self.handle.client;
            client.input_bytes.add(new as u64);
            client.was_active(thread.now(), self.session.last_command, left);
            self.is_slice_over = thread.is_over(&self.slice);
            if left > 0 || self.handle.holds_requests() {
                self.handle.hold_requests_unlocked(&local, left);
            }
            if is_ready && !was_ready {
                reads.answered.borrow_mut().push(self.conn.key());
                // Send after all ready connections have run: the first reply wakes the client
                // process, which then finds all of them.
                reads.has_answered.notify_one();
            }
        }
        ran
    }
}

/// Submits this thread's staged writes to the worker.
#[inline]
pub fn submit_writes(local: &ClientThread, worker: &mut Worker) {
    let mut turn = local.writes.borrow_mut();
    if !turn.is_empty() {
        let clients = turn.clients().filter_map(|conn| local.handle(conn));
        clients.for_each(|client| client.queue_ready_replies(local, worker));
        turn.submit(worker);
    }
}

impl Handle {
    /// Moves the replies of unlocked reads to the outbox, ahead of later replies.
    #[inline]
    pub(super) fn queue_ready_replies(&self, local: &ClientThread, worker: &mut Worker) {
        self.is_answered.set(false);
        let mut ready = self.ready.take();
        if let Some(outbox) = worker.cx.io.outbox_if_open(self.conn) {
            outbox.out.append(&mut ready);
        }
        if ready.capacity() > 0 {
            local.reads.buffers.borrow_mut().give_back(ready);
        }
    }

    /// Sends replies, and locks the worker only if the socket does not accept all of them.
    fn send_unlocked(&self, local: &ClientThread, replies: Vec<u8>) {
        let sent = self.write_replies(&replies);
        self.sent_unlocked(local, replies, sent);
    }

    /// Like [`Handle::send_unlocked`], for replies that end in the string `tail`. That is copied only if the socket does not accept it.
    fn send_with_tail(&self, local: &ClientThread, mut replies: Vec<u8>, tail: &[u8]) {
        let parts = [&replies[..], tail, b"\r\n"];
        let sent = match self.takes_replies() {
            true => self.wrote(self.write_slices(&parts.map(IoSlice::new))),
            false => 0,
        };
        if sent < parts.iter().map(|it| it.len()).sum() {
            ringfort_copy::append_line(&mut replies, tail);
        }
        self.sent_unlocked(local, replies, sent);
    }

    /// Accounts for a write of the first `sent` bytes.
    fn sent_unlocked(&self, local: &ClientThread, replies: Vec<u8>, sent: usize) {
        if self.waits_for_replies.get() {
            self.wake();
        }
        if sent < replies.len() || self.is_blocked.get() {
            return self.replies_sent(&mut local.worker.lock(), replies, sent);
        }
        let reads = &local.reads;
        reads.stats.output_bytes.add(sent as u64);
        self.client.sent_bytes.add(sent as u64);
        reads.buffers.borrow_mut().give_back(replies);
    }
}

/// The task that sends the replies of unlocked reads.
pub async fn send_reads(local: Rc<ClientThread>) {
    let reads = &local.reads;
    let mut sending = Vec::new();
    loop {
        reads.has_answered.notified().await;
        let mut answered = reads.answered.take();
        for conn in answered.drain(..) {
            let Some(handle) = local.handle(conn) else {
                reached("reads of closed connections", 1);
                continue;
            };
            let replies = handle.ready.take();
            if !replies.is_empty() {
                local.coalescer.borrow_mut().answer(&handle.last_answer);
                sending.push(ReadyReplies::new(handle, replies));
            }
        }
        write_together(&local, &sending);
        for one in sending.drain(..) {
            let sent = one.sent();
            one.handle.sent_unlocked(&local, one.replies, sent);
        }
        *reads.answered.borrow_mut() = answered;
        local.coalesce();
    }
}

//! The part of a connection that other tasks on its thread share: sends replies, and enforces the
//! client's buffer limits.

use std::cell::{Cell, RefCell};
use std::io::{ErrorKind, IoSlice};
use std::rc::Weak;
use std::sync::Arc;
use std::task::Waker;
use std::time::Instant;

use socket2::SockRef;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::TcpStream;
use tokio::sync::mpsc::error::TryRecvError;

use ringfort_node::items::ItemAnswers;
use ringfort_node::reply::outbox::Outbox;
use ringfort_node::state::budgets::Charge;
use ringfort_node::state::reply_memory::ReplyMemory;
use ringfort_node::{planted, steady_clock, Client, ConnKey, Session, Worker};
use ringfort_settings::OutputLimit;

use super::busy::Parking;
use super::coalescer::LastAnswer;
use super::stalled_readers::Progress;
use super::tls::TlsLayer;
use super::window::Window;
use super::ClientThread;

/// Bytes that a connection sends before it yields, however fast its client reads.
const SEND_BYTES_MAX: usize = 1 << 20;
/// Larger replies are sent under the worker's lock.
const BATCHED_SEND_BYTES_MAX: usize = 64 << 10;
/// Pieces of the backlog that are sent in one write.
const SLICES_MAX: usize = 128;

/// The sending side of a connection. It can outlive the connection, and then drops all replies.
pub struct Handle {
    pub conn: ConnKey,
    /// `None` after a move to another thread.
    write: Option<OwnedWriteHalf>,
    pub(super) tls: Option<TlsLayer>,
    /// The socket is full or the send limit was reached: the connection's task sends the rest.
    pub(super) is_blocked: Cell<bool>,
    pub(super) is_broken: Cell<bool>,
    /// Close once everything has been sent.
    pub(super) is_closing: Cell<bool>,
    /// The connection's task waits for replies to go out before it reads on.
    pub(super) waits_for_replies: Cell<bool>,
    waker: RefCell<Option<Waker>>,
    /// The worker is known to owe the client nothing.
    pub(super) is_answered: Cell<bool>,
    pub(super) parking: RefCell<Weak<Parking>>,
    /// Replies of unlocked reads. They precede everything in the outbox.
    pub(super) ready: RefCell<Vec<u8>>,
    /// A turn of this thread, and how many of the connection's writes are staged in it.
    pub(super) staged_writes: Cell<(u64, u32)>,
    pub(super) client: Arc<Client>,
    pub last_answer: LastAnswer,
    /// For a memcached client: how to translate the outstanding replies.
    pub(super) answers: Option<RefCell<ItemAnswers>>,
    /// Bytes of buffered requests, and of unsent replies at the last check.
    requests_held: Cell<usize>,
    replies_held: Cell<usize>,
    /// Since when the unsent replies have exceeded the soft limit.
    over_soft_since: Cell<Option<Instant>>,
    pub(super) progress: Progress,
    pub(super) window: Window,
    pub(super) blocked_requests: Charge,
    pub(super) blocked_replies: Charge,
}

impl Handle {
    pub(super) fn new(
        conn: ConnKey,
        is_items: bool,
        write: OwnedWriteHalf,
        tls: Option<TlsLayer>,
        client: Arc<Client>,
        memory: &ReplyMemory,
    ) -> Self {
        Self {
            conn,
            write: Some(write),
            tls,
            is_blocked: Cell::new(false),
            is_broken: Cell::new(false),
            is_closing: Cell::new(false),
            waits_for_replies: Cell::new(false),
            waker: RefCell::default(),
            is_answered: Cell::new(true),
            parking: RefCell::default(),
            ready: RefCell::default(),
            staged_writes: Cell::default(),
            client,
            last_answer: LastAnswer::default(),
            answers: is_items.then(RefCell::default),
            requests_held: Cell::new(0),
            replies_held: Cell::new(0),
            over_soft_since: Cell::new(None),
            progress: Progress::default(),
            window: Window::new(memory),
            blocked_requests: memory.blocked_requests.charge(),
            blocked_replies: memory.blocked_replies.charge(),
        }
    }

    #[inline]
    pub(super) fn socket(&self) -> &TcpStream {
        let write = self.write.as_ref().expect("it has not moved");
        write.as_ref()
    }

    /// Releases the socket for another thread without shutting it down.
    pub(super) fn leave_socket(&mut self) {
        if let Some(write) = self.write.take() {
            write.forget();
        }
    }

    /// A non-blocking write. With TLS, accepted bytes may still be buffered, and the connection is
    /// then marked as blocked.
    #[inline]
    pub(super) fn write(&self, bytes: &[u8]) -> std::io::Result<usize> {
        match &self.tls {
            None => self.socket().try_write(bytes),
            Some(tls) => self.write_tls(tls, &[IoSlice::new(bytes)]),
        }
    }

    pub(super) fn write_slices(&self, slices: &[IoSlice<'_>]) -> std::io::Result<usize> {
        match &self.tls {
            None => self.socket().try_write_vectored(slices),
            Some(tls) => self.write_tls(tls, slices),
        }
    }

    fn write_tls(&self, tls: &TlsLayer, slices: &[IoSlice<'_>]) -> std::io::Result<usize> {
        let written = tls.write(self.socket(), slices);
        self.is_blocked.set(tls.is_sending());
        written
    }

    /// Sends what is ready; leaves the rest to the connection's task.
    pub fn send(&self, worker: &mut Worker) {
        if self.waits_for_replies.get() {
            worker.blocking.on_answered(&mut worker.cx, self.conn);
        }
        self.translate(worker);
        if self.takes_replies() {
            self.write_out(worker);
        }
        self.check_unsent(worker);
        if self.is_blocked.get() || self.is_broken.get() || self.waits_for_replies.get() {
            self.wake();
        }
    }

    /// Takes replies for a batched write. `None` if they need [`Handle::send`].
    pub fn take_replies(&self, worker: &mut Worker) -> Option<Vec<u8>> {
        let is_plain =
            self.takes_replies() && !self.waits_for_replies.get() && self.replies_held.get() == 0;
        let outbox = worker.cx.io.outbox_if_open(self.conn)?;
        self.window.set_in_flight(outbox.waiting());
        let is_short = (1..=BATCHED_SEND_BYTES_MAX).contains(&outbox.out.len());
        if !is_plain || !is_short || !outbox.backlog.is_empty() {
            return None;
        }
        if self.answers.is_some() {
            return self.take_text(worker);
        }
        self.is_answered.set(outbox.waiting() == 0);
        Some(std::mem::take(&mut outbox.out))
    }

    /// Whether replies may be written now: no earlier bytes are waiting.
    #[inline]
    pub(super) fn takes_replies(&self) -> bool {
        !self.is_blocked.get() && !self.is_broken.get()
    }

    /// Returns the bytes written.
    pub(super) fn write_replies(&self, replies: &[u8]) -> usize {
        match self.takes_replies() {
            true => self.wrote(self.write(replies)),
            false => 0,
        }
    }

    /// Records the result of a write, and returns the bytes written.
    pub(super) fn wrote(&self, result: std::io::Result<usize>) -> usize {
        match result {
            Ok(bytes) => {
                self.is_broken.set(bytes == 0);
                bytes
            }
            Err(error) => {
                self.is_broken.set(error.kind() != ErrorKind::WouldBlock);
                0
            }
        }
    }

    /// The first `sent` bytes from [`Handle::take_replies`] were written.
    pub fn replies_sent(&self, worker: &mut Worker, replies: Vec<u8>, sent: usize) {
        worker.cx.io.stats.output_bytes.add(sent as u64);
        self.client.sent_bytes.add(sent as u64);
        if sent >= replies.len() || planted!(ShortWriteForgotten) {
            if self.is_blocked.get() {
                self.wake();
            }
            return worker.cx.io.buffers.give_back(replies);
        }
        if let Some(outbox) = worker.cx.io.outbox_if_open(self.conn) {
            // More replies may have arrived meanwhile.
            outbox.backlog.push_front(replies, sent);
            self.send(worker);
        }
    }

    /// Call when the socket is writable again.
    pub(super) fn resume_send(&self, worker: &mut Worker) {
        self.is_blocked.set(false);
        self.translate(worker);
        self.write_out(worker);
        self.check_unsent(worker);
    }

    #[inline]
    fn check_unsent(&self, worker: &mut Worker) {
        let Some(outbox) = worker.cx.io.outbox_if_open(self.conn) else {
            return;
        };
        self.window.set_in_flight(outbox.waiting());
        let unsent = outbox.unsent_bytes();
        self.is_answered.set(outbox.waiting() | unsent == 0);
        if unsent | self.replies_held.get() > 0 {
            self.hold_replies(worker, unsent);
        }
    }

    fn write_out(&self, worker: &mut Worker) {
        let mut sent = 0;
        if let Some(tls) = &self.tls {
            match tls.resume_send(self.socket()) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return self.is_blocked.set(true);
                }
                Err(_) => return self.is_broken.set(true),
            }
        }
        let Some(outbox) = worker.cx.io.outbox_if_open(self.conn) else {
            return;
        };
        if !outbox.backlog.is_empty() {
            return self.write_backlog(worker);
        }
        while sent < outbox.out.len() {
            let end = outbox.out.len().min(sent + SEND_BYTES_MAX);
            match self.write(&outbox.out[sent..end]) {
                Ok(0) => return self.is_broken.set(true),
                Ok(bytes) => sent += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.is_blocked.set(true);
                    break;
                }
                Err(_) => return self.is_broken.set(true),
            }
            if sent >= SEND_BYTES_MAX {
                let is_more = self.is_blocked.get() || sent < outbox.out.len();
                self.is_blocked.set(is_more);
                break;
            }
        }
        worker.cx.io.sent(self.conn, sent);
        self.client.sent_bytes.add(sent as u64);
    }

    /// Sends the backlog, and the replies that have arrived since.
    #[cold]
    fn write_backlog(&self, worker: &mut Worker) {
        worker.cx.io.move_to_backlog(self.conn);
        let Some(Outbox { backlog, .. }) = worker.cx.io.outbox_if_open(self.conn) else {
            return;
        };
        let (mut sent, mut awaits_part) = (0, false);
        while sent < SEND_BYTES_MAX && !backlog.is_empty() {
            match backlog.take_part() {
                Ok(()) => {}
                Err(TryRecvError::Empty) => {
                    awaits_part = true;
                    break;
                }
                Err(TryRecvError::Disconnected) => return self.is_broken.set(true),
            }
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let count = backlog.slices(&mut slices, SEND_BYTES_MAX - sent);
            match self.write_slices(&slices[..count]) {
                Ok(bytes) if bytes > 0 => {
                    backlog.sent(bytes);
                    sent += bytes;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                _ => return self.is_broken.set(true),
            }
        }
        let is_sending = self.tls.as_ref().is_some_and(TlsLayer::is_sending);
        self.is_blocked
            .set(is_sending || !backlog.is_empty() && !awaits_part);
        worker.cx.io.stats.output_bytes.add(sent as u64);
        self.client.sent_bytes.add(sent as u64);
    }

    /// Accounts for unsent replies, and enforces the output limit.
    #[cold]
    fn hold_replies(&self, worker: &mut Worker, unsent: usize) {
        if self.is_blocked.get() {
            worker.cx.io.move_to_backlog(self.conn);
        }
        if self.is_over_limit(worker) {
            self.note_over_limit(worker);
            self.is_broken.set(true);
        }
        self.replies_held.set(unsent);
        // Others must not wait for a client that is never closed.
        let counts = unsent > 0
            && self.is_blocked.get()
            && !self.is_broken.get()
            && !self.client.is_spared();
        // A reply stays in memory whole until its last byte is sent.
        let retained = (unsent as u64).max(self.window.reply_bytes());
        let capped = worker.cx.shared.overhead.clients.capped(retained);
        self.blocked_replies.set(if counts { capped } else { 0 });
        self.report_held(worker);
    }

    /// Accounts for buffered requests: incomplete, held back, or queued by MULTI.
    pub(super) fn hold_requests(&self, worker: &mut Worker, bytes: usize) {
        self.requests_held.set(bytes);
        self.report_held(worker);
    }

    /// Like [`Handle::hold_requests`], but locks the worker only if `maxmemory-clients` is
    /// exceeded.
    pub(super) fn hold_requests_unlocked(&self, local: &ClientThread, bytes: usize) {
        self.requests_held.set(bytes);
        let replies = self.replies_held.get() as u64;
        let limit = local.live.borrow().maxmemory_clients_bytes();
        if local
            .shared
            .clients
            .holds_too_much(&self.client, bytes as u64 + replies, limit)
        {
            self.report_held(&mut local.worker.lock());
        }
    }

    /// Bytes of unsent replies, as of the last send.
    pub(super) fn replies_held(&self) -> usize {
        self.replies_held.get()
    }

    /// Whether requests were buffered at the last check.
    #[inline]
    pub(super) fn holds_requests(&self) -> bool {
        self.requests_held.get() > 0
    }

    /// Lets CLIENT LIST and CLIENT KILL see what commands have changed in the session.
    #[inline]
    pub(super) fn show_changes(&self, session: &mut Session, worker: &mut Worker) {
        if std::mem::take(&mut session.is_changed) && self.client.update(session) {
            self.report_held(worker);
        }
    }

    pub(super) fn report_held(&self, worker: &mut Worker) {
        let (requests, replies) = (self.requests_held.get(), self.replies_held.get());
        let (shared, limit) = (&worker.cx.shared, worker.cx.live.maxmemory_clients_bytes());
        let evicted = shared.note_held(&self.client, requests as u64, replies as u64, limit);
        worker.cx.io.stats.evicted_clients.add(evicted);
    }

    /// As in Redis: the hard limit applies at once, the soft limit after its duration.
    fn is_over_limit(&self, worker: &mut Worker) -> bool {
        let limits = &worker.cx.live.client_output_buffer_limit;
        let limit: OutputLimit = match self.client.is_subscriber() {
            true => limits.pubsub,
            false => limits.normal,
        };
        let unsent = (worker.cx.io.outbox_of(self.conn)).map_or(0, Outbox::unsent_bytes);
        let over = |bytes: u64| bytes > 0 && unsent as u64 > bytes;
        if !over(limit.soft_bytes) {
            self.over_soft_since.set(None);
            return over(limit.hard_bytes);
        }
        let since = self.over_soft_since.get().unwrap_or_else(Instant::now);
        self.over_soft_since.set(Some(since));
        over(limit.hard_bytes) || since.elapsed().as_secs() >= limit.soft_seconds
    }

    fn note_over_limit(&self, worker: &Worker) {
        worker.cx.io.stats.closed_for_output.add(1);
        tracing::warn!(
            client = self.client.id,
            "closing client: its unsent replies exceed client-output-buffer-limit"
        );
    }

    /// Closes the sending side. The client can still send.
    pub(super) fn end_output(&self) -> std::io::Result<()> {
        if let Some(tls) = &self.tls {
            tls.close_notify(self.socket());
        }
        SockRef::from(self.socket()).shutdown(std::net::Shutdown::Write)
    }

    /// Ends the connection: its task sees the end of its input.
    pub fn close(&self) {
        self.is_broken.set(true);
        let _ = SockRef::from(self.socket()).shutdown(std::net::Shutdown::Both);
        self.wake();
    }

    /// Wakes the connection's task.
    pub fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    pub(super) fn remember(&self, waker: &Waker) {
        let mut place = self.waker.borrow_mut();
        if !place.as_ref().is_some_and(|known| known.will_wake(waker)) {
            *place = Some(waker.clone());
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Some((tls, write)) = self.tls.as_ref().zip(self.write.as_ref()) {
            tls.close_notify(write.as_ref());
        }
    }
}

/// Closes connections that exceed `client-output-buffer-limit`.
pub fn close_over_limit(local: &ClientThread) {
    let mut worker = local.worker.lock();
    let limit = worker.cx.live.client_output_buffer_limit.normal;
    if limit.hard_bytes == 0 && limit.soft_bytes == 0 && worker.host.notifier.pubsub.is_empty() {
        return;
    }
    for handle in local.conns.borrow().iter().flatten() {
        if handle.is_over_limit(&mut worker) {
            handle.note_over_limit(&worker);
            handle.close();
        }
    }
}

/// Closes connections idle for longer than `timeout`, except subscribers and blocked clients.
pub fn close_idle(local: &ClientThread) {
    let seconds = u64::from(local.worker.lock().cx.live.timeout_seconds);
    if seconds == 0 {
        return;
    }
    let now = steady_clock();
    for handle in local.conns.borrow().iter().flatten() {
        let may_be_idle = handle.client.is_subscriber() || handle.client.is_blocked();
        if handle.client.idle_ms(now) > seconds * 1000 && !may_be_idle {
            handle.close();
        }
    }
}

//! One connection of a link, whichever side dialed it: its send queue, incoming frames, pings and
//! timeouts. Does not interpret frames.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::io;
use std::task::{ready, Context, Poll};
use std::time::Duration;

use tokio::time::{interval_at, Instant, Interval, MissedTickBehavior};

use super::backoff::Misses;
use super::checksums::Checksums;
use super::fragments::FragmentQueue;
use super::frame::{FrameError, FrameReader, Payload, FRAME_BYTES_MAX, HEAD_BYTES};
use super::send_queue::SendQueue;
use super::stream::PeerStream;
use super::wake::Wake;
use super::wire::Wire;
use super::PeerTiming;

/// Limits before the task yields to others on this thread, which may have a heartbeat to handle.
const YIELD_AFTER_READ_BYTES: usize = 1 << 20;
const WRITES_MAX: usize = 16;
/// A frame of this size is written from its own buffers, if nothing is queued before it.
const UNQUEUED_BYTES_MIN: usize = 8 << 10;

/// An idle sender pings at every other tick.
const QUIET_TICKS_MIN: u32 = 3;

/// Which sides send. An idle sender pings; a receiver times out if nothing arrives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Direction {
    Out,
    In,
    #[default]
    Both,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    /// This side closed it.
    #[error("{0}")]
    Cut(String),
    #[error("timed out waiting for data from the peer")]
    Silent,
    #[error("the peer's host is unreachable")]
    HostUnreachable,
    #[error("the peer has stopped reading")]
    Stuck,
    #[error("the peer sent data on a one-way connection")]
    UnexpectedData,
    #[error(transparent)]
    Failed(FrameError),
}

/// Shared by the connection's task and the worker's turns.
#[derive(Default)]
pub(super) struct PeerConnection {
    direction: Direction,
    /// Set by [`PeerConnection::open`].
    wire: OnceCell<Wire>,
    /// Why it was closed.
    fault: RefCell<Option<String>>,
    has_received: Cell<bool>,
    /// Since anything was received.
    quiet_ticks: Cell<u32>,
    out: RefCell<SendQueue>,
    fragments: RefCell<FragmentQueue>,
    /// The value of `written_bytes` at which `out` has no fragment left.
    fragment_end: Cell<u64>,
    /// The total of bytes written.
    written_bytes: Cell<u64>,
    /// A write was incomplete; the task sends the rest.
    is_blocked: Cell<bool>,
    /// The task that drives it, and that of the link that borrows it.
    driver: Wake,
    borrower: Wake,
}

/// Tracks progress in both directions.
struct Liveness {
    gone: Duration,
    /// Ticks without progress are counted, so progress costs no clock read. A pause of this process
    /// counts as one tick.
    ticks: Interval,
    written_bytes: u64,
    unsent: Misses,
    unheard: Misses,
}

impl PeerConnection {
    pub fn new(direction: Direction) -> Self {
        Self {
            direction,
            ..Self::default()
        }
    }

    pub fn open(&self, stream: PeerStream) {
        let opened = self.wire.set(Wire::new(stream));
        assert!(opened.is_ok(), "a connection is opened once");
    }

    pub fn is_closed(&self) -> bool {
        self.fault.borrow().is_some()
    }

    /// Whether a ping is overdue. Only for a connection that receives.
    pub fn is_quiet(&self) -> bool {
        self.quiet_ticks.get() >= QUIET_TICKS_MIN
    }

    /// Whether it is bidirectional and the peer has sent its first frame.
    pub fn is_lendable(&self) -> bool {
        self.direction == Direction::Both && self.has_received.get() && !self.is_closed()
    }

    /// Closes it, drops the send queue and wakes its tasks. The first reason is kept.
    pub fn end(&self, why: &str) {
        if self.is_closed() {
            return;
        }
        *self.fault.borrow_mut() = Some(why.to_owned());
        *self.out.borrow_mut() = SendQueue::default();
        self.fragments.take();
        self.is_blocked.set(false);
        self.driver.wake();
        self.borrower.wake();
    }

    pub async fn ended(&self) -> String {
        self.borrower.until(|| self.fault.borrow().clone()).await
    }

    pub fn put(
        &self,
        frame: &Payload,
        checksums: &mut Checksums,
        backlog_bytes_max: usize,
    ) -> Result<(), SendError> {
        if self.is_closed() {
            return Err(SendError::Down);
        }
        if frame.len() > FRAME_BYTES_MAX {
            return Err(SendError::TooLong);
        }
        let waiting = self.backlog_bytes();
        // The largest frame exceeds the limit, so an empty queue accepts any frame.
        if waiting > 0 && waiting + HEAD_BYTES + frame.len() > backlog_bytes_max {
            return Err(SendError::Full);
        }
        let (head, mut sent) = (frame.head(checksums), 0);
        if frame.len() > ringfort_copy::COPIED_BYTES_MAX {
            // A system call costs less than the copy.
            self.flush();
        }
        if self.is_closed() {
            return Err(SendError::Down);
        }
        let is_next = frame.len() >= UNQUEUED_BYTES_MIN
            && self.backlog_bytes() == 0
            && !self.is_blocked.get();
        if let Some(wire) = self.wire.get().filter(|_| is_next) {
            // After an error the frame is queued, and the next write or read ends the connection.
            sent = wire.try_write_vectored(&frame.slices(&head)).unwrap_or(0);
            self.written_bytes
                .set(self.written_bytes.get() + sent as u64);
        }
        frame.put(&head, sent, &mut self.out.borrow_mut());
        Ok(())
    }

    /// Queues a frame that later ones from [`PeerConnection::put`] may pass.
    pub fn put_in_fragments(&self, frame: Vec<bytes::Bytes>) {
        if !self.is_closed() {
            self.fragments.borrow_mut().add(frame);
            self.queue_fragment();
            self.flush();
        }
    }

    pub fn fragment_bytes(&self) -> usize {
        self.fragments.borrow().bytes()
    }

    /// Moves the next fragment to the send queue, once the previous one has left it.
    fn queue_fragment(&self) {
        let written_bytes = self.written_bytes.get();
        let is_due = written_bytes >= self.fragment_end.get();
        if let Some(fragment) = is_due.then(|| self.fragments.borrow_mut().next()).flatten() {
            self.queue(Payload::Pieces(&fragment));
            self.fragment_end
                .set(written_bytes + self.backlog_bytes() as u64);
        }
    }

    fn queue(&self, frame: Payload) {
        let head = frame.head(&mut Checksums::default());
        frame.put(&head, 0, &mut self.out.borrow_mut());
    }

    pub fn ping(&self) {
        self.queue(Payload::Short(&[]));
        self.flush();
    }

    /// Writes once, unless the task is already writing.
    pub fn flush(&self) {
        if !self.is_blocked.get() {
            self.write_once();
        }
    }

    pub fn backlog_bytes(&self) -> usize {
        self.out.borrow().len()
    }

    fn write_once(&self) {
        let written = match self.wire.get() {
            Some(wire) if self.backlog_bytes() > 0 => wire.try_write(self.out.borrow().next()),
            _ => return,
        };
        match written {
            Ok(bytes) if bytes > 0 => {
                self.consume(bytes);
                if self.backlog_bytes() > 0 {
                    self.block();
                }
            }
            Ok(_) => self.end("the socket accepts no more data"),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.block(),
            Err(error) => self.end(&error.to_string()),
        }
    }

    fn block(&self) {
        self.is_blocked.set(true);
        self.driver.wake();
    }

    fn consume(&self, bytes: usize) {
        self.written_bytes
            .set(self.written_bytes.get() + bytes as u64);
        self.out.borrow_mut().consume(bytes);
        self.queue_fragment();
    }

    /// Drives the connection until it closes, calling `take` after each read. One task calls this.
    pub async fn drive(
        &self,
        timing: &PeerTiming,
        mut take: impl FnMut(&mut FrameReader) -> Result<(), FrameError>,
    ) -> CloseReason {
        let Some(wire) = self.wire.get() else {
            return CloseReason::Cut("the connection was never opened".to_owned());
        };
        let mut reader = FrameReader::new(FRAME_BYTES_MAX);
        let mut ticks = interval_at(Instant::now() + timing.ping, timing.ping);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut liveness = Liveness {
            gone: timing.gone,
            ticks,
            written_bytes: self.written_bytes.get(),
            unsent: Misses::new(timing),
            unheard: Misses::new(timing),
        };
        let mut read_bytes = 0;
        loop {
            let read = poll_fn(|cx| self.poll_drive(cx, wire, &mut reader, &mut liveness)).await;
            match read {
                Ok(bytes) => read_bytes += bytes,
                Err(end) => return end,
            }
            liveness.unheard.moved();
            self.has_received.set(true);
            self.quiet_ticks.set(0);
            if let Err(error) = take(&mut reader) {
                return CloseReason::Failed(error);
            }
            if read_bytes >= YIELD_AFTER_READ_BYTES {
                read_bytes = 0;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Resolves with the number of bytes read, or when the connection closes.
    fn poll_drive(
        &self,
        cx: &mut Context<'_>,
        wire: &Wire,
        reader: &mut FrameReader,
        liveness: &mut Liveness,
    ) -> Poll<Result<usize, CloseReason>> {
        self.driver.remember(cx);
        if let Some(why) = &*self.fault.borrow() {
            return Poll::Ready(Err(CloseReason::Cut(why.clone())));
        }
        // I/O comes before the timeouts, so that a pause of this process is not taken for a stall.
        if self.is_blocked.get() {
            if let Poll::Ready(Err(error)) = self.poll_send_rest(cx, wire) {
                return Poll::Ready(Err(CloseReason::Failed(error.into())));
            }
        }
        if let Poll::Ready(read) = self.poll_receive(cx, wire, reader) {
            return Poll::Ready(read);
        }
        while liveness.ticks.poll_tick(cx).is_ready() {
            reader.shrink();
            self.quiet_ticks
                .set(self.quiet_ticks.get().saturating_add(1));
            if wire.is_host_silent(liveness.gone) {
                return Poll::Ready(Err(CloseReason::HostUnreachable));
            }
            if self.direction != Direction::In && self.is_stuck(liveness) {
                return Poll::Ready(Err(CloseReason::Stuck));
            }
            if self.direction != Direction::Out && liveness.unheard.missed() {
                return Poll::Ready(Err(CloseReason::Silent));
            }
        }
        Poll::Pending
    }

    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        mut wire: &Wire,
        reader: &mut FrameReader,
    ) -> Poll<Result<usize, CloseReason>> {
        let failed = |error: io::Error| CloseReason::Failed(error.into());
        let closed = Err(CloseReason::Failed(FrameError::Closed));
        Poll::Ready(if self.direction == Direction::Out {
            match ready!(wire.poll_end(cx)).map_err(failed)? {
                true => Err(CloseReason::UnexpectedData),
                false => closed,
            }
        } else {
            match ready!(reader.poll_fill(cx, &mut wire)).map_err(failed)? {
                0 => closed,
                bytes => Ok(bytes),
            }
        })
    }

    fn poll_send_rest(&self, cx: &mut Context<'_>, wire: &Wire) -> Poll<io::Result<()>> {
        for _ in 0..WRITES_MAX {
            if self.backlog_bytes() == 0 {
                ready!(wire.poll_flush(cx))?;
                self.is_blocked.set(false);
                return Poll::Ready(Ok(()));
            }
            let written = wire.poll_write(cx, self.out.borrow().next());
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.consume(bytes),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Runs at each tick: pings if idle, and detects a stalled send queue.
    fn is_stuck(&self, liveness: &mut Liveness) -> bool {
        let written_bytes = self.written_bytes.get();
        let moves = written_bytes != liveness.written_bytes;
        liveness.written_bytes = written_bytes;
        let waits = self.backlog_bytes() > 0;
        self.out.borrow_mut().shrink();
        if !moves && !waits {
            self.ping();
        } else {
            self.flush();
        }
        if moves || !waits {
            liveness.unsent.moved();
            return false;
        }
        liveness.unsent.missed()
    }
}

/// The frame was certainly not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    #[error("the node is unreachable")]
    Down,
    #[error("the send queue to the node is full")]
    Full,
    #[error("the frame is too long")]
    TooLong,
}

//! One client connection: reads, parses, and hands commands to the worker, one time slice at a time
//! so that no client starves the others. It keeps reading while the client does not read its
//! replies, because many clients write a whole pipeline first.

mod backpressure;
mod batch_write;
mod blocked;
mod busy;
mod coalescer;
mod fast_path;
mod handle;
mod input;
mod large_write;
mod login;
mod memcached;
mod migrate;
mod moving;
mod opening;
mod psync;
mod redirect;
mod registration;
mod ring;
mod stalled_readers;
mod thread;
mod tls;
mod transaction;
mod window;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::TcpStream;

use ringfort_node::group::large_write::LargeWriteTarget;
use ringfort_node::offload::large_writes;
use ringfort_node::{
    planted, ConnectionPermit, ParsedRequest, PartStop, Pending, PipelinePart, Session, Slice,
    Worker, PIPELINE_MAX, PIPELINE_PART_MAX,
};
use ringfort_protocol::{Args, Parsed, ProtocolError, RequestParser, Span};

pub use batch_write::{write_together, ReadyReplies};
use blocked::Wait;
pub use busy::answer_during_scripts;
pub use fast_path::{send_reads, submit_writes};
pub use handle::{close_idle, close_over_limit, Handle};
use input::{QueryBuffer, CONTINUED_BYTES_MAX, SHARED_READ_BYTES};

use memcached::ItemInput;
pub use moving::take_moved;
pub(crate) use opening::log_in_by_certificate;
pub use opening::take_over;
use registration::Registration;
pub use stalled_readers::close_stalled;
pub use thread::ClientThread;

/// Replies of this size are sent without waiting for the end of the turn.
const SEND_AT_ONCE_BYTES: usize = 32 << 10;
/// A connection with more buffered input waits while a large log record is being written.
const UNTHROTTLED_INPUT_BYTES: usize = 1 << 20;
/// How often it checks, and how many times before it proceeds anyway.
const LOG_POLL: Duration = Duration::from_millis(1);
const LOG_POLLS_MAX: u32 = 20;
/// How often a paused client checks whether CLIENT PAUSE has ended.
const PAUSE_POLL: Duration = Duration::from_millis(5);

/// At shutdown, how long a client has to close its end before the connection is closed anyway.
const LINGER_TIMEOUT: Duration = Duration::from_millis(200);

/// What the connection's task does next.
enum Next {
    Close,
    /// The node is shutting down, and all requests are answered.
    Leave,
    /// CLIENT PAUSE holds the next command back.
    Paused,
    /// The input is large, and has to wait for the log.
    Behind,
    /// Its replies are large, and too many are expected already.
    Crowded,
    /// The last command has deferred work.
    Pending(Pending),
    /// The connection moves to this thread.
    Moves(usize),
}

/// How far the input was run.
enum Ran {
    /// All complete requests were run.
    All,
    /// The last command must be answered before the next one is run.
    Barred,
    /// The time slice is over; there may be more.
    Yields,
    Stopped(Next),
}

/// What [`Connection::parse_part`] found.
struct ParsedPart {
    /// The offset after the last complete request.
    end: usize,
    error: Option<ProtocolError>,
    /// The part is full; there may be more.
    is_more: bool,
}

struct Connection {
    /// The first field, so that the client leaves the registry before its socket is closed.
    conn: Registration,
    local: Rc<ClientThread>,
    handle: Rc<Handle>,
    read: OwnedReadHalf,
    session: Session,
    parser: RequestParser,
    /// An incomplete request, and requests that were held back.
    input: QueryBuffer,
    /// For a memcached client: the bytes that have not been translated into `input` yet.
    items: Option<Box<ItemInput>>,
    spans: Vec<Span>,
    requests: Vec<ParsedRequest>,
    /// Whether `input` may hold complete requests, after a yield or a barrier.
    is_held_back: bool,
    /// Nothing more is run until all earlier commands are answered.
    is_barred: bool,
    /// The end of the input was read while the connection was throttled.
    has_sent_all: bool,
    /// Set while a blocking command such as BLPOP waits.
    wait: Option<Box<Wait>>,
    /// Bytes that the request in `input` lacks, as far as is known.
    need: usize,
    /// Whether the input being run is in its own memory region, because it is large.
    has_region: bool,
    /// Set if the first request goes to the log in that region, without a copy.
    large: Option<LargeWriteTarget>,
    /// The connection's time slice, and whether it is used up.
    slice: Slice,
    is_slice_over: bool,
    /// The command count at which the pipeline may be full.
    full_at: u64,
    /// What its [window](window) still allows it to run, and to read at once.
    commands_max: usize,
    read_bytes_max: usize,
    /// It has waited for room in the budget, and runs next.
    has_turn: bool,
    permit: ConnectionPermit,
}

impl Connection {
    async fn run(mut self: Box<Self>) {
        let parking = Rc::new(busy::Parking::default());
        self.handle.parking.replace(Rc::downgrade(&parking));
        let unpark = || parking.take().expect("others borrow it only between polls");
        // A client from the start-up phase may have to log in again first.
        let mut first = self.session.pending.take().map(Next::Pending);
        loop {
            let mut next = match first.take() {
                Some(first) => first,
                None => {
                    parking.set(Some(self));
                    let next = std::future::poll_fn(|cx| {
                        let mut connection = unpark();
                        let next = connection.poll(cx);
                        connection.count_held_requests();
                        parking.set(Some(connection));
                        next
                    })
                    .await;
                    self = unpark();
                    next
                }
            };
            loop {
                match next {
                    Next::Close => return,
                    Next::Moves(thread) => match self.move_to(thread) {
                        Some(stays) => self = stays,
                        None => return,
                    },
                    Next::Leave => return self.leave().await,
                    Next::Paused => {
                        self.handle.client.set_paused(true);
                        tokio::time::sleep(PAUSE_POLL).await;
                        // As in Redis, the commands of a client that leaves during a pause never run.
                        if self.local.shared.pause.is_set() && self.is_read_closed() {
                            self.input.clear();
                            self.close_after_replies();
                        }
                    }
                    Next::Behind => self.wait_for_log().await,
                    Next::Crowded => {
                        if !self.wait_for_turn().await {
                            return;
                        }
                    }
                    Next::Pending(pending) => {
                        self.handle.window.release_first();
                        self.wait_for(pending).await;
                        self.handle.is_answered.set(self.outstanding() == (0, 0));
                    }
                }
                // Held-back requests run before anything new is read.
                (self.slice, self.is_slice_over) = (Slice::default(), false);
                self.open_window();
                let ran = self.run_held_back();
                if !matches!(ran, Ran::Stopped(Next::Paused)) {
                    self.handle.client.set_paused(false);
                }
                next = match ran {
                    Ran::All => break,
                    Ran::Yields => {
                        self.is_held_back = true;
                        tokio::task::yield_now().await;
                        break;
                    }
                    Ran::Barred => {
                        self.bar();
                        break;
                    }
                    Ran::Stopped(Next::Close) => {
                        self.close_after_replies();
                        break;
                    }
                    Ran::Stopped(held) => held,
                };
            }
        }
    }

    /// Closes the sending side and discards further input. Closing a socket with unread input would
    /// reset it, and lose replies in flight.
    async fn leave(&mut self) {
        let _ = self.handle.end_output();
        let stream: &TcpStream = self.read.as_ref();
        let unheard = async {
            let mut buffer = [0; 4096];
            while stream.readable().await.is_ok() {
                match stream.try_read(&mut buffer) {
                    Ok(0) => return,
                    Ok(_) => {}
                    Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                    Err(_) => return,
                }
            }
        };
        let _ = tokio::time::timeout(LINGER_TIMEOUT, unheard).await;
    }

    /// Reads and runs requests until the socket is empty or the time slice is over.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        self.handle.remember(cx.waker());
        let (thread, count) = self.local.to_move.get();
        if count > 0 && self.may_move() {
            self.local.to_move.set((thread, count - 1));
            return Poll::Ready(Next::Moves(thread));
        }
        (self.slice, self.is_slice_over) = (Slice::default(), false);
        let read_before = self.handle.client.input_bytes.get();
        loop {
            if self.handle.is_blocked.get() && !self.handle.is_broken.get() {
                self.resume_write(cx);
                stalled_readers::close_if_urgent(&self.local);
            }
            if self.handle.is_broken.get() {
                return Poll::Ready(Next::Close);
            }
            let leaves = self.local.is_draining.get();
            let has_room = self.open_window() && !self.is_congested();
            let (unsent, waiting) = match has_room && self.has_pipeline_room(leaves) {
                true => (0, 0),
                false => self.update_pipeline_room(),
            };
            if self.handle.is_closing.get() {
                if unsent == 0 && waiting == 0 && !self.handle.is_blocked.get() {
                    return Poll::Ready(Next::Close);
                }
                self.handle.waits_for_replies.set(true);
                return Poll::Pending;
            }
            self.is_barred &= waiting > 0;
            let is_full = waiting > PIPELINE_MAX || self.is_barred || waiting > 0 && !has_room;
            self.handle.waits_for_replies.set(is_full || leaves);
            if is_full {
                if self.wait.is_some() {
                    self.poll_wait(cx, leaves);
                }
                return Poll::Pending;
            }
            // The worker checks its budget for commands only between turns.
            let read_bytes = self.handle.client.input_bytes.get() - read_before;
            if self.is_slice_over || read_bytes >= self.read_bytes_max as u64 {
                reschedule(cx);
                return Poll::Pending;
            }
            if self.handle.is_blocked.get() && self.is_throttled(cx) {
                return Poll::Pending;
            }
            if self.input.len() > UNTHROTTLED_INPUT_BYTES && self.is_log_behind() {
                return Poll::Ready(Next::Behind);
            }
            let ran = match std::mem::take(&mut self.is_held_back) {
                true => Poll::Ready(self.run_held_back()),
                false => self.poll_read(cx),
            };
            let is_between = || unsent == 0 && waiting == 0 && self.has_no_input();
            match ran {
                Poll::Pending if leaves && is_between() => return Poll::Ready(Next::Leave),
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ran::All) => {}
                Poll::Ready(Ran::Yields) => self.is_held_back = true,
                Poll::Ready(Ran::Barred) => self.bar(),
                Poll::Ready(Ran::Stopped(Next::Close)) => self.close_after_replies(),
                Poll::Ready(Ran::Stopped(next)) => return Poll::Ready(next),
            }
        }
    }

    /// Whether any worker is writing a large log record.
    fn is_log_behind(&self) -> bool {
        self.local.shared.large_records.load(Relaxed) > 0
    }

    /// Otherwise more input would pile up in memory, and then occupy the worker all at once.
    async fn wait_for_log(&self) {
        for _ in 0..LOG_POLLS_MAX {
            if !self.is_log_behind() {
                return;
            }
            tokio::time::sleep(LOG_POLL).await;
        }
    }

    /// Runs nothing more until all earlier commands are answered.
    fn bar(&mut self) {
        (self.is_barred, self.is_held_back) = (true, true);
        self.wait = self.begin_wait();
        if self.wait.is_some() {
            self.handle.window.release_first();
        }
    }

    fn close_after_replies(&self) {
        self.handle.is_closing.set(true);
        self.handle.client.set_closing();
    }

    /// Continues a blocked send. Reading goes on whether or not this makes progress.
    fn resume_write(&self, cx: &mut Context<'_>) {
        let stream: &TcpStream = self.read.as_ref();
        let Poll::Ready(ready) = stream.poll_write_ready(cx) else {
            return;
        };
        match ready {
            Ok(()) => self.handle.resume_send(&mut self.local.worker.lock()),
            Err(_) => self.handle.is_broken.set(true),
        }
        if self.handle.is_blocked.get() {
            reschedule(cx);
        }
    }

    #[inline]
    fn read_socket(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        match &self.handle.tls {
            None => Pin::new(&mut self.read).poll_read(cx, into),
            Some(tls) => tls.poll_read(&mut self.read, cx, into),
        }
    }

    fn has_no_input(&self) -> bool {
        let is_listing = (self.handle.answers.as_ref()).is_some_and(|it| it.borrow().is_listing());
        self.input.is_empty() && self.items.as_ref().is_none_or(|it| it.is_empty()) && !is_listing
    }

    /// Reads once and runs what has arrived.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Ran> {
        if self.items.is_some() {
            return self.poll_read_items(cx);
        }
        let local = self.local.clone();
        let kept = self.input.len();
        // The shared buffer is in the CPU cache, so a short incomplete request continues there.
        if kept == 0 || kept + self.need <= CONTINUED_BYTES_MAX && !self.input.has_region() {
            let mut buffer = local.read_buffer.borrow_mut();
            let wanted = (SHARED_READ_BYTES - kept).min(self.need.max(self.read_bytes_max));
            let mut into = ReadBuf::new(&mut buffer[kept..kept + wanted]);
            let read = self.read_socket(cx, &mut into);
            let bytes = into.filled().len();
            return match read {
                Poll::Pending => Poll::Pending,
                // Only in the simulator, where small writes can count as large.
                Poll::Ready(Ok(())) if bytes > large_writes::copied_request_bytes_max() => {
                    self.input.add(&buffer[kept..kept + bytes]);
                    self.input.move_to_region(kept + bytes);
                    Poll::Ready(self.run_input(bytes))
                }
                Poll::Ready(Ok(())) if bytes > 0 => {
                    let input = &mut buffer[..kept + bytes];
                    if kept > 0 {
                        input[..kept].copy_from_slice(self.input.bytes_mut());
                        self.input.clear();
                    }
                    let (consumed, ran) = self.run_requests(input, bytes);
                    self.input.add_start(&input[consumed..], self.need);
                    Poll::Ready(ran)
                }
                Poll::Ready(end) => self.end_of_input(end.is_err()),
            };
        }
        let limit = local.live.borrow().client_query_buffer_limit_bytes;
        let room = self.input.room(self.need, limit as usize);
        let wanted = room.len().min(self.need.max(self.read_bytes_max));
        let mut into = ReadBuf::uninit(&mut room[..wanted]);
        let read = match &self.handle.tls {
            None => Pin::new(&mut self.read).poll_read(cx, &mut into),
            Some(tls) => tls.poll_read(&mut self.read, cx, &mut into),
        };
        let bytes = into.filled().len();
        // SAFETY: the socket has initialized this many bytes.
        unsafe { self.input.add_read(bytes) };
        match read {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(())) if bytes > 0 => {
                if self.input.len() as u64 > limit {
                    tracing::warn!(
                        client = self.session.id,
                        "closing client: its request exceeds client-query-buffer-limit"
                    );
                    local.worker.lock().cx.io.stats.closed_for_input.add(1);
                    self.handle.is_broken.set(true);
                    return Poll::Ready(Ran::Stopped(Next::Close));
                }
                Poll::Ready(self.run_input(bytes))
            }
            Poll::Ready(end) => self.end_of_input(end.is_err()),
        }
    }

    /// The client has stopped sending. It may still read, so its requests are answered first.
    fn end_of_input(&self, is_broken: bool) -> Poll<Ran> {
        if is_broken {
            self.handle.is_broken.set(true);
        }
        Poll::Ready(Ran::Stopped(Next::Close))
    }

    /// Runs the requests in `input`, of which `new` bytes have just arrived.
    fn run_input(&mut self, new: usize) -> Ran {
        let mut input = std::mem::take(&mut self.input);
        self.has_region = input.has_region();
        let (consumed, ran) = self.run_requests(input.bytes_mut(), new);
        self.has_region = false;
        input.consume(consumed);
        if let Some(to) = self.large.take() {
            self.write_large(to, &mut input);
        }
        self.input = input;
        ran
    }

    /// Resumes requests that a pause or a deferred command held back.
    fn run_held_back(&mut self) -> Ran {
        self.wait = None;
        if self.input.is_empty() {
            return Ran::All;
        }
        self.run_input(0)
    }

    /// Runs the requests in `input` and returns the bytes consumed. The first part is parsed before
    /// the worker is locked.
    fn run_requests(&mut self, input: &mut [u8], new: usize) -> (usize, Ran) {
        let local = self.local.clone();
        if self.needs_turn() {
            return (0, self.queue_for_turn(new));
        }
        (self.need, self.has_turn) = (0, false);
        self.parser.limits.bulk_bytes_max = self.bulk_bytes_max();
        let mut at = 0;
        let mut parsed = self.parse_part(input, at);
        if let Some(ran) = self.run_unlocked(input, new, &mut at, &mut parsed) {
            return (at, ran);
        }
        let mut worker = local.worker.lock();
        if !planted!(StagedWriteOvertaken) {
            submit_writes(&local, &mut worker);
        }
        worker.cx.io.stats.input_bytes.add(new as u64);
        self.handle.client.input_bytes.add(new as u64);
        worker.cx.refresh_clock();
        worker.take_up_changes();
        worker.cx.io.lend_buffer(self.handle.conn);
        self.handle.queue_ready_replies(&local, &mut worker);
        worker.cx.io.slice = self.slice;
        if self.handle.client.is_closing() || !worker.host.knows_user(&mut self.session) {
            // Killed by another connection, or its user was deleted: run nothing more.
            return (input.len(), Ran::Stopped(Next::Close));
        }
        let ran = loop {
            if self.has_region {
                parsed = self.isolate_large(parsed);
                if self.stops_at_large_write(&mut worker, input) {
                    at = self.requests[0].start;
                    break Ran::Barred;
                }
            }
            match self.run_part(&mut worker, input, &mut at) {
                Ran::All => {}
                stopped => {
                    // What follows this command is parsed again later.
                    let behind = parsed.end > at || self.parser.is_inside_request();
                    if behind && !planted!(ParserNotReset) {
                        self.parser = RequestParser::new(self.parser.limits);
                    }
                    break stopped;
                }
            }
            at = parsed.end;
            if let Some(error) = parsed.error {
                worker.cx.answer_protocol_error(&self.conn, error);
                at = input.len();
                break Ran::Stopped(Next::Close);
            }
            if !parsed.is_more {
                break Ran::All;
            }
            if worker.cx.io.is_slice_over() || self.commands_max == 0 {
                break Ran::Yields;
            }
            if worker.cx.io.outbox(&self.conn).out.len() >= SEND_AT_ONCE_BYTES {
                self.handle.send(&mut worker);
                if self.handle.is_blocked.get() {
                    // It may have to be throttled.
                    break Ran::Yields;
                }
            }
            // Releasing the lock while parsing would cost both threads more than it saves.
            parsed = self.parse_part(input, at);
            worker.cx.io.start_clock();
        };
        (self.slice, self.is_slice_over) = (worker.cx.io.slice, worker.cx.io.is_slice_over());
        self.after_requests(&mut worker, input.len() - at);
        (at, ran)
    }

    /// The size limit for one argument.
    #[inline]
    fn bulk_bytes_max(&self) -> i64 {
        let mut live = self.local.live.borrow_mut();
        live.refresh();
        live.proto_max_bulk_len_bytes as i64
    }

    /// Parses a batch of requests, starting at `at`. An unauthenticated client gets one at a time,
    /// because the parser's limits depend on the outcome.
    fn parse_part(&mut self, input: &mut [u8], mut at: usize) -> ParsedPart {
        let wide_args = self.wide_args();
        let mut part_max = if self.session.authenticated {
            self.commands_max.clamp(1, PIPELINE_PART_MAX)
        } else {
            1
        };
        self.parser.limits.authenticated = self.session.authenticated;
        self.spans.clear();
        self.requests.clear();
        let mut parsed = ParsedPart {
            end: at,
            error: None,
            is_more: false,
        };
        let reader = self.local.reader.borrow();
        while at < input.len() {
            if self.requests.len() == part_max {
                parsed.is_more = true;
                break;
            }
            let first = self.spans.len();
            match self.parser.parse(&mut input[at..], &mut self.spans) {
                Parsed::Command { consumed } => {
                    let args = Args::new(&input[at..], &self.spans[first..]);
                    let before = self.requests.last().map(|request| &request.prepared);
                    let prepared = reader.prepare_asked(&args, before);
                    if args.len() >= wide_args && !prepared.stores_data() {
                        part_max = self.requests.len() + 1;
                    }
                    self.requests.push(ParsedRequest {
                        start: at,
                        end: at + consumed,
                        first,
                        last: self.spans.len(),
                        prepared,
                    });
                    at += consumed;
                }
                Parsed::Empty { consumed } => at += consumed,
                Parsed::Incomplete { need } => {
                    self.need = need;
                    break;
                }
                Parsed::Error(error) => {
                    parsed.error = Some(error);
                    break;
                }
            }
        }
        drop(reader);
        self.use_window();
        parsed.end = at;
        parsed
    }

    /// Runs the parsed requests, and advances `at` past the last one that ran.
    fn run_part(&mut self, worker: &mut Worker, input: &[u8], at: &mut usize) -> Ran {
        if !Arc::ptr_eq(&self.local.reader.borrow(), &worker.cx.reader) {
            self.local.reader.replace(worker.cx.reader.clone());
        }
        let mut part = PipelinePart {
            input,
            spans: &self.spans,
            requests: &mut self.requests,
        };
        let (conn, client) = (&self.conn, &self.handle.client);
        let (done, stop) = worker.run_part(&mut self.session, conn, client, &mut part);
        if let Some(last) = self.requests[..done].last() {
            *at = last.end;
        }
        match stop {
            None => Ran::All,
            Some(PartStop::Yields) => Ran::Yields,
            Some(PartStop::Barred) => Ran::Barred,
            Some(PartStop::Paused) => Ran::Stopped(Next::Paused),
            Some(PartStop::Pending(pending)) => Ran::Stopped(Next::Pending(pending)),
            Some(PartStop::Closes) => {
                *at = input.len();
                Ran::Stopped(Next::Close)
            }
        }
    }

    /// Sends the replies that are ready, or schedules the turn that will produce them.
    #[inline]
    fn after_requests(&mut self, worker: &mut Worker, left: usize) {
        let outbox = worker.cx.io.outbox(&self.conn);
        self.handle.window.started(outbox.waiting());
        self.handle
            .is_answered
            .set(outbox.waiting() | outbox.unsent_bytes() == 0);
        let unsent = outbox.out.len();
        let last = self.session.last_command;
        self.handle.client.was_active(worker.cx.now(), last, left);
        self.handle.show_changes(&mut self.session, worker);
        let queued = self
            .session
            .queue
            .as_ref()
            .map_or(0, |queue| queue.held_bytes());
        if left + queued > 0 || self.handle.holds_requests() {
            self.handle.hold_requests(worker, left + queued);
        }
        if worker.cx.flush_wanted {
            self.local.want_turn();
        }
        if unsent >= SEND_AT_ONCE_BYTES {
            self.handle.send(worker);
        } else if unsent > 0 && !worker.cx.io.outbox(&self.conn).is_waiting() {
            // Send at the end of the turn, like replies to writes: the first reply wakes the client
            // process, which then finds all of them.
            worker.cx.io.touch(self.conn.key());
            self.local.want_turn();
        }
    }
}

/// Reschedules the task after the next poll of the sockets. A plain wake would run it before them.
fn reschedule(cx: &mut Context<'_>) {
    let later = std::pin::pin!(tokio::task::yield_now());
    let _ = later.poll(cx);
}

//! The state of one HTTP connection: its peer, the resources it holds, and its timeouts.

use std::future::{poll_fn, Future};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

use ringfort_node::auth::http_login::Users;
use ringfort_node::handle::bridge::HttpPermit;
use ringfort_node::os::open_files::NO_FILES_LEFT;
use ringfort_node::state::reply_memory::{ReplyMemory, LARGE_REPLY_BYTES};
use ringfort_node::NodeHandle;

use super::admission::{ConnectionEntry, DescriptorPool};
use super::line::CommandLine;
use super::stalled_readers::BlockedResponse;

/// Bytes of a request's line and headers. Also the most that a connection buffers.
pub const HEAD_BYTES_MAX: usize = 80 << 10;
/// How long a client may take to send a request, or to read part of the response.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The client of a connection.
#[derive(Clone)]
pub struct HttpCaller {
    pub address: SocketAddr,
    state: Arc<CallerState>,
}

/// Per-connection state.
struct CallerState {
    entry: Mutex<ConnectionEntry>,
    /// The `maxclients` slot, taken on the first request for keys or commands.
    permit: OnceLock<HttpPermit>,
    /// Number of requests that the node is still processing.
    awaited: AtomicUsize,
    /// User names from the client certificate, set after the handshake.
    certified: OnceLock<Vec<Vec<u8>>>,
    login: Mutex<Option<AcceptedLogin>>,
    /// The worker connection that runs its commands.
    line: Mutex<Option<CommandLine>>,
    /// Where its latest response counts, and the size of the body.
    response: Mutex<Option<(Arc<ReplyMemory>, u64)>>,
}

/// The credentials of a connection's previous request.
pub struct AcceptedLogin {
    pub name: Vec<u8>,
    pub password: Vec<u8>,
    /// The users against which they were checked.
    pub users: Arc<Users>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl HttpCaller {
    pub fn new(address: SocketAddr, entry: ConnectionEntry) -> Self {
        let state = Arc::new(CallerState {
            entry: Mutex::new(entry),
            permit: OnceLock::new(),
            awaited: AtomicUsize::new(0),
            certified: OnceLock::new(),
            login: Mutex::default(),
            line: Mutex::default(),
            response: Mutex::default(),
        });
        Self { address, state }
    }

    #[cfg(test)]
    pub fn at(address: SocketAddr) -> Self {
        let table = Arc::new(super::admission::ConnectionTable::default());
        Self::new(address, table.admit(DescriptorPool::Shared, 1).0)
    }

    /// Counts the connection against `maxclients` from now on. `None` if the node is not serving
    /// clients yet.
    ///
    /// # Errors
    /// The client limit is reached, or no file descriptors are left.
    pub fn permit(&self, node: &dyn NodeHandle) -> io::Result<Option<&HttpPermit>> {
        if self.state.permit.get().is_none() {
            if self.is_on_reserved_descriptor() {
                return Err(io::Error::other(NO_FILES_LEFT));
            }
            if let Some(permit) = node.acquire_permit()? {
                lock(&self.state.entry).become_client();
                let _ = self.state.permit.set(permit);
            }
        }
        Ok(self.state.permit.get())
    }

    pub fn is_on_reserved_descriptor(&self) -> bool {
        matches!(lock(&self.state.entry).pool(), DescriptorPool::Reserved)
    }

    /// See [`ConnectionEntry::become_operator`].
    pub fn become_operator(&self) {
        lock(&self.state.entry).become_operator();
    }

    pub fn take_login(&self) -> Option<AcceptedLogin> {
        lock(&self.state.login).take()
    }

    pub fn keep_login(&self, login: AcceptedLogin) {
        *lock(&self.state.login) = Some(login);
    }

    /// Records the user names in the client certificate.
    pub fn showed(&self, names: Vec<Vec<u8>>) {
        let _ = self.state.certified.set(names);
    }

    /// The user names in the client certificate, if any.
    pub fn certified(&self) -> &[Vec<u8>] {
        let certified = self.state.certified.get();
        certified.map(Vec::as_slice).unwrap_or_default()
    }

    /// Suspends the client timeout until the returned guard is dropped.
    pub fn answering(&self) -> AwaitedAnswer {
        self.state.awaited.fetch_add(1, Ordering::Relaxed);
        AwaitedAnswer(self.state.clone())
    }

    /// Records the size of the response that is sent next. Those of probes and operators are not limited.
    pub fn responds(&self, node: &dyn NodeHandle, bytes: u64) {
        let memory = self.state.permit.get().and(node.reply_memory());
        *lock(&self.state.response) = memory.map(|it| (it.clone(), bytes));
    }

    /// Waits until the node has room for another response like the latest one.
    pub async fn wait_for_turn(&self, node: &dyn NodeHandle) {
        let Some(memory) = node.reply_memory().filter(|it| it.is_crowded()) else {
            return;
        };
        let latest = lock(&self.state.response).as_ref().map(|it| it.1);
        if let bytes @ LARGE_REPLY_BYTES.. = latest.unwrap_or(memory.first_reply_bytes(1)) {
            let _answering = self.answering();
            Box::pin(memory.turn(bytes, || {})).await;
        }
    }

    /// Takes the worker connection, if any. The caller returns it once all replies are read.
    pub fn take_line(&self) -> Option<CommandLine> {
        lock(&self.state.line).take()
    }

    pub fn keep_line(&self, line: CommandLine) {
        *lock(&self.state.line) = Some(line);
    }
}

/// See [`HttpCaller::answering`].
pub struct AwaitedAnswer(Arc<CallerState>);

impl Drop for AwaitedAnswer {
    fn drop(&mut self) {
        self.0.awaited.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A stream that times out if the client is too slow.
pub struct GuardedStream {
    stream: TcpStream,
    /// Starts at accept and is reset by each write. Reads do not reset it, so a client cannot
    /// extend it by sending its request byte by byte.
    deadline: Pin<Box<Sleep>>,
    timeout: Duration,
    state: Arc<CallerState>,
    blocked: Option<BlockedResponse>,
}

impl GuardedStream {
    pub fn new(stream: TcpStream, caller: HttpCaller, timeout: Duration) -> Self {
        Self {
            stream,
            deadline: Box::pin(tokio::time::sleep(timeout)),
            timeout,
            state: caller.state,
            blocked: None,
        }
    }

    /// Peeks at the first byte that the client has sent; 0 if it has closed the connection instead.
    pub async fn first_byte(&mut self) -> io::Result<u8> {
        let mut first = [0];
        poll_fn(
            |cx| match self.stream.poll_peek(cx, &mut ReadBuf::new(&mut first)) {
                Poll::Pending => self.wait(cx),
                Poll::Ready(peeked) => Poll::Ready(peeked.map(|_| first[0])),
            },
        )
        .await
    }

    /// Returns `Pending`, or an error if the client has timed out.
    fn wait<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        while self.deadline.as_mut().poll(cx).is_ready() {
            if self.state.awaited.load(Ordering::Relaxed) == 0 {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.deadline.as_mut().reset(Instant::now() + self.timeout);
        }
        Poll::Pending
    }

    fn count_as_blocked(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let (None, Some((memory, bytes))) = (&self.blocked, &*lock(&self.state.response)) {
            // The buffer of the body has grown by doubling.
            self.blocked = Some(BlockedResponse::new(
                memory.clone(),
                2 * bytes + HEAD_BYTES_MAX as u64,
            ));
        }
        let checked = (self.blocked.as_mut()).map_or(Ok(()), |it| it.check(&self.stream, cx));
        if checked.is_err() {
            // It must not linger: others are waiting for its memory.
            self.blocked = None;
            self.deadline.as_mut().reset(Instant::now());
        }
        checked
    }

    fn wrote(&mut self) {
        self.blocked = None;
        lock(&self.state.entry).touch();
        let deadline = Instant::now() + self.timeout;
        self.deadline.as_mut().reset(deadline);
    }
}

impl AsyncRead for GuardedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_read(cx, buf) {
            Poll::Pending => self.wait(cx),
            ready => ready,
        }
    }
}

impl AsyncWrite for GuardedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write_vectored(cx, parts) {
            Poll::Pending => {
                self.count_as_blocked(cx)?;
                self.wait(cx)
            }
            Poll::Ready(result) => {
                self.wrote();
                Poll::Ready(result)
            }
        }
    }

    /// Otherwise each body would be copied into a buffer that the connection keeps.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

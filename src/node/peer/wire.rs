//! A connection with two users: the worker writes at the end of its turn, and the connection's task
//! reads and writes any remainder.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{ready, Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::stream::PeerStream;

/// TLS reads in order to write and vice versa, so all polls must come from one task.
pub(super) struct Wire(RefCell<PeerStream>);

impl Wire {
    pub fn new(stream: PeerStream) -> Self {
        Self(RefCell::new(stream))
    }

    pub fn is_host_silent(&self, limit: Duration) -> bool {
        self.0.borrow_mut().is_host_silent(limit)
    }

    /// One system call, or `WouldBlock` if only the task can write.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &mut *self.0.borrow_mut() {
            PeerStream::Plain(stream) => stream.here()?.try_write(bytes),
            // Encrypting and sending are one step, which may need several writes.
            PeerStream::Tls(_) => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Like [`Wire::try_write`], for several buffers.
    pub fn try_write_vectored(&self, slices: &[io::IoSlice]) -> io::Result<usize> {
        match &mut *self.0.borrow_mut() {
            PeerStream::Plain(stream) => stream.here()?.try_write_vectored(slices),
            PeerStream::Tls(_) => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    pub fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_write(cx, bytes)
    }

    pub fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_flush(cx)
    }

    /// For a send-only connection: resolves when it closes (false), or data arrives anyway (true).
    pub fn poll_end(mut self: &Self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let mut byte = [0];
        let mut into = ReadBuf::new(&mut byte);
        ready!(Pin::new(&mut self).poll_read(cx, &mut into))?;
        Poll::Ready(Ok(!into.filled().is_empty()))
    }
}

impl AsyncRead for &Wire {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_read(cx, into)
    }
}

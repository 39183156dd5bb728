//! A peer connection, plain or TLS, that can move to another thread's runtime.

use std::io;
use std::net::TcpStream as StdStream;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::os::loopback::spare_congestion_control;

use super::PeerTiming;

const DRAIN_BYTES: usize = 16 << 10;

pub(super) enum PeerStream {
    Plain(Socket),
    Tls(Box<TlsStream<Socket>>),
}

/// A socket that can leave one runtime and join another without TLS noticing.
pub(super) enum Socket {
    Here(TcpStream),
    Away(Option<StdStream>),
}

/// A connection on its way to another thread.
pub(super) struct Parked(PeerStream);

/// The interval of TCP keepalive probes.
const KEEPALIVE: Duration = Duration::from_secs(1);

pub(super) fn set_options(stream: &TcpStream, timing: &PeerTiming) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    if let Ok(peer) = stream.peer_addr() {
        spare_congestion_control(&socket, peer.ip());
    }
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE);
    socket.set_tcp_keepalive(&keepalive)?;
    // This also counts the time in which a busy peer reads nothing.
    socket.set_tcp_user_timeout(Some(timing.stalled))
}

/// Whether the peer's host has acknowledged neither data nor keepalives for `limit`. Its kernel
/// does so however busy the process is.
fn is_host_silent(stream: &TcpStream, limit: Duration) -> bool {
    let Some(info) = crate::os::socket::tcp_info(stream) else {
        return false;
    };
    // While the peer's window is closed, the kernel's probes back off exponentially.
    let is_full = info.tcpi_unacked == 0 && info.tcpi_backoff > 0;
    let silent_ms = info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv);
    !is_full && u128::from(silent_ms) >= limit.as_millis()
}

impl PeerStream {
    /// Whether the other machine has been silent for `limit`.
    pub fn is_host_silent(&mut self, limit: Duration) -> bool {
        matches!(self.socket(), Socket::Here(stream) if is_host_silent(stream, limit))
    }

    /// Whether the other end has closed a connection on which it has nothing to send.
    pub fn has_ended(&mut self) -> bool {
        let is_quiet = |it: &TcpStream| {
            (it.try_read(&mut [0])).is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock)
        };
        !matches!(self.socket(), Socket::Here(stream) if is_quiet(stream))
    }

    fn socket(&mut self) -> &mut Socket {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(tls) => tls.get_mut().0,
        }
    }

    /// Leaves TLS without closing the socket. Neither side may have sent anything that is still unread.
    pub fn into_socket(mut self) -> io::Result<TcpStream> {
        match std::mem::replace(self.socket(), Socket::Away(None)) {
            Socket::Here(stream) => Ok(stream),
            Socket::Away(_) => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// Deregisters the socket from this thread's runtime.
    pub fn park(mut self) -> io::Result<Parked> {
        if let Socket::Here(stream) = std::mem::replace(self.socket(), Socket::Away(None)) {
            *self.socket() = Socket::Away(Some(stream.into_std()?));
        }
        Ok(Parked(self))
    }

    /// Shuts down and drains the socket. Closing with unread data sends a reset, which can discard
    /// the last bytes sent.
    pub async fn close_gracefully(mut self, limit: Duration) {
        let drain = async {
            self.shutdown().await?;
            let mut waste = vec![0; DRAIN_BYTES];
            while self.read(&mut waste).await? > 0 {}
            io::Result::Ok(())
        };
        let _ = tokio::time::timeout(limit, drain).await;
    }
}

impl Parked {
    /// Registers the socket with this thread's runtime.
    pub fn resume(mut self) -> io::Result<PeerStream> {
        if let Socket::Away(stream) = self.0.socket() {
            let stream = stream.take().ok_or(io::ErrorKind::NotConnected)?;
            *self.0.socket() = Socket::Here(TcpStream::from_std(stream)?);
        }
        Ok(self.0)
    }
}

type PollIo<T> = Poll<io::Result<T>>;

impl Socket {
    pub fn here(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        match self {
            Self::Here(stream) => Ok(Pin::new(stream)),
            Self::Away(_) => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context, into: &mut ReadBuf) -> PollIo<()> {
        self.here()?.poll_read(cx, into)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context, bytes: &[u8]) -> PollIo<usize> {
        self.here()?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context) -> PollIo<()> {
        self.here()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context) -> PollIo<()> {
        self.here()?.poll_shutdown(cx)
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context, into: &mut ReadBuf) -> PollIo<()> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, into),
        }
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context, bytes: &[u8]) -> PollIo<usize> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context) -> PollIo<()> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context) -> PollIo<()> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

//! Encrypts and decrypts one client's traffic, after the handshake.

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::ServerConnection;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::TcpStream;

/// The TLS layer of a connection. Only its thread uses it: the connection's task reads, and any
/// task may write.
pub struct TlsLayer(RefCell<Box<ServerConnection>>);

/// Adapts the socket to `rustls` for reading. After a short read, tokio knows that the socket is
/// empty without another system call.
struct Incoming<'a, 'b>(&'a mut OwnedReadHalf, &'a mut Context<'b>);

impl Read for Incoming<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut into = ReadBuf::new(into);
        match Pin::new(&mut *self.0).poll_read(self.1, &mut into) {
            Poll::Ready(read) => read.map(|()| into.filled().len()),
            Poll::Pending => Err(ErrorKind::WouldBlock.into()),
        }
    }
}

/// Adapts the socket to `rustls` for writing.
struct Outgoing<'a>(&'a TcpStream);

impl Write for Outgoing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TlsLayer {
    pub fn new(tls: Box<ServerConnection>) -> Self {
        Self(RefCell::new(tls))
    }

    pub fn into_inner(self) -> Box<ServerConnection> {
        self.0.into_inner()
    }

    /// Like a socket read: zero bytes mean the end of the input.
    pub fn poll_read(
        &self,
        socket: &mut OwnedReadHalf,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.read(&mut Incoming(socket, cx), into.initialize_unfilled()) {
            Ok(bytes) => {
                into.advance(bytes);
                Poll::Ready(Ok(()))
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
            Err(error) => {
                // Send the alert, if the socket accepts it.
                let _ = self.resume_send(socket.as_ref());
                Poll::Ready(Err(error))
            }
        }
    }

    /// Like a non-blocking read from `socket`.
    pub fn read(&self, socket: &mut dyn Read, into: &mut [u8]) -> io::Result<usize> {
        let mut tls = self.0.borrow_mut();
        loop {
            match tls.reader().read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // Many clients close without sending close_notify.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            tls.read_tls(socket)?;
            (tls.process_new_packets()).map_err(|it| io::Error::new(ErrorKind::InvalidData, it))?;
        }
    }

    /// Like a socket write, but accepted bytes may still be buffered: see [`TlsLayer::is_sending`].
    pub fn write(&self, socket: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut tls = self.0.borrow_mut();
        send_records(&mut tls, socket)?;
        let taken = tls.writer().write_vectored(slices)?;
        match send_records(&mut tls, socket) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(taken),
        }
    }

    /// Whether records are buffered.
    pub fn is_sending(&self) -> bool {
        self.0.borrow().wants_write()
    }

    /// Sends buffered records.
    pub fn resume_send(&self, socket: &TcpStream) -> io::Result<()> {
        send_records(&mut self.0.borrow_mut(), socket)
    }

    /// Sends close_notify, so that the client does not see a truncated stream.
    pub fn close_notify(&self, socket: &TcpStream) {
        let mut tls = self.0.borrow_mut();
        tls.send_close_notify();
        // Best effort.
        let _ = send_records(&mut tls, socket);
    }
}

fn send_records(tls: &mut ServerConnection, socket: &TcpStream) -> io::Result<()> {
    while tls.wants_write() {
        if tls.write_tls(&mut Outgoing(socket))? == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
    }
    Ok(())
}

//! Socket calls that the standard library lacks.

use std::io;
use std::net::TcpListener;

use socket2::SockRef;

/// Starts listening on a reserved socket.
///
/// # Errors
/// Another process has started listening on its port.
pub fn listen(socket: &TcpListener, backlog: u32) -> io::Result<()> {
    SockRef::from(socket).listen(backlog.min(i32::MAX as u32) as i32)
}

//! Socket calls that the standard library lacks.

use std::io;
use std::mem::MaybeUninit;
use std::net::TcpListener;
use std::os::fd::{AsFd, AsRawFd};

use socket2::SockRef;

/// The kernel's default limit for a socket's send buffer, and the least that is left of it.
const UNSENT_BYTES_MAX: u64 = 4 << 20;
const UNSENT_BYTES_MIN: u64 = 128 << 10;

/// Starts listening on a reserved socket.
///
/// # Errors
/// Another process has started listening on its port.
pub fn listen(socket: &TcpListener, backlog: u32) -> io::Result<()> {
    SockRef::from(socket).listen(backlog.min(i32::MAX as u32) as i32)
}

/// `None` if it is not a TCP socket.
pub fn tcp_info(socket: &impl AsFd) -> Option<libc::tcp_info> {
    let mut info = MaybeUninit::<libc::tcp_info>::zeroed();
    let mut bytes = size_of::<libc::tcp_info>() as libc::socklen_t;
    let (socket, at) = (socket.as_fd().as_raw_fd(), info.as_mut_ptr().cast());
    // SAFETY: `at` is valid for writing `bytes` bytes, and all zeros is a valid `tcp_info`.
    unsafe {
        let done = libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, at, &mut bytes);
        (done == 0).then(|| info.assume_init())
    }
}

/// Asks the kernel, because the runtime's view is out of date after a long turn.
pub fn is_writable(socket: &impl AsFd) -> bool {
    let mut entry = libc::pollfd {
        fd: socket.as_fd().as_raw_fd(),
        events: libc::POLLOUT,
        revents: 0,
    };
    // SAFETY: `entry` is one valid element.
    unsafe { libc::poll(&mut entry, 1, 0) == 1 && entry.revents & libc::POLLOUT != 0 }
}

/// Limits what the kernel buffers beyond the data in flight, so throughput does not depend on it.
pub fn limit_unsent(socket: &impl AsFd, bytes: u64) {
    if bytes < UNSENT_BYTES_MAX {
        let _ = SockRef::from(socket).set_tcp_notsent_lowat(bytes.max(UNSENT_BYTES_MIN) as u32);
    }
}

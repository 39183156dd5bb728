//! Reports the node's state to systemd, if it was started by a unit with `Type=notify`.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{channel, RecvTimeoutError, Sender};
use std::time::Duration;

/// The node answers clients, if only with LOADING. After a restart in a cluster, it has caught up.
pub const STARTED: &str = "READY=1";
pub const STOPS: &str = "STOPPING=1";

const EXTEND: &str = "EXTEND_TIMEOUT_USEC=60000000";
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps systemd from timing out the start or the stop, until it is dropped.
pub struct ExtendedTimeout {
    _alive: Sender<()>,
}

impl ExtendedTimeout {
    /// Uses a thread, because the main one blocks while it loads the data.
    pub fn begin() -> Self {
        let (alive, dropped) = channel();
        if std::env::var_os("NOTIFY_SOCKET").is_some() {
            std::thread::spawn(move || {
                while dropped.recv_timeout(EXTEND_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    notify(EXTEND);
                }
            });
        }
        Self { _alive: alive }
    }
}

pub fn notify(state: &str) {
    let Some(place) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    if let Err(error) = send(place.as_encoded_bytes(), state) {
        tracing::warn!(state, %error, "cannot notify systemd");
    }
}

/// `place` is a path, or `@` and an abstract socket name.
fn send(place: &[u8], state: &str) -> io::Result<()> {
    let address = match place.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(place))?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_is_notified_by_path_and_by_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("ringfort-test-{}", std::process::id());
        let named = SocketAddr::from_abstract_name(&name).unwrap();
        for (socket, place) in [
            (
                UnixDatagram::bind(&path),
                path.to_str().unwrap().to_string(),
            ),
            (UnixDatagram::bind_addr(&named), format!("@{name}")),
        ] {
            send(place.as_bytes(), STARTED).unwrap();
            let mut heard = [0; 32];
            let length = socket.unwrap().recv(&mut heard).unwrap();
            assert_eq!(&heard[..length], b"READY=1");
        }
        assert!(send(b"/nowhere/x", STOPS).is_err());
    }
}

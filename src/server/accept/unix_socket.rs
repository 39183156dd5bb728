//! The Unix socket (`unixsocket`). Its clients are served like those of the plain port.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::UnixListener;
use tokio::task::JoinHandle;

use ringfort_node::os::open_files::leaves_enough;
use ringfort_node::Shared;

use super::listener::{back_off, TOO_MANY};
use crate::arrival::{default_session, Arrival, ArrivalSender, NewClient};

/// A listening socket. Its file is removed when it is dropped.
pub struct UnixSocket {
    socket: Socket,
    path: PathBuf,
}

impl UnixSocket {
    /// Listens at `path`, replacing a socket file that a dead process left there. `mode` 0 leaves
    /// the permissions to the umask.
    ///
    /// # Errors
    /// The file cannot be created, is not a socket, or belongs to a running server.
    pub fn bind(path: &Path, mode: u32, backlog: u32) -> io::Result<Self> {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
        let is_refused = |error: io::Error| error.kind() == ErrorKind::ConnectionRefused;
        if is_socket && UnixStream::connect(path).is_err_and(is_refused) {
            fs::remove_file(path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(path)?)?;
        let bound = Self {
            socket,
            path: path.to_path_buf(),
        };
        // Before listening, so that no client connects under the permissions of the umask.
        if mode != 0 {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        bound.socket.set_nonblocking(true)?;
        bound.socket.listen(backlog.min(i32::MAX as u32) as i32)?;
        Ok(bound)
    }

    /// Accepts clients on the current runtime until the task is aborted.
    ///
    /// # Errors
    /// The socket cannot be registered with the runtime.
    pub fn accept(
        self,
        shared: &Arc<Shared>,
        workers: &[ArrivalSender],
    ) -> io::Result<JoinHandle<()>> {
        let listener = UnixListener::from_std(OwnedFd::from(self.socket.try_clone()?).into())?;
        let (shared, workers) = (shared.clone(), workers.to_vec());
        Ok(tokio::spawn(async move {
            for worker in workers.iter().cycle() {
                let Ok(place) = worker.reserve().await else {
                    return; // The node is shutting down.
                };
                let accepted = listener.accept().await;
                match accepted.and_then(|(stream, _)| stream.into_std()) {
                    Ok(stream) => {
                        if let Some(arrival) = self.admit(stream, &shared) {
                            place.send(arrival);
                        }
                    }
                    Err(error) => back_off(&error).await,
                }
            }
        }))
    }

    fn admit(&self, mut stream: UnixStream, shared: &Arc<Shared>) -> Option<Arrival> {
        let Some(permit) = shared
            .connection_permit()
            .filter(|_| leaves_enough(&stream))
        else {
            shared.stats.workers()[0].connections_rejected.add(1);
            // Best effort: the client may be gone.
            let _ = stream.write(TOO_MANY);
            return None;
        };
        // The form in which Redis shows such a client.
        let path = std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone());
        let address = format!("{}:0", path.display());
        let session = default_session(shared, address.clone(), address);
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        Some(NewClient::unix(stream, loopback, permit, session))
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // The next start replaces a file that is left over.
        let _ = fs::remove_file(&self.path);
    }
}

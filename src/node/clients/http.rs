//! HTTP clients, and their way to the workers. Knows no HTTP.

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use ringfort_commands::acl::User;

use super::{ConnectionPermit, CountGuard};

/// The sender of commands over HTTP.
#[derive(Clone, Debug)]
pub struct HttpClient {
    pub user: Arc<User>,
    pub database: u16,
    pub from: SocketAddr,
}

/// The `maxclients` slot of an HTTP connection. Its connection to a worker shares the slot.
pub struct HttpPermit {
    pub(crate) permit: ConnectionPermit,
    pub(crate) _connected: CountGuard,
}

/// Opens a client's in-process connection, which speaks RESP2.
pub type ClientOpener =
    Box<dyn Fn(&HttpClient, ConnectionPermit) -> io::Result<UnixStream> + Send + Sync>;

#[derive(Default)]
pub struct HttpBridge {
    /// Set when the node starts serving.
    pub(crate) opener: OnceLock<ClientOpener>,
    /// The running workers, which `handle::bridge` knows as `SharedWorker`s.
    pub(crate) workers: RwLock<Vec<Arc<dyn Any + Send + Sync>>>,
    /// HTTP connections that hold a slot.
    pub(crate) connected: Arc<AtomicUsize>,
}

impl HttpBridge {
    /// Starts accepting HTTP clients.
    pub fn open(&self, opener: ClientOpener) {
        let _ = self.opener.set(opener);
    }

    pub(crate) fn connected(&self) -> usize {
        self.connected.load(Relaxed)
    }

    /// See [`crate::NodeHandle::open_client`].
    pub(crate) fn connect(
        &self,
        client: &HttpClient,
        permit: &HttpPermit,
    ) -> io::Result<UnixStream> {
        match self.opener.get() {
            Some(open) => open(client, permit.permit.clone()),
            None => Err(io::Error::other("this node does not serve yet")),
        }
    }

    pub fn add(&self, worker: Arc<dyn Any + Send + Sync>) {
        let workers = self.workers.write();
        workers.unwrap_or_else(PoisonError::into_inner).push(worker);
    }

    /// When this returns, no HTTP thread uses the worker.
    pub fn remove<W>(&self, worker: &Arc<W>) {
        let workers = self.workers.write();
        let mut workers = workers.unwrap_or_else(PoisonError::into_inner);
        workers.retain(|known| !std::ptr::addr_eq(Arc::as_ptr(known), Arc::as_ptr(worker)));
    }
}

//! Accepts HTTP connections and serves each in a task: PROXY header, TLS, requests, close.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::http::header::{HeaderValue, CONNECTION};
use axum::Router;
use hyper::body::Body;
use hyper::server::conn::http1;
use hyper::service::{service_fn, Service};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use ringfort_node::clients::proxy_protocol::client_address;
use ringfort_node::metrics::report::ServingState;
use ringfort_node::os::open_files::leaves_enough;
use ringfort_node::tls::ClientCertificates;
use ringfort_node::NodeHandle;

use super::admission::{ConnectionEntry, ConnectionTable, DescriptorPool};
use super::guard::{GuardedStream, HttpCaller, HEAD_BYTES_MAX};

/// Backoff after a failed accept, such as when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long the rest of a refused request is read and discarded.
const LINGER: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection.
const HANDSHAKE_RECORD: u8 = 22;
/// The response to plain HTTP on the HTTPS port.
const NOT_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
     content-type: text/plain\r\n\
     content-length: 39\r\n\
     connection: close\r\n\
     \r\n\
     this port requires HTTPS; use https://\n";

/// State shared by the connections of one listener.
pub struct HttpEndpoint {
    pub node: Arc<dyn NodeHandle>,
    pub router: Router,
    pub connections: Arc<ConnectionTable>,
    /// `None` for plain HTTP.
    pub certificates: Option<Arc<ClientCertificates>>,
    /// How long a client may take to send a request, or to read a part of the response.
    pub client_timeout: Duration,
}

impl HttpEndpoint {
    /// Serves until the runtime ends.
    pub async fn accept(self, listener: TcpListener) {
        let endpoint = Arc::new(self);
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let pool = match leaves_enough(&stream) {
                true => DescriptorPool::Shared,
                false => DescriptorPool::Reserved,
            };
            let maxclients = endpoint.node.settings().live().maxclients;
            let (entry, has_evicted) = endpoint.connections.admit(pool, maxclients as usize);
            let (endpoint, eviction) = (endpoint.clone(), entry.eviction());
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = eviction.notified() => {}
                    // An error concerns this connection only.
                    _ = endpoint.serve(stream, peer, entry) => {}
                }
            });
            if has_evicted {
                // The evicted connection closes, and new ones read their requests, before the next is accepted.
                tokio::task::yield_now().await;
            }
        }
    }

    async fn serve(
        &self,
        mut stream: TcpStream,
        peer: SocketAddr,
        entry: ConnectionEntry,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        if let Some(memory) = self.node.reply_memory() {
            memory.limit_socket(&stream, self.connections.possible_clients());
        }
        let address = client_address(self.node.settings(), &mut stream, peer);
        let address = timeout(self.client_timeout, address).await??;
        let caller = HttpCaller::new(address, entry);
        let mut stream = GuardedStream::new(stream, caller.clone(), self.client_timeout);
        match &self.certificates {
            None => self.serve_requests(&mut stream, &caller).await,
            Some(_) if stream.first_byte().await? != HANDSHAKE_RECORD => {
                stream.write_all(NOT_TLS).await?;
            }
            Some(certificates) => {
                let acceptor = TlsAcceptor::from(certificates.config());
                // Boxed, so that plain connections do not carry the state of TLS.
                let tls = Box::new(Box::pin(acceptor.accept(&mut stream)).await?);
                caller.showed(certificates.users_named_by(tls.get_ref().1));
                self.serve_requests(tls, &caller).await;
            }
        }
        // Closing a socket with unread input resets the connection, and a client that is still sending would miss its 413 or 503.
        stream.shutdown().await?;
        timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await??;
        Ok(())
    }

    async fn serve_requests(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        caller: &HttpCaller,
    ) {
        let router = TowerToHyperService::new(self.router.clone());
        let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
            request.extensions_mut().insert(ConnectInfo(caller.clone()));
            let response = router.call(request);
            async move {
                let mut response = response.await?;
                // The client's next attempt must not use this connection: a new one may reach another node.
                if response.status().is_server_error()
                    && self.node.state() == ServingState::Stopping
                {
                    let close = HeaderValue::from_static("close");
                    response.headers_mut().insert(CONNECTION, close);
                }
                caller.responds(&*self.node, response.body().size_hint().lower());
                Ok::<_, Infallible>(response)
            }
        });
        // A client on a reserved descriptor gets 503 for keys and commands, and must reconnect to get another one.
        let connection = http1::Builder::new()
            .keep_alive(!caller.is_on_reserved_descriptor())
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = connection.await {
            tracing::trace!(%error, "HTTP connection closed");
        }
    }
}

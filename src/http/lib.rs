//! The HTTP server: health, readiness, metrics and the admin API. Runs on its own thread.

#![forbid(unsafe_code)]

mod admission;
mod connections;
mod guard;
mod line;
mod metrics;
mod page;
mod rest;
mod room;
mod series;
mod stalled_readers;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use axum::extract::State as Shared;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, VARY};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::Router;
use tokio::sync::watch;

use admission::ConnectionTable;
use connections::HttpEndpoint;
pub use ringfort_node::api;
use ringfort_node::tls::ClientCertificates;
use ringfort_node::NodeHandle;
use ringfort_settings::BindAddress;

/// A running HTTP server; stops when dropped.
pub struct AdminServer {
    addresses: Vec<SocketAddr>,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

impl AdminServer {
    /// Serves on these sockets until the server is dropped.
    pub fn start(listeners: Vec<TcpListener>, node: Arc<dyn NodeHandle>) -> io::Result<Self> {
        Self::start_with(listeners, None, node)
    }

    /// Like `start`, but serves HTTPS on the listeners that come with certificates.
    pub fn start_with(
        listeners: Vec<TcpListener>,
        secure: Option<(Vec<TcpListener>, Arc<ClientCertificates>)>,
        node: Arc<dyn NodeHandle>,
    ) -> io::Result<Self> {
        let secured = secure.iter().flat_map(|(listeners, _)| listeners);
        let addresses = listeners
            .iter()
            .chain(secured)
            .map(TcpListener::local_addr)
            .collect::<io::Result<Vec<_>>>()?;
        let secured = secure.iter().flat_map(|(listeners, _)| listeners);
        for listener in listeners.iter().chain(secured) {
            listener.set_nonblocking(true)?;
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (stop, stopped) = watch::channel(false);
        let thread = std::thread::Builder::new()
            .name("http".into())
            .spawn(move || runtime.block_on(serve(listeners, secure, node, stopped)))?;
        Ok(Self {
            addresses,
            stop,
            thread: Some(thread),
        })
    }

    /// The bound addresses.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }
}

impl Drop for AdminServer {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            // A panic in that thread has already been reported.
            let _ = thread.join();
        }
    }
}

/// Opens a socket for each address; one marked as optional may fail.
pub fn bind(addresses: &[BindAddress], port: u16) -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for address in addresses {
        let socket = SocketAddr::new(address.ip, port);
        match TcpListener::bind(socket) {
            Ok(listener) => listeners.push(listener),
            Err(error) if address.optional => {
                tracing::info!(%socket, %error, "skipping an optional HTTP address");
            }
            Err(error) => {
                let text = format!("cannot listen for HTTP on {socket}: {error}");
                return Err(io::Error::new(error.kind(), text));
            }
        }
    }
    Ok(listeners)
}

async fn serve(
    listeners: Vec<TcpListener>,
    secure: Option<(Vec<TcpListener>, Arc<ClientCertificates>)>,
    node: Arc<dyn NodeHandle>,
    mut stopped: watch::Receiver<bool>,
) {
    let plain = listeners.into_iter().map(|listener| (listener, None));
    let secure = secure.into_iter().flat_map(|(listeners, certificates)| {
        let listeners = listeners.into_iter();
        listeners.map(move |listener| (listener, Some(certificates.clone())))
    });
    let connections = Arc::new(ConnectionTable::default());
    let router = router(node.clone());
    for (listener, certificates) in plain.chain(secure) {
        let endpoint = HttpEndpoint {
            node: node.clone(),
            router: router.clone(),
            connections: connections.clone(),
            certificates,
            client_timeout: guard::CLIENT_TIMEOUT,
        };
        match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => drop(tokio::spawn(endpoint.accept(listener))),
            Err(error) => tracing::error!(%error, "cannot serve an HTTP socket"),
        }
    }
    // An error means that the server was dropped, which also means stop. All tasks end with the
    // runtime.
    let _ = stopped.wait_for(|stop| *stop).await;
}

fn router(node: Arc<dyn NodeHandle>) -> Router {
    let metrics_guard = from_fn_with_state(node.clone(), rest::guard_metrics);
    Router::new()
        .route("/", get(index))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics_page).route_layer(metrics_guard))
        .merge(rest::command_routes(&node))
        .method_not_allowed_fallback(rest::wrong_method)
        .merge(rest::routes_of(&node))
        .merge(page::files())
        .fallback(rest::elsewhere)
        .layer(from_fn(page::guard))
        .with_state(node)
}

async fn index(headers: HeaderMap) -> Response {
    if let Some(page) = page::page_for(&headers) {
        return page;
    }
    let probes = "/healthz                    liveness probe
/readyz                     readiness probe: the node serves reads and writes
/readyz?caught-up           the same, and it has caught up after a restart
/metrics                    Prometheus metrics
";
    let text = format!("ringfort\n\n{probes}{}", rest::INDEX);
    ([(VARY, "accept")], text).into_response()
}

async fn healthz() -> impl IntoResponse {
    ([(CACHE_CONTROL, "no-store")], "ok\n")
}

/// `caught-up` is a parameter and not a route, so that the same probe works with older versions.
async fn readyz(Shared(node): Shared<Arc<dyn NodeHandle>>, uri: Uri) -> Response {
    let mut answer = node.ready_answer();
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let must_be_caught_up = parameters.any(|it| it.split('=').next() == Some("caught-up"));
    if answer.is_ready && must_be_caught_up && node.is_catching_up() {
        answer.is_ready = false;
        answer.text =
            "catching up after a restart: this node serves, but no other may stop yet".into();
    }
    let status = match answer.is_ready {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    let text = answer.text + "\n";
    (status, [(CACHE_CONTROL, "no-store")], text).into_response()
}

async fn metrics_page(Shared(node): Shared<Arc<dyn NodeHandle>>, headers: HeaderMap) -> Response {
    let content_type = metrics::content_type(headers.get(ACCEPT).map(|value| value.as_bytes()));
    match metrics::page(node.report(), node.console_report(), node.settings()) {
        Ok(page) => {
            let page = match content_type.starts_with("text/plain") {
                true => metrics::older_format(&page),
                false => page,
            };
            ([(CONTENT_TYPE, content_type)], page).into_response()
        }
        Err(error) => {
            tracing::error!(%error, "cannot render the metrics page");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

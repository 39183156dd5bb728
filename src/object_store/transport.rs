//! The HTTP client under `object_store`: TLS roots, proxy, timeouts and retries. Every call blocks the calling thread.
//!
//! Retries happen here and not in `object_store`, which has one policy for everything: a throttled request must be repeated for
//! long, while a mistyped endpoint or an absent metadata service must be reported at once.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use ringfort_backup::Permits;
use ureq::config::ConfigBuilder;
use ureq::http::header::{CONTENT_LENGTH, ETAG, RETRY_AFTER};
use ureq::http::uri::InvalidUri;
use ureq::http::{HeaderValue, Method, Request, Response, StatusCode};
use ureq::typestate::AgentScope;
use ureq::Agent;

use super::agents::{host_and_port, Agents, Route};
use super::bucket::{with_empty_segments_named, EMPTY_SEGMENT};
use super::environment::Environment;
use super::failure::RequestFailure;
use super::s3::former_url::FormerUrl;
use super::signer::RequestSigner;
use crate::ca_roots::system_roots_and;

/// Minimum number of attempts for a failing request.
const ATTEMPTS_MIN: u32 = 3;
/// How long to keep retrying a server that has responded before.
const OUTAGE_MAX: Duration = Duration::from_secs(if cfg!(test) { 3 } else { 90 });
/// The same for one that has never answered, whose address is probably wrong.
const SILENCE_MAX: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 3 });
/// The retry backoff doubles from the minimum up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(if cfg!(test) { 2 } else { 200 });
const BACKOFF_MAX: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 5000 });
/// Requests in flight, over all transfers of one store.
const CONNECTIONS_MAX: usize = 48;
/// No object of a backup is longer: a log file ends after 8 MB, but its last entry may be a gigabyte.
const OBJECT_BYTES_MAX: u64 = 4 << 30;

/// Sends requests to one service. Clones share connections and the retry state.
#[derive(Clone)]
pub(super) struct HttpTransport {
    agents: Agents,
    pub former_url: Option<Arc<FormerUrl>>,
    /// Why HTTPS is unavailable. Reported only when a request needs it.
    tls_error: Option<String>,
    signer: Option<Arc<RequestSigner>>,
    health: Arc<ServiceHealth>,
}

struct ServiceHealth {
    has_answered: AtomicBool,
    /// The first failure since the last success. Requests that start during an outage do not each wait for all of [`OUTAGE_MAX`].
    failing_since: Mutex<Option<Instant>>,
    connections: Permits,
}

impl Default for ServiceHealth {
    fn default() -> Self {
        Self {
            has_answered: AtomicBool::new(false),
            failing_since: Mutex::default(),
            connections: Permits::new(CONNECTIONS_MAX),
        }
    }
}

/// For `object_store`, whose own retries would need the timer of a runtime.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    }
}

impl HttpTransport {
    /// For a store or a token service. Trusts the system's CAs and those in the files that `ca_variables` and `SSL_CERT_FILE` name.
    pub fn remote(env: &Environment, ca_variables: &[&str]) -> Self {
        let config = || {
            Agent::config_builder()
                .timeout_connect(Some(Duration::from_secs(10)))
                .timeout_per_read(Some(Duration::from_secs(30)))
                .timeout_per_write(Some(Duration::from_secs(30)))
                .timeout_global(Some(Duration::from_secs(300)))
        };
        Self::new(config, env, env, ca_variables)
    }

    /// For a metadata service on this host, which no proxy can reach and which may be absent.
    pub fn metadata(env: &Environment, ca_variables: &[&str]) -> Self {
        let config = || {
            Agent::config_builder()
                .timeout_connect(Some(Duration::from_secs(2)))
                .timeout_global(Some(Duration::from_secs(10)))
        };
        Self::new(config, env, &Environment::of([]), ca_variables)
    }

    fn new(
        config: impl Fn() -> ConfigBuilder<AgentScope>,
        env: &Environment,
        proxies: &Environment,
        ca_variables: &[&str],
    ) -> Self {
        let files = env.files(&[ca_variables, &["SSL_CERT_FILE"]].concat());
        let tls = system_roots_and(&files);
        let config = || {
            let config = config()
                .http_status_as_error(false)
                .max_redirects(0)
                .max_idle_connections(CONNECTIONS_MAX)
                .max_idle_connections_per_host(CONNECTIONS_MAX)
                .user_agent(concat!("ringfort/", env!("CARGO_PKG_VERSION")));
            match &tls {
                Ok(tls) => config.tls_config(tls.clone()),
                Err(_) => config,
            }
        };
        Self {
            agents: Agents::new(config, proxies),
            former_url: None,
            tls_error: tls.err(),
            signer: None,
            health: Arc::default(),
        }
    }

    /// The same client for the store itself, which gets signed requests.
    pub fn signing_with(&self, signer: RequestSigner) -> Self {
        Self {
            signer: Some(Arc::new(signer)),
            health: Arc::default(),
            ..self.clone()
        }
    }

    /// Signs and sends a request. Any status other than success is a failure.
    pub async fn execute(
        &self,
        mut request: Request<Bytes>,
    ) -> Result<Response<Vec<u8>>, RequestFailure> {
        if let Some(former_url) = &self.former_url {
            former_url.redirect(self, &mut request).await?;
        }
        self.sign_and_send(request).await
    }

    pub async fn sign_and_send(
        &self,
        mut request: Request<Bytes>,
    ) -> Result<Response<Vec<u8>>, RequestFailure> {
        if let Some(signer) = &self.signer {
            request = signer.sign(request).await?;
        }
        self.send(&request)
    }

    /// Sends a request as it is. All of ours are idempotent, so any of them may be repeated.
    pub fn send(&self, request: &Request<Bytes>) -> Result<Response<Vec<u8>>, RequestFailure> {
        let uri = request.uri();
        #[cfg(test)]
        assert_eq!(uri.host(), Some("127.0.0.1"), "tests talk only to loopback");
        let mut address = host_and_port(uri);
        let route = self.agents.route(uri).map_err(RequestFailure::new)?;
        if let Some(proxy) = &route.proxy {
            address = format!(
                "{address} through the proxy {}:{}",
                proxy.host(),
                proxy.port()
            );
        }
        if let (Some("https"), Some(error)) = (uri.scheme_str(), &self.tls_error) {
            return Err(RequestFailure::new(error));
        }
        let server = match self.signer {
            Some(_) => "the object store",
            None => &address,
        };
        let (started, mut backoff, mut attempts) = (Instant::now(), BACKOFF_MIN, 0);
        loop {
            attempts += 1;
            let mut pause = backoff.mul_f64(jitter());
            let (failure, is_transient) = match self.attempt(route, request) {
                Ok(response) if response.status().is_success() => {
                    self.health.end_outage();
                    return Ok(response);
                }
                Ok(response) => {
                    pause = pause.max(retry_after(&response));
                    let failure = RequestFailure::of_response(server, &response);
                    let is_transient = is_transient(&failure);
                    (failure, is_transient)
                }
                Err(error) => connection_failure(&address, &error),
            };
            if !is_transient {
                self.health.end_outage();
                return Err(failure);
            }
            if self.health.has_failed_too_long(started) && attempts >= ATTEMPTS_MIN {
                return Err(failure);
            }
            std::thread::sleep(pause);
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    fn attempt(
        &self,
        route: &Route,
        request: &Request<Bytes>,
    ) -> Result<Response<Vec<u8>>, ureq::Error> {
        let _permit = self.health.connections.acquire();
        let (mut head, body) = request.clone().into_parts();
        head.headers.remove(CONTENT_LENGTH);
        route.address(&mut head)?;
        let response = match head.method {
            Method::PUT | Method::POST => route.agent.run(Request::from_parts(head, &body[..]))?,
            _ => route.agent.run(Request::from_parts(head, ()))?,
        };
        self.health.has_answered.store(true, Relaxed);
        let (head, body) = response.into_parts();
        let body = body.into_with_config().limit(OBJECT_BYTES_MAX);
        Ok(Response::from_parts(head, body.read_to_vec()?))
    }

    async fn call_for_library(&self, request: HttpRequest) -> Result<HttpResponse, RequestFailure> {
        let (mut head, body) = request.into_parts();
        let body = body.collect().await;
        let body = body.map_err(|error| RequestFailure::inside(&error))?;
        let uri = head.uri.clone();
        let real_uri = uri.to_string().replace(EMPTY_SEGMENT, "").parse();
        head.uri = real_uri.map_err(|error: InvalidUri| RequestFailure::inside(&error))?;
        let response = self.execute(Request::from_parts(head, body.to_bytes()));
        let (mut head, mut body) = response.await?.into_parts();
        // Only a listing has a prefix in its query.
        if uri.query().is_some_and(|it| it.contains(EMPTY_SEGMENT)) {
            body = with_empty_segments_named(&String::from_utf8_lossy(&body)).into();
        }
        // `object_store` panics if it cannot match a key that a bulk deletion refused, so such
        // responses are not passed to it.
        if uri.query() == Some("delete") && String::from_utf8_lossy(&body).contains("<Error>") {
            return Err(RequestFailure::new("some objects were not removed"));
        }
        // It also puts these two responses of the EC2 metadata service into a header and a URL unchecked.
        let path = uri.path();
        let is_imds = path.ends_with("/latest/api/token") || path.ends_with("-credentials/");
        if is_imds && self.signer.is_none() {
            body = body.trim_ascii().to_vec();
            let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"+=,.@_-/".contains(byte);
            if !body.iter().all(is_allowed) {
                return Err(RequestFailure::new("the response is not that of EC2"));
            }
        }
        // It insists on headers that a proxy may drop, and whose values do not matter to a backup.
        head.headers.insert(CONTENT_LENGTH, body.len().into());
        let etag = head.headers.entry(ETAG);
        etag.or_insert(HeaderValue::from_static("\"\""));
        Ok(Response::from_parts(head, body.into()))
    }
}

impl ServiceHealth {
    fn end_outage(&self) {
        let since = self.failing_since.lock();
        *since.unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Records a failure of a request that has started at this time.
    fn has_failed_too_long(&self, started: Instant) -> bool {
        let since = self.failing_since.lock();
        let mut since = since.unwrap_or_else(PoisonError::into_inner);
        let began = started.min(*since.get_or_insert_with(Instant::now));
        let limit = match self.has_answered.load(Relaxed) {
            true => OUTAGE_MAX,
            false => SILENCE_MAX,
        };
        let is_too_long = began.elapsed() > limit;
        if is_too_long {
            // Record the earlier start, so that later requests give up too.
            *since = Some(began);
        }
        is_too_long
    }
}

pub(super) fn is_transient(failure: &RequestFailure) -> bool {
    // S3 and STS report some of these with status 400 or 409.
    let codes = [
        "BadDigest",
        "IDPCommunicationError",
        "OperationAborted",
        "RequestTimeout",
        "SlowDown",
        "Throttling",
        "ThrottlingException",
    ];
    let status = failure.status.as_ref().map(StatusCode::as_u16);
    matches!(status, Some(408 | 429 | 500 | 502..=504 | 509 | 520..=599))
        || (failure.code.as_deref()).is_some_and(|code| codes.contains(&code))
}

/// Also returns whether another attempt may succeed.
fn connection_failure(address: &str, error: &ureq::Error) -> (RequestFailure, bool) {
    let tls = match error {
        ureq::Error::Rustls(error) => Some(error),
        ureq::Error::Io(error) if error.kind() == ErrorKind::InvalidData => {
            error.get_ref().and_then(|error| error.downcast_ref())
        }
        _ => None,
    };
    if let Some(error @ rustls::Error::InvalidCertificate(_)) = tls {
        let hint = "name a private CA in SSL_CERT_FILE or, for S3, in AWS_CA_BUNDLE";
        let message = format!("{address}: {error}; {hint}");
        return (RequestFailure::new(message), false);
    }
    let is_transient = !matches!(error, ureq::Error::BodyExceedsLimit(_));
    let message = format!("request to {address} failed: {error}");
    (RequestFailure::new(message), is_transient)
}

fn retry_after(response: &Response<Vec<u8>>) -> Duration {
    let header = response.headers().get(RETRY_AFTER);
    let seconds = header.and_then(|value| value.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0)).min(OUTAGE_MAX / ATTEMPTS_MIN)
}

/// From 0.5 to 1, so that requests which were throttled together are not repeated together.
fn jitter() -> f64 {
    0.5 + (RandomState::new().hash_one(0) % 500) as f64 / 1000.0
}

impl fmt::Debug for HttpTransport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("HttpTransport")
    }
}

impl HttpConnector for HttpTransport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for HttpTransport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.call_for_library(request).await;
        response.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

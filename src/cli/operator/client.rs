//! The HTTP client of the admin commands. Tries each address in turn. Responses are untrusted, and
//! limited in size and time.

use std::io::Read;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use base64::Engine;
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::http::{header, Method, Request, Response};
use ureq::{Agent, AsSendBody, Body, Timeout};

use super::failure::CommandFailure;
use super::target::{OperatorTarget, HTTPS};
use super::text::clean;
use ringfort_http::api::{OperatorError, Refusal};

/// The response size limit. 8,192 shards with all their replicas take about 5 MiB.
const ANSWER_BYTES_MAX: u64 = 64 << 20;
const ANSWER_HEADER_BYTES_MAX: usize = 64 << 10;

/// Timeouts by kind of request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    pub(super) connect: Duration,
    /// For a read-only request.
    pub(super) read_only: Duration,
    /// For a request that changes state.
    pub(super) order: Duration,
    /// For a leaderless cluster to elect a leader.
    pub(super) election: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(3),
            read_only: Duration::from_secs(10),
            order: Duration::from_secs(30),
            election: Duration::from_secs(5),
        }
    }
}

/// With several addresses, `status` first tries each with this timeout, so that a frozen node does
/// not delay it.
const STATUS_FIRST_WAIT: Duration = Duration::from_secs(1);
const PAUSE_IN_ELECTION: Duration = Duration::from_millis(500);

/// A parsed response and its raw body.
#[derive(Debug)]
pub(super) struct HttpAnswer<T> {
    pub(super) value: T,
    pub(super) body: String,
}

/// A client for a cluster's admin API.
pub(super) struct OperatorClient {
    agent: Agent,
    addresses: Vec<String>,
    /// The index of the address that responded last.
    current: AtomicUsize,
    authorization: Option<String>,
    user: Option<String>,
    timeouts: Timeouts,
}

/// One request.
struct Ask<'a> {
    method: Method,
    path: &'a str,
    body: Option<String>,
    within: Duration,
}

impl Ask<'_> {
    /// Whether it is safe to retry when the outcome is unknown.
    fn is_read_only(&self) -> bool {
        self.method == Method::GET
    }
}

/// The outcome of one attempt at one address.
enum Attempt {
    Answered(String),
    /// Not executed; try the next node.
    Next(String),
    /// Not executed because there is no leader; retry shortly.
    Leaderless(String),
    Failed(CommandFailure),
}

impl OperatorClient {
    pub(super) fn new(target: &OperatorTarget, timeouts: Timeouts) -> Self {
        let tls = target.tls.clone().unwrap_or_default();
        let config = Agent::config_builder()
            .tls_config(tls)
            .http_status_as_error(false)
            .max_redirects(0)
            // Connect to nodes directly, ignoring HTTP_PROXY.
            .proxy(None)
            // An idle connection may be dead, and a request sent on it would have an unknown
            // outcome.
            .max_idle_connections(0)
            .max_response_header_size(ANSWER_HEADER_BYTES_MAX)
            .timeout_connect(Some(timeouts.connect))
            .user_agent(concat!("ringfort/", env!("CARGO_PKG_VERSION")))
            .accept("application/json")
            .build();
        let is_known = target.password.is_some() || target.user.is_some();
        let authorization = is_known.then(|| {
            let user = target.user.as_deref().unwrap_or("default");
            let password = target.password.as_deref().unwrap_or_default();
            let both = [user.as_bytes(), b":", password].concat();
            format!(
                "Basic {}",
                base64::engine::general_purpose::STANDARD.encode(both)
            )
        });
        Self {
            agent: config.new_agent(),
            addresses: target.addresses.clone(),
            current: AtomicUsize::new(0),
            authorization,
            user: target.user.clone(),
            timeouts,
        }
    }

    /// A client that does not wait for a leader, because its caller polls anyway.
    pub(super) fn for_polling(target: &OperatorTarget) -> Self {
        let timeouts = Timeouts {
            election: Duration::ZERO,
            ..Timeouts::default()
        };
        Self::new(target, timeouts)
    }

    /// Sends a read-only request.
    pub(super) fn get<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<HttpAnswer<T>, CommandFailure> {
        self.ask(&Ask {
            method: Method::GET,
            path,
            body: None,
            within: self.timeouts.read_only,
        })
    }

    pub(super) fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &Value,
    ) -> Result<HttpAnswer<T>, CommandFailure> {
        self.post_within(path, body, self.timeouts.order)
    }

    /// Sends a POST with a custom timeout, for slow operations.
    pub(super) fn post_within<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &Value,
        within: Duration,
    ) -> Result<HttpAnswer<T>, CommandFailure> {
        self.ask(&Ask {
            method: Method::POST,
            path,
            body: Some(body.to_string()),
            within,
        })
    }

    pub(super) fn delete<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<HttpAnswer<T>, CommandFailure> {
        self.ask(&Ask {
            method: Method::DELETE,
            path,
            body: None,
            within: self.timeouts.order,
        })
    }

    /// The addresses as given.
    pub(super) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Sends a POST to this address only.
    pub(super) fn post_at<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        within: Duration,
    ) -> Result<T, CommandFailure> {
        let body = Some("{}".to_string());
        let method = Method::POST;
        let mut answer = Vec::new();
        let mut reader = self.open(
            address,
            &Ask {
                method,
                path,
                body,
                within,
            },
        )?;
        let read = reader
            .by_ref()
            .take(ANSWER_BYTES_MAX)
            .read_to_end(&mut answer);
        let answer = read.map(|_| serde_json::from_slice(&answer));
        match answer {
            Ok(Ok(answer)) => Ok(answer),
            _ => Err(CommandFailure::Unreachable(format!(
                "{address}: the response is not from a ringfort node"
            ))),
        }
    }

    /// Streams a possibly large response from one address.
    pub(super) fn open_at(
        &self,
        address: &str,
        path: &str,
        within: Duration,
    ) -> Result<Box<dyn Read + Send>, CommandFailure> {
        let (method, body) = (Method::GET, None);
        self.open(
            address,
            &Ask {
                method,
                path,
                body,
                within,
            },
        )
    }

    fn open(&self, address: &str, ask: &Ask) -> Result<Box<dyn Read + Send>, CommandFailure> {
        let silent = |error: &ureq::Error| {
            CommandFailure::Unreachable(format!("{address}: {}", cause(error)))
        };
        let answer = self.call(address, ask).map_err(|error| silent(&error))?;
        if answer.status().is_success() {
            return Ok(Box::new(answer.into_body().into_reader()));
        }
        let (status, body) = read(answer).map_err(|error| silent(&error))?;
        Err(match self.judge(address, ask, status, body) {
            Attempt::Failed(failure) => failure,
            Attempt::Next(reason) => CommandFailure::Unreachable(format!("{address}: {reason}")),
            Attempt::Leaderless(reason) => CommandFailure::Unreachable(reason),
            Attempt::Answered(_) => self.senseless(ask, "unexpected success status"),
        })
    }

    fn ask<T: DeserializeOwned>(&self, ask: &Ask) -> Result<HttpAnswer<T>, CommandFailure> {
        let began = Instant::now();
        let mut quick = self.ask_quickly(ask);
        let body = loop {
            match quick
                .take()
                .map_or_else(|| self.ask_all(ask), |body| Ok(Ok(body)))?
            {
                Ok(body) => break body,
                Err(reason) if began.elapsed() + PAUSE_IN_ELECTION > self.timeouts.election => {
                    return Err(CommandFailure::Unreachable(reason));
                }
                Err(_) => std::thread::sleep(PAUSE_IN_ELECTION),
            }
        };
        match serde_json::from_str(&body) {
            Ok(value) => Ok(HttpAnswer { value, body }),
            Err(_) => Err(self.senseless(ask, "the response is not from a ringfort node")),
        }
    }

    /// The state of the cluster, if one of several nodes gives it promptly. Failures are left to the regular attempt.
    fn ask_quickly(&self, ask: &Ask) -> Option<String> {
        let is_status = ask.is_read_only() && ask.path == "/v1/cluster";
        if !is_status || self.addresses.len() < 2 || ask.within <= STATUS_FIRST_WAIT {
            return None;
        }
        let quick = Ask {
            method: Method::GET,
            path: ask.path,
            body: None,
            within: STATUS_FIRST_WAIT,
        };
        self.ask_all(&quick).ok()?.ok()
    }

    /// Tries each address in turn. The inner error means that a node reported no leader.
    fn ask_all(&self, ask: &Ask) -> Result<Result<String, String>, CommandFailure> {
        let first = self.current.load(Relaxed);
        let mut silent = Vec::new();
        let mut leaderless = None;
        for step in 0..self.addresses.len() {
            let at = (first + step) % self.addresses.len();
            let address = &self.addresses[at];
            let attempt = self.attempt(address, ask);
            if !matches!(attempt, Attempt::Next(_)) {
                self.current.store(at, Relaxed);
            }
            match attempt {
                Attempt::Answered(body) => return Ok(Ok(body)),
                Attempt::Failed(failure) => return Err(failure),
                Attempt::Leaderless(reason) => leaderless = Some(reason),
                Attempt::Next(reason) => silent.push(format!("{address}: {reason}")),
            }
        }
        match leaderless {
            Some(reason) => Ok(Err(reason)),
            None => Err(CommandFailure::Unreachable(unreachable(&silent))),
        }
    }

    fn attempt(&self, address: &str, ask: &Ask) -> Attempt {
        match self.send(address, ask) {
            Ok((status, body)) => self.judge(address, ask, status, body),
            Err(error) if was_not_sent(&error) => Attempt::Next(cause(&error)),
            // The request is read-only, so it is safe to retry.
            Err(error) if ask.is_read_only() => Attempt::Next(cause(&error)),
            Err(error) => Attempt::Failed(CommandFailure::Unknown(format!(
                "{address}: {}. The outcome is unknown: check `ringfort status` and rerun the command if needed",
                cause(&error)
            ))),
        }
    }

    fn send(&self, address: &str, ask: &Ask) -> Result<(u16, String), ureq::Error> {
        read(self.call(address, ask)?)
    }

    fn call(&self, address: &str, ask: &Ask) -> Result<Response<Body>, ureq::Error> {
        let mut request =
            Request::builder()
                .method(ask.method.clone())
                .uri(match address.starts_with(HTTPS) {
                    true => format!("{address}{}", ask.path),
                    false => format!("http://{address}{}", ask.path),
                });
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        match &ask.body {
            Some(body) => {
                let request = request.header(header::CONTENT_TYPE, "application/json");
                self.run(request.body(body.as_str())?, ask.within)
            }
            None => self.run(request.body(())?, ask.within),
        }
    }

    fn run(
        &self,
        request: Request<impl AsSendBody>,
        within: Duration,
    ) -> Result<Response<Body>, ureq::Error> {
        let request = self.agent.configure_request(request);
        self.agent.run(request.timeout_global(Some(within)).build())
    }

    /// Classifies a response.
    fn judge(&self, address: &str, ask: &Ask, status: u16, body: String) -> Attempt {
        if (200..300).contains(&status) {
            return Attempt::Answered(body);
        }
        let said = serde_json::from_str::<OperatorError>(&body).ok();
        match (status, said) {
            (401, _) if self.user.is_some() => Attempt::Failed(CommandFailure::refused(format!("{address} rejected the user name or password"))),
            (401, _) if self.authorization.is_some() => Attempt::Failed(CommandFailure::refused(format!("{address} rejected the password"))),
            (401, _) => Attempt::Failed(CommandFailure::refused(format!(
                "{address} requires a password; use --password-file FILE or RINGFORT_PASSWORD"
            ))),
            (_, Some(error)) => refusal(error),
            (403, None) => Attempt::Failed(CommandFailure::refused(format!("{address} denied the request: {}", first_line(&body)))),
            (503, None) => Attempt::Leaderless(format!("{address} is not ready: {}", first_line(&body))),
            (500.., None) => Attempt::Failed(self.senseless(ask, &format!("{address} returned HTTP status {status}"))),
            (_, None) => Attempt::Next(format!("returned HTTP status {status}; it is not a ringfort node, or its version is too old")),
        }
    }

    /// The error for a response that no ringfort node would send.
    fn senseless(&self, ask: &Ask, what: &str) -> CommandFailure {
        let address = &self.addresses[self.current.load(Relaxed) % self.addresses.len()];
        let text = format!(
            "{address}: {what}. Is this the HTTP port of a node (--http-port, 8379 by default)?"
        );
        match ask.is_read_only() {
            true => CommandFailure::Unreachable(text),
            false => CommandFailure::Unknown(format!(
                "{text} The outcome is unknown: check `ringfort status`"
            )),
        }
    }
}

/// Classifies an error returned by a node.
fn refusal(error: OperatorError) -> Attempt {
    let reason = clean(&error.reason);
    match error.kind {
        Refusal::Unavailable => Attempt::Leaderless(reason),
        Refusal::Unknown => Attempt::Failed(CommandFailure::Unknown(reason)),
        kind => Attempt::Failed(CommandFailure::Refused { kind, reason }),
    }
}

fn read(response: Response<Body>) -> Result<(u16, String), ureq::Error> {
    let status = response.status().as_u16();
    let body = response
        .into_body()
        .into_with_config()
        .limit(ANSWER_BYTES_MAX)
        .read_to_vec()?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

/// Whether the request failed before any of it was sent.
fn was_not_sent(error: &ureq::Error) -> bool {
    use std::io::ErrorKind::{
        AddrNotAvailable, ConnectionRefused, HostUnreachable, NetworkDown, NetworkUnreachable,
    };
    match error {
        ureq::Error::HostNotFound
        | ureq::Error::ConnectionFailed
        | ureq::Error::BadUri(_)
        | ureq::Error::Http(_) => true,
        ureq::Error::Timeout(Timeout::Resolve | Timeout::Connect) => true,
        ureq::Error::Io(error) => matches!(
            error.kind(),
            AddrNotAvailable
                | ConnectionRefused
                | HostUnreachable
                | NetworkDown
                | NetworkUnreachable
        ),
        _ => false,
    }
}

fn cause(error: &ureq::Error) -> String {
    match error {
        ureq::Error::HostNotFound => "host not found".into(),
        ureq::Error::Timeout(Timeout::Resolve) => "DNS lookup timed out".into(),
        ureq::Error::Timeout(Timeout::Connect) => "connection timed out".into(),
        ureq::Error::Timeout(_) => "request timed out".into(),
        ureq::Error::Io(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
            "connection refused".into()
        }
        ureq::Error::Io(error) => clean(&error.to_string()),
        ureq::Error::BodyExceedsLimit(_) | ureq::Error::LargeResponseHeader(..) => {
            "the response is too large; is this the HTTP port of a node?".into()
        }
        ureq::Error::Protocol(_) => {
            "invalid HTTP response; is this the HTTP port of a node?".into()
        }
        error => clean(&error.to_string()),
    }
}

fn first_line(body: &str) -> String {
    const CHARS_MAX: usize = 200;
    let line = clean(body.trim().lines().next().unwrap_or_default());
    line.chars().take(CHARS_MAX).collect()
}

fn unreachable(silent: &[String]) -> String {
    format!(
        "the cluster cannot be reached\n  \
         {}\n\
         Specify the HTTP port of a running node with --http HOST:PORT or RINGFORT_HTTP; comma-separated addresses are tried in turn. By default it is the client port plus 2000, and it accepts remote connections only if the node has --http-bind.",
        silent.join("\n  ")
    )
}

/// Percent-encodes a path segment.
pub(super) fn segment(text: &str) -> String {
    let mut path = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' | b':' => {
                path.push(char::from(byte))
            }
            _ => path.push_str(&format!("%{byte:02X}")),
        }
    }
    path
}

#[cfg(test)]
mod tests;

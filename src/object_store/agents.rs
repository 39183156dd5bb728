//! Sends a request directly or through the proxy for its URL.
//!
//! `ureq` tunnels every request through an HTTP proxy with CONNECT, which most proxies allow only
//! for port 443. So requests for `http://` go to the proxy itself, with the absolute URL as their
//! target (RFC 9112, section 3.2.2).

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use ureq::config::ConfigBuilder;
use ureq::http::header::{HOST, PROXY_AUTHORIZATION};
use ureq::http::request::Parts;
use ureq::http::{HeaderValue, Uri};
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, DefaultConnector, NextTimeout, Transport,
};
use ureq::{Agent, Error, Proxy, ProxyProtocol};

use super::environment::Environment;
use super::proxy::{self, NoProxy};

#[derive(Clone)]
pub(super) struct Agents {
    direct: Route,
    /// For `http://` and `https://`. An invalid variable is reported only when a request needs it.
    proxied: [Result<Option<Route>, String>; 2],
    no_proxy: NoProxy,
}

/// One way to reach servers.
#[derive(Clone)]
pub(super) struct Route {
    pub agent: Agent,
    pub proxy: Option<Proxy>,
    /// Requests are sent to the proxy, and not through a tunnel.
    is_relayed: bool,
}

impl Agents {
    /// Uses the proxies that `env` names.
    pub fn new(config: impl Fn() -> ConfigBuilder<AgentScope>, env: &Environment) -> Self {
        let route = |scheme, proxy: Option<Proxy>| {
            let is_http =
                |it: &Proxy| matches!(it.protocol(), ProxyProtocol::Http | ProxyProtocol::Https);
            let is_relayed = scheme == "http" && proxy.as_ref().is_some_and(is_http);
            let agent = match is_relayed {
                true => Agent::with_parts(
                    config().proxy(None).build(),
                    DefaultConnector::new().chain(AbsoluteTargets),
                    DefaultResolver::default(),
                ),
                false => config().proxy(proxy.clone()).build().new_agent(),
            };
            Route {
                agent,
                proxy,
                is_relayed,
            }
        };
        let proxied =
            |scheme| Ok(proxy::for_scheme(scheme, env)?.map(|it| route(scheme, Some(it))));
        Self {
            direct: route("", None),
            proxied: ["http", "https"].map(proxied),
            no_proxy: NoProxy::of(env),
        }
    }

    /// # Errors
    /// The URL needs a proxy whose variable is invalid.
    pub fn route(&self, url: &Uri) -> Result<&Route, &str> {
        match &self.proxied[usize::from(url.scheme_str() == Some("https"))] {
            _ if self.no_proxy.covers(url) => Ok(&self.direct),
            Ok(route) => Ok(route.as_ref().unwrap_or(&self.direct)),
            Err(error) => Err(error),
        }
    }
}

impl Route {
    /// Prepares a request for this route's agent.
    pub fn address(&self, request: &mut Parts) -> Result<(), ureq::http::Error> {
        let Some(proxy) = self.proxy.as_ref().filter(|_| self.is_relayed) else {
            return Ok(());
        };
        let (url, scheme) = (&request.uri, proxy.uri().scheme_str().unwrap_or("http"));
        let host = host_and_port(url);
        let path = url.path_and_query().map_or("/", |path| path.as_str());
        request.uri = format!(
            "{scheme}://{}:{}/http://{host}{path}",
            proxy.host(),
            proxy.port()
        )
        .parse()?;
        request.headers.insert(HOST, HeaderValue::try_from(host)?);
        if let Some(user) = proxy.username() {
            let login = STANDARD.encode(format!("{user}:{}", proxy.password().unwrap_or_default()));
            request.headers.insert(
                PROXY_AUTHORIZATION,
                HeaderValue::try_from(format!("Basic {login}"))?,
            );
        }
        Ok(())
    }
}

/// The authority of a URL without its user and password.
pub(super) fn host_and_port(url: &Uri) -> String {
    let port = url.port().map(|port| format!(":{port}"));
    format!(
        "{}{}",
        url.host().unwrap_or_default(),
        port.unwrap_or_default()
    )
}

/// Turns the request line `GET /http://host/path` into `GET http://host/path`, which `ureq` cannot write.
#[derive(Debug)]
struct AbsoluteTargets;

impl<T: Transport> Connector<T> for AbsoluteTargets {
    type Out = RelayConnection<T>;

    fn connect(
        &self,
        _: &ConnectionDetails,
        chained: Option<T>,
    ) -> Result<Option<Self::Out>, Error> {
        Ok(chained.map(|inner| RelayConnection {
            inner,
            is_between_requests: true,
        }))
    }
}

#[derive(Debug)]
struct RelayConnection<T> {
    inner: T,
    is_between_requests: bool,
}

impl<T: Transport> Transport for RelayConnection<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, mut amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        if std::mem::take(&mut self.is_between_requests) {
            let output = &mut self.inner.buffers().output()[..amount];
            if let Some(slash) = output.iter().position(|&byte| byte == b'/') {
                output.copy_within(slash + 1.., slash);
                amount -= 1;
            }
        }
        self.inner.transmit_output(amount, timeout)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        // No request has `Expect: 100-continue`, so it is complete before its response is awaited.
        self.is_between_requests = true;
        self.inner.await_input(timeout)
    }

    fn is_open(&mut self) -> bool {
        self.inner.is_open()
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }
}

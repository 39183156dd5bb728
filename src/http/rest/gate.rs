//! Authentication and authorization for the REST API. Uses the ACL users, identified by password or
//! client certificate. If `default` has no password and protected mode is on, only local clients
//! are allowed.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::header::{HeaderValue, AUTHORIZATION, CACHE_CONTROL, HOST};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use ringfort_node::api::{OperatorError, Refusal};
use ringfort_node::auth::http_login::{HttpRight, User, DEFAULT_USER};
use ringfort_node::auth::logins::{LoginAttempt, LoginRefusal};
use ringfort_node::membership::lease::{Need, NO_LEASE};
use ringfort_node::membership::Passage;
use ringfort_node::os::loopback::is_loopback;

use super::super::guard::{AcceptedLogin, HttpCaller};
use super::credentials::{credentials, named, Credentials, Login};
use super::failure::HttpRefusal;
use super::intake::is_json;
use super::{caller, Node};

/// Prefix of the routes that read keys.
const KEYS: &str = "/v1/keys";
/// Prefix of the backup routes, which read all data.
const BACKUP: &str = "/v1/backup";
/// The way out when no lease can be had any more.
const RECOVER: &str = "/v1/recover";

const LEASE_POLL: Duration = Duration::from_millis(5);

/// Middleware that authenticates and authorizes a request.
pub(super) async fn guard(State(node): State<Node>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    not_stored(match admit(&node, &parts).await {
        Ok(user) => {
            if let Ok(caller) = caller(&parts) {
                caller.become_operator();
            }
            parts.extensions.insert(Admitted(user));
            next.run(Request::from_parts(parts, body)).await
        }
        Err(failure) => failure.into_response(),
    })
}

/// The authenticated user of a request.
#[derive(Clone)]
pub(super) struct Admitted(pub Arc<User>);

/// Like [`guard`], for routes that run commands. Only authenticates: ACL rules are checked when the
/// commands run.
pub(super) async fn guard_commands(
    State(node): State<Node>,
    request: Request,
    next: Next,
) -> Response {
    match let_in(&node, request).await {
        Ok(request) => not_stored(next.run(request).await),
        Err(refusal) => not_stored(refusal),
    }
}

/// For [`guard_commands`]: authenticates the request and attaches its user.
pub(super) async fn let_in(node: &Node, request: Request) -> Result<Request, Response> {
    let (mut parts, body) = request.into_parts();
    let given = credentials(&parts, true);
    let is_confirmed = await_lease(node, Need::Lease).await;
    is_confirmed.map_err(HttpRefusal::in_upstash_form)?;
    let user = identify(node, &parts, &given).await;
    let user = user.map_err(HttpRefusal::in_upstash_form)?;
    let is_meant = is_meant(node, &parts, &given);
    parts.extensions.insert(Admitted(user));
    parts.extensions.insert(IsMeant(is_meant));
    Ok(Request::from_parts(parts, body))
}

/// Forbids caching, because responses go stale immediately.
pub(super) fn not_stored(mut response: Response) -> Response {
    let no_store = HeaderValue::from_static("no-store");
    response.headers_mut().insert(CACHE_CONTROL, no_store);
    response
}

/// Whether the request cannot be a cross-site forgery. Browsers attach stored passwords and
/// certificates automatically, so those prove nothing.
#[derive(Clone, Copy)]
pub(super) struct IsMeant(pub bool);

fn is_meant(node: &Node, parts: &Parts, given: &Credentials) -> bool {
    let is_header = || parts.headers.contains_key(AUTHORIZATION);
    // Without a required password, a forged link could carry any token.
    let is_secret = || !node.users().default_user().is_open();
    is_json(&parts.headers) || given.is_token && (is_header() || is_secret())
}

/// Applies [`guard`] if `default` needs a password, or `metrics-auth` is enabled.
pub(crate) async fn guard_metrics(node: State<Node>, request: Request, next: Next) -> Response {
    match node.settings().live().metrics_auth || !node.users().default_user().is_open() {
        true => guard(node, request, next).await,
        false => next.run(request).await,
    }
}

pub(super) async fn admit(node: &Node, parts: &Parts) -> Result<Arc<User>, HttpRefusal> {
    let (path, is_status) = (
        parts.uri.path(),
        right_for(parts) == Some(HttpRight::Status),
    );
    let need = match is_status && !path.starts_with(BACKUP) || path == RECOVER {
        true => Need::Attempt,
        false => Need::Lease,
    };
    let has_lease = await_lease(node, need).await?;
    let user = identify(node, parts, &credentials(parts, false)).await?;
    if path == RECOVER && !has_lease && user.name() != DEFAULT_USER {
        return Err(no_lease());
    } else if path.starts_with(BACKUP) {
        return match user.may_back_up() {
            true => Ok(user),
            false => Err(refused(
                StatusCode::FORBIDDEN,
                format!(
                    "user '{}' has no permission to make backups; it needs ~*, alldbs, +@operate and +@browse",
                    user.name_text()
                ),
            )),
        };
    }
    let Some(right) = right_for(parts).filter(|right| !user.may_by_http(*right)) else {
        return Ok(user);
    };
    let what = match right {
        HttpRight::Status => "see the state of the cluster",
        HttpRight::Operate => "operate the cluster",
        HttpRight::Browse => "read keys",
    };
    Err(forbidden(&user, what, right.name()))
}

/// Returns whether the node has its metadata lease, once the request may go on. Read the users afterwards.
async fn await_lease(node: &Node, need: Need) -> Result<bool, HttpRefusal> {
    while let Some(lease) = node.lease().filter(|it| !it.is_held()) {
        match lease.passage(need, node.settings().live().unavailable_wait_ms) {
            Passage::Open => return Ok(false),
            Passage::Wait => tokio::time::sleep(LEASE_POLL).await,
            Passage::Refused => return Err(no_lease()),
        }
    }
    Ok(true)
}

fn no_lease() -> HttpRefusal {
    OperatorError::new(Refusal::Unavailable, NO_LEASE).into()
}

/// The 403 error for the action `what`, which `category` would allow.
pub(super) fn forbidden(user: &User, what: &str, category: &str) -> HttpRefusal {
    let reason = no_right(user, what, &format!("+@{category}"));
    refused(StatusCode::FORBIDDEN, reason)
}

/// The message of that error; `rule` grants the permission.
pub(super) fn no_right(user: &User, what: &str, rule: &str) -> String {
    let name = user.name_text();
    format!("user '{name}' has no permission to {what}; grant {rule} with ACL SETUSER")
}

/// The permission that a request needs. Methods other than GET and HEAD may change state or be
/// expensive. Key permissions are checked on access. `None`: the request runs as a command, under
/// the ACL rules for commands.
fn right_for(parts: &Parts) -> Option<HttpRight> {
    let is_read_only = matches!(parts.method, Method::GET | Method::HEAD);
    match parts.uri.path().strip_prefix(KEYS) {
        Some("") => None,
        Some(key) if !is_read_only || key[1..].contains('/') => None,
        Some(_) => Some(HttpRight::Browse),
        None if is_read_only => Some(HttpRight::Status),
        None => Some(HttpRight::Operate),
    }
}

async fn identify(
    node: &Node,
    parts: &Parts,
    credentials: &Credentials,
) -> Result<Arc<User>, HttpRefusal> {
    let users = node.users();
    let (default, caller) = (users.default_user(), caller(parts)?);
    let is_protected = default.has_no_password() && node.settings().live().protected_mode;
    if is_protected && !is_loopback(caller.address.ip()) {
        return Err(refused(
            StatusCode::FORBIDDEN,
            "no password is set, so only local requests are accepted; set requirepass and authenticate, or connect from the node's own machine",
        ));
    }
    // If `default` needs no password, ignore any sent for it: it may be meant for a proxy.
    let is_anybody = |login: &&Login| default.is_open() && login.name == DEFAULT_USER;
    let login = credentials.login.as_ref();
    let as_named = login
        .filter(|_| credentials.is_token)
        .and_then(|login| named(&users, login));
    if let Some(login) = as_named {
        let _answering = caller.answering();
        let decided = check(node, login, &caller).await;
        // It may be the password of `default` after all.
        if decided.is_ok() || default.is_open() {
            return decided;
        }
    }
    if let Some(login) = login.filter(|login| !is_anybody(login)) {
        let _answering = caller.answering();
        return check(node, login.clone(), &caller).await;
    }
    if !credentials.is_given {
        if let Some(user) = users.named_first(caller.certified()) {
            return Ok(user.clone());
        }
    }
    match default.is_open() {
        true if is_protected && !is_asked_by_address(&parts.headers) => Err(refused(
            StatusCode::FORBIDDEN,
            "no password is set, so the node must be addressed as localhost or by IP address; set requirepass to use a host name",
        )),
        true => Ok(default.clone()),
        false if credentials.is_given => Err(not_let_in(LoginRefusal::Wrong)),
        false => Err(refused(
            StatusCode::UNAUTHORIZED,
            "authentication required: send a user name and password (`Authorization: Basic`), or the password of the default user (`Authorization: Bearer`)",
        )),
    }
}

/// A connection that repeats its accepted credentials stays logged in, as on the Redis port, and does not queue behind guesses. Any other
/// credentials end that, so the shortcut cannot be used for guessing.
async fn check(node: &Node, login: Login, caller: &HttpCaller) -> Result<Arc<User>, HttpRefusal> {
    let (Login { name, password }, users) = (login, node.users());
    let is_repeated = caller.take_login().is_some_and(|accepted| {
        Arc::ptr_eq(&accepted.users, &users)
            && accepted.name == name
            && accepted.password == password
    });
    let user = match users.find(&name).filter(|_| is_repeated) {
        Some(user) => user.clone(),
        None => {
            let attempt = LoginAttempt {
                name: name.clone(),
                password: password.clone(),
                from: caller.address.to_string(),
            };
            let decided = node.log_in(attempt).await;
            if decided == Err(LoginRefusal::Wrong) {
                node.note_failed_login(&name, caller.address);
            }
            decided.map_err(not_let_in)?
        }
    };
    caller.keep_login(AcceptedLogin {
        name,
        password,
        users,
    });
    Ok(user)
}

fn not_let_in(refusal: LoginRefusal) -> HttpRefusal {
    match refusal {
        LoginRefusal::Wrong => refused(
            StatusCode::UNAUTHORIZED,
            "invalid user name or password, or the user is disabled",
        ),
        LoginRefusal::TooMany => OperatorError::new(
            Refusal::Unavailable,
            "too many logins are pending; retry later",
        )
        .into(),
    }
}

fn refused(status: StatusCode, reason: impl Into<String>) -> HttpRefusal {
    HttpRefusal::new(status, OperatorError::new(Refusal::Invalid, reason))
}

/// Guards against DNS rebinding: such a request still has the attacker's name in its Host header.
fn is_asked_by_address(headers: &HeaderMap) -> bool {
    let host = headers.get(HOST).map(|host| host.to_str().unwrap_or("?"));
    host.is_none_or(is_address)
}

/// Whether a Host header is an address or localhost, with or without a port.
fn is_address(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name.eq_ignore_ascii_case("localhost") || name.parse::<std::net::IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_an_address_or_a_name() {
        for (host, expected) in [
            ("localhost:8379", true),
            ("127.0.0.1", true),
            ("[::1]:8379", true),
            ("evil.example:8379", false),
            ("localhost.evil.example", false),
            ("", false),
        ] {
            assert_eq!(is_address(host), expected, "{host}");
        }
    }
}

//! Tests routing, status codes and authorization of the REST API against a mock node.

pub(crate) mod document;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Mutex;
use std::time::Duration;

use serde_json::{json, Value};

use crate::{bind, AdminServer};
use ringfort_node::api::BackupStart;
use ringfort_node::api::{
    AnswerFuture, ClusterView, Done, NodeView, PlanView, ShardView, VerifyView,
};
use ringfort_node::auth::http_login::Users;
use ringfort_node::auth::logins::{LoginAttempt, LoginFuture, LoginRefusal};
use ringfort_node::changefeed::backups::BackupSource;
use ringfort_node::handle::read_key::{KeyRead, ReplyFuture};
use ringfort_node::metrics::report::{NodeReport, ServingState};
use ringfort_settings::{Builder, Settings};

use super::*;

mod dashboard;

/// Records requests, and returns a default or preset response to each.
struct FakeNode {
    settings: Settings,
    asked: Mutex<Vec<OperatorRequest>>,
    answer: Mutex<Option<OperatorAnswer>>,
    takes: Duration,
    /// User names and their stored ACL rules.
    users: Mutex<Vec<(&'static str, String)>>,
}

impl NodeHandle for FakeNode {
    fn state(&self) -> ServingState {
        ServingState::Ready
    }

    fn report(&self) -> NodeReport {
        NodeReport::default()
    }

    fn backups(&self) -> Option<&BackupSource> {
        None
    }

    fn begin_backup(&self) -> Option<BackupStart> {
        None
    }

    fn settings(&self) -> &Settings {
        &self.settings
    }

    fn users(&self) -> Arc<Users> {
        let kept = self.users.lock().unwrap();
        let kept = kept.iter().map(|(name, rules)| (*name, rules.as_bytes()));
        Arc::new(Users::new(kept, &self.settings.live().requirepass))
    }

    fn log_in(&self, attempt: LoginAttempt) -> LoginFuture {
        use ringfort_commands::acl::password::find_fast;
        let users = self.users();
        let user = users.find(&attempt.name).filter(|user| {
            let is_right = find_fast(user.passwords(), &attempt.password).is_some();
            user.is_on() && (is_right || user.has_no_password())
        });
        let user = user.cloned().ok_or(LoginRefusal::Wrong);
        Box::pin(std::future::ready(user))
    }

    fn read_key(&self, read: KeyRead) -> ReplyFuture {
        assert!(read.key_at > 0 && read.database == 0);
        let reply = match &*String::from_utf8_lossy(&read.words.join(&b' ')) {
            "TYPE a/1" => "+hash\r\n",
            "PTTL a/1" => ":-1\r\n",
            "OBJECT ENCODING a/1" => "$8\r\nlistpack\r\n",
            "MEMORY USAGE a/1" => ":72\r\n",
            "HLEN a/1" => ":1\r\n",
            "HRANDFIELD a/1 100 WITHVALUES" => "*2\r\n$1\r\nf\r\n$1\r\nv\r\n",
            "TYPE gone" => "+none\r\n",
            "TYPE moves" => "+list\r\n",
            "TYPE away" => "-CLUSTERDOWN nobody leads\r\n",
            words if words.ends_with("moves") => "-WRONGTYPE it is another one\r\n",
            words if words.ends_with("gone") || words.ends_with("away") => "$-1\r\n",
            words => panic!("{words}"),
        };
        Box::pin(std::future::ready(reply.into()))
    }

    fn operate(&self, request: OperatorRequest) -> AnswerFuture {
        let told = self.answer.lock().unwrap().clone();
        let answer = told.unwrap_or_else(|| fitting(&request));
        self.asked.lock().unwrap().push(request);
        let takes = self.takes;
        Box::pin(async move {
            tokio::time::sleep(takes).await;
            answer
        })
    }
}

fn fitting(request: &OperatorRequest) -> OperatorAnswer {
    match request {
        OperatorRequest::Cluster => OperatorAnswer::Cluster(Box::new(ClusterView {
            shards: 64,
            nodes: vec![NodeView::default(); 2],
            ..ClusterView::default()
        })),
        OperatorRequest::Node { node } => OperatorAnswer::Node(Box::new(NodeView {
            id: node.clone(),
            ..NodeView::default()
        })),
        OperatorRequest::Shard { .. } => OperatorAnswer::Shards(vec![ShardView::default()]),
        OperatorRequest::Shards | OperatorRequest::ShardsFrom { .. } => {
            OperatorAnswer::Shards(vec![ShardView::default(); 3])
        }
        OperatorRequest::PlanAdd { .. }
        | OperatorRequest::PlanRemove { .. }
        | OperatorRequest::PlanReplicas { .. } => OperatorAnswer::Plan(PlanView::default()),
        OperatorRequest::Verify { .. } => OperatorAnswer::Verify(VerifyView::default()),
        _ => OperatorAnswer::Done(Done {
            epoch: 7,
            changed: true,
            message: "done".into(),
        }),
    }
}

struct Served {
    server: AdminServer,
    node: Arc<FakeNode>,
}

fn serve(flags: &[(&str, &str)]) -> Served {
    serve_slowly(flags, Duration::ZERO)
}

fn serve_slowly(flags: &[(&str, &str)], takes: Duration) -> Served {
    let settings = Builder::new().flags(flags.iter().copied()).unwrap().build();
    let node = Arc::new(FakeNode {
        settings,
        asked: Mutex::default(),
        answer: Mutex::default(),
        takes,
        users: Mutex::default(),
    });
    let listeners = bind(&node.settings.startup().http_bind, 0).unwrap();
    let server = AdminServer::start(listeners, node.clone()).unwrap();
    Served { server, node }
}

const JSON: &str = "content-type: application/json";

impl Served {
    /// Status, headers and body.
    fn request(&self, line: &str, headers: &[&str], body: &str) -> (u16, String, String) {
        let mut stream = TcpStream::connect(self.server.addresses()[0]).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        let mut text = format!("{line} HTTP/1.1\r\nconnection: close\r\n");
        if !headers.iter().any(|header| header.starts_with("host:")) {
            text.push_str("host: localhost\r\n");
        }
        for header in headers {
            text.push_str(&format!("{header}\r\n"));
        }
        text.push_str(&format!("content-length: {}\r\n\r\n{body}", body.len()));
        // An early rejection may close the connection during the write.
        let _ = stream.write_all(text.as_bytes());
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        let (head, body) = answer
            .split_once("\r\n\r\n")
            .unwrap_or_else(|| panic!("{answer:?}"));
        let status = head
            .split(' ')
            .nth(1)
            .and_then(|status| status.parse().ok());
        (status.unwrap(), head.to_string(), body.to_string())
    }

    fn get(&self, path: &str) -> (u16, Value) {
        let (status, _, body) = self.request(&format!("GET {path}"), &[], "");
        (
            status,
            serde_json::from_str(&body).unwrap_or_else(|_| panic!("{body}")),
        )
    }

    fn post(&self, path: &str, body: &str) -> (u16, Value) {
        let (status, _, body) = self.request(&format!("POST {path}"), &[JSON], body);
        (
            status,
            serde_json::from_str(&body).unwrap_or_else(|_| panic!("{body}")),
        )
    }

    fn last_asked(&self) -> OperatorRequest {
        let mut asked = self.node.asked.lock().unwrap();
        asked.pop().expect("it was asked")
    }

    fn nothing_was_asked(&self) -> bool {
        self.node.asked.lock().unwrap().is_empty()
    }

    fn answers(&self, answer: OperatorAnswer) {
        *self.node.answer.lock().unwrap() = Some(answer);
    }
}

#[test]
fn every_route_asks_its_question_and_shows_the_answer() {
    let served = serve(&[]);
    let node = || "abcd".to_string();
    let (status, cluster) = served.get("/v1/cluster");
    assert_eq!((status, &cluster["shards"]), (200, &json!(64)));
    assert_eq!(served.get("/v1/nodes").1.as_array().unwrap().len(), 2);
    assert_eq!(served.get("/v1/nodes/abcd").1["id"], "abcd");
    assert_eq!(served.last_asked(), OperatorRequest::Node { node: node() });
    assert_eq!(served.get("/v1/nodes/%5B::1%5D:7").0, 200);
    assert_eq!(
        served.last_asked(),
        OperatorRequest::Node {
            node: "[::1]:7".into()
        }
    );
    assert_eq!(served.get("/v1/shards").1.as_array().unwrap().len(), 3);
    assert_eq!(served.get("/v1/shards/5").1["shard"], 0);
    assert_eq!(served.last_asked(), OperatorRequest::Shard { shard: 5 });
    let (status, done) = served.post("/v1/nodes/abcd/drain", r#"{"force": true}"#);
    assert_eq!(
        (status, done),
        (200, json!({"epoch": 7, "changed": true, "message": "done"}))
    );
    assert_eq!(
        served.last_asked(),
        OperatorRequest::Drain {
            node: node(),
            force: true
        }
    );
    assert_eq!(served.post("/v1/nodes/abcd/drain", "{}").0, 200);
    assert_eq!(
        served.last_asked(),
        OperatorRequest::Drain {
            node: node(),
            force: false
        }
    );
    assert_eq!(served.post("/v1/nodes/abcd/undrain", "").0, 200);
    assert_eq!(
        served.last_asked(),
        OperatorRequest::Undrain { node: node() }
    );
    assert_eq!(served.request("DELETE /v1/nodes/abcd", &[], "").0, 200);
    assert_eq!(
        served.last_asked(),
        OperatorRequest::Remove { node: node() }
    );
    assert_eq!(served.post("/v1/rebalance", "{}").0, 200);
    assert_eq!(served.last_asked(), OperatorRequest::Rebalance);
    assert_eq!(
        served.post("/v1/shards/3/transfer", r#"{"to": "abcd"}"#).0,
        200
    );
    assert_eq!(
        served.last_asked(),
        OperatorRequest::Transfer {
            shard: 3,
            to: node()
        }
    );
    assert_eq!(served.post("/v1/verify", r#"{"shard": 2}"#).0, 200);
    assert_eq!(
        served.last_asked(),
        OperatorRequest::Verify { shard: Some(2) }
    );
    assert_eq!(served.post("/v1/verify", r#"{"shard": null}"#).0, 200);
    assert_eq!(served.last_asked(), OperatorRequest::Verify { shard: None });
}

#[test]
fn plans_are_asked_for_by_their_query() {
    let served = serve(&[]);
    let plan = |count, weight, zone: &str| OperatorRequest::PlanAdd {
        count,
        weight,
        zone: zone.into(),
    };
    assert_eq!(served.get("/v1/plan/add").0, 200);
    assert_eq!(served.last_asked(), plan(1, 100, ""));
    assert_eq!(served.get("/v1/plan/add?count=2&weight=50&zone=a").0, 200);
    assert_eq!(served.last_asked(), plan(2, 50, "a"));
    assert_eq!(served.get("/v1/plan/remove/abcd?force=true").0, 200);
    let remove = OperatorRequest::PlanRemove {
        node: "abcd".into(),
        force: true,
    };
    assert_eq!(served.last_asked(), remove);
    for wrong in [
        "add?count=0",
        "add?count=x",
        "add?cuont=1",
        "add?zone=%ff",
        "remove/abcd?force=1",
    ] {
        let (status, error) = served.get(&format!("/v1/plan/{wrong}"));
        assert_eq!(
            (status, &error["kind"]),
            (400, &json!("invalid")),
            "{wrong}"
        );
    }
    assert!(served.nothing_was_asked());
}

#[test]
fn each_kind_of_refusal_has_its_status_and_says_why() {
    let served = serve(&[]);
    for (kind, name, status) in [
        (Refusal::NotFound, "not_found", 404),
        (Refusal::Invalid, "invalid", 400),
        (Refusal::Conflict, "conflict", 409),
        (Refusal::Unavailable, "unavailable", 503),
        (Refusal::Unknown, "unknown", 504),
    ] {
        served.answers(OperatorError::new(kind, "this is why").into());
        let expected = json!({"kind": name, "reason": "this is why"});
        assert_eq!(served.get("/v1/cluster"), (status, expected.clone()));
        assert_eq!(
            served.post("/v1/nodes/abcd/drain", "{}"),
            (status, expected)
        );
    }
    // A response that another version might send.
    served.answers(OperatorAnswer::Shards(Vec::new()));
    let (status, error) = served.get("/v1/cluster");
    assert!(
        status == 500 && error["reason"].as_str().unwrap().contains("version"),
        "{error}"
    );
}

#[test]
fn a_body_that_makes_no_sense_is_refused_and_nothing_is_asked() {
    let served = serve(&[]);
    for (path, body) in [
        ("/v1/nodes/abcd/drain", "{"),
        ("/v1/nodes/abcd/drain", r#"{"forced": true}"#),
        ("/v1/nodes/abcd/drain", r#"{"force": "yes"}"#),
        ("/v1/nodes/abcd/undrain", r#"{"force": true}"#),
        ("/v1/nodes/abcd/undrain", "[1]"),
        ("/v1/shards/3/transfer", "{}"),
        ("/v1/shards/x/transfer", r#"{"to": "abcd"}"#),
        ("/v1/shards/-1/transfer", r#"{"to": "abcd"}"#),
        ("/v1/shards/3/split", r#"{"at": -1}"#),
        ("/v1/shards/3/split", r#"{"slot": 5}"#),
        ("/v1/verify", r#"{"shard": -1}"#),
        ("/v1/verify", "\u{0}"),
    ] {
        let (status, error) = served.post(path, body);
        assert_eq!(
            (status, &error["kind"]),
            (400, &json!("invalid")),
            "{path} {body}"
        );
    }
    let (status, error) = served.get("/v1/shards/70000000000");
    assert_eq!((status, &error["kind"]), (400, &json!("invalid")));
    assert!(served.nothing_was_asked());
}

#[test]
fn a_body_must_say_that_it_is_json_and_be_short() {
    let served = serve(&[]);
    // Content types that a browser can send cross-site.
    for headers in [
        &[][..],
        &["content-type: text/plain"],
        &["content-type: application/x-www-form-urlencoded"],
    ] {
        let (status, _, body) = served.request("POST /v1/nodes/abcd/undrain", headers, "{}");
        assert!(
            status == 415 && body.contains("application/json"),
            "{status} {body}"
        );
    }
    let long = format!("{{\"to\": \"{}\"}}", "a".repeat(70_000));
    let (status, error) = served.post("/v1/shards/3/transfer", &long);
    assert!(status == 413 && error["kind"] == "invalid", "{error}");
    let charset = "content-type: application/json; charset=utf-8";
    assert_eq!(
        served
            .request("POST /v1/nodes/abcd/undrain", &[charset], "{}")
            .0,
        200
    );
}

#[test]
fn unknown_routes_and_wrong_methods_are_told_as_refusals() {
    let served = serve(&[]);
    for path in ["/v1", "/v1/nothing", "/v2/cluster", "/nothing"] {
        let (status, error) = served.get(path);
        assert_eq!(
            (status, &error["kind"]),
            (404, &json!("not_found")),
            "{path}"
        );
    }
    for line in [
        "POST /v1/cluster",
        "GET /v1/rebalance",
        "PUT /v1/nodes/abcd",
        "POST /metrics",
    ] {
        let (status, _, body) = served.request(line, &[JSON], "{}");
        let error: Value = serde_json::from_str(&body).unwrap_or_default();
        assert_eq!(
            (status, &error["kind"]),
            (405, &json!("invalid")),
            "{line} {body}"
        );
    }
    assert!(served.nothing_was_asked());
}

#[test]
fn where_a_password_is_set_it_must_be_given() {
    let served = serve(&[("requirepass", "s3:cret")]);
    let ask = |headers: &[&str]| served.request("GET /v1/cluster", headers, "");
    for wrong in [
        &[][..],
        &["authorization: Bearer wrong"],
        &["authorization: Bearer"],
        &["authorization: Basic !!!"],
        // default:wrong, bob:s3:cret
        &["authorization: Basic ZGVmYXVsdDp3cm9uZw=="],
        &["authorization: Basic Ym9iOnMzOmNyZXQ="],
    ] {
        let (status, head, body) = ask(wrong);
        assert_eq!(status, 401, "{wrong:?}");
        assert!(head.contains("www-authenticate: Basic"), "{head}");
        assert!(body.contains("password") && !body.contains("s3"), "{body}");
    }
    assert!(served.nothing_was_asked());
    for right in [
        "authorization: Bearer s3:cret",
        // default:s3:cret and :s3:cret
        "authorization: Basic ZGVmYXVsdDpzMzpjcmV0",
        "authorization: basic OnMzOmNyZXQ=",
    ] {
        assert_eq!(ask(&[right]).0, 200, "{right}");
    }
    // Probes and metrics need no authentication.
    assert_eq!(served.request("GET /healthz", &[], "").0, 200);
    // A password set at run time takes effect immediately.
    served
        .node
        .settings
        .set(&[("requirepass", "other")])
        .unwrap();
    assert_eq!(ask(&["authorization: Bearer s3:cret"]).0, 401);
    assert_eq!(ask(&["authorization: Bearer other"]).0, 200);
}

fn basic(user: &str, password: &str) -> String {
    use base64::engine::general_purpose::STANDARD;
    use base64::Engine;
    let both = STANDARD.encode(format!("{user}:{password}"));
    format!("authorization: Basic {both}")
}

#[test]
fn each_user_may_do_what_its_categories_say() {
    let served = serve(&[("requirepass", "of default")]);
    let hash = ringfort_commands::acl::password::sha256_hex(b"pass:word");
    let kept = |rules: &str| format!("on #{hash} {rules}");
    *served.node.users.lock().unwrap() = vec![
        ("sees", kept("-@all +@status")),
        ("operates", kept("-@all +@operate")),
        ("app", kept("~* &* +@all -@dangerous")),
        ("away", kept("+@all").replacen("on", "off", 1)),
        ("reads", kept("~a* -@all +@browse")),
    ];
    let ask = |line: &str, user: &str, password: &str| {
        let (status, _, body) = served.request(line, &[JSON, &basic(user, password)], "{}");
        (status, body)
    };
    const LOOK: &str = "GET /v1/cluster";
    const ORDER: &str = "POST /v1/rebalance";
    for (user, look, order) in [
        ("sees", 200, 403),
        ("operates", 403, 200),
        ("app", 403, 403),
        ("away", 401, 401),
        ("reads", 403, 403),
        ("nobody", 401, 401),
    ] {
        let both = (
            ask(LOOK, user, "pass:word").0,
            ask(ORDER, user, "pass:word").0,
        );
        assert_eq!(both, (look, order), "{user}");
        assert_eq!(ask(LOOK, user, "other").0, 401, "{user}");
    }
    assert_eq!(ask(LOOK, "default", "of default").0, 200);
    let (_, body) = ask(ORDER, "sees", "pass:word");
    let error: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(
        error["reason"],
        "user 'sees' has no permission to operate the cluster; grant +@operate with ACL SETUSER"
    );
    for (user, status) in [("reads", 200), ("app", 200), ("sees", 403)] {
        assert_eq!(ask("GET /v1/keys/a%2F1", user, "pass:word").0, status);
    }
    let (status, body) = ask("GET /v1/keys/b", "reads", "pass:word");
    assert!(status == 403 && body.contains("a pattern for the key"));
    // A change applies to the next request.
    served.node.users.lock().unwrap().remove(0);
    assert_eq!(ask(LOOK, "sees", "pass:word").0, 401);
}

#[test]
fn a_key_is_shown_with_its_value_or_it_is_said_why_not() {
    let served = serve(&[]);
    let (status, key) = served.get("/v1/keys/a%2F1?database=0");
    let expected = json!({
        "key": "a/1", "database": 0, "kind": "hash", "encoding": "listpack", "ttl_ms": null,
        "memory_bytes": 72, "length": 1, "value": [["f", "v"]],
    });
    assert_eq!((status, key), (200, expected));
    for (path, status) in [
        ("gone", 404),
        ("moves", 409),
        ("away", 503),
        ("a?database=16", 400),
        ("a?database=x", 400),
        ("a?db=1", 400),
    ] {
        assert_eq!(served.get(&format!("/v1/keys/{path}")).0, status, "{path}");
    }
}

#[test]
fn metrics_ask_for_a_user_once_there_is_a_password_and_probes_never_do() {
    let served = serve(&[("requirepass", "hush")]);
    let ask = |path: &str, headers: &[&str]| served.request(&format!("GET {path}"), headers, "").0;
    assert_eq!(ask("/metrics", &[]), 401);
    assert_eq!(ask("/metrics", &[&basic("default", "hush")]), 200);
    assert_eq!((ask("/healthz", &[]), ask("/readyz", &[])), (200, 200));
    assert_eq!(served.request("POST /metrics", &[JSON], "{}").0, 405);

    let open = serve(&[]);
    let by_name = || open.request("GET /metrics", &["host: cache.example"], "").0;
    assert_eq!(by_name(), 200);
    open.node.settings.set(&[("metrics-auth", "yes")]).unwrap();
    assert_eq!(by_name(), 403);
}

#[test]
fn without_a_password_nobody_asks_by_a_name_that_a_web_page_could_have_given() {
    let served = serve(&[]);
    let ask = |host: &str| {
        served
            .request("GET /v1/cluster", &[&format!("host: {host}")], "")
            .0
    };
    assert_eq!(
        (ask("127.0.0.1:8379"), ask("localhost"), ask("[::1]:8379")),
        (200, 200, 200)
    );
    assert_eq!(ask("page.example"), 403);
    served
        .node
        .settings
        .set(&[("protected-mode", "no")])
        .unwrap();
    assert_eq!(ask("page.example"), 200);
}

/// An address of this machine that is not loopback, if it has one.
fn outer_address() -> Option<std::net::IpAddr> {
    let socket = std::net::UdpSocket::bind("0.0.0.0:0").ok()?;
    // Sends nothing: the kernel only picks the address that it would send from.
    socket.connect("192.0.2.1:9").ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_loopback() && !address.is_unspecified()).then_some(address)
}

#[test]
fn without_a_password_other_machines_are_refused_while_protected_mode_is_on() {
    use axum::http::{HeaderMap, Request};
    let from = |address: &str, flags: &[(&str, &str)]| {
        let settings = Builder::new().flags(flags.iter().copied()).unwrap().build();
        let node: Node = Arc::new(FakeNode {
            settings,
            asked: Mutex::default(),
            answer: Mutex::default(),
            takes: Duration::ZERO,
            users: Mutex::default(),
        });
        let caller = HttpCaller::at(address.parse().unwrap());
        let (mut parts, ()) = Request::builder().body(()).unwrap().into_parts();
        parts.headers = HeaderMap::new();
        parts.extensions.insert(ConnectInfo(caller));
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let admitted = runtime.unwrap().block_on(gate::admit(&node, &parts));
        admitted
            .map(drop)
            .map_err(|failure| failure.status().as_u16())
    };
    for here in [
        "127.0.0.1:1",
        "127.9.9.9:1",
        "[::1]:1",
        "[::ffff:127.0.0.1]:1",
    ] {
        assert_eq!(from(here, &[]), Ok(()), "{here}");
    }
    for there in ["10.0.0.1:1", "[2001:db8::1]:1", "[::ffff:10.0.0.1]:1"] {
        assert_eq!(from(there, &[]), Err(403), "{there}");
        assert_eq!(from(there, &[("protected-mode", "no")]), Ok(()), "{there}");
        assert_eq!(from(there, &[("requirepass", "x")]), Err(401), "{there}");
    }
    // The same through a real socket, where this machine has an address that others reach.
    let Some(address) = outer_address() else {
        return;
    };
    let served = serve(&[("http-bind", "0.0.0.0")]);
    let port = served.server.addresses()[0].port();
    let Ok(mut stream) = TcpStream::connect((address, port)) else {
        return;
    };
    stream
        .write_all(b"GET /v1/cluster HTTP/1.0\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.0 403"), "{answer}");
}

#[test]
fn the_document_and_the_index_name_the_routes() {
    let served = serve(&[]);
    let (status, document) = served.get("/v1/openapi.json");
    assert_eq!((status, &document["openapi"]), (200, &json!("3.1.0")));
    let (status, _, index) = served.request("GET /", &[], "");
    assert_eq!(status, 200);
    for path in document["paths"].as_object().unwrap().keys() {
        // The index lists most paths in full, and abbreviates some under a node or shard.
        let name = path.trim_end_matches("/undrain");
        assert!(index.contains(name), "{path} is missing in\n{index}");
    }
}

#[tokio::test]
async fn a_client_that_waits_for_an_answer_does_not_run_out_of_time() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let timeout = Duration::from_millis(200);
    let node: Node = Arc::new(FakeNode {
        settings: Builder::new().build(),
        asked: Mutex::default(),
        answer: Mutex::default(),
        takes: timeout * 5,
        users: Mutex::default(),
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let endpoint = crate::HttpEndpoint {
        router: crate::router(node.clone()),
        node,
        connections: Arc::default(),
        certificates: None,
        client_timeout: timeout,
    };
    let serving = tokio::spawn(endpoint.accept(listener));
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    stream
        .write_all(b"GET /v1/cluster HTTP/1.0\r\n\r\n")
        .await
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.0 200"), "{answer:?}");
    // An idle client does time out.
    let mut idle = tokio::net::TcpStream::connect(address).await.unwrap();
    assert_eq!(idle.read_to_string(&mut answer).await.unwrap_or(0), 0);
    serving.abort();
}

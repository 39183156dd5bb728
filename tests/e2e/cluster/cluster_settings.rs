//! Settings and CLIENT commands that cover a whole cluster, on three real nodes: `ringfort config`, its REST routes, and `admin-scope`.
//! Forming the cluster takes longer than all checks, so they share one.

use std::io::{BufRead, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use serde_json::{json, Value};

use crate::support::cluster::{ask, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

const FLAGS: &[(&str, &str)] = &[("--timeout", "900"), ("--workers", "2")];

/// The exit code and all output of an operator's command.
fn run(cluster: &TestCluster, at: usize, line: &str) -> (i32, String) {
    let http = format!("127.0.0.1:{}", cluster.members[at].http_port);
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    let output = command.args(line.split(' ')).args(["--http", &http]);
    let output = output.output().expect("the command runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.code().unwrap(), text.unwrap())
}

fn succeeds(cluster: &TestCluster, at: usize, line: &str) -> String {
    let (code, text) = run(cluster, at, line);
    assert_eq!(code, 0, "{line}: {text}");
    text
}

/// The status and the body of the answer to a REST request. `login` is `Authorization`'s value.
fn rest(cluster: &TestCluster, request: &str, login: Option<&str>, body: &Value) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.members[1].http_port)).unwrap();
    let login = login.map(|login| format!("Authorization: {login}\r\n"));
    let (login, body) = (login.unwrap_or_default(), body.to_string());
    let head = "Host: 127.0.0.1\r\nConnection: close\r\nContent-Type: application/json";
    let length = format!("Content-Length: {}", body.len());
    let request = format!("{request} HTTP/1.1\r\n{login}{head}\r\n{length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    (answer[9..12].parse().unwrap(), answer)
}

fn node(cluster: &TestCluster, at: usize) -> &NodeProcess {
    cluster.members[at].node.as_ref().expect("it runs")
}

fn line(connection: &mut TestConnection) -> String {
    let mut line = String::new();
    connection.0.read_line(&mut line).expect("a line");
    line.trim_end().into()
}

fn value_at(node: &NodeProcess, name: &str) -> String {
    let mut connection = node.connect();
    assert_eq!(ask(&mut connection, &["CONFIG", "GET", name]), "*2");
    [(); 4].map(|()| line(&mut connection))[3].clone()
}

fn values(cluster: &TestCluster, name: &str) -> [String; 3] {
    [0, 1, 2].map(|at| value_at(node(cluster, at), name))
}

fn config_set(cluster: &TestCluster, at: usize, name: &str, value: &str) {
    assert_eq!(cluster.ask(at, &["CONFIG", "SET", name, value]), "+OK");
}

#[test]
fn a_single_node_passes_config_set_on_to_nodes_that_join() {
    let peer_port = free_port().to_string();
    let first = NodeProcess::start(&["--peer-port", &peer_port]);
    let set = ["CONFIG", "SET", "lfu-log-factor", "7"];
    assert_eq!(ask(&mut first.connect(), &set), "+OK");
    let (seed, own) = (format!("127.0.0.1:{peer_port}"), free_port().to_string());
    let second = NodeProcess::start(&["--peer-port", &own, "--join", &seed]);
    until("it has the value", || {
        value_at(&second, "lfu-log-factor") == "7"
    });
}

#[test]
fn settings_and_client_commands_cover_the_cluster() {
    let mut cluster = TestCluster::start_with(FLAGS);
    until("the cluster is whole", || cluster.is_whole());
    config_set_covers_all_nodes_by_default(&cluster);
    a_local_change_is_a_notice_in_status(&cluster);
    the_latest_change_wins(&cluster);
    invalid_changes_change_nothing(&cluster);
    secrets_are_never_shown(&cluster);
    rest_routes_check_rights(&cluster);
    config_set_follows_the_scope(&cluster);
    client_commands_follow_the_scope(&cluster);
    a_node_that_is_down_is_named_and_catches_up(&mut cluster);
    a_node_that_joins_takes_the_cluster_values(&cluster);
    the_password_is_set_for_all_nodes(&cluster);
}

/// Regression: after `maxmemory-policy noeviction` was confirmed, the other nodes went on evicting.
fn config_set_covers_all_nodes_by_default(cluster: &TestCluster) {
    config_set(cluster, 1, "lfu-log-factor", "7");
    assert_eq!(values(cluster, "lfu-log-factor"), ["7"; 3]);
    let own = ["CONFIG", "SET", "SCOPE", "NODE", "lfu-log-factor", "8"];
    assert_eq!(cluster.ask(2, &own), "+OK");
    assert_eq!(values(cluster, "lfu-log-factor"), ["7", "7", "8"]);
    // A password is written to disk only on request.
    config_set(cluster, 0, "masterauth", "hush");
    assert!(succeeds(cluster, 0, "config get masterauth").contains("local"));
    succeeds(cluster, 0, "config unset lfu-log-factor masterauth");
    config_set(cluster, 0, "admin-scope", "node");
}

fn a_local_change_is_a_notice_in_status(cluster: &TestCluster) {
    assert_eq!(cluster.view(0)["differing_settings"], json!([]));
    config_set(cluster, 0, "maxmemory", "1gb");
    assert_eq!(
        values(cluster, "maxmemory")[1],
        values(cluster, "maxmemory")[2]
    );
    let expected = format!("1073741824 on 127.0.0.1:{}", cluster.members[0].port);
    let status = succeeds(cluster, 1, "status --check");
    assert!(
        status.contains("maxmemory: ") && status.contains(&expected),
        "{status}"
    );
    let differing = &cluster.view(2)["differing_settings"];
    assert_eq!(differing[0]["name"], "maxmemory");
    assert_eq!(differing[0]["values"][1]["source"], "local");
    succeeds(cluster, 2, "config unset maxmemory");
    assert_eq!(cluster.view(0)["differing_settings"], json!([]));
}

fn the_latest_change_wins(cluster: &TestCluster) {
    let set = "config set timeout 700 slowlog-log-slower-than -1";
    assert!(succeeds(cluster, 1, set).contains("applied on 3 of 3 nodes"));
    assert_eq!(values(cluster, "timeout"), ["700"; 3]);
    assert_eq!(values(cluster, "slowlog-log-slower-than"), ["-1"; 3]);
    config_set(cluster, 2, "timeout", "800");
    succeeds(cluster, 0, "config set hz 20");
    assert_eq!(values(cluster, "timeout"), ["700", "700", "800"]);
    let shown = succeeds(cluster, 0, "config get timeout");
    assert!(
        shown.contains("700    cluster") && shown.contains("800    local"),
        "{shown}"
    );
    succeeds(cluster, 0, set);
    assert_eq!(values(cluster, "timeout"), ["700"; 3]);
    succeeds(cluster, 2, "config unset timeout");
    assert_eq!(values(cluster, "timeout"), ["900"; 3]);
    // Nodes pass a CONFIG SET of this one on among themselves until it has a cluster value.
    let events = "notify-keyspace-events";
    config_set(cluster, 0, events, "Kg");
    succeeds(cluster, 1, "config set notify-keyspace-events Eg");
    assert_eq!(values(cluster, events), ["gE"; 3]);
    config_set(cluster, 2, events, "Ex");
    assert_eq!(values(cluster, events), ["xE"; 3]);
    succeeds(cluster, 1, "config unset notify-keyspace-events");
    assert_eq!(values(cluster, events), [""; 3]);
}

fn invalid_changes_change_nothing(cluster: &TestCluster) {
    for (line, name) in [
        ("config set hz 30 maxmemory much", "'maxmemory'"),
        ("config set hz 30 port 1", "'port'"),
        ("config set hz 30 requirepass hush", "'requirepass'"),
        ("config set admin-scope world", "'admin-scope'"),
        ("config unset hz nonsense", "'nonsense'"),
        ("config get nonsense", "'nonsense'"),
    ] {
        let (code, text) = run(cluster, 0, line);
        assert!(code != 0 && text.contains(name), "{line}: {code} {text}");
    }
    assert_eq!(values(cluster, "hz"), ["20"; 3]);
}

fn secrets_are_never_shown(cluster: &TestCluster) {
    let mut seen = succeeds(cluster, 0, "config set masterauth hush-one");
    config_set(cluster, 1, "masterauth", "hush-two");
    seen += &run(cluster, 0, "config set masterouth hush-three").1;
    for line in [
        "status",
        "status -o json",
        "config get",
        "config get -o json",
    ] {
        let text = succeeds(cluster, 2, line);
        assert!(
            text.contains("masterauth") && text.contains("(hidden)"),
            "{text}"
        );
        seen += &text;
    }
    let log = node(cluster, 0).log();
    assert!(log.contains("config set masterauth (redacted)"), "{log}");
    seen.extend((0..3).map(|at| node(cluster, at).log()));
    assert!(!seen.contains("hush"), "{seen}");
    succeeds(cluster, 0, "config unset masterauth");
}

fn rest_routes_check_rights(cluster: &TestCluster) {
    for (user, right) in [("watcher", "+@status"), ("operator", "+@operate")] {
        let words = ["ACL", "SETUSER", user, "on", ">pw", right];
        assert_eq!(cluster.ask(0, &words), "+OK");
    }
    let (watcher, operator) = ("Basic d2F0Y2hlcjpwdw==", "Basic b3BlcmF0b3I6cHc=");
    for (request, login, value, status) in [
        ("GET /v1/config", watcher, json!(0), 200),
        ("PUT /v1/config/hz", watcher, json!(5), 403),
        ("DELETE /v1/config/hz", watcher, json!(0), 403),
        ("PUT /v1/config/requirepass", operator, json!("mine"), 403),
        ("PUT /v1/config/hz", operator, json!("often"), 400),
        ("PUT /v1/config/hz", operator, json!(25), 200),
        (
            "PUT /v1/config/latency-tracking",
            operator,
            json!(false),
            200,
        ),
        (
            "DELETE /v1/config/slowlog-log-slower-than",
            operator,
            json!(0),
            200,
        ),
    ] {
        let answer = rest(cluster, request, Some(login), &json!({ "value": value }));
        assert_eq!(answer.0, status, "{request}: {}", answer.1);
    }
    assert_eq!(values(cluster, "hz"), ["25"; 3]);
    assert_eq!(values(cluster, "latency-tracking"), ["no"; 3]);
    assert_eq!(values(cluster, "slowlog-log-slower-than"), ["10000"; 3]);
}

fn config_set_follows_the_scope(cluster: &TestCluster) {
    succeeds(cluster, 0, "config set admin-scope cluster");
    config_set(cluster, 1, "maxmemory-policy", "allkeys-lru");
    assert_eq!(values(cluster, "maxmemory-policy"), ["allkeys-lru"; 3]);
    let refused = cluster.ask(1, &["CONFIG", "SET", "hz", "9", "maxmemory", "much"]);
    assert!(refused.contains("'maxmemory'"), "{refused}");
    let mut by_cluster_port = connect_to(cluster.members[0].cluster_port);
    assert_eq!(
        ask(&mut by_cluster_port, &["CONFIG", "SET", "hz", "9"]),
        "+OK"
    );
    assert_eq!(values(cluster, "hz"), ["9", "25", "25"]);
}

/// A connection with a name, and its id.
fn named(node: &NodeProcess, name: &str) -> (TestConnection, String) {
    let mut connection = node.connect();
    assert_eq!(ask(&mut connection, &["CLIENT", "SETNAME", name]), "+OK");
    let id = ask(&mut connection, &["CLIENT", "ID"])[1..].to_string();
    (connection, id)
}

fn client_commands_follow_the_scope(cluster: &TestCluster) {
    let mut clients = [0, 1, 2].map(|at| named(node(cluster, at), &format!("at{at}")));
    let list = cluster.ask(0, &["CLIENT", "LIST"]);
    for (at, (_, id)) in clients.iter().enumerate() {
        let start = format!("id={id} ");
        let lines: Vec<&str> = list.lines().filter(|it| it.starts_with(&start)).collect();
        assert!(
            lines.len() == 1 && lines[0].contains(&format!("name=at{at}")),
            "{list}"
        );
    }
    let mut by_cluster_port = connect_to(cluster.members[0].cluster_port);
    assert!(!ask(&mut by_cluster_port, &["CLIENT", "LIST"]).contains("name=at1"));

    let (writer, writer_id) = &mut clients[2];
    assert_eq!(
        cluster.ask(0, &["CLIENT", "PAUSE", "600000", "WRITE"]),
        "+OK"
    );
    writer.0.get_mut().write_all(b"SET paused 1\r\n").unwrap();
    let is_blocked = || {
        let line = cluster.ask(1, &["CLIENT", "LIST", "ID", writer_id]);
        line.contains("flags=b")
    };
    until("the write is held back", is_blocked);
    assert_eq!(cluster.ask(1, &["EXISTS", "paused"]), ":0");
    assert_eq!(cluster.ask(1, &["CLIENT", "UNPAUSE"]), "+OK");
    assert_eq!(line(writer), "+OK");

    writer.0.get_mut().write_all(b"BLPOP none 0\r\n").unwrap();
    until("the client is unblocked", || {
        cluster.ask(0, &["CLIENT", "UNBLOCK", writer_id]) == ":1"
    });
    assert_eq!(line(writer), "*-1");

    assert_eq!(cluster.ask(0, &["CLIENT", "KILL", "ID", writer_id]), ":1");
    assert_eq!(line(writer), "");
    let address = clients[1].0 .0.get_ref().local_addr().unwrap().to_string();
    assert_eq!(cluster.ask(2, &["CLIENT", "KILL", &address]), "+OK");
    assert_eq!(line(&mut clients[1].0), "");
    let nobody = cluster.ask(2, &["CLIENT", "KILL", "127.0.0.1:1"]);
    assert_eq!(nobody, "-ERR No such client");

    let mut others = [0, 1].map(|at| node(cluster, at).connect());
    let killer = &mut clients[0].0;
    let killed = ask(
        killer,
        &["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "no"],
    );
    assert!(killed[1..].parse::<u32>().unwrap() >= 3, "{killed}");
    for connection in others.iter_mut().chain([killer]) {
        assert_eq!(line(connection), "");
    }
}

fn a_node_that_is_down_is_named_and_catches_up(cluster: &mut TestCluster) {
    let leader = cluster.view(0)["leader"].clone();
    let nodes = cluster.view(0)["nodes"].as_array().unwrap().clone();
    let leader = nodes.iter().find(|node| node["id"] == leader).unwrap();
    let down = if leader["port"] == cluster.members[2].port {
        1
    } else {
        2
    };
    let address = format!("127.0.0.1:{}", cluster.members[down].port);
    cluster.members[down].node = None;
    // A process that has exited has no clients.
    assert!(cluster.ask(0, &["CLIENT", "LIST"]).starts_with("id="));
    assert_eq!(cluster.ask(0, &["CLIENT", "UNPAUSE"]), "+OK");
    assert_eq!(cluster.ask(0, &["CLIENT", "KILL", "ID", "1"]), ":0");
    let said = succeeds(cluster, 0, "config set maxmemory 3gb");
    assert!(
        said.contains("2 of 3 nodes") && said.contains(&address),
        "{said}"
    );
    let shown = succeeds(cluster, 0, "config get maxmemory");
    assert!(
        shown.contains(&format!("no response from {address}")),
        "{shown}"
    );
    succeeds(cluster, 0, "config unset latency-tracking");

    cluster.start_node_with(down, &[FLAGS, &[("--maxmemory", "2gb")]].concat());
    let returned = node(cluster, down);
    until("it has the value", || {
        value_at(returned, "maxmemory") == "3221225472"
    });
    assert_eq!(value_at(returned, "maxmemory-policy"), "allkeys-lru");
    until("it has the removal", || {
        value_at(returned, "latency-tracking") == "yes"
    });
    until("the cluster is whole", || cluster.is_whole());
    succeeds(cluster, 0, "config unset maxmemory");
    assert_eq!(value_at(returned, "maxmemory"), "2147483648");
}

fn a_node_that_joins_takes_the_cluster_values(cluster: &TestCluster) {
    let join = format!("127.0.0.1:{}", cluster.view(0)["nodes"][0]["peer_port"]);
    let peer = free_port().to_string();
    let flags = ["--join", &join, "--peer-port", &peer, "--threads", "1"];
    let fourth = NodeProcess::start(&[&flags[..], &["--hz", "77"]].concat());
    assert_eq!(value_at(&fourth, "hz"), "25");
    assert_eq!(value_at(&fourth, "maxmemory-policy"), "allkeys-lru");
    succeeds(cluster, 0, "config unset hz");
    until("it has its own value", || value_at(&fourth, "hz") == "77");
}

fn the_password_is_set_for_all_nodes(cluster: &TestCluster) {
    succeeds(cluster, 0, "config set requirepass hush-four");
    for member in &cluster.members {
        let mut connection = connect_to(member.port);
        let stream = connection.0.get_ref();
        stream
            .set_read_timeout(Some(Duration::from_secs(120)))
            .unwrap();
        assert!(ask(&mut connection, &["GET", "k"]).starts_with("-NOAUTH"));
        assert_eq!(ask(&mut connection, &["AUTH", "hush-four"]), "+OK");
    }
    let login = Some("Bearer hush-four");
    let (status, answer) = rest(cluster, "GET /v1/config/requirepass", login, &json!({}));
    assert!(
        status == 200 && answer.contains("(hidden)") && !answer.contains("hush"),
        "{answer}"
    );
}

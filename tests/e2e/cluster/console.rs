//! The console's routes on three nodes: everything counts once, whichever node is asked.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{json, Value};

use crate::support::cluster::{ask, exchange, page, until, TestCluster};

fn get(cluster: &TestCluster, at: usize, path: &str) -> Value {
    let (_, text) = page(cluster.members[at].http_port, path).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}

/// The response to a user who may read only `page:*`.
fn get_as_reader(cluster: &TestCluster, path: &str) -> String {
    // `reader:word` in Base64.
    let login = "cmVhZGVyOndvcmQ=";
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.members[0].http_port)).unwrap();
    let head = format!("Host: 127.0.0.1\r\nConnection: close\r\nAuthorization: Basic {login}");
    write!(stream, "GET {path} HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// The sum of a metric over the nodes.
fn metric(cluster: &TestCluster, name: &str) -> f64 {
    let of_node = |port| {
        let (_, text) = page(port, "/metrics")?;
        let value = text.lines().find_map(|line| line.strip_prefix(name))?;
        value.trim().parse::<f64>().ok()
    };
    let ports = cluster.members.iter().map(|it| it.http_port);
    ports.filter_map(of_node).sum()
}

#[test]
fn the_console_counts_keys_once_and_shows_them_only_to_their_readers() {
    let mut cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    let mut client = cluster.members[0].node.as_ref().unwrap().connect();
    let user = "ACL SETUSER reader on >word ~page:* +@status +@browse +scan";
    assert_eq!(ask(&mut client, &Vec::from_iter(user.split(' '))), "+OK");
    ask(&mut client, &["SELECT", "2"]);
    for number in 0..30 {
        ask(&mut client, &["SET", &format!("page:{number}"), "x"]);
    }
    ask(&mut client, &["SET", "secret:big", &"x".repeat(900)]);
    ask(&mut client, &["SET", "..", "dots", "EX", "1000"]);
    ask(&mut client, &["SET", "brief", "x", "PX", "1"]);
    // Every replica applies this write and its lookup.
    assert_eq!(ask(&mut client, &["GETEX", "page:0", "EX", "1000"]), "x");
    assert!(ask(&mut client, &["INCR", "page:0"]).starts_with("-ERR"));
    for name in ["keyspace_hits", "expired_keys", "error_replies"] {
        let name = format!("ringfort_db_{name}_total{{db=\"db2\"}}");
        until(&name, || metric(&cluster, &name) == 1.0);
    }

    let (mut stats, mut report) = (Value::Null, Value::Null);
    until("keys and reads are counted", || {
        ask(&mut client, &["GET", "page:1"]);
        ask(&mut client, &["GET", "absent:1"]);
        stats = get(&cluster, 1, "/v1/cache")["databases"][0]["figures"].take();
        report = get(&cluster, 0, "/v1/cache/keys?database=2");
        let is_complete = report["progress"] == 1.0 && report["prefixes"][3].is_object();
        stats["keys"] == 32 && stats["misses_per_sec"] != 0.0 && is_complete
    });
    assert!(stats["read_latency"]["p99_us"].is_u64(), "{stats}");
    let of = |prefix: &str| {
        let mut prefixes = report["prefixes"].as_array().unwrap().iter();
        prefixes.find(|it| it["prefix"] == prefix).unwrap()
    };
    assert_eq!(of("page:")["hit_ratio"], 1.0, "{report}");
    assert_eq!(of("absent:")["hit_ratio"], 0.0, "{report}");
    assert_eq!(report["biggest"][0]["key"], "secret:big", "{report}");
    for path in ["/v1/cache/keys", "/v1/keys?database=2&details=true"] {
        let response = get_as_reader(&cluster, path);
        assert!(response.contains("page:"), "{response}");
        assert!(!response.contains("secret") && !response.contains("absent"));
    }

    ask(&mut client, &["BF.ADD", "filter", "item"]);
    let filter = get(&cluster, 1, "/v1/keys/filter?database=2");
    assert_eq!(filter["length"], 1, "{filter}");
    assert_eq!(filter["value"][0], json!(["Capacity", 100]));

    let dots = "/v1/keys/0x2e2e?database=2&encoding=hex";
    let key = get(&cluster, 2, dots);
    assert_eq!((&key["key"], &key["value"]), (&json!(".."), &json!("dots")));
    let deleted = exchange(cluster.members[2].http_port, &format!("DELETE {dots}"), "");
    assert_eq!(deleted.unwrap().0, 204);

    cluster.members[2].node = None;
    until("the history is served without the lost node", || {
        let view = get(&cluster, 0, "/v1/cache?since=0");
        view["missing"][0].is_string() && view["history"][0]["at"].is_u64()
    });
}

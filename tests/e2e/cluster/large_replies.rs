//! Replies that do not fit into a node's memory: those of reads are sent in parts, and others are refused.

use std::io::{Read, Write};

use crate::support::cluster::{ask, next_reply, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::NodeProcess;

const VALUE_BYTES: usize = 1 << 20;
const REPEATS: usize = 220;

fn send(client: &mut TestConnection, text: &str) {
    client
        .0
        .get_mut()
        .write_all(text.as_bytes())
        .expect("it is open");
}

fn peak_bytes(node: &NodeProcess) -> usize {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", node.process.id())).expect("it runs");
    let line = status
        .lines()
        .find(|it| it.starts_with("VmHWM"))
        .expect("a peak");
    line.split_whitespace()
        .nth(1)
        .and_then(|it| it.parse::<usize>().ok())
        .expect("a number")
        << 10
}

#[test]
fn no_node_builds_a_reply_far_beyond_its_memory() {
    let mut cluster = TestCluster::stopped();
    (0..3).for_each(|at| cluster.start_node_with(at, &[("--maxmemory", "32mb")]));
    until("the cluster is whole", || cluster.is_whole());
    let value = "x".repeat(VALUE_BYTES);
    assert_eq!(cluster.ask(0, &["SET", "page", &value]), "+OK");
    assert_eq!(cluster.ask(0, &["HSET", "pages", "home", &value]), ":1");
    let peaks = || {
        let nodes = cluster.members.iter().flat_map(|it| &it.node);
        Vec::from_iter(nodes.map(peak_bytes))
    };
    let before = peaks();
    let script = "local all = {} for i = 1, 400 do all[i] = ARGV[1] end redis.call('INCR', KEYS[1]) return all";
    for at in 0..3 {
        let mut client = connect_to(cluster.members[at].port);
        for (head, repeated) in [("MGET", "page"), ("HMGET pages", "home")] {
            let words = Vec::from_iter(head.split(' ').chain([repeated; REPEATS]));
            assert_eq!(ask(&mut client, &words), format!("*{REPEATS}"));
            assert!((0..REPEATS).all(|_| next_reply(&mut client) == value));
        }
        let write = "HGETEX pages PERSIST FIELDS 900".split(' ');
        let reply = ask(&mut client, &Vec::from_iter(write.chain(["home"; 900])));
        assert!(
            reply.starts_with("-UNKNOWN the command has run"),
            "{reply:.80}"
        );
        let reply = ask(&mut client, &["EVAL", script, "1", "views", &value]);
        assert!(
            reply.starts_with("-UNKNOWN the command has run"),
            "{reply:.80}"
        );

        send(
            &mut client,
            &format!(
                "MULTI\r\n{}INCR views\r\nEXEC\r\n",
                "GET page\r\n".repeat(REPEATS)
            ),
        );
        while next_reply(&mut client) != format!("*{}", REPEATS + 1) {}
        assert!((0..REPEATS).all(|_| next_reply(&mut client) == value));
        assert_eq!(next_reply(&mut client), format!(":{}", 2 * at + 2));
    }
    // A session may record 64 MiB of a script's reply.
    for (before, after) in before.into_iter().zip(peaks()) {
        assert!(after - before < 200 << 20, "{before} to {after}");
    }
}

/// Three nearly full nodes that each lead some groups, and the keys. A value repeats its key's last digit.
fn full_cluster() -> (TestCluster, Vec<String>) {
    let mut cluster = TestCluster::stopped();
    let flags = [("--maxmemory", "64mb"), ("--share-groups", "no")];
    (0..3).for_each(|at| cluster.start_node_with(at, &flags));
    until("the cluster is whole", || cluster.is_whole());
    let keys = Vec::from_iter((0..48).map(|it| format!("page{it}")));
    for key in &keys {
        assert_eq!(cluster.ask(0, &["SET", key, &value_of(key)]), "+OK");
    }
    (cluster, keys)
}

fn value_of(key: &str) -> String {
    key[key.len() - 1..].repeat(VALUE_BYTES)
}

#[test]
fn a_reply_in_parts_shows_one_instant_and_keeps_its_place() {
    let (cluster, keys) = full_cluster();
    let gets = String::from_iter(keys.iter().map(|it| format!("GET {it}\r\n")));
    for (at, request) in [
        format!("MGET {}\r\n", keys.join(" ")),
        format!("MULTI\r\n{gets}EXEC\r\n"),
    ]
    .iter()
    .enumerate()
    {
        let (mut client, last) = (cluster.connect(at), &keys[keys.len() - 1]);
        send(&mut client, &format!("{request}ECHO end\r\n"));
        while next_reply(&mut client) != format!("*{}", keys.len()) {}
        assert_eq!(cluster.ask(2, &["DEL", last]), ":1");
        assert!(keys
            .iter()
            .all(|it| next_reply(&mut client) == value_of(it)));
        assert_eq!(next_reply(&mut client), "end");
        assert_eq!(cluster.ask(2, &["SET", last, &value_of(last)]), "+OK");
    }
}

#[test]
fn a_write_between_groups_builds_no_reply_when_it_commits() {
    let (cluster, _) = full_cluster();
    assert_eq!(
        cluster.ask(0, &["HSET", "pages", "home", &value_of("x")]),
        ":1"
    );
    let mut client = cluster.connect(0);
    let counts = String::from_iter((0..20).map(|it| format!("INCR count{it}\r\n")));
    let write = format!("HGETEX pages PERSIST FIELDS 900{}", " home".repeat(900));
    send(
        &mut client,
        &format!("MULTI\r\n{counts}{write}\r\nEXEC\r\n"),
    );
    while next_reply(&mut client) != "*21" {}
    assert!((0..20).all(|_| next_reply(&mut client) == ":1"));
    assert!(next_reply(&mut client).starts_with("-UNKNOWN the command has run"));
    cluster.verify();
    for node in cluster.members.iter().flat_map(|it| &it.node) {
        assert!(peak_bytes(node) < 500 << 20, "{}", peak_bytes(node));
    }
}

#[test]
fn a_client_that_leaves_frees_the_values_of_its_reply() {
    let (cluster, keys) = full_cluster();
    let mut client = cluster.connect(0);
    send(&mut client, &format!("MGET {}\r\n", keys.join(" ")));
    assert_eq!(next_reply(&mut client), format!("*{}", keys.len()));
    drop(client);
    assert_eq!(cluster.ask(1, &["FLUSHALL"]), "+OK");
    let allocated = |at| {
        let info = cluster.ask(at, &["INFO", "memory"]);
        let line = info
            .lines()
            .find_map(|it| it.strip_prefix("allocator_allocated:"));
        line.and_then(|it| it.parse::<usize>().ok())
            .expect("a size")
    };
    until("the values are freed", || {
        (0..3).all(|at| allocated(at) < 32 << 20)
    });
}

#[test]
fn a_reply_ends_at_the_output_buffer_limit_and_otherwise_may_have_all_data() {
    let node = NodeProcess::start(&["--maxmemory", "64mb"]);
    let (mut client, value) = (node.connect(), "x".repeat(VALUE_BYTES));
    let keys = Vec::from_iter((0..40).map(|it| it.to_string()));
    for key in &keys {
        assert_eq!(ask(&mut client, &["SET", key, &value]), "+OK");
    }
    let all = Vec::from_iter(["MGET"].into_iter().chain(keys.iter().map(String::as_str)));
    assert_eq!(ask(&mut client, &all), "*40");
    assert!(keys.iter().all(|_| next_reply(&mut client) == value));

    let limit = [
        "CONFIG",
        "SET",
        "client-output-buffer-limit",
        "normal 8mb 0 0",
    ];
    assert_eq!(ask(&mut client, &limit), "+OK");
    send(&mut client, &format!("{}\r\n", all.join(" ")));
    assert_eq!(client.0.read(&mut [0]).expect("it is closed"), 0);
}

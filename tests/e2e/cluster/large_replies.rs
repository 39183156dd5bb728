//! A short request that names one large value many times. Every replica built the whole reply, also in a replay, so one transaction
//! killed all nodes, and again at each restart.

use std::io::{Read, Write};

use crate::support::cluster::{ask, next_reply, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::NodeProcess;

const VALUE_BYTES: usize = 1 << 20;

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
        for (head, repeated) in [
            ("MGET", "page"),
            ("HMGET pages", "home"),
            ("HGETEX pages PERSIST FIELDS 900", "home"),
        ] {
            let words = Vec::from_iter(head.split(' ').chain([repeated; 900]));
            let reply = ask(&mut client, &words);
            assert!(
                reply.starts_with("-UNKNOWN the command has run"),
                "{head}: {reply:.80}"
            );
        }
        let reply = ask(&mut client, &["EVAL", script, "1", "views", &value]);
        assert!(
            reply.starts_with("-UNKNOWN the command has run"),
            "{reply:.80}"
        );

        send(
            &mut client,
            &format!(
                "MULTI\r\n{}INCR views\r\nEXEC\r\n",
                "GET page\r\n".repeat(900)
            ),
        );
        while next_reply(&mut client) != "*901" {}
        let lengths = Vec::from_iter((0..900).map(|_| next_reply(&mut client).len()));
        assert!(lengths.iter().all(|it| (100..200).contains(it)));
        assert_eq!(next_reply(&mut client), format!(":{}", 2 * at + 2));
    }
    // A session may record 64 MiB.
    for (before, after) in before.into_iter().zip(peaks()) {
        assert!(after - before < 200 << 20, "{before} to {after}");
    }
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

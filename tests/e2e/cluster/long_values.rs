//! Values that are shared between sockets, the log and the store, instead of being copied.

use std::io::Write;

use rustix::process::Signal;

use crate::support::cluster::{ask, next_reply, until, TestCluster};

/// Around the sizes from which a forwarded value is not sent back, and a value is not copied.
const SIZES: [usize; 8] = [
    4_000, 4_096, 20_000, 32_768, 32_769, 65_536, 100_000, 1_200_000,
];

fn start(flags: &[(&str, &str)]) -> TestCluster {
    let cluster = TestCluster::start_with(flags);
    until("all nodes vote", || cluster.is_whole());
    cluster
}

fn value(bytes: usize, salt: usize) -> String {
    (0..bytes)
        .map(|at| char::from(b'a' + ((at + salt) % 23) as u8))
        .collect()
}

fn request(words: &[&str]) -> String {
    let args = words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len()));
    format!("*{}\r\n{}", words.len(), String::from_iter(args))
}

/// Bytes that the nodes have passed to `write` and `writev`, as they do with large frames.
fn written_bytes(cluster: &TestCluster) -> usize {
    let nodes = cluster.members.iter().flat_map(|it| &it.node);
    let counts = nodes.map(|node| {
        let text = std::fs::read_to_string(format!("/proc/{}/io", node.process.id())).unwrap();
        let count = text.lines().find_map(|it| it.strip_prefix("wchar: "));
        count.unwrap().parse::<usize>().unwrap()
    });
    counts.sum()
}

#[test]
fn a_value_travels_once_per_replica_whichever_node_gets_it() {
    const WRITES: usize = 200;
    let cluster = start(&[("--profile", "cache"), ("--value-compression", "no")]);
    let value = value(40_000, 0);
    for at in 0..3 {
        let (mut client, before) = (cluster.connect(at), written_bytes(&cluster));
        for _ in 0..WRITES {
            assert_eq!(ask(&mut client, &["SET", "page", &value]), "+OK");
        }
        let copies = (written_bytes(&cluster) - before) as f64 / (WRITES * value.len()) as f64;
        assert!((1.0..2.4).contains(&copies), "{copies} through node {at}");
    }
    cluster.verify();
}

#[test]
fn pipelined_values_of_every_size_are_whole_on_all_nodes_and_after_a_restart() {
    let mut cluster = start(&[]);
    let writes = |at: usize| SIZES.map(|bytes| (format!("{at}:{bytes}"), value(bytes, at + bytes)));
    std::thread::scope(|scope| {
        for at in 0..3 {
            let mut client = cluster.connect(at);
            scope.spawn(move || {
                let forms = writes(at).map(|(key, value)| {
                    [
                        request(&["SET", &key, &value[1..]]),
                        request(&["MSET", "small", "1", &key, &value[2..]]),
                        request(&["SET", &key, &value, "EX", "1000"]),
                    ]
                });
                client
                    .0
                    .get_mut()
                    .write_all(forms.concat().concat().as_bytes())
                    .unwrap();
                assert!((0..3 * SIZES.len()).all(|_| next_reply(&mut client) == "+OK"));
            });
        }
    });
    cluster.verify();
    cluster.members[1].node = None;
    cluster.start_node_with(1, &[]);
    until("all nodes vote", || cluster.is_whole());
    for at in 0..3 {
        // The socket cannot take all replies at once, and the keys change after them.
        let (mut client, keys) = (cluster.connect(at), writes(at));
        let gets = String::from_iter(keys.iter().map(|it| request(&["GET", &it.0]))).repeat(10);
        let edits = String::from_iter(
            keys.iter()
                .map(|it| request(&["SETRANGE", &it.0, "0", "!"])),
        );
        client
            .0
            .get_mut()
            .write_all((gets + &edits).as_bytes())
            .unwrap();
        for (key, value) in keys.iter().cycle().take(10 * SIZES.len()) {
            assert!(next_reply(&mut client) == *value, "{key}");
        }
        assert!(SIZES
            .iter()
            .all(|it| next_reply(&mut client) == format!(":{it}")));
    }
    cluster.verify();
}

/// The follower may read the reply to a write before its entry, or the other way round.
#[test]
fn a_follower_that_stalls_after_forwarding_catches_up() {
    let cluster = start(&[("--profile", "cache"), ("--value-compression", "no")]);
    for at in 0..3 {
        let mut client = cluster.connect(at);
        let keys = Vec::from_iter((0..20).map(|it| (format!("{at}:{it}"), value(50_000, at + it))));
        for (key, value) in &keys {
            client
                .0
                .get_mut()
                .write_all(request(&["SET", key, value]).as_bytes())
                .unwrap();
            cluster.signal(at, Signal::STOP);
            cluster.signal(at, Signal::CONT);
        }
        assert!(keys.iter().all(|_| next_reply(&mut client) == "+OK"));
        assert!(keys
            .iter()
            .all(|(key, value)| ask(&mut client, &["GET", key]) == *value));
    }
    cluster.verify();
}

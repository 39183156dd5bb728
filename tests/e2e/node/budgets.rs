//! Memory beside the dataset stays within its budgets: the log kept for a node that is down, replies that clients do not take, and commands that
//! wait for other nodes. A full budget slows clients down and fails nothing.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::cluster::{ask, page, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::NodeProcess;

const MIB: u64 = 1 << 20;

fn send(connection: &mut TestConnection, requests: &str) {
    let sent = connection.0.get_mut().write_all(requests.as_bytes());
    sent.expect("the node reads");
}

/// Compares as the bytes arrive: an error reply is shorter than what is expected.
fn expect(connection: &mut TestConnection, replies: &str) {
    let (mut left, mut buffer) = (replies.as_bytes(), vec![0; 1 << 16]);
    while !left.is_empty() {
        let room = left.len().min(buffer.len());
        let read = connection.0.read(&mut buffer[..room]);
        let found = &buffer[..read.unwrap_or_else(|error| panic!("{} left: {error}", left.len()))];
        assert!(!found.is_empty(), "the connection was closed");
        if !left.starts_with(found) {
            let same = found.iter().zip(left).take_while(|(a, b)| a == b).count();
            panic!("{:.200}", String::from_utf8_lossy(&found[same..]));
        }
        left = &left[found.len()..];
    }
}

fn bulk(value: &str) -> String {
    format!("${}\r\n{value}\r\n", value.len())
}

fn set(key: &str, value: &str) -> String {
    format!("*3\r\n$3\r\nSET\r\n{}{}", bulk(key), bulk(value))
}

fn memory(connection: &mut TestConnection, name: &str) -> u64 {
    connection.stat("memory", name)
}

/// The most memory that was ever allocated beside the present dataset.
fn peak_overhead(connection: &mut TestConnection) -> u64 {
    memory(connection, "used_memory_peak") - memory(connection, "used_memory_dataset")
}

/// Each reader had a copy of the value, on the leader's node and on its own.
#[test]
fn readers_of_one_large_value_share_it_on_every_node() {
    readers_share(
        "GET short\r\nPING\r\nGET long\r\nMGET none short long\r\n",
        |short, long| format!("{short}+PONG\r\n{long}*3\r\n$-1\r\n{short}{long}"),
        false,
    );
}

/// A change of leader turned each MGET into a transaction with its own copies of the values.
#[test]
fn readers_of_one_large_value_share_it_while_leaders_change() {
    readers_share(
        "MGET none short long\r\nMGET long short\r\n",
        |short, long| format!("*3\r\n$-1\r\n{short}{long}*2\r\n{long}{short}"),
        true,
    );
}

/// `replies` is given the two values as bulk strings. `pauses`: one node stops until it has lost its leaderships.
fn readers_share(requests: &str, replies: fn(&str, &str) -> String, pauses: bool) {
    let flags = [
        ("--threads", "2"),
        ("--workers", "2"),
        ("--unavailable-wait-ms", "60000"),
    ];
    let cluster = TestCluster::start_with(&flags);
    until("the cluster is whole", || cluster.is_whole());
    let connect = |at: usize| connect_to(cluster.members[at % 3].port);
    // One is read by the worker, the other one beside it.
    let (short, long) = ("s".repeat(900_000), "l".repeat(2_000_000));
    for (key, value) in [("short", &short), ("long", &long)] {
        assert_eq!(cluster.ask(0, &["SET", key, value]), "+OK");
    }
    let mut readers: Vec<_> = (0..60).map(connect).collect();
    if pauses {
        cluster.signal(0, Signal::STOP);
    }
    for reader in &mut readers {
        send(reader, &requests.repeat(2));
    }
    if pauses {
        sleep(Duration::from_millis(1_500));
        cluster.signal(0, Signal::CONT);
    }
    let (short, long) = (bulk(&short), bulk(&long));
    let replies = replies(&short, &long).repeat(2);
    let mut watchers = [0, 1, 2].map(connect);
    for watcher in &mut watchers {
        let waiting = || memory(watcher, "mem_reply_buffers") >= long.len() as u64;
        until("replies wait", waiting);
    }
    for reader in &mut readers {
        expect(reader, &replies);
    }
    for watcher in &mut watchers {
        // A node's 20 readers were sent 230 MB.
        let overhead = peak_overhead(watcher);
        assert!(overhead < 60 * MIB, "{overhead}");
        let is_free = || memory(watcher, "mem_reply_buffers") == 0;
        until("the replies are gone", is_free);
    }
}

#[test]
fn a_client_that_does_not_read_is_throttled_and_then_gets_every_reply() {
    const KEYS: usize = 600;
    let node = NodeProcess::start(&["--durability", "none"]);
    let (mut watcher, mut slow) = (node.connect(), node.connect());
    let value = |key: usize| format!("{key:08}").repeat(10_000);
    for key in 0..KEYS {
        send(&mut watcher, &set(&key.to_string(), &value(key)));
        expect(&mut watcher, "+OK\r\n");
    }
    assert_eq!(memory(&mut watcher, "mem_reply_buffers_budget"), 0);
    assert_eq!(
        ask(&mut watcher, &["CONFIG", "SET", "maxmemory", "160mb"]),
        "+OK"
    );
    let budget = memory(&mut watcher, "mem_reply_buffers_budget");
    assert_eq!(budget, 14 * MIB);

    let gets: String = (0..KEYS).map(|key| format!("GET {key}\r\n")).collect();
    send(&mut slow, &gets);
    let is_full = || memory(&mut watcher, "mem_reply_buffers") > budget;
    until("the budget is full", is_full);
    send(&mut slow, "SET last 1\r\n");
    let closed = slow.0.get_mut().shutdown(Shutdown::Write);
    closed.expect("a connection");
    for _ in 0..20 {
        assert!(memory(&mut watcher, "mem_reply_buffers") < 2 * budget);
        assert_eq!(ask(&mut watcher, &["EXISTS", "last"]), ":0");
    }
    assert!(
        ask(&mut watcher, &["GET", "7"]) == value(7),
        "others are served"
    );
    (0..KEYS).for_each(|key| expect(&mut slow, &bulk(&value(key))));
    expect(&mut slow, "+OK\r\n");

    // It writes all of a pipeline before it reads, and more than sockets hold.
    let mut blind = node.connect();
    send(&mut blind, &(gets + &set("same", &value(0)).repeat(250)));
    (0..KEYS).for_each(|key| expect(&mut blind, &bulk(&value(key))));
    expect(&mut blind, &"+OK\r\n".repeat(250));
}

/// Messages keep coming while a client's requests are paused. One such client held three times `maxmemory`.
#[test]
fn a_subscriber_that_does_not_read_is_closed_and_one_that_reads_is_not() {
    let node = NodeProcess::start(&["--profile", "cache", "--maxmemory", "8mb"]);
    let [mut publisher, mut stalled, mut reading] = [(); 3].map(|()| node.connect());
    for client in [&mut stalled, &mut reading] {
        send(client, "SUBSCRIBE news\r\n");
        expect(client, "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n");
    }
    // Fewer bytes than `client-output-buffer-limit` allows. Equal messages would be stored once.
    for number in 0..28 {
        let text = format!("{number:04}").repeat(1 << 18);
        ask(&mut publisher, &["PUBLISH", "news", &text]);
        let message = format!("*3\r\n{}{}{}", bulk("message"), bulk("news"), bulk(&text));
        expect(&mut reading, &message);
    }
    until("the stalled client is closed", || {
        ask(&mut publisher, &["PUBLISH", "news", "x"]) == ":1"
    });
    assert_eq!(publisher.stat("stats", "evicted_clients"), 1);
    assert!(memory(&mut publisher, "mem_reply_buffers") < MIB);
}

/// Each connection of a follower ran a whole batch of commands before the size of their replies was known.
#[test]
fn hundreds_of_clients_that_do_not_read_take_little_memory() {
    const KEYS: usize = 300;
    let cluster = TestCluster::start_with(&[("--profile", "cache"), ("--maxmemory", "32mb")]);
    until("the cluster is whole", || cluster.is_whole());
    let connect = |at: usize| connect_to(cluster.members[at % 3].port);
    let (mut watchers, value) = ([0, 1, 2].map(connect), |key: usize| {
        format!("{key:05}").repeat(6000)
    });
    for key in 0..KEYS {
        assert_eq!(
            ask(&mut watchers[0], &["SET", &key.to_string(), &value(key)]),
            "+OK"
        );
    }
    let gets: String = (0..2 * KEYS)
        .map(|at| format!("GET {}\r\n", at % KEYS))
        .collect();
    let mut stalled = Vec::from_iter((0..300).map(connect));
    stalled.iter_mut().for_each(|client| send(client, &gets));
    for key in 0..KEYS {
        let reply = ask(&mut watchers[key % 3], &["GET", &key.to_string()]);
        assert!(reply == value(key), "{key}: {reply:.200}");
        sleep(Duration::from_millis(5));
    }
    for watcher in &mut watchers {
        let overhead = peak_overhead(watcher);
        assert!(overhead < 48 * MIB, "{overhead}");
    }
}

#[test]
fn rest_clients_that_do_not_read_are_closed_and_others_are_served() {
    let cluster = TestCluster::start_with(&[("--profile", "cache"), ("--maxmemory", "32mb")]);
    until("the cluster is whole", || cluster.is_whole());
    let (member, value) = (&cluster.members[0], "v".repeat(1 << 20));
    let mut watcher = connect_to(member.port);
    assert_eq!(ask(&mut watcher, &["SET", "page", &value]), "+OK");
    let requests = "GET /v1/keys/page/value HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(30);
    let mut stalled = Vec::from_iter((0..60).map(|_| connect_to(member.http_port)));
    stalled
        .iter_mut()
        .for_each(|client| send(client, &requests));
    // Otherwise they are closed after 30 seconds.
    let began = std::time::Instant::now();
    until("most are closed", || {
        assert!(ask(&mut watcher, &["GET", "page"]) == value);
        assert!(began.elapsed() < Duration::from_secs(28));
        stalled.retain_mut(|client| client.0.get_mut().write_all(b"\r\n").is_ok());
        stalled.len() < 30
    });
}

/// Clients that had made no progress for a millisecond were closed when many of them waited for large replies.
#[test]
fn many_slow_readers_of_large_values_wait_and_none_is_closed() {
    const CLIENTS: usize = 40;
    let node = NodeProcess::start(&["--profile", "cache", "--maxmemory", "64mb"]);
    let (mut watcher, value) = (node.connect(), |key: usize| {
        format!("{key:08}").repeat(125_000)
    });
    for key in 0..CLIENTS {
        assert_eq!(
            ask(&mut watcher, &["SET", &key.to_string(), &value(key)]),
            "+OK"
        );
    }
    std::thread::scope(|scope| {
        for key in 0..CLIENTS {
            let (mut client, reply) = (node.connect(), bulk(&value(key)));
            scope.spawn(move || {
                send(&mut client, &format!("GET {key}\r\n").repeat(8));
                for _ in 0..8 {
                    sleep(Duration::from_millis(50));
                    expect(&mut client, &reply);
                }
            });
        }
    });
    assert_eq!(watcher.stat("stats", "evicted_clients"), 0);
}

/// Each subscriber had its own copy of every message of a turn.
#[test]
fn subscribers_share_messages_and_get_them_in_order() {
    let node = NodeProcess::start(&["--durability", "none"]);
    let (mut publisher, mut subscribers) = (
        node.connect(),
        Vec::from_iter((0..200).map(|_| node.connect())),
    );
    for client in &mut subscribers {
        send(client, "SUBSCRIBE news\r\n");
        expect(client, "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n");
    }
    let each = |name: &str| -> String {
        let texts = (0..100).map(|at| format!("{at:04}").repeat(1 + at % 2 * 2500));
        (texts.map(|text| format!("*3\r\n{}{}{}", bulk(name), bulk("news"), bulk(&text)))).collect()
    };
    send(
        &mut publisher,
        &format!("MULTI\r\n{}EXEC\r\n", each("PUBLISH")),
    );
    let messages = each("message");
    subscribers.iter_mut().for_each(|it| expect(it, &messages));
    let overhead = peak_overhead(&mut node.connect());
    assert!(overhead < 30 * MIB, "{overhead}");
}

/// Overwrites 2 MB of data in each round.
fn write_rounds(connection: &mut TestConnection, rounds: std::ops::Range<usize>) {
    for round in rounds {
        let value = format!("{round:08}").repeat(2_500);
        let sets = (0..100).map(|key| set(&key.to_string(), &value));
        send(connection, &sets.collect::<String>());
        expect(connection, &"+OK\r\n".repeat(100));
    }
}

/// The log kept for a silent node was bounded per shard, and was more than a small `maxmemory`.
#[test]
fn the_log_stays_within_its_budget_while_a_node_is_down_and_goes_when_it_has_caught_up() {
    let flags = [("--maxmemory", "32mb"), ("--shards", "64")];
    let mut cluster = TestCluster::start_with(&flags);
    until("the cluster is whole", || cluster.has_all_votes(64));
    // About 3 MiB are tables and counters. The meta group's leader has the most.
    let overhead = |port| memory(&mut connect_to(port), "mem_not_counted_for_evict");
    let fresh = cluster.members.iter().map(|member| overhead(member.port));
    let idle_overhead_max = fresh.max().expect("three nodes") + MIB / 2;
    assert!(idle_overhead_max < 6 * MIB, "{idle_overhead_max}");
    cluster.members[2].node = None;
    let mut nodes = [0, 1].map(|at| connect_to(cluster.members[at].port));
    let has_leaders = || cluster.ask(0, &["DBSIZE"]) == ":0";
    until("every shard has a leader", has_leaders);
    write_rounds(&mut nodes[0], 0..15);
    for node in &mut nodes {
        let budget = memory(node, "mem_replication_backlog_budget");
        let log = memory(node, "mem_replication_backlog");
        assert!(budget == 6 * MIB && log <= budget, "{log} of {budget}");
    }
    let metrics = page(cluster.members[0].http_port, "/metrics").expect("a page");
    let line = "ringfort_memory_budget_bytes{part=\"replication_backlog\"} 6291456";
    assert!(metrics.1.contains(line), "{}", metrics.1);

    cluster.start_node_with(2, &flags);
    let mut round = 15;
    until("it has caught up under writes", || {
        write_rounds(&mut nodes[0], round..round + 1);
        round += 1;
        cluster.has_all_votes(64)
    });
    for member in &cluster.members {
        let mut node = connect_to(member.port);
        for (name, bytes_max) in [
            ("mem_total_replication_buffers", 0),
            ("mem_snapshots_in_flight", 0),
            ("mem_not_counted_for_evict", idle_overhead_max),
        ] {
            let what = format!("an idle node has {name} of at most {bytes_max}");
            until(&what, || memory(&mut node, name) <= bytes_max);
        }
    }
}

/// A client could pile up 256 MiB of commands for each worker, and was then answered with BUSY.
#[test]
fn commands_that_wait_for_other_nodes_hold_their_client_back() {
    const SETS: usize = 1_500;
    let flags = [("--maxmemory", "32mb"), ("--unavailable-wait-ms", "60000")];
    let mut cluster = TestCluster::start_with(&flags);
    until("the cluster is whole", || cluster.is_whole());
    let [mut watcher, mut writer] = [(); 2].map(|()| connect_to(cluster.members[0].port));
    cluster.members[1].node = None;
    cluster.members[2].node = None;
    let port = cluster.members[0].http_port;
    let is_alone = || {
        let metrics = page(port, "/metrics").expect("a page").1;
        metrics.contains("\nringfort_shards_led 0")
    };
    until("no shard has a leader", is_alone);
    let mut stream = writer.0.get_ref().try_clone().expect("a socket");
    let sets = set("key", &"v".repeat(20_000)).repeat(SETS);
    let writing = std::thread::spawn(move || stream.write_all(sets.as_bytes()));
    let budget = memory(&mut watcher, "mem_pending_commands_budget");
    let is_full = || memory(&mut watcher, "mem_pending_commands") > budget;
    until("the budget is full", is_full);
    for _ in 0..20 {
        assert!(memory(&mut watcher, "mem_pending_commands") < 2 * budget);
    }
    cluster.start_node_with(1, &flags);
    expect(&mut writer, &"+OK\r\n".repeat(SETS));
    writing.join().expect("no panic").expect("the node reads");
}

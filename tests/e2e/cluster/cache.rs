//! Three real nodes as a full cache, through the plain port: which keys stay, whichever node leads them.

use std::io::{BufRead, Write};
use std::ops::Range;
use std::time::Duration;

use crate::support::cluster::{ask, until, TestCluster};
use crate::support::connection::TestConnection;

const MB: u64 = 1 << 20;
/// About as many keys fit into 4 MB.
const FITTING: usize = 1750;

fn start(flags: &[(&str, &str)]) -> TestCluster {
    let cluster = TestCluster::start_with(flags);
    until("all nodes vote", || cluster.is_whole());
    cluster
}

/// Sends a command for each key, fifty at a time, and counts the replies that are `reply`. They must have one line.
fn count(
    connection: &mut TestConnection,
    (prefix, keys): (&str, Range<usize>),
    command: impl Fn(&str) -> String,
    reply: &str,
) -> usize {
    let keys: Vec<String> = keys.map(|key| format!("{prefix}{key}")).collect();
    let mut matching = 0;
    for keys in keys.chunks(50) {
        let requests: String = keys.iter().map(|key| command(key) + "\r\n").collect();
        let sent = connection.0.get_mut().write_all(requests.as_bytes());
        sent.expect("the node listens");
        for _ in keys {
            let mut line = String::new();
            connection.0.read_line(&mut line).expect("a reply");
            matching += usize::from(line.trim_end() == reply);
        }
    }
    matching
}

/// Sets keys of 2 KB. No write may be refused.
fn set(connection: &mut TestConnection, prefix: &str, keys: Range<usize>) {
    let (value, wanted) = ("v".repeat(2000), keys.len());
    let set = |key: &str| format!("SET {key} {value}");
    assert_eq!(count(connection, (prefix, keys), set, "+OK"), wanted);
}

/// How many are there. That is no use of them.
fn present(connection: &mut TestConnection, prefix: &str, keys: Range<usize>) -> usize {
    count(
        connection,
        (prefix, keys),
        |key| format!("EXISTS {key}"),
        ":1",
    )
}

/// Reads them, and counts the hits.
fn read(connection: &mut TestConnection, prefix: &str, keys: Range<usize>) -> usize {
    let read = |key: &str| format!("STRLEN {key}");
    count(connection, (prefix, keys), read, ":2000")
}

/// A figure in the line of a database in INFO.
fn database_stat(connection: &mut TestConnection, database: u16, name: &str) -> u64 {
    let (info, start) = (
        ask(connection, &["INFO", "databases"]),
        format!("database_{database}:"),
    );
    let line = info.lines().find_map(|line| line.strip_prefix(&start));
    let mut fields = line.unwrap_or_default().split(',');
    let value = fields.find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    value.map_or(0, |value| value.parse().expect("a number"))
}

#[test]
fn documents_filters_arrays_and_compressed_strings_are_evicted_alike_on_all_replicas() {
    let cluster = start(&[
        ("--maxmemory", "4mb"),
        ("--maxmemory-policy", "allkeys-lru"),
        ("--value-compression", "yes"),
    ]);
    let mut client = cluster.connect(0);
    let numbers: Vec<String> = (0..2000).map(|n| (n % 500 * 7919).to_string()).collect();
    let text = format!("[{}]", numbers.join(","));
    let key = |kind: &str, round: usize| format!("{kind}:{round}");
    for round in 0..200 {
        for (words, reply) in [
            (&["JSON.SET", &key("json", round), "$", &text][..], "+OK"),
            (&["BF.RESERVE", &key("bloom", round), "0.01", "9000"], "+OK"),
            (&["ARSET", &key("array", round), "7", &text], ":1"),
            (&["SET", &key("string", round), &text], "+OK"),
        ] {
            assert_eq!(ask(&mut client, words), reply, "{}", words[1]);
        }
    }
    for kind in ["json", "bloom", "array", "string"] {
        let mut exists = |round| ask(&mut client, &["EXISTS", &key(kind, round)]);
        assert_eq!([exists(0), exists(199)], [":0", ":1"], "{kind}");
    }
    for at in 0..3 {
        let mut node = cluster.connect(at);
        until("the node is within its limit", || {
            database_stat(&mut node, 0, "used_memory") <= 4 * MB
        });
    }
    cluster.verify();
}

/// The first node to fill up evicted only from the shards that it led, until they were empty.
#[test]
fn the_smallest_node_evicts_the_oldest_keys_of_all_leaders() {
    for workers in ["1", "2"] {
        let cluster = start(&[
            ("--maxmemory", "40mb"),
            ("--maxmemory-policy", "allkeys-lru"),
            // The client writes through one node, which would otherwise become the leader of all shards.
            ("--leaders-follow-writes", "no"),
            ("--threads", workers),
            ("--workers", workers),
        ]);
        assert_eq!(
            cluster.ask(2, &["CONFIG", "SET", "SCOPE", "NODE", "maxmemory", "4mb"]),
            "+OK"
        );
        let mut client = cluster.connect(0);
        set(&mut client, "key:", 0..4 * FITTING);
        // Writes do not wait for the smallest node, so it may be far behind.
        until("the oldest keys are evicted", || {
            present(&mut client, "key:", 0..2 * FITTING) == 0
        });
        let newest = 4 * FITTING - FITTING / 2..4 * FITTING;
        assert_eq!(present(&mut client, "key:", newest), FITTING / 2);
        let left = present(&mut client, "key:", 0..4 * FITTING);
        assert!(left > FITTING * 3 / 4, "{left} keys are left");
        let log = cluster.members[2].node.as_ref().expect("it runs").log();
        assert!(!log.contains("invalid"), "{log}");
    }
}

/// Followers knew nothing of reads, so a new leader evicted the hottest keys first.
#[test]
fn hot_keys_survive_a_failover_and_a_restart() {
    let flags = [
        ("--maxmemory", "4mb"),
        ("--maxmemory-policy", "allkeys-lru"),
    ];
    let mut cluster = start(&flags);
    let mut client = cluster.connect(0);
    set(&mut client, "hot:", 0..200);
    set(&mut client, "cold:", 0..1400);
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(read(&mut client, "hot:", 0..200), 200);
    // Reports of reads leave within a tenth of a second.
    std::thread::sleep(Duration::from_secs(1));
    cluster.members[2].node = None;
    until("all shards have leaders", || {
        present(&mut client, "cold:", 0..1400) == 1400
    });
    set(&mut client, "new:", 0..800);
    until("keys are evicted", || {
        present(&mut client, "cold:", 0..1400) < 900
    });
    assert_eq!(present(&mut client, "hot:", 0..200), 200);

    cluster.start_node_with(2, &flags);
    until("the node has caught up", || cluster.is_whole());
    // It fetches the history that it has missed, in a few round trips.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(
        cluster.ask(2, &["CONFIG", "SET", "SCOPE", "NODE", "maxmemory", "3mb"]),
        "+OK"
    );
    until("it evicts", || present(&mut client, "cold:", 0..1400) < 400);
    assert_eq!(present(&mut client, "hot:", 0..200), 200);
}

/// Regression: the quota of the connection's database was checked, so other databases could be filled without a limit.
#[test]
fn a_quota_applies_to_the_database_that_is_written() {
    let cluster = start(&[("--database-maxmemory", "1=1mb")]);
    let [mut outside, mut inside] = [0, 1].map(|at| cluster.connect(at));
    assert_eq!(ask(&mut inside, &["SELECT", "1"]), "+OK");
    assert_eq!(
        ask(&mut inside, &["SETRANGE", "big", "2000000", "x"]),
        ":2000001"
    );
    assert_eq!(ask(&mut outside, &["SET", "k", "v"]), "+OK");
    let is_refused = |reply: String| reply.starts_with("-OOM ");
    until("both nodes refuse writes", || {
        is_refused(ask(&mut outside, &["COPY", "k", "k", "DB", "1"]))
            && is_refused(ask(&mut inside, &["SET", "other", "v"]))
    });
    assert!(is_refused(ask(&mut outside, &["MOVE", "k", "1"])));
    let set_in = |database| {
        [
            "EVAL",
            "redis.call('select', ARGV[1]) return redis.call('incr', 's')",
            "0",
            database,
        ]
    };
    assert!(is_refused(ask(&mut outside, &set_in("1"))));
    assert_eq!(ask(&mut inside, &set_in("0")), ":1");
    assert_eq!(ask(&mut outside, &["MULTI"]), "+OK");
    assert_eq!(ask(&mut outside, &["SELECT", "1"]), "+QUEUED");
    assert!(is_refused(ask(&mut outside, &["SET", "new", "v"])));
    assert!(ask(&mut outside, &["EXEC"]).starts_with("-EXECABORT"));

    assert_eq!(ask(&mut inside, &["COPY", "big", "big", "DB", "2"]), ":1");
    assert_eq!(ask(&mut inside, &["MULTI"]), "+OK");
    for command in [&["EXISTS", "big"][..], &["SELECT", "0"], &["INCR", "n"]] {
        assert_eq!(ask(&mut inside, command), "+QUEUED");
    }
    assert_eq!(ask(&mut inside, &["EXEC"]), "*3");
}

#[test]
fn a_cache_with_a_quota_shares_the_cluster_with_a_queue_that_is_never_evicted() {
    let cluster = start(&[
        ("--maxmemory", "8mb"),
        ("--database-maxmemory", "0=2mb"),
        ("--database-maxmemory-policy", "0=allkeys-s3fifo"),
        ("--notify-keyspace-events", "Ee"),
    ]);
    let [mut cache, mut queue, mut listener] = [0, 1, 2].map(|at| cluster.connect(at));
    assert_eq!(
        ask(&mut listener, &["SUBSCRIBE", "__keyevent@0__:evicted"]),
        "*3"
    );
    assert_eq!(ask(&mut queue, &["SELECT", "1"]), "+OK");
    set(&mut queue, "job:", 0..2000);
    set(&mut cache, "page:", 0..4000);
    assert_eq!(read(&mut queue, "job:", 0..2010), 2000);

    let mut nodes = [0, 1, 2].map(|at| cluster.connect(at));
    until("every key is there or counted as evicted", || {
        let mut stats = |name| nodes.each_mut().map(|node| database_stat(node, 0, name));
        let evicted = stats("evicted_keys").iter().sum::<u64>() as usize;
        stats("used_memory").iter().all(|bytes| *bytes <= 2 * MB)
            && evicted + present(&mut cache, "page:", 0..4000) == 4000
    });
    let mut sum = |name| {
        nodes
            .iter_mut()
            .map(|node| database_stat(node, 1, name))
            .sum::<u64>()
    };
    assert_eq!(
        [sum("hits"), sum("misses"), sum("evicted_keys")],
        [2000, 10, 0]
    );
    let mut lines = (&mut listener.0)
        .lines()
        .map(|line| line.expect("an event"));
    assert!(lines.any(|line| line.starts_with("page:")));
}

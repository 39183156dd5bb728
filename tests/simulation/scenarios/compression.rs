//! Three nodes that compress strings: clients see no difference, and replicas agree.

use std::ops::Range;

use ringfort_cluster::sim::SimRng;

use super::support::{ask, both_ways, exchange, next_reply, simulated, sleep, until, TestCluster};
use crate::plan::SECOND;

const FLAGS: &[(&str, &str)] = &[("--value-compression", "yes"), ("--durability", "always")];

/// Waits until every node has this many compressed strings, and compares the replicas.
fn verify(cluster: &TestCluster, values: u64) {
    for at in 0..3 {
        let mut connection = cluster.connect(at);
        until("every replica stores the values compressed", || {
            connection.stat("memory", "compressed_values") == values
        });
        let mut stat = |name| connection.stat("memory", name);
        assert!(2 * stat("compressed_bytes") < stat("compressed_original_bytes"));
    }
    cluster.verify();
}

#[test]
fn compressed_strings_survive_transactions_snapshots_and_restarts() {
    both_ways(|| {
        let cluster = TestCluster::start_with(FLAGS);
        until("all nodes vote", || cluster.is_whole());
        let page: String = (0..400).map(|row| format!("<li>row {row}</li>")).collect();
        let (page, client) = (page.as_str(), &mut cluster.connect(0));
        let mut events = cluster.connect(0);
        let config = ["CONFIG", "SET", "SCOPE", "CLUSTER"];
        let config = [&config[..], &["notify-keyspace-events", "K$"]].concat();
        assert_eq!(ask(client, &config), "+OK");
        ask(&mut events, &["SUBSCRIBE", "__keyspace@0__:f"]);
        (0..3).for_each(|_| drop(next_reply(&mut events)));

        assert!(ask(client, &["RF.LZSET", "a", "\0v"]).starts_with("-ERR unknown command"));
        assert_eq!(ask(client, &["SET", "a", page, "EX", "9000"]), "+OK");
        assert_eq!(
            ask(client, &["MSET", "b", page, "c", "1", "d", page]),
            "+OK"
        );
        assert_eq!(ask(client, &["COPY", "a", "e"]), ":1");
        assert_eq!(ask(client, &["RENAME", "b", "c"]), "+OK");
        assert_eq!(
            ask(client, &["APPEND", "d", ""]),
            format!(":{}", page.len())
        );
        assert_eq!(ask(client, &["SAVE"]), "+OK");
        assert_eq!(ask(client, &["MULTI"]), "+OK");
        assert_eq!(ask(client, &["SETEX", "f", "9000", page]), "+QUEUED");
        assert_eq!(ask(client, &["MSET", "g", page, "h", page]), "+QUEUED");
        assert_eq!(ask(client, &["EXEC"]), "*2");
        assert_eq!([next_reply(client), next_reply(client)], ["+OK", "+OK"]);
        let event: Vec<String> = (0..4).map(|_| next_reply(&mut events)).collect();
        assert_eq!(event[3], "set");
        let script = "return redis.call('GET', KEYS[1]) .. redis.call('GET', KEYS[2])";
        assert_eq!(
            ask(client, &["EVAL", script, "2", "a", "c"]),
            page.repeat(2)
        );
        assert!(!ask(client, &["INFO", "commandstats"]).contains("rf.lz"));
        verify(&cluster, 6);
        let (_, metrics) =
            exchange(cluster.members[1].http_port, "GET /metrics", "").expect("a page");
        assert!(metrics.contains("\nringfort_compressed_values 6"));

        // Reading needs no setting. Node 0 loads its snapshots, and the others replay their logs.
        (0..3).for_each(|at| cluster.kill(at));
        (0..3).for_each(|at| cluster.start_node_with(at, &FLAGS[1..]));
        until("all nodes vote again", || cluster.is_whole());
        for (at, key) in ["a", "c", "d", "e", "f", "g", "h"].into_iter().enumerate() {
            assert_eq!(cluster.ask(at % 3, &["GET", key]), page, "{key}");
        }
        verify(&cluster, 6);
    });
}

#[test]
fn a_prefix_whose_values_do_not_shrink_is_compressed_again_when_they_do() {
    simulated(|| {
        let cluster = TestCluster::start_with(FLAGS);
        until("all nodes vote", || cluster.is_whole());
        let (client, mut rng) = (&mut cluster.connect(1), SimRng::new(1));
        let noise = String::from_iter((0..3000).map(|_| char::from(b'0' + rng.index(64) as u8)));
        let page = "<li>a row</li>".repeat(215);
        let mut set = |numbers: Range<u32>, value: &str| {
            for number in numbers {
                let key = format!("page:{number}");
                assert_eq!(ask(client, &["SET", &key, value]), "+OK");
                assert_eq!(cluster.ask(2, &["GET", &key]), value);
            }
            // The node may have replied before its own replica has the last write.
            sleep(SECOND);
            cluster.connect(1).stat("memory", "compressed_values")
        };
        assert_eq!(set(0..75, &noise), 0);
        let compressed = set(75..90, &page);
        assert!((1..15).contains(&compressed), "{compressed}");
        set(90..100, &page);
        verify(&cluster, compressed + 10);
    });
}

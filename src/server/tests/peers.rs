//! Three nodes with a fixed placement: any node answers for what another has acknowledged, and one
//! may fail.

use std::collections::HashSet;
use std::time::Instant;

use super::harness::{
    both_ways, fill, keys, three_with_separate_groups, TestClient, TestNode, DEADLINE,
};

#[test]
fn every_node_reads_acknowledged_writes() {
    for threads in [[1, 1, 1], [2, 1, 3]] {
        let nodes = three_with_separate_groups(threads);
        let mut clients: Vec<TestClient> = nodes.iter().map(TestNode::client).collect();
        for (number, key) in keys().enumerate() {
            let writer = number % clients.len();
            assert_eq!(clients[writer].ask(&format!("SET {key} {number}")), "+OK");
        }
        for client in &mut clients {
            for (number, key) in keys().enumerate() {
                assert_eq!(client.ask(&format!("GET {key}")), number.to_string());
            }
            assert_eq!(client.ask("DBSIZE"), ":64");
        }
    }
}

#[test]
fn the_slow_log_has_the_commands_of_clients_and_not_those_of_the_node() {
    both_ways([1, 1, 1], |nodes| {
        let mut clients: Vec<TestClient> = nodes.iter().map(TestNode::client).collect();
        for client in &mut clients {
            assert_eq!(client.ask("CONFIG SET slowlog-log-slower-than 0"), "+OK");
        }
        assert_eq!(clients[1].ask("SLOWLOG RESET"), "+OK");
        for key in keys() {
            assert_eq!(clients[0].ask(&format!("SET {key} 1")), "+OK");
        }
        // The one entry is SLOWLOG RESET.
        assert_eq!(clients[1].ask("SLOWLOG LEN"), ":1");
    });
}

#[test]
#[ignore = "slow"]
fn pipelines_keep_their_order_across_leaders() {
    let nodes = three_with_separate_groups([1, 1, 1]);
    for node in &nodes {
        let mut client = node.client();
        client.ask("FLUSHALL");
        let mut sent = Vec::new();
        for round in 1..=20 {
            for key in keys() {
                sent.push((format!("INCR {key}"), format!(":{round}")));
                sent.push((format!("GET {key}"), round.to_string()));
            }
        }
        let commands: Vec<&str> = sent.iter().map(|(command, _)| command.as_str()).collect();
        client.send(&commands);
        let replies: Vec<String> = sent.iter().map(|_| client.reply()).collect();
        for (at, (command, reply)) in sent.iter().enumerate() {
            let key = command.split(' ').nth(1).expect("a key");
            let of_key = sent.iter().zip(&replies);
            let of_key = of_key.filter(|((asked, _), _)| asked.ends_with(&format!(" {key}")));
            let of_key: Vec<&String> = of_key.map(|(_, reply)| reply).collect();
            assert_eq!(replies[at], *reply, "{command} of {of_key:?}");
        }
    }
}

#[test]
fn two_of_three_nodes_keep_all_acknowledged_writes() {
    both_ways([1, 1, 1], |mut nodes| {
        let mut client = nodes[0].client();
        for key in keys() {
            assert_eq!(client.ask(&format!("SET {key} before")), "+OK");
        }
        nodes.remove(1).end();
        let began = Instant::now();
        for key in keys() {
            assert_eq!(client.ask(&format!("GET {key}")), "before");
            assert_eq!(client.ask(&format!("SET {key} after")), "+OK");
        }
        assert!(began.elapsed() < DEADLINE);
        let mut other = nodes[1].client();
        for key in keys() {
            assert_eq!(other.ask(&format!("GET {key}")), "after");
        }
    });
}

/// The keys of a full SCAN, calling `between` before each step.
fn scan(client: &mut TestClient, mut between: impl FnMut()) -> Vec<String> {
    let (mut cursor, mut found) = ("0".to_string(), Vec::new());
    loop {
        between();
        client.send(&[&format!("SCAN {cursor} COUNT 5")]);
        assert_eq!(client.reply(), "*2");
        cursor = client.reply();
        let count: usize = client.reply()[1..].parse().expect("a count");
        found.extend((0..count).map(|_| client.reply()));
        if cursor == "0" {
            found.sort();
            return found;
        }
    }
}

#[test]
fn a_scan_from_any_node_returns_every_key_once() {
    both_ways([1, 1, 1], |nodes| {
        let mut client = nodes[0].client();
        for key in keys() {
            assert_eq!(client.ask(&format!("SET {key} value")), "+OK");
        }
        let mut expected: Vec<String> = keys().collect();
        expected.sort();
        for node in &nodes {
            let mut client = node.client();
            assert_eq!(scan(&mut client, || {}), expected);
            assert!(expected.contains(&client.ask("RANDOMKEY")));
        }
        // Cluster port clients see only their node's keys. That must not leak into the next SCAN.
        let mut others: Vec<TestClient> = nodes.iter().map(TestNode::cluster_client).collect();
        for node in &nodes {
            let among_others = || {
                for other in &mut others {
                    assert_eq!(other.ask("PING"), "+PONG");
                }
            };
            assert_eq!(scan(&mut node.client(), among_others), expected);
        }
    });
}

/// Regression: SCAN stopped at each change of leader, so 30 keys took 25 calls regardless of COUNT.
#[test]
fn a_scan_whose_count_covers_all_keys_takes_one_call() {
    let nodes = three_with_separate_groups([1, 2, 1]);
    let mut client = nodes[0].client();
    for (keys, count) in [(30, 1_000), (12_000, 100_000)] {
        fill(&mut client, "MSET", keys, |n| format!(" key:{n} v"));
        for node in &nodes {
            let mut client = node.client();
            // A later command in the pipeline does not overtake it.
            client.send(&[&format!("SCAN 0 COUNT {count}"), "SET later v", "DEL later"]);
            assert_eq!([client.reply(), client.reply()], ["*2", "0"]);
            assert_eq!(client.reply(), format!("*{keys}"));
            let found: HashSet<String> = (0..keys).map(|_| client.reply()).collect();
            assert!(found.len() == keys && !found.contains("later"));
            assert_eq!([client.reply(), client.reply()], ["+OK", ":1"]);
        }
    }
}

/// Regression: a node without matches returned the cursor unchanged, and was asked again until the
/// command timed out.
#[test]
fn a_scan_without_matches_terminates() {
    both_ways([1, 2, 1], |nodes| {
        let mut client = nodes[0].client();
        keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} value")), "+OK"));
        for node in &nodes {
            let (mut client, mut cursor) = (node.client(), "0".to_string());
            for _ in 0..200 {
                assert_eq!(client.ask(&format!("SCAN {cursor} MATCH none*")), "*2");
                cursor = client.reply();
                assert_eq!(client.reply(), "*0");
                if cursor == "0" {
                    break;
                }
            }
            assert_eq!(cursor, "0");
        }
    });
}
/// Regression: RANDOMKEY returned nil while a replica did not yet know which shard had the only
/// key.
#[test]
fn randomkey_finds_the_only_key_on_every_node() {
    both_ways([1, 2, 1], |nodes| {
        let mut clients: Vec<TestClient> = nodes.iter().map(TestNode::client).collect();
        for (round, key) in keys().enumerate() {
            assert_eq!(clients[round % 3].ask(&format!("SET {key} 1")), "+OK");
            assert_eq!(clients[(round + 1) % 3].ask("RANDOMKEY"), key);
            assert_eq!(clients[(round + 2) % 3].ask(&format!("DEL {key}")), ":1");
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_quorum_returns_clusterdown() {
    both_ways([1, 1, 1], |mut nodes| {
        let mut client = nodes[2].client();
        assert_eq!(client.ask("SET key value"), "+OK");
        nodes.remove(0).end();
        nodes.remove(0).end();
        let answer = client.ask("SET key other");
        let is_told = answer.starts_with("-CLUSTERDOWN") || answer.starts_with("-UNKNOWN");
        assert!(is_told, "{answer}");
        let answer = client.ask("GET key");
        assert!(answer.starts_with("-CLUSTERDOWN"), "{answer}");
    });
}

/// The keys are read over several turns, and later commands do not overtake the read.
#[test]
fn thousands_of_keys_are_read_across_nodes() {
    both_ways([1, 2, 2], |nodes| {
        let names: Vec<String> = std::iter::repeat_with(keys).flatten().take(3_000).collect();
        let mut client = nodes[0].client();
        keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} {key}")), "+OK"));
        assert_eq!(client.ask("RPUSH list 3 1 2"), ":3");
        for node in &nodes {
            let mut client = node.client();
            let [get, exist] = ["MGET", "EXISTS"].map(|name| format!("{name} {}", names.join(" ")));
            let delete = format!("DEL {}", names[0]);
            client.send(&[&get, &delete, &exist, &format!("SET {0} {0}", names[0])]);
            assert_eq!(client.reply(), "*3000");
            names
                .iter()
                .for_each(|name| assert_eq!(client.reply(), *name));
            assert_eq!(client.reply(), ":1");
            let gone = names.iter().filter(|name| **name == names[0]).count();
            assert_eq!(client.reply(), format!(":{}", 3_000 - gone));
            assert_eq!(client.reply(), "+OK");
            client.send(&["SORT list"]);
            assert_eq!([0; 4].map(|_| client.reply()).join(" "), "*3 1 2 3");
        }
    });
}

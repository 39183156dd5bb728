//! The cluster port: READONLY clients may read from followers within the staleness bound, and other
//! clients are redirected. Also each node's view of its own keys and links.

use std::time::{Duration, Instant};

use super::harness::{
    keys, show_leaders, show_masters, three_with_separate_groups, TestClient, TestNode, DEADLINE,
};

/// Uses several workers, so that keys belong both to the connection's worker and to others.
fn with_data() -> Vec<TestNode> {
    let nodes = three_with_separate_groups([1, 2, 2]);
    let mut client = nodes[0].client();
    keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} old")), "+OK"));
    show_leaders(&nodes);
    nodes
}

/// Retries until the read is served locally.
fn read(client: &mut TestClient, key: &str) -> String {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let reply = client.ask(&format!("GET {key}"));
        if !reply.starts_with("-MOVED") {
            return reply;
        }
        assert!(Instant::now() < deadline, "{reply}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn moved(client: &mut TestClient, command: &str) -> usize {
    let replies = keys().map(|key| client.ask(&command.replace("KEY", &key)));
    replies.filter(|reply| reply.starts_with("-MOVED")).count()
}

#[test]
fn every_node_serves_readonly_clients() {
    let nodes = with_data();
    for node in &nodes {
        let mut client = node.cluster_client();
        let elsewhere = moved(&mut client, "GET KEY");
        assert!(elsewhere > 0 || node.led().len() == 8);
        assert_eq!(client.ask("READONLY"), "+OK");
        keys().for_each(|key| assert_eq!(read(&mut client, &key), "old"));
        // Several keys of one slot, and a command that is not a read.
        assert_eq!(read(&mut client, "{key:1}missing"), "(nil)");
        assert_eq!(client.ask("EXISTS key:1 {key:1}missing"), ":1");
        assert_eq!(moved(&mut client, "PERSIST KEY"), elsewhere);
        assert_eq!(client.ask("READWRITE"), "+OK");
        assert_eq!(moved(&mut client, "GET KEY"), elsewhere);
    }
}

/// The reply is built on a background thread, and keeps its position.
#[test]
fn a_long_answer_of_a_follower_comes_in_its_order() {
    let nodes = with_data();
    let mut writer = nodes[0].client();
    assert_eq!(writer.ask("SETRANGE key:1 3145727 x"), ":3145728");
    std::thread::sleep(Duration::from_millis(1100));
    for node in &nodes {
        let mut client = node.cluster_client();
        client.ask("READONLY");
        assert_eq!(read(&mut client, "{key:1}missing"), "(nil)");
        client.send(&["GET key:1", "STRLEN key:1", "GET {key:1}missing"]);
        let long = client.reply();
        assert!(long.len() == 3 << 20 && long.starts_with("old") && long.ends_with('x'));
        assert_eq!(client.reply(), ":3145728");
        assert_eq!(client.reply(), "(nil)");
    }
}

#[test]
fn what_was_written_is_read_at_followers_within_the_bound() {
    let nodes = with_data();
    let mut writer = nodes[0].client();
    let mut readers: Vec<TestClient> = nodes.iter().map(TestNode::cluster_client).collect();
    for reader in &mut readers {
        reader.ask("READONLY");
    }
    for round in 0..3 {
        for key in keys().take(16) {
            assert_eq!(writer.ask(&format!("SET {key} {round}")), "+OK");
        }
        let acknowledged = Instant::now();
        // The setting's default, in milliseconds.
        while acknowledged.elapsed() <= Duration::from_millis(1000) {
            std::thread::sleep(Duration::from_millis(20));
        }
        for reader in &mut readers {
            for key in keys().take(16) {
                assert_eq!(read(reader, &key), round.to_string());
            }
        }
    }
}

#[test]
fn an_isolated_follower_redirects_reads() {
    let mut nodes = with_data();
    nodes.sort_by_key(|node| node.led().len());
    let mut client = nodes[0].cluster_client();
    let is_elsewhere = |key: &String| client.ask(&format!("GET {key}")).starts_with("-MOVED");
    let key = keys().find(is_elsewhere).expect("others lead more");
    client.ask("READONLY");
    assert_eq!(read(&mut client, &key), "old");
    nodes.truncate(1);
    std::thread::sleep(Duration::from_millis(1100));
    assert_eq!(moved(&mut client, &format!("GET {key}")), keys().count());
}

#[test]
fn a_key_that_expires_is_absent_at_followers_too() {
    let nodes = with_data();
    let mut writer = nodes[0].client();
    let mut readers: Vec<TestClient> = nodes.iter().map(TestNode::cluster_client).collect();
    for reader in &mut readers {
        reader.ask("READONLY");
        keys().for_each(|key| drop(read(reader, &key)));
    }
    for key in keys().take(8) {
        assert_eq!(writer.ask(&format!("PEXPIRE {key} 100")), ":1");
    }
    std::thread::sleep(Duration::from_millis(1100));
    for reader in &mut readers {
        for key in keys().take(8) {
            assert_eq!(read(reader, &key), "(nil)");
        }
    }
}

#[test]
fn a_listed_replica_counts_all_keys_and_refuses_a_flush() {
    let nodes = with_data();
    show_masters(&nodes, 1);
    let mut client = nodes[1].cluster_client();
    assert!(client.ask("FLUSHALL").starts_with("-READONLY"));
    assert_eq!(client.ask("DBSIZE"), ":64");
    assert_eq!(client.ask("SSUBSCRIBE news"), "*3");
}

#[test]
fn commands_over_all_keys_cover_the_slots_of_the_node() {
    let nodes = with_data();
    show_masters(&nodes, 3);
    let (mut counted, mut seen) = (0, 0);
    for node in &nodes {
        let mut client = node.cluster_client();
        let size: usize = client.ask("DBSIZE")[1..].parse().expect("a number");
        counted += size;
        client.send(&["KEYS *"]);
        let count: usize = client.reply()[1..].parse().expect("a count");
        let own: Vec<String> = (0..count).map(|_| client.reply()).collect();
        assert_eq!(own.len(), size);
        seen += own.len();
        for _ in 0..40 {
            let key = client.ask("RANDOMKEY");
            let is_own = own.contains(&key) || own.is_empty() && key == "(nil)";
            assert!(is_own, "{key} of {own:?}");
        }
    }
    assert_eq!((counted, seen), (64, 64));
}

#[test]
fn links_lead_to_and_from_every_other_node() {
    let nodes = with_data();
    let mut client = nodes[1].cluster_client();
    client.send(&["CLUSTER LINKS"]);
    let count: usize = client.reply()[1..].parse().expect("a count");
    let mut links = Vec::new();
    for _ in 0..count {
        assert_eq!(client.reply(), "*12");
        let fields: Vec<String> = (0..12).map(|_| client.reply()).collect();
        assert_eq!(fields[8], "send-buffer-allocated");
        links.push((fields[1].clone(), fields[3].clone()));
    }
    for other in [&nodes[0], &nodes[2]] {
        let id = other.shared().node_id().to_string();
        for direction in ["to", "from"] {
            let link = (direction.to_string(), id.clone());
            assert!(links.contains(&link), "{link:?} of {links:?}");
        }
    }
}

//! A large write reaches its group in parts. Other writes pass it, and it takes effect once, whatever happens between two parts.

use std::io::Write;

use super::support::{
    ask, both_ways, next_reply, simulated, sleep, split_shard, until, with, TestCluster,
    TestConnection,
};
use crate::plan::SECOND;

fn value() -> String {
    (0..2000)
        .map(|row| format!("{row:05}").repeat(1000))
        .collect()
}

fn has_uploads(at: usize) -> bool {
    with(|it| {
        let process = it.nodes[at].process.as_ref().expect("it runs");
        process
            .map_replicas(|it| it.databases.has_uploads())
            .contains(&true)
    })
}

/// Node 1 has sent some parts of an APPEND when it is paused. A STRLEN is pipelined behind it.
fn with_half_an_upload() -> (TestCluster, TestConnection) {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    cluster.until_leads(0);
    let (mut client, value) = (cluster.connect(1), value());
    let request = format!(
        "*3\r\n$6\r\nAPPEND\r\n$5\r\nlarge\r\n${}\r\n{value}\r\nSTRLEN large\r\n",
        value.len()
    );
    client.0.get_mut().write_all(request.as_bytes()).unwrap();
    assert!((0..100_000).any(|_| {
        sleep(20);
        (0..3).any(has_uploads)
    }));
    cluster.pause(1);
    (cluster, client)
}

fn completes(cluster: &TestCluster, mut client: TestConnection, prefix: &str) {
    cluster.resume(1);
    let expected = format!("{prefix}{}", value());
    for _ in 0..2 {
        assert_eq!(next_reply(&mut client), format!(":{}", expected.len()));
    }
    assert!(ask(&mut client, &["GET", "large"]) == expected);
    until("no part is left", || !(0..3).any(has_uploads));
    until("no problem is left", || {
        cluster.view(0)["problems"] == serde_json::json!([])
    });
    cluster.verify();
}

#[test]
fn a_small_write_passes_a_large_one() {
    both_ways(|| {
        let (cluster, client) = with_half_an_upload();
        assert_eq!(cluster.ask(0, &["APPEND", "large", "first"]), ":5");
        completes(&cluster, client, "first");
    });
}

#[test]
fn a_large_write_survives_a_restart_of_its_leader_from_a_snapshot() {
    simulated(|| {
        let (cluster, client) = with_half_an_upload();
        // The parts may have filled the log, which starts a snapshot.
        let mut saved = String::new();
        until("no other snapshot is running", || {
            saved = cluster.ask(0, &["SAVE"]);
            saved != "-ERR Background save already in progress"
        });
        assert_eq!(saved, "+OK");
        cluster.kill(0);
        cluster.start_node_with(0, &[]);
        assert_eq!(cluster.ask(0, &["EXISTS", "large"]), ":0");
        assert!(has_uploads(0));
        completes(&cluster, client, "");
    });
}

#[test]
fn a_large_write_follows_its_key_to_a_new_shard() {
    both_ways(|| {
        let (cluster, client) = with_half_an_upload();
        let slot: u64 = cluster.ask(0, &["CLUSTER", "KEYSLOT", "large"])[1..]
            .parse()
            .unwrap();
        cluster.resume(1);
        split_shard(cluster.members[0].http_port, slot / 2048, Some(slot));
        completes(&cluster, client, "");
    });
}

#[test]
fn the_parts_of_a_silent_node_are_dropped_and_sent_again() {
    simulated(|| {
        let (cluster, client) = with_half_an_upload();
        sleep(20 * SECOND);
        assert!(!has_uploads(0) && !has_uploads(2));
        assert_eq!(cluster.ask(0, &["DBSIZE"]), ":0");
        completes(&cluster, client, "");
    });
}

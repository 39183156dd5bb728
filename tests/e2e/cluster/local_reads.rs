//! Followers answer reads under read leases, and never return a stale value.

use std::io::Write;

use crate::support::cluster::{ask, exchange, next_reply, page, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;

const KEYS: usize = 24;
const GET: &str = "return redis.call('GET', KEYS[1])";
const JOIN: &str = "return redis.call('GET', KEYS[1]) .. redis.call('GET', ARGV[1])";

fn connect(cluster: &TestCluster, at: usize) -> TestConnection {
    connect_to(cluster.members[at].port)
}

/// A read is counted on the node that answers it.
fn hits_elsewhere(cluster: &TestCluster) -> u64 {
    let hits = |at| connect(cluster, at).stat("stats", "keyspace_hits");
    hits(1) + hits(2)
}

/// Visits every key together with the next one.
fn for_each_key(mut visit: impl FnMut(&str, &str)) {
    (0..KEYS).for_each(|n| visit(&format!("k{n}"), &format!("k{}", (n + 1) % KEYS)));
}

/// Waits until the first node answers a read of every key by itself.
fn until_local(cluster: &TestCluster, what: &str, mut read: impl FnMut(&str, &str)) {
    until(&format!("{what} is answered locally"), || {
        let before = hits_elsewhere(cluster);
        for_each_key(&mut read);
        hits_elsewhere(cluster) == before
    });
}

/// Sends inline commands in one packet, and returns this many replies.
fn pipeline(client: &mut TestConnection, lines: &str, replies: usize) -> Vec<String> {
    client.0.get_mut().write_all(lines.as_bytes()).unwrap();
    (0..replies).map(|_| next_reply(client)).collect()
}

#[test]
fn a_node_answers_reads_from_its_followers_and_sees_every_write() {
    check_local_reads("no");
}

#[test]
fn a_follower_of_the_only_group_answers_reads_and_sees_every_write() {
    check_local_reads("yes");
}

fn check_local_reads(share_groups: &str) {
    let flags = [
        ("--share-groups", share_groups),
        ("--leaders-follow-writes", "no"),
    ];
    let mut cluster = TestCluster::start_with(&flags);
    until("the cluster is whole", || cluster.is_whole());
    let memcached_port = free_port();
    cluster.members[0].node = None;
    let memcached = memcached_port.to_string();
    cluster.start_node_with(0, &[flags[0], flags[1], ("--memcached-port", &memcached)]);
    let (mut here, mut there) = (connect(&cluster, 0), connect(&cluster, 1));
    for n in 0..KEYS {
        let set = ["SET", &format!("k{n}"), "v", "EX", "3600"];
        until("a key is set", || ask(&mut there, &set) == "+OK");
    }
    until("the cluster is whole again", || cluster.is_whole());

    until("another node leads", || {
        let metrics = page(cluster.members[0].http_port, "/metrics").unwrap().1;
        let to = ask(
            &mut connect_to(cluster.members[1].cluster_port),
            &["CLUSTER", "MYID"],
        );
        let leads_all = metrics.contains("\nringfort_shards_led 8");
        if leads_all {
            exchange(
                cluster.members[0].http_port,
                "POST /v1/shards/0/transfer",
                &format!(r#"{{"to": "{to}"}}"#),
            );
        }
        !leads_all
    });
    until_local(&cluster, "GET", |key, _| {
        assert_eq!(ask(&mut here, &["GET", key]), "v")
    });
    until_local(&cluster, "MGET", |key, next| {
        let replies = pipeline(&mut here, &format!("MGET {key} {next}\r\n"), 3);
        assert_eq!(replies, ["*2", "v", "v"]);
    });
    let behind_a_write = |key: &str, _: &str| {
        let replies = pipeline(&mut here, &format!("SET other 1\r\nGET {key}\r\n"), 2);
        assert_eq!(replies, ["+OK", "v"]);
    };
    match share_groups {
        "yes" => until_local(&cluster, "a read behind a write", behind_a_write),
        // Between groups, it commits together with that write.
        _ => for_each_key(behind_a_write),
    }
    until_local(&cluster, "a read-only script", |key, next| {
        assert_eq!(ask(&mut here, &["EVAL_RO", GET, "1", key]), "v");
        // In the only group, a script with undeclared keys runs at the leader.
        if share_groups == "no" {
            assert_eq!(ask(&mut here, &["EVAL_RO", JOIN, "1", key, next]), "vv");
        }
    });
    until_local(&cluster, "REST", |key, _| {
        let (status, body) = page(
            cluster.members[0].http_port,
            &format!("/v1/keys/{key}/value"),
        )
        .unwrap();
        assert!(status == 200 && body.contains('v'), "{status} {body}");
    });
    let mut memcached = connect_to(memcached_port);
    until_local(&cluster, "memcached's get", |key, _| {
        let lines = pipeline(&mut memcached, &format!("get {key}\r\n"), 3);
        assert_eq!(lines, [&format!("VALUE {key} 0 1"), "v", "END"]);
    });

    for round in 0..10 * KEYS {
        let (key, value) = (format!("k{}", round % KEYS), round.to_string());
        assert_eq!(
            ask(&mut there, &["MSET", &key, &value, "other", &value]),
            "+OK"
        );
        assert_eq!(ask(&mut here, &["GET", &key]), value);
        assert_eq!(ask(&mut there, &["SET", &key, "w"]), "+OK");
        let lines = format!("GET {key}\r\nSET {key} v\r\nGET {key}\r\n");
        assert_eq!(pipeline(&mut here, &lines, 3), ["w", "+OK", "v"]);
    }

    assert_eq!(
        ask(&mut here, &["CONFIG", "SET", "local-reads", "no"]),
        "+OK"
    );
    until("reads go to the leaders again", || {
        let before = hits_elsewhere(&cluster);
        (0..KEYS).for_each(|n| _ = ask(&mut here, &["GET", &format!("k{n}")]));
        let metrics = page(cluster.members[0].http_port, "/metrics").unwrap().1;
        hits_elsewhere(&cluster) > before && metrics.contains("\nringfort_read_leases 0")
    });
}

/// Regression: a read-only script on keys of several shards saw only the selected database.
#[test]
fn a_read_only_script_may_select_another_database() {
    let node = crate::support::NodeProcess::start(&["--share-groups", "no"]);
    let mut client = node.connect();
    let script =
        "redis.call('SELECT', 3) return redis.call('GET', KEYS[1]) .. redis.call('GET', KEYS[2])";
    let replies = pipeline(&mut client, "SELECT 3\r\nMSET a 1 b 2\r\nSELECT 0\r\n", 3);
    assert_eq!(replies, ["+OK"; 3]);
    assert_eq!(ask(&mut client, &["EVAL_RO", script, "2", "a", "b"]), "12");
}

//! A command that takes seconds on every replica. Its leader was deposed, and other clients got CLUSTERDOWN or UNKNOWN.

use std::io::Write;

use super::support::{
    ask, both_ways, exchange, next_reply, simulated, sleep, until, with, with_separate_groups,
    MoreFlags, TestCluster, TestConnection,
};
use crate::clients::slow_scripts::computation;
use crate::long_commands::TAKES_SECONDS;
use crate::plan::{MILLISECOND, SECOND};

fn send(client: &mut TestConnection, line: &str) {
    let line = format!("{line}\r\n");
    client.0.get_mut().write_all(line.as_bytes()).unwrap();
}

fn now() -> u64 {
    with(|it| it.context.now())
}

/// The term of each shard.
fn terms_of(cluster: &TestCluster) -> Vec<serde_json::Value> {
    let (_, shards) = super::support::page(cluster.members[0].http_port, "/v1/shards").unwrap();
    let shards: serde_json::Value = serde_json::from_str(&shards).unwrap();
    let shards = shards.as_array().or(shards["shards"].as_array()).unwrap();
    let terms = Vec::from_iter(shards.iter().map(|it| it["term"].clone()));
    assert!(terms.iter().all(|it| it.is_u64()), "{shards:?}");
    terms
}

fn others_only_wait(flags: MoreFlags) {
    let cluster = TestCluster::start_with(flags);
    until("the cluster is whole", || cluster.is_whole());
    sleep(5 * SECOND);
    let terms = terms_of(&cluster);
    let mut slow = cluster.connect(0);
    let mut others = [0, 0, 1, 1, 2, 2].map(|at| cluster.connect(at));
    // Three in a row would count as stalls of the nodes, and together they outlast the node lease of a cache.
    for (round, seconds) in (1..).zip([1, 4, 2, 9]) {
        // Followers with read leases have each entry before it commits.
        for _ in 0..10 {
            (others.iter_mut()).for_each(|client| _ = ask(client, &["EXISTS", "slow"]));
            sleep(50 * MILLISECOND);
        }
        let began = now();
        send(&mut slow, &format!("SET slow {TAKES_SECONDS}{seconds}"));
        sleep(600 * MILLISECOND);
        for (at, client) in others.iter_mut().enumerate() {
            send(
                client,
                &[format!("INCR counter:{at}"), "EXISTS missing".into()][at % 2],
            );
        }
        for (at, client) in others.iter_mut().enumerate() {
            assert_eq!(
                next_reply(client),
                [format!(":{round}"), ":0".into()][at % 2]
            );
        }
        assert_eq!(next_reply(&mut slow), "+OK");
        // The replicas apply it at about the same time.
        assert!(now() - began < (seconds + 1) * SECOND, "{}", now() - began);
    }
    sleep(2 * SECOND);
    assert_eq!(terms_of(&cluster), terms);
    for at in 0..3 {
        let log = cluster.log(at);
        let complaints = ["impaired", "lossy", "worker stalled;", "as down"];
        assert!(!complaints.iter().any(|it| log.contains(it)), "{log}");
    }
}

#[test]
fn a_long_command_fails_no_other_client() {
    both_ways(|| others_only_wait(&[]));
}

#[test]
fn a_long_command_fails_no_other_client_of_a_cache() {
    simulated(|| others_only_wait(&[("--profile", "cache"), ("--maxmemory", "64mb")]));
}

#[test]
fn a_leader_that_hangs_during_a_long_command_is_replaced() {
    simulated(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        cluster.until_leads(0);
        let (mut slow, mut other) = (cluster.connect(0), cluster.connect(1));
        send(&mut slow, &format!("SET slow {TAKES_SECONDS}2"));
        sleep(SECOND);
        cluster.pause(0);
        let began = now();
        assert_eq!(ask(&mut other, &["INCR", "counter"]), ":1");
        // The followers finish the command first.
        assert!(now() - began < 3 * SECOND, "{}", now() - began);
        assert_eq!(ask(&mut other, &["EXISTS", "slow"]), ":1");
    });
}

/// Regression: a replica took no snapshot while a script waited for its verdict, and the verdict waited for the follower that needed one.
fn verdict_needs_a_lagging_follower(flags: MoreFlags) {
    let cluster = TestCluster::start_with(flags);
    until("the cluster is whole", || cluster.is_whole());
    cluster.until_leads(0);
    let mut client = cluster.connect(1);
    cluster.pause(2);
    let filler = "x".repeat(60_000);
    for _ in 0..300 {
        let reply = ask(&mut client, &["SETRANGE", "{a}filler", "0", &filler]);
        assert_eq!(reply, ":60000");
    }
    let script = format!("redis.call('incr', KEYS[1]) {}", computation(6.0));
    let script = format!("EVAL \"{script}\" 1 {{a}}script");
    let slow = format!("SET {{a}}slow {TAKES_SECONDS}1");
    send(
        &mut client,
        &["INCR {a}before", &slow, &script, "INCR {a}after"].join("\r\n"),
    );
    sleep(600 * MILLISECOND);
    cluster.kill(0);
    cluster.resume(2);
    let replies = [(); 4].map(|()| next_reply(&mut client));
    assert_eq!([0, 1, 3].map(|at| &replies[at]), [":1", "+OK", ":1"]);
    assert!(replies[2].contains("the script was ended"), "{replies:?}");
    assert_eq!(cluster.ask(2, &["EXISTS", "{a}script"]), ":0");
    cluster.start_node_with(0, flags);
    until("the cluster is whole", || cluster.is_whole());
    cluster.kill(2);
    assert_eq!(with(|it| it.context.totals["snapshots within an entry"]), 1);
    // With a disk, it starts from that snapshot.
    cluster.start_node_with(2, flags);
    until("the cluster is whole", || cluster.is_whole());
    cluster.verify();
    assert_eq!(cluster.ask(2, &["INCR", "{a}before"]), ":2");
}

#[test]
fn a_follower_gets_a_snapshot_while_a_script_waits_for_its_verdict() {
    simulated(|| verdict_needs_a_lagging_follower(&[]));
}

#[test]
fn a_follower_of_a_cache_gets_a_snapshot_while_a_script_waits_for_its_verdict() {
    simulated(|| {
        verdict_needs_a_lagging_follower(&[("--profile", "cache"), ("--maxmemory", "64mb")])
    });
}

/// Calls a script of several seconds on keys of the first and the last slots, and returns how long it took. `meanwhile` runs after a second.
fn time_of_script(cluster: &TestCluster, at: usize, meanwhile: impl FnOnce()) -> u64 {
    let script = format!(
        "redis.call('incr', KEYS[1]) {} return redis.call('incr', KEYS[2])",
        computation(6.0)
    );
    let (mut client, began) = (cluster.connect(at), now());
    send(&mut client, &format!("EVAL \"{script}\" 2 bar foo"));
    sleep(SECOND);
    meanwhile();
    assert!(next_reply(&mut client).starts_with(':'));
    now() - began
}

/// Regression: each division took its locks, so it ran again and again while the cluster changed its shape.
#[test]
fn a_division_waits_for_a_long_command_between_groups_and_holds_nobody_up() {
    with_separate_groups(|| {
        let cluster = TestCluster::start_with(&[("--shards", "2"), ("--auto-split", "no")]);
        until("the cluster is whole", || cluster.has_all_votes(2));
        sleep(5 * SECOND);
        with(|it| it.context.probe.state().long_commands.computation = Some(14 * SECOND));
        let once = time_of_script(&cluster, 0, || {});
        assert!((14 * SECOND..15 * SECOND).contains(&once), "{once}");
        for at in 0..3 {
            let took = time_of_script(&cluster, at, || {
                let port = cluster.members[0].http_port;
                // The shard keeps `bar`.
                let order = format!("{{\"at\":{}}}", 8000 - at);
                let (_, answer) = exchange(port, "POST /v1/shards/0/split", &order).unwrap();
                assert!(answer.contains("\"done\":false"), "{answer}");
                let began = now();
                assert_eq!(cluster.ask(at, &["SET", "{bar}other", "1"]), "+OK");
                assert!(now() - began < 100 * MILLISECOND);
            });
            assert!(took < once * 3 / 2, "{took} us instead of {once}");
            until("it has split", || cluster.has_all_votes(3 + at as u64));
        }
        assert_eq!(cluster.ask(0, &["GET", "bar"]), "4");
    });
}

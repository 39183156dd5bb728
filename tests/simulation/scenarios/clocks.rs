//! TTLs follow elapsed time through failovers, also if a wall clock is an hour fast.

use super::support::{ask, both_ways, sleep, until, with, TestCluster};
use crate::plan::SECOND;

const HOUR_US: i64 = 3_600_000_000;
/// Enough for each shard to have some.
const KEYS: usize = 48;

fn cluster_with_expiring_keys() -> TestCluster {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    let mut client = cluster.connect(0);
    for key in 0..KEYS {
        assert_eq!(
            ask(&mut client, &["SET", &key.to_string(), "v", "EX", "1000"]),
            "+OK"
        );
    }
    cluster
}

#[track_caller]
fn assert_ttls_are_kept(cluster: &TestCluster, at: usize) {
    let mut client = cluster.connect(at);
    for key in 0..KEYS {
        let reply = ask(&mut client, &["TTL", &key.to_string()]);
        assert!(
            matches!(reply[1..].parse(), Ok(950..=999)),
            "key {key}: {reply}"
        );
    }
}

fn step_clock(at: usize, by_us: i64) {
    with(|it| it.nodes[at].step_clock(by_us));
}

#[test]
fn a_follower_takes_over_just_after_its_clock_was_stepped() {
    both_ways(|| {
        let cluster = cluster_with_expiring_keys();
        step_clock(1, HOUR_US);
        sleep(SECOND / 4);
        cluster.terminate(2);
        sleep(4 * SECOND);
        assert_ttls_are_kept(&cluster, 0);
    });
}

#[test]
fn all_clocks_are_stepped_and_a_leader_dies_before_it_logs_that() {
    both_ways(|| {
        let cluster = cluster_with_expiring_keys();
        cluster.kill(2);
        (0..3).for_each(|at| step_clock(at, HOUR_US));
        sleep(15 * SECOND);
        assert_ttls_are_kept(&cluster, 0);
    });
}

#[test]
fn a_node_restarts_with_a_fast_clock() {
    both_ways(|| {
        let cluster = cluster_with_expiring_keys();
        for at in 0..3 {
            cluster.terminate(at);
            cluster.wait_for_exit(at);
            step_clock(at, HOUR_US);
            cluster.start_node_with(at, &[]);
            sleep(4 * SECOND);
            assert_ttls_are_kept(&cluster, at);
            step_clock(at, -HOUR_US);
            until("the cluster is whole", || cluster.is_whole());
        }
    });
}

/// The other two clocks then disagree, so neither can be called wrong.
#[test]
fn leaders_stay_put_while_one_clock_is_fast_and_another_node_is_down() {
    both_ways(|| {
        let cluster = cluster_with_expiring_keys();
        step_clock(1, HOUR_US);
        until("the skew is found", || {
            cluster.log(1).contains("clock skew detected")
        });
        let elections = || with(|it| it.context.probe.state().oracle.elections);
        let before = elections();
        cluster.kill(2);
        sleep(20 * SECOND);
        // Each group elects a leader, which may hand over once.
        assert!(elections() - before <= 18, "{}", elections() - before);
        let before = elections();
        sleep(3 * SECOND);
        assert_eq!(elections(), before);
        assert_ttls_are_kept(&cluster, 1);
    });
}

/// Regression: a follower took the stamp of a delayed entry for the current time. Once it led, all
/// TTLs were longer by that delay.
#[test]
fn a_follower_that_applied_entries_late_keeps_ttls_when_it_leads() {
    both_ways(|| {
        let cluster = cluster_with_expiring_keys();
        let now = || with(|it| it.context.now());
        let deadline = now() + 1000 * SECOND;
        sleep(5 * SECOND);
        let mut client = cluster.connect(0);
        // Each write reaches node 1 later than the one before.
        for round in 0..8 {
            cluster.pause(1);
            for key in 0..KEYS {
                let key = key.to_string();
                assert_eq!(ask(&mut client, &["SET", &key, "v", "KEEPTTL"]), "+OK");
            }
            sleep(round * SECOND / 2);
            cluster.resume(1);
            sleep(SECOND);
        }
        // Its read leases end, and it is the first to campaign.
        [0, 2].into_iter().for_each(|at| cluster.kill(at));
        sleep(15 * SECOND);
        cluster.start_node_with(2, &[]);
        sleep(15 * SECOND);
        let mut client = cluster.connect(1);
        for key in 0..KEYS {
            let reply = ask(&mut client, &["TTL", &key.to_string()]);
            let (ttl, left) = (reply[1..].parse().unwrap(), (deadline - now()) / SECOND);
            assert!(left.abs_diff(ttl) <= 1, "key {key}: {ttl} s, not {left}");
        }
    });
}

//! memcached's `flush_all` with a delay, while the cluster changes shape.

use std::io::{BufRead, Write};

use ringfort_cluster::sim::Micros;

use super::support::{
    ask, both_ways, connect_now, next_reply, simulated, sleep, until, with, TestCluster,
};
use crate::cluster::MEMCACHED_PORT;
use crate::long_commands::{ON_LEADER, TAKES_SECONDS};
use crate::plan::SECOND;

const KEYS: usize = 100;

fn memcached_port(at: usize) -> u16 {
    MEMCACHED_PORT / 10 * 10 + at as u16
}

fn start_node(cluster: &TestCluster, at: usize) {
    cluster.start_node_with(at, &[("--memcached-port", &memcached_port(at).to_string())]);
}

fn filled_cluster() -> TestCluster {
    let cluster = TestCluster::stopped();
    (0..3).for_each(|at| start_node(&cluster, at));
    until("the cluster is whole", || cluster.is_whole());
    let mut client = cluster.connect(0);
    for key in 0..KEYS {
        assert_eq!(ask(&mut client, &["SET", &key.to_string(), "v"]), "+OK");
    }
    cluster
}

fn flush_all(at: usize, seconds: u64) {
    let (mut client, mut line) = (connect_now(memcached_port(at)), String::new());
    let request = format!("flush_all {seconds}\r\n");
    client.0.get_mut().write_all(request.as_bytes()).unwrap();
    client.0.read_line(&mut line).unwrap();
    assert_eq!(line, "OK\r\n");
}

fn sleep_until(time: Micros) {
    let now = with(|it| it.context.now());
    sleep(time.checked_sub(now).expect("the time has not come yet"));
}

#[test]
fn a_flush_runs_once_and_on_time_after_a_rolling_restart_and_a_resize() {
    both_ways(|| {
        let cluster = filled_cluster();
        flush_all(0, 60);
        let due = with(|it| it.context.now()) + 60 * SECOND;
        for at in 0..3 {
            cluster.kill(at);
            sleep(3 * SECOND);
            start_node(&cluster, at);
            cluster.connect(at);
            until("the cluster is whole", || cluster.is_whole());
        }
        start_node(&cluster, 3);
        sleep_until(due - SECOND);
        assert_eq!(cluster.ask(3, &["DBSIZE"]), format!(":{KEYS}"));
        sleep_until(due + SECOND);
        assert_eq!(cluster.ask(3, &["DBSIZE"]), ":0");

        assert_eq!(cluster.ask(1, &["SET", "later", "v"]), "+OK");
        for at in 0..4 {
            cluster.kill(at);
            sleep(3 * SECOND);
            start_node(&cluster, at);
            sleep(5 * SECOND);
        }
        assert_eq!(cluster.ask(2, &["DBSIZE"]), ":1");
    });
}

#[test]
fn a_flush_at_any_node_cancels_the_one_just_scheduled() {
    both_ways(|| {
        let cluster = filled_cluster();
        for (first, second) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
            let mut client = connect_now(memcached_port(second));
            flush_all(first, 2);
            let (requests, mut lines) = (b"flush_all\r\nset k 0 0 1\r\nv\r\n", String::new());
            client.0.get_mut().write_all(requests).unwrap();
            (0..2).for_each(|_| _ = client.0.read_line(&mut lines).unwrap());
            assert_eq!(lines, "OK\r\nSTORED\r\n");
            sleep(4 * SECOND);
            assert_eq!(cluster.ask(0, &["DBSIZE"]), ":1", "{first} and {second}");
        }
    });
}

/// Regression: the flush came after the failover, and again when the former meta leader resumed. Both removed newer items.
#[test]
fn a_flush_divides_old_items_from_new_ones_whenever_a_node_hangs() {
    both_ways(|| {
        let cluster = filled_cluster();
        let offsets_us = [0, 201_000, 203_000, 206_000];
        for (hung, offset_us) in (0..3).flat_map(|at| offsets_us.map(|it| (at, it))) {
            let other = (hung + 1) % 3;
            let mut client = cluster.connect(other);
            assert_eq!(ask(&mut client, &["SET", "old", "v"]), "+OK");
            let before = with(|it| it.context.now());
            flush_all(other, 2);
            sleep_until(before + 1_800_000 + offset_us);
            cluster.pause(hung);
            sleep(SECOND / 2);
            let exists = ask(&mut client, &["EXISTS", "old"]);
            assert!(exists == ":0" || exists.starts_with('-'), "{exists}");
            until("a new item is stored", || {
                ask(&mut client, &["SET", "new", "v"]) == "+OK"
            });
            cluster.resume(hung);
            sleep(8 * SECOND);
            until("the cluster is whole", || cluster.is_whole());
            let keys = ["old", "new"].map(|key| cluster.ask(hung, &["EXISTS", key]));
            assert_eq!(keys, [":0", ":1"], "node {hung} at {offset_us}");
        }
    });
}

#[test]
fn commands_wait_for_a_flush_that_a_long_command_delays() {
    simulated(|| {
        let cluster = filled_cluster();
        for place in ["", ON_LEADER] {
            cluster.until_leads(0);
            let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
            let mut slow = cluster.connect(0);
            flush_all(0, 2);
            let request = format!("SET slow {TAKES_SECONDS}9{place}\r\n");
            slow.0.get_mut().write_all(request.as_bytes()).unwrap();
            sleep(3 * SECOND);
            for client in &mut clients {
                client.0.get_mut().write_all(b"EXISTS 1\r\n").unwrap();
            }
            assert_eq!(clients.each_mut().map(next_reply), [":0"; 3]);
            assert_eq!(next_reply(&mut slow), "+OK");
            assert_eq!(ask(&mut slow, &["SET", "1", "v"]), "+OK");
        }
    });
}

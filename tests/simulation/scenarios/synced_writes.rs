//! WAITAOF under `everysec`. Redisson sends it after each script of a lock, and once got an error.

use std::sync::atomic::Ordering::Relaxed;

use super::support::{ask, both_ways, next_reply, until, with, TestCluster, TestConnection};
use crate::plan::{MILLISECOND, SECOND};

fn wait_aof(client: &mut TestConnection, timeout_ms: &str) -> [String; 2] {
    assert_eq!(ask(client, &["WAITAOF", "1", "2", timeout_ms]), "*2");
    [(); 2].map(|()| next_reply(client))
}

fn now() -> u64 {
    with(|it| it.context.now())
}

#[test]
fn a_write_that_waitaof_confirms_survives_a_power_cut_of_all_nodes() {
    both_ways(|| {
        let cluster = TestCluster::start();
        for round in 1..=6 {
            until("the cluster is whole", || cluster.is_whole());
            let mut client = cluster.connect(round % 3);
            assert_eq!(ask(&mut client, &["INCR", "n"]), format!(":{round}"));
            let began = now();
            assert_eq!(wait_aof(&mut client, "1000"), [":1", ":2"]);
            // It does not wait for the periodic sync.
            assert!(now() - began < 100 * MILLISECOND, "{} us", now() - began);
            drop(client);
            (0..3).for_each(|at| with(|it| it.nodes[at].crash(true, &mut it.context)));
            (0..3).for_each(|at| cluster.start_node_with(at, &[]));
            until("the key is served", || {
                !cluster.ask(0, &["GET", "n"]).starts_with('-')
            });
            assert_eq!(cluster.ask(0, &["GET", "n"]), round.to_string());
        }
    });
}

#[test]
fn waitaof_does_not_count_a_replica_that_has_written_but_not_synced() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let mut client = cluster.connect(0);
        let mut counts = [0, 1, 2].map(|slow| {
            let delay = |us| with(|it| it.nodes[slow].disk_state.sync_delay_us.store(us, Relaxed));
            delay(2 * SECOND);
            assert_eq!(ask(&mut client, &["SET", "k", "v"]), "+OK");
            assert_eq!(ask(&mut client, &["WAIT", "2", "300"]), ":2");
            let counts = wait_aof(&mut client, "300");
            delay(0);
            assert_eq!(wait_aof(&mut client, "0"), [":1", ":2"]);
            counts
        });
        counts.sort();
        assert_eq!(counts, [[":0", ":2"], [":1", ":1"], [":1", ":1"]]);
    });
}

//! What scripts and pipelines may do while one Raft group has all keys, and what they may not between groups.

use std::io::Write;
use std::time::Duration;

use crate::support::cluster::{ask, next_reply, page, until, TestCluster};
use crate::support::connection::connect_to;
use crate::support::NodeProcess;

const FILL: &str = "for i = 1, 51000 do redis.call('SET', 'page:' .. i, i) end return 0";

#[test]
fn between_groups_a_script_may_use_more_undeclared_keys_alone_than_in_a_transaction() {
    let node = NodeProcess::start(&["--share-groups", "no"]);
    let mut client = node.connect();
    // In a debug build the script takes ten seconds of CPU time, which it shares with other tests.
    let timeout = Some(Duration::from_secs(180));
    client.0.get_ref().set_read_timeout(timeout).unwrap();
    assert_eq!(ask(&mut client, &["MULTI"]), "+OK");
    assert_eq!(ask(&mut client, &["EVAL", FILL, "0"]), "+QUEUED");
    let mut reply = ask(&mut client, &["EXEC"]);
    if reply == "*1" {
        reply = next_reply(&mut client);
    }
    assert!(
        reply.starts_with("-ERR the script uses too many keys that are not in KEYS"),
        "{reply}"
    );
    assert_eq!(ask(&mut client, &["DBSIZE"]), ":0");
    assert_eq!(ask(&mut client, &["EVAL", FILL, "0"]), ":0");
    assert_eq!(ask(&mut client, &["DBSIZE"]), ":51000");
}

#[test]
fn scripts_walk_and_delete_keys_alike_on_all_replicas() {
    // Which keys are left depends on where each step of SCAN ends, and on the keys that RANDOMKEY draws.
    const THIN_OUT: &str = "local at, seen = '0', 0
        repeat
          local step = redis.call('SCAN', at, 'MATCH', 'page:*', 'COUNT', 100)
          at, seen = step[1], seen + #step[2]
          redis.call('DEL', step[2][1])
        until at == '0'
        for _ = 1, 90 do redis.call('DEL', redis.call('RANDOMKEY')) end
        return seen";
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    assert_eq!(cluster.ask(0, &["EVAL", FILL, "0"]), ":0");
    assert_eq!(cluster.ask(1, &["EVAL", THIN_OUT, "0"]), ":51000");
    for at in [2, 1, 0] {
        assert_eq!(cluster.ask(at, &["DBSIZE"]), ":50400");
    }
    cluster.verify();
}

#[test]
fn pipelined_reads_and_writes_of_different_keys_keep_their_order_on_every_node() {
    const ROUNDS: usize = 300;
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    let metrics = page(cluster.members[0].http_port, "/metrics").unwrap().1;
    assert!(metrics.contains("\nringfort_groups 1"), "{metrics}");
    // Each client increments its own counter, and then reads the others.
    let run = |at: usize| {
        let mut client = connect_to(cluster.members[at].port);
        let round = |_| {
            let lines = format!("INCR n{at}\r\nGET n0\r\nGET n1\r\nGET n2\r\n");
            client.0.get_mut().write_all(lines.as_bytes()).unwrap();
            assert!(next_reply(&mut client).starts_with(':'));
            [(); 3].map(|()| next_reply(&mut client).parse::<usize>().expect("a counter"))
        };
        (0..ROUNDS).map(round).collect::<Vec<_>>()
    };
    assert_eq!(
        cluster.ask(0, &["MSET", "n0", "0", "n1", "0", "n2", "0"]),
        "+OK"
    );
    let seen = std::thread::scope(|scope| {
        [0, 1, 2]
            .map(|at| scope.spawn(move || run(at)))
            .map(|it| it.join().unwrap())
    });
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        for (round, counters) in seen[one].iter().enumerate() {
            assert_eq!(counters[one], round + 1);
            // The first increment that it has missed comes after its own.
            if let Some(later) = seen[other].get(counters[other]) {
                assert!(
                    later[one] > round,
                    "{counters:?} and {later:?} have missed each other"
                );
            }
        }
    }
}

//! A node reads the keys that it does not hold in batches, and its clients see no difference.

use std::io::Write;

use super::support::{
    both_ways, exchange, next_reply, simulated, sleep, until, with, TestCluster, TestConnection,
};
use crate::plan::SECOND;

const KEYS: usize = 100;

/// Sends the lines of all keys in one pipeline, and expects these replies for each. `K` stands for the key.
#[track_caller]
fn expect(client: &mut TestConnection, lines: &str, replies: &[&str]) {
    let keys = || (0..KEYS).map(|it| format!("key:{it}"));
    let pipeline = String::from_iter(
        keys().map(|key| lines.replace('K', &key).replace("; ", "\r\n") + "\r\n"),
    );
    client.0.get_mut().write_all(pipeline.as_bytes()).unwrap();
    for key in keys() {
        for reply in replies {
            assert_eq!(
                next_reply(client),
                if *reply == "K" { &key } else { *reply },
                "{lines} on {key}"
            );
        }
    }
}

fn served_by(machine: usize) -> usize {
    let (_, page) = exchange(8380 + machine as u16, "GET /metrics", "").unwrap();
    let line = page
        .lines()
        .find(|it| it.starts_with("ringfort_batched_reads"))
        .unwrap();
    line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as usize
}

/// Gives every key its name as its value, and reads until the others answer node 0 in batches. Returns the one that answers most.
fn warm_up(client: &mut TestConnection, lines: &str, replies: &[&str]) -> usize {
    expect(client, "SET K K", &["+OK"]);
    let (mut served, mut rounds) = ([(0, 0); 3], 0);
    until("reads are batched", || {
        let before = [1, 2, 3].map(|it| (served_by(it), it));
        expect(client, lines, replies);
        served = before.map(|(count, it)| (served_by(it) - count, it));
        rounds += usize::from(served.iter().map(|it| it.0).sum::<usize>() > KEYS / 8);
        rounds == 5
    });
    served.iter().max().unwrap().1
}

#[test]
fn no_later_command_overtakes_a_batched_read() {
    both_ways(|| {
        let (cluster, _) = TestCluster::start_four(&[("--auto-split", "no")]);
        let client = &mut cluster.connect(0);
        let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        for (lines, replies) in [
            (
                "GET K; GET K; SET K new; GET K",
                &["K", "K", "+OK", "new"][..],
            ),
            (
                "GET K; LLEN K; DEL K K:2; GET K",
                &["K", wrong_type, ":1", "$-1"],
            ),
            ("GET K; MSET K new K:3 new; GET K", &["K", "+OK", "new"]),
            (
                "GET K; MULTI; DEL K; EXEC; GET K",
                &["K", "+OK", "+QUEUED", "*1", ":1", "$-1"],
            ),
            (
                "GET K; EVAL return(redis.call([[del]],ARGV[1])) 0 K; GET K",
                &["K", ":1", "$-1"],
            ),
            (
                "MGET K K:2; SET K new; MGET K:2 K",
                &["*2", "K", "$-1", "+OK", "*2", "$-1", "new"],
            ),
            (
                "SELECT 1; GET K; SELECT 0; GET K",
                &["+OK", "$-1", "+OK", "K"],
            ),
        ] {
            warm_up(client, "GET K", &["K"]);
            expect(client, lines, replies);
        }
    });
}

#[test]
fn reads_go_on_when_their_replica_hangs_or_dies() {
    simulated(|| {
        let flags = [("--auto-split", "no")];
        let (cluster, _) = TestCluster::start_four(&flags);
        let client = &mut cluster.connect(0);
        for (lines, replies) in [
            ("GET K", &["K"][..]),
            ("MGET K key:0 K:2", &["*3", "K", "key:0", "$-1"]),
        ] {
            for is_killed in [false, true] {
                let replica = warm_up(client, lines, replies);
                let began = with(|it| it.context.now());
                [TestCluster::pause, TestCluster::kill][usize::from(is_killed)](&cluster, replica);
                expect(client, lines, replies);
                assert!(with(|it| it.context.now()) < began + 2 * SECOND);
                expect(client, "SET K new", &["+OK"]);
                match is_killed {
                    true => cluster.start_node_with(replica, &flags),
                    false => cluster.resume(replica),
                }
                expect(client, "GET K", &["new"]);
                sleep(10 * SECOND);
            }
        }
    });
}

#[test]
fn wide_msets_of_all_nodes_commit_and_are_never_seen_in_part() {
    // Narrower ones are delegated, and on a slower network these are too.
    const KEYS: usize = 300;
    simulated(|| {
        with(|it| it.context.network.settings.delay_us = (20, 60));
        let (cluster, _) = TestCluster::start_four(&[("--auto-split", "no")]);
        let mut clients = [0, 1, 2, 3].map(|it| cluster.connect(it));
        let each =
            |suffix: &str| String::from_iter((0..KEYS).map(|it| format!(" key:{it}{suffix}")));
        for round in 0..40 {
            for (node, client) in clients.iter_mut().enumerate() {
                let lines = format!(
                    "MGET{}\r\nMSET{}\r\n",
                    each(""),
                    each(&format!(" {round}.{node}"))
                );
                client.0.get_mut().write_all(lines.as_bytes()).unwrap();
                sleep(round * 50);
            }
            for client in &mut clients {
                assert_eq!(next_reply(client), format!("*{KEYS}"));
                let values = Vec::from_iter((0..KEYS).map(|_| next_reply(client)));
                assert!(values.iter().all(|it| *it == values[0]), "{values:?}");
                assert_eq!(next_reply(client), "+OK");
            }
            sleep(SECOND / 20);
        }
        cluster.verify();
        let total = |name: &str| (0..4).map(|at| cluster.metric(at, name)).sum::<f64>();
        assert!(total("ringfort_transactions_total") >= 160.0);
        assert!(total("ringfort_transaction_conflicts_total") >= 1.0);
        assert!(total(r#"ringfort_command_paths_total{path="queued"}"#) >= 1.0);
        assert!(total("ringfort_group_divisions_total") >= 3.0);
    });
}

//! A worker closes its connection while it is blocked, and a job is pushed before its leader has heard of that. The job was lost, was
//! missing for a while, or came back without its TTL.

use std::io::Write;

use super::support::{
    ask, both_ways, connect_to, next_reply, sleep, until, with, with_six_machines, ClusterNode,
    TestCluster, TestConnection,
};
use crate::plan::MILLISECOND;

const READ_NEW: &str =
    "EVAL \"return #redis.call('XREADGROUP','GROUP','g','d','STREAMS',KEYS[1],'>')\" 1 @";

/// What the worker waits in, the push, and a command that replies 1 if the job is there. `@` is the key.
const JOBS: [[&str; 3]; 11] = [
    ["BLPOP @ 0", "RPUSH @ job", "LLEN @"],
    ["BRPOP other@ @ 0", "RPUSH @ job", "LLEN @"],
    ["BLMPOP 0 1 @ RIGHT COUNT 2", "RPUSH @ job", "LLEN @"],
    ["BLMOVE @ other@ LEFT RIGHT 0", "RPUSH @ job", "LLEN @"],
    ["BRPOPLPUSH @ {@}taken 0", "RPUSH @ job", "LLEN @"],
    ["BZPOPMIN @ 0", "ZADD @ 1.5 job", "ZCARD @"],
    ["BZPOPMAX other@ @ 0", "ZADD @ -inf job", "ZCARD @"],
    ["BZMPOP 0 1 @ MIN", "ZADD @ 1 job", "ZCARD @"],
    [
        "XREADGROUP GROUP g c BLOCK 0 STREAMS @ >",
        "XADD @ * f v",
        READ_NEW,
    ],
    [
        "XREADGROUP GROUP g c NOACK BLOCK 0 STREAMS @ >",
        "XADD @ MAXLEN 1 * f v",
        READ_NEW,
    ],
    [
        "BLPOP @ 0",
        "EVAL \"redis.call('RPUSH',KEYS[1],'job') redis.call('EXPIRE',KEYS[1],99)\" 1 @",
        "EXPIRE @ 99 XX",
    ],
];

fn send(client: &mut TestConnection, line: &str, key: &str) {
    let line = line.replace('@', key) + "\r\n";
    client.0.get_mut().write_all(line.as_bytes()).unwrap();
}

fn run(client: &mut TestConnection, line: &str, key: &str) -> String {
    send(client, line, key);
    next_reply(client)
}

fn set_delay(ms: u64) {
    with(|it| it.context.network.settings.delay_us = (ms * MILLISECOND, ms * MILLISECOND + 10));
}

fn connect(at: usize) -> TestConnection {
    connect_to(ClusterNode::on(at).port)
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Close {
    /// The job is there for the command after the push.
    AfterBlocking,
    /// The push overtakes the worker's command on its way to the leader.
    AtOnce,
    /// The news reaches the leader after it has replied.
    OverSlowLink,
}

fn no_job_is_taken(nodes: usize) {
    let mut producers: Vec<_> = (0..nodes).map(connect).collect();
    let closes = [Close::AfterBlocking, Close::AtOnce, Close::OverSlowLink];
    let cases = closes.into_iter().flat_map(|it| JOBS.map(|job| (it, job)));
    let cases = cases.flat_map(|case| (0..nodes).map(move |at| (case, at)));
    for (number, ((close, [wait, push, check]), at)) in cases.enumerate() {
        // Between groups, a command that has not blocked yet may find the job.
        if close == Close::AtOnce && wait.contains("other") {
            continue;
        }
        let (key, producer) = (&format!("queue{number}"), &mut producers[at]);
        set_delay(1);
        if wait.starts_with('X') {
            assert_eq!(run(producer, "XGROUP CREATE @ g $ MKSTREAM", key), "+OK");
        }
        let mut worker = connect((at + 1) % nodes);
        let protocol = ["2", "3"][number % 2];
        send(&mut worker, "CLIENT REPLY SKIP\r\nHELLO @", protocol);
        assert_eq!(ask(&mut worker, &["PING"]), "+PONG");
        send(&mut worker, wait, key);
        if close != Close::AtOnce {
            sleep(20 * MILLISECOND);
        }
        drop(worker);
        sleep(MILLISECOND / 2);
        if close == Close::OverSlowLink {
            set_delay(30);
            sleep(MILLISECOND);
            set_delay(1);
        }
        assert!(!run(producer, push, key).starts_with('-'));
        if close != Close::AfterBlocking {
            sleep(60 * MILLISECOND);
        }
        let case = format!("{wait}, {push} at node {at}, {close:?}");
        assert_eq!(run(producer, check, key), ":1", "{case}");
        assert_eq!(run(producer, "EXISTS other@ {@}taken", key), ":0", "{case}");
    }
}

#[test]
fn a_worker_that_has_closed_takes_no_job_on_three_nodes() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        no_job_is_taken(3);
        cluster.verify();
    });
}

#[test]
fn a_worker_that_has_closed_takes_no_job_on_five_nodes() {
    with_six_machines(|| {
        let (cluster, _) = TestCluster::start_four(&[]);
        cluster.start_node_with(4, &[]);
        until("the fifth node leads", || {
            let view = cluster.view(0);
            let mut nodes = view["nodes"].as_array().into_iter().flatten();
            nodes.any(|it| it["port"] == ClusterNode::on(4).port && it["leads"] != 0)
        });
        no_job_is_taken(5);
    });
}

#[test]
fn a_worker_that_closes_during_a_pause_takes_no_job() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let (mut admin, mut worker) = (connect(0), connect(1));
        assert_eq!(run(&mut admin, "RPUSH @ job", "queue"), ":1");
        assert_eq!(run(&mut admin, "CLIENT PAUSE 60000 WRITE", ""), "+OK");
        send(&mut worker, "BLPOP @ 0", "queue");
        sleep(20 * MILLISECOND);
        drop(worker);
        sleep(20 * MILLISECOND);
        assert_eq!(run(&mut admin, "CLIENT UNPAUSE", ""), "+OK");
        sleep(100 * MILLISECOND);
        assert_eq!(run(&mut admin, "LLEN @", "queue"), ":1");
    });
}

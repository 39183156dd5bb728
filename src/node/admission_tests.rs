//! The short way takes nothing that the long one refuses, and answers the same.

use ringfort_commands::cluster::{SlotRange, ViewNode};

use super::*;
use crate::testing::{key_in, requests, Alone, FakeClient};

/// Has the cluster port show this node as the leader of the first of the two shards, and another as that of the second.
fn lead_first_shard(worker: &Worker) {
    let node = |id: &str, port, first, last| ViewNode {
        id: id.into(),
        host: "10.0.0.1".into(),
        port,
        tls_port: 0,
        plain_port: 0,
        peer_port: 0,
        ranges: vec![SlotRange { first, last }],
        is_up: true,
    };
    let nodes = vec![node("a", 7001, 0, 8191), node("b", 7002, 8192, 16383)];
    let view = RedisClusterView::new(u64::MAX, "a".into(), nodes);
    assert!(worker.shared.view.publish(Arc::new(view)));
}

/// What a session hears of these commands, and how many of them took the short way, where that is open.
fn heard(prepare: fn(&mut Session), lines: &[&str], has_short_way: bool) -> (String, usize) {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let worker = &mut alone.worker;
    lead_first_shard(worker);
    let (here, there) = (key_in(worker, 0), key_in(worker, 1));
    let mut client = FakeClient::of(worker);
    prepare(&mut client.session);
    let mut short = 0;
    for line in lines {
        let line = line.replace("HERE", &here).replace("FAR", &there);
        let (input, spans, mut requests) = requests(worker, &[&line]);
        let part = PipelinePart {
            input: &input,
            spans: &spans,
            requests: &mut requests,
        };
        if has_short_way && worker.run_simple(&mut client.session, client.conn, &part, 0) == 1 {
            short += 1;
        } else {
            client.send(worker, &line.split(' ').collect::<Vec<_>>());
        }
    }
    worker.flush();
    let heard = client.heard(worker);
    alone.stop();
    (heard, short)
}

#[test]
fn both_ways_answer_the_same_whatever_the_session() {
    type Change = fn(&mut Session);
    let lines = [
        "SET HERE 1",
        "INCR FAR",
        "GET HERE",
        "GET FAR",
        "MOVE HERE 1",
    ];
    let sessions: [(Change, usize); 7] = [
        (|_| {}, 5),
        (|it| it.is_by_http = true, 5),
        (|it| it.is_cluster = true, 2),
        (|it| it.authenticated = false, 0),
        (|it| it.replies = ReplyMode::SkipNext, 4),
        (|it| it.subscribed.channels = 1, 0),
        (|it| it.queue = Some(Box::default()), 0),
    ];
    for (number, (change, short)) in sessions.into_iter().enumerate() {
        let (long_way, _) = heard(change, &lines, false);
        assert!(!long_way.is_empty());
        assert_eq!(heard(change, &lines, true), (long_way, short), "{number}");
    }
}

#[test]
fn the_short_way_of_the_cluster_port_ends_at_keys_of_other_nodes() {
    let lines = ["SET HERE 1", "SET FAR 2", "GET HERE"];
    let (heard, short) = heard(|it| it.is_cluster = true, &lines, true);
    let (first, rest) = heard.split_once("-MOVED ").expect(&heard);
    assert_eq!((first, short), ("+OK ", 2));
    assert!(rest.ends_with(" 10.0.0.1:7002 $1 1 "), "{heard}");
}

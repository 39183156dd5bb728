//! The short way takes nothing that the worker refuses.

use ringfort_cluster::GroupId;
use ringfort_commands::cluster::{SlotRange, ViewNode};

use super::*;
use crate::testing::{key_in, requests, Alone, FakeClient};
use crate::Worker;
use ringfort_commands::ReplyMode;

/// Publishes a cluster view in which this node leads the first group and another node the second.
fn lead_first_group(worker: &Worker) {
    let node = |id: &str, port, first, last| ViewNode {
        id: id.into(),
        host: "10.0.0.1".into(),
        port,
        tls_port: 0,
        replica_ports: [0; 2],
        plain_port: 0,
        peer_port: 0,
        ranges: vec![SlotRange { first, last }],
        is_up: true,
    };
    let nodes = vec![node("a", 7001, 0, 8191), node("b", 7002, 8192, 16383)];
    let view = RedisClusterView::new(u64::MAX, "a".into(), nodes);
    assert!(worker.cx.shared.view.publish(view));
}

/// The replies to these commands, and which of them the fast path would have handled.
fn heard(prepare: fn(&mut Session), lines: &[&str]) -> Vec<(String, bool)> {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let worker = &mut alone.worker;
    lead_first_group(worker);
    let (here, there) = (key_in(worker, GroupId(0)), key_in(worker, GroupId(1)));
    let mut client = FakeClient::of(worker);
    prepare(&mut client.session);
    let mut heard = Vec::new();
    for line in lines {
        let line = line.replace("HERE", &here).replace("FAR", &there);
        let (input, spans, mut requests) = requests(worker, &[&line]);
        let part = PipelinePart {
            input: &input,
            spans: &spans,
            requests: &mut requests,
        };
        let is_short = worker.count_admitted(&client.session, &part, 0) == 1;
        client.send(worker, &line.split(' ').collect::<Vec<_>>());
        worker.flush();
        heard.push((client.heard(worker), is_short));
    }
    alone.stop();
    heard
}

#[test]
fn what_takes_the_short_way_the_worker_would_have_run_whatever_the_session() {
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
        let mut heard = heard(change, &lines);
        heard.retain(|(_, is_short)| *is_short);
        assert_eq!(heard.len(), short, "{number}");
        let has_run =
            |(reply, _): &(String, bool)| reply == "+OK " || reply.starts_with([':', '$']);
        assert!(heard.iter().all(has_run), "{number}: {heard:?}");
    }
}

#[test]
fn the_short_way_of_the_cluster_port_ends_at_keys_of_other_nodes() {
    let lines = ["SET HERE 1", "SET FAR 2", "GET HERE"];
    let heard = heard(|it| it.is_cluster = true, &lines);
    assert_eq!(heard[0], ("+OK ".into(), true));
    let (moved, is_short) = &heard[1];
    assert!(moved.starts_with("-MOVED ") && moved.ends_with(" 10.0.0.1:7002 ") && !is_short);
    assert_eq!(heard[2], ("$1 1 ".into(), true));
}

#[test]
fn what_holds_for_a_row_of_commands_ends_with_one_that_changes_the_session() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut client = FakeClient::of(worker);
    client.session.is_cluster = true;
    lead_first_group(worker);
    let incr = format!("INCR {}", key_in(worker, GroupId(0)));
    client.send_part(worker, &[&incr, &incr, "MULTI", &incr]);
    worker.flush();
    assert_eq!(client.heard(worker), ":1 :2 +OK +QUEUED ");
    alone.stop();
}

//! Overload between nodes and workers: replies wait, published messages are dropped, and a stalled
//! worker does not block the clients of another.

use std::sync::mpsc::{channel, Sender};

use super::harness::{keys, three_with_separate_groups, until, TestClient, TestNode, SHARDS};

/// Close to the maximum length of an inline command.
const LONG: usize = 60_000;

/// A node with two workers, among others, and clients of the first and the second.
fn two_workers() -> (Vec<TestNode>, [Vec<TestClient>; 2]) {
    let nodes = three_with_separate_groups([2, 1, 1]);
    let mut clients = [Vec::new(), Vec::new()];
    while clients.iter().any(|clients| clients.len() < 2) {
        let mut client = nodes[0].client();
        let id = id_of(&mut client);
        let known = nodes[0].shared().clients.get(id).expect("it is connected");
        clients[usize::from(known.worker)].push(client);
    }
    (nodes, clients)
}

fn id_of(client: &mut TestClient) -> u64 {
    client.ask("CLIENT ID")[1..].parse().expect("a number")
}

/// Stalls a worker until the result is dropped.
fn hold_up(node: &TestNode, worker: u16) -> Sender<()> {
    let (release, released) = channel();
    node.shared().task(worker, move |_| {
        let _ = released.recv();
    });
    release
}

/// Regression: the link was closed and the reads were retried until they timed out.
#[test]
fn replies_that_are_more_than_a_link_takes_at_once_arrive() {
    const COUNT: usize = 1150;
    let nodes = three_with_separate_groups([1, 1, 1]);
    let value = "x".repeat(LONG);
    let mut client = nodes[0].client();
    assert_eq!(client.ask(&format!("SET key {value}")), "+OK");
    // At least one of them is not the key's leader.
    for node in &nodes[..2] {
        let mut client = node.client();
        // On a slow machine leaders may change meanwhile, and the reads are retried.
        let timeout_set = client.ask("CONFIG SET unavailable-wait-ms 60000");
        assert_eq!(timeout_set, "+OK");
        client.send(&["GET key"; COUNT]);
        for number in 0..COUNT {
            let reply = client.reply();
            assert!(reply == value, "{number}: {reply:.200}");
        }
    }
}

/// Regression: the queue grew until memory was full.
#[test]
#[ignore = "slow"]
fn messages_for_a_worker_that_is_behind_are_bounded() {
    const COUNT: u64 = 1300;
    let (nodes, [mut here, mut there]) = two_workers();
    let limit = "CONFIG SET client-output-buffer-limit 'pubsub 0 0 0'";
    assert_eq!(here[0].ask(limit), "+OK");
    there[0].send(&["SUBSCRIBE news"]);
    (0..4).for_each(|_| drop(there[0].reply()));
    let held_up = hold_up(&nodes[0], 1);
    let filler = "x".repeat(LONG);
    for number in 0..COUNT {
        let published = here[0].ask(&format!("PUBLISH news {number}:{filler}"));
        assert_eq!(published, ":1");
    }
    let stats = &nodes[0].shared().stats;
    let dropped = stats.sum(|worker| &worker.messages_dropped);
    assert!((1..COUNT / 2).contains(&dropped), "{dropped}");
    drop(held_up);
    until("the subscriber is disconnected", || {
        !here[0].ask("CLIENT LIST").contains("cmd=subscribe")
    });
    // There is room again.
    there[1].send(&["SUBSCRIBE news"]);
    (0..4).for_each(|_| drop(there[1].reply()));
    assert_eq!(here[0].ask("PUBLISH news last"), ":1");
    (0..3).for_each(|_| drop(there[1].reply()));
    assert_eq!(there[1].reply(), "last");
}

/// Regression: a killed connection waited forever for the reply to a step of its EXEC. Later it
/// ended at once, and left the transaction half done.
#[test]
fn a_connection_that_is_killed_within_exec_ends() {
    let (nodes, [mut here, _there]) = two_workers();
    let mut killed = here.remove(0);
    let mut of_second = keys().filter(|key| {
        let slot = killed.ask(&format!("CLUSTER KEYSLOT {key}"));
        let slot: u16 = slot[1..].parse().expect("a slot");
        slot / (16_384 / SHARDS) % 2 == 1
    });
    let set = format!(
        "SET {} value",
        of_second.next().expect("a key of each shard")
    );
    drop(of_second);
    let id = id_of(&mut killed);
    for command in ["MULTI", &set, "TIME", "SET last value", "DBSIZE"] {
        assert!(killed.ask(command).starts_with('+'));
    }
    let held_up = hold_up(&nodes[0], 1);
    killed.send(&["EXEC"]);
    let clients = &nodes[0].shared().clients;
    let other = &mut here[0];
    until("EXEC has begun", || {
        other
            .ask(&format!("CLIENT LIST ID {id}"))
            .contains("cmd=exec")
    });
    assert_eq!(other.ask(&format!("CLIENT KILL ID {id}")), ":1");
    until("the connection has ended", || clients.get(id).is_none());
    drop(held_up);
    until("the transaction has ended", || {
        other.ask("GET last") == "value"
    });
}

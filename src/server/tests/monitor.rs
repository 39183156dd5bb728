//! MONITOR on three nodes shows the whole cluster on the plain port, and one node on the cluster
//! port.

use super::harness::{keys, show_leaders, three_with_separate_groups, until, TestClient, TestNode};

/// The next line without its time and its client's port.
fn line(monitor: &mut TestClient) -> String {
    let line = monitor.reply();
    let (_, line) = line.split_once(" [").expect("a line of MONITOR");
    let (caller, call) = line.split_once("] ").expect("who has called what");
    let caller = caller.split(':').next().unwrap_or_default();
    format!("{caller}] {call}")
}

#[test]
fn a_monitor_sees_the_clients_of_all_nodes_or_those_of_its_own() {
    let nodes = three_with_separate_groups([1, 2, 1]);
    until("the nodes have met", || super::pubsub::met(&nodes));
    let mut clients: Vec<TestClient> = nodes.iter().map(|node| node.client()).collect();
    // Once every shard has accepted a write, each has a leader.
    keys().for_each(|key| assert_eq!(clients[0].ask(&format!("SET {key} v")), "+OK"));
    show_leaders(&nodes);
    let mut everywhere = nodes[0].client();
    let mut here = nodes[0].cluster_client();
    for monitor in [&mut everywhere, &mut here] {
        assert_eq!(monitor.ask("MONITOR"), "+OK");
    }
    // No wait is needed: the reply means that every node has registered the monitor.
    for (number, client) in clients.iter_mut().enumerate().rev() {
        assert_eq!(client.ask(&format!("SET key {number}")), "+OK");
        let expected = format!("0 127.0.0.1] \"SET\" \"key\" \"{number}\"");
        assert_eq!(line(&mut everywhere), expected);
        if number == 0 {
            assert_eq!(line(&mut here), expected, "and nothing of other nodes");
        }
    }
    // The key's leader runs the script and reports the commands that it calls.
    let script = "EVAL \"return redis.call('INCR',KEYS[1])\" 1";
    for key in keys().take(20) {
        let key = format!("n:{key}");
        assert_eq!(clients[1].ask(&format!("{script} {key}")), ":1");
        let mut lines = [line(&mut everywhere), line(&mut everywhere)];
        lines.sort();
        assert!(lines[0].starts_with("0 127.0.0.1] \"EVAL\""), "{lines:?}");
        assert_eq!(lines[1], format!("0 lua] \"INCR\" \"{key}\""));
    }
    drop((everywhere, here));
    until("nobody is a monitor any more", || {
        nodes
            .iter()
            .all(|node| !node.shared().interests.is_monitored())
    });
}

/// The commands of a transaction were shown although WATCH had aborted it.
#[test]
fn a_monitor_sees_the_commands_of_a_transaction_only_if_they_run() {
    let node = TestNode::new(None);
    let (mut client, mut monitor) = (node.client(), node.client());
    until("it serves", || client.ask("SET guard 0") == "+OK");
    assert_eq!(monitor.ask("MONITOR"), "+OK");
    let script = "EVAL \"return redis.call('INCR',KEYS[1])\" 1 n";
    for (between, shown) in [
        ("SET guard 1", "WATCH SET MULTI EXEC ECHO"),
        ("GET guard", "WATCH GET MULTI DEL EVAL EXEC INCR ECHO"),
    ] {
        for command in ["WATCH guard", between, "MULTI", "DEL n", script] {
            client.ask(command);
        }
        client.send(&["EXEC"]);
        while !["*-1", ":1"].contains(&&*client.reply()) {}
        let names = shown.split(' ').map(|name| {
            if name == "ECHO" {
                assert_eq!(client.ask("ECHO end"), "end");
            }
            line(&mut monitor).split('"').nth(1).unwrap().to_string()
        });
        assert_eq!(Vec::from_iter(names).join(" "), shown);
    }
}

#[test]
fn a_monitor_that_does_not_read_is_cut() {
    /// Enough to overflow any socket buffer.
    const CALLS: usize = 800;
    let node = TestNode::new(None);
    let mut client = node.client();
    let limit = "CONFIG SET client-output-buffer-limit 'pubsub 1mb 0 0'";
    assert_eq!(client.ask(limit), "+OK");
    let mut monitor = node.client();
    assert_eq!(monitor.ask("MONITOR"), "+OK");
    let filler = "x".repeat(50_000);
    for _ in 0..CALLS {
        assert_eq!(client.ask(&format!("SET key {filler}")), "+OK");
    }
    until("it is gone", || {
        !client.ask("CLIENT LIST").contains(" flags=O ")
    });
}

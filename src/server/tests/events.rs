//! Keyspace events on three nodes: each arrives once, and one CONFIG SET applies to all nodes.

use std::collections::BTreeMap;

use super::harness::{both_ways, keys, until, TestClient, TestNode};

/// A client subscribed to all keyspace events.
fn listener(node: &TestNode) -> TestClient {
    let mut listener = node.client();
    assert_eq!(listener.ask("PSUBSCRIBE __key*"), "*3");
    (0..3).for_each(|_| drop(listener.reply()));
    listener
}

/// Counts a subscriber's events per key, until the end marker is published.
fn heard(listener: &mut TestClient) -> BTreeMap<String, usize> {
    let mut heard = BTreeMap::new();
    loop {
        assert_eq!(listener.reply(), "*4");
        let message: Vec<String> = (0..4).map(|_| listener.reply()).collect();
        if message[3] == "end" {
            return heard;
        }
        assert_eq!(message[2], "__keyevent@0__:set");
        *heard.entry(message[3].clone()).or_default() += 1;
    }
}

#[test]
fn every_event_comes_once_whoever_leads_the_key() {
    both_ways([2, 1, 1], |nodes| {
        let mut listener = listener(&nodes[0]);
        let mut writers: Vec<TestClient> = nodes.iter().map(TestNode::client).collect();
        until("all nodes know of the subscription", || {
            writers
                .iter_mut()
                .all(|writer| writer.ask("PUBSUB NUMPAT") == ":1")
        });
        assert_eq!(
            writers[1].ask("CONFIG SET notify-keyspace-events E$"),
            "+OK"
        );
        let mut say_all = |client: &mut TestClient| {
            for (number, key) in keys().enumerate() {
                let command = format!("SET {key} {number}");
                assert_eq!(writers[number % 3].ask(&command), "+OK");
            }
            // Each shard's last event left its leader before the reply, but may arrive a little later.
            std::thread::sleep(std::time::Duration::from_millis(300));
            assert_eq!(writers[2].ask("PUBLISH __key:end end"), ":1");
            heard(client)
        };
        let once: BTreeMap<String, usize> = keys().map(|key| (key, 1)).collect();
        assert_eq!(say_all(&mut listener), once);
        // The other nodes take over this one's shards; no event is duplicated.
        nodes[2].hand_over();
        assert_eq!(say_all(&mut listener), once);
    });
}

/// Regression: idle nodes kept the old setting for up to 100 ms.
#[test]
#[ignore = "slow"]
fn config_set_applies_on_all_nodes_before_it_returns() {
    both_ways([2, 1, 2], |nodes| {
        let mut listener = listener(&nodes[0]);
        let mut writer = nodes[0].client();
        for kinds in ["E$", "Eg", "E$", "\"\"", "E$"] {
            let wanted = format!("CONFIG SET notify-keyspace-events {kinds}");
            assert_eq!(writer.ask(&wanted), "+OK");
            for key in keys() {
                assert_eq!(writer.ask(&format!("SET {key} 1")), "+OK");
            }
            std::thread::sleep(std::time::Duration::from_millis(300));
            assert_eq!(writer.ask("PUBLISH __key:end end"), ":1");
            let expected = if kinds == "E$" { keys().count() } else { 0 };
            assert_eq!(heard(&mut listener).len(), expected, "{kinds}");
        }
    });
}

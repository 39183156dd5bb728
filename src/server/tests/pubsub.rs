//! Pub/sub on three nodes behaves like one Redis on the plain port, including across a restart.

use super::harness::{
    both_ways, formed, keys, show_masters, three_with_separate_groups, until, TestClient, TestNode,
};

/// Every node knows what the workers of the others are subscribed to.
pub(super) fn met(nodes: &[TestNode]) -> bool {
    nodes.iter().all(|node| {
        let (interests, id) = (&node.shared().interests, node.shared().node_id());
        let mut others = nodes.iter().map(TestNode::shared);
        others.all(|it| it.node_id() == id || interests.knows_all_of(it.node_id(), it.workers()))
    })
}

/// The elements of an array or a push.
fn message(client: &mut TestClient) -> Vec<String> {
    let header = client.reply();
    let is_message = header.starts_with('*') || header.starts_with('>');
    assert!(is_message, "{header}");
    let count: usize = header[1..].parse().expect("a count");
    (0..count).map(|_| client.reply()).collect()
}

fn subscribe(client: &mut TestClient, command: &str) {
    client.send(&[command]);
    for _ in command.split(' ').skip(1) {
        assert!(message(client)[0].ends_with("subscribe"));
    }
}

#[test]
fn what_is_published_after_the_confirmation_arrives_whatever_the_node() {
    both_ways([1, 1, 1], |nodes| {
        until("the nodes have met", || met(&nodes));
        let mut publishers: Vec<TestClient> = nodes.iter().map(TestNode::client).collect();
        for round in 0..30 {
            let mut subscriber = nodes[round % 3].client();
            subscribe(&mut subscriber, &format!("SUBSCRIBE news:{round}"));
            for (number, publisher) in publishers.iter_mut().enumerate() {
                // No wait is needed: the confirmation means that every node knows the subscription.
                assert_eq!(
                    publisher.ask(&format!("PUBLISH news:{round} {number}")),
                    ":1"
                );
            }
            let heard = (0..3).map(|_| message(&mut subscriber)[2].clone());
            let mut heard: Vec<String> = heard.collect();
            heard.sort();
            assert_eq!(heard, ["0", "1", "2"]);
        }
        // Their connections have ended.
        until("no channel has subscribers", || {
            publishers
                .iter_mut()
                .all(|client| client.ask("PUBSUB CHANNELS") == "*0")
        });
    });
}

#[test]
fn every_subscriber_hears_every_publisher_in_order_and_once() {
    const MESSAGES: usize = 200;
    both_ways([2, 1, 3], |nodes| {
        until("the nodes have met", || met(&nodes));
        let mut subscribers: Vec<(TestClient, usize)> = Vec::new();
        for node in &nodes {
            for _ in 0..3 {
                let mut client = node.client();
                subscribe(&mut client, "SUBSCRIBE news other");
                subscribers.push((client, 1));
            }
            let mut client = node.client();
            client.speak_resp3();
            subscribe(&mut client, "PSUBSCRIBE n* ne?s silence*");
            subscribers.push((client, 2));
        }
        let mut publishers: Vec<TestClient> = nodes.iter().map(TestNode::client).collect();
        // Links that come up late learn the subscriptions a little later.
        for publisher in &mut publishers {
            until("all subscriptions are known", || {
                publisher.ask("PUBLISH other x") == ":9" && publisher.ask("PUBSUB NUMPAT") == ":3"
            });
        }
        for number in 0..MESSAGES {
            for (publisher, client) in publishers.iter_mut().enumerate() {
                client.send(&[&format!("PUBLISH news {publisher}:{number}")]);
            }
        }
        for client in &mut publishers {
            (0..MESSAGES).for_each(|_| assert_eq!(client.reply(), ":15"));
        }
        for (client, times) in &mut subscribers {
            let mut next = [0; 3];
            while next.iter().any(|next| *next < MESSAGES * *times) {
                let heard = message(client);
                if heard.contains(&"other".to_string()) {
                    continue;
                }
                let (publisher, number) = heard.last().unwrap().split_once(':').expect("a message");
                let next = &mut next[publisher.parse::<usize>().unwrap()];
                assert_eq!(number, (*next / *times).to_string());
                *next += 1;
            }
            // A duplicate message would arrive before this reply.
            client.send(&["PING"]);
            let pong = client.reply();
            assert!(pong == "+PONG" || pong == "*2", "{pong}");
        }
    });
}

#[test]
fn by_the_cluster_port_nodes_count_themselves_and_shard_channels_have_slots() {
    let nodes = three_with_separate_groups([1, 1, 1]);
    until("the nodes have met", || met(&nodes));
    // Once every shard has accepted a write, each has a leader.
    let mut client = nodes[0].client();
    keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} value")), "+OK"));
    show_masters(&nodes, 3);
    let mut subscriber = nodes[0].cluster_client();
    subscribe(&mut subscriber, "SUBSCRIBE news");
    let mut other = nodes[1].cluster_client();
    assert_eq!(other.ask("PUBLISH news hi"), ":0");
    assert_eq!(other.ask("PUBSUB CHANNELS"), "*0");
    assert_eq!(message(&mut subscriber), ["message", "news", "hi"]);
    assert_eq!(nodes[1].client().ask("PUBLISH news hello"), ":1");
    assert_eq!(message(&mut subscriber)[2], "hello");

    // A shard channel is subscribed and published to on the master of its slot.
    for channel in 0..20 {
        let line = format!("SPUBLISH ch:{channel} hi");
        let mut served = 0;
        for node in &nodes {
            let mut client = node.cluster_client();
            client.send(&[&format!("SSUBSCRIBE ch:{channel}")]);
            let first = client.reply();
            if first.starts_with("-MOVED") {
                assert!(client.ask(&line).starts_with("-MOVED"));
                continue;
            }
            assert_eq!(
                (first.as_str(), client.reply().as_str()),
                ("*3", "ssubscribe")
            );
            client.reply();
            client.reply();
            assert_eq!(node.cluster_client().ask(&line), ":1");
            assert_eq!(message(&mut client)[0], "smessage");
            served += 1;
        }
        assert_eq!(served, 1);
    }
}

#[test]
fn a_node_that_comes_back_learns_who_is_subscribed() {
    let mut members = formed::three();
    let mut subscriber = members[0].client();
    subscribe(&mut subscriber, "SUBSCRIBE news");
    let mut other = members[2].client();
    subscribe(&mut other, "PSUBSCRIBE n*");
    let mut publisher = members[1].client();
    until("both are known", || {
        publisher.ask("PUBLISH news early") == ":2"
    });
    members[2].end();
    until("one of them is gone", || {
        publisher.ask("PUBLISH news between") == ":1"
    });
    members[2].start();
    let mut returned = members[2].client();
    assert_eq!(returned.ask("PUBLISH news late"), ":1");
    while message(&mut subscriber)[2] != "late" {}
}

#[test]
fn a_subscriber_that_does_not_read_is_cut_and_others_miss_nothing() {
    /// Enough to overflow any socket buffer.
    const MESSAGES: usize = 800;
    let node = TestNode::new(None);
    let mut publisher = node.client();
    let limit = "CONFIG SET client-output-buffer-limit 'pubsub 1mb 0 0'";
    assert_eq!(publisher.ask(limit), "+OK");
    let mut slow = node.client();
    subscribe(&mut slow, "SUBSCRIBE news");
    let mut quick = node.client();
    subscribe(&mut quick, "SUBSCRIBE news");
    let filler = "x".repeat(50_000);
    let mut counts = Vec::new();
    for number in 0..MESSAGES {
        counts.push(publisher.ask(&format!("PUBLISH news {number}:{filler}")));
        let heard = message(&mut quick);
        assert!(heard[2].starts_with(&format!("{number}:")));
    }
    assert_eq!((&*counts[0], &*counts[MESSAGES - 1]), (":2", ":1"));
    assert_eq!(publisher.ask("PUBSUB NUMSUB news"), "*2");
}

/// Regression: PUBLISH returned 0, so a script that queues each message without receivers delivered it twice.
#[test]
fn a_script_counts_its_receivers_in_its_group_on_copies_and_in_a_transaction() {
    const SEND: &str = "EVAL \"local n = redis.call('publish', 'inbox', 'm') \
        for _, key in ipairs(KEYS) do redis.call('incrby', key, n) end \
        return n + redis.call('pubsub', 'numsub', 'inbox')[2]\"";
    formed::both_ways(|nodes| {
        until("the nodes have met", || met(&nodes));
        let mut subscribers = [nodes[1].client(), nodes[2].client()];
        subscribe(&mut subscribers[0], "SUBSCRIBE inbox");
        subscribe(&mut subscribers[1], "PSUBSCRIBE in*");
        let keys = Vec::from_iter((0..8).map(|it| format!("n{it}"))).join(" ");
        let first = keys.split(' ').next().unwrap();
        for mut client in nodes.iter().map(TestNode::client) {
            for declared in ["0".into(), format!("1 {first}"), format!("8 {keys}")] {
                let call = format!("{SEND} {declared}");
                assert_eq!(client.ask(&call), ":3");
                client.send(&["MULTI", &call, &call, "EXEC"]);
                let replies = Vec::from_iter((0..6).map(|_| client.reply()));
                assert_eq!(replies[3..], ["*2", ":3", ":3"]);
            }
        }
        for subscriber in &mut subscribers {
            (0..27).for_each(|_| assert_eq!(message(subscriber).last().unwrap(), "m"));
        }
        // Reads from each replica show that all have got the same answers.
        for mut client in nodes.iter().map(TestNode::client) {
            assert_eq!(client.ask(&format!("GET {first}")), "36");
        }
    });
}

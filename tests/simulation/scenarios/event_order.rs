//! Subscribers get keyspace events, and the messages of commits, in the order that one Redis would give them.

use std::collections::BTreeSet;

use ringfort::node::os::simulated::PLANTED_BUG;
use ringfort_cluster::sim::Shape;
use serde_json::json;

use super::support::{
    ask, both_ways, next_reply, send, simulated, sleep, whole, with, with_separate_groups,
    TestCluster, TestConnection,
};
use crate::plan::{MILLISECOND, SECOND};

/// Starts a cluster that publishes these events, in which one packet can take longer than three others.
fn start(events: &str) -> TestCluster {
    let cluster = TestCluster::start();
    let set = ["CONFIG", "SET", "notify-keyspace-events", events];
    assert_eq!(cluster.ask(0, &set), "+OK");
    with(|it| it.context.network.settings.delay_us = (1, 20 * MILLISECOND));
    cluster
}

/// Like [`start`], for a test that makes a link hang for less time than a write would wait for a read lease.
fn start_without_leases(events: &str) -> TestCluster {
    let cluster = TestCluster::start_with(&[("--local-reads", "no")]);
    let set = ["CONFIG", "SET", "notify-keyspace-events", events];
    assert_eq!(cluster.ask(0, &set), "+OK");
    with(|it| it.context.network.settings.delay_us = (100, 200));
    cluster.until_leads(1);
    cluster
}

fn subscribe(cluster: &TestCluster, at: usize, pattern: &str) -> TestConnection {
    let mut subscriber = cluster.connect(at);
    whole(&mut subscriber, &["PSUBSCRIBE", pattern]);
    subscriber
}

/// The messages so far, each after the end of its channel's name.
fn heard(subscriber: &mut TestConnection) -> Vec<String> {
    send(subscriber, "PING");
    let mut all = Vec::new();
    while next_reply(subscriber) == "*4" {
        let [_, _, channel, message] = [(); 4].map(|()| next_reply(subscriber));
        all.push(format!("{}:{message}", channel.rsplit(':').next().unwrap()));
    }
    assert!(["pong", ""].contains(&&*next_reply(subscriber)));
    next_reply(subscriber);
    all
}

/// Reads the replies up to that of `PING end`.
fn replies(client: &mut TestConnection) -> Vec<String> {
    Vec::from_iter(std::iter::repeat_with(|| next_reply(client)).take_while(|it| it != "end"))
}

/// Each node in turn runs commands once the previous ones are answered. Returns the first messages that differ from those of Redis.
fn wrong_messages() -> Option<String> {
    let cluster = start("E$glx");
    let script = "redis.call([[SET]],KEYS[1],1)redis.call([[PUBLISH]],[[say]],1)redis.call([[SET]],KEYS[#KEYS],1)";
    let cases = [
        ("SET a 1".into(), "set:a"),
        ("SET b 1".into(), "set:b"),
        (
            "SET a 1; SET b 1; GET c; SET c 1; SET d 1; SET a 2".into(),
            "set:a set:b set:c set:d set:a",
        ),
        (
            "MSET d 1 a 1 c 1 b 1 d 2".into(),
            "set:d set:a set:c set:b set:d",
        ),
        ("DEL c a none b d".into(), "del:c del:a del:b del:d"),
        (
            "MULTI; SET a 1; PUBLISH say 1; SET b 1; INCR a; EXEC".into(),
            "set:a say:1 set:b incrby:a",
        ),
        (
            "MULTI; SET a 1; PUBLISH say 1; DEL a; EXEC".into(),
            "set:a say:1 del:a",
        ),
        (format!("EVAL {script} 1 c"), "set:c say:1 set:c"),
        (format!("EVAL {script} 2 b a"), "set:b say:1 set:a"),
        (
            "SET c 1; PUBLISH say 1; SET a 1; PUBLISH say 2".into(),
            "set:c say:1 set:a say:2",
        ),
        (
            "RPUSH l 1; BLPOP l 0; SET b 1; RENAME b d".into(),
            "rpush:l lpop:l del:l set:b rename_from:b rename_to:d",
        ),
        // It has expired when the next round reaches it, and may not have been removed yet.
        ("SET e 1 PX 1".into(), "set:e expire:e"),
        ("SET e 1; SET a 1".into(), "expired:e set:e set:a"),
    ];
    let mut subscribers = [0, 2].map(|at| subscribe(&cluster, at, "*"));
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    let large = "x".repeat(800_000);
    (0..30).find_map(|round| {
        let mut expected = Vec::new();
        for (at, (commands, messages)) in cases.iter().enumerate() {
            let client = &mut clients[(round + at * (round / 3)) % 3];
            send(client, &format!("{commands}; PING end"));
            replies(client);
            sleep(u64::from(commands.ends_with("PX 1")) * 2 * MILLISECOND);
            expected.extend(messages.split(' '));
        }
        if round < 3 {
            let set = ["MSET", "c", &large, "a", &large, "d", "1", "b", &large];
            assert_eq!(ask(&mut clients[round], &set), "+OK");
            expected.extend(["set:c", "set:a", "set:d", "set:b"]);
        }
        let mut all = subscribers.iter_mut().map(heard);
        (all.find(|it| *it != expected)).map(|it| format!("{it:?} instead of {expected:?}"))
    })
}

/// The events of a pipeline came group by group, and those of answered writes swapped.
#[test]
fn events_and_messages_have_the_order_of_their_commands() {
    both_ways(|| assert_eq!(wrong_messages(), None));
}

#[test]
fn groups_that_publish_their_own_parts_are_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "GroupsPublishParts");
        assert_ne!(wrong_messages(), None);
    });
}

/// A reader publishes or writes as soon as it has seen a commit, while one node's link to the subscriber hangs. Returns the kinds of
/// commands whose messages have ever passed those of that commit.
fn kinds_that_pass_a_commit() -> BTreeSet<&'static str> {
    const PUSH: &str = "redis.call([[RPUSH]],KEYS[1],1) 1 KEY";
    let cluster = start_without_leases("");
    let mut subscriber = subscribe(&cluster, 0, "*");
    let [mut writer, mut reader] = [2, 2].map(|at| cluster.connect(at));
    let script = format!("EVAL redis.call([[PUBLISH]],[[say]],KEYS[1]){PUSH}");
    let by_argument = format!("EVAL redis.call(ARGV[1],[[say]],KEYS[1]){PUSH} publish");
    let kinds = [
        ("PUBLISH", "PUBLISH say KEY"),
        ("MULTI", "MULTI; RPUSH KEY 1; PUBLISH say KEY; EXEC"),
        ("script", &script),
        ("argument", &by_argument),
        ("event", "SET KEY 1"),
    ];
    let mut passing = BTreeSet::new();
    for (kind, commands) in kinds {
        if kind == "event" {
            cluster.ask(0, &["CONFIG", "SET", "notify-keyspace-events", "E$"]);
        }
        for round in 0..12 {
            let [first, second] = [round, round + 1].map(|it| format!("{kind}{round}{{{it}}}"));
            with(|it| it.context.network.links.set(Shape::OneWay(1, 0), 0));
            // Its own catch-up does not need that link.
            send(
                &mut writer,
                &format!("{}; PING end", script.replace(" KEY", &format!(" {first}"))),
            );
            sleep(20 * MILLISECOND);
            let is_seen = ask(&mut reader, &["EXISTS", &first]) == ":1";
            send(
                &mut reader,
                &format!(
                    "{}; PING end",
                    commands.replace(" KEY", &format!(" {second}"))
                ),
            );
            sleep(20 * MILLISECOND);
            with(|it| it.context.network.links.set(Shape::Whole, 0));
            _ = [&mut writer, &mut reader].map(replies);
            // The link must not seem lossy.
            sleep(SECOND);
            let heard = heard(&mut subscriber);
            assert_eq!(heard.len(), 2, "{first}: {heard:?}");
            passing.extend((is_seen && !heard[0].ends_with(&first)).then_some(kind));
        }
    }
    passing
}

#[test]
fn messages_and_events_follow_those_of_a_commit_that_their_client_has_seen() {
    both_ways(|| assert_eq!(kinds_that_pass_a_commit(), [].into()));
}

#[test]
fn every_kind_of_command_that_does_not_catch_up_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "PublishPassesCommits");
        let passing = kinds_that_pass_a_commit();
        assert_eq!(passing.len(), 5, "{passing:?}");
    });
}

/// Three nodes add to one list at once, each with another event. Returns whether the events have ever had another order than the lengths.
fn does_an_event_pass_an_earlier_commit(two_phase_machines: u32) -> bool {
    with(|it| it.context.plan.two_phase_machines = two_phase_machines);
    let cluster = start("Kl");
    cluster.ask(0, &["RPUSH", "n", "x"]);
    let mut subscriber = subscribe(&cluster, 0, "*:n");
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    let pushes = [
        ("n:rpush", "RPUSH n x"),
        ("n:lpush", "LPUSH n x"),
        ("n:linsert", "LINSERT n AFTER x x"),
    ];
    let long = "x".repeat(99);
    (0..8 * 64).any(|round: u32| {
        for (at, (client, (_, push))) in clients.iter_mut().zip(pushes).enumerate() {
            let commands = match round / 4u32.pow(at as u32) % 4 {
                0 => push.into(),
                1 => format!("{push}; SET a 1; SET b 1"),
                // The group with the largest effects decides a two-phase commit.
                2 => format!("WATCH guard; MULTI; {push}{long}; MSET a 1 b 1 c 1; EXEC"),
                _ => format!("WATCH guard; MULTI; {push}; MSET a {long} b {long}; EXEC"),
            };
            send(client, &format!("{commands}; PING end"));
        }
        let mut order = Vec::from_iter(clients.iter_mut().zip(pushes).map(|(client, it)| {
            let length = |line: &String| line.strip_prefix(':')?.parse::<u32>().ok();
            (replies(client).iter().find_map(length).unwrap(), it.0)
        }));
        order.sort();
        !order.iter().map(|it| it.1).eq(&heard(&mut subscriber))
    })
}

#[test]
fn the_events_of_one_key_have_the_order_of_its_commits() {
    both_ways(|| assert!(!does_an_event_pass_an_earlier_commit(0)));
}

#[test]
fn the_events_of_two_phase_commits_have_the_order_of_these() {
    with_separate_groups(|| assert!(!does_an_event_pass_an_earlier_commit(u32::MAX)));
}

#[test]
fn a_vote_that_passes_the_messages_of_its_group_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "VotePassesMessages");
        assert!(does_an_event_pass_an_earlier_commit(0));
    });
}

#[test]
fn a_decider_that_unlocks_before_the_messages_leave_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "DeciderPassesMessages");
        assert!(does_an_event_pass_an_earlier_commit(u32::MAX));
    });
}

/// A leader whose link to the subscriber hangs is told to hand over. Returns the events of a write before that, and of one after it.
fn events_around_a_transfer() -> Vec<String> {
    let cluster = start_without_leases("E$");
    let mut subscriber = subscribe(&cluster, 0, "*");
    let [mut first, mut second] = [1, 2].map(|at| cluster.connect(at));
    with(|it| it.context.network.links.set(Shape::OneWay(1, 0), 0));
    send(&mut first, "SET a 1");
    while ask(&mut second, &["EXISTS", "a"]) != ":1" {}
    let body = json!({ "to": with(|it| it.nodes[2].id()).to_string() }).to_string();
    let port = cluster.members[1].http_port;
    with(|it| it.send_http(1, port, "POST /v1/shards/0/transfer", &body));
    sleep(150 * MILLISECOND);
    send(&mut second, "SET b 1");
    sleep(50 * MILLISECOND);
    with(|it| it.context.network.links.set(Shape::Whole, 0));
    assert_eq!([&mut first, &mut second].map(next_reply), ["+OK"; 2]);
    heard(&mut subscriber)
}

#[test]
fn the_events_of_a_new_leader_follow_those_of_the_old_one() {
    simulated(|| assert_eq!(events_around_a_transfer(), ["set:a", "set:b"]));
}

#[test]
fn a_leader_that_hands_over_before_its_messages_arrive_is_found() {
    simulated(|| {
        PLANTED_BUG.get_or_init(|| "LeaderLeavesMessages");
        assert_eq!(events_around_a_transfer(), ["set:b", "set:a"]);
    });
}

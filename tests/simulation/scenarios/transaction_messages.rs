//! PUBLISH and SUBSCRIBE in a MULTI act as in one step with its commit.

use ringfort::node::os::simulated::PLANTED_BUG;
use ringfort_cluster::sim::Shape;
use ringfort_commands::scripting::sha1_hex;

use super::support::{
    ask, both_ways, next_reply, send, sleep, whole, with, with_separate_groups, TestCluster,
    TestConnection,
};
use crate::plan::MILLISECOND;

/// The lines and strings that a client receives before the reply to a PING, without those of MULTI and the queued commands.
fn received(client: &mut TestConnection) -> String {
    sleep(200 * MILLISECOND);
    send(client, "PING end");
    let lines = std::iter::repeat_with(|| next_reply(client)).take_while(|it| it != "end");
    let all = Vec::from_iter(lines.filter(|it| it != "+QUEUED")).join(" ");
    let all = all.strip_suffix(" *2 pong").unwrap_or(&all);
    all.strip_prefix("+OK ").unwrap_or(all).into()
}

/// The subscription started a round trip after the commit, so the answer to it reached nobody.
#[test]
fn a_transaction_that_subscribes_hears_the_answer_to_its_write() {
    both_ways(|| {
        let cluster = TestCluster::start();
        for round in 0..54 {
            let (mut asker, mut server) = (cluster.connect(round % 3), cluster.connect(round / 18));
            if round % 2 == 0 {
                assert_eq!(ask(&mut asker, &["WATCH", "guard"]), "+OK");
            }
            let (queue, channel) = (format!("asks:{round}"), format!("answers:{round}"));
            send(
                &mut server,
                &format!("BLPOP {queue} 0; PUBLISH {channel} done"),
            );
            sleep(100 * MILLISECOND);
            let (commands, replies) = match round / 6 % 3 {
                0 => (format!("RPUSH {queue} job"), "*2 :1"),
                1 => (
                    format!("EVAL redis.call([[RPUSH]],KEYS[1],[[job]]) 1 {queue}"),
                    "*2 $-1",
                ),
                _ => (
                    format!("RPUSH {queue} job; PUBLISH {channel} own; CLIENT SETNAME x"),
                    "*4 :1 :0 +OK",
                ),
            };
            send(
                &mut asker,
                &format!("MULTI; {commands}; SUBSCRIBE {channel}; EXEC"),
            );
            assert_eq!(received(&mut server), format!("*2 {queue} job :1"));
            assert_eq!(
                received(&mut asker),
                format!("{replies} *3 subscribe {channel} :1 *3 message {channel} done")
            );
        }
    });
}

/// The expected lines are those of Redis.
#[test]
fn a_transaction_hears_and_counts_itself_only_while_it_is_subscribed() {
    const SAY: &str = "EVAL return(redis.call([[PUBLISH]],[[c]],ARGV[1])) 0";
    both_ways(|| {
        let cluster = TestCluster::start();
        let events = ["CONFIG", "SET", "notify-keyspace-events", "KA"];
        assert_eq!(cluster.ask(0, &events), "+OK");
        let cases = [
            (
                "PUBLISH c 1; PUBSUB NUMSUB c; SUBSCRIBE c; PUBLISH c 2".into(),
                "*4 :0 *2 c :0 *3 subscribe c :1 :1 *3 message c 2",
            ),
            (
                format!("{SAY} 1; PSUBSCRIBE c*; {SAY} 2; PUBLISH c 3; {SAY} 4"),
                "*5 :0 *3 psubscribe c* :1 :1 :1 :1 *4 pmessage c* c 2 *4 pmessage c* c 3 *4 pmessage c* c 4",
            ),
            (
                format!("SUBSCRIBE c; {SAY} 1; UNSUBSCRIBE; {SAY} 2; SUBSCRIBE d"),
                "*5 *3 subscribe c :1 :1 *3 unsubscribe c :0 :0 *3 subscribe d :1 *3 message c 1",
            ),
            (
                "SET k 1; SUBSCRIBE __keyspace@0__:k; DEL k".into(),
                "*3 +OK *3 subscribe __keyspace@0__:k :1 :1 *3 message __keyspace@0__:k del",
            ),
        ];
        for (commands, expected) in cases {
            for round in 0..6 {
                let mut client = cluster.connect(round % 3);
                if round >= 3 {
                    assert_eq!(ask(&mut client, &["WATCH", "guard"]), "+OK");
                }
                send(&mut client, &format!("MULTI; {commands}; EXEC"));
                assert_eq!(received(&mut client), expected, "{commands}, {round}");
                drop(client);
                sleep(200 * MILLISECOND);
            }
        }
    });
}

/// PUBLISH counted the subscriber until the transaction had failed.
#[test]
fn an_aborted_transaction_has_no_subscription_message_or_script() {
    both_ways(|| {
        let cluster = TestCluster::start();
        for round in 0..9 {
            let (mut client, mut other) = (cluster.connect(round % 3), cluster.connect(round / 3));
            assert_eq!(ask(&mut client, &["WATCH", "k"]), "+OK");
            assert_eq!(ask(&mut other, &["SET", "k", "1"]), "+OK");
            send(
                &mut client,
                "MULTI; SUBSCRIBE news; PSUBSCRIBE n*; EVAL return(7) 0; EXEC; GET k",
            );
            for _ in 0..200 {
                assert_eq!(ask(&mut other, &["PUBLISH", "news", "x"]), ":0");
            }
            assert_eq!(received(&mut client), "*-1 1");
            let sha = String::from_utf8(sha1_hex(b"return(7)").into()).unwrap();
            assert_eq!(whole(&mut client, &["SCRIPT", "EXISTS", &sha]), "*1 :0");
        }
    });
}

/// Publishes from a script of each kind and then through another node. Returns whether the messages have ever swapped.
fn is_a_script_overtaken() -> bool {
    let cluster = TestCluster::start();
    let say = "redis.call([[PUBLISH]],[[news]],[[first]])";
    let write = format!("{say}redis.call([[INCR]],KEYS[#KEYS])");
    let scripts = [
        format!("EVAL {say} 0"),
        format!("EVAL {say} 2 a b"),
        format!("EVAL {write} 1 a"),
        format!("EVAL {write} 2 a b"),
        format!("MULTI; EVAL {write} 1 a; EXEC"),
    ];
    let mut subscriber = cluster.connect(0);
    assert_eq!(
        whole(&mut subscriber, &["SUBSCRIBE", "news"]),
        "*3 subscribe news :1"
    );
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    (0..600).any(|round| {
        let client = &mut clients[round % 3];
        send(client, &format!("{}; PING end", scripts[round % 5]));
        while next_reply(client) != "end" {}
        // The name of its command is hidden, so this script does not catch up first.
        let second: [&[&str]; 2] = [
            &["PUBLISH", "news", "second"],
            &["EVAL", "redis.call('PUB'..'LISH','news','second')", "0"],
        ];
        ask(&mut clients[0], second[round / 300]);
        let lines = [(); 8].map(|()| next_reply(&mut subscriber));
        [&lines[3], &lines[7]] != ["first", "second"]
    })
}

#[test]
fn no_message_passes_that_of_a_script_which_has_been_answered() {
    both_ways(|| assert!(!is_a_script_overtaken()));
}

#[test]
fn a_script_that_is_answered_before_its_message_arrives_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "ScriptAnsweredEarly");
        assert!(is_a_script_overtaken());
    });
}

/// Commits that publish and set a flag, each seen by a reader. Returns whether the subscriber has ever ended before the message came.
fn is_a_message_left_behind() -> bool {
    let cluster = TestCluster::start();
    let events = ["CONFIG", "SET", "notify-keyspace-events", "E$"];
    assert_eq!(cluster.ask(0, &events), "+OK");
    let say = "redis.call([[PUBLISH]],[[news]],1)redis.call([[RPUSH]],KEYS[#KEYS],1)";
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    (0..540).any(|round| {
        let flag = format!("flag:{round}");
        let (commands, channel) = match round % 5 {
            0 => (
                format!("MULTI; PUBLISH news 1; RPUSH {flag} 1; EXEC"),
                "news",
            ),
            1 => (
                format!("MULTI; EVAL {say} 1 {flag}; PUBLISH other 1; EXEC"),
                "news",
            ),
            2 => (format!("EVAL {say} 1 {flag}"), "news"),
            3 => (format!("EVAL {say} 2 a {flag}"), "news"),
            _ => (format!("SET {flag} 1"), "__keyevent@0__:set"),
        };
        let [mut subscriber, mut reader] = [3, 9].map(|it| cluster.connect(round / it % 3));
        whole(&mut subscriber, &["SUBSCRIBE", channel]);
        send(&mut clients[round % 3], &format!("{commands}; PING end"));
        while ask(&mut reader, &["EXISTS", &flag]) != ":1" {}
        let first = whole(&mut subscriber, &[["PING", "UNSUBSCRIBE"][round / 270]]);
        while next_reply(&mut clients[round % 3]) != "end" {}
        !first.starts_with("*3 message")
    })
}

#[test]
fn a_subscriber_that_has_seen_a_commit_gets_its_messages_before_it_ends() {
    both_ways(|| assert!(!is_a_message_left_behind()));
}

#[test]
fn a_ping_that_passes_the_messages_of_a_commit_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "PingPassesMessages");
        assert!(is_a_message_left_behind());
    });
}

/// A reader publishes when it has seen a commit. Returns whether that message has ever passed the one of the commit.
fn does_an_answer_pass_its_commit() -> bool {
    let cluster = TestCluster::start();
    let say = "redis.call([[PUBLISH]],[[news]],[[first]])redis.call([[RPUSH]],KEYS[#KEYS],1)";
    cluster.ask(0, &["EVAL", say, "1", "a"]);
    // One packet can then take longer than three others.
    with(|it| it.context.network.settings.delay_us = (1, 20 * MILLISECOND));
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    (0..540).any(|round| {
        if round == 405 {
            let events = ["CONFIG", "SET", "notify-keyspace-events", "E$"];
            assert_eq!(cluster.ask(0, &events), "+OK");
        }
        let flag = format!("flag:{round}");
        let commands = match round / 135 {
            0 => format!("MULTI; PUBLISH news first; RPUSH {flag} 1; EXEC"),
            1 => format!("EVAL {say} 1 {flag}"),
            2 => format!("EVAL {say} 2 a {flag}"),
            _ => format!("SET {flag} 1"),
        };
        let [mut subscriber, mut reader] = [3, 9].map(|it| cluster.connect(round / it % 3));
        for channel in ["news", "__keyevent@0__:set"] {
            whole(&mut subscriber, &["SUBSCRIBE", channel]);
        }
        send(&mut clients[round % 3], &format!("{commands}; PING end"));
        while ask(&mut reader, &["EXISTS", &flag]) != ":1" {}
        ask(&mut reader, &["PUBLISH", "news", "second"]);
        while next_reply(&mut clients[round % 3]) != "end" {}
        [(); 8].map(|()| next_reply(&mut subscriber))[7] != "second"
    })
}

/// An end marker that a client published after its writes came before their keyspace events.
#[test]
fn a_message_follows_those_of_the_commits_that_its_client_has_seen() {
    both_ways(|| assert!(!does_an_answer_pass_its_commit()));
}

/// Three nodes increment one key and publish, all at once. Returns whether the messages have ever had another order than the numbers.
fn does_a_message_pass_an_earlier_commit() -> bool {
    let cluster = TestCluster::start();
    let count = "redis.call([[PUBLISH]],[[news]],ARGV[1])return(redis.call([[INCR]],KEYS[1]))";
    let mut subscriber = cluster.connect(0);
    whole(&mut subscriber, &["SUBSCRIBE", "news"]);
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    (0..2 * 216).any(|round: u32| {
        for (at, client) in clients.iter_mut().enumerate() {
            let commands = match round / 6u32.pow(at as u32) % 6 {
                0 => format!("MULTI; INCR n; PUBLISH news {at}; EXEC"),
                1 => format!("MULTI; INCR n; PUBLISH news {at}; MSET a 1 b 1 c 1; EXEC"),
                2 => format!("MULTI; EVAL {count} 1 n {at}; PUBLISH other 1; EXEC"),
                3 => format!("EVAL {count} 1 n {at}"),
                4 => format!("EVAL {count} 1 n {at}; GET a; GET b"),
                _ => format!("EVAL {count} 3 n a b {at}"),
            };
            send(client, &format!("{commands}; PING end"));
        }
        let mut order = Vec::from_iter(clients.iter_mut().enumerate().map(|(at, client)| {
            let lines = std::iter::repeat_with(|| next_reply(client)).take_while(|it| it != "end");
            let numbers =
                Vec::from_iter(lines.filter_map(|it| it.strip_prefix(':')?.parse::<u32>().ok()));
            (numbers[0], at.to_string())
        }));
        order.sort();
        let heard = [(); 3].map(|()| [(); 4].map(|()| next_reply(&mut subscriber))[3].clone());
        !order.iter().map(|it| &it.1).eq(&heard)
    })
}

/// A subscriber that kept the last message had another value than the key.
#[test]
fn the_messages_of_commits_on_one_key_have_the_order_of_the_commits() {
    both_ways(|| assert!(!does_a_message_pass_an_earlier_commit()));
}

#[test]
fn a_message_that_leaves_after_its_transaction_is_found() {
    both_ways(|| {
        PLANTED_BUG.get_or_init(|| "MessagesFollowCommit");
        assert!(does_a_message_pass_an_earlier_commit());
    });
}

/// Two nodes publish in turn, while the first one's link to the subscriber hangs. Returns whether the messages have swapped.
fn do_answered_messages_swap() -> bool {
    let cluster = TestCluster::start();
    let mut subscriber = cluster.connect(0);
    whole(&mut subscriber, &["SUBSCRIBE", "news"]);
    with(|it| it.context.network.links.set(Shape::OneWay(1, 0), 0));
    for (at, message) in [(1, "first"), (2, "second")] {
        assert_eq!(cluster.ask(at, &["PUBLISH", "news", message]), ":1");
    }
    with(|it| it.context.network.links.set(Shape::Whole, 0));
    let lines = std::iter::repeat_with(|| next_reply(&mut subscriber)).take(8);
    let heard = Vec::from_iter(lines.take_while(|it| !it.is_empty()).skip(3).step_by(4));
    !heard.is_sorted()
}

#[test]
fn a_subscriber_whose_link_hangs_gets_no_messages_in_another_order() {
    both_ways(|| assert!(!do_answered_messages_swap()));
}

#[test]
fn a_message_that_is_delivered_after_a_later_one_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "LateMessageDelivered");
        assert!(do_answered_messages_swap());
    });
}

//! A script gets the same answers about its node as its client, wherever it runs. Most of these commands were refused.

use ringfort_cluster::slot_of;
use ringfort_commands::{registry, Arity, Flags, Registered, Run};

use super::support::{
    ask, both_ways, connect_to, simulated, sleep, until, whole, TestCluster, TestConnection,
};
use crate::clients::own_slots;
use crate::plan::SECOND;

/// It writes what it is told, so replicas with other answers would differ.
const STORE: &str = "local reply = redis.pcall(unpack(ARGV)) \
    redis.call('SET', KEYS[1], redis.sha1hex(cmsgpack.pack(reply))) return reply";

fn in_script(client: &mut TestConnection, key: &str, words: &[&str]) -> String {
    whole(client, &[&["EVAL", STORE, "1", key], words].concat())
}

/// A client of a node's cluster port, and a key that it may use.
fn at_master(cluster: &TestCluster, at: usize) -> (TestConnection, String) {
    let mut client = connect_to(cluster.members[at].cluster_port);
    let slots = own_slots(&ask(&mut client, &["CLUSTER", "NODES"]));
    let mut keys = (0..).map(|it| format!("key:{it}"));
    (
        client,
        keys.find(|it| slots.contains_key(it.as_bytes())).unwrap(),
    )
}

fn settled(flags: &[(&'static str, &str)]) -> TestCluster {
    let cluster = TestCluster::start_with(flags);
    until("the cluster is whole", || cluster.is_whole());
    cluster.until_leads(1);
    sleep(2 * SECOND);
    cluster
}

fn shortest_call<'a>(command: &'a Registered, key: &'a str) -> Vec<&'a str> {
    let (Arity::Exact(count) | Arity::AtLeast(count)) = command.command.arity;
    let mut words = Vec::from_iter(command.full_name.split('|'));
    let filler = if command.full_name == "spublish" {
        key
    } else {
        "0"
    };
    words.resize(count.max(words.len()), filler);
    words
}

#[test]
fn every_command_without_keys_that_scripts_may_call_answers_as_outside() {
    both_ways(|| {
        /// Their replies change with time.
        const VARYING: [&str; 9] = [
            "wait",
            "info",
            "time",
            "lastsave",
            "memory|",
            "slowlog|",
            "commandlog|",
            "cluster|links",
            "cluster|info",
        ];
        let cluster = settled(&[]);
        let is_walked = |it: &&&Registered| {
            let spec = it.command;
            matches!(spec.run, Run::Session(_) | Run::Admin(_))
                && !spec.flags.has(Flags::NOSCRIPT)
                && !spec.flags.has(Flags::INTERNAL)
                // The first cannot be undone, and the second takes seconds.
                && !["migrate", "pfselftest"].contains(&&*it.full_name)
        };
        let commands = Vec::from_iter(registry().by_id.iter().filter(is_walked));
        assert!(commands.len() > 70);
        for (mut client, key) in [(cluster.connect(0), "k".into()), at_master(&cluster, 0)] {
            for command in &commands {
                let words = shortest_call(command, &key);
                let replies = [
                    in_script(&mut client, &key, &words),
                    whole(&mut client, &words),
                ];
                // This hint names the port of the node that answers.
                let [inside, outside] = replies
                    .each_ref()
                    .map(|it| it.split("connect to cluster-port").next().unwrap());
                match VARYING.iter().any(|it| command.full_name.starts_with(it)) {
                    true => assert_eq!(
                        inside.starts_with('-'),
                        outside.starts_with('-'),
                        "{words:?}: {inside}"
                    ),
                    false => assert!(
                        inside == outside,
                        "{words:?}: {inside:.300} for {outside:.300}"
                    ),
                }
            }
            assert_eq!(in_script(&mut client, &key, &["WAIT", "9", "0"]), ":2");
        }
        cluster.verify();
    });
}

#[test]
fn info_in_a_script_counts_the_keys_of_all_groups_and_its_own_writes() {
    simulated(|| {
        const SCRIPT: &str = "redis.call('SET', KEYS[1], 1, 'EX', 999) return redis.call('INFO')";
        let (cluster, _) = TestCluster::start_four(&[]);
        for number in 0..20 {
            assert_eq!(cluster.ask(0, &["SET", &format!("a{number}"), "1"]), "+OK");
            let info = cluster.ask(number % 4, &["EVAL", SCRIPT, "1", &format!("b{number}")]);
            let expected = format!("db0:keys={},expires={},", 2 * (number + 1), number + 1);
            assert!(
                info.contains("redis_version:8.") && info.contains(&expected),
                "{expected} in {info}"
            );
        }
    });
}

#[test]
fn a_script_counts_and_lists_the_keys_of_a_slot_with_its_own_writes() {
    both_ways(|| {
        const SCRIPT: &str = "redis.call('SET', KEYS[1], 1) return {redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[1]), \
            redis.call('CLUSTER', 'GETKEYSINSLOT', ARGV[1], 9), redis.call('CLUSTER', 'SLOT-STATS', 'ORDERBY', 'KEY-COUNT', 'LIMIT', 1)}";
        let cluster = settled(&[]);
        for at in 0..3 {
            let (mut client, key) = at_master(&cluster, at);
            let slot = slot_of(key.as_bytes()).to_string();
            let expected = format!("*3 :1 *1 {key} *1 *2 :{slot} *2 key-count :1");
            assert_eq!(
                whole(&mut client, &["EVAL", SCRIPT, "1", &key, &slot]),
                expected
            );
        }
    });
}

/// They counted the whole cluster.
#[test]
fn publish_and_pubsub_in_a_script_count_the_clients_of_its_port() {
    both_ways(|| {
        let cluster = TestCluster::stopped();
        let replica_port = |at: usize| 7480 + at as u16;
        (0..3).for_each(|at| {
            cluster.start_node_with(
                at,
                &[("--cluster-replica-port", &replica_port(at).to_string())],
            )
        });
        until("the cluster is whole", || cluster.is_whole());
        cluster.until_leads(1);
        sleep(2 * SECOND);
        let master_port = |at: usize| cluster.members[at].cluster_port;
        let _subscribers = [
            (master_port(0), "SUBSCRIBE", "news"),
            (master_port(0), "PSUBSCRIBE", "n*"),
            (replica_port(0), "SUBSCRIBE", "news"),
            (replica_port(0), "SUBSCRIBE", "other"),
            (master_port(1), "SUBSCRIBE", "news"),
            (master_port(2), "PSUBSCRIBE", "*"),
        ]
        .map(|(port, command, name)| {
            let mut subscriber = connect_to(port);
            whole(&mut subscriber, &[command, name]);
            subscriber
        });
        let (master, key) = at_master(&cluster, 0);
        let mut clients = [master, cluster.connect(0)];
        for (line, replies) in [
            ("PUBLISH news m", [":3", ":5"]),
            (
                "PUBSUB NUMSUB news other",
                ["*4 news :1 other :0", "*4 news :3 other :1"],
            ),
            ("PUBSUB CHANNELS o*", ["*0", "*1 other"]),
            ("PUBSUB NUMPAT", [":1", ":2"]),
        ] {
            let words = Vec::from_iter(line.split(' '));
            for (client, reply) in clients.iter_mut().zip(replies) {
                assert_eq!(
                    [whole(client, &words), in_script(client, &key, &words)],
                    [reply; 2],
                    "{line}"
                );
            }
        }
    });
}

//! Scripts and transactions between groups run on copies of their keys. These had no access history, and fetching one counted as a use.

use super::support::{ask, both_ways, simulated, sleep, until, whole, TestCluster, TestConnection};
use crate::plan::SECOND;

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const EACH: &str = "local all = {} for i, key in ipairs(KEYS) do \
    all[i] = ARGV[2] and redis.call(ARGV[1], ARGV[2], key) or redis.call(ARGV[1], key) end return all";

/// The replies to a command on each key: in a script, in a read-only one, and in a transaction with a command between groups.
fn ways(client: &mut TestConnection, command: &[&str]) -> [String; 3] {
    let mut script = |name| whole(client, &[&[name, EACH, "6"], &KEYS[..], command].concat());
    let (writing, reading) = (script("EVAL"), script("EVAL_RO"));
    ask(client, &["MULTI"]);
    KEYS.iter()
        .for_each(|key| _ = ask(client, &[command, &[key]].concat()));
    ask(client, &["SUNIONSTORE", "x", "y", "z"]);
    let all = whole(client, &["EXEC"]).replace("*7", "*6");
    [
        writing,
        reading,
        all.strip_suffix(" :0").expect(&all).into(),
    ]
}

fn check_idle_times(cluster: &TestCluster, nodes: usize) {
    let is_idle = |client: &mut TestConnection| {
        ways(client, &["OBJECT", "IDLETIME"]).map(|reply| {
            let seconds = reply
                .split(" :")
                .skip(1)
                .map(|it| it.parse::<u32>().expect(&reply));
            String::from_iter(seconds.map(|it| if it >= 10 { 'I' } else { '-' }))
        })
    };
    for at in 0..nodes {
        let mut client = cluster.connect(at);
        for (key, bytes) in KEYS.iter().zip([1, 30_000].iter().cycle()) {
            assert_eq!(ask(&mut client, &["SET", key, &"v".repeat(*bytes)]), "+OK");
        }
        sleep(10 * SECOND);
        for command in [
            &["TTL"][..],
            &["TYPE"],
            &["OBJECT", "ENCODING"],
            &["OBJECT", "REFCOUNT"],
            &["MEMORY", "USAGE"],
        ] {
            let alone = KEYS.map(|key| ask(&mut client, &[command, &[key]].concat()));
            let expected = format!("*6 {}", alone.join(" "));
            assert_eq!(ways(&mut client, command), [&*expected; 3], "{command:?}");
        }
        assert_eq!(is_idle(&mut client), ["IIIIII"; 3], "node {at}");
        if nodes > 3 {
            let uses = "redis.call('GET', KEYS[1]) redis.call('STRLEN', KEYS[2]) redis.call('APPEND', KEYS[3], 'x') \
                redis.call('TOUCH', KEYS[4]) return redis.call('OBJECT', 'IDLETIME', KEYS[1])";
            assert_eq!(
                ask(&mut client, &[&["EVAL", uses, "6"], &KEYS[..]].concat()),
                ":0"
            );
            assert_eq!(is_idle(&mut client), ["----II"; 3], "node {at}");
        }
    }
}

#[test]
fn looking_at_keys_leaves_them_idle_on_three_nodes() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        check_idle_times(&cluster, 3);
    });
}

#[test]
fn only_the_keys_that_a_script_uses_become_recent_on_more_nodes_than_replicas() {
    simulated(|| check_idle_times(&TestCluster::start_four(&[]).0, 4));
}

#[test]
fn each_read_of_a_copy_counts_once() {
    simulated(|| {
        let flags = [
            ("--maxmemory-policy", "allkeys-lfu"),
            ("--lfu-log-factor", "0"),
            ("--lfu-decay-time", "0"),
        ];
        let (cluster, _) = TestCluster::start_four(&flags);
        let mut client = cluster.connect(3);
        KEYS.iter()
            .for_each(|key| _ = ask(&mut client, &["SET", key, "v"]));
        assert_eq!(
            ways(&mut client, &["OBJECT", "FREQ"]),
            ["*6 :5 :5 :5 :5 :5 :5"; 3]
        );
        let reads = "for i, key in ipairs(KEYS) do for _ = 2, i do redis.call('GET', key) end end";
        assert_eq!(
            ask(&mut client, &[&["EVAL", reads, "6"], &KEYS[..]].concat()),
            "$-1"
        );
        assert_eq!(
            ways(&mut client, &["OBJECT", "FREQ"]),
            ["*6 :5 :6 :7 :8 :9 :10"; 3]
        );
    });
}

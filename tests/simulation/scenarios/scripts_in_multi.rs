//! A transaction whose script declares no key, as redis-py's `pipeline()` sends it. In one group it ran on an
//! empty keyspace, and failed with "lives in another shard".

use std::io::Write;

use super::support::{ask, both_ways, next_reply, until, TestCluster};

const INCR: &str = "return redis.call('INCR', ARGV[1])";
const GET: &str = "return redis.call('GET', ARGV[1])";
const DELETE: &str = "local n = 0 for _, key in ipairs(redis.call('KEYS', ARGV[1])) do n = n + redis.call('DEL', key) end return n";

#[test]
fn a_script_without_declared_keys_runs_in_multi() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        for at in 0..3 {
            let mut client = cluster.connect(at);
            let fill = ["MSET", "visits", "7", "page:1", "one", "page:2", "two"];
            assert_eq!(ask(&mut client, &fill), "+OK");
            // In one pipeline, so that each transaction follows commands that are in flight.
            let calls = [
                ("EVAL", INCR, "visits", ":9"),
                ("EVAL", GET, "page:1", "one"),
                ("EVAL_RO", GET, "visits", "11"),
                ("EVAL", DELETE, "page:*", ":2"),
            ];
            for is_pipelined in [false, true] {
                assert_eq!(ask(&mut client, &fill), "+OK");
                let line = |(name, script, argument, _)| {
                    format!("INCR visits\r\nMULTI\r\n{name} \"{script}\" 0 {argument}\r\nEXEC\r\n")
                };
                for part in calls.chunks(if is_pipelined { calls.len() } else { 1 }) {
                    let lines: String = part.iter().copied().map(line).collect();
                    client.0.get_mut().write_all(lines.as_bytes()).unwrap();
                    for (_, script, _, expected) in part {
                        let replies = [(); 5].map(|()| next_reply(&mut client));
                        assert_eq!(replies[1..], ["+OK", "+QUEUED", "*1", expected], "{script}");
                    }
                }
                assert_eq!(ask(&mut client, &["GET", "visits"]), "12");
                assert_eq!(ask(&mut client, &["DBSIZE"]), ":1");
            }
        }
        cluster.verify();
    });
}

/// The limit for KEYS in a script was once applied to a KEYS beside the script.
#[test]
fn keys_beside_a_script_lists_more_than_a_script_may() {
    both_ways(|| {
        const KEYS: usize = 51_000;
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let mut client = cluster.connect(0);
        for names in Vec::from_iter((0..KEYS).map(|it| it.to_string())).chunks(1000) {
            let pairs = names.iter().flat_map(|it| [it.as_str(), ""]);
            assert_eq!(
                ask(
                    &mut client,
                    &Vec::from_iter(["MSET"].into_iter().chain(pairs))
                ),
                "+OK"
            );
        }
        assert_eq!(ask(&mut client, &["MULTI"]), "+OK");
        assert_eq!(
            ask(
                &mut client,
                &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "count"]
            ),
            "+QUEUED"
        );
        assert_eq!(ask(&mut client, &["KEYS", "*"]), "+QUEUED");
        assert_eq!(ask(&mut client, &["EXEC"]), "*2");
        assert_eq!(next_reply(&mut client), ":1");
        assert_eq!(next_reply(&mut client), format!("*{}", KEYS + 1));
    });
}

#[test]
fn keys_sees_the_changes_of_the_scripts_in_its_transaction() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let mut client = cluster.connect(0);
        // A script may run 1,000 times, so each run must discover many of them.
        let fill = String::from_iter((0..1100).map(|it| format!("HSET old{it} f v\r\n")));
        let script = "for i = 1, 1099 do redis.call('HGET', 'old' .. i, 'f') redis.call('DEL', 'old' .. i) end \
            redis.call('SET', 'new', #redis.call('KEYS', 'old0*')) redis.call('SWAPDB', 0, 1)";
        let lines = format!(
            "{fill}MULTI;KEYS old1099;EVAL \"{script}\" 0;KEYS *;SELECT 1;KEYS old*;KEYS n*;GET new;EXEC;"
        );
        let lines = lines.replace(';', "\r\n");
        client.0.get_mut().write_all(lines.as_bytes()).unwrap();
        while next_reply(&mut client) != "*7" {}
        let replies = [(); 10].map(|()| next_reply(&mut client));
        assert_eq!(replies.join(" "), "*1 old1099 $-1 *0 +OK *1 old0 *1 new 1");
        cluster.verify();
    });
}

//! A cluster with a single shard, where scripts may use any key without a transaction.

use std::io::Write;

use super::support::{both_ways, connect_to, next_reply, split_shard, until, TestCluster};

/// Regression: a script that waited for an earlier command was overtaken by a read of a key that it had not declared.
#[test]
fn a_pipelined_read_sees_what_a_script_has_written_to_an_undeclared_key() {
    both_ways(|| {
        let cluster = TestCluster::start_with(&[("--shards", "1"), ("--auto-split", "no")]);
        until("the shard has three replicas", || cluster.has_all_votes(1));
        for (at, member) in cluster.members.iter().enumerate() {
            let mut client = connect_to(member.port);
            for round in 0..20 {
                let value = format!("{at}-{round}");
                let script =
                    format!("EVAL \"return redis.call('SET', 'hidden', ARGV[1])\" 0 {value}");
                let pipeline = format!("SET other 1\r\n{script}\r\nGET hidden\r\n");
                client.0.get_mut().write_all(pipeline.as_bytes()).unwrap();
                let replies = [0; 3].map(|_| next_reply(&mut client));
                assert_eq!(replies, ["+OK", "+OK", &value]);
            }
        }
    });
}

#[test]
fn a_script_from_a_node_that_has_missed_the_first_split_is_applied_whole_or_not_at_all() {
    both_ways(|| {
        let cluster = TestCluster::start_with(&[("--shards", "1"), ("--auto-split", "no")]);
        until("the shard has three replicas", || cluster.has_all_votes(1));
        let mut client = cluster.connect(2);
        cluster.pause(2);
        // Key b is in the lower half of the slots, and key a in the upper.
        let script = b"EVAL \"redis.call('SET', 'b', 1) return redis.call('SET', 'a', 1)\" 0\r\n";
        client.0.get_mut().write_all(script).unwrap();
        split_shard(cluster.members[0].http_port, 0, Some(8192));
        cluster.resume(2);
        let reply = next_reply(&mut client);
        match cluster.ask(0, &["EXISTS", "a", "b"]).as_str() {
            ":0" => assert!(reply.starts_with("-TRYAGAIN"), "{reply}"),
            count => assert_eq!([count, &reply], [":2", "+OK"]),
        }
    });
}

//! On the plain port, CLIENT and INFO treat the cluster as one server.

use std::collections::BTreeSet;
use std::io::{Read, Write};

use ringfort_cluster::sim::Shape;

use super::support::{
    ask, both_ways, connect_to, next_reply, simulated, sleep, until, whole, with,
    with_six_machines, TestCluster, TestConnection,
};
use crate::plan::{MILLISECOND, SECOND};

fn send(client: &mut TestConnection, lines: &str) {
    client.0.get_mut().write_all(lines.as_bytes()).unwrap();
}

/// A cluster, a node that leads the key `k`, and one that does not.
fn with_leader() -> (TestCluster, usize, usize) {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    let leader = (0..3).find(|at| cluster.leads(*at) > 0).expect("a leader");
    (cluster, leader, (leader + 1) % 3)
}

fn stall(at: usize, duration_ms: u64) {
    with(|it| it.nodes[at].paused_until = it.context.now() + duration_ms * MILLISECOND);
}

/// The reply came before the leader knew, so the next job went to the client that was gone.
#[test]
fn kill_and_unblock_return_once_the_leader_has_ended_the_wait() {
    simulated(|| {
        let (cluster, leader, follower) = with_leader();
        for command in [&["CLIENT", "KILL", "ID"][..], &["CLIENT", "UNBLOCK"]] {
            let (mut waiter, mut admin) = (cluster.connect(follower), cluster.connect(follower));
            let id = ask(&mut waiter, &["CLIENT", "ID"]);
            send(&mut waiter, "BLMOVE k taken LEFT LEFT 0\r\n");
            sleep(100 * MILLISECOND);
            assert_eq!(admin.stat("clients", "total_blocking_keys"), 1);
            let began = with(|it| it.context.now());
            stall(leader, 200);
            assert_eq!(ask(&mut admin, &[command, &[&id[1..]]].concat()), ":1");
            assert!(with(|it| it.context.now()) - began >= 200 * MILLISECOND);
            assert_eq!(cluster.ask(leader, &["RPUSH", "k", "job"]), ":1");
            assert_eq!(cluster.ask(leader, &["DEL", "k"]), ":1");
        }
    });
}

#[test]
fn a_pause_waits_for_earlier_writes_and_covers_a_node_that_restarts() {
    simulated(|| {
        let (cluster, leader, follower) = with_leader();
        let (mut writer, mut admin) = (cluster.connect(follower), cluster.connect(follower));
        let other = (follower + 1) % 3;
        // Without a quorum for a moment, the write cannot commit.
        stall(leader, 200);
        send(&mut writer, "INCR k\r\n");
        sleep(10 * MILLISECOND);
        assert_eq!(
            ask(&mut admin, &["CLIENT", "PAUSE", "60000", "WRITE"]),
            "+OK"
        );
        assert_eq!(cluster.ask(other, &["GET", "k"]), "1");
        assert_eq!(next_reply(&mut writer), ":1");

        cluster.kill(other);
        sleep(SECOND);
        cluster.start_node_with(other, &[]);
        let mut late = connect_to(cluster.members[other].port);
        until("it serves", || ask(&mut late, &["GET", "k"]) == "1");
        send(&mut late, "INCR k\r\n");
        sleep(SECOND);
        assert_eq!(ask(&mut admin, &["GET", "k"]), "1");
        assert_eq!(ask(&mut admin, &["CLIENT", "UNPAUSE"]), "+OK");
        assert_eq!(next_reply(&mut late), ":2");
    });
}

#[test]
fn a_node_that_is_cut_off_is_left_out_of_a_listing_but_fails_a_kill() {
    simulated(|| {
        let (cluster, leader, follower) = with_leader();
        with(|it| it.context.network.links.set(Shape::Isolated(follower), 0));
        sleep(5 * SECOND);
        assert!(cluster.ask(leader, &["CLIENT", "LIST"]).starts_with("id="));
        let killed = cluster.ask(leader, &["CLIENT", "KILL", "TYPE", "pubsub"]);
        assert!(killed.contains("only 2 of 3 nodes"), "{killed}");
    });
}

/// INFO counted the replicas of one node.
#[test]
fn info_counts_the_keys_of_all_nodes() {
    with_six_machines(|| {
        let (cluster, _) = TestCluster::start_four(&[]);
        let mut client = cluster.connect(0);
        for number in 0..50 {
            let [a, b] = ["a", "b"].map(|it| format!("{it}{number}"));
            assert_eq!(ask(&mut client, &["SET", &a, "1", "EX", "999"]), "+OK");
            assert_eq!(ask(&mut client, &["MSET", &a[1..], "1", &b, "1"]), "+OK");
            let info = cluster.ask(number % 3, &["INFO"]);
            let expected = format!("db0:keys={},expires={},", 3 * (number + 1), number + 1);
            assert!(info.contains(&expected), "{expected} in {info}");
        }
    });
}

#[test]
fn info_counts_a_group_without_a_leader_at_the_replica_of_another_node() {
    with_six_machines(|| {
        let (cluster, _) = TestCluster::start_four(&[]);
        for number in 0..200 {
            assert_eq!(cluster.ask(0, &["SET", &format!("k{number}"), "1"]), "+OK");
        }
        sleep(SECOND);
        // Some group is left with only its replica on node 3.
        (1..3).for_each(|at| cluster.kill(at));
        for words in [&["INFO"][..], &["INFO", "keyspace"], &["INFO"]] {
            let info = cluster.ask(0, words);
            assert!(info.contains("db0:keys=200,"), "{info}");
        }
    });
}

/// A script started again with each cursor of a plain call, so the scan never ended.
#[test]
fn a_scan_ends_if_scripts_and_plain_calls_take_turns() {
    both_ways(|| {
        let (cluster, ..) = with_leader();
        let mut client = cluster.connect(0);
        let keys = BTreeSet::from_iter((0..3000).map(|it| format!("k{it}")));
        for key in &keys {
            assert_eq!(ask(&mut client, &["SET", key, "1"]), "+OK");
        }
        let script = ["EVAL", "return redis.call('scan', ARGV[1])", "0"];
        for first in 0..2 {
            let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
            let mut calls = [&script[..], &["SCAN"]]
                .into_iter()
                .cycle()
                .skip(first)
                .take(400);
            loop {
                let call = calls.next().expect("the scan ends");
                let page = whole(&mut client, &[call, &[&cursor]].concat());
                let mut words = page
                    .split(' ')
                    .map(String::from)
                    .filter(|it| !it.starts_with('*'));
                cursor = words.next().unwrap();
                found.extend(words);
                if cursor == "0" {
                    break;
                }
            }
            assert_eq!(found, keys);
        }
    });
}

#[test]
fn a_flush_in_a_script_drops_the_indexes_of_its_database() {
    both_ways(|| {
        let (cluster, _, follower) = with_leader();
        let mut client = cluster.connect(follower);
        let library =
            "#!lua name=l\nredis.register_function('f', function() redis.call('flushdb') end)";
        assert_eq!(ask(&mut client, &["FUNCTION", "LOAD", library]), "l");
        // Returns the reply to the last command.
        let mut call = |lines: &str| {
            let replies = lines
                .split("; ")
                .map(|it| whole(&mut client, &Vec::from_iter(it.split(' '))));
            Vec::from_iter(replies).pop().unwrap()
        };
        let create = "FT.CREATE idx SCHEMA t TEXT";
        // The commands, their last reply, and the databases that keep their index and key.
        let cases: [(&str, &str, &[u8]); 14] = [
            ("EVAL return(redis.call('flushdb')) 0", "+OK", &[1]),
            ("EVAL redis.call('FLUSHALL')return{7} 1 k", "*1 :7", &[]),
            (
                "EVAL redis.call('select',1)redis.call('flushdb') 0",
                "$-1",
                &[0],
            ),
            ("EVAL return(redis.call(ARGV[1])) 0 flushdb", "+OK", &[1]),
            ("EVAL return('flushdb') 0", "flushdb", &[0, 1]),
            ("EVAL return(redis.call('flush'..'all')) 0", "+OK", &[]),
            ("EVAL redis.call('FLUSH'..ARGV[1])return{err='NO'} 0 DB", "-NO", &[1]),
            ("SET c flushdb; EVAL return(redis.call(redis.call('get',KEYS[1]))) 1 c", "+OK", &[1]),
            ("MULTI; GET k; EVAL return(redis.call('flush'..'db')) 0; EXEC", "*2 1 +OK", &[1]),
            (
                "MULTI; EVAL redis.call('flush'..'all') 0; SET k 1; FT.CREATE idx SCHEMA t TEXT; EXEC",
                "*3 $-1 +OK +OK",
                &[0],
            ),
            ("FCALL f 0", "$-1", &[1]),
            ("MULTI; FCALL f 0; ECHO x; EXEC", "*2 $-1 x", &[1]),
            ("WATCH k; INCR k; MULTI; FCALL f 0; EXEC", "*-1", &[0, 1]),
            (
                "WATCH k; INCR k; EVAL return('flushdb') 0; MULTI; EXEC",
                "*-1",
                &[0, 1],
            ),
        ];
        for (commands, reply, kept) in cases {
            let prepare =
                format!("FLUSHALL; SELECT 1; SET k 1; {create}; SELECT 0; SET k 1; {create}");
            assert_eq!(call(&prepare), "+OK");
            assert_eq!(call(commands), reply, "{commands}");
            for database in [1, 0] {
                let is_kept = kept.contains(&database);
                let keys = call(&format!("SELECT {database}; DBSIZE"));
                let indexes = call("FT._LIST");
                let left = (keys == ":1", indexes.contains("idx"));
                assert_eq!(left, (is_kept, is_kept), "{commands} in {database}");
            }
        }
    });
}

#[test]
fn invalidations_are_redirected_to_a_client_of_another_node_or_the_loss_is_noticed() {
    simulated(|| {
        let (cluster, leader, follower) = with_leader();
        let mut tracker = cluster.connect(leader);
        let unknown = ask(&mut tracker, &["CLIENT", "TRACKING", "ON", "REDIRECT", "7"]);
        assert!(unknown.ends_with("does not exist"), "{unknown}");
        let change = |tracker: &mut TestConnection| {
            ask(tracker, &["GET", "k"]);
            assert_eq!(cluster.ask(leader, &["SET", "k", "1"]), "+OK");
        };
        let redirect = |tracker: &mut TestConnection| {
            let mut target = cluster.connect(follower);
            let id = ask(&mut target, &["CLIENT", "ID"]);
            whole(&mut target, &["SUBSCRIBE", "__redis__:invalidate"]);
            let reply = ask(tracker, &["CLIENT", "TRACKING", "ON", "REDIRECT", &id[1..]]);
            assert_eq!(
                (&*reply, ask(tracker, &["CLIENT", "GETREDIR"])),
                ("+OK", id)
            );
            change(tracker);
            let heard = [(); 5].map(|()| next_reply(&mut target)).join(" ");
            assert_eq!(heard, "*3 message __redis__:invalidate *1 k");
            target
        };
        drop(redirect(&mut tracker));
        sleep(SECOND);
        change(&mut tracker);
        sleep(SECOND);
        let info = whole(&mut tracker, &["CLIENT", "TRACKINGINFO"]);
        assert!(info.contains("broken_redirect"), "{info}");

        let _target = redirect(&mut tracker);
        cluster.pause(follower);
        change(&mut tracker);
        sleep(3 * SECOND);
        assert_eq!(tracker.0.read(&mut [0]).ok(), Some(0));
    });
}

#[test]
fn info_answers_without_a_quorum() {
    both_ways(|| {
        let (cluster, ..) = with_leader();
        assert_eq!(cluster.ask(0, &["SET", "k", "1"]), "+OK");
        sleep(SECOND);
        (1..3).for_each(|at| cluster.kill(at));
        for words in [&["INFO"][..], &["INFO", "keyspace"], &["INFO"]] {
            assert!(cluster.ask(0, words).contains("db0:keys=1,"));
        }
    });
}

/// A node that was skipped ran the replaced version until it had caught up.
#[test]
fn a_node_that_was_cut_off_calls_no_replaced_function() {
    simulated(|| {
        let (cluster, leader, follower) = with_leader();
        let load = |version: u8| {
            let function = format!("redis.register_function('f', function() return {version} end)");
            let code = format!("#!lua name=lib\n{function}");
            assert_eq!(
                cluster.ask(leader, &["FUNCTION", "LOAD", "REPLACE", &code]),
                "lib"
            );
        };
        load(1);
        sleep(10 * SECOND);
        let mut client = cluster.connect(follower);
        with(|it| it.context.network.links.set(Shape::Isolated(follower), 0));
        load(2);
        send(&mut client, "FCALL f 0\r\n");
        sleep(100 * MILLISECOND);
        with(|it| it.context.network.links.set(Shape::Whole, 0));
        assert_eq!(next_reply(&mut client), ":2");
    });
}

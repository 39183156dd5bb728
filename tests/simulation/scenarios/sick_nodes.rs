//! What the clients and the operator of a sick node see. `single_failures.rs` covers the other nodes.

use std::io::Write;

use ringfort_cluster::sim::{Shape, SimRng};

use super::support::{
    ask, both_ways, connect_to, next_reply, page, shares_groups, sleep, until, with,
    with_separate_groups, TestCluster, TestConnection,
};
use crate::plan::SECOND;

const ADDRESS: [&str; 3] = ["SENTINEL", "get-master-addr-by-name", "mymaster"];

fn whole(cluster: TestCluster) -> TestCluster {
    until("the cluster is whole", || cluster.is_whole());
    cluster
}

/// Waits until every node leads, or until `sole` does if there is one group.
fn spread_leaders(cluster: &TestCluster, sole: usize) {
    match shares_groups() {
        true => cluster.until_leads(sole),
        false => until("leaders are spread", || {
            (0..3).all(|at| cluster.leads(at) > 1)
        }),
    }
}

fn fill_disk(at: usize) {
    with(|it| it.nodes[at].disk.set_capacity(it.nodes[at].disk.used()));
}

fn write_for_a_second(client: &mut TestConnection) {
    for number in 0..20 {
        assert_eq!(ask(client, &["SET", &format!("key{number}"), "1"]), "+OK");
        let script = "redis.call('set', KEYS[2], ARGV[1]) return redis.call('incr', KEYS[1])";
        let (key, large) = (format!("key{number}"), "x".repeat(3000));
        assert_eq!(
            ask(client, &["EVAL", script, "2", &key, "other", &large]),
            ":2"
        );
        assert_eq!(ask(client, &["GET", &key]), "2");
        sleep(SECOND / 20);
    }
}

#[test]
fn a_node_with_a_bad_disk_forwards_and_leads_again_once_it_has_been_well_for_a_while() {
    both_ways(|| {
        let cluster = whole(TestCluster::start_with(&[
            ("--durability", "always"),
            ("--wal-segment-bytes", "16mb"),
        ]));
        let slow_down = |at: usize| with(|it| it.nodes[at].set_sync_delay(SECOND / 2));
        let faults: [(fn(usize), _); 2] = [
            (fill_disk, "its disk is full"),
            (slow_down, "its log are slow"),
        ];
        let mut client = cluster.connect(0);
        cluster.until_leads(0);
        for (fault, cause) in faults {
            fault(0);
            (0..4).for_each(|_| write_for_a_second(&mut client));
            assert_eq!(cluster.leads(0), 0, "{cause}");
            let warnings = cluster.view(1)["warnings"].to_string();
            assert!(warnings.contains(cause), "{warnings}");
            let began = with(|it| it.context.now());
            write_for_a_second(&mut client);
            assert!(with(|it| it.context.now()) - began < 2 * SECOND, "{cause}");
            with(|it| {
                it.nodes[0].disk.set_capacity(u64::MAX);
                it.nodes[0].end_disk_delays();
            });
            sleep(8 * SECOND);
            assert_eq!(cluster.leads(0), 0, "{cause}");
            cluster.until_leads(0);
        }
        cluster.verify();
    });
}

/// Followers checked their space only ten times a second, and aborted if an entry came first.
#[test]
fn a_follower_survives_entries_that_arrive_just_after_its_disk_has_filled() {
    both_ways(|| {
        let cluster = whole(TestCluster::start_with(&[("--wal-segment-bytes", "4mb")]));
        let (mut client, value) = (cluster.connect(0), "x".repeat(100_000));
        for round in 0..4 {
            fill_disk(1);
            for number in round..round + 4 {
                let key = format!("key{number}");
                assert_eq!(ask(&mut client, &["SET", &key, &value]), "+OK");
            }
            assert_eq!(cluster.ask(1, &["STRLEN", "key3"]), ":100000");
            with(|it| it.nodes[1].disk.set_capacity(u64::MAX));
            until("it has caught up", || cluster.is_whole());
        }
        cluster.verify();
    });
}

#[test]
fn a_worker_that_keeps_stalling_gives_up_its_leaderships() {
    both_ways(|| {
        let cluster = whole(TestCluster::start());
        cluster.until_leads(0);
        for _ in 0..8 {
            // Too short for an election.
            cluster.pause(0);
            sleep(SECOND * 3 / 10);
            cluster.resume(0);
            sleep(SECOND / 5);
        }
        sleep(2 * SECOND);
        assert_eq!(cluster.leads(0), 0);
    });
}

#[test]
fn a_cache_node_restarts_on_a_full_disk_and_the_last_one_reports_the_others_as_down() {
    both_ways(|| {
        let flags = [("--profile", "cache")];
        let cluster = whole(TestCluster::start_with(&flags));
        for _ in 0..2 {
            cluster.kill(1);
            fill_disk(1);
            cluster.start_node_with(1, &flags);
            write_for_a_second(&mut cluster.connect(1));
            until("it has been refilled", || cluster.is_whole());
        }
        (1..3).for_each(|at| cluster.kill(at));
        sleep(6 * SECOND);
        let (_, metrics) = page(cluster.members[0].http_port, "/metrics").expect("it runs");
        assert!(metrics.contains("\nringfort_nodes_down 2"));
        let advice = cluster.view(0)["advice"].to_string();
        assert!(
            advice.contains("no shard can restart") && !advice.contains("or wait"),
            "{advice}"
        );
    });
}

/// The write was not repeated, so the user was missing after the next restart, however much later.
#[test]
fn a_cache_stores_a_change_once_its_disks_have_room() {
    both_ways(|| {
        let flags = [("--profile", "cache")];
        let cluster = whole(TestCluster::start_with(&flags));
        sleep(5 * SECOND);
        (0..3).for_each(fill_disk);
        // More than the space that a node holds in reserve.
        let keys = "~".to_string() + &"k".repeat(200_000);
        let reply = cluster.ask(0, &["ACL", "SETUSER", "user", &keys]);
        assert!(
            reply.starts_with("-UNKNOWN"),
            "no node has stored it: {reply}"
        );
        assert_eq!(cluster.ask(1, &["SET", "key", "1"]), "+OK");
        sleep(SECOND);
        assert!(cluster.log(0).contains("cannot persist the topology"));
        (0..3).for_each(|at| with(|it| it.nodes[at].disk.set_capacity(u64::MAX)));
        sleep(3 * SECOND);
        (0..3).for_each(|at| cluster.kill(at));
        (0..3).for_each(|at| cluster.start_node_with(at, &flags));
        assert_eq!(whole(cluster).ask(0, &["ACL", "DELUSER", "user"]), ":1");
    });
}

#[test]
fn only_the_subscribers_of_dropped_messages_are_disconnected() {
    both_ways(|| {
        let cluster = whole(TestCluster::start());
        let [mut flooded, mut other] = ["flood", "other"].map(|channel| {
            let mut client = cluster.connect(0);
            ask(&mut client, &["SUBSCRIBE", channel]);
            assert_eq!([(); 3].map(|()| next_reply(&mut client))[2], ":1");
            client
        });
        let mut publisher = cluster.connect(1);
        // The subscriber's own buffer must not be what disconnects it.
        let limit = [
            "CONFIG",
            "SET",
            "client-output-buffer-limit",
            "pubsub 0 0 0",
        ];
        assert_eq!(cluster.ask(0, &limit), "+OK");
        cluster.pause(0);
        for _ in 0..40 {
            assert_eq!(
                ask(&mut publisher, &["PUBLISH", "flood", &"x".repeat(1 << 20)]),
                ":1"
            );
        }
        cluster.resume(0);
        assert!(std::io::copy(&mut flooded.0, &mut std::io::sink()).expect("it ends") < 40 << 20);
        assert_eq!(ask(&mut publisher, &["PUBLISH", "other", "hello"]), ":1");
        assert_eq!([(); 4].map(|()| next_reply(&mut other))[3], "hello");
    });
}

fn start_sentinel_node(cluster: &TestCluster, at: usize) {
    cluster.start_node_with(at, &[("--sentinel-port", &format!("2638{at}"))]);
}

fn start_with_sentinels() -> TestCluster {
    let cluster = TestCluster::stopped();
    (0..3).for_each(|at| start_sentinel_node(&cluster, at));
    let cluster = whole(cluster);
    sleep(3 * SECOND);
    cluster
}

fn sentinel(at: usize) -> TestConnection {
    connect_to(26380 + at as u16)
}

/// The machine that the sentinel on `at` names as the master.
fn master_by(at: usize) -> usize {
    let mut client = sentinel(at);
    assert_eq!(ask(&mut client, &ADDRESS), "*2");
    let [_, port] = [(); 2].map(|()| next_reply(&mut client));
    port.parse::<usize>().expect("a port") % 10
}

/// It was replaced as soon as a node without a recent impairment returned.
#[test]
fn a_master_whose_symptoms_have_ended_keeps_its_clients() {
    both_ways(|| {
        let cluster = start_with_sentinels();
        with(|it| it.context.network.links.set(Shape::Pair(1, 2), 0));
        sleep(2 * SECOND);
        with(|it| it.context.network.links.set(Shape::Whole, 0));
        sleep(4 * SECOND);
        assert_eq!(master_by(1), 0);
        cluster.kill(0);
        until("another node is the master", || master_by(1) != 0);
        let master = master_by(1);
        let mut client = cluster.connect(master);
        start_sentinel_node(&cluster, 0);
        until("it hands over its leaderships again", || {
            cluster.log(master).contains("it has only just recovered")
        });
        sleep(10 * SECOND);
        assert_eq!(ask(&mut client, &["PING"]), "+PONG");
        assert_eq!(master_by(0), master);
    });
}

#[test]
fn a_master_that_is_replaced_or_cut_off_sends_its_clients_to_the_sentinels() {
    both_ways(|| {
        let cluster = start_with_sentinels();
        let first = master_by(0);
        let mut client = cluster.connect(first);
        assert_eq!(client.stat("replication", "connected_slaves"), 2);
        assert_eq!(
            ask(&mut sentinel(0), &["SENTINEL", "FAILOVER", "mymaster"]),
            "+OK"
        );
        assert_eq!(next_reply(&mut client), "");

        let second = master_by(0);
        let (mut client, mut subscriber) = (cluster.connect(second), sentinel(first));
        ask(&mut subscriber, &["SUBSCRIBE", "-sdown"]);
        with(|it| it.context.network.links.set(Shape::Isolated(second), 0));
        let began = with(|it| it.context.now());
        assert_eq!(next_reply(&mut client), "");
        assert!(with(|it| it.context.now()) - began < 2 * SECOND);
        assert!(cluster
            .ask(second, &["INFO", "replication"])
            .contains("master_link_status:down"));
        assert_eq!(ask(&mut sentinel(second), &ADDRESS), "");
        assert_eq!(ask(&mut sentinel(second), &["PING"]), "");
        until("another node is the master", || master_by(first) != second);

        sleep(SECOND);
        with(|it| it.context.network.links.set(Shape::Whole, 0));
        let is_back = format!("slave 192.0.2.10{second}:638{second} ");
        until("its return is published", || {
            next_reply(&mut subscriber).starts_with(&is_back)
        });
    });
}

#[test]
fn conflicts_between_transactions_show_neither_as_errors_nor_in_the_slow_log() {
    with_separate_groups(|| {
        let cluster = whole(TestCluster::start_with(&[
            ("--slowlog-log-slower-than", "0"),
            ("--slowlog-max-len", "9999"),
        ]));
        let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
        for _ in 0..20 {
            for client in &mut clients {
                client
                    .0
                    .get_mut()
                    .write_all(b"MSET a 1 b 1 c 1\r\nSET d 1\r\n")
                    .unwrap();
            }
            for client in &mut clients {
                assert_eq!([(); 2].map(|()| next_reply(client)), ["+OK"; 2]);
            }
        }
        for (at, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.stat("stats", "total_error_replies"), 0);
            let log = format!(
                "{:?}",
                with(|it| it.call(at, cluster.members[at].port, &["SLOWLOG", "GET", "-1"]))
            );
            assert!(
                log.contains("\"SET\"") && !log.contains("RF."),
                "{log:.2000}"
            );
        }
    });
}

#[test]
fn a_coordinator_that_misses_the_votes_still_gets_the_replies() {
    both_ways(|| {
        let cluster = whole(TestCluster::start());
        spread_leaders(&cluster, 2);
        let mut clients = Vec::from_iter((0..40).map(|_| cluster.connect(0)));
        for (number, client) in clients.iter_mut().enumerate() {
            // These tags are in different shards.
            let [one, other] = [0, 1].map(|next| ["{a}", "{b}", "{c}", "{d}"][(number + next) % 4]);
            ask(client, &["MULTI"]);
            ask(client, &["INCR", &format!("{one}{number}")]);
            ask(client, &["DECR", &format!("{other}{number}")]);
        }
        for client in &mut clients {
            client
                .0
                .get_mut()
                .write_all(b"EXEC\r\n")
                .expect("it is open");
        }
        // The other nodes vote, finish the transactions as orphans, and one of them then dies.
        with(|it| it.context.network.links.set(Shape::Deaf(0), 0));
        sleep(2 * SECOND);
        cluster.kill(1);
        with(|it| it.context.network.links.set(Shape::Whole, 0));
        for client in &mut clients {
            for expected in ["*2", ":1", ":-1"] {
                assert_eq!(next_reply(client), expected);
            }
        }
    });
}

/// No new link replaced that of the second worker. Its GOAWAY was read after the restart, so the
/// other nodes never forwarded to the node again, and refused to transfer a leadership to it.
#[test]
fn a_late_goaway_does_not_count_against_a_node_that_restarted_with_fewer_workers() {
    both_ways(|| {
        let cluster = whole(TestCluster::start_with(&[
            ("--threads", "2"),
            ("--workers", "2"),
        ]));
        with(|it| it.context.plan.pauses_only_workers = true);
        cluster.terminate(0);
        cluster.pause(1);
        cluster.pause(2);
        cluster.wait_for_exit(0);
        cluster.start_node_with(0, &[]);
        sleep(SECOND / 10);
        cluster.resume(1);
        cluster.resume(2);
        until("the cluster is whole", || cluster.is_whole());
        cluster.until_leads(0);
        for (at, key) in (1..3).flat_map(|at| (0..32).map(move |key| (at, key))) {
            assert_eq!(cluster.ask(at, &["SET", &key.to_string(), "v"]), "+OK");
        }
    });
}

/// Expiry and SCAN made the worker wait for its disk, so that it did not notice a stuck write. The
/// election that followed then began too late for commands that wait two seconds.
#[test]
fn a_leader_on_a_slow_disk_is_replaced_promptly_even_if_its_worker_waits_for_the_log() {
    const STEP: u64 = SECOND / 50;
    const REPLACED_WITHIN: u64 = SECOND * 8 / 5;
    both_ways(|| {
        // The first write to a new segment syncs two files, and so is stuck for twice as long.
        let flags = [("--durability", "always"), ("--wal-segment-bytes", "1gb")];
        let cluster = whole(TestCluster::start_with(&flags));
        for (ttl_ms, own_command) in [("9999", "PING"), ("30", "PING"), ("9999", "SCAN 0")] {
            until("the cluster is whole", || cluster.is_whole());
            cluster.until_leads(0);
            let (mut writers, mut own) = (Vec::new(), cluster.connect(0));
            let mut write_until = |end| {
                while with(|it| it.context.now()) < end {
                    let mut writer = cluster.connect(1);
                    let set = format!("SET key{} 1 PX {ttl_ms}\r\n", writers.len());
                    for (client, line) in
                        [(&mut writer, set), (&mut own, format!("{own_command}\r\n"))]
                    {
                        client
                            .0
                            .get_mut()
                            .write_all(line.as_bytes())
                            .expect("it is open");
                    }
                    writers.push(writer);
                    sleep(STEP);
                }
            };
            write_until(with(|it| it.context.now()) + SECOND);
            with(|it| it.nodes[0].set_sync_delay(SECOND / 2));
            let began = with(|it| it.context.now());
            write_until(began + SECOND * 6 / 5);
            for writer in &mut writers {
                assert_eq!(next_reply(writer), "+OK");
            }
            let took = with(|it| it.context.now()) - began;
            assert!(took < REPLACED_WITHIN, "{ttl_ms}, {own_command}: {took} us");
            with(|it| it.nodes[0].end_disk_delays());
            sleep(10 * SECOND);
        }
        cluster.verify();
    });
}

/// Each transaction held its locks for half a second, in the hope that the replica would catch up.
#[test]
fn transactions_do_not_keep_waiting_for_a_replica_that_needs_a_snapshot() {
    both_ways(|| {
        let flags = [("--move-bytes-per-sec", "16kb")];
        let cluster = whole(TestCluster::start_with(&flags));
        let (mut writer, mut rng) = (cluster.connect(0), SimRng::new(1));
        let value = String::from_iter((0..5000).map(|_| rng.next_u64().to_string()));
        cluster.kill(2);
        for key in (0..120).flat_map(|it| ["a", "b"].map(|tag| format!("{{{tag}}}{}", it % 4))) {
            assert_eq!(ask(&mut writer, &["SET", &key, &value]), "+OK");
        }
        let sets =
            Vec::from_iter((0..20).map(|it| [format!("{{a}}set{it}"), format!("{{b}}set{it}")]));
        for set in sets.iter().flatten() {
            assert_eq!(ask(&mut writer, &["SADD", set, &value]), ":1");
        }
        cluster.start_node_with(2, &flags);
        sleep(SECOND);
        let (mut client, began) = (cluster.connect(2), with(|it| it.context.now()));
        for [one, other] in &sets {
            assert_eq!(ask(&mut client, &["SINTERCARD", "2", one, other]), ":1");
        }
        let took = with(|it| it.context.now()) - began;
        assert!(took < SECOND * 3 / 2, "{took} us");
        assert!(!cluster.is_whole(), "the replicas have caught up too soon");
    });
}

/// Each new leader restarted the orphan timeout, so the keys of an unfinished transaction stayed locked
/// for another 600 ms after every election or transfer.
#[test]
fn a_new_leader_finishes_the_transactions_that_it_inherits_promptly() {
    // One for each shard.
    const TAGS: [&str; 8] = ["{3}", "{43}", "{2}", "{42}", "{1}", "{41}", "{0}", "{40}"];
    both_ways(|| {
        // Otherwise the votes on the other nodes would wait for its read leases.
        let cluster = whole(TestCluster::start_with(&[("--local-reads", "no")]));
        spread_leaders(&cluster, 0);
        let pairs = TAGS.iter().flat_map(|one| TAGS.map(|other| [*one, other]));
        let keys = pairs.map(|[one, other]| [format!("{one}{other}1"), format!("{other}{one}2")]);
        let keys = Vec::from_iter(keys);
        let mut clients = Vec::from_iter(keys.iter().map(|_| cluster.connect(0)));
        let mut survivor = cluster.connect(1);
        for (client, [one, other]) in clients.iter_mut().zip(&keys) {
            ask(client, &["MULTI"]);
            ask(client, &["INCR", one]);
            ask(client, &["INCR", other]);
        }
        // The coordinator logs its own votes, and never learns that they are committed.
        with(|it| it.context.network.links.set(Shape::Deaf(0), 0));
        for client in &mut clients {
            let socket = client.0.get_mut();
            socket.write_all(b"EXEC\r\n").expect("it is open");
        }
        sleep(SECOND / 20);
        cluster.kill(0);
        with(|it| it.context.network.links.set(Shape::Whole, 0));
        for tag in TAGS {
            assert_eq!(ask(&mut survivor, &["SET", tag, "1"]), "+OK");
        }
        let elected_at = with(|it| it.context.now());
        let reads = keys.iter().flatten().map(|key| format!("STRLEN {key}\r\n"));
        let socket = survivor.0.get_mut();
        (socket.write_all(reads.collect::<String>().as_bytes())).expect("it is open");
        let lengths = Vec::from_iter(
            keys.iter()
                .map(|_| [(); 2].map(|()| next_reply(&mut survivor))),
        );
        let took = with(|it| it.context.now()) - elected_at;
        assert!(
            lengths.iter().all(|[one, other]| one == other),
            "{lengths:?}"
        );
        assert!(took < SECOND * 2 / 5, "{took} us");
    });
}

/// Under `everysec`, each step of a two-phase commit waits until one replica has synced it.
#[test]
fn a_leader_with_a_slow_disk_does_not_delay_a_two_phase_commit() {
    with_separate_groups(|| {
        with(|it| it.context.plan.two_phase_machines = u32::MAX);
        let cluster = whole(TestCluster::start_with(&[("--wal-segment-bytes", "16mb")]));
        spread_leaders(&cluster, 0);
        with(|it| it.nodes[0].set_sync_delay(3 * SECOND));
        let (mut client, now) = (cluster.connect(1), || with(|it| it.context.now()));
        // With 48 keys, the command writes to every group.
        let keys = Vec::from_iter((0..48).map(|number| format!("key{number}")));
        let pairs = keys.iter().flat_map(|key| [key.as_str(), "1"]);
        let command = Vec::from_iter(["MSETNX"].into_iter().chain(pairs));
        let began = now();
        assert_eq!(ask(&mut client, &command), ":1");
        assert_eq!(ask(&mut client, &command), ":0");
        let took_us = now() - began;
        assert!((SECOND / 10..2 * SECOND).contains(&took_us), "{took_us}");
    });
}

//! A revoked right is gone when its command returns, and a cluster without a meta leader still serves. A node that had stalled used
//! to act on the users and functions that it knew.

use std::io::Write;

use ringfort_cluster::sim::Shape;
use ringfort_node::membership::lease::NO_LEASE;

use super::support::{
    ask, next_reply, simulated, sleep, until, with, with_six_machines, TestCluster, TestConnection,
};
use crate::cluster::machine_of;
use crate::long_commands::{ON_LEADER, TAKES_SECONDS};
use crate::plan::SECOND;

fn send(client: &mut TestConnection, line: &str) {
    let line = format!("{line}\r\n");
    client.0.get_mut().write_all(line.as_bytes()).unwrap();
}

/// Everything that the node sends until it closes the connection.
fn rest(mut client: TestConnection) -> String {
    let mut text = Vec::new();
    let _ = std::io::Read::read_to_end(&mut client.0, &mut text);
    String::from_utf8(text).unwrap()
}

fn load(cluster: &TestCluster, at: usize, result: u32) {
    let code =
        format!("#!lua name=lib\nredis.register_function('f', function() return {result} end)");
    let loaded = cluster.ask(at, &["FUNCTION", "LOAD", "REPLACE", &code]);
    assert_eq!(loaded, "lib");
}

fn whole_cluster() -> TestCluster {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    cluster
}

#[test]
fn a_deleted_user_gets_nothing_from_a_node_that_has_stalled() {
    simulated(|| {
        let cluster = whole_cluster();
        for (stalled, other) in [(0, 1), (1, 2), (2, 0)] {
            let create = [
                "ACL", "SETUSER", "former", "on", "nopass", "~*", "&*", "+@all",
            ];
            assert_eq!(cluster.ask(other, &create), "+OK");
            let [mut writer, mut worker, mut subscriber] = [(); 3].map(|()| {
                let mut client = cluster.connect(stalled);
                assert_eq!(ask(&mut client, &["AUTH", "former", "any"]), "+OK");
                client
            });
            send(&mut worker, "BLPOP jobs 0");
            send(&mut subscriber, "SUBSCRIBE news");
            sleep(SECOND);
            cluster.pause(stalled);
            assert_eq!(cluster.ask(other, &["ACL", "DELUSER", "former"]), ":1");
            assert_eq!(cluster.ask(other, &["RPUSH", "jobs", "secret"]), ":1");
            cluster.ask(other, &["PUBLISH", "news", "secret"]);
            send(&mut writer, "INFO server\r\nSET damage done");
            cluster.resume(stalled);
            assert_eq!([rest(writer), rest(worker)], ["", ""]);
            assert!(!rest(subscriber).contains("secret"));
            assert_eq!(cluster.ask(other, &["DEL", "jobs", "damage"]), ":1");
            sleep(15 * SECOND);
        }
    });
}

#[test]
fn a_node_that_has_stalled_runs_the_new_function_and_keeps_its_clients() {
    simulated(|| {
        let cluster = whole_cluster();
        for (stalled, other) in [(0, 1), (1, 2), (2, 0)] {
            load(&cluster, other, 1);
            let mut client = cluster.connect(stalled);
            assert_eq!(ask(&mut client, &["FCALL", "f", "0"]), ":1");
            cluster.pause(stalled);
            load(&cluster, other, 2);
            send(&mut client, "MULTI\r\nFCALL f 0\r\nEXEC");
            cluster.resume(stalled);
            let replies = [(); 4].map(|()| next_reply(&mut client));
            assert_eq!(replies, ["+OK", "+QUEUED", "*1", ":2"]);
            sleep(15 * SECOND);
        }
    });
}

#[test]
fn a_login_at_a_node_that_is_cut_off_ends_if_the_password_has_changed() {
    simulated(|| {
        let cluster = whole_cluster();
        let mut admin = cluster.connect(1);
        assert_eq!(
            ask(&mut admin, &["CONFIG", "SET", "requirepass", "old"]),
            "+OK"
        );
        let mut earlier = cluster.connect(0);
        assert_eq!(ask(&mut earlier, &["AUTH", "old"]), "+OK");
        with(|it| it.context.network.links.set(Shape::Isolated(0), 0));
        sleep(3 * SECOND);
        assert_eq!(
            ask(&mut admin, &["CONFIG", "SET", "requirepass", "new"]),
            "+OK"
        );
        let mut later = cluster.connect(0);
        assert!(ask(&mut later, &["AUTH", "new"]).starts_with("-CLUSTERDOWN"));
        assert_eq!(ask(&mut later, &["AUTH", "old"]), "+OK");
        assert_eq!(ask(&mut later, &["PING"]), "+PONG");
        for command in [
            "GET key",
            "ACL LIST",
            "CONFIG GET *",
            "CLIENT LIST",
            "PUBLISH a b",
        ] {
            let words = Vec::from_iter(command.split(' '));
            assert_eq!(ask(&mut later, &words), format!("-{NO_LEASE}"));
        }
        with(|it| it.context.network.links.set(Shape::Whole, 0));
        sleep(5 * SECOND);
        assert_eq!(ask(&mut earlier, &["SET", "key", "v"]), "+OK");
        send(&mut later, "GET key");
        assert_eq!(rest(later), "");
    });
}

#[test]
fn a_majority_of_the_nodes_serves_without_a_meta_leader() {
    with_six_machines(|| {
        let cluster = whole_cluster();
        (3..5).for_each(|at| cluster.start_node_with(at, &[]));
        let topology = || with(|it| it.newest_topology()).expect("nodes run");
        until("all have joined", || topology().nodes.len() == 5);
        sleep(30 * SECOND);
        let meta = topology().meta.clone();
        let voters = meta
            .members
            .voters
            .iter()
            .filter_map(|it| meta.node_of(*it));
        let lost = Vec::from_iter(voters.map(machine_of).take(2));
        let left = Vec::from_iter((0..5).filter(|it| !lost.contains(it)));
        lost.iter().for_each(|at| cluster.kill(*at));
        for _ in 0..20 {
            sleep(SECOND);
            for at in &left {
                assert_eq!(cluster.ask(*at, &["PUBLISH", "news", "text"]), ":0");
            }
        }
        cluster.kill(left[0]);
        sleep(5 * SECOND);
        let reply = cluster.ask(left[1], &["PUBLISH", "news", "text"]);
        assert_eq!(reply, format!("-{NO_LEASE}"));
    });
}

/// The time of the stall counted as waiting, so the command was refused before the node had asked for a lease.
#[test]
fn a_node_that_stalls_without_a_lease_asks_for_one_before_it_refuses() {
    simulated(|| {
        let cluster = whole_cluster();
        for at in 0..3 {
            let mut client = cluster.connect(at);
            with(|it| it.context.network.links.set(Shape::Isolated(at), 0));
            sleep(4 * SECOND);
            let reply = ask(&mut client, &["PUBLISH", "news", "text"]);
            assert_eq!(reply, format!("-{NO_LEASE}"));
            cluster.pause(at);
            with(|it| it.context.network.links.set(Shape::Whole, 0));
            sleep(3 * SECOND);
            send(&mut client, "PUBLISH news text");
            cluster.resume(at);
            assert_eq!(next_reply(&mut client), ":0");
            sleep(15 * SECOND);
        }
    });
}

/// With one node down, the last one gets its lease only from the busy leader. Its clients got CLUSTERDOWN instead of waiting.
#[test]
fn a_node_waits_for_its_lease_while_another_runs_a_long_command() {
    simulated(|| {
        let cluster = whole_cluster();
        cluster.until_leads(0);
        let (mut slow, mut other) = (cluster.connect(0), cluster.connect(1));
        cluster.kill(2);
        sleep(2 * SECOND);
        send(&mut slow, &format!("SET slow {TAKES_SECONDS}9{ON_LEADER}"));
        sleep(4 * SECOND);
        assert_eq!(ask(&mut other, &["INCR", "counter"]), ":1");
        assert_eq!(next_reply(&mut slow), "+OK");
    });
}

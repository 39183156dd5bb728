//! Changes of users, settings, functions and indexes while nodes fail or the meta leader changes.

use std::io::Write;

use ringfort_cluster::sim::Shape;

use super::support::{
    ask, both_ways, next_reply, simulated, sleep, until, with, MoreFlags, TestCluster,
};
use crate::plan::{MILLISECOND, SECOND};

fn find_leader() -> Option<usize> {
    with(|it| Some(it.processes().find(|it| it.meta_leader.is_some())?.machine))
}

/// Both failed with "the leader changed before all nodes had confirmed it", although every node had
/// the change.
#[test]
fn a_change_is_confirmed_by_a_leader_that_has_handed_over_meanwhile() {
    both_ways(|| {
        let (cluster, learner) = TestCluster::start_four(&[("--admin-scope", "cluster")]);
        let leader = find_leader().expect("the cluster is settled");
        let mut clients = [(); 2].map(|()| cluster.connect(leader));
        // The leader now waits for this node's acknowledgement.
        cluster.pause(learner);
        let commands = ["ACL SETUSER reader on\r\n", "CONFIG SET hz 25\r\n"];
        for (client, command) in clients.iter_mut().zip(commands) {
            client.0.get_mut().write_all(command.as_bytes()).unwrap();
        }
        sleep(50 * MILLISECOND);
        while find_leader().is_none_or(|it| it == leader) {
            with(|it| it.transfer_leaderships(leader));
            sleep(50 * MILLISECOND);
        }
        cluster.resume(learner);
        assert_eq!(clients.each_mut().map(next_reply), ["+OK"; 2]);
        let user = cluster.ask(learner, &["ACL", "DELUSER", "reader"]);
        assert_eq!(user, ":1");
    });
}

/// It did not know the user, so it had nothing to commit, and reported success.
#[test]
fn a_leader_that_was_paused_does_not_acknowledge_a_change_from_its_old_topology() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let leader = find_leader().expect("the cluster is settled");
        let (mut client, other) = (cluster.connect(leader), (leader + 1) % 3);
        cluster.pause(leader);
        let sent = client.0.get_mut().write_all(b"ACL DELUSER reader\r\n");
        sent.unwrap();
        sleep(5 * SECOND);
        assert_eq!(cluster.ask(other, &["ACL", "SETUSER", "reader"]), "+OK");
        cluster.resume(leader);
        assert_eq!(next_reply(&mut client), ":1");
    });
}

/// It took its own topology for the newest, and replied that the function was not found.
#[test]
fn a_leader_that_was_paused_does_not_report_its_old_epoch_as_current() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let leader = find_leader().expect("the cluster is settled");
        let (mut client, other) = (cluster.connect(leader), (leader + 1) % 3);
        cluster.pause(leader);
        let sent = client.0.get_mut().write_all(b"FCALL seven 0\r\n");
        sent.unwrap();
        with(|it| it.context.network.links.set(Shape::Isolated(leader), 0));
        sleep(5 * SECOND);
        let code = "#!lua name=numbers\nredis.register_function('seven', function() return 7 end)";
        let loaded = cluster.ask(other, &["FUNCTION", "LOAD", code]);
        assert!(loaded.contains("numbers"), "{loaded}");
        cluster.resume(leader);
        sleep(100 * MILLISECOND);
        with(|it| it.context.network.links.set(Shape::Whole, 0));
        assert_eq!(next_reply(&mut client), ":7");
    });
}

/// It accepted its own report, and took that for contact with the leader for another 10 s.
#[test]
fn a_leader_that_was_paused_does_not_take_its_users_for_current() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let leader = find_leader().expect("the cluster is settled");
        let (mut client, other) = (cluster.connect(leader), (leader + 1) % 3);
        let create = ["ACL", "SETUSER", "reader", "on", ">secret"];
        assert_eq!(cluster.ask(other, &create), "+OK");
        cluster.pause(leader);
        with(|it| it.context.network.links.set(Shape::Isolated(leader), 0));
        sleep(11 * SECOND);
        assert_eq!(cluster.ask(other, &["ACL", "DELUSER", "reader"]), ":1");
        cluster.resume(leader);
        sleep(SECOND);
        let reply = ask(&mut client, &["AUTH", "reader", "secret"]);
        assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
    });
}

/// Commands with their replies. Most would get another reply if they ran twice. `prepare` must run first.
fn changes(round: usize) -> Vec<(String, String)> {
    let code =
        format!("\"#!lua name=lib{round}\\nredis.register_function('f{round}', function() end)\"");
    [
        (format!("FT.CREATE new{round} SCHEMA a TAG"), "+OK".into()),
        (
            format!("FT.ALTER kept SCHEMA ADD a{round} TAG"),
            "+OK".into(),
        ),
        (format!("FT.ALIASADD alias{round} kept"), "+OK".into()),
        (format!("FT.DROPINDEX old{round}"), "+OK".into()),
        (format!("FUNCTION LOAD {code}"), format!("lib{round}")),
        (format!("ACL SETUSER new{round} on"), "+OK".into()),
        (format!("ACL DELUSER old{round}"), ":1".into()),
        (format!("CONFIG SET hz {}", 20 + round), "+OK".into()),
        ("SCRIPT FLUSH".into(), "+OK".into()),
    ]
    .into()
}

fn prepare(cluster: &TestCluster, at: usize, round: usize) {
    let old = format!("old{round}");
    assert_eq!(cluster.ask(at, &["ACL", "SETUSER", &old]), "+OK");
    for name in [&*old].into_iter().chain((round == 0).then_some("kept")) {
        let create = ["FT.CREATE", name, "SCHEMA", "a", "TAG"];
        assert_eq!(cluster.ask(at, &create), "+OK");
    }
}

/// Sends the commands to a node, each on its own connection, and then calls `meanwhile`.
fn expect_prompt_replies(
    cluster: &TestCluster,
    at: usize,
    commands: &[(String, String)],
    meanwhile: impl FnOnce(),
) {
    let mut clients = Vec::from_iter(commands.iter().map(|_| cluster.connect(at)));
    for (client, (command, _)) in clients.iter_mut().zip(commands) {
        let line = format!("{command}\r\n");
        client.0.get_mut().write_all(line.as_bytes()).unwrap();
    }
    let sent_at = with(|it| it.context.now());
    meanwhile();
    // These wait until the failed node has lost its metadata lease.
    let is_leased = |command: &str| command.starts_with("ACL") || command.starts_with("FUNCTION");
    let mut awaited = Vec::from_iter(clients.iter_mut().zip(commands));
    awaited.sort_by_key(|it| is_leased(&it.1 .0));
    for (client, (command, reply)) in awaited {
        assert_eq!(next_reply(client), *reply, "{command}");
        let waited_ms = (with(|it| it.context.now()) - sent_at) / MILLISECOND;
        let limit_ms = if is_leased(command) { 5000 } else { 2000 };
        assert!(waited_ms < limit_ms, "{command} took {waited_ms} ms");
    }
}

#[derive(Clone, Copy)]
enum Failure {
    Kill,
    Hang,
    Cut,
}

const FAILURES: [Failure; 3] = [Failure::Kill, Failure::Hang, Failure::Cut];
const CLUSTER_SCOPE: MoreFlags = &[("--admin-scope", "cluster")];

impl Failure {
    fn begin(self, cluster: &TestCluster, at: usize) {
        match self {
            Self::Kill => cluster.kill(at),
            Self::Hang => cluster.pause(at),
            Self::Cut => with(|it| it.context.network.links.set(Shape::Isolated(at), 0)),
        }
    }

    /// Returns once the node no longer counts as impaired.
    fn end(self, cluster: &TestCluster, at: usize) {
        match self {
            Self::Kill => cluster.start_node_with(at, CLUSTER_SCOPE),
            Self::Hang => cluster.resume(at),
            Self::Cut => with(|it| it.context.network.links.set(Shape::Whole, 0)),
        }
        sleep(15 * SECOND);
    }
}

/// A request to a failed leader waited for its timeout, and a leader waited for a failed node until
/// it counted as down.
#[test]
fn changes_end_promptly_when_any_other_node_fails() {
    simulated(|| {
        let cluster = TestCluster::start_with(CLUSTER_SCOPE);
        until("the cluster is whole", || cluster.is_whole());
        // The failed node and the client's, counted from the leader.
        let roles = [(0, 1), (1, 0), (1, 2)];
        let cases = FAILURES
            .iter()
            .flat_map(|it| roles.map(|roles| (*it, roles)));
        for (round, (failure, (failed, at))) in cases.enumerate() {
            let leader = find_leader().expect("the cluster is settled");
            let (failed, at) = ((leader + failed) % 3, (leader + at) % 3);
            prepare(&cluster, at, round);
            let mut commands = changes(round);
            let sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
            commands.push(("SCRIPT LOAD \"return 1\"".into(), sha.into()));
            commands.push(("FCALL missing 0".into(), "-ERR Function not found".into()));
            expect_prompt_replies(&cluster, at, &commands, || failure.begin(&cluster, failed));
            failure.end(&cluster, failed);
        }
    });
}

/// They were answered with UNKNOWN.
#[test]
fn changes_whose_replies_are_lost_with_the_leader_are_applied_once() {
    simulated(|| {
        let (cluster, learner) = TestCluster::start_four(CLUSTER_SCOPE);
        for (round, failure) in FAILURES.into_iter().enumerate() {
            let leader = find_leader().expect("the cluster is settled");
            let at = (0..4).find(|it| ![leader, learner].contains(it)).unwrap();
            prepare(&cluster, at, round);
            // The leader commits the changes, and then waits for this node's acknowledgement.
            cluster.pause(learner);
            expect_prompt_replies(&cluster, at, &changes(round), || {
                sleep(200 * MILLISECOND);
                let topology = with(|it| it.newest_topology()).expect("nodes run");
                assert!(topology.functions.contains_key(&format!("lib{round}")));
                assert!(!topology.users.contains_key(&format!("old{round}")));
                failure.begin(&cluster, leader);
                cluster.resume(learner);
            });
            failure.end(&cluster, leader);
        }
    });
}

/// The others may not know yet that the change is committed.
#[test]
fn a_leader_that_is_cut_off_does_not_take_all_other_nodes_for_failed() {
    simulated(|| {
        let (cluster, learner) = TestCluster::start_four(&[]);
        let leader = find_leader().expect("the cluster is settled");
        let mut clients = [(); 2].map(|()| cluster.connect(leader));
        // The leader commits the changes, and then waits for this node's acknowledgement.
        cluster.kill(learner);
        let commands = ["CONFIG SET hz 25\r\n", "ACL SETUSER reader\r\n"];
        for (client, command) in clients.iter_mut().zip(commands) {
            client.0.get_mut().write_all(command.as_bytes()).unwrap();
        }
        sleep(100 * MILLISECOND);
        Failure::Cut.begin(&cluster, leader);
        let [setting, user] = clients.each_mut().map(next_reply);
        assert!(setting.starts_with("-UNKNOWN"), "{setting}");
        // The two other voters have confirmed the user, and the learner has lost its lease.
        assert_eq!(user, "+OK");
        let other = (0..4).find(|it| ![leader, learner].contains(it)).unwrap();
        assert_eq!(cluster.ask(other, &["ACL", "DELUSER", "reader"]), ":1");
    });
}

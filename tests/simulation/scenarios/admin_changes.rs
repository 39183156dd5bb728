//! Changes of users and settings while the meta group's leader changes.

use std::io::Write;

use ringfort_cluster::sim::Shape;

use super::support::{ask, both_ways, next_reply, sleep, until, with, TestCluster};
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

/// A node asks the meta leader for the current epoch when it starts, and when a function is unknown.
/// This one asked itself, and replied that the function was not found.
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

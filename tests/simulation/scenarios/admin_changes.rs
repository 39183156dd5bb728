//! Changes of users and settings succeed while the meta group's leadership is handed over.

use std::io::Write;

use super::support::{next_reply, simulated, sleep, with, TestCluster};
use crate::plan::MILLISECOND;

/// Both failed with "the leader changed before all nodes had confirmed it", although every node had
/// the change.
#[test]
fn a_change_is_confirmed_by_a_leader_that_has_handed_over_meanwhile() {
    simulated(|| {
        let (cluster, learner) = TestCluster::start_four(&[("--admin-scope", "cluster")]);
        let find_leader =
            || with(|it| Some(it.processes().find(|it| it.meta_leader.is_some())?.machine));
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

//! Pub/Sub through a node that has just restarted.

use super::support::{ask, connect_to, next_reply, simulated, sleep, until, with, TestCluster};
use crate::plan::{MILLISECOND, SECOND};

/// The node served before its links were up. Its first messages were lost, and subscribers that it
/// knew already were disconnected.
#[test]
fn the_first_message_of_a_restarted_node_reaches_the_subscribers_of_a_slow_one() {
    simulated(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let leader = with(|it| Some(it.processes().find(|it| it.meta_leader.is_some())?.machine));
        let [slow, restarted] = [1, 2].map(|it| (leader.expect("it is settled") + it) % 3);
        let mut subscriber = cluster.connect(slow);
        ask(&mut subscriber, &["SUBSCRIBE", "news"]);
        assert_eq!([(); 3].map(|()| next_reply(&mut subscriber))[2], ":1");
        cluster.kill(restarted);
        sleep(SECOND);
        cluster.start_node_with(restarted, &[]);
        with(|it| it.nodes[slow].paused_until = it.context.now() + 600 * MILLISECOND);
        let mut publisher = connect_to(cluster.members[restarted].port);
        assert_eq!(ask(&mut publisher, &["PUBLISH", "news", "first"]), ":1");
        assert_eq!([(); 4].map(|()| next_reply(&mut subscriber))[3], "first");
    });
}

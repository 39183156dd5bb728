//! Pub/Sub through a node that restarts, stalls or crashes.

use std::io::Write;

use ringfort_cluster::sim::Shape;

use super::support::{
    ask, connect_to, next_reply, simulated, sleep, until, with, TestCluster, TestConnection,
};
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

/// A cluster, and two of its nodes that do not lead the meta group.
fn with_two_followers() -> (TestCluster, [usize; 2]) {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    let leader = with(|it| Some(it.processes().find(|it| it.meta_leader.is_some())?.machine));
    let followers = [1, 2].map(|it| (leader.expect("it is settled") + it) % 3);
    (cluster, followers)
}

fn subscriber_at(cluster: &TestCluster, at: usize) -> TestConnection {
    let mut subscriber = cluster.connect(at);
    ask(&mut subscriber, &["SUBSCRIBE", "news"]);
    assert_eq!([(); 3].map(|()| next_reply(&mut subscriber))[2], ":1");
    subscriber
}

fn set_links(shape: Shape) {
    with(|it| it.context.network.links.set(shape, 0));
}

/// SUBSCRIBE was confirmed without the stalled node's ack, and missed its messages without notice.
#[test]
fn a_subscriber_that_a_node_learns_of_late_is_disconnected_if_that_has_published() {
    simulated(|| {
        let (cluster, [stalled, other]) = with_two_followers();
        let mut publisher = cluster.connect(stalled);
        for publishes in [false, true] {
            set_links(Shape::Isolated(stalled));
            let mut subscriber = subscriber_at(&cluster, other);
            if publishes {
                assert_eq!(ask(&mut publisher, &["PUBLISH", "news", "lost"]), ":0");
            }
            set_links(Shape::Whole);
            sleep(3 * SECOND);
            cluster.ask(other, &["PUBLISH", "news", "later"]);
            let heard = [(); 4].map(|()| next_reply(&mut subscriber));
            assert_eq!(heard[3], if publishes { "" } else { "later" });
            drop(subscriber);
            sleep(SECOND);
        }
    });
}

/// Only the publisher's node reported gaps, so no node reported them once it had crashed.
#[test]
fn subscribers_are_disconnected_when_a_publishing_node_crashes_but_not_when_it_stops() {
    simulated(|| {
        let (cluster, [publishing, other]) = with_two_followers();
        let mut subscriber = subscriber_at(&cluster, other);
        let mut is_heard_from = |at| {
            cluster.ask(at, &["PUBLISH", "news", "hello"]);
            [(); 4].map(|()| next_reply(&mut subscriber))[3] == "hello"
        };
        let restart = || {
            sleep(SECOND);
            cluster.start_node_with(publishing, &[]);
            until("the cluster is whole", || cluster.is_whole());
        };
        cluster.kill(publishing);
        restart();
        assert!(is_heard_from(publishing), "it had not published");
        cluster.terminate(publishing);
        cluster.wait_for_exit(publishing);
        restart();
        assert!(is_heard_from(publishing), "it has left in good order");
        cluster.kill(publishing);
        sleep(SECOND);
        assert!(!is_heard_from(other));
    });
}

/// A node that starts has lost no link, so it had no gap to report.
#[test]
fn what_a_node_publishes_before_its_links_are_up_disconnects_the_subscribers() {
    simulated(|| {
        let (cluster, [restarted, hung]) = with_two_followers();
        let mut subscriber = subscriber_at(&cluster, hung);
        cluster.kill(restarted);
        sleep(SECOND);
        cluster.pause(hung);
        cluster.start_node_with(restarted, &[]);
        let mut publisher = connect_to(cluster.members[restarted].port);
        until("it serves", || {
            ask(&mut publisher, &["PUBLISH", "news", "lost"]) == ":0"
        });
        cluster.resume(hung);
        sleep(3 * SECOND);
        let _ = subscriber.0.get_mut().write_all(b"PING\r\n");
        assert_eq!(next_reply(&mut subscriber), "");
    });
}

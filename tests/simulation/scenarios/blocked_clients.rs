//! Clients that wait in BRPOP at a node that hangs. Leaders once kept popping jobs for them, which
//! were lost if the clients had left by the time that the node resumed.

use std::io::Write;

use super::support::{ask, both_ways, next_reply, until, TestCluster};

/// Enough for each node to lead some.
const QUEUES: usize = 24;

#[test]
fn a_hung_node_takes_no_jobs_and_its_remaining_clients_are_served_when_it_resumes() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let wait_on = |queue: &String| {
            let mut client = cluster.connect(0);
            let command = format!("BRPOP {queue} 0\r\n");
            client.0.get_mut().write_all(command.as_bytes()).unwrap();
            client
        };
        let names = |kind| (0..QUEUES).map(move |number| format!("{kind}{number}"));
        let (left, kept): (Vec<_>, Vec<_>) = (names("left").collect(), names("kept").collect());
        let leaving: Vec<_> = left.iter().map(wait_on).collect();
        let staying: Vec<_> = kept.iter().map(wait_on).collect();
        let mut observer = cluster.connect(0);
        until("all clients wait", || {
            observer.stat("clients", "blocked_clients") == 2 * QUEUES as u64
        });

        cluster.pause(0);
        until("the cluster has failed over", || {
            let view = cluster.view(1);
            let mut nodes = view["nodes"].as_array().into_iter().flatten();
            nodes.any(|it| it["port"] == cluster.members[0].port && it["leads"] == 0)
        });
        drop(leaving);
        let mut producer = cluster.connect(1);
        for queue in left.iter().chain(&kept) {
            until("the shard has a leader", || {
                ask(&mut producer, &["LLEN", queue]) == ":0"
            });
            assert_eq!(ask(&mut producer, &["LPUSH", queue, "job"]), ":1");
            assert_eq!(ask(&mut producer, &["LLEN", queue]), ":1", "{queue}");
        }

        cluster.resume(0);
        for (mut client, queue) in staying.into_iter().zip(&kept) {
            let reply = [(); 3].map(|()| next_reply(&mut client));
            assert_eq!(reply, ["*2", queue, "job"]);
        }
        for queue in &left {
            assert_eq!(ask(&mut producer, &["LLEN", queue]), ":1", "{queue}");
        }
    });
}

//! A group whose leader is saturated is divided on trial. Slow writes to its log stand in for a lack of CPU.

use std::io::Write;

use ringfort_cluster::sim::Micros;

use super::support::{next_reply, simulated, sleep, until, with, TestCluster, TestConnection};
use crate::plan::{MILLISECOND, SECOND};

/// A client at each node, so that the leader has no writer to follow.
struct Load {
    cluster: TestCluster,
    clients: [TestConnection; 3],
    rounds: usize,
}

impl Load {
    /// Returns once the sole group has been divided. Its leader is then fast again.
    fn divide() -> Self {
        let cluster = TestCluster::start_with(&[("--auto-split", "no")]);
        until("the cluster is whole", || cluster.is_whole());
        cluster.until_leads(0);
        let clients = [0, 1, 2].map(|it| cluster.connect(it));
        let mut load = Self {
            cluster,
            clients,
            rounds: 0,
        };
        with(|it| it.nodes[0].set_write_delay(30 * MILLISECOND));
        for _ in 0..30 {
            load.run(SECOND, 0);
            if load.groups() == 3 {
                break;
            }
        }
        assert_eq!(load.groups(), 3);
        with(|it| it.nodes[0].end_disk_delays());
        load
    }

    /// Each client increments its key, and pauses after every reply. A write that is lost, repeated or refused shows.
    fn run(&mut self, duration_us: Micros, pause_us: Micros) {
        let end = with(|it| it.context.now()) + duration_us;
        while with(|it| it.context.now()) < end {
            self.rounds += 1;
            for (client, key) in self.clients.iter_mut().zip(["a", "b", "c"]) {
                let line = format!("INCR {key}\r\n");
                client.0.get_mut().write_all(line.as_bytes()).unwrap();
            }
            for client in &mut self.clients {
                assert_eq!(next_reply(client), format!(":{}", self.rounds));
            }
            sleep(pause_us);
        }
    }

    fn groups(&self) -> usize {
        let topology = with(|it| it.newest_topology()).unwrap();
        topology.group_map().unwrap().serving().len()
    }
}

#[test]
fn pieces_that_raise_the_throughput_stay_until_the_load_ends() {
    simulated(|| {
        let mut load = Load::divide();
        load.run(45 * SECOND, 15 * MILLISECOND);
        assert_eq!(load.groups(), 3);
        assert!((0..3).all(|it| load.cluster.leads(it) > 0));
        sleep(320 * SECOND);
        assert_eq!(load.groups(), 1);
        load.cluster.verify();
    });
}

#[test]
fn pieces_that_lower_the_throughput_are_joined() {
    simulated(|| {
        let mut load = Load::divide();
        load.run(45 * SECOND, 200 * MILLISECOND);
        assert_eq!(load.groups(), 1);
        load.cluster.verify();
    });
}

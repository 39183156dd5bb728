//! Bloom filters on three nodes: every replica has the same bits, also after a restart.

use super::support::{ask, both_ways, connect_to, until, TestCluster};

#[test]
fn a_growing_filter_survives_a_snapshot_and_the_loss_of_all_processes() {
    both_ways(|| {
        let flags = [("--durability", "always")];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.is_whole());
        let mut clients = [0, 1, 2].map(|at| connect_to(cluster.members[at].port));
        let reserve = ["BF.RESERVE", "seen", "0.000001", "10"];
        assert_eq!(ask(&mut clients[0], &reserve), "+OK");
        for item in 0..100 {
            if item == 50 {
                (clients.iter_mut()).for_each(|client| assert_eq!(ask(client, &["SAVE"]), "+OK"));
            }
            let add = ["BF.ADD", "seen", &item.to_string()];
            assert_eq!(ask(&mut clients[item % 3], &add), ":1", "{item}");
            assert_eq!(ask(&mut clients[(item + 1) % 3], &add), ":0", "{item}");
        }
        (0..3).for_each(|at| cluster.kill(at));
        (0..3).for_each(|at| cluster.start_node_with(at, &flags));
        until("the cluster is whole", || cluster.is_whole());
        for member in &cluster.members {
            let mut client = connect_to(member.port);
            assert_eq!(ask(&mut client, &["BF.CARD", "seen"]), ":100");
            for item in 0..100 {
                let exists = ["BF.EXISTS", "seen", &item.to_string()];
                assert_eq!(ask(&mut client, &exists), ":1");
            }
        }
        cluster.verify();
    });
}

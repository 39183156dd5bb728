//! A cluster divides and joins its groups without end, in bounded space. It could once create only 16,384 in its life.

use std::collections::BTreeSet;

use ringfort_cluster::{GroupMap, Topology};
use ringfort_controller::placement::halve;

use super::support::{ask, next_reply, simulated, sleep, until, with, TestCluster, TestConnection};
use crate::plan::SECOND;

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn topology() -> Topology {
    Topology::clone(&with(|it| it.newest_topology()).expect("nodes run"))
}

fn map() -> GroupMap {
    topology().group_map().expect("it is formed")
}

/// Divides the group with the most slots. The controller joins it again by itself.
fn divide() {
    let end = map().end();
    until("a group is divided", || {
        let map = map();
        let widest = map
            .serving()
            .iter()
            .max_by_key(|it| map.slots(**it).unwrap().len());
        if let Some(command) = halve(&topology(), *widest.unwrap()).filter(|_| map.end() == end) {
            with(|it| it.command(command));
        }
        map.end() > end
    });
}

/// Increments all keys in one transaction, and scans them.
fn use_keys(client: &mut TestConnection, rounds: &mut usize) {
    const SUM: &str =
        "local n = 0 for _, key in ipairs(KEYS) do n = n + redis.call('INCR', key) end return n";
    *rounds += 1;
    let sum = ask(client, &[&["EVAL", SUM, "6"][..], &KEYS].concat());
    assert_eq!(sum, format!(":{}", *rounds * KEYS.len()));
    let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
    loop {
        assert_eq!(ask(client, &["SCAN", &cursor, "COUNT", "1"]), "*2");
        cursor = next_reply(client);
        let count: usize = next_reply(client)[1..].parse().expect("an array");
        found.extend((0..count).map(|_| next_reply(client)));
        if cursor == "0" {
            return assert_eq!(Vec::from_iter(found), KEYS);
        }
    }
}

/// `RINGFORT_SIM_CHANGES` sets the number of changes.
#[test]
fn a_cluster_regroups_for_ever_in_bounded_space() {
    simulated(|| {
        let changes = crate::number("RINGFORT_SIM_CHANGES").unwrap_or(400) as u32;
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let (mut client, mut rounds, mut restarts) = (cluster.connect(0), 0, 0);
        while map().version().0 <= changes {
            divide();
            use_keys(&mut client, &mut rounds);
            until("the groups are joined", || map().sole().is_some());
            assert!(topology().groups.len() < 150 && topology().encode().unwrap().len() < 20_000);
            if rounds % (changes as usize / 12).max(1) == 0 {
                restarts += 1;
                cluster.kill(restarts % 3);
                cluster.start_node_with(restarts % 3, &[]);
                client = cluster.connect(restarts % 3);
                until("the cluster is whole", || cluster.is_whole());
            }
        }
        assert!(map().has_forgotten());
        cluster.verify();
    });
}

#[test]
fn a_node_returns_after_its_groups_were_forgotten() {
    simulated(|| {
        with(|it| it.context.plan.ages_groups = true);
        let flags = [("--replace-after", "5s"), ("--auto-split", "no")];
        let (cluster, _) = TestCluster::start_four(&flags);
        let (mut client, mut rounds) = (cluster.connect(0), 0);
        let id = with(|it| it.nodes[3].id());
        for is_killed in [false, true] {
            use_keys(&mut cluster.connect(3), &mut rounds);
            let held = Vec::from_iter(topology().held_by(id).map(|it| it.0));
            if is_killed {
                cluster.kill(3)
            } else {
                cluster.pause(3)
            }
            until("the others have one group", || map().sole().is_some());
            until("groups of the node are forgotten", || {
                divide();
                sleep(10 * SECOND);
                use_keys(&mut client, &mut rounds);
                held.iter().filter(|it| map().is_forgotten(**it)).count() >= 2
            });
            if is_killed {
                cluster.start_node_with(3, &flags)
            } else {
                cluster.resume(3)
            }
            until("the node has its share again", || {
                use_keys(&mut client, &mut rounds);
                topology().held_by(id).count() == 4
                    && cluster.view(0)["problems"] == serde_json::json!([])
            });
            sleep(30 * SECOND);
            use_keys(&mut cluster.connect(3), &mut rounds);
            cluster.verify();
        }
    });
}

//! Two replicas survive the loss of any one node, a stale copy never serves, and the number of replicas changes online.

use ringfort::node::os::simulated::PLANTED_BUG;
use ringfort_cluster::heal::restart::pairs_with_one_copy;
use ringfort_cluster::sim::Shape;

use super::support::{
    ask, exchange, next_reply, page, simulated, sleep, until, with, MoreFlags, TestCluster,
};
use crate::plan::{MILLISECOND, SECOND};

const STORE: MoreFlags = &[("--replicas", "2")];
const CACHE: MoreFlags = &[("--replicas", "2"), ("--profile", "cache")];
/// Enough for each of the 8 shards to have some.
const KEYS: usize = 24;

fn start(flags: MoreFlags, replicas: usize) -> TestCluster {
    let cluster = TestCluster::start_with(flags);
    until_voters(&cluster, replicas);
    write(&cluster, 0, "old");
    cluster
}

fn has_voters(count: usize) -> bool {
    with(|it| it.newest_topology()).is_some_and(|topology| {
        let mut places = topology.data_groups().map(|it| it.1);
        places.all(|it| it.members.voters.len() == count && it.replicas.len() == count)
            && pairs_with_one_copy(&topology).next().is_none()
    })
}

fn until_voters(cluster: &TestCluster, count: usize) {
    until("all replicas vote", || {
        has_voters(count)
            && cluster.view(0)["problems"]
                .as_array()
                .is_some_and(Vec::is_empty)
    });
}

fn write(cluster: &TestCluster, at: usize, value: &str) {
    let mut client = cluster.connect(at);
    for key in 0..KEYS {
        assert_eq!(ask(&mut client, &["SET", &key.to_string(), value]), "+OK");
    }
}

fn read(cluster: &TestCluster, at: usize) -> Vec<String> {
    let mut client = cluster.connect(at);
    (0..KEYS)
        .map(|key| ask(&mut client, &["GET", &key.to_string()]))
        .collect()
}

fn now() -> u64 {
    with(|it| it.context.now())
}

/// Each node stops in turn, as soon as the previous one says that it has caught up.
fn stop_each(flags: MoreFlags, stop: impl Fn(&TestCluster, usize)) {
    let cluster = start(flags, 2);
    for at in 0..3 {
        write(&cluster, at, "before");
        stop(&cluster, at);
        assert_eq!(read(&cluster, (at + 1) % 3), ["before"; KEYS]);
        write(&cluster, (at + 2) % 3, "meanwhile");
        cluster.start_node_with(at, flags);
        until("it has caught up", || {
            with(|it| it.nodes[at].has_caught_up())
        });
        assert_eq!(read(&cluster, at), ["meanwhile"; KEYS]);
    }
    until_voters(&cluster, 2);
    cluster.verify();
}

#[test]
fn a_cache_loses_nothing_when_its_nodes_are_killed_in_turn() {
    simulated(|| stop_each(CACHE, TestCluster::kill));
}

#[test]
fn a_store_loses_nothing_when_its_nodes_lose_power_in_turn() {
    simulated(|| {
        stop_each(STORE, |_, at| {
            with(|it| it.nodes[at].crash(true, &mut it.context))
        })
    });
}

#[test]
fn a_rolling_restart_of_a_cache_loses_nothing() {
    simulated(|| {
        stop_each(CACHE, |cluster, at| {
            cluster.terminate(at);
            cluster.wait_for_exit(at);
        });
    });
}

#[test]
fn a_stale_copy_waits_for_the_survivor_that_has_died_too() {
    simulated(|| {
        let cluster = start(STORE, 2);
        cluster.kill(0);
        write(&cluster, 2, "new");
        cluster.kill(1);
        cluster.start_node_with(0, STORE);
        sleep(5 * SECOND);
        let replies = read(&cluster, 0);
        assert!(
            replies
                .iter()
                .all(|it| it == "new" || it.starts_with("-CLUSTERDOWN")),
            "{replies:?}"
        );
        assert!(replies.iter().any(|it| it != "new"));
        cluster.start_node_with(1, STORE);
        until_voters(&cluster, 2);
        assert_eq!(read(&cluster, 0), ["new"; KEYS]);
    });
}

#[test]
fn a_stale_copy_does_not_take_over_when_the_meta_group_loses_power_after_the_exclusion() {
    simulated(|| {
        let cluster = start(STORE, 2);
        sleep(2 * SECOND);
        cluster.kill(0);
        write(&cluster, 2, "new");
        let exclusions = || {
            with(|it| it.newest_topology())
                .expect("nodes run")
                .exclusions()
        };
        let granted = exclusions();
        (1..3).for_each(|at| with(|it| it.nodes[at].crash(true, &mut it.context)));
        (0..3).for_each(|at| cluster.start_node_with(at, STORE));
        until_voters(&cluster, 2);
        for (group, before) in granted {
            let after = exclusions()[&group];
            assert!(after.replica == before.replica || !before.binds(after.first));
        }
        assert!(read(&cluster, 0)
            .iter()
            .all(|it| it == "old" || it == "new"));
        cluster.verify();
    });
}

/// Whether the meta group's log on disk has lost an exclusion that was in use when all nodes lost power.
fn is_exclusion_forgotten_in_a_power_cut() -> bool {
    let cluster = start(STORE, 2);
    let exclusions = || {
        with(|it| it.newest_topology())
            .expect("nodes run")
            .exclusions()
    };
    // A power cut keeps a random part of what is not synced, and both other nodes must lose the entry.
    (0..24).any(|round| {
        sleep(2 * SECOND + round as u64 % 6 * 170 * MILLISECOND);
        let before = exclusions();
        let in_use = || {
            exclusions()
                .into_iter()
                .find(|(group, it)| it.is_confirmed && before.get(group) != Some(it))
        };
        cluster.kill(round % 3);
        until("a replica is excluded", || in_use().is_some());
        let (group, used) = in_use().expect("it was just seen");
        (1..3).for_each(|at| with(|it| it.nodes[(round + at) % 3].crash(true, &mut it.context)));
        (0..3).for_each(|at| cluster.start_node_with(at, STORE));
        let of_leader = || {
            with(|it| {
                it.map_replicas(|it| {
                    it.meta
                        .as_ref()
                        .filter(|_| it.leads())
                        .map(|it| it.exclusions())
                })
            })
            .into_iter()
            .flatten()
            .next()
        };
        until("the meta group has a leader", || of_leader().is_some());
        let is_kept = of_leader()
            .expect("it was just seen")
            .get(&group)
            .is_some_and(|it| it.replica == used.replica && it.applies_in(used.last));
        if is_kept {
            until_voters(&cluster, 2);
        }
        !is_kept
    })
}

/// A group also stayed without a leader: the agreement on its candidate was repeated before that had campaigned.
#[test]
fn no_exclusion_is_forgotten_in_a_power_cut() {
    simulated(|| assert!(!is_exclusion_forgotten_in_a_power_cut()));
}

/// The seeds cannot find this deliberate bug: they never cut the power of a quorum under `everysec`, because that may lose writes.
#[test]
fn an_exclusion_that_is_not_synced_is_found() {
    simulated(|| {
        PLANTED_BUG.get_or_init(|| "MetaEntryNotSynced");
        assert!(is_exclusion_forgotten_in_a_power_cut());
    });
}

#[test]
fn pairs_recover_when_all_nodes_lose_power() {
    simulated(|| {
        let cluster = start(STORE, 2);
        sleep(2 * SECOND);
        (0..3).for_each(|at| with(|it| it.nodes[at].crash(true, &mut it.context)));
        (0..3).for_each(|at| cluster.start_node_with(at, STORE));
        until_voters(&cluster, 2);
        assert_eq!(read(&cluster, 0), ["old"; KEYS]);
        cluster.verify();
    });
}

#[test]
fn one_copy_is_reported_until_another_node_has_the_second() {
    simulated(|| {
        let cluster = start(&[("--replicas", "2"), ("--replace-after", "8s")], 2);
        let is_reported = || {
            cluster.view(0)["problems"]
                .to_string()
                .contains("only one copy")
        };
        let is_counted = || {
            !page(cluster.members[0].http_port, "/metrics")
                .unwrap()
                .1
                .contains("ringfort_shards_with_one_copy 0")
        };
        assert!(!is_counted());
        cluster.kill(2);
        until("one copy is reported", || is_reported() && is_counted());
        until("both copies are there", || {
            has_voters(2) && !is_reported() && !is_counted()
        });
        assert_eq!(read(&cluster, 0), ["old"; KEYS]);
    });
}

#[test]
fn the_number_of_replicas_changes_in_both_directions_without_an_error() {
    simulated(|| {
        let cluster = start(&[("--profile", "cache")], 3);
        let port = cluster.members[1].http_port;
        let set = |count: usize| {
            exchange(
                port,
                "POST /v1/config",
                &format!(r#"{{"set": {{"replicas": "{count}"}}}}"#),
            )
            .unwrap()
        };
        assert_eq!(set(8).0, 400);
        for count in [2, 1, 3] {
            let plan = page(port, &format!("/v1/plan/replicas?count={count}")).unwrap();
            assert_eq!(plan.1.contains(r#""copies":16"#), count == 3, "{plan:?}");
            assert_eq!(set(count).0, 200);
            until("the replicas have changed", || {
                let value = now().to_string();
                write(&cluster, 0, &value);
                assert_eq!(read(&cluster, 2), [&*value; KEYS]);
                has_voters(count)
            });
            let mut client = cluster.connect(2);
            assert_eq!(ask(&mut client, &["CONFIG", "GET", "replicas"]), "*2");
            assert_eq!(
                [(); 2].map(|()| next_reply(&mut client)),
                ["replicas", &count.to_string()]
            );
        }
        cluster.verify();
    });
}

/// Each read of a dead node's keys waited two seconds, for ten seconds.
#[test]
fn with_one_replica_a_dead_nodes_keys_fail_at_once_and_soon_become_misses() {
    simulated(|| {
        let cluster = start(&[("--replicas", "1"), ("--profile", "cache")], 1);
        until("all nodes have leases", || {
            with(|it| it.newest_topology())
                .is_some_and(|all| all.nodes.keys().all(|it| all.has_confirmed_leases(*it)))
        });
        cluster.kill(2);
        let killed_at = now();
        let replies = read(&cluster, 0);
        assert!(
            replies.iter().any(|it| it == "old")
                && replies.iter().any(|it| it.starts_with("-CLUSTERDOWN"))
        );
        assert!(now() - killed_at < 500 * MILLISECOND);
        until("no read fails", || {
            read(&cluster, 0)
                .iter()
                .all(|it| it == "old" || it == "$-1")
        });
        write(&cluster, 1, "new");
        assert!(now() - killed_at < 4 * SECOND);
        assert!(
            with(|it| it.shards_reset()) <= 3,
            "no shard restarts on the dead node"
        );
    });
}

fn set_network(shape: Shape) {
    with(|it| it.context.network.links.set(shape, 0));
}

fn is_relay_reported(cluster: &TestCluster) -> bool {
    cluster.view(2).to_string().contains("only through a relay")
}

/// Each node reads what another has written.
fn use_all_nodes(cluster: &TestCluster) {
    for at in 0..3 {
        let value = now().to_string();
        write(cluster, at, &value);
        assert_eq!(read(cluster, (at + 1) % 3), [&*value; KEYS]);
    }
}

#[test]
fn a_cut_link_between_two_replicas_costs_neither_a_command_nor_a_copy() {
    simulated(|| {
        let cluster = start(CACHE, 2);
        for (one, other) in [(0, 1), (1, 2), (2, 0)] {
            set_network(Shape::Pair(one, other));
            use_all_nodes(&cluster);
            until("both copies are current", || {
                has_voters(2) && is_relay_reported(&cluster)
            });
            sleep(15 * SECOND);
            assert!(has_voters(2) && is_relay_reported(&cluster));
            set_network(Shape::Whole);
            until("the link is used again", || {
                use_all_nodes(&cluster);
                !is_relay_reported(&cluster)
            });
        }
        cluster.verify();
    });
}

#[test]
fn a_link_that_is_cut_when_the_nodes_start_is_relayed() {
    simulated(|| {
        let cluster = start(STORE, 2);
        (0..3).for_each(|at| cluster.kill(at));
        set_network(Shape::Pair(0, 1));
        (0..3).for_each(|at| cluster.start_node_with(at, STORE));
        until("both copies are current", || {
            is_relay_reported(&cluster) && has_voters(2)
        });
        assert_eq!(read(&cluster, 0), ["old"; KEYS]);
        use_all_nodes(&cluster);
    });
}

#[test]
fn a_relay_that_hangs_does_not_separate_nodes_whose_link_has_recovered() {
    simulated(|| {
        let cluster = start(STORE, 2);
        set_network(Shape::Pair(0, 1));
        sleep(15 * SECOND);
        assert!(is_relay_reported(&cluster) && has_voters(2));
        set_network(Shape::Whole);
        cluster.pause(2);
        sleep(SECOND);
        write(&cluster, 0, "new");
        assert_eq!(read(&cluster, 1), ["new"; KEYS]);
    });
}

#[test]
fn pairs_change_their_durability_one_node_at_a_time() {
    simulated(|| {
        let cluster = start(STORE, 2);
        for (flags, at) in [CACHE, STORE]
            .into_iter()
            .flat_map(|it| (0..3).map(move |at| (it, at)))
        {
            let value = now().to_string();
            write(&cluster, at, &value);
            cluster.terminate(at);
            cluster.wait_for_exit(at);
            cluster.start_node_with(at, flags);
            until("it has caught up", || {
                with(|it| it.nodes[at].has_caught_up())
            });
            until_voters(&cluster, 2);
            assert_eq!(read(&cluster, at), [&*value; KEYS]);
        }
        cluster.verify();
    });
}

#[test]
fn the_only_current_copy_refuses_to_change_its_durability() {
    simulated(|| {
        let cluster = start(STORE, 2);
        cluster.kill(0);
        write(&cluster, 2, "new");
        cluster.kill(1);
        cluster.start_node_with(0, STORE);
        cluster.start_node_with(1, CACHE);
        let exit = format!("{:?}", cluster.wait_for_exit(1));
        assert!(exit.contains("would have no quorum"), "{exit}");
        cluster.start_node_with(1, STORE);
        until_voters(&cluster, 2);
        assert_eq!(read(&cluster, 0), ["new"; KEYS]);
    });
}

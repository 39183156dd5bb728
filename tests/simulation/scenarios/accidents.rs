//! Everyday accidents cost a cache no key and its clients no error, and a node is never silently in the wrong cluster.

use super::support::{
    ask, connect_now, simulated, sleep, until, with, ClusterNode, MoreFlags, TestCluster,
};
use crate::cluster::host_of;
use crate::kernel::{self, Exit, NameService};
use crate::network::Firewall;
use crate::plan::SECOND;

const CACHE: MoreFlags = &[("--profile", "cache")];
const KEYS: usize = 24;

fn start_with_name(cluster: &TestCluster, at: usize) {
    let name = format!("machine-{at}");
    let join = ("--join", "machine-0:16379,machine-1:16379,machine-2:16379");
    cluster.start_node_with(at, &[CACHE[0], join, ("--announce-host", &name)]);
}

fn filled_cache() -> TestCluster {
    let cluster = TestCluster::stopped();
    (0..3).for_each(|at| start_with_name(&cluster, at));
    until("the cluster is whole", || cluster.is_whole());
    fill(&cluster);
    sleep(2 * SECOND);
    cluster
}

fn fill(cluster: &TestCluster) {
    let mut client = cluster.connect(0);
    for key in 0..KEYS {
        assert_eq!(ask(&mut client, &["SET", &key.to_string(), "v"]), "+OK");
    }
}

/// Reads through these nodes for longer than a cache waits before a reset.
fn keeps_serving(cluster: &TestCluster, nodes: &[usize]) {
    let mut clients = Vec::from_iter(nodes.iter().map(|at| cluster.connect(*at)));
    for key in 0..KEYS {
        for client in &mut clients {
            assert_eq!(ask(client, &["GET", &key.to_string()]), "v");
        }
        sleep(SECOND);
    }
    assert_eq!(with(|it| it.shards_reset()), 0);
}

#[test]
fn a_cache_needs_no_name_service_even_for_a_restart() {
    simulated(|| {
        let cluster = filled_cache();
        for (at, outage) in [NameService::Fails, NameService::Slow, NameService::Wrong(0)]
            .into_iter()
            .enumerate()
        {
            kernel::with(|it| it.name_service = outage);
            keeps_serving(&cluster, &[0, 1, 2]);
            cluster.kill(at);
            start_with_name(&cluster, at);
            until("it has caught up", || {
                with(|it| it.nodes[at].has_caught_up())
            });
        }
        cluster.verify();
    });
}

#[test]
fn a_cache_survives_the_loss_of_its_meta_leader_without_new_connections() {
    simulated(|| {
        let cluster = filled_cache();
        for refuses in [true, false] {
            with(|it| {
                it.context.traffic.firewall = Some(Firewall {
                    machine: None,
                    refuses,
                })
            });
            keeps_serving(&cluster, &[0, 1, 2]);
            assert!(cluster.is_whole());
        }
        let leader = cluster.view(0)["leader"].clone();
        let leader = (0..3).find(|at| leader == with(|it| it.nodes[*at].id()).to_string());
        let leader = leader.expect("a member");
        cluster.kill(leader);
        keeps_serving(&cluster, &[(leader + 1) % 3, (leader + 2) % 3]);
    });
}

#[test]
fn a_pair_goes_on_with_the_copy_of_a_node_that_has_hung() {
    simulated(|| {
        let flags = &[("--replicas", "2"), ("--durability", "none")];
        for hung in [1, 2] {
            let cluster = match hung {
                1 => TestCluster::start_with(flags),
                _ => TestCluster::stopped(),
            };
            until("all is well", || {
                cluster.view(0)["problems"] == serde_json::json!([])
            });
            fill(&cluster);
            cluster.pause(hung);
            cluster.kill(0);
            cluster.start_node_with(0, flags);
            sleep(25 * SECOND);
            cluster.resume(hung);
            until("it has caught up", || {
                with(|it| it.nodes[0].has_caught_up())
            });
            keeps_serving(&cluster, &[0, 1, 2]);
        }
    });
}

/// Runs a node without peers, and stops it.
fn run_alone(cluster: &TestCluster, at: usize, commands: &[&[&str]]) {
    cluster.start_node_with(at, &[("--join", ""), ("--bootstrap-expect", "0")]);
    let mut client = cluster.connect(at);
    commands
        .iter()
        .for_each(|words| assert!(!ask(&mut client, words).starts_with('-')));
    cluster.kill(at);
}

fn nodes_of(cluster: &TestCluster, at: usize) -> usize {
    cluster.view(at)["nodes"].as_array().map_or(0, Vec::len)
}

#[test]
fn three_standalone_nodes_without_keys_form_one_cluster() {
    simulated(|| {
        let cluster = TestCluster::stopped();
        (0..3).for_each(|at| run_alone(&cluster, at, &[&["SET", "k", "v"], &["DEL", "k"]]));
        (0..3).for_each(|at| cluster.start_node_with(at, &[]));
        until("the cluster is whole", || cluster.is_whole());
        run_alone(&cluster, 3, &[]);
        cluster.start_node_with(3, &[]);
        until("the fourth has joined", || nodes_of(&cluster, 0) == 4);
    });
}

#[test]
fn a_standalone_node_with_keys_does_not_serve_beside_a_cluster() {
    simulated(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        run_alone(&cluster, 3, &[&["SET", "k", "v"]]);
        let firewall = Firewall {
            machine: Some(3),
            refuses: true,
        };
        with(|it| it.context.traffic.firewall = Some(firewall));
        cluster.start_node_with(3, &[]);
        sleep(3 * SECOND);
        let reply = ask(&mut connect_now(ClusterNode::on(3).port), &["GET", "k"]);
        assert!(
            reply.starts_with("-CLUSTERDOWN this node has run alone"),
            "{reply}"
        );
        with(|it| it.context.traffic.firewall = None);
        assert!(
            matches!(cluster.wait_for_exit(3), Exit::Failed(why) if why.contains("--join leads to cluster"))
        );
        cluster.start_node_with(3, &[]);
        assert!(
            matches!(cluster.wait_for_exit(3), Exit::Rejected(why) if why.contains("To keep its keys"))
        );
        cluster.start_node_with(3, &[("--join", "")]);
        assert_eq!(cluster.ask(3, &["GET", "k"]), "v");
    });
}

#[test]
fn a_standalone_node_with_keys_stays_the_first_node_of_its_cluster() {
    simulated(|| {
        let cluster = TestCluster::stopped();
        run_alone(&cluster, 0, &[&["SET", "k", "v"]]);
        run_alone(&cluster, 1, &[]);
        (0..3).for_each(|at| cluster.start_node_with(at, &[]));
        until("the cluster is whole", || cluster.is_whole());
        assert_eq!(cluster.ask(1, &["GET", "k"]), "v");
    });
}

#[test]
fn a_node_with_a_wrong_secret_or_a_foreign_join_address_is_named() {
    simulated(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        cluster.kill(2);
        cluster.start_node_with(2, &[("--cluster-secret", "a typo")]);
        sleep(6 * SECOND);
        let problems = cluster.view(0)["problems"].to_string();
        assert!(
            problems.contains("cluster secret") && !problems.contains("is down"),
            "{problems}"
        );
        cluster.kill(2);
        cluster.start_node_with(3, &[("--join", "")]);
        cluster.connect(3);
        cluster.start_node_with(2, &[("--join", &format!("{}:16379", host_of(3)))]);
        until("it warns", || {
            cluster.view(0)["warnings"]
                .to_string()
                .contains("another cluster in --join")
        });
        until("the cluster is whole", || cluster.is_whole());
    });
}

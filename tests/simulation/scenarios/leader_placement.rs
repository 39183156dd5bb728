//! Three nodes: leaders follow the writes, the load and the `leader-zone` setting,
//! without an error for the client.

use std::io::{BufRead, Write};

use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::{GroupId, Regroup};

use super::support::{ask, page, sleep, until, with, with_separate_groups, TestCluster};
use crate::plan::{MILLISECOND, SECOND};

const SHARDS: u64 = 8;
/// Per check of `until`: far above the threshold of 200 per second.
const WRITES: usize = 1_000;

fn led_by(cluster: &TestCluster, at: usize) -> Option<u64> {
    let (view, port) = (cluster.view(0), cluster.members[at].port);
    let mut nodes = view["nodes"].as_array()?.iter();
    nodes.find(|node| node["port"] == port)?["leads"].as_u64()
}

#[test]
fn leaders_follow_the_writes_unless_they_are_pinned_or_that_is_turned_off() {
    with_separate_groups(|| {
        let cluster =
            TestCluster::start_in_zones(["a", "b", "c"], &[("--unavailable-wait-ms", "20000")]);
        until("the cluster is whole", || cluster.is_whole());
        let mut client = cluster.connect(1);
        let pipeline: String = (0..WRITES).map(|key| format!("SET {key} v\r\n")).collect();
        let mut write = || {
            client.0.get_mut().write_all(pipeline.as_bytes()).unwrap();
            for _ in 0..WRITES {
                let mut reply = String::new();
                client.0.read_line(&mut reply).unwrap();
                assert_eq!(reply, "+OK\r\n");
            }
        };
        let set = |name, value| {
            until("the setting is stored", || {
                cluster.ask(2, &["CONFIG", "SET", name, value]) == "+OK"
            });
        };
        let is_explained = |words: &str| {
            let view = cluster.view(2);
            let reason = view["leader_placement"]["reason"].as_str();
            reason.is_some_and(|it| it.contains(words)) && view["problems"] == serde_json::json!([])
        };

        until("the node that receives the writes leads all shards", || {
            write();
            led_by(&cluster, 1) == Some(SHARDS) && is_explained("which receives nearly all writes")
        });
        let are_positive = |name: &str| {
            [0, 1, 2].map(|at| {
                let (_, metrics) = page(cluster.members[at].http_port, "/metrics").unwrap();
                let value = metrics.lines().find_map(|it| it.strip_prefix(name));
                value.expect(name).trim().parse::<f64>().unwrap() > 0.0
            })
        };
        let have_writes = are_positive("ringfort_plain_port_writes_total");
        assert_eq!(have_writes, [false, true, false]);
        until("a metric says why", || {
            write();
            are_positive("ringfort_leaders_on_writer").contains(&true)
        });

        set("leader-zone", "c");
        until("zone c leads all shards", || {
            write();
            led_by(&cluster, 2) == Some(SHARDS) && is_explained("pinned to zone c")
        });

        set("leaders-follow-writes", "no");
        set("leader-zone", "");
        until("the leaders are spread", || {
            write();
            (0..3).all(|at| led_by(&cluster, at) >= Some(2))
        });
        assert!(cluster.view(0)["leader_placement"].is_null());
    });
}

#[test]
fn balancing_ends_although_transfers_are_slow() {
    with_separate_groups(|| {
        with(|it| it.context.network.settings.delay_us = (MILLISECOND, 30 * MILLISECOND));
        let cluster = TestCluster::start_with(&[("--shards", "9")]);
        let elections = || with(|it| it.context.probe.state().oracle.elections);
        for at in 0..3 {
            until("the cluster is whole", || cluster.has_all_votes(9));
            cluster.kill(at);
            sleep(3 * SECOND);
            cluster.start_node_with(at, &[("--shards", "9")]);
            sleep(10 * SECOND);
            let before = elections();
            sleep(3 * SECOND);
            assert_eq!(elections(), before);
        }
    });
}

/// Regression: after a cluster's first join, its leaders were balanced only by their number.
#[test]
fn leaders_are_balanced_by_load_after_a_join() {
    with_separate_groups(|| {
        let flags = [
            ("--shards", "7"),
            ("--auto-split", "no"),
            ("--leaders-follow-writes", "no"),
        ];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.has_all_votes(7));
        let topology = || with(|it| it.newest_topology()).unwrap();
        with(|it| it.command(MetaCommand::ShareGroups));
        until("groups may be shared", || topology().sharing.is_some());
        let join = MetaCommand::BeginRegroup {
            based_on: topology().map_version(),
            change: Regroup::Join {
                source: GroupId(0),
                target: GroupId(1),
            },
            destination: None,
        };
        with(|it| it.command(join));
        until("the source is retired", || {
            topology().groups[GroupId(0)].is_retired()
        });

        let (map, shared) = (
            topology().group_map().unwrap(),
            with(|it| it.nodes[0].shared().cloned()).unwrap(),
        );
        let led = || {
            Vec::from_iter(
                map.serving()
                    .iter()
                    .copied()
                    .filter(|it| shared.leadership.leads(*it)),
            )
        };
        let busy = led();
        assert_eq!(busy.len(), 2, "each node leads two of six groups");
        let keys = (0..WRITES).map(|it| it.to_string());
        let keys =
            Vec::from_iter(keys.filter(|it| busy.contains(&map.group_of_key(it.as_bytes()))));
        let mut client = cluster.connect(1);
        until("the busy groups have different leaders", || {
            // A pipeline would run as one transaction, which counts as few writes.
            for key in &keys[..100] {
                assert_eq!(ask(&mut client, &["SET", key, "v"]), "+OK");
            }
            busy.iter().filter(|it| led().contains(it)).count() == 1
        });
    });
}

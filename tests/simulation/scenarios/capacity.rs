//! Limits on copying replicas: the memory of their target, and the rate of their source.

use std::io::Write;

use super::support::{
    both_ways, exchange, next_reply, page, shares_groups, sleep, until, with, TestCluster,
};
use crate::plan::SECOND;

const MB: u64 = 1 << 20;

/// Writes keys of about 4 KB.
fn fill(cluster: &TestCluster, keys: usize) {
    let mut client = cluster.connect(0);
    let value = "v".repeat(4000);
    for first in (0..keys).step_by(50) {
        let batch: String = (first..first + 50)
            .map(|key| format!("SET k{key} {value}\r\n"))
            .collect();
        client.0.get_mut().write_all(batch.as_bytes()).unwrap();
        (0..50).for_each(|_| assert_eq!(next_reply(&mut client), "+OK"));
    }
}

fn node_view(cluster: &TestCluster, at: usize) -> serde_json::Value {
    let (view, port) = (cluster.view(0), cluster.members[at].port);
    let mut nodes = view["nodes"].as_array().into_iter().flatten();
    nodes
        .find(|node| node["port"] == port)
        .cloned()
        .unwrap_or_default()
}

/// These snapshots queued like moves, and were throttled further because the writes that waited
/// for them were slow.
#[test]
fn snapshots_on_which_a_quorum_depends_are_not_held_back() {
    both_ways(|| {
        let flags = [("--move-bytes-per-sec", "100kb")];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.is_whole());
        cluster.kill(1);
        fill(&cluster, 600);
        cluster.kill(2);
        sleep(2 * SECOND);
        cluster.start_node_with(1, &flags);
        let began = with(|it| it.context.now());
        for key in (0..50).map(|it| format!("k{it}")) {
            until("it is writable", || {
                cluster.ask(0, &["SET", &key, "1"]) == "+OK"
            });
        }
        assert!(cluster.log(1).contains("installed a snapshot"));
        // Each has the whole rate. One after the other, or as one group, 2.4 MB take 24 s.
        let limit_us = if shares_groups() { 26 } else { 12 } * SECOND;
        let took_us = with(|it| it.context.now()) - began;
        assert!(took_us < limit_us, "{took_us}");
    });
}

#[test]
fn a_small_node_gets_what_fits_and_the_rest_once_it_may_evict() {
    both_ways(|| {
        let flags = [("--durability", "none"), ("--unavailable-wait-ms", "20000")];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.is_whole());
        fill(&cluster, 1000);
        cluster.kill(2);
        cluster.start_node_with(2, &[&flags[..], &[("--maxmemory", "3mb")]].concat());
        let is_within_limit = || node_view(&cluster, 2)["data_bytes"].as_u64() <= Some(3 * MB);
        until("status and a metric say what is missing", || {
            let view = cluster.view(0);
            let has_metric = |at: usize| {
                let (_, text) = page(cluster.members[at].http_port, "/metrics").unwrap_or_default();
                let mut values = text
                    .lines()
                    .filter_map(|it| it.strip_prefix("ringfort_shards_without_room "));
                values.any(|value| value != "0")
            };
            view["shards_without_room"].as_u64() > Some(0)
                && view["problems"].to_string().contains("90 % of maxmemory")
                && view["advice"].to_string().contains("Add a node")
                && (0..3).any(has_metric)
        });
        assert!(is_within_limit());
        for at in 0..3 {
            assert_eq!(
                cluster.ask(at, &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]),
                "+OK"
            );
        }
        until("the cluster is whole again", || {
            assert!(is_within_limit());
            cluster.is_whole()
        });
    });
}

#[test]
fn a_drain_that_does_not_fit_is_refused() {
    both_ways(|| {
        let flags = [
            ("--replicas", "1"),
            ("--shards", "9"),
            ("--maxmemory", "2500kb"),
            ("--unavailable-wait-ms", "20000"),
        ];
        let cluster = TestCluster::start_with(&flags);
        until("the shards are spread", || {
            (0..3).all(|at| node_view(&cluster, at)["leads"] == 3)
        });
        fill(&cluster, 1100);
        let (id, port) = (
            node_view(&cluster, 2)["id"].clone(),
            cluster.members[0].http_port,
        );
        let id = id.as_str().expect("its id");
        until("the plan shows that the others would be too full", || {
            let (_, text) = page(port, &format!("/v1/plan/remove/{id}")).unwrap_or_default();
            let plan: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
            let mut nodes = plan["nodes"].as_array().into_iter().flatten();
            plan["refused"].to_string().contains("no node has room")
                && nodes
                    .any(|it| it["memory_after_bytes"].as_u64() > it["memory_limit_bytes"].as_u64())
        });
        until("the drain is refused", || {
            let (status, text) =
                exchange(port, &format!("POST /v1/nodes/{id}/drain"), "{}").unwrap_or_default();
            assert_ne!(status, 200, "{text}");
            status == 409 && text.contains("no node has room")
        });
    });
}

//! Snapshots were sent to the worker that a group's number selects. But a shard that was split off
//! lives on its parent's worker, and the meta group on the one after the founding shards. With
//! several workers, new replicas of both could never catch up.

use crate::support::cluster::{page, split_shard, until};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

#[test]
fn nodes_with_several_workers_get_snapshots_of_split_shards_and_of_the_meta_group() {
    let start = |workers: &str, peer_port: u16, more: &[&str]| {
        let peer_port = peer_port.to_string();
        let flags = ["--threads", workers, "--workers", workers];
        let flags = [&flags[..], &["--peer-port", &peer_port], more].concat();
        NodeProcess::start(&[&flags[..], &["--shards", "3", "--auto-split", "no"]].concat())
    };
    let (peer_port, http_port) = (free_port(), free_port());
    let _first = start("1", peer_port, &["--http-port", &http_port.to_string()]);
    assert_eq!(split_shard(http_port, 0, Some(1000)), 3);

    let join = format!("127.0.0.1:{peer_port}");
    let _others = ["2", "4"].map(|workers| start(workers, free_port(), &["--join", &join]));
    until("all three nodes vote in every group", || {
        let text = page(http_port, "/v1/cluster").unwrap_or_default().1;
        let view: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
        let nodes = view["nodes"].as_array().map_or(&[][..], Vec::as_slice);
        nodes.len() == 3
            && nodes.iter().all(|node| node["votes"] == 4)
            && view["problems"] == serde_json::json!([])
    });
}

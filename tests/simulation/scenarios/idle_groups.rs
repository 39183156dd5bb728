//! Groups without work become idle, serve reads in that state, and still survive failures.

use super::support::{both_ways, page, until, TestCluster};

const KEYS: usize = 32;

fn metric(cluster: &TestCluster, at: usize, name: &str) -> Option<u64> {
    let (_, metrics) = page(cluster.members[at].http_port, "/metrics")?;
    let value = |line: &str| {
        line.strip_prefix(name)?
            .trim()
            .strip_suffix(".0")?
            .parse()
            .ok()
    };
    metrics.lines().find_map(value)
}

fn are_idle(cluster: &TestCluster, nodes: &[usize]) -> bool {
    (nodes.iter()).all(|&at| metric(cluster, at, "ringfort_groups_active") == Some(0))
}

fn write_all(cluster: &TestCluster, value: &str) {
    for n in 0..KEYS {
        let set = ["SET", &format!("k{n}"), value];
        until("a key is set", || cluster.ask(0, &set) == "+OK");
    }
}

fn has_all(cluster: &TestCluster, at: usize, value: &str) -> bool {
    (0..KEYS).all(|n| cluster.ask(at, &["GET", &format!("k{n}")]) == value)
}

#[test]
fn idle_groups_serve_reads_fail_over_and_catch_up_a_restarted_node() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        write_all(&cluster, "before");
        until("reads keep no group active", || {
            let stat = |name| metric(&cluster, 0, name).unwrap_or(0);
            has_all(&cluster, 0, "before")
                && are_idle(&cluster, &[0, 1, 2])
                && stat("ringfort_read_leases") + stat("ringfort_shards_led") == 8
        });

        cluster.kill(2);
        write_all(&cluster, "after");
        until("the survivors are idle", || are_idle(&cluster, &[0, 1]));

        // Its shards are now on another number of workers.
        cluster.start_node_with(2, &[("--threads", "2"), ("--workers", "2")]);
        until("the node has caught up, and all are idle", || {
            let is_behind = |at| metric(&cluster, at, "ringfort_copies_behind") != Some(0);
            cluster.is_whole() && !(0..3).any(is_behind) && are_idle(&cluster, &[0, 1, 2])
        });
        assert!(has_all(&cluster, 2, "after"));
    });
}

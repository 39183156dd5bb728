//! A cache heals without an operator: a cluster without a disk re-forms after a restart of most of its nodes, and the shards of a lost
//! node restart empty. A node that was paused, cut off or down never serves an old value.

use std::io::{BufRead, Write};

use ringfort::node::group::GroupReplica;
use ringfort_cluster::GroupId;

use super::support::{
    ask, both_ways, exchange, page, sleep, until, with, with_separate_groups, MoreFlags,
    TestCluster, TestConnection,
};
use crate::kernel::Exit;
use crate::plan::{MILLISECOND, SECOND};
use crate::process::Process;

const DISKLESS: &[(&str, &str)] = &[("--durability", "none")];
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
/// Enough for each of the 8 shards to have some.
const KEYS: usize = 48;
const MISSING: &str = "$-1";

/// Kills these nodes, and then starts them again.
fn restart(cluster: &TestCluster, nodes: &[usize], flags: MoreFlags) {
    nodes.iter().for_each(|&at| cluster.kill(at));
    for &at in nodes {
        cluster.start_node_with(at, flags);
    }
}

fn key(number: usize) -> String {
    format!("key{number}")
}

/// Sets these keys as soon as their shards take writes.
fn write(cluster: &TestCluster, at: usize, keys: impl IntoIterator<Item = usize>, value: &str) {
    let mut client = cluster.connect(at);
    for number in keys {
        until("a write is acknowledged", || {
            ask(&mut client, &["SET", &key(number), value]) == "+OK"
        });
    }
}

/// The values of all keys, as soon as their shards answer.
fn read(cluster: &TestCluster, at: usize) -> Vec<String> {
    let mut client = cluster.connect(at);
    let get = |number| {
        let mut reply = String::new();
        until("a read is answered", || {
            reply = ask(&mut client, &["GET", &key(number)]);
            !reply.starts_with('-')
        });
        reply
    };
    (0..KEYS).map(get).collect()
}

/// Sends commands to a paused node. They are the first thing that it sees when it goes on.
fn queue(client: &mut TestConnection, commands: impl Iterator<Item = String>) {
    let lines: String = commands.map(|command| command + "\r\n").collect();
    let sent = client.0.get_mut().write_all(lines.as_bytes());
    sent.expect("the socket takes it");
}

/// The next replies: errors, simple strings and values.
fn replies(client: &mut TestConnection, count: usize) -> Vec<String> {
    let lines = (&mut client.0).lines().map(|line| line.expect("a reply"));
    let is_length = |line: &String| line.starts_with('$') && line != MISSING;
    lines.filter(|line| !is_length(line)).take(count).collect()
}

fn has_logged(cluster: &TestCluster, text: &str) -> bool {
    (0..3).any(|at| cluster.log(at).contains(text))
}

#[test]
fn a_cluster_without_a_disk_re_forms_empty_with_its_users_and_functions() {
    both_ways(|| {
        let cluster = TestCluster::start_with(DISKLESS);
        until("the cluster is whole", || cluster.is_whole());
        write(&cluster, 0, 0..KEYS, "old");

        restart(&cluster, &[0], DISKLESS);
        assert_eq!(read(&cluster, 0), ["old"; KEYS], "one node loses nothing");
        until("the cluster is whole", || cluster.is_whole());

        assert_eq!(cluster.ask(0, &["FUNCTION", "LOAD", LIBRARY]), "lib");
        let user = ["ACL", "SETUSER", "app", "on", ">secret", "+@all", "~*"];
        assert_eq!(cluster.ask(0, &user), "+OK");
        restart(&cluster, &[0, 1, 2], DISKLESS);
        // Once more in the middle of it.
        until("the meta group restarts", || {
            has_logged(&cluster, "restarting it from the stored topology")
        });
        restart(&cluster, &[1, 2], DISKLESS);
        assert_eq!(read(&cluster, 2), [MISSING; KEYS]);
        assert_eq!(cluster.ask(1, &["AUTH", "app", "secret"]), "+OK");
        assert_eq!(cluster.ask(1, &["FCALL", "one", "0"]), ":1");
        write(&cluster, 1, 0..KEYS, "old");
        until("the cluster is whole", || cluster.is_whole());

        let mut client = cluster.connect(2);
        cluster.pause(2);
        restart(&cluster, &[0, 1], DISKLESS);
        assert_eq!(read(&cluster, 0), [MISSING; KEYS]);
        assert!(has_logged(&cluster, "restarting empty"));
        write(&cluster, 0, 0..KEYS, "new");
        queue(&mut client, (0..KEYS).map(|at| format!("GET {}", key(at))));
        cluster.resume(2);
        for reply in replies(&mut client, KEYS) {
            assert!(reply == "new" || reply.starts_with('-'), "{reply}");
        }
        until("the paused node is back", || cluster.is_whole());
        assert_eq!(read(&cluster, 2), ["new"; KEYS]);

        // Every node reports the last reset, although the meta group has restarted too.
        let view = cluster.view(2);
        let total = view["shard_resets_total"].as_u64().expect("a number");
        assert!(total >= 16, "{view}");
        let warning = view["warnings"].to_string();
        assert!(warning.contains(" restarted empty at 2"), "{view}");
        let (_, metrics) = page(cluster.members[2].http_port, "/metrics").unwrap();
        let line = format!("\nringfort_shard_resets_total {total}");
        assert!(metrics.contains(&line), "{metrics}");
    });
}

/// The recorded voters were a quorum without the restarted node, so the group stayed without a leader for ever.
#[test]
fn a_group_restarts_empty_if_its_last_voter_fails_before_it_reports_the_demotions() {
    with_separate_groups(|| {
        let cluster = TestCluster::start_with(DISKLESS);
        until("the cluster is whole", || cluster.is_whole());
        write(&cluster, 0, 0..KEYS, "old");
        let port = cluster.members[0].http_port;
        let (status, body) =
            exchange(port, "POST /v1/config", r#"{"set": {"replicas": "1"}}"#).unwrap();
        assert_eq!(status, 200, "{body}");
        // The groups on a node that are shrinking to one voter. `is_own` selects those whose voter is on that node.
        let shrinking = |at: usize, is_own: bool| -> Vec<GroupId> {
            let of = |it: &GroupReplica| {
                let (voters, outgoing) = (&it.membership.voters, &it.membership.outgoing);
                let is_shrinking = voters.len() == 1 && !outgoing.is_empty();
                (is_shrinking && voters.contains(&it.replica.id()) == is_own).then_some(it.id)
            };
            let groups = with(|it| it.nodes[at].process.as_ref().map(|it| it.map_replicas(of)));
            groups.into_iter().flatten().flatten().collect()
        };
        let is_last_voter = |at: &usize| {
            let [one, other] = [1, 2].map(|step| shrinking((at + step) % 3, false));
            let is_known = |it: &GroupId| one.contains(it) && other.contains(it);
            shrinking(*at, true).iter().any(is_known)
        };
        let last_voter = (0..100_000).find_map(|_| {
            sleep(50);
            (0..3).find(is_last_voter)
        });
        restart(&cluster, &[last_voter.expect("a group shrinks")], DISKLESS);
        assert!(read(&cluster, 0).contains(&MISSING.into()));
        assert!(has_logged(&cluster, "a membership that was not recorded"));
        write(&cluster, 0, 0..KEYS, "new");
    });
}

fn terminate(cluster: &TestCluster, at: usize) {
    cluster.terminate(at);
    assert!(matches!(cluster.wait_for_exit(at), Exit::Stopped));
}

fn is_ready(cluster: &TestCluster, at: usize, path: &str) -> bool {
    page(cluster.members[at].http_port, path).is_some_and(|page| page.0 == 200)
}

/// What `status --check` tests, through this node.
fn passes_check(cluster: &TestCluster, at: usize) -> bool {
    cluster.view(at)["problems"] == serde_json::json!([])
}

/// Each check passed on an empty node, and the next restart then emptied the cache.
#[test]
fn a_rolling_restart_without_a_disk_keeps_all_keys_whichever_check_it_waits_for() {
    both_ways(|| {
        let cluster = TestCluster::start_with(DISKLESS);
        until("the cluster is whole", || cluster.is_whole());
        write(&cluster, 0, 0..KEYS, "old");
        // A killed node cannot delay its stop, so only the checks protect the keys.
        restart(&cluster, &[0], DISKLESS);
        until("another node sees no problem", || passes_check(&cluster, 1));
        restart(&cluster, &[1], DISKLESS);
        until("the node itself sees none", || passes_check(&cluster, 1));
        restart(&cluster, &[2], DISKLESS);
        until("it has caught up", || {
            is_ready(&cluster, 2, "/readyz?caught-up")
        });
        restart(&cluster, &[0], DISKLESS);
        // This check is too weak, so the next node has to wait by itself.
        until("it serves", || is_ready(&cluster, 0, "/readyz"));
        terminate(&cluster, 1);
        assert_eq!(read(&cluster, 2), ["old"; KEYS]);
        assert_eq!(cluster.view(2)["shard_resets_total"], 0);
    });
}

/// The node gave up while it reached no leader, and reported that it had caught up while it was empty.
#[test]
fn a_restarted_node_has_not_caught_up_after_a_long_outage_of_the_others() {
    both_ways(|| {
        let cluster = TestCluster::start_with(DISKLESS);
        until("the cluster is whole", || cluster.is_whole());
        write(&cluster, 0, 0..KEYS, "old");
        restart(&cluster, &[0], DISKLESS);
        (1..3).for_each(|at| cluster.pause(at));
        until("its start has ended", || {
            cluster.log(0).contains("cannot catch up")
        });
        sleep(5 * SECOND);
        assert!(!with(|it| it.nodes[0].has_caught_up()));
        (1..3).for_each(|at| cluster.resume(at));
        until("it has caught up", || {
            is_ready(&cluster, 0, "/readyz?caught-up")
        });
        restart(&cluster, &[1], DISKLESS);
        assert_eq!(read(&cluster, 2), ["old"; KEYS]);
    });
}

/// Nodes that are all stalled stay ready, so this one gave up waiting for a leader while it was empty.
#[test]
fn a_restarted_node_has_not_caught_up_after_a_long_stall_of_all_workers() {
    both_ways(|| {
        let cluster = TestCluster::start_with(DISKLESS);
        until("the cluster is whole", || cluster.is_whole());
        write(&cluster, 0, 0..KEYS, "old");
        restart(&cluster, &[0], DISKLESS);
        until("it serves", || is_ready(&cluster, 0, "/readyz"));
        with(|it| it.context.plan.pauses_only_workers = true);
        (0..3).for_each(|at| cluster.pause(at));
        sleep(30 * SECOND);
        assert!(!with(|it| it.nodes[0].has_caught_up()));
        (0..3).for_each(|at| cluster.resume(at));
        until("it has caught up", || {
            is_ready(&cluster, 0, "/readyz?caught-up")
        });
        restart(&cluster, &[1], DISKLESS);
        assert_eq!(read(&cluster, 2), ["old"; KEYS]);
    });
}

/// The node trusted its topology, which did not show the loss yet, and the cache restarted empty.
#[test]
fn a_node_that_was_paused_during_a_restart_delays_its_stop() {
    both_ways(|| {
        let cluster = TestCluster::start_with(DISKLESS);
        until("the cluster is whole", || cluster.is_whole());
        write(&cluster, 0, 0..KEYS, "old");
        cluster.pause(1);
        restart(&cluster, &[0], DISKLESS);
        sleep(SECOND);
        cluster.terminate(1);
        cluster.resume(1);
        assert!(matches!(cluster.wait_for_exit(1), Exit::Stopped));
        assert_eq!(read(&cluster, 2), ["old"; KEYS]);
        assert_eq!(cluster.view(2)["shard_resets_total"], 0);
    });
}

const CACHE: &[(&str, &str)] = &[("--profile", "cache"), ("--maxmemory", "100mb")];

#[test]
fn a_rolling_restart_changes_the_profile_in_both_directions_and_keeps_all_keys() {
    both_ways(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        for (flags, value) in [(CACHE, "old"), (&[], "new")] {
            write(&cluster, 0, 0..KEYS, value);
            for at in 0..3 {
                terminate(&cluster, at);
                cluster.start_node_with(at, flags);
                until("the check passes", || passes_check(&cluster, (at + 1) % 3));
            }
            assert_eq!(read(&cluster, 0), [value; KEYS]);
        }
        restart(&cluster, &[0, 1, 2], &[]);
        assert_eq!(read(&cluster, 1), ["new"; KEYS], "they are on the disks");
    });
}

fn assert_change_is_refused(cluster: &TestCluster, at: usize, why: &str) {
    let exit = cluster.wait_for_exit(at);
    let is_explained = |it: &str| it.contains(why) && it.contains("one node at a time");
    assert!(
        matches!(&exit, Exit::Failed(it) if is_explained(it)),
        "{exit:?}"
    );
}

/// The meta group restarts only without a disk, so the cluster never had a leader again.
#[test]
fn a_majority_cannot_get_a_disk_at_once() {
    both_ways(|| {
        let cluster = TestCluster::start_with(DISKLESS);
        until("the cluster is whole", || cluster.is_whole());
        restart(&cluster, &[0, 1, 2], &[]);
        (0..3).for_each(|at| assert_change_is_refused(&cluster, at, "has no leader"));
        restart(&cluster, &[0, 1, 2], DISKLESS);
        assert_eq!(read(&cluster, 0), [MISSING; KEYS]);
    });
}

/// The topology still showed the first node's replicas, so the next node discarded its own, and
/// shards restarted empty.
#[test]
fn a_change_does_not_count_on_a_node_that_hangs_after_discarding_its_replicas() {
    both_ways(|| {
        // The meta group keeps its leader, because the first node has no vote in it.
        let (cluster, first) = TestCluster::start_four(&[]);
        write(&cluster, 0, 0..KEYS, "old");
        let next = (first + 1) % 4;
        restart(&cluster, &[first], DISKLESS);
        let has_loaded = |it: &Process| it.machine == first && it.shared.is_some();
        while !with(|it| it.processes().any(has_loaded)) {
            sleep(MILLISECOND / 20);
        }
        cluster.pause(first);
        restart(&cluster, &[next], DISKLESS);
        assert_change_is_refused(&cluster, next, "would have no quorum");
        let topology = with(|it| it.newest_topology()).expect("two nodes run");
        let is_recorded = topology.places().any(|(_, it)| it.has_lost_voter());
        assert!(!is_recorded, "the first node hung before its report");
        cluster.start_node_with(next, &[]);
        cluster.resume(first);
        assert_eq!(read(&cluster, next), ["old"; KEYS]);
    });
}

#[test]
fn the_only_replica_of_a_shard_does_not_give_up_its_disk() {
    both_ways(|| {
        let cluster = TestCluster::start_with(&[("--replicas", "1")]);
        until("the shards are spread", || is_spread(&cluster));
        write(&cluster, 0, 0..KEYS, "old");
        restart(&cluster, &[2], DISKLESS);
        assert_change_is_refused(&cluster, 2, "would have no quorum");
        restart(&cluster, &[2], &[]);
        assert_eq!(read(&cluster, 0), ["old"; KEYS]);
    });
}

/// Three nodes with a disk and one copy of each shard, with all keys set to `old`.
fn single_copies() -> (TestCluster, &'static [(&'static str, &'static str)]) {
    let flags = &[("--replicas", "1"), ("--reset-lost-shards-after", "1s")];
    let cluster = TestCluster::start_with(flags);
    until("the shards are spread", || is_spread(&cluster));
    until("all nodes have leases", || {
        has_logged(&cluster, "3 of 3 nodes serve under a lease")
    });
    write(&cluster, 0, 0..KEYS, "old");
    (cluster, flags)
}

fn is_spread(cluster: &TestCluster) -> bool {
    let view = cluster.view(0);
    let nodes = view["nodes"].as_array().map_or(&[][..], Vec::as_slice);
    let is_settled = |node: &serde_json::Value| {
        node["leads"].as_u64() >= Some(2) && node["leads"] == node["holds"]
    };
    nodes.len() == 3 && nodes.iter().all(is_settled) && view["problems"] == serde_json::json!([])
}

/// Waits until the other nodes serve all shards. Gives the keys that are gone: some, and not all.
fn missing_keys(cluster: &TestCluster, at: usize) -> Vec<usize> {
    let values = read(cluster, at);
    let missing: Vec<usize> = (0..KEYS).filter(|&at| values[at] == MISSING).collect();
    assert!(!missing.is_empty() && missing.len() < KEYS, "{values:?}");
    missing
}

#[test]
fn a_paused_node_loses_its_shards_and_neither_reads_nor_writes_them_again() {
    both_ways(|| {
        let (cluster, _) = single_copies();
        let mut clients = [(); 3].map(|()| cluster.connect(2));
        cluster.pause(2);
        let missing = missing_keys(&cluster, 0);
        write(&cluster, 0, missing.clone(), "new");

        // Alone it has no way to learn of the reset.
        (0..2).for_each(|at| cluster.pause(at));
        let keys = || missing.iter().map(|&at| key(at));
        let [reader, writer, other] = &mut clients;
        queue(reader, keys().map(|key| format!("GET {key}")));
        queue(writer, keys().map(|key| format!("SET {key} lost")));
        let both = keys().collect::<Vec<_>>().join(" ");
        queue(other, [format!("MGET {both}")].into_iter());
        cluster.resume(2);
        let mut all = replies(reader, missing.len());
        all.extend(replies(writer, missing.len()));
        for reply in all.into_iter().chain(replies(other, 1)) {
            assert!(reply.starts_with('-'), "{reply}");
        }
        assert!(cluster.log(2).contains("lease expired"));
        until("it is not ready", || {
            page(cluster.members[2].http_port, "/readyz").is_some_and(|page| page.0 == 503)
        });

        (0..2).for_each(|at| cluster.resume(at));
        until("it holds its share again", || is_spread(&cluster));
        let values = read(&cluster, 2);
        for (at, value) in values.iter().enumerate() {
            let expected = if missing.contains(&at) { "new" } else { "old" };
            assert_eq!(value, expected, "{}", key(at));
        }
    });
}

#[test]
fn a_node_that_returns_with_its_disk_does_not_serve_shards_that_were_reset() {
    both_ways(|| {
        let (cluster, flags) = single_copies();
        cluster.kill(1);
        let missing = missing_keys(&cluster, 0);
        write(&cluster, 0, missing.clone(), "new");

        // It comes back alone, and with the setting off: what it has stored counts.
        [0, 2].into_iter().for_each(|at| cluster.kill(at));
        cluster.start_node_with(1, &[]);
        let reply = cluster.ask(1, &["GET", &key(missing[0])]);
        assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");

        // The others read the restarted shards from their logs.
        restart(&cluster, &[0, 2], flags);
        let values = read(&cluster, 1);
        for (at, value) in values.iter().enumerate() {
            let expected = if missing.contains(&at) { "new" } else { "old" };
            assert_eq!(value, expected, "{}", key(at));
        }
    });
}

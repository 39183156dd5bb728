//! The number of Raft groups follows the nodes and workers, while the shards stay as they are.

use ringfort_cluster::MapVersion;
use std::io::Write;

use serde_json::{json, Value};

use super::support::{
    ask, exchange, next_reply, simulated, sleep, split_shard, until, with, with_separate_groups,
    with_six_machines, TestCluster, TestConnection,
};
use crate::plan::SECOND;

const KEYS: usize = 200;

fn groups(cluster: &TestCluster) -> Value {
    cluster.view(0)["groups"].clone()
}

fn shards(cluster: &TestCluster) -> Vec<Value> {
    let (_, body) = exchange(cluster.members[0].http_port, "GET /v1/shards", "").unwrap();
    serde_json::from_str(&body).unwrap()
}

/// Increments every key, and expects `value`: a write that is lost, repeated or refused shows.
fn increment_all(client: &mut TestConnection, value: &mut usize) {
    *value += 1;
    for key in 0..KEYS {
        assert_eq!(
            ask(client, &["INCR", &format!("key:{key}")]),
            format!(":{value}")
        );
    }
    assert_eq!(ask(client, &["DBSIZE"]), format!(":{KEYS}"));
}

#[test]
fn one_group_holds_all_shards_and_runs_scripts_as_one_redis_does() {
    simulated(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        assert_eq!(split_shard(cluster.members[1].http_port, 3, None), 8);
        assert_eq!(
            (groups(&cluster), &cluster.view(0)["shards"]),
            (json!(1), &json!(9))
        );
        assert!(shards(&cluster)
            .iter()
            .all(|it| it["group"] == 0 && it["leader"].is_string()));

        let script = "for i = 1, 50 do redis.call('SET', 'k' .. i, i) end local n = #redis.call('KEYS', '*') redis.call('FLUSHALL') return n";
        for node in 0..3 {
            assert_eq!(cluster.ask(node, &["EVAL", script, "0"]), ":50");
        }
        cluster.verify();
    });
}

#[test]
fn an_existing_cluster_converges_under_load_and_restarts_with_other_workers() {
    with_separate_groups(|| {
        let cluster = TestCluster::start_with(&[("--workers", "2"), ("--threads", "2")]);
        until("the cluster is whole", || cluster.is_whole());
        let (mut client, mut value) = (cluster.connect(1), 0);
        assert_eq!(
            ask(&mut client, &["CONFIG", "SET", "share-groups", "yes"]),
            "+OK"
        );
        until("each worker has one group", || {
            increment_all(&mut client, &mut value);
            groups(&cluster) == 2
        });
        sleep(30 * SECOND);
        assert_eq!((groups(&cluster), shards(&cluster).len()), (json!(2), 8));

        (0..3).for_each(|at| cluster.kill(at));
        (0..3).for_each(|at| cluster.start_node_with(at, &[]));
        until("the one worker has one group", || {
            groups(&cluster) == 1 && cluster.is_whole()
        });
        increment_all(&mut cluster.connect(2), &mut value);
        // The remaining group is not group 0, where a deferred script without keys used to go.
        let mut client = cluster.connect(0);
        let lines = "INCR key:0\r\nEVAL return(redis.call([[INCR]],[[key:0]])) 0\r\n".repeat(2);
        client.0.get_mut().write_all(lines.as_bytes()).unwrap();
        for value in value + 1..=value + 4 {
            assert_eq!(next_reply(&mut client), format!(":{value}"));
        }
        cluster.verify();
    });
}

#[test]
fn groups_divide_for_a_new_node_and_join_again_when_it_has_left() {
    simulated(|| {
        let flags = [("--auto-split", "no")];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.is_whole());
        let (mut client, mut value) = (cluster.connect(0), 0);
        cluster.start_node_with(3, &flags);
        until("each node has its share", || {
            increment_all(&mut client, &mut value);
            let view = cluster.view(0);
            let nodes = view["nodes"].as_array().unwrap();
            nodes.len() == 4 && nodes.iter().all(|it| it["holds"] == 6 && it["votes"] == 6)
        });
        sleep(30 * SECOND);
        assert_eq!(groups(&cluster), 4);
        let version = with(|it| it.newest_topology()).unwrap().map_version();
        assert_eq!(
            version,
            MapVersion(1 + 3),
            "three divisions, and nothing else"
        );

        let leave = format!("POST /v1/nodes/{}/drain", with(|it| it.nodes[3].id()));
        assert_eq!(
            exchange(cluster.members[0].http_port, &leave, "{}")
                .unwrap()
                .0,
            200
        );
        until("one group is left", || {
            increment_all(&mut client, &mut value);
            groups(&cluster) == 1
        });
        cluster.verify();
    });
}

#[test]
fn a_script_flushes_by_prefix_while_groups_divide_and_join() {
    const FLUSH: &str = "local at, count = '0', 0 repeat \
        local page = redis.call('SCAN', at, 'MATCH', 'page:*') at = page[1] \
        for _, key in ipairs(page[2]) do count = count + redis.call('DEL', key) end \
        until at == '0' return count";
    simulated(|| {
        let flags = [("--auto-split", "no")];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.is_whole());
        let mut client = cluster.connect(0);
        assert_eq!(ask(&mut client, &["SET", "other", "v"]), "+OK");
        let pages: Vec<String> = (0..KEYS).map(|key| format!("page:{key}")).collect();
        let pairs = pages.iter().flat_map(|key| [key.as_str(), "v"]);
        let fill: Vec<&str> = ["MSET"].into_iter().chain(pairs).collect();
        let mut flush_until = |what, count: usize| {
            until(what, || {
                let is_reached = groups(&cluster) == count;
                assert_eq!(ask(&mut client, &fill), "+OK");
                assert_eq!(ask(&mut client, &["EVAL", FLUSH, "0"]), format!(":{KEYS}"));
                assert_eq!(ask(&mut client, &["DBSIZE"]), ":1");
                is_reached
            })
        };
        cluster.start_node_with(3, &flags);
        flush_until("the groups have divided", 4);
        let leave = format!("POST /v1/nodes/{}/drain", with(|it| it.nodes[3].id()));
        let (status, _) = exchange(cluster.members[0].http_port, &leave, "{}").unwrap();
        assert_eq!(status, 200);
        flush_until("one group is left", 1);
        cluster.verify();
    });
}

/// Regression: it waited for the leader's next heartbeat to learn that the write was committed.
#[test]
fn a_search_at_a_follower_does_not_wait_for_a_heartbeat() {
    simulated(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
        let create = ["FT.CREATE", "idx", "SCHEMA", "n", "NUMERIC"];
        assert_eq!(ask(&mut clients[0], &create), "+OK");
        sleep(SECOND);
        for count in 1..=30 {
            let write = ["HSET", &format!("doc:{count}"), "n", "1"];
            assert_eq!(ask(&mut clients[0], &write), ":1");
            let (reader, began) = (&mut clients[count % 3], with(|it| it.context.now()));
            let search = ["FT.SEARCH", "idx", "*", "LIMIT", "0", "0"];
            assert_eq!(ask(reader, &search), "*1");
            assert_eq!(next_reply(reader), format!(":{count}"));
            let took = with(|it| it.context.now()) - began;
            assert!(took < SECOND / 50, "search {count} took {took}");
        }
    });
}

#[test]
fn a_search_sees_every_write_while_groups_divide_and_join() {
    simulated(|| {
        let flags = [("--auto-split", "no")];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.is_whole());
        let (mut writer, mut reader) = (cluster.connect(0), cluster.connect(1));
        let create = ["FT.CREATE", "idx", "SCHEMA", "n", "NUMERIC"];
        assert_eq!(ask(&mut writer, &create), "+OK");
        let mut round = 0;
        let mut search_until = |what, count: usize| {
            until(what, || {
                let is_reached = groups(&cluster) == count;
                round += 1;
                let query = format!("@n:[{round} {round}]");
                for key in 1..=20 {
                    let words = ["HINCRBY", &format!("doc:{key}"), "n", "1"];
                    assert_eq!(ask(&mut writer, &words), format!(":{round}"));
                    let search = ["FT.SEARCH", "idx", &query, "LIMIT", "0", "0"];
                    assert_eq!(ask(&mut reader, &search), "*1");
                    assert_eq!(next_reply(&mut reader), format!(":{key}"));
                }
                is_reached
            })
        };
        cluster.start_node_with(3, &flags);
        search_until("the groups have divided", 4);
        let leave = format!("POST /v1/nodes/{}/drain", with(|it| it.nodes[3].id()));
        let (status, _) = exchange(cluster.members[0].http_port, &leave, "{}").unwrap();
        assert_eq!(status, 200);
        search_until("one group is left", 1);
        cluster.verify();
    });
}

#[test]
fn a_node_that_misses_a_join_catches_up_by_a_snapshot() {
    with_separate_groups(|| {
        let flags = [("--shards", "2"), ("--auto-split", "no")];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.has_all_votes(2));
        let (mut client, mut value) = (cluster.connect(0), 0);
        increment_all(&mut client, &mut value);
        assert_eq!(
            ask(&mut client, &["CONFIG", "SET", "share-groups", "yes"]),
            "+OK"
        );
        while !with(|it| it.newest_topology()).unwrap().is_regrouping() {
            sleep(SECOND / 1000);
        }
        cluster.kill(2);
        until("the others have joined their groups", || {
            groups(&cluster) == 1
        });
        increment_all(&mut client, &mut value);

        cluster.start_node_with(2, &flags);
        until("it has caught up", || cluster.has_all_votes(2));
        assert!(cluster.log(2).contains("installed a snapshot"));
        cluster.verify();
        cluster.kill(0);
        increment_all(&mut cluster.connect(2), &mut value);
    });
}

/// Writes values of 1 KB.
fn fill(client: &mut TestConnection, keys: usize) {
    for key in 0..keys {
        let words = ["SET", &format!("data:{key}"), &format!("{key:01000}")];
        assert_eq!(ask(client, &words), "+OK");
    }
}

#[test]
fn a_node_that_was_down_gets_a_large_group_in_pieces_with_the_parent_first() {
    simulated(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        cluster.terminate(2);
        cluster.wait_for_exit(2);
        sleep(35 * SECOND);
        fill(&mut cluster.connect(0), 4000);
        sleep(5 * SECOND);

        cluster.start_node_with(2, &[]);
        until("the group is divided", || groups(&cluster) == 8);
        until("the pieces are joined", || {
            groups(&cluster) == 1 && cluster.is_whole()
        });
        let log = cluster.log(2);
        let installed = log
            .lines()
            .filter(|it| it.contains("installed a snapshot") && it.contains("group=group"));
        let installed = Vec::from_iter(installed);
        assert_eq!(installed.len(), 8, "{installed:?}");
        assert!(installed[0].contains("group=group 0 "), "{installed:?}");
        cluster.verify();
    });
}

#[test]
fn a_full_cache_regains_its_third_replica() {
    simulated(|| {
        let flags = [
            ("--profile", "cache"),
            ("--durability", "none"),
            ("--value-compression", "no"),
            ("--maxmemory", "2mb"),
        ];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.is_whole());
        let mut client = cluster.connect(0);
        fill(&mut client, 4000);
        let keys =
            |client: &mut TestConnection| ask(client, &["DBSIZE"])[1..].parse::<usize>().unwrap();
        let before = keys(&mut client);
        assert!(before < 3000, "{before} keys, so the cache is not full");

        cluster.kill(2);
        cluster.start_node_with(2, &flags);
        until("the group is divided", || groups(&cluster) != 1);
        until("the pieces are joined", || {
            groups(&cluster) == 1 && cluster.is_whole()
        });
        assert!(keys(&mut client) > before * 9 / 10);
        cluster.verify();
    });
}

/// Regression: the node looked for the leaders of its groups under the numbers of their shards, found none, and reported
/// after 15 seconds that it had caught up.
#[test]
fn a_restarted_node_has_not_caught_up_during_a_long_copy_after_divisions() {
    simulated(|| {
        let flags = [
            ("--durability", "none"),
            ("--shards", "2"),
            ("--auto-split", "no"),
        ];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.has_all_votes(2));
        fill(&mut cluster.connect(0), 1000);
        let restart = || {
            cluster.kill(2);
            cluster.start_node_with(2, &flags);
        };
        let has_caught_up = || with(|it| it.nodes[2].has_caught_up());
        // Each restart divides the group, and the pieces join the one with the higher id.
        for id in 1..=2 {
            restart();
            until("the pieces are joined", || {
                has_caught_up() && groups(&cluster) == 1 && shards(&cluster)[0]["group"] == id
            });
        }
        let slow = [
            "CONFIG",
            "SET",
            "SCOPE",
            "NODE",
            "move-bytes-per-sec",
            "16kb",
        ];
        (0..2).for_each(|at| assert_eq!(cluster.ask(at, &slow), "+OK"));
        restart();
        sleep(30 * SECOND);
        assert!(!cluster.has_all_votes(2), "the copy was too fast");
        assert!(!has_caught_up());
        until("it has caught up", has_caught_up);
        until("the cluster is whole", || cluster.has_all_votes(2));
    });
}

/// Regression: a slow script without declared keys was sent to group 0, which had joined another one.
#[test]
fn a_slow_script_without_declared_keys_runs_on_the_sole_group_after_joins() {
    const SLOW: &str = "for _ = 1, 3000000 do end return redis.call('GET', ARGV[1])";
    with_separate_groups(|| {
        let cluster = TestCluster::start_with(&[("--shards", "2"), ("--auto-split", "no")]);
        until("the cluster is whole", || cluster.has_all_votes(2));
        assert_eq!(
            cluster.ask(0, &["CONFIG", "SET", "share-groups", "yes"]),
            "+OK"
        );
        until("one group is left", || groups(&cluster) == 1);
        assert_eq!(shards(&cluster)[0]["group"], 1);
        assert_eq!(cluster.ask(0, &["SET", "k", "v"]), "+OK");
        for at in 0..3 {
            assert_eq!(cluster.ask(at, &["EVAL", SLOW, "0", "k"]), "v");
        }
    });
}

#[test]
fn a_growing_cluster_reaches_its_layout_despite_a_crash_and_then_rests() {
    with_six_machines(|| {
        let flags = [("--shards", "48"), ("--auto-split", "no")];
        let cluster = TestCluster::start_with(&flags);
        until("the cluster is whole", || cluster.has_all_votes(48));
        let (mut client, mut value) = (cluster.connect(0), 0);
        let topology = || with(|it| it.newest_topology()).unwrap();
        let mut work_until = |what, holds: &dyn Fn() -> bool| {
            until(what, || {
                increment_all(&mut client, &mut value);
                sleep(SECOND);
                holds()
            });
        };
        let is_balanced = |count: usize| {
            let view = cluster.view(0);
            let has_share =
                |node: &&Value| node["holds"].as_u64().unwrap().abs_diff(144 / count as u64) <= 1;
            view["nodes"]
                .as_array()
                .unwrap()
                .iter()
                .filter(has_share)
                .count()
                == count
        };
        cluster.start_node_with(3, &flags);
        work_until("each node has its share", &|| is_balanced(4));
        (4..6).for_each(|at| cluster.start_node_with(at, &flags));
        until("the layout has six nodes", || {
            topology()
                .layout
                .clone()
                .is_some_and(|it| it.nodes.len() == 6)
        });
        let planned = topology().layout.clone().unwrap().parts;
        cluster.kill(4);
        sleep(5 * SECOND);
        cluster.start_node_with(4, &flags);
        work_until("each node has its share, and leads its slots", &|| {
            let (view, masters) = (cluster.view(0), topology().masters_by_shard());
            let leads_its_own = |node: &Value| {
                node["leads"]
                    == masters
                        .iter()
                        .filter(|it| node["id"] == it.to_string())
                        .count()
            };
            is_balanced(6)
                && view["nodes"].as_array().unwrap().iter().all(leads_its_own)
                && groups(&cluster).as_u64() <= Some(12)
        });
        sleep(20 * SECOND);
        let at_rest = topology().map_version();
        sleep(60 * SECOND);
        assert_eq!(
            (
                topology().map_version(),
                topology().layout.clone().unwrap().parts
            ),
            (at_rest, planned)
        );
        cluster.verify();
    });
}

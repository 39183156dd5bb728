//! The slot map follows the placement. When it followed the leaders, a client with an old one flushed and counted nothing.

use std::collections::BTreeSet;
use std::io::Write;

use ringfort_cluster::{slot_of, SlotSet};

use super::support::{
    ask, both_ways, connect_to, exchange, next_reply, simulated, sleep, split_shard, until, whole,
    with, TestCluster, TestConnection,
};
use crate::clients::own_slots;
use crate::plan::SECOND;

const KEYS: usize = 900;

struct Master {
    client: TestConnection,
    slots: SlotSet,
}

impl Master {
    fn keys(&self) -> BTreeSet<String> {
        let all = (0..KEYS).map(|it| format!("key:{it}"));
        all.filter(|it| self.slots.contains_key(it.as_bytes()))
            .collect()
    }

    fn write_keys(&mut self) {
        let keys = self.keys();
        let lines = String::from_iter(keys.iter().map(|it| format!("SET {it} v\r\n")));
        self.client.0.get_mut().write_all(lines.as_bytes()).unwrap();
        keys.iter()
            .for_each(|_| assert_eq!(next_reply(&mut self.client), "+OK"));
    }

    fn elements(&mut self, header: &str) -> BTreeSet<String> {
        (0..header[1..].parse().expect(header))
            .map(|_: usize| next_reply(&mut self.client))
            .collect()
    }

    fn scan(&mut self) -> BTreeSet<String> {
        let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
        loop {
            assert_eq!(ask(&mut self.client, &["SCAN", &cursor]), "*2");
            cursor = next_reply(&mut self.client);
            let header = next_reply(&mut self.client);
            found.extend(self.elements(&header));
            if cursor == "0" {
                return found;
            }
        }
    }
}

fn masters(cluster: &TestCluster) -> [Master; 3] {
    until("the cluster is whole", || cluster.is_whole());
    sleep(2 * SECOND);
    cluster.members.each_ref().map(|node| {
        let mut client = connect_to(node.cluster_port);
        Master {
            slots: own_slots(&ask(&mut client, &["CLUSTER", "NODES"])),
            client,
        }
    })
}

#[test]
fn each_master_covers_exactly_its_slots_wherever_the_leader_is() {
    both_ways(|| {
        let cluster = TestCluster::start_with(&[("--auto-split", "no")]);
        let mut masters = masters(&cluster);
        masters.iter_mut().for_each(Master::write_keys);
        let (mut left, mut other_database) = (KEYS, cluster.connect(0));
        assert_eq!(ask(&mut other_database, &["SELECT", "5"]), "+OK");
        assert_eq!(
            ask(&mut other_database, &["MSET", "a", "", "b", "", "c", ""]),
            "+OK"
        );
        for (at, master) in masters.iter_mut().enumerate() {
            cluster.until_leads((at + 1) % 3);
            split_shard(cluster.members[0].http_port, at as _, None);
            let keys = master.keys();
            assert!(keys.len() > KEYS / 5 && master.scan() == keys);
            let header = ask(&mut master.client, &["KEYS", "key:*"]);
            assert_eq!(master.elements(&header), keys);
            let client = &mut master.client;
            assert_eq!(ask(client, &["DBSIZE"]), format!(":{}", keys.len()));
            let info = ask(client, &["INFO", "keyspace"]);
            assert!(
                info.contains(&format!("db0:keys={},", keys.len())),
                "{info}"
            );
            let key = ask(client, &["RANDOMKEY"]);
            assert!(keys.contains(&key), "{key}");
            assert_eq!(ask(client, &["FLUSHALL", "NOW"]), "-ERR syntax error");
            assert_eq!(ask(client, &["FLUSHALL"]), "+OK");
            assert_eq!(
                ask(
                    client,
                    &[
                        "CLUSTER",
                        "COUNTKEYSINSLOT",
                        &slot_of(key.as_bytes()).to_string()
                    ]
                ),
                ":0"
            );
            assert_eq!(ask(client, &["RANDOMKEY"]), "$-1");
            left -= keys.len();
            assert_eq!(cluster.ask(at, &["DBSIZE"]), format!(":{left}"));
        }
        assert_eq!(
            (left, ask(&mut other_database, &["DBSIZE"])),
            (0, ":0".into())
        );
    });
}

/// Such a script covered the whole cluster, and failed as soon as the writes of cluster clients had divided the only group.
#[test]
fn a_script_without_declared_keys_covers_the_slots_of_its_master_in_any_group() {
    both_ways(|| {
        const DELETE: &str = "local n, cursor = 0, '0' repeat local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1]) \
            for _, key in ipairs(page[2]) do n = n + redis.call('DEL', key) end cursor = page[1] until cursor == '0' return n";
        const CALL: &str = "return redis.call(unpack(ARGV))";
        let cluster = TestCluster::start_with(&[("--auto-split", "no")]);
        let mut masters = masters(&cluster);
        let library = "#!lua name=all\nredis.register_function('flush', function() return redis.call('FLUSHDB') end)";
        assert_eq!(cluster.ask(0, &["FUNCTION", "LOAD", library]), "all");
        let flushes = [
            &["EVAL", CALL, "0", "FLUSHALL"][..],
            &["EVAL", CALL, "0", "FLUSHDB", "ASYNC"],
            &["FCALL", "flush", "0"],
        ];
        for (at, flush) in flushes.into_iter().enumerate() {
            masters.iter_mut().for_each(Master::write_keys);
            let foreign = masters[(at + 1) % 3].keys().pop_first().unwrap();
            let master = &mut masters[at];
            let (keys, client) = (master.keys(), &mut master.client);
            let (key, others) = (keys.first().unwrap(), format!(":{}", KEYS - keys.len()));
            assert_eq!(
                ask(client, &["EVAL", CALL, "0", "DBSIZE"]),
                format!(":{}", keys.len())
            );
            assert!(keys.contains(&ask(client, &["EVAL", CALL, "0", "RANDOMKEY"])));
            for declared in [&["0"][..], &["1", key]] {
                let line = [&["EVAL", CALL], declared, &["DEL", &foreign]].concat();
                assert!(ask(client, &line).contains("a non local key"));
            }
            let header = ask(client, &["EVAL_RO", CALL, "0", "KEYS", "key:*"]);
            assert_eq!(master.elements(&header), keys);
            assert_eq!(ask(&mut master.client, flush), "+OK");
            assert_eq!(cluster.ask(at, &["DBSIZE"]), others);
            master.write_keys();
            let client = &mut master.client;
            let lines = format!(
                "DEL {key}\r\nEVAL \"{DELETE}\" 0 key:*\r\nSET {key} new\r\nEVAL \"return redis.call('DBSIZE')\" 0\r\n"
            );
            client.0.get_mut().write_all(lines.as_bytes()).unwrap();
            let replies = [(); 4].map(|()| next_reply(client));
            assert_eq!(
                replies,
                [":1", &format!(":{}", keys.len() - 1), "+OK", ":1"]
            );
            for line in [&["MULTI"][..], &["EVAL", CALL, "0", "FLUSHALL"], &["EXEC"]] {
                ask(client, line);
            }
            assert_eq!(next_reply(client), "+OK");
            assert_eq!(cluster.ask(at, &["DBSIZE"]), others);
        }
    });
}

/// A flush removed a master's keys page by page and group by group, so a reader could see a part of them.
#[test]
fn a_master_flushes_its_slots_in_one_step() {
    both_ways(|| {
        let cluster = TestCluster::start();
        let mut masters = masters(&cluster);
        masters.iter_mut().for_each(Master::write_keys);
        let (master, mut reader) = (&mut masters[0], cluster.connect(1));
        let (tag, own) = (master.keys().pop_first().unwrap(), master.keys().len());
        let keys = Vec::from_iter((0..12_000).map(|it| format!("{{{tag}}}{it}")));
        let pairs = keys.iter().flat_map(|it| [it.as_str(), ""]);
        assert_eq!(
            ask(
                &mut reader,
                &Vec::from_iter(["MSET"].into_iter().chain(pairs))
            ),
            "+OK"
        );
        master.client.0.get_mut().write_all(b"FLUSHDB\r\n").unwrap();
        let count = ["EVAL_RO", "return redis.call('DBSIZE')", "0"];
        let mut counts = std::iter::repeat_with(|| ask(&mut reader, &count));
        let before = format!(":{}", KEYS + keys.len());
        assert_eq!(
            counts.find(|it| *it != before).unwrap(),
            format!(":{}", KEYS - own)
        );
        assert_eq!(next_reply(&mut master.client), "+OK");
        cluster.verify();
    });
}

/// EXEC refused a flush beside WATCH or commands on keys, and a script's flush published `del` events.
#[test]
fn a_flush_at_a_master_is_part_of_its_transaction_or_script() {
    both_ways(|| {
        const SCRIPT: &str = "redis.call('SET', KEYS[1], 1) redis.call('FLUSHALL') \
            redis.call('INCR', KEYS[1]) return redis.call('DBSIZE')";
        let cluster = TestCluster::start_with(&[("--notify-keyspace-events", "Eg")]);
        let (mut masters, mut listener) = (masters(&cluster), cluster.connect(1));
        masters.iter_mut().for_each(Master::write_keys);
        whole(&mut listener, &["SUBSCRIBE", "__keyevent@0__:del"]);
        let [master, other, _] = &mut masters;
        let (key, foreign) = (
            master.keys().pop_first().unwrap(),
            other.keys().pop_first().unwrap(),
        );
        let left = format!(":{}", KEYS - master.keys().len() + 1);
        let mut watchers = [&key, &foreign].map(|key| {
            let mut watcher = cluster.connect(2);
            ask(&mut watcher, &["WATCH", key]);
            ask(&mut watcher, &["MULTI"]);
            watcher
        });
        let own = master.keys().len();
        for (is_touched, reply) in [
            (true, "*-1".into()),
            (false, format!("*5 +OK :{own} +OK :1 :1")),
        ] {
            ask(&mut master.client, &["WATCH", &key]);
            if is_touched {
                cluster.ask(1, &["SET", &key, "touched"]);
            }
            for line in [
                &["MULTI"][..],
                &["SET", &key, "5"],
                &["DBSIZE"],
                &["FLUSHDB"],
                &["INCR", &key],
                &["DBSIZE"],
            ] {
                ask(&mut master.client, line);
            }
            assert_eq!(whole(&mut master.client, &["EXEC"]), reply);
        }
        assert_eq!(cluster.ask(0, &["DBSIZE"]), left);
        assert_eq!(
            watchers.each_mut().map(|it| ask(it, &["EXEC"])),
            ["*-1", "*0"]
        );
        master.write_keys();
        assert_eq!(ask(&mut master.client, &["EVAL", SCRIPT, "1", &key]), ":1");
        assert_eq!(
            (cluster.ask(0, &["DBSIZE"]), cluster.ask(0, &["GET", &key])),
            (left, "1".into())
        );
        cluster.ask(0, &["DEL", &foreign]);
        assert_eq!([(); 4].map(|()| next_reply(&mut listener))[3], foreign);
        cluster.verify();
    });
}

/// A script's transaction also has placeholders for its listings, and the keys of its earlier calls, in any group.
#[test]
fn a_script_that_lists_and_counts_sees_no_key_that_it_has_used_on_the_plain_port() {
    both_ways(|| {
        let cluster = TestCluster::start();
        let mut masters = masters(&cluster);
        masters.iter_mut().for_each(Master::write_keys);
        for at in 0..3 {
            let foreign = masters[(at + 1) % 3].keys().pop_first().unwrap();
            let script = format!(
                "if ARGV[1] == 'get' then return redis.call('GET', '{foreign}') end \
                return {{#redis.call('KEYS', '*'), #redis.call('KEYS', 'key*'), redis.call('DBSIZE')}}"
            );
            (0..5).for_each(|_| assert_eq!(cluster.ask(at, &["EVAL", &script, "0", "get"]), "v"));
            let own = masters[at].keys().len();
            let counts = whole(&mut masters[at].client, &["EVAL", &script, "0", "count"]);
            assert_eq!(counts, format!("*3 :{own} :{own} :{own}"));
        }
    });
}

/// It was an estimate until the node had counted its keys by slot in the background.
#[test]
fn info_counts_the_keys_of_a_master_exactly_from_the_first_call() {
    both_ways(|| {
        let cluster = TestCluster::start();
        let [mut master, ..] = masters(&cluster);
        let tag = master.keys().pop_first().unwrap();
        let fill =
            "for i = 1, 20000 do redis.call('SET', '{' .. KEYS[1] .. '}' .. i, '', 'EX', 999) end \
            redis.call('HSETEX', KEYS[1], 'EX', 999, 'FIELDS', 1, 'f', 'v')";
        assert_eq!(cluster.ask(1, &["EVAL", fill, "1", &tag]), "$-1");
        let mut check = |change: &[&str], start: &str, end: &str| {
            assert!(!cluster.ask(2, change).starts_with('-'));
            for line in [
                &["INFO"][..],
                &["EVAL", "return redis.call('INFO', 'keyspace')", "1", &tag],
            ] {
                let info = ask(&mut master.client, line);
                let found = info.lines().find(|it| it.starts_with("db0:")).expect(&info);
                assert!(
                    found.starts_with(start) && found.ends_with(end),
                    "{change:?}: {found}"
                );
            }
        };
        let other = format!("{{{tag}}}1");
        check(&["PING"], "db0:keys=20001,expires=20000,", "subexpiry=1");
        check(
            &["COPY", &tag, &other, "REPLACE"],
            "db0:keys=20001,expires=19999,",
            "subexpiry=2",
        );
        check(
            &["DEL", &other],
            "db0:keys=20000,expires=19999,",
            "subexpiry=1",
        );
        check(
            &["HDEL", &tag, "f"],
            "db0:keys=19999,expires=19999,",
            "subexpiry=0",
        );
    });
}

#[test]
fn each_master_publishes_the_events_of_its_slots() {
    simulated(|| {
        let cluster = TestCluster::start_with(&[("--notify-keyspace-events", "E$")]);
        let (mut writers, mut subscribers) = (masters(&cluster), masters(&cluster));
        for it in &mut subscribers {
            let header = ask(&mut it.client, &["SUBSCRIBE", "__keyevent@0__:set"]);
            it.elements(&header);
        }
        writers.iter_mut().for_each(Master::write_keys);
        for it in &mut subscribers {
            for key in it.keys() {
                assert_eq!([(); 4].map(|()| next_reply(&mut it.client))[3], key);
            }
        }
    });
}

#[test]
fn a_client_that_does_not_know_a_new_master_misses_no_key() {
    simulated(|| {
        let cluster = TestCluster::start();
        let mut masters = masters(&cluster);
        masters.iter_mut().for_each(Master::write_keys);
        cluster.start_node_with(3, &[]);
        sleep(30 * SECOND);
        let reconnected = |at: usize| Master {
            client: connect_to(cluster.members[at].cluster_port),
            slots: masters[at].slots.clone(),
        };
        let mut reconnected = [0, 1, 2].map(reconnected);
        for master in masters.iter_mut().chain(&mut reconnected) {
            assert!(master.scan().is_superset(&master.keys()));
        }
        let refuses = |it: &mut Master| {
            ask(&mut it.client, &["DBSIZE"]).starts_with("-CLUSTERDOWN the slot map has changed")
        };
        assert!(
            masters.iter_mut().all(refuses) && refuses(&mut masters[0]),
            "a retry does not help"
        );
        let master = &mut masters[1];
        master.slots = own_slots(&ask(&mut master.client, &["CLUSTER", "NODES"]));
        assert_eq!(
            ask(&mut master.client, &["DBSIZE"]),
            format!(":{}", master.keys().len())
        );
        assert_eq!(master.scan(), master.keys());
        assert!(ask(&mut masters[2].client, &["FLUSHALL"]).starts_with("-CLUSTERDOWN "));
        assert_eq!(cluster.ask(0, &["DBSIZE"]), format!(":{KEYS}"));
    });
}

/// For ten minutes after a restart, a flush at one master emptied all.
#[test]
fn a_master_flushes_only_its_slots_after_a_failover_that_no_client_has_seen() {
    simulated(|| {
        let cluster = TestCluster::start();
        let mut before = masters(&cluster);
        before.iter_mut().for_each(Master::write_keys);
        cluster.kill(2);
        sleep(5 * SECOND);
        cluster.start_node_with(2, &[]);
        until("the cluster is whole", || cluster.is_whole());
        sleep(2 * SECOND);
        let mut left = KEYS;
        for (at, master) in before.iter_mut().enumerate() {
            if at > 0 {
                master.client = connect_to(cluster.members[at].cluster_port);
            }
            assert_eq!(master.scan(), master.keys());
            assert_eq!(ask(&mut master.client, &["FLUSHALL"]), "+OK");
            left -= master.keys().len();
            assert_eq!(cluster.ask(0, &["DBSIZE"]), format!(":{left}"));
        }
    });
}

/// With the map of a failover, new connections missed the keys of the node that had returned.
#[test]
fn every_map_of_a_rolling_restart_covers_all_keys_or_names_a_node_that_refuses() {
    simulated(|| {
        let cluster = TestCluster::start();
        masters(&cluster).iter_mut().for_each(Master::write_keys);
        let on_new_connection =
            |at: usize, line: &[&str]| ask(&mut connect_to(cluster.members[at].cluster_port), line);
        for failed in [2, 0, 1] {
            cluster.kill(failed);
            sleep(2 * SECOND);
            let known = [(failed + 1) % 3, (failed + 2) % 3];
            on_new_connection(known[0], &["CLUSTER", "NODES"]);
            let count = |at| {
                on_new_connection(at, &["DBSIZE"])[1..]
                    .parse::<usize>()
                    .ok()
            };
            assert_eq!(known.map(count).into_iter().sum::<Option<_>>(), Some(KEYS));
            cluster.start_node_with(failed, &[]);
            until("the cluster is whole", || cluster.is_whole());
            sleep(2 * SECOND);
            assert_eq!([0, 1].map(count).into_iter().sum::<Option<_>>(), Some(KEYS));
            for line in [
                &["DBSIZE"][..],
                &["KEYS", "*"],
                &["SCAN", "0"],
                &["FLUSHALL"],
            ] {
                assert!(on_new_connection(2, line).starts_with("-CLUSTERDOWN "));
            }
        }
        // valkey-glide leaves a node out of a flush while it has no connection to it.
        let mut retrying = connect_to(cluster.members[2].cluster_port);
        for code in ["-CLUSTERDOWN ", "-READONLY ", "-READONLY "] {
            assert!(ask(&mut retrying, &["FLUSHALL"]).starts_with(code));
        }
        assert!(cluster.view(0)["warnings"]
            .to_string()
            .contains("rebalance"));
        let [first, second, mut standby] = masters(&cluster);
        let client = &mut standby.client;
        assert!(ask(client, &["CLUSTER", "NODES"]).contains("myself,slave"));
        assert!(ask(client, &["INFO", "replication"]).contains("role:slave"));
        assert!(ask(client, &["FLUSHALL"]).starts_with("-READONLY "));
        let its_master = [&first, &second]
            .into_iter()
            .find(|it| it.slots.ranges()[0].0 == 0);
        let key = its_master.unwrap().keys().pop_first().unwrap();
        assert!(ask(client, &["GET", &key]).starts_with("-MOVED "));
        assert_eq!(ask(client, &["READONLY"]), "+OK");
        assert_eq!(ask(client, &["GET", &key]), "v");
        assert_eq!(
            [0, 1].map(|at| on_new_connection(at, &["FLUSHALL"])),
            ["+OK"; 2]
        );
        assert_eq!(cluster.ask(0, &["DBSIZE"]), ":0");
    });
}

fn rebalance(cluster: &TestCluster) {
    until("the cluster is whole", || cluster.is_whole());
    let answer = exchange(cluster.members[0].http_port, "POST /v1/rebalance", "{}");
    assert_eq!(answer.map(|it| it.0), Some(200));
}

#[test]
fn a_stand_in_has_a_new_epoch_and_ends_its_shard_subscriptions_when_the_master_returns() {
    simulated(|| {
        let cluster = TestCluster::start();
        let [mut stand_in, _, failed] = masters(&cluster);
        let epoch = |it: &mut Master| {
            let info = ask(&mut it.client, &["CLUSTER", "INFO"]);
            info.lines()
                .find(|it| it.starts_with("cluster_my_epoch"))
                .unwrap()
                .to_owned()
        };
        let before = epoch(&mut stand_in);
        cluster.kill(2);
        sleep(SECOND / 2);
        assert_ne!(epoch(&mut stand_in), before);
        stand_in.slots = own_slots(&ask(&mut stand_in.client, &["CLUSTER", "NODES"]));
        let channel = stand_in
            .keys()
            .intersection(&failed.keys())
            .next()
            .cloned()
            .unwrap();
        let header = ask(&mut stand_in.client, &["SSUBSCRIBE", &channel]);
        stand_in.elements(&header);
        cluster.start_node_with(2, &[]);
        rebalance(&cluster);
        masters(&cluster);
        assert_eq!(
            [(); 4].map(|()| next_reply(&mut stand_in.client)),
            ["*3", "sunsubscribe", &channel, ":0"]
        );
        assert_eq!(ask(&mut stand_in.client, &["PING"]), "+PONG");
    });
}

#[test]
fn the_other_masters_stand_in_for_a_failed_one_until_a_rebalance() {
    simulated(|| {
        let cluster = TestCluster::start();
        let mut before = masters(&cluster);
        cluster.kill(2);
        sleep(SECOND / 2);
        let slots = |it: &mut Master| own_slots(&ask(&mut it.client, &["CLUSTER", "NODES"]));
        let (first, second) = (slots(&mut before[0]), slots(&mut before[1]));
        assert!(first.includes(&before[0].slots) && second.includes(&before[1].slots));
        assert_eq!(SlotSet::all().without(&first), second);
        cluster.start_node_with(2, &[]);
        assert_eq!(
            masters(&cluster).map(|it| it.slots),
            [first, second, SlotSet::default()]
        );
        rebalance(&cluster);
        assert_eq!(
            masters(&cluster).map(|it| it.slots),
            before.map(|it| it.slots)
        );
    });
}

#[test]
fn each_master_comes_to_lead_its_slots_while_cluster_clients_write() {
    simulated(|| {
        let cluster = TestCluster::start_with(&[("--auto-split", "no")]);
        let mut masters = masters(&cluster);
        until("each node leads its slots", || {
            masters.iter_mut().for_each(Master::write_keys);
            let map = with(|it| it.newest_topology())
                .unwrap()
                .group_map()
                .unwrap();
            masters.iter().enumerate().all(|(at, master)| {
                let group = map.group_of(master.slots.iter().next().unwrap());
                let shared = with(|it| it.nodes[at].process.as_ref()?.shared.clone()).unwrap();
                map.slots(group) == Some(&master.slots) && shared.leadership.leads(group)
            })
        });
        let mut plain = cluster.connect(0);
        until("plain clients have one group again", || {
            (0..20).for_each(|_| assert_eq!(ask(&mut plain, &["SET", "key:0", "v"]), "+OK"));
            cluster.view(0)["groups"] == 1
        });
        masters.iter_mut().for_each(Master::write_keys);
    });
}

#[test]
fn the_replica_port_serves_reads_and_redirects_writes_also_after_a_failover() {
    both_ways(|| {
        let (cluster, ports) = (TestCluster::stopped(), [7480, 7481, 7482]);
        for (at, port) in ports.iter().enumerate() {
            cluster.start_node_with(at, &[("--cluster-replica-port", &port.to_string())]);
        }
        masters(&cluster).iter_mut().for_each(Master::write_keys);
        let check = |at: usize| {
            let master_port = cluster.members[at].cluster_port;
            let mut replica = connect_to(ports[at]);
            until("the replica port is listed", || {
                ask(&mut replica, &["CLUSTER", "NODES"]).contains("myself,slave")
            });
            let mut client = connect_to(master_port);
            let slots = own_slots(&ask(&mut client, &["CLUSTER", "NODES"]));
            let mut master = Master { client, slots };
            let info = ask(&mut replica, &["INFO", "replication"]);
            assert!(info.contains("role:slave") && info.contains("master_repl_offset:1"));
            assert_eq!(ask(&mut replica, &["READONLY"]), "+OK");
            let keys = master.keys();
            for key in keys.iter().step_by(20) {
                let value = format!("{at} {}", keys.len());
                assert_eq!(ask(&mut master.client, &["SET", key, &value]), "+OK");
                let moved = ask(&mut replica, &["SET", key, "wrong"]);
                assert!(
                    moved.starts_with("-MOVED ") && moved.ends_with(&format!(":{master_port}"))
                );
                assert_eq!(ask(&mut replica, &["GET", key]), value);
            }
            let key = keys.first().unwrap();
            for line in [
                &["FLUSHALL"][..],
                &["EVAL", "return redis.call('FLUSHALL')", "0"],
                &["EVAL", "return redis.call('DEL', ARGV[1])", "0", key],
                &["EVAL", "#!lua\nreturn 1", "0"],
                &["FUNCTION", "FLUSH"],
                &["FT.CREATE", "index", "SCHEMA", "field", "TAG"],
                &["FT.DROPINDEX", "index", "DD"],
            ] {
                let reply = ask(&mut replica, line);
                assert!(reply.starts_with("-READONLY "), "{line:?}: {reply}");
            }
            let count = ["EVAL", "return redis.call('DBSIZE')", "0"];
            assert_eq!(ask(&mut replica, &count), format!(":{}", keys.len()));
            assert_eq!(ask(&mut replica, &["DBSIZE"]), format!(":{}", keys.len()));
            keys.len()
        };
        assert_eq!((0..3).map(check).sum::<usize>(), KEYS);
        cluster.kill(2);
        sleep(10 * SECOND);
        assert_eq!((0..2).map(check).sum::<usize>(), KEYS);
    });
}

/// A client that added up PUBSUB of all listed nodes counted every subscriber twice.
#[test]
fn a_subscriber_counts_only_at_the_port_by_which_it_came() {
    simulated(|| {
        let (cluster, ports) = (TestCluster::stopped(), [7480, 7481, 7482]);
        for (at, port) in ports.iter().enumerate() {
            cluster.start_node_with(at, &[("--cluster-replica-port", &port.to_string())]);
        }
        until("the cluster is whole", || cluster.is_whole());
        let ports = [cluster.members[0].cluster_port, ports[0]];
        let counts = |port| {
            let client = &mut connect_to(port);
            ask(client, &["PUBSUB", "NUMSUB", "news"]);
            let [_, subscribers] = [(); 2].map(|()| next_reply(client));
            let [patterns, channels] =
                ["NUMPAT", "CHANNELS"].map(|it| ask(client, &["PUBSUB", it]));
            format!("{subscribers} {patterns} {channels}")
        };
        for at in 0..2 {
            let mut subscriber = connect_to(ports[at]);
            for line in [["SUBSCRIBE", "news"], ["PSUBSCRIBE", "sport.*"]] {
                assert_eq!(ask(&mut subscriber, &line), "*3");
                (0..3).for_each(|_| _ = next_reply(&mut subscriber));
            }
            assert_eq!(
                [ports[at], ports[1 - at]].map(counts),
                [":1 :1 *1", ":0 :0 *0"]
            );
            assert_eq!(ask(&mut subscriber, &["RESET"]), "+RESET");
            assert_eq!(ports.map(counts), [":0 :0 *0"; 2]);
        }
    });
}

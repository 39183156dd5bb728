//! Reads of several groups show one instant and count their lookups once, also while keys move between the groups.

use std::io::Write;

use ringfort::node::os::simulated::PLANTED_BUG;

use super::support::{
    ask, connect_to, next_reply, sleep, until, whole, with_separate_groups, TestCluster,
    TestConnection,
};
use crate::plan::{MILLISECOND, SECOND};

fn start() -> TestCluster {
    let cluster = TestCluster::start_with(&[("--auto-split", "no")]);
    until("the cluster has settled", || cluster.is_settled());
    cluster
}

/// Stores the only key, and has a client rename it through all `names` for a while. Calls `check` meanwhile.
fn while_renaming(cluster: &TestCluster, names: &[String], mut check: impl FnMut()) {
    let mut mover = cluster.connect(1);
    assert_eq!(ask(&mut mover, &["SET", &names[0], "1"]), "+OK");
    for step in 0..600 {
        let [from, to] = [step, step + 1].map(|it| &names[it % names.len()]);
        let line = format!("RENAME {from} {to}\r\n");
        mover.0.get_mut().write_all(line.as_bytes()).unwrap();
        sleep(step as u64 % 40 * MILLISECOND / 10);
        check();
        assert_eq!(next_reply(&mut mover), "+OK");
    }
}

fn names() -> Vec<String> {
    Vec::from_iter((0..24).map(|it| format!("name:{it}")))
}

fn expect_one_key(client: &mut TestConnection, turn: &mut usize) {
    *turn += 1;
    let (command, start): (&[&str], _) = match *turn % 3 {
        0 => (&["RANDOMKEY"], "name:"),
        1 => (&["DBSIZE"], ":1"),
        _ => (&["KEYS", "*"], "*1 name:"),
    };
    let reply = whole(client, command);
    assert!(reply.starts_with(start), "{command:?}: {reply}");
}

#[test]
fn a_key_that_moves_between_groups_is_always_found_once() {
    with_separate_groups(|| {
        let cluster = start();
        let (mut client, mut turn) = (cluster.connect(0), 0);
        while_renaming(&cluster, &names(), || {
            expect_one_key(&mut client, &mut turn)
        });
    });
}

#[test]
fn a_key_that_moves_between_the_groups_of_a_master_is_always_found_once() {
    with_separate_groups(|| {
        let cluster = start();
        sleep(30 * SECOND);
        let (mut client, mut turn) = (connect_to(cluster.members[0].cluster_port), 0);
        let mut own = names();
        own.retain(|it| ask(&mut client, &["DEL", it]) == ":0");
        assert!(own.len() > 3 && cluster.leads(0) > 1, "{own:?}");
        while_renaming(&cluster, &own, || expect_one_key(&mut client, &mut turn));
    });
}

/// Renames the only document through all groups, in bursts of which some outlast a search's attempts without locks. Returns the first
/// search that has not found it once.
fn find_wrong_search() -> Option<String> {
    let (cluster, _) = TestCluster::start_four(&[("--auto-split", "no")]);
    let (mut mover, mut client, names) = (cluster.connect(1), cluster.connect(0), names());
    let create = ["FT.CREATE", "idx", "SCHEMA", "n", "NUMERIC"];
    assert_eq!(ask(&mut mover, &create), "+OK");
    assert_eq!(ask(&mut mover, &["HSET", &names[0], "n", "1"]), ":1");
    let (mut steps, mut searches) = (0.., 0);
    for burst in (0..60).map(|it| 1 + it % 20) {
        for step in steps.by_ref().take(burst) {
            let [from, to] = [step, step + 1].map(|it| &names[it % names.len()]);
            // WAIT keeps them from sharing a commit.
            let line = format!("RENAME {from} {to}\r\nWAIT 0 0\r\n");
            mover.0.get_mut().write_all(line.as_bytes()).unwrap();
        }
        for _ in 0..burst {
            let reply = whole(&mut client, &["FT.SEARCH", "idx", "*", "NOCONTENT"]);
            if !reply.starts_with("*2 :1 name:") {
                return Some(reply);
            }
            searches += 1;
        }
        for _ in 0..burst {
            assert_eq!([(); 2].map(|()| next_reply(&mut mover))[0], "+OK");
        }
    }
    let stats = whole(&mut client, &["INFO", "commandstats"]).to_lowercase();
    let counted = format!("ft.search:calls={searches},");
    assert!(stats.contains(&counted), "{counted} {stats}");
    None
}

#[test]
fn a_search_finds_a_document_that_moves_between_groups_once() {
    with_separate_groups(|| assert_eq!(find_wrong_search(), None));
}

#[test]
fn a_search_that_reads_each_group_at_its_own_instant_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "SearchIgnoresChanges");
        assert!(find_wrong_search().is_some());
    });
}

#[test]
fn a_read_that_is_repeated_counts_its_lookups_once() {
    with_separate_groups(|| {
        let (cluster, _) = TestCluster::start_four(&[("--auto-split", "no")]);
        let (mut writer, mut reader) = (cluster.connect(1), cluster.connect(0));
        let names = names();
        let exists = Vec::from_iter(["EXISTS"].into_iter().chain(names.iter().map(|it| &it[..])));
        for step in 0..300 {
            let line = format!("SET {} 1\r\n", names[step % names.len()]);
            writer.0.get_mut().write_all(line.as_bytes()).unwrap();
            sleep(step as u64 % 20 * MILLISECOND / 10);
            assert!(ask(&mut reader, &exists).starts_with(':'));
            assert_eq!(next_reply(&mut writer), "+OK");
        }
        sleep(2 * SECOND);
        let counted = |at| {
            let mut client = cluster.connect(at);
            client.stat("stats", "keyspace_hits") + client.stat("stats", "keyspace_misses")
        };
        assert_eq!((0..4).map(counted).sum::<u64>(), 300 * 24);
    });
}

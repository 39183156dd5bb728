//! Transactions between groups are whole or absent after a power cut under `everysec`. The seeds cannot show this: they never cut the power
//! of a quorum, because that may lose writes.

use std::io::Write;
use std::sync::atomic::Ordering::Relaxed;

use ringfort::node::os::simulated::PLANTED_BUG;

use super::support::{
    ask, next_reply, simulated, sleep, until, whole, with, with_separate_groups, MoreFlags,
    TestCluster, TestConnection,
};
use crate::plan::{MILLISECOND, SECOND};

const ROUNDS: u64 = 12;
const KEYS: u64 = 12;
const FLAGS: MoreFlags = &[("--auto-split", "no")];
/// Its writes depend on what it reads.
const COUNT_BOTH: &str = "local n = redis.call('INCR', KEYS[1]) redis.call('SET', KEYS[2], n)";
const TRANSFER: &str =
    "redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1])";

fn names(prefix: &str) -> Vec<String> {
    Vec::from_iter((0..KEYS).map(|it| format!("{prefix}:{it}")))
}

fn send(client: &mut TestConnection, words: &[&str]) {
    let strings = words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len()));
    let request = format!("*{}\r\n{}", words.len(), String::from_iter(strings));
    client.0.get_mut().write_all(request.as_bytes()).unwrap();
}

fn set_all(client: &mut TestConnection, keys: &[String], value: &str) {
    let pairs = keys.iter().flat_map(|it| [it.as_str(), value]);
    send(client, &Vec::from_iter(["MSET"].into_iter().chain(pairs)));
}

/// Sends transactions of every kind, without reading their replies.
fn load(clients: &mut [TestConnection], steps: std::ops::Range<u64>) {
    let (accounts, same, counts) = (names("account"), names("same"), names("count"));
    for step in steps {
        let (text, at) = (step.to_string(), |it: u64| (it % KEYS) as usize);
        let client = &mut clients[step as usize % clients.len()];
        match step % 5 {
            0 if step % 3 == 0 => {
                let keys = same.iter().map(String::as_str);
                send(client, &Vec::from_iter(["DEL"].into_iter().chain(keys)));
            }
            0 => set_all(client, &same, &text),
            1 => {
                let pair = at(step) / 2 * 2;
                let keys = [&counts[pair], &counts[pair + 1]];
                send(client, &["EVAL", COUNT_BOTH, "2", keys[0], keys[1]]);
            }
            2 => {
                let keys = [&accounts[at(step)], &accounts[at(step / 7)]];
                send(client, &["EVAL", TRANSFER, "2", keys[0], keys[1], &text]);
            }
            _ => {
                send(client, &["MULTI"]);
                send(client, &["DECRBY", &accounts[at(step)], &text]);
                send(client, &["INCRBY", &accounts[at(step / 7)], &text]);
                send(client, &["EXEC"]);
            }
        }
        // Too large to be copied, so it waits for the disks.
        if step % 97 == 0 {
            set_all(
                client,
                &names("large"),
                &format!("{step:0>9}").repeat(20_000),
            );
        }
        sleep(step % 3 * MILLISECOND);
    }
}

/// The start of each value.
fn read(cluster: &TestCluster, prefix: &str) -> Vec<i64> {
    let (mut client, mut values) = (cluster.connect(0), Vec::new());
    for key in names(prefix) {
        let mut reply = String::new();
        until("the key is served", || {
            reply = whole(&mut client, &["GETRANGE", &key, "0", "8"]);
            reply.is_empty() || reply.parse::<i64>().is_ok()
        });
        values.push(reply.parse().unwrap_or(0));
    }
    values
}

/// Cuts the power of the nodes that `losers` names in each round. Returns the first transactions that are half there.
fn find_torn(
    cluster: &TestCluster,
    nodes: usize,
    flags: MoreFlags,
    losers: fn(u64) -> Vec<usize>,
) -> Option<String> {
    // Few cuts fall into the window of some bugs.
    let passes = if PLANTED_BUG.get().is_some() { 5 } else { 1 };
    (0..passes * ROUNDS).find_map(|number| {
        let (round, first) = (number % ROUNDS, number * 1000);
        // A learner that is ahead of the voters would need an operator.
        until("the cluster has settled", || cluster.is_settled());
        let mut clients = Vec::from_iter((0..2 * nodes).map(|at| cluster.connect(at % nodes)));
        load(&mut clients, first..first + 150 + round * 71);
        for at in losers(round) {
            with(|it| it.nodes[at].crash(true, &mut it.context));
        }
        drop(clients);
        for at in losers(round) {
            sleep(round % 4 * SECOND);
            cluster.start_node_with(at, flags);
        }
        // Commands that a surviving node has received still run.
        let mut last = None;
        until("the values are steady", || {
            let all = ["account", "same", "count", "large"].map(|it| read(cluster, it));
            last.replace(all.clone()) == Some(all)
        });
        let [accounts, same, counts, large] = last.expect("they were read");
        let is_whole = accounts.iter().sum::<i64>() == 0
            && [&same, &large].map(|all| all.iter().all(|it| *it == all[0])) == [true; 2]
            && counts.chunks(2).all(|it| it[0] == it[1]);
        (!is_whole).then(|| format!("round {round}: {accounts:?} {same:?} {counts:?} {large:?}"))
    })
}

/// Moves fresh elements from the heads of lists to other groups, and cuts the power. Returns the first list that has lost its old
/// element, which was synced and never taken.
fn find_robbed_list() -> Option<String> {
    let flags = &[FLAGS[0], ("--replicas", "1")];
    let (cluster, lists) = (TestCluster::start_with(flags), names("list"));
    let move_it = "redis.call('RPUSH', KEYS[2], redis.call('LPOP', KEYS[1]))";
    (0..6).find_map(|round| {
        until("the cluster has settled", || cluster.is_settled());
        let mut client = cluster.connect((round + 1) % 3);
        for list in &lists {
            ask(&mut client, &["DEL", list]);
            assert_eq!(ask(&mut client, &["RPUSH", list, "old"]), ":1");
        }
        sleep(3 * SECOND);
        for (at, list) in lists.iter().enumerate() {
            let done = format!("done:{at}");
            ask(&mut client, &["LPUSH", list, "new"]);
            match (at + round / 3) % 3 {
                0 => send(&mut client, &["LMOVE", list, &done, "LEFT", "LEFT"]),
                1 => send(&mut client, &["EVAL", move_it, "2", list, &done]),
                _ => ([
                    "MULTI",
                    &format!("LPOP {list}"),
                    &format!("RPUSH {done} 1"),
                    "EXEC",
                ]
                .iter())
                .for_each(|it| send(&mut client, &Vec::from_iter(it.split(' ')))),
            }
            send(&mut client, &["PING", "end"]);
            while next_reply(&mut client) != "end" {}
        }
        with(|it| it.nodes[round % 3].crash(true, &mut it.context));
        cluster.start_node_with(round % 3, flags);
        lists.iter().find_map(|list| {
            let mut last = String::new();
            until("the list is served", || {
                last = ask(&mut client, &["LINDEX", list, "-1"]);
                !last.starts_with('-')
            });
            (last != "old").then(|| format!("round {round}: {list} ends with {last}"))
        })
    })
}

#[test]
fn a_redone_pop_takes_no_other_element() {
    with_separate_groups(|| assert_eq!(find_robbed_list(), None));
}

#[test]
fn a_pop_that_is_redone_as_it_was_sent_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "PopRedoneAsSent");
        assert!(find_robbed_list().is_some());
    });
}

fn all_or_all_but_one(round: u64) -> Vec<usize> {
    Vec::from_iter((0..4).filter(|at| *at as u64 != round % 6))
}

fn find_torn_on_four_nodes() -> Option<String> {
    let (cluster, _) = TestCluster::start_four(FLAGS);
    find_torn(&cluster, 4, FLAGS, all_or_all_but_one)
}

fn find_torn_without_copies() -> Option<String> {
    let flags = &[FLAGS[0], ("--replicas", "1")];
    let losers =
        |round| Vec::from_iter((0..3 - round as usize / 6).map(|at| (at + round as usize) % 3));
    find_torn(&TestCluster::start_with(flags), 3, flags, losers)
}

#[test]
fn no_transaction_is_torn_when_most_nodes_lose_power() {
    simulated(|| assert_eq!(find_torn_on_four_nodes(), None));
}

#[test]
fn no_transaction_is_torn_when_the_only_replica_of_a_group_loses_power() {
    with_separate_groups(|| assert_eq!(find_torn_without_copies(), None));
}

#[test]
fn a_group_that_does_not_redo_its_lost_parts_is_found() {
    simulated(|| {
        PLANTED_BUG.get_or_init(|| "LostPartsNotRedone");
        assert!(find_torn_on_four_nodes().is_some());
    });
}

#[test]
fn a_value_that_is_redone_in_place_of_its_commands_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "ValuesRedone");
        assert!(find_torn_without_copies().is_some());
    });
}

#[test]
fn a_step_that_is_answered_before_its_sync_is_found() {
    simulated(|| {
        PLANTED_BUG.get_or_init(|| "StepAnsweredBeforeSync");
        assert!(find_torn_on_four_nodes().is_some());
    });
}

#[test]
fn a_group_that_denies_its_lost_vote_is_found() {
    with_separate_groups(|| {
        PLANTED_BUG.get_or_init(|| "LostVoteDenied");
        assert!(find_torn_without_copies().is_some());
    });
}

#[test]
fn transactions_do_not_wait_for_a_disk() {
    with_separate_groups(|| {
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        for at in 0..3 {
            with(|it| (it.nodes[at].disk_state.sync_delay_us).store(300 * MILLISECOND, Relaxed));
        }
        let mut client = cluster.connect(0);
        for _ in 0..100 {
            let began = with(|it| it.context.now());
            assert_eq!(
                ask(&mut client, &["MSET", "a", "1", "b", "1", "c", "1"]),
                "+OK"
            );
            ask(&mut client, &["EVAL", COUNT_BOTH, "2", "a", "b"]);
            let took = with(|it| it.context.now()) - began;
            assert!(took < 100 * MILLISECOND, "{took} us");
            sleep(20 * MILLISECOND);
        }
    });
}

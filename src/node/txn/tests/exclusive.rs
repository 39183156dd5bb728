//! Flushes, swaps, DBSIZE and KEYS in transactions between groups.

use ringfort_cluster::GroupId;
use ringfort_store::Rng;

use crate::testing::{key_in, settle, Alone, FakeClient};
use crate::Worker;

const DATABASES: usize = 3;

fn ask(worker: &mut Worker, client: &mut FakeClient, words: &[&str]) -> String {
    client.send(worker, words);
    // Large values are handled on other threads.
    for _ in 0..1_000_000 {
        worker.receive();
        worker.flush();
        // As the server does with the reply of a script that has flushed.
        for (waiter, mut reply) in std::mem::take(&mut worker.cx.io.pending_io[0].outlines) {
            crate::take_notes(&mut reply);
            worker.cx.io.complete_whole(waiter, reply);
        }
        if !worker.cx.io.is_waiting(client.conn.key()) {
            return client.heard(worker);
        }
        std::thread::yield_now();
    }
    panic!("no reply to {words:?}");
}

fn ask_line(worker: &mut Worker, client: &mut FakeClient, line: &str) -> String {
    ask(worker, client, &Vec::from_iter(line.split(' ')))
}

fn random_line(rng: &mut Rng) -> String {
    let [key, other] = [(); 2].map(|()| format!("key{}", rng.below(6)));
    let [first, second] = [(); 2].map(|()| rng.below(DATABASES));
    match rng.below(40) {
        0 => "FLUSHALL".into(),
        1 | 2 => "FLUSHDB".into(),
        3..=8 => format!("SWAPDB {first} {second}"),
        9..=12 => "DBSIZE".into(),
        13..=17 => format!("SELECT {first}"),
        18..=20 => format!("MOVE {key} {first}"),
        21..=23 => format!("RENAME {key} {other}"),
        24..=27 => format!("SETRANGE {key} {} x", 70_000 + rng.below(1000)),
        28 | 29 => format!("EXPIREAT {key} 9999999999"),
        30 => format!("DEL {key}"),
        31..=33 => format!("KEYS {key}*"),
        _ => format!("APPEND {key} {}", rng.below(1000)),
    }
}

fn contents(worker: &mut Worker, client: &mut FakeClient) -> String {
    let mut text = String::new();
    for database in (0..DATABASES).rev() {
        ask_line(worker, client, &format!("SELECT {database}"));
        for key in 0..6 {
            for line in ["STRLEN key#", "GETRANGE key# -9 -1", "EXPIRETIME key#"] {
                text += &ask_line(worker, client, &line.replace('#', &key.to_string()));
            }
        }
    }
    text
}

#[test]
fn transactions_and_scripts_give_the_results_of_their_commands_in_one_group() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut one = Alone::start(dirs[0].path(), "everysec");
    let mut two = Alone::with_two_groups(dirs[1].path(), "everysec");
    let (one, two, rng) = (&mut one.worker, &mut two.worker, &mut Rng::new(1));
    let (reference, client) = (&mut FakeClient::of(one), &mut FakeClient::of(two));
    for round in 0..200 {
        let mut lines = Vec::from_iter((0..8).map(|_| random_line(rng)));
        lines.push("SELECT 0".into());
        let (expected, found);
        if round % 2 == 0 {
            let replies = lines.iter().map(|it| ask_line(one, reference, it));
            expected = format!("*{} {}", lines.len(), String::from_iter(replies));
            ask_line(two, client, "MULTI");
            lines.iter().for_each(|it| _ = ask_line(two, client, it));
            found = ask_line(two, client, "EXEC");
        } else {
            let calls = lines
                .iter()
                .map(|it| format!("redis.pcall('{}'), ", it.replace(' ', "', '")));
            let listing = if round % 4 == 1 {
                "#redis.call('KEYS', 'key*')"
            } else {
                ""
            };
            let script = format!("return {{{}{listing}}}", String::from_iter(calls));
            expected = ask(one, reference, &["EVAL", &script, "0"]);
            found = ask(two, client, &["EVAL", &script, "0"]);
        }
        assert_eq!(found, expected, "round {round}: {lines:?}");
        assert_eq!(
            contents(two, client),
            contents(one, reference),
            "round {round}: {lines:?}"
        );
    }
}

/// Regression: a SWAPDB that one group did not get left the two databases mixed.
#[test]
fn a_swap_neither_changes_nor_locks_anything_while_a_group_has_no_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let [mut swapper, mut reader] = [(); 2].map(|()| FakeClient::of(worker));
    let key = key_in(worker, GroupId(0));
    assert_eq!(ask(worker, &mut reader, &["SET", &key, "old"]), "+OK ");
    worker.cx.groups[1].standing.leads = false;
    swapper.send(worker, &["SWAPDB", "0", "1"]);
    settle(worker);
    assert_eq!(ask(worker, &mut reader, &["GET", &key]), "$3 old ");
    assert_eq!(swapper.heard(worker), "");
}

#[test]
fn a_new_leader_locks_all_keys_of_a_prepared_swap() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let [mut swapper, mut reader] = [(); 2].map(|()| FakeClient::of(worker));
    let key = key_in(worker, GroupId(0));
    assert_eq!(ask(worker, &mut reader, &["SET", &key, "old"]), "+OK ");
    swapper.send(worker, &["SWAPDB", "0", "1"]);
    assert!((0..50).any(|_| {
        worker.flush();
        worker.cx.groups[0].databases.has_prepared()
    }));
    let now = worker.cx.monotonic();
    worker.cx.groups[0].on_leader_change(true, false, now);
    assert!(worker.cx.groups[0].has_exclusive_transaction());
    assert_eq!(ask(worker, &mut reader, &["GET", &key]), "$-1 ");
}

/// Regression: a client that began tracking after the reply to FLUSHALL still got its invalidation.
#[test]
fn a_flush_is_answered_when_all_groups_have_applied_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let (mut client, key) = (FakeClient::of(worker), key_in(worker, GroupId(0)));
    assert_eq!(ask(worker, &mut client, &["SET", &key, "old"]), "+OK ");
    assert_eq!(ask(worker, &mut client, &["FLUSHALL"]), "+OK ");
    assert!(worker.cx.groups[0].databases.keyspace(0).is_empty());
}

/// Regression: keys were listed before they were locked, so a key that was renamed in between had neither name.
#[test]
fn keys_in_a_transaction_never_sees_half_of_a_rename() {
    let script: &[&[&str]] = &[&["EVAL", "return {redis.call('KEYS', '*')}", "0"]];
    let multi: &[&[&str]] = &[&["MULTI"], &["KEYS", "*"], &["EXEC"]];
    let both: &[&[&str]] = &[&["MULTI"], script[0], &["KEYS", "*"], &["EXEC"]];
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let [mut lister, mut renamer] = [(); 2].map(|()| FakeClient::of(worker));
    let mut keys = [0, 1].map(|it| key_in(worker, GroupId(it)));
    ask(worker, &mut renamer, &["SET", &keys[0], "v"]);
    for (commands, head_start) in
        (0..8).flat_map(|turns| [script, multi, both].map(|it| (it, turns)))
    {
        commands.iter().for_each(|it| lister.send(worker, it));
        (0..head_start).for_each(|_| _ = worker.flush());
        renamer.send(worker, &["RENAME", &keys[0], &keys[1]]);
        settle(worker);
        let listed = ask(worker, &mut lister, &["PING"]);
        assert!(
            listed.contains("*1 *1 $")
                && listed.matches("*1 $").count() == 1 + usize::from(commands == both),
            "after {head_start} turns: {listed}"
        );
        assert_eq!(ask(worker, &mut renamer, &["PING"]), "+OK +PONG ");
        keys.swap(0, 1);
    }
}

#[test]
fn a_key_that_has_expired_and_is_set_again_counts_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let client = &mut FakeClient::of(worker);
    ask_line(worker, client, "SET key old PX 1");
    std::thread::sleep(std::time::Duration::from_millis(5));
    worker.cx.refresh_clock();
    for line in ["MULTI", "SET key new", "DBSIZE"] {
        ask_line(worker, client, line);
    }
    assert_eq!(ask_line(worker, client, "EXEC"), "*2 +OK :1 ");
}

/// Regression: a join and a flush waited for each other until the flush timed out.
#[test]
fn a_group_does_not_freeze_between_the_lock_and_the_prepare_of_a_flush() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    FakeClient::of(worker).send(worker, &["FLUSHDB"]);
    assert!((0..50).any(|_| {
        worker.flush();
        let locks = worker.cx.groups[0].locks.as_ref();
        locks.is_some_and(|it| it.delays_regrouping() && !it.has_bound())
    }));
}

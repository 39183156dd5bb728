//! Memory at its bound: what goes, when it goes, and what that costs the log.

use ringfort_store::Keyspace;
use tempfile::TempDir;

use super::*;
use crate::testing::{Alone, FakeClient};

/// Room for some 1,000 keys of 1 KiB.
const ROOM_BYTES: u64 = 1 << 20;
const VALUE: &str = match std::str::from_utf8(&[b'v'; 1000]) {
    Ok(text) => text,
    Err(_) => "",
};

fn start(dir: &TempDir, policy: &str) -> (Alone, FakeClient) {
    let mut alone = Alone::start(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let max = (worker.used_memory() + ROOM_BYTES).to_string();
    let settings = [("maxmemory", max.as_str()), ("maxmemory-policy", policy)];
    worker.shared.settings.set(&settings).unwrap();
    worker.take_up_changes();
    let caller = FakeClient::of(worker);
    (alone, caller)
}

fn set(worker: &mut Worker, caller: &mut FakeClient, keys: std::ops::Range<usize>) {
    for key in keys {
        caller.send(worker, &["SET", &format!("key:{key}"), VALUE]);
    }
}

/// Twice as many as there is room for, in twenty turns.
fn set_too_many(worker: &mut Worker, caller: &mut FakeClient) {
    for turn in 0..20 {
        set(worker, caller, turn * 100..(turn + 1) * 100);
        worker.flush();
    }
}

fn keys(worker: &Worker) -> usize {
    let keyspaces = worker
        .shards
        .iter()
        .flat_map(|shard| shard.databases.in_use());
    keyspaces.map(Keyspace::len).sum()
}

/// Each eviction was a turn of its own, with a record in the log: a write to a full cache cost four times what it costs Redis.
#[test]
fn evictions_join_the_turn_of_the_writes_that_need_the_room() {
    let dir = tempfile::tempdir().unwrap();
    let (mut alone, mut caller) = start(&dir, "allkeys-lru");
    let worker = &mut alone.worker;
    set_too_many(worker, &mut caller);
    let applied = |worker: &Worker| {
        let entries = worker.shards.iter().map(|shard| shard.applied().0 .0);
        entries.sum::<u64>()
    };
    let (before, evicted) = (applied(worker), worker.io.stats.evicted_keys.get());
    assert!((800..1200).contains(&evicted), "{evicted}");
    set(worker, &mut caller, 5000..5100);
    assert_eq!(applied(worker), before, "the turn has not ended");
    worker.flush();
    assert_eq!(applied(worker), before + 2, "one entry for each shard");
    let evicted = worker.io.stats.evicted_keys.get() - evicted;
    assert!((80..120).contains(&evicted), "{evicted}");
    assert!(worker.used_memory() <= worker.live.maxmemory_bytes + ROOM_BYTES / 20);
    let answers = caller.heard(worker);
    assert_eq!(answers.matches("+OK ").count(), 2100, "{answers}");
}

#[test]
fn what_was_not_used_for_long_goes_first() {
    let dir = tempfile::tempdir().unwrap();
    let (mut alone, mut caller) = start(&dir, "allkeys-lru");
    let worker = &mut alone.worker;
    set(worker, &mut caller, 0..800);
    worker.flush();
    for shard in &worker.shards {
        let (keyspace, now) = (shard.databases.keyspace(0), worker.now());
        for key in 0..400 {
            let old = keyspace.access.restored(Some(1000), None, now);
            keyspace.set_access_bits(format!("key:{key}").as_bytes(), old, now);
        }
    }
    for from in [1000, 1100, 1200, 1300] {
        set(worker, &mut caller, from..from + 100);
        worker.flush();
    }
    let is_there = |key: usize| {
        let key = format!("key:{key}");
        let databases = &worker.shards[worker.place(worker.shard_of(key.as_bytes()))].databases;
        databases.keyspace(0).contains(key.as_bytes(), worker.now())
    };
    let old = (0..400).filter(|&key| is_there(key)).count();
    let young = (400..800).filter(|&key| is_there(key)).count();
    assert!(old < 250, "{old} old keys are left");
    assert!(young > 390, "{young} young keys are left");
}

#[test]
fn where_nothing_may_go_writes_are_refused_and_what_frees_memory_is_not() {
    let dir = tempfile::tempdir().unwrap();
    for policy in ["noeviction", "volatile-lru"] {
        let dir = dir.path().join(policy);
        std::fs::create_dir(&dir).unwrap();
        let dir = tempfile::tempdir_in(dir).unwrap();
        let (mut alone, mut caller) = start(&dir, policy);
        let worker = &mut alone.worker;
        set_too_many(worker, &mut caller);
        assert!(caller.heard(worker).ends_with("'maxmemory'. "));
        assert!((900..1200).contains(&keys(worker)), "{}", keys(worker));
        for key in 0..200 {
            caller.send(worker, &["DEL", &format!("key:{key}")]);
        }
        worker.flush();
        caller.heard(worker);
        set(worker, &mut caller, 0..1);
        worker.flush();
        assert_eq!(caller.heard(worker), "+OK ");
        alone.stop();
    }
}

/// A node of a cluster that leads few shards gave up all of their keys, and refused writes because of copies that others lead.
#[test]
fn writes_are_let_in_where_others_can_free_the_memory() {
    for is_led_elsewhere in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (mut alone, mut caller) = start(&dir, "allkeys-lru");
        let worker = &mut alone.worker;
        set(worker, &mut caller, 0..500);
        worker.flush();
        caller.heard(worker);
        worker.shards[0].standing.leads = !is_led_elsewhere;
        worker.shared.settings.set(&[("maxmemory", "1")]).unwrap();
        worker.take_up_changes();
        while worker.shrink_step() {}
        assert_eq!(keys(worker) > 100, is_led_elsewhere, "{}", keys(worker));
        let key = crate::testing::key_in(worker, 1);
        caller.send(worker, &["SET", &key, "v"]);
        worker.flush();
        let answer = caller.heard(worker);
        assert_eq!(answer == "+OK ", is_led_elsewhere, "{answer}");
    }
}

#[test]
fn the_clock_frees_memory_where_nobody_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut alone, mut caller) = start(&dir, "allkeys-random");
    let worker = &mut alone.worker;
    set(worker, &mut caller, 0..900);
    worker.flush();
    let max = worker.used_memory() - ROOM_BYTES / 2;
    let settings = [("maxmemory", &*max.to_string())];
    worker.shared.settings.set(&settings).unwrap();
    worker.cycle();
    while worker.shrink_step() {}
    assert!(worker.used_memory() <= max);
    assert!((300..500).contains(&keys(worker)), "{}", keys(worker));
}

/// The sum of what is counted shard by shard is what all of them have.
#[test]
fn memory_is_counted_where_it_changes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut alone, mut caller) = start(&dir, "noeviction");
    let worker = &mut alone.worker;
    for words in [
        &["SELECT", "3"][..],
        &["RPUSH", "list", "a", VALUE],
        &["SWAPDB", "3", "9"],
        &["SELECT", "9"],
        &["SET", "key", VALUE],
        &["RENAME", "list", "other"],
        &["COPY", "other", "copy", "DB", "12"],
        &["FLUSHDB"],
    ] {
        caller.send(worker, words);
        worker.flush();
        worker.used_memory();
        let bytes = |shard: &crate::shard::Shard| {
            let all = shard.databases.iter().map(Keyspace::bytes);
            all.sum::<usize>()
        };
        let all: usize = worker.shards.iter().map(bytes).sum();
        assert_eq!(worker.upkeep.memory.data, all, "{words:?}");
    }
    assert_eq!(keys(worker), 1, "the copy is left");
}

//! One worker at its memory limit: which keys are evicted and when, and which writes are refused.

use std::ops::Range;

use ringfort_cluster::GroupId;
use ringfort_store::{AccessHistory, Keyspace};
use tempfile::TempDir;

use super::*;
use crate::testing::{settle, Alone, FakeClient};
use crate::Worker;

/// Room for about 1,000 keys of 1 KiB.
const ROOM_BYTES: u64 = 1 << 20;
const LIMIT_BYTES: u64 = BASE_BYTES + ROOM_BYTES;

struct Cache {
    alone: Alone,
    client: FakeClient,
    _dir: TempDir,
}

impl Cache {
    fn start(policy: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "none");
        let client = FakeClient::of(&mut alone.worker);
        let mut cache = Self {
            alone,
            client,
            _dir: dir,
        };
        cache.configure("maxmemory", &LIMIT_BYTES.to_string());
        cache.configure("maxmemory-policy", policy);
        cache
    }

    fn worker(&mut self) -> &mut Worker {
        &mut self.alone.worker
    }

    fn configure(&mut self, name: &str, value: &str) {
        let worker = self.worker();
        worker.cx.shared.settings.set(&[(name, value)]).unwrap();
        worker.take_up_changes();
    }

    fn run(&mut self, words: &[&str]) -> String {
        self.client.send(&mut self.alone.worker, words);
        settle(self.worker());
        self.client.heard(&mut self.alone.worker)
    }

    /// Sets keys of 1 KiB in turns of 20, and returns how many writes were refused.
    fn set(&mut self, prefix: &str, keys: Range<usize>, options: &[&str]) -> usize {
        let (worker, value) = (&mut self.alone.worker, "v".repeat(980));
        for key in keys {
            let words = ["SET", &format!("{prefix}{key}"), &value];
            self.client.send(worker, &[&words, options].concat());
            if key % 20 == 19 {
                settle(worker);
            }
        }
        settle(worker);
        self.client.heard(worker).matches("-OOM ").count()
    }

    /// Gives keys a history.
    fn age(&mut self, prefix: &str, keys: Range<usize>, idle_ms: u64, count: u8) {
        let now = self.worker().cx.now();
        let access = AccessHistory::new(Timestamp(now.0 - idle_ms), count);
        for key in keys.map(|key| format!("{prefix}{key}")) {
            for group in &self.alone.worker.cx.groups {
                for keyspace in group.databases.in_use() {
                    keyspace.set_access_of(key.as_bytes(), access, now);
                }
            }
        }
    }

    fn left(&self, prefix: &str, keys: Range<usize>) -> usize {
        let worker = &self.alone.worker;
        let keyspaces = || worker.cx.groups.iter().flat_map(|it| it.databases.in_use());
        let is_there =
            |key: &String| keyspaces().any(|it| it.contains(key.as_bytes(), worker.cx.now()));
        let keys = keys.map(|key| format!("{prefix}{key}"));
        keys.filter(is_there).count()
    }

    fn bytes_of(&self, database: u16) -> u64 {
        let groups = self.alone.worker.cx.groups.iter();
        groups
            .map(|it| it.databases.keyspace(database).bytes() as u64)
            .sum()
    }
}

#[test]
fn every_evicting_policy_takes_all_writes_and_keeps_memory_nearly_full() {
    let evicting = MaxmemoryPolicy::NAMES.iter();
    for policy in evicting.filter(|name| **name != "noeviction") {
        let mut cache = Cache::start(policy);
        assert_eq!(cache.set("key:", 0..3000, &["EX", "1000"]), 0, "{policy}");
        let bytes = cache.bytes_of(0);
        assert!(
            (ROOM_BYTES * 9 / 10..=ROOM_BYTES).contains(&bytes),
            "{policy}: {bytes}"
        );
        let evicted = cache.alone.worker.cx.shared.stats.totals().evicted_keys;
        assert_eq!(
            evicted as usize + cache.left("key:", 0..3000),
            3000,
            "{policy}"
        );
    }
}

#[test]
fn writes_do_not_wait_for_evictions_which_join_the_next_turn() {
    let mut cache = Cache::start("allkeys-lru");
    cache.set("key:", 0..1500, &[]);
    let (worker, value) = (&mut cache.alone.worker, "v".repeat(980));
    let entries = |worker: &Worker| {
        worker
            .cx
            .groups
            .iter()
            .map(|it| it.applied().0 .0)
            .sum::<u64>()
    };
    let evicted = |worker: &Worker| worker.cx.shared.stats.totals().evicted_keys;
    let before = (entries(worker), evicted(worker));
    let mut clients = [(); 2].map(|()| FakeClient::of(worker));
    for turn in 0..2 {
        for key in 0..100 {
            let key = format!("new:{turn}:{key}");
            clients[worker.cx.group_of(key.as_bytes()).0 as usize]
                .send(worker, &["SET", &key, &value]);
        }
        worker.flush();
        assert_eq!(
            clients.each_ref().map(|it| it.heard(worker)).concat(),
            "+OK ".repeat(100)
        );
        assert_eq!(evicted(worker) > before.1, turn == 1);
    }
    assert_eq!(entries(worker), before.0 + 4, "one for each shard and turn");
}

#[test]
fn the_coldest_keys_are_evicted_first() {
    // Idle time and access count of the keys to be evicted, and of those to be kept.
    for (policy, cold, warm) in [
        ("allkeys-lru", (60_400, 0), (60_000, 0)),
        ("allkeys-lfu", (0, 1), (60_000, 100)),
        ("allkeys-s3fifo", (60_000, 0), (100_000, 2)),
    ] {
        let mut cache = Cache::start(policy);
        cache.set("key:", 0..900, &[]);
        cache.age("key:", 0..500, cold.0, cold.1);
        cache.age("key:", 500..900, warm.0, warm.1);
        cache.set("new:", 0..300, &[]);
        assert!(cache.left("key:", 0..500) < 330, "{policy}");
        assert_eq!(cache.left("key:", 500..900), 400, "{policy}");
    }
}

/// Victims were sampled per group regardless of its size, so even hot keys in small groups were
/// evicted.
#[test]
fn hot_keys_outlive_cold_ones_that_share_a_hash_tag() {
    let mut cache = Cache::start("allkeys-lru");
    cache.set("hot:", 0..100, &[]);
    for round in 0..30 {
        cache.age("{tag}", 0..round * 100, 60_000, 0);
        cache.set("{tag}", round * 100..(round + 1) * 100, &[]);
        cache.age("hot:", 0..100, 0, 0);
    }
    assert_eq!(cache.left("hot:", 0..100), 100);
}

#[test]
fn s3fifo_keeps_the_working_set_through_a_scan() {
    let mut cache = Cache::start("allkeys-s3fifo");
    cache.set("hot:", 0..500, &[]);
    for round in 0..50 {
        // By the clock the scan is more recent.
        cache.age(
            "scan:",
            (round * 100usize).saturating_sub(600)..round * 100,
            60_000,
            0,
        );
        cache.age("hot:", 0..500, 120_000, 1);
        cache.set("scan:", round * 100..(round + 1) * 100, &[]);
    }
    assert_eq!(cache.left("hot:", 0..500), 500);
}

#[test]
fn volatile_ttl_evicts_what_expires_first() {
    let mut cache = Cache::start("volatile-ttl");
    cache.set("late:", 0..300, &["EX", "9000"]);
    cache.set("never:", 0..300, &[]);
    assert_eq!(cache.set("soon:", 0..1000, &["EX", "1000"]), 0);
    assert_eq!(
        cache.left("late:", 0..300) + cache.left("never:", 0..300),
        600
    );
}

#[test]
fn if_nothing_may_be_evicted_writes_are_refused_and_deletes_are_not() {
    for policy in ["noeviction", "volatile-lru"] {
        let mut cache = Cache::start(policy);
        let refused = cache.set("key:", 0..2000, &[]);
        assert!((900..1100).contains(&refused), "{policy}: {refused}");
        assert_eq!(cache.left("key:", 0..2000), 2000 - refused);
        for key in 0..100 {
            assert_eq!(cache.run(&["DEL", &format!("key:{key}")]), ":1 ");
        }
        assert_eq!(cache.set("key:", 0..1, &[]), 0);
    }
}

#[test]
fn a_trickle_of_keys_with_a_ttl_does_not_let_others_exceed_the_limit() {
    let mut cache = Cache::start("volatile-lru");
    let (worker, value) = (&mut cache.alone.worker, "v".repeat(980));
    for key in 0..3000 {
        cache
            .client
            .send(worker, &["SET", &format!("key:{key}"), &value]);
        if key % 20 == 0 {
            let words = ["SET", &format!("ttl:{key}"), "v", "EX", "1000"];
            cache.client.send(worker, &words);
            worker.flush();
        }
    }
    assert!(
        cache.bytes_of(0) < ROOM_BYTES * 11 / 10,
        "{}",
        cache.bytes_of(0)
    );
}

#[test]
fn a_lowered_limit_is_reached_without_a_write() {
    let mut cache = Cache::start("allkeys-random");
    cache.set("key:", 0..900, &[]);
    cache.configure("maxmemory", &(BASE_BYTES + ROOM_BYTES / 2).to_string());
    settle(cache.worker());
    assert!((450..512).contains(&cache.left("key:", 0..900)));
    cache.configure("maxmemory", "1");
    settle(cache.worker());
    assert_eq!(cache.left("key:", 0..900), 0);
    assert_eq!(cache.set("key:", 0..1, &[]), 1, "it does not fit");
}

#[test]
fn one_database_is_a_cache_with_a_quota_and_another_is_never_evicted() {
    let mut cache = Cache::start("noeviction");
    cache.configure("database-maxmemory-policy", "0=allkeys-lru");
    cache.configure("database-maxmemory", "0=400kb,2=100kb");
    assert_eq!(cache.set("cache:", 0..2000, &[]), 0);
    assert!((360 << 10..=400 << 10).contains(&cache.bytes_of(0)));
    cache.run(&["SELECT", "2"]);
    assert!((80..110).contains(&cache.set("small:", 0..200, &[])));
    // The queue pushes the cache out, and is refused only when that is empty.
    cache.run(&["SELECT", "1"]);
    assert_eq!(cache.set("job:", 0..800, &[]), 0);
    assert!((1..120).contains(&cache.left("cache:", 0..2000)));
    let refused = cache.set("job:", 800..1200, &[]);
    assert_eq!(cache.left("job:", 0..1200), 1200 - refused);
    assert_eq!((refused > 0, cache.left("cache:", 0..2000)), (true, 0));

    assert_eq!(cache.run(&["GET", "none"]), "$-1 ");
    cache.worker().publish();
    let counts = cache.alone.worker.cx.shared.stats.database_counts();
    let counts: Vec<_> = counts
        .iter()
        .map(|(db, it)| (*db, it.misses, it.evicted_keys))
        .collect();
    assert_eq!(counts, [(0, 0, 2000), (1, 1, 0)]);
}

/// A database with a quota or another policy lost the same fraction of its keys as all others,
/// however hot they were.
#[test]
fn hot_keys_outlive_cold_ones_of_another_database() {
    for (name, value) in [
        ("database-maxmemory", "1=600kb"),
        ("database-maxmemory", "0=1mb,1=1mb"),
        ("database-maxmemory-policy", "1=allkeys-lfu"),
        ("database-maxmemory-policy", "1=volatile-ttl"),
        (
            "database-maxmemory-policy",
            "0=allkeys-s3fifo,1=allkeys-random",
        ),
    ] {
        let mut cache = Cache::start("allkeys-lru");
        cache.configure(name, value);
        cache.run(&["SELECT", "1"]);
        cache.set("hot:", 0..200, &["EX", "1000"]);
        cache.run(&["SELECT", "0"]);
        for round in 0..30usize {
            cache.age("hot:", 0..200, 0, 0);
            cache.age(
                "cold:",
                round.saturating_sub(12) * 100..round * 100,
                60_000,
                0,
            );
            assert_eq!(cache.set("cold:", round * 100..(round + 1) * 100, &[]), 0);
        }
        assert_eq!(cache.left("hot:", 0..200), 200, "{value}");
        assert!(
            cache.bytes_of(0) + cache.bytes_of(1) <= ROOM_BYTES,
            "{value}"
        );
    }
}

#[test]
fn a_database_that_is_not_used_makes_room_for_one_with_another_policy() {
    let mut cache = Cache::start("allkeys-lru");
    cache.configure("database-maxmemory-policy", "1=allkeys-lfu");
    cache.run(&["SELECT", "1"]);
    cache.set("unused:", 0..700, &[]);
    cache.age("unused:", 0..700, 600_000, 100);
    cache.run(&["SELECT", "0"]);
    cache.set("new:", 0..600, &[]);
    assert_eq!(cache.left("new:", 0..600), 600);
    assert!(cache.left("unused:", 0..700) < 450);
}

/// The sweep often had enough victims before the end of its lap, and spared the oldest keys there.
#[test]
fn a_large_deficit_spares_none_of_the_oldest_keys() {
    for kept_percent in [15, 20, 25, 30, 35, 40] {
        let mut cache = Cache::start("allkeys-lru");
        cache.configure("maxmemory", "100mb");
        cache.set("key:", 0..4000, &[]);
        for tenth in 0..400 {
            cache.age(
                "key:",
                tenth * 10..tenth * 10 + 10,
                500_000 - tenth as u64 * 1000,
                0,
            );
        }
        let limit = BASE_BYTES + cache.bytes_of(0) * kept_percent / 100;
        cache.configure("maxmemory", &limit.to_string());
        settle(cache.worker());
        let kept = 40 * kept_percent as usize;
        assert!(BASE_BYTES + cache.bytes_of(0) <= limit, "{kept_percent} %");
        assert_eq!(
            cache.left("key:", 0..4000 - 2 * kept),
            0,
            "{kept_percent} %"
        );
        assert_eq!(cache.left("key:", 4000 - kept / 2..4000), kept / 2);
    }
}

/// A node that may not ask other leaders, as during an upgrade, refused writes because of replicas
/// that they could shrink.
#[test]
fn writes_are_admitted_while_only_other_leaders_could_free_memory() {
    let mut cache = Cache::start("allkeys-lru");
    cache.set("key:", 0..900, &[]);
    cache.worker().cx.groups[0].standing.leads = false;
    cache.configure("maxmemory", &(BASE_BYTES + ROOM_BYTES / 8).to_string());
    settle(cache.worker());
    assert!(cache.left("key:", 0..900) > 300);
    let key = crate::testing::key_in(cache.worker(), GroupId(1));
    assert_eq!(cache.run(&["SET", &key, "v"]), "+OK ");
}

#[test]
fn memory_is_counted_where_it_changes() {
    let mut cache = Cache::start("noeviction");
    for words in [
        &["SELECT", "3"][..],
        &["RPUSH", "list", "a", "b"],
        &["SWAPDB", "3", "9"],
        &["SELECT", "9"],
        &["SET", "key", "value"],
        &["RENAME", "list", "other"],
        &["COPY", "other", "copy", "DB", "12"],
        &["FLUSHDB"],
    ] {
        cache.run(words);
        let worker = cache.worker();
        let keyspaces = worker
            .cx
            .groups
            .iter()
            .flat_map(|group| group.databases.iter());
        let all: usize = keyspaces.map(Keyspace::bytes).sum();
        assert_eq!(
            worker.evictor.used_bytes(),
            BASE_BYTES + all as u64,
            "{words:?}"
        );
    }
}

#[test]
fn room_for_an_incoming_replica_is_kept_free_until_it_arrives() {
    use ringfort_cluster::GroupId;
    let mut cache = Cache::start("allkeys-lru");
    let reserve = |cache: &mut Cache, group| {
        let bytes = vec![(Resource::Memory, ROOM_BYTES / 2)];
        let group = GroupId(group);
        crate::reserve_room(cache.worker(), vec![Reservation { group, bytes }]);
        assert_eq!(cache.set("key:", 0..1500, &[]), 0);
        cache.bytes_of(0)
    };
    assert!(reserve(&mut cache, 16_000) <= ROOM_BYTES / 2);
    // The node has the data of this one.
    assert!(reserve(&mut cache, 0) >= ROOM_BYTES * 9 / 10);
}

/// Groups whose leaders are all reachable, or none.
struct Linked<'a>(&'a [GroupReplica], bool);

impl EvictionHost for Linked<'_> {
    fn places(&self) -> usize {
        self.0.len()
    }

    fn group(&self, place: usize) -> &GroupReplica {
        &self.0[place]
    }

    fn reaches_leader(&self, _: usize) -> bool {
        self.1
    }
}

/// Between the sample and the sweep, the groups' time jumps or their leaders become reachable.
/// Either made every key a victim.
#[test]
fn a_cutoff_applies_only_to_what_its_sample_saw() {
    for (jump_ms, was_linked) in [(120_000, true), (0, false)] {
        let mut cache = Cache::start("allkeys-lru");
        cache.set("hot:", 0..400, &[]);
        cache.set("cold:", 0..500, &[]);
        cache.age("cold:", 0..500, 60_000, 0);
        let limit = BASE_BYTES + cache.bytes_of(0) * 9 / 10;
        cache.configure("maxmemory", &limit.to_string());
        let Worker { cx, evictor, .. } = cache.worker();
        let (now, mut rng) = (cx.now(), cx.rng.fork());
        evictor.cycle(&Linked(&cx.groups, was_linked), now, &mut rng);
        for group in &mut cx.groups {
            group.follow_clock_forward(jump_ms);
        }
        let mut victims = Vec::new();
        for now in [now, Timestamp(now.0 + 100)] {
            for request in evictor
                .step(&Linked(&cx.groups, true), now, &mut rng)
                .requests
            {
                if let Body::Evict(keys) = request.body {
                    victims.extend(keys.iter().map(|(key, _)| key.starts_with(b"hot:")));
                }
            }
        }
        assert!(victims.len() > 40, "{} victims", victims.len());
        assert_eq!(victims.iter().filter(|is_hot| **is_hot).count(), 0);
    }
}

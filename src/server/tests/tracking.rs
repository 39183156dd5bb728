//! Client-side caching on three nodes: caches converge with the data, across writes on any node and
//! leader changes.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use super::harness::{both_ways, formed, three_with_separate_groups, until, TestClient, TestNode};

const KEYS: u64 = 24;
/// Commands that a client sends before it reads a reply.
const PIPELINE: u64 = 5;
/// Each client must receive more invalidations than this. On a busy machine, the test waits for them.
const CHANGES_MIN: usize = 20;
const CHANGES_WAIT: Duration = Duration::from_secs(20);

/// A client that caches what it reads until it is invalidated.
struct Cacher {
    client: TestClient,
    values: HashMap<String, String>,
    /// The number of invalidated keys, and of full invalidations.
    heard: (usize, usize),
}

impl Cacher {
    fn new(node: &TestNode, options: &str) -> Self {
        let mut client = node.client();
        client.speak_resp3();
        client.send(&[&format!("CLIENT TRACKING ON {options}")]);
        let mut cacher = Self {
            client,
            values: HashMap::new(),
            heard: (0, 0),
        };
        // A new link triggers an invalidation, which may precede the reply.
        assert_eq!(cacher.reply(), "+OK");
        cacher
    }

    /// The next reply. Applies any invalidations that precede it.
    fn reply(&mut self) -> String {
        loop {
            let reply = self.client.reply();
            if reply != ">2" {
                return reply;
            }
            assert_eq!(self.client.reply(), "invalidate");
            match self.client.reply().strip_prefix('*') {
                None => {
                    self.values.clear();
                    self.heard.1 += 1;
                }
                Some(count) => {
                    for _ in 0..count.parse().expect("a count") {
                        self.values.remove(&self.client.reply());
                        self.heard.0 += 1;
                    }
                }
            }
        }
    }

    /// Reads some keys in one go.
    fn read(&mut self, keys: impl Iterator<Item = String> + Clone) {
        let commands: Vec<String> = keys.clone().map(|key| format!("GET {key}")).collect();
        let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
        self.client.send(&commands);
        for key in keys {
            let value = self.reply();
            // While the shard has no leader, there is no value to cache.
            if !value.starts_with('-') {
                self.values.insert(key, value);
            }
        }
    }

    fn agrees_with(&mut self, other: &mut TestClient) -> bool {
        self.client.send(&["PING"]);
        assert_eq!(self.reply(), "+PONG");
        let is_right = |(key, value): (&String, &String)| {
            let now = other.ask(&format!("GET {key}"));
            now == *value || (now == "(nil)" && value == "_")
        };
        self.values.iter().all(is_right)
    }
}

fn key(number: u64) -> String {
    format!("key:{}", number % KEYS)
}

/// Changes keys in several ways until it is told to stop.
fn write(mut client: TestClient, numbers: &AtomicU64, is_over: &AtomicBool) {
    while !is_over.load(Relaxed) {
        let number = numbers.fetch_add(1, Relaxed);
        let (one, other) = (key(number * 7), key(number * 5 + 1));
        let command = match number % 7 {
            0 => format!("MSET {one} {number} {other} {number}"),
            1 => format!("DEL {one} {other}"),
            2 => format!("EVAL \"return redis.call('set', KEYS[1], {number})\" 1 {one}"),
            _ => format!("SET {one} {number}"),
        };
        client.ask(&command);
    }
}

/// Runs readers and writers on these nodes during `meanwhile`, and checks that all caches converge
/// on the data.
fn check(nodes: &[&TestNode], meanwhile: impl FnOnce()) {
    let (numbers, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let options = ["", "BCAST", "OPTOUT NOLOOP"];
    let all = nodes
        .iter()
        .flat_map(|node| options.map(|options| (node, options)));
    let mut cachers: Vec<Cacher> = all.map(|(node, how)| Cacher::new(node, how)).collect();
    let satisfied = Vec::from_iter(cachers.iter().map(|_| AtomicBool::new(false)));
    scope(|scope| {
        for node in nodes {
            let client = node.client();
            scope.spawn(|| write(client, &numbers, &is_over));
        }
        for ((cacher, is_satisfied), first) in cachers.iter_mut().zip(&satisfied).zip(0..) {
            let is_over = &is_over;
            scope.spawn(move || {
                let mut number = first;
                while !is_over.load(Relaxed) {
                    cacher.read((number..number + PIPELINE).map(key));
                    number += PIPELINE;
                    is_satisfied.store(cacher.heard.0 > CHANGES_MIN, Relaxed);
                }
                // The last writes may follow the last reads.
                cacher.read((number..number + PIPELINE).map(key));
            });
        }
        meanwhile();
        let began = Instant::now();
        while !satisfied.iter().all(|it| it.load(Relaxed)) && began.elapsed() < CHANGES_WAIT {
            sleep(Duration::from_millis(10));
        }
        is_over.store(true, Relaxed);
    });
    let mut other = nodes[0].client();
    for cacher in &mut cachers {
        until("the cache agrees with the data", || {
            cacher.agrees_with(&mut other)
        });
        assert!(cacher.heard.0 > CHANGES_MIN, "{:?}", cacher.heard);
    }
    assert!(cachers.iter().any(|cacher| !cacher.values.is_empty()));
}

#[test]
fn caches_agree_with_the_data_whoever_changes_it() {
    both_ways([2, 1, 3], |nodes| {
        check(&nodes.iter().collect::<Vec<_>>(), || {
            sleep(Duration::from_millis(1_500));
        });
    });
}

#[test]
fn caches_agree_with_the_data_when_leaders_move_and_when_one_is_gone() {
    let mut nodes = three_with_separate_groups([2, 1, 1]);
    let mut first = nodes.remove(0);
    check(&nodes.iter().collect::<Vec<_>>(), || {
        sleep(Duration::from_millis(500));
        first.hand_over();
        sleep(Duration::from_millis(500));
        first.end();
        sleep(Duration::from_millis(500));
    });
}

#[test]
fn a_new_leader_says_that_anything_may_have_changed() {
    let mut nodes = three_with_separate_groups([1, 1, 1]);
    let mut writer = nodes[1].client();
    (0..KEYS).for_each(|number| {
        writer.ask(&format!("SET {} 1", key(number)));
    });
    let mut leader = nodes.remove(0);
    until("it leads something", || !leader.led().is_empty());
    let mut cacher = Cacher::new(&nodes[0], "");
    cacher.read((0..KEYS).map(key));
    until("nothing is under way", || {
        sleep(Duration::from_millis(100));
        let heard = cacher.heard;
        cacher.agrees_with(&mut writer) && cacher.heard == heard
    });
    cacher.read((0..KEYS).map(key));
    // The stopped leader cannot report its last writes.
    leader.end();
    until("the cache is empty", || {
        cacher.agrees_with(&mut writer) && cacher.values.is_empty()
    });
}

#[test]
#[ignore = "slow"]
fn a_key_is_heard_of_at_every_node_and_of_all_at_a_flush() {
    both_ways([1, 2, 1], |nodes| {
        let mut cachers: Vec<Cacher> = nodes.iter().map(|node| Cacher::new(node, "")).collect();
        let mut writers: Vec<TestClient> = nodes.iter().map(TestNode::client).collect();
        for number in 0..KEYS {
            for writer in &mut writers {
                for cacher in &mut cachers {
                    cacher.read([key(number)].into_iter());
                }
                assert_eq!(writer.ask(&format!("INCR {}", key(number)))[..1], *":");
                for cacher in &mut cachers {
                    until("it has heard", || {
                        cacher.agrees_with(writer) && !cacher.values.contains_key(&key(number))
                    });
                }
            }
        }
        for cacher in &mut cachers {
            cacher.read((0..KEYS).map(key));
        }
        assert_eq!(writers[0].ask("FLUSHALL"), "+OK");
        for cacher in &mut cachers {
            let before = cacher.heard.1;
            until("all cached keys are invalidated", || {
                cacher.agrees_with(&mut writers[0]) && cacher.values.is_empty()
            });
            assert!(cacher.heard.1 > before);
        }
    });
}

/// Regression: only the keys that a script had declared were tracked.
#[test]
fn the_undeclared_reads_of_a_script_are_tracked_wherever_it_runs() {
    const READ: &str = "\"return redis.call('get', redis.call('get', KEYS[1]))\" 1 pointer";
    formed::both_ways(|nodes| {
        let mut writer = nodes[0].client();
        for (number, node) in (0..).zip(&nodes) {
            let mut cacher = Cacher::new(node, "");
            for (call, number) in ["EVAL_RO", "EVAL", "MULTI"].into_iter().zip(3 * number..) {
                let key = key(number);
                assert_eq!(writer.ask(&format!("MSET pointer {key} {key} old")), "+OK");
                if call == "MULTI" {
                    (cacher.client).send(&["MULTI", &format!("EVAL {READ}"), "EXEC"]);
                    assert_eq!([(); 3].map(|()| cacher.reply()), ["+OK", "+QUEUED", "*1"]);
                } else {
                    cacher.client.send(&[&format!("{call} {READ}")]);
                }
                let value = cacher.reply();
                assert_eq!(value, "old");
                cacher.values.insert(key.clone(), value);
                assert_eq!(writer.ask(&format!("SET {key} new")), "+OK");
                until("it has heard", || cacher.agrees_with(&mut writer));
            }
        }
    });
}

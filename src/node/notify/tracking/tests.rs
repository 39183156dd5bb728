//! Randomized test: no stale value stays in a client's cache.

use std::collections::HashMap;
use std::time::Duration;

use ringfort_store::Rng;

use crate::testing::{keys_in_both, settle, Alone, FakeClient};
use crate::worker::Worker;

/// A client that caches what it reads until it is invalidated.
struct Caching {
    client: FakeClient,
    /// Keys whose replies are still to come.
    asked: Vec<String>,
    cached: HashMap<String, String>,
}

impl Caching {
    /// Processes replies and invalidations in arrival order.
    fn receive(&mut self, worker: &mut Worker) {
        let heard = self.client.heard(worker);
        let mut words = heard.split(' ').filter(|word| !word.is_empty());
        while let Some(word) = words.next() {
            if word == ">2" {
                assert_eq!(words.nth(1), Some("invalidate"), "{heard}");
                let count = words.next().expect("keys or nothing");
                if count == "_" {
                    self.cached.clear();
                    continue;
                }
                for _ in 0..count[1..].parse().expect("a number") {
                    let key = words.nth(1).expect("a key");
                    self.cached.remove(key);
                }
                continue;
            }
            let value = match word.starts_with('$') {
                true => words.next().expect("a value"),
                false => word,
            };
            let key = self.asked.remove(0);
            self.cached.insert(key, value.to_string());
        }
    }
}

fn change(rng: &mut Rng, keys: &[String], number: usize) -> String {
    let [a, b] = [(); 2].map(|()| &keys[rng.below(keys.len())]);
    match rng.below(14) {
        0..4 => format!("SET {a} {number}"),
        4 => format!("MSET {a} {number} {b} {number}"),
        5 => format!("DEL {a} {b}"),
        6 => format!("RENAME {a} {b}"),
        7 => format!("COPY {a} {b} REPLACE"),
        8 => format!("INCR {a}"),
        9 => format!("GETDEL {a}"),
        10 => format!("BITOP OR {a} {b} {a}"),
        11 => format!("EVAL redis.call('set',KEYS[1],{number}) 1 {a}"),
        12 => format!("APPEND {a} {number}"),
        _ => "FLUSHALL".into(),
    }
}

#[test]
#[ignore = "slow"]
fn no_cache_keeps_a_stale_value() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let worker = &mut alone.worker;
    let keys = keys_in_both(worker);
    for seed in 0..80 {
        let mut rng = Rng::new(seed);
        let mut steps = vec![format!("seed {seed}")];
        let mut other = FakeClient::of(worker);
        let mut caches: Vec<Caching> = ["ON", "ON BCAST"]
            .iter()
            .map(|how| {
                let mut client = FakeClient::of(worker);
                for line in ["HELLO 3".into(), format!("CLIENT TRACKING {how}")] {
                    client.send(worker, &line.split(' ').collect::<Vec<_>>());
                    settle(worker);
                    client.heard(worker);
                }
                Caching {
                    client,
                    asked: Vec::new(),
                    cached: HashMap::new(),
                }
            })
            .collect();
        let mut is_all_gone = false;
        for number in 0..60 {
            if rng.below(2) == 0 {
                let at = rng.below(caches.len());
                let key = &keys[rng.below(keys.len())];
                steps.push(format!("{at}: GET {key}"));
                caches[at].asked.push(key.clone());
                caches[at].client.send(worker, &["GET", key]);
            } else {
                let line = change(&mut rng, &keys, number);
                is_all_gone |= line == "FLUSHALL";
                steps.push(line.clone());
                other.send(worker, &line.split(' ').collect::<Vec<_>>());
            }
            if rng.below(3) > 0 {
                continue;
            }
            settle(worker);
            if std::mem::take(&mut is_all_gone) {
                // A full invalidation is delayed to merge it with others.
                std::thread::sleep(Duration::from_millis(6));
                settle(worker);
            }
            caches.iter_mut().for_each(|cache| cache.receive(worker));
            for key in &keys {
                other.heard(worker);
                other.send(worker, &["GET", key]);
                settle(worker);
                let now = other.heard(worker);
                let now = now.trim_end().rsplit(' ').next().unwrap_or_default();
                let now = if now == "$-1" { "_" } else { now };
                for (at, cache) in caches.iter().enumerate() {
                    let cached = cache.cached.get(key).map_or(now, String::as_str);
                    assert_eq!(cached, now, "{at} keeps an old {key}: {steps:#?}");
                }
            }
        }
        for cache in &caches {
            crate::notify::on_disconnect(worker, cache.client.session.id);
        }
    }
    alone.stop();
}

//! Randomized test: XREADGROUP and XREAD block on streams in two groups while entries are added.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_store::Rng;

use super::start;
use crate::blocking::{on_disconnect, unblock_client};
use crate::forward::unblock::UnblockReason;
use crate::testing::{keys_in_both, settle, FakeClient};
use crate::worker::Worker;

/// What a client waits for.
#[derive(Debug)]
struct Wait {
    keys: Vec<String>,
    /// XREADGROUP rather than XREAD with `$`.
    in_group: bool,
}

struct World<'a> {
    worker: &'a mut Worker,
    clients: Vec<(FakeClient, Option<Wait>)>,
    other: FakeClient,
    keys: Vec<String>,
    /// Entries not yet delivered to the group, by stream.
    undelivered: BTreeMap<String, BTreeSet<String>>,
    /// Streams with new entries since the last check.
    added: BTreeSet<String>,
    count: u64,
    steps: Vec<String>,
}

impl World<'_> {
    fn send(&mut self, line: &str) {
        self.steps.push(line.into());
        let words: Vec<&str> = line.split(' ').collect();
        self.other.send(self.worker, &words);
    }

    fn key(&self, rng: &mut Rng) -> String {
        self.keys[rng.below(self.keys.len())].clone()
    }

    fn wait(&mut self, rng: &mut Rng) {
        self.collect_replies();
        let free = self.clients.iter().position(|(_, wait)| wait.is_none());
        let Some(at) = free else { return };
        let keys: BTreeSet<String> = (0..1 + rng.below(2)).map(|_| self.key(rng)).collect();
        let keys: Vec<String> = keys.into_iter().collect();
        let in_group = rng.below(3) > 0;
        let (how, id) = match in_group {
            true => (format!("XREADGROUP GROUP group {at} COUNT 1"), " >"),
            false => ("XREAD".to_string(), " $"),
        };
        let ids = id.repeat(keys.len());
        let line = format!("{how} BLOCK 0 STREAMS {}{ids}", keys.join(" "));
        self.steps.push(format!("{at}: {line}"));
        let words: Vec<&str> = line.split(' ').collect();
        self.clients[at].0.send(self.worker, &words);
        self.clients[at].1 = Some(Wait { keys, in_group });
        self.collect_replies();
    }

    fn add(&mut self, rng: &mut Rng) {
        let key = self.key(rng);
        self.count += 1;
        let entry = format!("e{}", self.count);
        self.send(&format!("XADD {key} * name {entry}"));
        let undelivered = self.undelivered.entry(key.clone()).or_default();
        undelivered.insert(entry);
        self.added.insert(key);
    }

    /// Checks the clients' replies, and that no blocked client has missed an entry.
    fn collect_replies(&mut self) {
        settle(self.worker);
        for (at, (client, wait)) in self.clients.iter_mut().enumerate() {
            let reply = client.heard(self.worker);
            if reply.is_empty() {
                continue;
            }
            self.worker
                .blocking
                .on_answered(&mut self.worker.cx, client.conn.key());
            self.steps.push(format!("{at} hears {reply}"));
            let wait = wait.take().expect("it has sent a command");
            let is_entry = |word: &&str| word.starts_with('e') && word.len() > 1;
            for entry in reply.split(' ').filter(is_entry).filter(|_| wait.in_group) {
                let mut streams = self.undelivered.values_mut();
                let is_new = streams.any(|entries| entries.remove(entry));
                assert!(is_new, "{entry} came twice: {:#?}", self.steps);
            }
        }
        let added = std::mem::take(&mut self.added);
        let waiting = self.clients.iter().filter_map(|(_, wait)| wait.as_ref());
        for wait in waiting {
            let is_missed = |key: &String| match wait.in_group {
                true => self.undelivered.get(key).is_some_and(|it| !it.is_empty()),
                false => added.contains(key),
            };
            let missed = wait.keys.iter().find(|key| is_missed(key));
            assert!(
                missed.is_none(),
                "{wait:?} missed something: {:#?}",
                self.steps
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_entry_reaches_one_consumer_and_all_readers() {
    let (_dir, mut alone) = start();
    let worker = &mut alone.worker;
    let keys = keys_in_both(worker);
    for seed in 0..100 {
        let mut rng = Rng::new(seed);
        let clients = (0..5).map(|_| (FakeClient::of(worker), None)).collect();
        let other = FakeClient::of(worker);
        let mut world = World {
            worker,
            clients,
            other,
            keys: keys.clone(),
            undelivered: BTreeMap::new(),
            added: BTreeSet::new(),
            count: 0,
            steps: vec![format!("seed {seed}")],
        };
        world.send("FLUSHALL");
        settle(world.worker);
        for key in &keys {
            world.send(&format!("XGROUP CREATE {key} group $ MKSTREAM"));
        }
        for _ in 0..60 {
            match rng.below(10) {
                0..4 => world.wait(&mut rng),
                4..9 => world.add(&mut rng),
                _ => {
                    world.collect_replies();
                    let conn = world.clients[rng.below(5)].0.conn.key();
                    unblock_client(world.worker, conn, UnblockReason::Timeout);
                }
            }
        }
        world.collect_replies();
        let heard = world.steps.iter().filter(|step| step.contains(" hears *"));
        assert!(heard.count() > 5, "{:#?}", world.steps);
        for (client, _) in &world.clients {
            on_disconnect(world.worker, client.conn.key());
        }
        settle(world.worker);
    }
}

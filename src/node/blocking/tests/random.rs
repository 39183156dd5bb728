//! Randomized test: clients block on lists and sorted sets in two groups while others push, pop,
//! rename and delete those keys.

use std::collections::BTreeSet;

use ringfort_store::Rng;

use super::start;
use crate::blocking::{on_disconnect, unblock_client};
use crate::forward::unblock::UnblockReason;
use crate::testing::{keys_in_both, settle, FakeClient};
use crate::worker::Worker;

const WAITERS: usize = 6;

/// What a client waits for.
#[derive(Clone, Debug)]
struct Wait {
    keys: Vec<String>,
    is_of_lists: bool,
    is_of_one_group: bool,
    /// Earlier arrivals must be served first.
    arrival: u64,
}

struct World<'a> {
    worker: &'a mut Worker,
    clients: Vec<(FakeClient, Option<Wait>)>,
    other: FakeClient,
    /// Pushes that have not been answered yet, with their elements.
    pushers: Vec<(FakeClient, Vec<String>)>,
    keys: Vec<String>,
    /// Elements that must still be stored.
    there: BTreeSet<String>,
    arrivals: u64,
    pushed: u64,
    steps: Vec<String>,
}

/// The words of a reply, without their lengths.
fn words(reply: &str) -> Vec<&str> {
    let words = reply.split(' ');
    let is_word = |word: &&str| !word.is_empty() && !word.starts_with(['$', '*']);
    words.filter(is_word).collect()
}

impl World<'_> {
    fn key(&self, rng: &mut Rng) -> String {
        self.keys[rng.below(self.keys.len())].clone()
    }

    fn ask(&mut self, line: &str) -> String {
        self.other
            .send(self.worker, &line.split(' ').collect::<Vec<_>>());
        settle(self.worker);
        self.other.heard(self.worker)
    }

    /// The elements of a list or a sorted set.
    fn held_at(&mut self, key: &str) -> Vec<String> {
        let lines = ["LRANGE", "ZRANGE"].map(|command| format!("{command} {key} 0 -1"));
        let replies = lines.map(|line| self.ask(&line));
        let held = replies.iter().filter(|reply| reply.starts_with('*'));
        held.flat_map(|reply| words(reply))
            .map(String::from)
            .collect()
    }

    fn wait(&mut self, rng: &mut Rng) {
        let free = self.clients.iter().position(|(_, wait)| wait.is_none());
        let Some(at) = free else { return };
        let count = 1 + rng.below(3);
        let keys: Vec<String> = (0..count).map(|_| self.key(rng)).collect();
        let group = |key: &String| self.worker.cx.group_of(key.as_bytes());
        let is_of_one_group = keys.iter().all(|key| group(key) == group(&keys[0]));
        if !is_of_one_group {
            // It does not join the turn; it runs on the applied state.
            self.collect_replies();
        }
        let (command, is_of_lists) =
            [("BLPOP", true), ("BRPOP", true), ("BZPOPMIN", false)][rng.below(3)];
        let mut line = vec![command];
        line.extend(keys.iter().map(String::as_str));
        line.push("0");
        self.steps.push(format!("{at}: {}", line.join(" ")));
        self.clients[at].0.send(self.worker, &line);
        self.arrivals += 1;
        self.clients[at].1 = Some(Wait {
            keys,
            is_of_lists,
            is_of_one_group,
            arrival: self.arrivals,
        });
    }

    fn push(&mut self, rng: &mut Rng) {
        let (key, count) = (self.key(rng), 1 + rng.below(3));
        let elements: Vec<String> = (0..count)
            .map(|_| {
                self.pushed += 1;
                format!("e{}", self.pushed)
            })
            .collect();
        let line = match rng.below(2) {
            0 => format!("RPUSH {key} {}", elements.join(" ")),
            _ => format!("ZADD {key} 1 {}", elements.join(" 1 ")),
        };
        self.steps.push(line.clone());
        // The turn stays open, so other commands can join it.
        let mut pusher = FakeClient::of(self.worker);
        pusher.send(self.worker, &line.split(' ').collect::<Vec<_>>());
        self.there.extend(elements.iter().cloned());
        self.pushers.push((pusher, elements));
        if rng.below(2) == 0 {
            return;
        }
        settle(self.worker);
    }

    /// Checks the clients' replies.
    fn collect_replies(&mut self) {
        settle(self.worker);
        for (pusher, elements) in std::mem::take(&mut self.pushers) {
            if pusher.heard(self.worker).starts_with('-') {
                self.there.retain(|element| !elements.contains(element));
            }
        }
        let mut served = Vec::new();
        for (at, (client, wait)) in self.clients.iter_mut().enumerate() {
            let reply = client.heard(self.worker);
            if reply.is_empty() {
                continue;
            }
            self.worker
                .blocking
                .on_answered(&mut self.worker.cx, client.conn.key());
            let wait = wait.take().expect("it has sent a command");
            self.steps.push(format!("{at} hears {reply}"));
            if let [key, element, ..] = words(&reply)[..] {
                if reply.starts_with('*') {
                    assert!(
                        self.there.remove(element),
                        "{element} came twice: {:#?}",
                        self.steps
                    );
                    served.push((key.to_string(), wait));
                }
            }
        }
        for (key, wait) in served {
            // A multi-group command is notified first and runs later, so it can be overtaken.
            let is_before = |other: &Wait| {
                other.is_of_one_group
                    && other.arrival < wait.arrival
                    && other.is_of_lists == wait.is_of_lists
                    && other.keys.contains(&key)
            };
            let passed = self
                .clients
                .iter()
                .filter_map(|(_, other)| other.as_ref())
                .find(|other| is_before(other));
            assert!(
                passed.is_none(),
                "{passed:?} was passed over for {wait:?}: {:#?}",
                self.steps
            );
        }
    }

    /// Checks that no client is blocked on a key that has data.
    fn check(&mut self) {
        for key in self.keys.clone() {
            let kind = self.ask(&format!("TYPE {key}"));
            let waiting = self.clients.iter().filter_map(|(_, wait)| wait.as_ref());
            let mut of_key = waiting.filter(|wait| wait.keys.contains(&key));
            let missed =
                of_key.find(|wait| kind == if wait.is_of_lists { "+list " } else { "+zset " });
            assert!(
                missed.is_none(),
                "{missed:?} waits, and {key} is a {kind}: {:#?}",
                self.steps
            );
        }
    }

    fn step(&mut self, rng: &mut Rng) {
        match rng.below(12) {
            0..5 => self.wait(rng),
            5..9 => self.push(rng),
            9 => {
                let key = self.key(rng);
                self.collect_replies();
                let gone = self.held_at(&key);
                self.there.retain(|element| !gone.contains(element));
                let line = [format!("DEL {key}"), format!("SET {key} x")][rng.below(2)].clone();
                self.steps.push(line.clone());
                self.ask(&line);
            }
            10 => {
                let [from, to] = [(); 2].map(|()| self.key(rng));
                self.collect_replies();
                let overwritten = self.held_at(&to);
                let line = format!("RENAME {from} {to}");
                self.steps.push(line.clone());
                if self.ask(&line) == "+OK " && from != to {
                    self.there.retain(|element| !overwritten.contains(element));
                }
            }
            _ => {
                let at = rng.below(WAITERS);
                if self.clients[at].1.is_some() {
                    self.steps.push(format!("{at} waits no longer"));
                    let conn = self.clients[at].0.conn.key();
                    unblock_client(self.worker, conn, UnblockReason::Timeout);
                }
            }
        }
        if rng.below(3) > 0 {
            self.collect_replies();
            self.check();
        }
    }
}

#[test]
#[ignore = "slow"]
fn clients_are_served_in_order_and_no_element_is_lost() {
    let (_dir, mut alone) = start();
    let worker = &mut alone.worker;
    let keys = keys_in_both(worker);
    for seed in 0..150 {
        let mut rng = Rng::new(seed);
        let clients = (0..WAITERS)
            .map(|_| (FakeClient::of(worker), None))
            .collect();
        let other = FakeClient::of(worker);
        let mut world = World {
            worker,
            clients,
            other,
            pushers: Vec::new(),
            keys: keys.clone(),
            there: BTreeSet::new(),
            arrivals: 0,
            pushed: 0,
            steps: vec![format!("seed {seed}")],
        };
        world.ask("FLUSHALL");
        for _ in 0..40 {
            world.step(&mut rng);
        }
        world.collect_replies();
        world.check();
        for key in world.keys.clone() {
            let held = world.held_at(&key);
            world.there.retain(|element| !held.contains(element));
        }
        assert!(
            world.there.is_empty(),
            "{:?} are lost: {:#?}",
            world.there,
            world.steps
        );
        for (client, _) in &world.clients {
            on_disconnect(world.worker, client.conn.key());
        }
        settle(world.worker);
    }
}

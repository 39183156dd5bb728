//! Runs the workers of several nodes over links that a test controls.

use std::collections::BTreeMap;

use ringfort_commands::Topic;
use ringfort_store::{Rng, Timestamp};

use super::*;
use crate::reply::io::BatchId;
use crate::request::target::ReplyTo;

enum Packet {
    Message(Arc<Published>),
    Note(Note),
}

#[derive(Default)]
struct Cluster {
    workers: Vec<PubSub>,
    links: BTreeMap<(usize, usize), VecDeque<Packet>>,
    /// By worker: its messages, and `missed` where its subscribers were disconnected.
    heard: [Vec<String>; 4],
    answered: Vec<String>,
    now: Monotonic,
    /// What the next publisher's wall clock is ahead.
    skew_us: u64,
}

fn peer(at: usize) -> PeerWorker {
    let node = NodeId(at as u128);
    PeerWorker { node, worker: 0 }
}

impl Cluster {
    fn new() -> Self {
        let workers = Vec::from([(); 4].map(|()| PubSub::new(0, Arc::default())));
        Self {
            workers,
            ..Self::default()
        }
    }

    fn publish(&mut self, from: usize, to: &[usize], text: &str) {
        let (worker, publisher) = (&mut self.workers[from], peer(from));
        let id = worker
            .outgoing
            .open(Timestamp((self.now.0 + self.skew_us) / 1000));
        let mut message = Published::new(Topic::Channel, b"news", text.as_bytes());
        message.batch = Some(BatchId { publisher, id });
        let message = Arc::new(message);
        for &to in to {
            worker.outgoing.add_receiver(peer(to), || false);
            let link = self.links.entry((from, to)).or_default();
            link.push_back(Packet::Message(message.clone()));
        }
        worker.unconfirmed.push((ReplyTo::NOBODY, text.into()));
        worker.end_batch(self.now);
        self.act(from);
    }

    fn act(&mut self, at: usize) {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        while let Some(action) = self.workers[at].take_action() {
            match action {
                PubsubAction::Tell(to, note) => {
                    let link = self.links.entry((at, to.node.0 as usize)).or_default();
                    link.push_back(Packet::Note(note));
                }
                PubsubAction::Deliver(it) => self.heard[at].push(text(it.message())),
                PubsubAction::Missed(..) => self.heard[at].push("missed".into()),
                PubsubAction::Confirm((_, reply)) => self.answered.push(text(&reply)),
                _ => panic!("an unexpected action"),
            }
        }
    }

    /// Passes one packet on the link that `choose` picks among the busy ones that are up. Returns false if there is none.
    fn step(
        &mut self,
        is_up: impl Fn(usize, usize) -> bool,
        choose: impl FnOnce(usize) -> usize,
    ) -> bool {
        self.links.retain(|_, it| !it.is_empty());
        let mut busy = Vec::from_iter(
            self.links
                .iter_mut()
                .filter(|((from, to), _)| is_up(*from, *to)),
        );
        if busy.is_empty() {
            return false;
        }
        let (&(from, to), link) = busy.swap_remove(choose(busy.len()));
        match link.pop_front().unwrap() {
            Packet::Message(it) => self.workers[to].on_arrival(it, self.now),
            Packet::Note(it) => self.workers[to].on_note(peer(from), it, self.now),
        }
        self.act(to);
        true
    }

    fn settle(&mut self, is_up: impl Fn(usize, usize) -> bool) {
        while self.step(&is_up, |_| 0) {}
    }

    fn wait(&mut self, us: u64, running: &[usize]) {
        self.now = self.now.plus_us(us);
        for &at in running {
            self.workers[at].end_overdue_batches(self.now, |_| false);
            self.act(at);
        }
    }
}

#[test]
fn any_two_workers_agree_on_the_order_and_nothing_passes_a_message_that_was_heard() {
    for seed in 0..200 {
        let (mut cluster, mut rng) = (Cluster::new(), Rng::new(seed));
        // For each message: its publisher, and those that anyone had heard before it was published.
        let mut origins = BTreeMap::new();
        for number in 10..40 {
            let (from, text) = (rng.below(4), number.to_string());
            let to = Vec::from_iter((0..4).filter(|_| rng.below(2) == 0));
            origins.insert(text.clone(), (from, cluster.heard.concat()));
            cluster.publish(from, &to, &text);
            for _ in 0..rng.below(20) {
                cluster.step(|_, _| true, |count| rng.below(count));
            }
        }
        while cluster.step(|_, _| true, |count| rng.below(count)) {}
        assert_eq!(cluster.answered.len(), 30, "seed {seed}");
        for heard in &cluster.heard {
            for other in &cluster.heard {
                let common = |one: &[String], other: &[String]| {
                    Vec::from_iter(one.iter().filter(|it| other.contains(it)).cloned())
                };
                assert_eq!(common(heard, other), common(other, heard), "seed {seed}");
            }
            for (at, first) in heard.iter().enumerate() {
                let (from, earlier) = &origins[first];
                let is_passed =
                    |it: &String| earlier.contains(it) || origins[it].0 == *from && it < first;
                assert!(
                    !heard[at + 1..].iter().any(is_passed),
                    "seed {seed}: {heard:?}"
                );
            }
        }
        let is_idle = |it: &PubSub| it.incoming.is_empty() && it.outgoing.is_empty();
        assert!(cluster.workers.iter().all(is_idle), "seed {seed}");
    }
}

#[test]
fn a_receiver_that_hangs_is_awaited_once_and_drops_what_comes_out_of_order() {
    let (mut cluster, without_last) = (Cluster::new(), |_, to| to != 3);
    for (from, text) in [(1, "first"), (0, "second")] {
        cluster.publish(from, &[2, 3], text);
        cluster.settle(without_last);
        assert!(!cluster.answered.contains(&text.into()));
        cluster.wait(1_000_000, &[0, 1, 2]);
        cluster.settle(without_last);
    }
    cluster.publish(0, &[2, 3], "third");
    cluster.settle(without_last);
    assert_eq!(cluster.answered, ["first", "second", "third"]);
    assert_eq!(cluster.heard[2], cluster.answered);
    cluster.settle(|_, _| true);
    assert_eq!(cluster.heard[3], ["second", "third", "missed"]);
}

#[test]
fn a_receiver_that_hangs_gets_all_messages_of_a_single_publisher() {
    let mut cluster = Cluster::new();
    cluster.publish(0, &[3], "first");
    cluster.wait(1_000_000, &[0]);
    cluster.publish(0, &[3], "second");
    assert_eq!(cluster.answered, ["first", "second"]);
    cluster.settle(|_, _| true);
    assert_eq!(cluster.heard[3], cluster.answered);
}

#[test]
fn no_message_follows_one_that_was_published_after_the_reply_to_it() {
    for seed in 0..500 {
        let (mut cluster, mut rng) = (Cluster::new(), Rng::new(seed));
        // For each message, those that had been answered before it was published.
        let mut earlier = BTreeMap::new();
        for number in 0..12 {
            let (from, hung) = (rng.below(3), rng.below(4));
            let to = &[2, 3][rng.below(2)..];
            earlier.insert(number.to_string(), cluster.answered.clone());
            // Each publisher's clock is wrong in its own way.
            cluster.skew_us = from as u64 * (seed % 3) * 2_000_000;
            cluster.publish(from, to, &number.to_string());
            for _ in 0..rng.below(20) {
                let is_up = |from, to| to != 3 || hung != 3 && from != hung;
                cluster.step(is_up, |count| rng.below(count));
            }
            cluster.wait(rng.below(2) as u64 * 1_000_000, &[0, 1, 2]);
        }
        while cluster.step(|_, _| true, |count| rng.below(count)) {}
        for heard in &cluster.heard {
            for (at, text) in heard.iter().enumerate().filter(|it| it.1 != "missed") {
                let is_passed = |it| earlier[text].contains(it);
                assert!(!heard[at..].iter().any(is_passed), "seed {seed}: {heard:?}");
            }
        }
    }
}

#[test]
fn a_publisher_that_hangs_delays_the_others_only_for_a_while() {
    let (mut cluster, without_first) = (Cluster::new(), |_, to| to != 0);
    cluster.publish(0, &[2, 3], "first");
    cluster.settle(without_first);
    cluster.wait(2_000_000, &[1, 2, 3]);
    assert!(cluster.heard.concat().is_empty(), "no batch is dropped yet");
    cluster.publish(1, &[2], "second");
    cluster.settle(without_first);
    cluster.wait(1, &[1, 2, 3]);
    cluster.settle(|_, _| true);
    assert_eq!(cluster.heard[2], ["missed", "second"]);
    assert_eq!(cluster.heard[3], ["first"]);
    assert_eq!(cluster.answered.len(), 2);
}

//! Groups that rest on the supports between their workers. Each worker has one replica here, and
//! all messages pass through the wire format.

use super::*;
use crate::replica::support::{Peer, Supports};
use crate::replica::wire::{FrameBuilder, MessageReader, Packet};
use crate::sim::SimRng;
use crate::NodeId;

const TICK_US: u64 = 50_000;

struct Member {
    replica: Replica,
    supports: Supports,
    is_awake: bool,
    has_readers: bool,
}

struct Group {
    workers: Vec<Member>,
    now: Monotonic,
    /// The directions in which frames are lost.
    cut: Vec<(usize, usize)>,
    /// Messages between replicas so far.
    messages: usize,
    network: VecDeque<(usize, usize, Bytes)>,
}

impl Group {
    /// Worker 0 leads, and the group is quiescent.
    fn of(voters_count: u64) -> Self {
        let ids: Vec<u64> = (1..=voters_count).collect();
        let worker = |&id: &u64| Member {
            replica: Replica::new(&Config::new(GroupId(0), ReplicaId(id)), voters(&ids)).unwrap(),
            supports: Supports::new(0, id << 20),
            is_awake: true,
            has_readers: false,
        };
        let mut group = Self {
            workers: ids.iter().map(worker).collect(),
            now: Monotonic(1_000_000),
            cut: Vec::new(),
            messages: 0,
            network: VecDeque::new(),
        };
        group.workers[0].replica.campaign();
        group.run(30);
        assert!(group.is_quiescent());
        group
    }

    fn is_quiescent(&self) -> bool {
        self.workers.iter().all(|worker| !worker.is_awake)
    }

    fn isolate(&mut self, at: usize) {
        for other in 0..self.workers.len() {
            self.cut.extend([(at, other), (other, at)]);
        }
    }

    fn leader(&self) -> Option<usize> {
        (self.workers.iter()).position(|it| it.replica.can_read(self.now))
    }

    fn holds_read_lease(&self, at: usize) -> bool {
        (self.workers[at].replica.read_lease()).is_some_and(|lease| self.now < lease.until)
    }

    fn write(&mut self, at: usize) {
        if self.workers[at].replica.propose(&b"x"[..]).is_ok() {
            self.workers[at].is_awake = true;
            self.drive(at);
            self.deliver();
        }
    }

    fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.now = self.now.plus_us(TICK_US);
            for at in 0..self.workers.len() {
                self.tick(at);
                self.deliver();
            }
        }
    }

    /// Runs until `is_done`, and returns the ticks that it took.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> usize {
        let done = (1..200).find(|_| {
            self.run(1);
            is_done(self)
        });
        done.expect("it should have happened")
    }

    /// Only a replica that is awake gets ticks, as in a node.
    fn tick(&mut self, at: usize) {
        let (now, worker) = (self.now, &mut self.workers[at]);
        (worker.supports).tick(now, worker.is_awake, worker.has_readers);
        worker.follow_supports(now);
        if worker.is_awake {
            if worker.has_readers {
                worker.replica.request_read_lease(now);
            }
            let node = |id: ReplicaId| NodeId(u128::from(id.get() - 1));
            let peer = |node| Peer { node, worker: 0 };
            (worker.replica).fortify(|id| worker.supports.with(peer(node(id))));
            worker.replica.tick(now);
        }
        self.drive(at);
        let worker = &mut self.workers[at];
        worker.is_awake &= !worker.replica.is_quiescent();
    }

    fn drive(&mut self, at: usize) {
        let (worker, mut outputs) = (&mut self.workers[at], Outputs::default());
        let (mut frame, mut sent) = (FrameBuilder::new(), Vec::new());
        while worker.replica.ready(&mut outputs) {
            sent.append(&mut outputs.messages);
            worker.replica.persisted(&mut outputs);
            sent.append(&mut outputs.messages);
            if let Some(last) = outputs.committed.last() {
                worker.replica.applied(last.index);
            }
        }
        self.messages += sent.len();
        for message in sent {
            (frame.push(GroupId(0), worker.replica.epoch(), &message)).unwrap();
            let to = message.to as usize - 1;
            (self.network).push_back((at, to, frame.finish().concat().into()));
        }
        for (node, beat) in worker.supports.take_beats() {
            frame.push_beat(&beat).unwrap();
            (self.network).push_back((at, node.0 as usize, frame.finish().concat().into()));
        }
    }

    fn deliver(&mut self) {
        while let Some((from, to, frame)) = self.network.pop_front() {
            if self.cut.contains(&(from, to)) {
                continue;
            }
            for packet in MessageReader::new(frame).unwrap() {
                self.workers[to].receive(NodeId(from as u128), packet.unwrap(), self.now);
            }
            self.drive(to);
            self.check();
        }
    }

    /// Invariants 6 and 13.
    fn check(&self) {
        let replicas = || self.workers.iter().map(|worker| &worker.replica);
        let committed = replicas().map(Replica::committed).max().unwrap();
        let newest = replicas()
            .filter(|it| it.is_leader())
            .map(Replica::term)
            .max();
        for (at, replica) in replicas().enumerate() {
            if replica.can_read(self.now) || self.holds_read_lease(at) {
                assert!(Some(replica.term()) >= newest, "{at} reads in an old term");
                assert!(replica.last_index() >= committed, "{at} lacks an entry");
            }
        }
    }
}

impl Member {
    fn receive(&mut self, from: NodeId, packet: Packet, now: Monotonic) {
        match packet {
            Packet::Beat(beat) => {
                self.supports.receive(from, &beat, now, now.get() / 1000);
                self.follow_supports(now);
            }
            Packet::Message(_, message) => {
                self.is_awake = true;
                let Some(LeaseMessage::Offer { token }) = LeaseMessage::of(&message) else {
                    return self.replica.step(message, now);
                };
                if let Some(support) = self.supports.named(from, token) {
                    self.replica.accept_tie(&message, support, now);
                }
            }
            other => panic!("{other:?}"),
        }
    }

    fn follow_supports(&mut self, now: Monotonic) {
        if self.supports.take_changes() {
            self.is_awake |= self.replica.follow_supports(now);
        }
    }

    fn start_reading(&mut self) {
        (self.has_readers, self.is_awake) = (true, true);
    }
}

#[test]
fn an_idle_group_keeps_its_leases_without_messages() {
    for voters in [3, 5] {
        let mut group = Group::of(voters);
        group.workers[1].start_reading();
        group.run(10);
        let before = group.messages;
        for _ in 0..100 {
            group.run(1);
            assert!(group.is_quiescent() && group.holds_read_lease(1));
            assert_eq!(group.leader(), Some(0));
        }
        assert_eq!(group.messages, before);
    }
}

#[test]
fn a_write_after_a_rest_commits_at_once_and_reaches_every_follower() {
    let mut group = Group::of(3);
    group.write(0);
    let index = group.workers[0].replica.last_index();
    assert_eq!(group.workers[0].replica.applied_index(), index);
    assert!(group.run_until(Group::is_quiescent) <= 3);
    assert!((group.workers.iter()).all(|it| it.replica.applied_index() == index));
}

#[test]
fn a_group_that_is_written_on_every_tick_sends_no_heartbeats() {
    let mut group = Group::of(3);
    let before = group.messages;
    for _ in 0..20 {
        group.write(0);
        group.run(1);
    }
    assert_eq!(group.messages - before, 20 * 4);
}

#[test]
fn a_lost_append_is_repeated_although_the_follower_is_tied() {
    let mut group = Group::of(3);
    group.cut.push((0, 2));
    group.write(0);
    group.cut.clear();
    group.run_until(Group::is_quiescent);
    let index = group.workers[0].replica.last_index();
    assert_eq!(group.workers[2].replica.applied_index(), index);
}

#[test]
fn a_silent_leader_is_replaced_as_soon_as_with_heartbeats() {
    let config = Config::new(GroupId(0), ReplicaId(1));
    for phase in 0..4 {
        let mut group = Group::of(3);
        group.run(phase);
        group.isolate(0);
        let ticks = group.run_until(|it| it.workers[1..].iter().any(|it| it.replica.is_leader()));
        assert!(ticks <= config.election_ticks_own + config.election_jitter_ticks);
        assert!(!group.workers[0].replica.is_leader());
    }
}

#[test]
fn a_leader_that_hears_nobody_steps_down_within_two_election_timeouts() {
    let mut group = Group::of(3);
    group.cut = vec![(1, 0), (2, 0)];
    assert!(group.run_until(|it| !it.workers[0].replica.is_leader()) <= 20);
    group.run_until(|it| it.leader().is_some());
}

#[test]
fn the_followers_of_a_deaf_leader_campaign_as_soon_as_their_promises_allow() {
    let mut group = Group::of(3);
    group.cut = vec![(1, 0), (2, 0)];
    group.write(0);
    group.run_until(|it| !it.workers[0].replica.is_leader());
    let ticks = group.run_until(|it| it.workers[1..].iter().any(|it| it.replica.is_leader()));
    assert!(ticks < 12, "{ticks}");
}

#[test]
fn a_report_that_the_leader_is_gone_shortens_no_promise() {
    let mut group = Group::of(3);
    group.isolate(0);
    for worker in &mut group.workers[1..] {
        worker.replica.note_gone(ReplicaId(1));
    }
    let ticks = group.run_until(|it| it.workers[1..].iter().any(|it| it.replica.is_leader()));
    assert!((6..=12).contains(&ticks), "{ticks}");
}

#[test]
fn an_expected_abdication_ends_no_support_and_is_followed_by_an_early_election() {
    let run_until = |group: &mut Group, is_done: &dyn Fn(&Group, usize) -> bool| {
        (1..).find(|ticks| {
            (group.workers[1..].iter_mut()).for_each(|it| it.replica.expect_abdication());
            group.run(1);
            is_done(group, *ticks)
        })
    };
    let mut group = Group::of(3);
    let messages = group.messages;
    run_until(&mut group, &|_, ticks| ticks == 40);
    assert_eq!((group.leader(), group.messages), (Some(0), messages));
    group.isolate(0);
    let is_replaced = |it: &Group| it.workers[1..].iter().any(|it| it.replica.is_leader());
    let ticks = run_until(&mut group, &|it, ticks| is_replaced(it) || ticks == 40);
    assert!(matches!(ticks, Some(6..=12)), "{ticks:?}");
}

#[test]
fn a_dead_follower_keeps_nobody_awake_and_is_caught_up_when_it_returns() {
    let mut group = Group::of(3);
    group.isolate(2);
    group.run(30);
    group.write(0);
    group.run(5);
    assert!(!group.workers[0].is_awake && !group.workers[1].is_awake);
    // It returns as a new process, and asks for nothing.
    group.workers[2].supports.end_all();
    group.workers[2].supports = Supports::new(0, 99);
    group.workers[2].replica.stand_back(true);
    group.cut.clear();
    group.run_until(Group::is_quiescent);
    let index = group.workers[0].replica.last_index();
    assert_eq!(group.workers[2].replica.applied_index(), index);
}

#[test]
fn a_standing_read_lease_ends_with_the_quorum_of_its_leader() {
    let mut group = Group::of(5);
    group.workers[1].start_reading();
    group.run(10);
    // The leader and the holder still hear each other, while the other three elect a leader.
    for (one, other) in (0..2).flat_map(|one| (2..5).map(move |other| (one, other))) {
        group.cut.extend([(one, other), (other, one)]);
    }
    assert!(group.run_until(|it| !it.holds_read_lease(1)) <= 9);
    group.run_until(|it| it.leader().is_some_and(|at| at >= 2));
    assert!(!group.holds_read_lease(1));
}

#[test]
fn a_transfer_ends_the_ties_and_the_standing_leases() {
    let mut group = Group::of(3);
    group.workers[2].start_reading();
    group.run(10);
    group.isolate(2);
    let (now, leader) = (group.now, &mut group.workers[0]);
    (leader.replica.transfer_leadership(ReplicaId(2), now)).unwrap();
    leader.is_awake = true;
    assert_eq!(group.leader(), None);
    group.run_until(|it| it.leader().is_some());
    group.cut.clear();
    group.run_until(|it| it.is_quiescent() && it.holds_read_lease(2));
}

#[test]
fn random_cuts_and_transfers_allow_no_stale_read_and_end_in_quiescence() {
    for seed in 0..40 {
        println!("seed {seed}");
        let (mut rng, count) = (SimRng::new(seed), [3, 5][seed as usize % 2]);
        let mut group = Group::of(count as u64);
        for _ in 0..60 {
            let (one, other, now) = (rng.index(count), rng.index(count), group.now);
            let (worker, id) = (&mut group.workers[one], ReplicaId(other as u64 + 1));
            match rng.index(9) {
                0 => worker.start_reading(),
                1 => worker.is_awake |= worker.replica.transfer_leadership(id, now).is_ok(),
                2 => worker.replica.note_gone(id),
                3 => group.isolate(one),
                4 => group.cut.push((one, other)),
                5 | 6 => group.cut.clear(),
                _ => (0..count).for_each(|at| group.write(at)),
            }
            group.run(rng.index(16));
        }
        group.cut.clear();
        group.run(120);
        assert!(group.is_quiescent() && group.leader().is_some());
        let last = group.workers[0].replica.last_index();
        assert!((group.workers.iter()).all(|it| it.replica.applied_index() == last));
    }
}

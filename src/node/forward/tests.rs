//! Model test of forwarding: one client's pipeline, with leader changes and link failures.

use std::collections::{BTreeMap, VecDeque};

use ringfort_cluster::{GroupId, Monotonic, NodeId, ReplicaId};
use ringfort_protocol::OwnedArgs;
use ringfort_store::Rng;

use super::origins::Origins;
use super::retry::{ForwardAction, ForwardView, Forwarding};
use super::unblock::{UnblockReason, WaiterId};
use crate::request::identity::tag_of_request;
use crate::request::invocation::Invocation;
use crate::request::target::{ReplyTo, Seq, Waiter};

const GROUP: GroupId = GroupId(3);
const ME: NodeId = NodeId(1);
const OTHERS: [NodeId; 2] = [NodeId(2), NodeId(3)];
const WAIT_US: u64 = 5_000_000;

/// The outcome that the client sees.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Applied,
    NotApplied,
    Unknown,
    /// It was blocked and timed out.
    Ended,
}

/// A record sent to another node.
enum Frame {
    Command {
        request: u64,
        round: u32,
        number: u64,
    },
    /// Unblocks a request.
    End(u64),
}

/// A reply, or a refusal with a leader hint.
type Response = Result<Outcome, Option<NodeId>>;

/// Another node, with the records in flight to and from it.
#[derive(Default)]
struct Other {
    frames: VecDeque<Frame>,
    replies: VecDeque<(u64, Response)>,
    /// Requests blocked there, with their rounds and numbers.
    waiting: Vec<(u64, u32, u64)>,
    origins: Origins,
}

impl Other {
    fn refuse(&mut self, request: u64, round: u32, leader: Option<NodeId>) {
        self.origins.refuse(&remote_target(request, round), GROUP);
        self.replies.push_back((request, Err(leader)));
    }
}

struct World {
    /// The actual leader.
    leader: Option<NodeId>,
    others: [Other; 2],
    /// The applied commands, in order.
    log: Vec<u64>,
    outcomes: BTreeMap<u64, Outcome>,
    forwarding: Forwarding,
    known: Known,
}

/// What the forwarding node knows.
struct Known {
    now: Monotonic,
    leader: Option<NodeId>,
    replicas: Option<Vec<(ReplicaId, NodeId)>>,
    links: [bool; 2],
}

impl ForwardView for Known {
    fn now(&self) -> Monotonic {
        self.now
    }

    fn wall_ms(&self) -> u64 {
        self.now.0 / 1000
    }

    fn wait_us(&self) -> u64 {
        WAIT_US
    }

    /// The simulator covers sessions, but no older versions.
    fn has_sessions(&self) -> bool {
        false
    }

    fn leads(&self, _group: GroupId) -> bool {
        self.leader == Some(ME)
    }

    fn is_deposed(&self, _group: GroupId) -> bool {
        false
    }

    fn is_drained(&self, group: GroupId) -> bool {
        !self.is_deposed(group)
    }

    fn leader(&self, _group: GroupId) -> Option<NodeId> {
        self.leader.filter(|_| self.replicas.is_none())
    }

    fn remote_replicas(&self, _group: GroupId) -> Option<&[(ReplicaId, NodeId)]> {
        self.replicas.as_deref()
    }

    fn group_of_request(&self, request: u64) -> GroupId {
        GroupId(tag_of_request(request).into())
    }

    fn restarted_at(&self, _group: GroupId) -> ringfort_cluster::Epoch {
        ringfort_cluster::Epoch::ZERO
    }

    fn has_link(&self, node: NodeId) -> bool {
        let at = OTHERS.iter().position(|other| *other == node);
        at.is_some_and(|at| self.links[at])
    }
}

/// Every seventh command blocks.
fn may_wait(number: u64) -> bool {
    number.is_multiple_of(7)
}

fn target(number: u64) -> ReplyTo {
    let (conn, uses, seq) = (0, 0, Seq(number));
    ReplyTo {
        waiter: Waiter::Client {
            conn,
            uses,
            seq,
            is_one_group: false,
        },
        ..ReplyTo::NOBODY
    }
}

fn remote_target(request: u64, round: u32) -> ReplyTo {
    ReplyTo {
        waiter: Waiter::Remote {
            caller: 0,
            round,
            request,
            session: 0,
            report_from: Default::default(),
            is_one_group: false,
        },
        ..ReplyTo::NOBODY
    }
}

fn number_of(target: &ReplyTo) -> u64 {
    match target.waiter {
        Waiter::Client { seq, .. } => seq.0,
        _ => unreachable!("a client asks"),
    }
}

impl World {
    /// `has_replica`: whether the forwarding node has a replica of the group.
    fn new(has_replica: bool) -> Self {
        let elsewhere = || OTHERS.map(|node| (ReplicaId(node.0 as u64), node)).to_vec();
        let mut forwarding = Forwarding::new(7);
        for node in OTHERS {
            forwarding.set_can_reply(node, true);
        }
        forwarding.needs_retry = false;
        Self {
            leader: None,
            others: Default::default(),
            log: Vec::new(),
            outcomes: BTreeMap::new(),
            forwarding,
            known: Known {
                now: Monotonic(0),
                leader: None,
                replicas: (!has_replica).then(elsewhere),
                links: [true; 2],
            },
        }
    }

    fn answer(&mut self, number: u64, outcome: Outcome) {
        let before = self.outcomes.insert(number, outcome);
        assert_eq!(before, None, "{number} was answered before");
    }

    fn submit(&mut self, number: u64) {
        if self.known.leader == Some(ME) && !self.forwarding.has_waiting(GROUP) {
            self.log.push(number);
            return self.answer(number, Outcome::Applied);
        }
        let command = if may_wait(number) { "BLPOP" } else { "RPUSH" };
        let args = OwnedArgs::new([command, "key", &number.to_string()]);
        self.submit_args(number, args);
    }

    fn submit_args(&mut self, number: u64, args: OwnedArgs) {
        let invocation = Invocation::internal(args.as_args(), 0);
        self.forwarding
            .send_or_hold(&invocation, GROUP, target(number), &self.known);
        self.run_actions();
    }

    fn run_actions(&mut self) {
        while let Some(action) = self.forwarding.take_action() {
            match action {
                ForwardAction::Send { to, request } => {
                    assert!(self.known.has_link(to));
                    let (head, sent) = self.forwarding.sent(request).expect("it was sent");
                    let at = OTHERS.iter().position(|it| *it == to).unwrap();
                    self.others[at].frames.push_back(Frame::Command {
                        request,
                        round: head.round,
                        number: number_of(&sent.target),
                    });
                }
                ForwardAction::Run(asked) => {
                    assert_eq!(self.leader, Some(ME));
                    let number = number_of(&asked.target);
                    self.log.push(number);
                    self.answer(number, Outcome::Applied);
                }
                ForwardAction::Fail(target, text) => {
                    let outcome = match text.starts_with("UNKNOWN ") {
                        true => Outcome::Unknown,
                        false => Outcome::NotApplied,
                    };
                    self.answer(number_of(&target), outcome);
                }
                ForwardAction::RenewLease(_) => {}
                ForwardAction::Own { .. }
                | ForwardAction::Probe(..)
                | ForwardAction::Answer(..) => {
                    panic!("older nodes do not know sessions")
                }
                ForwardAction::Unblocked(target, _) => {
                    self.answer(number_of(&target), Outcome::Ended)
                }
                ForwardAction::SendUnblock(to, unblock) => {
                    if self.known.has_link(to) {
                        let at = OTHERS.iter().position(|it| *it == to).unwrap();
                        self.others[at]
                            .frames
                            .push_back(Frame::End(unblock.request));
                    }
                }
                ForwardAction::TimedOut(..) => unreachable!("no command has a timeout"),
            }
        }
    }

    /// Another node processes its next record.
    fn run_there(&mut self, at: usize) {
        let (node, leader, other) = (OTHERS[at], self.leader, &mut self.others[at]);
        let (request, round, number) = match other.frames.pop_front() {
            None => return,
            Some(Frame::Command {
                request,
                round,
                number,
            }) => (request, round, number),
            Some(Frame::End(request)) => {
                let waits = other.waiting.iter().position(|it| it.0 == request);
                if let Some(place) = waits {
                    other.waiting.remove(place);
                    other.replies.push_back((request, Ok(Outcome::Ended)));
                }
                return;
            }
        };
        let target = remote_target(request, round);
        let is_run = leader == Some(node) && !other.origins.was_refused(&target, GROUP);
        if !is_run {
            other.refuse(request, round, leader);
        } else if may_wait(number) {
            other.waiting.push((request, round, number));
        } else {
            self.log.push(number);
            other.replies.push_back((request, Ok(Outcome::Applied)));
        }
    }

    /// Data arrives for the first command blocked on a node.
    fn serve(&mut self, at: usize) {
        let other = &mut self.others[at];
        if !other.waiting.is_empty() {
            let (request, _, number) = other.waiting.remove(0);
            self.log.push(number);
            other.replies.push_back((request, Ok(Outcome::Applied)));
        }
    }

    /// A blocked command times out.
    fn end(&mut self, number: u64) {
        let name = WaiterId::of(&target(number)).expect("a client can wait");
        self.forwarding.unblock(GROUP, name, UnblockReason::Timeout);
        self.run_actions();
    }

    fn receive_reply(&mut self, at: usize) {
        match self.others[at].replies.pop_front() {
            Some((request, Ok(outcome))) => {
                if let Some(asked) = self.forwarding.on_reply(request, b":1\r\n", &self.known) {
                    self.answer(number_of(&asked.target), outcome);
                }
            }
            Some((request, Err(leader))) => {
                self.forwarding.on_not_leader(request, leader, &self.known);
            }
            None => {}
        }
        self.run_actions();
    }

    /// A node knows at once when it gains or loses leadership, and learns of other leaders later.
    fn lead(&mut self, leader: Option<NodeId>) {
        let concerns_me = [self.leader, leader].contains(&Some(ME));
        self.leader = leader;
        for (other, node) in self.others.iter_mut().zip(OTHERS) {
            if leader != Some(node) {
                for (request, round, _) in std::mem::take(&mut other.waiting) {
                    other.refuse(request, round, leader);
                }
            }
        }
        if concerns_me {
            self.learn_leader(leader.filter(|leader| *leader == ME));
        }
    }

    fn learn_leader(&mut self, leader: Option<NodeId>) {
        let has_replica = self.known.replicas.is_none();
        if has_replica && self.known.leader != leader {
            self.known.leader = leader;
            self.forwarding.on_leader_change(GROUP, leader, &self.known);
        }
    }

    /// The link to a node breaks. Some records are still processed, but their replies are lost.
    fn cut(&mut self, at: usize, processed: usize) {
        (0..processed).for_each(|_| self.run_there(at));
        let other = &mut self.others[at];
        other.frames.clear();
        other.replies.clear();
        other.waiting.clear();
        other.origins.forget_rounds(0, 0);
        self.known.links[at] = false;
        self.forwarding.on_node_lost(OTHERS[at], &self.known);
        self.run_actions();
    }

    fn tick(&mut self) {
        self.known.now = self.known.now.plus_us(50_000);
        self.forwarding.tick(&self.known);
        self.retry();
    }

    fn retry(&mut self) {
        for group in self.forwarding.begin_retry() {
            let queue = self.forwarding.take_queue(group, &self.known);
            let mut queue = queue.unwrap_or_default();
            while !queue.is_empty() {
                let runs_here = self.known.leader == Some(ME);
                self.forwarding
                    .retry_first(&mut queue, runs_here, &self.known);
                self.run_actions();
            }
        }
        self.run_actions();
    }

    fn step(&mut self, rng: &mut Rng, asked: &mut u64) {
        let at = rng.below(2);
        match rng.below(100) {
            0..35 => {
                *asked += 1;
                self.submit(*asked);
            }
            35..57 => self.run_there(at),
            57 => self.known.links = [true; 2],
            58..80 => self.receive_reply(at),
            80..85 => {
                let may_lead = [Some(ME), Some(OTHERS[0]), Some(OTHERS[1]), None];
                let count = may_lead.len();
                // Only a node with a replica can lead.
                let first = usize::from(self.known.replicas.is_some());
                self.lead(may_lead[first + rng.below(count - first)]);
            }
            85..91 => self.learn_leader(self.leader),
            91..97 => self.tick(),
            97 => self.cut(at, rng.below(3)),
            98 => self.serve(at),
            99 => self.end((*asked / 7).div_ceil(2) * 7),
            _ => unreachable!(),
        }
        if self.forwarding.needs_retry {
            self.retry();
        }
    }

    /// Runs without faults until everything is answered.
    fn settle(&mut self, asked: u64) {
        self.known.links = [true; 2];
        self.lead(Some(OTHERS[0]));
        self.learn_leader(self.leader);
        for _ in 0..1000 {
            self.tick();
            (1..=asked).for_each(|number| {
                if may_wait(number) && !self.outcomes.contains_key(&number) {
                    self.end(number);
                }
            });
            for at in [0, 1] {
                while !(self.others[at].frames.is_empty() && self.others[at].replies.is_empty()) {
                    self.run_there(at);
                    self.receive_reply(at);
                }
            }
        }
    }
}

/// A pipeline of INCRs once ran as 1, 2, 8, 9, 3: its refusals arrived in two turns, and commands
/// submitted in between overtook the second group.
#[test]
#[ignore = "slow"]
fn a_pipeline_keeps_its_order_and_each_command_is_applied_once_at_most() {
    for seed in 0..2000 {
        let mut rng = Rng::new(seed);
        let (mut world, mut asked) = (World::new(seed % 2 == 0), 0);
        for _ in 0..rng.below(300) {
            world.step(&mut rng, &mut asked);
        }
        world.settle(asked);
        let World { log, outcomes, .. } = &world;
        assert_eq!(
            outcomes.len() as u64,
            asked,
            "seed {seed}: all are answered"
        );
        for (number, outcome) in outcomes {
            let times = log.iter().filter(|applied| *applied == number).count();
            let fits = match outcome {
                Outcome::Applied => times == 1,
                Outcome::NotApplied | Outcome::Ended => times == 0,
                Outcome::Unknown => times <= 1,
            };
            assert!(fits, "seed {seed}: {number} is {outcome:?}, and in {log:?}");
        }
        let known = |number: &&u64| outcomes[*number] == Outcome::Applied && !may_wait(**number);
        assert!(
            log.iter().filter(known).is_sorted(),
            "seed {seed}: {log:?}, {outcomes:?}"
        );
    }
}

/// A refused command used to follow the leader hint only on the next tick, up to 50 ms later.
#[test]
fn a_refused_command_follows_the_leader_hint_at_once() {
    let mut world = World::new(false);
    world.lead(Some(OTHERS[1]));
    world.submit(1);
    world.run_there(0);
    world.receive_reply(0);
    assert!(world.forwarding.needs_retry);
    world.retry();
    world.run_there(1);
    world.receive_reply(1);
    assert_eq!(world.outcomes[&1], Outcome::Applied);
}

/// The refusal moves the hint away from the leader. The refused command, and all later ones of its
/// group, used to wait for the reply to the blocked one.
#[test]
fn a_command_that_is_blocked_at_the_leader_does_not_delay_a_refused_one() {
    let mut world = World::new(false);
    world.lead(Some(OTHERS[0]));
    world.submit(7);
    world.run_there(0);
    world.submit(8);
    let Some(Frame::Command { request, round, .. }) = world.others[0].frames.pop_front() else {
        panic!("it was sent to the leader");
    };
    world.others[0].refuse(request, round, Some(OTHERS[0]));
    for at in [0, 1, 0] {
        world.run_there(at);
        world.receive_reply(at);
        world.tick();
    }
    assert_eq!(world.outcomes, BTreeMap::from([(8, Outcome::Applied)]));
}

/// Regression: a leader without its lease refused a command while an earlier one waited there for a
/// lock. All later ones were held until that one was answered, including the step that the lock's
/// transaction needed, so two transactions and their keys were stuck for ever.
#[test]
fn a_command_that_waits_for_a_lock_does_not_hold_back_a_refused_one() {
    for has_replica in [false, true] {
        let mut world = World::new(has_replica);
        world.lead(Some(OTHERS[0]));
        world.learn_leader(Some(OTHERS[0]));
        world.submit(1);
        world.submit(2);
        let Some(Frame::Command { request, round, .. }) = world.others[0].frames.pop_back() else {
            panic!("it was sent to the leader");
        };
        // The first command stays there without a reply.
        world.others[0].frames.clear();
        world.others[0].refuse(request, round, Some(OTHERS[0]));
        for _ in 0..3 {
            world.run_there(0);
            world.receive_reply(0);
            world.tick();
        }
        assert_eq!(world.outcomes, BTreeMap::from([(2, Outcome::Applied)]));
    }
}

/// Regression: after a pipelined GET and INCR had lost their link, the GET was retried and saw the
/// INCR.
#[test]
fn a_read_is_not_retried_after_a_later_write_to_its_key() {
    let mut world = World::new(false);
    world.lead(Some(OTHERS[1]));
    let lines = ["GET key", "GET other", "INCR key", "GET key"];
    for (number, line) in (1..).zip(lines) {
        world.submit_args(number, OwnedArgs::new(line.split(' ')));
    }
    world.cut(0, 0);
    world.tick();
    for _ in 0..2 {
        world.run_there(1);
        world.receive_reply(1);
    }
    use Outcome::{Applied, NotApplied, Unknown};
    let outcomes: Vec<Outcome> = world.outcomes.into_values().collect();
    assert_eq!(outcomes, [NotApplied, Applied, Unknown, Applied]);
}

/// The link to a paused process stays up. Commands for a group without a local replica kept going
/// there and got no reply.
#[test]
fn a_node_that_cannot_reply_is_skipped_until_it_can() {
    let mut world = World::new(false);
    world.forwarding.set_can_reply(OTHERS[0], false);
    world.forwarding.set_can_reply(OTHERS[1], false);
    is_held_until_a_node_can_reply(world);
}

/// After a restart, the leader replied into its stale link to the previous process, and the client
/// waited for ever.
#[test]
fn a_new_process_forwards_only_to_nodes_that_have_connected_to_it() {
    let mut world = World::new(false);
    world.forwarding = Forwarding::new(7);
    is_held_until_a_node_can_reply(world);
}

fn is_held_until_a_node_can_reply(mut world: World) {
    world.submit(1);
    assert!(world.others.iter().all(|other| other.frames.is_empty()));
    world.forwarding.set_can_reply(OTHERS[1], true);
    world.retry();
    assert_eq!(world.others.each_ref().map(|it| it.frames.len()), [0, 1]);
}

#[test]
fn circular_leader_hints_are_followed_a_few_times_per_tick() {
    let mut world = World::new(false);
    world.submit(1);
    let mut sent = 0;
    for _ in 0..100 {
        for at in [0, 1] {
            if let Some(Frame::Command { request, .. }) = world.others[at].frames.pop_front() {
                sent += 1;
                let named = Some(OTHERS[1 - at]);
                world.forwarding.on_not_leader(request, named, &world.known);
            }
        }
        if world.forwarding.needs_retry {
            world.retry();
        }
    }
    assert_eq!(sent, 4);
    world.tick();
    assert!(world.others.iter().any(|other| !other.frames.is_empty()));
}

/// Regression: the time spent blocked counted as a wait for a leader, so a command got CLUSTERDOWN
/// as soon as its leader shut down.
#[test]
fn a_blocked_command_waits_for_the_next_leader_however_long_it_has_blocked() {
    assert_reaches_the_next_leader_after_a_long_wait(7);
}

#[test]
fn a_command_that_has_waited_for_a_lock_waits_for_the_next_leader() {
    assert_reaches_the_next_leader_after_a_long_wait(1);
}

fn assert_reaches_the_next_leader_after_a_long_wait(number: u64) {
    let mut world = World::new(true);
    world.known.leader = Some(OTHERS[0]);
    world.submit(number);
    (0..20 + 10 * WAIT_US / 50_000).for_each(|_| world.tick());
    let Some(Frame::Command { request, .. }) = world.others[0].frames.pop_front() else {
        panic!("it was sent");
    };
    world.known.leader = None;
    world.forwarding.on_not_leader(request, None, &world.known);
    world.tick();
    world.known.leader = Some(OTHERS[1]);
    world.retry();
    assert!(world.outcomes.is_empty() && world.others[1].frames.len() == 1);
}

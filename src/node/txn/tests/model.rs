//! A randomized model of two-phase commit, with leader changes, lost replies and dying
//! coordinators. Locks, log entries and coordinators are production code; only the network is
//! modelled. Each transaction appends its number to two accounts, which shows whether it was
//! applied once, twice, in part or not at all. Some write to one account only. Blind writes set a
//! private key in two groups, and a shared key that must end up equal in both.

use ringfort_commands::steps::{id_of, LOST, TAKEN};
use std::collections::BTreeMap;

use ringfort_cluster::{GroupId, Monotonic};

use crate::group::locks::{caller_of, Locks};
use crate::group::values::{read, values};
use crate::request::invocation::Invocation;
use crate::request::target::{ReplyTo, Waiter};
use crate::txn::coordinator::{
    Coordinator, CoordinatorAction, Participant, Protection, Protocol, Step,
};
use ringfort_commands::internal::effects::Effect;
use ringfort_commands::internal::two_phase::Effects;
use ringfort_commands::testing::TestGroup;
use ringfort_commands::{registry, Call};
use ringfort_protocol::{OwnedArgs, Proto};
use ringfort_store::{Rng, TransactionId, TxnRecord, Value};

const SHARDS: usize = 4;
const TRANSACTIONS: usize = 24;
const STEPS_MAX: usize = 50_000;
/// The sender of a step whose reply is dropped.
const NOBODY: u64 = 0;

/// One attempt of a transaction.
struct Running {
    /// None for the coordinator of an orphan.
    number: Option<usize>,
    coordinator: Coordinator,
}

/// All coordinators are remote: their steps may be lost, and they may die.
const CALLER: ReplyTo = ReplyTo {
    waiter: Waiter::Remote {
        caller: 0,
        round: 0,
        request: 0,
        session: 0,
        report_from: crate::metrics::slowlog::ReportFrom::NEVER,
        is_one_group: false,
        follows: false,
    },
    ..ReplyTo::NOBODY
};

/// A step in flight.
struct InFlight {
    of: u64,
    part: usize,
    group: usize,
    args: OwnedArgs,
}

impl InFlight {
    fn has_ticket(&self) -> bool {
        let args = self.args.as_args();
        args.at(0) == b"RF.LOCK" && args.at(2).starts_with(b"QUEUE1")
    }
}

struct Model {
    rng: Rng,
    groups: Vec<(TestGroup, Locks)>,
    running: BTreeMap<u64, Running>,
    next: u64,
    sent: Vec<InFlight>,
    answers: Vec<Option<Vec<u8>>>,
    faults: bool,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(seed),
            groups: (0..SHARDS)
                .map(|_| (TestGroup::new(), Locks::default()))
                .collect(),
            running: BTreeMap::new(),
            next: 0,
            sent: Vec::new(),
            answers: vec![None; TRANSACTIONS],
            faults: true,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.rng.next_u64() % bound as u64) as usize
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.faults && self.below(n) == 0
    }

    fn begin(&mut self, number: usize, waits: bool) {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.rng.next_u64().to_le_bytes());
        // The two accounts follow from the number.
        let mut groups = [number % SHARDS, (number / SHARDS + 1 + number) % SHARDS];
        if groups[0] == groups[1] {
            groups[1] = (groups[0] + 1) % SHARDS;
        }
        groups.sort_unstable();
        let last = last_of(&groups);
        let lock = || OwnedArgs::new(["0", "account", &last]);
        let mut parts = match is_blind_write(number) {
            true => {
                let (own, number) = (format!("set:{number}"), number.to_string());
                let args = OwnedArgs::new(["MSET", &own, &number, &last, &number]);
                let effect = Effect { database: 0, args };
                let effects = || Effects::new(vec![effect.clone()]);
                groups.map(|group| Participant::with_effects(GroupId(group as u32), effects()))
            }
            false => groups.map(|group| Participant::new(GroupId(group as u32), lock())),
        };
        parts.iter_mut().for_each(|it| it.is_contended = waits);
        let mut coordinator = Coordinator::new(TransactionId(id), parts.into(), Protocol::TwoPhase);
        let steps = coordinator.begin();
        self.run(Some(number), coordinator, steps);
    }

    fn run(&mut self, number: Option<usize>, coordinator: Coordinator, steps: Vec<Step>) {
        self.next += 1;
        let running = Running {
            number,
            coordinator,
        };
        self.running.insert(self.next, running);
        self.advance(self.next, steps);
    }

    fn advance(&mut self, at: u64, mut steps: Vec<Step>) {
        loop {
            let Some(running) = self.running.get_mut(&at) else {
                return;
            };
            let parts = &running.coordinator.participants;
            self.sent
                .extend(steps.drain(..).map(|(part, args)| InFlight {
                    of: at,
                    part,
                    group: parts[part].group.0 as usize,
                    args,
                }));
            let Some(action) = running.coordinator.take_action() else {
                if running.coordinator.is_over() {
                    self.running.remove(&at);
                }
                return;
            };
            match action {
                CoordinatorAction::Execute => steps.extend(self.execute(at)),
                CoordinatorAction::Committed(reply) | CoordinatorAction::Failed(reply) => {
                    if let Some(number) = self.running.get(&at).and_then(|one| one.number) {
                        assert!(
                            self.answers[number].replace(reply).is_none(),
                            "answered twice"
                        );
                    }
                }
                CoordinatorAction::Retry | CoordinatorAction::RetryIfRecent => {
                    let waits = (running.coordinator.participants.iter()).any(|it| it.had_conflict);
                    let number = self.running.remove(&at).and_then(|one| one.number);
                    self.begin(number.expect("a client's"), waits);
                    return;
                }
                other => unreachable!("{other:?}"),
            }
        }
    }

    fn execute(&mut self, at: u64) -> Vec<Step> {
        let running = self.running.get_mut(&at).expect("it runs");
        let number = running.number.expect("a client's");
        let effects = running.coordinator.participants.iter().enumerate();
        let effects = effects.map(|(at, part)| {
            if at > 0 && changes_one(number) {
                return (part.group, Effects::default());
            }
            let (_, values) = read(&part.values).expect("values");
            let account = values.into_iter().find(|found| found.key == b"account");
            let mut held = match account.map(|found| found.held.value) {
                Some(Value::Str(held)) => held,
                _ => Vec::new(),
            };
            held.extend(format!("{number},").bytes());
            let args = OwnedArgs::new([b"SET", &b"account"[..], &held]);
            (part.group, Effects::new(vec![Effect { database: 0, args }]))
        });
        let effects = effects.collect();
        running.coordinator.executed(b"+OK\r\n".to_vec(), effects)
    }

    /// Delivers a step to its group, and returns the reply.
    fn deliver(&mut self) {
        let at = self.below(self.sent.len());
        let sent = self.sent.swap_remove(at);
        let (of, part, group) = (sent.of, sent.part, sent.group);
        if !self.running.contains_key(&of) {
            // Its coordinator has died: it may or may not arrive.
            if self.below(2) == 0 {
                self.run_step(group, &sent.args);
            }
            return;
        }
        // In place of the tickets' order, a transaction gets the locks that it waits for in the order of their groups.
        let is_earlier = |it: &InFlight| it.of == of && it.group < group && it.has_ticket();
        if sent.has_ticket() && self.sent.iter().any(is_earlier) {
            return self.sent.push(sent);
        }
        let args = &sent.args;
        let is_write = registry()
            .find(args.as_args().at(0))
            .is_some_and(|found| found.is_write);
        let is_lost = self.one_in(12);
        if is_lost && args.as_args().at(0) == b"RF.LOCK" {
            // The connection is lost, and the step may arrive late, at whichever replica leads
            // then.
            self.answer(of, part, b"-UNKNOWN not locked yet\r\n");
            return self.sent.push(InFlight { of: NOBODY, ..sent });
        }
        if is_lost && is_write && self.below(2) == 0 {
            return self.answer(of, part, b"-UNKNOWN not applied\r\n");
        }
        let Some(reply) = self.run_step(group, args) else {
            // It waits for a lock.
            return self.sent.push(sent);
        };
        match is_lost {
            true if is_write => self.answer(of, part, b"-UNKNOWN applied\r\n"),
            // A read-only step is sent again.
            true => self.sent.push(sent),
            false => self.answer(of, part, &reply),
        }
    }

    fn answer(&mut self, of: u64, part: usize, reply: &[u8]) {
        if let Some(running) = self.running.get_mut(&of) {
            let steps = running.coordinator.on_reply(part, reply);
            self.advance(of, steps);
        }
    }

    /// What the leader of a group does with a step, as `steps.rs` has it.
    fn run_step(&mut self, at: usize, args: &OwnedArgs) -> Option<Vec<u8>> {
        let args = args.as_args();
        let (group, locks) = &mut self.groups[at];
        let id = id_of(&args).expect("an id");
        let invocation = Invocation::internal(args, 0);
        let refused = |text: &str| Some(format!("-{text}\r\n").into_bytes());
        match args.at(0) {
            b"RF.LOCK" if args.at(2).starts_with(b"RESERVE") => return Some(b":1\r\n".to_vec()),
            b"RF.LOCK" => {
                if !locks.try_lock(&invocation, id, &CALLER, Monotonic(0)) {
                    return if args.at(2) == b"TRY" {
                        refused(TAKEN)
                    } else {
                        None
                    };
                }
                let call = Call {
                    args,
                    now: group.now,
                    seed: 0,
                    database: 0,
                    proto: Proto::Resp2,
                    semantics: Call::SEMANTICS_NEWEST,
                };
                let values = values(&group.databases, &call);
                let mut reply = format!("${}\r\n", values.len()).into_bytes();
                reply.extend(values);
                reply.extend(b"\r\n");
                return Some(reply);
            }
            b"RF.RELEASE" => return Some(format!(":{}\r\n", u8::from(locks.release(id))).into()),
            b"RF.OUTCOME" => {
                locks.revoke(id, caller_of(&CALLER));
                let is_there = group.databases.txn_record(id).is_some();
                return Some(format!(":{}\r\n", u8::from(is_there)).into());
            }
            b"RF.TAKE" if !locks.try_lock(&invocation, id, &CALLER, Monotonic(0)) => {
                return refused(TAKEN);
            }
            b"RF.TAKE" | b"RF.PREPARE" | b"RF.COMMIT" if !locks.bind(id) => return refused(LOST),
            _ => {}
        }
        group.databases.note_settled(true);
        let reply = group.raw(&args);
        for id in group.databases.take_settled() {
            locks.release(id);
        }
        Some(reply)
    }

    /// A new leader locks only what was prepared.
    fn change_leader(&mut self, at: usize) {
        let (group, locks) = &mut self.groups[at];
        *locks = Locks::default();
        for (id, share) in group.databases.txn_records() {
            locks.lock_prepared(id, &share, Monotonic(0));
        }
    }

    /// As `orphans.rs`, which cannot know whether the coordinator is alive. A commit record is
    /// dropped only after its coordinator has stopped querying.
    fn recover_orphans(&mut self, at: usize) {
        for (id, share) in self.groups[at].0.databases.txn_records() {
            let mut coordinators = self.running.values().filter(|one| one.number.is_some());
            let is_alive = coordinators.any(|running| running.coordinator.id == id);
            let (coordinator, steps) = match share {
                TxnRecord::Committed { .. } if is_alive => continue,
                TxnRecord::Committed { others } => {
                    Coordinator::after_commit(id, GroupId(at as u32), &others, Protection::None)
                }
                TxnRecord::Prepared { decider, .. } => {
                    Coordinator::in_doubt(id, GroupId(decider), GroupId(at as u32))
                }
                TxnRecord::Staged { participants, .. } => {
                    Coordinator::unresolved(id, GroupId(at as u32), &participants)
                }
            };
            self.run(None, coordinator, steps);
        }
    }

    fn step(&mut self) {
        let group = self.below(SHARDS);
        if self.one_in(40) {
            self.change_leader(group);
        } else if self.one_in(60) {
            self.recover_orphans(group);
        } else if self.one_in(150) && !self.running.is_empty() {
            let at = self.below(self.running.len());
            let dies = *self.running.keys().nth(at).expect("one of them");
            self.running.remove(&dies);
        } else if !self.sent.is_empty() {
            self.deliver();
        }
    }

    fn is_quiet(&self) -> bool {
        let is_free = |(group, _): &(TestGroup, Locks)| !group.databases.has_txn_records();
        self.running.is_empty() && self.groups.iter().all(is_free)
    }

    /// The transactions applied in each group, with repetitions.
    fn accounts(&mut self) -> Vec<Vec<usize>> {
        let numbers = |(group, _): &mut (TestGroup, Locks)| {
            let held = group.run("GET account");
            let (_, held) = held.split_once(' ').unwrap_or_default();
            let numbers = held.split(',').filter_map(|number| number.parse().ok());
            let mut numbers: Vec<usize> = numbers.collect();
            let sets = (0..TRANSACTIONS).filter(|number| is_blind_write(*number));
            numbers.extend(sets.filter(|set| group.run(&format!("EXISTS set:{set}")) == ":1"));
            numbers
        };
        self.groups.iter_mut().map(numbers).collect()
    }

    /// Whether the shared keys are equal in both of their groups.
    fn agrees(&mut self) -> bool {
        let pairs = (0..SHARDS).flat_map(|one| (one + 1..SHARDS).map(move |other| [one, other]));
        pairs.into_iter().all(|pair| {
            let get = format!("GET {}", last_of(&pair));
            let [one, other] = pair.map(|group| self.groups[group].0.run(&get));
            one == other
        })
    }
}

fn is_blind_write(number: usize) -> bool {
    number % 3 == 2
}

fn changes_one(number: usize) -> bool {
    number % 6 == 1
}

/// The key shared by the blind writes to these two groups.
fn last_of(groups: &[usize; 2]) -> String {
    format!("last:{}-{}", groups[0], groups[1])
}

fn play(seed: u64) {
    let mut model = Model::new(seed);
    (0..TRANSACTIONS).for_each(|number| model.begin(number, false));
    for _ in 0..3_000 {
        model.step();
    }
    model.faults = false;
    for step in 0.. {
        assert!(step < STEPS_MAX, "seed {seed}: it does not come to an end");
        if model.sent.is_empty() || step % 500 == 0 {
            // Time passes: stale locks expire, and orphans are recovered.
            (0..SHARDS).for_each(|group| model.change_leader(group));
            (0..SHARDS).for_each(|group| model.recover_orphans(group));
        }
        if model.is_quiet() {
            break;
        }
        model.step();
    }
    assert!(
        model.agrees(),
        "seed {seed}: two shards tell different stories"
    );
    let accounts = model.accounts();
    for number in 0..TRANSACTIONS {
        let times: Vec<usize> = accounts
            .iter()
            .map(|account| account.iter().filter(|held| **held == number).count())
            .filter(|times| *times > 0)
            .collect();
        let is_applied = match changes_one(number) {
            true => times == [1],
            false => times == [1, 1],
        };
        assert!(
            is_applied || times.is_empty(),
            "seed {seed}: {number} is half done or done twice: {accounts:?}"
        );
        let answer = model.answers[number].as_deref();
        assert!(
            is_applied || answer != Some(b"+OK\r\n"),
            "seed {seed}: {number} is lost"
        );
        // Unless its coordinator has died, every client learns of a commit.
        assert!(
            answer.is_none_or(|answer| answer == b"+OK\r\n"),
            "seed {seed}: {number} was answered {:?}",
            answer.map(String::from_utf8_lossy)
        );
    }
}

#[test]
#[ignore = "slow"]
fn transaction_is_applied_exactly_once_or_not_at_all() {
    let only = std::env::var("RINGFORT_MODEL_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    match only {
        Some(seed) => play(seed),
        // A failure names its seed: run it again with RINGFORT_MODEL_SEED.
        None => (0..1_000).for_each(play),
    }
}

//! Tries every short pipeline in every schedule that the sequencer's guarantees allow, and checks the order in which its commands
//! take effect. Slots 0 and 2 are in one group, and slot 1 is in another.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use ringfort_settings::PipelineOrder;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Command {
    Get(u16),
    Set(u16),
    Push(u16),
    /// This and the next two are on slots 0 and 1.
    Mget,
    Del,
    Mset,
    /// It declares slot 0 and uses all.
    Script,
    Publish,
    /// It cannot be deferred.
    Blpop(u16),
}
use Command::*;

const COMMANDS: [Command; 12] = [
    Get(0),
    Get(1),
    Set(0),
    Set(1),
    Push(1),
    Push(2),
    Mget,
    Del,
    Mset,
    Script,
    Publish,
    Blpop(1),
];
/// Stands for the effect of a PUBLISH among those on slots.
const CHANNEL: u8 = 1 << 3;

impl Command {
    fn slots(self) -> Vec<u16> {
        match self {
            Get(slot) | Set(slot) | Push(slot) | Blpop(slot) => vec![slot],
            Mget | Del | Mset => vec![0, 1],
            Script => vec![0],
            Publish => vec![],
        }
    }

    /// One bit for each slot that it uses.
    fn effects(self) -> u8 {
        match self {
            Script => 0b111,
            Publish => CHANNEL,
            _ => self.slots().iter().map(|it| 1 << it).sum(),
        }
    }

    fn is_write(self) -> bool {
        !matches!(self, Get(_) | Mget)
    }

    fn signals(self) -> bool {
        matches!(self, Push(_) | Del | Script | Publish | Blpop(_))
    }

    /// Equal for the commands of a run.
    fn tag(self) -> u32 {
        match self {
            Get(_) => 1,
            Set(_) => 2,
            Push(_) => 3,
            Mget => 4,
            Del => 5,
            Mset => 6,
            Script => 7,
            Publish | Blpop(_) => 0,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Cluster {
    Sharded,
    ShardedStrict,
    OneGroup,
    OneGroupStrict,
    Divided,
}

impl Cluster {
    fn order(self) -> Order {
        let setting = match self {
            Self::ShardedStrict | Self::OneGroupStrict => PipelineOrder::Strict,
            _ => PipelineOrder::Default,
        };
        Order::new(
            setting,
            self.is_one_group(),
            self.is_one_group() || self == Self::Divided,
        )
    }

    fn is_one_group(self) -> bool {
        matches!(self, Self::OneGroup | Self::OneGroupStrict)
    }

    fn group_of(self, slot: u16) -> usize {
        usize::from(slot == 1 && !self.is_one_group())
    }

    /// As `txn/pipeline.rs` describes the plan of `multikey/planner.rs`.
    fn footprint(self, command: Command) -> Footprint {
        let slots = command.slots();
        let is_whole = command != Script && (slots.len() == 1 || self.is_one_group());
        let is_transaction =
            !is_whole && (matches!(command, Mset | Script) || self == Self::Divided);
        Footprint {
            is_write: command.is_write(),
            signals: command.signals(),
            tag: command.tag(),
            group: is_whole.then(|| GroupId(self.group_of(slots[0]) as u32)),
            has_unknown_keys: command == Script,
            may_repeat: is_transaction || !is_whole && command == Mget,
            is_transaction,
            merges: (command == Mget && !is_transaction).then_some(0),
            slots: slots.into(),
        }
    }
}

/// How a GET runs if it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
    AtLeader,
    Local,
    Batched,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Admit(Command, Read),
    /// A turn ends.
    Release,
    /// A group runs the next command that it has received.
    Apply(usize),
    /// A transaction or a repeatable read takes effect.
    Commit(usize),
    AnswerBatched,
    Withdraw,
    Reply(usize),
}

/// Commands that take effect together, at any time after the groups have run `after`.
#[derive(Clone, Hash)]
struct Unordered {
    numbers: Vec<usize>,
    after: Vec<(usize, (usize, u8))>,
}

#[derive(Clone, Hash)]
struct World {
    cluster: Cluster,
    sequencer: Sequencer<usize>,
    /// By reply number: the command, the effects that it has yet to have, and whether it is answered.
    commands: Vec<(Command, u8, bool)>,
    /// What each group has received: a reply number, and its effects there.
    groups: [VecDeque<(usize, u8)>; 2],
    unordered: Vec<Unordered>,
    batched: VecDeque<usize>,
}

/// What the order of a schedule has violated.
type Verdict = Result<(), String>;

impl World {
    fn replies(&self) -> Replies {
        let answered = self.commands.iter().position(|it| !it.2);
        Replies {
            answered: answered.map_or(u64::MAX, |it| it as u64),
            next: Seq(self.commands.len() as u64),
        }
    }

    fn events(&self, length: usize) -> Vec<Event> {
        let (at, mut events) = (self.replies(), Vec::new());
        if self.commands.len() < length && !(self.sequencer.holds_next && at.are_missing()) {
            events.extend(COMMANDS.map(|it| Event::Admit(it, Read::AtLeader)));
            for read in [Read::Local, Read::Batched] {
                events.extend([Get(0), Get(1)].map(|it| Event::Admit(it, read)));
            }
        }
        events.extend(self.sequencer.has_due(at).then_some(Event::Release));
        events.extend(
            (0..2)
                .filter(|it| !self.groups[*it].is_empty())
                .map(Event::Apply),
        );
        let is_ready = |at: &usize| {
            !(self.unordered[*at].after.iter()).any(|(group, it)| self.groups[*group].contains(it))
        };
        events.extend(
            (0..self.unordered.len())
                .filter(is_ready)
                .map(Event::Commit),
        );
        if !self.batched.is_empty() {
            events.extend([Event::AnswerBatched, Event::Withdraw]);
        }
        let is_done = |number: &usize| matches!(self.commands[*number], (_, 0, false));
        events.extend((0..self.commands.len()).filter(is_done).map(Event::Reply));
        events
    }

    fn step(&mut self, event: Event) -> Verdict {
        match event {
            Event::Admit(command, read) => return self.admit(command, read),
            Event::Release => return self.release(),
            Event::Apply(group) => {
                let (number, effects) = self.groups[group].pop_front().unwrap();
                return self.take_effect(number, effects);
            }
            Event::Commit(at) => {
                let mut run = self.unordered.remove(at).numbers.into_iter();
                return run.try_for_each(|it| self.take_effect(it, self.commands[it].0.effects()));
            }
            Event::AnswerBatched => {
                let number = self.batched.pop_front().unwrap();
                return self.run_now(number);
            }
            Event::Withdraw => self.withdraw(u8::MAX),
            Event::Reply(number) => self.commands[number].2 = true,
        }
        Ok(())
    }

    /// As `worker/execute.rs` does. A command that has to be tried again later changes nothing.
    fn admit(&mut self, command: Command, read: Read) -> Verdict {
        let (order, at, number) = (self.cluster.order(), self.replies(), self.commands.len());
        self.sequencer.holds_next = false;
        let simple = match command {
            Get(slot) | Set(slot) | Push(slot) => Some(slot),
            _ => None,
        };
        if let Some(slot) =
            simple.filter(|it| read == Read::Batched && self.sequencer.may_batch(order, at, *it))
        {
            self.add(command);
            self.sequencer.note_batched(self.replies(), at.next, slot);
            self.batched.push_back(number);
            return Ok(());
        }
        self.withdraw(match command {
            Script | Publish | Blpop(_) => u8::MAX,
            _ => command.effects(),
        });
        match command {
            Publish if !at.are_missing() => {
                self.add(command);
                self.run_now(number)?;
            }
            Publish if order.defers_messages() => {
                self.add(command);
                self.sequencer.defer_message(at, number, 1);
            }
            Publish => {}
            Blpop(_) => {
                let footprint = Footprint {
                    is_write: true,
                    signals: true,
                    ..Footprint::default()
                };
                if self
                    .sequencer
                    .admit_undeferrable(order, at, footprint, false)
                {
                    self.add(command);
                    self.send(number);
                    self.sequencer.holds_next = true;
                }
            }
            _ => return self.admit_on_keys(command, simple, read),
        }
        Ok(())
    }

    fn admit_on_keys(&mut self, command: Command, simple: Option<u16>, read: Read) -> Verdict {
        let (order, at, number) = (self.cluster.order(), self.replies(), self.commands.len());
        let (mut footprint, sequencer) = (self.cluster.footprint(command), &mut self.sequencer);
        let is_local =
            read == Read::Local && simple.is_some_and(|it| sequencer.may_read_now(order, at, it));
        let write = (footprint.group.filter(|_| command.is_write()))
            .map(|it| (command.tag(), it, command.signals()));
        let admission = match simple.is_some()
            && !sequencer.is_constrained(at)
            && sequencer.admit_simple(order, at, write)
        {
            true => Admission::Send,
            false => sequencer.admit(order, at, &mut footprint, false),
        };
        let is_batched_mget =
            command == Mget && sequencer.may_batch_all(order, at, &footprint.slots);
        self.add(command);
        let mut slot = simple;
        match admission {
            Admission::Defer { waits } => {
                let deferred = Deferred {
                    command: number,
                    seq: at.next,
                    is_plain_read: !command.is_write() && !footprint.is_transaction,
                    is_batchable: true,
                    footprint,
                };
                self.sequencer.defer(at, deferred, waits, 1);
            }
            Admission::Send if is_local => {
                self.run_now(number)?;
                slot = None;
            }
            Admission::Send if is_batched_mget => self.send_unordered(vec![number], true),
            Admission::Send => self.send(number),
        }
        if simple.is_some() || is_batched_mget && admission == Admission::Send {
            self.sequencer.note_slot(self.replies(), at.next, slot);
        }
        Ok(())
    }

    fn release(&mut self) -> Verdict {
        while let Some(number) = self.sequencer.release_message(self.replies()) {
            self.run_now(number)?;
        }
        let unanswered = self.commands.iter().filter(|it| !it.2).count();
        match self
            .sequencer
            .release(self.cluster.order(), self.replies(), || unanswered)
        {
            Some(Release::Each(numbers)) => numbers.into_iter().for_each(|it| self.send(it)),
            Some(Release::Merged { reads, may_batch }) => self.send_unordered(reads, may_batch),
            // Its steps may come from another node.
            Some(Release::Transaction { commands, is_idle }) => {
                self.send_unordered(commands, is_idle)
            }
            None => {}
        }
        Ok(())
    }

    fn add(&mut self, command: Command) {
        self.commands.push((command, command.effects(), false));
    }

    fn send(&mut self, number: usize) {
        let command = self.commands[number].0;
        let footprint = self.cluster.footprint(command);
        match footprint.group {
            _ if footprint.may_repeat => self.send_unordered(vec![number], false),
            Some(group) => self.groups[group.0 as usize].push_back((number, command.effects())),
            None => (command.slots().into_iter())
                .for_each(|it| self.groups[self.cluster.group_of(it)].push_back((number, 1 << it))),
        }
    }

    /// `takes_other_route`: they do not follow this worker's commands to the groups.
    fn send_unordered(&mut self, numbers: Vec<usize>, takes_other_route: bool) {
        let commands = || numbers.iter().map(|it| self.commands[*it].0);
        let (effects, writes) = (
            commands().fold(0, |all, it| all | it.effects()),
            commands().any(Command::is_write),
        );
        let groups = (0..3)
            .filter(|slot| effects & 1 << slot != 0)
            .map(|it| self.cluster.group_of(it));
        let sent = groups.flat_map(|group| self.groups[group].iter().map(move |it| (group, *it)));
        let may_pass =
            |number: usize| takes_other_route || writes && self.commands[number].0.is_write();
        let after = sent.filter(|(_, it)| !may_pass(it.0)).collect();
        self.unordered.push(Unordered { numbers, after });
    }

    fn withdraw(&mut self, effects: u8) {
        for number in std::mem::take(&mut self.batched) {
            let command = self.commands[number].0;
            match command.effects() & effects {
                0 => self.batched.push_back(number),
                _ => {
                    self.sequencer
                        .note_withdrawn(Seq(number as u64), command.slots()[0]);
                    self.send(number);
                }
            }
        }
    }

    fn run_now(&mut self, number: usize) -> Verdict {
        self.commands[number].2 = true;
        self.take_effect(number, self.commands[number].0.effects())
    }

    /// Checks the guarantees of docs/consistency.md, "Pipelines".
    fn take_effect(&mut self, number: usize, effects: u8) -> Verdict {
        let (command, missing, _) = self.commands[number];
        assert_eq!(missing & effects, effects, "{command:?} takes effect twice");
        for &(earlier, missing, _) in &self.commands[..number] {
            let is_run = command.tag() != 0 && command.tag() == earlier.tag();
            let must_follow = self.cluster != Cluster::Sharded
                || command.signals() && earlier.is_write() && !is_run;
            // A message only has to follow: its subscribers get it at some later time anyway.
            if missing & effects != 0 || must_follow && missing & !CHANNEL != 0 {
                return Err(format!("{command:?} has passed {earlier:?}"));
            }
        }
        self.commands[number].1 &= !effects;
        Ok(())
    }
}

/// Visits every state that can follow `world` and is not in `seen`. `schedule` leads to `world`.
fn explore(world: &World, length: usize, schedule: &mut Vec<Event>, seen: &mut HashSet<u64>) {
    let mut hasher = DefaultHasher::new();
    world.hash(&mut hasher);
    if !seen.insert(hasher.finish()) {
        return;
    }
    let events = world.events(length);
    let is_stuck =
        world.replies().are_missing() && events.iter().all(|it| matches!(it, Event::Admit(..)));
    assert!(
        !is_stuck,
        "{:?}: no progress after {schedule:?}",
        world.cluster
    );
    for event in events {
        let mut next = world.clone();
        schedule.push(event);
        if let Err(violation) = next.step(event) {
            panic!("{:?}: {violation} in {schedule:?}", world.cluster);
        }
        explore(&next, length, schedule, seen);
        schedule.pop();
    }
}

fn explore_all(length: usize) {
    use Cluster::*;
    for cluster in [Sharded, ShardedStrict, OneGroup, OneGroupStrict, Divided] {
        let world = World {
            cluster,
            sequencer: Sequencer::default(),
            commands: Vec::new(),
            groups: Default::default(),
            unordered: Vec::new(),
            batched: VecDeque::new(),
        };
        let mut seen = HashSet::new();
        explore(&world, length, &mut Vec::new(), &mut seen);
        assert!(
            seen.len() > COMMANDS.len().pow(length as u32),
            "{cluster:?}"
        );
    }
}

#[test]
fn three_commands_keep_their_order_in_every_schedule() {
    explore_all(3);
}

#[test]
#[ignore = "slow"]
fn four_commands_keep_their_order_in_every_schedule() {
    explore_all(4);
}

/// Regression: the second MGET returned an older value than the GET before it.
#[test]
fn merged_reads_do_not_pass_a_read_that_was_sent_between_them() {
    let may_batch = |deferred: [u64; 2]| {
        let (cluster, mut sequencer) = (Cluster::Sharded, Sequencer::default());
        let at = |next| Replies {
            answered: 0,
            next: Seq(next),
        };
        for seq in deferred {
            let read = Deferred {
                command: seq,
                seq: Seq(seq),
                footprint: cluster.footprint(Mget),
                is_plain_read: true,
                is_batchable: true,
            };
            sequencer.defer(at(seq), read, false, 1);
        }
        let end = deferred[1] + 1;
        match sequencer.release(cluster.order(), at(end), || end as usize) {
            Some(Release::Merged { may_batch, .. }) => may_batch,
            _ => panic!("the reads were not merged"),
        }
    };
    assert!(may_batch([0, 1]));
    assert!(!may_batch([0, 2]));
}

//! Per-key FIFO queues of the commands blocked on one worker's groups. Does not read the keyspace.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ringfort_cluster::GroupId;
use ringfort_commands::blocking::BlockingType;
use ringfort_commands::streams::AwaitedStreams;
use ringfort_commands::{Flags, Registered};
use ringfort_protocol::OwnedArgs;
use ringfort_store::StreamId;

use crate::forward::handover::Waited;
use crate::forward::unblock::{UnblockReason, WaiterId};
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct BlockingKey {
    pub group: GroupId,
    pub database: u16,
    pub key: Box<[u8]>,
}

impl BlockingKey {
    pub fn new(group: GroupId, database: u16, key: Box<[u8]>) -> Self {
        Self {
            group,
            database,
            key,
        }
    }
}

pub(super) struct BlockedCommand {
    pub id: WaiterId,
    pub target: ReplyTo,
    pub command: &'static Registered,
    /// Empty for a part of a multi-group command, which never runs by itself.
    pub args: Arc<OwnedArgs>,
    pub kind: BlockingType,
    /// For stream reads: which entries are new to the command.
    pub streams: Option<AwaitedStreams>,
    /// All in one group and one database.
    pub keys: Vec<BlockingKey>,
    /// For a part: the number of its multi-group command, on the worker of `target`.
    pub part_of: Option<u64>,
    /// It is running again and has not replied yet.
    pub is_running: bool,
    /// It runs on the guess that an unapplied write adds data to this key.
    pub guessed_key: Option<BlockingKey>,
    /// Unblocks it if the current run finds nothing.
    pub pending_unblock: Option<UnblockReason>,
    /// It ends as soon as its keys are empty.
    pub has_timed_out: bool,
    pub waited: Waited,
}

impl BlockedCommand {
    /// Whether the local worker `receiver` got it from this worker of another node.
    pub fn is_from(&self, receiver: u16, sender: u16) -> bool {
        matches!(self.id, WaiterId::Remote { worker, origin, .. } if (worker, origin) == (receiver, sender))
    }

    /// A command that blocks on `keys` of `group`. Leaves `args` empty.
    pub fn new(
        id: WaiterId,
        invocation: &Invocation,
        kind: BlockingType,
        group: GroupId,
        keys: Vec<Box<[u8]>>,
        target: ReplyTo,
    ) -> Self {
        let in_group = |key| BlockingKey::new(group, invocation.database, key);
        Self {
            id,
            target,
            command: invocation.command,
            args: Arc::default(),
            kind,
            streams: (kind == BlockingType::Stream).then(|| AwaitedStreams::of(&invocation.args)),
            keys: keys.into_iter().map(in_group).collect(),
            part_of: None,
            is_running: false,
            guessed_key: None,
            pending_unblock: None,
            has_timed_out: false,
            waited: Waited::No,
        }
    }

    /// A probe takes nothing and only reports that there is data; see [`super::multi_group`].
    pub fn is_probe(&self) -> bool {
        self.command.command.flags.has(Flags::INTERNAL)
    }

    /// Its lane in the queue of one of its keys, and its position there.
    fn place(&self, number: u64, key: &BlockingKey) -> (Lane, Position) {
        let Some(streams) = &self.streams else {
            return (Lane::Takers(self.kind), (StreamId::default(), number));
        };
        match streams.group() {
            Some(group) => {
                let lane = Lane::Group(group.into(), streams.claim_idle_ms());
                (lane, (StreamId::default(), number))
            }
            None => (Lane::Readers, (streams.after(&key.key), number)),
        }
    }
}

/// The commands of a queue that want the same data. Only the first ones of a lane are looked at, so
/// the cost of a write does not depend on how many commands wait.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Takers(BlockingType),
    /// XREAD.
    Readers,
    /// XREADGROUP, with the idle time of its CLAIM.
    Group(Box<[u8]>, Option<u64>),
}

/// The id after which an XREAD wants entries, and the command's number, which is its arrival order.
type Position = (StreamId, u64);

#[derive(Default)]
struct Queue {
    lanes: BTreeMap<Lane, BTreeSet<Position>>,
    len: usize,
    /// How many of its commands are running.
    running: usize,
}

#[derive(Default)]
pub(super) struct WaitQueues {
    last_number: u64,
    commands: HashMap<u64, BlockedCommand>,
    queues: HashMap<BlockingKey, Queue>,
    numbers: HashMap<WaiterId, u64>,
    /// The commands with CLAIM.
    claimers: BTreeSet<u64>,
}

impl WaitQueues {
    /// Appends a command to the queue of each of its keys, and returns its number.
    pub fn push(&mut self, command: BlockedCommand) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        for key in &command.keys {
            let queue = self.queues.entry(key.clone()).or_default();
            let (lane, position) = command.place(number, key);
            queue.lanes.entry(lane).or_default().insert(position);
            queue.len += 1;
        }
        if (command.streams.as_ref()).is_some_and(|it| it.claim_idle_ms().is_some()) {
            self.claimers.insert(number);
        }
        self.numbers.insert(command.id, number);
        self.commands.insert(number, command);
        number
    }

    pub fn remove(&mut self, number: u64) -> Option<BlockedCommand> {
        self.set_running(number, false);
        let command = self.commands.remove(&number)?;
        self.numbers.remove(&command.id);
        self.claimers.remove(&number);
        for key in &command.keys {
            if let Some(queue) = self.queues.get_mut(key) {
                let (lane, position) = command.place(number, key);
                let positions = queue.lanes.get_mut(&lane);
                if positions.is_some_and(|it| it.remove(&position) && it.is_empty()) {
                    queue.lanes.remove(&lane);
                }
                queue.len -= 1;
                if queue.len == 0 {
                    self.queues.remove(key);
                }
            }
        }
        Some(command)
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn get(&self, number: u64) -> Option<&BlockedCommand> {
        self.commands.get(&number)
    }

    /// The caller must not change `keys` or `is_running`.
    pub fn get_mut(&mut self, number: u64) -> Option<&mut BlockedCommand> {
        self.commands.get_mut(&number)
    }

    pub fn find(&self, id: WaiterId) -> Option<u64> {
        self.numbers.get(&id).copied()
    }

    pub fn set_running(&mut self, number: u64, is_running: bool) {
        let command = self.commands.get_mut(&number);
        let Some(command) = command.filter(|it| it.is_running != is_running) else {
            return;
        };
        command.is_running = is_running;
        for key in &command.keys {
            match self.queues.get_mut(key) {
                Some(queue) if is_running => queue.running += 1,
                Some(queue) => queue.running -= 1,
                None => {}
            }
        }
    }

    /// The keys whose pending entries may become idle enough for a command, without any write.
    pub fn keys_of_claimers(&self) -> impl Iterator<Item = &BlockingKey> {
        (self.claimers.iter()).flat_map(|number| &self.commands[number].keys)
    }

    pub fn has_waiters(&self, key: &BlockingKey) -> bool {
        self.queues.contains_key(key)
    }

    /// The number of commands that are queued for a key.
    pub fn len_of(&self, key: &BlockingKey) -> usize {
        self.queues.get(key).map_or(0, |queue| queue.len)
    }

    /// The commands to run when a key has `count` elements: the earliest ones, each of which takes
    /// at least one. None while a command of this queue is running, or it could be overtaken.
    pub fn next_takers(&self, key: &BlockingKey, kind: BlockingType, count: usize) -> Vec<u64> {
        let queue = self.queues.get(key).filter(|queue| queue.running == 0);
        let lane = queue.and_then(|queue| queue.lanes.get(&Lane::Takers(kind)));
        let mut takers = Vec::new();
        for &(_, number) in lane.into_iter().flatten().take(count) {
            // A multi-group command takes longer, so it runs alone.
            let command = &self.commands[&number];
            if command.part_of.is_some() || command.is_probe() {
                takers.extend(takers.is_empty().then_some(number));
                break;
            }
            takers.push(number);
        }
        takers
    }

    /// The commands to run when a stream has new entries: every XREAD, and the earliest XREADGROUP
    /// of each consumer group.
    pub fn stream_readers(
        &self,
        key: &BlockingKey,
        has_data: impl Fn(&AwaitedStreams) -> bool,
    ) -> Vec<u64> {
        let mut readers = Vec::new();
        for (lane, positions) in self.queues.get(key).into_iter().flat_map(|it| &it.lanes) {
            let count = if *lane == Lane::Readers {
                usize::MAX
            } else {
                1
            };
            let commands = positions
                .iter()
                .take(count)
                .map(|(_, number)| (*number, &self.commands[number]));
            let served = commands.take_while(|(_, it)| it.streams.as_ref().is_some_and(&has_data));
            readers.extend(
                served
                    .filter(|(_, it)| !it.is_running)
                    .map(|(number, _)| number),
            );
        }
        readers.sort_unstable();
        readers
    }

    /// Whether no earlier command on the keys of the `newest` one still has to run before it.
    pub fn is_next(&self, newest: u64) -> bool {
        self.commands.get(&newest).is_some_and(|command| {
            command.keys.iter().all(|key| {
                let queue = self.queues.get(key);
                self.next_takers(key, command.kind, 1) == [newest]
                    || queue.is_some_and(|queue| queue.running + 1 == queue.len)
            })
        })
    }

    /// The numbers of the matching commands, in arrival order.
    pub fn matching(&self, matches: impl Fn(&BlockedCommand) -> bool) -> Vec<u64> {
        let commands = self.commands.iter().filter(|(_, it)| matches(it));
        let mut numbers: Vec<u64> = commands.map(|(number, _)| *number).collect();
        numbers.sort_unstable();
        numbers
    }

    /// The commands of a group that are not running.
    pub fn idle_in(&self, group: GroupId) -> Vec<u64> {
        self.matching(|it| !it.is_running && it.keys.iter().any(|key| key.group == group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_commands::registry;

    fn key(key: &str) -> BlockingKey {
        BlockingKey {
            group: GroupId(0),
            database: 0,
            key: key.as_bytes().into(),
        }
    }

    fn waits(request: u64, keys: &[&str], part_of: Option<u64>) -> BlockedCommand {
        let id = WaiterId::Remote {
            worker: 0,
            origin: 0,
            request,
        };
        BlockedCommand {
            id,
            target: ReplyTo::NOBODY,
            command: registry().find(b"BLPOP").expect("declared"),
            args: Arc::new(OwnedArgs::new(["BLPOP"])),
            kind: BlockingType::List,
            streams: None,
            keys: keys.iter().map(|name| key(name)).collect(),
            part_of,
            is_running: false,
            guessed_key: None,
            pending_unblock: None,
            has_timed_out: false,
            waited: Waited::No,
        }
    }

    #[test]
    fn one_command_runs_per_element_and_none_is_overtaken() {
        let mut queues = WaitQueues::default();
        let numbers: Vec<u64> = (0..4)
            .map(|n| queues.push(waits(n, &["a", "b"], None)))
            .collect();
        let a = key("a");
        assert!(queues.next_takers(&a, BlockingType::ZSet, 9).is_empty());
        assert_eq!(queues.next_takers(&a, BlockingType::List, 2), numbers[..2]);
        assert!(!queues.is_next(numbers[3]));
        queues.set_running(numbers[0], true);
        queues.set_running(numbers[0], true);
        assert!(queues
            .next_takers(&key("b"), BlockingType::List, 2)
            .is_empty());
        assert_eq!(queues.idle_in(GroupId(0)), numbers[1..]);
        queues.remove(numbers[0]);
        assert_eq!(queues.next_takers(&a, BlockingType::List, 9), numbers[1..]);
        numbers[1..]
            .iter()
            .for_each(|&number| drop(queues.remove(number)));
        assert!(!queues.has_waiters(&a) && queues.numbers.is_empty());
    }

    #[test]
    fn the_newest_command_is_next_once_all_earlier_ones_run() {
        let mut queues = WaitQueues::default();
        let numbers: Vec<u64> = [&["a"][..], &["b"], &["a", "b"]]
            .iter()
            .zip(0..)
            .map(|(keys, n)| {
                let number = queues.push(waits(n, keys, None));
                assert_eq!(queues.is_next(number), n < 2);
                number
            })
            .collect();
        queues.set_running(numbers[0], true);
        assert!(!queues.is_next(numbers[2]));
        queues.set_running(numbers[1], true);
        assert!(queues.is_next(numbers[2]));
    }

    #[test]
    fn a_multi_group_command_runs_alone() {
        let mut queues = WaitQueues::default();
        let parts = [None, Some(7), None, None];
        let numbers: Vec<u64> = (0..4)
            .zip(parts)
            .map(|(n, part)| queues.push(waits(n, &["a"], part)))
            .collect();
        let a = key("a");
        assert_eq!(queues.next_takers(&a, BlockingType::List, 9), numbers[..1]);
        queues.remove(numbers[0]);
        assert_eq!(queues.next_takers(&a, BlockingType::List, 9), numbers[1..2]);
        queues.remove(numbers[1]);
        assert_eq!(queues.next_takers(&a, BlockingType::List, 9), numbers[2..]);
    }
}

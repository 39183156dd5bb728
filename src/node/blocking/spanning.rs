//! Commands that wait for keys in several shards. Each shard has a part of them in its queue; when it is that part's turn, the whole command is
//! asked again by the way of all commands over several shards (`gather`), so the order of its keys counts.
//!
//! Where other nodes have a say the parts are commands of their own (RF.LISTS, RF.ZSETS), which wait at the leaders wherever these are, and answer when
//! there is something. They take nothing: what there is is kept for a moment until the whole command comes for it (`promised`).

use std::sync::Arc;

use crate::caller::Caller;
use ringfort_cluster::{slot_of, ShardMap};

use crate::outbox::{ReplyTo, Waiter};
use crate::router::Invocation;
use crate::worker::Worker;
use ringfort_commands::blocking::{BlockingType, BlockingWait};
use ringfort_commands::streams::{announcement, AwaitedStreams};
use ringfort_commands::{registry, Registered, Spread};
use ringfort_protocol::OwnedArgs;

use super::wait_queues::{BlockingKey, WaiterName, Waiting};
use super::{awaited_keys, awaited_streams, is_nothing, is_refused, UnblockReason};

/// Marks the numbers of these commands among those who were asked again.
const MARK: u64 = 1 << 63;

pub(super) fn is_spanning(number: u64) -> bool {
    number & MARK != 0
}

/// A command that waits for keys in several shards.
pub(super) struct Spanning {
    pub target: ReplyTo,
    pub command: &'static Registered,
    pub database: u16,
    pub args: Arc<OwnedArgs>,
    /// Where its parts wait.
    shards: Vec<u16>,
    /// Where other nodes have a say: its keys by shard, and whether that shard was asked to tell when there is something.
    far: Option<Vec<FarPart>>,
    is_asked: bool,
    /// A part's turn came meanwhile.
    is_due: bool,
    ends: Option<UnblockReason>,
    /// Its user has lost the right to it since it began: it is looked at before it is asked again.
    pub is_doubted: bool,
}

struct FarPart {
    shard: u16,
    keys: Vec<Box<[u8]>>,
    is_awaited: bool,
}

impl Worker {
    pub(super) fn new_spanning(&mut self) -> u64 {
        self.blocking.last_spanning += 1;
        self.blocking.last_spanning | MARK
    }

    /// Puts the parts into their queues, then tries for the first time.
    pub(super) fn begin_spanning(&mut self, number: u64, invocation: &Invocation, target: ReplyTo) {
        let Some(waits) = invocation.command.command.waits else {
            return;
        };
        let mut parts: Vec<(u16, Vec<BlockingKey>)> = Vec::new();
        for key in awaited_keys(invocation) {
            let shard = self.shard_of(&key);
            let place = BlockingKey {
                shard,
                database: invocation.database,
                key,
            };
            match parts.iter_mut().find(|(of, _)| *of == shard) {
                Some((_, places)) => places.push(place),
                None => parts.push((shard, vec![place])),
            }
        }
        let spanning = Spanning {
            target,
            command: invocation.command,
            database: invocation.database,
            args: Arc::new(OwnedArgs::copy_of(&invocation.args)),
            shards: parts.iter().map(|(shard, _)| *shard).collect(),
            far: None,
            is_asked: false,
            is_due: false,
            ends: None,
            is_doubted: false,
        };
        self.blocking.spanning.insert(number, spanning);
        if !parts
            .iter()
            .all(|(shard, _)| self.shared.decides_alone(*shard))
        {
            return self.go_far(number);
        }
        for (shard, places) in parts {
            let command = invocation.command;
            let streams = awaited_streams(waits.kind, &invocation.args);
            self.task(self.worker_of(shard), move |there| {
                there.admit_part((number, target), (command, waits), streams, places);
            });
        }
        self.try_spanning(number);
    }

    fn admit_part(
        &mut self,
        (number, target): (u64, ReplyTo),
        (command, waits): (&'static Registered, BlockingWait),
        streams: Option<AwaitedStreams>,
        places: Vec<BlockingKey>,
    ) {
        let name = part_name(target.worker, number, places[0].shard);
        self.blocking.waiters.enter(Waiting {
            name,
            target,
            command,
            args: Arc::default(),
            kind: waits.kind,
            streams,
            places,
            part_of: Some(number),
            is_asked: false,
            guess: None,
            ends: None,
        });
        self.carry_waits_out();
    }

    /// As [`Worker::begin_spanning`], for one that was asked already and may have got something: it waits at the leaders if it has not. That its answer comes to
    /// [`Worker::spanning_answered`] is the caller's business.
    pub(super) fn go_on_spanning(&mut self, number: u64, invocation: &Invocation, target: ReplyTo) {
        let spanning = Spanning {
            target,
            command: invocation.command,
            database: invocation.database,
            args: Arc::new(OwnedArgs::copy_of(&invocation.args)),
            shards: Vec::new(),
            far: Some(far_parts(&self.reader.map, invocation)),
            is_asked: true,
            is_due: false,
            ends: None,
            is_doubted: true,
        };
        self.blocking.spanning.insert(number, spanning);
    }

    /// Asks the whole command. May end turns.
    pub(super) fn try_spanning(&mut self, number: u64) {
        if self.refuse_doubted(number) {
            return;
        }
        let Some(spanning) = self.blocking.spanning.get_mut(&number) else {
            return;
        };
        if std::mem::replace(&mut spanning.is_asked, true) {
            spanning.is_due = true;
            return;
        }
        let args = spanning.args.clone();
        let target = ReplyTo {
            worker: self.number,
            waiter: Waiter::Blocked(number),
            ..spanning.target
        };
        let invocation = Invocation {
            command: spanning.command,
            args: args.as_args(),
            database: spanning.database,
            caller: target.caller(),
        };
        match invocation.command.command.spread {
            Spread::EachStream => self.each_stream(&invocation, target),
            _ => self.gather_for(&invocation, target),
        }
        self.flush_wanted = true;
    }

    /// Other nodes have a say: the parts wait at the leaders of their shards.
    fn go_far(&mut self, number: u64) {
        let Some(spanning) = self.blocking.spanning.get_mut(&number) else {
            return;
        };
        if spanning.far.is_some() {
            return;
        }
        let shards = std::mem::take(&mut spanning.shards);
        let invocation = Invocation {
            command: spanning.command,
            args: spanning.args.as_args(),
            database: spanning.database,
            caller: spanning.target.caller(),
        };
        let far = far_parts(&self.reader.map, &invocation);
        spanning.far = Some(far);
        self.dismiss_parts(number, shards);
        self.try_spanning(number);
    }

    /// Has every shard that does not do so yet tell when there is something.
    fn await_shards(&mut self, number: u64) {
        let Some(spanning) = self.blocking.spanning.get_mut(&number) else {
            return;
        };
        let Some(waits) = spanning.command.command.waits else {
            return;
        };
        let name = waits.kind.announced_by().as_bytes();
        let database = spanning.database;
        let silent = spanning.far.iter_mut().flatten();
        let mut asks = Vec::new();
        for part in silent.filter(|part| !part.is_awaited) {
            part.is_awaited = true;
            let keys = part.keys.iter().map(|key| &**key);
            let args = match waits.kind {
                BlockingType::Stream => announcement(&spanning.args.as_args(), &part.keys),
                _ => OwnedArgs::new(std::iter::once(name).chain(keys)),
            };
            asks.push((part.shard, args));
        }
        for (shard, args) in asks {
            let invocation = Invocation {
                command: registry().find(name).expect("it is declared"),
                args: args.as_args(),
                database,
                caller: Caller::default(),
            };
            let target = ReplyTo {
                worker: self.number,
                waiter: Waiter::Awaited { number, shard },
                ..ReplyTo::NOBODY
            };
            self.send(&invocation, shard, target);
        }
    }

    /// A shard of a command that waits has something, or does not tell any more.
    pub(super) fn shard_has_something(&mut self, number: u64, shard: u16) {
        let spanning = self.blocking.spanning.get_mut(&number);
        let far = spanning.and_then(|spanning| spanning.far.as_mut());
        let part = far.and_then(|far| far.iter_mut().find(|part| part.shard == shard));
        if let Some(part) = part {
            part.is_awaited = false;
            self.try_spanning(number);
        }
    }

    pub(super) fn spanning_answered(&mut self, number: u64, reply: &[u8]) {
        let Some(spanning) = self.blocking.spanning.get_mut(&number) else {
            return;
        };
        spanning.is_asked = false;
        let is_due = std::mem::take(&mut spanning.is_due);
        // Who waits may wait for a leader too.
        let may_wait_on =
            is_refused(reply) || spanning.far.is_some() && reply.starts_with(b"-CLUSTERDOWN ");
        if !is_nothing(reply) && !may_wait_on {
            return self.finish_spanning(number, reply);
        }
        if let Some(end) = spanning.ends {
            return self.end_spanning(number, end);
        }
        if spanning.far.is_some() {
            self.await_shards(number);
        }
        let Some(spanning) = self.blocking.spanning.get(&number) else {
            return;
        };
        let (worker, shards) = (self.number, spanning.shards.clone());
        for shard in shards {
            let name = part_name(worker, number, shard);
            self.task(self.worker_of(shard), move |there| there.part_stays(name));
        }
        if is_due {
            self.task_later(worker, move |there| there.try_spanning(number));
        }
    }

    /// The whole has found nothing: the part's place in the queue is as before, and whoever stands behind it may be asked.
    fn part_stays(&mut self, name: WaiterName) {
        let waiters = &mut self.blocking.waiters;
        if let Some(number) = waiters.named(name) {
            waiters.stays(number);
            self.flush_wanted = true;
        }
    }

    pub(super) fn end_spanning(&mut self, number: u64, end: UnblockReason) {
        let Some(spanning) = self.blocking.spanning.get_mut(&number) else {
            return;
        };
        if spanning.is_asked {
            spanning.ends.get_or_insert(end);
            return;
        }
        let reply = end.reply(spanning.target.proto);
        let command = spanning.command.id;
        self.io.stats.called_often(command, 1, 0);
        self.finish_spanning(number, &reply);
    }

    pub(super) fn finish_spanning(&mut self, number: u64, reply: &[u8]) {
        let Some(spanning) = self.blocking.spanning.remove(&number) else {
            return;
        };
        self.dismiss_parts(number, spanning.shards);
        let awaited = spanning.far.into_iter().flatten();
        for part in awaited.filter(|part| part.is_awaited) {
            let (shard, name) = (part.shard, part_name(self.number, number, part.shard));
            self.task(self.worker_of(shard), move |there| {
                there.end_wait(shard, name, UnblockReason::Gone);
            });
        }
        self.answer_blocked(spanning.target, reply);
    }

    fn dismiss_parts(&mut self, number: u64, shards: Vec<u16>) {
        for shard in shards {
            let name = part_name(self.number, number, shard);
            self.task(self.worker_of(shard), move |there| there.dismiss_part(name));
        }
    }

    fn dismiss_part(&mut self, name: WaiterName) {
        let waiters = &mut self.blocking.waiters;
        if let Some(number) = waiters.named(name) {
            // What it has left is for those behind it.
            waiters.look_again(number);
            waiters.leave(number);
            self.carry_waits_out();
        }
    }

    /// The shard of a part is led by another node now: the command goes on to wait there.
    pub(super) fn give_part_up(&mut self, part: &Waiting) {
        if let Some(whole) = part.part_of {
            self.task_later(part.target.worker, move |there| {
                there.go_far(whole);
            });
        }
    }
}

/// The keys of a command by shard.
fn far_parts(map: &ShardMap, invocation: &Invocation) -> Vec<FarPart> {
    let mut far: Vec<FarPart> = Vec::new();
    for key in awaited_keys(invocation) {
        let shard = map.shard_of(slot_of(&key)).0;
        match far.iter_mut().find(|part| part.shard == shard) {
            Some(part) => part.keys.push(key),
            None => far.push(FarPart {
                shard,
                keys: vec![key],
                is_awaited: false,
            }),
        }
    }
    far
}

fn part_name(worker: u16, number: u64, shard: u16) -> WaiterName {
    WaiterName::Part {
        worker,
        number,
        shard,
    }
}

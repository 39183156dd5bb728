//! Blocking commands (BLPOP and the like).
//!
//! A command blocks on the leader of its group, which watches its keys (`waiters`). When a key has
//! data, the earliest commands run again, through the log like any other command, before the worker
//! does anything else. After a push they run in the same log entry, so no other command can take
//! the data first and they cost no extra replication round.
//!
//! `client` is the connection's side, `abandoned` handles clients that have left, and `multi_group` keys in several
//! groups.

mod abandoned;
mod client;
pub(crate) mod log_syncs;
mod multi_group;
mod reservations;
mod revoked;
#[cfg(test)]
mod tests;
mod wait_queues;
pub mod wait_replicas;
mod waiters;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use ringfort_cluster::{GroupId, GroupMap, Monotonic};
use ringfort_commands::acl::Users;
use ringfort_commands::blocking::{BlockingType, BlockingWait};
use ringfort_commands::internal::uploads::uploaded_command;
use ringfort_commands::{for_each_key, KeyFlags};
use ringfort_durability::DiskWorker;
use ringfort_protocol::OwnedArgs;
use ringfort_store::Databases;

use crate::context::Context;
use crate::forward::handover::Handover;
use crate::forward::unblock::{answer_blocked, UnblockReason, WaiterId};
use crate::forward::{self, ForwardHost};
use crate::multikey::{planner, MultiKeyHost};
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::{ReplyTo, Waiter};
use client::BlockedClient;
pub use client::{begin, on_disconnect, recheck_permissions, restart, unblock_client};
use multi_group::{MultiGroupAction, MultiGroupWaits, PartChange};
use wait_queues::{BlockedCommand, BlockingKey};
use waiters::{WaitAction, Waiters};

/// What blocking commands need from the worker.
pub trait BlockingHost: ForwardHost + MultiKeyHost {
    fn blocking(&mut self) -> (&mut Blocking, &mut Context);
    fn users(&self) -> Arc<Users>;
    fn disk_worker(&self) -> &DiskWorker;
    /// Adds a command to the turn of a group led here, once no transaction locks its keys.
    fn run_on_leader(&mut self, invocation: &Invocation, group: GroupId, target: ReplyTo);
}

/// Whether a reply says that the command found no data.
pub(crate) fn is_nothing(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// Whether a command was certainly not applied and may run again.
fn is_retryable(reply: &[u8]) -> bool {
    reply.starts_with(b"-TRYAGAIN ")
}

/// The blocking commands of one worker.
pub struct Blocking {
    /// Commands blocked on this worker's groups.
    pub waiters: Waiters,
    /// This worker's blocked connections, by place. Their commands may wait on any node.
    clients: HashMap<u32, BlockedClient>,
    multi_group: MultiGroupWaits,
    abandoned: abandoned::Abandoned,
    /// Empty databases, on which a command runs once to validate its arguments.
    scratch: Option<Databases>,
    syncs: log_syncs::LogSyncs,
    /// [`run_wait_actions`] is on the stack.
    runs_actions: bool,
}

impl Blocking {
    pub fn new(worker: u16, map: GroupMap) -> Self {
        Self {
            waiters: Waiters::default(),
            clients: HashMap::new(),
            multi_group: MultiGroupWaits::new(worker, map),
            abandoned: Default::default(),
            scratch: None,
            syncs: Default::default(),
            runs_actions: false,
        }
    }

    /// Whether any command is blocked on this worker's groups.
    #[inline]
    pub fn is_used(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Whether nothing is blocked here: no command on a group, and no connection.
    #[cfg(feature = "testing")]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
            && self.clients.is_empty()
            && self.multi_group.is_empty()
            && self.abandoned.is_empty()
    }

    /// Whether [`serve_ready`] has anything to do.
    #[inline]
    pub fn has_work(&self, cx: &Context) -> bool {
        !(cx.io.queues.retry_replies.is_empty() && cx.io.queues.wakeups.is_empty())
            || self.waiters.has_work()
    }
}

/// The distinct keys on which a command blocks.
fn blocking_keys(invocation: &Invocation) -> Vec<Box<[u8]>> {
    let (command, mut keys) = (invocation.command.command, Vec::new());
    let mut seen = HashSet::new();
    for_each_key(command, &invocation.args, |at, flags| {
        let key = invocation.args.at(at);
        let blocks = command.waits.is_some_and(|waits| flags.has(waits.keys));
        if blocks && seen.insert(key) {
            keys.push(key.into());
        }
    });
    keys
}

/// Queues a blocking command on its group, which this node leads.
#[cold]
pub fn enqueue(
    worker: &mut impl BlockingHost,
    invocation: &Invocation,
    group: GroupId,
    waits: BlockingWait,
    id: WaiterId,
    target: ReplyTo,
) {
    let keys = blocking_keys(invocation);
    let command = BlockedCommand {
        args: Arc::new(OwnedArgs::copy_of(&invocation.args)),
        ..BlockedCommand::new(id, invocation, waits.kind, group, keys, target)
    };
    with_waiters(worker, |waiters, cx| waiters.begin(command, group, cx));
}

/// To be called after a write has joined a group's turn. The commands that it may unblock run
/// directly after it.
#[cold]
pub fn after_write(
    worker: &mut impl BlockingHost,
    invocation: &Invocation,
    group: GroupId,
    target: &ReplyTo,
) {
    // The effects of a multi-group command are noticed when they are applied, because nothing may
    // run between them.
    if target.waiter.is_nobody() {
        return;
    }
    let (command, args) = (invocation.command.command, &invocation.args);
    let uploaded = invocation
        .command
        .is_assembly
        .then(|| uploaded_command(args));
    let (write, arguments) = uploaded
        .flatten()
        .unwrap_or((invocation.command, args.len()));
    let Some(kind) = BlockingType::added_by(write.command) else {
        return;
    };
    let blocking = worker.blocking().0;
    for_each_key(command, args, |at, flags| {
        if flags.writes() && !flags.has(KeyFlags::DELETE) {
            let key = BlockingKey::new(group, invocation.database, args.at(at).into());
            // No command adds more elements than it has arguments.
            blocking.waiters.expect_elements(&key, kind, arguments);
        }
    });
    // A chain of BLMOVEs may be too long for recursion, so the loop that is running follows it.
    if !blocking.runs_actions {
        run_wait_actions(worker);
    }
}

/// Processes the replies of blocked commands that ran again, and runs those that are next. The
/// caller must then end the turn once more.
#[cold]
pub fn serve_ready(worker: &mut impl BlockingHost) {
    // A turn is already ending, and everything that runs here belongs in one entry.
    worker.within_turn(serve_all);
}

fn serve_all(worker: &mut impl BlockingHost) {
    for (number, reply) in std::mem::take(&mut worker.cx_mut().io.queues.retry_replies) {
        match multi_group::is_multi_group(number) {
            true => with_multi_group(worker, |waits| waits.on_reply(number, reply)),
            false if abandoned::is_abandoned(number) => abandoned::on_reply(worker, number, &reply),
            false => with_waiters(worker, |waiters, cx| waiters.on_reply(number, reply, cx)),
        }
    }
    abandoned::put_back(worker);
    for (number, group, reply) in std::mem::take(&mut worker.cx_mut().io.queues.wakeups) {
        with_multi_group(worker, |waits| {
            waits.note_expiries(number, group, Handover::split(&reply).1);
            waits.on_probe_reply(number, group);
        });
    }
    let (lost_groups, ready_keys) = worker.blocking().0.waiters.take_work();
    for group in lost_groups {
        with_waiters(worker, |waiters, cx| waiters.forward_idle(group, cx));
    }
    // All are served before any runs, so that a client that a BLMOVE wakes comes after them.
    with_waiters(worker, |waiters, cx| {
        ready_keys.iter().for_each(|key| waiters.serve(key, cx));
    });
    with_waiters(worker, Waiters::end_timed_out);
}

/// To be called once per cycle.
pub fn on_cycle(worker: &mut impl BlockingHost, now: Monotonic) {
    worker.blocking().0.waiters.on_cycle(now);
    with_multi_group(worker, MultiGroupWaits::retry_timed_out);
    worker.blocking().0.abandoned.release_held();
    abandoned::put_back(worker);
}

/// Unblocks a command. Must be called on its group's worker, after the command has arrived there.
pub fn unblock(
    worker: &mut impl BlockingHost,
    group: GroupId,
    id: WaiterId,
    reason: UnblockReason,
) {
    if !with_waiters(worker, |waiters, cx| waiters.unblock(id, reason, cx)) {
        forward::unblock(worker, group, id, reason);
    }
}

/// A group has split, and `map` is the worker's new map.
pub fn on_split(worker: &mut impl BlockingHost, map: GroupMap) {
    with_multi_group(worker, |waits| waits.set_map(map));
}

/// Returns the commands of a remote worker that has disconnected or is silent, so that they take no
/// data. If it is alive, it sends them again. `receiver` is the local worker that received them.
pub fn on_origin_lost(worker: &mut impl BlockingHost, receiver: u16, origin: u16) {
    with_waiters(worker, |waiters, cx| {
        waiters.on_origin_lost(receiver, origin, cx);
    });
}

/// Applies `change` to the wait queues and executes the resulting actions.
fn with_waiters<T>(
    worker: &mut impl BlockingHost,
    change: impl FnOnce(&mut Waiters, &mut Context) -> T,
) -> T {
    let (blocking, cx) = worker.blocking();
    let result = change(&mut blocking.waiters, cx);
    run_wait_actions(worker);
    result
}

fn run_wait_actions(worker: &mut impl BlockingHost) {
    let is_nested = std::mem::replace(&mut worker.blocking().0.runs_actions, true);
    while let Some(action) = worker.blocking().0.waiters.take_action() {
        match action {
            WaitAction::Run(number) => run_again(worker, number),
            WaitAction::Answer(target, reply) => answer_blocked(worker, target, &reply),
            WaitAction::PutBack(database, args) => {
                let abandoned = &mut worker.blocking().0.abandoned;
                abandoned.put_backs.push((database, args));
            }
            WaitAction::Forward(blocked) => forward_blocked(worker, &blocked),
        }
    }
    worker.blocking().0.runs_actions = is_nested;
    worker.cx_mut().flush_wanted = true;
}

fn run_again(worker: &mut impl BlockingHost, number: u64) {
    let (blocking, cx) = worker.blocking();
    let Some(blocked) = blocking.waiters.queues.get(number) else {
        return;
    };
    if let Some(whole) = blocked.part_of {
        let owner = blocked.target.worker;
        return after_turn(worker, owner, whole, MultiGroupWaits::try_run);
    }
    let Some(key) = blocked.keys.first() else {
        return;
    };
    let (group, args) = (key.group, blocked.args.clone());
    let target = ReplyTo {
        worker: cx.number,
        waiter: Waiter::Blocked(number),
        ..blocked.target
    };
    let invocation = Invocation::for_reply(&target, CommandLine::of(args.as_args()), key.database);
    worker.run_on_leader(&invocation, group, target);
}

/// Moves a command that has certainly taken nothing here to its group's next leader.
fn forward_blocked(worker: &mut impl BlockingHost, blocked: &BlockedCommand) {
    let (target, args) = (blocked.target, blocked.args.as_args());
    if let Some(whole) = blocked.part_of {
        return after_turn(worker, target.worker, whole, MultiGroupWaits::use_probes);
    }
    let key = &blocked.keys[0];
    let invocation = Invocation::for_reply(&target, CommandLine::of(args), key.database);
    forward::submit(worker, &invocation, key.group, target);
    if blocked.has_timed_out {
        forward::unblock(worker, key.group, blocked.id, UnblockReason::TimeoutIfEmpty);
    }
}

/// Applies `change` to multi-group command `number` of worker `owner` after this turn. It cannot be
/// done at once, because it may end a turn and the caller is already ending one.
fn after_turn<W: BlockingHost>(
    worker: &mut W,
    owner: u16,
    number: u64,
    change: fn(&mut MultiGroupWaits, u64),
) {
    let task = move |there: &mut W| with_multi_group(there, |waits| change(waits, number));
    worker.task_after_turn(owner, task);
}

/// Applies `change` to the multi-group commands and executes the resulting actions. May end turns.
fn with_multi_group(worker: &mut impl BlockingHost, change: impl FnOnce(&mut MultiGroupWaits)) {
    change(&mut worker.blocking().0.multi_group);
    run_multi_group_actions(worker);
}

fn run_multi_group_actions(worker: &mut impl BlockingHost) {
    let here = worker.cx().number;
    while let Some(action) = worker.blocking().0.multi_group.take_action() {
        match action {
            MultiGroupAction::Run(number, call) => {
                let target = ReplyTo {
                    worker: here,
                    waiter: Waiter::Blocked(number),
                    ..call.target
                };
                let plan = planner::between_groups(worker.cx(), &call.invocation());
                planner::send(worker, &call.invocation(), plan, target);
            }
            MultiGroupAction::RunLater(number) => {
                after_turn(worker, here, number, MultiGroupWaits::try_run);
            }
            MultiGroupAction::CheckPermission(number, call) => {
                let denial = revoked::deny(&call, &worker.users(), worker.cx());
                worker.blocking().0.multi_group.on_checked(number, denial);
            }
            MultiGroupAction::ChangePart(group, change) => {
                let owner = worker.cx().worker_of(group);
                worker.task(owner, move |there| change_part(there, group, change));
            }
            MultiGroupAction::Probe(number, probe) => {
                let group = probe.group;
                let target = ReplyTo {
                    worker: here,
                    waiter: Waiter::Awaited { number, group },
                    ..ReplyTo::NOBODY
                };
                let invocation = Invocation::internal(probe.args.as_args(), probe.database);
                worker.send(&invocation, group, target);
            }
            MultiGroupAction::Answer(target, reply) => answer_blocked(worker, target, &reply),
            MultiGroupAction::AnswerGone(target, mut reply, handover) => {
                handover.append_to(&mut reply);
                answer_blocked(worker, target, &reply);
            }
            MultiGroupAction::Unblocked(call, reason) => {
                worker.cx().io.stats.called_often(call.command.id, 1, 0);
                answer_blocked(worker, call.target, &reason.reply(call.target.proto));
            }
        }
        worker.cx_mut().flush_wanted = true;
    }
}

/// Runs on the worker of the part's group.
fn change_part(worker: &mut impl BlockingHost, group: GroupId, change: PartChange) {
    let (Blocking { waiters, .. }, cx) = worker.blocking();
    match change {
        PartChange::Enqueue(part) => drop(waiters.enqueue(*part, cx)),
        PartChange::Keep(id) => waiters.keep_part(id),
        PartChange::Remove(id) => waiters.remove_part(id, cx),
        PartChange::CancelProbe(id) => unblock(worker, group, id, UnblockReason::Gone),
    }
    run_wait_actions(worker);
}

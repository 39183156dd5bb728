//! Sends the deferred commands of each connection, one *run* at a time, and answers them (docs/design/order.md).
//!
//! A run takes effect at one instant between its start and its reply. It is sent in the cheapest way that achieves this: as reads at
//! any replicas, to its only group, as reads at the leaders, or as a transaction.

use std::collections::BTreeSet;

use ringfort_cluster::{slot_of, GroupId, Slot};
use ringfort_commands::blocking::BlockingType;
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::{for_each_key, Registered};
use ringfort_protocol::replies::ReplyReader;

use super::request::{
    pack, run_weight_max, slots_of_call, take_reply, Claim, TransactionRequest, WEIGHT_MAX,
};
use super::{contention, TxnHost};
use crate::batched_reads::runs::Attempt;
use crate::capability::Capability;
use crate::context::Context;
use crate::forward::retry::NO_LEADER;
use crate::multikey::cost::has_many_keys;
use crate::multikey::gathered::named_keys;
use crate::multikey::{gather, planner, snapshot_reads};
use crate::os::reached;
use crate::reply::collector::INVALID_PEER_REPLY;
use crate::reply::io::Forwarded;
use crate::reply::sequencer::{Deferred, DeferredKind, Lane, Queue, Retry};
use crate::request::caller::Caller;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::plan::Plan;
use crate::request::target::{ConnKey, ReplyTo, Waiter};

/// After this many commands of a failed run, the others are tried together again.
const ONE_BY_ONE_MAX: usize = 64;

/// Repeating such a read could show it a later write of its own run.
const READ_LOST: &str =
    "TRYAGAIN the reply was lost, and the writes around the command may have been applied";

/// Starts the runs that need not wait any longer. Called before each turn is proposed.
#[inline]
pub(crate) fn release(host: &mut impl TxnHost) {
    if host.cx().io.has_deferred() {
        // A turn that ended in between would find the connections half released.
        host.within_turn(release_all);
    }
}

fn release_all(host: &mut impl TxnHost) {
    let unreachable = host.unreachable_groups();
    for conn in host.cx_mut().io.due_connections() {
        let mut queue = (host.cx_mut().io.take_queue(conn)).expect("it has a queue");
        let lane = start(host, conn, &mut queue, &unreachable);
        let io = &mut host.cx_mut().io;
        if let Some(outbox) = io.open_or_lingering(conn) {
            outbox.sequencer.lane = lane;
        }
        io.put_queue(conn, queue);
    }
}

/// Sends the first commands of a queue. Returns the way that they have taken.
fn start(
    host: &mut impl TxnHost,
    conn: ConnKey,
    queue: &mut Queue,
    unreachable: &[GroupId],
) -> Lane {
    let cx = host.cx_mut();
    // Such a command would keep the keys of a whole batch locked, so it goes alone.
    let is_stuck = |cx: &Context, number| {
        let mut is_stuck = false;
        if !unreachable.is_empty() {
            for_each_slot(queue, number, |slot| {
                is_stuck |= unreachable.contains(&cx.reader.map.group_of(slot));
            });
        }
        is_stuck
    };
    // It has waited behind others, and their waits must not add up.
    if is_stuck(cx, 0) && cx.wait_clock() >= queue.at(0).deadline {
        cx.complete_error(queue.at(0).target, NO_LEADER);
        queue.remove(1);
        return Lane::Alone;
    }
    let (count, kind) = next_run(queue, run_weight_max(cx), |number| is_stuck(cx, number));
    let group = queue.at(0).group;
    let in_group = group.map_or(0, |_| {
        queue.iter().take_while(|it| it.group == group).count()
    });
    let mut is_written = queue.retry == Retry::Refused;
    if kind == DeferredKind::Read && !is_written {
        match host.read_at_replicas(conn, queue, count) {
            Attempt::Started => return Lane::Alone,
            attempt => is_written = attempt == Attempt::Refused,
        }
    }
    if let Some(group) = group.filter(|_| in_group >= count) {
        for number in 0..in_group {
            let it = queue.at(number);
            planner::send(
                host,
                &queue.call(number),
                it.plan,
                it.target.following(number > 0),
            );
        }
        queue.remove(in_group);
        return Lane::Group(group);
    }
    // Keys that are being written would be refused again, and a batch is about to commit anyway.
    let joins_batch = is_written && host.transactions().batches.is_busy();
    let takes_no_locks = kind == DeferredKind::Read && !joins_batch;
    let (first, call) = (queue.at(0), queue.call(0));
    match kind {
        _ if (takes_no_locks || planted!(DeleteInParts))
            && count == 1
            && first.plan == Plan::Split =>
        {
            planner::send(host, &call, first.plan, first.target);
            queue.remove(1);
        }
        DeferredKind::Read | DeferredKind::Parts => {
            let (run, claims) = packed(host.cx(), conn, queue, count);
            queue.running = count;
            if takes_no_locks && host.cx().has(Capability::ORDERED_RUNS) {
                snapshot_reads::start(host, &run.invocation(), run.target);
            } else {
                reached("runs in transactions", 1);
                let mut request = TransactionRequest::of_run(run, claims, queue.at(0).deadline);
                request.is_batchable = !matches!(queue.retry, Retry::OneByOne(_));
                request.follows_push = follows_push(queue, count);
                let mut commands = queue.iter().take(count);
                request.is_separable = commands.all(|it| it.slot.is_some() || !it.command.is_write);
                contention::submit(host, vec![request], unreachable);
            }
        }
        _ if count == 1 && first.plan != Plan::Atomic => {
            planner::send(host, &call, first.plan, first.target.following(false));
            queue.remove(1);
        }
        _ => {
            let members = (0..count).map(|it| request_of(host.cx(), queue, it));
            let members = members.collect();
            let caller = first.caller;
            queue.remove(count);
            transact(host, members, caller);
        }
    }
    Lane::Alone
}

/// How many of the first commands can take effect together, and the kind of that run.
fn next_run(
    queue: &Queue,
    parts_weight_max: usize,
    is_stuck: impl Fn(usize) -> bool,
) -> (usize, DeferredKind) {
    let first = queue.at(0);
    let (mut count, mut kind, mut weight) = (1, first.kind, first.weight);
    if is_stuck(0) || matches!(queue.retry, Retry::OneByOne(_)) {
        return (count, kind);
    }
    let options = |it: &Deferred| (it.target.proto, it.target.untouched, it.target.author);
    for next in queue.iter().skip(1) {
        // A read without locks covers one database.
        let least = match next.database == first.database {
            true => next.kind,
            false => next.kind.max(DeferredKind::Parts),
        };
        let weight_max = match kind.max(least) {
            DeferredKind::Read | DeferredKind::Parts => parts_weight_max,
            DeferredKind::OnCopies => WEIGHT_MAX,
            DeferredKind::Alone => 0,
        };
        weight += next.weight;
        if weight > weight_max || options(next) != options(first) || is_stuck(count) {
            break;
        }
        (count, kind) = (count + 1, kind.max(least));
    }
    (count, kind)
}

#[inline]
fn for_each_slot(queue: &Queue, number: usize, mut visit: impl FnMut(Slot)) {
    if let Some(slot) = queue.at(number).slot {
        return visit(Slot(slot));
    }
    let call = queue.call(number);
    for_each_key(call.command.command, &call.args, |at, _| {
        visit(slot_of(call.args.at(at)))
    });
}

/// The first commands as one RF.EXEC, whose reply goes to [`answer`], and the slots of their keys.
fn packed(cx: &Context, conn: ConnKey, queue: &Queue, count: usize) -> (Forwarded, Vec<Claim>) {
    let sizes = (0..count).map(|it| queue.call(it).args);
    let (words, bytes) = sizes.fold((0, 0), |sum, it| {
        (sum.0 + it.len(), sum.1 + it.payload_bytes())
    });
    let mut packing = Packing::with_capacity(count, words, bytes);
    let mut claims = Vec::with_capacity(count);
    for number in 0..count {
        pack(&queue.call(number), &mut packing);
        for_each_slot(queue, number, |slot| claims.push(Claim::new(cx, slot)));
    }
    // Each command was checked against `maxmemory`.
    let packed = packing.take(true).expect("a run has commands");
    let run = Forwarded {
        group: GroupId(0),
        database: packed.database,
        target: ReplyTo {
            waiter: Waiter::Run(conn),
            ..queue.at(0).target
        },
        line: CommandLine::of(packed.args).into(),
    };
    (run, claims)
}

/// Whether a command may give a blocked client something to take.
pub(crate) fn is_push(command: &Registered) -> bool {
    command.takes_memory && BlockingType::added_by(command.command).is_some()
}

/// Whether a command of a run may use a key that an earlier one has pushed to, other than to push again.
fn follows_push(queue: &Queue, count: usize) -> bool {
    let (mut pushed, mut follows) = (BTreeSet::new(), false);
    for (number, it) in queue.iter().enumerate().take(count) {
        let pushes = is_push(it.command);
        if !pushes && !pushed.is_empty() {
            for_each_slot(queue, number, |slot| follows |= pushed.contains(&slot));
        }
        if pushes || it.command.command.keys_within.is_some() {
            for_each_slot(queue, number, |slot| _ = pushed.insert(slot));
        }
    }
    follows
}

fn request_of(cx: &Context, queue: &Queue, number: usize) -> TransactionRequest {
    let it = queue.at(number);
    let call = Forwarded::new(&queue.call(number), GroupId(0), it.target);
    let mut request = TransactionRequest::of(cx, call, it.deadline);
    request.own_slots = slots_of_call(cx, &queue.call(number));
    request.texts.extend(it.text.as_deref().cloned());
    request.is_batchable = it.kind != DeferredKind::Alone;
    request
}

fn transact<H: TxnHost>(host: &mut H, members: Vec<TransactionRequest>, caller: Caller) {
    // A script that has yet to ask for its keys, or an EXEC whose keys another thread has to list.
    let is_unplanned = |it: &TransactionRequest| {
        let call = it.invocation();
        it.claims.is_empty()
            && (!it.command.command.is_scripting() && has_many_keys(&call)
                || named_keys(&call).is_empty())
    };
    match &members[..] {
        // It may end a turn, so it waits for the end of this one.
        [only] if is_unplanned(only) => {
            let call = Forwarded {
                group: GroupId(0),
                database: only.database,
                target: only.target,
                line: CommandLine::of(only.with_texts()).into(),
            };
            host.task_after_turn(host.cx().number, move |host| {
                gather::run_for(
                    host,
                    &Invocation {
                        caller,
                        ..call.invocation()
                    },
                    call.target,
                )
            });
        }
        _ => contention::submit(host, members, &[]),
    }
}

/// Handles the replies to runs. Called at the end of each turn.
pub(super) fn answer_all(cx: &mut Context) {
    for (conn, reply) in std::mem::take(&mut cx.io.queues.run_replies) {
        if let Some(mut queue) = cx.io.take_queue(conn) {
            answer(cx, &mut queue, &reply);
            cx.io.put_queue(conn, queue);
        }
    }
}

fn answer(cx: &mut Context, queue: &mut Queue, reply: &[u8]) {
    let (count, mut replies) = (queue.running, ReplyReader::new(reply));
    let is_array = replies.array().is_some();
    // Other errors mean that nothing was applied. They may concern only one group, or another member of the batch.
    let is_unknown = reply.starts_with(b"-UNKNOWN ");
    if !is_array && !is_unknown && !matches!(queue.retry, Retry::OneByOne(_)) {
        reached("runs repeated one by one", 1);
        (queue.running, queue.retry) = (0, Retry::OneByOne(count.min(ONE_BY_ONE_MAX)));
        return;
    }
    for number in 0..count {
        let (call, target) = (queue.call(number), queue.at(number).target);
        if is_array {
            // The errors among these were counted when the commands ran.
            let own = take_reply(&call, &mut replies);
            (cx.io).complete(target, own.as_deref().unwrap_or(INVALID_PEER_REPLY));
        } else if is_unknown && !call.command.is_write {
            cx.complete_error(target, READ_LOST);
        } else {
            fail(cx, &call, target, reply);
        }
    }
    queue.remove(count);
}

fn fail(cx: &mut Context, call: &Invocation, target: ReplyTo, error: &[u8]) {
    let is_exec = call.command.command.keys_within.is_some();
    if is_exec && error.starts_with(b"-OOM ") {
        return cx.complete_error(target, super::multi::EXEC_OOM);
    }
    (cx.io.stats).error_reply_in(call.database, error.get(1..).unwrap_or_default());
    cx.io.complete(target, error);
}

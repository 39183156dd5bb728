//! Reads of several groups at their leaders, without locks (docs/design/order.md, "Runs that only read").
//!
//! Each part (RF.AFTER) names a log index that its group had applied before the first part was sent. The leader answers only if the
//! keys are not locked, and have not changed since that index. So all parts show the instant at which the read began. If a leader
//! refuses, the read is repeated with newer indexes, and finally runs as a transaction.

use ringfort_cluster::GroupId;
use ringfort_commands::internal::sessions::AFTER;
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::{Registered, Spread};
use ringfort_protocol::OwnedArgs;

use super::cost::has_many_keys;
use super::exec_parts::split_exec;
use super::own_slots::{own_slots, MAP_CHANGED};
use super::spread::{groups_for, split_and_join};
use super::{many_keys, stream_reads, MultiKeyHost};
use crate::capability::Capability;
use crate::context::Context;
use crate::os::reached;
use crate::reply::collector::{Collector, Join, PartTargets, SnapshotRead, Tries};
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// A read runs as a transaction after this many tries. The first may only have found out the indexes.
const TRIES_MAX: u8 = 4;

/// Whether a command is a part of such a read.
pub(crate) fn is_part(command: &Registered) -> bool {
    command.command.name == AFTER
}

/// `call` is an RF.EXECREAD whose commands split by group, or a read with a part for each key, stream or group.
pub(crate) fn start(host: &mut impl MultiKeyHost, call: &Invocation, target: ReplyTo) {
    let is_known = matches!(call.command.command.name, "MGET" | "EXISTS");
    let generation = || host.cx().shared.view.current().history.generation;
    let tries = Tries {
        slot_map: call.caller.is_cluster.then(generation),
        ..Tries::default()
    };
    match is_known || host.cx().has(Capability::ORDERED_RUNS) {
        true => send(
            host,
            SnapshotRead::new(Forwarded::new(call, GroupId(0), target), tries),
        ),
        false => run_locked(host, call, target),
    }
}

fn call_of(read: &SnapshotRead) -> Invocation<'_> {
    let mut call = read.request.invocation();
    call.caller.is_cluster = read.tries.slot_map.is_some();
    call
}

fn send(host: &mut impl MultiKeyHost, read: SnapshotRead) {
    let (call, cx) = (call_of(&read), host.cx_mut());
    let (mut parts, join) = match call.command.command.spread {
        Spread::ByKey(merge) if has_many_keys(&call) => {
            return many_keys::split_into_batches(
                host,
                &call,
                merge,
                read.request.target,
                read.tries.clone(),
            );
        }
        Spread::ByKey(merge) => split_and_join(&call, merge, |key| cx.group_of(key)),
        Spread::EachStream => stream_reads::split(cx, &call),
        Spread::Everywhere(merge) => {
            let (groups, own) = (groups_for(cx, call.caller), own_slots(cx, call.caller));
            let slots = groups.iter().filter_map(|it| cx.reader.map.slots(*it));
            // Only a transaction can leave out some of a group's slots.
            if groups.is_empty()
                || own.is_some_and(|own| !slots.into_iter().all(|it| own.includes(it)))
            {
                return run_locked(host, &call, read.request.target);
            }
            let part = |group| (group, OwnedArgs::copy_of(&call.args));
            (groups.into_iter().map(part).collect(), Join::Merge(merge))
        }
        _ => {
            let Some(mut split) = split_exec(&call, false, |key| cx.group_of(key)) else {
                return host.run_as_transaction(&call, read.request.target);
            };
            (split.parts.iter_mut()).for_each(|it| it.1.extend_front([call.args.at(0)]));
            (split.parts, Join::Exec(Box::new(split.layout)))
        }
    };
    let database = call.database;
    let targets = wrap(cx, read, &mut parts, join);
    for (number, (group, args)) in parts.into_iter().enumerate() {
        host.hand_over(Forwarded {
            group,
            database,
            target: targets.of(number),
            line: CommandLine::of(args).into(),
        });
    }
    host.cx_mut().flush_wanted = true;
}

/// Turns the parts of a read into calls of RF.AFTER, and registers their collector.
pub(super) fn wrap(
    cx: &mut Context,
    read: SnapshotRead,
    parts: &mut [(GroupId, OwnedArgs)],
    join: Join,
) -> PartTargets {
    for (group, args) in parts.iter_mut() {
        let local = cx
            .place_here(*group)
            .map(|place| cx.groups[place].applied().0 .0);
        let index = local
            .max(cx.io.seen_indexes.get(group).copied())
            .unwrap_or(0);
        let index = match read.tries.is_unread(*group) || !cx.has(Capability::ORDERED_RUNS) {
            true => index as i64,
            false => !(index as i64),
        };
        args.extend_front([AFTER, itoa::Buffer::new().format(index)]);
    }
    let target = read.request.target;
    let mut collector = Collector::new(target, join, false, parts.len());
    collector.read = Some(Box::new(read));
    cx.io.collect(collector, target.caller())
}

/// Repeats the reads that a leader has refused. Called at the end of each turn.
#[inline]
pub(crate) fn repeat(host: &mut impl MultiKeyHost) {
    if !host.cx().io.queues.refused_reads.is_empty() {
        host.within_turn(repeat_all);
    }
}

#[cold]
fn repeat_all(host: &mut impl MultiKeyHost) {
    for mut read in std::mem::take(&mut host.cx_mut().io.queues.refused_reads) {
        if has_lost_slots(host.cx(), &read) {
            host.cx_mut()
                .complete_error(read.request.target, MAP_CHANGED);
            continue;
        }
        let refusers = read.newer.iter().map(|it| it.0);
        read.tries.unread = refusers.filter(|it| read.tries.is_unread(*it)).collect();
        read.tries.count += 1;
        host.cx_mut().io.seen_indexes.extend(read.newer.drain(..));
        reached("reads repeated at the leaders", 1);
        match read.tries.count < TRIES_MAX {
            true => send(host, read),
            false => run_locked(host, &call_of(&read), read.request.target),
        }
    }
    host.cx_mut().flush_wanted = true;
}

/// Whether a further try of a read of all keys may miss slots for which its client asks no other master.
fn has_lost_slots(cx: &Context, read: &SnapshotRead) -> bool {
    let is_outdated = |generation| generation < cx.shared.view.current().history.changed_in;
    matches!(call_of(read).command.command.spread, Spread::Everywhere(_))
        && read.tries.slot_map.is_some_and(is_outdated)
}

pub(super) fn run_locked(host: &mut impl MultiKeyHost, call: &Invocation, target: ReplyTo) {
    let mut packing = Packing::default();
    match call.command.command.spread {
        Spread::EachStream => return stream_reads::run_locked(host, call, target),
        Spread::Everywhere(_) | Spread::Draw => {
            packing.command_on_copies(call.database, call.command, &call.args)
        }
        // Its parts return only what was asked for, where copies would have whole values.
        Spread::ByKey(_) if !has_many_keys(call) => {
            packing.command(call.database, call.command, call.args.from(0))
        }
        _ => return host.run_as_transaction(call, target),
    }
    run_packed(
        host,
        packing,
        (call.caller.is_cluster, target),
        move |cx, reply| {
            (cx.io).complete(target, reply.strip_prefix(b"*1\r\n").unwrap_or(reply));
        },
    );
}

/// Runs commands as a transaction with the options of `target`. `then` gets its reply.
pub(super) fn run_packed(
    host: &mut impl MultiKeyHost,
    mut packing: Packing,
    (is_cluster, target): (bool, ReplyTo),
    then: impl FnOnce(&mut Context, &[u8]) + Send + 'static,
) {
    let packed = packing.take(true).expect("it has commands");
    let line = CommandLine::of(packed.args);
    let callback = host.call_back_later(move |host, reply| then(host.cx_mut(), &reply));
    host.cx_mut().io.pass_outline_to(&callback);
    let waiter = callback.waiter;
    let target = ReplyTo { waiter, ..target };
    let mut exec = Invocation::for_reply(&target, line.borrowed(), packed.database);
    exec.caller.is_cluster = is_cluster;
    host.run_as_transaction(&exec, target);
}

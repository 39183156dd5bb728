//! MGET, EXISTS and XREAD over several groups, without locks, and without seeing half a transaction.
//!
//! Each part (RF.AFTER or RF.XAFTER) names a log index that its group had applied before the first part was
//! sent. The leader answers only if no transaction has written the keys since that index. So any
//! transaction that one part sees had committed before the read began. Its keys in the other groups
//! were locked by then, and the other parts wait for it. If a leader refuses, the read is repeated
//! with newer indexes, and finally runs as a transaction.
//!
//! A leader also refuses an index from before its term. That is no sign of contention, so the read
//! gets more tries: a transaction would hold a copy of each value for every reader.

use ringfort_cluster::GroupId;
use ringfort_commands::streams::READ_AFTER;
use ringfort_commands::{Registered, Spread};
use ringfort_protocol::OwnedArgs;
use ringfort_store::canonical_int;

use super::cost::has_many_keys;
use super::spread::split_and_join;
use super::{many_keys, stream_reads, MultiKeyHost};
use crate::context::Context;
use crate::reply::collector::{Collector, Join, PartTargets, SnapshotRead, NEWER, WRITTEN};
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// A read runs as a transaction after this many tries that met one, or this many tries in all.
const CONFLICTS_MAX: u8 = 2;
const TRIES_MAX: u8 = 8;

/// Whether a command that is split across groups has to run this way.
#[inline]
pub(crate) fn applies_to(cx: &Context, command: &Registered) -> bool {
    cx.turn.is_distributed && is_covered(command)
}

fn is_covered(command: &Registered) -> bool {
    matches!(command.command.name, "MGET" | "EXISTS") && !planted!(ReadSeesHalf)
}

/// Whether a command is a part of such a read.
pub(crate) fn is_part(command: &Registered) -> bool {
    matches!(command.command.name, "RF.AFTER" | READ_AFTER)
}

pub(crate) fn start(host: &mut impl MultiKeyHost, call: &Invocation, target: ReplyTo) {
    send(
        host,
        SnapshotRead::new(Forwarded::new(call, GroupId(0), target)),
    );
}

fn send(host: &mut impl MultiKeyHost, read: SnapshotRead) {
    let (call, cx) = (read.request.invocation(), host.cx_mut());
    let (mut parts, join) = match call.command.command.spread {
        Spread::ByKey(merge) => split_and_join(&call, merge, |key| cx.group_of(key)),
        _ => stream_reads::split(cx, &call),
    };
    let database = call.database;
    let targets = wrap(cx, read, &mut parts, join);
    for (number, (group, args)) in parts.into_iter().enumerate() {
        host.hand_over(Forwarded {
            group,
            database,
            target: targets.of(number),
            line: CommandLine::of(args),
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
        let mut digits = itoa::Buffer::new();
        let index = digits.format(index).as_bytes();
        match join {
            Join::Streams(_) => {
                let key = stream_reads::key_of(args).to_vec();
                args.extend_front([READ_AFTER.as_bytes(), index, &key]);
            }
            _ => args.extend_front([b"RF.AFTER", index]),
        }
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
        host.cx_mut().io.seen_indexes.extend(read.newer.drain(..));
        read.tries.all += 1;
        read.tries.conflicts += u8::from(std::mem::take(&mut read.has_conflict));
        let (call, target) = (read.request.invocation(), read.request.target);
        let may_try = read.tries.all < TRIES_MAX && read.tries.conflicts < CONFLICTS_MAX;
        match call.command.command.spread {
            _ if may_try && !has_many_keys(&call) => send(host, read),
            Spread::ByKey(merge) if may_try => {
                many_keys::split_into_batches(host, &call, merge, target, read.tries);
            }
            Spread::EachStream => stream_reads::run_locked(host, &call, target),
            _ => host.run_as_transaction(&call, target),
        }
    }
    host.cx_mut().flush_wanted = true;
}

/// At the leader, once the keys of an RF.AFTER are not locked: the read to run, or None if the call
/// was refused.
#[cold]
pub(crate) fn unwrap<'a>(
    cx: &mut Context,
    call: &Invocation<'a>,
    place: usize,
    target: ReplyTo,
) -> Option<Invocation<'a>> {
    let (rest, group) = (call.args.tail().tail(), &cx.groups[place]);
    let (line, keys) = match call.command.command.name {
        READ_AFTER => {
            let is_xread = |it: &CommandLine<_>| it.command.command.name == "XREAD";
            let line = CommandLine::resolve(rest.tail()).filter(is_xread);
            (line, rest.from(0).take(1))
        }
        _ => {
            let line = CommandLine::resolve(rest).filter(|it| is_covered(it.command));
            (line, rest.from(1).take(usize::MAX))
        }
    };
    let Some((line, index)) = line.zip(canonical_int(call.args.at(1))) else {
        cx.complete_error(target, "ERR invalid read from another node");
        return None;
    };
    if group.is_unwritten_since(index as u64, keys) {
        return Some(Invocation { line, ..*call });
    }
    let is_conflict = group.knows_commits_since(index as u64);
    let cause = if is_conflict { WRITTEN } else { "" };
    let refusal = format!("{NEWER}{} {}{cause}\r\n", group.id, group.applied().0 .0);
    cx.io.complete(target, refusal.as_bytes());
    None
}

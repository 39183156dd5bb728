//! Splits a command into one part per group, by key or by broadcast. A [`Collector`] merges the
//! replies.

use ringfort_cluster::GroupId;
use ringfort_commands::internal::effects::covers_databases;
use ringfort_commands::{for_each_key, Begin, Find, Merge, Spread};
use ringfort_protocol::replies::strings;
use ringfort_protocol::{Args, OwnedArgs, Span};
use smallvec::SmallVec;

use super::{many_keys, scratch, snapshot_reads, MultiKeyHost};
use crate::capability::Capability;
use crate::context::{Context, Dispatcher};
use crate::forward::misrouted::SPLIT_APART;
use crate::metrics::paths::Path;
use crate::reply::collector::{Collector, Join, PartTargets};
use crate::reply::io::{Forwarded, RoundsTime};
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// A key's group and argument index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KeyPlace {
    group: GroupId,
    at: u32,
}

type KeyPlaces = SmallVec<[KeyPlace; 16]>;
type Spans = SmallVec<[Span; 32]>;

/// Carries out `Plan::Split`.
pub(crate) fn in_parts(host: &mut impl MultiKeyHost, call: &Invocation, target: ReplyTo) {
    host.cx().count(Path::Split);
    match call.command.command.spread {
        Spread::ByKey(merge) if many_keys::needs_batches(call) => {
            many_keys::run_in_batches(host, call, merge, target);
        }
        Spread::ByKey(_) if is_snapshot(call) => snapshot_reads::start(host, call, target),
        Spread::ByKey(merge) => by_key(host, call, merge, target),
        _ => super::stream_reads::run(host, call, target),
    }
}

/// Whether the parts of a command have to show one instant.
pub(super) fn is_snapshot(call: &Invocation) -> bool {
    !call.command.is_write && !super::planner::is_bookkeeping(call.command)
}

/// Sends each group the command with only that group's keys.
pub(crate) fn by_key(host: &mut impl Dispatcher, call: &Invocation, merge: Merge, target: ReplyTo) {
    let (cx, mut spans) = (host.cx_mut(), Spans::new());
    let keys = keys_by_group(call, |key| cx.group_of(key));
    let parts = keys.chunk_by(same_group);
    let targets = collect(
        cx,
        call,
        join_of(call, &keys, merge),
        parts.clone().count(),
        target,
    );
    host.within_turn(|host| {
        for (number, keys) in parts.enumerate() {
            host.send(
                &part_of(call, keys, &mut spans),
                keys[0].group,
                targets.of(number),
            );
        }
    });
    host.cx_mut().flush_wanted = true;
}

/// Sends the command to each group of `parts`, with that part's arguments.
pub(crate) fn send_parts(
    host: &mut impl Dispatcher,
    invocation: &Invocation,
    parts: Vec<(GroupId, OwnedArgs)>,
    join: Join,
    target: ReplyTo,
) {
    let targets = collect(host.cx_mut(), invocation, join, parts.len(), target);
    host.within_turn(|host| {
        for (number, (group, args)) in parts.iter().enumerate() {
            host.send(
                &invocation.with_args(args.as_args()),
                *group,
                targets.of(number),
            );
        }
    });
    host.cx_mut().flush_wanted = true;
}

/// Whether a command is a flush or a swap that has to be a transaction to be atomic.
pub(crate) fn needs_all_locks(cx: &Context, call: &Invocation) -> bool {
    let command = call.command.command;
    // A flush is the way out of a full log, whose reserve has no room for a transaction.
    let frees_log = cx.log.write_error.is_some() && command.name != "SWAPDB";
    call.command.is_write
        && covers_databases(command)
        && (!call.caller.is_cluster
            || cx.has(Capability::SLOT_LISTS) && groups_for(cx, call.caller).len() > 1)
        && !frees_log
        && cx.reader.fine_map.sole().is_none()
}

/// Runs the command on every group.
pub(crate) fn everywhere(host: &mut impl MultiKeyHost, call: &ClientCall, merge: Merge) {
    if needs_all_locks(host.cx(), &call.invocation) {
        let target = host.cx_mut().io.target_of(call);
        return host.run_as_transaction(&call.invocation, target);
    }
    let (cx, invocation) = (host.cx(), &call.invocation);
    let groups = groups_for(cx, invocation.caller);
    let may_span = !invocation.caller.is_cluster || cx.has(Capability::SLOT_LISTS);
    if matches!(invocation.command.command.name, "DBSIZE" | "KEYS") && groups.len() > 1 && may_span
    {
        let target = host.cx_mut().io.target_of(call);
        return snapshot_reads::start(host, invocation, target);
    }
    if super::own_slots::run(host, call) {
        return;
    }
    if groups.is_empty() {
        return scratch::run_without_keys(host, call);
    }
    let reader = &host.cx().reader;
    if reader.next_map.has_join_since(reader.map.version())
        && invocation.command.command.name != "SWAPDB"
    {
        let target = host.cx_mut().io.target_of(call);
        host.cx_mut().io.hold_next(&target);
        return everywhere_until_joined(
            host,
            Forwarded::new(invocation, GroupId(0), target),
            invocation.caller,
            merge,
        );
    }
    let target = host.cx_mut().io.target_of(call);
    let targets = collect(
        host.cx_mut(),
        invocation,
        Join::Merge(merge),
        groups.len(),
        target,
    );
    host.within_turn(|host| {
        for (number, group) in groups.into_iter().enumerate() {
            host.send(invocation, group, targets.of(number));
        }
    });
}

/// A join mixes the keys that a command has covered with those that it has not, so the command is then repeated. Its
/// connection must wait for it.
#[cold]
fn everywhere_until_joined<D: Dispatcher>(
    host: &mut D,
    request: Forwarded,
    caller: Caller,
    merge: Merge,
) {
    let cx = host.cx_mut();
    let version = cx.reader.map.version();
    let (groups, again) = (
        groups_for(cx, caller),
        Forwarded::new(&request.invocation(), GroupId(0), request.target),
    );
    if groups.is_empty() {
        return cx.complete_error(request.target, SPLIT_APART);
    }
    let whole = host.call_back_later(move |host, reply| {
        match reply.starts_with(b"-") && host.cx().reader.map.has_join_since(version) {
            true => everywhere_until_joined(host, again, caller, merge),
            false => host.cx_mut().io.complete(again.target, &reply),
        }
    });
    let parts = groups
        .into_iter()
        .map(|group| (group, request.args.clone().into_owned()))
        .collect();
    let whole = ReplyTo {
        proto: request.target.proto,
        ..whole
    };
    send_parts(
        host,
        &request.invocation(),
        parts,
        Join::Merge(merge),
        whole,
    );
}

/// The groups that a whole-keyspace command covers. A cluster client queries every node, so it gets
/// only the groups that have some of this node's slots.
pub(super) fn groups_for(cx: &Context, caller: Caller) -> Vec<GroupId> {
    let own = super::own_slots::own_slots(cx, caller);
    let is_covered = |group: &GroupId| {
        own.as_ref()
            .zip(cx.reader.map.slots(*group))
            .is_none_or(|(own, slots)| own.overlaps(slots))
    };
    cx.reader
        .map
        .serving()
        .iter()
        .copied()
        .filter(is_covered)
        .collect()
}

/// Returns targets for `parts` reads. In a later turn, `then` gets all replies in order, or the
/// first error.
pub(super) fn await_replies<D: Dispatcher>(
    host: &mut D,
    parts: usize,
    time: RoundsTime,
    then: impl FnOnce(&mut D, Result<&[&[u8]], &[u8]>) + Send + 'static,
) -> PartTargets {
    let whole =
        host.call_back_later(|host, reply| then(host, strings(&reply).as_deref().ok_or(&reply)));
    let mut collector = Collector::new(whole, Join::Each, false, parts);
    collector.time.rounds = Some(time);
    host.cx_mut().io.collect(collector, Caller::default())
}

/// Runs DBSIZE on one group.
pub(super) fn send_dbsize(
    host: &mut impl Dispatcher,
    group: GroupId,
    database: u16,
    target: ReplyTo,
) {
    let args = OwnedArgs::new(["DBSIZE"]);
    let invocation = Invocation::for_reply(&target, CommandLine::of(args.as_args()), database);
    host.send(&invocation, group, target);
}

/// Registers the collector of a command's parts.
fn collect(
    cx: &mut Context,
    call: &Invocation,
    join: Join,
    parts: usize,
    target: ReplyTo,
) -> PartTargets {
    let collector = Collector::new(target, join, call.command.is_write, parts);
    cx.io.collect(collector, target.caller())
}

fn same_group(a: &KeyPlace, b: &KeyPlace) -> bool {
    a.group == b.group
}

/// The keys of a command, sorted by group.
fn keys_by_group(invocation: &Invocation, group_of: impl Fn(&[u8]) -> GroupId) -> KeyPlaces {
    let mut keys = KeyPlaces::with_capacity(invocation.args.len());
    for_each_key(invocation.command.command, &invocation.args, |at, _| {
        let (group, at) = (group_of(invocation.args.at(at)), at as u32);
        keys.push(KeyPlace { group, at });
    });
    keys.sort_unstable();
    keys
}

/// The command with only the given keys. `spans` is scratch space for its arguments.
#[inline]
fn part_of<'a>(whole: &Invocation<'a>, keys: &[KeyPlace], spans: &'a mut Spans) -> Invocation<'a> {
    let (first, step) = split_shape(whole);
    let (bytes, all) = whole.args.parts();
    spans.clear();
    let keys = keys.iter().map(|key| &all[key.at as usize..][..step]);
    // Single pushes: for slices this short, a `memcpy` call would be slower.
    for &span in all[..first].iter().chain(keys.flatten()) {
        spans.push(span);
    }
    whole.with_args(Args::new(bytes, spans))
}

fn join_of(invocation: &Invocation, keys: &[KeyPlace], merge: Merge) -> Join {
    let (first, step) = split_shape(invocation);
    let number = |key: &KeyPlace| (key.at - first as u32) / step as u32;
    let places = keys.chunk_by(same_group);
    let places = places.map(|keys| keys.iter().map(number).collect());
    match merge {
        Merge::InKeyOrder => Join::InOrder(places.collect()),
        merge => Join::Merge(merge),
    }
}

/// The arguments for each group of a command that splits by key, sorted by group.
pub(crate) fn split(
    invocation: &Invocation,
    group_of: impl Fn(&[u8]) -> GroupId,
) -> Vec<(GroupId, OwnedArgs)> {
    split_and_join(invocation, Merge::Ok, group_of).0
}

/// Like [`split`], and also returns how to merge the replies.
pub(crate) fn split_and_join(
    invocation: &Invocation,
    merge: Merge,
    group_of: impl Fn(&[u8]) -> GroupId,
) -> (Vec<(GroupId, OwnedArgs)>, Join) {
    let (keys, mut spans) = (keys_by_group(invocation, group_of), Spans::new());
    let parts = keys.chunk_by(same_group).map(|keys| {
        let part = part_of(invocation, keys, &mut spans);
        (keys[0].group, OwnedArgs::copy_of(&part.args))
    });
    (parts.collect(), join_of(invocation, &keys, merge))
}

/// The index of the first key, and the distance between keys, of a command that splits by key.
pub(super) fn split_shape(invocation: &Invocation) -> (usize, usize) {
    let (name, spec) = (
        &invocation.command.full_name,
        &invocation.command.command.keys[0],
    );
    match (spec.begin, spec.find) {
        (Begin::Index(first), Find::Range { step, .. }) => (first, step),
        _ => unreachable!("{name} splits by key but has no key range"),
    }
}

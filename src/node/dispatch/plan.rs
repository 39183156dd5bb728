//! The planner: decides how a client's command runs. It has no side effects; `worker/execute.rs`
//! carries the plan out. docs/architecture.md lists the plans, and docs/benchmarks.md what each
//! fast path saves.

use ringfort_cluster::GroupId;
use ringfort_commands::transactions::packed::holds_scripts;
use ringfort_commands::{for_each_key, Merge, Spread};

use crate::context::LocalRead;
use crate::group::KeyToRead;
use crate::multikey::cost::has_many_keys;
use crate::multikey::many_keys::{self, KeyLookup, LocalKeys};
use crate::multikey::spread::{is_indivisible, target_groups, TargetGroups};
use crate::offload::OffloadHost;
use crate::request::invocation::ClientCall;
use crate::request::reader::PreparedCommand;
use crate::txn::multi::may_read_more;

/// How a command runs. `place` is the index of a group among those of this worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// On the connection or the node, at once: PING, CONFIG, SUBSCRIBE.
    Node,
    /// On one group, at whichever worker or node leads it.
    Group(GroupId),
    /// On an empty keyspace, because the command names no key.
    NoKeys,
    /// One part per group, each with its own keys: MGET, DEL.
    Split(Merge),
    /// Like `Split`, over several turns, because there are thousands of keys.
    SplitInBatches(Merge),
    /// One part per stream: XREAD.
    EachStream,
    /// On every group: DBSIZE, FLUSHALL.
    Broadcast(Merge),
    Scan,
    RandomKey,
    /// Atomically on keys of several groups: RENAME, MSET.
    Atomic,
    Script,
    /// It may block: BLPOP.
    Blocking,

    // Fast paths. Each gives the same result as the general plan above it would.
    /// Read the local replica of one group now.
    Read {
        place: usize,
    },
    /// Have another worker read its follower of this group, if it can.
    ReadOnWorker(GroupId),
    /// Read each key now: MGET.
    ReadKeys(Merge),
    /// Delete only the keys that exist: DEL.
    DeleteKeys,
}

impl Plan {
    /// Whether it runs a command of ordinary size on the keys that it names, without blocking.
    pub fn is_on_named_keys(self) -> bool {
        use Plan::*;
        !matches!(
            self,
            Node | NoKeys
                | SplitInBatches(_)
                | EachStream
                | Broadcast(_)
                | Scan
                | RandomKey
                | Script
                | Blocking
        )
    }
}

/// Which plans the planner may choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paths {
    All,
    /// No fast path: in tests that compare the two.
    #[cfg_attr(not(test), expect(dead_code))]
    General,
}

/// Plans an admitted command. The fast paths over several keys leave their lookups in `keys`.
#[inline(always)]
pub(crate) fn plan(
    host: &impl OffloadHost,
    call: &ClientCall,
    prepared: &PreparedCommand,
    paths: Paths,
    keys: &mut LocalKeys,
) -> Plan {
    let command = call.invocation.command;
    match prepared.group() {
        _ if !command.runs_on_groups => Plan::Node,
        Some(group) if command.reads_named_keys => plan_read(host, call, prepared, group, paths),
        Some(group) if !prepared.is_here => Plan::Group(group),
        Some(group) => {
            let place = usize::from(prepared.group_place);
            plan_local(host, call, place, group, paths)
        }
        None if command.may_wait => Plan::Blocking,
        None => plan_by_keys(host, *call, paths, keys),
    }
}

/// Plans a read of one key. It must see the writes to its slot that its connection sent before it.
#[inline(always)]
fn plan_read(
    host: &impl OffloadHost,
    call: &ClientCall,
    prepared: &PreparedCommand,
    group: GroupId,
    paths: Paths,
) -> Plan {
    let (cx, invocation) = (host.cx(), &call.invocation);
    let (place, at) = (
        usize::from(prepared.group_place),
        invocation.command.single_key,
    );
    let key = || KeyToRead {
        database: invocation.database,
        name: at.map_or(&[], |at| invocation.args.at(at)),
        hash: prepared.hash,
    };
    let is_fast = paths == Paths::All && !invocation.caller.untouched;
    match prepared.is_here {
        _ if !is_fast || !cx.io.may_read(call.conn.key(), prepared.slot) => Plan::Group(group),
        true if host.may_read_key(place, key()) => Plan::Read { place },
        false if !cx.shared.leadership.leads(group) => Plan::ReadOnWorker(group),
        _ => Plan::Group(group),
    }
}

/// Plans a command whose keys are all in one group of any worker.
pub(crate) fn plan_on_group(
    host: &impl OffloadHost,
    call: &ClientCall,
    group: GroupId,
    paths: Paths,
) -> Plan {
    match host.cx().place_here(group) {
        Some(place) if paths == Paths::All && is_read_at_follower(host, call, place) => {
            Plan::Read { place }
        }
        Some(place) => plan_local(host, call, place, group, paths),
        None => Plan::Group(group),
    }
}

/// Whether the group at `place` is a follower that may answer the command.
fn is_read_at_follower(host: &impl OffloadHost, call: &ClientCall, place: usize) -> bool {
    let (cx, invocation) = (host.cx(), &call.invocation);
    let (mut has_keys, mut may_read) = (false, true);
    if invocation.command.reads_named_keys && !cx.groups[place].leads() {
        for_each_key(invocation.command.command, &invocation.args, |at, _| {
            has_keys = true;
            may_read = may_read && KeyLookup::readable(host, invocation, at).is_some();
        });
    }
    has_keys && may_read && !invocation.caller.untouched && !cx.io.is_waiting(call.conn.key())
}

/// Plans a command for a group of this worker.
#[inline(always)]
fn plan_local(
    host: &impl OffloadHost,
    call: &ClientCall,
    place: usize,
    group: GroupId,
    paths: Paths,
) -> Plan {
    let invocation = &call.invocation;
    let is_read = !invocation.command.is_write && !invocation.caller.untouched;
    // A command must see the writes that its connection sent before it.
    let may_read = || {
        !host.cx().io.is_waiting(call.conn.key()) && host.local_read(place, group) == LocalRead::Now
    };
    match paths == Paths::All && is_read && may_read() {
        true => Plan::Read { place },
        false => Plan::Group(group),
    }
}

/// Plans a command that does not block and has no key or several. It takes `call` by value so that
/// the single-key path need not keep the call in memory.
#[inline(never)]
pub(crate) fn plan_by_keys(
    host: &impl OffloadHost,
    call: ClientCall,
    paths: Paths,
    keys: &mut LocalKeys,
) -> Plan {
    let (cx, call, is_fast) = (host.cx(), &call, paths == Paths::All);
    let invocation = &call.invocation;
    let spread = invocation.command.command.spread;
    let is_indivisible = || !invocation.caller.is_cluster && is_indivisible(cx, invocation.command);
    match spread {
        _ if invocation.command.command.is_scripting() => return Plan::Script,
        Spread::Everywhere(merge) => return Plan::Broadcast(merge),
        Spread::Cursor => return Plan::Scan,
        Spread::Draw => return Plan::RandomKey,
        Spread::ByKey(merge) if many_keys::needs_batches(invocation, merge) => {
            return match is_indivisible() {
                true => Plan::Atomic,
                false => Plan::SplitInBatches(merge),
            };
        }
        Spread::ByKey(Merge::Sum) if invocation.command.is_write && is_indivisible() => {}
        Spread::ByKey(merge) if is_fast && many_keys::find_local_keys(host, call, merge, keys) => {
            return match invocation.command.is_write {
                true => Plan::DeleteKeys,
                false => Plan::ReadKeys(merge),
            };
        }
        _ if has_many_keys(invocation) => return Plan::Atomic,
        _ => {}
    }
    let mut groups = target_groups(cx, invocation);
    if matches!(groups, TargetGroups::None)
        && holds_scripts(invocation.command.command, &invocation.args)
    {
        groups = groups.for_script(cx);
    }
    match (groups, spread) {
        (TargetGroups::None, _) => Plan::NoKeys,
        (TargetGroups::One(_), _) if may_read_more(invocation.command, &invocation.args) => {
            Plan::Atomic
        }
        (TargetGroups::One(group), _) => plan_on_group(host, call, group, paths),
        (_, Spread::ByKey(Merge::Ok)) => Plan::Atomic,
        (_, Spread::ByKey(merge)) if !is_indivisible() => Plan::Split(merge),
        (_, Spread::EachStream) => Plan::EachStream,
        _ => Plan::Atomic,
    }
}

#[cfg(test)]
mod tests;

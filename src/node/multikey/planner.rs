//! Decides how a command runs, and sends it to its groups. Clients' commands, EXEC, scripts, and commands that were deferred,
//! blocked or misrouted all get their [`Plan`] here. Planning has no side effects.

use ringfort_cluster::{GroupId, GroupMap};
use ringfort_commands::transactions::items::holds_scripts;
use ringfort_commands::transactions::on_copies::may_read_more;
use ringfort_commands::{for_each_key, Merge, Registered, Spread};

use super::cost::has_many_keys;
use super::{gather, many_keys, spread, MultiKeyHost};
use crate::context::Context;
use crate::request::invocation::Invocation;
use crate::request::plan::Plan;
use crate::request::target::ReplyTo;

/// Plans a client's command.
#[inline]
pub(crate) fn plan(cx: &Context, call: &Invocation) -> Plan {
    match call.command {
        command if !command.runs_on_groups => Plan::Node,
        command if command.may_wait && blocks(call) => Plan::Blocking,
        command if command.command.is_scripting() => Plan::Script,
        _ => plan_data(cx, call),
    }
}

/// XREAD and XREADGROUP do not without BLOCK.
fn blocks(call: &Invocation) -> bool {
    (call.command.command.waits).is_some_and(|it| it.is_wanted(&call.args))
}

/// Plans a command that is no script and does not block. One with thousands of keys is planned without looking at them.
pub(crate) fn plan_data(cx: &Context, call: &Invocation) -> Plan {
    match call.command.command.spread {
        Spread::Everywhere(_) | Spread::Cursor | Spread::Draw => Plan::Keyspace,
        _ if many_keys::needs_batches(call) => between_groups(cx, call),
        _ if has_many_keys(call) => Plan::Atomic,
        _ => by_keys(cx, call),
    }
}

/// Plans a command by the keys that it names. Keys that a division is about to separate count as being in several groups.
pub(crate) fn by_keys(cx: &Context, call: &Invocation) -> Plan {
    let (map, fine_map, command) = (&cx.reader.map, &cx.reader.fine_map, call.command.command);
    let plan = match by_map(fine_map, call) {
        Plan::Group(child) if !map.knows(child) => by_map(map, call),
        plan => plan,
    };
    match plan {
        // A sole group has every key that a script may use.
        Plan::NoKeys if command.is_scripting() || holds_scripts(command, &call.args) => {
            fine_map.sole().map_or(Plan::NoKeys, Plan::Group)
        }
        Plan::Group(_) if may_read_more(call.command, &call.args) => Plan::Atomic,
        Plan::Split => between_groups(cx, call),
        plan => plan,
    }
}

/// The plan by one map alone. A misrouted command uses it directly, because its connection has already ordered it.
pub(crate) fn by_map(map: &GroupMap, call: &Invocation) -> Plan {
    let (mut first, mut has_others) = (None::<GroupId>, false);
    for_each_key(call.command.command, &call.args, |at, _| {
        let group = || map.group_of_key(call.args.at(at));
        match first {
            None => first = Some(group()),
            Some(first) => has_others = has_others || group() != first,
        }
    });
    match first {
        None => Plan::NoKeys,
        Some(group) if !has_others => Plan::Group(group),
        Some(_) if can_be_split(call.command) => Plan::Split,
        Some(_) => Plan::Atomic,
    }
}

/// Plans a command whose keys are, or may be, in several groups.
pub(crate) fn between_groups(cx: &Context, call: &Invocation) -> Plan {
    // The parts of a write would take effect one by one.
    let is_indivisible = matches!(call.command.command.spread, Spread::ByKey(_))
        && call.command.is_write
        && !call.caller.is_cluster
        && !is_bookkeeping(call.command)
        && cx.reader.fine_map.sole().is_none()
        && !planted!(DeleteInParts);
    match can_be_split(call.command) && !is_indivisible {
        true => Plan::Split,
        false => Plan::Atomic,
    }
}

/// The commands with which WATCH begins. No client sees their parts.
pub(crate) fn is_bookkeeping(command: &Registered) -> bool {
    command.command.is_own() && command.command.stands_for.is_none()
}

/// MSET has a part for each group too, but they have to be applied atomically.
fn can_be_split(command: &Registered) -> bool {
    match command.command.spread {
        Spread::ByKey(merge) => merge != Merge::Ok,
        spread => spread == Spread::EachStream,
    }
}

/// Sends a command to the groups of its keys.
///
/// # Panics
/// Unless the plan is `Group`, `Split` or `Atomic`. The others need the client's connection.
pub(crate) fn send(host: &mut impl MultiKeyHost, call: &Invocation, plan: Plan, target: ReplyTo) {
    match plan {
        Plan::Group(group) => host.send(call, group, target),
        Plan::Split => spread::in_parts(host, call, target),
        Plan::Atomic => gather::run_for(host, call, target),
        _ => unreachable!("{plan:?} names no groups"),
    }
}

//! Recognizes a command that was routed before its group was divided or joined, and now concerns another group.

use ringfort_cluster::{GroupId, MapVersion};
use ringfort_commands::internal::exclusive::version_and_slots;
use ringfort_commands::internal::sessions::SESSION;
use ringfort_commands::internal::two_phase::for_each_changed_key;
use ringfort_commands::steps::StepKind;
use ringfort_commands::transactions::items::holds_scripts;
use ringfort_commands::{for_each_key, registry, Spread};
use ringfort_store::canonical_int;

use crate::context::Context;
use crate::group::changes::CheckedRead;
use crate::request::invocation::Invocation;
use crate::request::target::{ReplyTo, Waiter};

/// The reply to such a step of a transaction. It is an error that no command or script can return.
pub const MISROUTED: &[u8] = b"-TRYAGAIN\r\n\x01misrouted";

pub const SPLIT_APART: &str =
    "TRYAGAIN the group was divided or joined while the command was waiting; the command was not applied";

/// Whether a command for `group` has to be routed again.
#[inline]
pub fn is_misrouted(cx: &Context, call: &Invocation, group: GroupId, target: &ReplyTo) -> bool {
    let map = &cx.reader.map;
    !map.is_unchanged_since(group, map.founding_version())
        // The node's own commands are planned and added to a turn in one step.
        && !target.waiter.is_nobody()
        && (is_stranded_script(cx, call, target) || concerns_others(cx, call, group, target))
        && !planted!(StaleRouteAccepted)
}

/// Whether a script was prepared for a cluster of one group, which has split since. Its undeclared
/// keys may now be elsewhere, and it would fail at the first of them, after its earlier writes.
pub fn is_stranded_script(cx: &Context, call: &Invocation, target: &ReplyTo) -> bool {
    let command = call.command.command;
    target.waiter.is_one_group()
        && cx.reader.map.sole().is_none()
        && (command.is_scripting() || holds_scripts(command, &call.args))
}

/// Whether a command is about the sessions or the transaction records of its group, which stay there after a join.
pub fn concerns_records(call: &Invocation) -> bool {
    call.command.command.name == SESSION
        || matches!(
            call.command.step,
            Some(
                StepKind::Resolve
                    | StepKind::Outcome
                    | StepKind::Finish
                    | StepKind::Forget
                    | StepKind::Release
                    | StepKind::Sync
                    | StepKind::Trim
                    | StepKind::Redo
            )
        )
}

fn concerns_others(cx: &Context, call: &Invocation, group: GroupId, target: &ReplyTo) -> bool {
    let (command, args) = (call.command.command, &call.args);
    if cx.reader.map.has_joined(group) {
        return !concerns_records(call) || cx.is_retired(group);
    }
    if let Some(read) = CheckedRead::of(call.command, args) {
        return concerns_others(
            cx,
            &Invocation {
                line: read.line,
                ..*call
            },
            group,
            target,
        );
    }
    if let Some(at) = call.command.single_key {
        return cx.group_of(args.at(at)) != group;
    }
    let (mut has_own, mut has_others) = (false, false);
    let mut visit = |key: &[u8]| match cx.group_of(key) == group {
        true => has_own = true,
        false => has_others = true,
    };
    match (call.command.step, command.spread, target.waiter) {
        (Some(StepKind::LockAll), ..) => {
            let version = canonical_int(version_and_slots(args).0)
                .and_then(|it| u32::try_from(it).ok())
                .map(MapVersion);
            return version.is_some_and(|it| !cx.reader.map.is_unchanged_since(group, it));
        }
        (Some(StepKind::Lock), ..) => args.from(4).for_each(visit),
        (Some(StepKind::Stage | StepKind::Prepare | StepKind::Take | StepKind::Commit), ..) => {
            for_each_changed_key(args, visit);
        }
        // The group only has to take part in the transaction.
        _ if command.name == "RF.DELEGATE" => {
            let args = args.tail();
            if let Some(called) = registry().called(&args, None) {
                for_each_key(called.command, &args, |at, _| visit(args.at(at)));
            }
            return has_others && !has_own;
        }
        (_, Spread::Everywhere(_), Waiter::Part { map_version, .. }) => {
            return !(cx.reader.map).is_unchanged_since(group, map_version);
        }
        _ => _ = for_each_key(command, args, |at, _| visit(args.at(at))),
    }
    has_others
}

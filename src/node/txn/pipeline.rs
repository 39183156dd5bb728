//! Decides whether a client's command is sent at once or deferred (docs/design/order.md). `runs` sends the deferred ones.

use ringfort_cluster::{GroupId, Slot};
use ringfort_commands::internal::staged::is_stageable;
use ringfort_commands::scripting::ScriptText;
use ringfort_commands::transactions::items::{is_message, Item, Items};
use ringfort_commands::transactions::on_copies::may_read_more;
use ringfort_commands::{for_each_key, Flags, Run, Session};

use super::request::{is_batchable, run_weight_max, weight, RUN_WEIGHT_MAX};
use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::context::Context;
use crate::metrics::paths::Path;
use crate::multikey::cost::{visits_whole_values, OFFLOAD_COST_MIN};
use crate::multikey::exec_parts::{has_parts, only_group};
use crate::multikey::many_keys::{prefetch, KeyLookup, LocalKeys};
use crate::multikey::spread::needs_all_locks;
use crate::reply::sequencer::{Deferred, DeferredKind, Lane};
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::plan::Plan;

/// While all deferred commands of a worker weigh more than this, a connection waits once its own weigh [`BUSY_WEIGHT_MAX`].
const WORKER_WEIGHT_MAX: usize = 4 * RUN_WEIGHT_MAX;
const BUSY_WEIGHT_MAX: usize = 128;

/// What only the caller knows about the scripts of a command.
#[derive(Default)]
pub(crate) struct ScriptFacts {
    pub is_slow: bool,
    /// The script that the call names by digest.
    pub text: Option<ScriptText>,
}

/// Whether commands go through their connection's sequencer. A node with one worker, one group and no peers runs them in order anyway.
#[inline(always)]
pub(crate) fn is_sequenced(cx: &Context) -> bool {
    cx.turn.is_distributed || !cx.io.is_one_group
}

/// Like [`takes`], for a command with one key in `slot`. `is_remote_read`: it may be batched if it waits for the end of the turn.
#[inline(always)]
pub(crate) fn takes_simple(
    cx: &mut Context,
    session: &mut Session,
    call: &ClientCall,
    (group, slot): (GroupId, u16),
    is_remote_read: bool,
) -> bool {
    let fine_group = cx.reader.fine_map.group_of(Slot(slot));
    let may_open = !call.invocation.caller.has_other_groups_next && !is_remote_read;
    if cx
        .io
        .outbox(call.conn)
        .enter(Lane::Group(fine_group), may_open)
    {
        session.lane = Some((cx.reader.fine_map.version(), fine_group));
        return false;
    }
    let (plan, place) = (Plan::Group(group), (Some(fine_group), Some(slot)));
    defer(cx, call, plan, place, ScriptFacts::default());
    update_session(cx, session, call.conn);
    true
}

/// Defers a command on keys. If this returns false, the caller must carry out the plan now.
#[inline(never)]
pub(crate) fn takes(cx: &mut Context, call: &ClientCall, plan: Plan, scripts: ScriptFacts) -> bool {
    if !is_sequenced(cx) {
        return false;
    }
    let (invocation, fine_map) = (&call.invocation, &cx.reader.fine_map);
    // An EXEC without keys still has to keep its place, for which any group will do.
    let plan = match plan {
        Plan::NoKeys => Plan::Group(cx.reader.map.group_of(Slot(0))),
        plan => plan,
    };
    let group = matches!(plan, Plan::Group(_)).then(|| {
        only_group(invocation, |key| fine_map.group_of_key(key))
            .unwrap_or_else(|| fine_map.group_of(Slot(0)))
    });
    let may_open = !invocation.caller.has_other_groups_next;
    if group.is_some_and(|it| cx.io.outbox(call.conn).enter(Lane::Group(it), may_open)) {
        return false;
    }
    defer(cx, call, plan, (group, None), scripts);
    true
}

#[inline(never)]
fn defer(
    cx: &mut Context,
    call: &ClientCall,
    plan: Plan,
    (group, slot): (Option<GroupId>, Option<u16>),
    scripts: ScriptFacts,
) {
    let (invocation, weight) = (&call.invocation, weight(&call.invocation));
    let command = Deferred {
        kind: match scripts.is_slow || weight > RUN_WEIGHT_MAX {
            true => DeferredKind::Alone,
            false => kind_of(cx, invocation, plan),
        },
        target: cx.io.target_of(call),
        caller: invocation.caller,
        command: invocation.command,
        database: invocation.database,
        plan,
        group,
        slot,
        weight,
        deadline: cx.wait_deadline(),
        text: scripts.text.map(Box::new),
    };
    let weight_max = match cx.io.deferred_weight > WORKER_WEIGHT_MAX {
        true => BUSY_WEIGHT_MAX,
        false => run_weight_max(cx),
    };
    if cx.io.defer(call.conn, command, invocation) >= weight_max {
        cx.io.outbox(call.conn).sequencer.holds_next = true;
    }
    cx.count(Path::Deferred);
    cx.flush_wanted = true;
}

#[inline]
fn kind_of(cx: &Context, call: &Invocation, plan: Plan) -> DeferredKind {
    let command = call.command;
    // The nodes of 0.6.0 would compare and return other CAS tokens than they store.
    if call.caller.is_items && !cx.has(Capability::ORDERED_RUNS) {
        return DeferredKind::Alone;
    }
    match (command.single_key, command.command.run) {
        (Some(_), Run::Write(_)) => return DeferredKind::Parts,
        (Some(_), Run::Read(_)) if command.command.flags.has(Flags::FAST) => {
            return DeferredKind::Read
        }
        _ => {}
    }
    // Such an EXEC has begun before its commit, and no leader may refuse it for lack of memory.
    let has_begun = || {
        !command.takes_memory
            && Items::new(call.args)
                .filter_map(Item::command)
                .any(|it| it.1.takes_memory)
    };
    let has_parts = splits(cx, call) || has_parts_within(cx, call) && !has_begun();
    // A script on the cluster port may use the undeclared keys of its own group, and no others.
    let is_confined = call.caller.is_cluster && matches!(plan, Plan::Group(_));
    match has_parts {
        _ if may_take_long(cx, call) => DeferredKind::Alone,
        true if matches!(command.command.run, Run::Read(_)) => DeferredKind::Read,
        true => DeferredKind::Parts,
        false if is_batchable(call) && !is_confined => DeferredKind::OnCopies,
        _ => DeferredKind::Alone,
    }
}

fn splits(cx: &Context, call: &Invocation) -> bool {
    is_stageable(call.command)
        && !may_read_more(call.command, &call.args)
        && has_parts(call, |key| cx.reader.fine_map.group_of_key(key))
}

/// Whether a call is an EXEC without guards, of whose commands each group can run its part.
pub(super) fn has_parts_within(cx: &Context, call: &Invocation) -> bool {
    let mut has_commands = false;
    let splits_within = |item: Item| match item.command() {
        Some((_, command, _)) if is_message(command) => true,
        Some((database, command, args)) => {
            let line = CommandLine::expecting(command, args);
            has_commands = true;
            splits(cx, &Invocation::new(line, database, call.caller))
        }
        None => matches!(item, Item::Known(_)),
    };
    call.command.command.keys_within.is_some()
        && Items::new(call.args).all(splits_within)
        && has_commands
}

/// For a command that cannot be deferred: whether it has to run after all replies have arrived.
pub(crate) fn must_wait(cx: &mut Context, call: &ClientCall, plan: Plan) -> bool {
    // The parts of a command on all keys are retried without regard to its connection.
    let keeps_order = plan != Plan::Keyspace && !needs_all_locks(cx, &call.invocation);
    let sole = cx.reader.fine_map.sole().filter(|_| keeps_order);
    let outbox = cx.io.outbox(call.conn);
    let may_run = outbox.enter(sole.map_or(Lane::Alone, Lane::Group), true);
    outbox.sequencer.holds_next |= may_run && sole.is_none();
    !may_run
}

/// For a command of the node: whether it may run now, after the connection's earlier ones.
pub(crate) fn may_enter(cx: &mut Context, conn: &OpenConn, lane: Lane) -> bool {
    match is_sequenced(cx) {
        true => cx.io.outbox(conn).enter(lane, true),
        false => !cx.io.outbox(conn).is_waiting(),
    }
}

/// Tells the session how the last command constrains the next one.
#[inline]
pub(crate) fn update_session(cx: &mut Context, session: &mut Session, conn: &OpenConn) {
    let outbox = cx.io.outbox(conn);
    session.waits_for_reply |= outbox.sequencer.holds_next;
    (session.is_ordered, session.lane) = (outbox.is_constrained(), None);
}

/// Whether a command may visit much of a large value, as far as the local replicas tell. Alone it
/// would then run on another thread, which it cannot within a transaction.
fn may_take_long(cx: &Context, call: &Invocation) -> bool {
    let command = call.command.command;
    let is_slow_read = call.command.single_key.is_some() && !command.is_write();
    // The values of an MGET are shared or small.
    if !is_slow_read && (!visits_whole_values(call) || command.name == "MGET") {
        return false;
    }
    let (mut keys, mut bytes) = (LocalKeys::new(), 0);
    for_each_key(call.command.command, &call.args, |at, _| {
        let place = cx.held_place(cx.group_of(call.args.at(at)));
        keys.extend(place.map(|place| KeyLookup::new(cx, place, at, call.args.at(at))));
    });
    for number in 0..keys.len() {
        prefetch(cx, call.database, &mut keys, number);
        let KeyLookup { place, at, begun } = keys[number];
        let (group, key) = (&cx.groups[place], call.args.at(at));
        let (keyspace, now) = (
            group.databases.keyspace(call.database),
            group.read_clock(cx.now()),
        );
        let size = keyspace.expect_read(key, begun, |it| it.key_bytes(key, now));
        bytes += size.unwrap_or(0);
    }
    bytes > OFFLOAD_COST_MIN
}

//! Connects clients' commands to their connection's [sequencer](crate::reply::sequencer): describes each command to it, and sends those that it releases.
//!
//! A node with one worker and no peers applies writes in order anyway, and skips all this.

use ringfort_cluster::{slot_of, GroupId, Slot};
use ringfort_commands::scripting::ScriptText;
use ringfort_commands::transactions::items::Items;
use ringfort_commands::transactions::on_copies::may_read_more;
use ringfort_commands::{for_each_key, Flags, Session};
use ringfort_store::hash_key;

use super::request::{is_batchable, weight, TransactionRequest};
use super::{contention, TxnHost};
use crate::clients::OpenConn;
use crate::context::Context;
use crate::metrics::paths::Path;
use crate::multikey::cost::{has_many_keys, visits_whole_values, OFFLOAD_COST_MIN};
use crate::multikey::gathered::named_keys;
use crate::multikey::many_keys::{prefetch, KeyLookup, LocalKeys};
use crate::multikey::merged_reads::{merge_class, MergedReads};
use crate::multikey::spread::needs_all_locks;
use crate::multikey::{gather, planner, snapshot_reads};
use crate::reply::io::Forwarded;
use crate::reply::outbox::DeferredCommand;
use crate::reply::sequencer::{Admission, Deferred, Footprint, Release, MERGED_KEYS_MAX};
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::plan::Plan;

/// The bytes of a script that tell it from others.
const SCRIPT_TAG_BYTES: usize = 1024;

/// What only the caller knows about the scripts of a command.
#[derive(Default)]
pub(crate) struct ScriptFacts {
    /// They may use undeclared keys.
    pub finds_keys: bool,
    pub is_slow: bool,
    /// The script that the call names by digest.
    pub text: Option<ScriptText>,
}

/// Whether this session's commands go through its sequencer. Cluster clients expect no order between
/// slots, and memcached's commands send no signals.
#[inline(always)]
pub(crate) fn is_sequenced(cx: &Context, session: &Session) -> bool {
    cx.turn.is_distributed && !session.is_cluster && !session.is_items
}

/// Like [`takes`], for a command with one key in `slot`. The session must be sequenced.
#[inline(always)]
pub(crate) fn takes_simple(
    host: &mut impl TxnHost,
    session: &mut Session,
    call: &ClientCall,
    (group, slot): (GroupId, u16),
) -> bool {
    let (cx, command) = (host.cx_mut(), call.invocation.command);
    if !session.is_ordered {
        let fine_group = || cx.reader.fine_map.group_of(Slot(slot));
        let write =
            (command.is_write).then(|| (command.id as u32 + 1, fine_group(), command.signals));
        let (order, outbox) = (cx.order(), cx.io.outbox(call.conn));
        if outbox
            .sequencer
            .admit_simple(order, outbox.replies(), write)
        {
            return false;
        }
    }
    let is_taken = takes(
        host,
        session,
        call,
        Plan::Group(group),
        ScriptFacts::default(),
    );
    update_session(host.cx_mut(), session, call.conn);
    is_taken
}

/// Defers a command on keys, or starts it as a batched read. If this returns false, the caller must carry out the plan now.
#[inline(never)]
pub(crate) fn takes(
    host: &mut impl TxnHost,
    session: &Session,
    call: &ClientCall,
    plan: Plan,
    scripts: ScriptFacts,
) -> bool {
    let (cx, invocation) = (host.cx_mut(), &call.invocation);
    if !is_sequenced(cx, session) {
        return false;
    }
    // An EXEC without keys still has to keep its place, for which any group will do.
    let plan = match plan {
        Plan::NoKeys => Plan::Group(cx.reader.map.group_of(Slot(0))),
        plan => plan,
    };
    let mut footprint = footprint_of(cx, invocation, plan, scripts.finds_keys);
    let (order, outbox) = (cx.order(), cx.io.outbox(call.conn));
    let (at, sequencer) = (outbox.replies(), &mut outbox.sequencer);
    let waits = match sequencer.admit(order, at, &mut footprint, invocation.caller.is_last) {
        Admission::Defer { waits } => waits,
        Admission::Send => {
            let is_batched = plan == Plan::Split
                && footprint.slots.len() < MERGED_KEYS_MAX
                && sequencer.may_batch_all(order, at, &footprint.slots)
                && merge_class(cx, invocation).is_some();
            if is_batched {
                let target = cx.io.target_of(call);
                // Later commands wait for its slots because it may be repeated.
                cx.io.outbox(call.conn).note_slot(at.next, None);
                host.read_in_batches(MergedReads::of(&[(*invocation, target)]));
            }
            return is_batched;
        }
    };
    let is_slow = scripts.is_slow || may_take_long(cx, invocation, &footprint.slots);
    let deferred = Deferred {
        seq: at.next,
        is_plain_read: plan != Plan::Atomic && !invocation.command.is_write,
        is_batchable: !is_slow && is_batchable(invocation),
        footprint,
        command: DeferredCommand {
            is_slow,
            text: scripts.text,
            ..deferred_command(cx, call, plan)
        },
    };
    let sequencer = &mut cx.io.deferring(call.conn).sequencer;
    sequencer.defer(at, deferred, waits, weight(invocation));
    cx.flush_wanted = true;
    true
}

/// Defers a PUBLISH of a connection that waits for replies. Returns false if the connection has to wait instead.
pub(crate) fn takes_message(cx: &mut Context, session: &mut Session, call: &ClientCall) -> bool {
    if !is_sequenced(cx, session) || !cx.order().defers_messages() {
        return false;
    }
    let at = cx.io.outbox(call.conn).replies();
    let message = deferred_command(cx, call, Plan::Node);
    let weight = 1 + (call.invocation.args.payload_bytes() >> 10);
    (cx.io.deferring(call.conn).sequencer).defer_message(at, message, weight);
    update_session(cx, session, call.conn);
    true
}

/// Reserves the command's reply.
fn deferred_command(cx: &mut Context, call: &ClientCall, plan: Plan) -> DeferredCommand {
    cx.count(Path::Deferred);
    DeferredCommand {
        call: Forwarded::new(&call.invocation, GroupId(0), cx.io.target_of(call)),
        plan,
        deadline: cx.wait_deadline(),
        is_slow: false,
        text: None,
    }
}

/// For a command that cannot be deferred: whether it has to run after all replies have arrived.
pub(crate) fn must_wait(cx: &mut Context, call: &ClientCall, plan: Plan) -> bool {
    let invocation = &call.invocation;
    let footprint = Footprint {
        is_write: invocation.command.is_write,
        signals: invocation.command.signals,
        has_unknown_keys: has_many_keys(invocation),
        is_transaction: needs_all_locks(cx, invocation),
        ..Footprint::default()
    };
    let (order, outbox) = (cx.order(), cx.io.outbox(call.conn));
    !(outbox.sequencer).admit_undeferrable(
        order,
        outbox.replies(),
        footprint,
        plan == Plan::Keyspace,
    )
}

/// Tells the session how the last command constrains the next one.
#[inline]
pub(crate) fn update_session(cx: &mut Context, session: &mut Session, conn: &OpenConn) {
    let outbox = cx.io.outbox(conn);
    session.waits_for_reply |= outbox.sequencer.holds_next;
    session.is_ordered = outbox.is_constrained();
}

fn footprint_of(cx: &Context, call: &Invocation, plan: Plan, finds_keys: bool) -> Footprint {
    let (command, args) = (call.command, &call.args);
    let mut footprint = Footprint {
        is_write: command.is_write,
        signals: command.signals,
        tag: command.id as u32 + 1,
        has_unknown_keys: finds_keys || may_read_more(command, args),
        is_transaction: plan == Plan::Atomic,
        may_repeat: plan == Plan::Atomic
            || plan == Plan::Split
                && (snapshot_reads::applies_to(cx, command)
                    || command.command.spread == ringfort_commands::Spread::EachStream),
        ..Footprint::default()
    };
    for_each_key(command.command, args, |at, _| {
        footprint.slots.push(slot_of(args.at(at)).0);
    });
    if let Plan::Group(_) = plan {
        let slot = footprint.slots.first().copied().unwrap_or(0);
        footprint.group = Some(cx.reader.fine_map.group_of(Slot(slot)));
    }
    if command.command.keys_within.is_some() {
        let mut commands = Items::new(*args).filter_map(|item| item.command());
        (footprint.signals, footprint.tag) = (commands.any(|it| it.1.signals), 0);
    } else if command.command.is_scripting() {
        let script = args.at(1);
        let start = &script[..script.len().min(SCRIPT_TAG_BYTES)];
        footprint.tag = hash_key((0, script.len() as u64), start) as u32 | 1 << 31;
    } else if plan != Plan::Atomic && cx.allows(Path::MergedRead) {
        footprint.merges = merge_class(cx, call);
    }
    footprint
}

/// Whether a command may visit much of a large value, as far as the local replicas tell. Alone it
/// would then run on another thread, which it cannot within a transaction. `slots` are those of its keys.
fn may_take_long(cx: &Context, call: &Invocation, slots: &[u16]) -> bool {
    let command = call.command.command;
    let is_slow_read =
        call.command.single_key.is_some() && !command.is_write() && !command.flags.has(Flags::FAST);
    if !is_slow_read && !visits_whole_values(call) {
        return false;
    }
    let (mut keys, mut slots, mut bytes) = (LocalKeys::new(), slots.iter(), 0);
    for_each_key(command, &call.args, |at, _| {
        let group = slots.next().map(|it| cx.reader.map.group_of(Slot(*it)));
        let place = group.and_then(|it| cx.held_place(it));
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

/// Sends the deferred commands that need not wait any longer. Called before each turn is proposed.
#[inline]
pub(crate) fn release(host: &mut impl TxnHost) {
    if host.cx().io.has_deferred() {
        // A turn that ended in between would find the connections half released.
        host.within_turn(release_all);
    }
}

fn release_all(host: &mut impl TxnHost) {
    for conn in host.cx().io.deferring_connections() {
        while let Some(message) = host.cx_mut().io.release_message(conn) {
            host.publish(&message.call);
        }
        let order = host.cx().order();
        if let Some(release) = host.cx_mut().io.release(conn, order) {
            send(host, release);
        }
    }
    host.cx_mut().io.forget_released();
}

fn send(host: &mut impl TxnHost, release: Release<DeferredCommand>) {
    match release {
        Release::Each(commands) => {
            for DeferredCommand { call, plan, .. } in commands {
                planner::send(host, &call.invocation(), plan, call.target);
            }
        }
        Release::Merged { reads, may_batch } => {
            host.cx().io.stats.count_path(Path::MergedRead, reads.len());
            let reads = reads
                .iter()
                .map(|it| (it.call.invocation(), it.call.target));
            let reads = MergedReads::of(&Vec::from_iter(reads));
            match may_batch {
                true => host.read_in_batches(reads),
                false => reads.send_to_leaders(host),
            }
        }
        Release::Transaction { commands, is_idle } => {
            let request = |it: DeferredCommand| {
                let mut request = TransactionRequest::of(host.cx(), it.call, it.deadline);
                request.texts.extend(it.text);
                request.is_batchable &= !it.is_slow;
                // The delegate would not know the client's id for CLIENT TRACKING NOLOOP.
                request.may_delegate =
                    (is_idle || planted!(DelegateOvertakesRead)) && request.target.author == 0;
                request
            };
            let members = commands.into_iter().map(request).collect();
            transact(host, members);
        }
    }
}

fn transact<H: TxnHost>(host: &mut H, members: Vec<TransactionRequest>) {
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
                line: CommandLine::of(only.with_texts()),
            };
            host.task_after_turn(host.cx().number, move |host| {
                gather::run_for(host, &call.invocation(), call.target)
            });
        }
        _ => contention::submit(host, members),
    }
}

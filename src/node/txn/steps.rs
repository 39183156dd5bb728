//! The participant's side of a transaction, on the worker of a group: admits steps and commands
//! as the group's lock table decides, and resumes the commands that waited for locks.

use ringfort_cluster::GroupId;
use ringfort_commands::steps::{id_of, StepKind, FORGOTTEN, LOST};
use ringfort_commands::Registered;

use super::TxnHost;
use crate::context::Context;
use crate::forward::misrouted::is_misrouted;
use crate::group::locks::{Admission, RemoteCaller};
use crate::reply::io::{Forwarded, Gathered};
use crate::request::invocation::Invocation;
use crate::request::target::{ReplyTo, Waiter};

const NOT_HERE: &str = "TRYAGAIN the group's leader has changed; the command was not applied";
/// Not [`LOST`]: the transaction may have locked keys since the restart, and has to release them.
const RESTARTED: &str = "TRYAGAIN the group has restarted empty; the command was not applied";
const UNDECIDED: &str = "CLUSTERDOWN a transaction has locked the key, and another of its groups is unreachable; the command was not applied";

/// Steps with a higher [cost](super::coordinator::Coordinator::cost) are queued. All at once they
/// could exceed what may wait for the log, or stall the worker.
const QUEUED_COST_MIN: usize = 1 << 20;
/// A turn takes queued steps until their cost reaches this.
const TURN_COST_MAX: usize = 16 << 20;

/// A queued step with megabytes of data or thousands of effects.
pub(super) struct LargeStep {
    step: Forwarded,
    values: Vec<Gathered>,
    cost: usize,
}

/// Whether a command may join the turn of a group that is led here and has locks. If not, it now
/// waits for a lock or has been refused.
#[cold]
pub(crate) fn admit(cx: &mut Context, call: &Invocation, group: GroupId, target: ReplyTo) -> bool {
    let (place, now) = (cx.place(group), cx.wait_start());
    // Its coordinator has lost the connection or given up, so its RF.LOCK may still be waiting.
    if let Some(id) = id_of(&call.args).filter(|_| call.command.step == Some(StepKind::Release)) {
        for step in cx.groups[place].locks_mut().withdraw(id) {
            refuse(cx, step.command, step.target, LOST);
        }
    }
    let admission = match refusal_after_restart(cx, call, group) {
        Some(text) => Admission::Refused(text),
        None => cx.groups[place].admit(call, target, now),
    };
    if let Admission::Refused(text) = admission {
        refuse(cx, call.command, target, text);
    }
    admission == Admission::GoesOn
}

/// No client sees the refusal of a step, so it is not counted as an error reply.
fn refuse(cx: &mut Context, command: &Registered, target: ReplyTo, text: &str) {
    match command.step.is_some() {
        true => cx.io.complete(target, format!("-{text}\r\n").as_bytes()),
        false => cx.complete_error(target, text),
    }
}

/// The error for a step of a transaction that began before its group restarted empty. The group may
/// have voted or decided then, so it neither does that again nor claims that it never did.
fn refusal_after_restart(cx: &Context, step: &Invocation, group: GroupId) -> Option<&'static str> {
    let restarted_at = cx.shared.topology.restarted_at(group);
    id_of(&step.args).filter(|id| id.epoch() < restarted_at.0)?;
    match step.command.step {
        Some(StepKind::Stage | StepKind::Commit) => Some(RESTARTED),
        Some(StepKind::Resolve | StepKind::Outcome | StepKind::Seal) => Some(FORGOTTEN),
        _ => None,
    }
}

/// Gives the group at `place` a lock table, which every turn then checks until it is empty. Must
/// precede each step.
pub(crate) fn track_locks(host: &mut impl TxnHost, place: usize) {
    let locked = &mut host.transactions().locked;
    if !locked.contains(&place) {
        locked.push(place);
    }
    let cx = host.cx_mut();
    cx.groups[place].locks_mut();
    cx.flush_wanted = true;
}

/// A step for the group at `place` has to be held or forwarded. If it then fails, nothing else
/// would release the locks that a local coordinator has there.
#[cold]
pub(crate) fn on_step_held(cx: &mut Context, place: usize, step: &Invocation) {
    if let Some(id) = id_of(&step.args) {
        cx.groups[place].locks_mut().allow_expiry(id);
    }
}

/// Sends a step to its group. `values` are the large values that it writes: a leader in this
/// process takes them as they are.
pub(crate) fn send(host: &mut impl TxnHost, step: Forwarded, values: Vec<Gathered>, cost: usize) {
    let worker = host.cx().worker_of(step.group);
    if cost > QUEUED_COST_MIN {
        let large = LargeStep { step, values, cost };
        host.task(worker, move |there| {
            there.transactions().large_steps.push_back(large);
            there.cx_mut().flush_wanted = true;
        });
    } else if values.is_empty() {
        host.hand_over(step);
    } else {
        host.task(worker, move |there| add_write(there, step, values));
    }
}

/// Adds a step to its group's turn without copying its arguments or values.
fn add_write(host: &mut impl TxnHost, step: Forwarded, values: Vec<Gathered>) {
    let (place, target) = (host.cx().place(step.group), step.target);
    track_locks(host, place);
    if !host.runs_here(&step.invocation(), place, step.group)
        || is_misrouted(host.cx(), &step.invocation(), step.group, &target)
    {
        return host.run_forwarded(&step);
    }
    let cx = host.cx_mut();
    if !admit(cx, &step.invocation(), step.group, target) {
        return;
    }
    cx.io.stats.changes.add(1);
    let was_idle = cx.groups[place].is_idle();
    match cx.groups[place].queue_owned_write(step, values) {
        Ok(bytes) => host.mark_dirty(place, was_idle, bytes),
        Err(error) => cx.complete_error(target, error.text()),
    }
}

/// Admits the next queued steps once the earlier ones are written. Called at the end of each turn.
#[inline]
pub(crate) fn admit_large(host: &mut impl TxnHost) {
    if host.transactions().large_steps.is_empty() || host.cx().log.is_writing_async() {
        return;
    }
    // This turn is already ending.
    let was_held = std::mem::replace(&mut host.cx_mut().turn.is_held, true);
    let mut cost = 0;
    while cost < TURN_COST_MAX {
        let Some(large) = host.transactions().large_steps.pop_front() else {
            break;
        };
        cost += large.cost;
        match large.step.command.is_write {
            true => add_write(host, large.step, large.values),
            false => host.run_forwarded(&large.step),
        }
    }
    let cx = host.cx_mut();
    (cx.turn.is_held, cx.flush_wanted) = (was_held, true);
}

/// Adds the commands whose keys are free again to their groups' turns, in order.
pub(super) fn release_unlocked(host: &mut impl TxnHost) {
    let mut at = 0;
    while let Some(&place) = host.transactions().locked.get(at) {
        let now = host.cx().wait_start();
        for command in host.cx_mut().groups[place].take_unlocked(now) {
            host.join_turn(&command.invocation(), place, command.target);
        }
        match host.cx_mut().groups[place].drop_idle_locks() {
            true => drop(host.transactions().locked.swap_remove(at)),
            false => at += 1,
        }
    }
}

/// Expires the stale locks of a group, and fails the commands that have waited too long.
pub(super) fn expire_locks(cx: &mut Context, place: usize) {
    let now = cx.wait_clock();
    for command in cx.groups[place].expire_locks(now) {
        let is_blocked = matches!(command.target.waiter, Waiter::Blocked(_));
        let text = if is_blocked { NOT_HERE } else { UNDECIDED };
        refuse(cx, command.command, command.target, text);
        cx.flush_wanted = true;
    }
}

/// The replica at `place` has gained or lost the leadership, or is in a new term.
pub(crate) fn on_leader_change(
    host: &mut impl TxnHost,
    place: usize,
    leads: bool,
    same_term: bool,
) {
    let now = host.cx().wait_start();
    let waiting = host.cx_mut().groups[place].on_leader_change(leads, same_term, now);
    if host.cx().groups[place].is_locked() {
        track_locks(host, place);
    }
    // A blocking command finds the next leader by itself.
    let is_blocked = |it: &Forwarded| matches!(it.target.waiter, Waiter::Blocked(_));
    let (blocked, others): (Vec<_>, Vec<_>) = waiting.into_iter().partition(is_blocked);
    for command in blocked {
        host.cx_mut().complete_error(command.target, NOT_HERE);
    }
    host.take_back(others);
}

/// Releases the locks of the coordinators on a remote worker that is disconnected or silent, in the groups at these places.
/// If it is alive after all, its transactions start over.
pub(super) fn release_locks_of(cx: &mut Context, places: &[usize], owner: RemoteCaller) {
    for &place in places {
        let locks = cx.groups[place].locks.as_mut();
        for step in locks.map_or_else(Vec::new, |it| it.owner_gone(owner)) {
            refuse(cx, step.command, step.target, LOST);
        }
    }
    cx.flush_wanted = true;
}

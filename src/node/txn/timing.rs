//! Command statistics and SLOWLOG entries of transactions.

use ringfort_commands::transactions::items::{Item, Items};
use ringfort_commands::{tally, Registered};
use ringfort_protocol::Args;

use super::offload::WorkResult;
use super::request::TransactionRequest;
use crate::metrics::slowlog::TimedCommand;
use crate::reply::io::ReplyRouter;

/// Counts a committed blind write, which never ran on the coordinator.
pub(super) fn count_blind_write(io: &ReplyRouter, request: &TransactionRequest) {
    if request.is_blind_write() {
        (io.stats).called_often(request.command.id, 1, request.steps_ns);
    }
}

/// Takes a slow step, or a slow command of the request that a group has run within a step.
pub(super) fn add_step(io: &mut ReplyRouter, request: &mut TransactionRequest, step: TimedCommand) {
    if step
        .arguments
        .first()
        .is_none_or(|name| name.starts_with(b"RF."))
    {
        request.steps_ns = request.steps_ns.saturating_add(step.nanos);
    } else {
        let key = step.arguments.get(1).map(Vec::as_slice);
        let has_key = |args: &Args| args.from(0).any(|it| Some(it) == key);
        let mut callers = request.callers().iter();
        let caller = (callers.find(|it| has_key(&it.args.as_args()))).unwrap_or(request);
        // A group has seen only its part of a command such as DEL.
        let mut commands = Items::new(caller.args.as_args()).filter_map(Item::command);
        let whole = commands.find(|(_, it, args)| {
            let is_named = it
                .known_as()
                .as_bytes()
                .eq_ignore_ascii_case(&step.arguments[0]);
            caller.is_run && is_named && it.single_key.is_none() && has_key(args)
        });
        match whole {
            Some(_) if only_command(request).is_some() => {}
            Some((_, command, args)) => {
                io.note_duration(command, &args, step.nanos, &caller.target)
            }
            None => io.route_slow(caller.target, vec![step]),
        }
    }
}

/// The command of a run that has no other, if it has several keys. All steps count as its time.
fn only_command(request: &TransactionRequest) -> Option<(&'static Registered, Args<'_>)> {
    let mut items = Items::new(request.args.as_args());
    let (_, command, args) = request.is_run.then(|| items.next())??.command()?;
    (command.single_key.is_none() && items.next().is_none()).then_some((command, args))
}

/// Counts a command that has run as [`Work`](super::offload::Work).
pub(super) fn count_work(io: &mut ReplyRouter, request: &mut TransactionRequest, ran: &WorkResult) {
    io.stats.count_lookups(request.database, ran.lookups);
    if let Some(tally) = &ran.tally {
        io.add_tally(tally);
    }
    tally::give_back_slow(ran.slow.clone());
    io.stats.called_often(request.command.id, 1, ran.took_ns);
    io.gathered_run_ns = Some(ran.took_ns);
    time_run(io, request);
}

/// Adds the duration of the run that has just ended, and logs the slow commands that it called.
pub(super) fn time_run(io: &mut ReplyRouter, request: &mut TransactionRequest) {
    let Some(nanos) = io.gathered_run_ns.take() else {
        return;
    };
    request.run_ns += nanos;
    if !request.is_packed_batch() {
        io.note_inner(request.target);
    } else if io.slow.is_slow(nanos) {
        let members = request.members.iter();
        let members: Vec<_> = members.map(|it| (it.target, it.args.as_args())).collect();
        io.note_bundle(&members);
    }
}

/// Logs a request that is about to get its reply, if it was slow.
pub(super) fn log_if_slow(io: &mut ReplyRouter, request: &TransactionRequest) {
    if let Some((command, args)) = only_command(request) {
        return io.note_duration(command, &args, request.steps_ns, &request.target);
    } else if request.is_packed_batch() || request.is_run {
        return;
    }
    let command = request.command;
    if request.steps_ns > 0 && !request.is_blind_write() {
        io.stats.called_often(command.id, 0, request.steps_ns);
    }
    let nanos = request.run_ns.saturating_add(request.steps_ns);
    io.note_duration(command, &request.args.as_args(), nanos, &request.target);
}

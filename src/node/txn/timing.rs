//! Command statistics and SLOWLOG entries of transactions.

use ringfort_commands::tally;

use super::offload::WorkResult;
use super::request::TransactionRequest;
use crate::metrics::slowlog::TimedCommand;
use crate::reply::io::ReplyRouter;

/// Counts a committed blind write, which never ran on the coordinator.
pub(super) fn count_blind_write(io: &ReplyRouter, request: &TransactionRequest) {
    if request.is_blind_write() {
        let calls = request.members.len().max(1) as u64;
        (io.stats).called_often(request.command.id, calls, request.steps_ns);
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
        let is_it = |it: &&TransactionRequest| {
            it.args
                .as_args()
                .from(0)
                .any(|arg| Some(arg) == step.arguments.get(1).map(Vec::as_slice))
        };
        let target = request.members.iter().find(is_it).unwrap_or(request).target;
        io.route_slow(target, vec![step]);
    }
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
    if request.is_packed_batch() {
        return;
    }
    let command = request.command;
    if request.steps_ns > 0 && !request.is_blind_write() {
        io.stats.called_often(command.id, 0, request.steps_ns);
    }
    // The members of a batch share its time.
    let callers = match request.members.is_empty() {
        true => std::slice::from_ref(request),
        false => &request.members[..],
    };
    let nanos = request.run_ns.saturating_add(request.steps_ns) / callers.len() as u64;
    for caller in callers {
        io.note_duration(command, &caller.args.as_args(), nanos, &caller.target);
    }
}

//! MONITOR. A command is reported by its client's worker, and a script's calls by the leader that
//! runs it. The lines travel as pub/sub messages, so a monitor that misses one is disconnected.

use ringfort_commands::monitor::{is_shown, line, put_args, redacted};
use ringfort_commands::state::exec_steps::Report;
use ringfort_commands::{compression, ClientReach, Registered, Session, Topic};
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::canonical_int;

use super::{run_actions, NotifyHost};
use crate::context::Context;
use crate::os::clock::wall_clock_us;

/// Limit on the lines of one transaction. Further commands are dropped and counted.
const TRANSACTION_BYTES_MAX: usize = 4 << 20;

/// Calls `dispatch`, then reports the command unless it was rejected. The commands of a transaction
/// are reported on EXEC, and after WATCH only once it has committed ([`report_transaction`]).
#[cold]
pub fn report_command<W: NotifyHost>(
    worker: &mut W,
    session: &mut Session,
    command: Option<&Registered>,
    args: &Args,
    dispatch: impl FnOnce(&mut W, &mut Session),
) {
    let Some(command) = command.filter(|command| !session.is_own && is_shown(command)) else {
        return dispatch(worker, session);
    };
    let queued = |session: &Session| session.queue.as_ref().map(|queue| queue.len());
    let cx = worker.cx_mut();
    let (queued_before, rejected) = (queued(session), cx.io.stats.rejected_so_far(command.id));
    let transaction = report_of(cx, session, command, args);
    let has_guards = session.watched.is_some();
    // A script's calls are reported after the script itself.
    cx.io.queues.monitor.is_held = true;
    dispatch(worker, session);
    let cx = worker.cx_mut();
    cx.io.queues.monitor.is_held = false;
    let was_queued = queued_before.is_some() && queued(session) > queued_before;
    let was_rejected = cx.io.stats.rejected_so_far(command.id) > rejected;
    if was_queued || was_rejected || session.runs_again {
        return;
    }
    match (transaction, &mut session.steps) {
        (None, _) => {
            let line = line_for(cx, command, args, session.database, session);
            publish(worker, &line);
        }
        (Some(report), Some(steps)) if has_guards => {
            cx.io.queues.monitor.awaited += u32::from(report.has_scripts);
            steps.report = Some(report);
        }
        (Some(report), _) if has_guards => publish(worker, &report.aborted),
        (Some(report), _) => (report.committed.iter()).for_each(|line| publish(worker, line)),
    }
}

/// Reports an EXEC with guards, whose commit has ended.
#[cold]
pub fn report_transaction(worker: &mut impl NotifyHost, report: &Report, has_committed: bool) {
    match has_committed {
        true => (report.committed.iter()).for_each(|line| publish(worker, line)),
        false => publish(worker, &report.aborted),
    }
    let cx = worker.cx_mut();
    cx.io.queues.monitor.awaited -= u32::from(report.has_scripts);
    cx.flush_wanted = true;
}

/// The lines of a command, if it is an EXEC that may run.
fn report_of(cx: &Context, session: &Session, exec: &Registered, own: &Args) -> Option<Report> {
    let queue = session.queue.as_ref();
    let queue = queue.filter(|queue| exec.full_name == "exec" && !queue.is_spoiled)?;
    let (mut lines, mut database, mut bytes) = (Vec::new(), session.database, 0);
    for (command, args) in queue.commands() {
        let original = (bytes <= TRANSACTION_BYTES_MAX)
            .then(|| compression::original(&args))
            .flatten();
        let (command, args) = original
            .as_ref()
            .map_or((command, args), |it| (it.0, it.1.as_args()));
        if command.full_name == "select" {
            let number = canonical_int(args.at(1));
            database = number.and_then(|it| it.try_into().ok()).unwrap_or(database);
        }
        if is_shown(command) && bytes > TRANSACTION_BYTES_MAX {
            cx.io.stats.messages_dropped.add(1);
        } else if is_shown(command) {
            let line = line_for(cx, command, &args, database, session);
            bytes += line.len();
            lines.push(line);
        }
    }
    lines.push(line_for(cx, exec, own, database, session));
    Some(Report {
        committed: lines,
        aborted: line_for(cx, exec, own, session.database, session),
        has_scripts: queue.commands().any(|it| it.0.command.is_scripting()),
    })
}

/// Reports the commands that scripts have called since the last time.
#[cold]
pub fn report_script_calls(worker: &mut impl NotifyHost) {
    let cx = worker.cx_mut();
    if cx.io.queues.monitor.is_held {
        cx.flush_wanted = true;
        return;
    }
    cx.io.settle();
    if cx.io.queues.monitor.awaited > 0 {
        return;
    }
    let now = wall_clock_us();
    for call in std::mem::take(&mut cx.io.queues.monitor.by_scripts) {
        publish(worker, &line(now, call.database, "lua", &call.text));
    }
}

fn publish(worker: &mut impl NotifyHost, line: &[u8]) {
    let pubsub = &worker.notifier().0.pubsub;
    pubsub.publish(ClientReach::Cluster, Topic::Commands, b"", line);
    run_actions(worker);
}

/// Formats a command without its secrets, under the name that `rename-command` gave it.
fn line_for(cx: &Context, command: &Registered, args: &Args, db: u16, by: &Session) -> Vec<u8> {
    let redacted = redacted(command, args);
    let args = redacted.as_ref().map_or(*args, OwnedArgs::as_args);
    let renamed = cx.reader.names.as_ref().and_then(|it| it.as_called(&args));
    let mut text = Vec::new();
    put_args(
        &renamed.as_ref().map_or(args, OwnedArgs::as_args),
        &mut text,
    );
    line(wall_clock_us(), db, &by.address, &text)
}

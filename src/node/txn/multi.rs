//! MULTI and EXEC on the connection's worker. Queued commands that work on keys are packed into one
//! RF.EXEC (`commands::transactions::packed`), which is routed like any other command. A command on
//! no key, or one that scans keys, runs by itself: EXEC then has several steps, which the connection runs in
//! order (`server/connection/transaction.rs`).

use std::borrow::Cow;

use ringfort_commands::internal::exclusive::{covers_databases, is_keys};
use ringfort_commands::scripting::{missing_script, ScriptTask, Sha};
use ringfort_commands::transactions::packed::{may_find_keys, Packing};
use ringfort_commands::transactions::{Queue, QueuedCommand, Steps};
use ringfort_commands::{
    compression, registry, Flags, Pending, Registered, ReplyMode, Run, Session, Spread,
};
use ringfort_protocol::replies::{strings, ReplyReader};
use ringfort_protocol::{Args, OwnedArgs, Reply};

use super::pipeline::{self, ScriptFacts};
use super::{exec_in_turn, large_exec, TxnHost};
use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::context::Context;
use crate::multikey::planner::{self, may_read_more};
use crate::reply::collector::INVALID_PEER_REPLY;
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::plan::Plan;
use crate::request::rewrite::rewritten;

pub(crate) const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
pub(crate) const EXEC_OOM: &str = "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.";

/// Commands that run while the transaction is packed, because no other client can affect them.
const RUN_AHEAD: [&str; 3] = ["echo", "ping", "select"];

/// What MULTI and EXEC need from the worker.
pub trait ExecHost: TxnHost {
    /// Whether `maxmemory` and the quotas leave room in a database, or eviction can make it.
    fn has_room(&mut self, database: u16) -> bool;

    /// Whether a call runs a script that is refused when memory is full.
    fn script_grows(&self, command: &Registered, args: &Args) -> bool;

    /// Adds a script call to `packing`, with its body.
    fn pack_script(&mut self, session: &Session, packing: &mut Packing, invocation: &Invocation);

    /// Whether a command on whole databases can be packed. If so, a flush is written to the audit log.
    fn admits_to_exec(&self, session: &Session, invocation: &Invocation) -> bool;

    /// Runs a command that touches only the session, and returns its reply.
    fn run_on_session(
        &mut self,
        session: &mut Session,
        command: &'static Registered,
        args: Args,
    ) -> Vec<u8>;

    /// Plans and runs a command that is no script, does not block, and follows no other in flight.
    fn run_now(&mut self, call: &ClientCall);

    /// Admits and runs a command as if the client had just sent it.
    fn dispatch_step(
        &mut self,
        session: &mut Session,
        conn: &OpenConn,
        args: &Args,
        caller: Caller,
    );
}

/// Queues a command, or runs EXEC. Returns false for a command that runs at once within MULTI.
#[cold]
pub(crate) fn queue(
    host: &mut impl ExecHost,
    session: &mut Session,
    conn: &OpenConn,
    wanted: bool,
    command: &'static Registered,
    args: &Args,
) -> bool {
    match command.full_name.as_str() {
        "exec" => {
            // Such a transaction is no part of a pipeline.
            let is_large = session.queue.as_deref().is_some_and(large_exec::is_large);
            if is_large && host.cx().turn.is_distributed && host.cx().io.is_waiting(conn.key()) {
                session.run_later(wanted);
                return true;
            }
            exec(host, session, conn, wanted, command.id);
            return true;
        }
        "discard" | "multi" | "quit" | "reset" | "watch" => return false,
        _ => {}
    }
    session.is_changed = true;
    let grows = command.takes_memory || host.script_grows(command, args);
    let refusal = if command.command.flags.has(Flags::NO_MULTI) {
        Some("ERR Command not allowed inside a transaction".into())
    } else if grows && !host.has_room(session.database) {
        Some(OOM.into())
    } else {
        let queue = session.queue.get_or_insert_default();
        let line = CommandLine::expecting(command, *args);
        // SORT stays as it is: it may become a step that is admitted again.
        let (live, shared) = (&host.cx().live, &host.cx().shared);
        let form = rewritten(live, &shared.topology, &shared.compression, &line);
        let pushed = match form.filter(|form| form.command.is_write) {
            Some(form) => queue.push(form.command, &form.args.as_args()),
            None => queue.push(command, args),
        };
        queue.grows |= grows;
        pushed.err().map(|error| error.text().to_string())
    };
    let cx = host.cx_mut();
    match refusal {
        None => match script_to_fetch(cx, command, args) {
            Some(sha) => {
                session.pending = Some(Pending::Scripts(ScriptTask::Queued(sha)));
                session.wants_pending = wanted;
            }
            None => cx.answer(conn, wanted, b"+QUEUED\r\n"),
        },
        Some(text) => {
            session.spoil_queue();
            cx.io.stats.rejected(command.id);
            cx.answer_error(conn, wanted, &text);
        }
    }
    true
}

/// `id` is that of the command EXEC.
fn exec(host: &mut impl ExecHost, session: &mut Session, conn: &OpenConn, wanted: bool, id: usize) {
    let queue = session.queue.take().unwrap_or_default();
    session.is_changed = true;
    session.wrote = u64::MAX;
    if queue.is_spoiled {
        session.watched = None;
        host.cx().io.stats.called_often(id, 1, 0);
        host.cx().io.stats.failed(id);
        let text = "EXECABORT Transaction discarded because of previous errors.";
        return host.cx_mut().answer_error(conn, wanted, text);
    }
    if queue.grows && !host.admits_growth(session.database) {
        session.watched = None;
        host.cx().io.stats.rejected(id);
        return host.cx_mut().answer_error(conn, wanted, EXEC_OOM);
    }
    host.cx().io.stats.called_untimed(id);
    if large_exec::is_large(&queue)
        && (queue.commands()).all(|(it, args)| denial(session, it, &args).is_none())
    {
        return large_exec::exec(host, session, conn, wanted, *queue);
    }
    if wanted && exec_in_turn::run(host, session, conn, &queue) {
        return;
    }
    let steps = pack(host, session, conn, &queue);
    if let Some(text) = misdirected(host.cx_mut(), session, &steps) {
        host.cx().io.stats.rejected(id);
        return host.cx_mut().answer_error(conn, wanted, &text);
    }
    match &steps.steps[..] {
        [] => host.cx_mut().answer(conn, wanted, b"*0\r\n"),
        // The reply of the only step is that of EXEC.
        [step] if step.packed.is_some() && steps.database == session.database => {
            run_packed(host, session, conn, wanted, step);
        }
        _ => {
            session.steps = Some(Box::new(steps));
            session.pending = Some(Pending::Steps);
            session.wants_pending = wanted;
        }
    }
}

/// Packs the queued commands into as few steps as possible.
fn pack(host: &mut impl ExecHost, session: &mut Session, conn: &OpenConn, queue: &Queue) -> Steps {
    let watched = session.watched.take().filter(|_| !planted!(WatchIgnored));
    let first_database = session.database;
    let mut steps = Vec::new();
    let (args, bytes) = queue.size();
    let mut packing = Packing::with_capacity(queue.len(), args, bytes);
    let mut changes_scripts = false;
    packing.watched(watched.as_deref());
    for (command, args) in queue.commands() {
        let database = session.database;
        if let Some(error) = denial(session, command, &args) {
            host.cx().io.stats.rejected(command.id);
            packing.known(error);
        } else if RUN_AHEAD.contains(&command.full_name.as_str()) {
            packing.known(host.run_on_session(session, command, args));
            host.cx().io.stats.called_often(command.id, 1, 0);
        } else if is_script(command) && !changes_scripts {
            let call = ClientCall::of(session, conn, args);
            host.pack_script(session, &mut packing, &call.invocation);
        } else if can_be_packed(command, &args) {
            packing.command(database, command, args.from(0));
        } else if (covers_databases(command.command) || is_keys(command.command))
            && !session.is_cluster
            && host.cx().has(Capability::EXCLUSIVE_TRANSACTIONS)
            && host.admits_to_exec(session, &ClientCall::of(session, conn, args).invocation)
        {
            packing.may_find_keys();
            packing.command(database, command, args.from(0));
        } else {
            // A script that the transaction loads must be callable later in it.
            changes_scripts |= command.command.is_scripting();
            steps.extend(packing.take(!steps.is_empty()));
            steps.push(QueuedCommand {
                database,
                args: OwnedArgs::copy_of(&args),
                packed: None,
            });
        }
    }
    steps.extend(packing.take(!steps.is_empty()));
    Steps {
        steps,
        replies: queue.len(),
        database: std::mem::replace(&mut session.database, first_database),
        mode: session.replies,
    }
}

/// The error reply for a command whose permission was revoked after it was queued.
fn denial(session: &Session, command: &'static Registered, args: &Args) -> Option<Vec<u8>> {
    let user = session.user.as_ref().filter(|_| session.is_limited)?;
    let original = compression::original(args);
    let (command, args) = original
        .as_ref()
        .map_or((command, *args), |it| (it.0, it.1.as_args()));
    let denied = user.check(command, &args, session.database).err()?;
    let mut reply = Vec::new();
    (denied.since_queued()).write(&mut Reply::new(&mut reply, session.proto));
    Some(reply)
}

/// On the cluster port all keys of a step must be in one slot of this node.
fn misdirected(cx: &mut Context, session: &Session, steps: &Steps) -> Option<Cow<'static, str>> {
    let mut checked = (steps.steps.iter()).filter(|it| session.is_cluster && it.packed.is_some());
    checked.find_map(|step| {
        let args = step.args.as_args();
        (cx.view).misdirected(
            &cx.shared,
            CommandLine::of(args).command,
            &args,
            session.is_tls,
        )
    })
}

fn run_packed(
    host: &mut impl ExecHost,
    session: &Session,
    conn: &OpenConn,
    wanted: bool,
    step: &QueuedCommand,
) {
    let args = step.args.as_args();
    let mut call = ClientCall::of(session, conn, args);
    (call.invocation.database, call.wanted) = (step.database, wanted);
    let scripts = ScriptFacts {
        finds_keys: may_find_keys(&args),
        ..ScriptFacts::default()
    };
    let plan = match scripts.finds_keys {
        true => Plan::Atomic,
        false => planner::plan_data(host.cx(), &call.invocation),
    };
    if !pipeline::takes(host, session, &call, plan, scripts) {
        host.execute(&call, plan);
    }
}

/// Runs a step of EXEC for a connection without pending replies. Pass its reply to [`take_reply`].
pub fn run_step(
    host: &mut impl ExecHost,
    session: &mut Session,
    conn: &OpenConn,
    steps: &mut Steps,
    at: usize,
) {
    let step = &steps.steps[at];
    session.replies = ReplyMode::On;
    if step.packed.is_some() {
        return run_packed(host, session, conn, true, step);
    }
    let args = step.args.as_args();
    let command = host.cx().reader.prepare(&args, None).command;
    if command.is_some_and(|it| it.full_name == "monitor") {
        let text = "ERR MONITOR isn't allowed for DENY BLOCKING client";
        return host.cx_mut().answer_error(conn, true, text);
    }
    let database = std::mem::replace(&mut session.database, step.database);
    let caller = Caller {
        has_begun: at > 0,
        ..Caller::of(session)
    };
    host.dispatch_step(session, conn, &args, caller);
    session.database = database;
    let called = registry().called(&args, None);
    if called.is_some_and(|called| called.full_name == "client|reply") {
        steps.mode = session.replies;
    }
}

/// Fetches the states of newly watched keys. Pass the reply to [`take_states`].
pub fn fetch_watched(host: &mut impl ExecHost, session: &Session, conn: &OpenConn) {
    let unseen = session.watched.iter().flat_map(|watched| watched.unseen());
    let args = OwnedArgs::new(std::iter::once(&b"RF.STATE"[..]).chain(unseen));
    let args = args.as_args();
    if args.len() > 1 {
        host.run_now(&ClientCall::of(session, conn, args));
    }
}

/// Whether a command runs a script or a function.
pub(crate) fn is_script(command: &Registered) -> bool {
    command.command.is_scripting() && command.runs_on_groups
}

/// The digest in an EVALSHA whose script this node does not have, but another may.
#[inline]
pub(crate) fn script_to_fetch(cx: &Context, command: &Registered, args: &Args) -> Option<Sha> {
    if !cx.turn.is_distributed || !is_script(command) {
        return None;
    }
    missing_script(command, args, &cx.shared.scripts).filter(|_| cx.shared.shares_scripts())
}

/// Whether a command works on exactly the keys that it names. Scripts are prepared separately.
fn can_be_packed(command: &'static Registered, args: &Args) -> bool {
    let spec = command.command;
    let by_key = matches!(
        spec.spread,
        Spread::Together | Spread::ByKey(_) | Spread::EachStream
    );
    let is_special = matches!(spec.run, Run::Meta) || spec.is_scripting();
    command.runs_on_groups && by_key && !is_special && !may_read_more(command, args)
}

/// Whether a command is packed with its arguments unchanged.
pub(super) fn is_packed_verbatim(command: &'static Registered, args: &Args) -> bool {
    !RUN_AHEAD.contains(&command.full_name.as_str()) && can_be_packed(command, args)
}

/// Appends the reply of a step to `out`, which starts with the header of EXEC's array. Returns
/// false if no further step may run: `out` is then the whole reply of EXEC.
pub fn take_reply(out: &mut Vec<u8>, step: &QueuedCommand, is_first: bool, reply: &[u8]) -> bool {
    let Some(replies) = step.packed else {
        // CLIENT REPLY OFF has no reply, but the array needs an element.
        out.extend_from_slice(if reply.is_empty() { b"+OK\r\n" } else { reply });
        return true;
    };
    let mut reader = ReplyReader::new(reply);
    if reader.array().is_some() {
        out.extend_from_slice(reader.rest());
        return true;
    }
    if is_first {
        // A watched key has changed, or the step failed as a whole.
        reply.clone_into(out);
        return false;
    }
    (0..replies).for_each(|_| out.extend_from_slice(reply));
    true
}

/// Stores the states from [`fetch_watched`], and returns the reply of WATCH.
pub fn take_states(session: &mut Session, reply: &[u8]) -> Vec<u8> {
    if let Some(watched) = session.watched.as_mut().filter(|_| !reply.is_empty()) {
        let Some(states) = strings(reply) else {
            watched.forget_unseen();
            return if reply[0] == b'-' {
                reply
            } else {
                INVALID_PEER_REPLY
            }
            .to_vec();
        };
        watched.see(states.into_iter());
    }
    b"+OK\r\n".to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(packed: Option<usize>) -> QueuedCommand {
        QueuedCommand {
            database: 0,
            args: OwnedArgs::new(["RF.EXEC"]),
            packed,
        }
    }

    /// A step that was refused or lost its leader fails each of its commands. If it is the first,
    /// nothing else runs.
    #[test]
    fn each_command_of_a_part_that_failed_is_answered_with_its_error() {
        let (mut out, error) = (b"*4\r\n".to_vec(), b"-UNKNOWN the leader was lost\r\n");
        assert!(take_reply(&mut out, &step(Some(1)), true, b"*1\r\n:1\r\n"));
        assert!(take_reply(&mut out, &step(None), false, b":0\r\n"));
        assert!(take_reply(&mut out, &step(Some(2)), false, error));
        let expected = [&b"*4\r\n:1\r\n:0\r\n"[..], error, error].concat();
        assert_eq!(out, expected);
        for nothing in [&error[..], b"*-1\r\n", b"_\r\n"] {
            let mut out = b"*4\r\n".to_vec();
            assert!(!take_reply(&mut out, &step(Some(2)), true, nothing));
            assert_eq!(out, nothing);
        }
    }
}

//! MULTI, EXEC and WATCH on the connection's worker. The guards and the commands on keys are packed into one RF.EXEC
//! (`exec_plan`), which is routed like any other command. If other commands are left, the connection runs the
//! steps in order (`server/connection/transaction.rs`).

use std::borrow::Cow;
use std::sync::Arc;

use ringfort_commands::growth::grown_database;
use ringfort_commands::scripting::{missing_script, Functions, ScriptTask, Sha};
use ringfort_commands::state::exec_steps::Packed;
use ringfort_commands::transactions::items::may_find_keys;
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::transactions::{Aside, Steps, WatchFailure};
use ringfort_commands::{
    login_in, registry, Coverage, Flags, Pending, Registered, ReplyMode, Session, Topic,
};
use ringfort_protocol::replies::strings;
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::canonical_int;

use super::exec_plan::{self, denial};
use super::pipeline::{self, ScriptFacts};
use super::{exec_in_turn, large_exec, TxnHost};
use crate::clients::OpenConn;
use crate::context::Context;
use crate::multikey::planner;
use crate::reply::collector::INVALID_PEER_REPLY;
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::plan::Plan;
use crate::request::rewrite::rewritten;

pub(crate) const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
pub(crate) const EXEC_OOM: &str = "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.";

const TOO_MANY_WATCHED: &str =
    "EXECABORT Transaction discarded because of: WATCH was refused, too many watched keys";

/// What MULTI and EXEC need from the worker.
pub trait ExecHost: TxnHost {
    /// Whether a call runs a script that is refused when memory is full.
    fn script_grows(&self, command: &Registered, args: &Args) -> bool;

    /// The libraries that this node knows.
    fn libraries(&self) -> Arc<Functions>;

    /// Adds a script call to `packing`, with its body. `functions` are those that it may call. Returns whether the node's cache lacks it.
    fn pack_script(
        &mut self,
        session: &Session,
        packing: &mut Packing,
        invocation: &Invocation,
        functions: &Functions,
    ) -> bool;

    /// The names to which a client is subscribed.
    fn subscriptions(&self, session: &Session, topic: Topic) -> Vec<Arc<[u8]>>;

    /// Whether a flush has to drop search indexes.
    fn drops_indexes(&self, session: &Session, conn: &OpenConn, flush: &Aside) -> bool;

    /// Tells a tracking client to empty its cache.
    fn invalidate_cache(&mut self, session: &Session);

    /// Writes a command to the audit log if it is a flush.
    fn audit_flush(&self, session: &Session, invocation: &Invocation);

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
            if is_large && pipeline::is_sequenced(host.cx()) && host.cx().io.is_waiting(conn.key())
            {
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
    let selected = session.queue.as_ref().and_then(|it| it.selected);
    let selected = selected.unwrap_or(session.database);
    let script_grows = host.script_grows(command, args);
    let grown =
        (script_grows.then_some(selected)).or_else(|| grown_database(command, args, selected));
    let grows = command.takes_memory || script_grows;
    let refusal = if command.command.flags.has(Flags::NO_MULTI) {
        Some("ERR Command not allowed inside a transaction".into())
    } else if !has_room(host, grows, grown.as_slice()) {
        Some(OOM.into())
    } else {
        let selects = selection(host.cx(), session, command, args);
        let queue = session.queue.get_or_insert_default();
        queue.selected = selects.or(queue.selected);
        queue.scans_other_slots |= command.full_name == "scan" && session.coverage != Coverage::Own;
        let grown = grown.filter(|it| !queue.grown_databases.contains(it));
        queue.grown_databases.extend(grown);
        let line = CommandLine::expecting(command, *args);
        // SORT stays as it is: its permissions are checked again by its name.
        let (live, shared) = (&host.cx().live, &host.cx().shared);
        let form = rewritten(live, &shared.compression, &line);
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
            None if command.command.flags.has(Flags::NO_AUTH) && login_in(args).is_some() => {
                session.pending = Some(Pending::QueuedLogin(OwnedArgs::copy_of(args)));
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

/// Whether there is room for writes to these databases. Unless `grows`, they only move data, which `maxmemory` allows.
fn has_room(host: &mut impl ExecHost, grows: bool, databases: &[u16]) -> bool {
    if !grows && databases.is_empty() {
        return true;
    }
    let full = host.fullness();
    !(grows && full.is_node_full || databases.iter().any(|it| full.databases.contains(it)))
}

/// The database that a call selects, if it is a SELECT that will succeed.
fn selection(cx: &Context, session: &Session, command: &Registered, args: &Args) -> Option<u16> {
    let number = canonical_int(args.get(1).filter(|_| command.full_name == "select")?)?;
    let databases = cx
        .shared
        .settings
        .startup()
        .databases_of(session.is_cluster);
    u16::try_from(number)
        .ok()
        .filter(|it| u32::from(*it) < databases)
}

/// `id` is that of the command EXEC.
fn exec(host: &mut impl ExecHost, session: &mut Session, conn: &OpenConn, wanted: bool, id: usize) {
    let queue = session.queue.take().unwrap_or_default();
    session.is_changed = true;
    session.wrote = u64::MAX;
    let watch_failure = session.watched.as_ref().and_then(|it| it.failure());
    let spoiled = match watch_failure {
        _ if queue.is_spoiled => {
            Some("EXECABORT Transaction discarded because of previous errors.")
        }
        Some(WatchFailure::TooManyKeys) => Some(TOO_MANY_WATCHED),
        _ => None,
    };
    if let Some(text) = spoiled {
        session.watched = None;
        host.cx().io.stats.called_often(id, 1, 0);
        host.cx().io.stats.failed(id);
        return host.cx_mut().answer_error(conn, wanted, text);
    }
    if !has_room(host, queue.grows, &queue.grown_databases) {
        session.watched = None;
        host.cx().io.stats.rejected(id);
        return host.cx_mut().answer_error(conn, wanted, EXEC_OOM);
    }
    if queue.grows {
        host.expect_growth();
    }
    host.cx().io.stats.called_untimed(id);
    if watch_failure.is_some() {
        session.watched = None;
        let mut aborted = Vec::new();
        Reply::new(&mut aborted, session.proto).null_array();
        return host.cx_mut().answer(conn, wanted, &aborted);
    }
    // MONITOR shows the commands once the guards have held, which only the connection's task can wait for.
    let is_reported_later = session.watched.is_some() && host.cx().io.queues.monitor.is_held;
    if large_exec::is_large(&queue)
        && !is_reported_later
        && (queue.commands()).all(|(it, args)| denial(session, it, &args).is_none())
    {
        return large_exec::exec(host, session, conn, wanted, *queue);
    }
    if wanted && exec_in_turn::run(host, session, conn, &queue) {
        return;
    }
    if queue.is_empty() && (session.watched.is_none() || planted!(WatchIgnored)) {
        session.watched = None;
        return host.cx_mut().answer(conn, wanted, b"*0\r\n");
    }
    let steps = exec_plan::plan(host, session, conn, &queue).map_err(Cow::Owned);
    let steps = steps.and_then(
        |steps| match misdirected(host.cx_mut(), session, &steps.commit) {
            Some(text) => Err(text),
            None => Ok(steps),
        },
    );
    match steps {
        Err(text) => {
            host.cx().io.stats.rejected(id);
            host.cx_mut().answer_error(conn, wanted, &text);
        }
        Ok(steps)
            if steps.before.is_empty()
                && steps.paused_for.is_empty()
                && !is_reported_later
                && steps.after.is_empty()
                && steps.database == session.database =>
        {
            let (call, plan) = commit_call(host.cx(), session, conn, &steps.commit);
            let call = ClientCall { wanted, ..call };
            if !pipeline::takes(host.cx_mut(), &call, plan, ScriptFacts::default()) {
                host.execute(&call, plan);
            }
            if session.subscribed.is_any() {
                host.cx_mut().io.outbox(conn).hold_messages();
            }
        }
        Ok(steps) => {
            session.steps = Some(Box::new(steps));
            session.pending = Some(Pending::Steps);
            session.wants_pending = wanted;
        }
    }
}

/// On the cluster port all keys must be in one slot of this node.
fn misdirected(cx: &mut Context, session: &Session, commit: &Packed) -> Option<Cow<'static, str>> {
    let args = Some(commit.args.as_args()).filter(|_| session.is_cluster)?;
    let command = CommandLine::of(args).command;
    (cx.view).misdirected(&cx.shared, command, &args, session.is_tls)
}

fn commit_call<'a>(
    cx: &Context,
    session: &Session,
    conn: &'a OpenConn,
    commit: &'a Packed,
) -> (ClientCall<'a>, Plan) {
    let args = commit.args.as_args();
    let mut call = ClientCall::of(session, conn, args);
    call.invocation.database = commit.database;
    let plan = match may_find_keys(&args) {
        true => Plan::Atomic,
        false => planner::plan_data(cx, &call.invocation),
    };
    (call, plan)
}

/// Runs the commit of an EXEC with several steps, for a connection without pending replies.
pub fn run_commit(host: &mut impl ExecHost, session: &Session, conn: &OpenConn, steps: &Steps) {
    // The only group may have begun to divide while the connection waited for the earlier steps.
    let is_outdated = steps.has_scripts_for_one_group && !host.cx().io.is_one_group;
    let updated = is_outdated.then(|| steps.commit.finding_keys());
    let commit = updated.as_ref().unwrap_or(&steps.commit);
    let (call, plan) = commit_call(host.cx(), session, conn, commit);
    // Without keys it needs no group, so an operator's commands work while there is no leader.
    if plan == Plan::NoKeys || !pipeline::takes(host.cx_mut(), &call, plan, ScriptFacts::default())
    {
        host.execute(&call, plan);
    }
}

/// Runs another step, likewise. Returns the connection's new reply mode, if it was CLIENT REPLY.
pub fn run_aside(
    host: &mut impl ExecHost,
    session: &mut Session,
    conn: &OpenConn,
    aside: &Aside,
) -> Option<ReplyMode> {
    session.replies = ReplyMode::On;
    let args = aside.args.as_args();
    let name = registry().called(&args, None).map(|it| &*it.full_name);
    let refusal = match name {
        Some("monitor") => Some("ERR MONITOR isn't allowed for DENY BLOCKING client"),
        Some("ssubscribe") => Some("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"),
        _ => None,
    };
    if let Some(text) = refusal {
        host.cx_mut().answer_error(conn, true, text);
        return None;
    }
    let database = std::mem::replace(&mut session.database, aside.database);
    let caller = Caller {
        has_begun: true,
        ..Caller::of(session)
    };
    host.dispatch_step(session, conn, &args, caller);
    session.database = database;
    (name == Some("client|reply")).then_some(session.replies)
}

/// Settles the connection's tracking after the steps of a transaction that has committed.
pub fn end_steps(host: &mut impl ExecHost, session: &mut Session, steps: &Steps) {
    let Some(tracking) = &mut session.tracking else {
        return;
    };
    // CLIENT CACHING ends with its transaction.
    tracking.is_marked = false;
    if steps.has_untracked_keys {
        host.invalidate_cache(session);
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

/// Stores the states from [`fetch_watched`], and returns the reply of WATCH.
pub fn take_states(session: &mut Session, reply: &[u8]) -> Vec<u8> {
    if let Some(watched) = session.watched.as_mut().filter(|_| !reply.is_empty()) {
        let Some(states) = strings(reply) else {
            watched.fail(WatchFailure::Unavailable);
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

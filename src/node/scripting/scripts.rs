//! Routes a script to its data. Before anything is proposed, it resolves what EVALSHA and FCALL
//! name, and refuses scripts that must not run.

use ringfort_cluster::{GroupId, SlotSet};
use ringfort_commands::cluster::SlotList;
use ringfort_commands::scripting::{
    self, ClusterPort, Functions, PreparedEval, ScriptCaller, ScriptClient, Terms, WhenFull,
};
use ringfort_commands::tally::ScriptReader;
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::{Call, CommandError, Pending, Registered, Session};
use ringfort_protocol::{Args, OwnedArgs, Reply};

use super::ScriptHost;
use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::context::Context;
use crate::memory::eviction::driver::Fullness;
use crate::metrics::paths::Path;
use crate::multikey::gathered::named_keys;
use crate::multikey::{gather, planner};
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::plan::Plan;
use crate::request::reader::PreparedCommand;
use crate::request::target::ReplyTo;
use crate::txn::multi::{is_script, script_to_fetch, OOM};
use crate::txn::pipeline::{self, ScriptFacts};

/// When a slow script may be interrupted and moved to another thread ([`super::speculation`]).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Defer {
    Never,
    /// Never, and the script is cached only after the commit.
    InTransaction,
    BeforeItWrites,
    /// It works on copies of its values.
    Always,
}

/// Runs a call of EVAL, FCALL or one of their variants.
pub(crate) fn run(host: &mut impl ScriptHost, session: &Session, call: &ClientCall) {
    let invocation = &call.invocation;
    let plan = planner::by_keys(host.cx(), invocation);
    let defer = match plan {
        Plan::Atomic => Defer::Always,
        // Later commands of the connection would overtake it.
        _ if !invocation.caller.is_last => Defer::Never,
        _ => Defer::BeforeItWrites,
    };
    let functions = host.functions();
    let mut prepared = prepare(host, session, invocation, &functions, defer);
    let finds_keys = (prepared.as_ref()).is_ok_and(|it| finds_keys(host, invocation, it));
    let runs_locally = (prepared.as_ref()).is_ok_and(|it| reads_locally(host, call, it, plan));
    let mut call = *call;
    call.invocation.caller.reads_alone = runs_locally;
    let call = &call;
    (host.cx().io.stats).count_path(Path::LocalScript, runs_locally.into());
    if (finds_keys || runs_locally) && defer != Defer::Always {
        prepared = prepare(host, session, invocation, &functions, Defer::Always);
    }
    let cx = host.cx_mut();
    let script = match prepared {
        Ok(script) if finds_keys => return run_with_undeclared_keys(host, call, script),
        Ok(script) => script,
        Err(error) => {
            let (stats, id) = (&cx.io.stats, invocation.command.id);
            if error.text() == OOM {
                stats.rejected(id);
            } else {
                // As in Redis, an unknown or invalid script counts as a failed call.
                stats.called_often(id, 1, 0);
                stats.failed(id);
            }
            return cx.answer_error(call.conn, call.wanted, error.text());
        }
    };
    let args = script.args.as_ref().map(OwnedArgs::as_args);
    let call = &call.with_args(args.unwrap_or(invocation.args));
    if runs_locally {
        return gather::run(host, call);
    }
    cx.io.outbox(call.conn).sequencer.holds_next |= script.may_be_put_off;
    let predictor = &host.transactions().predictor;
    let facts = ScriptFacts {
        is_slow: script.sha.is_some_and(|sha| predictor.takes_long(&sha)),
        text: None,
    };
    if plan != Plan::NoKeys && pipeline::takes(host.cx_mut(), call, plan, facts) {
        return;
    }
    match plan {
        // It must join the turn: only there is the reply of a deferred script intercepted.
        Plan::Group(group) if script.may_be_put_off && !script.is_write => {
            let target = host.cx_mut().io.target_of(call);
            host.send(&call.invocation, group, target);
        }
        plan => host.execute(call, plan),
    }
}

/// Whether a call of a script has no slot.
pub(crate) fn declares_no_keys(call: &Invocation) -> bool {
    call.args.get(2) == Some(b"0")
}

/// Whether a script may use undeclared keys of other groups. On the cluster port, one that declares a key stays in its group,
/// so that it can be pipelined, unless it names a command on all keys.
fn finds_keys(host: &impl ScriptHost, invocation: &Invocation, script: &PreparedEval) -> bool {
    !script.names_its_keys
        && (!invocation.caller.is_cluster
            || declares_no_keys(invocation)
            || script.mentions.all_keys)
        && host.cx().reader.fine_map.sole().is_none()
}

/// Whether a read-only script can run on copies from the local replicas, where it would otherwise go
/// to another node or become a transaction.
fn reads_locally(
    host: &impl ScriptHost,
    call: &ClientCall,
    script: &PreparedEval,
    plan: Plan,
) -> bool {
    let (cx, caller) = (host.cx(), call.invocation.caller);
    let has_shortcut = script.names_its_keys
        && match plan {
            _ if declares_no_keys(&call.invocation) => true,
            Plan::Group(group) => cx.shared.leadership.leads(group),
            plan => plan == Plan::NoKeys,
        };
    let is_eligible = !script.is_write && !has_shortcut && !caller.is_cluster;
    let args = (script.args.as_ref()).map_or(call.invocation.args, OwnedArgs::as_args);
    let invocation = call.invocation.with_args(args);
    is_eligible
        && cx.turn.is_distributed
 && cx.allows(Path::LocalScript)
        // Copies would bring back the limits on undeclared keys, which the only group does not have.
        && (script.names_its_keys || cx.reader.fine_map.sole().is_none())
        && !cx.io.is_waiting(call.conn.key())
        && gather::are_readable(host, &invocation, &named_keys(&call.invocation))
}

/// Runs a script that [`finds_keys`], with the keys that its recent calls have used.
fn run_with_undeclared_keys(host: &mut impl ScriptHost, call: &ClientCall, script: PreparedEval) {
    let (transactions, cx) = host.transactions_and_cx();
    let predictor = &mut transactions.predictor;
    let args = (script.args).unwrap_or_else(|| OwnedArgs::copy_of(&call.invocation.args));
    let known = script.sha.filter(|_| cx.allows(Path::PredictedKeys));
    let usual = known.and_then(|sha| predictor.with_usual_keys(&sha, &args.as_args()));
    (cx.io.stats).count_path(Path::PredictedKeys, usual.is_some().into());
    let args = usual.unwrap_or(args);
    let call = &call.with_args(args.as_args());
    if !call.invocation.caller.reads_alone {
        let facts = ScriptFacts {
            is_slow: script.sha.is_none_or(|sha| predictor.takes_long(&sha)),
            text: script.text,
        };
        // It may need a transaction, and is therefore always deferred.
        pipeline::takes(cx, call, Plan::Atomic, facts);
        return;
    }
    let whole = script.text.map(|text| text.put_into(&call.invocation.args));
    let args = whole
        .as_ref()
        .map_or(call.invocation.args, OwnedArgs::as_args);
    gather::run(host, &call.with_args(args));
}

/// Adds a script to an EXEC, with its body, or the error that it fails with. Returns whether the node's cache lacks it.
pub(crate) fn pack(
    host: &mut impl ScriptHost,
    session: &Session,
    packing: &mut Packing,
    invocation: &Invocation,
    functions: &Functions,
) -> bool {
    match prepare(host, session, invocation, functions, Defer::InTransaction) {
        Ok(script) => {
            if finds_keys(host, invocation, &script) {
                packing.may_find_keys();
            }
            let args = (script.args.as_ref()).map_or(invocation.args, OwnedArgs::as_args);
            let command = invocation.with_args(args).command;
            packing.command(session.database, command, args.from(0));
            script.is_uncached
        }
        Err(error) => {
            let (stats, id) = (&host.cx().io.stats, invocation.command.id);
            stats.called_often(id, 1, 0);
            stats.failed(id);
            stats.error_reply_in(session.database, error.text().as_bytes());
            let mut reply = Vec::new();
            error.write(&mut Reply::new(&mut reply, session.proto));
            packing.known(reply);
            false
        }
    }
}

/// Whether a call names a script that this node does not have, but others may. The connection then fetches it, and uses
/// [`run_after_fetch`].
pub(crate) fn misses_code(
    host: &impl ScriptHost,
    session: &mut Session,
    call: &Invocation,
) -> bool {
    if script_to_fetch(host.cx(), call.command, &call.args).is_some() {
        session.pending = Some(Pending::UnknownScript(OwnedArgs::copy_of(&call.args)));
    }
    session.pending.is_some()
}

/// Runs a call that [`misses_code`] held back, whether its code is known now or not. The connection
/// has no pending replies.
pub fn run_after_fetch(
    host: &mut impl ScriptHost,
    session: &Session,
    conn: &OpenConn,
    args: &Args,
) {
    let call = ClientCall::of(session, conn, *args);
    run(host, session, &call);
}

/// Builds the command that replaces a script call. It runs with the rights of the session's user.
/// Fails if the call is malformed, or the script is unknown or must not run here or now.
fn prepare(
    host: &mut impl ScriptHost,
    session: &Session,
    invocation: &Invocation,
    functions: &Functions,
    defer: Defer,
) -> Result<PreparedEval, CommandError> {
    let known = (&*host.cx().shared.scripts, functions);
    let keeps = defer != Defer::InTransaction;
    let mut script = scripting::prepare(invocation.command, &invocation.args, known, keeps)?;
    if script.no_cluster && invocation.caller.is_cluster {
        let text = "ERR Can not run script on cluster, 'no-cluster' flag is set.";
        return Err(CommandError::new(text));
    }
    let (slots, is_on_replica) = match session.is_cluster {
        true => limit_to_master(host.cx(), session, invocation, &mut script)?,
        false => (None, false),
    };
    if session.refuses_writes && !is_on_replica {
        script.forbid_writes(invocation.command, &invocation.args)?;
    }
    let is_on_replica = is_on_replica || session.refuses_writes;
    let full = match script.when_full {
        WhenFull::Runs => Fullness::default(),
        _ => fullness_for_write(host),
    };
    let has_room = full.has_room(invocation.database);
    if !has_room && script.when_full == WhenFull::Refused {
        return Err(CommandError::new(OOM));
    }
    let (is_full, full_databases) = full_terms(host.cx(), &full, invocation.database);
    let cx = host.cx();
    let semantics = match defer {
        // Its terms never leave this node.
        Defer::Always => Call::SEMANTICS_NEWEST,
        _ => cx.semantics(),
    };
    let user = session.user.as_ref().filter(|_| session.is_limited);
    let rights = user.and_then(|user| user.rights());
    let may_flush = script.is_write
        && (cx.reader.fine_map.sole().is_some()
            || !script.names_its_keys
            || cx.reader.names.is_some());
    let names_caller = may_flush || rights.is_some();
    let caller = names_caller.then(|| ScriptCaller::encode(cx.shared.node_id().0, session));
    let names = cx.reader.names.as_ref().map(|names| names.text());
    // With rename-command, the text does not show which commands it calls.
    script.names_its_keys &= names.is_none();
    let default = Terms::of(semantics);
    let may_find = defer == Defer::Always;
    let terms = Terms {
        instructions_max: cx.live.script_instructions_max as i64,
        slots: slots.as_deref(),
        port: port_of(cx, session, &script),
        is_on_replica,
        is_full,
        full_databases: full_databases.as_deref(),
        caller: caller.as_deref(),
        reader: reader_of(cx, session),
        may_be_put_off: matches!(defer, Defer::BeforeItWrites | Defer::Always) && script.may_loop,
        on_copies: defer == Defer::Always && script.may_loop,
        found_keys: may_find.then_some(0),
        rights,
        names,
        ..default
    };
    // A script that finds its keys runs on this worker, where its digest is enough.
    if !may_find || script.names_its_keys {
        script.put_text(&invocation.args);
    }
    if terms == default {
        return Ok(script);
    }
    let own = script.args.take();
    let args = own.as_ref().map_or(invocation.args, OwnedArgs::as_args);
    script.may_be_put_off = terms.may_be_put_off && !terms.on_copies;
    script.lay_down(terms, &args);
    Ok(script)
}

fn fullness_for_write(host: &mut impl ScriptHost) -> Fullness {
    let full = host.fullness();
    host.expect_growth();
    full
}

/// [`Terms::is_full`] and [`Terms::full_databases`], for a script that starts in `database`.
fn full_terms(cx: &Context, full: &Fullness, database: u16) -> (bool, Option<Vec<u8>>) {
    match !full.is_node_full && !full.databases.is_empty() && cx.has(Capability::SCRIPT_QUOTAS) {
        true => (false, Some(Terms::list_of(&full.databases))),
        false => (!full.has_room(database), None),
    }
}

/// [`Terms::port`]. Other scripts do without it, so that most need no terms.
fn port_of(cx: &Context, session: &Session, script: &PreparedEval) -> Option<ClusterPort> {
    let may_ask = session.is_cluster && (script.mentions.node || !script.names_its_keys);
    (may_ask && cx.has(Capability::SLOT_LISTS)).then(|| ClusterPort {
        node: cx.shared.node_id().0,
        is_replica_port: session.is_on_replica_port,
        is_tls: session.is_tls,
    })
}

/// The session as the reader of a script, if it tracks the keys of its current command.
fn reader_of(cx: &Context, session: &Session) -> Option<ScriptReader> {
    let since = session.tracking.as_ref()?.scripts_since?;
    let (node, id) = (cx.shared.node_id().0, session.id);
    let client = ScriptClient { node, id };
    (cx.has(Capability::SCRIPT_READS)).then_some(ScriptReader { client, since })
}

/// Returns [`Terms::slots`] and [`Terms::is_on_replica`] for a script from the cluster port. On a replica it becomes read-only.
fn limit_to_master(
    cx: &Context,
    session: &Session,
    invocation: &Invocation,
    script: &mut PreparedEval,
) -> Result<(Option<Vec<u8>>, bool), CommandError> {
    let (is_keyless, names) = (declares_no_keys(invocation), &cx.reader.names);
    let may_use_any = !script.names_its_keys || names.is_some();
    if !is_keyless && !may_use_any {
        return Ok((None, false));
    }
    let (view, is_supported) = (cx.shared.view.current(), cx.has(Capability::SLOT_LISTS));
    // Without its slots, a command on all keys would cover those of every master.
    script.mentions.all_keys &= is_supported;
    let is_on_replica = is_keyless && (session.is_on_replica_port || view.own_master().is_some());
    if is_on_replica {
        script.forbid_writes(invocation.command, &invocation.args)?;
    }
    let slots = match may_use_any && !view.covers_all() {
        true if is_supported => {
            // Until it switches to a new map, a node serves the slots of both.
            let incoming = view.incoming.iter().filter(|_| !is_keyless);
            let ranges = view.covered().iter().chain(incoming);
            let slots = SlotSet::from_iter(ranges.map(|it| (it.first, it.last)));
            Some(SlotList::encode(slots.ranges().iter().copied()))
        }
        true if is_keyless => return Err(CommandError::new(
            "ERR on the cluster port, scripts must declare their keys until all nodes are upgraded",
        )),
        _ => None,
    };
    Ok((slots, is_on_replica && is_supported))
}

/// Whether a call is that of a script which may cover all keys of a master.
#[cold]
pub(crate) fn may_cover_all_keys(
    host: &impl ScriptHost,
    command: &'static Registered,
    args: &Args,
) -> bool {
    let known = (&*host.cx().shared.scripts, &*host.functions());
    let names_its_keys =
        scripting::prepare(command, args, known, false).is_ok_and(|it| it.names_its_keys);
    !names_its_keys || host.cx().reader.names.is_some()
}

/// Runs a script that another worker or node has prepared. Memory may be full here.
pub(crate) fn run_forwarded(
    host: &mut impl ScriptHost,
    call: &Invocation,
    group: GroupId,
    target: ReplyTo,
) {
    let full = match call.command.is_write {
        true => fullness_for_write(host),
        false => Fullness::default(),
    };
    let (is_full, databases) = full_terms(host.cx(), &full, call.database);
    let policy = match is_full || databases.is_some() {
        true => when_full(host, call.command, &call.args),
        false => WhenFull::Runs,
    };
    let args = match (policy, databases) {
        (WhenFull::Runs, _) => return host.ask(call, group, None, target),
        (WhenFull::Refused, _) if !full.has_room(call.database) => {
            return host.cx_mut().complete_error(target, OOM);
        }
        (_, Some(databases)) => scripting::within_quotas(&call.args, &databases),
        (_, None) => scripting::carefully(&call.args),
    };
    host.ask(&call.with_args(args.as_args()), group, None, target);
}

/// What happens to a script call when memory is full.
pub(crate) fn when_full(host: &impl ScriptHost, command: &Registered, args: &Args) -> WhenFull {
    let known = (&*host.cx().shared.scripts, &*host.functions());
    scripting::when_full(command, args, known)
}

/// Whether CLIENT PAUSE holds a command back. CLIENT passes, so that the pause can be ended.
pub(crate) fn is_paused(
    host: &impl ScriptHost,
    session: &Session,
    prepared: PreparedCommand,
    args: &Args,
) -> bool {
    let cx = host.cx();
    let Some((pause, command)) = cx.shared.pause.active(cx.now()).zip(prepared.command) else {
        return false;
    };
    let known = (&*cx.shared.scripts, &*host.functions());
    // As in Redis: whatever it may replicate. Scripts that declare no writes count as reads.
    let writes = |command: &Registered, args: &Args| match is_script(command) {
        true => !scripting::only_reads(command, args, known),
        false => {
            command.is_write || matches!(&*command.full_name, "publish" | "spublish" | "pfcount")
        }
    };
    let queue = (session.queue.as_ref()).filter(|_| command.full_name == "exec");
    let runs_writes = || queue.is_some_and(|it| it.commands().any(|it| writes(it.0, &it.1)));
    !command.full_name.starts_with("client|")
        && (!pause.writes_only || writes(command, args) || runs_writes())
}

#[cfg(test)]
mod tests;

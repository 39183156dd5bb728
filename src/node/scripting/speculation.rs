//! Runs slow scripts on threads of their own, where SCRIPT KILL can stop them.
//!
//! The log entry of a script may allow replicas to defer it: if it has written nothing after a
//! fixed number of instructions, all of them abandon it as if it had never run. The leader then
//! runs it speculatively (`commands::scripting::speculative_run`), lending it the group's data
//! between turns. If it ends and the data has not changed, its reply stands. If it is about to
//! write, it is proposed again and is not deferred.

use std::sync::Arc;

use ringfort_cluster::GroupId;
use ringfort_commands::scripting::busy::{self, Entered, SCRIPT_RUNS};
use ringfort_commands::scripting::supervised::answers::{answering_node, set_answering_node};
use ringfort_commands::scripting::{
    as_a_whole, try_out, Borrower, Loan, ScriptTask, SpeculationData, SpeculationOutcome,
    SpeculativeRun,
};
use ringfort_commands::{for_each_key, tally, Call, CommandError, Pending};
use ringfort_store::Timestamp;

use super::ScriptHost;
use crate::context::{Context, LocalRead};
use crate::forward::misrouted::is_misrouted;
use crate::multikey::scratch::empty_databases;
use crate::notify::commit_messages::answer_after;
use crate::os::background::STACK_BYTES;
use crate::reply::io::Forwarded;
use crate::request::identity::{group_of_request, SKIPPED};
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::txn::driver;
use crate::txn::offload::{Work, Worked};

/// Slow scripts that a node runs at a time.
const THREADS_MAX: usize = 16;

/// A requested loan. Ends it if the worker never gets to the request, because the node shuts down.
struct PendingLoan(Option<Arc<Loan>>);

impl Drop for PendingLoan {
    fn drop(&mut self) {
        if let Some(loan) = &self.0 {
            loan.end();
        }
    }
}

/// Starts a script's thread. Fails if there are too many, or the OS refuses.
fn spawn(
    cx: &Context,
    busy: Entered,
    run: impl FnOnce(Entered) + Send + 'static,
) -> Result<(), CommandError> {
    if busy::offloaded() > THREADS_MAX {
        return Err(CommandError::new(SCRIPT_RUNS));
    }
    let (scripts, node) = (cx.shared.busy_scripts.clone(), answering_node());
    let logged_from_ns = cx.io.slow.logged_from_ns();
    let thread = std::thread::Builder::new().name("script".into());
    let spawned = thread.stack_size(STACK_BYTES).spawn(move || {
        scripts.join(None);
        set_answering_node(node);
        tally::keep_slower_than(logged_from_ns);
        #[cfg(feature = "testing")]
        crate::testing::observe(|it| it.computing());
        run(busy);
    });
    let failed = |error| CommandError::new(format!("ERR cannot start a script thread: {error}"));
    spawned.map(drop).map_err(failed)
}

/// Runs a client's script on a new thread with `run`, then passes the result to `done` here.
fn speculate<H: ScriptHost>(
    host: &mut H,
    script: Forwarded,
    now: Timestamp,
    run: impl FnOnce(&Call, Entered) -> SpeculativeRun + Send + 'static,
    done: impl FnOnce(&mut H, &Forwarded, SpeculativeRun) + Send + 'static,
) {
    let cx = host.cx_mut();
    let (shared, worker, seed) = (cx.shared.clone(), cx.number, cx.rng.next_u64());
    let (target, busy) = (script.target, Entered::offloaded(&script.args.as_args()));
    let spawned = spawn(cx, busy, move |busy| {
        let call = script.invocation().call(now);
        let result = run(&Call { seed, ..call }, busy);
        shared.task_as(worker, move |host: &mut H| done(host, &script, result));
    });
    if let Err(error) = spawned {
        cx.complete_error(target, error.text());
    }
}

/// Starts the scripts that were deferred in this turn.
#[cold]
pub(crate) fn start_deferred<H: ScriptHost>(host: &mut H) {
    for mut script in std::mem::take(&mut host.cx_mut().io.queues.deferred_scripts) {
        let number = group_of_script(host.cx(), &script);
        script.group = number;
        let cx = host.cx();
        let group = &cx.groups[cx.place(number)];
        let (shared, worker, databases) = (cx.shared.clone(), cx.number, cx.databases());
        let (now, loan) = (group.read_clock(cx.now()), Arc::new(Loan::default()));
        let limit = cx.io.reply_limits.of_transaction(0);
        let restarted_at = shared.topology.restarted_at(number);
        let (requested, borrowed) = (loan.clone(), loan.clone());
        let request = move || {
            let pending = PendingLoan(Some(requested.clone()));
            shared.task_as(worker, move |host: &mut H| lend(host.cx(), number, pending));
        };
        let run = move |call: &Call, busy| {
            let borrower = Borrower::new(borrowed, Box::new(request), databases);
            try_out(call, SpeculationData::Borrowed(&borrower), busy, limit)
        };
        speculate(host, script, now, run, move |host, script, result| {
            // A group that has restarted empty has lost the fence behind which its sender may have retried it.
            let has_restarted = host.cx().shared.topology.restarted_at(number) > restarted_at;
            if has_restarted && script.target.waiter.session_request().is_some() {
                host.cx_mut().flush_wanted = true;
                return host.cx_mut().io.complete(script.target, SKIPPED);
            }
            validate(host, script, result, &loan);
        });
    }
}

/// The group on which a deferred script continues. A forwarded one stays with the group that its
/// sender would ask for the outcome, even if a division has taken its keys since.
fn group_of_script(cx: &Context, script: &Forwarded) -> GroupId {
    if let Some(sent) = script.target.waiter.session_request() {
        return group_of_request(sent.request, &cx.reader.map);
    }
    // Without keys, it runs on the only group, which has every slot.
    let (call, mut group) = (script.invocation(), cx.group_of(b""));
    for_each_key(call.command.command, &call.args, |at, _| {
        group = cx.group_of(call.args.at(at));
    });
    group
}

/// Lends a group's data while it is led here. The lease is checked when the script has ended.
fn lend(cx: &Context, group: GroupId, mut pending: PendingLoan) {
    let group = &cx.groups[cx.place(group)];
    if let Some(loan) = pending.0.take_if(|_| group.leads()) {
        loan.lend(&group.databases, group.version());
    }
}

/// Accepts the result of a speculative run, or sends the script to its group again.
fn validate(host: &mut impl ScriptHost, script: &Forwarded, result: SpeculativeRun, loan: &Loan) {
    let place = host.cx().place(script.group);
    let group = &host.cx().groups[place];
    let invocation = script.invocation();
    let is_current = loan.was_always_of(group.version())
        && host.local_read(place, script.group) == LocalRead::Now
        && !is_misrouted(host.cx(), &invocation, script.group, &script.target);
    match result.outcome {
        SpeculationOutcome::Stopped | SpeculationOutcome::Killed => reply(host, script, result),
        SpeculationOutcome::Ended if is_current => reply(host, script, result),
        // The new leader may defer it again.
        SpeculationOutcome::Lost => host.send(&invocation, script.group, script.target),
        SpeculationOutcome::Ended | SpeculationOutcome::Writes => {
            let args = as_a_whole(&invocation.args);
            let invocation = invocation.with_args(args.as_args());
            host.send(&invocation, script.group, script.target);
        }
    }
}

fn reply(host: &mut impl ScriptHost, script: &Forwarded, result: SpeculativeRun) {
    let (io, args) = (&mut host.cx_mut().io, script.args.as_args());
    if let Some(tally) = &result.tally {
        io.add_tally(tally);
    }
    tally::give_back_slow(result.slow);
    io.took(result.took_ns);
    let nanos = io.count_timed(script.command, script.database, &result.reply, 1);
    io.note_duration(script.command, &args, nanos, &script.target);
    answer_after(host, script.target, result.reply, (Vec::new(), result.said));
    host.cx_mut().flush_wanted = true;
}

/// Runs a slow script that names no key, on empty databases and by the wall clock.
pub(crate) fn start_keyless<H: ScriptHost>(host: &mut H, invocation: &Invocation, target: ReplyTo) {
    let (mut empty, now) = (empty_databases(host.cx(), None), host.cx().wall());
    empty.set_scope(Some(Arc::new(|_| false)));
    let limit = host.cx().io.reply_limits.of_transaction(0);
    let run =
        move |call: &Call, busy| try_out(call, SpeculationData::Nowhere(&mut empty), busy, limit);
    speculate(
        host,
        Forwarded::new(invocation, GroupId(0), target),
        now,
        run,
        reply,
    );
}

/// Runs the slow script of a transaction, which works on copies. Returns a result only on failure.
pub(crate) fn start_in_transaction<H: ScriptHost>(
    host: &H,
    number: u32,
    work: Box<Work>,
) -> Option<Worked> {
    let (shared, worker) = (host.cx().shared.clone(), host.cx().number);
    let spawned = spawn(
        host.cx(),
        Entered::offloaded(&work.script()?),
        move |busy| {
            let worked = work.run(Some(busy));
            shared.task_as(worker, move |host: &mut H| {
                driver::on_worked(host, number, worked)
            });
        },
    );
    spawned.err().map(|error| Worked::Ran(Err(error)))
}

/// The task for a SCRIPT KILL or FUNCTION KILL that found nothing here, if there are other nodes to ask.
#[cold]
pub(crate) fn kill_task(cx: &Context, call: &Invocation) -> Option<Pending> {
    let has_others = cx.shared.topology.current().nodes.len() > 1;
    let functions = call.command.full_name == "function|kill";
    (has_others && !call.caller.is_cluster)
        .then_some(Pending::Scripts(ScriptTask::Kill { functions }))
}

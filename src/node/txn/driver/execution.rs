//! Runs a transaction's command on the values of its keys, here or on another thread, and hands the result to its coordinator.

use ringfort_cluster::timers;
use ringfort_commands::scripting::supervised::answers::{answering_node, set_answering_node};
use ringfort_commands::tally;

use super::{on_worked, RunningTransaction, FREE_KEY_COST_BYTES, UNREADABLE};
use crate::capability::Capability;
use crate::multikey::scratch;
use crate::os::region::free;
use crate::txn::coordinator::{CoordinatorAction, Protocol, Step};
use crate::txn::offload::{is_heavy, Work, Worked};
use crate::txn::request::TransactionRequest;
use crate::txn::run_locked::{execute_locked, lock_more};
use crate::txn::{timing, TxnHost};

/// Runs the command, now that all its values have arrived.
pub(super) fn execute(
    host: &mut impl TxnHost,
    number: u32,
    running: &mut RunningTransaction,
    request: &mut TransactionRequest,
) -> Vec<Step> {
    // Its effects are assigned to groups by the current map.
    let (map, coordinator) = (&host.cx().reader.map, &mut running.coordinator);
    let version = std::mem::replace(&mut coordinator.map_version, map.version());
    let mut groups = coordinator.participants.iter().map(|it| it.group);
    if !groups.all(|group| map.is_unchanged_since(group, version)) {
        return coordinator.give_up(CoordinatorAction::Retry);
    }
    let replies = running.coordinator.take_values();
    running.inputs.encoded.extend(replies);
    if !is_heavy(request, &running.inputs, running.listed.len()) {
        if let Some(steps) = execute_locked(host, running, request) {
            return steps;
        }
    }
    match running.coordinator.protocol {
        // Too much work to risk on keys that may change meanwhile.
        Protocol::Optimistic => return running.coordinator.give_up(CoordinatorAction::Retry),
        _ if request.is_packed_batch() && request.runs_scripts => {
            return running.coordinator.give_up(CoordinatorAction::OneByOne);
        }
        _ => running.coordinator.protocol = Protocol::TwoPhase,
    }
    let cx = host.cx_mut();
    let new = || {
        Box::new(Work::new(
            request,
            scratch::load(cx, request.only_database, Vec::new(), cx.wall()),
            cx.reader.map.clone(),
        ))
    };
    let mut work = running.work.take().unwrap_or_else(new);
    work.add(std::mem::take(&mut running.inputs), cx.wall());
    (work.event_filter, work.seed) = (cx.events, cx.rng.next_u64());
    work.reply_limits = cx.io.reply_limits;
    work.held_reads = (cx.has(Capability::HELD_READS)).then(|| cx.io.held_reads.clone());
    if let Some(totals) = &running.coordinator.key_totals {
        work.set_uncopied(totals.clone(), running.uncopied_names(request));
    }
    work.pages = running.pages(cx);
    running.renews_in = (running.renews_in).min(timers::cycles(timers::LONG_COMMAND));
    let worked = start(host, number, work);
    worked.map_or_else(Vec::new, |it| take_worked(host, running, request, it))
}

/// Runs `work` and returns its result, or hands it to another thread, which calls [`on_worked`].
pub(super) fn start<H: TxnHost>(host: &mut H, number: u32, work: Box<Work>) -> Option<Worked> {
    if work.script().is_some() {
        return host.start_slow_script(number, work);
    }
    if work.is_light() {
        return Some(work.run(None));
    }
    let (shared, worker) = (host.cx().shared.clone(), host.cx().number);
    let logged_from_ns = host.cx().io.slow.logged_from_ns();
    let node = answering_node();
    host.transactions().pool().submit(Box::new(move || {
        set_answering_node(node);
        tally::keep_slower_than(logged_from_ns);
        let worked = work.run(None);
        shared.task_as(worker, move |host: &mut H| on_worked(host, number, worked));
    }));
    None
}

pub(super) fn take_worked(
    host: &mut impl TxnHost,
    running: &mut RunningTransaction,
    request: &mut TransactionRequest,
    worked: Worked,
) -> Vec<Step> {
    match worked {
        Worked::NeedsExtra(work, extra) => {
            running.work = Some(work);
            running.coordinator.lock_extra(extra)
        }
        Worked::Ran(ran) => {
            if let Ok(ran) = &ran {
                timing::count_work(&mut host.cx_mut().io, request, ran);
            }
            running.executed(request, ran.map(|ran| (ran.outcome, ran.effects)))
        }
        Worked::Pauses(ran, inputs) => {
            running.inputs = inputs;
            take_worked(host, running, request, Worked::Ran(Ok(ran)))
        }
        Worked::Wants(wanted, inputs) => {
            let (transactions, cx) = host.transactions_and_cx();
            running.inputs = inputs;
            let steps = lock_more(transactions, cx, running, request, &wanted);
            let bytes = wanted.len() * FREE_KEY_COST_BYTES;
            free(wanted, bytes);
            steps
        }
        Worked::Unreadable => running.fail(UNREADABLE.to_vec()),
    }
}

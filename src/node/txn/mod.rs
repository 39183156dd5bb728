//! Transactions: MULTI/EXEC, and atomic commit for commands whose keys are on several workers or
//! nodes.
//!
//! A client's request passes through `pipeline`, which asks its connection's sequencer, `runs`, `contention`,
//! which may send it to another node, and `batches`, where it joins others on the same keys.
//! `coordinator` is the protocol, as a pure state machine. [`driver`] runs the coordinators of a
//! worker and sends their steps to the groups like any other command, so a step finds the leader
//! wherever it is. `steps` is the participant's side, and `orphans` completes the transactions
//! of coordinators that have died.

pub(crate) mod batches;
pub(crate) mod contention;
mod coordinator;
pub mod driver;
mod exec_in_turn;
pub mod exec_messages;
mod exec_plan;
pub(crate) mod large_exec;
mod local_copy;
pub mod multi;
pub mod offload;
pub(crate) mod orphans;
pub mod pause;
pub(crate) mod pipeline;
mod plan;
mod power_cuts;
pub(crate) mod request;
mod run_locked;
pub(crate) mod runs;
mod stalls;
pub(crate) mod steps;
#[cfg(test)]
pub(crate) mod tests;
mod timing;

use ringfort_cluster::GroupId;

use crate::batched_reads::runs::Attempt;
use crate::context::Context;
use crate::memory::eviction::driver::Fullness;
use crate::multikey::cost::has_many_keys;
use crate::multikey::MultiKeyHost;
use crate::reply::io::Forwarded;
use crate::reply::sequencer::Queue;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::plan::Plan;
use crate::request::target::{ConnKey, ReplyTo};
use driver::Transactions;
use offload::{Work, Worked};
use request::TransactionRequest;

/// What transactions need from the worker.
pub trait TxnHost: MultiKeyHost {
    fn transactions_and_cx(&mut self) -> (&mut Transactions, &mut Context);

    #[inline]
    fn transactions(&mut self) -> &mut Transactions {
        self.transactions_and_cx().0
    }

    /// Runs the slow script of a transaction on its own thread. Returns a result only on failure.
    fn start_slow_script(&self, number: u32, work: Box<Work>) -> Option<Worked>;

    /// Whether a command for a group of this worker may run here instead of being forwarded.
    fn runs_here(&self, invocation: &Invocation, place: usize, group: GroupId) -> bool;

    /// Adds a command to the turn of a group that is led here, without checking its locks.
    fn join_turn(&mut self, invocation: &Invocation, place: usize, target: ReplyTo);

    /// What refuses the writes that need memory.
    fn fullness(&mut self) -> Fullness;

    /// Tells the log that such a write is about to run.
    fn expect_growth(&mut self);

    /// Sends commands that were accepted here, but have not run, to their group's next leader.
    fn take_back(&mut self, commands: Vec<Forwarded>);

    /// Carries out the plan of a client's command now. It must not be `Node`, `Script` or `Blocking`.
    fn execute(&mut self, call: &ClientCall, plan: Plan);

    /// See [`crate::batched_reads::runs::start`].
    fn read_at_replicas(&mut self, conn: ConnKey, queue: &mut Queue, count: usize) -> Attempt;

    /// The groups at which a command would probably have to wait for a leader.
    fn unreachable_groups(&mut self) -> Vec<GroupId>;
}

/// Runs a command as a transaction, outside of any pipeline. The connection's next command waits.
pub(crate) fn transact(host: &mut impl TxnHost, invocation: &Invocation, target: ReplyTo) {
    if has_many_keys(invocation) {
        return large_exec::transact_many_keys(host, invocation, target);
    }
    host.cx_mut().io.hold_next(&target);
    let request = TransactionRequest::new(host.cx(), invocation, target);
    batches::add(host, vec![request]);
}

/// Delivers the participants' replies and releases the commands whose keys were unlocked. Called at
/// the end of each turn. Returns false if there was nothing to do.
#[inline]
pub(crate) fn end_turn(host: &mut impl TxnHost) -> bool {
    let (transactions, cx) = host.transactions_and_cx();
    if cx.io.queues.step_replies.is_empty() && !cx.io.has_deferred() && transactions.is_idle() {
        return false;
    }
    // This turn is already ending: new commands belong to the next one.
    host.within_turn(|host| {
        local_copy::resume(host);
        deliver_replies(host);
        steps::release_unlocked(host);
        runs::answer_all(host.cx_mut());
    });
    let (transactions, cx) = host.transactions_and_cx();
    cx.flush_wanted |= !cx.io.queues.step_replies.is_empty()
        || transactions.batches.next_due(0, cx.monotonic()).is_some()
        || cx.io.has_due();
    true
}

fn deliver_replies(host: &mut impl TxnHost) {
    while !host.cx().io.queues.step_replies.is_empty() {
        for (number, step) in std::mem::take(&mut host.cx_mut().io.queues.slow_steps) {
            let (transactions, cx) = host.transactions_and_cx();
            let running = transactions.running.get_mut(&number);
            match running.and_then(|running| running.request.as_mut()) {
                Some(request) => timing::add_step(&mut cx.io, request, step),
                // The client already has its reply.
                None => cx.io.slow.note_latency(&step),
            }
        }
        // Planning a transaction over many keys takes as long as running it.
        let now = host.cx().monotonic();
        host.cx_mut().execution.begin(now, None);
        for step in std::mem::take(&mut host.cx_mut().io.queues.step_replies) {
            driver::on_reply(host, step.number, step.part, &step.reply, step.values);
        }
        host.cx_mut().execution.end();
    }
}

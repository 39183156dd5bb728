//! Runs the coordinators of one worker: sends their steps, executes their commands, retries them,
//! and replies to their clients.

mod execution;
mod sending;
mod verdict;

use crate::group::locks::RemoteCaller;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::mem::take;
use std::sync::Arc;

use ringfort_cluster::{timers, GroupId, MapVersion, Monotonic};
use ringfort_commands::internal::sessions::Receipts;
use ringfort_commands::internal::two_phase::Effects;
use ringfort_commands::scripting::{KeyPredictor, Said};
use ringfort_commands::steps::StepKind;
use ringfort_commands::transactions::confined::{NO_ROOM, UNDONE};
use ringfort_commands::transactions::on_copies::Pages;
use ringfort_commands::CommandError;
use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_store::TransactionId;

use super::batches::Batches;
use super::contention::Contention;
use super::coordinator::{Coordinator, CoordinatorAction, Protection, Step};
use super::local_copy::LocalCopies;
use super::offload::{Inputs, Work, Worked};
use super::orphans::Orphans;
use super::pause::{Paused, UNFINISHED};
use super::power_cuts::Syncs;
use super::request::{Claim, TransactionRequest};
use super::run_locked::take_listed;
use super::steps::{release_locks_of, LargeStep};
use super::{plan, timing, TxnHost};
use crate::capability::Capability;
use crate::context::Context;
use crate::forward::misrouted::{is_stranded_script, MISROUTED, SPLIT_APART};
use crate::multikey::gathered::{named_keys, AssumedRun, GatheredOutcome, Notifications};
use crate::multikey::scan::pages::ListedPages;
use crate::notify::catch_up::{owe, Debt};
use crate::notify::{commit_messages, events};
use crate::os::pool::ThreadPool;
use crate::os::reached;
use crate::os::region::free;
use crate::reply::io::Gathered;
use crate::request::identity::SKIPPED;
use crate::request::target::Waiter;
use execution::{execute, take_worked};
use sending::send_steps;
pub(super) use sending::{renew_locks, send_forgets};
use verdict::{after_abort, fail_members, is_unknown, respond};

/// Attempts that may fail for another reason than a conflict before the client gets TRYAGAIN: in
/// all, and once the time that a command waits for a leader is over.
const ATTEMPTS_MAX: u32 = 64;
const LATE_ATTEMPTS_MAX: u32 = 8;
/// A retry waits for the group of its conflict, so only a bug leads to more conflicts than groups.
const CONFLICTS_MAX: u32 = ringfort_cluster::SLOTS as u32;
/// The cost of freeing one key, in bytes of a large value.
const FREE_KEY_COST_BYTES: usize = 100;

pub(super) const UNREADABLE: &[u8] =
    b"-ERR cannot decode a reply from another node; check that all nodes run the same version\r\n";
const TOO_OFTEN: &[u8] = b"-TRYAGAIN the transaction was aborted repeatedly by leader changes; the command was not applied\r\n";

/// Threads per worker: with several, a job of milliseconds rarely waits for one of seconds.
pub(super) const THREADS_MAX: usize = 4;

/// The transaction state of one worker.
#[derive(Default)]
pub struct Transactions {
    /// The transactions that it coordinates, by number.
    pub(super) running: BTreeMap<u32, RunningTransaction>,
    /// Each attempt gets a new number, so that a late reply cannot reach the wrong one.
    pub(super) last_number: u32,
    pub(super) contention: Contention,
    pub(crate) batches: Batches,
    pub(super) copies: LocalCopies,
    /// Predicts the undeclared keys of scripts.
    pub(crate) predictor: KeyPredictor,
    pub(super) orphans: Orphans,
    /// By transaction number and participant.
    pub(super) unreleased: BTreeMap<(u32, u16), Unreleased>,
    pub(super) syncs: Syncs,
    /// By group, the steps that drop commit records. They wait to share another step's log entry.
    pub(super) forgets: BTreeMap<GroupId, Vec<OwnedArgs>>,
    /// The places of its groups that have a lock table.
    pub(super) locked: Vec<usize>,
    pool: std::sync::OnceLock<ThreadPool>,
    pub(super) large_steps: VecDeque<LargeStep>,
    /// How often a command has run on locked values.
    #[cfg(test)]
    pub(super) runs: u32,
}

impl Transactions {
    /// Drops what it knows of other groups.
    pub(crate) fn retain_groups(&mut self, keeps: &impl Fn(GroupId) -> bool) {
        self.contention.fences.retain(|group, _| keeps(*group));
        self.copies.missed.retain(|group, _| keeps(*group));
    }

    /// See [`release_locks_of`].
    pub(crate) fn release_locks_of(&self, cx: &mut Context, owner: RemoteCaller) {
        release_locks_of(cx, &self.locked, owner);
    }

    /// Whether nothing waits for the end of a turn.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.locked.is_empty() && self.copies.is_empty() && self.batches.is_empty()
    }

    /// Whether it coordinates nothing.
    #[cfg(feature = "testing")]
    pub(crate) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.batches.is_empty() && self.unreleased.is_empty()
    }

    /// The queue needs no bound of its own: a connection has at most one such job in flight.
    pub(crate) fn pool(&self) -> &ThreadPool {
        let start = || ThreadPool::fifo("ringfort-txn", THREADS_MAX, usize::MAX);
        self.pool.get_or_init(start)
    }

    /// Bytes of the arguments, values and effects of the running transactions. Values that are
    /// shared with their group do not count.
    pub(crate) fn held_bytes(&self) -> usize {
        let bytes = |running: &RunningTransaction| {
            let args = running.request.iter().map(|it| it.payload_bytes());
            let participants = running.coordinator.participants.iter();
            let steps = participants.map(|it| it.values.len() + it.effects.payload_bytes());
            args.chain(steps).sum::<usize>() + running.inputs.held_bytes()
        };
        self.running.values().map(bytes).sum()
    }
}

/// An aborted transaction whose RF.LOCK is still on its way. Its RF.RELEASE may fail or arrive first, so it is repeated after each reply.
pub(super) struct Unreleased {
    pub id: TransactionId,
    pub group: GroupId,
    /// Those of the two steps that are missing.
    pub replies: u8,
}

/// One attempt of a transaction.
pub(super) struct RunningTransaction {
    pub coordinator: Coordinator,
    /// None once the client has its reply, and for an orphan.
    pub request: Option<TransactionRequest>,
    /// The keys for which batches wait, until it no longer blocks them.
    claims: Vec<Claim>,
    pub began: Monotonic,
    commit_sent_at: Monotonic,
    /// The cycles until its locks are renewed.
    renews_in: u32,
    /// The values of its keys, until the command has run for the last time.
    pub inputs: Inputs,
    /// The databases and names of the keys that were listed for its EXEC. Several patterns can repeat one.
    pub listed: Vec<(u16, Vec<u8>)>,
    /// The command, while extra keys are being locked for it.
    work: Option<Box<Work>>,
    /// A run of its scripts that assumed the keys now being locked to be missing, and the number of
    /// values that it had.
    pub assumed: Option<(Box<AssumedRun>, usize)>,
    /// The keys that its scripts derive from list elements have been predicted.
    pub has_predicted: bool,
    /// The large values of its effects, by group. Groups of this process take them without a copy.
    outputs: BTreeMap<GroupId, Vec<Gathered>>,
    /// What is reported after the commit.
    pub notifications: Notifications,
    debt: Option<Debt>,
    pub paused: Option<Paused>,
}

pub(super) fn new_id(cx: &mut Context) -> TransactionId {
    let (low, high) = (u128::from(cx.rng.next_u64()), u128::from(cx.rng.next_u64()));
    TransactionId::new(high << 64 | low, cx.shared.topology.epoch().0)
}

/// Starts an attempt.
pub(super) fn begin(host: &mut impl TxnHost, mut request: TransactionRequest) {
    let (transactions, cx) = host.transactions_and_cx();
    // The id comes first: a group that restarts after the next check refuses its epoch.
    let id = new_id(cx);
    let is_outdated = |it: &TransactionRequest| it.has_lost_its_replica(cx);
    if request.callers().iter().any(is_outdated) {
        return fail_members(request, SKIPPED.to_vec(), is_outdated).carry_out(host);
    }
    let has_left = |group: &GroupId| {
        let has_split = !cx.reader.map.is_unchanged_since(*group, MapVersion::ZERO);
        has_split && (named_keys(&request.invocation()).iter()).all(|it| cx.group_of(it) != *group)
    };
    if request.sealed_at(cx).as_ref().is_some_and(has_left) {
        // The group that would record its delegated writes has lost their keys in a split.
        let is_delegated = |it: &TransactionRequest| it.seal_tag().is_some();
        return fail_members(request, SKIPPED.to_vec(), is_delegated).carry_out(host);
    }
    let is_stranded =
        |it: &TransactionRequest| is_stranded_script(cx, &it.invocation(), &it.target);
    // Only the node that has delegated a script knows for which map it was prepared. An exclusive
    // transaction cannot choose the group that would record its reply.
    let is_returned = |it: &TransactionRequest| {
        (it.is_exclusive || is_stranded(it)) && matches!(it.target.waiter, Waiter::Remote { .. })
    };
    if request.callers().iter().any(is_returned) {
        return fail_members(request, MISROUTED.to_vec(), is_returned).carry_out(host);
    }
    if request.callers().iter().any(is_stranded) {
        let reply = format!("-{SPLIT_APART}\r\n").into_bytes();
        return fail_members(request, reply, is_stranded).carry_out(host);
    }
    transactions.contention.attempts += 1;
    let (coordinator, steps) = plan::start(transactions, cx, id, &mut request);
    run(host, coordinator, Some(request), steps);
}

/// Registers a coordinator and sends its first steps.
pub(super) fn run(
    host: &mut impl TxnHost,
    mut coordinator: Coordinator,
    request: Option<TransactionRequest>,
    steps: Vec<Step>,
) {
    let (transactions, cx) = host.transactions_and_cx();
    coordinator.may_log_messages = cx.has(Capability::MESSAGES_IN_COMMITS);
    coordinator.event_kinds = cx.io.event_kinds;
    let number = transactions.last_number.wrapping_add(1);
    transactions.last_number = number;
    let claims = request
        .as_ref()
        .map_or_else(Vec::new, |it| it.claims.clone());
    transactions.batches.claim(&claims, cx.monotonic());
    let running = RunningTransaction {
        coordinator,
        request,
        claims,
        began: cx.monotonic(),
        commit_sent_at: Monotonic(0),
        renews_in: timers::cycles(timers::LOCK_RENEWAL),
        inputs: Inputs::default(),
        listed: Vec::new(),
        work: None,
        assumed: None,
        has_predicted: false,
        outputs: BTreeMap::new(),
        notifications: Notifications::default(),
        debt: None,
        paused: None,
    };
    transactions.running.insert(number, running);
    advance(host, number, steps);
}

/// Delivers a participant's reply. A group of this process returns locked values in `values`.
pub(super) fn on_reply(
    host: &mut impl TxnHost,
    number: u32,
    participant: u16,
    reply: &[u8],
    values: Vec<Gathered>,
) {
    if let Some(running) = host.transactions().running.get_mut(&number) {
        running.inputs.local.push(values);
        let steps = running.coordinator.on_reply(participant.into(), reply);
        advance(host, number, steps);
    } else if let Some(mut it) = (host.transactions().unreleased).remove(&(number, participant)) {
        sending::send_without_reply(host, it.group, StepKind::Release.args(it.id, &[]));
        it.replies -= 1;
        let waits = (it.replies > 0).then_some(((number, participant), it));
        host.transactions().unreleased.extend(waits);
    }
}

/// Delivers the result of work that another thread has done.
pub(crate) fn on_worked(host: &mut impl TxnHost, number: u32, worked: Worked) {
    let steps = with_request(host, number, |host, running, request| {
        take_worked(host, running, request, worked)
    });
    advance(host, number, steps);
}

/// Sends steps and performs the coordinator's actions, until it waits for replies or is over.
pub(super) fn advance(host: &mut impl TxnHost, number: u32, mut steps: Vec<Step>) {
    loop {
        if let Some(messages) = due_messages(host, number) {
            return commit_messages::publish(host, &messages, move |it| advance(it, number, steps));
        }
        send_steps(host, number, take(&mut steps));
        let transactions = host.transactions();
        let all = &mut transactions.running;
        let Some(running) = all.get_mut(&number) else {
            return;
        };
        if !running.coordinator.blocks_others() {
            transactions.batches.release(&take(&mut running.claims));
        } else if let Some(group) = running.coordinator.sealing_group() {
            // The next batch on a hot key then overlaps with this one's last round.
            let free: Vec<Claim>;
            (free, running.claims) = running.claims.iter().partition(|it| it.group == group);
            transactions.batches.release(&free);
        }
        match running.coordinator.take_action() {
            Some(CoordinatorAction::Execute) => {
                steps = with_request(host, number, |host, running, request| {
                    execute(host, number, running, request)
                });
            }
            Some(CoordinatorAction::Listed) => steps = with_request(host, number, take_listed),
            Some(CoordinatorAction::Pause) => {
                let target = running
                    .request
                    .as_ref()
                    .expect("it has no reply yet")
                    .target;
                return host.cx_mut().io.complete(target, UNFINISHED);
            }
            Some(CoordinatorAction::Seal) => {
                let request = running.request.as_ref().expect("it has no reply yet");
                let receipts = request.receipts(running.coordinator.reply());
                steps = running.coordinator.seal(Receipts(&receipts));
            }
            Some(CoordinatorAction::Committed(reply))
                if running.request.as_ref().is_some_and(|it| it.is_confined) =>
            {
                let request = all.remove(&number).and_then(|it| it.request);
                return end_confined(host, request.expect("it has no reply yet"), &reply);
            }
            Some(CoordinatorAction::Committed(reply)) => {
                let notifications = take(&mut running.notifications);
                running.debt = None;
                if let Some(request) = running.request.take() {
                    if running.coordinator.participants.len() > 1 {
                        let count = request.callers().len() as u64;
                        host.cx().io.stats.transactions.add(count);
                    }
                    timing::count_blind_write(&host.cx().io, &request);
                    host.record_reads(notifications.reads, true);
                    host.cx_mut().io.note_events(notifications.events);
                    respond(host, request, &reply);
                }
            }
            Some(action) => {
                // A transaction whose replies are lost still has to be finished.
                let Some(request) = running.request.take() else {
                    continue;
                };
                let (transactions, cx) = host.transactions_and_cx();
                let running = transactions
                    .running
                    .get_mut(&number)
                    .expect("it is running");
                let is_lost = running.coordinator.publishes() && is_unknown(cx, running, &action);
                let lost = is_lost.then(|| running.coordinator.give_up_messages());
                let verdict =
                    after_abort(cx, &mut transactions.contention, running, request, action);
                if running.coordinator.is_over() {
                    transactions.running.remove(&number);
                }
                if let Some(messages) = lost {
                    commit_messages::report_lost(host, messages.as_deref());
                }
                return verdict.carry_out(host);
            }
            None if running.coordinator.is_over() => return drop(all.remove(&number)),
            None => return,
        }
    }
}

/// Takes what a transaction has to publish now. Until then, that is a debt.
fn due_messages(host: &mut impl TxnHost, number: u32) -> Option<Vec<Said>> {
    let running = host.transactions().running.get(&number);
    running.filter(|it| it.coordinator.publishes())?;
    let debt = owe(host);
    let running = host.transactions().running.get_mut(&number)?;
    running.debt.get_or_insert(debt);
    running.coordinator.take_messages()
}

/// Handles the reply to an RF.EXECCONFINED.
fn end_confined(host: &mut impl TxnHost, mut request: TransactionRequest, reply: &[u8]) {
    let is_undone = reply == UNDONE;
    reached("confined scripts undone", usize::from(is_undone));
    reached("confined scripts run", usize::from(reply.starts_with(b"*")));
    for call in request.scripts().filter(|_| is_undone) {
        host.transactions().predictor.has_left_group(&call);
    }
    if is_undone || reply == NO_ROOM {
        request.needs_locks = true;
        return begin(host, request);
    }
    let is_wrapped = request.command.command.keys_within.is_none();
    let own = reply.strip_prefix(b"*1\r\n").filter(|_| is_wrapped);
    respond(host, request, own.unwrap_or(reply));
}

/// Takes a transaction out of the table while `act` needs both it and the host.
pub(super) fn with_request<H: TxnHost>(
    host: &mut H,
    number: u32,
    act: impl FnOnce(&mut H, &mut RunningTransaction, &mut TransactionRequest) -> Vec<Step>,
) -> Vec<Step> {
    let Some(mut running) = host.transactions().running.remove(&number) else {
        return Vec::new();
    };
    let mut request = running.request.take();
    let steps = request.as_mut().map(|it| act(host, &mut running, it));
    running.request = request;
    host.transactions().running.insert(number, running);
    steps.unwrap_or_default()
}

impl RunningTransaction {
    /// The listed keys that are not fetched, each once.
    pub fn uncopied_names(&self, request: &TransactionRequest) -> Vec<(u16, Vec<u8>)> {
        let mut seen = HashSet::with_capacity(self.listed.len());
        let is_uncopied = |it: &&(u16, Vec<u8>)| request.keys.binary_search(&it.1).is_err();
        let names = self.listed.iter().filter(is_uncopied);
        names.filter(|it| seen.insert(*it)).cloned().collect()
    }

    /// The pages of its calls of SCAN, if it has any.
    pub fn pages(&self, cx: &Context) -> Option<Arc<dyn Pages>> {
        let pages = Some(self.coordinator.pages()).filter(|it| !it.is_empty())?;
        let (pages, map) = (pages.to_vec(), cx.reader.map.clone());
        Some(Arc::new(ListedPages { pages, map }))
    }

    pub fn drop_values(&mut self) {
        let inputs = take(&mut self.inputs);
        let count: usize = inputs.local.iter().map(Vec::len).sum();
        self.assumed = None;
        free(inputs, count * FREE_KEY_COST_BYTES);
    }

    pub fn fail(&mut self, reply: Vec<u8>) -> Vec<Step> {
        self.coordinator.give_up(CoordinatorAction::Failed(reply))
    }

    /// Prepares the effects of the command that has run, or aborts.
    pub fn executed(
        &mut self,
        request: &TransactionRequest,
        result: Result<(GatheredOutcome, Vec<(GroupId, Effects)>), CommandError>,
    ) -> Vec<Step> {
        match result {
            Ok(ran) if !ran.0.views.is_empty() => {
                self.paused = Some(Box::new(ran));
                self.coordinator.pause()
            }
            Ok((outcome, effects)) => {
                self.notifications = outcome.notifications;
                let it = &mut self.notifications;
                // The key misses of a read need no commit.
                if !effects.is_empty() || !it.messages.is_empty() {
                    let (events, messages) = (take(&mut it.events), take(&mut it.messages));
                    self.coordinator.messages =
                        events::in_order(self.coordinator.event_kinds, events, messages);
                }
                if outcome.has_lost_commands {
                    self.coordinator.protection = Protection::Syncs;
                }
                for (group, value) in outcome.values {
                    self.outputs.entry(group).or_default().push(value);
                }
                self.coordinator.executed(outcome.reply, effects)
            }
            Err(error) => {
                let mut reply = Vec::new();
                error.write(&mut Reply::new(&mut reply, request.target.proto));
                // The error holds only if the keys were as the command has seen them.
                self.coordinator.executed(reply, Vec::new())
            }
        }
    }
}

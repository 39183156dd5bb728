//! Runs the coordinators of one worker: sends their steps, executes their commands, retries them,
//! and replies to their clients.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use ringfort_cluster::{timers, GroupId, MapVersion, Monotonic};
use ringfort_commands::internal::exclusive::{listed_database, DatabaseWrite};
use ringfort_commands::internal::sessions::Receipts;
use ringfort_commands::internal::two_phase::Effects;
use ringfort_commands::scripting::supervised::answers::{answering_node, set_answering_node};
use ringfort_commands::scripting::KeyPredictor;
use ringfort_commands::transactions::confined::{NO_ROOM, UNDONE};
use ringfort_commands::transactions::on_copies::Pages;
use ringfort_commands::{tally, CommandError};
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_store::TransactionId;

use super::batches::Batches;
use super::contention::Contention;
use super::coordinator::{Coordinator, CoordinatorAction, Protocol, Step, COPY, UNKNOWN};
use super::local_copy::{self, LocalCopies};
use super::offload::{is_heavy, Inputs, Work, Worked};
use super::orphans::Orphans;
use super::pause::{Paused, UNFINISHED};
use super::request::{Claim, TransactionRequest};
use super::run_locked::{execute_locked, lock_more, take_listed};
use super::steps::LargeStep;
use super::{plan, steps, timing, TxnHost};
use crate::capability::Capability;
use crate::context::Context;
use crate::forward::misrouted::{is_stranded_script, MISROUTED, SPLIT_APART};
use crate::multikey::gather::TOO_MANY_KEYS;
use crate::multikey::gathered::{named_keys, AssumedRun, GatheredOutcome, Notifications};
use crate::multikey::scan::pages::ListedPages;
use crate::multikey::scratch::empty_databases;
use crate::os::pool::ThreadPool;
use crate::os::reached;
use crate::os::region::free;
use crate::reply::io::{Forwarded, Gathered};
use crate::request::identity::{IN_DOUBT, SKIPPED};
use crate::request::line::CommandLine;
use crate::request::target::{ReplyTo, Waiter};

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

    /// Whether nothing waits for the end of a turn.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.locked.is_empty() && self.copies.is_empty() && self.batches.is_empty()
    }

    /// Whether it coordinates nothing.
    #[cfg(feature = "testing")]
    pub(crate) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.batches.is_empty()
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

/// One attempt of a transaction.
pub(super) struct RunningTransaction {
    pub coordinator: Coordinator,
    /// None once the client has its reply, and for an orphan.
    pub request: Option<TransactionRequest>,
    /// The keys for which batches wait, until it no longer blocks them.
    claims: Vec<Claim>,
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
    /// The events and messages to publish after the commit.
    pub notifications: Notifications,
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
    if request.has_found_too_many(cx) {
        return respond(host, request, format!("-{TOO_MANY_KEYS}\r\n").as_bytes());
    }
    let (coordinator, steps) = plan::start(transactions, cx, id, &mut request);
    run(host, coordinator, Some(request), steps);
}

/// Registers a coordinator and sends its first steps.
pub(super) fn run(
    host: &mut impl TxnHost,
    coordinator: Coordinator,
    request: Option<TransactionRequest>,
    steps: Vec<Step>,
) {
    let (transactions, cx) = host.transactions_and_cx();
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
        commit_sent_at: Monotonic(0),
        renews_in: timers::cycles(timers::LOCK_RENEWAL),
        inputs: Inputs::default(),
        listed: Vec::new(),
        work: None,
        assumed: None,
        has_predicted: false,
        outputs: BTreeMap::new(),
        notifications: Notifications::default(),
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
        send_steps(host, number, std::mem::take(&mut steps));
        let transactions = host.transactions();
        let all = &mut transactions.running;
        let Some(running) = all.get_mut(&number) else {
            return;
        };
        if !running.coordinator.blocks_others() {
            transactions
                .batches
                .release(&std::mem::take(&mut running.claims));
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
                let notifications = std::mem::take(&mut running.notifications);
                if let Some(request) = running.request.take() {
                    if running.coordinator.participants.len() > 1 {
                        let count = request.callers().len() as u64;
                        host.cx().io.stats.transactions.add(count);
                    }
                    timing::count_blind_write(&host.cx().io, &request);
                    host.record_reads(notifications.reads, true);
                    note_flushes(host.cx_mut(), &request, notifications.flushes);
                    respond(host, request, &reply);
                    host.cx_mut().io.note_events(notifications.events);
                    host.publish_script_messages(notifications.messages);
                }
            }
            Some(action) => {
                // A transaction whose replies are lost still has to be finished.
                let Some(request) = running.request.take() else {
                    continue;
                };
                let (transactions, cx) = host.transactions_and_cx();
                let running = &transactions.running[&number];
                let verdict =
                    after_abort(cx, &mut transactions.contention, running, request, action);
                if running.coordinator.is_over() {
                    transactions.running.remove(&number);
                }
                return verdict.carry_out(host);
            }
            None if running.coordinator.is_over() => return drop(all.remove(&number)),
            None => return,
        }
    }
}

/// A transaction that flushes has locked all groups, so its client belongs to this worker.
fn note_flushes(cx: &mut Context, request: &TransactionRequest, flushes: Vec<DatabaseWrite>) {
    let client = request
        .target
        .waiter
        .client()
        .filter(|_| !flushes.is_empty());
    if let Some(outbox) = client.and_then(|it| cx.io.outbox_if_open(it.0)) {
        outbox.flushes = flushes;
    }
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

fn send_steps(host: &mut impl TxnHost, number: u32, steps: Vec<Step>) {
    let now = host.cx().monotonic();
    for (at, args) in steps {
        let Some(running) = host.transactions().running.get_mut(&number) else {
            return;
        };
        let name = args.as_args().at(0);
        let group = running.coordinator.participants[at].group;
        let cost = running.coordinator.cost(at, &args.as_args());
        let mut values = Vec::new();
        if name == b"RF.COMMIT" || name == b"RF.STAGE" {
            // Not for RF.SEAL: it may be a second copy.
            running.commit_sent_at = now;
        }
        if name == b"RF.COMMIT" || name == b"RF.FINISH" {
            // Only these steps apply effects.
            values = running.outputs.remove(&group).unwrap_or_default();
        } else if name == b"RF.RELEASE" {
            // Drop the shared values, so that the next writer need not copy them.
            running.drop_values();
        }
        let request = running.request.as_ref();
        let part = at as u16;
        let target = ReplyTo {
            waiter: Waiter::Transaction { number, part },
            ..request.map_or(ReplyTo::NOBODY, |request| request.target)
        };
        let forwarded = request.filter(|_| running.coordinator.is_forwarded());
        let listed = listed_database(&args.as_args());
        let database = forwarded
            .map(|request| request.database)
            .or(listed)
            .unwrap_or(0);
        let target = ReplyTo {
            worker: host.cx().number,
            ..target
        };
        if name == COPY {
            local_copy::start(host, group, args, target);
            continue;
        } else if name == b"RF.FORGET" {
            host.transactions()
                .forgets
                .entry(group)
                .or_default()
                .push(args);
            continue;
        } else if name == b"RF.FINISH" || name == b"RF.STAGE" || name == b"RF.COMMIT" {
            send_forgets(host, group);
        }
        let step = Forwarded {
            group,
            database,
            target,
            line: CommandLine::of(args),
        };
        steps::send(host, step, values, cost);
    }
}

/// Sends the RF.FORGET steps that wait for a group. If one is lost, its record becomes an orphan.
pub(super) fn send_forgets(host: &mut impl TxnHost, group: GroupId) {
    for args in host
        .transactions()
        .forgets
        .remove(&group)
        .unwrap_or_default()
    {
        send_without_reply(host, group, args);
    }
}

/// Renews the locks of the transactions that are taking long. To be called once per cycle.
pub(super) fn renew_locks(host: &mut impl TxnHost) {
    let mut steps = Vec::new();
    for running in host.transactions().running.values_mut() {
        running.renews_in -= 1;
        if running.renews_in == 0 {
            running.renews_in = timers::cycles(timers::LOCK_RENEWAL);
            steps.append(&mut running.coordinator.renewals());
        }
    }
    if host.cx().has(Capability::LOCK_RENEWALS) {
        for (group, args) in steps {
            send_without_reply(host, group, args);
        }
    }
}

fn send_without_reply(host: &mut impl TxnHost, group: GroupId, args: OwnedArgs) {
    host.hand_over(Forwarded {
        group,
        database: 0,
        target: ReplyTo::NOBODY,
        line: CommandLine::of(args),
    });
}

/// What becomes of a request whose attempt has ended without a reply.
struct Verdict {
    /// With its reply.
    failed: Option<(TransactionRequest, Vec<u8>)>,
    retried: Option<TransactionRequest>,
}

fn after_abort(
    cx: &Context,
    contention: &mut Contention,
    attempt: &RunningTransaction,
    mut request: TransactionRequest,
    action: CoordinatorAction,
) -> Verdict {
    let fail = |request, reply: &[u8]| Verdict {
        failed: Some((request, reply.to_vec())),
        retried: None,
    };
    let (now, coordinator) = (cx.monotonic(), &attempt.coordinator);
    match action {
        CoordinatorAction::Failed(reply) => {
            let failed = coordinator.participants.iter().filter(|it| it.has_failed);
            let failed: Vec<GroupId> = failed.map(|it| it.group).collect();
            return fail_members(request, reply, |it| {
                (named_keys(&it.invocation()).iter()).any(|key| failed.contains(&cx.group_of(key)))
            });
        }
        // Their senders send them again, unless they have given them up.
        CoordinatorAction::Settled => {
            return fail_members(request, SKIPPED.to_vec(), |it| it.seal_tag().is_some());
        }
        CoordinatorAction::Unknown => return fail(request, UNKNOWN),
        CoordinatorAction::RetryIfRecent
            if now.since(attempt.commit_sent_at) >= timers::OUTCOME_KNOWN =>
        {
            return fail(request, UNKNOWN);
        }
        CoordinatorAction::Watched => {
            let mut reply = Vec::new();
            Reply::new(&mut reply, request.target.proto).null_array();
            return fail(request, &reply);
        }
        CoordinatorAction::OneByOne => request = request.one_by_one(),
        // A conflict means that another write has made progress. The retry queues for its locks.
        _ if contention.note(cx, &mut request, coordinator)
            && request.conflicts < CONFLICTS_MAX =>
        {
            request.conflicts += 1;
            cx.io.stats.transaction_conflicts.add(1);
            // Extra keys must be locked in group order too, together with the others.
            request.keys.extend(coordinator.extra_keys());
            request.keys.sort_unstable();
            request.keys.dedup();
        }
        _ if request.attempt >= ATTEMPTS_MAX
            || cx.wait_clock() >= request.retry_until && request.attempt >= LATE_ATTEMPTS_MAX =>
        {
            return fail(request, TOO_OFTEN);
        }
        _ => {
            request.lacks_replica |= coordinator.lacks_replica();
            request.attempt += 1;
        }
    }
    request.needs_locks = true;
    Verdict {
        failed: None,
        retried: Some(request),
    }
}

/// Fails a request. Those members of a batch that are not hit run again.
fn fail_members(
    mut request: TransactionRequest,
    reply: Vec<u8>,
    is_hit: impl Fn(&TransactionRequest) -> bool + Copy,
) -> Verdict {
    let mut retried = None;
    if request.members.iter().any(is_hit) {
        let others;
        (request.members, others) = request.members.drain(..).partition::<Vec<_>, _>(is_hit);
        retried = (!others.is_empty()).then(|| TransactionRequest::batch(others));
    }
    let failed = Some((request, reply));
    Verdict { failed, retried }
}

impl Verdict {
    fn carry_out(self, host: &mut impl TxnHost) {
        if let Some((request, reply)) = self.failed {
            respond(host, request, &reply);
        }
        let Some(mut request) = self.retried else {
            return;
        };
        if !request.wants_listing() {
            return begin(host, request);
        }
        let (args, target) = (OwnedArgs::copy_of(&request.args.as_args()), request.target);
        host.resolve_key_listings(args, target, move |host, args| match args {
            Ok(args) => {
                request.set_args(args);
                request.note_listings(host.cx().semantics());
                begin(host, request);
            }
            Err(error) => respond(host, request, &error),
        });
    }
}

/// Replies to every client of a request, and starts the request that was queued after it.
fn respond(host: &mut impl TxnHost, mut request: TransactionRequest, reply: &[u8]) {
    let io = &mut host.cx_mut().io;
    timing::log_if_slow(io, &request);
    let next = request.take_next();
    let mut replies = ReplyReader::new(reply);
    let is_split = request.is_packed_batch() && replies.array().is_some();
    for caller in request.callers() {
        if reply == UNKNOWN && caller.seal_tag().is_some() {
            io.complete(caller.target, IN_DOUBT);
            continue;
        }
        if is_split {
            // The errors among these were counted when the commands ran.
            let own = caller.take_reply(&mut replies);
            io.complete_with(caller.target, own.unwrap_or_else(|| UNREADABLE.to_vec()));
            continue;
        }
        if let Some(error) = reply.strip_prefix(b"-").filter(|_| reply != MISROUTED) {
            io.stats.error_reply_in(request.database, error);
        }
        io.complete(caller.target, reply);
    }
    let bytes = request.payload_bytes() + request.keys.len() * FREE_KEY_COST_BYTES;
    free((request.line, request.keys), bytes);
    if let Some(next) = next {
        begin(host, next);
    }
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

/// Runs the command, now that all its values have arrived.
fn execute(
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
            empty_databases(cx, request.only_database),
            cx.reader.map.clone(),
        ))
    };
    let mut work = running.work.take().unwrap_or_else(new);
    work.add(std::mem::take(&mut running.inputs), cx.wall());
    (work.event_filter, work.seed) = (cx.events, cx.rng.next_u64());
    (work.semantics, work.reply_limits) = (cx.semantics(), cx.io.reply_limits);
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
fn start<H: TxnHost>(host: &mut H, number: u32, work: Box<Work>) -> Option<Worked> {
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

fn take_worked(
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
        let inputs = std::mem::take(&mut self.inputs);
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

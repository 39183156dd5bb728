//! Answers a transaction's clients, or decides that an aborted attempt is retried.

use ringfort_cluster::{timers, GroupId};
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{OwnedArgs, Reply};

use super::{
    begin, RunningTransaction, ATTEMPTS_MAX, CONFLICTS_MAX, FREE_KEY_COST_BYTES, LATE_ATTEMPTS_MAX,
    TOO_OFTEN, UNREADABLE,
};
use crate::context::Context;
use crate::forward::misrouted::MISROUTED;
use crate::multikey::gathered::named_keys;
use crate::os::region::free;
use crate::request::identity::{IN_DOUBT, SKIPPED};
use crate::txn::contention::Contention;
use crate::txn::coordinator::{CoordinatorAction, UNKNOWN};
use crate::txn::request::{take_reply, TransactionRequest};
use crate::txn::{timing, TxnHost};

/// What becomes of a request whose attempt has ended without a reply.
pub(super) struct Verdict {
    /// With its reply.
    pub(super) failed: Option<(TransactionRequest, Vec<u8>)>,
    pub(super) retried: Option<TransactionRequest>,
}

pub(super) fn after_abort(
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
    let coordinator = &attempt.coordinator;
    let failed = coordinator.participants.iter().filter(|it| it.has_failed);
    let failed: Vec<GroupId> = failed.map(|it| it.group).collect();
    let is_hit = |it: &TransactionRequest| {
        (named_keys(&it.invocation()).iter()).any(|key| failed.contains(&cx.group_of(key)))
    };
    match action {
        CoordinatorAction::Failed(reply) => return fail_members(request, reply, is_hit),
        // Their senders send them again, unless they have given them up.
        CoordinatorAction::Settled => {
            return fail_members(request, SKIPPED.to_vec(), |it| it.seal_tag().is_some());
        }
        _ if is_unknown(cx, attempt, &action) => return fail(request, UNKNOWN),
        CoordinatorAction::Watched => {
            let mut reply = Vec::new();
            Reply::new(&mut reply, request.target.proto).null_array();
            return fail(request, &reply);
        }
        // The runs that need a stalled group return to their connections, also those that were delegated.
        _ if !failed.is_empty() => return fail_members(request, MISROUTED.to_vec(), is_hit),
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
pub(super) fn fail_members(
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
    pub(super) fn carry_out(self, host: &mut impl TxnHost) {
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
                request.note_listings();
                begin(host, request);
            }
            Err(error) => respond(host, request, &error),
        });
    }
}

/// Replies to every client of a request, and starts the request that was queued after it.
pub(super) fn respond(host: &mut impl TxnHost, mut request: TransactionRequest, reply: &[u8]) {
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
            let own = take_reply(&caller.invocation(), &mut replies);
            io.complete_with(caller.target, own.unwrap_or(UNREADABLE.into()).into_owned());
            continue;
        }
        if let Some(error) = reply
            .strip_prefix(b"-")
            .filter(|_| reply != MISROUTED && !caller.is_run)
        {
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

/// Whether an attempt that has ended with `action` may have committed.
pub(super) fn is_unknown(
    cx: &Context,
    attempt: &RunningTransaction,
    action: &CoordinatorAction,
) -> bool {
    let is_recent = || cx.monotonic().since(attempt.commit_sent_at) < timers::OUTCOME_KNOWN;
    *action == CoordinatorAction::Unknown
        || *action == CoordinatorAction::RetryIfRecent && !is_recent()
}

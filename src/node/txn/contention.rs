//! What a worker has learned from aborted transactions: the groups' fences, and the keys that
//! transactions of other workers use too. Requests on such a hot key are sent to the leader of its
//! group (RF.DELEGATE). They meet there, and commit in batches instead of aborting each other.
//! Pipelines conflict on other keys each time, so they all meet at one leader (docs/design/order.md, "Runs that write").

use std::collections::BTreeMap;

use ringfort_cluster::{GroupId, Monotonic};
use ringfort_commands::transactions::items::can_run;
use ringfort_protocol::{Args, OwnedArgs};

use super::batches::BySlot;
use super::coordinator::Coordinator;
use super::pipeline::has_parts_within;
use super::request::{claims_of, Claim, TransactionRequest};
use super::{batches, driver, TxnHost};
use crate::capability::Capability;
use crate::context::Context;
use crate::metrics::paths::Path;
use crate::multikey::snapshot_reads;
use crate::os::reached;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// A key counts as hot for this long after a conflict. Delegated requests meet none, so the only
/// way to find out whether it still is hot is to try again.
const HOT_US: u64 = 2_000_000;
/// A key that this worker's own requests use twice within this time stays hot without that test,
/// which would abort and retry all of them.
const BUSY_US: u64 = 5_000;
/// Transactions with more keys are *wide*. They tend to overlap again, in any group, and one leader should not have to run those of all
/// nodes. So for this long after a conflict, they queue at all their groups instead of trying first.
const NARROW_KEYS_MAX: usize = 256;
const WIDE_QUEUE_US: u64 = 1_000_000;
/// On a slow network the limit is higher, because that queue takes several round trips for each node.
const NARROW_KEYS_PER_US: usize = 2;
/// Runs with more keys are pipelines, whose keys add up as those of a batch do.
const SINGLE_KEYS_MAX: usize = 8;
/// Pipelines meet if two of this many attempts conflict. Rarer conflicts cost fewer round trips than delegation.
const FREQUENT_ATTEMPTS: u64 = 8;

const INVALID: &str =
    "ERR cannot run the delegated command; check that all nodes run the same version";

#[derive(Clone, Copy, Default)]
struct HotKey {
    until: Monotonic,
    used_at: Monotonic,
}

impl HotKey {
    fn new(now: Monotonic) -> Self {
        Self {
            until: now.plus_us(HOT_US),
            used_at: Monotonic::ZERO,
        }
    }

    /// Records a request on the key. Returns whether it is still hot.
    fn on_request(&mut self, now: Monotonic) -> bool {
        let is_busy = now.since_us(std::mem::replace(&mut self.used_at, now)) < BUSY_US;
        let is_hot = now < self.until;
        if is_hot && is_busy {
            self.until = now.plus_us(HOT_US);
        }
        is_hot
    }
}

#[derive(Default)]
pub(super) struct Contention {
    /// Keys count by their slots.
    hot: BySlot<HotKey>,
    pub(super) wide_queue_until: Monotonic,
    /// Until then, all runs are delegated to one leader.
    meet_until: Monotonic,
    /// The attempts that it has coordinated, and the count up to which a further conflict of pipelines is a frequent one.
    pub(super) attempts: u64,
    frequent_until: u64,
    /// Those that are not 0, by group.
    pub(super) fences: BTreeMap<GroupId, u64>,
}

impl Contention {
    pub fn fence(&self, group: GroupId) -> u64 {
        self.fences.get(&group).copied().unwrap_or(0)
    }

    /// Whether even the first attempt of a request should wait for its locks.
    pub fn expects_conflict(&self, request: &TransactionRequest, now: Monotonic) -> bool {
        now < self.wide_queue_until && request.claims.len() > SINGLE_KEYS_MAX
    }

    /// Learns from an aborted attempt. Returns whether it has met a conflict.
    pub fn note(
        &mut self,
        cx: &Context,
        request: &mut TransactionRequest,
        attempt: &Coordinator,
    ) -> bool {
        let mut conflicts = Vec::new();
        for participant in &attempt.participants {
            if participant.fence != self.fence(participant.group) {
                self.fences.insert(participant.group, participant.fence);
            }
            conflicts.extend(participant.had_conflict.then_some(participant.group));
        }
        let mut claims = (request.claims.iter()).filter(|it| conflicts.contains(&it.group));
        let now = cx.monotonic();
        if !is_wide(cx, request) && !request.callers().iter().any(is_pipeline) {
            claims.for_each(|it| *self.hot.of(it.slot) = HotKey::new(now));
        } else if claims.next().is_some() {
            let until =
                std::mem::replace(&mut self.frequent_until, self.attempts + FREQUENT_ATTEMPTS);
            if is_wide(cx, request) {
                self.wide_queue_until = now.plus_us(WIDE_QUEUE_US);
            } else if self.attempts < until {
                self.meet_until = now.plus_us(HOT_US);
            }
        }
        request.contended.extend(&conflicts);
        !conflicts.is_empty()
    }

    /// The group whose leader should coordinate the requests, unless that is this worker.
    fn coordinator_of(
        &mut self,
        cx: &Context,
        members: &[TransactionRequest],
        unreachable: &[GroupId],
    ) -> Option<GroupId> {
        // The terms of a script on copies have the newest semantics.
        let may_leave = cx.has(Capability::ALL)
            && cx.allows(Path::Delegated)
            && cx.monotonic() >= self.wide_queue_until;
        // A slow script must be able to leave its batch, which a delegated one would not be.
        let is_whole = members.len() == 1 || !members.iter().any(|it| it.runs_scripts);
        // The delegate would not know the client's id for CLIENT TRACKING NOLOOP, nor where the commands of a run end.
        let may_delegate = |it: &TransactionRequest| {
            it.target.author == 0 && !it.follows_push && it.is_batchable && !is_wide(cx, it)
        };
        if !may_leave || !is_whole || !members.iter().all(may_delegate) {
            return None;
        }
        let claims = members.iter().flat_map(|it| it.claims.iter());
        let meets = members[0].is_run && cx.monotonic() < self.meet_until;
        let is_hot = |it: &&Claim| {
            cx.monotonic() < self.hot.get(it.slot).until
                && self.hot.of(it.slot).on_request(cx.monotonic())
        };
        let group = match meets {
            true => *(cx.reader.map.serving().iter()).find(|it| !unreachable.contains(it))?,
            false => claims.filter(is_hot).map(|it| it.group).min()?,
        };
        let is_here = cx.shared.leadership.leads(group) && cx.worker_of(group) == cx.number;
        (!is_here).then_some(group)
    }
}

fn narrow_keys_max(cx: &Context) -> usize {
    NARROW_KEYS_MAX.max(cx.shared.clock_check.round_trip_us() as usize * NARROW_KEYS_PER_US)
}

fn is_wide(cx: &Context, request: &TransactionRequest) -> bool {
    request.claims.len() > narrow_keys_max(cx)
}

fn is_pipeline(request: &TransactionRequest) -> bool {
    request.is_run && request.claims.len() > SINGLE_KEYS_MAX
}

/// Adds to a packed run a read in `group`, which has to take part in order to record the run's reply. Its connection ignores that read.
fn involve(cx: &Context, group: GroupId, database: u16, run: &mut OwnedArgs) {
    let mut names = (0u64..).map(|it| format!("RF.DELEGATE {it}"));
    let name = names.find(|it| cx.group_of(it.as_bytes()) == group);
    run.extend([
        &database.to_string(),
        "2",
        "RF.STATE",
        &name.expect("the group has slots"),
    ]);
}

/// Runs requests of one connection as one transaction, here or where they meet those of other workers.
pub(super) fn submit(
    host: &mut impl TxnHost,
    members: Vec<TransactionRequest>,
    unreachable: &[GroupId],
) {
    let (transactions, cx) = host.transactions_and_cx();
    let Some(group) = transactions
        .contention
        .coordinator_of(cx, &members, unreachable)
    else {
        return batches::add(host, members);
    };
    cx.io.stats.count_path(Path::Delegated, members.len());
    let keys: usize = members.iter().map(|it| it.claims.len()).sum();
    let delegated = || {
        (transactions.running.values())
            .filter(|it| it.coordinator.is_forwarded())
            .count()
    };
    if is_pipeline(&members[0]) && keys * delegated() > narrow_keys_max(cx) {
        transactions.contention.wide_queue_until = cx.monotonic().plus_us(WIDE_QUEUE_US);
    }
    let mut request = TransactionRequest::batch(members);
    let mut args = request.with_texts();
    if !request.claims.iter().any(|it| it.group == group) {
        reached("runs delegated to a group without their keys", 1);
        involve(cx, group, request.database, &mut args);
    }
    args.extend_front(["RF.DELEGATE"]);
    request.claims = Vec::new();
    let (coordinator, steps) = Coordinator::forward(driver::new_id(cx), group, args);
    driver::run(host, coordinator, Some(request), steps);
}

/// Runs an RF.DELEGATE.
#[cold]
pub(crate) fn accept(host: &mut impl TxnHost, call: &Invocation, target: ReplyTo) {
    let (args, cx) = (call.args.tail(), host.cx_mut());
    let is_valid = |line: &CommandLine<Args>| {
        let it = line.command;
        let names_keys = !it.command.keys.is_empty() || it.command.keys_within.is_some();
        (names_keys || it.command.is_scripting())
            && it.runs_on_groups
            && !snapshot_reads::is_part(it)
            && can_run(it.command, &args, cx.databases())
    };
    let Some(line) = CommandLine::resolve(args).filter(is_valid) else {
        return cx.complete_error(target, INVALID);
    };
    let call = Invocation { line, ..*call };
    let mut request = match has_parts_within(cx, &call) {
        true => {
            let run = Forwarded::new(&call, GroupId(0), target);
            TransactionRequest::of_run(run, claims_of(cx, &call), cx.wait_deadline())
        }
        false => TransactionRequest::new(cx, &call, target),
    };
    let place = (request.sealed_at(cx)).and_then(|group| cx.place_of_group(group));
    request.accepted_by = place.map(|place| cx.groups[place].replica.id());
    // The group that records its reply must take part in it, and a blind write needs no leader's help.
    let takes_part = |group| claims_of(cx, &call).iter().any(|it| it.group == group);
    if (request.sealed_at(cx)).is_some_and(|group| !takes_part(group) || request.is_blind_write()) {
        return cx.complete_error(target, INVALID);
    }
    batches::add(host, vec![request]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_stays_hot_only_while_requests_follow_each_other_closely() {
        let last_hot_us = |interval_us: u64| {
            let mut key = HotKey::new(Monotonic::ZERO);
            let times = (0..3 * HOT_US).step_by(interval_us as usize);
            times.filter(|at| key.on_request(Monotonic(*at))).max()
        };
        assert_eq!(last_hot_us(BUSY_US), Some(HOT_US - BUSY_US));
        assert_eq!(last_hot_us(1000), Some(3 * HOT_US - 1000));
    }
}

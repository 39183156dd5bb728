//! Reads with bounded staleness, for connections of the cluster port that have sent READONLY. A
//! follower or learner answers while it can prove that its data is no older than
//! `follower-read-staleness-ms`, and renews that proof while there are such reads. Expired keys
//! read as missing by this node's clock, and are not removed (invariant 3).

use ringfort_cluster::{GroupId, Monotonic, Slot};
use ringfort_commands::{Flags, Session};

use super::Worker;
use crate::context::{Context, Dispatcher};
use crate::dispatch::cluster_port::Slots;
use crate::forward::misrouted::is_misrouted;
use crate::reply::io::Forwarded;
use crate::request::invocation::ClientCall;

/// Proofs are renewed for this long after the last follower read or READONLY.
const RENEW_FOR_US: u64 = 10_000_000;

#[derive(Default)]
pub(super) struct FollowerReads {
    renew_until: Monotonic,
}

impl FollowerReads {
    /// Starts renewing the proofs, because a client has sent READONLY.
    pub(super) fn enable(&mut self, cx: &mut Context) {
        let now = cx.refresh_monotonic();
        self.renew_until = now.plus_us(RENEW_FOR_US);
        self.tick(cx, now);
    }

    pub(super) fn tick(&self, cx: &mut Context, now: Monotonic) {
        if now < self.renew_until && staleness_us(cx) > 0 {
            (0..cx.groups.len()).for_each(|place| renew_proof(cx, place, now));
        }
    }
}

/// Answers a read from this node's replica. False, with nothing done, if that is not possible.
pub(super) fn run(worker: &mut Worker, session: &Session, call: &ClientCall) -> bool {
    let (invocation, command) = (&call.invocation, call.invocation.command.command);
    let is_plain_read =
        invocation.command.reads_named_keys && !command.flags.has(Flags::CLUSTER_LIMITED);
    let group = match Slots::of(invocation.command, &invocation.args) {
        Slots::One(slot) if is_plain_read && staleness_us(&worker.cx) > 0 => {
            worker.cx.reader.map.group_of(Slot(slot))
        }
        _ => return false,
    };
    let owner = worker.cx.worker_of(group);
    if owner != worker.cx.number {
        let request = Forwarded::new(invocation, group, worker.cx.io.target_of(call));
        let is_tls = session.is_tls;
        worker.task(owner, move |it| run_for_other_worker(it, &request, is_tls));
        return true;
    }
    let may_read = is_fresh(worker, group);
    if may_read {
        let target = worker.cx.io.target_of(call);
        worker.read_for(invocation, worker.cx.place(group), None, target);
    }
    may_read
}

fn run_for_other_worker(worker: &mut Worker, request: &Forwarded, is_tls: bool) {
    let (invocation, target) = (request.invocation(), request.target);
    if !is_misrouted(&worker.cx, &invocation, request.group, &target)
        && is_fresh(worker, request.group)
    {
        return worker.read_for(&invocation, worker.cx.place(request.group), None, target);
    }
    let (cx, args) = (&mut worker.cx, &invocation.args);
    match cx
        .view
        .misdirected(&cx.shared, request.command, args, is_tls)
    {
        Some(error) => cx.complete_error(target, &error),
        // This node has become the master.
        None => worker.run_forwarded(request),
    }
}

/// Whether the applied state is within the staleness bound. Also keeps the proof renewed.
fn is_fresh(worker: &mut Worker, group: GroupId) -> bool {
    let cx = &mut worker.cx;
    let (place, now) = (cx.place(group), cx.monotonic());
    worker.follower_reads.renew_until = now.plus_us(RENEW_FOR_US);
    let group = &cx.groups[place];
    // A prepared transaction may be committed elsewhere, and a wrong clock misjudges TTLs.
    let is_fresh = group.standing.is_held
        && !group.standing.is_misaligned
        && worker.raft.healing.may_serve(now)
        && !cx.shared.clock_check.is_far()
        && group.replica.is_fresh(now, staleness_us(cx))
        && !group.databases.has_prepared();
    renew_proof(cx, place, now);
    is_fresh
}

/// Requests the next proof when half of the current one is used up.
fn renew_proof(cx: &mut Context, place: usize, now: Monotonic) {
    let (half_us, group) = (staleness_us(cx) / 2, &mut cx.groups[place]);
    let follows = group.standing.is_held && !group.standing.leads && !group.standing.decides_alone;
    if follows && !group.replica.is_fresh(now, half_us) && group.replica.ask_how_fresh(now) {
        cx.mark_ready(place);
    }
}

fn staleness_us(cx: &Context) -> u64 {
    cx.live.follower_read_staleness_ms.saturating_mul(1000)
}

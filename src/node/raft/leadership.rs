//! Detects changes of a replica's role and membership, caches them in its `GroupStanding`, and
//! notifies the subsystems that depend on them.

use super::{handover, RaftDriver, RaftHost, RaftParts};
use crate::context::Context;
use crate::shard::NOT_PROPOSED;
use crate::snapshot::digests::propose_mark;

/// Brings the cached role of the replica at `place` up to date. Call it after anything that can
/// change the role.
pub(crate) fn refresh(host: &mut impl RaftHost, place: usize) {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let (now, wait_deadline) = (cx.monotonic(), cx.wait_deadline());
    cx.shards[place].standing.awaits_clock_check = !prepare_clock(cx, place);
    let shard = &mut cx.shards[place];
    let (number, replica) = (shard.id, &shard.replica);
    cx.shared
        .leadership
        .set_holds(number, shard.standing.is_held);
    let term = replica.is_leader().then(|| replica.term());
    let is_transferring = replica.transferring_to().is_some();
    let ordered = &mut shard.standing.ordered;
    ordered.take_if(|ordered| ordered.is_over(term, is_transferring, now));
    (shard.standing.splitting).take_if(|it| Some(it.term) != term);
    shard.standing.has_abdicated &= term.is_some() && term == shard.standing.term;
    let is_misaligned = term.is_some() && shard.standing.is_misaligned;
    let leads = term.is_some()
        && (replica.has_applied_own_term() || planted!(ProposesTooEarly))
        && !is_transferring
        && !shard.standing.awaits_clock_check
        && !shard.standing.is_handing_over()
        && !shard.is_closed_for_split()
        && !raft.healing.fences(shard);
    let previous_term = std::mem::replace(&mut shard.standing.term, term);
    let led = std::mem::replace(&mut shard.standing.leads, leads);
    let same_term = previous_term == term;
    if let Some(term) = previous_term.filter(|_| !same_term && !planted!(WaitersKept)) {
        if planted!(UnknownToldAsFailed) {
            shard.abandon(NOT_PROPOSED, &mut cx.io);
        }
        shard.depose(term, wait_deadline, &mut cx.io);
    }
    shard.expire_deposed(now, &mut cx.io);
    let mut unproposed = Vec::new();
    if led && !leads {
        unproposed = shard.take_turn(&mut cx.io);
        host.on_leadership_lost(number);
        if term.is_some() {
            // Log the shard's clock: keys that reads have seen as expired must stay expired under
            // the next leader, whatever its clock shows.
            let _ = propose_mark(host.cx_mut(), place, 0);
        }
    }
    if is_misaligned {
        host.cx_mut().note_splitting(place);
    }
    let leader = host.cx().shards[place].leader_node();
    if led != leads || !same_term {
        host.cx_mut().active.wake(place);
        host.on_role_changed(place, leads, same_term, unproposed);
    }
    if led != leads {
        host.cx().shared.leadership.set_leads(number, leads);
        if leads {
            host.on_leadership_gained(place);
        }
        host.cx().shared.topology.wake();
    }
    if leader != std::mem::replace(&mut host.cx_mut().shards[place].standing.leader, leader) {
        host.cx().shared.topology.wake();
        host.on_leader_changed(number, leader);
    }
    if host.cx().shards[place].standing.is_handing_over() {
        handover::try_transfer(host, place);
    }
}

/// A new leader continues from its estimate of the shard's time, so a node that has started with a
/// fast clock must correct that first. False while the comparison is pending.
fn prepare_clock(cx: &mut Context, place: usize) -> bool {
    let shard = &cx.shards[place];
    if shard.standing.leads || shard.standing.decides_alone || !shard.replica.is_leader() {
        return true;
    }
    let now = cx.now();
    let (shard, check) = (&mut cx.shards[place], &cx.shared.clock_check);
    if shard.relies_on_wall_clock(now) {
        if check.is_pending() {
            return false;
        }
        shard.follow_clock(now, check.capped(cx.clock.settled_ahead_ms), 0);
    }
    true
}

/// Lets the new or suspect replica at `place` take part in its group.
pub(super) fn activate(host: &mut impl RaftHost, place: usize) {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    cx.shards[place].standing.is_held = true;
    raft.refresh_membership(cx, place);
    refresh(host, place);
    host.cx_mut().mark_ready(place);
}

impl RaftDriver {
    /// Caches whether the replica at `place` is its group's only member.
    pub(crate) fn refresh_membership(&mut self, cx: &mut Context, place: usize) {
        let shard = &mut cx.shards[place];
        shard.standing.decides_alone = shard.decides_alone();
        // Blocked commands queue at a shard that is marked as alone without checking any lease.
        let is_alone = shard.standing.decides_alone
            && self.healing.leases_since().is_none()
            && !shard.is_closed_for_split();
        cx.shared.leadership.set_alone(shard.id, is_alone);
        self.lagging_followers = None;
        cx.active.wake(place);
    }
}

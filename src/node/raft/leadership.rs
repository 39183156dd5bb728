//! Detects changes of a replica's role and membership, caches them in its `GroupStanding`, and
//! notifies the subsystems that depend on them.

use super::{handover, RaftDriver, RaftHost, RaftParts};
use crate::context::Context;
use crate::group::NOT_PROPOSED;
use crate::snapshot::digests::propose_mark;

/// Brings the cached role of the replica at `place` up to date. Call it after anything that can
/// change the role.
pub(crate) fn refresh(host: &mut impl RaftHost, place: usize) {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let (now, wait_deadline) = (cx.monotonic(), cx.wait_deadline());
    let wait_clock = cx.wait_clock();
    cx.groups[place].standing.awaits_clock_check = !prepare_clock(cx, place);
    let group = &mut cx.groups[place];
    let (number, replica) = (group.id, &group.replica);
    cx.shared
        .leadership
        .set_holds(number, group.standing.is_held);
    let term = replica.is_leader().then(|| replica.term());
    let is_transferring = replica.transferring_to().is_some();
    let ordered = &mut group.standing.ordered;
    ordered.take_if(|ordered| ordered.is_over(term, is_transferring, now));
    (group.standing.splitting).take_if(|it| Some(it.term) != term);
    group.standing.has_abdicated &= term.is_some() && term == group.standing.term;
    let is_misaligned = term.is_some() && group.standing.is_misaligned;
    let leads = term.is_some()
        && (replica.has_applied_own_term() || planted!(ProposesTooEarly))
        && !is_transferring
        && !group.standing.awaits_clock_check
        && !group.standing.is_handing_over()
        && !group.is_closed_for_split()
        && !raft.healing.fences(group);
    let previous_term = std::mem::replace(&mut group.standing.term, term);
    let led = std::mem::replace(&mut group.standing.leads, leads);
    let same_term = previous_term == term;
    if !same_term && group.replica.has_won_election() {
        cx.io.stats.elections.add(1);
    }
    if !same_term && previous_term.is_some() {
        group.standing.former_term = previous_term;
    }
    if let Some(term) = previous_term.filter(|_| !same_term && !planted!(WaitersKept)) {
        if planted!(UnknownToldAsFailed) {
            group.abandon(NOT_PROPOSED, &mut cx.io);
        }
        group.depose(term, wait_deadline, &mut cx.io);
    }
    group.expire_deposed(wait_clock, &mut cx.io);
    let mut unproposed = Vec::new();
    if led && !leads {
        unproposed = group.take_turn(&mut cx.io);
        host.on_leadership_lost(number);
        if term.is_some() {
            // Log the group's clock: keys that reads have seen as expired must stay expired under
            // the next leader, whatever its clock shows.
            let _ = propose_mark(host.cx_mut(), place, 0);
        }
    }
    if is_misaligned {
        host.cx_mut().note_splitting(place);
    }
    let leader = host.cx().groups[place].leader_node();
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
    if leader != std::mem::replace(&mut host.cx_mut().groups[place].standing.leader, leader) {
        host.cx().shared.topology.wake();
        host.on_leader_changed(number, leader);
    }
    if host.cx().groups[place].standing.is_handing_over() {
        handover::try_transfer(host, place);
    }
}

/// A new leader continues from its estimate of the group's time, so a node that has started with a
/// fast clock must correct that first. False while the comparison is pending.
fn prepare_clock(cx: &mut Context, place: usize) -> bool {
    let group = &cx.groups[place];
    if group.standing.leads || group.standing.decides_alone || !group.replica.is_leader() {
        return true;
    }
    let now = cx.now();
    let (group, check) = (&mut cx.groups[place], &cx.shared.clock_check);
    if group.relies_on_wall_clock(now) {
        if check.is_pending() {
            return false;
        }
        group.follow_clock(now, check.capped(cx.clock.settled_ahead_ms), 0);
    }
    true
}

/// Lets the new or suspect replica at `place` take part in its group.
pub(super) fn activate(host: &mut impl RaftHost, place: usize) {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    cx.groups[place].standing.is_held = true;
    raft.refresh_membership(cx, place);
    refresh(host, place);
    host.cx_mut().mark_ready(place);
}

impl RaftDriver {
    /// Caches whether the replica at `place` is its group's only member.
    pub(crate) fn refresh_membership(&mut self, cx: &mut Context, place: usize) {
        let group = &mut cx.groups[place];
        group.standing.decides_alone = group.decides_alone();
        // Blocked commands queue at a group that is marked as alone without checking any lease.
        let is_alone = group.standing.decides_alone
            && self.healing.leases_since().is_none()
            && !group.is_closed_for_split();
        cx.shared.leadership.set_alone(group.id, is_alone);
        self.lagging_followers = None;
        cx.active.wake(place);
    }
}

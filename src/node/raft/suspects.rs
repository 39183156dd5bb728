//! Suspect replicas, which may have lost acknowledged entries in a power failure. They stay
//! inactive until their group has agreed on whom to elect (`ringfort_cluster::suspects`).

use ringfort_cluster::suspects::{Agree, ReplicaStatus};
use ringfort_cluster::topology::Members;
use ringfort_cluster::{GroupId, ReplicaId, Term};
use ringfort_durability::DirectoryError;

use super::{leadership, RaftHost};
use crate::context::Context;

/// The replica status of each of `groups` that maps to this worker; `None` if it has no replica.
pub fn statuses(cx: &Context, groups: &[GroupId]) -> Vec<(GroupId, Option<ReplicaStatus>)> {
    let of = |&group| Some((group, status(cx, cx.place_of_group(group)?)));
    groups.iter().filter_map(of).collect()
}

pub(super) fn status(cx: &Context, place: usize) -> Option<ReplicaStatus> {
    let (group, state) = (&cx.groups[place], cx.shared.cluster_state());
    let replica = &group.replica;
    let suspect = state.is_suspect(replica.group());
    let is_recorded = state.replica(replica.group()) == Some(replica.id());
    let membership = replica.membership();
    (is_recorded && (suspect || group.standing.is_held)).then(|| ReplicaStatus {
        replica: replica.id(),
        suspect,
        has_leader: replica.hears_leader(),
        term: replica.term(),
        last: replica.last_entry(),
        committed: replica.committed(),
        members: Members::from(&membership),
        changed: membership.epoch,
    })
}

/// Agrees to an election, if the local replica is still as the request describes it. A suspect
/// replica and the candidate become active. The suspect mark stays on disk until [`clear_marks`].
pub fn agree(host: &mut impl RaftHost, request: &Agree) -> bool {
    let Some(place) = host.cx().place_of_group(request.group) else {
        return false;
    };
    let is_unchanged = status(host.cx(), place).is_some_and(|it| {
        (it.replica, it.suspect, it.last, it.has_leader)
            == (request.replica, request.suspect, request.last, false)
    });
    let is_affected = request.suspect || request.elected == request.replica;
    let agrees =
        is_unchanged && (!is_affected || restrict_vote(host, place, request.elected, request.term));
    let cx = host.cx_mut();
    // The candidate agrees last. Its election timeout can be longer than the time to the next agreement, which restarts it.
    if agrees && request.elected == request.replica && !cx.groups[place].replica.is_leader() {
        cx.groups[place].replica.campaign();
        cx.mark_ready(place);
    }
    agrees
}

/// Activates a replica that votes only for `candidate`, and only in terms after `term`.
pub(super) fn restrict_vote(
    host: &mut impl RaftHost,
    place: usize,
    candidate: ReplicaId,
    term: Term,
) -> bool {
    if !host.cx_mut().groups[place]
        .replica
        .restrict_vote(candidate, term)
    {
        return false;
    }
    trust(host, place);
    let group = &mut host.cx_mut().groups[place];
    if group.standing.decides_alone {
        group.replica.campaign();
        leadership::refresh(host, place);
    }
    true
}

/// Activates a replica, whether or not it was suspect.
pub(super) fn trust(host: &mut impl RaftHost, place: usize) {
    let (shared, replica) = (&host.cx().shared, &host.cx().groups[place].replica);
    shared.topology.trust((replica.group(), replica.id()));
    leadership::activate(host, place);
}

/// Removes the suspect mark of active replicas that have caught up with the elected leader.
///
/// # Errors
/// The disk is full or failing. The marks are unchanged.
pub fn clear_marks(cx: &Context) -> Result<(), DirectoryError> {
    let has_caught_up = |group: &GroupId| {
        cx.held_place(*group).is_some_and(|place| {
            let local = &cx.groups[place];
            let restricted_in = local.replica.vote_restriction_term();
            // Applied entries are on disk, and no replica can know more than the only voter.
            restricted_in.is_some_and(|term| local.applied().1 > term)
                || local.leads() && local.membership.is_one_voter()
        })
    };
    let state = cx.shared.cluster_state();
    let suspects = state.suspects().into_iter().map(|(group, _)| group);
    let cleared: Vec<GroupId> = suspects.filter(has_caught_up).collect();
    if cleared.is_empty() {
        return Ok(());
    }
    state.change(|state| state.suspects.retain(|group| !cleared.contains(group)))
}

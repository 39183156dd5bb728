//! Forced recovery of a group that has lost its quorum for good: one surviving replica is forced
//! to lead, and the others yield to it. `ringfort_cluster::recover` picks the survivor.

use ringfort_cluster::recover::{Choose, Yield};
use ringfort_cluster::{GroupId, Index, ReplicaId, Term};
use ringfort_durability::DirectoryError;

use super::{suspects, RaftHost};
use crate::context::Context;

/// Restricts local replicas to voting for the chosen survivor. Returns the groups that yielded.
/// They are marked suspect on disk first: one that restarts before it has an entry from the new
/// leader waits to be replaced.
///
/// # Errors
/// The disk is full or failing. No replica counts as having yielded.
pub fn yield_to(host: &mut impl RaftHost, all: &[Yield]) -> Result<Vec<GroupId>, DirectoryError> {
    let cx = host.cx();
    let with_place = |it: &Yield| Some((it.clone(), unchanged(cx, it.group, it.replica, it.last)?));
    let valid: Vec<(Yield, usize)> = all.iter().filter_map(with_place).collect();
    let state = cx.shared.cluster_state().clone();
    let mut marked: Vec<GroupId> = valid.iter().map(|(it, _)| it.group).collect();
    marked.retain(|group| !state.is_suspect(*group));
    if !marked.is_empty() {
        state.change(|state| state.suspects.extend(&marked))?;
    }
    let mut yielded = Vec::new();
    for (request, place) in valid {
        if suspects::restrict_vote(host, place, request.to, request.term) {
            yielded.push(request.group);
        }
    }
    marked.retain(|group| !yielded.contains(group));
    if !marked.is_empty() {
        state.change(|state| state.suspects.retain(|group| !marked.contains(group)))?;
    }
    Ok(yielded)
}

/// Makes local replicas the only voters of their groups, which takes effect once it is written.
/// Returns those groups.
pub fn force_leadership(host: &mut impl RaftHost, all: &[Choose]) -> Vec<GroupId> {
    let mut forced = Vec::new();
    host.await_log();
    for request in all {
        let (cx, replica) = (host.cx_mut(), request.replica);
        let place = unchanged(cx, request.group, replica, request.last);
        if let Some(place) = place.filter(|&at| cx.groups[at].replica.force(&request.force())) {
            let group = request.group.name();
            tracing::warn!(%group, %replica, "forced recovery: this replica is now the only voter");
            suspects::trust(host, place);
            forced.push(request.group);
        }
    }
    forced
}

/// The place of a replica, if it still has no leader and its log still ends at `last`.
fn unchanged(cx: &Context, group: GroupId, id: ReplicaId, last: (Term, Index)) -> Option<usize> {
    let place = cx.place_of_group(group)?;
    let status = suspects::status(cx, place)?;
    (status.replica == id && status.last == last && !status.has_leader).then_some(place)
}

//! Starts and drops replicas on a running node. Each change is first recorded in the data
//! directory.

use ringfort_cluster::{GroupId, ReplicaId};
pub use ringfort_durability::ReplicaError;
use ringfort_store::Databases;

use super::{leadership, RaftHost, RaftParts};
use crate::group::{LEADER_LOST, NOT_PROPOSED};
use crate::recovery::{newcomer, placeholder, SnapshotSize};
use crate::snapshot::replica_gc::remove_now;

/// Starts an empty replica, to which its leader will send a snapshot. Idempotent.
///
/// # Errors
/// The replica must not start, or the disk is failing. It has not started.
pub fn start_replica(
    host: &mut impl RaftHost,
    group: GroupId,
    id: ReplicaId,
) -> Result<(), ReplicaError> {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let place = cx.place_of_group(group);
    let place = place.ok_or(ReplicaError::NoPlace(group))?;
    let (state, local) = (cx.shared.cluster_state().clone(), &cx.groups[place]);
    if local.standing.is_held && local.replica.id() == id {
        return Ok(());
    }
    if state.suspects().contains(&(group, id)) {
        return Err(ReplicaError::Occupied(group, id));
    }
    if raft.gc.is_pending(group) {
        return Err(ReplicaError::NotGone(group));
    }
    // An earlier replica (IDs ascend) may have been recorded in advance and then reassigned before
    // it started. No assignment names it any more, so its successor has to end it.
    let is_abandoned = !local.standing.is_held && !state.is_suspect(group);
    if let Some(earlier) = state.replica(group).filter(|it| *it < id && is_abandoned) {
        state.end_replicas(&[(group, earlier)])?;
    }
    if state.is_littered(group) {
        remove_files(host, place)?;
    }
    state.begin_replicas(&[(group, id)])?;
    host.cx_mut().groups[place].replica = newcomer(group, id);
    leadership::activate(host, place);
    Ok(())
}

/// Drops a replica for good: fails its pending commands and frees its data. Its files are removed
/// later, by [`collect_garbage`]. A replica with another ID is left alone.
///
/// # Errors
/// The disk is full or failing.
pub fn drop_replica(
    host: &mut impl RaftHost,
    group: GroupId,
    id: ReplicaId,
) -> Result<(), ReplicaError> {
    let place = end_replica(host, group, id)?;
    let RaftParts { raft, cx, .. } = host.raft_parts();
    if cx.shared.cluster_state().is_littered(group) {
        raft.gc.add(group, cx.groups[place].stored.file_id);
        collect_garbage(host);
    }
    Ok(())
}

/// Continues to remove the files of dropped replicas, without blocking. Call it between turns.
pub fn collect_garbage(host: &mut impl RaftHost) {
    let parts = host.raft_parts();
    let error = parts.raft.gc.step(parts.cx, parts.snapshots);
    if let Some(error) = error.filter(|_| parts.raft.may_warn(parts.cx)) {
        tracing::warn!(
            error,
            "cannot remove the files of a dropped replica; will retry"
        );
    }
}

/// Removes the files of earlier replicas of the group at `place`. Blocks.
fn remove_files(host: &mut impl RaftHost, place: usize) -> Result<(), ReplicaError> {
    host.await_log();
    let RaftParts { cx, snapshots, .. } = host.raft_parts();
    remove_now(cx, snapshots, place)
}

/// Records that a replica has ended and, if it is running, stops it. Returns its place.
fn end_replica(
    host: &mut impl RaftHost,
    group: GroupId,
    id: ReplicaId,
) -> Result<usize, ReplicaError> {
    let place = host.cx().place_of_group(group);
    let place = place.ok_or(ReplicaError::NoPlace(group))?;
    // The record that is being written may hold entries of this replica.
    host.await_log();
    let RaftParts { cx, snapshots, .. } = host.raft_parts();
    cx.shared.cluster_state().end_replicas(&[(group, id)])?;
    let databases = cx.databases();
    let local = &mut cx.groups[place];
    if local.replica.id() != id {
        return Ok(place);
    }
    snapshots.cancel(place, &cx.shared);
    (snapshots.digests).cancel(place, local, "the replica was dropped");
    local.abandon(LEADER_LOST, &mut cx.io);
    local.refuse(NOT_PROPOSED, &mut cx.io);
    let empty = Databases::new(databases, cx.reader.hash_seed, *local.databases.limits());
    local.vacate(empty, placeholder(group));
    local.standing.is_held = false;
    local.standing.decides_alone = false;
    local.stored.taken_in = None;
    cx.active.wake(place);
    leadership::refresh(host, place);
    host.on_group_cleared(place);
    let (shared, local) = (&host.cx().shared, &host.cx().groups[place]);
    shared
        .snapshots
        .set_covered(local.id, local.stored.snapshot_index);
    shared.snapshots.set_size(local.id, SnapshotSize::default());
    Ok(place)
}

#[cfg(test)]
mod tests;

//! Requests of the admin API. `operate` routes them; this file has the results that they share.

mod clients;
mod config;
mod metadata;
pub(super) mod names;
mod operate;
mod orders;
mod plans;
mod positions;
pub(super) mod split;
mod to_leader;
mod verify;

use ringfort_cluster::topology::Topology;
use ringfort_cluster::{Epoch, GroupId, ShardId};
use ringfort_node::api::{Done, OperatorAnswer, OperatorError, Refusal};

pub(super) type OperatorResult<T = OperatorAnswer> = Result<T, OperatorError>;

pub(super) fn conflict(reason: impl Into<String>) -> OperatorError {
    OperatorError::new(Refusal::Conflict, reason)
}

pub(super) fn invalid(reason: impl Into<String>) -> OperatorError {
    OperatorError::new(Refusal::Invalid, reason)
}

pub(super) fn unavailable(reason: impl Into<String>) -> OperatorError {
    OperatorError::new(Refusal::Unavailable, reason)
}

pub(super) fn no_leader() -> OperatorError {
    unavailable("the cluster has no leader; retry when a quorum of its nodes can reach each other")
}

/// The error for a change that may or may not have been applied.
fn unknown_outcome(reason: &str) -> OperatorError {
    let advice =
        "the change may have been applied: check `ringfort status`, and retry if it was not";
    OperatorError::new(Refusal::Unknown, format!("{reason}; {advice}"))
}

fn done(epoch: Epoch, changed: bool, message: impl Into<String>) -> OperatorResult {
    let (epoch, message) = (epoch.0, message.into());
    Ok(OperatorAnswer::Done(Done {
        epoch,
        changed,
        message,
    }))
}

/// The group that replicates a shard.
pub(super) fn find_group(topology: &Topology, shard: u32) -> OperatorResult<GroupId> {
    let shard = find_shard(topology, shard)?;
    let group = topology.groups_of_shards().get(shard.as_usize()).copied();
    group.ok_or_else(no_leader)
}

pub(super) fn find_shard(topology: &Topology, shard: u32) -> OperatorResult<ShardId> {
    let (id, count) = (u16::try_from(shard).ok(), topology.shard_count());
    let id = id.map(ShardId).filter(|id| id.as_usize() < count);
    id.ok_or_else(|| {
        let last = count.saturating_sub(1);
        let reason = format!("there is no shard {shard}: this cluster has shards 0 to {last}");
        OperatorError::new(Refusal::NotFound, reason)
    })
}

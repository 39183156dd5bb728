//! A worker's part in groups with two voters: tells their replicas about exclusions and about the other nodes, and passes their
//! requests to the control plane. The rules are in `ringfort_cluster` (docs/design/failures.md, "Two replicas").

use std::collections::BTreeMap;

use ringfort_cluster::meta::ExclusionRequest;
use ringfort_cluster::replica::{Exclusion, PeerCondition};
use ringfort_cluster::{Epoch, GroupId, NodeId};
use ringfort_controller::{Order, Task};

use super::{liveness, meta, RaftParts};
use crate::context::Context;
use crate::group::GroupReplica;
use crate::os::reached;

/// The exclusions of the topology with this epoch.
#[derive(Default)]
pub(super) struct KnownExclusions {
    epoch: Epoch,
    by_group: BTreeMap<GroupId, Exclusion>,
}

impl KnownExclusions {
    fn of(&mut self, cx: &Context, group: GroupId) -> Option<Exclusion> {
        if self.epoch != cx.shared.topology.epoch() && !planted!(ExclusionNotAgreed) {
            let topology = cx.shared.topology.current();
            (self.epoch, self.by_group) = (topology.epoch, topology.exclusions());
        }
        self.by_group.get(&group).copied()
    }
}

/// Whether the group has a pair of voters, of which one may be excluded.
#[inline]
pub(super) fn has_pair(group: &GroupReplica) -> bool {
    group.membership.paired().next().is_some() && group.meta.is_none()
}

/// Follows the tick of a replica that [has a pair](has_pair). Returns whether it may have work.
pub(super) fn tick(parts: RaftParts, place: usize) -> bool {
    let local = &parts.cx.groups[place];
    let (group, by, epoch) = (local.id, local.replica.id(), local.replica.epoch());
    let conditions =
        (local.standing.nodes.iter()).map(|it| (it.0, condition_of(&parts, local, it.1)));
    let conditions = BTreeMap::from_iter(conditions);
    let RaftParts { raft, cx, .. } = parts;
    let local = &cx.groups[place];
    // A replica that cannot serve must not bind the group to itself.
    let may_request = cx.log.may_follow
        && !local.standing.has_abdicated
        && !raft.healing.fences(local)
        && cx.shared.lifecycle.shutdown_requested().is_none();
    let exclusion = raft.exclusions.of(cx, group);
    let is_bound = exclusion.is_some_and(|it| it.binds(epoch));
    let may_change = is_bound
        && cx.shared.topology.current().place(group).is_some()
        && !meta::is_splitting(cx, place);
    let condition = |id| {
        conditions
            .get(&id)
            .copied()
            .unwrap_or(PeerCondition::Normal)
    };
    let wanted = cx.groups[place]
        .replica
        .review_pair(exclusion, may_change, condition);
    if let Some(replica) = wanted.filter(|_| may_request) {
        reached("exclusions requested", 1);
        if planted!(ExclusionNotAgreed)
            || planted!(ExclusionReused) && exclusion.is_some_and(|it| it.replica == replica)
        {
            let own = Exclusion {
                replica,
                first: epoch,
                last: epoch,
                is_confirmed: true,
            };
            raft.exclusions.by_group.insert(group, own);
        } else {
            (cx.shared.exclusion_requests).add(ExclusionRequest {
                group,
                by,
                replica,
                epoch,
            });
        }
    }
    is_bound
}

/// Whether either voter of the group could be excluded now.
pub(super) fn is_unbound(parts: &RaftParts, group: &GroupReplica) -> bool {
    (parts.raft.exclusions.by_group.get(&group.id))
        .is_none_or(|it| !it.binds(group.replica.epoch()))
}

/// A candidate has already waited for a busy node, which may answer probes for ever although its replica is gone.
fn condition_of(parts: &RaftParts, local: &GroupReplica, node: NodeId) -> PeerCondition {
    let now = parts.cx.monotonic();
    if parts.shutdowns.has_left(node) || parts.raft.conditions.delays_commits(node) {
        PeerCondition::Unfit
    } else if local.replica.leader().is_some() && liveness::is_excused(parts.raft, node, now)
        || parts.cx.shared.executions.others(now).contains(&node)
    {
        PeerCondition::Busy
    } else {
        PeerCondition::Normal
    }
}

/// Whether an order would make every write of a sole voter wait for a node that is likely to be excluded again.
pub(super) fn is_premature(parts: &RaftParts, place: usize, order: &Order) -> bool {
    let (group, Task::ChangeVoters { promote, .. }) = (&parts.cx.groups[place], &order.task) else {
        return false;
    };
    let is_unfit = |node| {
        condition_of(parts, group, node) == PeerCondition::Unfit
            || parts.raft.conditions.unsteady.contains(&node)
    };
    group.membership.is_one_voter()
        && matches!(promote[..], [id] if group.node_of(id).is_some_and(is_unfit))
}

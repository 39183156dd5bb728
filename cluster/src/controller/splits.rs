//! Drives the split that is under way: orders it when the parent's replicas are ready, and ends it
//! when one has applied it.

use super::{Controller, ControllerAction, Order, Seen, Task};
use crate::meta::MetaCommand;
use crate::topology::Topology;
use crate::types::{Epoch, GroupId, Monotonic, ReplicaId};
use crate::NodeId;
use bincode::{Decode, Encode};
use std::collections::BTreeMap;

/// Commands that were planned before a node knew of the split get this long to finish.
const SETTLE_US: u64 = 200_000;
/// After this long, only the leader and a quorum have to be ready.
const READY_TIMEOUT_US: u64 = 30_000_000;

/// The progress of a node's replica of the parent. Each variant names the child.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum SplitProgress {
    /// It has partitioned its keys, and has a replica of the child to receive them.
    Ready(GroupId),
    /// It has durably applied the split.
    Applied(GroupId),
}

#[derive(Debug, Default)]
pub(super) struct SplitState {
    progress: BTreeMap<NodeId, SplitProgress>,
    pending: Option<Pending>,
}

#[derive(Debug)]
struct Pending {
    child: GroupId,
    /// The epoch of a topology that has the split, and when the controller first saw it.
    epoch: Epoch,
    since: Monotonic,
    /// Since when all live nodes have known of it.
    known_since: Option<Monotonic>,
}

impl Controller {
    /// Records the progress that came with a node's latest report.
    pub(super) fn heard_split(&mut self, node: NodeId, progress: Option<SplitProgress>) {
        match progress.filter(|_| self.reports.contains_key(&node)) {
            Some(progress) => self.splits.progress.insert(node, progress),
            None => self.splits.progress.remove(&node),
        };
    }

    pub(super) fn split_action(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        seen: &Seen,
    ) -> Option<ControllerAction> {
        let Some((split, child)) = topology.pending_child() else {
            self.splits = SplitState::default();
            return None;
        };
        let mut reported = self.splits.progress.values();
        if reported.any(|it| *it == SplitProgress::Applied(child)) {
            return Some(ControllerAction::Propose(MetaCommand::EndSplit { child }));
        }

        let (is_settled, is_overdue) = self.await_nodes(now, topology.epoch, child);
        let (shard, place) = (split.parent, topology.place(split.parent)?);
        let (term, group) = (*seen.terms.get(&shard)?, seen.groups.get(&shard)?);
        let is_ready = |id: &ReplicaId| {
            let node = place.node_of(*id).filter(|node| self.is_up(*node, now));
            node.and_then(|node| self.splits.progress.get(&node))
                == Some(&SplitProgress::Ready(child))
        };
        let voters = &group.members.voters;
        let has_quorum = voters.iter().filter(|id| is_ready(id)).count() > voters.len() / 2;
        let is_stable =
            !group.changing && !group.members.is_joint() && group.changed == place.changed;
        let are_all_ready = is_settled && group.caught_up.iter().all(is_ready);
        let is_due = has_quorum && is_ready(&group.leader) && (are_all_ready || is_overdue);
        (is_stable && is_due).then_some(ControllerAction::Order(Order {
            to: place.node_of(group.leader)?,
            shard,
            term,
            based_on: group.changed,
            task: Task::Split(child),
        }))
    }

    /// Whether all live nodes have known of the split for long enough, and whether it is overdue.
    fn await_nodes(&mut self, now: Monotonic, epoch: Epoch, child: GroupId) -> (bool, bool) {
        let oldest = self.fresh(now).map(|report| report.epoch).min();
        self.splits.pending.take_if(|it| it.child != child);
        let pending = self.splits.pending.get_or_insert(Pending {
            child,
            epoch,
            since: now,
            known_since: None,
        });
        pending.known_since =
            (oldest >= Some(pending.epoch)).then(|| pending.known_since.unwrap_or(now));
        let is_settled = (pending.known_since).is_some_and(|at| now.since_us(at) >= SETTLE_US);
        (is_settled, now.since_us(pending.since) >= READY_TIMEOUT_US)
    }
}

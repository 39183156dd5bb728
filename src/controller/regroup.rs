//! Drives divisions and joins: orders the one that is under way when its replicas are ready, and ends it when one has
//! applied it. Begins joins while placement is at rest, and retires and forgets their sources.

use super::load_divisions::LoadDivisions;
use super::writer::{SATURATED_PERCENT, SPARE_PERCENT};
use super::{Controller, ControllerAction, Order, Seen, Task, Traffic};
use crate::placement::{divide, halve, next_join};
use bincode::{Decode, Encode};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::{Topology, FORGETTING_SINCE, SHARING_SINCE};
use ringfort_cluster::types::{Epoch, GroupId, Monotonic, ReplicaId};
use ringfort_cluster::{MapVersion, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Commands that were planned before a node knew of the split get at least this long to finish.
const SETTLE_US: u64 = 200_000;
/// After this long, only the leader and a quorum have to be ready.
const READY_TIMEOUT_US: u64 = 30_000_000;

/// Joins begin once no replica has moved for this long. Groups that have just been divided have left by then.
const REST_US: u64 = 5_000_000;
/// If every node holds every key, no group has anywhere to go.
const SHORT_REST_US: u64 = 500_000;
/// The interval between searches for groups to join.
const SEARCH_US: u64 = 1_000_000;
/// The target's leader gets this long to freeze its own replica of the source, before another one is made leader.
const FOLLOW_US: u64 = 300_000;

/// A node's progress with the change that is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum RegroupProgress {
    /// It has partitioned its keys, and has a replica of this child to receive them.
    Ready(GroupId),
    /// It has durably applied the division that creates this child.
    Applied(GroupId),
    /// Of the join that leads to this version of the group map.
    Join(MapVersion, JoinStage),
    /// It has no part in a change, and this group without slots is no longer needed.
    Unused(GroupId),
    /// It has no part in a change, and waits for a division of this group before it sends a snapshot.
    TooLarge(GroupId),
    /// Commands that it planned before it knew of the change are still in flight. Only if shards share groups.
    Draining,
    /// It has no part in a change, and its disk suits groups of up to this many bytes. Only if shards share groups.
    Room(u64),
}

impl RegroupProgress {
    /// A node reports the highest of its workers.
    #[must_use]
    pub fn precedence(self) -> impl Ord {
        let rank = match self {
            Self::Unused(_) | Self::TooLarge(_) | Self::Room(_) => 0,
            Self::Ready(_) => 1,
            Self::Draining => 2,
            Self::Applied(_) | Self::Join(..) => 3,
        };
        (rank, self)
    }
}

/// The highest stage of a node's replicas counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum JoinStage {
    /// The source could freeze.
    Ready,
    /// The target has yet to finish an earlier change.
    Busy,
    Frozen,
    /// The target has durably applied the join.
    Applied,
}

#[derive(Debug, Default)]
pub(super) struct RegroupState {
    /// The numbers of workers that the nodes have, if shards are to share groups.
    workers: Option<BTreeSet<u16>>,
    progress: BTreeMap<NodeId, RegroupProgress>,
    /// The last [`RegroupProgress::Room`] of each node.
    pub room: BTreeMap<NodeId, u64>,
    pending: Option<Pending>,
    /// Since when no replica has been moving.
    pub at_rest_since: Option<Monotonic>,
    load: LoadDivisions,
    /// The last search for a join that found none: the topology's epoch, and the time.
    searched: Option<(Epoch, Monotonic)>,
}

impl RegroupState {
    pub fn shares_groups(&self) -> bool {
        self.workers.is_some()
    }
}

#[derive(Debug)]
struct Pending {
    version: MapVersion,
    /// The epoch of a topology that has the change, and when the controller first saw it.
    epoch: Epoch,
    since: Monotonic,
    /// Since when all live nodes have known of it.
    known_since: Option<Monotonic>,
    frozen_since: Option<Monotonic>,
}

impl Controller {
    /// With `Some`, shards come to share groups. The set has the numbers of workers that the nodes have.
    pub fn set_sharing(&mut self, workers: Option<BTreeSet<u16>>) {
        self.regroup.workers = workers;
    }

    /// Records the progress that came with a node's latest report.
    pub(super) fn heard_progress(&mut self, node: NodeId, progress: Option<RegroupProgress>) {
        if let Some(RegroupProgress::Room(bytes)) = progress {
            self.regroup.room.insert(node, bytes);
            self.regroup
                .room
                .retain(|node, _| self.reports.contains_key(node));
        }
        match progress.filter(|_| self.reports.contains_key(&node)) {
            Some(progress) => self.regroup.progress.insert(node, progress),
            None => self.regroup.progress.remove(&node),
        };
    }

    pub(super) fn regroup_actions(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        seen: &Seen,
    ) -> Vec<ControllerAction> {
        let for_load = self.divide_for_load(now, topology, seen);
        let action = if let Some((parent, child)) = topology.pending_child() {
            self.divide(now, topology, seen, parent, child)
        } else if let Some((source, target)) = topology.pending_join() {
            self.join(now, topology, seen, source, target)
        } else {
            self.regroup.pending = None;
            self.divide_for_transfer(now, topology)
                .or(for_load)
                .or_else(|| self.divide_for_masters(now, topology))
                .or_else(|| self.divide_for_disk(now, topology))
                .or_else(|| self.begin_join(now, topology, seen))
                .map(ControllerAction::Propose)
        };
        action
            .into_iter()
            .chain(
                self.retire(topology)
                    .into_iter()
                    .chain(self.forget_changes(topology))
                    .map(ControllerAction::Propose),
            )
            .collect()
    }

    fn divide(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        seen: &Seen,
        parent: GroupId,
        child: GroupId,
    ) -> Option<ControllerAction> {
        if (self.regroup.progress.values()).any(|it| *it == RegroupProgress::Applied(child)) {
            return Some(ControllerAction::Propose(MetaCommand::EndSplit { child }));
        }
        let wait = self.await_nodes(now, topology);
        let is_ready = |node| self.progress_of(node, now) == Some(RegroupProgress::Ready(child));
        is_due(topology, seen, parent, wait, is_ready)
            .then(|| order(topology, seen, parent, Task::Split(child)))?
    }

    fn join(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        seen: &Seen,
        source: GroupId,
        target: GroupId,
    ) -> Option<ControllerAction> {
        let version = topology.map_version().next();
        let at = |stage| RegroupProgress::Join(version, stage);
        let is_frozen = (topology.nodes.keys())
            .any(|it| self.progress_of(*it, now) == Some(at(JoinStage::Frozen)));
        let is_applied = (self.regroup.progress.values()).any(|it| *it == at(JoinStage::Applied));
        if is_applied || is_frozen && topology.pending_regroup()?.drops_keys {
            return Some(ControllerAction::Propose(MetaCommand::EndJoin { version }));
        }
        let wait = self.await_nodes(now, topology);
        let frozen_since = &mut self.regroup.pending.as_mut()?.frozen_since;
        *frozen_since = is_frozen.then(|| frozen_since.unwrap_or(now));
        if let Some(since) = *frozen_since {
            // The target's leader logs the join by itself, if it has the frozen keys.
            let (place, group) = (topology.place(target)?, seen.groups.get(&target)?);
            let has_keys = |id: &ReplicaId| {
                place.node_of(*id).and_then(|it| self.progress_of(it, now))
                    == Some(at(JoinStage::Frozen))
            };
            let to = group
                .members
                .voters
                .iter()
                .find(|id| has_keys(id) && group.caught_up.contains(id));
            let to = to.filter(|_| !has_keys(&group.leader) && now.since_us(since) >= FOLLOW_US)?;
            return order(topology, seen, target, Task::TransferLeader(*to));
        }
        let is_ready = |node| match self.progress_of(node, now) {
            Some(stage) if stage == at(JoinStage::Busy) => wait.is_overdue,
            stage => stage == Some(at(JoinStage::Ready)),
        };
        // A node's progress may be from before the source moved away from it. Its replica of the target could then never
        // append the join, and the loss of one other voter would stop the target for good.
        let (place, members) = (topology.place(source)?, &seen.groups.get(&source)?.members);
        let has_source = |node| (members.all().iter()).any(|id| place.node_of(*id) == Some(node));
        let has_target = topology.pending_regroup()?.drops_keys
            || is_due(topology, seen, target, wait, |it| {
                is_ready(it) && has_source(it)
            });
        (has_target && is_due(topology, seen, source, wait, is_ready))
            .then(|| order(topology, seen, source, Task::Freeze(version)))?
    }

    fn divide_for_transfer(&self, now: Monotonic, topology: &Topology) -> Option<MetaCommand> {
        self.regroup
            .progress
            .keys()
            .find_map(|node| match self.progress_of(*node, now)? {
                RegroupProgress::TooLarge(group) => halve(topology, group),
                _ => None,
            })
    }

    /// The masters change while replicas move, so this waits as a join does.
    fn divide_for_masters(&self, now: Monotonic, topology: &Topology) -> Option<MetaCommand> {
        (now.since_us(self.regroup.at_rest_since?) >= SHORT_REST_US)
            .then(|| self.leaders.cluster_writes.division(topology))?
    }

    /// To be called on every tick.
    fn divide_for_load(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        seen: &Seen,
    ) -> Option<MetaCommand> {
        topology
            .sharing
            .as_ref()
            .zip(self.regroup.workers.as_ref())?;
        let traffic = self.traffic(now);
        let saturated = self.saturated_group(now, topology, seen, &traffic.nodes);
        let (group, parts) =
            self.regroup
                .load
                .update(now, topology, traffic.commands, saturated)?;
        seen.groups
            .contains_key(&group)
            .then(|| divide(topology, group, parts))?
    }

    /// The busiest group whose leader is out of CPU while another of its voters could lead, and has CPU to spare.
    fn saturated_group(
        &self,
        now: Monotonic,
        topology: &Topology,
        seen: &Seen,
        traffic: &BTreeMap<NodeId, Traffic>,
    ) -> Option<GroupId> {
        let busy = |node: &NodeId| traffic.get(node).map(|it| it.busy_percent);
        traffic
            .values()
            .find(|it| it.busy_percent >= SATURATED_PERCENT)?;
        let (preference, unfit) = (&self.leaders.preference, self.followers_only(topology, now));
        let may_lead = |node: &NodeId| {
            !unfit.contains(node) && (preference.zone.is_empty() || preference.zone.contains(node))
        };
        let is_saturated = |group: &GroupId| {
            let (place, seen) = (topology.place(*group)?, seen.groups.get(group)?);
            let leader = place.node_of(seen.leader)?;
            // The pieces would stay on a node to which the leaders follow the writes.
            let is_writer = preference.writer.is_some_and(|it| it.node == leader)
                || !preference.masters.is_empty();
            let mut voters = place.desired.voters.iter().filter(|it| may_lead(it));
            Some(
                !is_writer
                    && busy(&leader)? >= SATURATED_PERCENT
                    && voters.any(|it| busy(it).is_some_and(|it| it < SPARE_PERCENT)),
            )
        };
        let loads = self
            .group_loads(now)
            .into_iter()
            .filter(|it| is_saturated(&it.0) == Some(true));
        loads
            .max_by_key(|it| it.1.commands_per_sec())
            .map(|it| it.0)
    }

    fn begin_join(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        seen: &Seen,
    ) -> Option<MetaCommand> {
        let workers = self.regroup.workers.as_ref()?;
        if topology.sharing.is_none() {
            return (topology.semantics >= SHARING_SINCE.into())
                .then_some(MetaCommand::ShareGroups);
        }
        let is_recent = |(epoch, at)| epoch == topology.epoch && now.since_us(at) < SEARCH_US;
        let rest_us = if topology.is_fully_replicated() {
            SHORT_REST_US
        } else {
            REST_US
        };
        if now.since_us(self.regroup.at_rest_since?) < rest_us
            || self.regroup.searched.is_some_and(is_recent)
        {
            return None;
        }
        let change = next_join(
            topology,
            &seen.groups,
            |node| self.is_up(node, now),
            workers,
            &self.regroup.load.divided(),
            |source, target| {
                let master = |it| self.leaders.cluster_writes.master_of(it);
                master(source) == master(target) && self.disks_allow_join(source, target)
            },
        );
        self.regroup.searched = change.is_none().then_some((topology.epoch, now));
        Some(MetaCommand::BeginRegroup {
            based_on: topology.map_version(),
            change: change?,
            destination: None,
        })
    }

    fn retire(&self, topology: &Topology) -> Vec<MetaCommand> {
        let unused = self.regroup.progress.values().filter_map(|it| match *it {
            RegroupProgress::Unused(group) => Some(group),
            _ => None,
        });
        let is_there = |group: &GroupId| topology.place(*group).is_some_and(|it| !it.is_retired());
        let unused: BTreeSet<GroupId> = unused.filter(is_there).collect();
        unused
            .into_iter()
            .map(|group| MetaCommand::Retire { group })
            .collect()
    }

    /// A source is forgotten only after every node with data has dropped it, because a restart may need its files.
    fn forget_changes(&self, topology: &Topology) -> Option<MetaCommand> {
        let kept = self.limits.changes_kept;
        if topology.sharing.as_ref()?.changes.len() < 2 * kept as usize
            || topology.semantics < FORGETTING_SINCE.into()
        {
            return None;
        }
        let mut held = BTreeSet::new();
        for &node in topology.nodes.keys().filter(|it| topology.holds_data(**it)) {
            let report = &self.reports.get(&node)?.report;
            // A node that is still starting reports no replicas.
            if report.epoch < topology.epoch || report.groups.is_empty() {
                return None;
            }
            held.extend(report.groups.iter().map(|it| it.group));
            held.extend(report.suspect.iter().map(|it| it.0));
        }
        let map = topology.group_map()?;
        let unneeded =
            map.forgettable_version(|it| held.contains(&it) || !topology.groups[it].is_retired());
        let up_to = unneeded.min(MapVersion(map.version().0 - kept));
        (up_to.0 >= map.oldest_version().0 + kept).then_some(MetaCommand::ForgetChanges { up_to })
    }

    fn progress_of(&self, node: NodeId, now: Monotonic) -> Option<RegroupProgress> {
        self.regroup
            .progress
            .get(&node)
            .copied()
            .filter(|_| self.is_up(node, now))
    }

    fn await_nodes(&mut self, now: Monotonic, topology: &Topology) -> Wait {
        let (oldest, version) = (
            self.fresh(now).map(|report| report.epoch).min(),
            topology.map_version(),
        );
        let is_draining = (topology.nodes.keys())
            .any(|it| self.progress_of(*it, now) == Some(RegroupProgress::Draining));
        self.regroup.pending.take_if(|it| it.version != version);
        let pending = self.regroup.pending.get_or_insert(Pending {
            version,
            epoch: topology.epoch,
            since: now,
            known_since: None,
            frozen_since: None,
        });
        pending.known_since =
            (oldest >= Some(pending.epoch)).then(|| pending.known_since.unwrap_or(now));
        Wait {
            is_settled: !is_draining
                && (pending.known_since).is_some_and(|at| now.since_us(at) >= SETTLE_US),
            is_overdue: now.since_us(pending.since) >= READY_TIMEOUT_US,
        }
    }
}

/// How long a change has been waiting.
#[derive(Clone, Copy)]
struct Wait {
    /// All live nodes have known of it for long enough.
    is_settled: bool,
    is_overdue: bool,
}

/// Whether a group is stable, and enough of its replicas are on nodes that are ready.
fn is_due(
    topology: &Topology,
    seen: &Seen,
    id: GroupId,
    wait: Wait,
    is_ready: impl Fn(NodeId) -> bool,
) -> bool {
    let Some((place, group)) = topology.place(id).zip(seen.groups.get(&id)) else {
        return false;
    };
    let is_ready = |id: &ReplicaId| place.node_of(*id).is_some_and(&is_ready);
    let voters = &group.members.voters;
    let has_quorum = voters.iter().filter(|id| is_ready(id)).count() > voters.len() / 2;

    let are_all_ready = wait.is_settled && group.caught_up.iter().all(is_ready);
    group.is_at_rest(place)
        && has_quorum
        && is_ready(&group.leader)
        && (are_all_ready || wait.is_overdue)
}

fn order(
    topology: &Topology,
    seen: &Seen,
    group_id: GroupId,
    task: Task,
) -> Option<ControllerAction> {
    let (term, group) = (*seen.terms.get(&group_id)?, seen.groups.get(&group_id)?);
    let to = topology.place(group_id)?.node_of(group.leader)?;
    Some(ControllerAction::Order(Order {
        to,
        group: group_id,
        term,
        based_on: group.changed,
        task,
    }))
}

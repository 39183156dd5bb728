//! Drives divisions and joins: orders the one that is under way when its replicas are ready, and ends it when one has
//! applied it. Begins joins while placement is at rest, and retires and forgets their sources.

use super::{Controller, ControllerAction, Order, Seen, Task};
use crate::placement::{awaits_room, destinations, halve, next_join, Usage};
use bincode::{Decode, Encode};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::{DesiredPlacement, Topology};
use ringfort_cluster::types::{Epoch, GroupId, Monotonic, ReplicaId};
use ringfort_cluster::{timers, MapVersion, NodeId, Regroup};
use std::collections::{BTreeMap, BTreeSet};

/// Joins begin once no replica has moved for this long. Groups that have just been divided have left by then.
const REST_US: u64 = 5_000_000;
/// If every node holds every key, no group has anywhere to go.
const SHORT_REST_US: u64 = 500_000;
/// The interval between searches for groups to join.
const SEARCH_US: u64 = 1_000_000;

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
    /// The target has yet to finish an earlier change, or a long command.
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
    /// Why the controller began the change that leads from this version of the group map, unless it was for the layout.
    reason: Option<(MapVersion, &'static str)>,
    /// The last result of [`Controller::change_reason`] for the log, and its topology.
    reported: (Epoch, Option<String>),
    /// The last search for a join that found none: the topology's epoch, and the time.
    searched: Option<(Epoch, Monotonic)>,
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

    /// [`Controller::change_reason`], if it differs from that of the last call.
    pub fn new_change_reason(&mut self, topology: &Topology) -> Option<&str> {
        if std::mem::replace(&mut self.regroup.reported.0, topology.epoch) == topology.epoch {
            return None;
        }
        let reason = self.change_reason(topology);
        let is_new =
            std::mem::replace(&mut self.regroup.reported.1, reason) != self.regroup.reported.1;
        self.regroup.reported.1.as_deref().filter(|_| is_new)
    }

    /// Why shards move or groups change, as a sentence. `None` at rest, and while replicas only catch up.
    #[must_use]
    pub fn change_reason(&self, topology: &Topology) -> Option<String> {
        let is_on_its_way = |(group, desired): (GroupId, &DesiredPlacement)| {
            let replicas = &topology.groups[group].replicas;
            !desired
                .nodes()
                .all(|node| replicas.values().any(|it| it.node == node))
                || replicas
                    .values()
                    .any(|it| !desired.nodes().any(|node| node == it.node))
        };
        if let Some(layout) = topology
            .layout()
            .filter(|_| destinations(topology).any(is_on_its_way))
        {
            return Some(format!("Replicas move because {}.", layout.reason));
        }
        let own = self
            .regroup
            .reason
            .filter(|it| it.0 == topology.map_version());
        let reason = own.map(|it| it.1);
        Some(match topology.pending_regroup()?.change {
            Regroup::Join { source, target } => format!(
                "Group {source} joins group {target} because {}.",
                reason.unwrap_or("they have the same nodes")
            ),
            Regroup::Divide { parent, .. } => format!(
                "Group {parent} is divided because {}.",
                reason.unwrap_or("its shards belong on different nodes or masters")
            ),
        })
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
        usage: Option<&Usage>,
    ) -> Vec<ControllerAction> {
        let action = if let Some((parent, child)) = topology.pending_child() {
            self.divide(now, topology, seen, parent, child)
        } else if let Some((source, target)) = topology.pending_join() {
            self.join(now, topology, seen, usage, source, target)
        } else {
            self.regroup.pending = None;
            let begun = (self
                .divide_for_transfer(now, topology)
                .zip(Some("a node catches up on it in pieces")))
            .or_else(|| {
                self.divide_for_disk(now, topology)
                    .zip(Some("it has outgrown a disk"))
            })
            .or_else(|| {
                self.begin_join(now, topology, seen)
                    .zip(Some("they have the same nodes"))
            });
            begun.map(|(command, reason)| {
                self.regroup.reason = Some((topology.map_version(), reason));
                ControllerAction::Propose(command)
            })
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
        usage: Option<&Usage>,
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
            let to = to.filter(|_| {
                !has_keys(&group.leader) && now.since(since) >= timers::JOIN_LEADER_WAIT
            })?;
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
        // A node that has no room for the source gets it only in pieces, and no group is divided before the join ends. If
        // that node leads the target, the leadership moves after the freeze.
        let is_in_vain = usage.is_some_and(|it| awaits_room(topology, it, source));
        let for_target = Wait {
            is_overdue: wait.is_overdue || wait.is_settled && is_in_vain,
            ..wait
        };
        let has_target = topology.pending_regroup()?.drops_keys
            || has_ready_replicas(topology, seen, target, for_target, |it| {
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

    fn begin_join(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        seen: &Seen,
    ) -> Option<MetaCommand> {
        let workers = self.regroup.workers.as_ref()?;
        if topology.sharing.is_none() {
            return Some(MetaCommand::ShareGroups);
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
            |source, target| {
                let master = |it| self.leaders.masters.1.get(&it);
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
        if topology.sharing.as_ref()?.changes.len() < 2 * kept as usize {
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
                && (pending.known_since).is_some_and(|at| now.since(at) >= timers::REGROUP_SETTLE),
            is_overdue: now.since(pending.since) >= timers::REGROUP_READY,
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

/// Whether a group's leader can be ordered to log the change.
fn is_due(
    topology: &Topology,
    seen: &Seen,
    id: GroupId,
    wait: Wait,
    is_ready: impl Fn(NodeId) -> bool,
) -> bool {
    let leader = (seen.groups.get(&id)).and_then(|it| topology.place(id)?.node_of(it.leader));
    leader.is_some_and(&is_ready) && has_ready_replicas(topology, seen, id, wait, is_ready)
}

/// Whether a group is stable, and enough of its replicas are on nodes that are ready.
fn has_ready_replicas(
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
    group.is_at_rest(place) && has_quorum && (are_all_ready || wait.is_overdue)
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

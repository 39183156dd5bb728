//! The control loop of the meta group's leader. It turns the nodes' reports into proposals to the meta group and orders
//! to the leaders of other groups. Pure: the node does the sending, proposing and reporting.
//!
//! Every node, including the meta leader itself, sends a [`NodeReport`] to the meta leader about once a second and
//! after changes. The leader passes each to [`Controller::heard`], and [`Controller::tick`] returns the actions to
//! take. An [`Order`] is sent to the node that it names, which passes it to [`carry_out`] and then forgets it: an order
//! that had no effect is issued again. Whenever a node receives a newer topology, it calls `replica_assignments` to
//! find the replicas to start and drop.
//!
//! No state here is durable. A new meta leader creates a new `Controller`, waits for reports, and continues from there.

#![forbid(unsafe_code)]

pub mod bootstrap;
mod capacity;
mod clocks;
mod cluster_writes;
mod delta;
mod disk_room;
mod inputs;
mod leader_policy;
mod measure;
mod order;
pub mod placement;
mod regroup;
mod report;
pub mod ring;
mod skew;
mod split_policy;
mod under_way;
mod upgrade;
mod usage;
mod vacancies;
mod weights;
mod writer;

pub use clocks::{ClockReading, CLOCKS_MIN, CLOCK_FAR_US};
pub use delta::{ReportDelta, ReportLists};
pub use disk_room::group_bytes_max;
pub use leader_policy::{LeaderPolicy, LeaderReasons};
pub use order::{carry_out, check, BegunOrder, Order, OrderRefused, Task};
pub use regroup::{JoinStage, RegroupProgress};
pub use report::{GroupReport, LedGroup, NodeLoad, NodeReport, GROUPS_OF_REPORT_MAX};
pub use skew::{middle_slot, Skew, SlotShare};
pub use split_policy::{
    splits_for_nodes, ClusterStats, Finding, Measure, NodeStats, Remedy, ShardShares, ShardStats,
    SplitPolicy, SplitRules, SplitStep, WantedSample,
};
pub use usage::{DatabaseBytes, DiskUsage, GroupLoad, GroupUsage, NodeUsage};
pub use writer::{Traffic, WriterState};

use crate::bootstrap::member::is_described_by;
use crate::placement::{
    given_up, plan_placement, plan_with_reservations, GroupSeen, LayoutJob, Observed,
    PlacementLimits, PlacementStep, Planned,
};
use capacity::Measured;
use inputs::{Decided, DecisionInputs};
use ringfort_cluster::control_codec::{decode, encode, ControllerMessageError};
use ringfort_cluster::meta::{MetaCommand, Recovery};
use ringfort_cluster::topology::{Members, ReplicaIdState, Topology, NODES_MAX};
use ringfort_cluster::types::{GroupId, Monotonic, ReplicaId, Term};
use ringfort_cluster::{NodeId, SLOTS};
use std::collections::{BTreeMap, BTreeSet};
use under_way::UnderWay;
use vacancies::Vacancies;

/// Nodes that are started together join one after the other. A layout for each would move some slots twice.
const MORE_JOINS_US: u64 = 2_000_000;

/// The controller's timeouts and rate limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ControllerLimits {
    /// `alive_ticks_max` is set from `node_down_after_us`.
    pub placement: PlacementLimits,
    /// The length of the ticks in which `placement` counts.
    pub tick_us: u64,
    /// A node that has not reported for this long is down.
    pub node_down_after_us: u64,
    /// A proposal or order is not repeated within this time.
    pub repeat_after_us: u64,
    /// An order without a visible effect for this long no longer counts as in progress.
    pub order_timeout_us: u64,
    /// The maximum number of orders in progress.
    pub orders_max: usize,
    /// A leader that an operator has moved is exempt from balancing for this long.
    pub hold_leader_us: u64,
    /// An operator's rebalance ends after this long, even if the cluster is not balanced.
    pub rebalance_us_max: u64,
    /// The group map remembers at least this many divisions and joins, and forgets at least as many at a time.
    pub changes_kept: u32,
}

impl Default for ControllerLimits {
    fn default() -> Self {
        Self {
            placement: PlacementLimits::default(),
            tick_us: 100_000,
            node_down_after_us: 3_000_000,
            repeat_after_us: 1_500_000,
            order_timeout_us: 5_000_000,
            orders_max: 64,
            hold_leader_us: 600_000_000,
            rebalance_us_max: 3_600_000_000,
            changes_kept: 64,
        }
    }
}

impl ControllerLimits {
    /// Sets how long a node must be silent before it is replaced. This is never less than the time until it counts as
    /// down.
    #[must_use]
    pub fn replacing_after(mut self, silent_us: u64) -> Self {
        let tick_us = self.tick_us.max(1);
        let alive_ticks_max = self.node_down_after_us / tick_us;
        self.placement.replace_after_ticks = (silent_us / tick_us).max(alive_ticks_max + 1);
        self
    }
}

/// An action for the node to take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControllerAction {
    /// Propose this command to the local replica of the meta group.
    Propose(MetaCommand),
    /// Send this order to the node that it names, which may be this one.
    Order(Order),
}

/// A report and its arrival time.
#[derive(Debug)]
struct Heard {
    report: NodeReport,
    traffic: Traffic,
    /// The latest usage that the node has sent.
    usage: Option<NodeUsage>,
    at: Monotonic,
}

/// The meta leader's state, which lasts only as long as its leadership.
#[derive(Debug)]
pub struct Controller {
    limits: ControllerLimits,
    since: Option<Monotonic>,
    reports: BTreeMap<NodeId, Heard>,
    /// Counts the changes in the reports that can affect a decision.
    change_count: u64,
    /// The number of nodes at the last tick, and when it last grew.
    node_count: Option<usize>,
    joined_at: Option<Monotonic>,
    /// The last decision.
    decided: Option<Decided>,
    under_way: UnderWay,
    vacancies: Vacancies,
    /// The groups whose leaders an operator has moved, and when.
    held: BTreeMap<GroupId, Monotonic>,
    /// The start of the rebalance in progress.
    rebalancing: Option<Monotonic>,
    clocks: clocks::ClockReadings,
    leaders: leader_policy::PolicyState,
    capacity: capacity::CapacityState,
    regroup: regroup::RegroupState,
}

/// Each group's state and term, as reported by its newest leader.
#[derive(Debug, Default)]
struct Seen {
    terms: BTreeMap<GroupId, Term>,
    groups: BTreeMap<GroupId, GroupSeen>,
}

/// Replicas that are suspect or lost.
type Doubted = BTreeSet<(GroupId, ReplicaId)>;

impl Controller {
    /// For a node that has just become the leader of the meta group.
    #[must_use]
    pub fn new(mut limits: ControllerLimits) -> Self {
        limits.placement.alive_ticks_max = limits.node_down_after_us / limits.tick_us.max(1);
        Self {
            limits,
            since: None,
            reports: BTreeMap::new(),
            change_count: 0,
            node_count: None,
            joined_at: None,
            decided: None,
            under_way: UnderWay::default(),
            vacancies: Vacancies::default(),
            held: BTreeMap::new(),
            rebalancing: None,
            clocks: clocks::ClockReadings::default(),
            leaders: leader_policy::PolicyState::default(),
            capacity: capacity::CapacityState::default(),
            regroup: regroup::RegroupState::default(),
        }
    }

    /// Replaces the limits.
    pub fn set_limits(&mut self, mut limits: ControllerLimits) {
        limits.placement.alive_ticks_max = limits.node_down_after_us / limits.tick_us.max(1);
        if self.limits != limits {
            self.limits = limits;
            self.decided = None;
        }
    }

    /// The latest report of each node, with its arrival time.
    pub fn reports(&self) -> impl Iterator<Item = (&NodeReport, Monotonic)> {
        self.reports.values().map(|heard| (&heard.report, heard.at))
    }

    /// Records a node's report.
    pub fn heard(&mut self, report: NodeReport, now: Monotonic) {
        let id = report.node.id;
        if self.reports.len() < NODES_MAX || self.reports.contains_key(&id) {
            let known = self.reports.get(&id);
            let says_the_same = known.is_some_and(|known| known.report.decides_as(&report));
            self.change_count += u64::from(!says_the_same);
            let (traffic, at) = (Traffic::default(), now);
            let usage = self.reports.remove(&id).and_then(|known| known.usage);
            self.reports.insert(
                id,
                Heard {
                    report,
                    traffic,
                    usage,
                    at,
                },
            );
        }
    }

    /// A node is alive but too busy to report, so its last report stays valid.
    pub fn excuse(&mut self, node: NodeId, now: Monotonic) {
        if let Some(heard) = self.reports.get_mut(&node) {
            heard.at = now;
        }
    }

    /// Starts an operator's rebalance of replicas, voters and leaders. Until it is done, leaders move for smaller
    /// imbalances than usual. It does not survive a change of the meta leader.
    pub fn rebalance(&mut self, now: Monotonic) {
        self.rebalancing = Some(now);
        self.held.clear();
        let until = now.plus_us(self.limits.hold_leader_us);
        self.leaders.tracker.suspend(until);
    }

    /// Whether a rebalance is in progress.
    #[must_use]
    pub fn is_rebalancing(&self) -> bool {
        self.rebalancing.is_some()
    }

    /// Records that an operator has moved a group's leader. Balancing leaves it in place for a while, and moves others
    /// instead.
    pub fn hold_leader(&mut self, group: GroupId, now: Monotonic) {
        if self.held.len() < usize::from(SLOTS) || self.held.contains_key(&group) {
            self.held.insert(group, now);
        }
    }

    /// Whether a node has reported recently.
    #[must_use]
    pub fn is_up(&self, node: NodeId, now: Monotonic) -> bool {
        let heard = self.reports.get(&node);
        heard.is_some_and(|heard| self.is_fresh(heard, now))
    }

    /// Returns the actions to take now. Call it about every 100 ms, with the meta group's applied topology.
    pub fn tick(&mut self, now: Monotonic, topology: &Topology) -> Vec<ControllerAction> {
        let since = *self.since.get_or_insert(now);
        if !topology.is_formed() {
            return Vec::new();
        }
        self.reports.retain(|id, _| topology.nodes.contains_key(id));
        let count = topology.nodes.len();
        if self.node_count.replace(count).is_some_and(|it| it < count) {
            self.joined_at = Some(now);
        }
        let timeout_us = self.limits.hold_leader_us;
        self.held.retain(|_, at| now.since_us(*at) < timeout_us);
        let timeout_us = self.limits.rebalance_us_max;
        self.rebalancing
            .take_if(|begun| now.since_us(*begun) >= timeout_us);
        self.update_leader_preference(now, topology);
        let inputs = self.inputs(now, since, topology);
        // Usually nothing has changed. The last decision then still holds, and only its actions that had no effect are
        // repeated.
        let last = self
            .decided
            .take()
            .filter(|decided| decided.inputs == inputs);
        let is_due = last.is_none() || self.is_measurement_due(now, topology);
        let measured = is_due.then(|| self.measure_for_decision(now, topology));
        let decided = match last {
            Some(decided) if measured.as_ref().is_none_or(|it| *it == decided.measured) => decided,
            _ => {
                let decided =
                    self.decide(now, since, inputs, measured.unwrap_or_default(), topology);
                self.vacancies.note(&decided.seen, now);
                decided
            }
        };
        self.under_way.forget(now, &self.limits, &decided.seen);
        let usage = decided.measured.usage.as_ref();
        let first = match topology.is_too_old() {
            true => self.presume_upgrades(now, since, topology),
            false => self.regroup_actions(now, topology, &decided.seen, usage),
        };
        let begin = |action: &&ControllerAction| self.under_way.begin(action, now, &self.limits);
        let is_due = |it: &&ControllerAction| !topology.is_too_old() || upgrade::is_step(it);
        let actions = first.iter().chain(&decided.actions).filter(is_due);
        let actions = actions.filter(begin).cloned().collect();
        if decided.is_even && self.rebalancing.take().is_some() {
            return actions;
        }
        self.decided = Some(decided);
        actions
    }

    fn decide(
        &mut self,
        now: Monotonic,
        since: Monotonic,
        inputs: DecisionInputs,
        measured: Measured,
        topology: &Topology,
    ) -> Decided {
        let doubted = self.doubted(now, topology);
        let Seen { terms, groups } = self.seen(now, topology, &doubted);
        let observed = Observed {
            silent_ticks: self.silent(now, since, topology),
            groups,
            held_leaders: self.held.keys().copied().collect(),
            followers_only: inputs.followers_only.clone(),
            preference: inputs.preference.clone(),
            wants_groups_by_master: inputs.wants_groups_by_master,
            defers_search: true,
            usage: measured.usage,
        };
        let mut limits = self.limits.placement;
        // A new controller places nothing before it knows the limits of the nodes that are up.
        let awaits_limits = observed.silent_ticks.len() < topology.nodes.len()
            && self.reports.values().any(|heard| heard.usage.is_some());
        let Planned {
            commands: desired,
            shortage,
            job,
        } = match awaits_limits {
            true => Planned::default(),
            false => plan_placement(topology, &observed, &limits, self.rebalancing.is_some()),
        };
        self.capacity.shortage = shortage;
        if self.rebalancing.is_some() {
            limits.leader_slack_percent = 0;
        }
        let mut steps = Vec::new();
        // A division changes no desired placement before it ends, so moves need not wait for it.
        if desired
            .iter()
            .all(|it| matches!(it, MetaCommand::BeginRegroup { .. }))
        {
            (steps, self.capacity.reservations) =
                plan_with_reservations(topology, &observed, &limits);
        }
        // A group without a report from its leader cannot be assumed to be at its desired placement.
        let all_heard = topology
            .places()
            .all(|(group, _)| observed.groups.contains_key(&group));
        let is_placed = desired.is_empty()
            && job.is_none()
            && topology.pending_child().is_none()
            && !awaits_limits;
        let is_even = is_placed && steps.is_empty() && all_heard;
        let is_at_rest = is_placed
            && steps
                .iter()
                .all(|it| matches!(it, PlacementStep::TransferLeader { .. }));
        self.regroup.at_rest_since = is_at_rest.then(|| self.regroup.at_rest_since.unwrap_or(now));
        let seen = Seen {
            terms,
            groups: observed.groups,
        };
        let observed_changes = self.observed_changes(now, topology, &seen, &doubted);
        let mut actions: Vec<ControllerAction> =
            observed_changes.map(ControllerAction::Propose).collect();
        actions.extend(strangers(topology, &seen).map(ControllerAction::Propose));
        actions.extend(upgrade::newer_semantics(topology).map(ControllerAction::Propose));
        actions.extend(
            measured
                .weights
                .iter()
                .cloned()
                .map(ControllerAction::Propose),
        );
        actions.extend(desired.into_iter().map(ControllerAction::Propose));
        let steps = steps.into_iter();
        actions.extend(steps.filter_map(|step| act(step, topology, &seen)));
        Decided {
            inputs,
            measured: Measured {
                usage: observed.usage,
                weights: measured.weights,
            },
            seen,
            actions,
            job,
            is_even,
        }
    }

    /// The search that the last tick needs. The node runs one at a time on another thread, and proposes the result.
    ///
    /// After a join it waits for more joins, unless all groups are so small that a second move costs nothing.
    #[must_use]
    pub fn layout_job(&self, now: Monotonic) -> Option<LayoutJob> {
        let mut groups = self.fresh(now).flat_map(|report| &report.groups);
        let expects_joins = (self.joined_at).is_some_and(|it| now.since_us(it) < MORE_JOINS_US);
        if expects_joins && !groups.all(GroupReport::is_small) {
            return None;
        }
        self.decided.as_ref()?.job.clone()
    }

    /// The nodes that have been silent long enough to be replaced, if other nodes have room.
    #[must_use]
    pub fn given_up(&self, now: Monotonic, topology: &Topology) -> BTreeSet<NodeId> {
        let observed = Observed {
            silent_ticks: self.silent(now, self.since.unwrap_or(now), topology),
            ..Observed::default()
        };
        given_up(topology, &observed, &self.limits.placement)
    }

    fn is_fresh(&self, heard: &Heard, now: Monotonic) -> bool {
        now.since_us(heard.at) <= self.limits.node_down_after_us
    }

    fn fresh(&self, now: Monotonic) -> impl Iterator<Item = &NodeReport> {
        let fresh = self.reports.values();
        fresh
            .filter(move |heard| self.is_fresh(heard, now))
            .map(|heard| &heard.report)
    }

    /// How many ticks each node has been silent. A node that has not reported yet is omitted until it would count as
    /// down.
    fn silent(
        &self,
        now: Monotonic,
        since: Monotonic,
        topology: &Topology,
    ) -> BTreeMap<NodeId, u64> {
        let silent = |id: &NodeId| {
            let heard = self.reports.get(id);
            let us = now.since_us(heard.map_or(since, |heard| heard.at));
            let known = heard.is_some() || us > self.limits.node_down_after_us;
            known.then(|| (*id, us / self.limits.tick_us.max(1)))
        };
        topology.nodes.keys().filter_map(silent).collect()
    }

    /// The replicas that their nodes report as suspect or lost, and that may therefore lack acknowledged entries.
    fn doubted(&self, now: Monotonic, topology: &Topology) -> Doubted {
        let mut doubted = Doubted::new();
        for report in self.fresh(now) {
            let own = |(group, id): &&(GroupId, ReplicaId)| {
                let place = topology.place(*group);
                place.and_then(|place| place.node_of(*id)) == Some(report.node.id)
            };
            let all = report.suspect.iter().chain(&report.lost);
            doubted.extend(all.filter(own).copied());
        }
        doubted
    }

    /// The groups that have a leader. If several replicas claim to lead, the one with the newest term wins. A claim is
    /// ignored unless it comes from the replica's own node. Suspect and lost replicas never count as caught up, because
    /// the leader's knowledge of them predates the loss.
    fn seen(&self, now: Monotonic, topology: &Topology, doubted: &Doubted) -> Seen {
        let mut seen = Seen::default();
        for report in self.fresh(now) {
            for group in &report.groups {
                let (Some(led), Some(place)) = (&group.leads, topology.place(group.group)) else {
                    continue;
                };
                let newest = seen.terms.get(&group.group).copied();
                if newest >= Some(group.term)
                    || place.node_of(group.replica) != Some(report.node.id)
                {
                    continue;
                }
                let sound = |id: &ReplicaId| !doubted.contains(&(group.group, *id));
                let caught_up = led.caught_up.iter().copied();
                let group_seen = GroupSeen {
                    leader: group.replica,
                    members: led.members.clone(),
                    changed: led.changed,
                    changing: led.changing,
                    caught_up: caught_up.filter(sound).collect(),
                    is_small: group.is_small(),
                };
                seen.terms.insert(group.group, group.term);
                seen.groups.insert(group.group, group_seen);
            }
        }
        seen
    }

    /// The commands that record in the topology what the reports have newly shown.
    fn observed_changes(
        &self,
        now: Monotonic,
        topology: &Topology,
        seen: &Seen,
        doubted: &Doubted,
    ) -> impl Iterator<Item = MetaCommand> {
        let mut commands = Vec::new();
        for report in self.fresh(now) {
            let node = &report.node;
            let known = topology.nodes.get(&node.id);
            let differs = known.is_some_and(|known| !is_described_by(known, node));
            // Two nodes that claim the same address would mark each other as suspect forever.
            let mut others = self.fresh(now).map(|other| &other.node);
            if differs && !others.any(|other| other.id != node.id && other.has_address_of(node)) {
                let node = node.clone();
                commands.push(MetaCommand::Update { node });
            }
            // A suspect replica is replaced by a new one if the others could elect a leader without it. Otherwise it
            // may still be needed. The reports about suspects may be older than the leader's report.
            let suspects = report.suspect.iter();
            let given_up = suspects.filter(|(group_id, id)| {
                let group = seen.groups.get(group_id);
                group.is_some_and(|group| {
                    group.leader != *id && is_without_doubt(topology, *group_id, group, doubted)
                })
            });
            for &(group_id, replica) in report.lost.iter().chain(given_up) {
                let place = topology.place(group_id);
                let held = place.and_then(|place| place.replicas.get(&replica));
                if held.is_some_and(|held| held.node == node.id && !held.lost) {
                    commands.push(MetaCommand::MarkLost {
                        group: group_id,
                        replica,
                    });
                }
            }
        }
        commands.into_iter()
    }
}

/// A restarted meta group may have forgotten the last ids that it allocated. Members with such ids are recorded as
/// lost, and thus removed.
fn strangers(topology: &Topology, seen: &Seen) -> Option<MetaCommand> {
    let mut strangers = Vec::new();
    for (&group_id, group) in &seen.groups {
        let Some(place) = topology
            .place(group_id)
            .filter(|it| group.changed > it.changed)
        else {
            continue;
        };
        let members = group.members.all().into_iter();
        let forgotten = members.filter(|id| place.replica_state(*id) == ReplicaIdState::Removed);
        strangers.extend(forgotten.map(|id| (group_id, id)));
    }
    (!strangers.is_empty()).then(|| {
        MetaCommand::Recover(Recovery {
            strangers,
            ..Recovery::default()
        })
    })
}

/// Whether a majority of a group's voters is neither suspect nor lost, so that dropping the others loses no data.
fn is_without_doubt(
    topology: &Topology,
    group_id: GroupId,
    group: &GroupSeen,
    doubted: &Doubted,
) -> bool {
    let place = topology.place(group_id);
    let is_sound = |id: &&ReplicaId| {
        let held = place.and_then(|place| place.replicas.get(id));
        held.is_some_and(|held| !held.lost) && !doubted.contains(&(group_id, **id))
    };
    let most = |voters: &[ReplicaId]| voters.iter().filter(is_sound).count() > voters.len() / 2;
    let Members {
        voters, outgoing, ..
    } = &group.members;
    most(voters) && (outgoing.is_empty() || most(outgoing))
}

/// Converts a placement step into an action.
fn act(step: PlacementStep, topology: &Topology, seen: &Seen) -> Option<ControllerAction> {
    let group_id = step.group();
    let (term, group) = (seen.terms.get(&group_id)?, seen.groups.get(&group_id)?);
    let place = topology.place(group_id)?;
    let order = |based_on, task| {
        let to = place.node_of(group.leader)?;
        let term = *term;
        Some(ControllerAction::Order(Order {
            to,
            group: group_id,
            term,
            based_on,
            task,
        }))
    };
    match step {
        PlacementStep::Record {
            group: group_id,
            members,
            changed,
        } => Some(ControllerAction::Propose(MetaCommand::RecordMembership {
            group: group_id,
            members,
            changed,
        })),
        // The meta group allocates the id before the replica is added to the group.
        PlacementStep::AddLearner { node, replica, .. } if place.node_of(replica) != Some(node) => {
            Some(ControllerAction::Propose(MetaCommand::Allot {
                group: group_id,
                node,
                replica,
            }))
        }
        PlacementStep::AddLearner {
            replica, based_on, ..
        } => order(based_on, Task::AddLearner(replica)),
        PlacementStep::ChangeVoters {
            promote,
            demote,
            based_on,
            ..
        } => order(based_on, Task::ChangeVoters { promote, demote }),
        PlacementStep::Remove {
            replica, based_on, ..
        } => order(based_on, Task::Remove(replica)),
        PlacementStep::TransferLeader { to, .. } => order(group.changed, Task::TransferLeader(to)),
    }
}

#[cfg(test)]
mod tests;

//! Plans each group's next step towards its desired placement. A group makes one change at a time (invariant 8), the
//! total number of copies is bounded, and no step makes a group depend on replicas that are down or lagging.

use super::leaders::LeaderCounts;
use super::preference::place_leaders;
use super::room::{Admissions, Reservations};
use super::senders::spread_senders;
use super::{
    copy_weight, destinations, GroupSeen, Health, Observed, PlacementLimits, PlacementStep,
    SMALL_COPIES_AS_ONE,
};
use ringfort_cluster::topology::{GroupPlacement, Topology, META_GROUP};
use ringfort_cluster::types::{GroupId, ReplicaId};
use ringfort_cluster::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// A group with this many replicas must drop an unwanted one before it gets another.
const REPLICAS_TIDY_MAX: usize = 12;

/// The next steps, at most one for each group: first those that move replicas, then those that balance leaders.
#[must_use]
pub fn plan(
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
) -> Vec<PlacementStep> {
    plan_with_reservations(topology, observed, limits).0
}

/// Like `plan`, but also returns the room that nodes must keep free for running and waiting copies.
#[must_use]
pub fn plan_with_reservations(
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
) -> (Vec<PlacementStep>, Reservations) {
    // A copy waits for the replicas that are to leave its target, instead of evicting. It evicts if all wait for each other.
    let (steps, reservations, is_stuck) =
        plan_steps(topology, observed, limits, shedding_nodes(topology));
    if !is_stuck {
        return (steps, reservations);
    }
    let (steps, reservations, _) = plan_steps(topology, observed, limits, BTreeSet::new());
    (steps, reservations)
}

/// The nodes that have a replica which the layout puts elsewhere.
fn shedding_nodes(topology: &Topology) -> BTreeSet<NodeId> {
    let shards = topology.layout().map(|_| destinations(topology));
    let leaving = shards.into_iter().flatten().flat_map(|(group, desired)| {
        let nodes = topology.groups[group].replicas.values().map(|it| it.node);
        nodes.filter(|node| !desired.nodes().any(|it| it == *node))
    });
    leaving.collect()
}

/// Also returns whether copies wait for `shedding` nodes although nothing else is under way.
fn plan_steps(
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
    shedding: BTreeSet<NodeId>,
) -> (Vec<PlacementStep>, Reservations, bool) {
    let health = Health::new(topology, observed, limits);
    let mut groups: Vec<ObservedGroup> = (topology.places())
        .filter_map(|(group_id, place)| {
            let seen = observed.groups.get(&group_id)?;
            let health = &health;
            Some(ObservedGroup {
                group: group_id,
                place,
                seen,
                health,
            })
        })
        .collect();
    // Everything else depends on the meta group.
    groups.sort_by_key(|group| group.group != META_GROUP);
    // Who leads a group without slots does not matter.
    let map = topology.sharing.as_ref().and_then(|_| topology.group_map());
    let has_joined =
        |group: &ObservedGroup| map.as_ref().is_some_and(|it| it.has_joined(group.group));
    groups.sort_by_key(has_joined);
    let serving = groups.partition_point(|it| !has_joined(it));
    let mut led = LeaderCounts::count(&groups[..serving], &health);
    let replica_on = |node, group_id| {
        let (place, seen) = (topology.place(group_id)?, observed.groups.get(&group_id)?);
        Some((place, seen, place.replica_on(node)))
    };
    let has_begun = |node, group_id| {
        replica_on(node, group_id).is_none_or(|(_, seen, replica)| {
            seen.changing || replica.is_some_and(|id| seen.members.all().contains(&id))
        })
    };
    let admissions = (health.usage).map(|usage| Admissions::new(topology, usage, has_begun));
    let mut copies = Copies::under_way(&groups, admissions, shedding);
    let joining = topology.pending_join().map(|(source, _)| source);
    let (mut steps, mut idle) = (Vec::new(), Vec::new());
    for group in &groups {
        match group.step(&mut copies, limits, &mut led) {
            Next::Do(step) => steps.push(step),
            Next::Wait => {}
            Next::Nothing if has_joined(group) => {}
            // A frozen source answers nothing until its node's target has taken the keys, and that replica may lag.
            Next::Nothing if joining == Some(group.group) => {}
            // The pieces of a shared group are sent in order, and a new leader would start over.
            Next::Nothing if map.is_some() && group.is_catching_up() => {}
            Next::Nothing => idle.push(group),
        }
    }
    let is_stuck = copies.has_deferred
        && copies.all == 0
        && steps.is_empty()
        && groups.iter().all(ObservedGroup::is_at_rest)
        && !topology.is_regrouping()
        && destinations(topology).all(|(group, it)| topology.groups[group].desired == *it);
    if let Some(map) = map
        .as_ref()
        .filter(|_| steps.is_empty() && topology.is_fully_replicated() && !topology.is_regrouping())
    {
        let pieces = groups[..serving]
            .iter()
            .filter(|it| it.group != META_GROUP && !it.seen.is_small && it.is_catching_up());
        steps = spread_senders(&Vec::from_iter(pieces), map, observed);
    }
    let is_at_rest = idle.len() == serving;
    steps.extend(place_leaders(&idle, observed, &mut led, is_at_rest, limits));
    steps.truncate(limits.steps_max);
    let is_missing = |node, group_id| {
        replica_on(node, group_id).is_some_and(|(place, seen, replica)| {
            let has_data = |id| seen.caught_up.contains(&id) || place.members.voters.contains(&id);
            health.is_alive(node) && !replica.is_some_and(has_data)
        })
    };
    let reservations = copies.admissions.map(|it| it.into_reservations(is_missing));
    (steps, reservations.unwrap_or_default(), is_stuck)
}

/// The copies in progress, counted by their [`copy_weight`].
struct Copies<'a> {
    all: usize,
    /// By receiving node.
    to: BTreeMap<NodeId, usize>,
    /// By sending node.
    from: BTreeMap<NodeId, usize>,
    admissions: Option<Admissions<'a>>,
    /// The nodes on which a copy does not evict, and whether one waits for that reason.
    shedding: BTreeSet<NodeId>,
    has_deferred: bool,
}

impl<'a> Copies<'a> {
    fn under_way(
        groups: &[ObservedGroup],
        admissions: Option<Admissions<'a>>,
        shedding: BTreeSet<NodeId>,
    ) -> Self {
        let mut copies = Self {
            shedding,
            has_deferred: false,
            admissions,
            all: 0,
            to: BTreeMap::new(),
            from: BTreeMap::new(),
        };
        for group in groups.iter().filter(|group| group.group != META_GROUP) {
            let learners = group.seen.members.learners.iter();
            for &learner in learners.filter(|id| !group.seen.caught_up.contains(id)) {
                // A copy to a node that is down makes no progress, and must not block the others.
                if let Some(node) = group.usable_node(learner) {
                    copies.count(group, node);
                }
            }
        }
        copies
    }

    fn count(&mut self, group: &ObservedGroup, to: NodeId) {
        let weight = copy_weight(group.seen.is_small);
        self.all += weight;
        *self.to.entry(to).or_default() += weight;
        if let Some(from) = group.sender() {
            *self.from.entry(from).or_default() += weight;
        }
    }

    /// Reserves capacity for another copy. Returns false if there is none, or if the node has to evict first.
    fn begin(&mut self, group: &ObservedGroup, to: NodeId, limits: &PlacementLimits) -> bool {
        // The meta group is small and needed everywhere, so it is exempt from the limits.
        if group.group == META_GROUP {
            return true;
        }
        let has_room = |taken: usize, copies_max: usize| {
            taken + copy_weight(group.seen.is_small)
                <= copies_max.saturating_mul(SMALL_COPIES_AS_ONE)
        };
        let of = |nodes: &BTreeMap<NodeId, usize>, node| nodes.get(&node).copied().unwrap_or(0);
        let sends = |from| has_room(of(&self.from, from), limits.copies_from_node_max);
        let room = has_room(self.all, limits.copies_max)
            && has_room(of(&self.to, to), limits.copies_of_node_max)
            && group.sender().is_none_or(sends);
        // A replica whose id is allocated has already been admitted, and cannot be withdrawn.
        let is_new = group.place.replica_on(to).is_none();
        let could_fit = |it: &mut Admissions| !is_new || it.could_fit(to, group.group);
        if !room || !self.admissions.as_mut().is_none_or(could_fit) {
            return false;
        }
        let is_repair = || {
            group
                .seen
                .members
                .voters
                .iter()
                .any(|it| group.usable_node(*it).is_none())
                || group.place.replicas.len() < group.place.desired.nodes().count()
        };
        if is_new
            && self.shedding.contains(&to)
            && !is_repair()
            && self
                .admissions
                .as_mut()
                .is_some_and(|it| it.would_evict(to, group.group))
        {
            self.has_deferred = true;
            return false;
        }
        self.count(group, to);
        self.reserve(group, to)
    }

    /// Whether the node has the memory and the disk space for the copy now.
    fn reserve(&mut self, group: &ObservedGroup, to: NodeId) -> bool {
        let admissions = self
            .admissions
            .as_mut()
            .filter(|_| group.group != META_GROUP);
        admissions.is_none_or(|it| it.reserve(to, group.group))
    }
}

enum Next {
    Do(PlacementStep),
    /// The group is not at its desired placement, but no step is possible now.
    Wait,
    /// The group is at its desired placement.
    Nothing,
}

/// A group's placement together with its observed state.
pub(super) struct ObservedGroup<'a> {
    pub group: GroupId,
    pub place: &'a GroupPlacement,
    pub seen: &'a GroupSeen,
    pub health: &'a Health<'a>,
}

impl ObservedGroup<'_> {
    /// The replicas on the nodes that should be voters.
    fn desired_voters(&self) -> Vec<ReplicaId> {
        let voters = self.place.desired.voters.iter();
        voters
            .filter_map(|&node| self.place.replica_on(node))
            .collect()
    }

    /// The leader's node.
    pub fn sender(&self) -> Option<NodeId> {
        self.place.node_of(self.seen.leader)
    }

    /// The node of a replica, if the replica is not lost and the node is alive.
    pub fn usable_node(&self, replica: ReplicaId) -> Option<NodeId> {
        let held = self.place.replicas.get(&replica)?;
        (!held.lost && self.health.is_alive(held.node)).then_some(held.node)
    }

    /// Whether a replica is alive and up to date, so that it can acknowledge new entries or become leader.
    pub fn is_ready(&self, replica: ReplicaId) -> bool {
        self.seen.caught_up.contains(&replica) && self.usable_node(replica).is_some()
    }

    /// Whether no membership change is known to be in progress or unrecorded.
    pub fn is_at_rest(&self) -> bool {
        self.seen.is_at_rest(self.place)
    }

    fn step(&self, copies: &mut Copies, limits: &PlacementLimits, led: &mut LeaderCounts) -> Next {
        let seen = self.seen;
        if seen.changing || seen.members.is_joint() || seen.changed < self.place.changed {
            return Next::Wait;
        }
        if seen.changed > self.place.changed {
            return Next::Do(PlacementStep::Record {
                group: self.group,
                members: seen.members.clone(),
                changed: seen.changed,
            });
        }
        // The common case.
        if self.is_as_desired() {
            return self.add_stranded(copies).map_or(Next::Nothing, Next::Do);
        }
        // Do not change a group that cannot commit, or whose state is unclear.
        if !self.can_commit() {
            return Next::Wait;
        }
        let step = (self.change_voters())
            .or_else(|| self.hand_over(led))
            .or_else(|| self.remove())
            .or_else(|| self.add(copies, limits));
        step.map_or(Next::Wait, Next::Do)
    }

    /// Whether a live replica is behind a leader that may stay.
    fn is_catching_up(&self) -> bool {
        let is_behind =
            |id: &ReplicaId| self.usable_node(*id).is_some() && !self.seen.caught_up.contains(id);
        self.may_lead(self.seen.leader) && self.seen.members.all().iter().any(is_behind)
    }

    /// Whether a majority of the voters is ready.
    pub fn can_commit(&self) -> bool {
        self.has_quorum(self.seen.members.voters.iter().copied())
    }

    /// Whether a majority of these voters is ready.
    fn has_quorum(&self, voters: impl ExactSizeIterator<Item = ReplicaId>) -> bool {
        let needed = voters.len() / 2 + 1;
        voters.filter(|&voter| self.is_ready(voter)).count() >= needed
    }

    fn voters_are_desired(&self) -> bool {
        self.are_on(&self.seen.members.voters, &self.place.desired.voters)
    }

    fn is_as_desired(&self) -> bool {
        let (members, desired) = (&self.seen.members, &self.place.desired);
        self.voters_are_desired() && self.are_on(&members.learners, &desired.learners)
    }

    /// Whether these replicas are on exactly these nodes, and none is lost.
    fn are_on(&self, replicas: &[ReplicaId], nodes: &[NodeId]) -> bool {
        let is_on = |&node: &NodeId| {
            let there = |id: &&ReplicaId| self.place.node_of(**id) == Some(node);
            let replica = replicas.iter().find(there);
            // A node can have a new replica in addition to a lost one.
            replica.is_some_and(|&id| !self.is_lost(id))
        };
        replicas.len() == nodes.len() && nodes.iter().all(is_on)
    }

    fn is_lost(&self, replica: ReplicaId) -> bool {
        let held = self.place.replicas.get(&replica);
        held.is_none_or(|held| held.lost)
    }

    /// Promotes and demotes as many replicas as are ready, in one joint change.
    ///
    /// The number of voters stays odd and between the current and the desired number, so that no intermediate state
    /// needs more live nodes than before. The only exception is the replacement of a leader from which no other voter
    /// should take over: it cannot demote itself, so it and its replacement both vote for a moment.
    fn change_voters(&self) -> Option<PlacementStep> {
        let members = &self.seen.members;
        let desired_voters = self.desired_voters();
        let promotable: Vec<ReplicaId> = (members.learners.iter().copied())
            .filter(|id| desired_voters.contains(id) && self.is_ready(*id))
            .collect();
        let mut demotable: Vec<ReplicaId> = (members.voters.iter().copied())
            .filter(|id| !desired_voters.contains(id) && *id != self.seen.leader)
            .collect();
        // Demote the voters that are not ready first.
        demotable.sort_by_key(|&id| (self.is_ready(id), id));
        let (now, desired) = (members.voters.len(), self.place.desired.voters.len());
        let choices = (0..=promotable.len()).rev().flat_map(|promote| {
            (0..=demotable.len())
                .rev()
                .map(move |demote| (promote, demote))
        });
        for (promote, demote) in choices.filter(|&choice| choice != (0, 0)) {
            let (promote, demote) = (&promotable[..promote], &demotable[..demote]);
            let then: BTreeSet<ReplicaId> = (members.voters.iter().chain(promote).copied())
                .filter(|id| !demote.contains(id))
                .collect();
            let between = now.min(desired) <= then.len() && then.len() <= now.max(desired);
            let exchange = now == desired
                && matches!((promote, demotable.len()), (&[new], 0) if self.must_take_over(new));
            let fit = exchange || (between && (then.len() % 2 == 1 || then.len() == desired));
            if fit && self.has_quorum(then.iter().copied()) {
                return Some(PlacementStep::ChangeVoters {
                    group: self.group,
                    promote: promote.to_vec(),
                    demote: demote.to_vec(),
                    based_on: self.place.changed,
                });
            }
        }
        None
    }

    /// Whether a learner should become the next leader, because there is no other voter, or because those that are
    /// ready would hand the leadership back.
    fn must_take_over(&self, learner: ReplicaId) -> bool {
        let (leader, voters) = (self.seen.leader, &self.seen.members.voters);
        let mut others = voters.iter().filter(|id| **id != leader);
        let has_no_successor = !others.any(|&id| self.is_ready(id) && self.may_lead(id));
        voters.len() == 1 || has_no_successor && self.may_lead(learner)
    }

    fn may_lead(&self, replica: ReplicaId) -> bool {
        (self.place.node_of(replica)).is_none_or(|node| self.health.may_lead(node))
    }

    /// Transfers leadership from a replica that should no longer vote to one that should.
    fn hand_over(&self, led: &mut LeaderCounts) -> Option<PlacementStep> {
        let (from, desired_voters) = (self.seen.leader, self.desired_voters());
        if desired_voters.contains(&from) {
            return None;
        }
        let staying = self.seen.members.voters.iter().copied();
        let ready = staying.filter(|id| desired_voters.contains(id) && self.is_ready(*id));
        let must_not = |id| !self.may_lead(id);
        let to = ready.min_by_key(|&id| {
            let node = self.place.node_of(id);
            let rank = node.map(|node| self.health.preference.rank(node));
            let is_master = node.as_ref() == self.health.preference.masters.get(&self.group);
            (
                must_not(id),
                rank,
                !is_master,
                node.map(|node| led.fullness(node)),
                id,
            )
        })?;
        // It would hand the leadership back, and each transfer restarts the copies to the learners.
        let ready = desired_voters.iter().filter(|id| self.is_ready(**id));
        if must_not(to) && ready.count() < self.place.desired.voters.len() {
            return None;
        }
        led.moved(self.group, None, self.place.node_of(to));
        Some(PlacementStep::TransferLeader {
            group: self.group,
            to,
        })
    }

    /// Removes an unwanted learner, once it is no longer needed as a spare copy.
    fn remove(&self) -> Option<PlacementStep> {
        let place = self.place;
        let desired: BTreeSet<ReplicaId> = place
            .desired
            .nodes()
            .filter_map(|node| place.replica_on(node))
            .collect();
        let spares_wait = |&node: &NodeId| {
            self.health.is_alive(node)
                && !place.replica_on(node).is_some_and(|id| self.is_ready(id))
        };
        // With a single voter, the learners are the only other copies.
        let copied =
            place.desired.voters.len() > 1 || !place.desired.learners.iter().any(spares_wait);
        let tidy = self.voters_are_desired() && copied;
        if !tidy && place.replicas.len() < REPLICAS_TIDY_MAX {
            return None;
        }
        let learners = &self.seen.members.learners;
        let replica = *learners.iter().find(|id| !desired.contains(id))?;
        Some(PlacementStep::Remove {
            group: self.group,
            replica,
            based_on: place.changed,
        })
    }

    /// Adds a replica that was allocated but is no longer desired, so that it can be removed. Its id cannot simply be
    /// withdrawn, because a delayed order could still add it.
    fn add_stranded(&self, copies: &mut Copies) -> Option<PlacementStep> {
        let (place, members) = (self.place, &self.seen.members);
        let is_member = |id| members.voters.contains(id) || members.learners.contains(id);
        let mut others = place.replicas.keys().filter(|id| !is_member(id));
        let (replica, node) = others.find_map(|&id| Some((id, self.usable_node(id)?)))?;
        (self.can_commit() && copies.reserve(self, node)).then_some(PlacementStep::AddLearner {
            group: self.group,
            node,
            replica,
            based_on: place.changed,
        })
    }

    /// Adds a learner on a desired node that has no replica yet.
    fn add(&self, copies: &mut Copies, limits: &PlacementLimits) -> Option<PlacementStep> {
        let (place, members) = (self.place, self.seen.members.all());
        let is_splitting =
            (self.health.topology.pending_child()).is_some_and(|(parent, _)| parent == self.group);
        for node in place.desired.nodes() {
            let there = place.replica_on(node);
            let lacks = there.map_or(!is_splitting, |id| !members.contains(&id));
            if lacks && self.health.is_alive(node) && copies.begin(self, node, limits) {
                return Some(PlacementStep::AddLearner {
                    group: self.group,
                    node,
                    replica: there.unwrap_or(place.next_replica),
                    based_on: place.changed,
                });
            }
        }
        None
    }
}

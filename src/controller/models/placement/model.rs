//! A cluster in which everything works but nothing is real: groups have members and a leader and no log, copying takes one
//! round, a node is up or down. Carries out the steps of the placement, refuses what a real group would refuse, and counts what
//! deciding costs. `benches/placement.rs` uses it too, with many nodes.

use ringfort_cluster::sim::SimRng;
use ringfort_cluster::topology::{
    ClusterId, DesiredPlacement, Members, Node, NodePorts, META_GROUP,
};
use ringfort_cluster::{Epoch, GroupId, MetaCommand, NodeId, ReplicaId, Slot, Topology};
use ringfort_controller::placement::{
    plan, plan_desired, Capacity, Footprint, GroupSeen, GroupStats, Observed, PlacementLimits,
    PlacementStep, Usage,
};
use rustix::time::{clock_gettime, ClockId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What was decided, and how long deciding took.
#[derive(Debug, Clone, Copy, Default)]
#[allow(dead_code, reason = "not every user of the model reads all of it")]
pub struct PlacementTally {
    /// Turns of the placement.
    pub rounds: usize,
    pub steps: usize,
    /// Places of copies of shards that were decided anew.
    pub desired: usize,
    /// Copies of shards that were begun.
    pub copies: usize,
    /// Their sizes, and those of `desired`, if shards have sizes.
    pub copied_bytes: u64,
    pub desired_bytes: u64,
    pub transfers: usize,
    pub placements: Spent,
    pub plans: Spent,
}

/// Time for one function: the processor's, so that it does not matter what else a machine does.
#[derive(Debug, Clone, Copy, Default)]
#[allow(dead_code, reason = "not every user of the model reads all of it")]
pub struct Spent {
    pub calls: u32,
    pub all: Duration,
    pub longest: Duration,
}

impl Spent {
    fn on<T>(&mut self, act: impl FnOnce() -> T) -> T {
        let begun = computed();
        let done = act();
        let took = computed().saturating_sub(begun);
        self.calls += 1;
        self.all += took;
        self.longest = self.longest.max(took);
        done
    }
}

/// For how long the processor has worked for this thread.
pub fn computed() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// A group as it really is.
#[derive(Debug, Clone)]
pub struct ModelGroup {
    pub members: Members,
    pub changed: Epoch,
    pub leader: Option<ReplicaId>,
    /// Those that have all the data.
    pub copied: BTreeSet<ReplicaId>,
}

#[derive(Debug)]
pub struct PlacementWorld {
    pub topology: Topology,
    pub limits: PlacementLimits,
    pub groups: BTreeMap<GroupId, ModelGroup>,
    pub down: BTreeSet<NodeId>,
    /// Whether shards hold next to nothing.
    pub is_small: bool,
    /// What the placement sees. Nodes that are up are silent for zero ticks.
    observed: Observed,
    /// Groups in which something may happen by itself, as far as `down` is as it was.
    restless: BTreeSet<GroupId>,
    known_down: BTreeSet<NodeId>,
    pub tally: PlacementTally,
}

pub fn node(id: u128, zone: &str) -> Node {
    Node {
        zone: zone.into(),
        ..Node::new(NodeId(id), format!("node{id}"), NodePorts::default())
    }
}

/// Sizes with this mean that follow Zipf's law, in no order. The ranks start at `first_rank`: the higher that is, the less the largest
/// stands out.
pub fn zipf_sizes(shards: usize, mean_bytes: u64, first_rank: usize, seed: u64) -> Vec<u64> {
    let weights: Vec<f64> = (0..shards)
        .map(|at| 1.0 / (first_rank + at) as f64)
        .collect();
    let scale = (mean_bytes * shards as u64) as f64 / weights.iter().sum::<f64>();
    let mut sizes: Vec<u64> = weights.iter().map(|it| (it * scale) as u64).collect();
    let mut rng = SimRng::new(seed);
    (1..shards).for_each(|at| sizes.swap(at, rng.index(at + 1)));
    sizes
}

impl PlacementWorld {
    /// A cluster of one node.
    pub fn new(shards: u32, replicas: u8, first: Node) -> Self {
        let mut topology = Topology::default();
        let id = first.id;
        let init = MetaCommand::Init {
            cluster_id: ClusterId(1),
            shards,
            replicas,
            node: first,
        };
        topology.apply(&init).expect("a sound beginning");
        let groups: Vec<(GroupId, ModelGroup)> = (topology.places())
            .map(|(group_id, place)| {
                let group = ModelGroup {
                    members: place.members.clone(),
                    changed: place.changed,
                    leader: Some(ReplicaId(1)),
                    copied: [ReplicaId(1)].into(),
                };
                (group_id, group)
            })
            .collect();
        let mut world = Self {
            topology,
            limits: PlacementLimits {
                replace_after_ticks: 100,
                ..PlacementLimits::default()
            },
            groups: BTreeMap::new(),
            down: BTreeSet::new(),
            is_small: false,
            observed: Observed::default(),
            restless: BTreeSet::new(),
            known_down: BTreeSet::new(),
            tally: PlacementTally::default(),
        };
        world.observed.silent_ticks.insert(id, 0);
        for (group_id, group) in groups {
            world.set_group(group_id, group);
        }
        world
    }

    /// Splits a shard at once. Its child starts with the same members and leader.
    #[allow(dead_code, reason = "not every user of the model tries this")]
    pub fn split(&mut self, shard: GroupId, at: Slot) {
        let child = GroupId(self.topology.groups.len() as u32);
        for command in [
            MetaCommand::BeginSplit {
                shard: shard.only_shard(),
                at,
            },
            MetaCommand::EndSplit { child },
        ] {
            self.apply(&command).expect("it can be split there");
        }
        self.set_group(child, self.groups[&shard].clone());
    }

    /// Gives the shards these sizes. The nodes have no limits.
    pub fn set_sizes(&mut self, sizes: &[u64]) {
        let stats = |&bytes: &u64| GroupStats {
            data: Footprint::pinned(bytes),
            peak_bytes: bytes,
            ..GroupStats::default()
        };
        let unlimited = |id: &NodeId| (*id, Capacity::default());
        self.observed.usage = Some(Usage {
            groups: sizes.iter().map(stats).collect(),
            nodes: self.topology.nodes.keys().map(unlimited).collect(),
            is_skewed: sizes.iter().any(|bytes| *bytes != sizes[0]),
            ..Usage::default()
        });
    }

    #[allow(dead_code, reason = "not every user of the model sets limits or loads")]
    pub fn usage(&mut self) -> &mut Usage {
        self.observed.usage.as_mut().expect("the groups have sizes")
    }

    fn bytes_of(&self, group: GroupId) -> u64 {
        let usage = self.observed.usage.as_ref();
        let stats = usage.and_then(|usage| usage.groups.of(group));
        stats.map_or(0, |it| it.data.bytes)
    }

    /// The bytes of the replicas on each node.
    pub fn bytes_held(&self) -> BTreeMap<NodeId, u64> {
        let mut held: BTreeMap<NodeId, u64> =
            self.topology.nodes.keys().map(|id| (*id, 0)).collect();
        for (group, place) in self.topology.groups.pairs() {
            for replica in place.replicas.values().filter(|it| !it.lost) {
                *held.entry(replica.node).or_default() += self.bytes_of(group);
            }
        }
        held
    }

    /// The bytes of the fullest node that is up, against the mean of these nodes.
    pub fn fullest(&self) -> f64 {
        let mut held = self.bytes_held();
        held.retain(|node, _| !self.down.contains(node));
        let mean = held.values().sum::<u64>() as f64 / held.len() as f64;
        held.values().max().map_or(0.0, |most| *most as f64 / mean)
    }

    /// The one place where a group changes: what is seen of it changes too.
    fn set_group(&mut self, group_id: GroupId, group: ModelGroup) {
        self.restless.insert(group_id);
        let seen = group.leader.map(|leader| GroupSeen {
            leader,
            members: group.members.clone(),
            changed: group.changed,
            changing: false,
            caught_up: group.copied.clone(),
            is_small: self.is_small,
        });
        match seen {
            Some(seen) => _ = self.observed.groups.insert(group_id, seen),
            None => _ = self.observed.groups.remove(&group_id),
        }
        self.groups.insert(group_id, group);
    }

    pub fn apply(&mut self, command: &MetaCommand) -> Result<bool, String> {
        let reply = self.topology.apply(command);
        if let MetaCommand::Join { node, .. } = command {
            self.observed.silent_ticks.entry(node.id).or_default();
            if let Some(usage) = &mut self.observed.usage {
                usage.nodes.entry(node.id).or_default();
            }
        }
        reply
            .map(|reply| reply.changed)
            .map_err(|error| error.to_string())
    }

    pub fn is_up(&self, group: GroupId, replica: ReplicaId) -> bool {
        let place = self.topology.place(group).expect("a group of the topology");
        let held = place.replicas.get(&replica);
        held.is_some_and(|held| !held.lost && !self.down.contains(&held.node))
    }

    /// Whether a majority of some voters are up and have the data.
    pub fn has_quorum(&self, group: GroupId, voters: &[ReplicaId]) -> bool {
        let copied = &self.groups[&group].copied;
        let up = voters
            .iter()
            .filter(|&&id| self.is_up(group, id) && copied.contains(&id));
        up.count() > voters.len() / 2
    }

    pub fn all_have_quorum(&self) -> bool {
        let mut groups = self.groups.iter();
        groups.all(|(&group_id, group)| self.can_commit(group_id, group))
    }

    /// Whether it can commit something: in a joint change with both majorities.
    fn can_commit(&self, group_id: GroupId, group: &ModelGroup) -> bool {
        let Members {
            voters, outgoing, ..
        } = &group.members;
        let ends = outgoing.is_empty() || self.has_quorum(group_id, outgoing);
        ends && self.has_quorum(group_id, voters)
    }

    /// Takes a node down unless a group would be lost with it.
    pub fn take_down(&mut self, node: NodeId) -> bool {
        let new = self.down.insert(node);
        if new && !self.all_have_quorum() {
            self.down.remove(&node);
            return false;
        }
        new
    }

    /// The node has lost its data, unless a group would be lost with it.
    #[allow(dead_code, reason = "not every user of the model tries this")]
    pub fn lose_data_of(&mut self, node: NodeId) -> bool {
        if !self.down.contains(&node) && !self.take_down(node) {
            return false;
        }
        self.down.remove(&node);
        let held: Vec<_> = self
            .topology
            .held_by(node)
            .map(|(group_id, id, _)| (group_id, id))
            .collect();
        for (group_id, replica) in held {
            let _ = self.apply(&MetaCommand::MarkLost {
                group: group_id,
                replica,
            });
            let mut group = self.groups[&group_id].clone();
            group.copied.remove(&replica);
            self.set_group(group_id, group);
        }
        true
    }

    /// Lets time pass: who is up catches up, and groups without a leader elect one.
    pub fn pass(&mut self, ticks: u64) {
        for (node, silent) in &mut self.observed.silent_ticks {
            *silent = if self.down.contains(node) {
                *silent + ticks
            } else {
                0
            };
        }
        if self.known_down != self.down {
            self.known_down = self.down.clone();
            self.restless = self.groups.keys().copied().collect();
        }
        for group_id in std::mem::take(&mut self.restless) {
            if !self.is_as_it_was(group_id, &self.groups[&group_id]) {
                let group = self.caught_up(group_id, self.groups[&group_id].clone());
                self.set_group(group_id, group);
            }
        }
    }

    /// Whether everybody is there and has everything.
    fn is_as_it_was(&self, group_id: GroupId, group: &ModelGroup) -> bool {
        let Members {
            voters, learners, ..
        } = &group.members;
        let well = |id: &ReplicaId| group.copied.contains(id) && self.is_up(group_id, *id);
        let leads = group.leader.is_some_and(|leader| voters.contains(&leader));
        leads
            && !group.members.is_joint()
            && group.copied.len() == voters.len() + learners.len()
            && voters.iter().chain(learners).all(well)
    }

    fn caught_up(&self, group_id: GroupId, mut group: ModelGroup) -> ModelGroup {
        let leads = |id: &ReplicaId| {
            group.members.voters.contains(id)
                && self.is_up(group_id, *id)
                && group.copied.contains(id)
        };
        let has_quorum = self.can_commit(group_id, &group);
        if !group.leader.is_some_and(|id| leads(&id)) {
            let mut voters = group.members.voters.iter().copied();
            group.leader = voters.find(|id| has_quorum && leads(id));
        }
        if group.leader.is_some() && has_quorum {
            let all = group.members.all().into_iter();
            let (up, behind): (BTreeSet<_>, BTreeSet<_>) =
                all.partition(|&id| self.is_up(group_id, id));
            group.copied.extend(up);
            // What is written now, those that are down do not have.
            group.copied.retain(|id| !behind.contains(id));
            leave_joint(&mut group);
        }
        group
    }

    #[allow(dead_code, reason = "not every user of the model looks itself")]
    pub fn observe(&self) -> &Observed {
        &self.observed
    }

    /// One turn of the placement. Gives the wishes that were decided, or else the steps that were taken.
    pub fn round(&mut self) -> (usize, Vec<PlacementStep>) {
        self.pass(1);
        let (topology, observed, limits) = (&self.topology, &self.observed, &self.limits);
        let spent = &mut self.tally.placements;
        let decided = spent.on(|| plan_desired(topology, observed, limits));
        self.tally.rounds += 1;
        let mut count = 0;
        for command in &decided {
            if let MetaCommand::SetDesiredPlacements { placements } = command {
                count += placements.len();
                for desired in placements {
                    let places = self.new_places(desired);
                    self.tally.desired += places;
                    self.tally.desired_bytes += places as u64 * self.bytes_of(desired.0);
                }
            }
            assert_eq!(self.apply(command), Ok(true), "a wish is sound, and new");
        }
        if count > 0 {
            return (count, Vec::new());
        }
        let (topology, observed, limits) = (&self.topology, &self.observed, &self.limits);
        let spent = &mut self.tally.plans;
        let steps = spent.on(|| plan(topology, observed, limits));
        let groups: BTreeSet<GroupId> = steps.iter().map(PlacementStep::group).collect();
        assert_eq!(groups.len(), steps.len(), "one step for a group at a time");
        for step in &steps {
            assert!(self.carry_out(step), "{step:?} is out of date at once");
        }
        self.tally.steps += steps.len();
        (0, steps)
    }

    /// How many nodes are to hold a shard that were not before.
    fn new_places(&self, (group, desired): &(GroupId, DesiredPlacement)) -> usize {
        let place = self.topology.groups.of(*group);
        let is_new = |node: &NodeId| {
            place.is_some_and(|place| !place.desired.nodes().any(|old| old == *node))
        };
        desired.nodes().filter(is_new).count()
    }

    /// Rounds until there is nothing to do, or panics.
    pub fn settle(&mut self, rounds_max: usize) -> usize {
        for round in 0..rounds_max {
            if self.round() == (0, Vec::new()) {
                return round;
            }
        }
        panic!("still busy after {rounds_max} rounds: {:?}", self.round());
    }

    /// Does what a step says. False when it comes too late, as a group's leader would say.
    pub fn carry_out(&mut self, step: &PlacementStep) -> bool {
        let group_id = step.group();
        let Some(mut group) = self.groups.get(&group_id).cloned() else {
            return false;
        };
        match step {
            PlacementStep::Record {
                members, changed, ..
            } => {
                let record = MetaCommand::RecordMembership {
                    group: group_id,
                    members: members.clone(),
                    changed: *changed,
                };
                return self.apply(&record).is_ok();
            }
            PlacementStep::AddLearner {
                node,
                replica,
                based_on,
                ..
            } => {
                let (node, replica) = (*node, *replica);
                let allot = MetaCommand::Allot {
                    group: group_id,
                    node,
                    replica,
                };
                if self.apply(&allot).is_err() || *based_on != group.changed {
                    return false;
                }
                assert!(!group.members.all().contains(&replica), "added twice");
                group.members.learners.push(replica);
                group.members.learners.sort_unstable();
                self.tally.copies += usize::from(group_id != META_GROUP);
                self.tally.copied_bytes += self.bytes_of(group_id);
            }
            PlacementStep::ChangeVoters {
                promote,
                demote,
                based_on,
                ..
            } => {
                if *based_on != group.changed {
                    return false;
                }
                self.change_voters(group_id, &mut group, promote, demote);
            }
            PlacementStep::Remove {
                replica, based_on, ..
            } => {
                if *based_on != group.changed {
                    return false;
                }
                assert!(
                    group.members.learners.contains(replica),
                    "only learners are removed"
                );
                group.members.learners.retain(|id| id != replica);
                group.copied.remove(replica);
            }
            PlacementStep::TransferLeader { to, .. } => {
                let can = group.members.voters.contains(to) && group.copied.contains(to);
                if can && self.is_up(group_id, *to) {
                    group.leader = Some(*to);
                    self.tally.transfers += 1;
                }
                self.set_group(group_id, group);
                return can;
            }
        }
        group.changed = group.changed.next();
        self.check_distinct(group_id, &group);
        self.set_group(group_id, group);
        true
    }

    fn change_voters(
        &self,
        group_id: GroupId,
        group: &mut ModelGroup,
        promote: &[ReplicaId],
        demote: &[ReplicaId],
    ) {
        assert!(
            group.leader.is_some_and(|leader| !demote.contains(&leader)),
            "the leader stays"
        );
        assert!(promote.iter().all(|id| group.members.learners.contains(id)));
        assert!(
            promote.iter().all(|id| group.copied.contains(id)),
            "a voter is caught up first"
        );
        assert!(demote.iter().all(|id| group.members.voters.contains(id)));
        assert!(
            self.has_quorum(group_id, &group.members.voters),
            "the old voters must agree"
        );
        let kept = |list: &[ReplicaId], gone: &[ReplicaId], come: &[ReplicaId]| {
            let kept = list.iter().filter(|id| !gone.contains(id));
            kept.chain(come).copied().collect::<Vec<_>>()
        };
        let voters = kept(&group.members.voters, demote, promote);
        let learners = kept(&group.members.learners, promote, demote);
        assert!(
            self.has_quorum(group_id, &voters),
            "the new voters must be able to go on"
        );
        group.members = match promote.len() + demote.len() {
            1 => Members::new(&voters, &learners),
            // The joint state is entered, and left when time passes: until then much can happen.
            _ => Members {
                outgoing: std::mem::take(&mut group.members.voters),
                learners_next: Members::new(demote, &[]).voters,
                ..Members::new(&voters, &kept(&group.members.learners, promote, &[]))
            },
        };
    }

    fn check_distinct(&self, group_id: GroupId, group: &ModelGroup) {
        let place = self
            .topology
            .place(group_id)
            .expect("a group of the topology");
        let held = group
            .members
            .all()
            .into_iter()
            .map(|id| &place.replicas[&id]);
        let mut nodes: Vec<NodeId> = held
            .filter(|held| !held.lost)
            .map(|held| held.node)
            .collect();
        nodes.sort_unstable();
        let count = nodes.len();
        nodes.dedup();
        assert_eq!(
            nodes.len(),
            count,
            "two replicas of group {group_id} on a node"
        );
    }

    /// For each node how many shards it holds and how many it leads.
    pub fn loads(&self) -> BTreeMap<NodeId, (usize, usize)> {
        let mut loads: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
        for &node in self.topology.nodes.keys() {
            loads.insert(node, (0, 0));
        }
        for (&group_id, group) in self
            .groups
            .iter()
            .filter(|(&group_id, _)| group_id != META_GROUP)
        {
            let place = self
                .topology
                .place(group_id)
                .expect("a group of the topology");
            for id in group.members.all() {
                loads.entry(place.replicas[&id].node).or_default().0 += 1;
            }
            if let Some(node) = group.leader.and_then(|id| place.node_of(id)) {
                loads.entry(node).or_default().1 += 1;
            }
        }
        loads
    }
}

/// Whoever leads ends the joint state, also one that another has entered.
fn leave_joint(group: &mut ModelGroup) {
    if group.members.is_joint() {
        let Members {
            voters,
            learners,
            learners_next,
            ..
        } = &group.members;
        let learners: Vec<ReplicaId> = learners.iter().chain(learners_next).copied().collect();
        group.members = Members::new(voters, &learners);
        group.changed = group.changed.next();
    }
}

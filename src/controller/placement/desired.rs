//! Brings the stored desired placements of the groups, including their voters, into line with the desired layout. Does not plan the
//! steps to get there.

use super::grouping::{follow_shards, halve};
use super::layout::{desired_layout, resume, shard_view};
use super::propose::{propose_bounded, propose_with, Proposal, CHAINS_MAX};
use super::room::Ledger;
use super::{propose, Candidate, Health, Observed, PlacementLimits, Shortage};
use ringfort_cluster::meta::{MetaCommand, DESIRED_PLACEMENTS_MAX};
use ringfort_cluster::topology::{
    DesiredPlacement, GroupPlacement, Layout, Node, Topology, META_GROUP, REPLICAS_MAX,
};
use ringfort_cluster::types::GroupId;
use ringfort_cluster::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The meta group has as many voters as a shard, but at least this many if there are enough nodes.
const META_VOTERS_MIN: u8 = 3;

/// The maximum number of learners in the meta group. A group has at most `replica::MEMBERS_MAX` members, with voters
/// counted twice. Further nodes fetch the topology from others.
const META_LEARNERS_MAX: usize = 40;

/// The limit on chains of moves in an operator's rebalance: more than could ever be needed.
const CHAINS_OF_REBALANCE_MAX: usize = 1 << 16;

/// The maximum number of rounds in which voters and learners swap roles.
const VOTE_ROUNDS_MAX: usize = 64;

/// Returns the commands that update the stored desired placements, or none if they are up to date.
///
/// A draining node is excluded immediately. A node that has been given up on is replaced only if the other nodes
/// suffice for all replicas. Losing nodes thus never lowers the number of replicas or voters; only draining does.
#[must_use]
pub fn plan_desired(
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
) -> Vec<MetaCommand> {
    plan_desired_with_shortage(topology, observed, limits, false).0
}

/// Returns the commands that spread replicas and voters as evenly as possible, with as few moves as that takes. This is
/// for an operator's rebalance: automatic placement searches less thoroughly, and leaves existing voters in their role.
#[must_use]
pub fn rebalance(
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
) -> Vec<MetaCommand> {
    plan_desired_with_shortage(topology, observed, limits, true).0
}

/// [`plan_desired`] or [`rebalance`], and the replicas for which no node has room. These keep their present placement, even on a node that is
/// down or draining.
#[must_use]
pub fn plan_desired_with_shortage(
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
    is_rebalancing: bool,
) -> (Vec<MetaCommand>, Shortage) {
    let planned = plan_placement(topology, observed, limits, is_rebalancing);
    (planned.commands, planned.shortage)
}

#[derive(Default)]
pub(crate) struct Planned {
    pub commands: Vec<MetaCommand>,
    pub shortage: Shortage,
    /// The search was [deferred](Observed::defers_search). Until its result is stored, the groups keep their desired placements.
    pub job: Option<LayoutJob>,
}

/// The search for a layout, which takes too long for a thread that serves clients.
#[derive(Debug, Clone)]
pub struct LayoutJob {
    topology: Topology,
    observed: Observed,
    limits: PlacementLimits,
    is_rebalancing: bool,
}

impl LayoutJob {
    /// The command that stores the layout.
    #[must_use]
    pub fn run(&self) -> Option<MetaCommand> {
        let mut commands = plan_placement(
            &self.topology,
            &self.observed,
            &self.limits,
            self.is_rebalancing,
        )
        .commands
        .into_iter();
        commands.find(|it| matches!(it, MetaCommand::SetLayout(_)))
    }
}

pub(crate) fn plan_placement(
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
    is_rebalancing: bool,
) -> Planned {
    if !topology.is_formed() {
        return Default::default();
    }
    let health = Health::new(topology, observed, limits);
    let (wishes, shortage) = desired_shards(&health, is_rebalancing, observed.defers_search);
    let Some((mut desired, layout)) = wishes else {
        let observed = Observed {
            defers_search: false,
            ..observed.clone()
        };
        let job = LayoutJob {
            topology: topology.clone(),
            observed,
            limits: *limits,
            is_rebalancing,
        };
        let commands = commands(
            topology,
            reunited(&health).into_iter().flatten().collect(),
            desired_meta(&health),
        );
        return Planned {
            commands,
            shortage,
            job: Some(job),
        };
    };
    let mut division = None;
    if topology.sharing.is_some() {
        // Only a group with a leader is divided: a division cannot be cancelled, and blocks all others until it ends.
        let is_led = |group| observed.groups.contains_key(&group);
        let masters = match layout.as_ref().or(topology.layout()) {
            Some(it) if it.has_groups_by_master => {
                it.places(topology).iter().map(|it| it.master).collect()
            }
            _ if observed.wants_groups_by_master && layout.is_none() => topology.masters_by_shard(),
            _ => Vec::new(),
        };
        (desired, division) = follow_shards(topology, desired, &masters, is_led);
        division = division.or_else(|| division_for_room(&health, &desired, is_led));
    }
    desired.retain(|(group, _)| !topology.is_regrouping_of(*group));
    desired.extend(reunited(&health).into_iter().flatten());
    let placements = commands(topology, desired, desired_meta(&health));
    let commands = layout
        .map(MetaCommand::SetLayout)
        .into_iter()
        .chain(placements)
        .chain(division);
    Planned {
        commands: commands.collect(),
        shortage,
        job: None,
    }
}

/// The desired placement of each shard, by the ids of [`Topology::by_shard`], and the layout if a new one has to be stored.
type Wishes = (Vec<(GroupId, DesiredPlacement)>, Option<Layout>);

/// There are no wishes if they need a search that is deferred.
fn desired_shards(
    health: &Health,
    is_rebalancing: bool,
    defers_search: bool,
) -> (Option<Wishes>, Shortage) {
    let (topology, (candidates, replicas)) = (
        health.topology,
        candidates(health, health.topology.replicas),
    );
    let view = match (&topology.sharing, &topology.layout) {
        (Some(_), _) => Some((
            shard_view(topology),
            health.usage.map(|it| it.by_shard(&topology.shard_parts())),
        )),
        // A forecast passes a shard view.
        (None, Some(_)) => Some((topology.clone(), health.usage.cloned())),
        (None, None) => None,
    };
    let view = view.map(|(mut view, mut usage)| {
        let is_under_way = resume(
            &mut view,
            &Vec::from_iter(candidates.iter().map(|it| it.id)),
        );
        usage
            .iter_mut()
            .for_each(|it| it.is_provisional |= is_under_way);
        (view, usage)
    });
    let mut health = health.clone();
    if let Some((view, usage)) = &view {
        (health.topology, health.usage) = (view, usage.as_ref());
    }
    let view = health.topology;
    let ids = view.groups.ids().iter().copied();
    if let Some(present) = &view.layout {
        let (layout, shortage) = desired_layout(&health, present, is_rebalancing, defers_search);
        let Some(layout) = layout else {
            return (None, shortage);
        };
        let desired = ids
            .zip(layout.places(view).into_iter().map(|it| it.desired.clone()))
            .collect();
        let is_new = layout.parts != present.parts
            || topology.layout.as_ref().is_some_and(|it| *it != layout);
        return (Some((desired, is_new.then_some(layout))), shortage);
    }
    let Proposal { sets, shortage, .. } = proposal(&health, &candidates, replicas, is_rebalancing);
    let mut desired = sets_with_roles(view, &sets, replicas);
    if is_rebalancing {
        spread_votes(&health, &mut desired);
    }
    (Some((ids.zip(desired).collect(), None)), shortage)
}

/// One placement for both groups of a join. A voter of the target can append the join only where the source is, so this
/// includes the nodes of all its present voters. They differ from the desired ones if a move raced with the start of the join.
fn reunited(health: &Health) -> Option<[(GroupId, DesiredPlacement); 2]> {
    let topology = health.topology;
    let (source, target) = topology.pending_join()?;
    let (of_source, place) = (&topology.place(source)?.desired, topology.place(target)?);
    let lacks_source = |node: &NodeId| !of_source.nodes().any(|it| it == *node);
    let voters = place.members.voters.iter().chain(&place.members.outgoing);
    let intact = voters.filter_map(|id| place.replicas.get(id).filter(|it| !it.lost));
    let missing: BTreeSet<NodeId> = (intact.map(|it| it.node))
        .filter(|it| lacks_source(it) && health.is_alive(*it))
        .collect();
    let are_apart = !missing.is_empty() || place.desired.voters.iter().any(lacks_source);
    let room = usize::from(REPLICAS_MAX).saturating_sub(of_source.voters.len());
    let learners = of_source.learners.iter().copied().chain(missing).take(room);
    let both = DesiredPlacement::new(&of_source.voters, &Vec::from_iter(learners));
    (are_apart && !topology.pending_regroup()?.drops_keys)
        .then(|| [(source, both.clone()), (target, both)])
}

/// The division of a group that is too large for a node which is to get a replica of it.
fn division_for_room(
    health: &Health,
    desired: &[(GroupId, DesiredPlacement)],
    is_led: impl Fn(GroupId) -> bool,
) -> Option<MetaCommand> {
    let (topology, ledger) = (health.topology, Ledger::new(health.topology, health.usage?));
    let is_too_large = |(group, wish): &&(GroupId, DesiredPlacement)| {
        let place = &topology.groups[*group];
        wish.nodes().filter(|it| health.is_alive(*it)).any(|node| {
            let replica = place.replica_on(node);
            !replica.is_some_and(|id| place.members.all().contains(&id))
                && ledger.is_too_large(node, *group, replica.is_some())
        })
    };
    desired
        .iter()
        .filter(is_too_large)
        .filter(|it| is_led(it.0))
        .find_map(|it| halve(topology, it.0))
}

/// Builds commands for the desired placements that differ from the stored ones.
fn commands(
    topology: &Topology,
    groups: Vec<(GroupId, DesiredPlacement)>,
    meta: DesiredPlacement,
) -> Vec<MetaCommand> {
    let mut changed = groups;
    changed.push((META_GROUP, meta));
    changed.retain(|(group, desired)| {
        topology
            .place(*group)
            .is_some_and(|place| place.desired != *desired)
    });
    (changed.chunks(DESIRED_PLACEMENTS_MAX))
        .map(|placements| MetaCommand::SetDesiredPlacements {
            placements: placements.to_vec(),
        })
        .collect()
}

/// The nodes that may hold replicas, and the replication factor `replicas` capped by the number of nodes that are not
/// draining.
pub(super) fn candidates(health: &Health, replicas: u8) -> (Vec<Candidate>, usize) {
    let staying: Vec<&Node> = health.topology.staying().collect();
    let replicas = usize::from(replicas).min(staying.len());
    let counted_on = staying
        .iter()
        .filter(|node| !health.is_given_up(node.id))
        .count();
    let candidates = (staying.into_iter())
        .filter(|node| counted_on < replicas || !health.is_given_up(node.id))
        .map(|node| Candidate {
            id: node.id,
            weight: health.topology.weight_of(node),
            zone: node.zone.clone(),
        });
    (candidates.collect(), replicas)
}

/// The desired placement for each of the proposed `sets`, which are by shard.
pub(super) fn sets_with_roles(
    view: &Topology,
    sets: &[Vec<NodeId>],
    replicas: usize,
) -> Vec<DesiredPlacement> {
    let roles = |(nodes, place): (&Vec<NodeId>, &GroupPlacement)| match nodes.is_empty() {
        // It has no replica left and fits nowhere.
        true => place.desired.clone(),
        false => with_roles(view, place, nodes.clone(), replicas, None),
    };
    sets.iter().zip(view.groups.iter()).map(roles).collect()
}

/// The least moves that balance the candidates.
pub(super) fn proposal(
    health: &Health,
    candidates: &[Candidate],
    replicas: usize,
    is_rebalancing: bool,
) -> Proposal {
    let (topology, chains_max) = (
        health.topology,
        if is_rebalancing {
            CHAINS_OF_REBALANCE_MAX
        } else {
            CHAINS_MAX
        },
    );
    if let Some(usage) = health.usage {
        return propose_bounded(topology, usage, candidates, replicas, chains_max);
    }
    let held = topology
        .groups
        .pairs()
        .map(|(group, place)| (group, place.desired.nodes().collect()));
    propose_with(&Vec::from_iter(held), candidates, replicas, chains_max)
}

/// Divides `nodes` into voters and learners. The number of voters is [`Topology::voters_among`], except that a shard with fewer than
/// `replicas` nodes keeps as many voters as it can, because a single voter would acknowledge writes alone. If the nodes
/// are unchanged, so are their roles. Otherwise current voters are preferred as voters. A `master` always votes.
pub(super) fn with_roles(
    topology: &Topology,
    place: &GroupPlacement,
    mut nodes: Vec<NodeId>,
    replicas: usize,
    master: Option<NodeId>,
) -> DesiredPlacement {
    let desired = &place.desired;
    let kept = desired.voters.len().min(odd(replicas)).min(nodes.len());
    let voters = topology.voters_among(nodes.len()).max(kept);
    let is_desired =
        |node: &NodeId| desired.voters.contains(node) || desired.learners.contains(node);
    let as_many = desired.voters.len() + desired.learners.len() == nodes.len();
    if as_many
        && desired.voters.len() == voters
        && nodes.iter().all(is_desired)
        && master.is_none_or(|it| desired.voters.contains(&it))
    {
        return desired.clone();
    }
    let votes = |node: &NodeId| {
        let replica = place.replica_on(*node);
        replica.is_some_and(|id| place.members.voters.contains(&id))
    };
    nodes.sort_by_key(|node| {
        (
            Some(*node) != master,
            !votes(node),
            !place.desired.voters.contains(node),
            *node,
        )
    });
    let learners = nodes.split_off(voters);
    DesiredPlacement::new(&nodes, &learners)
}

/// Swaps a shard's voter and learner if one node has more than its share of voters and the other less. This also
/// balances leaders, because a sole voter is always the leader.
pub(super) fn spread_votes(health: &Health, groups: &mut [DesiredPlacement]) {
    let weight = |node: &NodeId| {
        let node = health.topology.nodes.get(node);
        node.map_or(1, |node| u64::from(health.topology.weight_of(node)))
    };
    let mut votes: BTreeMap<NodeId, u64> = BTreeMap::new();
    for node in groups.iter().flat_map(|desired| &desired.voters) {
        *votes.entry(*node).or_default() += 1;
    }
    // Each swap improves the balance, so this terminates. A few rounds are nearly always enough.
    for _ in 0..VOTE_ROUNDS_MAX {
        let mut changed = false;
        for desired in groups
            .iter_mut()
            .filter(|desired| !desired.learners.is_empty())
        {
            let count = |node: &NodeId| votes.get(node).copied().unwrap_or(0);
            let fullest = |one: &&NodeId, other: &&NodeId| {
                (count(one) * weight(other)).cmp(&(count(other) * weight(one)))
            };
            let learners = desired
                .learners
                .iter()
                .filter(|node| health.is_alive(**node));
            let (Some(&from), Some(&to)) = (
                desired.voters.iter().max_by(fullest),
                learners.min_by(fullest),
            ) else {
                continue;
            };
            if count(&from) * weight(&to) > (count(&to) + 1) * weight(&from) {
                let exchange = |nodes: &[NodeId], gone, come| {
                    let kept = nodes.iter().copied().filter(|node| *node != gone);
                    kept.chain([come]).collect::<Vec<_>>()
                };
                let (voters, learners) = (&desired.voters, &desired.learners);
                *desired = DesiredPlacement::new(
                    &exchange(voters, from, to),
                    &exchange(learners, to, from),
                );
                *votes.entry(from).or_default() -= 1;
                *votes.entry(to).or_default() += 1;
                changed = true;
            }
        }
        if !changed {
            return;
        }
    }
}

/// The meta group has voters on a few nodes and learners on the others, up to the limit, so that each node has a copy
/// of the topology while it belongs to the cluster. A draining node gives up this replica last, and cannot be removed
/// before.
fn desired_meta(health: &Health) -> DesiredPlacement {
    let topology = health.topology;
    let (candidates, replicas) = candidates(health, topology.replicas.max(META_VOTERS_MIN));
    let held = [(META_GROUP, topology.meta.desired.voters.clone())];
    let voters = propose(&held, &candidates, odd(replicas))
        .pop()
        .unwrap_or_default();
    let voting: BTreeSet<NodeId> = voters.iter().copied().collect();
    let learns = |node: &&Node| {
        let is_empty = node.draining && !topology.holds_data(node.id);
        !voting.contains(&node.id) && !is_empty
    };
    let learning = topology.nodes.values().filter(learns);
    let mut learners: Vec<NodeId> = learning.map(|node| node.id).collect();
    // Prefer the existing learners.
    learners.sort_by_key(|id| (!topology.meta.desired.learners.contains(id), *id));
    learners.truncate(META_LEARNERS_MAX);
    DesiredPlacement::new(&voters, &learners)
}

/// Rounds down to an odd number. An even number of voters tolerates no more failures than one fewer.
fn odd(count: usize) -> usize {
    match count % 2 {
        0 => count.saturating_sub(1),
        _ => count,
    }
}

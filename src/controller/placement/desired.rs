//! Computes the desired placement of every group, including its voters. Does not plan the steps to get there.

use super::grouping::{follow_shards, halve, PendingMoves};
use super::propose::{propose_bounded, propose_with, Search, CHAINS_MAX};
use super::room::Ledger;
use super::{propose, Candidate, Health, Observed, PlacementLimits, Shortage, Usage};
use ringfort_cluster::meta::{MetaCommand, DESIRED_PLACEMENTS_MAX};
use ringfort_cluster::topology::{
    DesiredPlacement, GroupPlacement, Node, Topology, META_GROUP, REPLICAS_MAX,
};
use ringfort_cluster::types::GroupId;
use ringfort_cluster::NodeId;
use std::cmp::Reverse;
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

/// A plan for up to this many shards is made in up to this many rounds; see [`adopt_largest_move`].
const REFINED_SHARDS_MAX: usize = 1024;
const REFINEMENTS_MAX: usize = 16;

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
    continue_plan(
        &mut PendingMoves::default(),
        topology,
        observed,
        limits,
        is_rebalancing,
    )
}

/// [`plan_desired_with_shortage`], which goes on from the moves that the last call has left in `pending`.
#[must_use]
pub fn continue_plan(
    pending: &mut PendingMoves,
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
    is_rebalancing: bool,
) -> (Vec<MetaCommand>, Shortage) {
    if !topology.is_formed() {
        return Default::default();
    }
    let health = Health::new(topology, observed, limits);
    let chains_max = match is_rebalancing {
        true => CHAINS_OF_REBALANCE_MAX,
        false => CHAINS_MAX,
    };
    let search = Search {
        chains_max,
        prefers_few_sets: topology.sharing.is_some(),
    };
    let mut by_shard = topology.sharing.is_some().then(|| {
        let usage = health.usage.map(|it| it.by_shard(&topology.shard_parts()));
        (pending.applied_to(topology.by_shard(), &health), usage)
    });
    let plan = |by_shard: &Option<(Topology, Option<Usage>)>| {
        let mut of_shards = Health::new(topology, observed, limits);
        if let Some((topology, usage)) = by_shard {
            (of_shards.topology, of_shards.usage) = (topology, usage.as_ref());
        }
        let (mut desired, shortage) = desired_shards(&of_shards, search);
        if is_rebalancing {
            spread_votes(&of_shards, &mut desired);
        }
        (desired, shortage)
    };
    let (mut desired, mut shortage) = plan(&by_shard);
    for _ in 0..REFINEMENTS_MAX {
        let planned = by_shard
            .as_mut()
            .filter(|it| it.0.groups.len() <= REFINED_SHARDS_MAX);
        if !planned.is_some_and(|it| adopt_largest_move(&mut it.0, &desired)) {
            break;
        }
        (desired, shortage) = plan(&by_shard);
    }
    let mut division = None;
    if by_shard.is_some() {
        *pending = PendingMoves::of(&desired, &health);
        // Only a group with a leader is divided: a division cannot be cancelled, and blocks all others until it ends.
        let is_led = |group| observed.groups.contains_key(&group);
        (desired, division) = follow_shards(topology, desired, is_led);
        division = division.or_else(|| division_for_room(&health, &desired, is_led));
    }
    desired.retain(|(group, _)| !topology.is_regrouping_of(*group));
    desired.extend(reunited(&health).into_iter().flatten());
    let mut commands = commands(topology, desired, desired_meta(&health));
    commands.extend(division);
    (commands, shortage)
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

/// Adopts the wishes of the most shards that move in the same way. Planning the others again then finds fewer sets of nodes.
/// Returns false if no shard moves.
fn adopt_largest_move(by_shard: &mut Topology, wishes: &[(GroupId, DesiredPlacement)]) -> bool {
    let mut moves: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (shard, to) in wishes {
        let from = &by_shard.groups[*shard].desired;
        if from != to {
            moves
                .entry([from, to].map(|it| Vec::from_iter(it.nodes())))
                .or_default()
                .push((shard, to));
        }
    }
    let largest = moves
        .into_values()
        .min_by_key(|it| (Reverse(it.len()), it[0].0));
    for (shard, to) in largest.iter().flatten() {
        by_shard.groups[**shard].desired = (*to).clone();
    }
    largest.is_some()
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
pub(super) fn commands(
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
fn candidates(health: &Health, replicas: u8) -> (Vec<Candidate>, usize) {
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

pub(super) fn desired_shards(
    health: &Health,
    search: Search,
) -> (Vec<(GroupId, DesiredPlacement)>, Shortage) {
    let topology = health.topology;
    let (candidates, replicas) = candidates(health, topology.replicas);
    let shards = || topology.groups.pairs();
    let (sets, shortage) = match health.usage {
        Some(usage) => propose_bounded(topology, usage, &candidates, replicas, search),
        None => {
            let held: Vec<(GroupId, Vec<NodeId>)> = shards()
                .map(|(group, place)| (group, place.desired.nodes().collect()))
                .collect();
            (
                propose_with(&held, &candidates, replicas, search),
                Shortage::default(),
            )
        }
    };
    let desired = (shards().zip(sets))
        // A shard that has no replica left and fits nowhere keeps its desired placement, which cannot be empty.
        .filter(|(_, nodes)| !nodes.is_empty())
        .map(|((group, place), nodes)| (group, with_roles(topology, place, nodes, replicas)));
    (desired.collect(), shortage)
}

/// Divides `nodes` into voters and learners. The number of voters is [`Topology::voters_among`], except that a shard with fewer than
/// `replicas` nodes keeps as many voters as it can, because a single voter would acknowledge writes alone. If the nodes
/// are unchanged, so are their roles. Otherwise current voters are preferred as voters.
fn with_roles(
    topology: &Topology,
    place: &GroupPlacement,
    mut nodes: Vec<NodeId>,
    replicas: usize,
) -> DesiredPlacement {
    let desired = &place.desired;
    let kept = desired.voters.len().min(odd(replicas)).min(nodes.len());
    let voters = topology.voters_among(nodes.len()).max(kept);
    let is_desired =
        |node: &NodeId| desired.voters.contains(node) || desired.learners.contains(node);
    let as_many = desired.voters.len() + desired.learners.len() == nodes.len();
    if as_many && desired.voters.len() == voters && nodes.iter().all(is_desired) {
        return desired.clone();
    }
    let votes = |node: &NodeId| {
        let replica = place.replica_on(*node);
        replica.is_some_and(|id| place.members.voters.contains(&id))
    };
    nodes.sort_by_key(|node| (!votes(node), !place.desired.voters.contains(node), *node));
    let learners = nodes.split_off(voters);
    DesiredPlacement::new(&nodes, &learners)
}

/// Swaps a shard's voter and learner if one node has more than its share of voters and the other less. This also
/// balances leaders, because a sole voter is always the leader.
fn spread_votes(health: &Health, groups: &mut [(GroupId, DesiredPlacement)]) {
    let weight = |node: &NodeId| {
        let node = health.topology.nodes.get(node);
        node.map_or(1, |node| u64::from(health.topology.weight_of(node)))
    };
    let mut votes: BTreeMap<NodeId, u64> = BTreeMap::new();
    for node in groups.iter().flat_map(|(_, desired)| &desired.voters) {
        *votes.entry(*node).or_default() += 1;
    }
    // Each swap improves the balance, so this terminates. A few rounds are nearly always enough.
    for _ in 0..VOTE_ROUNDS_MAX {
        let mut changed = false;
        for (_, desired) in groups
            .iter_mut()
            .filter(|(_, desired)| !desired.learners.is_empty())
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
pub(super) fn desired_meta(health: &Health) -> DesiredPlacement {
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

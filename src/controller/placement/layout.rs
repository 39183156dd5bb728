//! Computes the desired layout: the nodes and the master of every shard, and so the groups and their leaders (docs/design/groups.md,
//! "One layout"). Placement and `ringfort plan` both use it.
//!
//! [`propose`](super::propose) finds the least moves that balance the nodes. `search` trades a few more for fewer groups and
//! changes of master, and `masters` balances the masters wherever that search does not apply.

mod masters;
mod search;

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::topology::{
    DesiredPlacement, GroupPlacement, Layout, LayoutPart, LayoutReason, ShardPlace, Topology,
};
use ringfort_cluster::{GroupId, NodeId, SlotSet};

use super::desired::{candidates, proposal, sets_with_roles, spread_votes, with_roles};
use super::propose::Proposal;
use super::room::Ledger;
use super::{Candidate, Health, Shortage};
use crate::ring::Ring;
use search::{members, NodeSet, Spot};

/// The cluster as if every shard had its own group. If it takes a layout it has one: the stored one, or else its present state.
#[must_use]
pub fn shard_view(topology: &Topology) -> Topology {
    let mut view = topology.by_shard();
    let present = || {
        let place = |(group, master): (&GroupPlacement, NodeId)| ShardPlace {
            desired: group.desired.clone(),
            master,
            former_master: master,
        };
        Layout {
            parts: parts_of(
                topology,
                view.groups
                    .iter()
                    .zip(topology.masters_by_shard())
                    .map(place),
            ),
            nodes: topology.staying().map(|it| it.id).collect(),
            has_groups_by_master: false,
            reason: LayoutReason::Balance,
        }
    };
    view.layout = topology
        .takes_layout()
        .then(|| topology.layout.clone().unwrap_or_else(present));
    view
}

/// For each shard, its present group and where it is to end up.
pub(crate) fn destinations(
    topology: &Topology,
) -> impl Iterator<Item = (GroupId, &DesiredPlacement)> {
    let groups = topology.groups_of_shards();
    groups.into_iter().zip(topology.desired_by_shard())
}

/// Makes the desired placements of a [`shard_view`] those of its layout. If the nodes have changed since that was made, only
/// the moves that have begun stand.
///
/// Returns whether the layout is under way. Sizes are unreliable then, so a further change for the balance has to wait.
pub(super) fn resume(view: &mut Topology, nodes: &[NodeId]) -> bool {
    let Some(layout) = view.layout.clone().filter(|it| it.nodes == nodes) else {
        return false;
    };
    for (place, group) in layout.places(view).into_iter().zip(view.groups.iter_mut()) {
        if place.desired.nodes().all(|it| view.nodes.contains_key(&it)) {
            group.desired = place.desired.clone();
        }
    }
    let has_arrived = |group: &GroupPlacement| {
        group
            .desired
            .nodes()
            .all(|it| group.replica_on(it).is_some())
    };
    !view.groups.iter().all(has_arrived)
        && reason(view, nodes, view.replicas.into()) != LayoutReason::NewNode
}

/// The layout that follows `present`, and the replicas for which no node has room. `health` is of a [resumed](resume) view.
/// There is no layout if it needs a search that is deferred.
pub(super) fn desired_layout(
    health: &Health,
    present: &Layout,
    is_rebalancing: bool,
    defers_search: bool,
) -> (Option<Layout>, Shortage) {
    let view = health.topology;
    let (candidates, replicas) = candidates(health, view.replicas);
    let mut proposal = proposal(health, &candidates, replicas, is_rebalancing);
    let shortage = std::mem::take(&mut proposal.shortage);
    let nodes = Vec::from_iter(candidates.iter().map(|it| it.id));
    let (places, is_resumed) = (present.places(view), present.nodes == nodes);
    let acting = |(place, group): (&&ShardPlace, &GroupPlacement)| {
        let votes = |node| {
            group
                .replica_on(node)
                .is_some_and(|it| group.members.voters.contains(&it))
        };
        if votes(place.master) {
            place.master
        } else {
            place.former_master
        }
    };
    let acting = Vec::from_iter(places.iter().zip(view.groups.iter()).map(acting));
    let is_in_place = |(set, group): (&Vec<NodeId>, &GroupPlacement)| {
        set.is_empty()
            || set.len() == group.desired.nodes().count()
                && group.desired.nodes().all(|it| set.contains(&it))
    };
    let has_moves = !proposal
        .sets
        .iter()
        .zip(view.groups.iter())
        .all(is_in_place);
    let makes_moves = |spots: &Vec<Placed>| {
        !spots
            .iter()
            .map(|it| &it.0)
            .zip(view.groups.iter())
            .all(is_in_place)
    };
    let widths = widths(view);
    let problem = (has_moves && shortage.shards.is_empty())
        .then(|| Problem::new(health, &candidates, &proposal, (&acting, &widths)))
        .flatten();
    if defers_search && problem.is_some() {
        return (None, shortage);
    }
    let searched = problem
        .and_then(|it| it.solve(health, &proposal))
        .filter(makes_moves);
    let (mut desired, mut masters) = match &searched {
        Some(spots) => (
            roles_by_spot(view, spots, replicas),
            spots.iter().map(|it| it.1).collect(),
        ),
        None => {
            let masters = if is_resumed {
                places.iter().map(|it| it.master).collect()
            } else {
                acting.clone()
            };
            (sets_with_roles(view, &proposal.sets, replicas), masters)
        }
    };
    if is_rebalancing {
        spread_votes(health, &mut desired);
    }
    masters::balance(&mut masters, &desired, &widths, &candidates);
    let place = |(((desired, master), acting), before): (
        ((DesiredPlacement, NodeId), NodeId),
        &&ShardPlace,
    )| ShardPlace {
        desired,
        master,
        former_master: if master == before.master {
            before.former_master
        } else {
            acting
        },
    };
    let layout = Layout {
        parts: parts_of(
            view,
            desired
                .into_iter()
                .zip(masters)
                .zip(acting)
                .zip(&places)
                .map(place),
        ),
        has_groups_by_master: (searched.is_some() || present.has_groups_by_master)
            && nodes.len() > replicas
            && view.has_shards_for_masters(),
        reason: if has_moves {
            reason(view, &nodes, replicas)
        } else {
            present.reason
        },
        nodes,
    };
    (Some(layout), shortage)
}

/// Why the desired placements cannot stay.
fn reason(view: &Topology, candidates: &[NodeId], replicas: usize) -> LayoutReason {
    let holders = BTreeSet::from_iter(view.groups.iter().flat_map(|it| it.desired.nodes()));
    let gone = holders
        .iter()
        .find(|it| candidates.binary_search(it).is_err());
    match gone.map(|it| view.nodes.get(it).is_some_and(|it| it.draining)) {
        Some(true) => LayoutReason::Drain,
        Some(false) => LayoutReason::Repair,
        None if holders.len() < candidates.len().min(view.groups.len() * replicas) => {
            LayoutReason::NewNode
        }
        None if view
            .groups
            .iter()
            .any(|it| it.desired.nodes().count() != replicas) =>
        {
            LayoutReason::Replicas
        }
        None => LayoutReason::Balance,
    }
}

/// The number of slots of each shard.
fn widths(view: &Topology) -> Vec<u64> {
    let map = view.shard_map();
    let ranges = map
        .iter()
        .flat_map(|map| map.iter().filter_map(|it| map.range(it)));
    ranges.map(|it| it.len() as u64).collect()
}

/// Gathers the shards that have the same place.
fn parts_of(topology: &Topology, places: impl Iterator<Item = ShardPlace>) -> Vec<LayoutPart> {
    let (map, mut parts) = (topology.shard_map(), BTreeMap::<_, Vec<_>>::new());
    let bounds = map
        .iter()
        .flat_map(|map| map.iter().filter_map(|it| map.bounds(it)));
    places
        .zip(bounds)
        .for_each(|(place, bounds)| parts.entry(place).or_default().push(bounds));
    let part = |(place, bounds)| LayoutPart {
        slots: SlotSet::from_iter(bounds),
        place,
    };
    parts.into_iter().map(part).collect()
}

/// The nodes of a shard, and its master.
type Placed = (Vec<NodeId>, NodeId);

/// Shards with the same nodes and master get the same voters, so that they can share a group.
fn roles_by_spot(view: &Topology, spots: &[Placed], replicas: usize) -> Vec<DesiredPlacement> {
    let mut known = BTreeMap::new();
    let roles = |(spot, group): (&Placed, &GroupPlacement)| {
        let roles = || with_roles(view, group, spot.0.clone(), replicas, Some(spot.1));
        known.entry(spot.clone()).or_insert_with(roles).clone()
    };
    spots.iter().zip(view.groups.iter()).map(roles).collect()
}

/// The input of the search. It does not depend on the ids of new nodes, so that a forecast finds the same number of moves.
struct Problem<'a> {
    /// In the order of the bits of a [`NodeSet`].
    candidates: Vec<&'a Candidate>,
    nodes: Vec<search::Node>,
    shards: Vec<search::Shard>,
    proposed: Vec<NodeSet>,
}

impl<'a> Problem<'a> {
    /// `None` if the search does not apply. `masters` has the acting master and the width of each shard.
    fn new(
        health: &Health,
        candidates: &'a [Candidate],
        proposal: &Proposal,
        masters: (&[NodeId], &[u64]),
    ) -> Option<Self> {
        let (groups, (masters, widths)) = (&health.topology.groups, masters);
        let sizes = proposal.sizes.as_ref()?;
        if candidates.len() > search::NODES_MAX
            || groups.len() > search::SHARDS_MAX
            || proposal.sets.iter().any(|it| it.len() == candidates.len())
        {
            return None;
        }
        let is_new = |id| !groups.iter().any(|it| it.replica_on(id).is_some());
        let mut candidates = Vec::from_iter(candidates);
        candidates.sort_by_cached_key(|it| (is_new(it.id).then_some((&it.zone, it.weight)), it.id));
        let set_of = |has: &dyn Fn(&Candidate) -> bool| {
            (0..)
                .zip(&candidates)
                .map(|(at, it)| NodeSet::from(has(it)) << at)
                .sum::<NodeSet>()
        };
        let units = groups.len().min(search::UNITS) as f64;
        let (size_unit, slot_unit) = (
            sizes.shards.iter().sum::<u64>() as f64 / units,
            widths.iter().sum::<u64>() as f64 / units,
        );
        let weights: f64 = candidates.iter().map(|it| f64::from(it.weight)).sum();
        let node = |own: &&Candidate| {
            let (least, most) = sizes.nodes[&own.id];
            search::Node {
                size: least / size_unit..=most / size_unit,
                slots: units * f64::from(own.weight) / weights,
                zone: set_of(&|it| it.id == own.id || !it.zone.is_empty() && it.zone == own.zone),
            }
        };
        let shard = |(at, group): (usize, &GroupPlacement)| search::Shard {
            size: sizes.shards[at] as f64 / size_unit,
            slots: widths[at] as f64 / slot_unit,
            held: set_of(&|it| group.replica_on(it.id).is_some() || group.has_lost_on(it.id)),
            master: candidates.iter().position(|it| it.id == masters[at]),
        };
        Some(Self {
            nodes: candidates.iter().map(node).collect(),
            shards: groups.iter().enumerate().map(shard).collect(),
            proposed: proposal
                .sets
                .iter()
                .map(|set| set_of(&|it| set.contains(&it.id)))
                .collect(),
            candidates,
        })
    }

    /// `None` if the result does not fit on the nodes.
    fn solve(&self, health: &Health, proposal: &Proposal) -> Option<Vec<Placed>> {
        let spots = self.nearest_on_ring(search::improve(
            &self.shards,
            &self.nodes,
            proposal.zone_quota,
            &self.proposed,
        ));
        let id = |at: usize| self.candidates[at].id;
        let placed = Vec::from_iter(
            spots
                .iter()
                .map(|it| (Vec::from_iter(members(it.nodes).map(id)), id(it.master))),
        );
        let fits = health.usage.is_none_or(|usage| {
            let (mut found, mut proposed) = (Ledger::empty(usage), Ledger::empty(usage));
            for (group, (placed, set)) in (0..).map(GroupId).zip(placed.iter().zip(&proposal.sets))
            {
                placed.0.iter().for_each(|it| found.add(*it, group));
                set.iter().for_each(|it| proposed.add(*it, group));
            }
            found.fits_like(&proposed)
        });
        fits.then_some(placed)
    }

    /// Shards that the search cannot tell apart trade their spots, so that a node gets those nearest to it on the ring.
    fn nearest_on_ring(&self, mut spots: Vec<Spot>) -> Vec<Spot> {
        let ring = Ring::new(&Vec::from_iter(
            self.candidates.iter().map(|it| (it.id, it.weight)),
        ));
        let mut alike = BTreeMap::<_, Vec<usize>>::new();
        for (at, it) in self.shards.iter().enumerate() {
            alike
                .entry((it.held, it.master, it.size.to_bits(), it.slots.to_bits()))
                .or_default()
                .push(at);
        }
        for ((held, ..), mut shards) in alike {
            let mut wanted = Vec::from_iter(shards.iter().map(|it| spots[*it]));
            wanted.sort_unstable_by_key(|it| (it.nodes & !held == 0, *it));
            for spot in wanted {
                let taker = members(spot.nodes & !held).next();
                let distance = |at: &usize| {
                    taker.map(|node| ring.distance(GroupId(shards[*at] as u32).only_shard(), node))
                };
                let nearest = (0..shards.len())
                    .min_by_key(distance)
                    .expect("there is a shard for each spot");
                spots[shards.remove(nearest)] = spot;
            }
        }
        spots
    }
}

#[cfg(test)]
mod tests;

//! Moves the shards of a cluster that has more replica sets than nodes into the [layout](super::layout) of a new one.
//!
//! One small piece moves at a time, to the nodes that are emptiest, so a full cache evicts little. The plan is not stored. It is dropped
//! as soon as ordinary placement has anything to do, and leaves the nodes nearly in balance then.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::{DesiredPlacement, GroupPlacement, Topology};
use ringfort_cluster::{GroupId, NodeId};

use super::desired::{commands, desired_meta, desired_shards};
use super::grouping::follow_shards;
use super::layout::{nearest_layout, NodeSet};
use super::propose::{Search, CHAINS_MAX};
use super::room::{Ledger, Purpose};
use super::{Health, Observed, PlacementLimits};

/// In a larger cluster, the keys of a command rarely share a group in any layout, and every new node would move many times its share.
const NODES_MAX: usize = 16;
/// A piece is one shard, or at most one part in this many of a node's shards.
const PIECE_PART: usize = 12;

/// The final placement of each shard.
#[derive(Debug)]
pub(crate) struct Consolidation(Vec<DesiredPlacement>);

impl Consolidation {
    pub fn is_needed(topology: &Topology) -> bool {
        let desired = || topology.data_groups().map(|it| &it.1.desired);
        topology.sharing.is_some()
            && topology.nodes.len() <= NODES_MAX
            && desired().all(|it| it.voters.len() == usize::from(topology.replicas))
            && BTreeSet::from_iter(desired().map(|it| &it.voters)).len() > topology.nodes.len()
    }

    /// It must be [needed](Self::is_needed).
    pub fn plan(topology: &Topology) -> Self {
        let mut nodes = Vec::from_iter(topology.nodes.values().map(|it| (it.zone.as_str(), it.id)));
        nodes.sort_unstable();
        let (zones, ids): (Vec<_>, Vec<_>) = nodes.into_iter().unzip();
        let bits = || (0..).zip(&ids).map(|(at, id)| (1 << at, *id));
        let set_of = |group: GroupId| {
            bits()
                .filter(|it| topology.groups[group].desired.voters.contains(&it.1))
                .map(|it| it.0)
                .sum()
        };
        let sets: Vec<NodeSet> = topology
            .groups_of_shards()
            .into_iter()
            .map(set_of)
            .collect();
        let nodes_of = |set: NodeSet| {
            Vec::from_iter(
                bits()
                    .filter(|it: &(NodeSet, _)| set & it.0 != 0)
                    .map(|it| it.1),
            )
        };
        Self(
            nearest_layout(&sets, &zones)
                .into_iter()
                .map(|it| DesiredPlacement::new(&nodes_of(it), &[]))
                .collect(),
        )
    }

    /// The commands for the next piece, or none while one is moving. `None` if the plan is complete or has to be dropped.
    pub fn next(
        &self,
        topology: &Topology,
        observed: &Observed,
        limits: &PlacementLimits,
    ) -> Option<Vec<MetaCommand>> {
        let health = Health::new(topology, observed, limits);
        if self.0.len() != topology.shard_count() || health.alive.len() < topology.nodes.len() {
            return None;
        }
        let (by_shard, usage) = (
            topology.by_shard(),
            health.usage.map(|it| it.by_shard(&topology.shard_parts())),
        );
        let mut finished = by_shard.clone();
        for (shard, to) in self.targets() {
            finished.groups[shard].desired = to.clone();
        }
        let then = Health {
            topology: &finished,
            usage: usage.as_ref(),
            ..Health::new(topology, observed, limits)
        };
        let (wishes, shortage) = desired_shards(
            &then,
            Search {
                chains_max: CHAINS_MAX,
                prefers_few_sets: true,
            },
        );
        if !shortage.shards.is_empty() || !wishes.iter().map(|it| &it.1).eq(&self.0) {
            return None;
        }
        let moving = by_shard.groups.pairs().filter(|it| !has_arrived(it.1));
        let mut piece = Vec::from_iter(moving.map(|(shard, place)| (shard, place.desired.clone())));
        let must_wait = !piece.is_empty() || topology.is_regrouping();
        if !must_wait {
            piece = self.next_piece(topology)?;
        }
        if let Some(mut ledger) = usage.as_ref().map(|it| Ledger::new(&by_shard, it)) {
            for (shard, to) in &piece {
                for node in to
                    .nodes()
                    .filter(|it| by_shard.groups[*shard].replica_on(*it).is_none())
                {
                    ledger
                        .obstacle(node, *shard, Purpose::Repair)
                        .is_none()
                        .then(|| ledger.add(node, *shard))?;
                }
            }
        }
        let (desired, division) = match must_wait {
            true => Default::default(),
            false => follow_shards(topology, piece, |group| {
                observed.groups.contains_key(&group)
            }),
        };
        Some(
            commands(topology, desired, desired_meta(&health))
                .into_iter()
                .chain(division)
                .collect(),
        )
    }

    /// By the ids of [`Topology::by_shard`].
    fn targets(&self) -> impl Iterator<Item = (GroupId, &DesiredPlacement)> {
        (0..).map(GroupId).zip(&self.0)
    }

    /// The shards of one group whose move leaves the nodes closest to their shares.
    fn next_piece(&self, topology: &Topology) -> Option<Vec<(GroupId, DesiredPlacement)>> {
        let shards_max =
            self.0.len() * usize::from(topology.replicas) / topology.nodes.len() / PIECE_PART;
        let shift =
            |surplus: &mut BTreeMap<NodeId, i64>, from: &[NodeId], to: &[NodeId], count: i64| {
                from.iter()
                    .for_each(|it| *surplus.entry(*it).or_default() -= count);
                to.iter()
                    .for_each(|it| *surplus.entry(*it).or_default() += count);
            };
        let (mut surplus, mut pieces) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for ((shard, to), group) in self.targets().zip(topology.groups_of_shards()) {
            let from = &topology.groups[group].desired;
            shift(&mut surplus, &to.voters, &from.voters, 1);
            if from != to {
                let piece = pieces.entry((group, &from.voters, &to.voters)).or_default();
                piece.extend((piece.len() < shards_max.max(1)).then(|| (shard, to.clone())));
            }
        }
        let best = pieces.into_iter().min_by_key(|((_, from, to), piece)| {
            let mut after = surplus.clone();
            shift(&mut after, from, to, piece.len() as i64);
            after.values().map(|it| it * it).sum::<i64>()
        });
        best.map(|it| it.1)
    }
}

fn has_arrived(place: &GroupPlacement) -> bool {
    place.replicas.len() == place.desired.voters.len()
        && place
            .desired
            .nodes()
            .all(|it| place.replica_on(it).is_some())
}

//! Resizes model clusters in which divisions, copies and joins take no time, and measures what each change costs.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::topology::{Members, PlacedReplica, Topology};
use ringfort_cluster::{Epoch, GroupId, MetaCommand, NodeId, ReplicaId};

use super::shard_view;
use crate::placement::grouping::tests::{node, nodes_by_shard, observed, shared};
use crate::placement::{
    forecast, masters_of_groups, next_join, plan_desired, Capacity, Footprint, GroupStats, Limit,
    Observed, PlacementLimits, PlannedChange, Resource, Usage,
};

const MIB: u64 = 1 << 20;

struct Model {
    topology: Topology,
    zones: u128,
    last_id: u128,
    /// The limit of every node, in shards of 1 MiB, and whether these can be evicted.
    memory: Option<(u64, bool)>,
    down: Option<NodeId>,
    copies: usize,
}

/// What a change has cost, against the least possible and the forecast.
#[derive(Debug)]
struct Cost {
    copies: f64,
    copies_to_plan: f64,
    masters: f64,
    groups_per_node: f64,
    busiest: f64,
}

impl Model {
    fn new(nodes: u128, zones: u128, shards: u32) -> Self {
        let topology = shared(nodes, zones, shards, 1);
        assert!(topology.takes_layout());
        Self {
            topology,
            zones,
            last_id: nodes,
            memory: None,
            down: None,
            copies: 0,
        }
    }

    fn usage(&self) -> Option<Usage> {
        let ((shards_max, evicts), topology) = (self.memory?, &self.topology);
        let groups = topology.groups_of_shards();
        let stats = |group, _: &_| {
            let bytes = groups.iter().filter(|it| **it == group).count() as u64 * MIB;
            GroupStats {
                data: Footprint {
                    bytes,
                    pinned_bytes: if evicts { 0 } else { bytes },
                },
                peak_bytes: bytes,
                ..GroupStats::default()
            }
        };
        let limit = Limit {
            resource: Resource::Memory,
            bytes: shards_max * MIB,
            base_bytes: 0,
            used_bytes: 0,
        };
        let capacity = |id: &NodeId| {
            (
                *id,
                Capacity {
                    limits: vec![limit],
                    awaited: Vec::new(),
                },
            )
        };
        Some(Usage {
            groups: topology.groups.map(stats),
            nodes: topology.nodes.keys().map(capacity).collect(),
            ..Usage::default()
        })
    }

    fn observed(&self) -> Observed {
        let mut observed = Observed {
            usage: self.usage(),
            ..observed(&self.topology)
        };
        observed.silent_ticks.extend(self.down.zip(Some(u64::MAX)));
        observed
    }

    /// Does what placement asks for. Returns whether there was anything.
    fn step(&mut self) -> bool {
        let commands = plan_desired(
            &self.topology,
            &self.observed(),
            &PlacementLimits::default(),
        );
        let topology = &mut self.topology;
        commands
            .iter()
            .for_each(|it| _ = topology.apply(it).unwrap());
        if let Some((_, child)) = topology.pending_child() {
            topology.apply(&MetaCommand::EndSplit { child }).unwrap();
        }
        let shards = topology.groups_of_shards();
        for group in BTreeSet::from_iter(&shards) {
            let place = &mut topology.groups[*group];
            let missing = place
                .desired
                .nodes()
                .filter(|it| place.replica_on(*it).is_none());
            self.copies += missing.count() * shards.iter().filter(|it| *it == group).count();
            let placed = |node| PlacedReplica {
                node,
                based_on: Epoch::ZERO,
                lost: false,
            };
            place.replicas = (1..)
                .map(ReplicaId)
                .zip(place.desired.nodes().map(placed))
                .collect();
            let ids = Vec::from_iter(place.replicas.keys().copied());
            let (voters, learners) = ids.split_at(place.desired.voters.len());
            place.members = Members::new(voters, learners);
        }
        !commands.is_empty()
    }

    /// Also returns how often a shard has changed its acting master.
    fn settle(&mut self) -> usize {
        let (mut changes, mut masters) = (0, self.topology.acting_masters(&[], |_| true));
        for _ in 0..500 {
            if !self.step() && !self.join() {
                assert_eq!(
                    Topology::decode(&self.topology.encode().unwrap()).unwrap(),
                    self.topology
                );
                return changes;
            }
            let next = self.topology.acting_masters(&[], |_| true);
            let slots = |all: &[((u16, u16), NodeId)]| {
                Vec::from_iter(
                    all.iter()
                        .flat_map(|it| (it.0 .0..=it.0 .1).filter(|it| it % 16 == 0).map(|_| it.1)),
                )
            };
            changes += 16
                * slots(&masters)
                    .iter()
                    .zip(slots(&next))
                    .filter(|it| *it.0 != it.1)
                    .count();
            masters = next;
        }
        panic!("placement does not come to rest");
    }

    fn join(&mut self) -> bool {
        let topology = &mut self.topology;
        let masters = topology
            .layout()
            .filter(|it| it.has_groups_by_master)
            .map(|_| masters_of_groups(topology))
            .unwrap_or_default();
        let fits = |source, target| masters.get(&source) == masters.get(&target);
        let Some(change) = next_join(
            topology,
            &observed(topology).groups,
            |_| true,
            &[1].into(),
            fits,
        ) else {
            return false;
        };
        let based_on = topology.map_version();
        topology
            .apply(&MetaCommand::BeginRegroup {
                based_on,
                change,
                destination: None,
            })
            .unwrap();
        topology
            .apply(&MetaCommand::EndJoin {
                version: based_on.next(),
            })
            .is_ok()
    }

    fn holds(&self) -> BTreeMap<NodeId, usize> {
        let mut holds = BTreeMap::from_iter(self.topology.nodes.keys().map(|it| (*it, 0)));
        nodes_by_shard(&self.topology)
            .concat()
            .into_iter()
            .for_each(|it| *holds.entry(it).or_default() += 1);
        holds
    }

    /// The shards with two replicas in a zone.
    fn crowded(&self) -> usize {
        let zones = |set: &Vec<NodeId>| {
            BTreeSet::from_iter(set.iter().map(|it| &self.topology.nodes[it].zone)).len()
        };
        nodes_by_shard(&self.topology)
            .iter()
            .filter(|it| self.zones > 0 && zones(it) < 3)
            .count()
    }

    fn in_zone(&self, zone: u128) -> Vec<NodeId> {
        let nodes = self.topology.nodes.values();
        nodes
            .filter(|it| it.zone == node(zone, self.zones).zone)
            .map(|it| it.id)
            .collect()
    }

    /// Adds nodes to the smallest zones, or removes them from the largest.
    fn resize(&mut self, count: usize, seed: usize) -> Cost {
        let (before, view, shards) = (
            self.holds(),
            shard_view(&self.topology),
            self.topology.shard_count(),
        );
        let usage = self
            .usage()
            .map(|it| it.by_shard(&self.topology.shard_parts()));
        let (masters, mut added, mut removed) =
            (self.topology.masters_by_shard(), Vec::new(), Vec::new());
        while self.topology.nodes.len() < count {
            self.last_id += 1;
            let zone = (0..self.zones)
                .min_by_key(|it| self.in_zone(*it).len())
                .unwrap_or(0);
            let mut new = node(
                self.last_id
                    .wrapping_mul(0x2545_F491_4F6C_DD1D_9E37_79B9_7F4A_7C15 + 2 * seed as u128),
                0,
            );
            new.zone = node(zone, self.zones).zone;
            added.push((new.weight, new.zone.clone()));
            self.topology
                .apply(&MetaCommand::Join {
                    cluster_id: None,
                    node: new,
                })
                .unwrap();
        }
        while self.topology.staying().count() > count {
            let staying = |zone| {
                Vec::from_iter(
                    self.in_zone(zone)
                        .into_iter()
                        .filter(|it| !removed.contains(it)),
                )
            };
            let nodes = (0..self.zones.max(1))
                .map(staying)
                .max_by_key(Vec::len)
                .unwrap();
            removed.push(nodes[seed % nodes.len()]);
            self.topology
                .apply(&MetaCommand::Leave {
                    node: removed[removed.len() - 1],
                    force: false,
                })
                .unwrap();
        }
        let change = match removed[..] {
            [] => Some(PlannedChange::Add { nodes: added }),
            [node] => Some(PlannedChange::Remove { node, force: false }),
            _ => None,
        };
        let none = BTreeMap::<GroupId, u64>::new();
        let planned = change.map(|it| {
            forecast(
                &view,
                &it,
                &none,
                &BTreeMap::new(),
                &BTreeSet::new(),
                usage.as_ref(),
            )
            .copies()
        });
        self.copies = 0;
        let changed_slots = self.settle();
        self.topology.nodes.retain(|_, it| !it.draining);
        assert!(
            !self.step() || self.copies > 0 && !self.step(),
            "the layout is at rest"
        );
        let gained = self
            .holds()
            .into_iter()
            .map(|(id, holds)| holds.saturating_sub(before.get(&id).copied().unwrap_or(0)));
        let least_share = match removed.len() {
            0 => (count - before.len()) as f64 / count as f64,
            _ => masters.iter().filter(|it| removed.contains(it)).count() as f64 / shards as f64,
        };
        let masters = self.topology.masters_by_shard();
        let most = masters
            .iter()
            .map(|node| masters.iter().filter(|it| *it == node).count())
            .max();
        Cost {
            copies: self.copies as f64 / gained.sum::<usize>() as f64,
            copies_to_plan: planned.map_or(1.0, |it| self.copies as f64 / it as f64),
            masters: changed_slots as f64 / 16_384.0 / least_share,
            groups_per_node: self.topology.group_map().unwrap().serving().len() as f64
                / count as f64,
            busiest: most.unwrap() as f64 * count as f64 / shards as f64,
        }
    }
}

/// The steps that miss a goal.
fn misses(mut model: Model, path: &[usize], seed: usize) -> Vec<String> {
    let miss = |&count: &usize| {
        let (from, cost) = (model.topology.nodes.len(), model.resize(count, seed));
        assert_eq!(model.crowded(), 0);
        let is_good = cost.copies <= 1.5
            && cost.copies_to_plan <= 1.1
            && cost.masters <= 1.25
            && cost.busiest <= 1.25
            && cost.groups_per_node <= 2.0;
        (!is_good).then(|| {
            format!(
                "{from} to {count} nodes, {} zones, seed {seed}: {cost:.2?}",
                model.zones
            )
        })
    };
    path.iter().filter_map(miss).collect()
}

const SEEDS: usize = 3;
const UP_AND_DOWN: [usize; 18] = [4, 5, 6, 7, 8, 9, 10, 11, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3];

#[test]
fn three_nodes_grow_and_shrink_within_the_goals() {
    let misses = [0, 3]
        .map(|zones| misses(Model::new(3, zones, 64), &[4, 6, 9, 7], 0))
        .concat();
    assert!(misses.is_empty(), "{misses:#?}");
}

#[test]
#[ignore = "slow"]
fn every_step_between_three_and_twelve_nodes_meets_the_goals() {
    let mut all = Vec::new();
    for (zones, seed) in [0, 3]
        .into_iter()
        .flat_map(|zones| (0..SEEDS).map(move |seed| (zones, seed)))
    {
        all.extend(misses(Model::new(3, zones, 64), &UP_AND_DOWN, seed));
        let founders = 3 * (seed % 3) + 5;
        all.extend(misses(
            Model::new(founders as u128, zones, 64),
            &[founders + 1, founders, 12, 5],
            seed,
        ));
    }
    all.extend(misses(Model::new(3, 0, 256), &[4, 6, 9, 7], 1));
    all.extend(misses(
        Model {
            memory: Some((80, false)),
            ..Model::new(3, 0, 64)
        },
        &[4, 6, 9, 7],
        1,
    ));
    assert!(all.is_empty(), "{all:#?}");
}

#[test]
fn a_cluster_without_a_layout_stays_as_it_is() {
    for (nodes, zones) in [(1, 0), (2, 0), (3, 3), (5, 0), (6, 3), (9, 0), (12, 0)] {
        let mut model = Model::new(nodes, zones, 64);
        assert!(!model.step(), "{nodes} nodes");
    }
}

#[test]
fn a_second_node_that_joins_meanwhile_costs_little_more() {
    let mut model = Model::new(4, 0, 64);
    for id in [5, 6] {
        model
            .topology
            .apply(&MetaCommand::Join {
                cluster_id: None,
                node: node(id, 0),
            })
            .unwrap();
        model.step();
    }
    model.settle();
    assert!(model.copies <= 70, "{} copies", model.copies);
}

#[test]
fn a_repair_breaks_the_zone_rule_before_it_overfills_a_node() {
    // A full cache, a store whose zone lacks room, and one whose zone has it.
    for (memory, holds_max, is_crowded) in [
        ((32, true), 43, true),
        ((45, false), 45, true),
        ((80, false), 64, false),
    ] {
        let mut model = Model {
            memory: Some(memory),
            ..Model::new(6, 3, 64)
        };
        model.down = Some(NodeId(6));
        model.settle();
        let holds = model.holds();
        assert!(
            holds.values().all(|it| *it <= holds_max) && holds[&NodeId(6)] == 0,
            "{holds:?}"
        );
        assert_eq!(
            (holds.values().sum::<usize>(), model.crowded() > 0),
            (192, is_crowded)
        );
        assert!(model.copies <= 48, "{} copies", model.copies);

        (model.down, model.memory) = (None, Some((memory.0.max(48), memory.1)));
        model.settle();
        assert_eq!(
            model.crowded(),
            0,
            "the rule holds again when there is room"
        );
    }
}

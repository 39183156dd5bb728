//! Placement within the nodes' limits. Every round checks that no node is over one.

use super::model::{node, zipf_sizes, PlacementWorld};
use super::{check_settled, grown_to, join, ROUNDS_MAX};
use ringfort_cluster::sim::SimRng;
use ringfort_cluster::topology::{DesiredPlacement, Node};
use ringfort_cluster::{GroupId, MetaCommand, NodeId, Slot};
use ringfort_controller::placement::{
    forecast, plan_desired_with_shortage, plan_with_reservations, Footprint, Forecast,
    ForecastRefused, Limit, PlannedChange, Resource, Shortage,
};
use std::collections::{BTreeMap, BTreeSet};

const MB: u64 = 1 << 20;
const SEEDS: u64 = 40;
const LIMIT: u64 = 100 * MB;

/// Nodes with a limit of `LIMIT`, which 60 equal shards fill to `percent`.
fn filled(nodes: u128, percent: u64, resource: Resource) -> PlacementWorld {
    let mut world = grown_to(nodes, 60);
    world.set_sizes(&[percent * MB * nodes as u64 / 180; 60]);
    for group in world.usage().groups.iter_mut() {
        group.databases = vec![(1, group.data)];
    }
    (1..=nodes).for_each(|id| limit(&mut world, id, resource, LIMIT));
    world
}

fn limit(world: &mut PlacementWorld, id: u128, resource: Resource, bytes: u64) {
    let capacity = world.usage().nodes.entry(NodeId(id)).or_default();
    capacity.limits = vec![Limit {
        resource,
        bytes,
        base_bytes: 0,
        used_bytes: 0,
    }];
}

fn report(world: &mut PlacementWorld) {
    for (node, bytes) in world.bytes_held() {
        for limit in &mut world.usage().nodes.entry(node).or_default().limits {
            assert!(bytes <= limit.bytes, "node {node} holds {bytes}");
            limit.used_bytes = bytes;
        }
    }
}

fn settle(world: &mut PlacementWorld) -> Shortage {
    for _ in 0..ROUNDS_MAX {
        report(world);
        if world.round() == (0, Vec::new()) {
            return plan_desired_with_shortage(
                &world.topology,
                world.observe(),
                &world.limits,
                false,
            )
            .1;
        }
    }
    panic!("it does not settle");
}

fn lose(world: &mut PlacementWorld, id: u128) {
    assert!(world.take_down(NodeId(id)));
    world.pass(world.limits.replace_after_ticks);
}

fn fullest_percent(world: &PlacementWorld) -> u64 {
    world.bytes_held().into_values().max().unwrap().div_ceil(MB)
}

fn plan_remove(world: &PlacementWorld, id: u128, force: bool) -> Forecast {
    let node = NodeId(id);
    plan_change(world, PlannedChange::Remove { node, force })
}

fn plan_change(world: &PlacementWorld, change: PlannedChange) -> Forecast {
    let (none, usage) = (BTreeSet::new(), world.observe().usage.as_ref());
    forecast(
        &world.topology,
        &change,
        &BTreeMap::new(),
        &BTreeMap::new(),
        &none,
        usage,
    )
}

#[test]
fn shards_stay_under_replicated_until_a_node_with_room_joins() {
    for resource in [Resource::Memory, Resource::Disk, Resource::Quota(1)] {
        let mut world = filled(5, 86, resource);
        lose(&mut world, 5);
        let shortage = settle(&mut world);
        assert_eq!(shortage.resources, [resource].into());
        assert!(resource == Resource::Disk || fullest_percent(&world) <= 90);
        assert!((1..36).contains(&shortage.shards.len()), "{shortage:?}");
        assert!(world
            .topology
            .groups
            .iter()
            .all(|it| it.desired.voters.len() == 3));
        join(&mut world, 6);
        limit(&mut world, 6, resource, LIMIT);
        assert_eq!(settle(&mut world), Shortage::default());
        assert!(!world.topology.holds_data(NodeId(5)));
    }
}

/// Regression: the node evicted all its other data for it, and nothing was reported.
#[test]
fn a_replica_that_outgrows_its_node_before_the_copy_is_reported_and_reserves_nothing() {
    let mut world = filled(3, 50, Resource::Memory);
    let node = NodeId(4);
    lose(&mut world, 3);
    join(&mut world, 4);
    limit(&mut world, 4, Resource::Memory, LIMIT);
    while world.round().0 > 0 {}
    let is_missing = |it: &GroupId| {
        world
            .topology
            .place(*it)
            .unwrap()
            .replica_on(node)
            .is_none()
    };
    let group = (0..60).map(GroupId).find(is_missing).unwrap();
    let replica = world.topology.place(group).unwrap().next_replica;
    let allot = MetaCommand::Allot {
        group,
        node,
        replica,
    };
    world.apply(&allot).unwrap();
    world.usage().groups[group].data = Footprint {
        bytes: 2 * LIMIT,
        pinned_bytes: 0,
    };

    world.settle(ROUNDS_MAX);
    let (topology, observed, limits) = (&world.topology, world.observe(), &world.limits);
    let shortage = plan_desired_with_shortage(topology, observed, limits, false).1;
    assert_eq!(shortage.shards, [group.only_shard()].into());
    let (steps, reservations) = plan_with_reservations(topology, observed, limits);
    assert!(steps.is_empty() && reservations.is_empty());
}

#[test]
fn more_replicas_are_refused_without_room_and_fewer_need_no_copies() {
    let plan = |percent, replicas| {
        plan_change(
            &filled(5, percent, Resource::Memory),
            PlannedChange::Replicas(replicas),
        )
    };
    assert_eq!(plan(70, 5).refused, Some(ForecastRefused::NoRoom));
    assert_eq!(plan(40, 5).refused, None);
    let fewer = plan(86, 2);
    assert_eq!((fewer.copies(), fewer.refused), (0, None));
}

#[test]
fn a_removal_that_does_not_fit_is_refused_and_a_forced_one_drops_replicas() {
    let mut world = filled(5, 86, Resource::Memory);
    let refused = plan_remove(&world, 5, false);
    assert_eq!(refused.refused, Some(ForecastRefused::NoRoom));
    assert_eq!(refused.memory_after[&NodeId(1)].used_bytes / MB, 107);
    assert_eq!(
        plan_remove(&filled(5, 70, Resource::Memory), 5, false).refused,
        None
    );
    let forced = plan_remove(&world, 5, true);
    assert_eq!(forced.refused, None);

    let node = NodeId(5);
    world
        .apply(&MetaCommand::Leave { node, force: false })
        .unwrap();
    settle(&mut world);
    assert!(world.topology.holds_data(node));
    assert_eq!(
        world.apply(&MetaCommand::Leave { node, force: true }),
        Ok(true)
    );
    assert_eq!(
        settle(&mut world).shards.len(),
        forced.shortage.shards.len()
    );
    world.apply(&MetaCommand::Remove { node }).unwrap();
    assert!(!world.topology.is_drain_forced(node));
    assert!(world
        .topology
        .groups
        .iter()
        .all(|it| it.members.voters.len() >= 2));
    (1..5).for_each(|id| limit(&mut world, id, Resource::Memory, 2 * LIMIT));
    settle(&mut world);
    check_settled(&world);
}

#[test]
fn force_does_not_drop_the_only_replica() {
    let mut world = filled(3, 86, Resource::Memory);
    world
        .apply(&MetaCommand::SetReplicas { replicas: 1 })
        .unwrap();
    settle(&mut world);
    (1..=3).for_each(|id| limit(&mut world, id, Resource::Memory, 33 * MB));
    assert_eq!(
        plan_remove(&world, 3, true).refused,
        Some(ForecastRefused::NoRoom)
    );
}

#[test]
fn a_full_cluster_of_three_is_repaired() {
    let mut world = filled(3, 97, Resource::Memory);
    assert!(world.lose_data_of(NodeId(2)));
    assert_eq!(settle(&mut world), Shortage::default());
    check_settled(&world);
}

/// It got its replicas back only up to 90 % of its limit, and the last ones stayed missing for good.
#[test]
fn the_smallest_node_of_a_full_cluster_of_three_is_repaired() {
    let mut world = filled(3, 97, Resource::Memory);
    limit(&mut world, 2, Resource::Memory, LIMIT - MB);
    assert!(world.lose_data_of(NodeId(2)));
    assert_eq!(settle(&mut world), Shortage::default());
    check_settled(&world);
}

#[test]
fn a_cache_evicts_before_a_replica_is_copied() {
    let mut world = filled(5, 99, Resource::Memory);
    world
        .usage()
        .groups
        .iter_mut()
        .for_each(|it| it.data.pinned_bytes = 0);
    assert!(plan_remove(&world, 5, false).memory_after[&NodeId(1)].evicted_bytes > 20 * MB);
    lose(&mut world, 5);
    // Nothing is copied for as long as nothing is evicted.
    let copies = world.tally.copies;
    assert_eq!(settle(&mut world), Shortage::default());
    assert_eq!(world.tally.copies, copies);
    for _ in 0..ROUNDS_MAX {
        let (_, reserved) = plan_with_reservations(&world.topology, world.observe(), &world.limits);
        if reserved.is_empty() {
            break;
        }
        for group in world.usage().groups.iter_mut() {
            group.data.bytes -= group.data.bytes / 50;
        }
        settle(&mut world);
    }
    assert!(!world.topology.holds_data(NodeId(5)));
    assert!(
        fullest_percent(&world) >= 90,
        "no more was evicted than needed"
    );
}

#[test]
fn a_move_is_called_off_if_its_target_fills_up_before_it_starts() {
    let mut world = filled(4, 50, Resource::Memory);
    join(&mut world, 5);
    assert!(world.round().0 > 0);
    limit(&mut world, 5, Resource::Memory, 10 * MB);
    assert_eq!(settle(&mut world), Shortage::default());
    assert!((7 * MB..=9 * MB).contains(&world.bytes_held()[&NodeId(5)]));
    assert!(world
        .topology
        .groups
        .iter()
        .all(|it| it.replicas.len() == 3));
}

#[test]
fn moves_that_wait_for_each_other_are_called_off() {
    let mut world = filled(4, 89, Resource::Memory);
    let without = |world: &PlacementWorld, missing: u128| {
        let mut places = world.topology.groups.iter();
        let at = places.position(|it| it.replica_on(NodeId(missing)).is_none());
        GroupId(at.unwrap() as u32)
    };
    let desired = |ids: [u128; 3]| DesiredPlacement::new(&ids.map(NodeId), &[]);
    let placements = vec![
        (without(&world, 1), desired([1, 3, 4])),
        (without(&world, 2), desired([2, 3, 4])),
    ];
    world
        .apply(&MetaCommand::SetDesiredPlacements { placements })
        .unwrap();
    settle(&mut world);
    check_settled(&world);
}

#[test]
fn small_shards_make_way_for_a_large_one() {
    let mut world = grown_to(6, 60);
    let mut sizes = [2 * MB; 60];
    sizes[0] = 60 * MB;
    world.set_sizes(&sizes);
    world.settle(ROUNDS_MAX);
    (1..=6).for_each(|id| limit(&mut world, id, Resource::Memory, 130 * MB));
    let holder = world.topology.groups[0].desired.voters[0];
    lose(&mut world, holder.0);
    assert_eq!(settle(&mut world), Shortage::default());
    assert!(!world.topology.holds_data(holder));
}

#[test]
fn a_node_that_cannot_evict_is_relieved_although_all_are_full() {
    let mut world = filled(6, 99, Resource::Memory);
    let on_first = |world: &PlacementWorld, at: usize| {
        world.topology.groups[at].replica_on(NodeId(1)).is_some()
    };
    for at in 0..60 {
        if !on_first(&world, at) {
            let bytes = world.usage().groups[at].data.bytes;
            world.usage().groups[at].data = Footprint {
                bytes,
                pinned_bytes: 0,
            };
        }
    }
    assert!(world.round().0 > 0);
    let desired = world
        .topology
        .groups
        .iter()
        .filter(|it| it.desired.voters.contains(&NodeId(1)));
    assert_eq!(desired.count(), 28);
}

#[test]
fn a_shard_does_not_move_while_it_splits_and_its_child_is_spread_afterwards() {
    let mut world = grown_to(3, 1);
    world.set_sizes(&[0]);
    let (shard, at) = (GroupId(0), Slot(4096));
    world
        .apply(&MetaCommand::BeginSplit {
            shard: shard.only_shard(),
            at,
        })
        .unwrap();
    (4..=6).for_each(|id| join(&mut world, id));
    let (node, force) = (NodeId(1), false);
    world.apply(&MetaCommand::Leave { node, force }).unwrap();
    let before = world.topology.groups[0].clone();
    world.settle(ROUNDS_MAX);
    assert_eq!(world.topology.groups[0], before);
    world.apply(&MetaCommand::Stay { node }).unwrap();
    world.split(shard, at);
    world.set_sizes(&[0; 2]);
    world.settle(ROUNDS_MAX);
    assert!(
        world.loads().values().all(|(holds, _)| *holds == 1),
        "{:?}",
        world.loads()
    );
}

/// Random sizes, limits and zones, and nodes that come and go.
#[test]
fn placement_always_comes_to_rest_within_the_limits() {
    for seed in 0..SEEDS {
        let mut rng = SimRng::new(seed);
        let nodes = u128::from(rng.between(4, 8));
        let zones = *[0, 0, 3, 4].get(rng.index(4)).unwrap();
        let member = |id: u128| match zones {
            0 => node(id, ""),
            zones => node(id, &format!("z{}", id % zones)),
        };
        let add = |world: &mut PlacementWorld, id| {
            let (cluster_id, node) = (None, member(id));
            world
                .apply(&MetaCommand::Join { cluster_id, node })
                .unwrap();
        };
        let shards = rng.between(6, 40) as usize;
        let mut world = PlacementWorld::new(shards as u32, 3, member(1));
        (2..=nodes).for_each(|id| add(&mut world, id));
        world.settle(ROUNDS_MAX);
        world.set_sizes(&zipf_sizes(shards, 10 * MB, 1 + rng.index(6), seed));
        for (node, bytes) in world.bytes_held() {
            limit(
                &mut world,
                node.0,
                Resource::Memory,
                bytes / 100 * rng.between(101, 170),
            );
        }
        for id in nodes + 1..nodes + 4 {
            let node = NodeId(rng.between(1, nodes as u64).into());
            match rng.index(4) {
                0 => _ = world.take_down(node),
                1 => _ = world.lose_data_of(node),
                2 => _ = world.apply(&MetaCommand::Leave { node, force: false }),
                _ => {
                    add(&mut world, id);
                    limit(&mut world, id, Resource::Memory, rng.between(20, 300) * MB);
                }
            }
            world.pass(world.limits.replace_after_ticks);
            println!("seed {seed}");
            let shortage = settle(&mut world);
            let is_up = |node: &&Node| !world.down.contains(&node.id);
            if shortage.shards.is_empty() && world.topology.staying().filter(is_up).count() >= 3 {
                for place in world.topology.groups.iter() {
                    assert!(place
                        .desired
                        .nodes()
                        .all(|node| place.replica_on(node).is_some()));
                }
            }
        }
    }
}

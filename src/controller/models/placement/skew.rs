//! Placement of shards that differ in size or load: it gets even, and then nothing moves.

use super::model::{zipf_sizes, PlacementWorld};
use super::{grown_to, join, ROUNDS_MAX};
use ringfort_cluster::sim::SimRng;
use ringfort_cluster::ShardId;
use ringfort_cluster::{GroupId, NodeId, Slot};
use ringfort_controller::placement::LoadRange;
use std::collections::BTreeMap;

const MB: u64 = 1 << 20;

fn moves(world: &PlacementWorld) -> (usize, usize) {
    (world.tally.copies, world.tally.transfers)
}

#[test]
fn zipf_sized_shards_are_balanced_and_noise_moves_nothing() {
    for (seed, nodes) in (0..12).zip([4, 5, 6, 7, 9, 12].into_iter().cycle()) {
        let mut world = grown_to(nodes, 64);
        let sizes = zipf_sizes(64, 10 * MB, 1, seed);
        world.set_sizes(&sizes);
        world.settle(ROUNDS_MAX);
        assert!(world.fullest() <= 1.1, "seed {seed}: {}", world.fullest());
        let mut rng = SimRng::new(seed);
        let mut shake = |world: &mut PlacementWorld| {
            for _ in 0..15 {
                let noisy = sizes.iter().map(|it| it / 100 * (98 + rng.index(5) as u64));
                world.set_sizes(&noisy.collect::<Vec<_>>());
                world.settle(ROUNDS_MAX);
            }
            moves(world)
        };
        assert_eq!(shake(&mut world), shake(&mut world), "seed {seed}");
    }
}

#[test]
fn large_shards_on_the_same_nodes_are_exchanged_for_small_ones() {
    let mut world = grown_to(6, 64);
    let nodes = |at: usize| world.topology.groups[at].desired.voters.clone();
    let pairs = (0..64).flat_map(|one| (0..one).map(move |other| (one, other)));
    let (one, other) = { pairs }
        .find(|&(one, other)| nodes(one) == nodes(other))
        .unwrap();
    let mut sizes = [MB; 64];
    (sizes[one], sizes[other]) = (80 * MB, 80 * MB);
    world.set_sizes(&sizes);
    world.settle(ROUNDS_MAX);
    assert!(world.fullest() <= 1.08, "{}", world.fullest());
}

#[test]
fn the_nodes_of_an_oversized_shard_hold_as_little_else_as_they_can() {
    let mut world = grown_to(5, 64);
    let mut sizes = [30 * MB / 63; 64];
    sizes[7] = 45 * MB;
    world.set_sizes(&sizes);
    world.settle(ROUNDS_MAX);
    let held = world.bytes_held();
    assert!(held.values().all(|bytes| *bytes < 57 * MB), "{held:?}");
}

#[test]
fn a_join_moves_little_more_than_the_new_nodes_share() {
    let mut world = grown_to(4, 256);
    world.set_sizes(&zipf_sizes(256, 10 * MB, 8, 1));
    world.settle(ROUNDS_MAX);
    for id in 5..=14 {
        let before = world.tally.copied_bytes;
        join(&mut world, id);
        world.settle(ROUNDS_MAX);
        let moved = (world.tally.copied_bytes - before) as f64 / (3 * 256 * 10 * MB) as f64;
        assert!(
            moved * id as f64 <= 1.25 && world.fullest() <= 1.1,
            "node {id}: {moved}"
        );
    }
}

#[test]
fn equal_shards_are_placed_as_if_their_size_were_unknown() {
    let (mut sized, mut counted) = (grown_to(1, 64), grown_to(1, 64));
    sized.set_sizes(&[MB; 64]);
    for id in 2..=7 {
        for world in [&mut sized, &mut counted] {
            join(world, id);
            world.settle(ROUNDS_MAX);
        }
        assert_eq!(sized.topology, counted.topology);
        assert_eq!(sized.loads(), counted.loads());
    }
}

#[test]
fn empty_shards_of_different_widths_are_spread_so_that_every_node_leads() {
    let mut world = grown_to(3, 4);
    for _ in 0..22 {
        let map = world.topology.shard_map().unwrap();
        let ranges =
            (0..map.shards()).map(|id| (GroupId(id.into()), map.range(ShardId(id)).unwrap()));
        let (shard, range) = ranges.max_by_key(|it| it.1.len()).unwrap();
        world.split(shard, Slot(range.start() + range.len() as u16 / 2));
    }
    world.set_sizes(&[0; 26]);
    (4..=12).for_each(|id| join(&mut world, id));
    world.settle(ROUNDS_MAX);
    let map = world.topology.shard_map().unwrap();
    for (node, (_, leads)) in world.loads() {
        let held = world
            .topology
            .held_by(node)
            .filter_map(|it| map.range(it.0.only_shard()));
        let slots: usize = held.map(|range| range.len()).sum();
        assert!(
            leads >= 1 && slots.abs_diff(4096) <= 512,
            "{leads} and {slots}"
        );
    }
}

fn leader_of(world: &PlacementWorld, shard: usize) -> NodeId {
    let leader = world.groups[&GroupId(shard as u32)].leader.unwrap();
    world.topology.groups[shard].node_of(leader).unwrap()
}

fn set_loads(world: &mut PlacementWorld, mut load: impl FnMut(usize) -> u64) {
    for (at, shard) in world.usage().groups.iter_mut().enumerate() {
        let load = load(at);
        shard.load = LoadRange {
            low: load,
            high: load,
        };
    }
}

#[test]
fn leaders_of_busy_shards_are_spread_and_then_stay() {
    for background in [0, 20, 300] {
        let mut world = grown_to(3, 63);
        world.set_sizes(&[MB; 63]);
        let busy: Vec<usize> = (0..63)
            .filter(|at| leader_of(&world, *at) == NodeId(1))
            .take(6)
            .collect();
        let load = |at: usize| if busy.contains(&at) { 5000 } else { background };
        set_loads(&mut world, load);
        world.settle(ROUNDS_MAX);
        let mut led: BTreeMap<NodeId, u64> = BTreeMap::new();
        (0..63).for_each(|at| *led.entry(leader_of(&world, at)).or_default() += load(at));
        let total: u64 = led.values().sum();
        assert!(
            led.values().all(|it| it * 3 * 100 <= total * 120),
            "{led:?}"
        );
        let mut rng = SimRng::new(background);
        let mut shake = |world: &mut PlacementWorld| {
            for _ in 0..40 {
                set_loads(world, |at| load(at) * (90 + rng.index(21) as u64) / 100);
                world.settle(ROUNDS_MAX);
            }
            moves(world)
        };
        assert_eq!(
            shake(&mut world),
            shake(&mut world),
            "background {background}"
        );
    }
}

#[test]
fn a_single_busy_shard_stays_where_it_is() {
    let mut world = grown_to(5, 64);
    world.set_sizes(&[MB; 64]);
    world.usage().is_load_sustained = true;
    set_loads(&mut world, |at| if at == 9 { 100_000 } else { 0 });
    let before = moves(&world);
    world.settle(ROUNDS_MAX);
    assert_eq!(moves(&world), before);
}

#[test]
fn replicas_of_busy_shards_are_spread_once_the_load_has_lasted() {
    let mut world = grown_to(9, 64);
    world.set_sizes(&[MB; 64]);
    let is_on = |world: &PlacementWorld, at: usize, node| {
        world.topology.groups[at].replica_on(node).is_some()
    };
    let busy: Vec<usize> = (0..64)
        .filter(|at| is_on(&world, *at, NodeId(1)))
        .take(6)
        .collect();
    set_loads(&mut world, |at| if busy.contains(&at) { 5000 } else { 10 });
    let holds = |world: &PlacementWorld| Vec::from_iter(world.loads().into_values().map(|it| it.0));
    let (copies, before) = (world.tally.copies, holds(&world));
    world.settle(ROUNDS_MAX);
    assert_eq!(world.tally.copies, copies);
    world.usage().is_load_sustained = true;
    world.settle(ROUNDS_MAX);
    for node in (1..=9).map(NodeId) {
        assert_eq!(
            busy.iter().filter(|at| is_on(&world, **at, node)).count(),
            2
        );
    }
    assert_eq!(holds(&world), before);
}

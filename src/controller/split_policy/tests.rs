//! The policy on a model cluster, in which samples are exact and a split takes no time.

use super::*;
use ringfort_cluster::slot::{ShardMap, SLOTS};

const MIB: u64 = 1 << 20;
const SECOND_US: u64 = 1_000_000;

struct Model {
    policy: SplitPolicy,
    rules: SplitRules,
    cluster: ClusterStats,
    /// By slot.
    bytes: Vec<u64>,
    load: Vec<u64>,
    now: Monotonic,
    samples: usize,
    is_stable: bool,
}

impl Model {
    fn new(nodes: usize, shards: u32) -> Self {
        let node = NodeStats {
            weight: 100,
            memory_limit_bytes: None,
        };
        Self {
            policy: SplitPolicy::default(),
            rules: SplitRules {
                is_automatic: true,
                shard_bytes_max: 1024 * MIB,
                hot_commands_min: 2500,
            },
            cluster: ClusterStats {
                map: ShardMap::new(shards).unwrap(),
                replicas: 3,
                shards: Vec::new(),
                nodes: vec![node; nodes],
            },
            bytes: vec![0; SLOTS.into()],
            load: vec![0; SLOTS.into()],
            now: Monotonic(0),
            samples: 0,
            is_stable: true,
        }
    }

    fn with_even_bytes(mut self, total: u64) -> Self {
        self.bytes.fill(total / u64::from(SLOTS));
        self
    }

    fn measure(&mut self) {
        let map = &self.cluster.map;
        let stats = map.iter().map(|shard| {
            let sum = |of: &[u64]| {
                map.range(shard)
                    .unwrap()
                    .map(|it| of[usize::from(it)])
                    .sum()
            };
            ShardStats {
                bytes: sum(&self.bytes),
                commands_per_sec: sum(&self.load),
                is_stable: self.is_stable,
            }
        });
        self.cluster.shards = stats.collect();
    }

    /// Returns the number of splits in this time.
    fn run(&mut self, seconds: usize) -> u16 {
        let before = self.cluster.map.shards();
        self.measure();
        for _ in 0..seconds {
            self.now = self.now.plus_us(SECOND_US);
            match self.policy.step(self.now, &self.cluster, &self.rules) {
                Some(SplitStep::Begin(split, _)) => {
                    self.cluster.map = self.cluster.map.with_split(split).unwrap();
                    self.measure();
                }
                Some(SplitStep::Sample(shard, measure, slots)) => {
                    let weights = match measure {
                        Measure::Bytes => &self.bytes,
                        Measure::Load => &self.load,
                    };
                    let sample = slots.clone().map(|it| (Slot(it), weights[usize::from(it)]));
                    let skew = Skew::of(&slots, sample);
                    self.policy.sampled(self.now, shard, measure, skew);
                    self.samples += 1;
                }
                None => {}
            }
        }
        self.cluster.map.shards() - before
    }

    fn remedies(&self) -> Vec<(Measure, Remedy)> {
        let findings = self.policy.findings().iter();
        findings.map(|it| (it.measure, it.remedy)).collect()
    }

    fn range_of(&self, slot: u16) -> RangeInclusive<u16> {
        let map = &self.cluster.map;
        map.range(map.shard_of(Slot(slot))).unwrap()
    }
}

#[test]
fn an_even_benchmark_on_a_default_cluster_is_neither_split_nor_sampled() {
    for nodes in [1, 2, 3, 5, 16] {
        let mut model = Model::new(nodes, 64).with_even_bytes(8192 * MIB);
        model.load.fill(60);
        assert_eq!((model.run(60), model.samples), (0, 0), "{nodes} nodes");
    }
    for (nodes, shards) in [(1, 1), (1, 2), (3, 3), (3, 4), (3, 8)] {
        let mut model = Model::new(nodes, shards).with_even_bytes(512 * MIB);
        model.load.fill(60);
        assert_eq!((model.run(60), model.samples), (0, 0), "{shards} shards");
    }
}

#[test]
fn an_empty_cluster_gets_shards_for_its_nodes_as_planned() {
    let mut model = Model::new(12, 4);
    let planned = splits_for_nodes(&model.cluster.map, 12);
    model.is_stable = false;
    assert_eq!(model.run(10), 0);
    model.is_stable = true;
    assert_eq!(model.run(100), 44);
    assert_eq!(model.cluster.map.splits(), planned);
    let map = &model.cluster.map;
    let mut widths = map.iter().map(|it| map.range(it).unwrap().len());
    assert!(widths.all(|width| width == 256 || width == 512));
    assert_eq!(Model::new(3, 2).run(10), 1);
}

#[test]
fn a_narrow_shard_is_not_split_because_the_wide_ones_are_moving() {
    let split = splits_for_nodes(&ShardMap::new(2).unwrap(), 3)[0];
    let map = ShardMap::new(2).unwrap().with_split(split).unwrap();
    assert_eq!(next_split_for_nodes(&map, 9, |it| it != ShardId(1)), None);
}

#[test]
fn large_shards_are_halved_until_they_are_below_the_limit() {
    let mut model = Model::new(1, 2).with_even_bytes(7000 * MIB);
    assert_eq!(model.run(100), 6);
    assert!(model.remedies().is_empty());
}

#[test]
fn a_large_hash_tag_is_isolated_and_then_left_alone() {
    let mut model = Model::new(5, 20).with_even_bytes(3000 * MIB);
    model.rules.shard_bytes_max = 256 * MIB;
    model.bytes[400] += 600 * MIB;
    assert_eq!(model.run(60), 2);
    assert_eq!(model.range_of(400), 400..=400);
    assert_eq!(model.remedies(), [(Measure::Bytes, Remedy::Indivisible)]);
    model.samples = 0;
    assert_eq!((model.run(1200), model.samples), (0, 2));
}

#[test]
fn a_shard_that_is_nearly_one_tag_is_reported_and_not_split() {
    let mut model = Model::new(5, 64).with_even_bytes(30 * MIB);
    model.bytes[400] += 45 * MIB;
    assert_eq!(model.run(60), 0);
    assert_eq!(model.remedies(), [(Measure::Bytes, Remedy::Indivisible)]);
}

#[test]
fn two_tags_in_one_shard_are_separated_if_they_can_go_to_different_nodes() {
    for (nodes, splits, remedy) in [(5, 1, Remedy::Indivisible), (3, 0, Remedy::NowhereToMove)] {
        let mut model = Model::new(nodes, 64).with_even_bytes(30 * MIB);
        (model.bytes[10], model.bytes[20]) = (40 * MIB, 5 * MIB);
        assert_eq!(model.run(60), splits);
        assert_eq!(model.remedies(), [(Measure::Bytes, remedy)]);
    }
}

#[test]
fn a_small_node_makes_shards_smaller_but_not_without_bound() {
    let mut model = Model::new(4, 16).with_even_bytes(1600 * MIB);
    model.cluster.nodes[0].memory_limit_bytes = Some(240 * MIB);
    assert_eq!(model.run(200), 16);
    model.cluster.nodes[0].memory_limit_bytes = Some(1);
    assert!(model.run(400) <= 96);
    assert_eq!(model.run(60), 0);
}

#[test]
fn lasting_load_is_divided_and_a_burst_is_not() {
    let mut model = Model::new(3, 64);
    model.load[..256].fill(200);
    assert_eq!(model.run(15), 0);
    assert_eq!(
        model.remedies(),
        [(Measure::Load, Remedy::Split(Slot(128)))]
    );
    model.load.fill(0);
    assert_eq!(model.run(60), 0);
    model.load[..256].fill(200);
    assert_eq!(model.run(200), 7);
    assert!(model.remedies().is_empty());
}

#[test]
fn a_hot_key_that_moves_is_reported_and_splits_nothing() {
    let mut model = Model::new(3, 64);
    for slot in (100..16_000).step_by(1000) {
        model.load.fill(10);
        model.load[slot] = 50_000;
        assert_eq!(model.run(40), 0);
        assert_eq!(model.remedies(), [(Measure::Load, Remedy::Indivisible)]);
    }
}

#[test]
fn one_shard_or_the_setting_leaves_splits_to_the_operator() {
    for (shards, is_automatic) in [(1, true), (2, false)] {
        let mut model = Model::new(5, shards);
        model.rules.is_automatic = is_automatic;
        model.bytes[..100].fill(MIB);
        assert_eq!(model.run(60), 0);
        let manual = Remedy::ManualSplit(Slot(50));
        assert_eq!(model.remedies(), [(Measure::Bytes, manual)]);
    }
}

#[test]
fn a_failed_sample_is_repeated_after_a_pause() {
    let mut model = Model::new(1, 2);
    model.bytes[..2].fill(1024 * MIB);
    model.run(1);
    (model.policy).sampled(model.now, ShardId(0), Measure::Bytes, None);
    assert_eq!((model.run(9), model.samples), (0, 0));
    assert_eq!((model.run(2), model.samples), (1, 1));
}

//! The controller on reports with usage: what it measures, and the weights that it derives.

use crate::bootstrap::initial_topology;
use crate::placement::{LoadRange, Usage};
use crate::tests::node;
use crate::*;
use ringfort_cluster::topology::ClusterId;
use ringfort_cluster::types::Index;

const MB: u64 = 1 << 20;

/// Three nodes that all hold the four shards.
struct Cluster {
    controller: Controller,
    topology: Topology,
    now: Monotonic,
    limits: [Option<u64>; 3],
    sizes: [u64; 4],
    reads_per_sec: u32,
}

impl Cluster {
    fn new() -> Self {
        Self {
            controller: Controller::new(ControllerLimits::default()),
            topology: initial_topology(ClusterId(1), 4, 3, node(1), &[node(2), node(3)]).unwrap(),
            now: Monotonic(0),
            limits: [None; 3],
            sizes: [10 * MB; 4],
            reads_per_sec: 0,
        }
    }

    /// Lets all nodes report once a second, and applies what is proposed.
    fn run(&mut self, seconds: u64) -> Usage {
        for _ in 0..seconds {
            self.now = self.now.plus_us(1_000_000);
            (1..=3).for_each(|id| self.report(id));
            for action in self.controller.tick(self.now, &self.topology) {
                if let ControllerAction::Propose(command) = action {
                    self.topology.apply(&command).unwrap();
                }
            }
        }
        self.controller.measure(self.now, &self.topology).unwrap()
    }

    fn report(&mut self, id: u128) {
        let group = |(group_id, bytes)| GroupReport {
            group: GroupId(group_id),
            replica: ReplicaId(1),
            term: Term(1),
            bytes,
            applied: Index(1),
            leads: None,
        };
        let report = NodeReport {
            node: node(id),
            epoch: self.topology.epoch,
            groups: (0..).zip(self.sizes).map(group).collect(),
            lost: Vec::new(),
            suspect: Vec::new(),
            load: NodeLoad::default(),
        };
        let load = GroupLoad {
            reads_per_sec: self.reads_per_sec,
            writes_per_sec: 7,
        };
        let usage = NodeUsage {
            memory_limit_bytes: self.limits[id as usize - 1],
            has_default_weight: true,
            groups: vec![GroupUsage {
                load,
                ..GroupUsage::default()
            }],
            ..NodeUsage::default()
        };
        self.controller.heard(report, self.now);
        self.controller.heard_usage(NodeId(id), usage);
    }

    fn weights(&self) -> Vec<u16> {
        let nodes = self.topology.nodes.values();
        nodes.map(|node| self.topology.weight_of(node)).collect()
    }
}

#[test]
fn sizes_are_remembered_for_a_minute_and_skew_has_hysteresis() {
    let mut cluster = Cluster::new();
    assert!(!cluster.run(2).is_skewed);
    for (bytes, is_skewed) in [(11, false), (12, true), (11, true), (10, false)] {
        cluster.sizes[0] = bytes * MB;
        assert_eq!(cluster.run(61).is_skewed, is_skewed, "{bytes}");
    }
    cluster.sizes[0] = 0;
    let group = &cluster.run(30).groups[0];
    assert_eq!((group.data.bytes, group.peak_bytes), (0, 10 * MB));
}

/// Regression: filling a new cluster moved replicas, and turned the two groups of six nodes into ten.
#[test]
fn a_bulk_load_with_late_reports_is_no_skew() {
    let mut cluster = Cluster::new();
    cluster.sizes = [0; 4];
    cluster.run(2);
    for second in 0..60 {
        cluster.sizes = [0, 1, 1, 1].map(|ahead| (second + ahead) * 10 * MB);
        assert!(!cluster.run(1).is_skewed, "{second}");
    }
}

#[test]
fn load_counts_the_reads_of_all_replicas_and_is_sustained_after_a_minute() {
    let mut cluster = Cluster::new();
    cluster.run(2);
    cluster.reads_per_sec = 1000;
    assert_eq!(
        cluster.run(5).groups[0].load,
        LoadRange { low: 7, high: 3007 }
    );
    let usage = cluster.run(30);
    assert!(usage.groups[0].load.low == 3007 && !usage.is_load_sustained);
    assert!(cluster.run(60).is_load_sustained);
}

#[test]
fn weights_follow_memory_limits_in_new_clusters_only() {
    let mut cluster = Cluster::new();
    cluster.limits = [Some(100 * MB), Some(400 * MB), None];
    cluster.run(3);
    assert_eq!(cluster.weights(), [100, 100, 100]);
    cluster.topology.weigh_by_memory();
    cluster.run(3);
    assert_eq!(cluster.weights(), [100, 400, 400]);
    cluster.limits = [Some(100 * MB), Some(50 * MB), Some(100 * MB)];
    cluster.run(2);
    assert_eq!(cluster.weights(), [100, 400, 400], "more may follow");
    cluster.run(6);
    assert_eq!(cluster.weights(), [100, 50, 100]);
}

#[test]
fn equal_limits_store_nothing() {
    let mut cluster = Cluster::new();
    cluster.topology.weigh_by_memory();
    cluster.limits = [Some(100 * MB), Some(100 * MB), None];
    let before = cluster.topology.clone();
    cluster.run(10);
    assert_eq!(cluster.topology, before);
}

/// Regression: the divisions for cluster clients made an even load look uneven, and replicas moved.
#[test]
fn a_division_starts_the_minute_of_sustained_load_again() {
    let mut cluster = Cluster::new();
    crate::bootstrap::share_groups(&mut cluster.topology, 1);
    cluster.reads_per_sec = 1000;
    assert!(cluster.run(65).is_load_sustained);
    let division = crate::placement::halve(&cluster.topology, GroupId(0)).unwrap();
    for command in [
        division,
        ringfort_cluster::meta::MetaCommand::EndSplit { child: GroupId(1) },
    ] {
        cluster.topology.apply(&command).unwrap();
    }
    assert!(!cluster.run(55).is_load_sustained && cluster.run(10).is_load_sustained);
}

/// Regression: a parent's size from before its division, and a joined group's, were remembered for up to a minute. Replicas moved.
#[test]
fn a_division_or_join_is_no_skew() {
    use ringfort_cluster::{MetaCommand, Regroup};
    let mut cluster = Cluster::new();
    crate::bootstrap::share_groups(&mut cluster.topology, 1);
    cluster.sizes = [40 * MB, 0, 0, 0];
    assert!(!cluster.run(5).is_skewed);
    let mut regroup = |begin: MetaCommand, end, sizes: [[u64; 4]; 2]| {
        cluster.topology.apply(&begin).unwrap();
        cluster.topology.apply(&end).unwrap();
        for second in 0..8 {
            // The first report of the changed group is late.
            cluster.sizes = sizes[second.min(1)].map(|it| it * MB);
            assert!(!cluster.run(1).is_skewed, "{begin:?}: {second}");
        }
        cluster.topology.map_version()
    };
    let (source, target) = (GroupId(0), GroupId(1));
    let mut undivided = Cluster::new().topology;
    crate::bootstrap::share_groups(&mut undivided, 1);
    let begin = crate::placement::halve(&undivided, source).unwrap();
    let end = MetaCommand::EndSplit { child: target };
    let based_on = regroup(begin, end, [[40, 20, 0, 0], [20, 20, 0, 0]]);
    let begin = MetaCommand::BeginRegroup {
        based_on,
        change: Regroup::Join { source, target },
        destination: None,
    };
    let version = based_on.next();
    let end = MetaCommand::EndJoin { version };
    regroup(begin, end, [[20, 20, 0, 0], [0, 40, 0, 0]]);
}

/// Regression: the source waited for a division, the division for the join, and the join for the source's replica.
#[test]
fn a_join_does_not_wait_for_a_node_without_room_for_the_source() {
    use ringfort_cluster::{MetaCommand, Regroup};
    let (source, target, small) = (GroupId(0), GroupId(1), NodeId(3));
    let is_frozen = |limit| {
        let Cluster {
            mut controller,
            mut topology,
            ..
        } = Cluster::new();
        crate::bootstrap::share_groups(&mut topology, 1);
        let division = crate::placement::halve(&topology, source).unwrap();
        for command in [division, MetaCommand::EndSplit { child: target }] {
            topology.apply(&command).unwrap();
        }
        let join = MetaCommand::BeginRegroup {
            based_on: topology.map_version(),
            change: Regroup::Join { source, target },
            destination: None,
        };
        let loss = MetaCommand::MarkLost {
            group: source,
            replica: topology.groups[source].replica_on(small).unwrap(),
        };
        for command in [join, loss] {
            topology.apply(&command).unwrap();
        }
        let group = |node, (group, leader): (GroupId, NodeId)| {
            let place = &topology.groups[group];
            let led = LedGroup {
                members: place.members.clone(),
                changed: place.changed,
                changing: false,
                caught_up: (place.desired.nodes())
                    .filter_map(|it| place.replica_on(it))
                    .collect(),
            };
            Some(GroupReport {
                group,
                replica: place.replica_on(node)?,
                term: Term(1),
                bytes: 10 * MB,
                applied: Index(1),
                leads: (node == leader).then_some(led),
            })
        };
        let version = topology.map_version().next();
        (1..5).any(|second| {
            let now = Monotonic(second * 1_000_000);
            for id in 1..=3 {
                let (leaders, has_source) = ([(source, NodeId(1)), (target, small)], id != 3);
                let report = NodeReport {
                    node: node(id),
                    epoch: topology.epoch,
                    groups: Vec::from_iter(leaders.iter().filter_map(|it| group(NodeId(id), *it))),
                    lost: Vec::new(),
                    suspect: Vec::new(),
                    load: NodeLoad::default(),
                };
                let usage = NodeUsage {
                    memory_limit_bytes: Some(if has_source { 100 * MB } else { limit }),
                    split: has_source.then_some(RegroupProgress::Join(version, JoinStage::Ready)),
                    ..NodeUsage::default()
                };
                controller.heard(report, now);
                controller.heard_usage(NodeId(id), usage);
            }
            controller.tick(now, &topology).iter().any(
                |it| matches!(it, ControllerAction::Order(it) if it.task == Task::Freeze(version)),
            )
        })
    };
    assert!(is_frozen(15 * MB));
    assert!(!is_frozen(100 * MB), "the source is copied first");
}

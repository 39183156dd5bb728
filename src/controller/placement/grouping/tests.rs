//! Checks the placement of shards that share groups, without a controller.

use super::*;
use crate::bootstrap::{initial_topology, share_groups};
use crate::placement::{
    plan_desired, plan_with_reservations, Observed, PlacementLimits, PlacementStep,
};
use ringfort_cluster::topology::{ClusterId, Node, NodePorts};

pub(in crate::placement) fn node(id: u128, zones: u128) -> Node {
    let mut node = Node::new(NodeId(id), format!("host{id}"), NodePorts::default());
    node.zone = (id.checked_rem(zones)).map_or(String::new(), |it| format!("zone{it}"));
    node
}

fn founded(nodes: u128, zones: u128, shards: u32) -> Topology {
    let others = Vec::from_iter((2..=nodes).map(|id| node(id, zones)));
    initial_topology(ClusterId(1), shards, 3, node(1, zones), &others).unwrap()
}

pub(in crate::placement) fn shared(
    nodes: u128,
    zones: u128,
    shards: u32,
    workers: u16,
) -> Topology {
    let mut topology = founded(nodes, zones, shards);
    share_groups(&mut topology, workers);
    assert_eq!(
        Topology::decode(&topology.encode().unwrap()).unwrap(),
        topology
    );
    topology
}

/// Every group is led, and in sync at its recorded membership.
pub(in crate::placement) fn observed(topology: &Topology) -> Observed {
    let seen = |place: &GroupPlacement| GroupSeen {
        leader: place.members.voters[0],
        members: place.members.clone(),
        changed: place.changed,
        changing: false,
        caught_up: place.members.all(),
        is_small: true,
    };
    Observed {
        silent_ticks: topology.nodes.keys().map(|id| (*id, 0)).collect(),
        groups: topology
            .places()
            .map(|(id, place)| (id, seen(place)))
            .collect(),
        ..Observed::default()
    }
}

/// The nodes that each shard should be on.
pub(in crate::placement) fn nodes_by_shard(topology: &Topology) -> Vec<Vec<NodeId>> {
    let groups = topology.by_shard().groups.to_vec().into_iter();
    groups.map(|it| it.desired.nodes().collect()).collect()
}

/// Applies what placement asks for, and completes each division at once.
fn settle(topology: &mut Topology) {
    for _ in 0..100 {
        let commands = plan_desired(topology, &observed(topology), &PlacementLimits::default());
        if commands.is_empty() {
            return;
        }
        for command in &commands {
            topology.apply(command).unwrap();
        }
        if let Some((_, child)) = topology.pending_child() {
            topology.apply(&MetaCommand::EndSplit { child }).unwrap();
        }
    }
    panic!("placement does not come to rest");
}

#[test]
fn a_new_cluster_has_groups_for_its_nodes_and_workers_whatever_its_shards() {
    for shards in [64, 1024] {
        for (nodes, zones, workers, groups) in [
            (1, 0, 1, 1),
            (1, 0, 4, 4),
            (3, 0, 1, 1),
            (3, 3, 2, 2),
            (5, 0, 1, 5),
            (5, 0, 2, 10),
            (8, 0, 1, 8),
        ] {
            let mut topology = shared(nodes, zones, shards, workers);
            assert_eq!(
                (topology.shard_count(), topology.groups.len()),
                (shards as usize, groups),
                "{nodes} nodes"
            );
            let before = topology.groups.clone();
            settle(&mut topology);
            assert_eq!(topology.groups, before, "{nodes} nodes begin in balance");
        }
    }
}

#[test]
fn a_new_cluster_keeps_its_zones_apart() {
    let topology = shared(7, 3, 64, 1);
    assert!(topology.groups.len() <= 7);
    for nodes in nodes_by_shard(&topology) {
        assert_eq!(
            BTreeSet::from_iter(nodes.iter().map(|it| it.0 % 3)).len(),
            3
        );
    }
}

/// The joins that a cluster makes one after the other.
fn join_all(
    topology: &mut Topology,
    workers: &[u16],
    is_up: impl Fn(NodeId) -> bool,
) -> Vec<Regroup> {
    topology.apply(&MetaCommand::ShareGroups).unwrap();
    let workers = workers.iter().copied().collect();
    let join = || {
        let change = next_join(
            topology,
            &observed(topology).groups,
            &is_up,
            &workers,
            |_, _| true,
        )?;
        let based_on = topology.map_version();
        let begin = MetaCommand::BeginRegroup {
            based_on,
            change: change.clone(),
            destination: None,
        };
        topology.apply(&begin).unwrap();
        topology
            .apply(&MetaCommand::EndJoin {
                version: based_on.next(),
            })
            .unwrap();
        Some(change)
    };
    std::iter::from_fn(join).collect()
}

#[test]
fn groups_join_until_there_is_one_for_each_worker() {
    for (workers, groups) in [(&[1][..], 1), (&[4], 4), (&[1, 2], 2), (&[2, 3], 6)] {
        let mut topology = founded(3, 0, 24);
        let joins = join_all(&mut topology, workers, |_| true);
        let map = topology.group_map().unwrap();
        assert_eq!(map.serving().len(), groups);
        let moves_twice =
            |it: &Regroup| matches!(it, Regroup::Join { target, .. } if map.has_joined(*target));
        assert!(!joins.iter().any(moves_twice));
    }
}

#[test]
fn no_group_joins_while_a_node_of_it_is_down() {
    assert_eq!(
        join_all(&mut founded(3, 0, 8), &[1], |node| node != NodeId(2)),
        []
    );
}

#[test]
fn the_parts_of_a_groups_shards_add_up_to_the_whole() {
    let parts = shared(1, 0, 7, 1).shard_parts();
    for amount in [0, 1, 1000, u64::MAX] {
        assert_eq!(parts.iter().map(|it| it.of(amount)).sum::<u64>(), amount);
    }
}

#[test]
fn both_healthy_nodes_send_pieces_once_the_first_has_arrived() {
    let mut topology = shared(3, 0, 64, 1);
    for parent in [0, 0, 0, 1, 1, 2, 4] {
        topology
            .apply(&halve(&topology, GroupId(parent)).unwrap())
            .unwrap();
        let (_, child) = topology.pending_child().unwrap();
        topology.apply(&MetaCommand::EndSplit { child }).unwrap();
    }
    let moved = |first_missing: u16| {
        let (mut observed, missing) = (
            observed(&topology),
            GroupId(first_missing.into())..GroupId(8),
        );
        for (_, seen) in observed.groups.range_mut(missing.clone()) {
            seen.caught_up.pop_last();
            seen.is_small = false;
        }
        let (steps, _) = plan_with_reservations(&topology, &observed, &PlacementLimits::default());
        Vec::from_iter(
            steps
                .iter()
                .map(|it| it.group())
                .filter(|it| missing.contains(it))
                .map(|it| it.0),
        )
    };
    assert_eq!([0, 1, 6].map(moved), [vec![], vec![7, 6, 5], vec![]]);
}

fn slots_by_master(masters: &[((u16, u16), NodeId)]) -> BTreeMap<NodeId, usize> {
    assert!(masters
        .iter()
        .flat_map(|it| it.0 .0..=it.0 .1)
        .eq(0..16_384));
    let mut slots = BTreeMap::new();
    for ((first, last), node) in masters {
        *slots.entry(*node).or_default() += usize::from(last - first) + 1;
    }
    slots
}

#[test]
fn every_node_is_the_master_of_an_equal_share_whatever_the_groups_are() {
    for (nodes, shards) in [
        (3, 1),
        (3, 64),
        (4, 64),
        (5, 64),
        (6, 64),
        (9, 64),
        (12, 64),
    ] {
        let mut topology = founded(nodes, 0, shards);
        let (masters, map) = (topology.masters(), topology.group_map().unwrap());
        let voters = |slot| {
            &topology.groups[map.group_of(ringfort_cluster::Slot(slot))]
                .desired
                .voters
        };
        assert!(masters.iter().all(|it| voters(it.0 .0).contains(&it.1)));
        let slots = slots_by_master(&masters);
        assert_eq!(slots.len(), nodes as usize);
        assert!(
            slots
                .values()
                .all(|it| it.abs_diff(16_384 / slots.len()) <= 256),
            "{slots:?}"
        );
        join_all(&mut topology, &[1], |_| true);
        assert_eq!(topology.acting_masters(&[], |_| true), masters);
    }
}

#[test]
fn only_the_slots_of_a_failed_master_move_and_none_without_a_quorum() {
    let topology = founded(3, 0, 64);
    let masters = topology.masters();
    let failed = masters[0].1;
    let acting = topology.acting_masters(&[], |it| it != failed);
    assert!(masters
        .iter()
        .zip(&acting)
        .all(|(before, after)| (before == after) == (before.1 != failed)));
    assert!(slots_by_master(&acting)
        .values()
        .all(|it| it.abs_diff(8192) <= 256));
    assert_eq!(topology.acting_masters(&[], |it| it == failed), masters);
}

/// An old slot map is safe only if it has all masters, or one that is none any more.
#[test]
fn a_standby_gets_slots_only_in_place_of_a_failed_master() {
    for nodes in [3, 5, 7] {
        let topology = founded(nodes, 0, 64);
        let all = Vec::from_iter(topology.nodes.keys().copied());
        let (standbys, masters) = all.split_at(1 + all.len() / 7);
        let usual = topology.acting_masters(standbys, |_| true);
        assert_eq!(slots_by_master(&usual).len(), masters.len());
        for &failed in masters {
            let acting = topology.acting_masters(standbys, |it| it != failed);
            assert!(slots_by_master(&acting).len() <= masters.len());
            for (before, after) in usual.iter().zip(&acting) {
                assert_eq!(before == after, before.1 != failed);
                assert!(nodes > 3 || before == after || after.1 == standbys[0]);
            }
        }
    }
}

/// Regression: the source left a node whose vote the target needed, which then committed nothing.
#[test]
fn the_groups_of_a_join_are_brought_to_the_same_nodes() {
    let mut topology = shared(4, 0, 16, 1);
    let map = topology.group_map().unwrap();
    let (source, target) = (map.serving()[0], map.serving()[1]);
    let change = Regroup::Join { source, target };
    topology
        .apply(&MetaCommand::BeginRegroup {
            based_on: map.version(),
            change,
            destination: None,
        })
        .unwrap();
    let [of_source, of_target] = [source, target].map(|it| topology.groups[it].desired.clone());
    let lacks_target = *of_source
        .voters
        .iter()
        .find(|it| !of_target.voters.contains(it))
        .unwrap();
    let mut expected = of_source.clone();
    expected.learners.extend(
        of_target
            .voters
            .iter()
            .filter(|it| !of_source.voters.contains(it)),
    );
    assert_eq!(expected.learners.len(), 1);
    for silent_ticks in [0, 100_000] {
        let (mut topology, mut seen) = (topology.clone(), observed(&topology));
        seen.silent_ticks.insert(lacks_target, silent_ticks);
        let commands = plan_desired(&topology, &seen, &PlacementLimits::default());
        commands
            .iter()
            .for_each(|it| _ = topology.apply(it).unwrap());
        assert_eq!(
            [source, target].map(|it| &topology.groups[it].desired),
            [&expected; 2]
        );
    }
}

/// Regression: the move waited for a leadership transfer between two impaired nodes.
#[test]
fn a_group_whose_nodes_are_all_impaired_gets_its_new_replica_first() {
    let mut topology = founded(4, 0, 1);
    let (group, mut seen) = (GroupId(0), observed(&topology));
    let place = &topology.groups[group];
    seen.followers_only = place.desired.nodes().collect();
    let leader = place.node_of(seen.groups[&group].leader).unwrap();
    let others = Vec::from_iter(topology.nodes.keys().copied().filter(|it| *it != leader));
    topology.groups[group].desired = DesiredPlacement::new(&others, &[]);
    let (steps, _) = plan_with_reservations(&topology, &seen, &PlacementLimits::default());
    let is_added =
        |step: &_| matches!(step, PlacementStep::AddLearner { group: it, .. } if *it == group);
    assert!(steps.iter().any(is_added), "{steps:?}");
}

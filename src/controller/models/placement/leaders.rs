//! Balance of the leaders: they never move back and forth, stay where an operator has put them, and are even to within one by an
//! operator's word. And a part of what `scripts/placement.sh` does, with fewer nodes.

use super::model::{node, PlacementWorld};
use super::{check_settled, grown_to, join, ROUNDS_MAX};
use proptest::prelude::*;
use ringfort_cluster::topology::{Node, META_GROUP};
use ringfort_cluster::{GroupId, MetaCommand, NodeId, Regroup};
use ringfort_controller::placement::{plan, plan_desired, rebalance, Observed, PlacementStep};
use std::collections::{BTreeMap, BTreeSet};

fn leader(world: &PlacementWorld, group: GroupId) -> Option<NodeId> {
    let place = world.topology.place(group)?;
    world.groups[&group].leader.and_then(|id| place.node_of(id))
}

fn leaders(world: &PlacementWorld) -> BTreeMap<GroupId, NodeId> {
    let shards = world.groups.keys().filter(|&&group| group != META_GROUP);
    shards
        .filter_map(|&group| Some((group, leader(world, group)?)))
        .collect()
}

/// Rounds until there is nothing to do; no leader may come back to where it was.
fn settle_without_return(world: &mut PlacementWorld) {
    let mut left: BTreeMap<GroupId, BTreeSet<NodeId>> = BTreeMap::new();
    for _ in 0..ROUNDS_MAX {
        let before = leaders(world);
        if world.round() == (0, Vec::new()) {
            return;
        }
        for (group, now) in leaders(world) {
            let was = before.get(&group).copied().filter(|was| *was != now);
            let left = left.entry(group).or_default();
            assert!(!left.contains(&now), "group {group} is back on {now}");
            left.extend(was);
        }
    }
    panic!("no end of it");
}

/// Hands a shard to another of its nodes, as an operator does.
fn transfer(world: &mut PlacementWorld, group: GroupId, to: NodeId) {
    let place = world.topology.place(group).expect("a group");
    let to = place.replica_on(to).expect("a copy");
    assert!(world.carry_out(&PlacementStep::TransferLeader { group, to }));
}

/// As the steward does by the operator's word.
fn rebalanced(world: &mut PlacementWorld) {
    world.limits.leader_slack_percent = 0;
    for command in rebalance(&world.topology, world.observe(), &world.limits) {
        world.apply(&command).expect("a sound wish");
    }
    world.settle(ROUNDS_MAX);
    let more = rebalance(&world.topology, world.observe(), &world.limits);
    assert!(more.is_empty(), "a second look moves nothing: {more:?}");
}

fn led(world: &PlacementWorld) -> Vec<usize> {
    let mut led: Vec<usize> = world.loads().values().map(|&(_, led)| led).collect();
    led.sort_unstable();
    led
}

#[test]
fn leaders_never_move_back_and_forth_while_nodes_come_and_go() {
    let mut world = grown_to(3, 64);
    for id in 4..=8 {
        join(&mut world, id);
        settle_without_return(&mut world);
    }
    for id in [2, 5, 7] {
        let (node, force) = (NodeId(id), false);
        let leave = MetaCommand::Leave { node, force };
        world.apply(&leave).expect("enough stay");
        settle_without_return(&mut world);
        assert_eq!(world.loads()[&node], (0, 0));
    }
    check_settled(&world);
}

#[test]
fn a_leader_moved_by_hand_stays_within_the_slack_and_while_it_is_held() {
    let mut world = grown_to(3, 64);
    rebalanced(&mut world);
    world.limits.leader_slack_percent = 10;
    assert_eq!(led(&world), [21, 21, 22]);
    let before = leaders(&world);
    let mut of_first = before.iter().filter(|(_, node)| **node == NodeId(1));
    let (&group, _) = of_first.next().expect("it leads some");
    transfer(&mut world, group, NodeId(2));
    assert_eq!(world.round(), (0, Vec::new()), "the slack is two");
    let more: Vec<GroupId> = of_first.take(6).map(|(&group, _)| group).collect();
    more.iter()
        .for_each(|&group| transfer(&mut world, group, NodeId(2)));
    let mut observed = world.observe().clone();
    observed.held_leaders = more.iter().copied().chain([group]).collect();
    let steps = plan(&world.topology, &observed, &world.limits);
    let moved: BTreeSet<GroupId> = steps.iter().map(PlacementStep::group).collect();
    assert!(!moved.is_empty(), "others make up for it");
    assert!(moved.is_disjoint(&observed.held_leaders));
    settle_without_return(&mut world);
}

/// Because its clock is far off, say. What it leads it gives away itself.
#[test]
fn a_node_that_is_to_lead_nothing_is_given_nothing() {
    let mut world = grown_to(3, 64);
    rebalanced(&mut world);
    for (group, node) in leaders(&world) {
        if node == NodeId(1) {
            transfer(&mut world, group, NodeId(2));
        }
    }
    let mut observed = world.observe().clone();
    let given_to = |observed: &Observed| -> BTreeSet<NodeId> {
        let steps = plan(&world.topology, observed, &world.limits).into_iter();
        let node = |step| match step {
            PlacementStep::TransferLeader { group, to } => world.topology.place(group)?.node_of(to),
            _ => None,
        };
        steps.filter_map(node).collect()
    };
    assert!(given_to(&observed).contains(&NodeId(1)));
    observed.followers_only.insert(NodeId(1));
    assert_eq!(given_to(&observed), BTreeSet::from([NodeId(3)]));
}

/// It handed the leadership back at once. The controller offered it again, and the move never began.
#[test]
fn a_move_does_not_begin_with_a_transfer_to_a_node_that_is_to_lead_nothing() {
    let (mut world, group) = (grown_to(4, 1), GroupId(0));
    let from = leader(&world, group).unwrap();
    let others = (1..=4).map(NodeId).filter(|it| *it != from);
    world.topology.groups[0].desired.voters = others.collect();
    let is_transfer = |it: &PlacementStep| matches!(it, PlacementStep::TransferLeader { group: of, .. } if *of == group);
    let mut observed = world.observe().clone();
    let steps = plan(&world.topology, &observed, &world.limits);
    assert!(steps.iter().any(is_transfer), "{steps:?}");
    observed.followers_only = world.topology.groups[0]
        .desired
        .voters
        .iter()
        .copied()
        .collect();
    let steps = plan(&world.topology, &observed, &world.limits);
    let is_copy = |it: &PlacementStep| matches!(it, PlacementStep::AddLearner { .. });
    assert!(
        !steps.iter().any(is_transfer) && steps.iter().any(is_copy),
        "{steps:?}"
    );
}

/// The leadership went back and forth twenty times a second, until a change of voters won the race.
#[test]
fn a_leader_whose_followers_are_impaired_hands_over_to_its_replacement() {
    let (mut world, group) = (grown_to(4, 1), GroupId(0));
    let from = leader(&world, group).unwrap();
    let voters = &mut world.topology.groups[0].desired.voters;
    let impaired = BTreeSet::from_iter(voters.iter().copied().filter(|it| *it != from));
    *voters = (1..=4).map(NodeId).filter(|it| *it != from).collect();
    for _ in 0..100 {
        world.pass(1);
        let mut observed = world.observe().clone();
        observed.followers_only.clone_from(&impaired);
        let steps = plan(&world.topology, &observed, &world.limits);
        for step in steps.iter().filter(|step| step.group() == group) {
            assert!(world.carry_out(step), "{step:?}");
        }
        assert!(!impaired.contains(&leader(&world, group).unwrap()));
    }
    let place = &world.topology.groups[0];
    assert_eq!(
        (place.members.voters.len(), place.replica_on(from)),
        (3, None)
    );
}

#[test]
fn two_nodes_share_the_votes_by_an_operators_word_alone() {
    let mut world = grown_to(2, 16);
    assert_eq!(led(&world), [0, 16]);
    rebalanced(&mut world);
    assert_eq!(led(&world), [8, 8]);
    let decided = plan_desired(&world.topology, world.observe(), &world.limits);
    assert!(decided.is_empty(), "nobody takes it back: {decided:?}");
    let copies = world.tally.copies;
    join(&mut world, 3);
    world.settle(ROUNDS_MAX);
    check_settled(&world);
    assert_eq!(world.tally.copies - copies, 16);
}

#[test]
fn a_large_cluster_is_formed_and_loses_a_zone() {
    let zone = |id: u128| format!("zone{}", id % 5);
    let mut world = PlacementWorld::new(256, 3, node(1, &zone(1)));
    for id in 2..=60 {
        let (cluster_id, node) = (None, node(id, &zone(id)));
        world
            .apply(&MetaCommand::Join { cluster_id, node })
            .expect("there is room");
        world.round();
    }
    world.settle(ROUNDS_MAX);
    let lost: Vec<NodeId> = (1..=60).filter(|id| id % 5 == 2).map(NodeId).collect();
    assert!(lost.iter().all(|&node| world.take_down(node)));
    world.pass(world.limits.replace_after_ticks);
    world.settle(ROUNDS_MAX);
    let loads = world.loads();
    for (node, (held, _)) in loads.iter().filter(|(node, _)| !lost.contains(node)) {
        assert!((16..=16).contains(held), "node {} holds {held}", node.0);
    }
    for place in world.topology.groups.iter() {
        let zones: BTreeSet<u128> = place.desired.nodes().map(|id| id.0 % 5).collect();
        assert!(zones.len() == 3 && !zones.contains(&2));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn by_an_operators_word_everybody_leads_as_much_as_the_others(
        count in 3u128..9, per_node in 4u32..12, by_hand in prop::collection::vec(any::<(u16, usize)>(), 0..40)
    ) {
        let shards = count as u32 * per_node;
        let mut world = grown_to(count, shards);
        for (group, to) in by_hand {
            let group = GroupId(u32::from(group) % shards);
            let nodes: Vec<NodeId> = world.topology.place(group).expect("a group").desired.nodes().collect();
            transfer(&mut world, group, nodes[to % nodes.len()]);
        }
        rebalanced(&mut world);
        let led = led(&world);
        prop_assert!(led.iter().all(|&led| led == per_node as usize), "{led:?}");
        check_settled(&world);
    }

    #[test]
    fn leaders_follow_the_weights(weights in prop::collection::vec(1u16..5, 4..8)) {
        let heavy = |id: u128, weight: u16| Node { weight: weight * 100, ..node(id, "") };
        let mut world = PlacementWorld::new(64, 3, heavy(1, weights[0]));
        for (id, &weight) in (2..).zip(&weights[1..]) {
            let (cluster_id, node) = (None, heavy(id, weight));
            world.apply(&MetaCommand::Join { cluster_id, node }).expect("there is room");
            world.round();
        }
        // From one node, that leads all, to several at once: what is handed over on the way is not foreseen.
        world.settle(ROUNDS_MAX);
        rebalanced(&mut world);
        let all: usize = weights.iter().map(|&weight| usize::from(weight)).sum();
        // As much as copies follow them: nobody leads what it does not hold. One that is heavy enough to hold every shard leads its share by
        // weight, which is more than half of them.
        for (node, (held, led)) in world.loads() {
            let weight = weights[node.0 as usize - 1];
            let share = 64 * usize::from(weight) / all;
            let most = (held / 2 + 2).max(share + 1);
            prop_assert!(led <= most, "node {} holds {held} and leads {led}", node.0);
        }
    }
}

/// Regression: the frozen source moved to a node that still lacked the target, and nobody could settle a session with it.
#[test]
fn the_leader_of_a_joining_source_is_not_moved_for_balance() {
    let mut world = grown_to(3, 8);
    world.apply(&MetaCommand::ShareGroups).expect("sharing");
    for (group, _) in leaders(&world).into_iter().filter(|it| it.1 != NodeId(1)) {
        transfer(&mut world, group, NodeId(1));
    }
    let moved = |world: &PlacementWorld| -> Vec<GroupId> {
        let steps = plan(&world.topology, world.observe(), &world.limits);
        steps.iter().map(PlacementStep::group).collect()
    };
    let (source, target) = (moved(&world)[0], GroupId(7));
    let begin = MetaCommand::BeginRegroup {
        based_on: world.topology.map_version(),
        change: Regroup::Join { source, target },
        destination: None,
    };
    assert_eq!(world.apply(&begin), Ok(true));
    let moved = moved(&world);
    assert!(!moved.is_empty() && !moved.contains(&source), "{moved:?}");
}

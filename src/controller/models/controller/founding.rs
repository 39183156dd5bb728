//! Groups that begin with all their voters, while founders start late, crash or lose their disks.

use super::node::ModelNode;
use super::world::{described, ControllerWorld, SECOND_US};
use ringfort_cluster::topology::ClusterId;
use ringfort_cluster::{MetaCommand, NodeId};
use ringfort_controller::bootstrap::initial_topology;

const SHARDS: u32 = 15;

/// The founders have stored the initial topology; none of them runs.
fn founded(count: u128) -> ControllerWorld {
    let others: Vec<_> = (2..=count).map(described).collect();
    let initial = initial_topology(ClusterId(7), SHARDS, 3, described(1), &others).unwrap();
    let mut world = ControllerWorld::empty(SHARDS);
    for &id in initial.nodes.keys() {
        world.nodes.insert(id, ModelNode::founder(&initial, id));
    }
    world
}

#[test]
fn founders_that_start_one_after_another_lead_their_shares_without_any_order() {
    for count in [3, 5] {
        let mut world = founded(count);
        for id in 1..=count {
            world.node(id).restart();
            world.run(SECOND_US / 2);
        }
        world.settle("founded");
        let share = SHARDS as usize / count as usize;
        let led = world.led();
        assert!(led.values().all(|led| led.abs_diff(share) <= 1), "{led:?}");
        assert_eq!(world.acknowledged.len(), SHARDS as usize);
        if count == 3 {
            assert_eq!(world.orders, 0);
        }
    }
}

#[test]
fn one_founder_acknowledges_nothing_and_two_serve_every_shard() {
    let mut world = founded(3);
    world.node(1).restart();
    world.run(10 * SECOND_US);
    assert!(world.acknowledged.is_empty() && world.leader().is_none());
    world.node(3).restart();
    world.run(7 * SECOND_US);
    assert_eq!(world.acknowledged.len(), SHARDS as usize);
    world.node(2).restart();
    world.settle("the last founder has come");
}

#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_a_founder_that_crashes_or_loses_its_disk_at_any_time() {
    for victim in 1..=3 {
        for (after_ms, loses_disk) in [0, 10, 1_010]
            .into_iter()
            .flat_map(|ms| [(ms, false), (ms, true)])
        {
            let mut world = founded(3);
            (1..=3).for_each(|id| world.node(id).restart());
            world.run(after_ms * 1_000);
            world.node(victim).crash();
            world.run(7 * SECOND_US);
            let what = format!("node {victim} after {after_ms} ms, disk lost: {loses_disk}");
            assert_eq!(world.acknowledged.len(), SHARDS as usize, "{what}");
            if loses_disk {
                world.join(4);
                let (node, force) = (NodeId(victim), false);
                world.propose(&MetaCommand::Leave { node, force });
                world.run(20 * SECOND_US);
                world.propose(&MetaCommand::Remove { node });
            } else {
                world.node(victim).restart();
            }
            world.settle(&what);
        }
    }
}

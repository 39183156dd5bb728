//! Checks the meta commands that share, divide, join and retire groups.

use super::*;
use crate::meta::{HealCommand, MetaCommand};
use crate::topology::{ClusterId, Node, NodePorts, ReplicaIdState};
use crate::types::{ReplicaId, ShardId, Slot};
use crate::NodeId;

const JOIN: Regroup = Regroup::Join {
    source: GroupId(0),
    target: GroupId(1),
};

/// Four shards, of which the last was split before they came to share groups.
fn shared() -> Topology {
    let mut topology = Topology::default();
    let node = Node::new(NodeId(1), "host", NodePorts::default());
    let commands = [
        MetaCommand::Init {
            cluster_id: ClusterId(1),
            shards: 4,
            replicas: 3,
            node,
        },
        MetaCommand::BeginSplit {
            shard: ShardId(3),
            at: Slot(13_000),
        },
        MetaCommand::EndSplit { child: GroupId(4) },
    ];
    commands
        .iter()
        .for_each(|it| assert!(apply(&mut topology, it)));
    let before = topology.group_map();
    assert!(apply(&mut topology, &MetaCommand::ShareGroups));
    assert_eq!(topology.group_map(), before);
    topology
}

/// Returns whether the command changed anything. The result must survive its encoding.
fn apply(topology: &mut Topology, command: &MetaCommand) -> bool {
    let command = MetaCommand::decode(&command.encode().unwrap()).unwrap();
    let changed = topology.apply(&command).unwrap().changed;
    assert_eq!(
        Topology::decode(&topology.encode().unwrap()).unwrap(),
        *topology
    );
    changed
}

fn begin(topology: &Topology, change: Regroup) -> MetaCommand {
    MetaCommand::BeginRegroup {
        based_on: topology.map_version(),
        change,
        destination: None,
    }
}

fn joining() -> Topology {
    let mut topology = shared();
    let begin = begin(&topology, JOIN);
    assert!(apply(&mut topology, &begin));
    topology
}

fn reset(topology: &mut Topology, group: u16) {
    let next = topology.groups[usize::from(group)].next_replica;
    apply(
        topology,
        &MetaCommand::Heal(HealCommand::Abandon(vec![(GroupId(group), next)])),
    );
    apply(
        topology,
        &MetaCommand::Heal(HealCommand::Reset(vec![(
            GroupId(group),
            next,
            vec![NodeId(1)],
        )])),
    );
}

#[test]
fn a_join_keeps_the_shards_and_its_source_is_retired_afterwards() {
    let mut topology = joining();
    let (retire, end) = (
        MetaCommand::Retire { group: GroupId(0) },
        MetaCommand::EndJoin { version: 6 },
    );
    assert_eq!(
        topology.apply(&retire),
        Err(MetaError::HasSlots(GroupId(0)))
    );
    assert!(!apply(&mut topology, &MetaCommand::EndJoin { version: 5 }));
    assert!(apply(&mut topology, &end) && !apply(&mut topology, &end));
    assert_eq!(topology.groups_of_shards(), [1, 1, 2, 3, 4].map(GroupId));

    assert!(apply(&mut topology, &retire) && !apply(&mut topology, &retire));
    assert_eq!(
        topology.replica_state(GroupId(0), ReplicaId(1)),
        ReplicaIdState::Removed
    );
    assert_eq!(
        (topology.shard_count(), topology.data_groups().count()),
        (5, 4)
    );
}

#[test]
fn a_late_copy_of_a_command_begins_nothing() {
    let mut topology = joining();
    let other = Regroup::Join {
        source: GroupId(2),
        target: GroupId(3),
    };
    let late = begin(&topology, other);
    assert!(!apply(&mut topology, &late), "one change at a time");
    apply(&mut topology, &MetaCommand::EndJoin { version: 6 });
    assert!(!apply(&mut topology, &late));
}

#[test]
fn a_split_adds_no_group_and_a_division_cuts_no_shard() {
    let mut topology = shared();
    let divide = |at| Regroup::Divide {
        parent: GroupId(0),
        slots: (at, 4095).into(),
    };
    assert_eq!(
        topology.apply(&begin(&topology, divide(100))),
        Err(MetaError::CutsShard)
    );
    apply(
        &mut topology,
        &MetaCommand::BeginSplit {
            shard: ShardId(0),
            at: Slot(100),
        },
    );
    assert_eq!((topology.shard_count(), topology.groups.len()), (6, 5));
    let begin = begin(&topology, divide(100));
    apply(&mut topology, &begin);
    apply(&mut topology, &MetaCommand::EndSplit { child: GroupId(5) });
    assert_eq!(topology.groups_of_shards(), [0, 1, 2, 3, 4, 5].map(GroupId));
}

#[test]
fn a_join_ends_when_its_source_restarts_empty() {
    let mut topology = joining();
    reset(&mut topology, 0);
    assert!(!topology.is_regrouping() && topology.group_map().unwrap().has_joined(GroupId(0)));
}

#[test]
fn a_target_that_restarts_empty_does_not_get_the_old_keys_of_the_source() {
    let mut topology = joining();
    reset(&mut topology, 2);
    assert!(!topology.pending_regroup().unwrap().drops_keys);
    reset(&mut topology, 1);
    assert!(topology.pending_regroup().unwrap().drops_keys);
}

//! Checks the meta commands that share, divide, join and retire groups.

use super::*;
use crate::meta::{HealCommand, MetaCommand};
use crate::topology::{ClusterId, Node, NodePorts, ReplicaIdState};
use crate::types::{MapVersion, ReplicaId, ShardId, Slot};
use crate::{ByGroup, NodeId};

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

fn reset(topology: &mut Topology, group: u32) {
    let next = topology.groups[GroupId(group)].next_replica;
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
        MetaCommand::EndJoin {
            version: MapVersion(6),
        },
    );
    assert_eq!(
        topology.apply(&retire),
        Err(MetaError::HasSlots(GroupId(0)))
    );
    assert!(!apply(
        &mut topology,
        &MetaCommand::EndJoin {
            version: MapVersion(5)
        }
    ));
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
    apply(
        &mut topology,
        &MetaCommand::EndJoin {
            version: MapVersion(6),
        },
    );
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

/// Divides the last shard off its group, and joins the rest of that group to it. Returns the source.
fn divide_and_join(topology: &mut Topology) -> GroupId {
    let (source, target) = (
        *topology.groups.ids().last().unwrap(),
        topology.next_group_id().unwrap(),
    );
    let division = Regroup::Divide {
        parent: source,
        slots: (15_000, 16_383).into(),
    };
    assert!(apply(topology, &begin(topology, division)));
    // The id of the child must not depend on what is remembered.
    apply(
        topology,
        &MetaCommand::ForgetChanges {
            up_to: topology.map_version().previous(),
        },
    );
    assert!(apply(topology, &MetaCommand::EndSplit { child: target }));
    assert!(apply(
        topology,
        &begin(topology, Regroup::Join { source, target })
    ));
    assert!(apply(
        topology,
        &MetaCommand::EndJoin {
            version: topology.map_version().next()
        }
    ));
    source
}

fn divisible() -> Topology {
    let mut topology = shared();
    apply(
        &mut topology,
        &MetaCommand::BeginSplit {
            shard: ShardId(4),
            at: Slot(15_000),
        },
    );
    topology
}

#[test]
fn only_retired_groups_are_forgotten_and_they_still_count_as_retired() {
    let mut topology = divisible();
    let (before, group) = (topology.map_version(), divide_and_join(&mut topology));
    let forget = MetaCommand::ForgetChanges {
        up_to: MapVersion(u32::MAX),
    };
    apply(&mut topology, &forget);
    assert!(!topology.is_forgotten(group));
    assert!(apply(&mut topology, &MetaCommand::Retire { group }) && apply(&mut topology, &forget));
    let map = topology.group_map().unwrap();
    assert!(
        topology.is_forgotten(group) && map.has_joined(group) && map.owners_of(Slot(16_000))(group)
    );
    assert!(map.has_join_since(before) && !map.is_unchanged_since(group, before));
    assert_eq!(map.successors(group, before), None);
    assert_eq!(
        topology.replica_state(group, ReplicaId(1)),
        ReplicaIdState::Removed
    );
    assert!(!apply(&mut topology, &MetaCommand::Retire { group }));
}

#[test]
fn large_ids_skip_the_tags_that_are_in_use() {
    let mut topology = divisible();
    topology.skip_to(MapVersion(65_530), GroupId(16_383));
    topology.sharing.as_mut().unwrap().changes.clear();
    let sources = [(); 4].map(|()| divide_and_join(&mut topology).0);
    assert_eq!(sources, [4, 16_383, 65_541, 65_542]);
    // One round of tags later, those two are still remembered.
    topology.skip_to(topology.map_version(), GroupId(81_919));
    assert_eq!(
        crate::group_map::next_id(
            &[65_541, 65_542, 81_919].map(GroupId),
            4,
            topology.map_base.as_ref()
        ),
        Some(GroupId(81_927))
    );
}

#[test]
fn the_restart_of_a_group_with_a_large_id_is_recorded() {
    let mut topology = divisible();
    reset(&mut topology, 2);
    let first = topology.epoch;
    topology.skip_to(MapVersion(70_000), GroupId(1_000_000));
    topology.sharing.as_mut().unwrap().changes.clear();
    divide_and_join(&mut topology);
    reset(&mut topology, 1_000_000);
    assert_eq!(
        topology.restart_epochs(),
        ByGroup::of_pairs([(GroupId(2), first), (GroupId(1_000_000), topology.epoch)])
    );
}

/// Whether `shows` holds exactly under the last version with an old behavior.
fn check_old(old: Old, mut topology: Topology, shows: impl Fn(&mut Topology) -> bool) {
    let shown = old.versions().map(|version| {
        topology.semantics = version.into();
        shows(&mut topology.clone())
    });
    assert_eq!(shown, [true, false], "{old:?}");
}

#[test]
fn old_entries_of_the_meta_group_keep_their_results() {
    let mut plain = Topology::default();
    let node = |id| Node::new(NodeId(id), format!("host{id}"), NodePorts::default());
    let (cluster_id, shards, replicas) = (ClusterId(1), 4, 2);
    apply(
        &mut plain,
        &MetaCommand::Init {
            cluster_id,
            shards,
            replicas,
            node: node(1),
        },
    );
    for node in [node(2), node(3)] {
        apply(
            &mut plain,
            &MetaCommand::Join {
                cluster_id: None,
                node,
            },
        );
    }
    let refuses = |command: MetaCommand| move |it: &mut Topology| it.apply(&command).is_err();
    let (shard, at) = (ShardId(3), Slot(13_000));
    check_old(
        Old::ShardsAreNotSplit,
        plain.clone(),
        refuses(MetaCommand::BeginSplit { shard, at }),
    );
    check_old(
        Old::GroupsAreNotShared,
        plain.clone(),
        refuses(MetaCommand::ShareGroups),
    );
    check_old(Old::PairsHaveOneVoter, plain.clone(), |it| {
        it.voters_among(2) == 1
    });
    check_old(Old::NodesReportNoUsage, plain.clone(), |it| {
        !it.set_drain_forced(NodeId(2), true)
    });
    check_old(Old::ResetsAreNotCounted, plain.clone(), |it| {
        it.record_reset_of_all(1);
        it.resets().shards_total == 0
    });
    check_old(Old::RestartsAreNotRecorded, plain.clone(), |it| {
        it.note_restarts(&[GroupId(0)]).unwrap();
        it.restart_epochs().iter().all(|epoch| epoch.0 == 0)
    });
    check_old(Old::SettingsKeepNoReserve, plain, |it| {
        let value = Some(vec![0; crate::topology::METADATA_BYTES_MAX / 16 * 15]);
        let (map, name) = (crate::meta::MetadataKey::Settings, "large".into());
        it.apply(&MetaCommand::SetItem { map, name, value }).is_ok()
    });
    check_old(Old::LayoutsAreIgnored, shared(), |it| !it.takes_layout());
    let mut retired = divisible();
    let group = divide_and_join(&mut retired);
    apply(&mut retired, &MetaCommand::Retire { group });
    check_old(Old::ChangesAreNotForgotten, retired, |it| {
        let up_to = MapVersion(u32::MAX);
        !it.apply(&MetaCommand::ForgetChanges { up_to })
            .unwrap()
            .changed
    });
}

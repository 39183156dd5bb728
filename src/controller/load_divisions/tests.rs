//! The controller on a model of three nodes with one group, whose throughput depends on where the leaders are.

use crate::bootstrap::{initial_topology, share_groups};
use crate::tests::node;
use crate::{group_bytes_max, DiskUsage};
use crate::{
    Controller, ControllerAction, ControllerLimits, GroupLoad, GroupReport, GroupUsage, LedGroup,
    NodeLoad, NodeReport, NodeUsage, RegroupProgress, Task, Traffic,
};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::{ClusterId, Node, Topology, META_GROUP, SHARING_SINCE};
use ringfort_cluster::types::{GroupId, Index, Monotonic, Term};
use ringfort_cluster::{NodeId, Regroup};
use std::collections::{BTreeMap, BTreeSet};

struct World {
    topology: Topology,
    controller: Controller,
    now: Monotonic,
    leaders: BTreeMap<GroupId, (NodeId, Term)>,
    /// The commands per second with one leading node, and with several.
    commands: [u32; 2],
    /// The utilization of a node that leads everything, and of the others then.
    busy_percent: [u32; 2],
    /// A node that reports commands in flight during a division.
    draining: Option<NodeId>,
    /// The data and the disk of each node.
    bytes: u64,
    disk_bytes: Option<u64>,
}

impl World {
    fn new(commands: [u32; 2], busy_percent: [u32; 2]) -> Self {
        let node = |id| Node {
            semantics: SHARING_SINCE.into(),
            ..node(id)
        };
        let mut topology =
            initial_topology(ClusterId(1), 64, 3, node(1), &[node(2), node(3)]).unwrap();
        topology.semantics = SHARING_SINCE.into();
        share_groups(&mut topology, 1);
        let mut controller = Controller::new(ControllerLimits::default());
        controller.set_sharing(Some([1].into()));
        Self {
            topology,
            controller,
            now: Monotonic(1_000_000_000),
            leaders: BTreeMap::new(),
            commands,
            busy_percent,
            draining: None,
            bytes: 0,
            disk_bytes: None,
        }
    }

    fn leader(&self, group: GroupId) -> (NodeId, Term) {
        self.leaders
            .get(&group)
            .copied()
            .unwrap_or((NodeId(1), Term(1)))
    }

    fn serving(&self) -> Vec<GroupId> {
        self.topology.group_map().unwrap().serving().to_vec()
    }

    fn leading_nodes(&self) -> BTreeSet<NodeId> {
        self.serving()
            .into_iter()
            .map(|it| self.leader(it).0)
            .collect()
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..2 * seconds {
            self.now = self.now.plus_us(500_000);
            (1..=3).for_each(|id| self.report(NodeId(id)));
            for action in self.controller.tick(self.now, &self.topology) {
                self.carry_out(action);
            }
        }
    }

    /// Divisions, joins and transfers take effect at once.
    fn carry_out(&mut self, action: ControllerAction) {
        let order = match action {
            ControllerAction::Propose(command) => return drop(self.topology.apply(&command)),
            ControllerAction::Order(order) => order,
        };
        let (leader, term) = self.leader(order.group);
        match order.task {
            Task::Split(child) => {
                self.topology
                    .apply(&MetaCommand::EndSplit { child })
                    .unwrap();
                self.leaders.insert(child, (leader, term));
            }
            Task::Freeze(version) => drop(
                self.topology
                    .apply(&MetaCommand::EndJoin { version })
                    .unwrap(),
            ),
            Task::TransferLeader(to) => {
                let node = self
                    .topology
                    .place(order.group)
                    .unwrap()
                    .node_of(to)
                    .unwrap();
                self.leaders.insert(order.group, (node, term.next()));
            }
            task => panic!("{task:?} is not needed"),
        }
    }

    fn report(&mut self, id: NodeId) {
        let (leading, serving) = (self.leading_nodes(), self.serving());
        let commands = self.commands[usize::from(leading.len() > 1)];
        let groups = self.topology.groups_of_shards();
        let group = |(group_id, place): (GroupId, &ringfort_cluster::topology::GroupPlacement)| {
            let (leader, term) = self.leader(group_id);
            let led = LedGroup {
                members: place.members.clone(),
                changed: place.changed,
                changing: false,
                caught_up: place.members.voters.clone(),
            };
            Some(GroupReport {
                group: group_id,
                replica: place.replica_on(id)?,
                term,
                bytes: self.bytes / 64 * groups.iter().filter(|it| **it == group_id).count() as u64,
                applied: Index(1),
                leads: (leader == id).then_some(led),
            })
        };
        let report = NodeReport {
            node: self.topology.nodes[&id].clone(),
            epoch: self.topology.epoch,
            groups: self.topology.places().filter_map(group).collect(),
            lost: Vec::new(),
            suspect: Vec::new(),
            load: NodeLoad::default(),
        };
        let load = GroupLoad {
            reads_per_sec: 0,
            writes_per_sec: commands / serving.len() as u32,
        };
        let shards = serving
            .iter()
            .filter(|it| **it != META_GROUP)
            .map(|&group_id| GroupUsage {
                group: group_id,
                load,
                ..GroupUsage::default()
            });
        let split = match self.topology.pending_child() {
            Some(_) if self.draining == Some(id) => Some(RegroupProgress::Draining),
            Some((_, child)) => Some(RegroupProgress::Ready(child)),
            None => (self.topology.pending_join()).map(|_| {
                RegroupProgress::Join(self.topology.map_version().next(), crate::JoinStage::Ready)
            }),
        };
        let usage = NodeUsage {
            groups: shards.collect(),
            split: split.or(self
                .disk_bytes
                .map(|it| RegroupProgress::Room(group_bytes_max(it, self.bytes)))),
            disk: self.disk_bytes.map(|it| DiskUsage {
                free_bytes: it - self.bytes,
                reserved_bytes: 0,
            }),
            ..NodeUsage::default()
        };
        let busy_percent = self.busy_percent[usize::from(!leading.contains(&id))];
        self.controller.heard(report, self.now);
        self.controller.heard_traffic(
            id,
            Traffic {
                plain_commands: commands / 3,
                busy_percent,
                ..Traffic::default()
            },
        );
        self.controller.heard_usage(id, usage);
    }
}

#[test]
fn a_saturated_group_stays_divided_while_that_pays_and_is_joined_when_the_load_ends() {
    let mut world = World::new([90_000, 150_000], [100, 40]);
    world.run(9);
    assert_eq!(world.serving().len(), 1);
    world.run(900);
    assert_eq!(
        (world.topology.groups.len(), world.leading_nodes().len()),
        (3, 3)
    );
    let shards = world.topology.groups_of_shards();
    assert!(world
        .serving()
        .iter()
        .all(|group| (21..=22).contains(&shards.iter().filter(|it| *it == group).count())));
    (world.commands, world.busy_percent) = ([9_000; 2], [10, 5]);
    world.run(240);
    assert_eq!(world.serving().len(), 3, "a short lull joins nothing");
    world.run(90);
    assert_eq!(world.serving().len(), 1);
}

#[test]
fn a_division_that_does_not_pay_is_undone_and_tried_ever_more_rarely() {
    let mut world = World::new([90_000, 30_000], [100, 40]);
    world.run(30);
    assert_eq!(world.serving().len(), 3);
    world.run(30);
    assert_eq!(world.serving().len(), 1);
    world.run(3_600);
    // After 10 and 30 minutes, with two new groups each.
    assert_eq!((world.topology.groups.len(), world.serving().len()), (7, 1));
}

#[test]
fn no_group_is_divided_unless_its_leader_is_saturated_and_a_follower_is_not() {
    for busy_percent in [[80, 10], [100, 85]] {
        let mut world = World::new([90_000, 150_000], busy_percent);
        world.run(120);
        assert_eq!(world.topology.groups.len(), 1);
    }
}

#[test]
fn a_division_waits_for_a_node_with_earlier_commands_in_flight() {
    let mut world = World::new([90_000, 150_000], [100, 40]);
    world.draining = Some(NodeId(3));
    world.run(15);
    assert!(world.topology.pending_child().is_some() && world.serving().len() == 1);
    world.draining = None;
    world.run(1);
    assert_eq!(world.serving().len(), 2);
}

#[test]
fn a_group_is_divided_when_it_outgrows_the_disk_and_joined_only_well_below_that() {
    let mut world = World::new([0; 2], [0; 2]);
    world.disk_bytes = Some(100 << 30);
    let groups = [30, 35, 30, 45, 55, 20].map(|gib| {
        world.bytes = gib << 30;
        world.run(60);
        world.serving().len()
    });
    assert_eq!(groups, [1, 2, 2, 2, 4, 1]);
}

/// Regression: the source was frozen by a node's report from before its replica had moved away. The loss of one other node then
/// left the target without a quorum for the join, and without a way to replace a voter.
#[test]
fn a_source_is_not_frozen_while_a_voter_of_the_target_lacks_it() {
    let is_frozen = |source_has_left: bool| {
        let mut world = World::new([1000, 1000], [10, 10]);
        let (source, target) = (GroupId(0), GroupId(1));
        let begin = |topology: &mut Topology, change| {
            let command = MetaCommand::BeginRegroup {
                based_on: topology.map_version(),
                change,
                destination: None,
            };
            topology.apply(&command).unwrap();
        };
        let (parent, slots) = (source, (0, 8191).into());
        begin(&mut world.topology, Regroup::Divide { parent, slots });
        world.run(2);
        begin(&mut world.topology, Regroup::Join { source, target });
        if source_has_left {
            let place = &mut world.topology.groups[source];
            let id = place.replica_on(NodeId(3)).unwrap();
            place.replicas.remove(&id);
            place.members.voters.retain(|it| *it != id);
        }
        (0..10).any(|_| {
            world.now = world.now.plus_us(500_000);
            (1..=3).for_each(|id| world.report(NodeId(id)));
            let actions = world.controller.tick(world.now, &world.topology);
            actions.iter().any(|it| {
                matches!(it, ControllerAction::Order(order) if matches!(order.task, Task::Freeze(_)))
            })
        })
    };
    assert!(is_frozen(false));
    assert!(!is_frozen(true));
}

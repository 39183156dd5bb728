//! The controller on a model cluster in which an ordered transfer takes one tick.

use super::*;
use crate::placement::{rebalance, Observed, PlacementLimits};
use crate::tests::node;
use crate::{
    ClockReading, ControllerAction, ControllerLimits, GroupReport, LedGroup, NodeLoad, NodeReport,
    Task,
};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::{ClusterId, Members, META_GROUP};
use ringfort_cluster::types::{Epoch, GroupId, Index, Term};
use std::collections::BTreeMap;

const SHARDS: usize = 24;
const TICK_US: u64 = 100_000;
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

struct World {
    topology: Topology,
    controller: Controller,
    policy: LeaderPolicy,
    now: Monotonic,
    leaders: BTreeMap<GroupId, (NodeId, Term)>,
    traffic: BTreeMap<NodeId, Traffic>,
    down: BTreeSet<NodeId>,
    full_disks: BTreeSet<NodeId>,
    far_clocks: BTreeSet<NodeId>,
}

impl World {
    /// One node per entry of `zones`, numbered from 1, with balanced leaders.
    fn new(zones: &[&str]) -> Self {
        let mut topology = Topology::default();
        for (id, zone) in (1..).zip(zones) {
            let node = Node {
                zone: (*zone).into(),
                ..node(id)
            };
            let command = match id {
                1 => MetaCommand::Init {
                    cluster_id: ClusterId(9),
                    shards: SHARDS as u32,
                    replicas: 3,
                    node,
                },
                _ => MetaCommand::Join {
                    cluster_id: None,
                    node,
                },
            };
            topology.apply(&command).unwrap();
        }
        let leaders = place_groups(&mut topology);
        let mut world = Self {
            topology,
            controller: Controller::new(ControllerLimits::default()),
            policy: LeaderPolicy {
                follow_writes: true,
                zone: None,
            },
            now: Monotonic(1_000_000_000),
            leaders,
            traffic: BTreeMap::new(),
            down: BTreeSet::new(),
            full_disks: BTreeSet::new(),
            far_clocks: BTreeSet::new(),
        };
        world.run(3);
        assert!(world.is_spread());
        world
    }

    /// Three nodes, of which `A` receives all writes and leads all shards.
    fn gathered() -> Self {
        let mut world = Self::new(&["a", "b", "c"]);
        world.traffic.insert(A, writes(5_000));
        world.run(6);
        assert_eq!(world.led_by(A), SHARDS);
        world
    }

    /// Returns the number of transfers.
    fn run(&mut self, seconds: u64) -> usize {
        (0..seconds * 10).map(|_| self.tick()).sum()
    }

    fn tick(&mut self) -> usize {
        self.now = self.now.plus_us(TICK_US);
        for &id in self.topology.nodes.keys() {
            if self.down.contains(&id) {
                continue;
            }
            let report = self.report(id);
            self.controller.heard(report, self.now);
            let traffic = self.traffic.get(&id).copied().unwrap_or_default();
            self.controller.heard_traffic(id, traffic);
            let reading = ClockReading {
                ahead_us: 5_000_000 * i64::from(self.far_clocks.contains(&id)),
                within_us: 0,
            };
            self.controller.heard_clock(id, reading, self.now);
        }
        self.controller.set_leader_policy(self.policy.clone());
        let mut transfers = 0;
        for action in self.controller.tick(self.now, &self.topology) {
            let ControllerAction::Order(order) = action else {
                continue;
            };
            if let Task::TransferLeader(to) = order.task {
                let place = self.topology.place(order.group).unwrap();
                self.elect(order.group, place.node_of(to).unwrap());
                transfers += 1;
            }
        }
        transfers
    }

    fn report(&self, id: NodeId) -> NodeReport {
        let group = |(&group_id, &(_, term)): (&GroupId, &(NodeId, Term))| {
            let place = self.topology.place(group_id).unwrap();
            let mut caught_up = place.members.voters.clone();
            caught_up.retain(|it| !self.down.contains(&place.node_of(*it).unwrap()));
            GroupReport {
                group: group_id,
                replica: place.replica_on(id).unwrap(),
                term,
                bytes: 0,
                applied: Index::ZERO,
                leads: Some(LedGroup {
                    members: place.members.clone(),
                    changed: place.changed,
                    changing: false,
                    caught_up,
                }),
            }
        };
        let led = self.leaders.iter().filter(|(_, it)| it.0 == id);
        NodeReport {
            node: self.topology.nodes[&id].clone(),
            epoch: self.topology.epoch,
            groups: led.map(group).collect(),
            lost: Vec::new(),
            suspect: Vec::new(),
            load: NodeLoad {
                refuses_writes: self.full_disks.contains(&id),
                ..NodeLoad::default()
            },
        }
    }

    fn elect(&mut self, group: GroupId, node: NodeId) {
        let (leader, term) = self.leaders.get_mut(&group).unwrap();
        (*leader, *term) = (node, Term(term.0 + 1));
    }

    /// Elects `to` in every group that `from` leads.
    fn fail_over(&mut self, from: NodeId, to: NodeId) {
        for (group, (leader, _)) in self.leaders.clone() {
            if leader == from {
                self.elect(group, to);
            }
        }
    }

    fn led_by(&self, node: NodeId) -> usize {
        let shards = self.leaders.iter().filter(|(id, _)| **id != META_GROUP);
        shards.filter(|(_, it)| it.0 == node).count()
    }

    fn is_even(&self, nodes: impl Iterator<Item = NodeId>) -> bool {
        let counts: Vec<usize> = nodes.map(|node| self.led_by(node)).collect();
        counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 2
    }

    fn is_spread(&self) -> bool {
        self.is_even(self.topology.nodes.keys().copied())
    }

    fn writer(&self) -> Option<(NodeId, WriterState)> {
        self.controller.leader_reasons().writer
    }
}

/// Gives every group its desired voters. Returns a leader for each.
fn place_groups(topology: &mut Topology) -> BTreeMap<GroupId, (NodeId, Term)> {
    let observed = Observed {
        silent_ticks: topology.nodes.keys().map(|id| (*id, 0)).collect(),
        ..Observed::default()
    };
    for command in rebalance(topology, &observed, &PlacementLimits::default()) {
        topology.apply(&command).unwrap();
    }
    let mut leaders = BTreeMap::new();
    for (group, place) in topology.clone().places() {
        let mut voters = Vec::new();
        for &node in &place.desired.voters {
            let place = topology.place(group).unwrap();
            let (known, replica) = (place.replica_on(node), place.next_replica);
            voters.push(known.unwrap_or(replica));
            if known.is_none() {
                let allot = MetaCommand::Allot {
                    group,
                    node,
                    replica,
                };
                topology.apply(&allot).unwrap();
            }
        }
        let record = MetaCommand::RecordMembership {
            group,
            members: Members::new(&voters, &[]),
            changed: Epoch(1),
        };
        topology.apply(&record).unwrap();
        leaders.insert(group, (place.desired.voters[0], Term(1)));
    }
    leaders
}

fn writes(per_sec: u32) -> Traffic {
    Traffic {
        plain_commands: per_sec,
        plain_writes: per_sec,
        ..Traffic::default()
    }
}

fn reads(per_sec: u32) -> Traffic {
    Traffic {
        plain_commands: per_sec,
        ..Traffic::default()
    }
}

fn saturated(traffic: Traffic) -> Traffic {
    Traffic {
        busy_percent: 100,
        ..traffic
    }
}

#[test]
fn leaders_move_to_the_writer_and_spread_when_its_writes_stop() {
    let mut world = World::gathered();
    assert_eq!(world.writer(), Some((A, WriterState::Leads)));
    assert_eq!(world.run(60), 0);
    world.traffic.clear();
    assert_eq!(world.run(9), 0, "a pause moves nothing");
    world.run(3);
    assert!(world.is_spread());
    assert_eq!(world.writer(), None);
}

#[test]
fn a_trickle_bursts_reads_and_spread_writes_move_nothing() {
    let mut world = World::new(&["a", "b", "c"]);
    for (of_a, of_b) in [
        (writes(199), writes(0)),
        (reads(100_000), writes(0)),
        (writes(8_000), writes(2_000)),
    ] {
        world.traffic = [(A, of_a), (B, of_b)].into();
        assert_eq!(world.run(30), 0, "{of_a:?}");
    }
    for _ in 0..10 {
        world.traffic = [(A, writes(100_000))].into();
        assert_eq!(world.run(3), 0);
        world.traffic.clear();
        assert_eq!(world.run(1), 0);
    }
}

#[test]
fn a_share_between_the_thresholds_changes_nothing() {
    let mut world = World::gathered();
    world.traffic = [(A, writes(80)), (B, writes(20))].into();
    assert_eq!(world.run(60), 0);
    world.traffic = [(A, writes(6_000)), (B, writes(4_000))].into();
    world.run(12);
    assert!(world.is_spread());
}

#[test]
fn leaders_follow_the_writes_to_another_node_without_spreading_first() {
    let mut world = World::gathered();
    world.traffic = [(B, writes(5_000))].into();
    assert_eq!(world.run(6), SHARDS);
    assert_eq!(world.led_by(B), SHARDS);
}

#[test]
fn writes_through_the_cluster_port_neither_attract_nor_hold_leaders() {
    let mut world = World::gathered();
    let traffic = Traffic {
        cluster_commands: 5_000,
        cluster_writes: 5_000,
        ..writes(1_000)
    };
    world.traffic.insert(A, traffic);
    world.run(12);
    assert!(world.is_spread());
    assert_eq!(world.run(60), 0);
}

#[test]
fn a_node_that_its_own_writers_saturate_gets_and_keeps_the_leaders() {
    let mostly_reads = Traffic {
        plain_commands: 200_000,
        ..writes(20_000)
    };
    for traffic in [writes(200_000), mostly_reads] {
        let mut world = World::new(&["a", "b", "c"]);
        world.traffic.insert(A, saturated(traffic));
        world.run(6);
        assert_eq!(world.led_by(A), SHARDS);
        assert_eq!(world.run(120), 0);
    }
}

#[test]
fn a_node_that_is_busy_with_other_work_loses_the_leaders_until_that_ends() {
    let nearly_all_reads = Traffic {
        plain_commands: 200_000,
        ..writes(5_000)
    };
    for (of_a, of_b) in [(writes(5_000), reads(50_000)), (nearly_all_reads, reads(0))] {
        let mut world = World::gathered();
        world.traffic = [(A, saturated(of_a)), (B, of_b)].into();
        assert_eq!(world.run(4), 0, "a short peak moves nothing");
        world.run(3);
        assert!(world.is_spread());
        assert_eq!(world.writer(), Some((A, WriterState::Overloaded)));
        world.traffic = [(A, writes(5_000))].into();
        world.run(16);
        assert_eq!(world.led_by(A), SHARDS);
    }
}

#[test]
fn a_busy_node_is_not_given_the_leaders() {
    let mut world = World::new(&["a", "b", "c"]);
    world.traffic = [(A, saturated(writes(5_000))), (B, reads(50_000))].into();
    assert_eq!(world.run(30), 0);
}

#[test]
fn leaders_that_overload_the_writer_move_once_in_each_direction() {
    let mut world = World::new(&["a", "b", "c"]);
    let mut transfers = 0;
    for _ in 0..300 {
        // As the leader of all shards it is saturated, and the clients are three times as fast.
        world.traffic = match world.led_by(A) == SHARDS {
            true => [(A, saturated(writes(30_000))), (B, reads(90_000))].into(),
            false => [(A, writes(10_000)), (B, reads(30_000))].into(),
        };
        transfers += world.run(1);
    }
    assert!(world.is_spread());
    assert!(
        (SHARDS..=SHARDS * 4 / 3).contains(&transfers),
        "{transfers}"
    );
    world.traffic = [(A, writes(3_000)), (B, reads(9_000))].into();
    world.run(16);
    assert_eq!(world.led_by(A), SHARDS, "the load has dropped");
}

#[test]
fn the_writer_leads_where_it_votes_and_the_other_nodes_share_the_rest() {
    let mut world = World::new(&[""; 5]);
    world.traffic.insert(A, writes(5_000));
    world.run(6);
    let held = world.topology.held_by(A);
    let votes = held.filter(|(group, ..)| *group != META_GROUP).count();
    assert!(votes < SHARDS);
    assert_eq!(world.led_by(A), votes);
    assert!(world.is_even((2..=5).map(NodeId)));
    assert_eq!(world.run(30), 0);
}

#[test]
fn a_new_meta_leader_leaves_the_leaders_on_the_writer() {
    let mut world = World::gathered();
    world.controller = Controller::new(ControllerLimits::default());
    assert_eq!(world.run(30), 0);
    assert_eq!(world.writer(), Some((A, WriterState::Leads)));
}

#[test]
fn a_leader_that_an_operator_moved_stays_while_it_is_held() {
    let mut world = World::gathered();
    world.elect(GroupId(3), B);
    world.controller.hold_leader(GroupId(3), world.now);
    assert_eq!(world.run(599), 0);
    assert_eq!(world.run(2), 1);
    assert_eq!(world.led_by(A), SHARDS);
}

#[test]
fn rebalance_spreads_the_leaders_for_ten_minutes() {
    let mut world = World::gathered();
    world.controller.rebalance(world.now);
    world.run(2);
    assert!(world.is_spread() && !world.controller.is_rebalancing());
    assert_eq!(world.writer(), Some((A, WriterState::Rebalanced)));
    assert_eq!(world.run(598), 0);
    world.run(16);
    assert_eq!(world.led_by(A), SHARDS);
}

#[test]
fn a_restarted_writer_without_clients_gets_nothing_back_but_its_share() {
    let mut world = World::gathered();
    world.fail_over(A, B);
    world.traffic.clear();
    for _ in 0..15 {
        world.run(1);
        assert!(world.led_by(A) <= SHARDS / 3);
    }
    assert!(world.is_spread());
}

#[test]
fn a_node_that_is_unfit_to_lead_is_not_the_writer() {
    let causes: [fn(&mut World); 5] = [
        |world| world.down = [A].into(),
        |world| world.full_disks = [A].into(),
        |world| world.far_clocks = [A].into(),
        |world| world.topology.nodes.get_mut(&A).unwrap().draining = true,
        |world| world.policy.follow_writes = false,
    ];
    for (number, cause) in causes.iter().enumerate() {
        let mut world = World::gathered();
        cause(&mut world);
        world.fail_over(A, B);
        world.run(10);
        assert_eq!(world.writer(), None, "cause {number}");
        assert!(world.led_by(A) <= SHARDS / 3, "cause {number}");
    }
}

#[test]
fn leaders_stay_in_their_zone_except_while_it_is_down() {
    let mut world = World::gathered();
    world.policy.zone = Some("c".into());
    world.run(2);
    assert_eq!(world.led_by(C), SHARDS, "the zone outranks the writes");
    world.traffic.clear();
    world.down.insert(C);
    world.fail_over(C, B);
    world.run(6);
    assert!(world.is_even([A, B].into_iter()));
    let reasons = world.controller.leader_reasons();
    assert_eq!(reasons.zone, Some(("c".into(), false)));
    world.down.clear();
    assert_eq!(world.run(30), SHARDS);
    assert_eq!(world.led_by(C), SHARDS);
    world.policy.zone = None;
    world.run(2);
    assert!(world.is_spread());
}

#[test]
fn within_the_zone_leaders_are_balanced_or_follow_the_writes() {
    let outside = NodeId(4);
    let mut world = World::new(&["a", "a", "a", "b"]);
    world.policy.zone = Some("a".into());
    world.run(3);
    assert_eq!(world.led_by(outside), 0);
    assert!(world.is_even([A, B, C].into_iter()));
    world.traffic.insert(A, writes(5_000));
    world.run(6);
    let held = world.topology.held_by(A);
    let votes = held.filter(|(group, ..)| *group != META_GROUP).count();
    assert_eq!((world.led_by(A), world.led_by(outside)), (votes, 0));
    assert_eq!(world.run(30), 0);
}

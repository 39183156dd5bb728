//! The controller on fixed reports, and the encoding of reports and orders.

mod orders;

use super::*;
use proptest::prelude::*;
use ringfort_cluster::assignments::{replica_assignments, ReplicaAssignments, Since};
use ringfort_cluster::topology::{ClusterId, Members, Node, NodePorts, META_GROUP};
use ringfort_cluster::types::{Epoch, Index};

const GROUP: GroupId = GroupId(0);

pub(crate) fn node(id: u128) -> Node {
    Node::new(NodeId(id), format!("node{id}"), NodePorts::default())
}

fn at(ms: u64) -> Monotonic {
    Monotonic(5_000_000_000 + ms * 1_000)
}

/// A cluster of nodes 1 to `count`, of one shard; all on node 1 yet.
fn cluster(count: u128) -> Topology {
    let mut topology = Topology::default();
    let init = MetaCommand::Init {
        cluster_id: ClusterId(9),
        shards: 1,
        replicas: 3,
        node: node(1),
    };
    topology.apply(&init).unwrap();
    for id in 2..=count {
        let node = node(id);
        let cluster_id = None;
        topology
            .apply(&MetaCommand::Join { cluster_id, node })
            .unwrap();
    }
    topology
}

fn report(id: u128, groups: Vec<GroupReport>) -> NodeReport {
    NodeReport {
        node: node(id),
        epoch: Epoch(1),
        groups,
        lost: vec![],
        suspect: vec![],
        load: NodeLoad::default(),
    }
}

/// Replica 1 leads a group, as the topology has it.
fn led(topology: &Topology, group: GroupId) -> GroupReport {
    let place = topology.place(group).unwrap();
    GroupReport {
        group,
        replica: ReplicaId(1),
        term: Term(3),
        bytes: 0,
        applied: Index::ZERO,
        leads: Some(LedGroup {
            members: place.members.clone(),
            changed: place.changed,
            changing: false,
            caught_up: place.members.all().into_iter().collect(),
        }),
    }
}

fn leads_all(topology: &Topology) -> NodeReport {
    report(1, vec![led(topology, GROUP), led(topology, META_GROUP)])
}

/// Applies what is proposed, and gives what is ordered.
fn apply(topology: &mut Topology, actions: Vec<ControllerAction>) -> Vec<Order> {
    let mut orders = Vec::new();
    for action in actions {
        match action {
            ControllerAction::Propose(command) => {
                topology.apply(&command).unwrap();
            }
            ControllerAction::Order(order) => orders.push(order),
        }
    }
    orders
}

/// A steward that has decided where all should be, and whose next step is to add learners on node 2.
fn deciding() -> (Controller, Topology) {
    let mut topology = cluster(2);
    let mut controller = Controller::new(ControllerLimits::default());
    controller.heard(leads_all(&topology), at(0));
    controller.heard(report(2, vec![]), at(0));
    let actions = controller.tick(at(0), &topology);
    assert!(
        matches!(
            actions[..],
            [ControllerAction::Propose(
                MetaCommand::SetDesiredPlacements { .. }
            )]
        ),
        "{actions:?}"
    );
    apply(&mut topology, actions);
    (controller, topology)
}

fn order(task: Task, based_on: u64) -> Order {
    Order {
        to: NodeId(1),
        group: GROUP,
        term: Term(1),
        based_on: Epoch(based_on),
        task,
    }
}

#[test]
fn an_id_is_given_out_before_the_group_hears_of_it() {
    let (mut controller, mut topology) = deciding();
    let actions = controller.tick(at(100), &topology);
    assert_eq!(actions.len(), 2);
    assert!(
        actions
            .iter()
            .all(|action| matches!(action, ControllerAction::Propose(MetaCommand::Allot { .. }))),
        "{actions:?}"
    );
    assert!(
        controller.tick(at(200), &topology).is_empty(),
        "not yet applied"
    );
    apply(&mut topology, actions);
    let actions = controller.tick(at(300), &topology);
    let orders = apply(&mut topology, actions);
    let groups: Vec<GroupId> = orders.iter().map(|order| order.group).collect();
    assert_eq!(groups, [META_GROUP, GROUP]);
    for order in orders {
        assert_eq!((order.to, order.term), (NodeId(1), Term(3)));
        assert_eq!(order.based_on, Epoch::ZERO);
        assert_eq!(order.task, Task::AddLearner(ReplicaId(2)));
    }
}

#[test]
fn what_was_ordered_is_repeated_only_when_nothing_shows_for_long() {
    let (mut controller, mut topology) = deciding();
    let actions = controller.tick(at(100), &topology);
    apply(&mut topology, actions);
    assert_eq!(controller.tick(at(200), &topology).len(), 2);
    for ms in (300..1_700).step_by(100) {
        assert!(controller.tick(at(ms), &topology).is_empty(), "at {ms}");
    }
    assert_eq!(controller.tick(at(1_700), &topology).len(), 2);
}

#[test]
fn a_membership_that_the_topology_has_not_heard_of_is_recorded() {
    let (mut controller, mut topology) = deciding();
    for _ in 0..2 {
        let actions = controller.tick(at(100), &topology);
        apply(&mut topology, actions);
    }
    let mut reported = leads_all(&topology);
    let members = Members::new(&[ReplicaId(1)], &[ReplicaId(2)]);
    let group = reported.groups[0].leads.as_mut().unwrap();
    (group.members, group.changed) = (members.clone(), Epoch(1));
    controller.heard(reported, at(200));
    let actions = controller.tick(at(200), &topology);
    let record = MetaCommand::RecordMembership {
        group: GROUP,
        members,
        changed: Epoch(1),
    };
    assert_eq!(actions, [ControllerAction::Propose(record)]);
}

#[test]
fn of_two_that_say_they_lead_the_newer_term_counts_and_strangers_never() {
    let mut topology = cluster(2);
    let placements = vec![(
        GROUP,
        ringfort_cluster::topology::DesiredPlacement::new(&[NodeId(1), NodeId(2)], &[]),
    )];
    topology
        .apply(&MetaCommand::SetDesiredPlacements { placements })
        .unwrap();
    let allot = MetaCommand::Allot {
        group: GROUP,
        node: NodeId(2),
        replica: ReplicaId(2),
    };
    topology.apply(&allot).unwrap();
    let mut controller = Controller::new(ControllerLimits::default());
    let of = |replica, term| GroupReport {
        replica: ReplicaId(replica),
        term: Term(term),
        ..led(&topology, GROUP)
    };
    controller.heard(report(1, vec![of(1, 3)]), at(0));
    controller.heard(report(2, vec![of(2, 4)]), at(0));
    let leader = |controller: &Controller| {
        controller.seen(at(0), &topology, &Doubted::new()).groups[&GROUP].leader
    };
    assert_eq!(leader(&controller), ReplicaId(2));
    controller.heard(report(2, vec![of(1, 9)]), at(0));
    assert_eq!(leader(&controller), ReplicaId(1));
    let seen = controller.seen(at(0), &topology, &Doubted::new());
    assert_eq!(seen.terms[&GROUP], Term(3), "replica 1 is not on node 2");
}

#[test]
fn a_group_that_loses_its_leader_was_led_lately_until_it_is_led_again_or_time_passes() {
    let topology = cluster(1);
    let mut controller = Controller::new(ControllerLimits::default());
    let mut lately = |report: &NodeReport, ms: u64| -> Vec<GroupId> {
        controller.heard(report.clone(), at(ms));
        controller.tick(at(ms), &topology);
        controller.lately_led(2_000_000, at(ms)).collect()
    };
    let whole = leads_all(&topology);
    let mut without = whole.clone();
    without.groups[0].leads = None;
    let nobody: [GroupId; 0] = [];
    assert_eq!(lately(&without, 0), nobody, "nobody has ever led it");
    assert_eq!(lately(&whole, 100), nobody);
    assert_eq!(lately(&without, 1_000), [GROUP]);
    assert_eq!(lately(&without, 2_900), [GROUP]);
    assert_eq!(lately(&without, 3_000), nobody, "for too long");
    assert_eq!(lately(&whole, 3_100), nobody);
    assert_eq!(lately(&without, 3_200), [GROUP]);
    assert_eq!(lately(&whole, 3_300), nobody);
}

#[test]
fn a_node_without_reports_is_down_and_its_groups_are_left_alone() {
    let (mut controller, topology) = deciding();
    assert!(controller.is_up(NodeId(2), at(3_000)));
    controller.heard(leads_all(&topology), at(3_000));
    assert!(!controller.is_up(NodeId(2), at(3_100)));
    assert!(
        controller.tick(at(3_100), &topology).is_empty(),
        "nothing is added on a node that is down"
    );
    assert!(
        controller.tick(at(60_000), &topology).is_empty(),
        "nobody is heard of"
    );
}

#[test]
fn a_new_leader_waits_for_reports_before_it_gives_anybody_up() {
    let topology = cluster(3);
    let mut controller = Controller::new(ControllerLimits::default());
    let silent = |controller: &Controller, ms| controller.silent(at(ms), at(0), &topology);
    assert!(silent(&controller, 3_000).is_empty());
    controller.heard(report(2, vec![]), at(2_000));
    let known = silent(&controller, 3_100);
    assert_eq!(known[&NodeId(2)], 11);
    assert_eq!(known[&NodeId(1)], 31);
}

#[test]
fn a_node_that_describes_itself_anew_is_taken_at_its_word() {
    let topology = cluster(2);
    let mut controller = Controller::new(ControllerLimits::default());
    let mut moved = report(2, vec![]);
    moved.node.host = "elsewhere".into();
    controller.heard(moved.clone(), at(0));
    let update = |node: &ringfort_cluster::topology::Node| {
        ControllerAction::Propose(MetaCommand::Update { node: node.clone() })
    };
    assert!(controller
        .tick(at(0), &topology)
        .contains(&update(&moved.node)));
    moved.node.host = node(1).host;
    controller.heard(moved.clone(), at(2_000));
    controller.heard(report(1, vec![]), at(2_000));
    let actions = controller.tick(at(2_000), &topology);
    assert!(!actions.contains(&update(&moved.node)), "an address of two");
}

#[test]
fn a_lost_replica_is_marked_and_a_suspect_one_only_when_it_is_not_needed() {
    let mut topology = cluster(2);
    let placements = vec![(
        GROUP,
        ringfort_cluster::topology::DesiredPlacement::new(&[NodeId(1), NodeId(2)], &[]),
    )];
    topology
        .apply(&MetaCommand::SetDesiredPlacements { placements })
        .unwrap();
    let allot = MetaCommand::Allot {
        group: GROUP,
        node: NodeId(2),
        replica: ReplicaId(2),
    };
    topology.apply(&allot).unwrap();
    let marks = |controller: &mut Controller| {
        let actions = controller.tick(at(0), &topology).into_iter();
        let marks = actions.filter_map(|action| match action {
            ControllerAction::Propose(MetaCommand::MarkLost { replica, .. }) => Some(replica.get()),
            _ => None,
        });
        marks.collect::<Vec<_>>()
    };
    let says = |lost: &[u64], suspect: &[u64]| {
        let of = |ids: &[u64]| ids.iter().map(|&id| (GROUP, ReplicaId(id))).collect();
        NodeReport {
            lost: of(lost),
            suspect: of(suspect),
            ..report(2, vec![])
        }
    };
    let mut controller = Controller::new(ControllerLimits::default());
    controller.heard(says(&[1, 2, 7], &[]), at(0));
    assert_eq!(marks(&mut controller), [2], "others are not its own");
    let mut controller = Controller::new(ControllerLimits::default());
    controller.heard(says(&[], &[2]), at(0));
    assert!(marks(&mut controller).is_empty(), "nobody leads");
    controller.heard(leads_all(&topology), at(0));
    assert_eq!(marks(&mut controller), [2]);
}

#[test]
fn a_replica_in_doubt_is_not_counted_on_though_its_leader_still_does() {
    let mut topology = cluster(2);
    let (group, node, replica) = (GROUP, NodeId(2), ReplicaId(2));
    let placements = vec![(
        group,
        ringfort_cluster::topology::DesiredPlacement::new(&[NodeId(1), node], &[]),
    )];
    let members = Members::new(&[ReplicaId(1)], &[replica]);
    let allot = MetaCommand::Allot {
        group,
        node,
        replica,
    };
    let record = MetaCommand::RecordMembership {
        group,
        members,
        changed: Epoch(1),
    };
    for command in [
        MetaCommand::SetDesiredPlacements { placements },
        allot,
        record,
    ] {
        topology.apply(&command).unwrap();
    }
    let counts = |teller: u128, lost: &[(GroupId, ReplicaId)], suspect: &[(GroupId, ReplicaId)]| {
        let mut controller = Controller::new(ControllerLimits::default());
        controller.heard(report(1, vec![led(&topology, GROUP)]), at(0));
        let says = NodeReport {
            lost: lost.to_vec(),
            suspect: suspect.to_vec(),
            ..report(teller, vec![])
        };
        controller.heard(says, at(0));
        let doubted = controller.doubted(at(0), &topology);
        let seen = controller.seen(at(0), &topology, &doubted);
        seen.groups[&GROUP].caught_up.contains(&replica)
    };
    assert!(counts(2, &[], &[]));
    assert!(!counts(2, &[(group, replica)], &[]), "lost");
    assert!(!counts(2, &[], &[(group, replica)]), "suspect");
    assert!(counts(3, &[(group, replica)], &[]), "not its own");
}

#[test]
fn a_report_that_says_nothing_new_is_not_decided_upon_again() {
    let (mut controller, topology) = deciding();
    let inputs = |controller: &Controller, ms| controller.inputs(at(ms), at(0), &topology);
    let before = inputs(&controller, 100);
    let mut same = leads_all(&topology);
    same.load.ops_per_sec = 7;
    same.groups[0].bytes = 9;
    same.groups[0].applied = Index(3);
    controller.heard(same.clone(), at(900));
    assert_eq!(inputs(&controller, 900), before);
    let changes: [fn(&mut NodeReport); 5] = [
        |report| report.groups[0].term = Term(4),
        |report| report.groups[0].leads = None,
        |report| report.lost.push((GROUP, ReplicaId(1))),
        |report| report.suspect.push((GROUP, ReplicaId(1))),
        |report| report.node.host = "elsewhere".into(),
    ];
    for change in changes {
        let before = inputs(&controller, 900);
        change(&mut same);
        controller.heard(same.clone(), at(900));
        assert_ne!(inputs(&controller, 900), before, "{same:?}");
    }
    let before = inputs(&controller, 900);
    assert_ne!(
        inputs(&controller, 3_100),
        before,
        "node 2 is not fresh any more"
    );
    let later = inputs(&controller, 299_900);
    assert_ne!(inputs(&controller, 301_000), later, "now it is replaced");
    let mut newer = topology.clone();
    newer.epoch = newer.epoch.next();
    assert_ne!(controller.inputs(at(900), at(0), &newer), before);
}

#[test]
fn what_the_operator_says_of_leaders_holds_for_a_while() {
    let topology = cluster(1);
    let limits = ControllerLimits {
        hold_leader_us: 1_000_000,
        ..ControllerLimits::default()
    };
    let mut controller = Controller::new(limits);
    controller.heard(leads_all(&topology), at(0));
    controller.hold_leader(GROUP, at(0));
    controller.tick(at(900), &topology);
    assert!(controller.held.contains_key(&GROUP));
    controller.tick(at(1_000), &topology);
    assert!(controller.held.is_empty());
    controller.hold_leader(GROUP, at(1_000));
    controller.rebalance(at(1_000));
    assert!(controller.held.is_empty() && controller.is_rebalancing());
    controller.tick(at(1_100), &topology);
    assert!(!controller.is_rebalancing(), "everything is even");
}

#[test]
fn evening_out_goes_on_until_all_is_in_its_place_or_for_a_bounded_time() {
    let (mut controller, topology) = deciding();
    controller.rebalance(at(0));
    controller.tick(at(100), &topology);
    assert!(controller.is_rebalancing(), "node 2 has no copies yet");
    let hour_ms = ControllerLimits::default().rebalance_us_max / 1_000;
    controller.tick(at(hour_ms), &topology);
    assert!(!controller.is_rebalancing());
}

#[test]
fn a_node_is_never_replaced_before_it_counts_as_down() {
    let limits = ControllerLimits::default();
    let ticks = |us| limits.replacing_after(us).placement.replace_after_ticks;
    assert_eq!(ticks(300_000_000), 3_000, "as it is by default");
    assert_eq!(limits.placement.replace_after_ticks, 3_000);
    assert_eq!(ticks(60_000_000), 600);
    assert_eq!(ticks(0), 31);
}

#[test]
fn before_there_is_a_cluster_there_is_nothing_to_do() {
    let mut controller = Controller::new(ControllerLimits::default());
    assert!(controller.tick(at(0), &Topology::default()).is_empty());
}

#[test]
fn a_node_starts_what_is_new_and_drops_what_is_gone() {
    let mut topology = cluster(2);
    let placements = vec![(
        GROUP,
        ringfort_cluster::topology::DesiredPlacement::new(&[NodeId(1)], &[NodeId(2)]),
    )];
    topology
        .apply(&MetaCommand::SetDesiredPlacements { placements })
        .unwrap();
    let allot = |replica| MetaCommand::Allot {
        group: GROUP,
        node: NodeId(2),
        replica: ReplicaId(replica),
    };
    topology.apply(&allot(2)).unwrap();
    let here = BTreeMap::from([(GROUP, ReplicaId(2))]);
    let (none, me) = (BTreeMap::new(), NodeId(2));
    let new = replica_assignments(&topology, me, &none, Since::Running);
    assert_eq!(new.start, [(GROUP, ReplicaId(2))]);
    let restarted = replica_assignments(&topology, me, &none, Since::Restart);
    assert_eq!(restarted.lost, [(GROUP, ReplicaId(2))]);
    assert!(restarted.start.is_empty());
    let nothing = replica_assignments(&topology, me, &here, Since::Restart);
    assert_eq!(nothing, ReplicaAssignments::default());

    let (group, replica) = (GROUP, ReplicaId(2));
    topology
        .apply(&MetaCommand::MarkLost { group, replica })
        .unwrap();
    topology.apply(&allot(3)).unwrap();
    let exchanged = replica_assignments(&topology, me, &here, Since::Running);
    assert_eq!(exchanged.drop, [(GROUP, ReplicaId(2))]);
    assert_eq!(exchanged.start, [(GROUP, ReplicaId(3))]);
    let unknown = BTreeMap::from([(GROUP, ReplicaId(9))]);
    let ahead = replica_assignments(&topology, me, &unknown, Since::Running);
    assert!(ahead.drop.is_empty(), "the topology may be older");
}

#[test]
fn orders_under_way_are_bounded_and_few_of_them_move_leaders() {
    let limits = ControllerLimits {
        orders_max: 6,
        ..ControllerLimits::default()
    };
    let mut under_way = UnderWay::default();
    let mut begin = |group: u32, task: Task| {
        let order = Order {
            group: GroupId(group),
            ..order(task, 0)
        };
        under_way.begin(&ControllerAction::Order(order), at(0), &limits)
    };
    let moved = (0..9).filter(|&group| begin(group, Task::TransferLeader(ReplicaId(2))));
    assert_eq!(moved.count(), limits.placement.transfers_max);
    let added = (10..19).filter(|&group| begin(group, Task::AddLearner(ReplicaId(2))));
    assert_eq!(added.count(), 2);
    under_way.forget(at(5_000), &limits, &Seen::default());
    assert!(under_way.begin(
        &ControllerAction::Order(order(Task::Remove(ReplicaId(2)), 0)),
        at(5_000),
        &limits
    ));
}

proptest! {
    #[test]
    fn reports_and_orders_come_back_as_they_went(
        ids in prop::collection::btree_set(1u64..20, 1..6), numbers in any::<(u16, u64, u64)>(), kind in 0..4
    ) {
        let ids: Vec<ReplicaId> = ids.into_iter().map(ReplicaId).collect();
        let (group_id, term, based_on) = numbers;
        let task = match kind {
            0 => Task::AddLearner(ids[0]),
            1 => Task::Remove(ids[0]),
            2 => Task::TransferLeader(ids[0]),
            _ => Task::ChangeVoters { promote: ids.clone(), demote: vec![] },
        };
        let sent = Order { group: GroupId(group_id.into()), term: Term(term), ..order(task, based_on) };
        prop_assert_eq!(Order::decode(&sent.encode().unwrap()), Ok(sent));
        let leads = LedGroup {
            members: Members::new(&ids, &[]), changed: Epoch(based_on), changing: kind == 0, caught_up: ids,
        };
        let group = GroupReport {
            group: GroupId(group_id.into()), replica: ReplicaId(1), term: Term(term), bytes: 7, applied: Index(9), leads: Some(leads),
        };
        let sent = NodeReport { lost: vec![(GROUP, ReplicaId(4))], ..report(3, vec![group]) };
        prop_assert_eq!(NodeReport::decode(&sent.encode().unwrap()), Ok(sent));
    }

    #[test]
    fn garbage_is_an_error_or_a_value(mut bytes in prop::collection::vec(any::<u8>(), 4..300)) {
        bytes[..4].copy_from_slice(&[1, 2, 0, 1]);
        let _ = (NodeReport::decode(&bytes), Order::decode(&bytes));
    }
}

#[test]
fn what_is_beyond_its_bounds_is_not_read() {
    let many = vec![(GROUP, ReplicaId(1)); GROUPS_OF_REPORT_MAX + 1];
    let sent = NodeReport {
        lost: many,
        ..report(1, vec![])
    };
    assert!(NodeReport::decode(&sent.encode().unwrap()).is_err());
    let mut sent = report(1, vec![led(&cluster(1), GROUP)]);
    sent.groups[0]
        .leads
        .as_mut()
        .unwrap()
        .members
        .voters
        .clear();
    assert!(NodeReport::decode(&sent.encode().unwrap()).is_err());
    let promote = vec![ReplicaId(1); 99];
    let demote = vec![];
    let sent = order(Task::ChangeVoters { promote, demote }, 0);
    assert!(Order::decode(&sent.encode().unwrap()).is_err());
    let mut newer = sent.encode().unwrap();
    newer[1] = 9;
    assert_eq!(
        Order::decode(&newer),
        Err(ControllerMessageError::Schema(9))
    );
}

#[test]
fn old_data_is_raised_without_a_dead_node_and_nothing_else_is_done_before() {
    let mut topology = cluster(3);
    topology.semantics = 3;
    topology.nodes.values_mut().for_each(|it| it.semantics = 3);
    let limits = ControllerLimits::default();
    let (down_ms, mut controller) = (limits.node_down_after_us / 1000, Controller::new(limits));
    let mut raised_at = None;
    for ms in (0..2 * down_ms).step_by(100) {
        controller.heard(leads_all(&topology), at(ms));
        controller.heard(report(2, vec![]), at(ms));
        let actions = controller.tick(at(ms), &topology);
        assert!(actions.iter().all(crate::upgrade::is_step), "{actions:?}");
        apply(&mut topology, actions);
        if !topology.is_too_old() {
            raised_at = Some(ms);
            break;
        }
    }
    assert!(raised_at > Some(down_ms), "{raised_at:?}");
    assert_eq!(topology.semantics, 11);
    let mut node = topology.nodes[&NodeId(3)].clone();
    node.semantics = 3;
    assert!(topology.apply(&MetaCommand::Update { node }).is_err());
}

#[test]
fn newer_semantics_are_used_once_every_node_knows_them() {
    let mut topology = cluster(2);
    let newest = topology.semantics;
    topology.semantics = newest - 1;
    let old = topology.nodes.get_mut(&NodeId(2)).unwrap();
    old.semantics = newest - 1;
    let mut controller = Controller::new(ControllerLimits::default());
    let mut tick = |ms, topology: &Topology, reports: Vec<NodeReport>| {
        for report in reports {
            controller.heard(report, at(ms));
        }
        let raise = |action: &ControllerAction| {
            matches!(
                action,
                ControllerAction::Propose(MetaCommand::RaiseSemantics { .. })
            )
        };
        let actions = controller.tick(at(ms), topology);
        (actions.iter().any(raise), actions)
    };
    let mut before = report(2, vec![]);
    before.node.semantics = newest - 1;
    let (raises, _) = tick(0, &topology, vec![leads_all(&topology), before]);
    assert!(!raises, "node 2 would not understand the entries");

    // It was started anew, with the newer program.
    let reports = vec![leads_all(&topology), report(2, vec![])];
    let (raises, actions) = tick(100, &topology, reports);
    assert!(!raises, "the topology does not say yet what it knows");
    apply(&mut topology, actions);
    let (raises, actions) = tick(200, &topology, vec![]);
    assert!(raises);
    apply(&mut topology, actions);
    assert_eq!(topology.semantics, newest);
    assert!(!tick(300, &topology, vec![]).0);
}

#[test]
fn a_split_is_ordered_when_its_replicas_are_ready_and_ends_when_one_has_applied_it() {
    let (mut topology, child) = (cluster(1), GroupId(1));
    let (shard, slot) = (ringfort_cluster::ShardId(0), ringfort_cluster::Slot(100));
    let begin = MetaCommand::BeginSplit { shard, at: slot };
    topology.apply(&begin).unwrap();
    let mut controller = Controller::new(ControllerLimits::default());
    let mut is_ordered = |ms, topology: &mut Topology, knows: bool, progress| {
        let mut report = leads_all(topology);
        report.epoch = if knows { topology.epoch } else { Epoch(1) };
        controller.heard(report, at(ms));
        controller.heard_progress(NodeId(1), progress);
        let actions = controller.tick(at(ms), topology);
        let orders = apply(topology, actions);
        orders.iter().any(|order| order.task == Task::Split(child))
    };
    let ready = Some(RegroupProgress::Ready(child));
    assert!(!is_ordered(0, &mut topology, false, ready));
    assert!(!is_ordered(1_000, &mut topology, false, ready));
    assert!(!is_ordered(2_000, &mut topology, true, ready), "too soon");
    assert!(!is_ordered(2_500, &mut topology, true, None), "not sorted");
    assert!(is_ordered(3_000, &mut topology, true, ready));
    assert_eq!(topology.groups.len(), 1);

    let applied = Some(RegroupProgress::Applied(child));
    assert!(!is_ordered(3_100, &mut topology, true, applied));
    assert_eq!((topology.groups.len(), topology.splitting), (2, None));
}

#[test]
fn a_member_whose_id_a_restarted_meta_group_has_forgotten_is_recorded_as_lost() {
    let mut topology = ringfort_cluster::heal::meta::restarted(&cluster(3), Epoch(1 << 23));
    let members = Members::new(&[ReplicaId(1)], &[ReplicaId(10)]);
    let mut leader = led(&topology, GROUP);
    leader.leads = Some(LedGroup {
        members: members.clone(),
        changed: topology.groups[0].changed.next(),
        changing: false,
        caught_up: Vec::new(),
    });
    let report = NodeReport {
        epoch: topology.epoch,
        ..report(1, vec![leader])
    };
    let mut controller = Controller::new(ControllerLimits::default());
    controller.heard(report, at(0));
    for ms in [0, 100, 200] {
        let actions = controller.tick(at(ms), &topology);
        apply(&mut topology, actions);
    }
    assert_eq!(topology.groups[0].members, members);
    assert!(topology.groups[0].replicas[&ReplicaId(10)].lost);
}

/// Two nodes join a cluster of four, at ticks 1 and 15. Returns the tick and the number of nodes of the first layout.
fn first_layout_after_two_joins(group_bytes: u64) -> (u64, usize) {
    let others = Vec::from_iter((2..=4).map(node));
    let mut topology = bootstrap::initial_topology(ClusterId(9), 64, 3, node(1), &others).unwrap();
    bootstrap::share_groups(&mut topology, 1);
    let mut controller = Controller::new(ControllerLimits::default());
    let found = (0..50).find_map(|tick| {
        for (_, id) in [(1, 5), (15, 6)].into_iter().filter(|it| it.0 == tick) {
            let (cluster_id, node) = (None, node(id));
            (topology.apply(&MetaCommand::Join { cluster_id, node })).unwrap();
        }
        let now = at(tick * 100);
        for id in topology.nodes.keys() {
            let groups = topology.places();
            let own = groups.filter(|it| it.1.node_of(ReplicaId(1)) == Some(*id));
            let own = own.map(|it| GroupReport {
                bytes: group_bytes,
                ..led(&topology, it.0)
            });
            controller.heard(report(id.0, own.collect()), now);
            controller.heard_usage(*id, NodeUsage::default());
        }
        controller.tick(now, &topology);
        Some((tick, controller.layout_job(now)?.run()?))
    });
    let Some((tick, MetaCommand::SetLayout(layout))) = found else {
        panic!("{found:?}");
    };
    (tick, layout.nodes.len())
}

#[test]
fn nodes_that_join_together_get_one_layout() {
    let layout = first_layout_after_two_joins(placement::SMALL_BYTES);
    assert_eq!(layout, (35, 6));
}

#[test]
fn a_cluster_without_data_uses_a_new_node_at_once() {
    assert_eq!(first_layout_after_two_joins(0), (1, 5));
}

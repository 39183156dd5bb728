//! The operator's view of healthy and degraded clusters.

use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::topology::{ClusterId, NodePorts};
use ringfort_cluster::{Epoch, Index, MetaCommand, Term};
use ringfort_controller::placement::{plan_desired, Observed, PlacementLimits};
use ringfort_controller::NodeLoad;

use super::*;

const DOWN_AFTER_US: u64 = 3_000_000;
const SHARDS: u16 = 4;

fn described(id: u128, zone: &str) -> Node {
    Node {
        zone: zone.into(),
        ..Node::new(NodeId(id), format!("host{id}"), NodePorts::default())
    }
}

fn apply(topology: &mut Topology, command: MetaCommand) {
    let applied = topology.apply(&command);
    applied.unwrap_or_else(|error| panic!("{command:?}: {error}"));
}

fn decide(topology: &mut Topology) {
    let observed = Observed {
        silent_ticks: topology.nodes.keys().map(|id| (*id, 0)).collect(),
        ..Observed::default()
    };
    for command in plan_desired(topology, &observed, &PlacementLimits::default()) {
        apply(topology, command);
    }
}

/// A fully replicated cluster with one node per entry of `zones`.
fn whole(zones: &[&str]) -> Topology {
    let mut topology = Topology::default();
    apply(
        &mut topology,
        MetaCommand::Init {
            cluster_id: ClusterId(9),
            shards: u32::from(SHARDS),
            replicas: 3,
            node: described(1, zones[0]),
        },
    );
    for (id, zone) in (2..).zip(&zones[1..]) {
        let node = described(id, zone);
        apply(
            &mut topology,
            MetaCommand::Join {
                cluster_id: None,
                node,
            },
        );
    }
    decide(&mut topology);
    settle(&mut topology);
    topology
}

/// Brings every group to its desired placement.
fn settle(topology: &mut Topology) {
    let groups: Vec<GroupId> = topology.places().map(|(shard, _)| shard).collect();
    for shard in groups {
        let desired = topology.place(shard).unwrap().desired.clone();
        for node in desired.nodes() {
            allot(topology, shard, node);
        }
        let place = topology.place(shard).unwrap();
        let ids = |nodes: &[NodeId]| -> Vec<ReplicaId> {
            nodes
                .iter()
                .filter_map(|node| place.replica_on(*node))
                .collect()
        };
        let members = Members::new(&ids(&desired.voters), &ids(&desired.learners));
        let changed = Epoch(place.changed.0 + 1);
        apply(
            topology,
            MetaCommand::RecordMembership {
                group: shard,
                members,
                changed,
            },
        );
    }
}

fn allot(topology: &mut Topology, group: GroupId, node: NodeId) {
    let place = topology.place(group).unwrap();
    if place.replica_on(node).is_none() {
        let replica = place.next_replica;
        apply(
            topology,
            MetaCommand::Allot {
                group,
                node,
                replica,
            },
        );
    }
}

/// The reports of all nodes: the first voter of each group leads it, and replicas on the nodes in
/// `behind` lag by ten entries.
fn reports(topology: &Topology, behind: &[u128]) -> Vec<NodeReport> {
    let report = |node: &Node| NodeReport {
        node: node.clone(),
        epoch: topology.epoch,
        groups: topology
            .held_by(node.id)
            .map(|(shard, replica, _)| group(topology, shard, replica, behind))
            .collect(),
        lost: Vec::new(),
        suspect: Vec::new(),
        load: NodeLoad {
            memory_bytes: 1_000,
            ops_per_sec: 5,
            ..NodeLoad::default()
        },
    };
    topology.nodes.values().map(report).collect()
}

fn group(topology: &Topology, group: GroupId, replica: ReplicaId, behind: &[u128]) -> GroupReport {
    let place = topology.place(group).unwrap();
    let is_behind = |id: ReplicaId| behind.contains(&place.node_of(id).unwrap().get());
    let members = place.members.clone();
    let leads = members.voters.first() == Some(&replica);
    let caught_up = members.all().into_iter().filter(|id| !is_behind(*id));
    GroupReport {
        group,
        replica,
        term: Term(2),
        bytes: 100,
        applied: Index(if is_behind(replica) { 90 } else { 100 }),
        leads: leads.then(|| LedGroup {
            caught_up: caught_up.collect(),
            changed: place.changed,
            changing: false,
            members,
        }),
    }
}

fn cluster_view(topology: &Topology, reports: &[NodeReport], silent: &[u128]) -> ClusterView {
    overview(topology, reports, silent).cluster()
}

fn overview<'a>(
    topology: &'a Topology,
    reports: &'a [NodeReport],
    silent: &[u128],
) -> Overview<'a> {
    let is_silent = |report: &NodeReport| silent.contains(&report.node.id.get());
    let heard = reports.iter().map(|report| {
        let us = if is_silent(report) {
            2 * DOWN_AFTER_US
        } else {
            500_000
        };
        (report, us)
    });
    let heard: Vec<AgedReport> = heard.collect();
    Overview::new(topology, NodeId(1), heard.into_iter(), DOWN_AFTER_US)
}

fn view_of(view: &ClusterView, id: u128) -> &NodeView {
    let id = NodeId(id).to_string();
    view.nodes.iter().find(|node| node.id == id).unwrap()
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    let topology = whole(&["", "", ""]);
    let view = cluster_view(&topology, &reports(&topology, &[]), &[]);
    assert_eq!(view.problems, Vec::<String>::new());
    assert_eq!(view.moves, MovesView::default());
    assert_eq!(
        (view.shards, view.shards_short, view.shards_without_leader),
        (4, 0, 0)
    );
    for node in &view.nodes {
        assert_eq!(
            (node.holds, node.votes, node.wished, node.needed_by),
            (4, 4, 4, 5)
        );
        assert_eq!((node.state, node.silent_ms), (NodeState::Up, Some(500)));
        assert_eq!(
            (node.data_bytes, node.memory_bytes, node.p99_us),
            (400, 1_000, None)
        );
    }
    let leads: u32 = view.nodes.iter().map(|node| node.leads).sum();
    assert_eq!(leads, 4);
}

#[test]
fn a_node_that_is_silent_is_down_and_what_it_led_has_no_leader() {
    let topology = whole(&["", "", ""]);
    let reports = reports(&topology, &[]);
    let led_by_first = |group: &GroupId| {
        let place = topology.place(*group).unwrap();
        place.node_of(place.members.voters[0]) == Some(NodeId(1))
    };
    let led = (0..SHARDS.into()).map(GroupId).filter(led_by_first).count() as u32;
    assert!(led > 0);
    let view = cluster_view(&topology, &reports, &[1]);
    assert_eq!(view_of(&view, 1).state, NodeState::Down);
    assert_eq!((view.shards_without_leader, view.shards_short), (led, 4));
    let text = view.problems.join("\n");
    assert!(
        text.contains("host1:6379) is down: no heartbeat for 6 s"),
        "{text}"
    );
    assert!(text.contains("no leader for shard"), "{text}");
    let group = overview(&topology, &reports, &[1])
        .shard_views(0, 1)
        .pop()
        .unwrap();
    let down = group
        .replicas
        .iter()
        .find(|copy| copy.state == ReplicaState::Down);
    assert_eq!(
        down.map(|copy| copy.node.clone()),
        Some(NodeId(1).to_string())
    );
}

#[test]
fn a_shard_whose_leader_moves_is_no_problem() {
    let topology = whole(&["", "", ""]);
    let mut reports = reports(&topology, &[]);
    let of_second = |group: &&mut GroupReport| group.group == GroupId(1);
    let groups = reports.iter_mut().flat_map(|report| &mut report.groups);
    groups
        .filter(of_second)
        .for_each(|group| group.leads = None);
    let view = cluster_view(&topology, &reports, &[]);
    assert_eq!((view.shards_without_leader, view.shards_short), (1, 1));
    assert_eq!(view.problems, ["no leader for shard 1"]);
    let mut all = overview(&topology, &reports, &[]);
    all.electing.insert(GroupId(1));
    let view = all.cluster();
    assert_eq!((view.shards_without_leader, view.shards_short), (0, 0));
    assert_eq!(view.problems, Vec::<String>::new());
}

/// Only voters were counted, so two nodes looked healthy while the second had none of the data.
#[test]
fn a_learner_that_lags_makes_its_shard_short() {
    let topology = whole(&["", ""]);
    assert_eq!(
        cluster_view(&topology, &reports(&topology, &[]), &[]).shards_short,
        0
    );
    let view = cluster_view(&topology, &reports(&topology, &[2]), &[]);
    assert_eq!(view.shards_short, 4);
    assert!(view.problems[0].starts_with("fewer than 2 replicas (1 voting) are up"));
}

#[test]
fn a_copy_that_lags_is_shown_with_the_entries_that_it_lacks() {
    let topology = whole(&["", "", ""]);
    let reports = reports(&topology, &[3]);
    let view = cluster_view(&topology, &reports, &[]);
    assert_eq!(
        (
            view_of(&view, 2).lag_entries_max,
            view_of(&view, 3).lag_entries_max
        ),
        (0, 10)
    );
    assert_eq!(view.shards_short, 4);
    assert!(
        view.problems[0].contains("fewer than 3 voting replicas"),
        "{:?}",
        view.problems
    );
    let shard = overview(&topology, &reports, &[])
        .shard_views(2, 1)
        .pop()
        .unwrap();
    assert_eq!(shard.slots, (8192, 12287));
    let behind = shard
        .replicas
        .iter()
        .find(|copy| copy.state == ReplicaState::Behind)
        .unwrap();
    assert_eq!(
        (behind.applied, behind.lag_entries, behind.role),
        (Some(90), Some(10), Role::Voter)
    );
    assert!(!shard.moving, "all are where they should be");
}

#[test]
fn copies_that_are_to_be_made_and_filled_are_counted_with_their_bytes() {
    let mut topology = whole(&["", "", ""]);
    let node = described(4, "");
    apply(
        &mut topology,
        MetaCommand::Join {
            cluster_id: None,
            node,
        },
    );
    decide(&mut topology);
    let to_make = topology
        .groups
        .iter()
        .filter(|place| place.desired.nodes().any(|id| id == NodeId(4)));
    let to_make = to_make.count() as u32;
    let view = cluster_view(&topology, &reports(&topology, &[]), &[]);
    // Each move creates a replica on the new node and removes one elsewhere.
    assert_eq!((view.moves.copying, view.moves.waiting), (0, 2 * to_make));
    assert_eq!(view.moves.bytes_left, 100 * u64::from(to_make));
    assert_eq!(
        (view_of(&view, 4).holds, view_of(&view, 4).wished),
        (0, to_make)
    );
    let shards = (0..SHARDS.into()).map(GroupId);
    let first = shards.clone().find(|shard| {
        let desired = &topology.place(*shard).unwrap().desired;
        desired.nodes().any(|id| id == NodeId(4))
    });
    allot(&mut topology, first.unwrap(), NodeId(4));
    let reports = reports(&topology, &[4]);
    let view = cluster_view(&topology, &reports, &[]);
    assert_eq!(
        (view.moves.copying, view.moves.waiting),
        (1, 2 * to_make - 1)
    );
    assert_eq!(view.moves.bytes_left, 100 * u64::from(to_make));
    let all = overview(&topology, &reports, &[]);
    let moving = shards
        .filter(|shard| all.shard_views(shard.0 as usize, 1)[0].moving)
        .count();
    assert_eq!(moving as u32, to_make);
}

#[test]
fn a_node_drains_until_nothing_needs_it() {
    let mut topology = whole(&["", "", "", ""]);
    let leave = MetaCommand::Leave {
        node: NodeId(4),
        force: false,
    };
    apply(&mut topology, leave);
    decide(&mut topology);
    let view = cluster_view(&topology, &reports(&topology, &[]), &[]);
    assert_eq!(view_of(&view, 4).state, NodeState::Draining);
    assert_eq!(view_of(&view, 4).wished, 0);
    assert!(view_of(&view, 4).holds > 0);
    let is_held_by_it = |shard: &ShardView| {
        let mut copies = shard.replicas.iter();
        copies.any(|copy| copy.state == ReplicaState::Leaving)
    };
    let all = reports(&topology, &[]);
    let leaving =
        (0..SHARDS).flat_map(|shard| overview(&topology, &all, &[]).shard_views(shard.into(), 1));
    assert_eq!(
        leaving.filter(is_held_by_it).count() as u32,
        view_of(&view, 4).holds
    );
    settle(&mut topology);
    // Its meta group replica is removed only once it holds no data.
    decide(&mut topology);
    settle(&mut topology);
    let view = cluster_view(&topology, &reports(&topology, &[]), &[]);
    assert_eq!(view_of(&view, 4).state, NodeState::Drained);
    assert_eq!(view.problems, Vec::<String>::new());
    // Also when it is stopped.
    let view = cluster_view(&topology, &reports(&topology, &[]), &[4]);
    assert_eq!(
        (view_of(&view, 4).state, view.problems.len()),
        (NodeState::Drained, 0)
    );
}

#[test]
fn a_drain_that_cannot_finish_is_reported() {
    let mut topology = whole(&["", "", "", ""]);
    let leave = MetaCommand::Leave {
        node: NodeId(4),
        force: false,
    };
    apply(&mut topology, leave);
    let reports = reports(&topology, &[]);
    let text = cluster_view(&topology, &reports, &[3]).problems.join("\n");
    assert!(
        text.contains("cannot be drained: its replicas need 3 other nodes, and 2 are up"),
        "{text}"
    );
}

#[test]
fn too_few_zones_are_reported() {
    let topology = whole(&["a", "b", "a"]);
    let text = cluster_view(&topology, &reports(&topology, &[]), &[])
        .problems
        .join("\n");
    assert!(
        text.contains("3 replicas of each shard are in only 2 zones"),
        "{text}"
    );
    let topology = whole(&["a", "b", "c"]);
    assert!(cluster_view(&topology, &reports(&topology, &[]), &[])
        .problems
        .is_empty());
}

#[test]
fn the_view_names_the_nodes_and_zones_that_the_cluster_cannot_lose() {
    let critical = |topology: &Topology, down: &[u128]| {
        let survival = cluster_view(topology, &reports(topology, &[]), down).survival?;
        Some((survival.critical_nodes.len(), survival.critical_zones))
    };
    let zones = |names: &[&str]| Some(names.iter().map(ToString::to_string).collect());
    assert_eq!(critical(&whole(&["", "", ""]), &[]), Some((0, None)));
    assert_eq!(
        critical(&whole(&["a", "b", "a"]), &[]),
        Some((0, zones(&["a"])))
    );
    let topology = whole(&["a", "b", "c"]);
    assert_eq!(critical(&topology, &[]), Some((0, zones(&[]))));
    assert_eq!(critical(&topology, &[3]), Some((2, zones(&["a", "b"]))));
    assert_eq!(critical(&topology, &[2, 3]), None);
}

#[test]
fn a_removal_is_advised_only_if_it_can_finish() {
    let topology = whole(&["", "", ""]);
    let advice = |down: &[u128]| {
        cluster_view(&topology, &reports(&topology, &[]), down)
            .advice
            .join("\n")
    };
    assert!(advice(&[3]).contains("node remove") && !advice(&[3]).contains("recover"));
    assert!(advice(&[2, 3]).contains("recover --lost") && !advice(&[2, 3]).contains("node remove"));
}

#[test]
fn failing_disks_and_suspect_replicas_are_reported() {
    let topology = whole(&["", "", ""]);
    let mut reports = reports(&topology, &[]);
    reports[1].load.refuses_writes = true;
    reports[2].suspect = vec![(GroupId(0), ReplicaId(3))];
    let text = cluster_view(&topology, &reports, &[]).problems.join("\n");
    assert!(text.contains("host2:6379) refuses writes"), "{text}");
    assert!(
        text.contains("host3:6379) may have lost the newest writes of 1 groups"),
        "{text}"
    );
}

#[test]
fn reports_of_unknown_replicas_are_ignored() {
    let topology = whole(&["", "", ""]);
    let mut reports = reports(&topology, &[]);
    for report in &mut reports {
        for group in &mut report.groups {
            group.replica = ReplicaId(77);
        }
    }
    assert_eq!(
        cluster_view(&topology, &reports, &[]).shards_without_leader,
        4
    );
}

#[test]
fn the_leader_with_the_higher_term_wins() {
    let topology = whole(&["", "", ""]);
    let mut reports = reports(&topology, &[]);
    let leader = |reports: &[NodeReport]| {
        overview(&topology, reports, &[])
            .leader_of(GroupId(0))
            .unwrap()
            .node
    };
    let old = leader(&reports);
    let at = reports
        .iter()
        .position(|report| report.node.id != old)
        .unwrap();
    let led = reports
        .iter()
        .flat_map(|report| &report.groups)
        .find_map(|group| {
            (group.group == GroupId(0))
                .then(|| group.leads.clone())
                .flatten()
        });
    let group = reports[at]
        .groups
        .iter_mut()
        .find(|group| group.group == GroupId(0))
        .unwrap();
    (group.term, group.leads) = (Term(3), led);
    assert_eq!(leader(&reports), reports[at].node.id);
}

#[test]
fn certificates_are_reported_thirty_days_before_expiry() {
    use ringfort_node::membership::attributes::NodeAttribute;
    use ringfort_node::membership::shared_settings::keep;
    const DAY: i64 = 86_400;
    const NOW: i64 = 1_800_000_000;
    let mut topology = whole(&["", "", ""]);
    let (clients, peers) = (
        NodeAttribute::CertificateEnd,
        NodeAttribute::PeerCertificateEnd,
    );
    let told = [
        (clients, 1, NOW + 31 * DAY),
        (clients, 2, NOW + 29 * DAY + 5),
        (clients, 3, NOW - 1),
        (peers, 1, NOW + 2 * DAY + 5),
        (peers, 2, NOW - 1),
        (peers, 3, 0),
    ];
    for (told, id, ends) in told {
        let kept = keep(&told.named(NodeId(id), ends));
        apply(&mut topology, kept.expect("a node may tell it"));
    }
    let reports = reports(&topology, &[]);
    let heard = reports.iter().map(|report| (report, 0));
    let mut all = Overview::new(&topology, NodeId(1), heard, DOWN_AFTER_US);
    all.now_ms = NOW as u64 * 1000;
    let view = all.cluster();
    assert_eq!(view_of(&view, 1).certificate_ends, Some(NOW + 31 * DAY));
    assert_eq!(
        view_of(&view, 1).peer_certificate_ends,
        Some(NOW + 2 * DAY + 5)
    );
    assert_eq!(view_of(&view, 3).peer_certificate_ends, None);
    let [peers_end, ends] = &view.warnings[..] else {
        panic!("{:?}", view.warnings);
    };
    assert!(peers_end.contains("peer certificate of node") && peers_end.contains("in 2 days"));
    assert!(ends.contains("host2:6379) expires in 29 days"), "{ends}");
    let [peers_ended, ended] = &view.problems[..] else {
        panic!("{:?}", view.problems);
    };
    assert!(peers_ended.contains("host2:6379) has expired, and other nodes reject it"));
    assert!(ended.contains("host3:6379) has expired, and clients reject it"));
}

#[test]
fn differing_passwords_are_reported() {
    use ringfort_node::auth::cluster_password::{newly_agreed, PublishedPassword};
    use ringfort_node::membership::attributes::NodeAttribute;
    use ringfort_node::membership::shared_settings::keep;
    use ringfort_settings::PasswordHash;
    let mut topology = whole(&["", "", ""]);
    let start = |topology: &mut Topology, id, password, is_overruled| {
        let mut told = PublishedPassword::of(password, ClusterId(1), PasswordHash::Sha256);
        told.is_overruled = is_overruled;
        let kept = keep(&NodeAttribute::Password.named(NodeId(id), told));
        apply(topology, kept.expect("a node may tell it"));
    };
    let warnings = |topology: &Topology| {
        let reports = reports(topology, &[]);
        let heard = reports.iter().map(|report| (report, 0));
        let all = Overview::new(topology, NodeId(1), heard, DOWN_AFTER_US);
        all.cluster().warnings
    };
    for (id, password) in [(1, "one"), (2, "one"), (3, "other")] {
        start(&mut topology, id, password, false);
    }
    let told = warnings(&topology);
    assert!(told.len() == 1 && told[0].contains("each accepts only its own"));
    start(&mut topology, 3, "one", false);
    let agreed = newly_agreed(&topology).expect("all are started with one");
    apply(&mut topology, agreed);
    assert_eq!(warnings(&topology), Vec::<String>::new());
    start(&mut topology, 3, "other", true);
    let told = warnings(&topology);
    assert!(told.len() == 1 && told[0].contains("host3:6379) was started with a different"));
}

#[test]
fn a_reset_is_a_warning_for_a_day_and_never_a_problem() {
    let mut topology = whole(&["", "", ""]);
    let unix_ms = 1_800_000_000_500;
    topology.record_reset_of_all(unix_ms);
    let reports = reports(&topology, &[]);
    let mut all = overview(&topology, &reports, &[]);
    let line = "4 shards restarted empty at 2027-01-15T08:00:00Z, and their keys were lost";
    for (hours, warnings) in [(23, &[line][..]), (24, &[])] {
        all.now_ms = unix_ms + hours * 3_600_000;
        let view = all.cluster();
        assert_eq!(view.warnings, warnings);
        assert_eq!((view.problems.len(), view.shard_resets_total), (0, 4));
        assert_eq!(view.resets, [ResetView { unix_ms, shards: 4 }]);
    }
}

/// `status --check` passed right after a node had restarted without its data.
#[test]
fn a_lost_voter_is_a_problem_even_if_its_leader_still_reports_it_in_sync() {
    let short = "fewer than 3 voting replicas are up and in sync for shard 0";
    for (shard, line) in [
        (GroupId(0), short),
        (META_GROUP, "the meta group has lost a voter"),
    ] {
        let mut topology = whole(&["", "", ""]);
        let reports = reports(&topology, &[]);
        let replica = topology.place(shard).unwrap().members.voters[2];
        apply(
            &mut topology,
            MetaCommand::MarkLost {
                group: shard,
                replica,
            },
        );
        assert_eq!(cluster_view(&topology, &reports, &[]).problems, [line]);
    }
}

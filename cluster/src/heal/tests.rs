//! Leases, resets of shards and restarts of the meta group, on small topologies and a clock that the test moves.

use super::meta::{self, MetaVerdict};
use super::*;
use crate::meta::{HealCommand, MetaCommand, Recovery, Reset, ResetHistory};
use crate::topology::tests::node;
use crate::topology::{ClusterId, DesiredPlacement, ReplicaIdState, Topology, META_GROUP};
use crate::types::{GroupId, Monotonic};
use crate::ByGroup;

const GROUP: GroupId = GroupId(0);
const DISKLESS: ResetPolicy = ResetPolicy {
    grace_us: 0,
    is_diskless: true,
};
const TEN_SECONDS: ResetPolicy = ResetPolicy {
    grace_us: 10_000_000,
    is_diskless: false,
};

fn at(ms: u64) -> Monotonic {
    Monotonic(5_000_000_000 + ms * 1_000)
}

fn ids(nodes: &[u128]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

/// A group whose replicas have the numbers of their nodes as ids.
fn place(voters: &[u128], learners: &[u128]) -> GroupPlacement {
    let id = |node: &u128| ReplicaId(*node as u64);
    let placed = |node: &u128| PlacedReplica {
        node: NodeId(*node),
        based_on: Epoch::ZERO,
        lost: false,
    };
    let all = voters.iter().chain(learners);
    GroupPlacement {
        next_replica: ReplicaId(10),
        replicas: all.map(|node| (id(node), placed(node))).collect(),
        members: Members::new(
            &Vec::from_iter(voters.iter().map(id)),
            &Vec::from_iter(learners.iter().map(id)),
        ),
        changed: Epoch(4),
        desired: DesiredPlacement::new(&ids(voters), &ids(learners)),
    }
}

/// Five nodes and one shard. The first three vote in the meta group.
fn cluster(group: GroupPlacement) -> Topology {
    Topology {
        epoch: Epoch(100),
        cluster_id: ClusterId(9),
        replicas: 3,
        semantics: u32::from(crate::entry::SEMANTICS_SERVED_MIN),
        nodes: (1..=5).map(|id| (NodeId(id), node(id))).collect(),
        groups: ByGroup::from_iter([group]),
        meta: place(&[1, 2, 3], &[4, 5]),
        users: [("app".into(), b"rules".to_vec())].into(),
        ..Topology::default()
    }
}

/// The leader of the meta group, with nodes that check in and follow its topology at once.
struct Leader {
    topology: Topology,
    resets: GroupResets,
    policy: ResetPolicy,
    up: Vec<u128>,
    is_led: bool,
    now_ms: u64,
}

impl Leader {
    fn new(group: GroupPlacement, policy: ResetPolicy) -> Self {
        Self {
            topology: cluster(group),
            resets: GroupResets::new(at(0)),
            policy,
            up: vec![1, 2, 3, 4, 5],
            is_led: true,
            now_ms: 0,
        }
    }

    /// Runs for this long, or until the shard restarts: then gives after how many milliseconds.
    fn run(&mut self, ms: u64) -> Option<u64> {
        for passed in (100..=ms).step_by(100) {
            self.now_ms += 100;
            let now = at(self.now_ms);
            let check_in = CheckIn {
                follows: self.topology.epoch,
                leases_since: self.topology.leases_since(),
                is_diskless: self.policy.is_diskless,
            };
            for node in ids(&self.up) {
                self.resets.heard(node, check_in, now);
            }
            let is_led = self.is_led;
            let commands = self
                .resets
                .tick(now, &self.topology, self.policy, |_| is_led);
            for command in commands {
                let is_reset = matches!(command, HealCommand::Reset(_));
                self.topology.apply(&MetaCommand::Heal(command)).unwrap();
                Topology::decode(&self.topology.encode().unwrap()).unwrap();
                if is_reset {
                    return Some(passed);
                }
            }
        }
        None
    }

    fn silence(&mut self, nodes: &[u128]) {
        self.up.retain(|node| !nodes.contains(node));
        self.is_led = false;
    }

    /// These nodes have restarted without their data.
    fn lose(&mut self, nodes: &[u64]) {
        for &id in nodes {
            let (group, replica) = (GROUP, ReplicaId(id));
            let lost = MetaCommand::MarkLost { group, replica };
            self.topology.apply(&lost).unwrap();
        }
        self.is_led = false;
    }

    fn holders(&self) -> Vec<NodeId> {
        let replicas = self.topology.groups[0].replicas.values();
        replicas.filter(|it| !it.lost).map(|it| it.node).collect()
    }
}

// ---- shards ------------------------------------------------------------------------------------------

#[test]
fn a_shard_without_a_disk_restarts_on_its_nodes_under_new_ids() {
    let mut leader = Leader::new(place(&[1, 2, 3], &[]), DISKLESS);
    leader.lose(&[1]);
    assert_eq!(leader.run(60_000), None, "two of three are a quorum");
    leader.lose(&[2]);
    assert_eq!(leader.run(60_000), Some(200));
    assert_eq!(leader.holders(), ids(&[1, 2, 3]));
    let place = &leader.topology.groups[0];
    assert_eq!(place.replica_state(ReplicaId(3)), ReplicaIdState::Removed);
    let states = [10, 11, 12].map(|id| place.initial_state(ReplicaId(id)).unwrap());
    assert!(states.iter().all(|state| *state == states[0]));
    assert_eq!(Members::from(&states[0].membership), place.members);
    assert_eq!(leader.run(60_000), None, "it is not reset twice");
}

#[test]
fn replicas_that_were_added_to_a_group_have_no_initial_state() {
    assert_eq!(place(&[1, 2, 3], &[4]).initial_state(ReplicaId(2)), None);
    let founded = GroupPlacement::beginning_on(NodeId(1));
    assert_eq!(founded.initial_state(ReplicaId(1)), None);
}

#[test]
fn a_silent_minority_is_waited_for_until_its_raft_lease_is_over() {
    let mut leader = Leader::new(place(&[1, 2, 3], &[]), DISKLESS);
    leader.silence(&[3]);
    leader.lose(&[1, 2]);
    assert_eq!(leader.run(60_000), Some(1_200));
}

#[test]
fn a_silent_node_that_may_be_part_of_a_quorum_is_waited_for() {
    // The third comes back with its data.
    let mut leader = Leader::new(place(&[1, 2, 3], &[]), DISKLESS);
    leader.silence(&[3]);
    leader.lose(&[1]);
    assert_eq!(leader.run(60_000), None);
    assert_eq!(leader.holders(), ids(&[2, 3]));
    // The learner may have been promoted, and go on with the third.
    let mut leader = Leader::new(place(&[1, 2, 3], &[4]), DISKLESS);
    leader.silence(&[3, 4]);
    leader.lose(&[1, 2]);
    assert_eq!(leader.run(60_000), None);
    leader.up.push(4);
    assert_eq!(leader.run(60_000), None);
    leader.up.push(3);
    assert_eq!(leader.run(60_000), Some(3_200));
}

/// The time for the election had run out while the node was away, so its copy was dropped with its first check-in.
#[test]
fn the_rest_of_a_pair_gets_time_to_take_over_when_it_returns() {
    let mut leader = Leader::new(place(&[1, 2], &[]), DISKLESS);
    leader.silence(&[2]);
    leader.lose(&[1]);
    assert_eq!(leader.run(60_000), None);
    leader.up.push(2);
    assert_eq!(leader.run(20_000), None);
    assert_eq!(leader.holders(), ids(&[2]));
    assert_eq!(leader.run(60_000), Some(10_200), "it never took over");
}

#[test]
fn a_pair_in_a_joint_membership_gets_that_time_only_after_one_loss() {
    for (lost, after_ms) in [(&[1][..], 30_200), (&[3], 30_200), (&[1, 3], 3_200)] {
        let mut moving = place(&[1, 2, 3], &[]);
        moving.members.voters = vec![ReplicaId(2), ReplicaId(3)];
        moving.members.outgoing = vec![ReplicaId(1), ReplicaId(2)];
        moving.desired = DesiredPlacement::new(&ids(&[2, 3]), &[]);
        let mut leader = Leader::new(moving, DISKLESS);
        leader.lose(lost);
        assert_eq!(leader.run(60_000), Some(after_ms), "{lost:?}");
    }
}

#[test]
fn a_connected_node_keeps_its_shard_although_its_check_ins_fail() {
    let mut leader = Leader::new(place(&[4], &[]), TEN_SECONDS);
    leader.run(1_000);
    leader.silence(&[4]);
    leader.resets.connected.insert(NodeId(4));
    assert_eq!(leader.run(60_000), None);
    assert_eq!(leader.holders(), ids(&[4]));
    leader.resets.connected.clear();
    assert_eq!(leader.run(60_000), Some(200));
}

#[test]
fn learners_that_may_have_been_promoted_get_time_for_an_election() {
    let mut leader = Leader::new(place(&[1], &[2, 3]), DISKLESS);
    leader.lose(&[1]);
    assert_eq!(leader.run(2_500), None);
    leader.is_led = true;
    assert_eq!(leader.run(60_000), None);
    assert_eq!(leader.holders(), ids(&[2, 3]));
}

/// The group had promoted the learner, and lost its quorum with it before the topology recorded that.
#[test]
fn a_shard_that_stays_without_a_leader_after_the_loss_of_a_learner_restarts() {
    let mut leader = Leader::new(place(&[1], &[2]), DISKLESS);
    leader.lose(&[2]);
    assert_eq!(leader.run(60_000), Some(6_200));
    // Here the missing voter explains it.
    let mut leader = Leader::new(place(&[1], &[2]), DISKLESS);
    leader.silence(&[1]);
    leader.lose(&[2]);
    assert_eq!(leader.run(60_000), None);
    // One node is no quorum of three, whichever of them vote.
    let mut leader = Leader::new(place(&[1, 2, 3], &[4]), DISKLESS);
    leader.lose(&[4]);
    assert_eq!(leader.run(60_000), None);
}

#[test]
fn nothing_with_a_disk_is_reset_by_default() {
    let mut leader = Leader::new(place(&[1, 2, 3], &[]), ResetPolicy::default());
    leader.lose(&[1, 2]);
    assert_eq!(leader.run(60_000), None);
    leader.silence(&[3]);
    assert_eq!(leader.run(60_000), None);
    assert_eq!(leader.holders(), ids(&[3]));
    assert_eq!(leader.topology.leases_since(), None);
}

#[test]
fn nothing_is_proposed_while_older_nodes_are_in_the_cluster() {
    let mut leader = Leader::new(place(&[1], &[]), TEN_SECONDS);
    leader.topology.semantics = u32::from(crate::entry::SEMANTICS_SERVED_MIN) - 1;
    leader.lose(&[1]);
    let before = leader.topology.clone();
    leader.run(60_000);
    assert_eq!(leader.topology, before);
}

#[test]
fn the_shard_of_a_lost_node_restarts_elsewhere_after_the_grace_period() {
    for (voters, lost) in [(&[4][..], &[4][..]), (&[3, 4, 5], &[4, 5])] {
        let mut leader = Leader::new(place(voters, &[]), TEN_SECONDS);
        leader.run(1_000);
        leader.silence(lost);
        assert_eq!(leader.run(9_000), None);
        leader.up.extend(lost);
        assert_eq!(leader.run(20_000), None, "it is back in time");
        assert_eq!(leader.holders(), ids(voters));
        leader.silence(lost);
        assert_eq!(leader.run(60_000), Some(10_100));
        let holders = leader.holders();
        assert!(holders.len() == 1 && ids(&leader.up).contains(&holders[0]));
    }
}

/// A leader that resumed after a pause took the pause for the silence of all other nodes, and emptied the cache.
#[test]
fn a_pause_of_the_leader_is_not_silence_of_the_others() {
    for voters in [&[4][..], &[1, 2, 3]] {
        let mut leader = Leader::new(place(voters, &[]), TEN_SECONDS);
        leader.run(1_000);
        leader.silence(&[2, 3, 4, 5]);
        // The others resume later than the leader, which is then paused again.
        for _ in 0..3 {
            leader.now_ms += 600_000;
            assert_eq!(leader.run(2_000), None);
        }
        leader.up = vec![1, 2, 3, 4, 5];
        assert_eq!(leader.run(60_000), None);
        assert_eq!(leader.holders(), ids(voters));
    }
}

#[test]
fn a_pause_of_the_leader_does_not_use_up_the_time_for_an_election() {
    let mut leader = Leader::new(place(&[1], &[2, 3]), DISKLESS);
    leader.lose(&[1]);
    leader.run(100);
    leader.now_ms += 15_000;
    assert_eq!(leader.run(2_000), None);
    assert_eq!(leader.holders(), ids(&[2, 3]));
}

#[test]
fn a_leader_that_stalls_repeatedly_still_resets_the_shard_of_a_dead_node() {
    let mut leader = Leader::new(place(&[4], &[]), TEN_SECONDS);
    leader.run(1_000);
    leader.silence(&[4]);
    let mut run_after_a_stall = || {
        leader.now_ms += 3_000;
        leader.run(4_000)
    };
    let runs = [(); 3].map(|()| run_after_a_stall());
    assert_eq!(runs, [None, None, Some(900)]);
}

#[test]
fn neither_a_short_grace_period_nor_a_new_leader_cuts_a_lease_short() {
    let mut leader = Leader::new(place(&[4], &[]), TEN_SECONDS);
    leader.run(1_000);
    leader.silence(&[4]);
    leader.policy.grace_us = 1_000_000;
    assert_eq!(leader.run(7_000), None);
    leader.resets = GroupResets::new(at(leader.now_ms));
    assert_eq!(leader.run(60_000), Some(8_100));
}

#[test]
fn a_node_that_gets_a_lease_while_its_shard_is_abandoned_is_waited_for_again() {
    let mut leader = Leader::new(place(&[4], &[]), TEN_SECONDS);
    leader.run(1_000);
    leader.silence(&[4]);
    let stale = CheckIn {
        follows: leader.topology.epoch,
        ..CheckIn::default()
    };
    assert_eq!(leader.run(10_000), None);
    assert!(leader.topology.groups[0].is_abandoned());
    leader.resets.heard(NodeId(4), stale, at(leader.now_ms));
    assert_eq!(leader.run(60_000), Some(8_000));
}

#[test]
fn a_node_that_has_not_confirmed_leases_keeps_its_shards() {
    let mut leader = Leader::new(place(&[4], &[]), TEN_SECONDS);
    leader.run(1_000);
    // It sees leases turned off, and misses that they are turned on again.
    leader.policy.grace_us = 0;
    leader.run(100);
    assert!(!leader.topology.has_confirmed_leases(NodeId(4)));
    assert!(leader.topology.leases_since().is_some(), "that comes later");
    leader.run(2_000);
    assert_eq!(leader.topology.leases_since(), None);
    leader.silence(&[4]);
    leader.policy = TEN_SECONDS;
    assert_eq!(leader.run(600_000), None);
    assert_eq!(leader.holders(), ids(&[4]));
}

#[test]
fn late_and_unsound_commands_change_nothing() {
    let mut leader = Leader::new(place(&[1], &[]), DISKLESS);
    leader.lose(&[1]);
    let reset = |next, nodes| HealCommand::Reset(vec![(GROUP, ReplicaId(next), ids(nodes))]);
    for unsound in [&[][..], &[2, 2], &[77]] {
        let command = MetaCommand::Heal(reset(10, unsound));
        assert!(leader.topology.apply(&command).is_err());
    }
    leader.run(1_000).unwrap();
    let late = [
        HealCommand::Abandon(vec![(GROUP, ReplicaId(10)), (GroupId(7), ReplicaId(1))]),
        reset(10, &[2]),
        reset(11, &[2]),
        HealCommand::ConfirmLeases {
            since: Epoch(5),
            nodes: ids(&[1]),
        },
    ];
    for command in late {
        let reply = leader.topology.apply(&MetaCommand::Heal(command));
        assert!(!reply.unwrap().changed);
    }
}

#[test]
fn the_topology_names_the_epoch_of_a_restart() {
    let mut leader = Leader::new(place(&[1], &[]), DISKLESS);
    assert_eq!(*leader.topology.restart_epochs(), []);
    leader.lose(&[1]);
    leader.run(1_000).unwrap();
    assert_eq!(*leader.topology.restart_epochs(), [leader.topology.epoch]);
}

/// Regression: a write that the child had applied before the reset was applied again after it.
#[test]
fn the_child_of_a_split_in_progress_restarts_with_its_parent() {
    let mut leader = Leader::new(place(&[1], &[]), DISKLESS);
    let (parent, at) = (GROUP, crate::Slot(8192));
    leader.topology.splitting = Some(crate::slot::Split {
        parent: parent.only_shard(),
        at,
    });
    leader.lose(&[1]);
    leader.run(1_000).unwrap();
    assert_eq!(
        *leader.topology.restart_epochs(),
        [leader.topology.epoch; 2]
    );
}

// ---- the record of resets ----------------------------------------------------------------------------

fn date_resets(topology: &mut Topology, unix_ms: u64) -> bool {
    let command = MetaCommand::Heal(HealCommand::DateResets { unix_ms });
    topology.apply(&command).unwrap().changed
}

#[test]
fn resets_are_recorded_with_their_time_and_survive_a_restart_of_the_meta_group() {
    let mut leader = Leader::new(place(&[1], &[]), DISKLESS);
    let times = [1, 2].into_iter().chain((1..=7).map(|it| it * 100));
    for seconds in times {
        let voter = leader.topology.groups[0].members.voters[0];
        leader.lose(&[voter.0]);
        leader.run(1_000).unwrap();
        assert_eq!(leader.topology.resets().shards_undated, 1);
        assert!(date_resets(&mut leader.topology, seconds * 1_000));
        assert!(!date_resets(&mut leader.topology, 5), "a repeated command");
    }
    let reset = |unix_ms, shards| Reset { unix_ms, shards };
    let history = meta::restarted(&leader.topology, Epoch(1 << 23)).resets();
    assert_eq!((history.shards_total, history.latest.len()), (9, 8));
    assert_eq!(history.latest[..2], [reset(1_000, 2), reset(100_000, 1)]);
    leader.topology.record_reset_of_all(900_000);
    let latest = leader.topology.resets().latest;
    assert_eq!(
        (latest[0], latest[7]),
        (reset(100_000, 1), reset(900_000, 1))
    );
}

#[test]
fn a_forced_recovery_records_the_shards_that_it_empties_once_all_nodes_would() {
    for (semantics, shards) in [(8, 0), (9, 1)] {
        let mut topology = cluster(place(&[4], &[]));
        topology.semantics = semantics;
        let recovery = MetaCommand::Recover(Recovery {
            lost: ids(&[4]),
            restart_empty: vec![(GROUP, NodeId(1), ReplicaId(10))],
            ..Recovery::default()
        });
        topology.apply(&recovery).unwrap();
        assert!(topology.apply(&recovery).is_err());
        let expected = ResetHistory {
            shards_total: shards,
            shards_undated: shards,
            latest: Vec::new(),
        };
        assert_eq!(topology.resets(), expected);
    }
}

// ---- the lease ---------------------------------------------------------------------------------------

fn with_leases() -> Topology {
    let mut topology = cluster(place(&[1], &[]));
    let on = MetaCommand::Heal(HealCommand::SetLeases(true));
    topology.apply(&on).unwrap();
    topology
}

#[test]
fn a_lease_counts_from_its_request_and_only_with_the_topology_of_its_leader() {
    let mut topology = with_leases();
    let mut lease = NodeLease::at_start(&topology);
    lease.follow(&topology, at(0));
    assert!(!lease.holds(at(0)), "a node starts without one");
    lease.grant(topology.epoch.next(), at(1_000));
    lease.follow(&topology, at(2_000));
    assert!(!lease.holds(at(2_000)), "it may hold what was reset");
    topology.epoch = topology.epoch.next();
    lease.follow(&topology, at(3_000));
    assert!(lease.holds(at(6_999)) && !lease.holds(at(7_000)));
}

#[test]
fn turning_leases_on_leaves_no_gap_and_turning_them_off_ends_the_fence() {
    let without = cluster(place(&[1], &[]));
    let mut lease = NodeLease::at_start(&without);
    assert!(lease.holds(at(1_000_000)));
    lease.follow(&with_leases(), at(0));
    lease.follow(&with_leases(), at(5_000));
    assert!(lease.holds(at(5_999)) && !lease.holds(at(6_000)));
    lease.follow(&without, at(9_000));
    assert!(lease.holds(at(1_000_000)));
}

// ---- the meta group ----------------------------------------------------------------------------------

fn restarted_node() -> MetaStatus {
    MetaStatus {
        is_diskless: true,
        lost_up_to: ReplicaId(9),
        ..MetaStatus::default()
    }
}

fn running_node(id: u64) -> MetaStatus {
    MetaStatus {
        is_diskless: true,
        replica: Some(ReplicaId(id)),
        ..MetaStatus::default()
    }
}

/// The nodes that would be asked for promises.
fn asked(base: &Topology, answers: &[(u128, MetaStatus)], is_overdue: bool) -> Option<Vec<NodeId>> {
    let answers = answers.iter().map(|(id, it)| (NodeId(*id), it.clone()));
    match meta::decide(base, &answers.collect(), is_overdue) {
        MetaVerdict::Restart { nodes, .. } => Some(Vec::from_iter(nodes)),
        _ => None,
    }
}

#[test]
fn the_meta_group_restarts_only_with_most_of_its_voters_and_without_a_quorum() {
    let base = cluster(place(&[1], &[]));
    let lost = |id| (id, restarted_node());
    let runs = |id| (id, running_node(id as u64));
    assert_eq!(asked(&base, &[lost(1), lost(2)], false), Some(ids(&[1, 2])));
    assert_eq!(asked(&base, &[lost(1), lost(4), lost(5)], true), None);
    assert_eq!(asked(&base, &[lost(1), runs(2), runs(3)], true), None);
    assert_eq!(asked(&base, &[lost(1), runs(2)], false), None);
    assert_eq!(asked(&base, &[lost(1), runs(2)], true), Some(ids(&[1, 2])));
    let with_disk = MetaStatus {
        is_diskless: false,
        ..restarted_node()
    };
    assert_eq!(asked(&base, &[lost(1), (2, with_disk)], true), None);
    let led = MetaStatus {
        has_leader: true,
        ..running_node(4)
    };
    assert_eq!(asked(&base, &[lost(1), lost(2), (4, led)], true), None);
}

#[test]
fn a_membership_that_the_topology_has_not_recorded_yet_counts() {
    let recorded = cluster(place(&[1], &[]));
    let joint = Membership {
        epoch: Epoch(5),
        outgoing: [1, 2, 3].map(ReplicaId).into(),
        ..Membership::of_voters([3, 4, 5].map(ReplicaId))
    };
    let stored = meta::with_membership(&recorded, &joint);
    assert!(!meta::may_promise(
        &stored,
        Epoch::ZERO,
        &recorded,
        Epoch(1)
    ));
    let later = Topology {
        epoch: Epoch(101),
        ..recorded
    };
    let base = meta::newest(later, stored);
    assert_eq!((base.epoch, base.meta.changed), (Epoch(101), Epoch(5)));
    let lost = [1, 2, 4, 5].map(|id| (id, restarted_node()));
    assert_eq!(asked(&base, &lost[..2], true), None, "3, 4 and 5 may go on");
    assert_eq!(asked(&base, &lost, true), Some(ids(&[1, 2, 4, 5])));
}

#[test]
fn a_restarted_meta_group_keeps_users_and_gives_out_no_id_twice() {
    let base = cluster(place(&[1, 2, 3], &[]));
    let next = meta::restarted(&base, Epoch(1 << 23));
    assert_eq!(
        Topology::decode(&next.encode().unwrap()).as_ref(),
        Ok(&next)
    );
    assert_eq!((&next.users, &next.nodes), (&base.users, &base.nodes));
    assert!(meta::is_initial(&next) && !meta::is_initial(&base));
    assert_eq!(
        next.meta.replica_state(ReplicaId(3)),
        ReplicaIdState::Removed
    );
    assert_eq!(next.groups[0].members, base.groups[0].members);
    assert!(next.groups[0].next_replica > ReplicaId(1_000));
}

#[test]
fn messages_come_back_as_they_went_and_an_absurd_ballot_is_refused() {
    let promise = |ballot| HealRequest::Promise {
        ballot: Epoch(ballot),
        base: vec![1, 2],
    };
    for request in [HealRequest::CheckIn(CheckIn::default()), promise(1 << 23)] {
        let bytes = request.encode().unwrap();
        assert_eq!(HealRequest::decode(&bytes), Ok(request));
        assert!(HealRequest::decode(&bytes[..bytes.len() - 1]).is_err());
    }
    assert!(HealRequest::decode(&promise(u64::MAX).encode().unwrap()).is_err());
    let answer = HealAnswer::Survey(restarted_node());
    assert_eq!(HealAnswer::decode(&answer.encode().unwrap()), Ok(answer));
}

mod rolling_restarts;
mod schedules;

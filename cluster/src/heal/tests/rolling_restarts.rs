//! When a node has recovered from a restart, and when its groups can do without it.

use super::*;

#[test]
fn a_restarted_node_is_refilled_when_its_lost_voters_are_replaced() {
    let mut leader = Leader::new(place(&[1, 2, 3], &[]), DISKLESS);
    let lost = [(GROUP, ReplicaId(1)), (META_GROUP, ReplicaId(1))];
    let to_refill = |topology: &Topology, lost: &[_]| {
        Vec::from_iter(restart::groups_to_refill(topology, NodeId(1), lost))
    };
    assert_eq!(to_refill(&leader.topology, &[]), []);
    assert_eq!(to_refill(&leader.topology, &lost), [GROUP, META_GROUP]);
    leader.lose(&[1]);
    assert_eq!(to_refill(&leader.topology, &[]), [GROUP]);
    let replaced = place(&[2, 3, 4], &[1]);
    leader.topology.groups[0].members = replaced.members;
    leader.topology.groups[0].desired = replaced.desired;
    // As a learner it would still make the next node's change of durability fail its check.
    assert_eq!(to_refill(&leader.topology, &lost), [GROUP, META_GROUP]);
    leader.topology.groups[0].members.learners.clear();
    assert_eq!(to_refill(&leader.topology, &lost), [META_GROUP]);
}

#[test]
fn a_stop_is_delayed_only_if_that_saves_a_quorum() {
    let delays = |voters: &[u128], lost: &[u64], up: &[u128]| {
        let mut leader = Leader::new(place(voters, &[]), DISKLESS);
        leader.lose(lost);
        let is_up = |node| ids(up).contains(&node);
        restart::groups_that_delay_a_stop(&leader.topology, NodeId(2), is_up) == [GROUP]
    };
    assert!(delays(&[1, 2, 3], &[1], &[1, 3]));
    assert!(!delays(&[1, 2, 3], &[], &[1, 3]), "nothing is lost");
    assert!(!delays(&[1, 2, 3], &[1], &[3]), "no node is being refilled");
    assert!(!delays(&[1, 2, 3], &[1], &[1]), "there is no quorum anyway");
    assert!(
        !delays(&[1, 2, 3], &[2], &[1, 3]),
        "its own replica is lost"
    );
    assert!(!delays(&[1, 2, 3, 4, 5], &[1], &[1, 3, 4, 5]));
    assert!(delays(&[1, 2, 3, 4, 5], &[1], &[1, 3, 4]));
    assert!(!delays(&[2], &[], &[1, 3]), "waiting would not help");
}

#[test]
fn a_group_depends_on_its_only_voter_or_on_each_of_a_bare_majority() {
    let depends = |voters: &[u128], learners: &[u128], lost: &[u64]| {
        let mut leader = Leader::new(place(voters, learners), DISKLESS);
        leader.lose(lost);
        restart::groups_that_depend_on(&leader.topology, NodeId(2)) == [GROUP]
    };
    assert!(depends(&[2], &[1], &[]) && depends(&[1, 2, 3], &[], &[1]));
    assert!(!depends(&[1], &[2], &[1]) && !depends(&[1, 2, 3], &[], &[2]));
}

#[test]
fn a_replica_that_its_node_does_not_confirm_counts_as_lost() {
    let depends = |voters: &[u128], unconfirmed: &[u64]| {
        let leader = Leader::new(place(voters, &[]), DISKLESS);
        let is_lost = |_, id: ReplicaId, _| unconfirmed.contains(&id.get());
        let surveyed = restart::with_losses(&leader.topology, is_lost);
        restart::groups_that_depend_on(&surveyed, NodeId(2)).contains(&GROUP)
    };
    assert!(depends(&[1, 2, 3], &[2, 3]) && !depends(&[1, 2, 3], &[2]));
    assert!(depends(&[1, 2, 3, 4, 5], &[2, 3, 4]) && !depends(&[1, 2, 3, 4, 5], &[2, 3]));
}

/// Replica 4 had replaced 3 as a voter before that was recorded. Its node and then another one changed their durability, and the
/// shard restarted empty.
#[test]
fn a_learner_that_is_to_be_promoted_may_vote_already() {
    let mut moving = place(&[1, 2, 3], &[4]);
    moving.desired = DesiredPlacement::new(&ids(&[1, 2, 4]), &ids(&[]));
    let mut leader = Leader::new(moving, DISKLESS);
    let depends = |topology: &Topology| restart::groups_that_depend_on(topology, NodeId(2));
    assert_eq!(depends(&leader.topology), []);
    leader.lose(&[4]);
    assert_eq!(depends(&leader.topology), [GROUP]);
    let to_refill = restart::groups_to_refill(&leader.topology, NodeId(4), &[]);
    assert_eq!(Vec::from_iter(to_refill), [GROUP]);
}

/// The promotion of replica 4 was in the log of a partitioned leader, and was committed after the controller had chosen other nodes.
#[test]
fn a_learner_that_is_no_longer_desired_may_vote_too() {
    let mut moving = place(&[1, 2, 3], &[4]);
    moving.desired = DesiredPlacement::new(&ids(&[1, 2, 3]), &ids(&[]));
    let mut leader = Leader::new(moving, DISKLESS);
    let depends = |topology: &Topology| restart::groups_that_depend_on(topology, NodeId(4));
    assert_eq!(depends(&leader.topology), []);
    leader.lose(&[1]);
    assert_eq!(depends(&leader.topology), [GROUP]);
}

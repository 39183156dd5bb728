//! Who is elected among replicas that may have forgotten, and when nobody is.

use super::*;
use crate::control_codec::ControllerMessageError;
use crate::topology::PlacedReplica as Held;
use crate::types::GroupId;

/// Replica `n` is on node `n`; these vote.
fn place(voters: &[u64]) -> GroupPlacement {
    let ids: Vec<ReplicaId> = voters.iter().copied().map(ReplicaId).collect();
    let held = |id: &ReplicaId| Held {
        node: NodeId(id.0.into()),
        based_on: Epoch::ZERO,
        lost: false,
    };
    GroupPlacement {
        next_replica: ReplicaId(9),
        replicas: ids.iter().map(|id| (*id, held(id))).collect(),
        members: Members::new(&ids, &[]),
        changed: Epoch(2),
        ..GroupPlacement::default()
    }
}

fn replica_status(
    place: &GroupPlacement,
    id: u64,
    suspect: bool,
    last: (u64, u64),
) -> (NodeId, Option<ReplicaStatus>) {
    let status = ReplicaStatus {
        replica: ReplicaId(id),
        suspect,
        has_leader: false,
        term: Term(last.0 + 1),
        last: (Term(last.0), Index(last.1)),
        committed: Index(last.1 / 2),
        members: place.members.clone(),
        changed: place.changed,
    };
    (NodeId(id.into()), Some(status))
}

fn elected(verdict: &SuspectsVerdict) -> Option<u64> {
    match verdict {
        SuspectsVerdict::Elect(election) => Some(election.elected.0),
        _ => None,
    }
}

fn three(lasts: [(u64, u64); 3], suspect: [bool; 3]) -> (GroupPlacement, ReplicaStatuses) {
    let place = place(&[1, 2, 3]);
    let heard = (1..).zip(lasts).zip(suspect);
    let heard = heard.map(|((id, last), suspect)| replica_status(&place, id, suspect, last));
    let heard = heard.collect();
    (place, heard)
}

#[test]
fn the_most_advanced_is_elected_by_term_then_index_then_node() {
    for (lasts, expected) in [
        ([(3, 10), (3, 12), (2, 40)], 2),
        ([(3, 10), (2, 12), (4, 1)], 3),
        ([(3, 10), (3, 10), (3, 10)], 1),
        ([(1, 0), (3, 10), (3, 10)], 2),
    ] {
        let (place, heard) = three(lasts, [true; 3]);
        let verdict = decide(&place, &heard);
        assert_eq!(elected(&verdict), Some(expected), "{lasts:?}");
        let SuspectsVerdict::Elect(election) = verdict else {
            panic!("decided");
        };
        assert_eq!(election.others.len(), 2);
        assert!(!election.others.contains_key(&election.node));
    }
}

#[test]
fn all_go_on_from_a_term_that_nobody_can_have_reached() {
    let (place, mut heard) = three([(3, 10), (3, 12), (2, 40)], [true, true, false]);
    let third = heard.get_mut(&NodeId(3)).and_then(Option::as_mut).unwrap();
    third.term = Term(50);
    let SuspectsVerdict::Elect(election) = decide(&place, &heard) else {
        panic!("decided");
    };
    assert_eq!(election.term, Term(50 + TERMS_FORGOTTEN_MAX));
}

#[test]
fn a_sound_voter_counts_too_and_may_be_the_one() {
    let (place, heard) = three([(3, 10), (3, 12), (3, 14)], [true, true, false]);
    assert_eq!(elected(&decide(&place, &heard)), Some(3));
    let (place, heard) = three([(3, 10), (3, 15), (3, 14)], [true, true, false]);
    assert_eq!(elected(&decide(&place, &heard)), Some(2));
}

#[test]
fn where_the_sound_are_a_majority_or_somebody_leads_nothing_is_decided() {
    let (place, mut heard) = three([(3, 10), (3, 12), (3, 14)], [false, true, false]);
    assert_eq!(decide(&place, &heard), SuspectsVerdict::GoesOn);
    heard.remove(&NodeId(2));
    assert_eq!(
        decide(&place, &heard),
        SuspectsVerdict::GoesOn,
        "without the suspect too"
    );
    let (place, mut heard) = three([(3, 10), (3, 12), (3, 14)], [true, true, false]);
    heard
        .get_mut(&NodeId(3))
        .and_then(Option::as_mut)
        .unwrap()
        .has_leader = true;
    assert_eq!(decide(&place, &heard), SuspectsVerdict::GoesOn);
}

#[test]
fn as_long_as_anybody_has_not_answered_the_group_waits_for_its_node() {
    for absent in 1..=3u128 {
        let (place, mut heard) = three([(3, 10), (3, 12), (3, 14)], [true; 3]);
        heard.remove(&NodeId(absent));
        let waits = WaitReason::ForNodes([NodeId(absent)].into());
        assert_eq!(decide(&place, &heard), SuspectsVerdict::Waits(waits));
    }
}

#[test]
fn a_voter_that_is_gone_may_have_known_more_than_all_others() {
    let (mut place, mut heard) = three([(3, 10), (3, 12), (3, 14)], [true; 3]);
    heard.insert(NodeId(3), None);
    let waits = SuspectsVerdict::Waits(WaitReason::ForReplicas([ReplicaId(3)].into()));
    assert_eq!(decide(&place, &heard), waits);
    // Also where the cluster has given it up, and when its node claims to have it yet.
    let (_, heard) = three([(3, 10), (3, 12), (3, 14)], [true; 3]);
    place.replicas.get_mut(&ReplicaId(3)).unwrap().lost = true;
    assert_eq!(decide(&place, &heard), waits);
}

#[test]
fn the_newest_membership_that_anybody_knows_counts() {
    let (mut place, mut heard) = three([(3, 10), (3, 12), (3, 14)], [true; 3]);
    let newer = self::place(&[1, 2, 4]);
    let second = heard.get_mut(&NodeId(2)).and_then(Option::as_mut).unwrap();
    (second.members, second.changed) = (newer.members.clone(), Epoch(3));
    // Nobody knows where replica 4 is.
    let waits = WaitReason::ForReplicas([ReplicaId(4)].into());
    assert_eq!(decide(&place, &heard), SuspectsVerdict::Waits(waits));
    let fourth = newer.replicas[&ReplicaId(4)].clone();
    place.replicas.insert(ReplicaId(4), fourth);
    let waits = WaitReason::ForNodes([NodeId(4)].into());
    assert_eq!(decide(&place, &heard), SuspectsVerdict::Waits(waits));
    let (node, mut fourth) = replica_status(&newer, 4, true, (3, 13));
    fourth.as_mut().unwrap().changed = Epoch(3);
    heard.insert(node, fourth);
    // Replica 3 is no member any more, however much it knows.
    assert_eq!(elected(&decide(&place, &heard)), Some(4));
    // Two that disagree about the same step.
    let fourth = heard.get_mut(&node).and_then(Option::as_mut).unwrap();
    fourth.members = self::place(&[1, 3, 4]).members;
    assert_eq!(
        decide(&place, &heard),
        SuspectsVerdict::Waits(WaitReason::Unclear)
    );
}

#[test]
fn a_replica_that_was_given_out_and_never_began_is_asked_for_and_not_missed() {
    let (mut place, mut heard) = three([(3, 10), (3, 12), (3, 14)], [true; 3]);
    let fourth = self::place(&[4]).replicas[&ReplicaId(4)].clone();
    place.replicas.insert(ReplicaId(4), fourth);
    let waits = WaitReason::ForNodes([NodeId(4)].into());
    assert_eq!(decide(&place, &heard), SuspectsVerdict::Waits(waits));
    heard.insert(NodeId(4), None);
    assert_eq!(elected(&decide(&place, &heard)), Some(3));
}

#[test]
fn a_learner_that_knows_more_than_the_voters_is_left_to_the_operator() {
    let (mut place, _) = three([(1, 1); 3], [true; 3]);
    place.members = Members::new(&[ReplicaId(1), ReplicaId(2)], &[ReplicaId(3)]);
    let heard = |learner: (u64, u64)| -> ReplicaStatuses {
        let all = [(1, true, (3, 12)), (2, true, (3, 10)), (3, false, learner)];
        all.map(|(id, suspect, last)| replica_status(&place, id, suspect, last))
            .into()
    };
    let waits = WaitReason::BehindLearner(ReplicaId(3));
    assert_eq!(
        decide(&place, &heard((3, 13))),
        SuspectsVerdict::Waits(waits)
    );
    assert_eq!(elected(&decide(&place, &heard((3, 12)))), Some(1));
}

#[test]
fn in_a_joint_change_both_sides_must_have_sound_majorities_to_go_on() {
    let (mut place, mut heard) = three([(3, 10), (3, 12), (3, 14)], [false, false, true]);
    place.members.outgoing = vec![ReplicaId(3)];
    for status in heard.values_mut().flatten() {
        status.members = place.members.clone();
    }
    assert_eq!(elected(&decide(&place, &heard)), Some(3));
}

#[test]
fn nobody_is_believed_about_a_replica_of_another_node() {
    let (place, mut heard) = three([(3, 10), (3, 12), (3, 14)], [true; 3]);
    let third = heard.remove(&NodeId(3)).unwrap();
    heard.insert(NodeId(7), third);
    let waits = WaitReason::ForNodes([NodeId(3)].into());
    assert_eq!(decide(&place, &heard), SuspectsVerdict::Waits(waits));
}

#[test]
fn questions_and_answers_come_back_and_what_no_node_says_is_refused() {
    let (_, heard) = three([(3, 10), (3, 12), (3, 14)], [true; 3]);
    let status = heard.into_values().next().unwrap();
    let ask = Agree {
        group: GroupId(3),
        replica: ReplicaId(1),
        suspect: true,
        last: (Term(3), Index(9)),
        elected: ReplicaId(2),
        term: Term(1003),
    };
    let many = vec![GroupId(0); GROUPS_PER_REQUEST_MAX + 1];
    let high = Agree {
        term: Term(u64::MAX),
        ..ask.clone()
    };
    for request in [
        SuspectsRequest::Tell(vec![GroupId(1)]),
        SuspectsRequest::Agree(vec![ask]),
    ] {
        let bytes = request.encode().unwrap();
        assert_eq!(SuspectsRequest::decode(&bytes), Ok(request));
        assert!(SuspectsRequest::decode(&bytes[..bytes.len() - 1]).is_err());
    }
    for request in [
        SuspectsRequest::Tell(many.clone()),
        SuspectsRequest::Agree(vec![high]),
    ] {
        let refused = SuspectsRequest::decode(&request.encode().unwrap());
        assert!(matches!(refused, Err(ControllerMessageError::Unsound(_))));
    }
    let mut wrong = status.clone();
    wrong.as_mut().unwrap().term = Term(u64::MAX);
    let answers = [
        SuspectsAnswer::Statuses(vec![(GroupId(1), status), (GroupId(2), None)]),
        SuspectsAnswer::Agreed(vec![GroupId(4)]),
    ];
    for answer in answers {
        let bytes = answer.encode().unwrap();
        assert_eq!(SuspectsAnswer::decode(&bytes), Ok(answer));
    }
    let bad = [
        SuspectsAnswer::Statuses(vec![(GroupId(1), wrong)]),
        SuspectsAnswer::Agreed(many),
    ];
    for answer in bad {
        let refused = SuspectsAnswer::decode(&answer.encode().unwrap());
        assert!(matches!(refused, Err(ControllerMessageError::Unsound(_))));
    }
}

/// Regression: in a cluster of 28 nodes or more, the status of the meta group was refused as damaged.
#[test]
fn the_status_of_a_meta_group_with_many_learners_is_accepted() {
    for (learners, is_accepted) in [(40, true), (100, false)] {
        let mut place = place(&[1, 2, 3]);
        place.members.learners = (4..4 + learners).map(ReplicaId).collect();
        let (_, status) = replica_status(&place, 1, true, (1, 1));
        let answer = SuspectsAnswer::Statuses(vec![(crate::topology::META_GROUP, status)]);
        let decoded = SuspectsAnswer::decode(&answer.encode().unwrap());
        assert_eq!(decoded.ok(), is_accepted.then_some(answer));
    }
}

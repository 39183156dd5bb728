//! Replicas that are silent because their machine has too much to do.

use super::several::{answer, leader_with};
use super::*;
use crate::timers;

/// The most that a follower waits before it stands for election.
const ELECTION_TICKS_MAX: u64 = 30;

/// Replica 1 of three, which follows replica 2 and has heard of it at the start.
fn follower() -> (Replica, Outputs) {
    let mut replica = Replica::new(&config(1), voters(&[1, 2, 3])).unwrap();
    let mut outputs = Outputs::default();
    replica.step(answer(MessageType::MsgHeartbeat, 2), START);
    turn(&mut replica, &mut outputs);
    assert_eq!(replica.leader(), Some(ReplicaId(2)));
    (replica, outputs)
}

/// Runs a turn that applies nothing, and returns whether the replica has begun a campaign.
pub(super) fn asks_for_votes(replica: &mut Replica, outputs: &mut Outputs) -> bool {
    let mut sent = Vec::new();
    while replica.ready(outputs) {
        sent.append(&mut outputs.messages);
        replica.persisted(outputs);
        sent.append(&mut outputs.messages);
        outputs.committed.clear();
    }
    (sent.iter()).any(|it| it.msg_type == MessageType::MsgRequestPreVote)
}

/// How many ticks pass until a follower that hears nothing asks others for their votes. `is_there`: whether its leader's process is, at a tick.
fn stands_after(is_there: impl Fn(u64) -> bool) -> u64 {
    let (mut replica, mut outputs) = follower();
    for passed in 1..1_000 {
        if is_there(passed) {
            replica.note_busy(ReplicaId(2), ticks(passed));
        }
        replica.tick(ticks(passed));
        if asks_for_votes(&mut replica, &mut outputs) {
            return passed;
        }
    }
    panic!("it never stands for election");
}

#[test]
fn nobody_stands_against_a_leader_that_is_merely_busy_for_a_while() {
    assert!(stands_after(|_| false) <= ELECTION_TICKS_MAX);
    // It is heard to be there until its process ends.
    let ended = 40;
    let stood = stands_after(|passed| passed < ended);
    assert!(
        (ended..ended + ELECTION_TICKS_MAX).contains(&stood),
        "{stood}"
    );
    // It is there, and never says anything again.
    let stood = stands_after(|_| true);
    let wait_ticks = timers::us(timers::BUSY_MAX) / TICK_US;
    assert!(
        (wait_ticks..wait_ticks + 2 * ELECTION_TICKS_MAX).contains(&stood),
        "{stood}"
    );
}

#[test]
fn a_leader_whose_followers_are_merely_busy_stays_for_a_while() {
    let ends_after = |is_there: bool| {
        let (mut replica, mut outputs) = leader_with(&config(1));
        (1..1_000).find(|&passed| {
            if is_there {
                replica.note_busy(ReplicaId(2), ticks(passed));
            }
            replica.tick(ticks(passed));
            turn(&mut replica, &mut outputs);
            assert!(
                passed < 10 || !replica.can_read(ticks(passed)),
                "no lease comes of it"
            );
            !replica.is_leader()
        })
    };
    assert!(ends_after(false).unwrap() <= ELECTION_TICKS_MAX);
    let wait_ticks = timers::us(timers::BUSY_MAX) / TICK_US;
    let ended = ends_after(true).unwrap();
    assert!(
        (wait_ticks..wait_ticks + ELECTION_TICKS_MAX).contains(&ended),
        "{ended}"
    );
}

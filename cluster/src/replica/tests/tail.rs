//! How much of the log stays in memory, and for whom.

use super::several::{answer, leader_with};
use super::*;
use crate::replica::{LogAllowance, SnapshotRequest, WRITE_DELAY_US_MAX};

const TAIL: usize = 2_000;
const SMALL: usize = 500;
const LAG: usize = 4 * TAIL;
const LOG: usize = 20_000;
const ENTRY_BYTES: usize = 100;

fn small() -> Config {
    Config {
        tail_bytes_max: TAIL,
        absence_us: 0,
        tail_bytes_small: SMALL,
        log_bytes_max: LOG,
        ..config(1)
    }
}

fn acknowledge(replica: &mut Replica, from: u64, index: Index) {
    acknowledge_at(replica, from, index, START);
}

fn acknowledge_at(replica: &mut Replica, from: u64, index: Index, now: Monotonic) {
    let mut written = answer(MessageType::MsgAppendResponse, from);
    written.index = index.get();
    replica.step(written, now);
}

fn is_heard(replica: &mut Replica, from: u64) {
    replica.step(answer(MessageType::MsgHeartbeatResponse, from), START);
}

/// Writes entries that replica 2 acknowledges at once; gives the most bytes that the log had.
fn write(replica: &mut Replica, outputs: &mut Outputs, count: usize) -> usize {
    write_at(replica, outputs, count, START)
}

fn write_at(replica: &mut Replica, outputs: &mut Outputs, count: usize, now: Monotonic) -> usize {
    let mut most = 0;
    for _ in 0..count {
        replica.propose(vec![0; ENTRY_BYTES]).unwrap();
        turn(replica, outputs);
        acknowledge_at(replica, 2, replica.last_index(), now);
        turn(replica, outputs);
        assert_eq!(replica.applied_index(), replica.last_index());
        most = most.max(replica.log_bytes());
    }
    most
}

#[test]
fn a_follower_keeps_a_bounded_tail() {
    let mut settings = small();
    (settings.tail_bytes_max, settings.tail_bytes_small) = (20_000, 10_000);
    let state = Restored {
        membership: voters(&[1, 2, 3]).membership,
        ..restored(11..=1000, 1000, 1000)
    };
    let replica = Replica::new(&settings, state).unwrap();
    assert!(replica.log_bytes() <= 10_000 && replica.log_bytes() > 7_000);
    assert!(replica.first_index() > Index(11) && !replica.wants_snapshot());
}

/// Regression: each group kept a 16 MiB log tail even when no follower lagged. That took 1 GiB per node and caused CPU cache misses.
#[test]
fn while_nobody_is_behind_hardly_anything_is_kept() {
    let (mut replica, mut outputs) = leader_with(&small());
    let mut most = 0;
    for _ in 0..300 {
        most = most.max(write(&mut replica, &mut outputs, 1));
        let last = replica.last_index();
        acknowledge(&mut replica, 3, last);
        turn(&mut replica, &mut outputs);
    }
    assert!(most <= SMALL + 3 * ENTRY_BYTES, "{most}");
    assert!(replica.log_bytes() <= SMALL + ENTRY_BYTES);
}

#[test]
fn a_silent_follower_costs_no_memory_and_no_snapshot() {
    let (mut replica, mut outputs) = leader_with(&small());
    let most = write(&mut replica, &mut outputs, 1_000);
    assert!(most <= TAIL + 2 * ENTRY_BYTES, "{most}");
    assert!(!replica.wants_snapshot());
}

/// Regression: a node that restarted within seconds needed a snapshot of every group, 770 MB at once, because the log tail for an
/// unresponsive follower held only five seconds of writes.
#[test]
fn for_a_follower_that_may_soon_be_back_as_much_is_kept_as_for_one_that_is_behind() {
    const ABSENCE_US: u64 = 10_000_000;
    let mut settings = small();
    settings.absence_us = ABSENCE_US;
    let (mut replica, mut outputs) = leader_with(&settings);
    let last = replica.last_index();
    acknowledge(&mut replica, 3, last);
    let before = START.plus_us(ABSENCE_US - 1);
    let most = write_at(&mut replica, &mut outputs, 30, before);
    assert!(
        most > TAIL && replica.first_index() <= last.next(),
        "{most}"
    );

    let after = START.plus_us(ABSENCE_US);
    write_at(&mut replica, &mut outputs, 3, after);
    assert!(replica.log_bytes() <= TAIL + 2 * ENTRY_BYTES);
}

#[test]
fn who_is_known_to_need_a_snapshot_has_nothing_of_the_log_while_it_is_away() {
    let mut settings = small();
    settings.absence_us = 10_000_000;
    let (mut replica, mut outputs) = leader_with(&settings);
    let last = replica.last_index();
    acknowledge(&mut replica, 3, last);
    let soon = START.plus_us(settings.election_timeout_us());
    let most = write_at(&mut replica, &mut outputs, 300, soon);
    assert!(most > LAG / 2 && most <= LAG + 2 * ENTRY_BYTES, "{most}");
    assert!(replica.first_index() > last.next());
    assert!(replica.log_bytes() <= TAIL + 2 * ENTRY_BYTES);
}

#[test]
fn for_a_follower_that_is_behind_more_is_kept_and_not_without_bound() {
    let (mut replica, mut outputs) = leader_with(&small());
    acknowledge(&mut replica, 3, Index(1));
    let most = write(&mut replica, &mut outputs, 30);
    assert!(most > TAIL && replica.first_index() <= Index(2), "{most}");
    let most = write(&mut replica, &mut outputs, 1_000);
    assert!(most > LAG / 2 && most <= LAG + 2 * ENTRY_BYTES, "{most}");
}

#[test]
fn behind_a_snapshot_that_is_wanted_or_on_its_way_the_log_is_kept() {
    let (mut replica, mut outputs) = leader_with(&small());
    write(&mut replica, &mut outputs, 200);
    is_heard(&mut replica, 3);
    turn(&mut replica, &mut outputs);
    assert!(replica.wants_snapshot());
    let first = replica.first_index();
    let place = SnapshotPlace {
        index: replica.applied_index(),
        term: replica.term(),
        membership: replica.membership(),
    };
    write(&mut replica, &mut outputs, 70);
    assert_eq!(replica.first_index(), first);
    replica.snapshot_is_durable(place.clone());
    assert_eq!(replica.first_index(), place.index.next());
    assert!(replica.log_bytes() > TAIL && !replica.wants_snapshot());

    is_heard(&mut replica, 3);
    assert!(replica.ready(&mut outputs));
    let mut asked = outputs.snapshot_requests.clone();
    replica.persisted(&mut outputs);
    asked.append(&mut outputs.snapshot_requests);
    assert_eq!(asked.len(), 1);
    write(&mut replica, &mut outputs, 20);
    assert_eq!(replica.first_index(), place.index.next());

    replica.report_snapshot(ReplicaId(3), true);
    for _ in 0..2 {
        let last = replica.last_index();
        acknowledge(&mut replica, 3, last);
        write(&mut replica, &mut outputs, 1);
    }
    assert!(replica.log_bytes() <= TAIL + 2 * ENTRY_BYTES);
}

#[test]
fn writes_go_on_when_a_snapshot_takes_longer_than_the_log_can_wait() {
    let (mut replica, mut outputs) = leader_with(&small());
    write(&mut replica, &mut outputs, 200);
    is_heard(&mut replica, 3);
    turn(&mut replica, &mut outputs);
    let most = write(&mut replica, &mut outputs, 1_000);
    assert!(most > LAG && most <= LOG + 2 * ENTRY_BYTES, "{most}");
}

/// A newcomer's answer: it asks for a snapshot until it has one.
fn asks_for_snapshot(replica: &mut Replica, from: u64) {
    let mut asking = answer(MessageType::MsgAppendResponse, from);
    (asking.reject, asking.request_snapshot) = (true, 1);
    replica.step(asking, START);
}

/// How many snapshots are asked for in a turn.
fn snapshots_asked(replica: &mut Replica, outputs: &mut Outputs) -> usize {
    let mut asked = 0;
    while replica.ready(outputs) {
        asked += outputs.snapshot_requests.len();
        replica.persisted(outputs);
        asked += outputs.snapshot_requests.len();
    }
    asked
}

/// The newcomer's word that it has the snapshot came before the driver's report, as it does by links that are fast, and what it had
/// asked meanwhile made the leader send the whole snapshot once more.
#[test]
fn a_newcomer_gets_one_snapshot_however_often_it_asks_while_that_is_on_its_way() {
    let (mut replica, mut outputs) = leader_with(&config(1));
    write(&mut replica, &mut outputs, 5);
    let place = SnapshotPlace {
        index: replica.applied_index(),
        term: replica.term(),
        membership: replica.membership(),
    };
    replica.snapshot_is_durable(place.clone());
    asks_for_snapshot(&mut replica, 3);
    assert_eq!(snapshots_asked(&mut replica, &mut outputs), 1);
    asks_for_snapshot(&mut replica, 3);
    assert_eq!(snapshots_asked(&mut replica, &mut outputs), 0);
    acknowledge(&mut replica, 3, place.index);
    assert_eq!(snapshots_asked(&mut replica, &mut outputs), 0);
    replica.report_snapshot(ReplicaId(3), true);
    assert_eq!(snapshots_asked(&mut replica, &mut outputs), 0);

    // One that did not reach it is another matter.
    asks_for_snapshot(&mut replica, 3);
    assert_eq!(snapshots_asked(&mut replica, &mut outputs), 1);
    replica.report_snapshot(ReplicaId(3), false);
    asks_for_snapshot(&mut replica, 3);
    assert_eq!(snapshots_asked(&mut replica, &mut outputs), 1);
}

/// `raft` takes its mark of who was heard from everybody once in an election timeout. For the moment until the next answer a follower that was
/// taking a large snapshot in counted as silent, what it would need next was dropped, and it was sent another one, for ever.
#[test]
fn what_comes_behind_a_snapshot_is_kept_while_raft_counts_who_is_there() {
    let (mut replica, mut outputs) = leader_with(&small());
    write(&mut replica, &mut outputs, 5);
    let place = SnapshotPlace {
        index: replica.applied_index(),
        term: replica.term(),
        membership: replica.membership(),
    };
    replica.snapshot_is_durable(place.clone());
    asks_for_snapshot(&mut replica, 3);
    assert_eq!(snapshots_asked(&mut replica, &mut outputs), 1);
    let timing = small();
    let ticks = 2 * timing.election_timeout_us() / timing.tick_us;
    for tick in 1..=ticks {
        let now = START.plus_us(tick * timing.tick_us);
        replica.tick(now);
        turn(&mut replica, &mut outputs);
        write(&mut replica, &mut outputs, 2);
        assert!(replica.first_index() <= place.index.next(), "tick {tick}");
        for from in [2, 3] {
            replica.step(answer(MessageType::MsgHeartbeatResponse, from), now);
        }
    }
    assert!(replica.log_bytes() > TAIL);

    // It has come, and what was written meanwhile is more than followers that lag are given: this one is given all of it.
    replica.report_snapshot(ReplicaId(3), true);
    write(&mut replica, &mut outputs, 30);
    assert!(replica.first_index() <= place.index.next());
    acknowledge(&mut replica, 3, place.index);
    write(&mut replica, &mut outputs, 30);
    assert!(replica.log_bytes() > LAG && replica.first_index() <= place.index.next());
    for _ in 0..2 {
        let last = replica.last_index();
        acknowledge(&mut replica, 3, last);
        write(&mut replica, &mut outputs, 1);
    }
    assert!(replica.log_bytes() <= TAIL + 2 * ENTRY_BYTES);
}

const ALLOWANCE: LogAllowance = LogAllowance {
    in_sync: 300,
    lagging: 1_000,
    catching_up: 15_000,
    shards: 1,
};

#[test]
fn an_allowance_bounds_the_log_at_once_and_refuses_no_write() {
    let (mut replica, mut outputs) = leader_with(&small());
    acknowledge(&mut replica, 3, Index(1));
    assert!(write(&mut replica, &mut outputs, 30) > TAIL);
    replica.set_log_allowance(ALLOWANCE);
    assert!(replica.log_bytes() <= ALLOWANCE.lagging);
    assert!(write(&mut replica, &mut outputs, 300) <= ALLOWANCE.lagging);
    replica.propose(vec![0; 5 * ALLOWANCE.lagging]).unwrap();
    turn(&mut replica, &mut outputs);
    assert!(write(&mut replica, &mut outputs, 1) <= ALLOWANCE.lagging);
    assert_eq!(replica.write_delay_us(ENTRY_BYTES), 0);
    assert!(replica.take_appended_bytes() > 5 * ALLOWANCE.lagging + 330 * ENTRY_BYTES);
    assert_eq!(replica.take_appended_bytes(), 0);
}

#[test]
fn a_shared_group_keeps_the_tails_of_all_its_groups() {
    let (mut replica, mut outputs) = leader_with(&small());
    replica.set_log_allowance(LogAllowance {
        shards: 2,
        ..LogAllowance::UNLIMITED
    });
    acknowledge(&mut replica, 3, Index(1));
    let kept = write(&mut replica, &mut outputs, 300);
    assert!(LAG < kept && kept <= 2 * LAG + 2 * ENTRY_BYTES, "{kept}");
}

#[test]
fn a_log_that_is_full_for_a_follower_refuses_no_write() {
    let (mut replica, mut outputs) = leader_with(&small());
    replica.set_log_allowance(LogAllowance {
        shards: 64,
        ..LogAllowance::UNLIMITED
    });
    acknowledge(&mut replica, 3, Index(1));
    assert!((0..300).any(|_| write(&mut replica, &mut outputs, 1) > LOG - 2 * ENTRY_BYTES));
    for _ in 0..10 {
        replica.propose(vec![0; ENTRY_BYTES]).unwrap();
    }
    assert!(replica.log_bytes() < LOG + 2 * ENTRY_BYTES);
}

#[test]
fn a_shared_group_accepts_the_uncommitted_entries_of_all_its_groups() {
    for groups in [1, 3] {
        let (mut replica, _) = leader_with(&Config {
            uncommitted_bytes_max: 1 << 20,
            ..config(1)
        });
        replica.set_log_allowance(LogAllowance {
            shards: groups,
            ..LogAllowance::UNLIMITED
        });
        let accepted = (0..100).take_while(|_| replica.propose(vec![0; 1 << 18]).is_ok());
        assert_eq!(accepted.count(), 4 * groups);
    }
}

#[test]
fn without_an_allowance_for_a_tail_only_what_followers_lack_is_kept() {
    let (mut replica, mut outputs) = leader_with(&small());
    write(&mut replica, &mut outputs, 2);
    let had = replica.last_index();
    acknowledge(&mut replica, 3, had);
    write(&mut replica, &mut outputs, 2);
    let idle = LogAllowance {
        in_sync: 0,
        ..ALLOWANCE
    };
    replica.set_log_allowance(idle);
    assert_eq!(replica.first_index(), had.next());
    let last = replica.last_index();
    acknowledge(&mut replica, 3, last);
    replica.set_log_allowance(idle);
    assert_eq!(replica.log_bytes(), 0);
}

/// A leader with an allowance, and the request of a snapshot for replica 3 that the log has moved past while it waited.
fn leader_with_waiting_snapshot() -> (Replica, Outputs, SnapshotRequest) {
    let (mut replica, mut outputs) = leader_with(&small());
    replica.set_log_allowance(ALLOWANCE);
    write(&mut replica, &mut outputs, 5);
    let place = SnapshotPlace {
        index: replica.applied_index(),
        term: replica.term(),
        membership: replica.membership(),
    };
    replica.snapshot_is_durable(place.clone());
    asks_for_snapshot(&mut replica, 3);
    assert_eq!(snapshots_asked(&mut replica, &mut outputs), 1);
    assert!(write(&mut replica, &mut outputs, 50) <= ALLOWANCE.lagging);
    let (to, term) = (ReplicaId(3), replica.term());
    (replica, outputs, SnapshotRequest { to, term, place })
}

#[test]
fn a_transfer_starts_with_a_snapshot_that_the_log_continues() {
    let (mut replica, mut outputs, request) = leader_with_waiting_snapshot();
    let at_least = replica.begin_snapshot_transfer(&request);
    assert!(at_least > request.place.index && at_least.next() == replica.first_index());
    assert!(write(&mut replica, &mut outputs, 70) > LAG);

    // The follower's acknowledgement comes before the driver's report, and a tick between them.
    acknowledge(&mut replica, 3, at_least);
    write(&mut replica, &mut outputs, 1);
    replica.tick(START.plus_us(small().tick_us));
    write(&mut replica, &mut outputs, 1);
    assert_eq!(replica.first_index(), at_least.next());

    replica.report_snapshot(ReplicaId(3), true);
    let last = replica.last_index();
    acknowledge(&mut replica, 3, last);
    assert!(write(&mut replica, &mut outputs, 1) <= ALLOWANCE.lagging);
    assert!(!replica.serves_catch_up());
}

#[test]
fn writes_slow_down_before_they_outrun_a_snapshot_unless_its_receiver_is_silent() {
    let (mut replica, mut outputs, request) = leader_with_waiting_snapshot();
    replica.begin_snapshot_transfer(&request);
    let mut delays = Vec::new();
    for _ in 0..200 {
        assert!(write(&mut replica, &mut outputs, 1) <= ALLOWANCE.catching_up);
        delays.push(replica.write_delay_us(ENTRY_BYTES));
    }
    assert!(delays.is_sorted() && delays[30] == 0 && delays[60] > 0);
    assert_eq!(delays.last(), Some(&WRITE_DELAY_US_MAX));

    let later = START.plus_us(small().election_timeout_us());
    write_at(&mut replica, &mut outputs, 1, later);
    assert_eq!(replica.write_delay_us(ENTRY_BYTES), 0);
}

/// Regression: the follower waited until further writes had made the leader's log as long as its own.
#[test]
fn a_follower_with_a_longer_log_gets_the_snapshot_that_it_asks_for() {
    let (mut replica, mut outputs) = leader_with(&small());
    write(&mut replica, &mut outputs, 5);
    let place = SnapshotPlace {
        index: replica.last_index(),
        term: replica.term(),
        membership: replica.membership().clone(),
    };
    replica.snapshot_is_durable(place);
    let mut asking = answer(MessageType::MsgAppendResponse, 3);
    (asking.reject, asking.request_snapshot) = (true, replica.last_index().get() + 10);
    replica.step(asking, START);
    assert_eq!(snapshots_asked(&mut replica, &mut outputs), 1);
}

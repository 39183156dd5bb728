//! Groups whose followers hold read leases. `SimGroup` checks invariant 13 after every step.

use super::sim_group::{SimGroup, TICK_US};
use super::SECOND_US;

/// A lease, and the tick that notices its end.
const LEASE_US_MAX: u64 = 11 * TICK_US;

/// A group of three, its leader, and its followers, which both hold a lease.
fn with_readers(seed: u64) -> (SimGroup, u64, [u64; 2]) {
    let mut group = SimGroup::new(seed, &[1, 2, 3]);
    group.has_readers = true;
    let leader = group.wait_for_leader(3 * SECOND_US);
    let followers = [1, 2].map(|step| (leader + step - 1) % 3 + 1);
    group.wait_until("read leases", 3 * SECOND_US, |group| {
        followers.iter().all(|id| group.has_read_lease(*id))
    });
    (group, leader, followers)
}

fn commit_us(group: &mut SimGroup, leader: u64) -> u64 {
    let (began, proposal) = (group.time_us(), group.propose(leader));
    group.wait_until("commit", 5 * SECOND_US, |it| it.is_acknowledged(proposal));
    group.time_us() - began
}

/// The network delays some messages for long, so single runs say little.
fn median(run: impl Fn(u64) -> u64) -> u64 {
    let mut results: Vec<u64> = (0..21).map(run).collect();
    results.sort_unstable();
    results[results.len() / 2]
}

#[test]
#[ignore = "slow"]
fn a_holder_has_every_applied_entry_through_faults_transfers_and_changes() {
    for seed in 0..18 {
        let mut group = SimGroup::new(5000 + seed, &[1, 2, 3]);
        group.has_readers = true;
        group.lose(seed % 3 * 10);
        let mut newest = 3;
        group.chaos(40 * SECOND_US, |group, draw| {
            for id in group.leaders() {
                match draw % 60 {
                    0 | 1 => group.transfer(id, 1 + draw / 60 % newest),
                    2 if seed % 2 == 0 => newest = group.wander(id, draw / 60, newest),
                    _ => {}
                }
            }
        });
        group.heal();
        group.lose(0);
        group.settle();
        assert!(group.leased_reads > 500, "seed {seed}");
    }
}

#[test]
fn a_holder_that_is_cut_off_delays_writes_for_one_lease_at_most() {
    let delay_us = median(|seed| {
        let (mut group, leader, [holder, _]) = with_readers(seed);
        group.isolate(holder);
        let delay_us = commit_us(&mut group, leader);
        assert!(!group.has_read_lease(holder), "seed {seed}");
        delay_us
    });
    assert!(
        (4 * TICK_US..=LEASE_US_MAX).contains(&delay_us),
        "{delay_us}"
    );
}

#[test]
fn a_holder_that_gets_no_entries_cannot_renew_its_lease_for_ever() {
    let delay_us = median(|seed| {
        let (mut group, leader, [holder, _]) = with_readers(seed);
        group.deaf = holder;
        commit_us(&mut group, leader)
    });
    assert!(delay_us <= 6 * TICK_US, "{delay_us}");
}

#[test]
fn a_slow_holder_loses_its_lease_and_gets_one_again_later() {
    let delay_us = median(|seed| {
        let (mut group, leader, [holder, _]) = with_readers(seed);
        group.slow = (holder, 60_000);
        (0..20).for_each(|_| _ = commit_us(&mut group, leader));
        let delay_us = commit_us(&mut group, leader);
        group.slow = (0, 0);
        group.wait_until("a new lease", 10 * SECOND_US, |it| {
            it.has_read_lease(holder)
        });
        delay_us
    });
    assert!(delay_us <= 20_000, "{delay_us}");
}

#[test]
fn a_transfer_revokes_the_leases_instead_of_waiting_for_their_end() {
    let took_us = median(|seed| {
        let (mut group, leader, [next, other]) = with_readers(seed);
        let began = group.time_us();
        group.transfer(leader, next);
        while group.leaders() != [next] && group.time_us() < began + SECOND_US {
            group.step();
        }
        let is_elected = group.leaders() == [next];
        assert!(!is_elected || !group.has_read_lease(other), "seed {seed}");
        group.time_us() - began
    });
    assert!(took_us <= TICK_US, "{took_us}");
}

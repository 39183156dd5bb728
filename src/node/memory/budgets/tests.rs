//! Budgets follow `maxmemory`, and their shares add up.

use proptest::prelude::*;
use ringfort_cluster::Index;

use super::log_shares::{fair_shares, LogActivity};
use super::*;
use crate::state::budgets::OverheadGauges;

const MIB: u64 = 1 << 20;

#[test]
fn budgets_scale_with_maxmemory_and_are_per_node() {
    let (small, large) = (MemoryBudgets::of(16 * MIB), MemoryBudgets::of(1600 * MIB));
    assert_eq!((small.log, large.log), (5 * MIB, 104 * MIB));
    assert_eq!(large.per_worker(4).log, 26 * MIB);
    assert_eq!(MemoryBudgets::of(0).per_worker(4).log, u64::MAX);
    let gauges = OverheadGauges::new(2);
    assert_eq!(gauges.report(16 * MIB).replies.budget, 5 * MIB);
    assert!(gauges.report(0).named().iter().all(|it| it.1.budget == 0));
}

#[test]
fn a_busy_group_gets_what_idle_ones_do_not_need() {
    assert_eq!(fair_shares(100, &[10, 0, 500, 10]), [10, 0, 80, 10]);
    assert_eq!(fair_shares(100, &[90, 20, 500]), [40, 20, 40]);
    assert_eq!(fair_shares(100, &[5, 0, 45]), [10, 0, 90]);
    assert_eq!(fair_shares(100, &[0, 0]), [0, 0]);
}

/// A group whose entries were larger than its allowance never held any, so it never got more.
#[test]
fn recent_writes_are_a_demand_until_the_group_is_idle() {
    let mut activity = LogActivity::default();
    activity.note(Index(1), 300_000);
    assert!(activity.demand(0) >= 300_000 && !activity.is_idle());
    (0..200).for_each(|_| activity.note(Index(1), 0));
    assert!(activity.is_idle());
    assert_eq!((activity.demand(0), activity.demand(50)), (0, 100));
}

proptest! {
    #[test]
    fn shares_never_exceed_the_budget(budget in 0..1usize << 30, demands in prop::collection::vec(0..1usize << 26, 0..80)) {
        let shares = fair_shares(budget, &demands);
        prop_assert!(shares.iter().sum::<usize>() <= budget);
        for (share, demand) in shares.iter().zip(&demands) {
            prop_assert!(*share >= (budget / demands.len()).min(*demand));
        }
    }
}

#[test]
fn snapshots_wait_for_room_but_one_of_any_size_is_admitted() {
    let (gauge, maxmemory) = (OverheadGauges::new(1), 32 * MIB);
    let huge = gauge
        .admit_sending(100 * MIB, maxmemory)
        .expect("it is alone");
    assert!(gauge.admit_sending(1, maxmemory).is_none());
    assert!(gauge.admit_sending(100 * MIB, 0).is_some());
    drop(huge);
    let small = [(); 5].map(|()| gauge.admit_sending(MIB, maxmemory));
    assert_eq!(small.iter().flatten().count(), 4);
    drop(small);
    assert_eq!(gauge.snapshots_sent.bytes(), 0);
}

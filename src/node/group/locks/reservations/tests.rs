//! Transactions that reserve and wait at several lock tables, with their steps in any order.

use ringfort_cluster::{timers, GroupId};
use ringfort_commands::steps::{LockMode, Ticket, LOST};
use ringfort_protocol::OwnedArgs;
use ringfort_store::Rng;

use super::*;
use crate::request::target::{ReplyTo, Waiter};

const NOW: Monotonic = Monotonic(0);
const LOCKED_US: u64 = 5_000_000;
const REMOTE: ReplyTo = ReplyTo {
    waiter: Waiter::Remote {
        caller: 0,
        round: 0,
        request: 0,
        session: 0,
        report_from: crate::metrics::slowlog::ReportFrom::NEVER,
        is_one_group: false,
        follows: false,
    },
    ..ReplyTo::NOBODY
};

fn id(number: usize) -> TransactionId {
    TransactionId([number as u8; 16])
}

/// Reserves a place, or uses it if there is a ticket.
fn step(locks: &mut Locks, number: usize, key: &str, ticket: Option<Ticket>) -> Admission {
    let mode = ticket.map_or(LockMode::Reserve, LockMode::Queue).encode();
    let args = OwnedArgs::new([&b"RF.LOCK"[..], &id(number).0, &mode, b"0", key.as_bytes()]);
    let call = Invocation::internal(args.as_args(), 0);
    let copy = Forwarded::new(&call, GroupId(0), REMOTE);
    match ticket {
        Some(ticket) => locks.use_reservation(&call, id(number), ticket, NOW, copy),
        None => locks.reserve(&call, id(number), NOW, copy),
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Progress {
    New,
    Reserved,
    Queued,
    Released,
}

/// A transaction's key in one group.
struct Part {
    group: usize,
    key: &'static str,
    progress: Progress,
}

#[test]
fn every_transaction_gets_its_locks_whatever_the_order_of_the_steps() {
    const GROUPS: usize = 4;
    const TRANSACTIONS: usize = 8;
    for seed in 0..100 {
        let mut rng = Rng::new(seed);
        let mut below = |bound: usize| (rng.next_u64() % bound as u64) as usize;
        let mut tables = [(); GROUPS].map(|()| Locks::default());
        let mut tickets = [Ticket::NONE; TRANSACTIONS];
        let mut all = [(); TRANSACTIONS].map(|()| {
            let skipped = [below(GROUPS), below(GROUPS)];
            let part = |group| Part {
                group,
                key: ["a", "a", "b"][below(3)],
                progress: Progress::New,
            };
            Vec::from_iter((0..GROUPS).filter(|it| !skipped.contains(it)).map(part))
        });
        loop {
            let is_possible = |&(number, at): &(usize, usize)| {
                let mut parts = all[number].iter();
                match all[number][at].progress {
                    Progress::New => true,
                    Progress::Reserved => parts.all(|it| it.progress != Progress::New),
                    Progress::Queued => parts.all(|it| {
                        it.progress == Progress::Released || tables[it.group].holds(id(number))
                    }),
                    Progress::Released => false,
                }
            };
            let steps = (0..TRANSACTIONS).flat_map(|it| (0..all[it].len()).map(move |at| (it, at)));
            let possible = Vec::from_iter(steps.filter(is_possible));
            if possible.is_empty() {
                break;
            }
            let (number, at) = possible[below(possible.len())];
            let part = &mut all[number][at];
            let locks = &mut tables[part.group];
            part.progress = match part.progress {
                Progress::New => {
                    assert_eq!(step(locks, number, part.key, None), Admission::GoesOn);
                    tickets[number] = tickets[number].max(locks.ticket_of(id(number)).unwrap());
                    Progress::Reserved
                }
                Progress::Reserved => {
                    let admission = step(locks, number, part.key, Some(tickets[number]));
                    assert_eq!(admission, Admission::Waits);
                    Progress::Queued
                }
                _ => {
                    assert!(locks.release(id(number)));
                    Progress::Released
                }
            };
            locks.take_ready(NOW);
            let held = Vec::from_iter(locks.holds.values().map(|it| &it.keys));
            assert!(held.len() < 2 || held.len() == 2 && held[0] != held[1]);
            // A table without locks is dropped, together with its last ticket.
            if locks.is_empty() {
                *locks = Locks::default();
            }
        }
        assert!(tables.iter().all(Locks::is_empty), "seed {seed}: deadlock");
    }
}

#[test]
fn an_abandoned_reservation_expires_without_a_second_reply() {
    let mut locks = Locks::default();
    (1..=2).for_each(|number| _ = step(&mut locks, number, "key", None));
    step(&mut locks, 2, "key", Some(Ticket(2)));
    assert!(locks.take_ready(NOW).is_empty());
    locks.expire(NOW.plus_us(LOCKED_US + 1), LOCKED_US, |_, _| true);
    assert_eq!(locks.take_ready(NOW).len(), 1);
    let late = step(&mut locks, 1, "key", Some(Ticket(9)));
    assert_eq!(late, Admission::Refused(LOST));
    step(&mut locks, 3, "key", None);
    assert!(locks.step_down(false).is_empty() && locks.is_empty());
}

/// Regression: once a queue took five seconds, its transactions lost their other locks and started over, again and again.
#[test]
fn a_lock_outlasts_the_wait_at_another_group() {
    let mut locks = Locks::default();
    step(&mut locks, 1, "key", None);
    step(&mut locks, 1, "key", Some(Ticket(1)));
    locks.take_ready(NOW);
    for (after_us, is_held) in [
        (timers::us(timers::LOCK_WAIT), true),
        (timers::us(timers::LOCK_WAIT) + 2 * LOCKED_US, false),
    ] {
        locks.expire(NOW.plus_us(after_us), LOCKED_US, |_, _| true);
        assert_eq!(locks.holds(id(1)), is_held);
    }
}

//! The lock table, without a group.

use super::*;
use ringfort_cluster::GroupId;
use ringfort_protocol::OwnedArgs;

const NOW: Monotonic = Monotonic(0);

/// Requests the lock of a key, and returns whether it was granted.
fn lock(locks: &mut Locks, id: TransactionId) -> bool {
    let args = OwnedArgs::new([&b"RF.LOCK"[..], &id.0, b"QUEUE0", b"0", b"key"]);
    let invocation = Invocation::internal(args.as_args(), 0);
    let target = ReplyTo::NOBODY;
    locks.try_lock(&invocation, id, &target, NOW)
        || locks.admit(&invocation, NOW, || {
            Forwarded::new(&invocation, GroupId(0), target)
        }) == Admission::GoesOn
}

/// Regression: a script waited for a lock on another key, and all later commands waited for it.
#[test]
fn a_script_waits_only_for_the_keys_that_it_can_touch() {
    for (argument, key, admission) in [
        ("KEYS[1]", "other", Admission::GoesOn),
        ("KEYS[1]", "key", Admission::Waits),
        ("ARGV[1]", "other", Admission::Waits),
    ] {
        let mut locks = Locks::default();
        assert!(lock(&mut locks, TransactionId([1; 16])));
        let script = format!("return redis.call('INCR', {argument})");
        let args = OwnedArgs::new(["EVAL", &script, "1", key]);
        let call = Invocation::internal(args.as_args(), 0);
        let copy = || Forwarded::new(&call, GroupId(0), ReplyTo::NOBODY);
        assert_eq!(locks.admit(&call, NOW, copy), admission, "{script} {key}");
    }
}

#[test]
fn more_keys_can_be_added_to_held_locks() {
    let [id, other] = [1, 2].map(|number| TransactionId([number; 16]));
    let mut locks = Locks::default();
    let lock_more = |locks: &mut Locks, id: TransactionId, key: &str| {
        let args = OwnedArgs::new([&b"RF.LOCK"[..], &id.0, b"MORE", b"0", key.as_bytes()]);
        let invocation = Invocation::internal(args.as_args(), 0);
        locks.lock_more(&invocation, id)
    };
    assert!(!lock_more(&mut locks, id, "more"), "it has none");
    assert!(lock(&mut locks, id) && lock_more(&mut locks, id, "more"));
    locks.hold(other, Hold::new(&ReplyTo::NOBODY, Some(vec![1]), NOW));
    assert!(!lock_more(&mut locks, other, "more"));
    assert!(locks.release(id) && lock_more(&mut locks, other, "more"));
    assert!(locks.release(other) && locks.is_empty() && locks.claims.keys.is_empty());
}

/// Regression: a command on large values lost its locks after five seconds, and finally gave
/// up.
#[test]
fn locks_of_a_running_local_command_do_not_expire() {
    let [id, other] = [1, 2].map(|number| TransactionId([number; 16]));
    let mut locks = Locks::default();
    assert!(lock(&mut locks, id) && !lock(&mut locks, other));
    let later = NOW.plus_us(60_000_000);
    locks.expire(later, 5_000_000, |_, _| true);
    assert!(locks.holds(id) && locks.take_overdue(later, 10_000_000).is_empty());
    assert!(locks.release(id));
    assert_eq!(locks.take_ready(later).len(), 1);
}

/// Regression: a script of 8 s on keys of two other nodes lost its locks after 5 s, and was run again and again.
#[test]
fn locks_of_a_remote_coordinator_last_while_it_renews_them() {
    let [id, other] = [1, 2].map(|number| TransactionId([number; 16]));
    let mut locks = Locks::default();
    assert!(lock(&mut locks, id) && !lock(&mut locks, other));
    locks.holds.get_mut(&id).unwrap().may_be_abandoned = true;
    let at = |second: u64| NOW.plus_us(second * 1_000_000);
    for second in (2..60).step_by(2) {
        locks.expire(at(second), 5_000_000, |_, _| true);
        locks.renew(id, true, at(second));
        assert!(locks.holds(id) && locks.take_overdue(at(second), 10_000_000).is_empty());
    }
    locks.expire(at(64), 5_000_000, |_, _| true);
    assert!(!locks.holds(id));
}

/// Regression: an EXEC of 300 MB was prepared for a second, so a participant queried its
/// outcome and aborted it.
#[test]
fn outcome_query_does_not_abort_a_running_transaction() {
    let id = TransactionId([1; 16]);
    let of = |caller| ReplyTo {
        waiter: Waiter::Remote {
            caller,
            round: 0,
            request: 0,
            session: 0,
            report_from: Default::default(),
            is_one_group: false,
            follows: false,
        },
        ..ReplyTo::NOBODY
    };
    for owner in [ReplyTo::NOBODY, of(3)] {
        let mut locks = Locks::default();
        locks.hold(id, Hold::new(&owner, Some(vec![1]), NOW));
        for other in [ReplyTo::NOBODY, of(4)] {
            let is_other = caller_of(&other) != caller_of(&owner) || caller_of(&owner).is_none();
            assert!(!is_other || !locks.revoke(id, caller_of(&other)) && locks.holds(id));
        }
        // Once it is bound, the log determines the outcome.
        assert!(locks.bind(id) && locks.revoke(id, Some((0, 4))) && locks.holds(id));
    }
    let mut locks = Locks::default();
    locks.hold(id, Hold::new(&of(3), Some(vec![1]), NOW));
    assert!(locks.revoke(id, Some((0, 3))) && !locks.holds(id));
    assert!(locks.revoke(id, None), "nothing is known of it");
}

/// Regression: a pipelined RPUSH passed the SET before it, which waited for a lock. After a
/// change of leader, a consumer of the list read the key before the SET had arrived again.
#[test]
fn a_command_does_not_overtake_a_waiting_write_of_its_connection() {
    let admit = |locks: &mut Locks, conn, line: &str| {
        let args = OwnedArgs::new(line.split(' '));
        let call = Invocation::internal(args.as_args(), 0);
        let (uses, seq) = (0, crate::request::target::Seq(0));
        let target = ReplyTo {
            waiter: Waiter::Client {
                conn,
                uses,
                seq,
                is_one_group: false,
                follows: true,
            },
            ..ReplyTo::NOBODY
        };
        locks.admit(&call, NOW, || Forwarded::new(&call, GroupId(0), target))
    };
    let [id, other] = [1, 2].map(|number| TransactionId([number; 16]));
    let mut locks = Locks::default();
    assert!(lock(&mut locks, id));
    assert_eq!(admit(&mut locks, 1, "SET key 1"), Admission::Waits);
    assert_eq!(admit(&mut locks, 1, "GET plain"), Admission::Waits);
    assert_eq!(admit(&mut locks, 2, "RPUSH queue 1"), Admission::GoesOn);
    assert_eq!(admit(&mut locks, 1, "RPUSH queue 1"), Admission::Waits);
    locks.hold(other, Hold::new(&ReplyTo::NOBODY, Some(vec![1]), NOW));
    assert!(locks.release(other) && locks.take_ready(NOW).is_empty());
    assert!(locks.release(id));
    let ready = locks.take_ready(NOW);
    let names: Vec<&str> = ready.iter().map(|it| it.command.command.name).collect();
    assert_eq!(names, ["SET", "GET", "RPUSH"]);
}

/// Regression: the lock was granted to an aborted transaction, which kept it for five seconds.
#[test]
fn withdrawn_transaction_leaves_the_queue() {
    let [first, second, third] = [1, 2, 3].map(|number| TransactionId([number; 16]));
    let mut locks = Locks::default();
    assert!(lock(&mut locks, first));
    assert!(!lock(&mut locks, second) && !lock(&mut locks, third));
    assert_eq!(locks.withdraw(second).len(), 1, "its step needs a reply");
    assert!(locks.release(first));
    assert_eq!(locks.take_ready(NOW).len(), 1);
    assert!(locks.holds(third) && !locks.holds(second));
    assert!(locks.release(third) && locks.is_empty());
}

//! Transactions on a real worker. `model` covers the order of their steps.

use crate::request::line::CommandLine;
use ringfort_cluster::{GroupId, Monotonic};
use ringfort_commands::steps::LOST;

use crate::context::Dispatcher;
use crate::group::locks::Admission;
use crate::group::GroupReplica;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::testing::{key_in, Alone, FakeClient};
use crate::Worker;
use ringfort_protocol::OwnedArgs;
use ringfort_store::{TransactionId, TxnRecord};

/// Regression: a multi-group script published its messages again with each retry.
#[test]
fn script_publishes_once_despite_retries() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let mut listener = FakeClient::of(worker);
    listener.send(worker, &["SUBSCRIBE", "news"]);
    listener.heard(worker);
    let mut caller = FakeClient::of(worker);
    let script = "redis.call('publish', 'news', 'moved') redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";
    let keys = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    caller.send(worker, &["EVAL", script, "2", &keys[0], &keys[1]]);
    // The script runs when both groups have answered.
    while worker
        .transactions
        .running
        .values()
        .all(|it| it.coordinator.messages.is_empty())
    {
        worker.flush();
    }
    assert_eq!(listener.heard(worker), "", "nothing is committed");
    // The decider loses its locks, as after a failover.
    worker.cx.groups[0].locks = None;
    let mut answer = String::new();
    for _ in 0..50 {
        worker.flush();
        answer += &caller.heard(worker);
    }
    assert_eq!(answer, ":1 ", "it took place once");
    let message = "*3 $7 message $4 news $5 moved ";
    assert_eq!(listener.heard(worker), message);
    assert!(worker.transactions.running.is_empty());
}

/// Regression: bound locks whose effects never arrived expired only once the group was idle.
#[test]
fn unused_locks_expire_under_steady_load() {
    const SECOND: u64 = 1_000_000;
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let id = TransactionId([7; 16]);
    let args = OwnedArgs::new([&b"RF.LOCK"[..], &id.0, b"TRY", b"-", b"held"]);
    let invocation = Invocation::internal(args.as_args(), 0);
    let began = Monotonic(SECOND);
    let locks = alone.worker.cx.groups[0].locks_mut();
    assert!(locks.try_lock(&invocation, id, &ReplyTo::NOBODY, began) && locks.bind(id));
    let mut looks = 0;
    while !is_free(&alone) {
        looks += 1;
        assert!(looks < 10, "the lock stays");
        alone.write(0, 0..1, "x");
        let now = began.plus_us((5 + looks) * SECOND);
        alone.worker.cx.groups[0].expire_locks(now);
        alone.worker.flush();
    }
    assert!(looks > 1, "what was bound might have been on its way");
}

/// Regression: the locks of a local coordinator never expired, although a step that waits for the
/// leader's lease can time out.
#[test]
fn locks_of_a_local_coordinator_expire_only_after_a_step_was_held() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let id = TransactionId([7; 16]);
    let step = |args| Forwarded {
        group: GroupId(0),
        database: 0,
        target: ReplyTo::NOBODY,
        line: CommandLine::of(args).into(),
    };
    let lock = OwnedArgs::new([&b"RF.LOCK"[..], &id.0, b"TRY", b"-", b"held"]);
    alone.worker.run_forwarded(&step(lock));
    alone.worker.flush();
    let later = alone.worker.cx.monotonic().plus_us(60_000_000);
    alone.worker.cx.groups[0].expire_locks(later);
    assert!(!is_free(&alone));

    alone.worker.cx.groups[0].standing.leads = false;
    let release = OwnedArgs::new([&b"RF.RELEASE"[..], &id.0]);
    alone.worker.run_forwarded(&step(release));
    assert!(!is_free(&alone));
    alone.worker.cx.groups[0].expire_locks(later);
    assert!(is_free(&alone));
}

/// Regression: a leader whose node lease had expired returned an RF.COMMIT unproposed, and told a
/// participant that the transaction was aborted. It then accepted the RF.COMMIT again, and half of
/// an acknowledged MSET was lost.
#[test]
fn a_commit_that_was_not_proposed_is_not_admitted_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let (id, now) = (TransactionId([7; 16]), Monotonic(0));
    let admit = |group: &mut GroupReplica, name: &str, rest: &[&[u8]]| {
        let args = OwnedArgs::new([&[name.as_bytes(), &id.0][..], rest].concat());
        let step = Invocation::internal(args.as_args(), 0);
        group.admit(&step, ReplyTo::NOBODY, now)
    };
    let group = &mut alone.worker.cx.groups[0];
    assert_eq!(
        admit(group, "RF.LOCK", &[b"TRY", b"-", b"held"]),
        Admission::GoesOn
    );
    assert_eq!(admit(group, "RF.COMMIT", &[b""]), Admission::GoesOn);
    assert!(group.on_leader_change(false, true, now).is_empty());
    assert_eq!(admit(group, "RF.OUTCOME", &[]), Admission::GoesOn);
    assert_eq!(admit(group, "RF.COMMIT", &[b""]), Admission::Refused(LOST));
    assert!(is_free(&alone));
}

fn is_free(alone: &Alone) -> bool {
    let locks = alone.worker.cx.groups[0].locks.as_ref();
    locks.is_none_or(|locks| locks.is_empty())
}

/// Two groups that count as replicated.
pub(crate) fn start_shared(dir: &std::path::Path) -> Alone {
    let mut alone = Alone::with_two_groups(dir, "everysec");
    alone.worker.cx.turn.is_distributed = true;
    (0..2)
        .map(GroupId)
        .for_each(|group| alone.worker.cx.shared.leadership.set_alone(group, false));
    alone
}

/// The same, and this thread commits all transactions in two phases, like large ones.
pub(crate) fn start_two_phase(dir: &std::path::Path) -> Alone {
    crate::os::FORCES_TWO_PHASE_COMMIT.set(true);
    start_shared(dir)
}

pub(crate) fn run_turns(worker: &mut Worker, turns: usize) {
    for _ in 0..turns {
        worker.flush();
    }
}

#[test]
fn concurrent_msets_form_one_batch_and_keep_their_order() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_shared(dir.path());
    let worker = &mut alone.worker;
    let [first, second] = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let mut callers = [FakeClient::of(worker), FakeClient::of(worker)];
    callers[0].send(worker, &["MSET", &first, "1", &second, "1"]);
    callers[0].send(worker, &["MSET", &first, "2", &second, "2"]);
    // By itself this would not be a transaction.
    callers[0].send(worker, &["MSET", &first, "3"]);
    callers[1].send(worker, &["MSET", &second, "4", &first, "4"]);
    assert!(!callers[1].has_to_wait());
    worker.flush();
    assert_eq!(worker.transactions.running.len(), 1);
    // This malformed call must not affect the others.
    callers[1].send(worker, &["MSET", &second, "5", &first]);
    run_turns(worker, 20);
    assert_eq!(callers[0].heard(worker), "+OK +OK +OK ");
    let arity = "-ERR wrong number of arguments for 'mset' command ";
    assert_eq!(callers[1].heard(worker), format!("+OK {arity}"));
    callers[0].send(worker, &["MGET", &first, &second]);
    run_turns(worker, 20);
    assert_eq!(callers[0].heard(worker), "*2 $1 4 $1 4 ");
    assert!(worker.transactions.running.is_empty());
    let used = worker.cx.shared.stats.commands();
    let sets = used.iter().find(|used| used.name == "mset").unwrap();
    assert_eq!((sets.calls, sets.failed), (5, 1));
}

/// Regression: SCAN made no progress while the commit records of a dead coordinator existed.
#[test]
fn scan_waits_only_for_prepared_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let key = key_in(worker, GroupId(1));
    let mut caller = FakeClient::of(worker);
    caller.send(worker, &["SET", &key, "1"]);
    worker.flush();
    assert_eq!(caller.heard(worker), "+OK ");
    let second_group = (1u64 << 48).to_string();
    let mut scan = |worker: &mut Worker| {
        caller.send(worker, &["SCAN", &second_group]);
        crate::testing::settle(worker);
        caller.heard(worker)
    };
    let id = TransactionId([7; 16]);
    let committed = TxnRecord::Committed { others: vec![0] };
    worker.cx.groups[1].databases.put_txn_record(id, &committed);
    let found = format!("*2 $1 0 *1 ${} {key} ", key.len());
    assert_eq!(scan(worker), found);
    let prepared = TxnRecord::Prepared {
        decider: 0,
        effects: bytes::Bytes::new(),
    };
    worker.cx.groups[1].databases.put_txn_record(id, &prepared);
    let get = OwnedArgs::new(["GET", &key]);
    let names_key = Invocation::internal(get.as_args(), 0);
    let now = worker.cx.monotonic();
    crate::txn::steps::track_locks(worker, 1);
    let locks = worker.cx.groups[1].locks_mut();
    assert!(locks.try_lock(&names_key, id, &ReplyTo::NOBODY, now));
    assert_eq!(scan(worker), "");
    worker.cx.groups[1].databases.remove_txn_record(id);
    worker.cx.groups[1].locks_mut().release(id);
    crate::testing::settle(worker);
    assert_eq!(caller.heard(worker), found);
}

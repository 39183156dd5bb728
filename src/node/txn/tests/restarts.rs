//! Transactions of which one shard has restarted empty. Regression: that shard answered that it had
//! never voted, and the others rolled back an acknowledged MSET.

use std::sync::Arc;

use ringfort_cluster::topology::Topology;
use ringfort_commands::internal::staged::StageHead;
use ringfort_commands::internal::two_phase::{stage_args, take_args, Effect, Effects};
use ringfort_protocol::OwnedArgs;
use ringfort_store::{Timestamp, TransactionId};

use super::worker::{run_turns, start_upgraded};
use crate::context::Dispatcher;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::testing::{key_in, FakeClient};
use crate::txn::batches::tests::finish;
use crate::txn::orphans;
use crate::Worker;

fn restart_shard_1(worker: &Worker, epoch: u64) {
    let mut topology = Topology::clone(&worker.cx.shared.topology.current());
    topology.epoch = topology.epoch.next();
    let epochs = format!("0 {epoch}").into_bytes();
    (topology.settings).insert("ringfort.restart-epochs".into(), epochs);
    assert!(worker.cx.shared.topology.offer(Arc::new(topology)));
}

/// Shard 0 has its part of an MSET, whose coordinator has died. Returns what GET then finds there.
fn value_after_recovery(is_two_phase: bool, began_at: u64, restarted_at: u64) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_upgraded(dir.path());
    let worker = &mut alone.worker;
    let (key, mut client) = (key_in(worker, 0), FakeClient::of(worker));
    client.send(worker, &["SET", &key, "old"]);
    finish(worker);

    let (id, args) = (
        TransactionId::new(7, began_at),
        OwnedArgs::new(["MSET", &key, "new"]),
    );
    let effects = Effects::new(vec![Effect { database: 0, args }]);
    let head = StageHead {
        fence: 0,
        ran_at: Timestamp(0),
        is_locked: false,
        wants_replies: false,
        participants: [0, 1].into_iter().collect(),
    };
    let step = match is_two_phase {
        true => take_args(id, 1, effects),
        false => stage_args(id, &head, effects, &OwnedArgs::default().as_args()),
    };
    worker.send(&Invocation::internal(step.as_args(), 0), 0, ReplyTo::NOBODY);
    run_turns(worker, 3);
    assert!(worker.cx.shards[0].databases.is_undecided(id));

    restart_shard_1(worker, restarted_at);
    worker.cx.active.wake_all();
    for _ in 0..1000 / orphans::SCAN_MS {
        orphans::recover(worker);
        run_turns(worker, 10);
    }
    assert!(!worker.cx.shards[0].databases.has_txn_records());
    client.send(worker, &["GET", &key]);
    finish(worker);
    client.heard(worker)
}

#[test]
fn keys_are_deleted_only_if_the_outcome_was_lost_in_a_restart() {
    for is_two_phase in [false, true] {
        assert_eq!(value_after_recovery(is_two_phase, 4, 5), "+OK $-1 ");
        assert_eq!(value_after_recovery(is_two_phase, 5, 5), "+OK $3 old ");
        assert_eq!(value_after_recovery(is_two_phase, 4, 0), "+OK $3 old ");
    }
}

/// The coordinator took the refusal to mean that its locks were gone. Its retry then waited for them
/// forever, as did every other command on those keys.
#[test]
fn a_transaction_from_before_a_restart_releases_the_locks_that_it_took_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_upgraded(dir.path());
    let worker = &mut alone.worker;
    let keys = [0, 1].map(|shard| key_in(worker, shard));
    let mut client = FakeClient::of(worker);
    // Every attempt is older than this, also those that lock.
    restart_shard_1(worker, 1000);
    let script = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";
    client.send(worker, &["EVAL", script, "2", &keys[0], &keys[1]]);
    finish(worker);
    assert!(client.heard(worker).starts_with("-TRYAGAIN "));
    client.send(worker, &["INCR", &keys[1]]);
    finish(worker);
    assert_eq!(client.heard(worker), ":1 ");
}

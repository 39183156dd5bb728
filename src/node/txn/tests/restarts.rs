//! Transactions of which one group has restarted empty. Regression: that group answered that it had
//! never voted, and the others rolled back an acknowledged MSET.

use ringfort_commands::steps::StageHead;
use std::sync::Arc;

use ringfort_cluster::topology::Topology;
use ringfort_cluster::{timers, Epoch, GroupId, MapVersion};
use ringfort_commands::internal::effects::Effect;
use ringfort_commands::internal::two_phase::{stage_args, take_args, Effects};
use ringfort_protocol::OwnedArgs;
use ringfort_store::{Timestamp, TransactionId, WriteId};

use super::worker::{run_turns, start_shared};
use crate::context::Dispatcher;
use crate::forward::inbound;
use crate::reply::io::Forwarded;
use crate::request::identity::SessionRequest;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::{ReplyTo, Waiter};
use crate::testing::{key_in, FakeClient};
use crate::txn::batches::tests::finish;
use crate::txn::{contention, orphans};
use crate::Worker;

fn restart_group_1(worker: &Worker, epoch: u64) {
    let mut topology = Topology::clone(&worker.cx.shared.topology.current());
    topology.epoch = topology.epoch.next();
    let epochs = format!("0 {epoch}").into_bytes();
    (topology.settings).insert("ringfort.restart-epochs".into(), epochs);
    assert!(worker.cx.shared.topology.offer(Arc::new(topology)));
}

/// Group 0 has its part of an MSET, whose coordinator has died. Returns what GET then finds there.
fn value_after_recovery(is_two_phase: bool, began_at: u64, restarted_at: u64) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = start_shared(dir.path());
    let worker = &mut alone.worker;
    let (key, mut client) = (key_in(worker, GroupId(0)), FakeClient::of(worker));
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
        is_run: false,
        follows_push: false,
        publishes: false,
        wants_events: false,
        awaits_sync: false,
        wants_replies: false,
        participants: [0, 1].into_iter().collect(),
    };
    let step = match is_two_phase {
        true => take_args(id, 1, effects),
        false => stage_args(id, &head, effects, &OwnedArgs::default().as_args()),
    };
    worker.send(
        &Invocation::internal(step.as_args(), 0),
        GroupId(0),
        ReplyTo::NOBODY,
    );
    run_turns(worker, 3);
    assert!(worker.cx.groups[0].databases.is_undecided(id));

    restart_group_1(worker, restarted_at);
    worker.cx.active.wake_all();
    for _ in 0..timers::cycles(std::time::Duration::from_secs(1)) {
        orphans::recover(worker);
        run_turns(worker, 10);
    }
    assert!(!worker.cx.groups[0].databases.has_txn_records());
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
    let mut alone = start_shared(dir.path());
    let worker = &mut alone.worker;
    let keys = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let mut client = FakeClient::of(worker);
    // Every attempt is older than this, also those that lock.
    restart_group_1(worker, 1000);
    let script = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";
    client.send(worker, &["EVAL", script, "2", &keys[0], &keys[1]]);
    finish(worker);
    assert!(client.heard(worker).starts_with("-TRYAGAIN "));
    client.send(worker, &["INCR", &keys[1]]);
    finish(worker);
    assert_eq!(client.heard(worker), ":1 ");
}

/// A write that another node has sent to group 1.
fn forwarded(args: OwnedArgs) -> Forwarded {
    let (session, sequence) = (7, 1);
    let waiter = Waiter::Remote {
        caller: 0,
        round: 1,
        request: SessionRequest::new(WriteId { session, sequence }, GroupId(1)).request,
        session,
        report_from: Default::default(),
        is_one_group: false,
        follows: false,
    };
    Forwarded {
        group: GroupId(1),
        database: 0,
        target: ReplyTo {
            waiter,
            ..ReplyTo::NOBODY
        },
        line: CommandLine::of(args).into(),
    }
}

fn has_keys(worker: &Worker, group: usize) -> bool {
    !worker.cx.groups[group].databases.keyspace(0).is_empty()
}

/// A leader was paused with a delegated write. Its sender had it applied elsewhere, and the group
/// then lost that record in a restart. When the old leader resumed, it applied the write again.
#[test]
fn a_delegated_write_ends_with_the_replica_that_accepted_it() {
    for is_replaced in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = start_shared(dir.path());
        let worker = &mut alone.worker;
        let keys = [0, 1].map(GroupId).map(|group| key_in(worker, group));
        let args = ["RF.DELEGATE", "MSETNX", &keys[0], "old", &keys[1], "old"];
        let write = forwarded(OwnedArgs::new(args));
        contention::accept(worker, &write.invocation(), write.target);
        if is_replaced {
            let mut topology = Topology::clone(&worker.cx.shared.topology.current());
            topology.epoch = topology.epoch.next();
            topology.groups[1].replicas.clear();
            assert!(worker.cx.shared.topology.offer(Arc::new(topology)));
        }
        run_turns(worker, 20);
        assert!(worker.transactions.running.is_empty());
        assert_eq!(has_keys(worker, 0), !is_replaced);
    }
}

#[test]
fn a_write_from_another_worker_is_refused_if_its_group_has_restarted_meanwhile() {
    for (known_restart, is_applied) in [(0, false), (5, true)] {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = start_shared(dir.path());
        let worker = &mut alone.worker;
        let write = forwarded(OwnedArgs::new(["SET", &key_in(worker, GroupId(1)), "old"]));
        restart_group_1(worker, 5);
        inbound::run_handed_over(worker, &write, MapVersion(2), Epoch(known_restart));
        run_turns(worker, 3);
        assert_eq!(has_keys(worker, 1), is_applied);
    }
}

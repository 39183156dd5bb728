//! How a group's leader carries out the controller's orders.

use ringfort_cluster::replica::{ChangeError, Config, Outputs, Replica, Restored};

use super::*;

/// A replica that leads a shard alone.
fn leader() -> Replica {
    let config = Config::new(GROUP, ReplicaId(1));
    let mut replica = Replica::new(&config, Restored::fresh([ReplicaId(1)])).unwrap();
    replica.campaign();
    turn(&mut replica);
    replica
}

fn turn(replica: &mut Replica) {
    let mut outputs = Outputs::default();
    while replica.ready(&mut outputs) {
        replica.persisted(&mut outputs);
        for entry in outputs.committed.drain(..) {
            if entry.kind == ringfort_cluster::replica::EntryKind::Membership {
                replica.apply_membership(&entry).unwrap();
            }
            replica.applied(entry.index);
        }
    }
}

#[test]
fn an_order_is_carried_out_once_whatever_comes_late_or_twice() {
    let mut replica = leader();
    let add = order(Task::AddLearner(ReplicaId(2)), 0);
    let begun = carry_out(&add, &mut replica, at(0));
    assert!(matches!(begun, Ok(BegunOrder::Change(_))), "{begun:?}");
    let again = carry_out(&add, &mut replica, at(0));
    assert_eq!(again, Err(OrderRefused::Change(ChangeError::Running)));
    turn(&mut replica);
    let (based_on, now) = (Epoch(0), Epoch(1));
    let late = carry_out(&add, &mut replica, at(0));
    assert_eq!(late, Err(OrderRefused::OtherMembership { based_on, now }));
    let remove = order(Task::Remove(ReplicaId(2)), 1);
    assert!(carry_out(&remove, &mut replica, at(0)).is_ok());
}

#[test]
fn an_order_for_another_term_or_group_or_beyond_reason_is_refused() {
    let mut replica = leader();
    let refused = |order: &Order, replica: &mut Replica| {
        let refused = carry_out(order, replica, at(0)).unwrap_err();
        refused.to_string()
    };
    let add = order(Task::AddLearner(ReplicaId(2)), 0);
    let other = Order {
        group: GroupId(5),
        ..add.clone()
    };
    assert!(refused(&other, &mut replica).contains("a different group"));
    let later = Order {
        term: Term(2),
        ..add
    };
    assert!(refused(&later, &mut replica).contains("term 2"));
    for (task, why) in [
        (Task::Remove(ReplicaId(1)), "transfer the leadership first"),
        (Task::TransferLeader(ReplicaId(2)), "must be another voter"),
        (
            Task::ChangeVoters {
                promote: vec![ReplicaId(2), ReplicaId(3)],
                demote: vec![],
            },
            "does not belong",
        ),
    ] {
        let refused = refused(&order(task, 0), &mut replica);
        assert!(refused.contains(why), "{refused}");
    }
}

#[test]
fn the_epoch_of_a_membership_is_the_same_behind_a_restart_and_a_snapshot() {
    let mut replica = leader();
    carry_out(
        &order(Task::AddLearner(ReplicaId(2)), 0),
        &mut replica,
        at(0),
    )
    .unwrap();
    turn(&mut replica);
    carry_out(&order(Task::Remove(ReplicaId(2)), 1), &mut replica, at(0)).unwrap();
    turn(&mut replica);
    assert_eq!(replica.epoch(), Epoch(2));
    let restored = Restored {
        hard_state: replica.hard_state(),
        snapshot_index: replica.applied_index(),
        snapshot_term: replica.term(),
        membership: replica.membership(),
        applied: replica.applied_index(),
        entries: vec![],
    };
    let config = Config::new(GROUP, ReplicaId(1));
    let mut again = Replica::new(&config, restored).unwrap();
    assert_eq!(again.epoch(), Epoch(2));
    again.campaign();
    turn(&mut again);
    let task = Task::AddLearner(ReplicaId(3));
    let term = again.term();
    let next = Order {
        term,
        ..order(task, 2)
    };
    assert!(carry_out(&next, &mut again, at(0)).is_ok());
}

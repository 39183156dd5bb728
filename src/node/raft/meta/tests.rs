//! Meta group commands on its replicas: refusals, snapshots, and the outcome of proposals.

use ringfort_cluster::topology::{ClusterId, Node, NodePorts};

use super::*;
use crate::group::tests::Lone;
use crate::recovery::{describe, LoadedSnapshot, SnapshotExtra};
use ringfort_store::{Databases, Limits};

fn node(id: u128) -> Node {
    Node::new(NodeId(id), format!("h{id}"), NodePorts::default())
}

fn init(cluster: u128) -> MetaCommand {
    MetaCommand::Init {
        cluster_id: ClusterId(cluster),
        shards: 2,
        replicas: 3,
        node: node(1),
    }
}

fn join(id: u128) -> MetaCommand {
    MetaCommand::Join {
        cluster_id: None,
        node: node(id),
    }
}

/// A single-voter meta replica that has applied nothing.
fn copy() -> Lone {
    let mut lone = Lone::new();
    lone.group.meta = Some(Box::default());
    lone
}

/// Passes a command through the log and returns its outcome.
fn propose(copy: &mut Lone, bytes: &[u8]) -> Proposed {
    copy.ask(&[COMMAND, bytes]);
    copy.end_turn();
    copy.persist();
    Proposed::read(copy.recorded.0.pop().expect("a reply").as_bytes())
}

fn accepted(copy: &mut Lone, command: &MetaCommand) {
    let done = propose(copy, &command.encode().unwrap());
    assert!(matches!(done, Proposed::Done(_)), "{done:?}");
}

/// Applies what `leader` has applied beyond it.
fn follow(copy: &mut Lone, leader: &Lone) {
    let (here, _) = copy.group.applied();
    for entry in leader.entries.iter().filter(|entry| entry.index > here) {
        copy.group.apply(entry, &mut copy.recorded);
    }
    assert_eq!(copy.group.applied(), leader.group.applied());
    assert_eq!(copy.group.meta, leader.group.meta);
}

#[test]
fn a_refused_command_is_an_entry_that_changes_nothing_on_any_copy() {
    let (mut leader, mut follower) = (copy(), copy());
    let mut refused = 0;
    for command in [join(2), init(9), init(8), join(2)] {
        let before = leader.group.meta.clone();
        if let Proposed::Refused(_) = propose(&mut leader, &command.encode().unwrap()) {
            assert_eq!(leader.group.meta, before);
            refused += 1;
        }
        follow(&mut follower, &leader);
    }
    assert_eq!(refused, 2);
    assert_eq!(leader.group.meta.unwrap().nodes.len(), 2);
}

#[test]
fn malformed_commands_are_an_error_and_change_nothing() {
    let (mut leader, mut follower) = (copy(), copy());
    accepted(&mut leader, &init(9));
    let before = leader.group.meta.clone();
    let error = propose(&mut leader, b"damaged");
    assert!(matches!(error, Proposed::NotApplied(_)), "{error:?}");
    assert_eq!(leader.group.meta, before);
    follow(&mut follower, &leader);
}

#[test]
fn a_snapshot_restores_the_topology_on_another_replica() {
    let (mut leader, mut other) = (copy(), copy());
    accepted(&mut leader, &init(9));
    accepted(&mut leader, &join(2));
    let meta = describe(&leader.group);
    let loaded = LoadedSnapshot {
        extra: SnapshotExtra::decode(&meta.extra).unwrap(),
        meta,
        databases: Databases::new(1, (1, 2), Limits::default()),
        bytes: 0,
    };
    loaded.replace_data_of(&mut other.group);
    assert_eq!(other.group.applied(), leader.group.applied());
    assert_eq!(other.group.meta, leader.group.meta);
    accepted(&mut leader, &join(3));
    follow(&mut other, &leader);
}

#[test]
fn the_outcome_of_a_proposal_is_parsed_from_its_reply() {
    let done = |epoch, changed| {
        let epoch = Epoch(epoch);
        Proposed::Done(MetaReply { epoch, changed })
    };
    assert_eq!(Proposed::read(b"*2\r\n:7\r\n:1\r\n"), done(7, true));
    assert_eq!(Proposed::read(b"*2\r\n:8\r\n:0\r\n"), done(8, false));
    let refused = Proposed::Refused("node gone".into());
    assert_eq!(Proposed::read(b"-META node gone\r\n"), refused);
}

#[test]
fn a_definite_failure_differs_from_an_unknown_outcome() {
    for reply in [NOT_LEADER, crate::group::NOT_PROPOSED, b"-MISCONF full\r\n"] {
        assert!(matches!(Proposed::read(reply), Proposed::NotApplied(_)));
    }
    for reply in [crate::group::LEADER_LOST, b"+OK\r\n", b"", b"*2\r\n:1\r\n"] {
        assert!(matches!(Proposed::read(reply), Proposed::Unknown(_)));
    }
}

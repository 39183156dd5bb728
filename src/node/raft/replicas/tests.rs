//! Dropping and starting replicas on a running node, and across restarts.

use std::path::Path;
use std::sync::Arc;

use ringfort_cluster::meta::{MetadataKey, COMMAND_BYTES_MAX};
use ringfort_cluster::suspects::Agree;
use ringfort_cluster::topology::{Topology, META_GROUP};
use ringfort_cluster::{GroupId, HardState, Index, MetaCommand, ReplicaId, Term};

use super::{drop_replica, end_replica, remove_files, start_replica};
use crate::raft::meta::{self, Proposed};
use crate::raft::{suspects, topology};
use crate::testing::Alone;
use ringfort_durability::snapshot::find_snapshots;
use ringfort_durability::{RealDisk, ReplicaError, SharedDisk};

const ZERO: GroupId = GroupId(0);
const FIRST: ReplicaId = ReplicaId(1);

impl Alone {
    /// Sets keys of one group, and ends the turn.
    fn set(&mut self, place: usize, keys: std::ops::Range<usize>) {
        self.write(place, keys, "value");
        self.worker.flush();
    }

    fn propose(&mut self, command: &MetaCommand) -> Proposed {
        let (sender, done) = std::sync::mpsc::channel();
        let done_with = move |reply: &[u8]| sender.send(Proposed::read(reply)).unwrap();
        meta::propose(&mut self.worker, command, Box::new(done_with));
        self.worker.flush();
        done.try_recv()
            .expect("a node that is alone decides at once")
    }

    /// Drops a replica and waits until its files are gone.
    fn drop_now(&mut self, group: GroupId, id: ReplicaId) {
        let place = end_replica(&mut self.worker, group, id).unwrap();
        if self.node.shared.cluster_state().is_littered(group) {
            remove_files(&mut self.worker, place).unwrap();
        }
    }

    fn keys(&self, place: usize) -> usize {
        let databases = &self.worker.cx.groups[place].databases;
        databases.keyspace(0).len()
    }

    fn snapshot_all(&mut self) {
        self.worker.snapshots.queue_all(&self.worker.cx);
        while self.worker.snapshot_step() {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }
}

fn snapshots(dir: &Path) -> Vec<u32> {
    let disk: SharedDisk = Arc::new(RealDisk);
    let found = find_snapshots(&disk, &dir.join("snapshots")).unwrap();
    found.iter().map(|file| file.group.0).collect()
}

#[test]
fn a_replica_that_was_dropped_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    alone.set(0, 0..10);
    alone.set(1, 0..20);
    alone.snapshot_all();
    alone.set(0, 10..15);
    assert_eq!((alone.keys(0), snapshots(dir.path())), (15, vec![0, 1, 2]));
    assert!(alone.node.shared.leadership.leads(GroupId(0)));
    alone.drop_now(ZERO, FIRST);
    // Dropping is idempotent.
    alone.drop_now(ZERO, FIRST);
    assert_eq!((alone.keys(0), alone.keys(1)), (0, 20));
    assert_eq!(snapshots(dir.path()), [1, 2]);
    assert!(!alone.node.shared.leadership.leads(GroupId(0)) && !alone.worker.cx.groups[0].leads());
    alone.worker.tick_groups();
    alone.worker.cycle();
    alone.snapshot_all();
    assert_eq!(snapshots(dir.path()), [1, 2], "there is nothing to keep");
    let refused = start_replica(&mut alone.worker, ZERO, FIRST);
    assert!(matches!(refused, Err(ReplicaError::GivenUp(..))));
    alone.stop();

    let alone = Alone::with_two_groups(dir.path(), "everysec");
    assert!(!alone.worker.cx.groups[0].standing.is_held);
    assert_eq!((alone.keys(0), alone.keys(1)), (0, 20));
    alone.stop();
}

#[test]
fn a_new_replica_starts_empty_and_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    alone.set(0, 0..10);
    let next = ReplicaId(4);
    let refused = start_replica(&mut alone.worker, ZERO, next);
    assert!(matches!(refused, Err(ReplicaError::Occupied(_, FIRST))));
    alone.drop_now(ZERO, FIRST);
    start_replica(&mut alone.worker, ZERO, next).unwrap();
    start_replica(&mut alone.worker, ZERO, next).unwrap();
    // A late drop of the predecessor has no effect.
    alone.drop_now(ZERO, FIRST);
    let check = |alone: &mut Alone| {
        alone.worker.tick_groups();
        alone.worker.flush();
        let group = &alone.worker.cx.groups[0];
        assert!(group.standing.is_held && !group.leads());
        assert_eq!((group.replica.id(), group.replica.group()), (next, ZERO));
        assert_eq!(group.replica.hard_state(), HardState::default());
        assert!(group.membership.is_unknown());
        assert_eq!(alone.keys(0), 0);
    };
    check(&mut alone);
    // The process is killed.
    drop(alone.worker);
    alone.node.kill();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    check(&mut alone);
    alone.stop();
}

/// Regression: replica 2 was recorded in advance, and the topology then assigned replica 3 instead.
/// Nothing ever dropped 2, so 3 could not start and the cluster stayed under-replicated.
#[test]
fn a_replica_recorded_but_never_started_gives_way_to_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    alone.drop_now(ZERO, FIRST);
    let state = alone.worker.cx.shared.cluster_state().clone();
    state.begin_replicas(&[(ZERO, ReplicaId(2))]).unwrap();
    start_replica(&mut alone.worker, ZERO, ReplicaId(3)).unwrap();
    assert_eq!(state.replica(ZERO), Some(ReplicaId(3)));
    // A running replica is not replaced: it has to be dropped first.
    let refused = start_replica(&mut alone.worker, ZERO, ReplicaId(4));
    assert!(
        matches!(refused, Err(ReplicaError::Occupied(..))),
        "{refused:?}"
    );
}

/// Regression: the node was removed between recording a replica and starting it, and kept that
/// replica in its state forever.
#[test]
fn a_replica_recorded_but_never_started_is_dropped_with_its_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    alone.drop_now(ZERO, FIRST);
    let shared = alone.worker.cx.shared.clone();
    let state = shared.cluster_state().clone();
    let second = ReplicaId(2);
    state.begin_replicas(&[(ZERO, second)]).unwrap();
    let _ = topology::apply(&mut alone.worker);
    let mut topology = Topology::clone(&shared.topology.current());
    topology.epoch = topology.epoch.next();
    topology.removed.insert(shared.node_id(), topology.epoch);
    assert!(shared.topology.offer(Arc::new(topology)));
    let taken = topology::apply(&mut alone.worker).expect("it is newer");
    assert!(taken.drop.contains(&(ZERO, second)), "{:?}", taken.drop);
    drop_replica(&mut alone.worker, ZERO, second).unwrap();
    assert_eq!(state.replica(ZERO), None);
}

#[test]
fn a_running_snapshot_does_not_outlive_its_replica() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    for _ in 0..20 {
        alone.set(0, 0..500);
        alone.worker.snapshots.queue_all(&alone.worker.cx);
        alone.worker.snapshot_step();
        alone.worker.snapshot_step();
        let id = alone.worker.cx.groups[0].replica.id();
        alone.drop_now(ZERO, id);
        alone.snapshot_all();
        assert!(!snapshots(dir.path()).contains(&0));
        alone.stop();
        std::fs::remove_dir_all(dir.path()).unwrap();
        alone = Alone::with_two_groups(dir.path(), "everysec");
    }
    alone.stop();
}

#[test]
fn a_meta_replica_is_dropped_and_started_like_any_other() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    assert!(alone.worker.cx.groups[2].meta.is_some());
    alone.drop_now(META_GROUP, FIRST);
    assert!(alone.worker.cx.groups[2].meta.is_none());
    start_replica(&mut alone.worker, META_GROUP, ReplicaId(2)).unwrap();
    assert_eq!(alone.worker.cx.groups[2].replica.group(), META_GROUP);
    let refused = start_replica(&mut alone.worker, GroupId(2), ReplicaId(2));
    assert!(matches!(refused, Err(ReplicaError::NoPlace(_))));
    alone.stop();
}

#[test]
fn only_the_leader_proposes_to_the_meta_group() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let done = alone.propose(&MetaCommand::SetReplicas { replicas: 2 });
    assert!(matches!(done, Proposed::Done(_)), "{done:?}");
    let too_large = alone.propose(&MetaCommand::SetItem {
        map: MetadataKey::Settings,
        name: "x".into(),
        value: Some(vec![1; COMMAND_BYTES_MAX + 1]),
    });
    assert!(matches!(too_large, Proposed::NotApplied(_)));
    let known = alone.worker.cx.shared.topology.current();
    alone.drop_now(META_GROUP, FIRST);
    let refused = alone.propose(&MetaCommand::SetReplicas { replicas: 3 });
    assert!(matches!(refused, Proposed::NotApplied(_)), "{refused:?}");
    let still = alone.worker.cx.shared.topology.current();
    assert_eq!(still, known, "what the copy knew stays known");
    assert_eq!(known.replicas, 2);
    alone.stop();
}

#[test]
fn a_newer_topology_from_a_peer_does_not_disturb_the_meta_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let applied = alone.worker.cx.groups[2].meta.clone().unwrap();
    let mut heard = Topology::clone(&applied);
    for replicas in [2, 3, 4] {
        heard.apply(&MetaCommand::SetReplicas { replicas }).unwrap();
    }
    let heard = Arc::new(heard);
    assert!(alone.worker.cx.shared.topology.offer(heard.clone()));
    for replicas in [2, 3, 4] {
        let Proposed::Done(reply) = alone.propose(&MetaCommand::SetReplicas { replicas }) else {
            panic!("refused");
        };
        assert!(reply.changed && reply.epoch <= heard.epoch);
        let newest = alone.worker.cx.shared.topology.current();
        assert_eq!(newest, heard, "never goes back");
    }
    assert_eq!(alone.worker.cx.groups[2].meta.as_deref(), Some(&*heard));
    alone.stop();
}

#[test]
fn a_suspect_replica_resumes_with_its_data_once_trusted() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    alone.set(0, 0..10);
    let state = alone.node.shared.cluster_state().clone();
    state.change(|state| state.suspects.extend([ZERO])).unwrap();
    alone.stop();
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let doubts = alone.node.shared.topology.doubts();
    assert_eq!(doubts.suspect, [(ZERO, FIRST)]);
    let refused = start_replica(&mut alone.worker, ZERO, FIRST);
    assert!(matches!(refused, Err(ReplicaError::Occupied(..))));
    alone.worker.tick_groups();
    alone.worker.flush();
    assert!(!alone.worker.cx.groups[0].leads() && alone.worker.cx.groups[1].leads());
    let status = suspects::statuses(&alone.worker.cx, &[ZERO])
        .remove(0)
        .1
        .unwrap();
    assert!(status.suspect && !status.has_leader);
    let request = Agree {
        group: ZERO,
        replica: FIRST,
        suspect: true,
        last: status.last,
        elected: FIRST,
        term: Term(status.term.0 + 1000),
    };
    let other = ReplicaId(9);
    let elsewhere = Index(status.last.1 .0 + 1);
    for wrong in [
        Agree {
            replica: other,
            elected: other,
            ..request.clone()
        },
        Agree {
            suspect: false,
            ..request.clone()
        },
        Agree {
            last: (status.last.0, elsewhere),
            ..request.clone()
        },
    ] {
        assert!(!suspects::agree(&mut alone.worker, &wrong));
    }
    assert!(suspects::agree(&mut alone.worker, &request));
    assert!(alone.node.shared.topology.doubts().suspect.is_empty());
    // After a restart at this point it would be suspect again.
    suspects::clear_marks(&alone.worker.cx).unwrap();
    assert_eq!(
        alone.node.shared.cluster_state().suspects(),
        [(ZERO, FIRST)]
    );
    alone.worker.flush();
    assert!(!suspects::agree(&mut alone.worker, &request), "it leads");
    suspects::clear_marks(&alone.worker.cx).unwrap();
    assert_eq!(alone.node.shared.cluster_state().suspects(), []);
    assert!(alone.worker.cx.groups[0].leads());
    assert_eq!(alone.keys(0), 10);
    alone.set(0, 10..12);
    alone.stop();
    let alone = Alone::with_two_groups(dir.path(), "everysec");
    assert_eq!(alone.keys(0), 12);
    alone.stop();
}

//! Which replicas a node restarts with, and which it must not start.

pub(crate) mod rebuild;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::topology::{Node, NodePorts, META_GROUP};
use ringfort_cluster::{Epoch, GroupNumber, HardState, Index, LogEntry, Outputs, Term};
use ringfort_controller::bootstrap::Founding;
use ringfort_durability::snapshot::find_snapshots;
use ringfort_durability::{PersistentNodeState, RealDisk, SnapshotWriter, Wal};
use ringfort_settings::Builder;

use super::*;

pub(super) const ZERO: GroupId = GroupId(0);
pub(super) const ONE: GroupId = GroupId(1);

fn startup_with(dir: &Path, flags: &[(&str, &str)]) -> Arc<Startup> {
    let dir = dir.to_str().expect("a path of text");
    let all = [("dir", dir), ("shards", "2"), ("share-groups", "no")];
    let settings = Builder::new().flags(all.iter().chain(flags).copied());
    settings.expect("good settings").build().startup().clone()
}

fn startup(dir: &Path) -> Arc<Startup> {
    startup_with(dir, &[])
}

pub(super) fn node(id: NodeId) -> Node {
    Node::new(id, "127.0.0.1", NodePorts::default())
}

/// Loads as the binary does.
fn load_new(startup: &Startup) -> Result<Loaded, StartError> {
    let directory = open_directory(startup)?;
    let topology = match directory.topology()? {
        Some(topology) => topology,
        None => found_alone(&directory, node(directory.node_id), startup)?,
    };
    load(directory, startup, &topology, Limits::default())
}

fn marker(dir: &Path) -> Marker {
    let disk: SharedDisk = Arc::new(RealDisk);
    Marker::read(&disk, dir).unwrap().expect("a marker")
}

pub(super) fn wal_of(loaded: &Loaded, startup: &Startup) -> Wal {
    let disk = loaded.disk.as_ref().expect("a disk");
    let groups: Vec<&GroupReplica> = loaded.groups.iter().collect();
    disk.open_wal(0, &groups, startup).unwrap()
}

/// The process exits, cleanly or not.
fn stop(loaded: Loaded, clean: bool) {
    let disk = loaded.disk.expect("a disk");
    if clean {
        disk.mark_clean().unwrap();
    }
    disk.end();
}

pub(super) fn empty_entry(term: u64, index: u64) -> LogEntry {
    LogEntry {
        index: Index(index),
        term: Term(term),
        kind: EntryKind::Empty,
        data: Bytes::new(),
    }
}

/// Writes entries up to `last` for every group. Replay applies all but the last, which is not
/// known to be committed.
fn write_entries(wal: &mut Wal, last: u64) {
    let hard_state = HardState {
        term: Term(4),
        vote: ReplicaId(1),
        commit: Index(last),
    };
    for group in 0..=2 {
        wal.begin();
        for index in 1..=last {
            wal.push(GroupNumber(group), Index(index - 1), &empty_entry(4, index));
        }
        wal.push_hard_state(GroupNumber(group), hard_state);
        wal.write().unwrap();
    }
    wal.sync().unwrap();
}

/// Puts a node into the topology, and a replica of group 0 on it.
fn with_another(topology: &Topology) -> Topology {
    let mut grown = topology.clone();
    let other = Node {
        peer_port: 9,
        ..node(NodeId(99))
    };
    let id = other.id;
    let join = MetaCommand::Join {
        cluster_id: None,
        node: other,
    };
    grown.apply(&join).unwrap();
    let place = &mut grown.groups[0];
    let first = place.replicas[&ReplicaId(1)].clone();
    let next = place.next_replica;
    let replica = ringfort_cluster::topology::PlacedReplica { node: id, ..first };
    place.replicas.insert(next, replica);
    place.next_replica = ReplicaId(next.0 + 1);
    grown.epoch = Epoch(grown.epoch.0 + 1);
    grown
}

/// A founder with entries whose cluster has gained a second node. Returns its stored topology.
fn grown_node(startup: &Startup) -> Topology {
    let loaded = load_new(startup).unwrap();
    let mut wal = wal_of(&loaded, startup);
    write_entries(&mut wal, 5);
    let founding = loaded.state.state().founding.unwrap();
    let grown = with_another(&Topology::decode(&founding).unwrap());
    let bytes = grown.encode().unwrap();
    loaded
        .state
        .change(|state| state.topology = Some(bytes))
        .unwrap();
    drop(wal);
    stop(loaded, false);
    grown
}

/// As if the machine had lost power since.
fn cut_power(startup: &Startup) {
    let marker = Marker {
        boot_id: "another".into(),
        clean: false,
        ..marker(&startup.dir)
    };
    let disk: SharedDisk = Arc::new(RealDisk);
    marker.write(&disk, &startup.dir).unwrap();
}

pub(super) fn held(loaded: &Loaded) -> Vec<bool> {
    let groups = loaded.groups.iter();
    groups.map(|group| group.standing.is_held).collect()
}

pub(super) fn applied(loaded: &Loaded) -> Vec<u64> {
    let groups = loaded.groups.iter();
    groups.map(|group| group.applied().0 .0).collect()
}

/// Regression: the marker was written after the logs were opened. A crash in between left logs
/// without an end mark under a marker that said "clean".
#[test]
fn the_directory_says_that_a_run_has_begun_before_any_log_is_opened() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    for _ in 0..2 {
        let loaded = load_new(&startup).unwrap();
        assert!(!marker(dir.path()).clean);
        let logs = std::fs::read_dir(dir.path().join("wal")).unwrap();
        assert_eq!(logs.count(), 0, "no log is open yet");
        stop(loaded, true);
        assert!(marker(dir.path()).clean);
    }
}

#[test]
fn a_node_is_the_same_in_its_directory_with_and_without_data() {
    let dir = tempfile::tempdir().unwrap();
    let kept = startup(dir.path());
    let memory = startup_with(dir.path(), &[("durability", "none")]);
    let first = load_new(&memory).unwrap();
    assert!(first.disk.is_none());
    assert!(load_new(&memory).is_err(), "it is in use");
    let (id, cluster) = (first.node_id, cluster_of(&first));
    drop(first);
    let second = load_new(&kept).unwrap();
    assert_eq!((second.node_id, cluster_of(&second)), (id, cluster));
    assert_eq!(marker(dir.path()).node_id, id);
    stop(second, true);
    let third = load_new(&memory).unwrap();
    assert_eq!((third.node_id, cluster_of(&third)), (id, cluster));
}

fn cluster_of(loaded: &Loaded) -> ringfort_cluster::topology::ClusterId {
    loaded.groups[2]
        .meta
        .as_ref()
        .expect("the meta group")
        .cluster_id
}

#[test]
fn a_recovery_that_fails_leaves_the_marker_of_the_run_before() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    stop(load_new(&startup).unwrap(), true);
    std::fs::write(dir.path().join("wal/wal-0-000001.log"), [7; 4096]).unwrap();
    assert!(load_new(&startup).is_err());
    assert!(marker(dir.path()).clean);
}

#[test]
fn a_founder_leads_every_group_and_its_meta_group_begins_with_what_it_founded() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    let mut loaded = load_new(&startup).unwrap();
    assert_eq!(held(&loaded), [true; 3]);
    let groups: Vec<GroupId> = loaded.groups.iter().map(|s| s.replica.group()).collect();
    assert_eq!(groups, [ZERO, ONE, META_GROUP]);
    for group in &mut loaded.groups {
        group.replica.campaign();
        assert!(group.replica.is_leader());
    }
    let founded = loaded.groups[2].meta.clone().unwrap();
    assert_eq!(founded.groups.len(), 2);
    assert!(founded.nodes.contains_key(&loaded.node_id));
    assert!(loaded.lost.is_empty() && loaded.suspect.is_empty());
    let seed = hash_seed(&founded);
    stop(loaded, true);
    assert_eq!(marker(dir.path()).hash_seed, seed);
    let again = load_new(&startup).unwrap();
    assert_eq!(again.groups[2].meta.as_ref(), Some(&founded));
    stop(again, true);
}

#[test]
fn standalone_data_is_adopted_with_its_groups_and_seed() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    let loaded = load_new(&startup).unwrap();
    let mut wal = wal_of(&loaded, &startup);
    write_entries(&mut wal, 5);
    drop(wal);
    stop(loaded, false);
    // Make it look like standalone data. The meta group's entries do not matter here.
    std::fs::remove_file(dir.path().join("cluster-state")).unwrap();
    let refused = load_new(&startup).err().expect("a refusal").to_string();
    assert!(refused.contains("cluster-state is missing"), "{refused}");
    let old = Marker {
        cluster_state: false,
        hash_seed: 0xABCD,
        ..marker(dir.path())
    };
    let disk: SharedDisk = Arc::new(RealDisk);
    old.write(&disk, dir.path()).unwrap();

    let other = startup_with(dir.path(), &[("shards", "4")]);
    let refused = load_new(&other).err().expect("a refusal").to_string();
    assert!(refused.contains("start with --shards 2"), "{refused}");
    let loaded = load_new(&startup).unwrap();
    assert_eq!(hash_seed(loaded.groups[2].meta.as_ref().unwrap()), 0xABCD);
    assert_eq!(marker(dir.path()).hash_seed, 0xABCD);
    assert_eq!(applied(&loaded)[..2], [4, 4]);
    stop(loaded, true);
}

#[test]
fn standalone_data_joins_no_other_cluster() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let startup = startup(old.path());
    stop(load_new(&startup).unwrap(), true);
    std::fs::remove_file(old.path().join("cluster-state")).unwrap();
    let marker = Marker {
        cluster_state: false,
        ..marker(old.path())
    };
    let disk: SharedDisk = Arc::new(RealDisk);
    marker.write(&disk, old.path()).unwrap();
    let other = self::startup(new.path());
    let there = open_directory(&other).unwrap();
    let topology = found_alone(&there, node(there.node_id), &other).unwrap();
    let refused = load(
        open_directory(&startup).unwrap(),
        &startup,
        &topology,
        Limits::default(),
    );
    let refused = refused.err().expect("a refusal").to_string();
    assert!(refused.contains("standalone node"), "{refused}");
}

#[test]
fn a_node_founds_one_cluster_only() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    let directory = open_directory(&startup).unwrap();
    let me = node(directory.node_id);
    let bad = Node {
        host: String::new(),
        ..me.clone()
    };
    assert!(found_alone(&directory, bad, &startup).is_err());
    let topology = found_alone(&directory, me.clone(), &startup).unwrap();
    assert_eq!((topology.replicas, topology.settings.len()), (3, 3));
    assert!(found_alone(&directory, me, &startup).is_err());
    drop(directory);
    // It is durable before any data exists.
    let again = open_directory(&startup).unwrap();
    assert_eq!(again.topology().unwrap(), Some(topology));
    assert_eq!(again.state.state().replicas.len(), 3);
}

#[test]
fn a_placeholder_replica_never_sends_or_votes() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    let grown = grown_node(&startup);
    let directory = open_directory(&startup).unwrap();
    directory
        .state
        .end_replicas(&[(ONE, ReplicaId(1))])
        .unwrap();
    let mut loaded = load(directory, &startup, &grown, Limits::default()).unwrap();
    assert_eq!(held(&loaded), [true, false, true]);
    let idle = &mut loaded.groups[1];
    assert_eq!(idle.applied().0, Index::ZERO);
    idle.replica.campaign();
    let mut outputs = Outputs::default();
    for tick in 0..200 {
        idle.replica
            .tick(ringfort_cluster::Monotonic(tick * 50_000));
        while idle.replica.ready(&mut outputs) {
            assert!(outputs.messages.is_empty() && outputs.hard_state.is_none());
            idle.replica.persisted(&mut outputs);
            assert!(outputs.messages.is_empty());
        }
    }
    assert!(!idle.replica.is_leader());
    assert_eq!(idle.replica.hard_state(), HardState::default());
    stop(loaded, true);
}

#[test]
fn a_successor_does_not_inherit_a_dropped_replicas_data() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    let grown = grown_node(&startup);
    let directory = open_directory(&startup).unwrap();
    let group = (ZERO, ReplicaId(1));
    // The process exited after recording the drop, before removing the files.
    directory.state.end_replicas(&[group]).unwrap();
    let snapshots = dir.path().join("snapshots");
    let disk: SharedDisk = Arc::new(RealDisk);
    let loaded = load(directory, &startup, &grown, Limits::default()).unwrap();
    let refused = loaded.state.begin_replicas(&[(ZERO, ReplicaId(7))]);
    assert!(refused.is_err(), "the log may still bring it back");
    let wal = wal_of(&loaded, &startup);
    loaded
        .state
        .begin_replicas(&[(ZERO, ReplicaId(7))])
        .unwrap();
    drop(wal);
    stop(loaded, false);

    let loaded = load(
        open_directory(&startup).unwrap(),
        &startup,
        &grown,
        Limits::default(),
    );
    let loaded = loaded.unwrap();
    let local = &loaded.groups[0];
    assert!(local.standing.is_held);
    assert_eq!(local.replica.id(), ReplicaId(7));
    assert_eq!(local.replica.hard_state(), HardState::default());
    assert!(local.membership.is_unknown() && local.applied().0 == Index::ZERO);
    assert_eq!(applied(&loaded)[1], 4);
    assert!(find_snapshots(&disk, &snapshots).unwrap().is_empty());
    stop(loaded, true);
}

#[test]
fn a_snapshot_of_a_replica_that_is_gone_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    let grown = grown_node(&startup);
    let loaded = load(
        open_directory(&startup).unwrap(),
        &startup,
        &grown,
        Limits::default(),
    );
    let loaded = loaded.unwrap();
    let disk: SharedDisk = Arc::new(RealDisk);
    let snapshots = dir.path().join("snapshots");
    for group in &loaded.groups[..2] {
        let writer = SnapshotWriter::begin(disk.clone(), &snapshots, describe(group)).unwrap();
        writer.finish(0).unwrap();
    }
    loaded.state.end_replicas(&[(ZERO, ReplicaId(1))]).unwrap();
    stop(loaded, true);
    let loaded = load(
        open_directory(&startup).unwrap(),
        &startup,
        &grown,
        Limits::default(),
    );
    let loaded = loaded.unwrap();
    assert_eq!(
        (held(&loaded), applied(&loaded)[1]),
        (vec![false, true, true], 4)
    );
    let left = find_snapshots(&disk, &snapshots).unwrap();
    assert_eq!(
        left.iter().map(|file| file.group).collect::<Vec<_>>(),
        [GroupNumber(1)]
    );
    stop(loaded, true);
}

#[test]
fn an_assigned_replica_that_is_not_recorded_locally_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    let grown = grown_node(&startup);
    let directory = open_directory(&startup).unwrap();
    let state = PersistentNodeState {
        replicas: [(ONE, ReplicaId(1)), (META_GROUP, ReplicaId(1))].into(),
        ..directory.state.state()
    };
    directory.save_state(&state).unwrap();
    let loaded = load(directory, &startup, &grown, Limits::default()).unwrap();
    assert_eq!(loaded.lost, [(ZERO, ReplicaId(1))]);
    assert_eq!(held(&loaded), [false, true, true]);
    stop(loaded, true);
}

/// Regression: the shutdown was recorded as clean, so the next start reported a corrupt log.
#[test]
fn a_node_that_could_not_close_its_log_starts_as_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = crate::testing::Alone::with_two_groups(dir.path(), "everysec");
    alone.write(0, 0..1, "x");
    alone.worker.flush();
    drop(alone.worker);
    let lifecycle = &alone.node.shared.lifecycle;
    lifecycle.set_write_error(0, Some("the disk failed".into()));
    alone.node.close();
    assert!(!marker(dir.path()).clean);
    crate::testing::Alone::with_two_groups(dir.path(), "everysec").stop();
    assert!(marker(dir.path()).clean);
}

#[test]
fn after_a_power_cut_replicas_with_peers_are_suspect() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    grown_node(&startup);
    cut_power(&startup);
    // This persists over later restarts without a power cut.
    for _ in 0..3 {
        let loaded = load_new(&startup).unwrap();
        assert_eq!(loaded.suspect, [(ZERO, ReplicaId(1))]);
        assert_eq!(held(&loaded), [false, true, true]);
        // It keeps its data, which its group may need.
        assert_eq!(applied(&loaded)[0], 4);
        assert_eq!(loaded.groups[0].replica.hard_state().term, Term(4));
        drop(wal_of(&loaded, &startup));
        stop(loaded, false);
    }
    let always = startup_with(dir.path(), &[("durability", "always")]);
    let loaded = load_new(&always).unwrap();
    loaded.state.change(|state| state.suspects.clear()).unwrap();
    stop(loaded, false);
    cut_power(&always);
    let loaded = load_new(&always).unwrap();
    assert!(
        loaded.suspect.is_empty(),
        "what was acknowledged was synced"
    );
    stop(loaded, true);
}

#[test]
fn a_single_node_continues_after_a_power_cut() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    stop(load_new(&startup).unwrap(), false);
    cut_power(&startup);
    let loaded = load_new(&startup).unwrap();
    assert!(loaded.suspect.is_empty());
    assert_eq!(held(&loaded), [true; 3]);
    stop(loaded, true);
}

/// A founder without data would found the group a second time, and lead it against the others.
#[test]
fn a_founder_that_lost_its_data_does_not_found_a_shared_group_again() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    grown_node(&startup);
    std::fs::remove_dir_all(dir.path().join("wal")).unwrap();
    let loaded = load_new(&startup).unwrap();
    assert_eq!(loaded.lost, [(ZERO, ReplicaId(1))]);
    assert_eq!(held(&loaded), [false, true, true]);
    assert_eq!(loaded.state.tombstone(ZERO), Some(ReplicaId(1)));
    stop(loaded, true);
}

#[test]
fn a_replica_whose_snapshot_is_damaged_is_lost_if_it_has_peers() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [("accept-data-loss", "yes")];
    let startup = startup_with(dir.path(), &flags);
    let grown = grown_node(&startup);
    let directory = || open_directory(&startup).unwrap();
    let loaded = load(directory(), &startup, &grown, Limits::default()).unwrap();
    let disk: SharedDisk = Arc::new(RealDisk);
    let snapshots = dir.path().join("snapshots");
    let meta = describe(&loaded.groups[0]);
    let writer = SnapshotWriter::begin(disk.clone(), &snapshots, meta).unwrap();
    writer.finish(0).unwrap();
    stop(loaded, true);
    let file = find_snapshots(&disk, &snapshots).unwrap().remove(0);
    std::fs::write(&file.path, [0; 64]).unwrap();
    let loaded = load(directory(), &startup, &grown, Limits::default()).unwrap();
    assert_eq!(loaded.lost, [(ZERO, ReplicaId(1))]);
    assert_eq!(applied(&loaded)[..2], [0, 4]);
    stop(loaded, true);
}

#[test]
fn a_diskless_cluster_member_loses_its_replicas_on_restart() {
    let dir = tempfile::tempdir().unwrap();
    let memory = startup_with(dir.path(), &[("durability", "none")]);
    let first = load_new(&memory).unwrap();
    let founding = Topology::decode(&first.state.state().founding.unwrap()).unwrap();
    let grown = with_another(&founding);
    let bytes = grown.encode().unwrap();
    first
        .state
        .change(|state| state.topology = Some(bytes))
        .unwrap();
    drop(first);
    let second = load_new(&memory).unwrap();
    let all = [
        (ZERO, ReplicaId(1)),
        (ONE, ReplicaId(1)),
        (META_GROUP, ReplicaId(1)),
    ];
    assert_eq!(
        (&second.lost[..], held(&second)),
        (&all[..], vec![false; 3])
    );
    second
        .state
        .begin_replicas(&[(ZERO, ReplicaId(5))])
        .unwrap();
    drop(second);
    // The next one keeps its data, but the one before did not.
    let third = load_new(&startup(dir.path())).unwrap();
    assert!(third.lost.contains(&(ZERO, ReplicaId(5))));
    assert_eq!(held(&third), [false; 3]);
    stop(third, true);
}

#[test]
fn a_diskless_single_node_restarts_the_same_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let memory = startup_with(dir.path(), &[("durability", "none")]);
    let first = load_new(&memory).unwrap();
    let mut topology = Topology::decode(&first.state.state().founding.unwrap()).unwrap();
    topology.settings.insert("a".into(), b"b".to_vec());
    let bytes = topology.encode().unwrap();
    first
        .state
        .change(|state| state.topology = Some(bytes))
        .unwrap();
    drop(first);
    let again = load_new(&memory).unwrap();
    let meta = again.groups[2].meta.as_ref().unwrap();
    assert_eq!(meta.cluster_id, topology.cluster_id);
    assert!(meta.epoch > topology.epoch && meta.settings.contains_key("a"));
    assert_eq!(hash_seed(meta), hash_seed(&topology));
    assert!(again.lost.is_empty());
    assert_eq!(held(&again), [true; 3]);
    drop(again);
    let other = startup_with(dir.path(), &[("durability", "none"), ("shards", "4")]);
    assert_eq!(load_new(&other).unwrap().groups.len(), 5);
}

/// A start with a disk served the files from before a diskless run, with values that had been
/// overwritten since.
#[test]
fn files_from_before_a_diskless_run_are_moved_aside_and_can_be_opened_there() {
    // Older versions only noted the diskless run in the cluster state.
    for is_older_version in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let kept = startup(dir.path());
        grown_node(&kept);
        let directory = open_directory(&kept).unwrap();
        let alone = |state: &mut PersistentNodeState| {
            (state.topology, state.in_memory) = (None, is_older_version);
        };
        directory.state.change(alone).unwrap();
        drop(directory);
        if !is_older_version {
            load_new(&startup_with(dir.path(), &[("durability", "none")])).unwrap();
        }
        let loaded = load_new(&kept).unwrap();
        assert_eq!(
            (applied(&loaded), held(&loaded)),
            (vec![0; 3], vec![true; 3])
        );
        stop(loaded, true);
        let retired = load_new(&startup(&dir.path().join("retired-1"))).unwrap();
        assert_eq!(applied(&retired)[1], 4);
        stop(retired, true);

        load_new(&startup_with(dir.path(), &[("durability", "none")])).unwrap();
        assert!(dir.path().join("retired-2/ringfort.marker").exists());
    }
}

#[test]
fn a_member_keeps_its_replicas_until_it_loads_with_another_durability() {
    let dir = tempfile::tempdir().unwrap();
    let (kept, memory) = (
        startup(dir.path()),
        startup_with(dir.path(), &[("durability", "none")]),
    );
    let topology = found_with_two_others(&kept);
    stop(load_new(&kept).unwrap(), true);
    assert!(open_directory(&memory).unwrap().changes_durability());
    let directory = open_directory(&kept).unwrap();
    assert!(!directory.changes_durability());
    let loaded = load(directory, &kept, &topology, Limits::default()).unwrap();
    assert_eq!(held(&loaded), [true; 3]);
    stop(loaded, true);
    assert_eq!(load_new(&memory).unwrap().lost.len(), 3);
    let retired = startup(&dir.path().join("retired-1"));
    assert!(
        open_directory(&retired).is_err(),
        "it has forgotten its votes"
    );
}

/// Stores the founding topology of three nodes, of which this is one.
fn found_with_two_others(startup: &Startup) -> Topology {
    let directory = open_directory(startup).unwrap();
    let other = |id: u16| Node {
        peer_port: id,
        ..node(NodeId(id.into()))
    };
    let founding = Founding::Create(vec![other(8), other(9)]);
    found(&directory, node(directory.node_id), founding, startup).unwrap()
}

/// If founders discarded their replicas after such crashes, no group would have a quorum.
#[test]
fn a_founder_that_crashes_before_its_first_vote_keeps_its_replicas_unless_its_log_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    let topology = found_with_two_others(&startup);
    // Crashes before the log exists, before the topology is kept, and while it waits for the
    // others.
    for steps in [0, 0, 1, 2, 2] {
        let loaded = load_new(&startup).unwrap();
        assert_eq!((held(&loaded), &loaded.lost[..]), (vec![true; 3], &[][..]));
        for group in &loaded.groups {
            assert_eq!(group.membership.voters.len(), 3);
        }
        assert_eq!(loaded.groups[2].meta.as_deref(), Some(&topology));
        if steps > 0 {
            drop(wal_of(&loaded, &startup));
        }
        if steps > 1 {
            loaded.state.keep_topology(&topology).unwrap();
        }
        stop(loaded, false);
    }
    std::fs::remove_dir_all(dir.path().join("wal")).unwrap();
    let loaded = load_new(&startup).unwrap();
    assert_eq!((held(&loaded), loaded.lost.len()), (vec![false; 3], 3));
    stop(loaded, true);
}

#[test]
fn founders_begin_with_the_same_limits_whatever_their_settings() {
    let dir = tempfile::tempdir().unwrap();
    let startup = startup(dir.path());
    let topology = found_with_two_others(&startup);
    let own = Limits {
        hash_max_listpack_entries: 7,
        ..Limits::default()
    };
    let loaded = load(open_directory(&startup).unwrap(), &startup, &topology, own).unwrap();
    assert_eq!(*loaded.groups[0].databases.limits(), Limits::default());
    stop(loaded, true);
}

//! Start-up recovery: reads the node's identity and cluster state from its data directory, then
//! rebuilds each group from its snapshot and the log. Entries are replayed by [`GroupReplica::apply`],
//! exactly as they were first applied.

mod children;
mod directory;
mod disk;
mod disk_space;
mod inspect;
mod rebuild;
mod redis_files;
pub mod replay;
mod replicas;
mod retire;
mod snapshot_format;
mod snapshots;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::Topology;
use ringfort_cluster::{GroupId, GroupNumber, NodeId, ReplicaId};
use ringfort_durability::wal::{recover_sparing, Headroom, Recovered, WalError};
use ringfort_durability::{
    DiskLock, DiskWorker, DurabilityMode, LastStop, Marker, RecoverOptions, SharedDisk, StateKeeper,
};
use ringfort_settings::{Durability, Startup};
use ringfort_store::Limits;

use crate::group::GroupReplica;
use crate::os::allocator::begin_worker_memory;
use crate::os::background::{in_the_background, on_a_thread};
use crate::os::process::{boot_id, stop_the_process};
use rebuild::Rebuild;
use replay::GroupReplay;
use replicas::RecoveryInputs;
use snapshots::RecoveredSnapshots;

pub use children::ChildDisposition;
pub(crate) use directory::random_seed;
pub use directory::{found, found_alone, hash_seed, open_directory, peek, Directory};
pub use disk::NodeStorage;
pub(crate) use disk_space::snapshot_reserve;
pub use disk_space::SnapshotSize;
pub use inspect::{check_writable_directory, inspect_directory, is_standalone_store};
pub use rebuild::{named, named_few, named_shards};
pub use redis_files::data_of_redis;
pub use replicas::restored;
pub(crate) use replicas::{child_replica, empty_group, new_databases, newcomer, placeholder};
pub use snapshot_format::{
    describe, ends_within_entry, read_snapshot, BadRecords, LoadedSnapshot, SnapshotExtra,
};

const SYNC_EVERY: Duration = Duration::from_secs(1);

/// Why a node cannot start, and the remedy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartError(pub String);

impl StartError {
    fn from(error: impl std::fmt::Display) -> Self {
        Self(error.to_string())
    }

    /// For `map_err` on a file operation.
    fn cannot<'a>(verb: &'a str, path: &'a Path) -> impl FnOnce(std::io::Error) -> Self + 'a {
        move |error| Self(format!("cannot {verb} {}: {error}", path.display()))
    }
}

/// The recovered state of a node.
pub struct Loaded {
    pub node_id: NodeId,
    /// The founding groups, the meta group, and then the groups that were divided off.
    pub groups: Vec<GroupReplica>,
    /// `None` with `--durability none`.
    pub disk: Option<NodeStorage>,
    /// The directory's lock, unless `disk` holds it.
    pub lock: Option<DiskLock>,
    pub keys: u64,
    /// In the same order.
    pub snapshots: Vec<SnapshotSize>,
    pub state: Arc<StateKeeper>,
    /// Replicas whose data is gone. They never start again.
    pub lost: Vec<(GroupId, ReplicaId)>,
    /// Replicas that may have lost acknowledged entries. They keep their data, but are inactive.
    pub suspect: Vec<(GroupId, ReplicaId)>,
}

/// What recovery passes on to [`NodeStorage`].
struct RecoveredLog {
    recovered: Recovered,
    /// Groups without a replica that still have entries in the log.
    orphans: BTreeSet<GroupNumber>,
    marker: Marker,
}

/// Recovers the node. `topology` is the newest one known; `limits` apply to new groups. A member
/// of a larger cluster loads at low priority: it may share its machine with nodes that serve.
///
/// # Errors
/// The data is corrupt, or the settings do not match it.
pub fn load(
    directory: Directory,
    startup: &Startup,
    topology: &Topology,
    limits: Limits,
) -> Result<Loaded, StartError> {
    let disk = directory.disk.clone();
    let read = || {
        // Most nodes have one worker.
        begin_worker_memory(0);
        recover(directory, startup, topology, limits)
    };
    let read = match topology.nodes.len() > 1 {
        true => in_the_background(read),
        false => on_a_thread(read),
    };
    let (mut loaded, log) = read.map_err(StartError::from)??;
    let Some(log) = log else {
        return Ok(loaded);
    };
    let sync_every = (startup.durability == Durability::Everysec).then_some(SYNC_EVERY);
    let failed = Box::new(|error: WalError| stop_the_process(&error));
    let (worker, thread) = DiskWorker::start(sync_every, failed).map_err(StartError::from)?;
    let memory = loaded.groups.iter().map(|it| it.databases.bytes() as u64);
    let headroom = Arc::new(Headroom::default());
    headroom.set(snapshot_reserve(memory.zip(loaded.snapshots.clone())));
    loaded.disk = Some(NodeStorage {
        disk,
        dir: startup.dir.clone(),
        worker,
        thread,
        recovered: log.recovered,
        headroom,
        marker: log.marker,
        state: loaded.state.clone(),
        orphans: log.orphans,
        _lock: loaded.lock.take(),
    });
    Ok(loaded)
}

/// Whether a node that is a cluster of one has keys, or may have some in entries that it has not applied. Loads all data to find out,
/// and releases the directory.
///
/// # Errors
/// See [`load`].
pub fn has_keys(
    directory: Directory,
    startup: &Startup,
    topology: &Topology,
) -> Result<bool, StartError> {
    let read = || {
        let (loaded, _) = recover(directory, startup, topology, Limits::default())?;
        let is_behind =
            |it: &GroupReplica| it.meta.is_none() && it.replica.last_index() > it.applied().0;
        Ok(loaded.keys > 0 || loaded.groups.iter().any(is_behind))
    };
    on_a_thread(read).map_err(StartError::from)?
}

fn recover(
    mut directory: Directory,
    startup: &Startup,
    topology: &Topology,
    limits: Limits,
) -> Result<(Loaded, Option<RecoveredLog>), StartError> {
    if directory.changes_durability() {
        directory.begin_run(startup)?;
    }
    if directory.old_data().is_some() && startup.durability != Durability::None {
        return Err(StartError(format!(
            "{} contains the data of a standalone node, which cannot join another cluster: start \
             without --join, or with another --dir",
            directory.dir.display()
        )));
    }
    check_settings(directory.last.as_ref(), startup, topology)?;
    let inputs = RecoveryInputs::new(&directory, startup, topology, limits)?;
    inputs.drop_forgotten()?;
    let mut groups: Vec<GroupReplica> = inputs.numbers().map(|it| inputs.empty(it)).collect();
    let mut lost = directory.lost.clone();
    let (snapshots, log) = if startup.durability == Durability::None {
        inputs.start_all(&mut groups, None, &mut Rebuild::new(&inputs, false))?;
        (Vec::new(), None)
    } else {
        let (snapshots, log) = recover_files(&directory, &inputs, &mut groups, &mut lost)?;
        (snapshots, Some(log))
    };
    let keyspaces = groups.iter().flat_map(|group| group.databases.iter());
    let loaded = Loaded {
        node_id: directory.node_id,
        keys: keyspaces.map(|keyspace| keyspace.len() as u64).sum(),
        lost: inputs.all_lost(&lost),
        suspect: directory.state.suspects(),
        groups,
        snapshots,
        disk: None,
        lock: Some(directory.lock),
        state: directory.state,
    };
    Ok((loaded, log))
}

/// Loads the snapshots, replays the log and starts the replicas. Adds discarded ones to `lost`.
fn recover_files(
    directory: &Directory,
    inputs: &RecoveryInputs,
    groups: &mut [GroupReplica],
    lost: &mut Vec<(GroupId, ReplicaId)>,
) -> Result<(Vec<SnapshotSize>, RecoveredLog), StartError> {
    let (disk, dir) = (&directory.disk, &directory.dir);
    let (snapshot_dir, log_dir) = (dir.join("snapshots"), dir.join("wal"));
    for dir in [&snapshot_dir, &log_dir] {
        (disk.create_dir(dir)).map_err(StartError::cannot("create", dir))?;
    }
    (disk.sync_dir(dir)).map_err(StartError::cannot("sync", dir))?;
    let (marker, last) = (new_marker(inputs), directory.last.as_ref());
    let lost_power =
        last.is_some_and(|last| last.is_suspect(&marker.boot_id)) && !planted!(SuspectIgnored);
    let mut rebuild = Rebuild::new(inputs, lost_power);
    let mut found = RecoveredSnapshots::load(disk, &snapshot_dir, groups, &mut rebuild)?;
    for &number in &found.skipped {
        let group = &mut groups[inputs.position(number)];
        // The other replicas rely on what this one has acknowledged, so it cannot restart empty.
        if inputs.has_others(group) {
            lost.extend(inputs.mark_lost(group)?);
        }
    }
    let last_stop = LastStop::of(last, &marker.boot_id);
    let (recovered, mut orphans) = replay(disk, &log_dir, last_stop, &found, groups, &mut rebuild)?;
    for group in groups.iter_mut() {
        if inputs.has_lost_founding_log(group, recovered.hard_states().get(&group.stored.file_id)) {
            lost.extend(inputs.mark_lost(group)?);
        }
    }
    for loss in &recovered.losses {
        tracing::warn!(
            file = %loss.path.display(),
            offset = loss.offset,
            records = loss.records,
            segments = loss.segments,
            "log truncated; the records and segments after this offset were discarded"
        );
    }
    if lost_power {
        tracing::warn!(
            "the machine stopped without a clean shutdown; writes from its last second may be lost"
        );
    }
    if lost_power
        || recovered.losses.iter().any(|loss| loss.damage.is_some()) && !planted!(DamageAccepted)
    {
        inputs.mark_suspects(groups)?;
    }
    inputs.start_all(groups, Some(&recovered), &mut rebuild)?;
    rebuild.persist()?;
    for (&number, &replica) in &rebuild.discarded {
        groups[inputs.position(number)] = inputs.empty(number);
        found.remove(disk, &snapshot_dir, inputs, number)?;
        orphans.insert(number);
        lost.push(replica);
    }
    // Not earlier: an interrupted recovery must still see how the previous run ended. Not later:
    // an open log has no end mark, which would contradict a marker that says "clean".
    marker.write(disk, dir).map_err(StartError::from)?;
    (orphans.iter()).for_each(|number| directory.state.mark_stale_data(inputs.group(*number)));
    let log = RecoveredLog {
        recovered,
        orphans,
        marker,
    };
    Ok((found.sizes, log))
}

/// Replays the log, and also returns the groups whose entries in it are orphaned. Replicas that are
/// discarded are recorded as such before any file is changed.
fn replay(
    disk: &SharedDisk,
    dir: &Path,
    last_stop: LastStop,
    snapshots: &RecoveredSnapshots,
    groups: &mut [GroupReplica],
    rebuild: &mut Rebuild,
) -> Result<(Recovered, BTreeSet<GroupNumber>), StartError> {
    let inputs = rebuild.inputs;
    let options = RecoverOptions {
        last_stop,
        accept_data_loss: inputs.startup.accept_data_loss,
    };
    let absent = inputs.numbers().filter(|it| !rebuild.keeps(*it)).collect();
    let mut reload = |number| snapshots.reload(disk, inputs, number);
    let replay = GroupReplay::new(groups, options.accept_data_loss, &mut reload);
    let replay = replay.without(absent).with_splits(inputs);
    let (replay, rebuild) = (RefCell::new(replay), RefCell::new(rebuild));
    let recovered = recover_sparing(
        disk,
        dir,
        options,
        |record| (record.items.iter()).try_for_each(|item| replay.borrow_mut().item(&item)),
        |damaged| (rebuild.borrow_mut()).corrupt_log(damaged, &mut replay.borrow_mut()),
        || {
            let (mut rebuild, mut replay) = (rebuild.borrow_mut(), replay.borrow_mut());
            while let Some((number, gap)) = replay.take_gap() {
                rebuild.incomplete(&replay.groups[inputs.position(number)], gap)?;
                replay.discard(number);
            }
            rebuild.persist()
        },
    );
    let recovered = recovered.map_err(StartError::from)?;
    Ok((recovered, replay.into_inner().into_traces()))
}

fn new_marker(inputs: &RecoveryInputs) -> Marker {
    let startup = inputs.startup;
    Marker {
        boot_id: boot_id(),
        clean: false,
        durability: match startup.durability {
            Durability::Always => DurabilityMode::Always,
            Durability::Everysec => DurabilityMode::Everysec,
            Durability::None => DurabilityMode::None,
        },
        threads: startup.workers as u32,
        shards: u32::from(inputs.topology.founding_shards()),
        databases: startup.databases,
        hash_seed: inputs.seed,
        node_id: inputs.node_id,
        cluster_state: true,
    }
}

/// Checks the settings against the marker of the last run.
fn check_settings(
    last: Option<&Marker>,
    startup: &Startup,
    topology: &Topology,
) -> Result<(), StartError> {
    if topology.group_map().is_none() {
        return Err(StartError("the stored topology has no shards".into()));
    }
    let Some(last) = last.filter(|_| startup.durability != Durability::None) else {
        return Ok(());
    };
    let (dir, groups, databases) = (startup.dir.display(), last.shards, last.databases);
    // In a cluster, `--shards` is ignored: it applies only to founding one.
    let is_flag_wrong = topology.nodes.len() == 1 && groups != u32::from(startup.shards);
    if is_flag_wrong || groups != u32::from(topology.founding_shards()) {
        return Err(StartError(format!(
            "shards: {dir} was made with {groups} shards, and this setting is only the initial \
             number: start with --shards {groups}, and use `ringfort shard split` to get more"
        )));
    }
    if databases > startup.databases {
        return Err(StartError(format!(
            "databases: {dir} was made with {databases} databases, which may contain keys: start \
             with --databases {databases} or more"
        )));
    }
    Ok(())
}

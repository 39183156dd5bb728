//! The data directory's lock, node identity and cluster state, and the founding of a cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::{ClusterId, Node, Topology};
use ringfort_cluster::{GroupId, MapVersion, NodeId, ReplicaId};
use ringfort_controller::bootstrap::{
    initial_replicas, initial_topology, share_groups, Founding, INITIAL_EPOCH,
};
use ringfort_durability::{
    lock_directory, node_identity, stored_identity, DiskLock, Marker, PersistentNodeState,
    SharedDisk, StateKeeper,
};
use ringfort_settings::{Durability, Startup};

use super::retire::Retirement;
use super::StartError;
use crate::membership::cluster_key::create_key;
use crate::os::clock::wall_clock;

/// The key of the hash seed in the cluster's settings.
const HASH_SEED: &str = "ringfort.hash-seed";

/// A data directory that this process has locked.
pub struct Directory {
    pub disk: SharedDisk,
    pub dir: PathBuf,
    pub node_id: NodeId,
    pub state: Arc<StateKeeper>,
    /// Replicas that are lost because this run or the previous one is diskless.
    pub(super) lost: Vec<(GroupId, ReplicaId)>,
    /// The marker of the last run that stored data.
    pub(super) last: Option<Marker>,
    changes_durability: bool,
    pub(super) lock: DiskLock,
}

/// Locks the data directory and reads the node's identity and cluster state.
///
/// # Errors
/// The directory is in use, or these files are corrupt.
pub fn open_directory(startup: &Startup) -> Result<Directory, StartError> {
    open_directory_on(crate::os::disk(), startup)
}

/// Like [`open_directory`], on any disk.
pub(super) fn open_directory_on(
    disk: SharedDisk,
    startup: &Startup,
) -> Result<Directory, StartError> {
    let dir = startup.dir.clone();
    let lock = lock_directory(&disk, &dir).map_err(StartError::from)?;
    let is_diskless = startup.durability == Durability::None;
    let last = match Marker::read(&disk, &dir) {
        Err(error) if !is_diskless => return Err(StartError::from(error)),
        // A diskless run does not need the marker of an earlier run.
        read => read.ok().flatten(),
    };
    let node_id = node_identity(&disk, &dir, last.as_ref(), random).map_err(StartError::from)?;
    let keeper = open_state(&disk, &dir, node_id, last.as_ref())?;
    let state = keeper.state();
    let has_others = newest_topology(&state)?.is_some_and(|it| it.nodes.len() > 1);
    let mut directory = Directory {
        disk,
        dir,
        node_id,
        state: keeper,
        lost: Vec::new(),
        last,
        changes_durability: has_others && state.in_memory != is_diskless,
        lock,
    };
    if !directory.changes_durability {
        directory.begin_run(startup)?;
    }
    Ok(directory)
}

/// The node of a directory and its topology, read without changing anything. `None` if there are none, or if they are damaged, which
/// [`open_directory`] then reports.
pub fn peek(startup: &Startup) -> Option<(NodeId, Topology)> {
    let (disk, dir) = (crate::os::disk(), &startup.dir);
    let marker = Marker::read(&disk, dir).ok().flatten();
    let node_id = stored_identity(&disk, dir, marker.as_ref())?;
    let (keeper, _) = StateKeeper::open(&disk, dir, node_id).ok()?;
    Some((node_id, newest_topology(&keeper.state()).ok()??))
}

/// Opens `cluster-state`, which must exist if the `last` run's marker says so.
pub(super) fn open_state(
    disk: &SharedDisk,
    dir: &Path,
    node_id: NodeId,
    last: Option<&Marker>,
) -> Result<Arc<StateKeeper>, StartError> {
    let (state, exists) = StateKeeper::open(disk, dir, node_id).map_err(StartError::from)?;
    if !exists && last.is_some_and(|last| last.cluster_state) {
        return Err(StartError(format!(
            "{} is missing, so the Raft votes of this node are unknown: restore the data \
             directory from a backup, or move it away to start empty",
            dir.join("cluster-state").display()
        )));
    }
    Ok(state)
}

/// The newest stored topology, or else the founding one.
pub(super) fn newest_topology(state: &PersistentNodeState) -> Result<Option<Topology>, StartError> {
    decode(state.topology.as_ref().or(state.founding.as_ref()))
}

pub(super) fn decode(bytes: Option<&Vec<u8>>) -> Result<Option<Topology>, StartError> {
    let decoded = bytes.map(|bytes| Topology::decode(bytes)).transpose();
    decoded.map_err(|error| {
        StartError(format!(
            "cannot read the topology in the file cluster-state ({error}): start the version that \
             wrote it, or restore the data directory from a backup"
        ))
    })
}

impl Directory {
    /// Whether a member of a cluster changes from or to `durability none`, which costs it its
    /// replicas. The directory is then left as it was until [`load`](super::load), so the start can
    /// still be refused.
    pub fn changes_durability(&self) -> bool {
        self.changes_durability
    }

    /// Records whether this run is diskless. If it is, or the last one was, all earlier data is
    /// outdated: the replicas are given up and their files are moved aside.
    pub(super) fn begin_run(&mut self, startup: &Startup) -> Result<(), StartError> {
        let is_diskless = startup.durability == Durability::None;
        let mut state = self.state.state();
        if !is_diskless && !state.in_memory {
            return self.save_state(&state);
        }
        let retirement = Retirement::plan(&self.disk, &self.dir)?;
        match newest_topology(&state)?.filter(|topology| is_alone(topology, self.node_id)) {
            Some(topology) => {
                if let Some(retirement) = &retirement {
                    retirement.keep_state(self.node_id, state.clone())?;
                }
                found_again(&topology, self.node_id, startup, &mut state)?;
            }
            None => {
                self.lost.extend(state.replicas.clone());
                (self.lost.iter()).for_each(|&(group, id)| state.give_up(group, id));
            }
        }
        if let Some(retirement) = retirement {
            // First, so that a start after a crash loads none of the remaining files.
            state.in_memory = true;
            self.save_state(&state)?;
            let moved_to = retirement.run()?;
            tracing::warn!(
                moved_to = %moved_to.display(),
                "the data of an earlier run is not loaded, because a run with durability none makes it \
                 outdated; its files were moved. Delete them if you do not need them"
            );
        }
        self.last = None;
        state.in_memory = is_diskless;
        self.save_state(&state)
    }

    /// Makes a cluster of one a new node, which can join any cluster. Its files are moved aside.
    ///
    /// # Errors
    /// The disk is full or failing.
    pub fn leave_cluster(&mut self) -> Result<(), StartError> {
        let state = self.state.state();
        let in_memory = state.in_memory;
        if let Some(retirement) = Retirement::plan(&self.disk, &self.dir)? {
            retirement.keep_state(self.node_id, state.clone())?;
            // First, so that a start after a crash loads none of the remaining files.
            self.save_state(&PersistentNodeState {
                in_memory: true,
                ..state
            })?;
            let moved_to = retirement.run()?;
            tracing::info!(moved_to = %moved_to.display(), "moved the files of the standalone node aside");
        }
        tracing::warn!("this node has run alone and has no keys; it follows --join as a new node, without its users, functions and stored settings");
        self.last = None;
        self.save_state(&PersistentNodeState {
            in_memory,
            ..PersistentNodeState::default()
        })
    }

    /// The newest stored topology; `None` before the node has founded or joined a cluster.
    ///
    /// # Errors
    /// It cannot be decoded.
    pub fn topology(&self) -> Result<Option<Topology>, StartError> {
        newest_topology(&self.state.state())
    }

    /// The topology with which this node founded its cluster, if it did.
    ///
    /// # Errors
    /// It cannot be decoded.
    pub fn founding(&self) -> Result<Option<Topology>, StartError> {
        decode(self.state.state().founding.as_ref())
    }

    /// Whether this node is a founder that has never run its replicas. No topology other than the
    /// founding one is stored before their logs exist.
    pub fn is_new_founder(&self) -> bool {
        let state = self.state.state();
        state.founding.is_some() && state.topology.is_none()
    }

    /// Durably replaces the cluster state.
    ///
    /// # Errors
    /// The disk is full or failing.
    pub fn save_state(&self, state: &PersistentNodeState) -> Result<(), StartError> {
        let saved = self.state.change(|stored| stored.clone_from(state));
        saved.map_err(StartError::from)
    }

    /// The shard count and hash seed, if the data is from a standalone version without clustering.
    pub fn old_data(&self) -> Option<(u32, u64)> {
        let last = self.last.as_ref().filter(|last| !last.cluster_state)?;
        let is_unclaimed = self.state.state() == PersistentNodeState::default();
        is_unclaimed.then_some((last.shards, last.hash_seed))
    }
}

/// Whether this node is the only one, and has the only replica of every group.
fn is_alone(topology: &Topology, me: NodeId) -> bool {
    topology.nodes.keys().eq([&me])
        && (topology.places()).all(|(_, place)| place.replicas.values().map(|it| it.node).eq([me]))
}

/// Restarts a single-node cluster with its metadata but without data. The replicas keep
/// their IDs, which no other node has seen.
fn found_again(
    before: &Topology,
    me: NodeId,
    startup: &Startup,
    state: &mut PersistentNodeState,
) -> Result<(), StartError> {
    let mut again = Topology::default();
    let init = MetaCommand::Init {
        cluster_id: before.cluster_id,
        shards: u32::from(startup.shards),
        replicas: before.replicas,
        node: before.nodes[&me].clone(),
    };
    again.apply(&init).map_err(StartError::from)?;
    again.epoch = before.epoch.next();
    again.removed.clone_from(&before.removed);
    again.settings.clone_from(&before.settings);
    again.forget_exclusions();
    again.users.clone_from(&before.users);
    again.functions.clone_from(&before.functions);
    again.indexes.clone_from(&before.indexes);
    if startup.cluster.shares_groups {
        share_groups(&mut again, startup.workers as u16);
    }
    again.record_reset_of_all(wall_clock().0);
    if again.groups.ids() == before.groups.ids()
        && again.places().count() == before.places().count()
    {
        for ((_, old), at) in before.places().zip(0..) {
            let new = again.groups.get_mut(at).unwrap_or(&mut again.meta);
            new.next_replica = old.next_replica;
            new.replicas.clone_from(&old.replicas);
            new.members.clone_from(&old.members);
        }
    }
    state.replicas = (again.places())
        .filter_map(|(group, place)| Some((group, place.replica_on(me)?)))
        .collect();
    state.suspects.clear();
    state.tombstones.clear();
    state.founding = Some(again.encode().map_err(StartError::from)?);
    state.topology = None;
    Ok(())
}

/// Makes this node a founder of a cluster. Returns the founding topology once it is durable.
///
/// # Errors
/// The directory already belongs to a cluster, `node` is invalid, or the disk is failing.
pub fn found(
    directory: &Directory,
    node: Node,
    founding: Founding,
    startup: &Startup,
) -> Result<Topology, StartError> {
    let (state, dir) = (directory.state.state(), directory.dir.display());
    if state.founding.is_some() || state.topology.is_some() {
        return Err(StartError(format!("{dir} already belongs to a cluster")));
    }
    let (topology, admitted) = match founding {
        Founding::Create(others) => (new_topology(directory, node, &others, startup)?, others),
        Founding::Adopt(topology) => (*topology, Vec::new()),
    };
    directory.save_state(&PersistentNodeState {
        founding: Some(topology.encode().map_err(StartError::from)?),
        replicas: initial_replicas(&topology, directory.node_id),
        ..state
    })?;
    admitted.iter().for_each(crate::auth::audit::joined);
    Ok(topology)
}

/// Founds a single-node cluster.
///
/// # Errors
/// See [`found`].
pub fn found_alone(
    directory: &Directory,
    node: Node,
    startup: &Startup,
) -> Result<Topology, StartError> {
    found(directory, node, Founding::Create(Vec::new()), startup)
}

/// The initial topology for this node's settings. Standalone data keeps its shards and seed.
fn new_topology(
    directory: &Directory,
    node: Node,
    others: &[Node],
    startup: &Startup,
) -> Result<Topology, StartError> {
    let (shards, hash_seed) = match directory.old_data() {
        Some(old) => old,
        None => (u32::from(startup.shards), random_seed()?),
    };
    let cluster_id = ClusterId(random().map_err(no_randomness)?.max(1));
    let topology = initial_topology(cluster_id, shards, startup.cluster.replicas, node, others);
    let mut topology = topology.map_err(StartError::from)?;
    let seed = MetaCommand::SetItem {
        map: MetadataKey::Settings,
        name: HASH_SEED.into(),
        value: Some(format!("{hash_seed:016x}").into_bytes()),
    };
    for item in create_key(&topology).into_iter().chain([seed]) {
        topology.apply(&item).map_err(StartError::from)?;
    }
    topology.weigh_by_memory();
    if startup.cluster.shares_groups && directory.old_data().is_none() {
        share_groups(&mut topology, startup.workers as u16);
        if crate::os::ages_groups() {
            topology.skip_to(MapVersion(65_531), GroupId(16_383));
        }
    }
    // Both are part of the initial state, not a change to it.
    topology.epoch = INITIAL_EPOCH;
    Ok(topology)
}

/// The cluster's seed for hashing keys. One founded without a seed uses its ID.
pub fn hash_seed(topology: &Topology) -> u64 {
    let hex = topology.settings.get(HASH_SEED);
    let seed = hex.and_then(|hex| u64::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok());
    seed.unwrap_or(topology.cluster_id.0 as u64)
}

fn random() -> std::io::Result<u128> {
    let mut bytes = [0; 16];
    crate::os::process::fill_random(&mut bytes).map(|()| u128::from_be_bytes(bytes))
}

pub(crate) fn random_seed() -> Result<u64, StartError> {
    Ok(random().map_err(no_randomness)? as u64)
}

fn no_randomness(error: std::io::Error) -> StartError {
    StartError(format!("cannot read /dev/urandom: {error}"))
}

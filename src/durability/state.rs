//! The cluster state file: the node's bootstrap pledge, the newest topology that it knows, and the replicas that it has
//! started and dropped. Always written durably, whatever the durability mode. Interpreting it is up to the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bincode::{Decode, Encode};
use ringfort_cluster::heal::meta::{has_newer, newest};
use ringfort_cluster::topology::{Topology, META_GROUP};
use ringfort_cluster::{codec, Epoch, GroupId, NodeId, ReplicaId};

use super::disk::{is_full, read_full_at, write_all_at, SharedDisk};
use super::marker::DirectoryError;

const NAME: &str = "cluster-state";
const TEMP_NAME: &str = "cluster-state.tmp";
/// Holds disk space for the next write. A diskless node needs no other, so it can restart on a full disk.
const RESERVE_NAME: &str = "cluster-state.reserve";
const RESERVE_BYTES_MIN: u64 = 64 << 10;
const MAGIC: [u8; 8] = *b"RINGFCST";
/// Raised with every format change that an older version cannot read.
const FORMAT_VERSION: u32 = 1;
/// Magic and version.
const HEAD_BYTES: usize = 12;
const CRC_BYTES: usize = 4;
/// The length value that marks an absent section.
const ABSENT: u32 = u32::MAX;
/// Two topologies of the largest size, and the rest.
const STATE_BYTES_MAX: usize = 3 * codec::VALUE_BYTES_MAX;

/// The promised ballot is stored as the tombstone of this nonexistent group, so that older versions can still read the
/// file.
const BALLOT: GroupId = GroupId(META_GROUP.0 - 1);

/// A node's persistent cluster state. The groups are the shards, and the meta group under its own id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersistentNodeState {
    /// The bootstrap state, as encoded by the bootstrap code. Empty if there is none.
    pub bootstrap: Vec<u8>,
    /// The topology with which this node founded its cluster, if it did.
    pub founding: Option<Vec<u8>>,
    /// The newest stored topology.
    pub topology: Option<Vec<u8>>,
    /// The replicas that this node has started and not dropped.
    pub replicas: BTreeMap<GroupId, ReplicaId>,
    /// For each group, the last replica that was dropped here. No replica up to that id may ever start again.
    pub tombstones: BTreeMap<GroupId, ReplicaId>,
    /// Replicas that may have lost entries that they acknowledged. They do not participate until that is resolved.
    pub suspects: BTreeSet<GroupId>,
    /// The replicas were started by a process without persistence.
    pub in_memory: bool,
}

/// The small fields of the state, which are encoded together.
#[derive(Encode, Decode)]
struct Rest {
    node: NodeId,
    replicas: BTreeMap<GroupId, ReplicaId>,
    tombstones: BTreeMap<GroupId, ReplicaId>,
    suspects: BTreeSet<GroupId>,
    in_memory: bool,
}

impl PersistentNodeState {
    /// Permanently drops a replica, and records its tombstone.
    pub fn give_up(&mut self, group: GroupId, id: ReplicaId) {
        if self.replicas.get(&group) == Some(&id) {
            self.replicas.remove(&group);
            self.suspects.remove(&group);
        }
        let tombstone = self.tombstones.entry(group).or_default();
        *tombstone = id.max(*tombstone);
    }

    /// Promises a ballot for a restart of the meta group, and tombstones its replicas up to the id `last`.
    pub fn promise_ballot(&mut self, ballot: Epoch, last: ReplicaId) {
        self.give_up(BALLOT, ReplicaId(ballot.0));
        let tombstone = self.tombstones.entry(META_GROUP).or_default();
        *tombstone = last.max(*tombstone);
    }

    fn encode(&self, node: NodeId) -> Result<Vec<u8>, String> {
        let rest = Rest {
            node,
            replicas: self.replicas.clone(),
            tombstones: self.tombstones.clone(),
            suspects: self.suspects.clone(),
            in_memory: self.in_memory,
        };
        let rest = codec::encode(&rest).map_err(|error| error.to_string())?;
        let parts = [
            Some(&rest),
            Some(&self.bootstrap),
            self.founding.as_ref(),
            self.topology.as_ref(),
        ];
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        for part in parts {
            let len = part.map_or(ABSENT, |part| part.len() as u32);
            bytes.extend_from_slice(&len.to_le_bytes());
            bytes.extend(part.into_iter().flatten());
        }
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        match bytes.len() {
            len if len > STATE_BYTES_MAX => Err(format!("{len} bytes exceed the size limit")),
            _ => Ok(bytes),
        }
    }

    fn decode(bytes: &[u8], node: NodeId, path: &Path) -> Result<Self, DirectoryError> {
        let damaged = |what: &str| DirectoryError::Damaged {
            path: path.to_owned(),
            what: what.to_owned(),
        };
        let body = bytes.strip_prefix(&MAGIC);
        let body = body.ok_or_else(|| damaged("not a cluster state file"))?;
        let (version, body) = body
            .split_first_chunk()
            .ok_or_else(|| damaged("the file is truncated"))?;
        let version = u32::from_le_bytes(*version);
        let (mut body, crc) = body
            .split_last_chunk::<CRC_BYTES>()
            .ok_or_else(|| damaged("the file is truncated"))?;
        if u32::from_le_bytes(*crc) != crc32fast::hash(&bytes[..bytes.len() - CRC_BYTES]) {
            return Err(damaged("checksum mismatch"));
        }
        if version != FORMAT_VERSION {
            return Err(DirectoryError::Version {
                path: path.to_owned(),
                version: version.to_string(),
                known: FORMAT_VERSION,
            });
        }
        let mut part = || take_part(&mut body).ok_or_else(|| damaged("invalid section layout"));
        let (rest, bootstrap, founding, topology) = (part()?, part()?, part()?, part()?);
        let rest = codec::decode::<Rest>(&rest.unwrap_or_default());
        let rest = rest.map_err(|error| damaged(&error.to_string()))?;
        if rest.node != node {
            return Err(damaged(&format!("it belongs to node {}", rest.node)));
        }
        Ok(Self {
            bootstrap: bootstrap.unwrap_or_default(),
            founding,
            topology,
            replicas: rest.replicas,
            tombstones: rest.tombstones,
            suspects: rest.suspects,
            in_memory: rest.in_memory,
        })
    }
}

/// Takes the next section. The outer `None` means that the bytes are invalid, the inner one that the section is absent.
fn take_part(body: &mut &[u8]) -> Option<Option<Vec<u8>>> {
    let (len, rest) = body.split_first_chunk()?;
    let len = u32::from_le_bytes(*len);
    if len == ABSENT {
        *body = rest;
        return Some(None);
    }
    let (part, rest) = rest.split_at_checked(len as usize)?;
    *body = rest;
    Some(Some(part.to_vec()))
}

/// Why a replica cannot be started or dropped on this node.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    #[error("group {0}: replica {1} was removed from this node and cannot be restarted")]
    GivenUp(GroupId, ReplicaId),
    #[error("group {0}: replica {1} still exists on this node")]
    Occupied(GroupId, ReplicaId),
    #[error("group {0}: the data of a previous replica has not been deleted yet")]
    NotGone(GroupId),
    #[error("group {0} is not on this node, or belongs to another worker")]
    NoPlace(GroupId),
    #[error("group {0}: {1}")]
    Log(GroupId, String),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// The node's cluster state, shared by all its threads. Everything that it returns is durable.
pub struct StateKeeper {
    disk: SharedDisk,
    dir: PathBuf,
    node: NodeId,
    kept: Mutex<Kept>,
    /// Held for a whole change, including its sync. Always taken before `kept`, which is never held during I/O, so
    /// readers do not wait for the disk.
    changing: Mutex<()>,
}

#[derive(Default)]
struct Kept {
    state: PersistentNodeState,
    /// The groups whose snapshots and log may still contain data of an earlier replica.
    littered: BTreeSet<GroupId>,
    /// Whether the file exists.
    is_stored: bool,
}

impl StateKeeper {
    /// Reads the node's state from this directory, which must be locked. Also returns whether the file existed.
    ///
    /// # Errors
    /// The file is corrupt or belongs to another node, or the disk fails.
    pub fn open(
        disk: &SharedDisk,
        dir: &Path,
        node: NodeId,
    ) -> Result<(Arc<Self>, bool), DirectoryError> {
        let found = read(disk, &dir.join(NAME), node)?;
        let existed = found.is_some();
        let kept = Kept {
            state: found.unwrap_or_default(),
            is_stored: existed,
            ..Kept::default()
        };
        let keeper = Self {
            disk: disk.clone(),
            dir: dir.to_owned(),
            node,
            kept: Mutex::new(kept),
            changing: Mutex::default(),
        };
        Ok((Arc::new(keeper), existed))
    }

    /// A copy of the current state.
    pub fn state(&self) -> PersistentNodeState {
        self.lock().state.clone()
    }

    /// The replica that this node has of a group.
    pub fn replica(&self, group: GroupId) -> Option<ReplicaId> {
        self.lock().state.replicas.get(&group).copied()
    }

    /// The last replica of a group that was dropped here.
    pub fn tombstone(&self, group: GroupId) -> Option<ReplicaId> {
        self.lock().state.tombstones.get(&group).copied()
    }

    /// The highest ballot that was promised for a restart of the meta group.
    pub fn promised_ballot(&self) -> Epoch {
        Epoch(self.tombstone(BALLOT).unwrap_or_default().0)
    }

    /// The newest stored topology.
    pub fn topology(&self) -> Option<Topology> {
        let bytes = self.lock().state.topology.clone();
        Topology::decode(&bytes?).ok()
    }

    /// The suspect replicas, which do not participate until their state is resolved.
    pub fn suspects(&self) -> Vec<(GroupId, ReplicaId)> {
        let kept = self.lock();
        let id = |group: &GroupId| Some((*group, *kept.state.replicas.get(group)?));
        kept.state.suspects.iter().filter_map(id).collect()
    }

    /// Whether this node's replica of a group is suspect.
    pub fn is_suspect(&self, group: GroupId) -> bool {
        self.lock().state.suspects.contains(&group)
    }

    /// Changes the state. It is durable when this returns.
    ///
    /// # Errors
    /// A failing or full disk. The previous state remains in effect.
    pub fn change(
        &self,
        change: impl FnOnce(&mut PersistentNodeState),
    ) -> Result<(), DirectoryError> {
        let _changing = self.begin_change();
        let mut next = self.lock().state.clone();
        change(&mut next);
        self.put(next)
    }

    /// Stores a topology, unless the stored one is at least as new. Call it before acting on the topology.
    ///
    /// # Errors
    /// A failing or full disk.
    pub fn keep_topology(&self, topology: &Topology) -> Result<(), DirectoryError> {
        let _changing = self.begin_change();
        let topology = match self.topology() {
            Some(kept) if !has_newer(topology, (kept.epoch, kept.meta.changed)) => return Ok(()),
            Some(kept) => newest(kept, topology.clone()),
            None => topology.clone(),
        };
        let path = self.dir.join(NAME);
        let encoded = topology.encode().map_err(io::Error::other);
        let encoded = encoded.map_err(|error| DirectoryError::io("write", &path, error))?;
        let mut next = PersistentNodeState {
            topology: Some(encoded),
            ..self.lock().state.clone()
        };
        // No topology from this one on gives a forgotten group a replica.
        next.tombstones
            .retain(|group, _| !topology.is_forgotten(*group));
        self.put(next)
    }

    /// Atomically records that these replicas start. Call it before any of them participates in its group.
    ///
    /// # Errors
    /// One of them must not start here, or the disk fails. Nothing is recorded then.
    pub fn begin_replicas(&self, begun: &[(GroupId, ReplicaId)]) -> Result<(), ReplicaError> {
        let has_begun = |kept: &Kept, (group, id)| kept.state.replicas.get(&group) == Some(&id);
        // Already recorded, so do not wait for another thread's change.
        if begun.iter().all(|&one| has_begun(&self.lock(), one)) {
            return Ok(());
        }
        let _changing = self.begin_change();
        let kept = self.lock();
        let mut next = kept.state.clone();
        for &(group, id) in begun {
            match next.replicas.get(&group) {
                Some(&here) if here == id => continue,
                Some(&here) => return Err(ReplicaError::Occupied(group, here)),
                None => {}
            }
            let tombstone = next.tombstones.get(&group);
            if tombstone.is_some_and(|&tombstone| id <= tombstone) {
                return Err(ReplicaError::GivenUp(group, id));
            }
            if kept.littered.contains(&group) {
                return Err(ReplicaError::NotGone(group));
            }
            next.replicas.insert(group, id);
        }
        drop(kept);
        Ok(self.put(next)?)
    }

    /// Atomically records that these replicas are dropped. None of their groups can start here again until
    /// [`StateKeeper::tidied`] reports that their data is gone.
    ///
    /// # Errors
    /// A failing disk. Nothing is recorded then.
    pub fn end_replicas(&self, ended: &[(GroupId, ReplicaId)]) -> Result<(), DirectoryError> {
        let has_ended = |kept: &Kept, (group, id)| {
            kept.state.replicas.get(&group) != Some(&id)
                && kept.state.tombstones.get(&group) >= Some(&id)
        };
        // Already recorded, so do not wait for another thread's change.
        if ended.iter().all(|&one| has_ended(&self.lock(), one)) {
            return Ok(());
        }
        let _changing = self.begin_change();
        let mut next = self.lock().state.clone();
        let mut littered = BTreeSet::new();
        for &(group, id) in ended {
            if next.replicas.get(&group) == Some(&id) {
                littered.insert(group);
            }
            next.give_up(group, id);
        }
        self.put(next)?;
        self.lock().littered.append(&mut littered);
        Ok(())
    }

    /// Records that snapshots and the log may contain data of an earlier replica of the group.
    pub fn mark_stale_data(&self, group: GroupId) {
        self.lock().littered.insert(group);
    }

    /// Whether snapshots and the log may contain data of an earlier replica of the group.
    pub fn is_littered(&self, group: GroupId) -> bool {
        self.lock().littered.contains(&group)
    }

    /// Records that neither snapshots nor the log can restore data of the group's earlier replicas any more.
    pub fn tidied(&self, group: GroupId) {
        self.lock().littered.remove(&group);
    }

    /// The caller must hold `changing`.
    fn put(&self, next: PersistentNodeState) -> Result<(), DirectoryError> {
        let is_current = {
            let kept = self.lock();
            kept.is_stored && next == kept.state
        };
        // Even an empty state is written, because the marker will say that the file exists.
        if !is_current {
            self.write(&next)?;
            let mut kept = self.lock();
            (kept.state, kept.is_stored) = (next, true);
        }
        Ok(())
    }

    fn begin_change(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, state: &PersistentNodeState) -> Result<(), DirectoryError> {
        let (temp, path) = (self.dir.join(TEMP_NAME), self.dir.join(NAME));
        let failed = |error| DirectoryError::io("write", &path, error);
        let bytes = state.encode(self.node);
        let bytes = bytes.map_err(|error| failed(io::Error::other(error)))?;
        let write = || {
            let file = self.disk.create(&temp)?;
            write_all_at(&*file, 0, &bytes)?;
            file.sync()
        };
        let reserve = self.dir.join(RESERVE_NAME);
        let written = match write() {
            Err(error) if is_full(&error) && self.disk.remove(&reserve).is_ok() => {
                // A file system may reuse the space only once the removal is durable.
                self.disk.sync_dir(&self.dir).and_then(|()| write())
            }
            written => written,
        };
        written
            .and_then(|()| self.disk.rename(&temp, &path))
            // The rename is not durable until the directory is synced.
            .and_then(|()| self.disk.sync_dir(&self.dir))
            .map_err(failed)?;
        if state.in_memory {
            if let Err(error) = self.reserve_space(&reserve, bytes.len() as u64) {
                tracing::debug!(%error, "cannot reserve disk space for the cluster state");
            }
        }
        Ok(())
    }

    /// Reserves room for a state that has grown, or on a full disk as much as is left.
    fn reserve_space(&self, path: &Path, state_bytes: u64) -> io::Result<()> {
        let file = self.disk.open(path).or_else(|_| self.disk.create(path))?;
        let (held, wanted) = (file.len()?, (4 * state_bytes).max(RESERVE_BYTES_MIN));
        match held < wanted {
            true => file.allocate(wanted.min(held.saturating_add(self.disk.free(&self.dir)?))),
            false => Ok(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read(
    disk: &SharedDisk,
    path: &Path,
    node: NodeId,
) -> Result<Option<PersistentNodeState>, DirectoryError> {
    let file = match disk.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(DirectoryError::io("open", path, error)),
    };
    let failed = |error| DirectoryError::io("read", path, error);
    let len = file.len().map_err(failed)?;
    if !(HEAD_BYTES as u64..=STATE_BYTES_MAX as u64).contains(&len) {
        return Err(DirectoryError::Damaged {
            path: path.to_owned(),
            what: format!("invalid cluster state size: {len} bytes"),
        });
    }
    let mut bytes = vec![0; len as usize];
    let read = read_full_at(&*file, 0, &mut bytes).map_err(failed)?;
    PersistentNodeState::decode(&bytes[..read], node, path).map(Some)
}

#[cfg(test)]
mod tests;

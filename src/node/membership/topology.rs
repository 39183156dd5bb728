//! The newest topology that this node knows, shared by all its threads. `raft::topology` applies it
//! to a worker.

use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use ringfort_cluster::entry::{SEMANTICS_SERVED_MIN, SEMANTICS_VERSION};
use ringfort_cluster::topology::{Node, NodePorts, Topology, PEER_PORT_NONE};
use ringfort_cluster::{Epoch, GroupId, MapVersion, MetaError, NodeId, ReplicaId};
use tokio::sync::Notify;

use ringfort_commands::scripting::Scripts;
use ringfort_settings::{Settings, Startup};

use super::delayed_flush::FlushBarrier;
use super::group_numbers::GroupTable;
use super::lease::MetadataLease;
use super::script_generation::generation_in;
use super::versioned::Versioned;
use super::view::described;
use crate::metrics::report::Identity;

/// The error that a removed node returns to clients.
pub(crate) const REMOVED: &str = "CLUSTERDOWN this node was removed from the cluster; the command was not applied: ask another node";

/// Persists a topology. The error is a text for the operator.
pub type Keeper = Box<dyn Fn(&Topology) -> Result<(), String> + Send + Sync>;

/// Replicas that are assigned to this node but must not start empty under their IDs, because they
/// may have acknowledged entries that it no longer has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Doubts {
    /// Their data is gone.
    pub lost: Vec<(GroupId, ReplicaId)>,
    /// They may have lost their newest entries.
    pub suspect: Vec<(GroupId, ReplicaId)>,
}

impl Doubts {
    pub(crate) fn has(&self, replica: (GroupId, ReplicaId)) -> bool {
        self.lost.contains(&replica) || self.suspect.contains(&replica)
    }
}

/// The current topology, and this node's state with respect to it.
#[derive(Default)]
pub struct TopologyCell {
    /// Its version is the topology's epoch.
    newest: Versioned<Topology>,
    /// The semantics version of `newest`.
    semantics: AtomicU16,
    /// The version of the map if it has one group and no change is under way, or else 0.
    undivided_version: AtomicU32,
    /// See [`TopologyCell::map_version`].
    map_version: AtomicU32,
    /// The version of the map once the change that is under way has ended.
    next_version: AtomicU32,
    /// How often one of these two has grown.
    map_changes: AtomicU32,
    /// See [`TopologyCell::restarted_at`].
    restarts: GroupTable<AtomicU64>,
    doubts: Mutex<Doubts>,
    /// See [`TopologyCell::set_founding`].
    is_founding: AtomicBool,
    keeper: OnceLock<Keeper>,
    /// Follow the topology's cluster-wide values.
    settings: Option<Arc<Settings>>,
    /// Follow the topology's script generation.
    scripts: Arc<Scripts>,
    /// Follows the topology's delayed flush.
    pub flush_barrier: FlushBarrier,
    /// Confirms the topology's users and functions.
    pub lease: MetadataLease,
    changed: Notify,
    replaced: Notify,
}

impl TopologyCell {
    pub fn new(settings: Arc<Settings>) -> Self {
        Self {
            settings: Some(settings),
            ..Self::default()
        }
    }

    /// The node's script cache, which is emptied when a topology records a SCRIPT FLUSH.
    pub(crate) fn scripts(&self) -> Arc<Scripts> {
        self.scripts.clone()
    }

    /// Stores a topology if it is newer and of the same cluster. Returns whether it did.
    pub fn offer(&self, topology: Arc<Topology>) -> bool {
        let (epoch, version) = (topology.epoch.0, topology.map_version());
        let next_version = MapVersion(version.0 + u32::from(topology.is_regrouping()));
        let is_taken = (self.newest)
            .update(|newest| self.accept(newest, &topology).then_some((topology, epoch)));
        if is_taken {
            self.raise(&self.next_version, next_version);
            self.note_map_version(version);
            self.replaced.notify_waiters();
            self.wake();
        }
        is_taken
    }

    /// Whether the map of this version is current and has one group, which is not being divided.
    #[inline]
    pub(crate) fn is_undivided_in(&self, map_version: MapVersion) -> bool {
        self.undivided_version.load(Ordering::Relaxed) == map_version.0
    }

    /// Whether the map of this version is current, and no change of it is announced.
    #[inline]
    pub(crate) fn is_settled_in(&self, map_version: MapVersion) -> bool {
        self.next_version.load(Ordering::Relaxed) == map_version.0
    }

    /// Whether `topology` replaces `newest`. If so, applies its settings before any thread sees it.
    fn accept(&self, newest: &Topology, topology: &Topology) -> bool {
        let is_newer = topology.epoch > newest.epoch;
        let is_ours = !newest.is_formed() || newest.cluster_id == topology.cluster_id;
        if is_newer && !is_ours {
            tracing::error!(
            local = %newest.cluster_id,
            received = %topology.cluster_id,
            "ignoring a topology of another cluster; check the peer addresses"
            );
        }
        if !is_newer || !is_ours {
            return false;
        }
        if let Some(settings) = &self.settings {
            let is_alone = topology.nodes.len() <= 1;
            for (name, value) in settings.follow_cluster(&topology.settings, is_alone) {
                tracing::info!(setting = %name, %value, "applied a cluster-wide setting change");
            }
        }
        self.scripts.advance(generation_in(topology));
        self.flush_barrier.follow(topology);
        self.lease.follow(topology);
        for (group, epoch) in topology.restart_epochs().pairs() {
            (self.restarts.entry(group)).store(epoch.0, Ordering::Release);
        }
        let sole = topology
            .group_map()
            .filter(|it| it.sole().is_some() && !topology.is_regrouping());
        self.undivided_version
            .store(sole.map_or(0, |it| it.version().0), Ordering::Relaxed);
        self.semantics
            .store(semantics_of(topology), Ordering::Release);
        true
    }

    /// The epoch of the newest topology; zero before any is known.
    #[inline]
    pub fn epoch(&self) -> Epoch {
        Epoch(self.newest.version())
    }

    /// The epoch in which a group last restarted empty; zero if it never has.
    #[inline]
    pub fn restarted_at(&self, group: GroupId) -> Epoch {
        if planted!(ResetForgotten) {
            return Epoch::ZERO;
        }
        let epoch = self.restarts.get(group);
        Epoch(epoch.map_or(0, |it| it.load(Ordering::Acquire)))
    }

    /// The newest version of the group map that is known to be in effect. A split takes effect when
    /// its group commits it, and the topology records that only later.
    pub fn map_version(&self) -> MapVersion {
        MapVersion(self.map_version.load(Ordering::Acquire))
    }

    /// A local replica or another node has shown that this version is in effect.
    #[inline]
    pub fn note_map_version(&self, version: MapVersion) {
        self.raise(&self.map_version, version);
    }

    /// A number that changes when the workers may have to replace their group maps.
    #[inline]
    pub fn map_changes(&self) -> u32 {
        self.map_changes.load(Ordering::Acquire)
    }

    #[inline]
    fn raise(&self, known: &AtomicU32, MapVersion(to): MapVersion) {
        if known.load(Ordering::Acquire) < to {
            known.fetch_max(to, Ordering::AcqRel);
            self.map_changes.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Waits for a topology that is newer than `epoch`. Any number of tasks may wait.
    pub async fn newer_than(&self, epoch: Epoch) {
        loop {
            let replaced = self.replaced.notified();
            if self.epoch() > epoch {
                return;
            }
            replaced.await;
        }
    }

    /// The semantics version that all nodes support; zero before any topology is known.
    pub fn semantics(&self) -> u16 {
        self.semantics.load(Ordering::Acquire)
    }

    pub fn current(&self) -> Arc<Topology> {
        self.newest.current()
    }

    /// Sets the lost and suspect replicas that recovery has found.
    pub fn set_doubts(&self, doubts: Doubts) {
        *self.lock_doubts() = doubts;
    }

    pub fn doubts(&self) -> Doubts {
        self.lock_doubts().clone()
    }

    fn lock_doubts(&self) -> MutexGuard<'_, Doubts> {
        self.doubts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks a founder that does not accept clients yet. Its reports omit its groups meanwhile, so
    /// that the cluster does not look healthy before it is usable.
    pub fn set_founding(&self, is_founding: bool) {
        self.is_founding.store(is_founding, Ordering::Release);
        self.wake();
    }

    /// See [`TopologyCell::set_founding`].
    pub fn is_founding(&self) -> bool {
        self.is_founding.load(Ordering::Acquire)
    }

    /// Records a replica that was lost while the node runs.
    pub(crate) fn note_lost(&self, replica: (GroupId, ReplicaId)) {
        let mut doubts = self.lock_doubts();
        // A node has one replica of a group at a time, so earlier ones need no more reporting.
        let (group, id) = replica;
        doubts.lost.retain(|lost| lost.0 != group || lost.1 > id);
        doubts.lost.push(replica);
    }

    /// A suspect replica has become active again.
    pub fn trust(&self, replica: (GroupId, ReplicaId)) {
        self.lock_doubts().suspect.retain(|it| *it != replica);
        self.wake();
    }

    /// Sets how topologies are persisted. Call it once, before the workers start.
    pub fn set_keeper(&self, keeper: Keeper) {
        let _ = self.keeper.set(keeper);
    }

    /// Persists the newest topology, so that a restart finds a recent one. Blocks.
    ///
    /// # Errors
    /// The disk is full or failing.
    pub fn keep_newest(&self) -> Result<(), String> {
        self.keep(&self.current())
    }

    pub(crate) fn keep(&self, topology: &Topology) -> Result<(), String> {
        self.keeper.get().map_or(Ok(()), |keep| keep(topology))
    }

    /// Leadership, a membership or the topology has changed: the control plane should report soon.
    pub fn wake(&self) {
        self.changed.notify_one();
    }

    /// Waits for [`TopologyCell::wake`]. Only one task may wait.
    pub async fn woken(&self) {
        self.changed.notified().await;
    }
}

/// The semantics version that all nodes of a topology and this binary support. Nodes below [`SEMANTICS_SERVED_MIN`] do not count: they
/// are stopped, and one that returns refuses the new entries.
pub(crate) fn semantics_of(topology: &Topology) -> u16 {
    let semantics = u16::try_from(topology.semantics).unwrap_or(SEMANTICS_VERSION);
    semantics.clamp(SEMANTICS_SERVED_MIN, SEMANTICS_VERSION)
}

/// The other nodes and their peer addresses.
pub fn peers_of(topology: &Topology, me: NodeId) -> Vec<(NodeId, String)> {
    let others = topology.nodes.values().filter(|node| node.id != me);
    others.map(|node| (node.id, node.peer_address())).collect()
}

/// The message for the operator if node `me` was removed from its cluster.
pub fn removal(topology: &Topology, me: NodeId) -> Option<String> {
    let epoch = topology.removed.get(&me)?;
    Some(MetaError::Removed(me, *epoch).to_string())
}

/// This node's record for the topology. `peer_port` is the port that it listens on, or 0.
pub fn described_node(id: NodeId, startup: &Startup, identity: &Identity, peer_port: u16) -> Node {
    let cluster = &startup.cluster;
    let shown = described(id, cluster, identity);
    let ports = NodePorts {
        plain: shown.plain_port,
        cluster: shown.port,
        peer: match (cluster.announce_peer_port, peer_port) {
            // The topology requires a port. It is never dialed while the node stays alone.
            (0, 0) => PEER_PORT_NONE,
            (0, port) | (port, _) => port,
        },
        http: startup.http_port,
    };
    Node {
        zone: cluster.zone.clone(),
        weight: cluster.weight,
        ..Node::new(id, shown.host, ports)
    }
}

#[cfg(test)]
pub(crate) mod tests;

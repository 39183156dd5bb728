//! What the health monitor reads: the figures that workers publish for it, and one reading of the
//! whole node.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringfort_commands::scripting::busy::LongScript;
use ringfort_settings::{Durability, MaxmemoryPolicy};

use crate::membership::impairment::Impairment;
use crate::metrics::report::DiskReport;
use crate::metrics::worker_health::ErrorCounts;
use crate::os::process;
use crate::peer::PeerWarning;
use crate::state::NodeState;

/// A script is reported once it has run this long.
const SCRIPT_REPORTED: Duration = Duration::from_secs(1);

/// The node at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct HealthSample {
    /// Since the start.
    pub errors: ErrorCounts,
    /// By worker.
    pub cycles: Vec<u64>,
    pub scripts: Vec<LongScript>,
    pub maxmemory_bytes: u64,
    /// Of the machine or container; 0 if unknown.
    pub available_memory_bytes: u64,
    pub policy: &'static str,
    pub unevictable_bytes: u64,
    /// A database that refuses writes, and its quota.
    pub full_database: Option<(u16, u64)>,
    pub has_quotas: bool,
    pub noeviction_databases: Vec<u16>,
    pub is_diskless: bool,
    /// `reset-lost-shards-after` is set, and there are other nodes.
    pub resets_lost_shards: bool,
    /// Why the log takes no writes.
    pub write_error: Option<String>,
    pub snapshot_error: Option<String>,
    pub is_replication_paused: bool,
    /// Why the node leaves its leaderships to others.
    pub yields_for: Option<Impairment>,
    pub disk: DiskReport,
    pub maxclients: u32,
    pub shards_without_leader: usize,
    /// The other nodes that the cluster considers down: id and address.
    pub nodes_down: Vec<String>,
    /// The ids of the peers that are reached through a relay.
    pub relayed_peers: Vec<String>,
    pub peer_warnings: BTreeMap<PeerWarning, String>,
}

impl HealthSample {
    pub fn of(shared: &NodeState, available_memory_bytes: u64) -> Self {
        let live = shared.settings.live();
        let threads = shared.stats.workers().iter().chain(shared.stats.reading());
        let mut errors = ErrorCounts::default();
        for thread in threads {
            for (sum, count) in errors.iter_mut().zip(&thread.health.errors) {
                *sum += count.load(Relaxed);
            }
        }
        let workers = &shared.stats.workers()[..usize::from(shared.workers())];
        let full_database = shared.stats.max(|it| &it.health.full_database);
        let full_database = full_database.checked_sub(1).map(|number| number as u16);
        let view = shared.view.current();
        let down = view.nodes().iter();
        let down = down.filter(|node| !node.is_up && node.id != view.own_id);
        let has_quotas = live.database_quotas.databases().next().is_some();
        let startup = shared.settings.startup();
        let databases = (0..=u16::MAX).take(startup.databases as usize);
        let never_evicts = |db: &u16| live.policy_of(*db) == MaxmemoryPolicy::Noeviction;
        Self {
            errors,
            cycles: workers.iter().map(|it| it.health.cycles.get()).collect(),
            scripts: shared.busy_scripts.running_for(SCRIPT_REPORTED),
            maxmemory_bytes: live.maxmemory_bytes,
            available_memory_bytes,
            policy: live.maxmemory_policy.name(),
            unevictable_bytes: shared.stats.max(|it| &it.health.unevictable_bytes),
            full_database: full_database.and_then(|db| Some((db, live.quota_bytes_of(db)?))),
            has_quotas,
            noeviction_databases: databases.filter(never_evicts).collect(),
            is_diskless: startup.durability == Durability::None,
            resets_lost_shards: live.reset_lost_shards_after_seconds > 0 && view.nodes().len() > 1,
            write_error: shared.lifecycle.write_error(),
            snapshot_error: shared.snapshots.recent_error(),
            is_replication_paused: shared.stats.max(|it| &it.health.replication_paused) > 0,
            yields_for: shared.yields_for(),
            disk: process::disk(&startup.dir),
            maxclients: live.maxclients,
            shards_without_leader: shared.serving.without_leader(),
            relayed_peers: shared
                .links
                .relays()
                .keys()
                .map(|it| format!("{:.8}", it.to_string()))
                .collect(),
            peer_warnings: shared
                .home
                .get()
                .map(|it| it.warnings())
                .unwrap_or_default(),
            nodes_down: down
                .map(|node| format!("{:.8} ({}:{})", node.id, node.host, node.plain_port))
                .collect(),
        }
    }
}

//! Collects the node's limits and the usage of its replicas for the controller, and takes its
//! reservations.

use ringfort_cluster::controller::{
    group_bytes_max, DatabaseBytes, DiskUsage, NodeUsage, RegroupProgress, ShardUsage,
};
use ringfort_cluster::placement::Reservation;
use ringfort_commands::report::DiskReport;
use ringfort_settings::Id;

use super::Worker;
use crate::context::Context;
use crate::health::low_disk_bytes;
use crate::memory::eviction::{Evictor, BASE_BYTES};
use crate::shard::Shard;
use crate::shared::Shared;

/// One worker's part of a [`NodeUsage`].
pub struct WorkerUsage {
    bytes: u64,
    has_log: bool,
    shards: Vec<ShardUsage>,
    split: Option<RegroupProgress>,
}

impl WorkerUsage {
    pub fn of(worker: &Worker) -> Self {
        let Worker { cx, evictor, .. } = worker;
        let is_data = |shard: &&Shard| shard.standing.is_held && shard.meta.is_none();
        let held = cx.shards.iter().filter(is_data);
        Self {
            bytes: held.clone().map(|it| it.databases.bytes() as u64).sum(),
            split: worker.regroup_progress(),
            has_log: cx.log.wal.is_some(),
            shards: held
                .filter_map(|shard| Self::of_shard(cx, evictor, shard))
                .collect(),
        }
    }

    /// `None` if there is nothing to report.
    fn of_shard(cx: &Context, evictor: &Evictor, shard: &Shard) -> Option<ShardUsage> {
        let nothing = ShardUsage {
            shard: shard.replica.shard(),
            ..ShardUsage::default()
        };
        let mut usage = ShardUsage {
            load: shard.load.load(cx.now()),
            ..nothing.clone()
        };
        let keyspaces = (0..=u16::MAX).zip(shard.databases.in_use());
        for (database, keyspace) in keyspaces.filter(|(_, it)| !it.is_empty()) {
            let evictable_bytes = evictor.evictable_bytes_in(database, keyspace);
            usage.evictable_bytes += evictable_bytes;
            if cx.live.quota_bytes_of(database).is_some() {
                usage.databases.push(DatabaseBytes {
                    database,
                    bytes: keyspace.bytes() as u64,
                    evictable_bytes,
                });
            }
        }
        (usage != nothing).then_some(usage)
    }
}

/// Combines the parts of all workers. `disk` is the file system of the data directory.
pub fn node_usage(shared: &Shared, parts: Vec<WorkerUsage>, disk: &DiskReport) -> NodeUsage {
    let live = shared.settings.live();
    let quota = |database| Some((database, live.quota_bytes_of(database)?));
    let uses_disk = disk.size_bytes > 0 && parts.iter().any(|part| part.has_log);
    let snapshot_bytes = shared.stats.sum(|worker| &worker.snapshot_need_bytes);
    let bytes = parts.iter().map(|part| part.bytes).sum::<u64>();
    let room = (uses_disk && shared.topology.current().sharing.is_some())
        .then(|| RegroupProgress::Room(group_bytes_max(disk.size_bytes, bytes)));
    NodeUsage {
        memory_limit_bytes: Some(live.maxmemory_bytes).filter(|bytes| *bytes > 0),
        memory_used_bytes: BASE_BYTES + bytes,
        memory_base_bytes: BASE_BYTES,
        has_default_weight: shared.settings.origin(Id::Weight).is_none(),
        disk: uses_disk.then(|| DiskUsage {
            free_bytes: disk.free_bytes,
            reserved_bytes: snapshot_bytes + low_disk_bytes(disk.size_bytes),
        }),
        quotas: live.database_quotas.databases().filter_map(quota).collect(),
        split: (parts.iter().filter_map(|part| part.split))
            .max_by_key(|it| it.precedence())
            .or(room),
        shards: parts.into_iter().flat_map(|part| part.shards).collect(),
    }
}

/// Has the node keep this room free for incoming replicas, instead of what it kept before.
pub fn reserve_room(worker: &mut Worker, reservations: Vec<Reservation>) {
    let now = worker.cx.refresh_clock();
    worker.evictor.reserve(reservations, now);
}

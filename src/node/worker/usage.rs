//! Collects the node's limits and the usage of its replicas for the controller, and takes its
//! reservations.

use ringfort_cluster::{GroupId, Index};
use ringfort_commands::report::DiskReport;
use ringfort_controller::placement::Reservation;
use ringfort_controller::{
    group_bytes_max, DatabaseBytes, DiskUsage, GroupUsage, NodeUsage, RegroupProgress,
};
use ringfort_settings::Id;

use super::Worker;
use crate::context::Context;
use crate::group::GroupReplica;
use crate::health::low_disk_bytes;
use crate::memory::eviction::{Evictor, BASE_BYTES};
use crate::shared::Shared;

/// One worker's part of a [`NodeUsage`].
pub struct WorkerUsage {
    bytes: u64,
    has_log: bool,
    groups: Vec<GroupUsage>,
    split: Option<RegroupProgress>,
}

/// The sizes of each group, by place. Adding them up visits every database, so they are kept while
/// the group is unchanged.
#[derive(Default)]
pub(super) struct KnownSizes(Vec<Option<(SizesBasis, GroupUsage)>>);

/// A group's id, applied index and bytes, and [`Evictor::estimates_version`].
type SizesBasis = (GroupId, Index, usize, u64);

impl WorkerUsage {
    pub fn of(worker: &mut Worker) -> Self {
        let mut usage = Self {
            bytes: 0,
            split: worker.regroup_progress(),
            has_log: worker.cx.log.wal.is_some(),
            groups: Vec::new(),
        };
        let Worker {
            cx,
            evictor,
            known_sizes,
            ..
        } = worker;
        let estimates = evictor.estimates_version();
        known_sizes.0.resize(cx.groups.len(), None);
        for (local, known) in cx.groups.iter().zip(&mut known_sizes.0) {
            if !local.standing.is_held || local.meta.is_some() {
                continue;
            }
            let (group, bytes) = (local.replica.group(), local.databases.bytes());
            let basis = (group, local.applied().0, bytes, estimates);
            known.take_if(|(known, _)| *known != basis);
            let (_, sizes) = known.get_or_insert_with(|| (basis, sizes_of(cx, evictor, local)));
            let of_group = GroupUsage {
                load: local.load.load(cx.now()),
                ..sizes.clone()
            };
            // As the evictor counts. Otherwise the controller could wait for room that the node has made already.
            usage.bytes += local.databases.client_bytes() as u64;
            if of_group != GroupUsage::default() {
                usage.groups.push(GroupUsage { group, ..of_group });
            }
        }
        usage
    }
}

/// Sets neither the group nor its load.
fn sizes_of(cx: &Context, evictor: &Evictor, group: &GroupReplica) -> GroupUsage {
    let mut usage = GroupUsage::default();
    let keyspaces = (0..=u16::MAX).zip(group.databases.in_use());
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
    usage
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
        groups: parts.into_iter().flat_map(|part| part.groups).collect(),
    }
}

/// Has the node keep this room free for incoming replicas, instead of what it kept before.
pub fn reserve_room(worker: &mut Worker, reservations: Vec<Reservation>) {
    let now = worker.cx.refresh_clock();
    worker.evictor.reserve(reservations, now);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::eviction::driver::has_room;
    use crate::testing::{settle, Alone, FakeClient};

    /// The report included stored scripts and transaction records. A full node then evicted until a missing replica fitted, and the
    /// controller still waited for room.
    #[test]
    fn the_controller_is_told_what_counts_against_maxmemory() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::load(dir.path(), "everysec", &[("maxmemory", "64mb")]);
        let worker = &mut alone.worker;
        let mut client = FakeClient::of(worker);
        client.send(worker, &["SET", "k", "v"]);
        settle(worker);
        worker.cx.groups[0].databases.set_wall_ahead_ms(1);
        assert!(has_room(worker, None));
        let (shared, parts) = (worker.shared.clone(), vec![WorkerUsage::of(worker)]);
        let usage = node_usage(&shared, parts, &DiskReport::default());
        assert!(usage.memory_used_bytes > BASE_BYTES);
        assert_eq!(usage.memory_used_bytes, worker.evictor.used_bytes());
        alone.stop();
    }
}

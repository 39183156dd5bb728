//! What the two replicas of a join know of each other. They may be on different workers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::Mutex;

use ringfort_cluster::{GroupId, MapVersion};
use ringfort_store::Timestamp;

use crate::group::GroupReplica;
use crate::membership::group_numbers::GroupTable;
use crate::os::lock::Lock;

#[derive(Default)]
pub struct JoinBoard {
    /// By group: the version of its slots as applied, and in its durable snapshot.
    versions: GroupTable<(AtomicU32, AtomicU32)>,
    frozen: Mutex<BTreeMap<GroupId, FrozenSource>>,
}

/// A replica that has durably frozen, and still has its keys.
#[derive(Clone, Copy)]
pub struct FrozenSource {
    pub version: MapVersion,
    /// The stamp of its last entry.
    pub clock: Timestamp,
    /// How far its time is ahead of the steady clock, and the wall clock ahead of its time.
    pub ahead_ms: i64,
    pub wall_ahead_ms: i64,
}

impl JoinBoard {
    /// `now` is the steady clock.
    pub(crate) fn publish(&self, group: &GroupReplica, now: Timestamp) {
        let (version, (applied, saved)) =
            (group.ownership().version, self.versions.entry(group.id));
        let before = MapVersion(applied.swap(version.0, Ordering::AcqRel));
        saved.store(group.saved_version().0, Ordering::Release);
        if group.frozen_for().is_some() {
            let source = FrozenSource {
                version,
                clock: group.applied_clock(),
                ahead_ms: group.clock_ahead_ms(now),
                wall_ahead_ms: group.databases.wall_ahead_ms(),
            };
            self.frozen.locked().insert(group.id, source);
        } else if group.slots().is_empty() || before != version {
            self.frozen.locked().remove(&group.id);
        }
    }

    /// The local replica of `source`, if it has the keys for the join to this version.
    pub(crate) fn frozen(&self, source: GroupId, version: MapVersion) -> Option<FrozenSource> {
        self.frozen
            .locked()
            .get(&source)
            .copied()
            .filter(|it| it.version == version)
    }

    pub(crate) fn applied_version(&self, group: GroupId) -> MapVersion {
        MapVersion(
            self.versions
                .get(group)
                .map_or(0, |it| it.0.load(Ordering::Acquire)),
        )
    }

    pub(crate) fn saved_version(&self, group: GroupId) -> MapVersion {
        MapVersion(
            self.versions
                .get(group)
                .map_or(0, |it| it.1.load(Ordering::Acquire)),
        )
    }
}

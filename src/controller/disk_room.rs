//! Keeps shared groups small enough for the disks of their nodes.
//!
//! A group's new snapshot is written beside its previous one. So a node with a single group needs space for three times
//! its data, and one with less has to keep several groups.

use super::Controller;
use crate::placement::halve;
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::types::{GroupId, Monotonic};
use ringfort_cluster::NodeId;

/// No disk is too small for a group of this size.
const BYTES_MIN: u64 = 16 << 20;
/// Nor does a node need more groups than about this many for the sake of its disk.
const GROUPS_MAX: u64 = 16;

/// The largest group that suits a node with this much data: two more copies fit on its disk, one of them for the log.
#[must_use]
pub fn group_bytes_max(disk_bytes: u64, data_bytes: u64) -> u64 {
    (disk_bytes.saturating_sub(data_bytes) / 2)
        .max(data_bytes / GROUPS_MAX)
        .max(BYTES_MIN)
}

impl Controller {
    /// Halves a group that has outgrown a disk, while there is still space for the snapshots of its halves.
    pub(super) fn divide_for_disk(
        &self,
        now: Monotonic,
        topology: &Topology,
    ) -> Option<MetaCommand> {
        let mut nodes = self.regroup.room.iter().filter(|it| self.is_up(*it.0, now));
        nodes.find_map(|(node, room)| {
            let free = self.usage_of(*node)?.disk?.free_bytes;
            let groups = self.reports.get(node)?.report.groups.iter();
            let mut large = groups.filter(|it| (*room..free).contains(&it.bytes));
            large.find_map(|it| halve(topology, it.group))
        })
    }

    /// Whether the joined group would fit now, and could grow by half before it is divided again.
    pub(super) fn disks_allow_join(&self, source: GroupId, target: GroupId) -> bool {
        self.reports.keys().all(|node| {
            let Some(disk) = self.usage_of(*node).and_then(|it| it.disk) else {
                return true;
            };
            let bytes = self.bytes_on(*node, [source, target]);
            let room = self.regroup.room.get(node).copied().unwrap_or(BYTES_MIN);
            bytes.saturating_add(bytes / 2) <= room.min(disk.free_bytes)
        })
    }

    fn bytes_on(&self, node: NodeId, groups: [GroupId; 2]) -> u64 {
        let reported = self
            .reports
            .get(&node)
            .into_iter()
            .flat_map(|it| &it.report.groups);
        let wanted = reported.filter(|it| groups.contains(&it.group));
        wanted.fold(0, |sum, it| sum.saturating_add(it.bytes))
    }
}

//! The sizes, loads and limits on which placement is based. `controller/measure.rs` derives them from the nodes'
//! reports.

use bincode::{Decode, Encode};
use ringfort_cluster::types::GroupId;
use ringfort_cluster::{ByGroup, NodeId};
use std::collections::BTreeMap;

/// What the groups use and what the nodes have room for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// One for each group of the topology.
    pub groups: ByGroup<GroupStats>,
    /// By shard, from samples: how the bytes of a group divide among its shards. If it is empty, they divide by slots.
    pub shard_bytes: Vec<u64>,
    /// Nodes that have not reported are missing.
    pub nodes: BTreeMap<NodeId, Capacity>,
    /// The sizes are not in proportion to the groups' slots, so replicas are balanced by bytes.
    pub is_skewed: bool,
    /// The load has lasted long enough to move replicas for it.
    pub is_load_sustained: bool,
    /// Some figures are about to change, so only missing replicas are placed.
    pub is_provisional: bool,
}

/// The size and load of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupStats {
    pub data: Footprint,
    /// Its data in the databases that have a quota, in ascending order.
    pub databases: Vec<(u16, Footprint)>,
    /// Its largest recent size. Balancing by this keeps a group in place whose size fluctuates.
    pub peak_bytes: u64,
    pub load: LoadRange,
}

/// An amount of data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Footprint {
    pub bytes: u64,
    /// The part that cannot be evicted.
    pub pinned_bytes: u64,
}

/// The lowest and highest recent commands per second. A move must pay off even if its source is at
/// its lowest and its target at its highest, so noise causes none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LoadRange {
    pub low: u64,
    pub high: u64,
}

/// The limits of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Capacity {
    pub limits: Vec<Limit>,
    /// Replicas that were allocated to it, and whose data `used_bytes` does not include yet.
    pub awaited: Vec<GroupId>,
}

/// How much data one resource of a node can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    pub resource: Resource,
    pub bytes: u64,
    /// What the node uses without any replica.
    pub base_bytes: u64,
    /// What it uses now.
    pub used_bytes: u64,
}

/// What a node can run out of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Resource {
    /// `maxmemory`.
    Memory,
    Disk,
    /// The quota of a database.
    Quota(u16),
}

impl GroupStats {
    /// What a replica needs of a resource.
    #[must_use]
    pub fn demand(&self, resource: Resource) -> Footprint {
        match resource {
            Resource::Memory => self.data,
            Resource::Disk => Footprint::pinned(self.data.bytes),
            Resource::Quota(database) => {
                let found = self.databases.binary_search_by_key(&database, |it| it.0);
                found.map(|at| self.databases[at].1).unwrap_or_default()
            }
        }
    }
}

impl Footprint {
    /// Data of which nothing can be evicted.
    #[must_use]
    pub const fn pinned(bytes: u64) -> Self {
        Self {
            bytes,
            pinned_bytes: bytes,
        }
    }
}

impl LoadRange {
    #[must_use]
    pub const fn mean(self) -> u64 {
        (self.low + self.high) / 2
    }

    pub(super) const fn plus(self, other: Self) -> Self {
        Self {
            low: self.low + other.low,
            high: self.high + other.high,
        }
    }

    pub(super) const fn minus(self, other: Self) -> Self {
        Self {
            low: self.low.saturating_sub(other.low),
            high: self.high.saturating_sub(other.high),
        }
    }

    /// Whether moving this load between two nodes clearly evens them out. Each node comes with its
    /// load before the move and its weight. Such a move never qualifies in reverse.
    pub(super) fn evens_out(self, from: (Self, u64), to: (Self, u64)) -> bool {
        let before = from.0.low.saturating_sub(self.low) + self.mean();
        let after = to.0.high + self.mean() * 3 / 2;
        u128::from(after) * u128::from(from.1) <= u128::from(before) * u128::from(to.1)
    }
}

impl Capacity {
    #[must_use]
    pub fn limit(&self, resource: Resource) -> Option<&Limit> {
        self.limits.iter().find(|it| it.resource == resource)
    }
}

//! The limits, sizes and load that a node adds to its report. Does not interpret them.

use super::{
    decode, encode, Controller, ControllerMessageError, RegroupProgress, GROUPS_OF_REPORT_MAX,
};
use bincode::{Decode, Encode};
use ringfort_cluster::types::{GroupId, Monotonic};
use ringfort_cluster::NodeId;
use std::collections::BTreeMap;

/// What a node has room for, and what its replicas use. Their sizes are in its
/// [`GroupReport`](super::GroupReport)s.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeUsage {
    /// `maxmemory`.
    pub memory_limit_bytes: Option<u64>,
    /// What counts against `maxmemory`, and the part of that which belongs to no replica.
    pub memory_used_bytes: u64,
    pub memory_base_bytes: u64,
    /// The node was started without a `weight`.
    pub has_default_weight: bool,
    /// `None` if the node stores no data on disk.
    pub disk: Option<DiskUsage>,
    /// The databases that have a quota, and its bytes.
    pub quotas: Vec<(u16, u64)>,
    /// Replicas for which all figures are zero are left out.
    pub groups: Vec<GroupUsage>,
    /// Its progress with the current division or join.
    pub split: Option<RegroupProgress>,
}

/// The file system of a node's data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct DiskUsage {
    pub free_bytes: u64,
    /// The part of it that must stay free for the log and the next snapshots.
    pub reserved_bytes: u64,
}

/// One replica of a data group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupUsage {
    pub group: GroupId,
    /// What eviction could free. An estimate under `volatile-*` policies.
    pub evictable_bytes: u64,
    /// The reads that this replica served and the writes that it applied.
    pub load: GroupLoad,
    /// Its data in the databases that have a quota.
    pub databases: Vec<DatabaseBytes>,
}

/// The data of one database in one replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct DatabaseBytes {
    pub database: u16,
    pub bytes: u64,
    pub evictable_bytes: u64,
}

/// Commands per second, averaged over about ten seconds. A read counts once for each of its keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupLoad {
    pub reads_per_sec: u32,
    pub writes_per_sec: u32,
}

impl GroupLoad {
    #[must_use]
    pub fn commands_per_sec(self) -> u64 {
        u64::from(self.reads_per_sec) + u64::from(self.writes_per_sec)
    }

    /// Adds the load of another replica of the same group. One replica serves a read, but all of
    /// them apply a write.
    fn merge(&mut self, other: Self) {
        self.reads_per_sec = self.reads_per_sec.saturating_add(other.reads_per_sec);
        self.writes_per_sec = self.writes_per_sec.max(other.writes_per_sec);
    }
}

impl NodeUsage {
    /// # Errors
    /// When it is larger than the codec's limit.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// # Errors
    /// When the bytes are of another version, damaged, or beyond a limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        let usage: Self = decode(bytes)?;
        match usage.groups.len() <= GROUPS_OF_REPORT_MAX {
            true => Ok(usage),
            false => Err(ControllerMessageError::Unsound("number of shards")),
        }
    }
}

impl Controller {
    /// Records the usage that came with a node's latest report. Call it after [`Controller::heard`].
    pub fn heard_usage(&mut self, node: NodeId, usage: NodeUsage) {
        self.heard_progress(node, usage.split);
        if let Some(heard) = self.reports.get_mut(&node) {
            let before = heard.usage.as_ref().map(|it| it.memory_limit_bytes);
            if before.is_some_and(|limit| limit != usage.memory_limit_bytes) {
                self.capacity.limit_changed_at = Some(heard.at);
            }
            heard.usage = Some(usage);
        }
    }

    /// What a node has last reported, even if it is down by now.
    #[must_use]
    pub fn usage_of(&self, node: NodeId) -> Option<&NodeUsage> {
        self.reports.get(&node)?.usage.as_ref()
    }

    /// The load of each group over all its live replicas, which does not depend on where its leader
    /// is. Groups without load may be missing.
    #[must_use]
    pub fn group_loads(&self, now: Monotonic) -> BTreeMap<GroupId, GroupLoad> {
        let mut loads: BTreeMap<GroupId, GroupLoad> = BTreeMap::new();
        let live = self.reports.values().filter(|it| self.is_fresh(it, now));
        for usage in live.filter_map(|heard| heard.usage.as_ref()) {
            for replica in &usage.groups {
                loads.entry(replica.group).or_default().merge(replica.load);
            }
        }
        loads
    }
}

//! Condenses the nodes' reports into the [`Usage`] on which placement is based, and keeps enough history to filter out
//! noise.

use super::{Controller, GroupReport, Heard};
use crate::placement::{Capacity, Footprint, GroupStats, Limit, LoadRange, Resource, Usage};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::types::{GroupId, Index, Monotonic};
use ringfort_cluster::{ByGroup, MapVersion, NodeId, Regroup};
use std::collections::BTreeMap;

/// History is kept in periods of this length: the last six for sizes, and three for loads.
const PERIOD_US: u64 = 10_000_000;
const SIZE_PERIODS: usize = 6;
const LOAD_PERIODS: usize = 3;

/// Sizes become skewed when a group differs from its slots' share of all data by a tenth and by `SKEW_BYTES_MIN`. They
/// remain so until all groups are within half of that.
const SKEW_PART: u64 = 10;
const SKEW_BYTES_MIN: u64 = 512 << 10;
/// Reports are up to a second apart, so a bulk load looks like skew. It counts once it has lasted this long, with less than a fifth of growth.
const SKEW_US_MIN: u64 = 3_000_000;
/// For this long after a division or join, a group's report may still be from before it.
const REGROUPED_US: u64 = 3_000_000;

/// Load is sustained after the cluster has had this many commands per second for `SUSTAINED_US`.
const SUSTAINED_LOAD_MIN: u64 = 1000;
const SUSTAINED_US: u64 = 60_000_000;

/// A replica on disk is a snapshot, and a log that may grow as large.
const DISK_BYTES_PER_BYTE: u64 = 2;
/// Reported sizes are clamped to these, so that no sum overflows.
const SHARD_BYTES_MAX: u64 = 1 << 39;
const NODE_BYTES_MAX: u64 = 1 << 60;

/// What is remembered between measurements.
#[derive(Debug, Default)]
pub(super) struct History {
    groups: ByGroup<Option<GroupHistory>>,
    /// The groups whose slots have just changed, and until when their figures are not remembered.
    regrouped: BTreeMap<GroupId, Monotonic>,
    period: u64,
    map_version: MapVersion,
    /// False at first: a new controller must not undo its predecessor's balance by bytes.
    is_even: bool,
    /// Since when even sizes have looked skewed, and their total then.
    uneven_since: Option<(Monotonic, u64)>,
    loaded_since: Option<Monotonic>,
}

/// The extremes of each period, the newest first.
#[derive(Debug, Clone)]
struct GroupHistory {
    bytes: [u64; SIZE_PERIODS],
    loads: [LoadRange; LOAD_PERIODS],
}

/// The report that a group's size is taken from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    is_fresh: bool,
    leads: bool,
    bytes: u64,
    node: NodeId,
}

fn has_data(group: &GroupReport) -> bool {
    group.applied > Index::ZERO || group.leads.is_some()
}

fn footprint(bytes: u64, evictable_bytes: u64) -> Footprint {
    let bytes = bytes.min(SHARD_BYTES_MAX);
    Footprint {
        bytes,
        pinned_bytes: bytes.saturating_sub(evictable_bytes),
    }
}

impl Controller {
    /// The cluster's usage now, unless it is still being raised from old data.
    pub fn measure(&mut self, now: Monotonic, topology: &Topology) -> Option<Usage> {
        if topology.is_too_old() {
            return None;
        }
        let sources = self.sources(now, topology);
        let mut usage = Usage {
            groups: self.sizes(&sources),
            ..Usage::default()
        };
        for (group, load) in self.group_loads(now) {
            if let Some(stats) = usage.groups.of_mut(group) {
                let rate = load.commands_per_sec();
                (stats.load.low, stats.load.high) = (rate, rate);
            }
        }
        if let Some(map) = topology.sharing.as_ref().and_then(|_| topology.group_map()) {
            let groups = map.remembered().iter().zip(usage.groups.iter_mut());
            let joined = groups.filter(|it| map.has_joined(*it.0));
            joined.for_each(|(_, stats)| *stats = GroupStats::default());
        }
        // A group on a node that is up will be reported shortly.
        usage.is_provisional = sources
            .iter()
            .zip(topology.groups.iter())
            .any(|(source, place)| {
                let mut replicas = place.replicas.values();
                source.is_none() && replicas.any(|it| !it.lost && self.is_up(it.node, now))
            });
        // The keys of a join are counted twice or not at all for a moment.
        usage.is_provisional |= topology.pending_join().is_some();
        self.capacity
            .history
            .update(&mut usage, &sources, topology, now);
        if usage.is_skewed {
            usage.shard_bytes.clone_from(&self.capacity.shard_bytes);
        }
        usage.nodes = self.capacities(topology, &usage.groups);
        Some(usage)
    }

    /// For each group its leader, or else its largest replica.
    fn sources(&self, now: Monotonic, topology: &Topology) -> ByGroup<Option<Source>> {
        let mut sources = topology.groups.map(|_, _| None);
        for (&node, heard) in &self.reports {
            let groups = &heard.report.groups;
            for group in groups.iter().filter(|it| has_data(it)) {
                // Until a split ends, its child counts as part of the parent.
                let split = topology.pending_child().filter(|it| it.0 == group.group);
                let child = split.and_then(|(_, child)| groups.iter().find(|it| it.group == child));
                let source = Source {
                    is_fresh: self.is_fresh(heard, now),
                    leads: group.leads.is_some(),
                    bytes: group.bytes.saturating_add(child.map_or(0, |it| it.bytes)),
                    node,
                };
                if let Some(best) = sources.of_mut(group.group) {
                    *best = Some(source).max(*best);
                }
            }
        }
        sources
    }

    /// A group that no node reports is assumed to be of average size.
    fn sizes(&self, sources: &ByGroup<Option<Source>>) -> ByGroup<GroupStats> {
        let known = || {
            sources
                .iter()
                .flatten()
                .map(|it| it.bytes.min(SHARD_BYTES_MAX))
        };
        let mean = known().sum::<u64>() / known().count().max(1) as u64;
        let stats = |_, source: &Option<Source>| GroupStats {
            data: footprint(source.map_or(mean, |it| it.bytes), 0),
            ..GroupStats::default()
        };
        let mut groups = sources.map(stats);
        for (&node, heard) in &self.reports {
            for replica in heard.usage.iter().flat_map(|it| &it.groups) {
                let at = replica.group;
                let source = sources.of(at).copied().flatten();
                if let Some(source) = source.filter(|it| it.node == node) {
                    groups[at].data = footprint(source.bytes, replica.evictable_bytes);
                    groups[at].databases = (replica.databases.iter())
                        .map(|it| (it.database, footprint(it.bytes, it.evictable_bytes)))
                        .collect();
                    groups[at].databases.sort_unstable_by_key(|it| it.0);
                }
            }
        }
        groups
    }

    fn capacities(
        &self,
        topology: &Topology,
        groups: &ByGroup<GroupStats>,
    ) -> BTreeMap<NodeId, Capacity> {
        let mut given: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        for (group, place) in topology.groups.pairs() {
            for replica in place.replicas.values().filter(|it| !it.lost) {
                given.entry(replica.node).or_default().push(group);
            }
        }
        let of_node = |(&node, heard): (&NodeId, &Heard)| {
            let given = given.remove(&node).unwrap_or_default();
            (node, capacity(heard, given, groups))
        };
        self.reports.iter().map(of_node).collect()
    }
}

/// `given`: the groups of which the topology has a replica on the node.
fn capacity(heard: &Heard, given: Vec<GroupId>, stats: &ByGroup<GroupStats>) -> Capacity {
    let Some(usage) = &heard.usage else {
        return Capacity::default();
    };
    let groups = heard.report.groups.iter().filter(|it| has_data(it));
    let mut filled: Vec<GroupId> = groups.map(|it| it.group).collect();
    filled.sort_unstable();
    let (held, awaited): (Vec<_>, Vec<_>) =
        (given.into_iter()).partition(|group| filled.binary_search(group).is_ok());
    let limit = |resource, bytes: u64, base_bytes: u64, used_bytes: u64| Limit {
        resource,
        bytes: bytes.min(NODE_BYTES_MAX),
        base_bytes: base_bytes.min(NODE_BYTES_MAX),
        used_bytes: used_bytes.min(NODE_BYTES_MAX),
    };
    let memory = usage.memory_limit_bytes.map(|bytes| {
        let (base, used) = (usage.memory_base_bytes, usage.memory_used_bytes);
        limit(Resource::Memory, bytes, base, used)
    });
    let disk = usage.disk.map(|disk| {
        let used: u64 = held.iter().map(|it| stats[*it].data.bytes).sum();
        let spare = disk.free_bytes.saturating_sub(disk.reserved_bytes) / DISK_BYTES_PER_BYTE;
        // Rounded, so that every block written does not cause a new decision.
        let spare = spare & !((1 << (spare.max(1).ilog2().saturating_sub(6))) - 1);
        limit(Resource::Disk, used + spare, 0, used)
    });
    let mut by_database = BTreeMap::<u16, u64>::new();
    for part in usage.groups.iter().flat_map(|it| &it.databases) {
        let used = by_database.entry(part.database).or_default();
        *used = used.saturating_add(part.bytes);
    }
    let quotas = usage.quotas.iter().map(|&(database, bytes)| {
        let used = by_database.get(&database).copied().unwrap_or(0);
        limit(Resource::Quota(database), bytes, 0, used)
    });
    Capacity {
        limits: memory.into_iter().chain(disk).chain(quotas).collect(),
        awaited,
    }
}

impl History {
    /// Records the current figures of `usage`, and fills in those that depend on history.
    fn update(
        &mut self,
        usage: &mut Usage,
        sources: &ByGroup<Option<Source>>,
        topology: &Topology,
        now: Monotonic,
    ) {
        let period = now.0 / PERIOD_US;
        let passed = period.saturating_sub(std::mem::replace(&mut self.period, period));
        self.groups = topology
            .groups
            .map(|group, _| self.groups.of_mut(group)?.take());
        let version = std::mem::replace(&mut self.map_version, topology.map_version());
        let map = topology.group_map();
        self.regrouped.retain(|_, until| now < *until);
        for (change, to) in map.iter().flat_map(|it| it.changes_since(version)) {
            let changed = match *change {
                Regroup::Divide { parent, .. } => parent,
                Regroup::Join { .. } => *to,
            };
            self.regrouped.insert(changed, now.plus_us(REGROUPED_US));
        }
        for (&group, stats) in sources.ids().iter().zip(usage.groups.iter_mut()) {
            let past = &mut self.groups[group];
            stats.peak_bytes = stats.data.bytes;
            if self.regrouped.contains_key(&group)
                || map.as_ref().is_some_and(|it| it.has_joined(group))
            {
                *past = None;
            } else if sources[group].is_some() {
                let past = past.get_or_insert(GroupHistory {
                    bytes: [stats.data.bytes; SIZE_PERIODS],
                    loads: [stats.load; LOAD_PERIODS],
                });
                past.update(stats, passed);
            }
        }
        if !usage.is_provisional {
            let tolerance_halves = if self.is_even { 2 } else { 1 };
            let looks_even = is_even(&usage.groups, &topology.slot_counts(), tolerance_halves);
            let bytes: u64 = usage.groups.iter().map(|it| it.peak_bytes).sum();
            let since = self
                .uneven_since
                .filter(|it| bytes <= it.1 + it.1 / 5 && self.regrouped.is_empty())
                .unwrap_or((now, bytes));
            self.uneven_since = (!looks_even).then_some(since);
            self.is_even = looks_even || self.is_even && now.since_us(since.0) < SKEW_US_MIN;
        }
        usage.is_skewed = !self.is_even;
        let load: u64 = usage.groups.iter().map(|it| it.load.low).sum();
        // Loads are moving averages, so a parent's includes its child's for a while, and a target's lacks its source's.
        let has_regrouped = topology.sharing.is_some() && version != self.map_version;
        self.loaded_since = (load >= SUSTAINED_LOAD_MIN && !has_regrouped)
            .then(|| self.loaded_since.unwrap_or(now));
        usage.is_load_sustained =
            (self.loaded_since).is_some_and(|it| now.since_us(it) >= SUSTAINED_US);
    }
}

impl GroupHistory {
    fn update(&mut self, stats: &mut GroupStats, periods_passed: u64) {
        let widen = |one: LoadRange, other: LoadRange| LoadRange {
            low: one.low.min(other.low),
            high: one.high.max(other.high),
        };
        for _ in 0..periods_passed.min(SIZE_PERIODS as u64) {
            self.bytes.rotate_right(1);
            self.loads.rotate_right(1);
            (self.bytes[0], self.loads[0]) = (stats.data.bytes, stats.load);
        }
        self.bytes[0] = self.bytes[0].max(stats.data.bytes);
        self.loads[0] = widen(self.loads[0], stats.load);
        stats.peak_bytes = self.bytes.into_iter().fold(0, u64::max);
        stats.load = self.loads.into_iter().fold(stats.load, widen);
    }
}

/// Whether the sizes are in proportion to the slots.
fn is_even(groups: &[GroupStats], slots: &[u64], tolerance_halves: u64) -> bool {
    let bytes: u64 = groups.iter().map(|it| it.peak_bytes).sum();
    let per_slot = bytes as f64 / slots.iter().sum::<u64>().max(1) as f64;
    groups.iter().zip(slots).all(|(stats, &slots)| {
        let expected = (per_slot * slots as f64) as u64;
        let tolerance = (expected / SKEW_PART).max(SKEW_BYTES_MIN) / 2 * tolerance_halves;
        stats.peak_bytes.abs_diff(expected) <= tolerance
    })
}

//! While cluster clients send most writes, each node should lead the slots of which it is the master, so that no write is
//! forwarded. Decides when that applies, and which groups have to be divided for it.

use crate::writer::ClusterTraffic;
use ringfort_cluster::slot_set::SlotBounds;
use ringfort_cluster::{Epoch, GroupId, MetaCommand, Monotonic, NodeId, Regroup, Topology};
use std::collections::BTreeMap;

/// It applies after this many writes per second, and this percentage of all, have lasted for `ENTER_AFTER_US`.
const ENTER: (u64, u64) = (200, 60);
const ENTER_AFTER_US: u64 = 4_000_000;
/// It ends when they have been below these for `LEAVE_AFTER_US`.
const STAY: (u64, u64) = (50, 40);
const LEAVE_AFTER_US: u64 = 10_000_000;
/// Only plain clients gain from the joins, so it lasts longer without them.
const IDLE_US: u64 = 300_000_000;

#[derive(Debug, Default)]
pub(super) struct ClusterWrites {
    applies: bool,
    /// Since when the traffic has been calling for the opposite.
    contradicted_since: Option<Monotonic>,
    /// The shards of each group by their master, in the topology of `epoch`. Empty unless it applies or is about to.
    shards: BTreeMap<GroupId, BTreeMap<NodeId, Vec<SlotBounds>>>,
    epoch: Epoch,
}

impl ClusterWrites {
    pub fn update(&mut self, traffic: &ClusterTraffic, topology: &Topology, now: Monotonic) {
        let writes: u64 = traffic
            .nodes
            .values()
            .map(|it| u64::from(it.cluster_writes))
            .sum();
        let plain: u64 = traffic
            .nodes
            .values()
            .map(|it| u64::from(it.plain_commands))
            .sum();
        let ((per_sec, percent), after_us) = match self.applies {
            false => (ENTER, ENTER_AFTER_US),
            true if plain < STAY.0 => (STAY, IDLE_US),
            true => (STAY, LEAVE_AFTER_US),
        };
        let is_met = writes >= per_sec && writes * 100 >= traffic.writes * percent;
        self.contradicted_since =
            (is_met != self.applies).then(|| self.contradicted_since.unwrap_or(now));
        self.applies ^= self
            .contradicted_since
            .take_if(|it| now.since_us(*it) >= after_us)
            .is_some();
        if !self.applies && !is_met {
            *self = Self::default();
        } else if std::mem::replace(&mut self.epoch, topology.epoch) != topology.epoch {
            self.sort_shards(topology);
        }
    }

    /// The node that should lead each group. Empty unless it applies.
    pub fn leaders(&self) -> BTreeMap<GroupId, NodeId> {
        let groups = self.shards.keys().filter(|_| self.applies);
        groups
            .filter_map(|it| Some((*it, self.master_of(*it)?)))
            .collect()
    }

    /// The master of most of a group's shards. Groups that differ in it must not be joined. It is known before the rule
    /// applies, so that a new meta leader keeps the divisions of its predecessor.
    pub fn master_of(&self, group: GroupId) -> Option<NodeId> {
        Some(
            *self
                .shards
                .get(&group)?
                .iter()
                .max_by_key(|it| it.1.len())?
                .0,
        )
    }

    /// The next division of a group that has several masters.
    pub fn division(&self, topology: &Topology) -> Option<MetaCommand> {
        topology
            .sharing
            .as_ref()
            .and(topology.next_group_id())
            .filter(|_| self.applies)?;
        let (&parent, by_master) = self.shards.iter().find(|it| it.1.len() > 1)?;
        let slots = by_master
            .values()
            .min_by_key(|it| it.len())?
            .iter()
            .copied()
            .collect();
        Some(MetaCommand::BeginRegroup {
            based_on: topology.map_version(),
            change: Regroup::Divide { parent, slots },
            destination: None,
        })
    }

    fn sort_shards(&mut self, topology: &Topology) {
        self.shards.clear();
        let (Some(shards), masters) = (topology.shard_map(), topology.masters()) else {
            return;
        };
        let bounds = shards.iter().filter_map(|it| shards.bounds(it));
        for (bounds, group) in bounds.zip(topology.groups_of_shards()) {
            let at = masters.partition_point(|it| it.0 .1 < bounds.0.midpoint(bounds.1));
            if let Some((_, master)) = masters.get(at) {
                self.shards
                    .entry(group)
                    .or_default()
                    .entry(*master)
                    .or_default()
                    .push(bounds);
            }
        }
    }
}

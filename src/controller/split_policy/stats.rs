//! Gathers what the split policy needs from the nodes' reports.

use super::Measure;
use crate::{Controller, LedGroup};
use ringfort_cluster::slot::ShardMap;
use ringfort_cluster::topology::{GroupPlacement, ShardPart, Topology};
use ringfort_cluster::types::{Monotonic, ShardId, Term};
use ringfort_cluster::{ByGroup, NodeId};
use std::collections::BTreeSet;

/// A cluster as the split policy sees it.
#[derive(Debug, Clone)]
pub struct ClusterStats {
    pub map: ShardMap,
    pub replicas: u8,
    /// By shard.
    pub shards: Vec<ShardStats>,
    /// The nodes that are neither leaving nor being replaced.
    pub nodes: Vec<NodeStats>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct ShardStats {
    pub bytes: u64,
    pub commands_per_sec: u64,
    /// It has a leader, and none of its replicas is being added, catching up or briefly down.
    pub is_stable: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct NodeStats {
    pub weight: u16,
    pub memory_limit_bytes: Option<u64>,
}

impl ClusterStats {
    pub(super) fn shard(&self, shard: ShardId) -> ShardStats {
        let stats = self.shards.get(shard.as_usize());
        stats.copied().unwrap_or_default()
    }

    pub(super) fn total(&self, measure: Measure) -> u64 {
        let amounts = self.shards.iter().map(|shard| shard.of(measure));
        amounts.fold(0, u64::saturating_add)
    }
}

impl ShardStats {
    pub(super) fn of(self, measure: Measure) -> u64 {
        match measure {
            Measure::Bytes => self.bytes,
            Measure::Load => self.commands_per_sec,
        }
    }
}

impl Controller {
    /// `None` until the version of old data has been raised.
    #[must_use]
    pub fn split_stats(&self, now: Monotonic, topology: &Topology) -> Option<ClusterStats> {
        if topology.is_too_old() {
            return None;
        }
        let given_up = self.given_up(now, topology);
        let mut shards = topology.groups.map(|_, _| ShardStats::default());
        // Prefer the leader of the newest term. Without one, any replica's size is better than none.
        let mut best: ByGroup<Option<(bool, Term)>> = shards.map(|_, _| None);
        for (node, heard) in &self.reports {
            for group in &heard.report.groups {
                let at = group.group;
                let place = topology.groups.of(at);
                let Some(place) = place.filter(|it| it.node_of(group.replica) == Some(*node))
                else {
                    continue;
                };
                let led = group.leads.as_ref().filter(|_| self.is_fresh(heard, now));
                let rank = Some((led.is_some(), group.term));
                if rank > best[at] {
                    best[at] = rank;
                    shards[at].bytes = group.bytes;
                    shards[at].is_stable =
                        led.is_some_and(|led| self.is_stable(now, place, led, &given_up));
                }
            }
        }
        for (shard, load) in self.group_loads(now) {
            if let Some(stats) = shards.of_mut(shard) {
                stats.commands_per_sec = load.commands_per_sec();
            }
        }
        let of_shard = |part: ShardPart| {
            let group = shards[part.group];
            ShardStats {
                bytes: part.of(group.bytes),
                commands_per_sec: part.of(group.commands_per_sec),
                ..group
            }
        };
        let shards = topology.shard_parts().into_iter().map(of_shard).collect();
        let nodes = topology.staying();
        let nodes = nodes.filter(|node| !node.suspect && !given_up.contains(&node.id));
        let nodes = nodes.map(|node| NodeStats {
            weight: topology.weight_of(node),
            memory_limit_bytes: self.usage_of(node.id).and_then(|it| it.memory_limit_bytes),
        });
        Some(ClusterStats {
            map: topology.shard_map()?,
            replicas: topology.replicas,
            shards,
            nodes: nodes.collect(),
        })
    }

    fn is_stable(
        &self,
        now: Monotonic,
        place: &GroupPlacement,
        led: &LedGroup,
        given_up: &BTreeSet<NodeId>,
    ) -> bool {
        let mut replicas = place.replicas.iter();
        !led.changing
            && replicas.all(|(id, placed)| {
                let is_in_sync = led.caught_up.contains(id) && self.is_up(placed.node, now);
                is_in_sync || placed.lost || given_up.contains(&placed.node)
            })
    }
}

//! How many shards a cluster needs for its nodes, and how large and how busy one of them may be.

use super::{ClusterStats, Measure, SplitRules};
use crate::middle_slot;
use ringfort_cluster::slot::{ShardMap, Split, SLOTS};
use ringfort_cluster::types::ShardId;
use std::cmp::Reverse;

/// Placement needs several shards per node to give each its share.
const SHARDS_PER_NODE: usize = 4;
/// Up to this many nodes usually hold every shard, so one shard each to lead is enough.
const SMALL_CLUSTER_NODES: usize = 3;
/// A shard may take up the smallest node's share of the data, or its memory, divided by this.
const BYTES_PART_OF_NODE: u64 = 3;
/// One very small node must not cut the data into more than about this many pieces per node.
const PIECES_PER_NODE_MAX: u64 = 16;
/// A smaller shard moves almost instantly, and is within the noise of a node's memory use.
const OVERSIZED_BYTES_MIN: u64 = 4 << 20;
/// A shard may have a node's even share of the load divided by this.
const LOAD_PART_OF_NODE: u64 = 2;

/// The amounts of a [`Measure`] above which a shard is reported, and above which it is split.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limit {
    pub notice: u64,
    pub split: Option<u64>,
}

impl Limit {
    pub fn of(measure: Measure, cluster: &ClusterStats, rules: &SplitRules) -> Self {
        let (total, nodes) = (cluster.total(measure), cluster.nodes.len());
        // In a cluster of a few shards, each is a large part of the whole without being an outlier.
        let mean = total / u64::from(cluster.map.shards());
        let share = total / nodes.max(SMALL_CLUSTER_NODES) as u64;
        let outlier = (share / LOAD_PART_OF_NODE).max(mean.saturating_add(mean / 2));
        match measure {
            Measure::Load => {
                let notice = outlier.max(rules.hot_commands_min);
                let split = (nodes > 1).then_some(notice);
                Self { notice, split }
            }
            Measure::Bytes if nodes > usize::from(cluster.replicas) => {
                let notice = placeable_bytes(cluster, total).min(rules.shard_bytes_max);
                let split = Some(notice);
                Self { notice, split }
            }
            Measure::Bytes => Self {
                notice: (outlier.max(OVERSIZED_BYTES_MIN)).min(rules.shard_bytes_max),
                split: Some(rules.shard_bytes_max),
            },
        }
    }
}

/// The largest shard with which placement can balance the nodes. There must be a node.
fn placeable_bytes(cluster: &ClusterStats, total: u64) -> u64 {
    let weights = cluster.nodes.iter().map(|it| u64::from(it.weight.max(1)));
    let per_weight = total.saturating_mul(cluster.replicas.into()) / weights.clone().sum::<u64>();
    let share = per_weight.saturating_mul(weights.min().unwrap_or(1));
    let limits = cluster.nodes.iter().filter_map(|it| it.memory_limit_bytes);
    let smallest_piece = total / (PIECES_PER_NODE_MAX * cluster.nodes.len() as u64);
    (limits.fold(share, u64::min) / BYTES_PART_OF_NODE)
        .max(smallest_piece)
        .max(OVERSIZED_BYTES_MIN)
}

/// The splits that give a cluster enough shards for this many nodes, in order.
#[must_use]
pub fn splits_for_nodes(map: &ShardMap, nodes: usize) -> Vec<Split> {
    let (mut map, mut splits) = (map.clone(), Vec::new());
    while let Some(split) = next_split_for_nodes(&map, nodes, |_| true) {
        let Ok(next) = map.with_split(split) else {
            break;
        };
        map = next;
        splits.push(split);
    }
    splits
}

/// Halves the shard with the most slots. If that one cannot be split now, only one with nearly as many is chosen
/// instead.
pub(super) fn next_split_for_nodes(
    map: &ShardMap,
    nodes: usize,
    is_stable: impl Fn(ShardId) -> bool,
) -> Option<Split> {
    let wanted = match nodes <= SMALL_CLUSTER_NODES {
        true => nodes,
        false => (nodes * SHARDS_PER_NODE).min(SLOTS.into()),
    };
    if usize::from(map.shards()) >= wanted {
        return None;
    }
    let width = |shard: &ShardId| map.range(*shard).map_or(0, |range| range.len());
    let widest = map.iter().map(|shard| width(&shard)).max()?;
    let wide = (map.iter()).filter(|shard| 3 * width(shard) > 2 * widest && is_stable(*shard));
    let parent = wide.min_by_key(|shard| Reverse(width(shard)))?;
    let at = middle_slot(&map.range(parent)?)?;
    Some(Split { parent, at })
}

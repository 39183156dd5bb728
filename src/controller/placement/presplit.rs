//! Carries out splits on a copy of the cluster, so that a forecast places the shards that will exist.

use super::{Footprint, Usage};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::slot::Split;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::types::GroupId;
use ringfort_cluster::NodeId;
use std::collections::BTreeMap;

/// Applies a split to the inputs of [`forecast`](super::forecast()). Each side is assumed to get half of the data and of the load.
pub fn assume_split(
    split: Split,
    topology: &mut Topology,
    bytes: &mut BTreeMap<GroupId, u64>,
    leaders: &mut BTreeMap<GroupId, NodeId>,
    usage: Option<&mut Usage>,
) {
    let (shard, at, child) = (
        split.parent.own_group(),
        split.at,
        GroupId(topology.groups.len() as u32),
    );
    let begun = topology.apply(&MetaCommand::BeginSplit {
        shard: split.parent,
        at,
    });
    if begun
        .and_then(|_| topology.apply(&MetaCommand::EndSplit { child }))
        .is_err()
    {
        return;
    }
    let half = bytes.get(&shard).map_or(0, |bytes| bytes / 2);
    bytes.extend([(shard, half), (child, half)]);
    let leader = leaders.get(&shard).map(|node| (child, *node));
    leaders.extend(leader);
    let Some(usage) = usage else {
        return;
    };
    let mut stats = usage.groups.of(shard).cloned().unwrap_or_default();
    let databases = stats.databases.iter_mut().map(|(_, data)| data);
    for Footprint {
        bytes,
        pinned_bytes,
    } in databases.chain([&mut stats.data])
    {
        (*bytes, *pinned_bytes) = (*bytes / 2, *pinned_bytes / 2);
    }
    for amount in [
        &mut stats.peak_bytes,
        &mut stats.load.low,
        &mut stats.load.high,
    ] {
        *amount /= 2;
    }
    usage.groups.insert(child, stats.clone());
    usage.groups.insert(shard, stats);
}

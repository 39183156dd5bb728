//! Derives the weights of nodes without a configured weight from their memory limits, in clusters that were created
//! with that rule.

use super::Controller;
use crate::ring::WEIGHT_DEFAULT;
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::{Node, Topology, ITEMS_MAX};

impl Controller {
    /// The commands that bring the stored weights up to date.
    pub(super) fn weight_changes(&self, topology: &Topology) -> Vec<MetaCommand> {
        if !topology.weighs_by_memory() || topology.settings.len() >= ITEMS_MAX {
            return Vec::new();
        }
        let nodes = topology.nodes.values();
        let reported = nodes
            .clone()
            .filter_map(|it| Some((it, self.usage_of(it.id)?)));
        let mut limits: Vec<u64> = (reported.clone())
            .filter(|(_, usage)| usage.has_default_weight)
            .filter_map(|(_, usage)| usage.memory_limit_bytes)
            .collect();
        limits.sort_unstable();
        let Some(unit) = topology.weight_unit_bytes() else {
            let differ = limits.first() != limits.last();
            let median = || Topology::set_weight_unit(limits[(limits.len() - 1) / 2].max(1));
            return differ.then(median).into_iter().collect();
        };
        let by_limit = |bytes: u64| {
            let weight = bytes as f64 / unit as f64 * f64::from(WEIGHT_DEFAULT);
            (weight.round() as u16).max(1)
        };
        let is_all_heard = reported.clone().count() == nodes.count();
        let largest = limits.last().map_or(WEIGHT_DEFAULT, |it| by_limit(*it));
        let change = |(node, usage): (&Node, &super::NodeUsage)| {
            let stored = topology.weight_of(node);
            let weight = match usage.memory_limit_bytes {
                _ if !usage.has_default_weight => node.weight.max(1),
                Some(bytes) => by_limit(bytes),
                // A node without a limit counts as the largest, which may be one that is down.
                None if is_all_heard => largest,
                None => largest.max(stored),
            };
            (weight != stored).then(|| Topology::set_weight(node, weight))
        };
        reported.filter_map(change).collect()
    }
}

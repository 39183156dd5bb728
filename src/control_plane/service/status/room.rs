//! Explains which replicas have no room, and what to add. Pure.

use ringfort_cluster::topology::Topology;
use ringfort_cluster::ShardId;
use ringfort_controller::placement::{Resource, Shortage, FILL_PERCENT_MAX};
use ringfort_node::health::size_text;
use ringfort_node::memory::eviction::BASE_BYTES;
use ringfort_node::recovery::named_shards;

/// Shards that a line lists; beyond that it gives their number.
const NAMED_MAX: usize = 8;

/// The problem and its remedy, or `None` if there is room for everything.
pub(crate) fn explain(topology: &Topology, shortage: &Shortage) -> Option<(String, String)> {
    if shortage.shards.is_empty() {
        return None;
    }
    let limit = |resource: &Resource| match resource {
        Resource::Memory => format!("{FILL_PERCENT_MAX} % of maxmemory"),
        Resource::Disk => "their free disk space".into(),
        Resource::Quota(database) => {
            format!("{FILL_PERCENT_MAX} % of the quota of database {database}")
        }
    };
    let remedy = |resource: &Resource| match resource {
        Resource::Memory => "raise maxmemory".into(),
        Resource::Disk => "free disk space".into(),
        Resource::Quota(database) => format!("raise the database-maxmemory of database {database}"),
    };
    let limits: Vec<String> = shortage.resources.iter().map(limit).collect();
    let remedies: Vec<String> = shortage.resources.iter().map(remedy).collect();
    let shards: Vec<ShardId> = shortage.shards.iter().copied().collect();
    let problem = format!(
        "no node has room for a replica of {} ({}): the nodes that could take it would exceed {}",
        named_shards(&shards, NAMED_MAX),
        size_text(shortage.bytes),
        limits.join(" or "),
    );
    let place = match topology.staying().any(|node| !node.zone.is_empty()) {
        true => ", in a zone without a replica of these shards",
        false => "",
    };
    let advice = format!(
        "Add a node with maxmemory of at least {}{place}; or {}; or delete data.",
        size_text(shortage.bytes.div_ceil(FILL_PERCENT_MAX) * 100 + BASE_BYTES),
        remedies.join(" and "),
    );
    Some((problem, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_names_the_limit_and_what_to_add() {
        let topology = Topology::default();
        assert_eq!(explain(&topology, &Shortage::default()), None);
        let shortage = Shortage {
            shards: [ShardId(3)].into(),
            bytes: 900 << 20,
            resources: [Resource::Memory, Resource::Quota(2)].into(),
        };
        let (problem, advice) = explain(&topology, &shortage).unwrap();
        assert!(
            problem.contains("shard 3") && problem.contains("90 % of maxmemory or"),
            "{problem}"
        );
        assert!(
            advice.contains(&size_text((1000 << 20) + BASE_BYTES)),
            "{advice}"
        );
        assert!(
            advice.contains("database-maxmemory of database 2"),
            "{advice}"
        );
    }
}

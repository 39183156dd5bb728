//! The figures of a cache (hit ratio, evictions, keys, memory, errors, latency), for one node or
//! for the cluster, and how those of several nodes are merged.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The length of one interval of the history. Intervals end at multiples of it in Unix time, so
/// those of different nodes line up.
pub const HISTORY_INTERVAL_S: u64 = 10;

/// Current figures, and optionally their history.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CacheView {
    /// All databases together. Rates and latencies cover the last 10 to 20 seconds.
    pub total: CacheFigures,
    /// The databases that have keys, recent activity or a quota, in ascending order; at most 256.
    pub databases: Vec<DatabaseFigures>,
    /// One entry for every 10 seconds, oldest first.
    pub history: Vec<CacheFigures>,
    /// The nodes that the figures lack, each with the reason.
    pub missing: Vec<String>,
    /// The number of keys that each node has evicted since its start, by its run ID.
    pub evicted_keys: BTreeMap<String, u64>,
}

/// The current figures of one database.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DatabaseFigures {
    pub database: u16,
    pub figures: CacheFigures,
}

/// Rates over an interval, and sizes at its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CacheFigures {
    /// The end of the interval, in Unix seconds.
    pub at: u64,
    /// Hits divided by lookups; null without lookups.
    pub hit_ratio: Option<f32>,
    pub hits_per_sec: f32,
    pub misses_per_sec: f32,
    pub evictions_per_sec: f32,
    pub expirations_per_sec: f32,
    pub errors_per_sec: f32,
    /// Commands that read or write data. For one database, they are estimated from a sample.
    pub reads_per_sec: f32,
    pub writes_per_sec: f32,
    /// Keys, those with a TTL, and their size. Each key counts once, not once per replica.
    pub keys: u64,
    pub expiring_keys: u64,
    pub data_bytes: u64,
    /// What counts against the limit, on all nodes. It includes every replica.
    pub memory_bytes: u64,
    /// The sum of the nodes' `maxmemory`, or of the database's quotas; null if a node has none.
    pub memory_limit_bytes: Option<u64>,
    /// Null without requests.
    pub read_latency: Option<Latency>,
    pub write_latency: Option<Latency>,
    /// The fraction of the shards whose leaders contributed. Unless it is 1, `keys`,
    /// `expiring_keys` and `data_bytes` are extrapolated.
    pub coverage: f32,
}

/// The time from parsing a request until its reply is ready, from a sample of the requests. For
/// several nodes, each percentile is that of the slowest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Latency {
    pub p50_us: u32,
    pub p99_us: u32,
}

impl CacheView {
    /// Merges the views of single nodes, in which keys are counted by their shards' leaders.
    pub fn together(nodes: &[Self], missing: Vec<String>) -> Self {
        let mut numbers: Vec<u16> = (nodes.iter())
            .flat_map(|node| node.databases.iter().map(|it| it.database))
            .collect();
        numbers.sort_unstable();
        numbers.dedup();
        let of_database = |database| DatabaseFigures {
            database,
            figures: CacheFigures::together(nodes.iter().map(|node| node.figures_of(database))),
        };
        let mut intervals: BTreeMap<u64, Vec<CacheFigures>> = BTreeMap::new();
        for figures in nodes.iter().flat_map(|node| &node.history) {
            intervals.entry(figures.at).or_default().push(*figures);
        }
        Self {
            total: CacheFigures::together(nodes.iter().map(|node| node.total)),
            databases: numbers.into_iter().map(of_database).collect(),
            history: (intervals.into_values().map(CacheFigures::together)).collect(),
            missing,
            evicted_keys: (nodes.iter().flat_map(|node| node.evicted_keys.clone())).collect(),
        }
    }

    /// The current figures of a database, which are zero if it is not listed.
    pub fn figures_of(&self, database: u16) -> CacheFigures {
        let listed = self.databases.iter().find(|it| it.database == database);
        listed.map_or_else(|| self.total.emptied(), |it| it.figures)
    }
}

impl CacheFigures {
    /// The figures of an unused database, at the same time and on the same node.
    #[must_use]
    pub fn emptied(&self) -> Self {
        Self {
            at: self.at,
            coverage: self.coverage,
            ..Self::default()
        }
    }

    fn together(nodes: impl IntoIterator<Item = Self>) -> Self {
        let mut all = nodes.into_iter().reduce(Self::plus).unwrap_or_default();
        // Rounding errors must not make an exact count inexact.
        if (all.coverage - 1.0).abs() < 1e-5 {
            all.coverage = 1.0;
        } else if all.coverage > 0.0 {
            for size in [&mut all.keys, &mut all.expiring_keys, &mut all.data_bytes] {
                *size = (*size as f64 / f64::from(all.coverage)).round() as u64;
            }
        }
        let lookups = all.hits_per_sec + all.misses_per_sec;
        all.hit_ratio = (lookups > 0.0).then(|| all.hits_per_sec / lookups);
        all
    }

    fn plus(self, other: Self) -> Self {
        let limits = self.memory_limit_bytes.zip(other.memory_limit_bytes);
        Self {
            at: self.at.max(other.at),
            hit_ratio: None,
            hits_per_sec: self.hits_per_sec + other.hits_per_sec,
            misses_per_sec: self.misses_per_sec + other.misses_per_sec,
            evictions_per_sec: self.evictions_per_sec + other.evictions_per_sec,
            expirations_per_sec: self.expirations_per_sec + other.expirations_per_sec,
            errors_per_sec: self.errors_per_sec + other.errors_per_sec,
            reads_per_sec: self.reads_per_sec + other.reads_per_sec,
            writes_per_sec: self.writes_per_sec + other.writes_per_sec,
            keys: self.keys + other.keys,
            expiring_keys: self.expiring_keys + other.expiring_keys,
            data_bytes: self.data_bytes + other.data_bytes,
            memory_bytes: self.memory_bytes + other.memory_bytes,
            memory_limit_bytes: limits.map(|(one, other)| one.saturating_add(other)),
            read_latency: slower(self.read_latency, other.read_latency),
            write_latency: slower(self.write_latency, other.write_latency),
            coverage: self.coverage + other.coverage,
        }
    }
}

fn slower(one: Option<Latency>, other: Option<Latency>) -> Option<Latency> {
    one.into_iter().chain(other).reduce(|one, other| Latency {
        p50_us: one.p50_us.max(other.p50_us),
        p99_us: one.p99_us.max(other.p99_us),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(at: u64, hits_per_sec: f32, p99_us: u32) -> CacheView {
        let total = CacheFigures {
            at,
            hits_per_sec,
            misses_per_sec: 10.0,
            keys: 100,
            memory_limit_bytes: Some(1000),
            read_latency: Some(Latency { p50_us: 1, p99_us }),
            coverage: 1.0 / 3.0,
            ..CacheFigures::default()
        };
        CacheView {
            total,
            history: vec![total],
            ..CacheView::default()
        }
    }

    #[test]
    fn the_figures_of_all_nodes_add_up() {
        let mut nodes = [node(10, 90.0, 5), node(10, 0.0, 70), node(10, 0.0, 9)];
        nodes[0].databases.push(DatabaseFigures {
            database: 3,
            figures: nodes[0].total,
        });
        let all = CacheView::together(&nodes, vec![]);
        assert_eq!((all.total.keys, all.total.hit_ratio), (300, Some(0.75)));
        assert_eq!(all.total.memory_limit_bytes, Some(3000));
        assert_eq!(all.total.read_latency.map(|it| it.p99_us), Some(70));
        assert_eq!(all.total.write_latency, None);
        assert_eq!(all.history, [all.total]);
        assert_eq!(all.figures_of(3).keys, 100, "the others lead none of them");
        assert_eq!(all.figures_of(4).hit_ratio, None);
    }

    #[test]
    fn the_keys_of_a_missing_node_are_extrapolated() {
        let mut nodes = [node(10, 1.0, 1), node(20, 1.0, 1)];
        nodes[1].total.memory_limit_bytes = None;
        let all = CacheView::together(&nodes, vec!["c is down".into()]);
        assert_eq!((all.total.keys, all.total.memory_limit_bytes), (300, None));
        let history: Vec<_> = all.history.iter().map(|it| (it.at, it.keys)).collect();
        assert_eq!(history, [(10, 300), (20, 300)]);
    }
}

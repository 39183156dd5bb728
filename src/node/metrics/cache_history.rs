//! A node's cache figures for the last hour, computed from periodic readings of its counters.
//! Knows nothing of other nodes.

use std::collections::{BTreeMap, VecDeque};

use ringfort_commands::histogram::Histogram;
use ringfort_commands::report::{DatabaseCounts, DatabaseSize};
use ringfort_settings::Live;

use super::cache_counters::CacheCounts;
use super::stats::NodeStats;
use crate::api::{CacheFigures, CacheView, DatabaseFigures, Latency, HISTORY_INTERVAL_S};

const HISTORY_S: u64 = 3600;
/// Only the first databases in use have a history.
const HISTORY_DATABASES_MAX: usize = 16;
const DATABASES_MAX: usize = 256;

/// At most 360 intervals of 17 series: less than 1 MiB, and 100 KiB with one database.
#[derive(Default)]
pub(crate) struct CacheHistory {
    /// The readings at the ends of the last two intervals. Current rates start at the earlier one.
    earlier: Option<CacheReading>,
    latest: Option<CacheReading>,
    intervals: VecDeque<Interval>,
}

struct Interval {
    total: CacheFigures,
    databases: Box<[DatabaseFigures]>,
    /// Databases from this number on were left out.
    omitted_from: Option<u16>,
}

/// The node's counters and sizes at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct CacheReading {
    unix_s: u64,
    monotonic_us: u64,
    /// The fraction of all groups that the node leads.
    coverage: f32,
    total: Totals,
    databases: BTreeMap<u16, Totals>,
}

#[derive(Clone, Debug, Default)]
struct Totals {
    lookups: DatabaseCounts,
    counts: CacheCounts,
    reads: u64,
    writes: u64,
    led: DatabaseSize,
    memory_bytes: u64,
    limit_bytes: Option<u64>,
}

/// What a reading needs besides the counters.
pub(crate) struct NodeGauges {
    pub unix_s: u64,
    pub monotonic_us: u64,
    pub groups: u64,
    pub memory_bytes: u64,
}

impl CacheHistory {
    /// Whether an interval has ended since the last reading.
    pub fn is_due(&self, unix_s: u64) -> bool {
        let latest = self.latest.as_ref();
        latest.is_none_or(|it| it.unix_s / HISTORY_INTERVAL_S != unix_s / HISTORY_INTERVAL_S)
    }

    /// Ends an interval.
    pub fn record(&mut self, reading: CacheReading) {
        if let Some(latest) = &self.latest {
            let at = reading.unix_s - reading.unix_s % HISTORY_INTERVAL_S;
            let (total, mut databases) = reading.since(latest, at);
            let omitted_from = databases.get(HISTORY_DATABASES_MAX).map(|it| it.database);
            databases.truncate(HISTORY_DATABASES_MAX);
            // This also drops intervals with future timestamps after the clock was set back.
            let kept = (at + 1).saturating_sub(HISTORY_S)..at;
            self.intervals.retain(|it| kept.contains(&it.total.at));
            self.intervals.push_back(Interval {
                total,
                databases: databases.into(),
                omitted_from,
            });
        }
        self.earlier = self.latest.replace(reading);
    }

    /// The current figures. With `since`, also the intervals from that Unix time on, of one
    /// database or of all together.
    pub fn view(&self, now: &CacheReading, database: Option<u16>, since: Option<u64>) -> CacheView {
        let start = self.earlier.as_ref().or(self.latest.as_ref());
        let (total, databases) = now.since(start.unwrap_or(now), now.unix_s);
        // Other nodes may not have recorded an interval that ended within the last second.
        let wanted = since.unwrap_or(u64::MAX)..now.unix_s;
        let intervals = self.intervals.iter();
        let intervals = intervals.filter(|it| wanted.contains(&it.total.at));
        CacheView {
            total,
            databases,
            history: intervals.filter_map(|it| it.figures(database)).collect(),
            missing: Vec::new(),
            evicted_keys: Default::default(),
        }
    }
}

impl Interval {
    fn figures(&self, database: Option<u16>) -> Option<CacheFigures> {
        let Some(database) = database else {
            return Some(self.total);
        };
        let listed = self.databases.iter().find(|it| it.database == database);
        let figures = listed.map_or_else(|| self.total.emptied(), |it| it.figures);
        (self.omitted_from.is_none_or(|first| database < first)).then_some(figures)
    }
}

impl CacheReading {
    /// CONFIG RESETSTAT does not affect it.
    pub fn of(stats: &NodeStats, live: &Live, gauges: &NodeGauges) -> Self {
        let mut databases: BTreeMap<u16, Totals> = BTreeMap::new();
        let mut total = Totals {
            memory_bytes: gauges.memory_bytes,
            limit_bytes: Some(live.maxmemory_bytes).filter(|&bytes| bytes > 0),
            ..Totals::default()
        };
        for (number, lookups) in stats.raw_database_counts() {
            total.lookups.hits += lookups.hits;
            total.lookups.misses += lookups.misses;
            total.lookups.evicted_keys += lookups.evicted_keys;
            databases.entry(number).or_default().lookups = lookups;
        }
        for (number, counts) in stats.cache_counts() {
            total.counts.add(&counts);
            let database = databases.entry(number).or_default();
            (database.reads, database.writes) = (counts.reads.count(), counts.writes.count());
            database.counts = counts;
        }
        for size in stats.workers().iter().flat_map(|it| it.cache.led()) {
            total.led.add(&size);
            (databases.entry(size.number as u16).or_default().led).add(&size);
        }
        for size in stats.databases() {
            let database = databases.entry(size.number as u16).or_default();
            database.memory_bytes = size.bytes;
        }
        for number in live.database_quotas.databases() {
            databases.entry(number).or_default().limit_bytes = live.quota_bytes_of(number);
        }
        // Some errors belong to no database.
        total.counts.error_replies = stats.sum(|it| &it.client_errors);
        let commands =
            stats.sum(|it| &it.plain_port.commands) + stats.sum(|it| &it.cluster_port.commands);
        total.writes =
            stats.sum(|it| &it.plain_port.writes) + stats.sum(|it| &it.cluster_port.writes);
        total.reads = commands.saturating_sub(total.writes);
        Self {
            unix_s: gauges.unix_s,
            monotonic_us: gauges.monotonic_us,
            coverage: stats.sum(|it| &it.shards_led) as f32 / gauges.groups.max(1) as f32,
            total,
            databases,
        }
    }

    /// The figures of all databases together, and of each one that is in use.
    fn since(&self, start: &Self, at: u64) -> (CacheFigures, Vec<DatabaseFigures>) {
        let seconds = (self.monotonic_us.saturating_sub(start.monotonic_us) as f32 / 1e6).max(1.0);
        let unused = CacheFigures {
            at,
            coverage: self.coverage,
            ..CacheFigures::default()
        };
        let new = Totals::default();
        let of_database = |(&database, now): (&u16, &Totals)| {
            let then = start.databases.get(&database).unwrap_or(&new);
            let figures = now.since(then, seconds, unused);
            (figures != unused).then_some(DatabaseFigures { database, figures })
        };
        let databases = self.databases.iter().filter_map(of_database);
        let total = self.total.since(&start.total, seconds, unused);
        (total, databases.take(DATABASES_MAX).collect())
    }
}

impl Totals {
    fn since(&self, then: &Self, seconds: f32, base: CacheFigures) -> CacheFigures {
        let rate = |of: fn(&Self) -> u64| of(self).saturating_sub(of(then)) as f32 / seconds;
        CacheFigures {
            hits_per_sec: rate(|it| it.lookups.hits),
            misses_per_sec: rate(|it| it.lookups.misses),
            evictions_per_sec: rate(|it| it.lookups.evicted_keys),
            expirations_per_sec: rate(|it| it.counts.expired_keys),
            errors_per_sec: rate(|it| it.counts.error_replies),
            reads_per_sec: rate(|it| it.reads),
            writes_per_sec: rate(|it| it.writes),
            keys: self.led.keys,
            expiring_keys: self.led.expires,
            data_bytes: self.led.bytes,
            memory_bytes: self.memory_bytes,
            memory_limit_bytes: self.limit_bytes,
            read_latency: latency(&self.counts.reads.since(&then.counts.reads)),
            write_latency: latency(&self.counts.writes.since(&then.counts.writes)),
            ..base
        }
    }
}

fn latency(histogram: &Histogram) -> Option<Latency> {
    let micros = |percent| (histogram.percentile_ns(percent) / 1000).min(u32::MAX.into()) as u32;
    (histogram.count() > 0).then(|| Latency {
        p50_us: micros(50.0),
        p99_us: micros(99.0),
    })
}

#[cfg(test)]
mod tests {
    use ringfort_settings::Builder;

    use super::super::cache_counters::SampledRequest;
    use super::*;

    fn reading(stats: &NodeStats, unix_s: u64) -> CacheReading {
        let gauges = NodeGauges {
            unix_s,
            monotonic_us: unix_s * 1_000_000,
            groups: 4,
            memory_bytes: 500,
        };
        CacheReading::of(stats, &Builder::new().build().live(), &gauges)
    }

    #[test]
    fn an_interval_has_the_rates_of_each_database_even_after_a_reset() {
        let (stats, mut history) = (NodeStats::for_threads(1), CacheHistory::default());
        let worker = &stats.workers()[0];
        worker.count_lookups(0, (1000, 0));
        history.record(reading(&stats, 100));
        assert!(!history.is_due(109) && history.is_due(110));
        worker.count_lookups(3, (90, 10));
        worker.error_reply_in(3, b"WRONGTYPE no");
        worker.error_reply(b"ERR Protocol error");
        let write = SampledRequest {
            database: 3,
            is_write: true,
            weight: 50,
        };
        worker.cache.count_latency(write, 2_000_000);
        stats.reset();
        history.record(reading(&stats, 110));

        let view = history.view(&reading(&stats, 120), Some(3), Some(0));
        let [third] = view.history[..] else {
            panic!("{view:?}");
        };
        assert_eq!((third.at, third.hits_per_sec), (110, 9.0));
        assert_eq!((third.errors_per_sec, third.writes_per_sec), (0.1, 5.0));
        assert!((2000..2300).contains(&third.write_latency.unwrap().p99_us));
        assert_eq!(third.read_latency, None);
        assert_eq!(view.databases.len(), 1, "database 0 is idle and empty");
        assert_eq!(view.total.errors_per_sec, 0.1, "two in 20 seconds");
    }

    #[test]
    fn the_history_is_bounded_in_time_and_in_databases() {
        let (stats, mut history) = (NodeStats::for_threads(1), CacheHistory::default());
        for unix_s in (0..=5000).step_by(10) {
            (0..20).for_each(|database| stats.workers()[0].count_lookups(database, (10, 0)));
            history.record(reading(&stats, unix_s));
        }
        let now = reading(&stats, 5001);
        let intervals = |database, since| history.view(&now, database, since).history.len();
        assert_eq!(intervals(None, Some(0)), 360);
        assert_eq!((intervals(None, Some(4990)), intervals(None, None)), (2, 0));
        assert_eq!(intervals(Some(15), Some(0)), 360);
        assert_eq!(intervals(Some(16), Some(0)), 0, "unknown is not zero");

        history.record(reading(&stats, 4000));
        assert_eq!(history.intervals.back().unwrap().total.at, 4000);
        assert!(history.intervals.iter().all(|it| it.total.at <= 4000));
    }
}

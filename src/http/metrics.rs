//! The metrics page. Metrics that Redis also has use the names of redis_exporter
//! (<https://github.com/oliver006/redis_exporter>); the others have the prefix `ringfort_`.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::series::{CACHE, DATABASE, SINGLE, WORKER};
use ringfort_node::handle::ConsoleReport;
use ringfort_node::health::kind;
use ringfort_node::metrics::report::{
    CommandUse, DatabaseReport, NodeReport, REDIS_VERSION, RINGFORT_VERSION,
};
use ringfort_settings::{available_memory_bytes, Live, MaxmemoryPolicy, Settings};

/// Renders the metrics page.
pub fn page(
    report: NodeReport,
    console: ConsoleReport,
    settings: &Settings,
) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Page {
        live: settings.live(),
        durability: settings.startup().durability.name(),
        report,
        console,
    }));
    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(text)
}

/// Converts the page to the Prometheus text format, where a counter's HELP and TYPE lines use its
/// `_total` name. The family name is kept too, without samples, for tools that look it up.
pub fn older_format(page: &str) -> String {
    let (mut text, mut help) = (String::with_capacity(page.len() * 5 / 4), "");
    for line in page.lines() {
        if let Some(words) = line.strip_prefix("# HELP ") {
            help = words.split_once(' ').map_or("", |(_, help)| help);
            continue;
        }
        let typed = line
            .strip_prefix("# TYPE ")
            .and_then(|words| words.split_once(' '));
        let Some((name, kind)) = typed else {
            text.extend([line, "\n"]);
            continue;
        };
        let with_total = (kind == "counter").then(|| format!("{name}_total"));
        for name in [Some(name), with_total.as_deref()].into_iter().flatten() {
            text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        }
    }
    text
}

/// OpenMetrics if the client accepts it, otherwise the Prometheus text format.
pub fn content_type(accept: Option<&[u8]>) -> &'static str {
    let wanted = b"application/openmetrics-text";
    match accept {
        Some(accept) if accept.windows(wanted.len()).any(|part| part == wanted) => {
            "application/openmetrics-text; version=1.0.0; charset=utf-8"
        }
        _ => "text/plain; version=0.0.4; charset=utf-8",
    }
}

/// The data of the metrics page.
#[derive(Debug)]
pub(super) struct Page {
    pub report: NodeReport,
    pub console: ConsoleReport,
    pub live: std::sync::Arc<Live>,
    pub durability: &'static str,
}

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricKind {
    Gauge,
    /// Written with the `_total` suffix.
    Counter,
}

impl Collector for Page {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let mut page = Writer(encoder);
        for (name, kind, help, stat) in SINGLE {
            page.single(name, *kind, help, stat(self))?;
        }
        self.encode_info(&mut page)?;
        self.encode_problems(&mut page)?;
        self.encode_memory_limits(&mut page)?;
        self.encode_budgets(&mut page)?;
        self.encode_commands(&mut page)?;
        self.encode_paths(&mut page)?;
        self.encode_databases(&mut page)?;
        self.encode_database_caches(&mut page)?;
        self.encode_console(&mut page)?;
        self.encode_workers(&mut page)
    }
}

impl Page {
    fn encode_info(&self, page: &mut Writer) -> fmt::Result {
        let identity = &self.report.identity;
        let port = identity.listeners.first().map_or(0, |at| at.port());
        let redis = [
            ("role", "master".to_string()),
            ("redis_version", REDIS_VERSION.to_string()),
            ("redis_build_id", identity.build_id()),
            ("redis_mode", "standalone".to_string()),
            ("os", identity.os.clone()),
            (
                "maxmemory_policy",
                self.live.maxmemory_policy.name().to_string(),
            ),
            ("tcp_port", port.to_string()),
            ("run_id", identity.run_id.clone()),
            ("process_id", identity.process_id.to_string()),
            ("master_replid", identity.replication_id.clone()),
        ];
        let help = "Server information in the format of Redis";
        page.family(
            "redis_instance_info",
            MetricKind::Gauge,
            help,
            [(redis, 1.0)],
        )?;
        let own = [
            ("version", RINGFORT_VERSION.to_string()),
            ("durability", self.durability.to_string()),
        ];
        page.family(
            "ringfort_build_info",
            MetricKind::Gauge,
            "Build information",
            [(own, 1.0)],
        )
    }

    fn encode_problems(&self, page: &mut Writer) -> fmt::Result {
        let values = kind::ALL.map(|kind| {
            let is_present = self.report.problems.iter().any(|it| it == kind);
            ([("kind", kind.to_string())], f64::from(is_present))
        });
        let help =
            "Whether the node has a health problem of this kind; ringfort status gives the cause";
        page.family("ringfort_problem", MetricKind::Gauge, help, values)
    }

    fn encode_memory_limits(&self, page: &mut Writer) -> fmt::Result {
        // Read at each scrape, because a container can be resized while it runs.
        page.single(
            "ringfort_memory_limit_bytes",
            MetricKind::Gauge,
            "Memory limit of the container, or else the machine's memory; 0 if unknown",
            available_memory_bytes() as f64,
        )?;
        let databases = self.report.database_reports(&self.live);
        let noeviction_bytes: u64 = databases
            .iter()
            .filter(|it| it.policy == MaxmemoryPolicy::Noeviction)
            .map(|it| it.bytes)
            .sum();
        page.single(
            "ringfort_memory_noeviction_bytes",
            MetricKind::Gauge,
            "Data on this node in databases with the policy noeviction",
            noeviction_bytes as f64,
        )
    }

    fn encode_budgets(&self, page: &mut Writer) -> fmt::Result {
        let parts = self.report.memory.parts.named();
        let label = |name: &str| [("part", name.to_string())];
        let used = parts.map(|(name, part)| (label(name), part.used as f64));
        let help = "Memory used in addition to the dataset, by component";
        page.family(
            "ringfort_memory_overhead_bytes",
            MetricKind::Gauge,
            help,
            used,
        )?;
        let budgets = parts.map(|(name, part)| (label(name), part.budget as f64));
        let help = "Memory budget by component; 0 without maxmemory";
        page.family(
            "ringfort_memory_budget_bytes",
            MetricKind::Gauge,
            help,
            budgets,
        )
    }

    fn encode_paths(&self, page: &mut Writer) -> fmt::Result {
        let paths = self.report.paths.iter();
        let counts = paths.map(|(name, count)| ([("path", name.to_string())], *count as f64));
        let help = "Commands that have taken a path through this node; one can take several";
        page.family("ringfort_command_paths", MetricKind::Counter, help, counts)
    }

    fn encode_commands(&self, page: &mut Writer) -> fmt::Result {
        type Stat = fn(&CommandUse) -> f64;
        let stats: [(&str, &str, Stat); 4] = [
            ("redis_commands", "Calls by command", |used| {
                used.calls as f64
            }),
            (
                "redis_commands_duration_seconds",
                "Time spent by command",
                |used| used.nanoseconds as f64 / 1e9,
            ),
            (
                "redis_commands_rejected_calls",
                "Calls rejected before execution",
                |used| used.rejected as f64,
            ),
            (
                "redis_commands_failed_calls",
                "Calls that returned an error",
                |used| used.failed as f64,
            ),
        ];
        for (name, help, stat) in stats {
            let used = self.report.commands.iter();
            let values = used.map(|used| ([("cmd", used.name.clone())], stat(used)));
            page.family(name, MetricKind::Counter, help, values)?;
        }
        let errors = self.report.errors.iter();
        let errors = errors.map(|(kind, count)| ([("err", kind.clone())], *count as f64));
        page.family(
            "redis_errors",
            MetricKind::Counter,
            "Error replies by kind",
            errors,
        )?;
        self.encode_latencies(page)
    }

    fn encode_latencies(&self, page: &mut Writer) -> fmt::Result {
        let help = "Command latency in microseconds";
        let name = "redis_commands_latencies_usec";
        let mut family = page
            .0
            .encode_descriptor(name, help, None, MetricType::Histogram)?;
        for used in self.report.commands.iter().filter(|used| used.calls > 0) {
            let mut buckets: Vec<(f64, u64)> = used
                .latency
                .cumulative_us()
                .into_iter()
                .scan(0, |before, (bound, count)| {
                    let added = count - *before;
                    *before = count;
                    Some((bound as f64, added))
                })
                .collect();
            // The encoder makes the buckets cumulative.
            buckets.push((f64::INFINITY, 0));
            let labels = [("cmd", used.name.clone())];
            family
                .encode_family(&labels)?
                .encode_histogram::<NoLabelSet>(
                    used.microseconds() as f64,
                    used.latency.count(),
                    &buckets,
                    None,
                )?;
        }
        Ok(())
    }

    fn encode_databases(&self, page: &mut Writer) -> fmt::Result {
        let databases = &self.report.databases;
        let label = |number: u32| [("db", format!("db{number}"))];
        let keys = databases
            .iter()
            .map(|db| (label(db.number), db.keys as f64));
        page.family("redis_db_keys", MetricKind::Gauge, "Keys by database", keys)?;
        let expiring = databases
            .iter()
            .map(|db| (label(db.number), db.expires as f64));
        let help = "Keys with a TTL by database";
        page.family("redis_db_keys_expiring", MetricKind::Gauge, help, expiring)?;
        let ttl = databases
            .iter()
            .map(|db| (label(db.number), db.ttl_ms_mean as f64 / 1e3));
        let help = "Average TTL by database";
        page.family("redis_db_avg_ttl_seconds", MetricKind::Gauge, help, ttl)
    }

    fn encode_database_caches(&self, page: &mut Writer) -> fmt::Result {
        let databases = self.report.database_reports(&self.live);
        for (name, kind, help, stat) in DATABASE {
            let value = |it: &DatabaseReport| ([("db", format!("db{}", it.number))], stat(it));
            page.family(name, *kind, help, databases.iter().map(value))?;
        }
        Ok(())
    }

    fn encode_console(&self, page: &mut Writer) -> fmt::Result {
        let label = |number: u16| [("db", format!("db{number}"))];
        for (name, help, stat) in CACHE {
            let databases = self.console.cache.databases.iter();
            let values = databases.filter_map(|it| Some((label(it.database), stat(&it.figures)?)));
            page.family(name, MetricKind::Gauge, help, values)?;
        }
        let counts = || self.console.counts.iter();
        let expired = counts().map(|(number, (keys, _))| (label(*number), *keys as f64));
        let help = "Expired keys by database, in the shards that this node leads";
        page.family(
            "ringfort_db_expired_keys",
            MetricKind::Counter,
            help,
            expired,
        )?;
        let errors = counts().map(|(number, (_, errors))| (label(*number), *errors as f64));
        let help = "Error replies to commands by database";
        page.family(
            "ringfort_db_error_replies",
            MetricKind::Counter,
            help,
            errors,
        )
    }

    fn encode_workers(&self, page: &mut Writer) -> fmt::Result {
        for (name, kind, help, stat) in WORKER {
            let workers = self.report.workers.iter().enumerate();
            let values = workers.map(|(at, worker)| ([("worker", at.to_string())], stat(worker)));
            page.family(name, *kind, help, values)?;
        }
        Ok(())
    }
}

/// Writes metric families.
struct Writer<'a>(DescriptorEncoder<'a>);

impl Writer<'_> {
    fn single(&mut self, name: &str, kind: MetricKind, help: &str, value: f64) -> fmt::Result {
        let family = self
            .0
            .encode_descriptor(name, help, None, metric_type(kind))?;
        write_value(family, kind, value)
    }

    fn family<I, const N: usize>(
        &mut self,
        name: &str,
        kind: MetricKind,
        help: &str,
        values: I,
    ) -> fmt::Result
    where
        I: IntoIterator<Item = ([(&'static str, String); N], f64)>,
    {
        let mut family = self
            .0
            .encode_descriptor(name, help, None, metric_type(kind))?;
        for (labels, value) in values {
            write_value(family.encode_family(&labels)?, kind, value)?;
        }
        Ok(())
    }
}

fn metric_type(kind: MetricKind) -> MetricType {
    match kind {
        MetricKind::Gauge => MetricType::Gauge,
        MetricKind::Counter => MetricType::Counter,
    }
}

fn write_value(mut encoder: MetricEncoder, kind: MetricKind, value: f64) -> fmt::Result {
    match kind {
        MetricKind::Gauge => encoder.encode_gauge(&value),
        MetricKind::Counter => encoder.encode_counter::<NoLabelSet, _, f64>(&value, None),
    }
}

#[cfg(test)]
mod tests {
    use super::older_format;

    /// `promtool check metrics` found no help for any counter.
    #[test]
    fn in_the_older_format_a_counter_is_described_under_the_name_of_its_figures() {
        let page = "# HELP a Calls.\n# TYPE a counter\na_total{cmd=\"get\"} 1\n# HELP b Keys.\n# TYPE b gauge\nb 2\n# EOF\n";
        let text = "# HELP a Calls.\n# TYPE a counter\n# HELP a_total Calls.\n# TYPE a_total counter\na_total{cmd=\"get\"} 1\n# HELP b Keys.\n# TYPE b gauge\nb 2\n# EOF\n";
        assert_eq!(older_format(page), text);
    }
}

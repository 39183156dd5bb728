//! The node's counters. Each worker writes its own without locks; any thread can sum them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use ringfort_commands::acl::DeniedWhat;
use ringfort_commands::histogram::{bucket_of, Histogram, BUCKETS};
use ringfort_commands::items::ItemCounters;
use ringfort_commands::report::{
    CommandUse, DatabaseCounts, DatabaseSize, Rates, WorkerReport, WorkerTotals,
};
use ringfort_commands::tally::CommandTally;
use ringfort_commands::{registry, Command, Flags, Run};
use ringfort_store::{freed_elsewhere, FreedElsewhere};

use super::cache_counters::{CacheCounters, CacheCounts};
use super::database_counters::{counts_since, DatabaseCounters};
use super::paths::Path;
use super::rates::RateMeter;
use super::worker_health::WorkerHealth;
use crate::metrics::write_times::{RecentWrites, WriteTimes};
use crate::os::lock::Lock;

/// Error codes beyond this many are counted as [`OTHER_ERRORS`].
pub const ERROR_KINDS_MAX: usize = 128;

pub const OTHER_ERRORS: &str = "OTHER";

/// A number that one thread writes and any thread reads.
///
/// With a single writer, load and store do what `fetch_add` does, without locking the bus.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub fn add(&self, count: u64) {
        self.set(self.get().wrapping_add(count));
    }

    #[inline]
    pub fn sub(&self, count: u64) {
        self.set(self.get().wrapping_sub(count));
    }

    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The counters of one worker. Only that worker calls the methods that change them.
#[derive(Debug, Default)]
pub struct WorkerStats {
    pub connections_received: Counter,
    pub connections_rejected: Counter,
    /// Closed for `maxmemory-clients`.
    pub evicted_clients: Counter,
    /// Closed for the limit on the query buffer or the output buffer.
    pub closed_for_input: Counter,
    pub closed_for_output: Counter,
    /// Clients' commands only, not internal ones.
    pub commands_processed: Counter,
    /// What this node's own clients sent, wherever it ran. `plain_port` includes memcached and REST.
    pub plain_port: PortTraffic,
    pub cluster_port: PortTraffic,
    pub input_bytes: Counter,
    pub output_bytes: Counter,
    pub reads: Counter,
    pub writes: Counter,
    pub turns: Counter,
    /// Time spent at the ends of turns that had work: writing the log, applying, answering.
    pub turn_ns: Counter,
    pub error_replies: Counter,
    /// The same without those of internal commands.
    pub client_errors: Counter,
    by_database: DatabaseCounters,
    pub(crate) cache: CacheCounters,
    /// Time spent on sampling requests and keys, and on the history of the cache figures.
    pub sampling_ns: Counter,
    pub expired_keys: Counter,
    pub expired_fields: Counter,
    pub auth_denied: Counter,
    pub certificates_denied: Counter,
    /// ACL denials.
    pub commands_denied: Counter,
    pub keys_denied: Counter,
    pub channels_denied: Counter,
    /// Published messages dropped because a worker or node with subscribers lagged.
    pub messages_dropped: Counter,
    /// Lost replies to forwarded commands that were taken from their groups' records.
    pub recovered_replies: Counter,
    /// Reads that other nodes have sent in batches.
    pub batched_reads: Counter,
    /// Commands handed to another worker.
    pub forwarded: Counter,
    pub log_appended_bytes: Counter,
    pub log_syncs: Counter,
    pub entries_applied: Counter,
    pub changes: Counter,
    pub snapshots_taken: Counter,
    pub snapshots_failed: Counter,

    /// Gauges.
    pub connected_clients: Counter,
    pub groups: Counter,
    /// This worker's replicas that lead, that vote, and that are learners.
    pub shards_led: Counter,
    pub shards_voting: Counter,
    pub shards_learning: Counter,
    /// Lagging followers of the groups that this worker leads.
    pub copies_behind: Counter,
    pub shards_with_one_copy: Counter,
    pub elections: Counter,
    paths: [Counter; Path::ALL.len()],
    pub transactions: Counter,
    pub transaction_conflicts: Counter,
    pub group_divisions: Counter,
    pub group_joins: Counter,
    /// 1 on the meta leader's worker while the group leaders follow one node's writes.
    pub leaders_on_writer: Counter,
    /// On the meta leader: groups that lack a replica for which no node has room.
    pub shards_without_room: Counter,
    /// On the meta leader's worker: the groups that `status` lists as oversized, and as hot.
    pub shards_oversized: Counter,
    pub shards_hot: Counter,
    /// Followers of this worker that hold a read lease.
    pub read_leases: Counter,
    /// Groups that the periodic tasks visit.
    pub groups_active: Counter,
    /// Bytes of all keyspaces.
    pub memory_bytes: Counter,
    /// Compressed strings: their number, their size, and their original size.
    pub compressed_values: Counter,
    pub compressed_bytes: Counter,
    pub compressed_original_bytes: Counter,
    /// Bytes of disk that the next snapshots of this worker's groups need.
    pub snapshot_need_bytes: Counter,
    /// The first worker counts the logs of earlier generations too.
    pub log_bytes: Counter,
    pub log_segments: Counter,
    /// 1 while written records wait for their sync.
    pub log_syncs_pending: Counter,

    pub tracking: TrackingGauges,
    pub defrag: DefragStats,
    pub health: WorkerHealth,

    /// Of writes proposed here.
    pub write_times: WriteTimes,

    commands: Box<[CommandCounters]>,
    errors: Mutex<BTreeMap<String, u64>>,
    databases: Mutex<Vec<DatabaseSize>>,
}

/// Commands that read or write data, and the writes among them.
#[derive(Debug, Default)]
pub struct PortTraffic {
    pub commands: Counter,
    pub writes: Counter,
}

#[derive(Debug, Default)]
pub struct DefragStats {
    pub hits: Counter,
    pub misses: Counter,
    pub key_hits: Counter,
    pub key_misses: Counter,
    /// Time during which a pass was under way.
    pub total_us: Counter,
    /// Gauges of the running pass: its age, and its share of the worker's time.
    pub current_ms: Counter,
    pub effort_percent: Counter,
}

/// The size of the client-side caching tables.
#[derive(Debug, Default)]
pub struct TrackingGauges {
    pub clients: Counter,
    pub keys: Counter,
    pub items: Counter,
    pub prefixes: Counter,
}

#[derive(Debug, Default)]
struct CommandCounters {
    is_internal: bool,
    calls: Counter,
    nanoseconds: Counter,
    rejected: Counter,
    failed: Counter,
    /// Allocated at the first call: most commands are never called.
    latency: OnceLock<Box<[Counter]>>,
}

impl WorkerStats {
    /// `internal` says, by command id, whether only the node itself runs the command.
    pub fn new(internal: impl IntoIterator<Item = bool>) -> Arc<Self> {
        let of_command = |is_internal| CommandCounters {
            is_internal,
            ..CommandCounters::default()
        };
        Arc::new(Self {
            commands: internal.into_iter().map(of_command).collect(),
            ..Self::default()
        })
    }

    #[inline(always)]
    pub fn count_path(&self, path: Path, commands: usize) {
        self.paths[path as usize].add(commands as u64);
        crate::os::reached(path.name(), commands);
    }

    /// Counts data commands that a client of this node has sent. `commands` includes `writes`.
    #[inline]
    pub fn count_traffic(&self, is_cluster_port: bool, commands: usize, writes: usize) {
        let port = match is_cluster_port {
            true => &self.cluster_port,
            false => &self.plain_port,
        };
        port.commands.add(commands as u64);
        port.writes.add(writes as u64);
    }

    #[inline]
    pub fn count_lookups(&self, database: u16, (hits, misses): (u64, u64)) {
        let counts = DatabaseCounts {
            hits,
            misses,
            evicted_keys: 0,
        };
        self.by_database.add(database, counts);
    }

    pub fn count_evictions(&self, database: u16, evicted_keys: u64) {
        let counts = DatabaseCounts {
            evicted_keys,
            ..DatabaseCounts::default()
        };
        self.by_database.add(database, counts);
    }

    /// Counts `calls` calls that were timed together, because each is too short to time.
    #[inline]
    pub fn called_often(&self, command: usize, calls: u64, nanoseconds: u64) {
        let counters = &self.commands[command];
        counters.calls.add(calls);
        counters.nanoseconds.add(nanoseconds);
        let latency = counters.latency.get_or_init(no_latencies);
        latency[bucket_of(nanoseconds / calls.max(1))].add(calls);
        if !counters.is_internal {
            self.commands_processed.add(calls);
        }
    }

    /// Counts a call whose time is not known yet.
    pub fn called_untimed(&self, command: usize) {
        self.commands[command].calls.add(1);
        self.commands_processed.add(1);
    }

    /// Adds a call's time to the histogram only.
    pub fn add_latency(&self, command: usize, nanoseconds: u64) {
        self.commands[command].latency.get_or_init(no_latencies)[bucket_of(nanoseconds)].add(1);
    }

    /// Counts a command that was rejected before it ran (arity, NOAUTH, OOM).
    pub fn rejected(&self, command: usize) {
        self.commands[command].rejected.add(1);
    }

    pub fn rejected_so_far(&self, command: usize) -> u64 {
        self.commands[command].rejected.get()
    }

    /// Counts an ACL denial, or with `None` a failed login.
    pub fn count_denied(&self, what: Option<DeniedWhat>) {
        let counter = match what {
            None => &self.auth_denied,
            Some(DeniedWhat::Command | DeniedWhat::Database) => &self.commands_denied,
            Some(DeniedWhat::Key) => &self.keys_denied,
            Some(DeniedWhat::Channel) => &self.channels_denied,
        };
        counter.add(1);
    }

    /// Counts a command that ran and returned an error.
    pub fn failed(&self, command: usize) {
        self.commands[command].failed.add(1);
    }

    /// Counts an error reply; `text` begins with the error code.
    pub fn error_reply(&self, text: &[u8]) {
        self.health.count_reply(text);
        self.client_errors.add(1);
        let kind = text.split(|b| *b == b' ').next().unwrap_or_default();
        self.count_errors(&String::from_utf8_lossy(kind), 1);
    }

    /// Counts an error reply to a command in this database.
    pub fn error_reply_in(&self, database: u16, text: &[u8]) {
        self.cache.count_error(database);
        self.error_reply(text);
    }

    fn count_errors(&self, kind: &str, replies: u64) {
        self.error_replies.add(replies);
        let mut errors = self.errors.locked();
        if let Some(count) = errors.get_mut(kind) {
            *count += replies;
        } else if errors.len() < ERROR_KINDS_MAX {
            errors.insert(kind.to_owned(), replies);
        } else {
            *errors.entry(OTHER_ERRORS.to_string()).or_default() += replies;
        }
    }

    /// Counts the commands that ran inside a script or transaction.
    pub fn add(&self, tally: &CommandTally) {
        for ran in &tally.ran {
            if ran.calls > 0 {
                self.called_often(ran.command, ran.calls, ran.nanoseconds);
            }
            self.commands[ran.command].failed.add(ran.failed);
            self.commands[ran.command].rejected.add(ran.rejected);
        }
        for (kind, count) in &tally.errors {
            self.health.count_in_script(kind, *count);
            self.count_errors(kind, *count);
        }
    }

    /// Called about once a second.
    pub fn publish_databases(&self, databases: Vec<DatabaseSize>) {
        *self.databases.locked() = databases;
    }

    fn report(&self) -> WorkerReport {
        WorkerReport {
            shards: self.groups.get(),
            shards_led: self.shards_led.get(),
            shards_voting: self.shards_voting.get(),
            shards_learning: self.shards_learning.get(),
            leaders_on_writer: self.leaders_on_writer.get(),
            elections: self.elections.get(),
            transactions: self.transactions.get(),
            transaction_conflicts: self.transaction_conflicts.get(),
            group_divisions: self.group_divisions.get(),
            group_joins: self.group_joins.get(),
            shards_with_one_copy: self.shards_with_one_copy.get(),
            shards_without_room: self.shards_without_room.get(),
            shards_oversized: self.shards_oversized.get(),
            shards_hot: self.shards_hot.get(),
            copies_behind: self.copies_behind.get(),
            read_leases: self.read_leases.get(),
            groups_active: self.groups_active.get(),
            defrag_effort_percent: self.defrag.effort_percent.get(),
            defrag_current_ms: self.defrag.current_ms.get(),
            connected_clients: self.connected_clients.get(),
            reads: self.reads.get(),
            writes: self.writes.get(),
            commands_processed: self.commands_processed.get(),
            turns: self.turns.get(),
            busy_us: self.turn_ns.get() / 1_000,
            memory_bytes: self.memory_bytes.get(),
            forwarded: self.forwarded.get(),
            log_bytes: self.log_bytes.get(),
            log_syncs: self.log_syncs.get(),
            entries_applied: self.entries_applied.get(),
        }
    }
}

fn no_latencies() -> Box<[Counter]> {
    (0..BUCKETS).map(|_| Counter::default()).collect()
}

/// The counters of all workers together, since the start or the last reset.
#[derive(Default)]
pub struct NodeStats {
    workers: Vec<Arc<WorkerStats>>,
    /// By thread: the counters of reads that run concurrently, under the shared lock.
    reading: Vec<Arc<WorkerStats>>,
    /// By worker: the requests of memcached clients.
    items: Vec<ItemCounters>,
    /// By command id. Commands with the same name are reported together.
    names: Vec<String>,
    /// The sums at the last reset. The counters have a single writer, so they cannot be zeroed.
    baseline: Mutex<Sums>,
    rates: Mutex<RateMeter>,
    writes: Mutex<RecentWrites>,
    write_p99_us: AtomicU64,
    /// Keys freed in the background, at the last reset.
    freed_before: AtomicU64,
}

#[derive(Clone, Debug, Default)]
struct Sums {
    totals: WorkerTotals,
    commands: BTreeMap<usize, CommandUse>,
    errors: BTreeMap<String, u64>,
    databases: BTreeMap<u16, DatabaseCounts>,
}

impl NodeStats {
    /// Counters for every command in the registry.
    pub fn for_threads(threads: usize) -> Self {
        let commands = &registry().by_id;
        // A session's command only schedules the one that it stands for, which is counted when it runs.
        let counted_as =
            |it: &Command| it.stands_for.filter(|_| !matches!(it.run, Run::Session(_)));
        let names = commands.iter().map(|it| match counted_as(it.command) {
            Some(name) => name.to_ascii_lowercase(),
            None => it.full_name.clone(),
        });
        let internal = commands
            .iter()
            .map(|it| it.command.flags.has(Flags::INTERNAL) && counted_as(it.command).is_none());
        let stats = || {
            (0..threads)
                .map(|_| WorkerStats::new(internal.clone()))
                .collect()
        };
        Self {
            reading: stats(),
            ..Self::new(stats(), names.collect())
        }
    }

    pub fn new(workers: Vec<Arc<WorkerStats>>, names: Vec<String>) -> Self {
        Self {
            items: workers.iter().map(|_| ItemCounters::default()).collect(),
            workers,
            names,
            ..Self::default()
        }
    }

    /// Keys freed by the background thread since the last reset.
    pub fn freed_elsewhere(&self) -> FreedElsewhere {
        let mut freed = freed_elsewhere();
        freed.keys_freed -= self.freed_before.load(Ordering::Relaxed);
        freed
    }

    pub fn workers(&self) -> &[Arc<WorkerStats>] {
        &self.workers
    }

    pub fn reading(&self) -> &[Arc<WorkerStats>] {
        &self.reading
    }

    pub fn items(&self) -> &[ItemCounters] {
        &self.items
    }

    fn all(&self) -> impl Iterator<Item = &Arc<WorkerStats>> {
        self.workers.iter().chain(&self.reading)
    }

    /// One figure, added up over the workers: `stats.sum(|worker| &worker.log_bytes)`.
    pub fn sum(&self, stat: impl Fn(&WorkerStats) -> &Counter) -> u64 {
        self.all().map(|worker| stat(worker).get()).sum()
    }

    /// The commands that have taken a path.
    pub fn path_count(&self, path: Path) -> u64 {
        self.sum(|it| &it.paths[path as usize])
    }

    /// A number that grows whenever a command arrives or runs, on any thread.
    pub fn commands_seen(&self) -> u64 {
        let ports = self.all().flat_map(|it| [&it.plain_port, &it.cluster_port]);
        ports.map(|port| port.commands.get()).sum::<u64>()
            + self.sum(|it| &it.commands_processed)
            + self.sum(|it| &it.batched_reads)
    }

    pub fn max(&self, stat: impl Fn(&WorkerStats) -> &Counter) -> u64 {
        let values = self.workers.iter().map(|worker| stat(worker).get());
        values.max().unwrap_or(0)
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        let mut baseline = self.baseline.locked();
        *baseline = Sums {
            totals: self.totals_since(&WorkerTotals::default()),
            commands: self.raw_commands(),
            errors: self.raw_errors(),
            databases: self.raw_database_counts(),
        };
        *self.rates.locked() = RateMeter::default();
        self.items.iter().for_each(ItemCounters::reset);
        let freed = freed_elsewhere().keys_freed;
        self.freed_before.store(freed, Ordering::Relaxed);
    }

    pub fn totals(&self) -> WorkerTotals {
        // Locked first, so that a concurrent reset cannot put it ahead of the counters.
        let baseline = self.baseline.locked();
        self.totals_since(&baseline.totals)
    }

    /// Commands that were called, rejected or failed, in the order of their ids.
    pub fn commands(&self) -> Vec<CommandUse> {
        let baseline = self.baseline.locked();
        let none = CommandUse::default();
        let mut all: Vec<CommandUse> = Vec::new();
        for (id, now) in self.raw_commands() {
            let then = baseline.commands.get(&id).unwrap_or(&none);
            let used = CommandUse {
                calls: now.calls.saturating_sub(then.calls),
                nanoseconds: now.nanoseconds.saturating_sub(then.nanoseconds),
                rejected: now.rejected.saturating_sub(then.rejected),
                failed: now.failed.saturating_sub(then.failed),
                latency: now.latency.since(&then.latency),
                name: now.name,
            };
            if used.calls + used.rejected + used.failed + used.nanoseconds == 0 {
                continue;
            }
            match all.iter_mut().find(|known| known.name == used.name) {
                Some(known) => known.add(&used),
                None => all.push(used),
            }
        }
        all
    }

    pub fn errors(&self) -> Vec<(String, u64)> {
        let baseline = self.baseline.locked();
        let mut errors = self.raw_errors();
        errors.retain(|kind, count| {
            *count = count.saturating_sub(baseline.errors.get(kind).copied().unwrap_or(0));
            *count > 0
        });
        errors.into_iter().collect()
    }

    pub fn database_counts(&self) -> Vec<(u16, DatabaseCounts)> {
        let baseline = self.baseline.locked();
        counts_since(self.raw_database_counts(), &baseline.databases)
    }

    pub(crate) fn cache_counts(&self) -> BTreeMap<u16, CacheCounts> {
        let mut sums = BTreeMap::new();
        self.all().for_each(|it| it.cache.add_to(&mut sums));
        sums
    }

    pub(super) fn raw_database_counts(&self) -> BTreeMap<u16, DatabaseCounts> {
        let mut sums = BTreeMap::new();
        self.all().for_each(|it| it.by_database.add_to(&mut sums));
        sums
    }

    /// The databases that hold keys, as the workers last published them.
    pub fn databases(&self) -> Vec<DatabaseSize> {
        let mut sums: BTreeMap<u32, DatabaseSize> = BTreeMap::new();
        for worker in &self.workers {
            for part in worker.databases.locked().iter().filter(|db| db.keys > 0) {
                let sum = sums.entry(part.number).or_insert(DatabaseSize {
                    number: part.number,
                    ..DatabaseSize::default()
                });
                sum.add(part);
            }
        }
        sums.into_values().collect()
    }

    pub fn worker_reports(&self) -> Vec<WorkerReport> {
        let mut reports: Vec<WorkerReport> = self.workers.iter().map(|of| of.report()).collect();
        for (report, reading) in reports.iter_mut().zip(&self.reading) {
            report.commands_processed += reading.commands_processed.get();
        }
        reports
    }

    /// Takes a sample for [`NodeStats::rates`]; call about every 100 ms.
    pub fn sample_rates(&self, now_us: u64) {
        let totals = self.totals_since(&WorkerTotals::default());
        self.rates.locked().sample(now_us, &totals);
    }

    /// Updates [`NodeStats::write_p99_us`]; called about once a second. Returns it if any write was
    /// answered since the last call.
    pub fn measure_writes(&self) -> Option<u64> {
        let mut all = Histogram::default();
        for worker in &self.workers {
            all.add(&worker.write_times.histogram());
        }
        let mut writes = self.writes.locked();
        let p99_us = writes.p99_us(all);
        self.write_p99_us.store(p99_us, Ordering::Relaxed);
        (!writes.is_idle).then_some(p99_us)
    }

    /// The p99 write latency of the last few seconds; 0 without writes.
    pub fn write_p99_us(&self) -> u64 {
        self.write_p99_us.load(Ordering::Relaxed)
    }

    pub fn rates(&self) -> Rates {
        self.rates.locked().rates()
    }

    fn totals_since(&self, then: &WorkerTotals) -> WorkerTotals {
        let databases = self.raw_database_counts();
        let of_databases =
            |count: fn(&DatabaseCounts) -> u64| databases.values().map(count).sum::<u64>();
        // The first list names the totals that are the sum of the worker counter of the same name.
        macro_rules! totals {
            ($($same:ident),*; $($other:ident: $value:expr,)*) => {
                WorkerTotals {
                    $($same: self.sum(|worker| &worker.$same) - then.$same,)*
                    $($other: $value - then.$other,)*
                }
            };
        }
        totals! {
            connections_received, connections_rejected, evicted_clients, closed_for_input,
            closed_for_output, commands_processed, input_bytes, output_bytes, reads, writes, turns,
            error_replies, expired_keys, expired_fields, auth_denied, certificates_denied,
            commands_denied, keys_denied, channels_denied, messages_dropped, recovered_replies,
            batched_reads;
            plain_port_writes: self.sum(|worker| &worker.plain_port.writes),
            defrag_hits: self.sum(|worker| &worker.defrag.hits),
            defrag_misses: self.sum(|worker| &worker.defrag.misses),
            defrag_key_hits: self.sum(|worker| &worker.defrag.key_hits),
            defrag_key_misses: self.sum(|worker| &worker.defrag.key_misses),
            defrag_ms: self.sum(|worker| &worker.defrag.total_us) / 1_000,
            turn_us: self.sum(|worker| &worker.turn_ns) / 1_000,
            keyspace_hits: of_databases(|it| it.hits),
            keyspace_misses: of_databases(|it| it.misses),
            evicted_keys: of_databases(|it| it.evicted_keys),
        }
    }

    /// Those that were ever counted, by id.
    fn raw_commands(&self) -> BTreeMap<usize, CommandUse> {
        let is_used = |&(id, _): &(usize, &String)| {
            let mut all = self.all().map(|it| &it.commands[id]);
            all.any(|it| {
                it.calls.get() | it.nanoseconds.get() | it.rejected.get() | it.failed.get() != 0
            })
        };
        let of_command = |(id, name): (usize, &String)| {
            let mut used = CommandUse {
                name: name.clone(),
                ..CommandUse::default()
            };
            for worker in self.all() {
                let counters = &worker.commands[id];
                used.calls += counters.calls.get();
                used.nanoseconds += counters.nanoseconds.get();
                used.rejected += counters.rejected.get();
                used.failed += counters.failed.get();
                if let Some(latency) = counters.latency.get() {
                    let counts = latency.iter().map(Counter::get).collect();
                    used.latency.add(&Histogram::from_counts(counts));
                }
            }
            (id, used)
        };
        self.names
            .iter()
            .enumerate()
            .filter(is_used)
            .map(of_command)
            .collect()
    }

    fn raw_errors(&self) -> BTreeMap<String, u64> {
        let mut sums = BTreeMap::new();
        for worker in self.all() {
            for (kind, count) in worker.errors.locked().iter() {
                *sums.entry(kind.clone()).or_default() += count;
            }
        }
        sums
    }
}

#[cfg(test)]
mod tests;

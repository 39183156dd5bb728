//! What a node tells of itself: plain numbers, gathered by the node, shown by INFO and by the metrics page.

use std::collections::BTreeMap;

use ringfort_settings::{Live, MaxmemoryPolicy};
use ringfort_store::{FreedElsewhere, Timestamp};

use super::cluster::ClusterFigures;
use super::histogram::Histogram;

/// The version of Redis whose behaviour this server has.
pub const REDIS_VERSION: &str = "8.8.0";

/// The version of this program.
pub const RINGFORT_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Everything at one moment. Counters count since the start or the last CONFIG RESETSTAT.
#[derive(Clone, Debug, Default)]
pub struct InfoReport {
    pub now: Timestamp,
    pub state: ServingState,
    /// The kinds of the node's current health problems.
    pub problems: Vec<String>,
    /// Whether `/readyz` answers 200.
    pub is_ready: bool,
    pub identity: Identity,
    pub clients: ClientsReport,
    pub memory: MemoryReport,
    pub cpu: CpuReport,
    pub disk: DiskReport,
    pub log: LogReport,
    pub cluster: ClusterReport,
    pub totals: WorkerTotals,
    pub rates: Rates,
    /// Commands that were called, failed or were rejected at least once.
    pub commands: Vec<CommandUse>,
    /// Error replies by their first word (`ERR`, `WRONGTYPE`).
    pub errors: Vec<(String, u64)>,
    /// Databases that hold keys.
    pub databases: Vec<DatabaseSize>,
    /// Databases that were read or had keys evicted, ascending.
    pub database_counts: Vec<(u16, DatabaseCounts)>,
    pub workers: Vec<WorkerReport>,
    pub moves: MovesReport,
    pub clock: ClockReport,
    pub pubsub: PubSubReport,
    pub tracking: TrackingReport,
    /// Entries in SLOWLOG.
    pub slowlog_length: u64,
    /// Unix time in seconds at which the certificate for clients ends; 0: there is none.
    pub certificate_ends: i64,
    /// The same of the one for other nodes.
    pub peer_certificate_ends: i64,
    /// How old the newest moment is that can be restored from the backup which this node keeps; 0 where it keeps none.
    pub backup_behind_ms: u64,
    /// By when they came.
    pub mirrors: Vec<MirrorReport>,
}

/// A Redis, or a tool, that follows the cluster from outside. Each has a stream of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorReport {
    /// Of its stream.
    pub id: String,
    pub host: String,
    /// Where it listens; 0 where it has not said.
    pub port: u16,
    /// It has all data of the beginning.
    pub is_online: bool,
    /// Bytes of the stream so far, and how many of them it has carried out.
    pub offset: u64,
    pub acknowledged: u64,
    /// Since it has said so.
    pub silent_seconds: u64,
    /// Bytes of the stream that are kept, and the number of the first of them.
    pub held_bytes: u64,
    pub first: u64,
}

/// Whether the node serves.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub enum ServingState {
    #[default]
    Ready,
    /// For other nodes, to form a cluster or to be taken in; the reason in words.
    Waiting(String),
    /// Reading snapshot and log.
    Loading,
    /// Reads only, for this reason (a full disk).
    WritesRefused(String),
    /// On its way down.
    Stopping,
}

/// What does not change while the process lives.
#[derive(Clone, Debug, Default)]
pub struct Identity {
    /// 40 hexadecimal digits, new with each start.
    pub run_id: String,
    /// 40 hexadecimal digits (`master_replid`).
    pub replication_id: String,
    pub process_id: u32,
    pub started: Timestamp,
    /// Kernel's name, release and machine.
    pub os: String,
    pub executable: String,
    /// Empty: none.
    pub config_file: String,
    /// Where clients connect: `ip:port`.
    pub listeners: Vec<std::net::SocketAddr>,
    /// Where cluster-aware clients connect.
    pub cluster_listeners: Vec<std::net::SocketAddr>,
}

#[derive(Clone, Debug, Default)]
pub struct ClientsReport {
    pub connected: u64,
    pub blocked: u64,
    /// With any subscription.
    pub subscribed: u64,
    /// With WATCH, and the keys that they watch.
    pub watching: u64,
    pub watched_keys: u64,
    /// Bytes of the largest query buffer and of the longest unsent reply.
    pub largest_input_bytes: u64,
    pub largest_output_bytes: u64,
    /// Bytes of all clients' buffers.
    pub buffers_bytes: u64,
}

/// All in bytes.
#[derive(Clone, Debug, Default)]
pub struct MemoryReport {
    /// What `maxmemory` is compared with.
    pub used: u64,
    pub peak: u64,
    pub peak_at: Timestamp,
    /// `used` before any data was there.
    pub startup: u64,
    /// Keys, values and their tables.
    pub dataset: u64,
    /// Compressed strings in all local replicas: their number, their size, and their original size.
    pub compressed_values: u64,
    pub compressed_bytes: u64,
    pub compressed_original_bytes: u64,
    /// The allocator's own figures.
    pub allocated: u64,
    pub active: u64,
    pub resident: u64,
    /// The process' resident set.
    pub rss: u64,
    pub system_total: u64,
    /// Scripts that can be run by their digest, and the bytes of their text.
    pub scripts: u64,
    pub scripts_bytes: u64,
    /// Libraries, their functions, and the bytes of their code.
    pub libraries: u64,
    pub functions: u64,
    pub functions_bytes: u64,
    /// What Lua takes on all threads.
    pub lua_bytes: u64,
    pub parts: OverheadReport,
    pub freed_elsewhere: FreedElsewhere,
}

/// One part of the memory beside the dataset, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct BudgetUse {
    pub used: u64,
    /// 0 without `maxmemory`.
    pub budget: u64,
}

/// The parts of the memory that have budgets of their own. See docs/limits.md.
#[derive(Clone, Copy, Debug, Default)]
pub struct OverheadReport {
    pub log: BudgetUse,
    pub catch_up_log: BudgetUse,
    pub links: BudgetUse,
    pub replies: BudgetUse,
    pub commands: BudgetUse,
    pub snapshots: BudgetUse,
}

impl OverheadReport {
    /// Each part with its name in INFO, MEMORY STATS and the metrics.
    pub fn named(&self) -> [(&'static str, BudgetUse); 6] {
        [
            ("replication_backlog", self.log),
            ("replica_full_sync_buffer", self.catch_up_log),
            ("cluster_links", self.links),
            ("reply_buffers", self.replies),
            ("pending_commands", self.commands),
            ("snapshots_in_flight", self.snapshots),
        ]
    }

    /// All Raft log in memory.
    pub fn log_bytes(&self) -> u64 {
        self.log.used + self.catch_up_log.used
    }
}

/// Seconds of processor time.
#[derive(Clone, Debug, Default)]
pub struct CpuReport {
    pub user: f64,
    pub system: f64,
    pub user_children: f64,
    pub system_children: f64,
}

/// The file system that holds the data directory; 0 where it does not tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    pub size_bytes: u64,
    /// What this process may still take.
    pub free_bytes: u64,
}

/// Write-ahead log and snapshots of all workers.
#[derive(Clone, Debug, Default)]
pub struct LogReport {
    pub bytes: u64,
    pub segments: u64,
    pub appended_bytes: u64,
    pub syncs: u64,
    /// Syncs that are under way or due.
    pub syncs_pending: u64,
    /// Entries that shards have applied.
    pub entries_applied: u64,
    /// Bytes on disk of the newest snapshots.
    pub snapshot_bytes: u64,
    pub snapshots_taken: u64,
    pub snapshots_failed: u64,
    pub snapshot_running_since: Option<Timestamp>,
    /// When all shards had a finished snapshot; 0: at the start.
    pub last_snapshot: Timestamp,
    pub last_snapshot_seconds: Option<u64>,
    pub last_snapshot_failed: bool,
    pub changes_since_snapshot: u64,
    /// Keys read at the start.
    pub keys_loaded: u64,
}

/// The cluster as this node sees it.
#[derive(Clone, Debug, Default)]
pub struct ClusterReport {
    /// The same at all its nodes.
    pub id: String,
    pub figures: ClusterFigures,
    /// Of which this node finds none that it can reach.
    pub shards_without_leader: u64,
    pub founding_shards: u16,
    /// The first slot of each shard that has split off, in order.
    pub split_slots: Vec<u16>,
    pub is_splitting: bool,
}

impl ClusterReport {
    /// The current number of shards.
    pub fn shards(&self) -> usize {
        usize::from(self.founding_shards) + self.split_slots.len()
    }
}

/// Channels, patterns and shard channels that clients of this node are subscribed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PubSubReport {
    pub channels: u64,
    pub patterns: u64,
    pub shard_channels: u64,
}

/// Clients of this node that cache what they read, and what is remembered for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingReport {
    pub clients: u64,
    pub keys: u64,
    /// Pairs of a key and a client that has read it.
    pub items: u64,
    pub prefixes: u64,
}

/// How the node's wall clock stands to those of the others.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockReport {
    /// What it is ahead of that of most nodes, in microseconds.
    pub ahead_us: i64,
    /// So far that the node leads nothing.
    pub is_far: bool,
}

/// Snapshots on their way to other nodes, and what holds them back.
#[derive(Clone, Debug, Default)]
pub struct MovesReport {
    pub sent_bytes: u64,
    /// The part of the allowed pace that clients' writes leave them now: up to 1.
    pub share: f64,
    /// The time that 99 of 100 writes of the last seconds did not exceed; 0 when there were none.
    pub write_p99_us: u64,
}

/// Counters over all workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerTotals {
    pub connections_received: u64,
    pub connections_rejected: u64,
    pub evicted_clients: u64,
    /// Blocks that defragmentation has moved or left in place, keys likewise, and the time during which it was under way.
    pub defrag_hits: u64,
    pub defrag_misses: u64,
    pub defrag_key_hits: u64,
    pub defrag_key_misses: u64,
    pub defrag_ms: u64,
    /// Whose unfinished request, or unsent replies, were too long.
    pub closed_for_input: u64,
    pub closed_for_output: u64,
    pub commands_processed: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
    pub reads: u64,
    pub writes: u64,
    pub turns: u64,
    pub turn_us: u64,
    pub error_replies: u64,
    pub keyspace_hits: u64,
    pub keyspace_misses: u64,
    pub expired_keys: u64,
    /// Fields of hashes.
    pub expired_fields: u64,
    pub evicted_keys: u64,
    pub auth_denied: u64,
    /// Certificates that name nobody who may log in.
    pub certificates_denied: u64,
    pub commands_denied: u64,
    pub keys_denied: u64,
    pub channels_denied: u64,
    /// Published messages that did not reach a worker or a node with subscribers.
    pub messages_dropped: u64,
    /// Writes that this node received from clients other than those of the cluster port.
    pub plain_port_writes: u64,
    /// Lost replies to forwarded commands that were taken from their shards' records.
    pub recovered_replies: u64,
}

/// Means over the last second or two.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rates {
    pub commands_per_second: u64,
    pub input_bytes_per_second: u64,
    pub output_bytes_per_second: u64,
    pub turns_per_second: u64,
}

/// How one command was used.
#[derive(Clone, Debug, Default)]
pub struct CommandUse {
    /// `get`, `config|set`.
    pub name: String,
    pub calls: u64,
    pub nanoseconds: u64,
    /// Refused before they ran.
    pub rejected: u64,
    /// Answered with an error.
    pub failed: u64,
    pub latency: Histogram,
}

impl CommandUse {
    /// Whether nodes call it for themselves, and no client does.
    pub fn is_internal(&self) -> bool {
        self.name.starts_with("rf.")
    }

    /// Counts what ran under another name too.
    pub fn add(&mut self, other: &Self) {
        self.calls += other.calls;
        self.nanoseconds += other.nanoseconds;
        self.rejected += other.rejected;
        self.failed += other.failed;
        self.latency.add(&other.latency);
    }

    pub fn microseconds(&self) -> u64 {
        self.nanoseconds / 1_000
    }

    pub fn microseconds_per_call(&self) -> f64 {
        match self.calls {
            0 => 0.0,
            calls => self.nanoseconds as f64 / 1_000.0 / calls as f64,
        }
    }
}

/// The size of one database over all shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSize {
    pub number: u32,
    pub keys: u64,
    /// Keys with a deadline.
    pub expires: u64,
    /// Mean time to live of those, in milliseconds.
    pub ttl_ms_mean: u64,
    /// Hashes whose fields have deadlines.
    pub with_timed_fields: u64,
    /// What counts against `maxmemory` and the quota.
    pub bytes: u64,
}

impl DatabaseSize {
    /// Adds what another shard or worker has of the same database.
    pub fn add(&mut self, part: &DatabaseSize) {
        let expires = self.expires + part.expires;
        // A mean of means, weighted by how many keys each stands for.
        let weighted = self.ttl_ms_mean * self.expires + part.ttl_ms_mean * part.expires;
        self.ttl_ms_mean = weighted.checked_div(expires).unwrap_or(0);
        self.expires = expires;
        self.keys += part.keys;
        self.bytes += part.bytes;
        self.with_timed_fields += part.with_timed_fields;
    }
}

/// What this node has counted in one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseCounts {
    pub hits: u64,
    pub misses: u64,
    pub evicted_keys: u64,
}

/// One database as a cache, on this node.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseReport {
    pub number: u16,
    pub bytes: u64,
    /// 0: it has none.
    pub quota_bytes: u64,
    pub policy: MaxmemoryPolicy,
    pub counts: DatabaseCounts,
}

impl InfoReport {
    /// The databases that hold keys, were used, or have a quota or a policy of their own, ascending.
    pub fn database_reports(&self, live: &Live) -> Vec<DatabaseReport> {
        let sizes = self.databases.iter();
        let sizes: BTreeMap<u16, u64> = sizes.map(|it| (it.number as u16, it.bytes)).collect();
        let mut counts: BTreeMap<_, _> = self.database_counts.iter().copied().collect();
        let configured = live.database_quotas.databases();
        let configured = configured.chain(live.database_policies.databases());
        for number in configured.chain(sizes.keys().copied()) {
            counts.entry(number).or_default();
        }
        let report = |(number, counts)| DatabaseReport {
            number,
            bytes: sizes.get(&number).copied().unwrap_or(0),
            quota_bytes: live.quota_bytes_of(number).unwrap_or(0),
            policy: live.policy_of(number),
            counts,
        };
        counts.into_iter().map(report).collect()
    }
}

/// One worker's own figures.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerReport {
    pub shards: u64,
    /// Of these, those that it leads, those in which it votes, and those of which it has a copy without a vote: most are being filled.
    pub shards_led: u64,
    pub shards_voting: u64,
    pub shards_learning: u64,
    /// Of the shards that it leads, the copies on other nodes that lack more than the newest entries, or do not answer.
    pub copies_behind: u64,
    /// 1 on the meta leader while the shard leaders follow one node's writes.
    pub leaders_on_writer: u64,
    /// On the meta leader: shards that lack a replica for which no node has room.
    pub shards_without_room: u64,
    /// On the meta leader: the shards that `status` lists as oversized, and as hot.
    pub shards_oversized: u64,
    pub shards_hot: u64,
    /// Followers that hold a read lease.
    pub read_leases: u64,
    /// Raft groups that are not idle.
    pub groups_active: u64,
    /// Of the running pass of defragmentation, 0 without one: its share of the worker's time, and its age.
    pub defrag_effort_percent: u64,
    pub defrag_current_ms: u64,
    pub connected_clients: u64,
    /// From their sockets, and to them.
    pub reads: u64,
    pub writes: u64,
    pub commands_processed: u64,
    pub turns: u64,
    pub busy_us: u64,
    pub memory_bytes: u64,
    pub forwarded: u64,
    pub log_bytes: u64,
    pub log_syncs: u64,
    pub entries_applied: u64,
}

impl InfoReport {
    /// The highest value that a gauge has on any worker.
    pub fn workers_max(&self, gauge: fn(&WorkerReport) -> u64) -> u64 {
        self.workers.iter().map(gauge).max().unwrap_or(0)
    }

    pub fn uptime_seconds(&self) -> u64 {
        self.now.0.saturating_sub(self.identity.started.0) / 1_000
    }

    /// How long the running snapshot has taken so far.
    pub fn snapshot_running_seconds(&self) -> Option<u64> {
        let since = self.log.snapshot_running_since?;
        Some(self.now.0.saturating_sub(since.0) / 1_000)
    }
}

impl Identity {
    /// 16 hexadecimal digits that stand for this version of the program.
    pub fn build_id(&self) -> String {
        let digest = RINGFORT_VERSION
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| {
                (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
            });
        format!("{digest:016x}")
    }
}

impl MemoryReport {
    /// Used memory that is not data.
    pub fn overhead(&self) -> u64 {
        self.used.saturating_sub(self.dataset)
    }

    pub fn fragmentation_ratio(&self) -> f64 {
        self.rss as f64 / self.used.max(1) as f64
    }

    pub fn fragmentation_bytes(&self) -> i64 {
        self.rss as i64 - self.used as i64
    }
}

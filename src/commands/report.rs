//! A node's statistics: plain numbers that the node collects for INFO and the metrics page.

use std::collections::BTreeMap;

use ringfort_cluster::{slot_of, SlotSet};
use ringfort_settings::{Live, MaxmemoryPolicy};
use ringfort_store::{Databases, FreedElsewhere, KeyCounts, Keyspace, Timestamp};

use super::histogram::Histogram;
use super::state::cluster_view::ClusterStats;

/// The version of Redis whose behaviour this server has.
pub const REDIS_VERSION: &str = "8.8.0";

/// The version of this program.
pub const RINGFORT_VERSION: &str = env!("CARGO_PKG_VERSION");

/// All statistics at one point in time. Counters start at startup or at the last CONFIG RESETSTAT.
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
    pub gathered: GatheredInfo,
    /// Databases that were read or had keys evicted, ascending.
    pub database_counts: Vec<(u16, DatabaseCounts)>,
    pub workers: Vec<WorkerReport>,
    /// The name of each path through the node, and the commands that have taken it.
    pub paths: Vec<(&'static str, u64)>,
    pub moves: MovesReport,
    pub clock: ClockReport,
    pub pubsub: PubSubReport,
    pub tracking: TrackingReport,
    /// Entries in SLOWLOG.
    pub slowlog_length: u64,
    /// The expiry of the client-facing certificate, in Unix seconds; 0 if there is none.
    pub certificate_ends: i64,
    /// The same for the peer certificate.
    pub peer_certificate_ends: i64,
    /// The age of the latest restorable point in this node's backup; 0 if it keeps no backup.
    pub backup_behind_ms: u64,
    /// In the order in which they connected.
    pub external_replicas: Vec<ExternalReplicaReport>,
}

/// An external replica: a Redis server or a tool that replicates from the cluster. Each has its own stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalReplicaReport {
    /// The id of its replication stream.
    pub id: String,
    pub host: String,
    /// Its listening port; 0 if it has not reported one.
    pub port: u16,
    /// Whether it has received the full initial sync.
    pub is_online: bool,
    /// The bytes of the stream so far, and how many of them it has applied.
    pub offset: u64,
    pub acknowledged: u64,
    /// The time since its last acknowledgement.
    pub silent_seconds: u64,
    /// The size of the backlog in bytes, and the offset of its first byte.
    pub held_bytes: u64,
    pub first: u64,
}

/// Whether the node serves.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub enum ServingState {
    #[default]
    Ready,
    /// Waiting for other nodes, to bootstrap or join a cluster. Holds the reason.
    Waiting(String),
    /// Reading snapshot and log.
    Loading,
    /// Reads only, for this reason (a full disk).
    WritesRefused(String),
    /// Shutting down.
    Stopping,
}

/// Properties that are constant for the lifetime of the process.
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
    /// Empty if there is none.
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
    /// Clients with at least one subscription.
    pub subscribed: u64,
    /// Clients that use WATCH, and the number of keys that they watch.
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
    /// `used` before any data was loaded.
    pub startup: u64,
    /// Keys, values and their tables.
    pub dataset: u64,
    /// Compressed strings in all local replicas: their number, their size, and their original size.
    pub compressed_values: u64,
    pub compressed_bytes: u64,
    pub compressed_original_bytes: u64,
    /// The allocator's own statistics.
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
    /// The memory that Lua uses on all threads.
    pub lua_bytes: u64,
    pub parts: OverheadReport,
    pub freed_elsewhere: FreedElsewhere,
}

/// One category of memory other than the dataset, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct BudgetUse {
    pub used: u64,
    /// 0 without `maxmemory`.
    pub budget: u64,
}

/// The parts of the memory that have budgets of their own. See docs/memory.md.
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

/// The file system that holds the data directory. Sizes are 0 if they are unavailable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    pub size_bytes: u64,
    /// The space available to this process.
    pub free_bytes: u64,
}

/// Write-ahead log and snapshots of all workers.
#[derive(Clone, Debug, Default)]
pub struct LogReport {
    pub bytes: u64,
    pub segments: u64,
    pub appended_bytes: u64,
    pub syncs: u64,
    /// Syncs that are running or waiting to run.
    pub syncs_pending: u64,
    /// Entries that shards have applied.
    pub entries_applied: u64,
    /// Bytes on disk of the newest snapshots.
    pub snapshot_bytes: u64,
    pub snapshots_taken: u64,
    pub snapshots_failed: u64,
    pub snapshot_running_since: Option<Timestamp>,
    /// When all shards last had a complete snapshot; 0 stands for startup.
    pub last_snapshot: Timestamp,
    pub last_snapshot_seconds: Option<u64>,
    pub last_snapshot_failed: bool,
    pub changes_since_snapshot: u64,
    /// Keys loaded at startup.
    pub keys_loaded: u64,
}

/// The cluster as this node sees it.
#[derive(Clone, Debug, Default)]
pub struct ClusterReport {
    /// The cluster id, which is the same on all nodes.
    pub id: String,
    pub stats: ClusterStats,
    /// Shards for which this node knows no reachable leader.
    pub shards_without_leader: u64,
    pub founding_shards: u16,
    /// The first slot of each shard that has split off, in order.
    pub split_slots: Vec<u16>,
    pub is_splitting: bool,
    /// Raft groups that hold keys.
    pub groups: u32,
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

/// This node's clients that use client-side caching, and the size of the tracking table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingReport {
    pub clients: u64,
    pub keys: u64,
    /// Pairs of a key and a client that has read it.
    pub items: u64,
    pub prefixes: u64,
}

/// The offset of the node's wall clock from those of the other nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockReport {
    /// How far it is ahead of the majority's clocks, in microseconds.
    pub ahead_us: i64,
    /// Whether the offset is so large that the node leads no group.
    pub is_far: bool,
}

/// Snapshot transfers to other nodes, and their throttling.
#[derive(Clone, Debug, Default)]
pub struct MovesReport {
    pub sent_bytes: u64,
    /// The fraction of the allowed rate that client writes currently leave to transfers, at most 1.
    pub share: f64,
    /// The 99th percentile of write latency over the last few seconds; 0 if there were no writes.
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
    /// Connections closed because their incomplete request or their unsent replies exceeded the limit.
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
    /// Expired hash fields.
    pub expired_fields: u64,
    pub evicted_keys: u64,
    pub auth_denied: u64,
    /// Client certificates that match no user who may log in.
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
    pub batched_reads: u64,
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
    /// Whether it is an internal command, which only nodes call.
    pub fn is_internal(&self) -> bool {
        self.name.starts_with("rf.")
    }

    /// Merges in the statistics recorded under another command name.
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
    /// Keys with an expiry.
    pub expires: u64,
    /// Mean time to live of those, in milliseconds.
    pub ttl_ms_mean: u64,
    /// Hashes that have fields with an expiry.
    pub with_timed_fields: u64,
    /// What counts against `maxmemory` and the quota.
    pub bytes: u64,
}

/// What only INFO needs, and is collected for each call.
#[derive(Clone, Debug, Default)]
pub struct GatheredInfo {
    /// The databases that hold keys, in the whole cluster or in the slots of a master. `None` if those of this node are meant.
    pub databases: Option<Vec<DatabaseSize>>,
    /// The keys on which this node's clients are blocked, and those of them whose deletion unblocks one.
    pub blocking_keys: u64,
    pub blocking_keys_on_nokey: u64,
}

impl DatabaseSize {
    /// The sizes of the databases that hold keys.
    pub fn of_all(databases: &Databases, now: Timestamp) -> impl Iterator<Item = Self> + '_ {
        let keyspaces = (0..).zip(databases.in_use());
        let keyspaces = keyspaces.filter(|(_, it)| it.total_keys() > 0);
        keyspaces.map(move |(number, it)| Self::of(number, it, it.total_counts(), now))
    }

    /// The same for some slots. `None` while a large database is being counted, which each call advances.
    pub fn within(databases: &Databases, slots: &SlotSet, now: Timestamp) -> Option<Vec<Self>> {
        let mut sizes = Vec::new();
        for (number, keyspace) in (0..).zip(databases.in_use()).filter(|_| !slots.is_empty()) {
            let counts = keyspace.count_in(slots.ranges(), |key| slot_of(key).0)?;
            sizes.extend((counts.keys > 0).then(|| Self::of(number, keyspace, counts, now)));
        }
        Some(sizes)
    }

    /// [`DatabaseSize::within`] in one call, for a command that cannot wait. `None` stands for all slots.
    pub fn at_once(databases: &Databases, slots: Option<&SlotSet>, now: Timestamp) -> Vec<Self> {
        let Some(slots) = slots else {
            return Self::of_all(databases, now).collect();
        };
        let mut steps = std::iter::repeat_with(|| Self::within(databases, slots, now));
        steps.find_map(|it| it).expect("the count ends")
    }

    fn of(number: u32, keyspace: &Keyspace, counts: KeyCounts, now: Timestamp) -> Self {
        Self {
            number,
            keys: counts.keys,
            expires: counts.with_deadline,
            ttl_ms_mean: keyspace.ttl_ms_mean(now) * counts.with_deadline.min(1),
            with_timed_fields: counts.with_timed_fields,
            bytes: keyspace.bytes() as u64,
        }
    }

    /// For [`Databases::set_uncopied`].
    pub fn totals(&self) -> (KeyCounts, u64) {
        let counts = KeyCounts {
            keys: self.keys,
            with_deadline: self.expires,
            with_timed_fields: self.with_timed_fields,
        };
        (counts, self.ttl_ms_mean)
    }

    /// Adds it to a list that is sorted by database.
    pub fn add_to(self, sizes: &mut Vec<Self>) {
        match sizes.binary_search_by_key(&self.number, |of| of.number) {
            Ok(at) => sizes[at].add(&self),
            Err(at) => sizes.insert(at, self),
        }
    }

    /// Adds the same database's size on another shard or worker.
    pub fn add(&mut self, part: &DatabaseSize) {
        let expires = self.expires + part.expires;
        // A mean of means, weighted by how many keys each stands for.
        let weighted = |it: &Self| u128::from(it.ttl_ms_mean) * u128::from(it.expires);
        let mean = (weighted(self) + weighted(part)).checked_div(expires.into());
        self.ttl_ms_mean = mean.unwrap_or(0) as u64;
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

/// The cache statistics of one database on this node.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseReport {
    pub number: u16,
    pub bytes: u64,
    /// 0 if there is no quota.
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

/// The statistics of one worker.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerReport {
    pub shards: u64,
    /// Of these shards, the numbers for which it is the leader, a voter and a learner. Learners are usually catching
    /// up.
    pub shards_led: u64,
    pub shards_voting: u64,
    pub shards_learning: u64,
    /// The remote replicas of the shards it leads that lag by more than the newest entries or do not respond.
    pub copies_behind: u64,
    /// Raft elections that this node has won, not counting leadership transfers.
    pub elections: u64,
    /// Commands and EXECs that this node has committed as transactions between Raft groups.
    pub transactions: u64,
    /// Attempts of this node's transactions that met a conflict and were retried.
    pub transaction_conflicts: u64,
    /// Divisions of Raft groups that this node's replicas have applied.
    pub group_divisions: u64,
    /// Joins of Raft groups that this node's replicas have applied.
    pub group_joins: u64,
    /// Shards that this node leads without another replica in sync, although they should have one.
    pub shards_with_one_copy: u64,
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
    /// The running defragmentation pass: its share of the worker's time, and its age. 0 if none is running.
    pub defrag_effort_percent: u64,
    pub defrag_current_ms: u64,
    pub connected_clients: u64,
    /// Reads from and writes to client sockets.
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

/// The server that the cluster replicates from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowedServer {
    pub host: String,
    pub port: u16,
    pub link: FollowedLink,
    /// The replication offset applied so far; `None` until it is known.
    pub offset: Option<u64>,
    /// The time since it last sent anything.
    pub heard_seconds: Option<u64>,
    /// The bytes of its RDB snapshot received so far, and the total.
    pub dump_bytes: (u64, u64),
    /// The problem that blocks replication, if any.
    pub trouble: Option<String>,
    /// Replication makes no progress: the server does not respond, or an operator must intervene.
    pub is_stuck: bool,
}

/// The state of the replication link, as ROLE names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FollowedLink {
    #[default]
    Connect,
    /// The RDB snapshot is being received or loaded.
    Sync,
    Connected,
}

impl FollowedLink {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Sync => "sync",
            Self::Connected => "connected",
        }
    }
}

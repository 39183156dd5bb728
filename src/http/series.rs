//! The unlabelled, per-database and per-worker metrics: name, help text and source of each.
//!
//! Counters are listed without their `_total` suffix.

use super::metrics::MetricKind::{self, Counter, Gauge};
use super::metrics::Page;
use ringfort_node::api::CacheFigures;
use ringfort_node::metrics::report::{ClusterStats, DatabaseReport, ServingState, WorkerReport};

type Single = (&'static str, MetricKind, &'static str, fn(&Page) -> f64);
type PerDatabase = (
    &'static str,
    MetricKind,
    &'static str,
    fn(&DatabaseReport) -> f64,
);
type OfCache = (&'static str, &'static str, fn(&CacheFigures) -> Option<f64>);
type PerWorker = (
    &'static str,
    MetricKind,
    &'static str,
    fn(&WorkerReport) -> f64,
);

fn flag(yes: bool) -> f64 {
    f64::from(u8::from(yes))
}

fn cluster(page: &Page) -> ClusterStats {
    page.report.cluster.stats
}

fn sum(page: &Page, stat: fn(&WorkerReport) -> u64) -> f64 {
    let workers = page.report.workers.iter();
    workers.map(stat).sum::<u64>() as f64
}

#[rustfmt::skip]
pub(super) static SINGLE: &[Single] = &[
    ("redis_up", Gauge, "Whether the server is up", |_| 1.0),
    ("redis_uptime_in_seconds", Gauge, "Uptime in seconds", |p| p.report.uptime_seconds() as f64),
    ("redis_start_time_seconds", Gauge, "Start time in Unix seconds", |p| p.report.identity.started.0 as f64 / 1e3),
    ("redis_process_id", Gauge, "Process ID", |p| f64::from(p.report.identity.process_id)),
    ("redis_configured_hz", Gauge, "Background task runs per second", |p| f64::from(p.live.hz)),
    ("redis_io_threads_active", Gauge, "Always 0; see ringfort_workers", |_| 0.0),

    ("redis_connected_clients", Gauge, "Connections", |p| p.report.clients.connected as f64),
    ("redis_blocked_clients", Gauge, "Clients waiting in a blocking command", |p| p.report.clients.blocked as f64),
    ("redis_client_recent_max_input_buffer_bytes", Gauge, "Largest query buffer", |p| p.report.clients.largest_input_bytes as f64),
    ("redis_client_recent_max_output_buffer_bytes", Gauge, "Largest output buffer", |p| p.report.clients.largest_output_bytes as f64),
    ("redis_pubsub_channels", Gauge, "Channels with subscribers on this node", |p| p.report.pubsub.channels as f64),
    ("redis_pubsub_patterns", Gauge, "Patterns with subscribers on this node", |p| p.report.pubsub.patterns as f64),
    ("redis_pubsubshard_channels", Gauge, "Shard channels with subscribers on this node", |p| p.report.pubsub.shard_channels as f64),
    ("redis_mem_clients_normal", Gauge, "Memory used by client buffers", |p| p.report.clients.buffers_bytes as f64),
    ("redis_config_maxclients", Gauge, "The maxclients setting", |p| f64::from(p.live.maxclients)),
    ("redis_config_maxmemory", Gauge, "The maxmemory setting", |p| p.live.maxmemory_bytes as f64),

    ("redis_memory_used_bytes", Gauge, "Memory counted against maxmemory", |p| p.report.memory.used as f64),
    ("redis_memory_used_peak_bytes", Gauge, "Peak used memory", |p| p.report.memory.peak as f64),
    ("redis_memory_used_rss_bytes", Gauge, "Resident set size of the process", |p| p.report.memory.rss as f64),
    ("redis_memory_used_startup_bytes", Gauge, "Memory used at start-up, before loading data", |p| p.report.memory.startup as f64),
    ("redis_memory_used_dataset_bytes", Gauge, "Memory used by keys, values and their tables", |p| p.report.memory.dataset as f64),
    ("redis_memory_used_overhead_bytes", Gauge, "Used memory that is not data", |p| p.report.memory.overhead() as f64),
    ("redis_memory_used_lua_bytes", Gauge, "Memory used by Lua", |p| p.report.memory.lua_bytes as f64),
    ("redis_memory_used_scripts_bytes", Gauge, "Memory used by scripts and function code", |p| (p.report.memory.scripts_bytes + p.report.memory.functions_bytes) as f64),
    ("redis_memory_max_bytes", Gauge, "The maxmemory setting", |p| p.live.maxmemory_bytes as f64),
    ("redis_mem_fragmentation_ratio", Gauge, "Ratio of resident set size to used memory", |p| p.report.memory.fragmentation_ratio()),
    ("redis_mem_fragmentation_bytes", Gauge, "Resident set size minus used memory", |p| p.report.memory.fragmentation_bytes() as f64),
    ("redis_mem_not_counted_for_eviction_bytes", Gauge, "Memory not counted against maxmemory", |p| p.report.memory.overhead() as f64),
    ("redis_mem_total_replication_buffers_bytes", Gauge, "Raft log in memory", |p| p.report.memory.parts.log_bytes() as f64),
    ("redis_allocator_allocated_bytes", Gauge, "Bytes allocated by the allocator", |p| p.report.memory.allocated as f64),
    ("redis_allocator_active_bytes", Gauge, "Bytes in the allocator's active pages", |p| p.report.memory.active as f64),
    ("redis_allocator_resident_bytes", Gauge, "Bytes in the allocator's resident pages", |p| p.report.memory.resident as f64),
    ("redis_total_system_memory_bytes", Gauge, "Total system memory", |p| p.report.memory.system_total as f64),
    ("redis_lazyfree_pending_objects", Gauge, "Keys waiting to be freed in the background", |p| p.report.memory.freed_elsewhere.keys_waiting as f64),
    ("redis_active_defrag_running", Gauge, "Percentage of worker time currently allowed for defragmentation; 0 if not running", |p| p.report.workers_max(|w| w.defrag_effort_percent) as f64),
    ("redis_defrag_hits", Gauge, "Allocations moved by defragmentation", |p| p.report.totals.defrag_hits as f64),
    ("redis_defrag_misses", Gauge, "Allocations scanned but not moved by defragmentation", |p| p.report.totals.defrag_misses as f64),
    ("redis_defrag_key_hits", Gauge, "Keys with allocations moved by defragmentation", |p| p.report.totals.defrag_key_hits as f64),
    ("redis_defrag_key_misses", Gauge, "Keys scanned but not moved by defragmentation", |p| p.report.totals.defrag_key_misses as f64),
    ("ringfort_compressed_values", Gauge, "Strings that are stored compressed", |p| p.report.memory.compressed_values as f64),
    ("ringfort_compressed_bytes", Gauge, "Size of the compressed strings", |p| p.report.memory.compressed_bytes as f64),
    ("ringfort_compressed_original_bytes", Gauge, "Size of the compressed strings before compression", |p| p.report.memory.compressed_original_bytes as f64),
    ("ringfort_defrag_seconds", Counter, "Time with defragmentation active, summed over workers", |p| p.report.totals.defrag_ms as f64 / 1e3),

    ("redis_loading_dump_file", Gauge, "Whether the node is loading snapshots and the log", |p| flag(p.report.state == ServingState::Loading)),
    ("redis_rdb_changes_since_last_save", Gauge, "Changes since the last snapshot", |p| p.report.log.changes_since_snapshot as f64),
    ("redis_rdb_bgsave_in_progress", Gauge, "Whether a snapshot is being written", |p| flag(p.report.log.snapshot_running_since.is_some())),
    ("redis_rdb_last_save_timestamp_seconds", Gauge, "Unix time of the last snapshot", |p| (p.report.log.last_snapshot.0 / 1000) as f64),
    ("redis_rdb_last_bgsave_status", Gauge, "Whether the last snapshot succeeded", |p| flag(!p.report.log.last_snapshot_failed)),
    ("redis_rdb_last_bgsave_duration_sec", Gauge, "Duration of the last snapshot in seconds; -1 if none", |p| p.report.log.last_snapshot_seconds.map_or(-1.0, |s| s as f64)),
    ("redis_rdb_current_bgsave_duration_sec", Gauge, "Duration of the running snapshot in seconds; -1 if none", |p| p.report.snapshot_running_seconds().map_or(-1.0, |s| s as f64)),
    ("ringfort_move_sent_bytes", Counter, "Bytes of snapshots sent to other nodes", |p| p.report.moves.sent_bytes as f64),
    ("ringfort_move_pace_share", Gauge, "Fraction of move-bytes-per-sec currently allowed after throttling for write latency", |p| p.report.moves.share),
    ("ringfort_write_p99_seconds", Gauge, "Recent 99th percentile write latency; 0 if there were no writes", |p| p.report.moves.write_p99_us as f64 / 1e6),
    ("ringfort_clock_offset_seconds", Gauge, "Offset of the wall clock from the majority of nodes; with two nodes, from the other node", |p| p.report.clock.ahead_us as f64 / 1e6),
    ("ringfort_clock_far_off", Gauge, "Whether the node has given up leadership because its clock offset exceeds half a second", |p| flag(p.report.clock.is_far)),
    ("ringfort_tls_certificate_expiry_timestamp_seconds", Gauge, "Expiry of the client-facing certificate in Unix seconds; 0 if none", |p| p.report.certificate_ends as f64),
    ("ringfort_peer_tls_certificate_expiry_timestamp_seconds", Gauge, "Expiry of the peer certificate in Unix seconds; 0 if none", |p| p.report.peer_certificate_ends as f64),
    ("redis_aof_enabled", Gauge, "Whether the write-ahead log is enabled", |p| flag(p.durability != "none")),
    ("redis_aof_current_size_bytes", Gauge, "Size of the log", |p| p.report.log.bytes as f64),
    ("redis_aof_pending_bio_fsync", Gauge, "Pending fsync calls", |p| p.report.log.syncs_pending as f64),
    ("redis_aof_last_write_status", Gauge, "Whether writes to the log succeed", |p| flag(!matches!(p.report.state, ServingState::WritesRefused(_)))),

    ("redis_connections_received", Counter, "Connections accepted", |p| p.report.totals.connections_received as f64),
    ("redis_rejected_connections", Counter, "Connections refused because of maxclients", |p| p.report.totals.connections_rejected as f64),
    ("redis_commands_processed", Counter, "Commands processed", |p| p.report.totals.commands_processed as f64),
    ("redis_instantaneous_ops_per_sec", Gauge, "Commands per second", |p| p.report.rates.commands_per_second as f64),
    ("redis_instantaneous_input_kbps", Gauge, "KiB read per second", |p| p.report.rates.input_bytes_per_second as f64 / 1024.0),
    ("redis_instantaneous_output_kbps", Gauge, "KiB written per second", |p| p.report.rates.output_bytes_per_second as f64 / 1024.0),
    ("redis_net_input_bytes", Counter, "Bytes read from clients", |p| p.report.totals.input_bytes as f64),
    ("redis_net_output_bytes", Counter, "Bytes written to clients", |p| p.report.totals.output_bytes as f64),
    ("redis_keyspace_hits", Counter, "Successful key lookups", |p| p.report.totals.keyspace_hits as f64),
    ("redis_keyspace_misses", Counter, "Failed key lookups", |p| p.report.totals.keyspace_misses as f64),
    ("redis_expired_keys", Counter, "Keys removed because their TTL expired", |p| p.report.totals.expired_keys as f64),
    ("redis_evicted_keys", Counter, "Keys evicted", |p| p.report.totals.evicted_keys as f64),
    ("redis_total_error_replies", Gauge, "Error replies", |p| p.report.totals.error_replies as f64),
    ("redis_acl_access_denied_auth", Counter, "Failed authentication attempts", |p| p.report.totals.auth_denied as f64),
    ("redis_slowlog_length", Gauge, "Entries in SLOWLOG", |p| p.report.slowlog_length as f64),

    ("redis_connected_slaves", Gauge, "External Redis replicas and tools that replicate from this node", |p| p.report.external_replicas.len() as f64),
    ("redis_master_repl_offset", Gauge, "Bytes appended to the log", |p| p.report.log.appended_bytes as f64),

    ("redis_cluster_state", Gauge, "Whether every slot has a live leader", |p| flag(cluster(p).is_ok())),
    ("redis_cluster_slots_assigned", Gauge, "Slots with a current or last known leader", |p| cluster(p).slots_assigned as f64),
    ("redis_cluster_slots_ok", Gauge, "Slots with a live leader", |p| cluster(p).slots_ok as f64),
    ("redis_cluster_slots_pfail", Gauge, "Always 0: nodes are either up or down", |_| 0.0),
    ("redis_cluster_slots_fail", Gauge, "Slots of nodes that are down", |p| cluster(p).slots_fail() as f64),
    ("redis_cluster_known_nodes", Gauge, "Nodes of the cluster", |p| cluster(p).nodes as f64),
    ("redis_cluster_size", Gauge, "Nodes that lead slots", |p| cluster(p).leaders as f64),
    ("redis_cluster_current_epoch", Gauge, "Version of the topology", |p| cluster(p).epoch as f64),
    ("redis_cluster_my_epoch", Gauge, "Version of the topology", |p| cluster(p).epoch as f64),

    ("redis_cpu_user_seconds", Counter, "User CPU time", |p| p.report.cpu.user),
    ("redis_cpu_sys_seconds", Counter, "System CPU time", |p| p.report.cpu.system),
    ("redis_cpu_user_children_seconds", Counter, "User CPU time of child processes", |p| p.report.cpu.user_children),
    ("redis_cpu_sys_children_seconds", Counter, "System CPU time of child processes", |p| p.report.cpu.system_children),

    ("ringfort_ready", Gauge, "Whether /readyz returns 200", |p| flag(p.report.is_ready)),
    ("ringfort_nodes_down", Gauge, "Nodes that are down, as seen by this node", |p| cluster(p).nodes_down as f64),
    ("ringfort_shards_without_leader", Gauge, "Shards without a leader that this node can reach", |p| p.report.cluster.shards_without_leader as f64),
    ("ringfort_shards", Gauge, "Shards in the cluster", |p| p.report.cluster.shards() as f64),
    ("ringfort_shard_splits", Counter, "Shard splits completed since the cluster was created", |p| p.report.cluster.split_slots.len() as f64),
    ("ringfort_shard_resets", Counter, "Shards that have restarted empty and lost their keys since the cluster was created", |p| p.console.resets.shards_total as f64),
    ("ringfort_last_reset_timestamp_seconds", Gauge, "Unix time at which shards last restarted empty; 0 if none has", |p| p.console.resets.latest.last().map_or(0.0, |it| (it.unix_ms / 1000) as f64)),
    ("ringfort_last_reset_shards", Gauge, "Shards that restarted empty at that time", |p| p.console.resets.latest.last().map_or(0.0, |it| it.shards as f64)),
    ("ringfort_shards_splitting", Gauge, "1 while a shard is being split; otherwise 0", |p| flag(p.report.cluster.is_splitting)),
    ("ringfort_shards_oversized", Gauge, "On the meta group leader, the oversized shards that status lists, at most 4; otherwise 0", |p| sum(p, |w| w.shards_oversized)),
    ("ringfort_shards_hot", Gauge, "On the meta group leader, the hot shards that status lists, at most 4; otherwise 0", |p| sum(p, |w| w.shards_hot)),
    ("ringfort_workers", Gauge, "Worker threads", |p| p.report.workers.len() as f64),
    ("ringfort_shards_led", Gauge, "Shards that this node leads", |p| sum(p, |w| w.shards_led)),
    ("ringfort_leaders_on_writer", Gauge, "1 on the meta group leader while the shard leaders are kept on a node that receives nearly all writes; otherwise 0", |p| sum(p, |w| w.leaders_on_writer)),
    ("ringfort_shards_without_room", Gauge, "On the meta group leader, shards that need a replica for which no node has the memory or disk space; otherwise 0", |p| sum(p, |w| w.shards_without_room)),
    ("ringfort_plain_port_writes", Counter, "Writes that this node received outside the cluster port; leaders move to a node that receives nearly all", |p| p.report.totals.plain_port_writes as f64),
    ("ringfort_shards_voting", Gauge, "Voting replicas on this node", |p| sum(p, |w| w.shards_voting)),
    ("ringfort_shards_learning", Gauge, "Non-voting replicas on this node, usually catching up", |p| sum(p, |w| w.shards_learning)),
    ("ringfort_read_leases", Gauge, "Shards whose reads this node answers as a follower, under a read lease", |p| sum(p, |w| w.read_leases)),
    ("ringfort_groups", Gauge, "Raft groups that hold the shards of the cluster", |p| p.report.cluster.groups.into()),
    ("ringfort_groups_active", Gauge, "Raft groups on this node that have had work in the last second; the others are idle", |p| sum(p, |w| w.groups_active)),
    ("ringfort_elections", Counter, "Raft elections that this node has won, not counting leadership transfers", |p| sum(p, |w| w.elections)),
    ("ringfort_transactions", Counter, "Commands and EXECs that this node has committed as transactions between Raft groups", |p| sum(p, |w| w.transactions)),
    ("ringfort_transaction_conflicts", Counter, "Attempts of this node's transactions that met a conflict and were retried", |p| sum(p, |w| w.transaction_conflicts)),
    ("ringfort_group_divisions", Counter, "Divisions of Raft groups that this node's replicas have applied", |p| sum(p, |w| w.group_divisions)),
    ("ringfort_group_joins", Counter, "Joins of Raft groups that this node's replicas have applied", |p| sum(p, |w| w.group_joins)),
    ("ringfort_shards_with_one_copy", Gauge, "Shards that this node leads without another replica in sync, although they should have one", |p| sum(p, |w| w.shards_with_one_copy)),
    ("ringfort_copies_behind", Gauge, "Lagging or unresponsive followers of the shards that this node leads", |p| sum(p, |w| w.copies_behind)),
    ("ringfort_disk_size_bytes", Gauge, "Size of the disk that holds the data directory; 0 if unknown", |p| p.report.disk.size_bytes as f64),
    ("ringfort_disk_free_bytes", Gauge, "Free space on the disk that holds the data directory", |p| p.report.disk.free_bytes as f64),
    ("ringfort_wal_bytes", Gauge, "Size of the write-ahead logs", |p| p.report.log.bytes as f64),
    ("ringfort_wal_segments", Gauge, "Number of write-ahead log segments", |p| p.report.log.segments as f64),
    ("ringfort_wal_appended_bytes", Counter, "Bytes appended to the write-ahead logs", |p| p.report.log.appended_bytes as f64),
    ("ringfort_wal_syncs", Counter, "Syncs of the write-ahead logs", |p| p.report.log.syncs as f64),
    ("ringfort_raft_entries_applied", Counter, "Log entries applied", |p| p.report.log.entries_applied as f64),
    ("ringfort_batched_reads", Counter, "Reads and MGET keys that other nodes have sent to this node in batches", |p| p.report.totals.batched_reads as f64),
    ("ringfort_recovered_replies", Counter, "Replies to forwarded commands that were lost with a leader or a link, and then read from the shard's record", |p| p.report.totals.recovered_replies as f64),
    ("ringfort_pubsub_messages_dropped", Counter, "Published messages dropped because the receiving worker or node was lagging", |p| p.report.totals.messages_dropped as f64),
    ("ringfort_snapshot_bytes", Gauge, "Size of the newest snapshots", |p| p.report.log.snapshot_bytes as f64),
    ("ringfort_snapshots", Counter, "Shard snapshots written", |p| p.report.log.snapshots_taken as f64),
    ("ringfort_snapshots_failed", Counter, "Shard snapshots that failed", |p| p.report.log.snapshots_failed as f64),
    ("ringfort_backup_log_behind_seconds", Gauge, "Age of the newest restorable point in backup-log, on the node that writes it; 0 on other nodes", |p| p.report.backup_behind_ms as f64 / 1e3),
    ("ringfort_sampling_seconds", Counter, "Time spent sampling requests and keys for the dashboard", |p| p.console.sampling_ns as f64 / 1e9),
    ("ringfort_keys_loaded", Gauge, "Keys loaded at start-up", |p| p.report.log.keys_loaded as f64),
];

#[rustfmt::skip]
pub(super) static DATABASE: &[PerDatabase] = &[
    ("ringfort_db_memory_bytes", Gauge, "Data on this node by database", |d| d.bytes as f64),
    ("ringfort_db_memory_max_bytes", Gauge, "Quota by database; 0: none", |d| d.quota_bytes as f64),
    ("ringfort_db_keyspace_hits", Counter, "Successful key lookups by database", |d| d.counts.hits as f64),
    ("ringfort_db_keyspace_misses", Counter, "Failed key lookups by database", |d| d.counts.misses as f64),
    ("ringfort_db_evicted_keys", Counter, "Keys evicted by database", |d| d.counts.evicted_keys as f64),
];

/// Gauges by database, which are omitted while they have no value.
#[rustfmt::skip]
pub(super) static CACHE: &[OfCache] = &[
    ("ringfort_db_led_keys", "Keys by database in the shards that this node leads; their sum counts each key once", |f| Some(f.keys as f64)),
    ("ringfort_db_read_p99_seconds", "Recent 99th percentile latency of sampled reads by database", |f| Some(f64::from(f.read_latency?.p99_us) / 1e6)),
    ("ringfort_db_write_p99_seconds", "Recent 99th percentile latency of sampled writes by database", |f| Some(f64::from(f.write_latency?.p99_us) / 1e6)),
];

#[rustfmt::skip]
pub(super) static WORKER: &[PerWorker] = &[
    ("ringfort_worker_shards", Gauge, "Shards of a worker", |w| w.shards as f64),
    ("ringfort_worker_shards_led", Gauge, "Shards that a worker leads", |w| w.shards_led as f64),
    ("ringfort_worker_shards_voting", Gauge, "Voting replicas on a worker", |w| w.shards_voting as f64),
    ("ringfort_worker_shards_learning", Gauge, "Non-voting replicas on a worker", |w| w.shards_learning as f64),
    ("ringfort_worker_connected_clients", Gauge, "Connections of a worker", |w| w.connected_clients as f64),
    ("ringfort_worker_commands_processed", Counter, "Commands processed by a worker", |w| w.commands_processed as f64),
    ("ringfort_worker_commands_forwarded", Counter, "Commands passed to another worker", |w| w.forwarded as f64),
    ("ringfort_worker_turns", Counter, "Event loop iterations of a worker", |w| w.turns as f64),
    ("ringfort_worker_busy_seconds", Counter, "Time a worker spent busy", |w| w.busy_us as f64 / 1e6),
    ("ringfort_worker_memory_bytes", Gauge, "Data of a worker's shards", |w| w.memory_bytes as f64),
    ("ringfort_worker_wal_bytes", Gauge, "Size of a worker's write-ahead log", |w| w.log_bytes as f64),
    ("ringfort_worker_wal_syncs", Counter, "Syncs of a worker's write-ahead log", |w| w.log_syncs as f64),
    ("ringfort_worker_raft_entries_applied", Counter, "Log entries applied by a worker", |w| w.entries_applied as f64),
];

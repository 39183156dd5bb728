//! Collects the figures of all subsystems for INFO, the metrics page and the controller.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::LazyLock;
use std::time::Instant;

use ringfort_commands::report::{
    ClockReport, ClusterReport, InfoReport, LogReport, MemoryReport, MovesReport, TrackingReport,
};
use ringfort_commands::scripting::lua_bytes;
use ringfort_store::Timestamp;

use super::Shared;
use crate::api::CacheView;
use crate::metrics::cache_history::{CacheReading, NodeGauges};
use crate::metrics::paths::Path;
use crate::os::allocator::allocator_memory;
use crate::os::clock::{monotonic_clock, steady_clock, wall_ahead_ms, wall_clock};
use crate::os::lock::Lock;
use crate::os::process;
use crate::reply::pieces::held_reply_bytes;

/// Read once, as in Redis.
static SYSTEM_MEMORY_BYTES: LazyLock<u64> = LazyLock::new(process::system_memory_bytes);

impl Shared {
    /// Samples the memory peak; called up to ten times a second. A report does so too.
    pub fn measure_memory(&self) {
        self.memory_peak.record(allocator_memory().allocated);
    }

    /// Measures write latency and adapts the rate of shard moves to it; called about once a second.
    pub fn measure_writes(&self) {
        let p99_us = self.stats.measure_writes().unwrap_or(0);
        let topology = self.topology.current();
        let is_divided = || {
            topology
                .group_map()
                .is_some_and(|it| it.serving().len() > self.workers().into())
        };
        self.move_pace
            .set_divided(topology.is_fully_replicated() && is_divided());
        self.move_pace.heard_p99(p99_us, Instant::now());
    }

    /// Ends the cache history's interval if it has elapsed; called about ten times a second.
    pub(crate) fn record_cache_history(&self) {
        let mut history = self.cache_history.locked();
        if history.is_due(wall_clock().0 / 1000) {
            history.record(self.cache_reading());
        }
    }

    /// This node's cache figures; see [`CacheHistory::view`](crate::metrics::cache_history::CacheHistory::view).
    pub fn cache_view(&self, database: Option<u16>, since: Option<u64>) -> CacheView {
        let history = self.cache_history.locked();
        let evicted = self.stats.totals().evicted_keys;
        CacheView {
            evicted_keys: [(self.identity.run_id.clone(), evicted)].into(),
            ..history.view(&self.cache_reading(), database, since)
        }
    }

    fn cache_reading(&self) -> CacheReading {
        let topology = self.topology.current();
        let gauges = NodeGauges {
            unix_s: wall_clock().0 / 1000,
            monotonic_us: monotonic_clock().0,
            groups: u64::from(topology.founding_shards()) + topology.splits.len() as u64,
            memory_bytes: self.stats.sum(|worker| &worker.memory_bytes),
        };
        CacheReading::of(&self.stats, &self.settings.live(), &gauges)
    }

    /// Everything, for INFO and the metrics page.
    pub fn full_report(&self) -> InfoReport {
        let mut identity = self.identity.clone();
        identity.replication_id = self.replication_id.locked().clone();
        // The start time in terms of the current wall clock.
        identity.started = Timestamp(identity.started.0.saturating_add_signed(wall_ahead_ms()));
        let topology = self.topology.current();
        InfoReport {
            now: wall_clock(),
            state: self.state(),
            problems: self.health.failing_kinds(),
            is_ready: self.health.ready_answer(&self.state()).is_ready,
            identity,
            clients: self
                .clients
                .summary(self.http.connected(), held_reply_bytes()),
            memory: self.memory_report(),
            cpu: process::cpu(),
            disk: process::disk(&self.settings.startup().dir),
            log: self.log_report(),
            cluster: ClusterReport {
                id: topology.cluster_id.to_string(),
                stats: self.view.current().stats(),
                shards_without_leader: self.serving.without_leader() as u64,
                founding_shards: topology.founding_shards(),
                split_slots: topology.splits.iter().map(|split| split.at.0).collect(),
                is_splitting: topology.splitting.is_some(),
                groups: topology.data_groups().count() as u32,
            },
            totals: self.stats.totals(),
            rates: self.stats.rates(),
            commands: self.stats.commands(),
            errors: self.stats.errors(),
            slowlog_length: self.slow_logs.slowlog.locked().len() as u64,
            certificate_ends: self.certificates.get().map_or(0, |of| of.ends()),
            peer_certificate_ends: self.peer_certificate.get().map_or(0, |of| of.ends()),
            backup_behind_ms: self
                .backups
                .log_state()
                .map_or(0, |state| state.behind_ms(wall_clock().0)),
            external_replicas: self.external_replicas.report(steady_clock().0),
            databases: self.stats.databases(),
            gathered: Default::default(),
            database_counts: self.stats.database_counts(),
            workers: self.stats.worker_reports(),
            paths: (Path::ALL
                .iter()
                .map(|it| (it.name(), self.stats.path_count(*it))))
            .collect(),
            pubsub: self.interests.report(),
            tracking: TrackingReport {
                clients: self.stats.sum(|worker| &worker.tracking.clients),
                keys: self.stats.sum(|worker| &worker.tracking.keys),
                items: self.stats.sum(|worker| &worker.tracking.items),
                prefixes: self.stats.sum(|worker| &worker.tracking.prefixes),
            },
            clock: ClockReport {
                ahead_us: self.clock_check.ahead_us(),
                is_far: self.clock_check.is_far(),
            },
            moves: MovesReport {
                sent_bytes: self.move_pace.sent_bytes(),
                share: self.move_pace.share(),
                write_p99_us: self.stats.write_p99_us(),
            },
        }
    }

    fn memory_report(&self) -> MemoryReport {
        let memory = allocator_memory();
        let used = memory.allocated;
        let (scripts, scripts_bytes) = self.scripts.size();
        let (libraries, functions, functions_bytes) =
            self.functions.newest(&self.topology).functions.size();
        let (peak, peak_at) = self.memory_peak.record(used);
        MemoryReport {
            used,
            peak,
            peak_at,
            startup: self.memory_peak.startup_bytes,
            dataset: self.stats.sum(|worker| &worker.memory_bytes),
            compressed_values: self.stats.sum(|worker| &worker.compressed_values),
            compressed_bytes: self.stats.sum(|worker| &worker.compressed_bytes),
            compressed_original_bytes: self.stats.sum(|worker| &worker.compressed_original_bytes),
            allocated: memory.allocated,
            active: memory.active,
            resident: memory.resident,
            rss: process::resident_bytes(),
            system_total: *SYSTEM_MEMORY_BYTES,
            scripts: scripts as u64,
            scripts_bytes: scripts_bytes as u64,
            libraries: libraries as u64,
            functions: functions as u64,
            functions_bytes: functions_bytes as u64,
            lua_bytes: lua_bytes(),
            parts: self.overhead.report(self.settings.live().maxmemory_bytes),
            freed_elsewhere: self.stats.freed_elsewhere(),
        }
    }

    fn log_report(&self) -> LogReport {
        let changes = self.stats.sum(|worker| &worker.changes);
        let (last_snapshot, changes_saved) = self.snapshots.last_written();
        LogReport {
            bytes: self.stats.sum(|worker| &worker.log_bytes),
            segments: self.stats.sum(|worker| &worker.log_segments),
            appended_bytes: self.stats.sum(|worker| &worker.log_appended_bytes),
            syncs: self.stats.sum(|worker| &worker.log_syncs),
            syncs_pending: self.stats.sum(|worker| &worker.log_syncs_pending),
            entries_applied: self.stats.sum(|worker| &worker.entries_applied),
            snapshot_bytes: self.snapshots.total_bytes(),
            snapshots_taken: self.stats.sum(|worker| &worker.snapshots_taken),
            snapshots_failed: self.stats.sum(|worker| &worker.snapshots_failed),
            snapshot_running_since: (self.snapshots.running.load(Relaxed) > 0).then(wall_clock),
            last_snapshot,
            last_snapshot_seconds: None,
            last_snapshot_failed: false,
            changes_since_snapshot: changes.saturating_sub(changes_saved),
            keys_loaded: self.keys_loaded.load(Relaxed),
        }
    }
}

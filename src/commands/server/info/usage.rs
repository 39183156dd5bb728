//! INFO stats, commandstats, errorstats, latencystats and keyspace: activity counters and dataset sizes.

use crate::report::CommandUse;

use super::{Lines, Source};

pub fn stats(source: &Source, lines: &mut Lines) {
    let (totals, rates) = (&source.report.totals, &source.report.rates);
    let kib = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0);
    lines.put("total_connections_received", totals.connections_received);
    lines.put("total_commands_processed", totals.commands_processed);
    lines.put("instantaneous_ops_per_sec", rates.commands_per_second);
    lines.put("total_net_input_bytes", totals.input_bytes);
    lines.put("total_net_output_bytes", totals.output_bytes);
    lines.zeros(&["total_net_repl_input_bytes", "total_net_repl_output_bytes"]);
    lines.put(
        "instantaneous_input_kbps",
        kib(rates.input_bytes_per_second),
    );
    lines.put(
        "instantaneous_output_kbps",
        kib(rates.output_bytes_per_second),
    );
    lines.put("instantaneous_input_repl_kbps", "0.00");
    lines.put("instantaneous_output_repl_kbps", "0.00");
    lines.put("rejected_connections", totals.connections_rejected);
    lines.zeros(&["sync_full", "sync_partial_ok", "sync_partial_err"]);
    lines.put("expired_subkeys", totals.expired_fields);
    lines.put("expired_keys", totals.expired_keys);
    lines.put("expired_stale_perc", "0.00");
    lines.zeros(&[
        "expired_time_cap_reached_count",
        "expire_cycle_cpu_milliseconds",
    ]);
    lines.put("evicted_keys", totals.evicted_keys);
    lines.put("evicted_clients", totals.evicted_clients);
    lines.zeros(&[
        "total_eviction_exceeded_time",
        "current_eviction_exceeded_time",
    ]);
    lines.put("keyspace_hits", totals.keyspace_hits);
    lines.put("keyspace_misses", totals.keyspace_misses);
    let pubsub = &source.report.pubsub;
    lines.put("pubsub_channels", pubsub.channels);
    lines.put("pubsub_patterns", pubsub.patterns);
    lines.put("pubsubshard_channels", pubsub.shard_channels);
    lines.put(
        "client_query_buffer_limit_disconnections",
        totals.closed_for_input,
    );
    lines.put(
        "client_output_buffer_limit_disconnections",
        totals.closed_for_output,
    );
    let tracking = &source.report.tracking;
    lines.put("tracking_total_keys", tracking.keys);
    lines.put("tracking_total_items", tracking.items);
    lines.put("tracking_total_prefixes", tracking.prefixes);
    lines.put("active_defrag_hits", totals.defrag_hits);
    lines.put("active_defrag_misses", totals.defrag_misses);
    lines.put("active_defrag_key_hits", totals.defrag_key_hits);
    lines.put("active_defrag_key_misses", totals.defrag_key_misses);
    lines.put("total_active_defrag_time", totals.defrag_ms);
    lines.put(
        "current_active_defrag_time",
        source.report.workers_max(|it| it.defrag_current_ms),
    );
    lines.zeros(NOT_HERE);
    lines.put("total_error_replies", totals.error_replies);
    lines.zeros(&["dump_payload_sanitizations"]);
    lines.put("total_reads_processed", totals.reads);
    lines.put("total_writes_processed", totals.writes);
    lines.zeros(&[
        "io_threaded_reads_processed",
        "io_threaded_writes_processed",
        "io_threaded_total_prefetch_batches",
        "io_threaded_total_prefetch_entries",
        "reply_buffer_shrinks",
        "reply_buffer_expands",
    ]);
    lines.put("eventloop_cycles", totals.turns);
    lines.put("eventloop_duration_sum", totals.turn_us);
    let command_us: u64 = source
        .report
        .commands
        .iter()
        .map(|used| used.microseconds())
        .sum();
    lines.put("eventloop_duration_cmd_sum", command_us);
    lines.put(
        "instantaneous_eventloop_cycles_per_sec",
        rates.turns_per_second,
    );
    let mean_us = totals.turn_us.checked_div(totals.turns).unwrap_or(0);
    lines.put("instantaneous_eventloop_duration_usec", mean_us);
    lines.put("evicted_scripts", source.host.scripts().evicted());
    lines.put("acl_access_denied_auth", totals.auth_denied);
    lines.put("acl_access_denied_cmd", totals.commands_denied);
    lines.put("acl_access_denied_key", totals.keys_denied);
    lines.put("acl_access_denied_channel", totals.channels_denied);
    lines.put("acl_access_denied_tls_cert", totals.certificates_denied);
}

/// The workers, by the numbers that CLIENT LIST shows.
pub fn threads(source: &Source, lines: &mut Lines) {
    for (number, worker) in source.report.workers.iter().enumerate() {
        lines.put(
            &format!("io_thread_{number}"),
            format_args!(
                "clients={},reads={},writes={}",
                worker.connected_clients, worker.reads, worker.writes
            ),
        );
    }
}

/// Redis counters for things that this server does not do.
const NOT_HERE: &[&str] = &[
    "latest_fork_usec",
    "total_forks",
    "migrate_cached_sockets",
    "slave_expires_tracked_keys",
    "unexpected_error_replies",
];

/// The statistics of client commands, without internal ones.
fn commands<'a>(source: &'a Source) -> impl Iterator<Item = &'a CommandUse> {
    let all = source.report.commands.iter();
    all.filter(|used| !used.is_internal())
}

pub fn commandstats(source: &Source, lines: &mut Lines) {
    for used in commands(source) {
        lines.put(
            &format!("cmdstat_{}", used.name),
            format_args!(
                "calls={},usec={},usec_per_call={:.2},rejected_calls={},failed_calls={}",
                used.calls,
                used.microseconds(),
                used.microseconds_per_call(),
                used.rejected,
                used.failed
            ),
        );
    }
}

pub fn errorstats(source: &Source, lines: &mut Lines) {
    for (kind, count) in &source.report.errors {
        lines.put(&format!("errorstat_{kind}"), format_args!("count={count}"));
    }
}

pub fn latencystats(source: &Source, lines: &mut Lines) {
    if !source.live.latency_tracking {
        return;
    }
    for used in commands(source) {
        if used.latency.count() == 0 {
            continue;
        }
        let percentiles = source.live.latency_tracking_info_percentiles.iter();
        let shown: Vec<String> = percentiles
            .map(|percentile| {
                let us = used.latency.percentile_ns(*percentile) as f64 / 1e3;
                format!("p{percentile}={us:.3}")
            })
            .collect();
        lines.put(
            &format!("latency_percentiles_usec_{}", used.name),
            shown.join(","),
        );
    }
}

pub fn databases(source: &Source, lines: &mut Lines) {
    for database in source.report.database_reports(source.live) {
        let counts = database.counts;
        lines.put(
            &format!("database_{}", database.number),
            format_args!(
                "used_memory={},maxmemory={},policy={},hits={},misses={},evicted_keys={}",
                database.bytes,
                database.quota_bytes,
                database.policy.name(),
                counts.hits,
                counts.misses,
                counts.evicted_keys
            ),
        );
    }
}

pub fn keyspace(source: &Source, lines: &mut Lines) {
    let gathered = source.report.gathered.databases.as_ref();
    for database in gathered.unwrap_or(&source.report.databases) {
        lines.put(
            &format!("db{}", database.number),
            format_args!(
                "keys={},expires={},avg_ttl={},subexpiry={}",
                database.keys, database.expires, database.ttl_ms_mean, database.with_timed_fields
            ),
        );
    }
}

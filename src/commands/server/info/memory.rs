//! INFO memory.

use super::super::memory::{difference, percentage, ratio};
use super::{Lines, Source};
use crate::report::MemoryReport;

pub fn memory(source: &Source, lines: &mut Lines) {
    let memory = &source.report.memory;
    let beyond_startup = memory.used.saturating_sub(memory.startup);
    both(lines, "used_memory", memory.used);
    both(lines, "used_memory_rss", memory.rss);
    both(lines, "used_memory_peak", memory.peak);
    lines.put("used_memory_peak_time", memory.peak_at.0 / 1_000);
    let percent = |part, whole| format!("{:.2}%", percentage(part, whole));
    lines.put("used_memory_peak_perc", percent(memory.used, memory.peak));
    lines.put("used_memory_overhead", memory.overhead());
    lines.put("used_memory_startup", memory.startup);
    lines.put("used_memory_dataset", memory.dataset);
    lines.put(
        "used_memory_dataset_perc",
        percent(memory.dataset, beyond_startup),
    );
    lines.put("allocator_allocated", memory.allocated);
    lines.put("allocator_active", memory.active);
    lines.put("allocator_resident", memory.resident);
    lines.zeros(&["allocator_muzzy"]);
    both(lines, "total_system_memory", memory.system_total);
    scripts(memory, lines);
    both(lines, "maxmemory", source.live.maxmemory_bytes);
    lines.put("maxmemory_policy", source.live.maxmemory_policy.name());
    fragmentation(source, lines);
    overhead(source, lines);
    lines.put("mem_allocator", "jemalloc");
    let effort = source.report.workers_max(|it| it.defrag_effort_percent);
    lines.put("active_defrag_running", effort);
    let freed = &memory.freed_elsewhere;
    lines.put("lazyfree_pending_objects", freed.keys_waiting);
    lines.put("lazyfreed_objects", freed.keys_freed);
    lines.put("compressed_values", memory.compressed_values);
    lines.put("compressed_bytes", memory.compressed_bytes);
    lines.put(
        "compressed_original_bytes",
        memory.compressed_original_bytes,
    );
}

/// Memory that does not count against `maxmemory`. Redis' fields keep their order.
fn overhead(source: &Source, lines: &mut Lines) {
    let memory = &source.report.memory;
    let parts = &memory.parts;
    lines.put("mem_not_counted_for_evict", memory.overhead());
    lines.put("mem_replication_backlog", parts.log.used);
    lines.put("mem_total_replication_buffers", parts.log_bytes());
    lines.put("mem_replica_full_sync_buffer", parts.catch_up_log.used);
    lines.zeros(&["mem_clients_slaves"]);
    lines.put("mem_clients_normal", source.report.clients.buffers_bytes);
    lines.put("mem_cluster_links", parts.links.used);
    lines.zeros(&["mem_aof_buffer", "mem_overhead_db_hashtable_rehashing"]);
    lines.put("mem_reply_buffers", parts.replies.used);
    lines.put("mem_pending_commands", parts.commands.used);
    lines.put("mem_snapshots_in_flight", parts.snapshots.used);
    for (name, part) in parts.named() {
        lines.put(&format!("mem_{name}_budget"), part.budget);
    }
}

/// One Lua state runs both scripts and functions.
fn scripts(memory: &MemoryReport, lines: &mut Lines) {
    lines.put("used_memory_vm_eval", memory.lua_bytes);
    both(lines, "used_memory_lua", memory.lua_bytes);
    lines.put("used_memory_scripts_eval", memory.scripts_bytes);
    lines.put("number_of_cached_scripts", memory.scripts);
    lines.put("number_of_functions", memory.functions);
    lines.put("number_of_libraries", memory.libraries);
    lines.zeros(&["used_memory_vm_functions"]);
    both(lines, "used_memory_vm_total", memory.lua_bytes);
    lines.put("used_memory_functions", memory.functions_bytes);
    let both_bytes = memory.scripts_bytes + memory.functions_bytes;
    both(lines, "used_memory_scripts", both_bytes);
}

fn fragmentation(source: &Source, lines: &mut Lines) {
    let memory = &source.report.memory;
    let mut pair = |name: &str, a, b| {
        lines.put(&format!("{name}_ratio"), format!("{:.2}", ratio(a, b)));
        lines.put(&format!("{name}_bytes"), difference(a, b));
    };
    pair("allocator_frag", memory.active, memory.allocated);
    pair("allocator_rss", memory.resident, memory.active);
    pair("rss_overhead", memory.rss, memory.resident);
    let ratio = memory.fragmentation_ratio();
    lines.put("mem_fragmentation_ratio", format!("{ratio:.2}"));
    lines.put("mem_fragmentation_bytes", memory.fragmentation_bytes());
}

/// Writes a byte count and its human-readable form.
fn both(lines: &mut Lines, name: &str, bytes: u64) {
    lines.put(name, bytes);
    lines.put(&format!("{name}_human"), human(bytes));
}

/// `1.50M`, as Redis writes it.
fn human(bytes: u64) -> String {
    let units = ["K", "M", "G", "T", "P"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.2}{}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::human;

    #[test]
    fn bytes_are_shown_to_people_as_redis_does() {
        for (bytes, text) in [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.00K"),
            (2_078_024, "1.98M"),
            (25_276_514_304, "23.54G"),
            (1 << 40, "1.00T"),
            (u64::MAX, "16384.00P"),
        ] {
            assert_eq!(human(bytes), text);
        }
    }
}

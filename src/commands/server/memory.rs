//! MEMORY: memory usage reports.

use ringfort_protocol::Reply;
use ringfort_store::Keyspace;

use super::super::report::InfoReport;
use super::super::{Call, CommandError, CommandResult, Host};
use super::doctor;

/// The size is exact, as with SAMPLES 0 in Redis, so the SAMPLES option has no effect.
pub fn usage(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    check_samples(call)?;
    match keyspace.key_bytes(call.arg(2), call.now) {
        Some(bytes) => reply.int(bytes as i64),
        None => reply.null(),
    }
    Ok(())
}

/// Like MEMORY USAGE, but counts only the key's contents, because spare capacity differs between replicas. Returns the
/// size in bytes.
pub fn contents_usage(
    keyspace: &Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> Result<usize, CommandError> {
    check_samples(call)?;
    let bytes = keyspace.contents_bytes(call.arg(2), call.now);
    match bytes {
        Some(bytes) => reply.int(bytes as i64),
        None => reply.null(),
    }
    Ok(bytes.unwrap_or(0))
}

fn check_samples(call: &Call) -> CommandResult {
    for at in (3..call.len()).step_by(2) {
        if !call.is_word(at, "SAMPLES") || at + 1 == call.len() || call.int(at + 1)? < 0 {
            return Err(CommandError::Syntax);
        }
    }
    Ok(())
}

/// A value in MEMORY STATS.
enum Stat {
    Int(u64),
    Signed(i64),
    Double(f64),
}

pub fn stats(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let report = host.report();
    let (before, after) = collect_stats(&report);
    let parts = report.memory.parts.named();
    reply.map(before.len() + report.databases.len() + after.len() + parts.len());
    before.iter().for_each(|stat| write(stat, reply));
    for database in &report.databases {
        reply.bulk(format!("db.{}", database.number).as_bytes());
        reply.map(2);
        // The table counts as part of the dataset here, and expiry times are stored in its entries.
        for name in ["main", "expires"] {
            write(
                &(&format!("overhead.hashtable.{name}"), Stat::Int(0)),
                reply,
            );
        }
    }
    after.iter().for_each(|stat| write(stat, reply));
    for (name, part) in parts {
        reply.bulk(format!("budget.{name}").as_bytes());
        reply.map(2);
        write(&("used", Stat::Int(part.used)), reply);
        write(&("limit", Stat::Int(part.budget)), reply);
    }
    Ok(())
}

fn write((name, stat): &(&str, Stat), reply: &mut Reply) {
    reply.bulk(name.as_bytes());
    match stat {
        Stat::Int(value) => reply.int(*value as i64),
        Stat::Signed(value) => reply.int(*value),
        Stat::Double(value) => reply.double(*value),
    }
}

type Stats = Vec<(&'static str, Stat)>;

/// The values listed before and after the per-database ones.
fn collect_stats(report: &InfoReport) -> (Stats, Stats) {
    use Stat::{Double, Int, Signed};
    let memory = &report.memory;
    let keys: u64 = report.databases.iter().map(|database| database.keys).sum();
    let beyond_startup = memory.used.saturating_sub(memory.startup);
    let before = vec![
        ("peak.allocated", Int(memory.peak)),
        ("total.allocated", Int(memory.used)),
        ("startup.allocated", Int(memory.startup)),
        ("replication.backlog", Int(memory.parts.log.used)),
        (
            "replica.fullsync.buffer",
            Int(memory.parts.catch_up_log.used),
        ),
        ("clients.slaves", Int(0)),
        ("clients.normal", Int(report.clients.buffers_bytes)),
        ("cluster.links", Int(memory.parts.links.used)),
        ("aof.buffer", Int(0)),
        ("lua.caches", Int(memory.scripts_bytes)),
        ("functions.caches", Int(memory.functions_bytes)),
        ("script.VMs", Int(memory.lua_bytes)),
    ];
    let after = vec![
        ("overhead.db.hashtable.lut", Int(0)),
        ("overhead.db.hashtable.rehashing", Int(0)),
        ("overhead.total", Int(memory.overhead())),
        ("db.dict.rehashing.count", Int(0)),
        ("keys.count", Int(keys)),
        (
            "keys.bytes-per-key",
            Int(beyond_startup.checked_div(keys).unwrap_or(0)),
        ),
        ("dataset.bytes", Int(memory.dataset)),
        (
            "dataset.percentage",
            Double(percentage(memory.dataset, beyond_startup)),
        ),
        (
            "peak.percentage",
            Double(percentage(memory.used, memory.peak)),
        ),
        ("allocator.allocated", Int(memory.allocated)),
        ("allocator.active", Int(memory.active)),
        ("allocator.resident", Int(memory.resident)),
        ("allocator.muzzy", Int(0)),
        (
            "allocator-fragmentation.ratio",
            Double(ratio(memory.active, memory.allocated)),
        ),
        (
            "allocator-fragmentation.bytes",
            Signed(difference(memory.active, memory.allocated)),
        ),
        (
            "allocator-rss.ratio",
            Double(ratio(memory.resident, memory.active)),
        ),
        (
            "allocator-rss.bytes",
            Signed(difference(memory.resident, memory.active)),
        ),
        (
            "rss-overhead.ratio",
            Double(ratio(memory.rss, memory.resident)),
        ),
        (
            "rss-overhead.bytes",
            Signed(difference(memory.rss, memory.resident)),
        ),
        ("fragmentation", Double(memory.fragmentation_ratio())),
        ("fragmentation.bytes", Signed(memory.fragmentation_bytes())),
    ];
    (before, after)
}

/// `part` as a percentage of `whole`; 0 if `whole` is 0.
pub fn percentage(part: u64, whole: u64) -> f64 {
    match whole {
        0 => 0.0,
        whole => (part as f64 * 100.0 / whole as f64).min(100.0),
    }
}

/// `a / b`; 0 if `b` is 0.
pub fn ratio(a: u64, b: u64) -> f64 {
    match b {
        0 => 0.0,
        b => a as f64 / b as f64,
    }
}

pub fn difference(a: u64, b: u64) -> i64 {
    a as i64 - b as i64
}

pub fn doctor(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let live = host.settings().live();
    let text = doctor::memory(&host.report(), live.maxmemory_bytes);
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

pub fn malloc_stats(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    reply.verbatim("txt", host.allocator_report().as_bytes());
    Ok(())
}

pub fn purge(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    host.purge_memory();
    reply.ok();
    Ok(())
}

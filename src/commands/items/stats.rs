//! The fields of memcached's `stats`, from INFO, the settings and the port's own counters.

use ringfort_protocol::memcached::{StatsGroup, ITEM_CLASS, MEMCACHED_VERSION};
use ringfort_protocol::replies::Frame;
use ringfort_settings::{MaxmemoryPolicy, Settings};

use super::counters::ItemCounters;

/// What the translation of replies needs from the node.
pub struct ItemNode<'a> {
    pub settings: &'a Settings,
    /// Indexed by worker.
    pub counters: &'a [ItemCounters],
    /// The worker of the connection.
    pub worker: usize,
}

/// Fields of `stats`, and the fields of INFO that they repeat.
const FROM_INFO: &[(&str, &str)] = &[
    ("pid", "process_id"),
    ("uptime", "uptime_in_seconds"),
    ("pointer_size", "arch_bits"),
    ("rusage_user", "used_cpu_user"),
    ("rusage_system", "used_cpu_sys"),
    ("max_connections", "maxclients"),
    ("curr_connections", "connected_clients"),
    ("total_connections", "total_connections_received"),
    ("rejected_connections", "rejected_connections"),
    ("bytes_read", "total_net_input_bytes"),
    ("bytes_written", "total_net_output_bytes"),
    ("bytes", "used_memory"),
    ("limit_maxbytes", "maxmemory"),
    ("evictions", "evicted_keys"),
    ("expired_unfetched", "expired_keys"),
];

type Emit<'a> = &'a mut dyn FnMut(&str, &str);

/// The command whose reply [`report`] needs. Tools list as many keys as `stats items` counts, so that number must be exact.
pub(super) fn command_for(group: StatsGroup) -> &'static [u8] {
    match group {
        StatsGroup::Items => b"DBSIZE",
        _ => b"INFO",
    }
}

/// Emits the name and value of each field, or resets the counters. `reply` is that of [`command_for`].
pub(super) fn report(group: StatsGroup, reply: Frame, node: &ItemNode, emit: Emit) {
    let info = match reply {
        Frame::Bulk(info) => String::from_utf8_lossy(info),
        _ => Default::default(),
    };
    match group {
        StatsGroup::General => general(&info, node, emit),
        StatsGroup::Settings => settings(node.settings, emit),
        StatsGroup::Slabs => {
            emit("active_slabs", "0");
            emit("total_malloced", find(&info, "used_memory").unwrap_or("0"));
        }
        StatsGroup::Sizes => emit("sizes_status", "disabled"),
        StatsGroup::Items => {
            if let Frame::Int(count @ 1..) = reply {
                emit(&format!("items:{ITEM_CLASS}:number"), &count.to_string());
            }
        }
        StatsGroup::Connections => {}
        StatsGroup::Reset => node.counters.iter().for_each(ItemCounters::reset),
    }
}

fn find<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = info.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

fn general(info: &str, node: &ItemNode, emit: Emit) {
    if let Some(time) = find(info, "server_time_usec").filter(|time| time.len() > 6) {
        emit("time", &time[..time.len() - 6]);
    }
    emit("version", MEMCACHED_VERSION);
    for (name, in_info) in FROM_INFO {
        if let Some(value) = find(info, in_info) {
            emit(name, value);
        }
    }
    for (name, count) in ItemCounters::totals(node.counters) {
        emit(name, &count.to_string());
    }
    // The listener stays open at `maxclients`, like memcached's with its default `maxconns_fast`.
    emit("accepting_conns", "1");
    emit("listen_disabled_num", "0");
    emit("threads", &node.settings.startup().threads.to_string());
    emit("curr_items", item_count(info).unwrap_or("0"));
}

/// `None` if database 0 is empty.
fn item_count(info: &str) -> Option<&str> {
    find(info, "db0")?.strip_prefix("keys=")?.split(',').next()
}

fn settings(settings: &Settings, emit: Emit) {
    let (startup, live) = (settings.startup(), settings.live());
    for (name, value) in [
        ("maxbytes", live.maxmemory_bytes),
        ("maxconns", live.maxclients.into()),
        ("tcpport", startup.memcached_port.into()),
        ("udpport", 0),
        ("num_threads", startup.threads as u64),
        ("tcp_backlog", startup.tcp_backlog.into()),
        ("item_size_max", live.memcached_item_size_max_bytes),
        ("idle_timeout", live.timeout_seconds.into()),
    ] {
        emit(name, &value.to_string());
    }
    let evicts = live.maxmemory_policy != MaxmemoryPolicy::Noeviction;
    emit("evictions", if evicts { "on" } else { "off" });
    emit("cas_enabled", "yes");
    emit("binding_protocol", "auto-negotiate");
    let has_tls = startup.tls.memcached_port > 0;
    emit("ssl_enabled", if has_tls { "yes" } else { "no" });
}

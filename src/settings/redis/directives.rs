//! The redis.conf directives of Redis 7.0 to 8.8 and Valkey 7.2 to 9.1, and how each is handled.

use super::super::table::Id;

/// What follows from a directive.
#[derive(Clone, Copy, Debug)]
pub enum Meaning {
    /// The setting of the same name says the same.
    Taken,
    /// A setting of another name says the same.
    TakenAs(Id),
    /// Several lines together say it: `taken.rs` works it out.
    Combined,
    /// Nothing. The log names all of these in one line.
    Unused,
    /// The setting of the same name says a part of it. The rest is explained, unless the value is one of `harmless`.
    TakenInPart {
        harmless: &'static [&'static str],
        why: &'static str,
    },
    /// It asks for what a node does otherwise, unless its value is one of `harmless`.
    Explained {
        harmless: &'static [&'static str],
        why: &'static str,
    },
}

/// One directive, with the names that Redis knows it by.
pub struct Directive {
    pub names: &'static [&'static str],
    pub meaning: Meaning,
}

/// The directive of a name, in any case of letters.
pub fn find(name: &str) -> Option<&'static Directive> {
    let is_it = |known: &&str| known.eq_ignore_ascii_case(name);
    DIRECTIVES
        .iter()
        .find(|directive| directive.names.iter().any(is_it))
}

impl Directive {
    /// Whether it may have more than one value, or none.
    pub fn takes_many(&self) -> bool {
        MANY.contains(&self.names[0])
    }
}

const MANY: &[&str] = &[
    "bind",
    "client-output-buffer-limit",
    "latency-tracking-info-percentiles",
    "loadmodule",
    "oom-score-adj-values",
    "rdma-bind",
    "rename-command",
    "replicaof",
    "save",
    "shutdown-on-sigint",
    "shutdown-on-sigterm",
    "user",
];

const fn taken(names: &'static [&'static str]) -> Directive {
    Directive {
        names,
        meaning: Meaning::Taken,
    }
}

const fn taken_as(names: &'static [&'static str], id: Id) -> Directive {
    Directive {
        names,
        meaning: Meaning::TakenAs(id),
    }
}

const fn combined(names: &'static [&'static str]) -> Directive {
    Directive {
        names,
        meaning: Meaning::Combined,
    }
}

const fn unused(names: &'static [&'static str]) -> Directive {
    Directive {
        names,
        meaning: Meaning::Unused,
    }
}

const fn explained(
    names: &'static [&'static str],
    harmless: &'static [&'static str],
    why: &'static str,
) -> Directive {
    Directive {
        names,
        meaning: Meaning::Explained { harmless, why },
    }
}

const fn taken_in_part(
    names: &'static [&'static str],
    harmless: &'static [&'static str],
    why: &'static str,
) -> Directive {
    Directive {
        names,
        meaning: Meaning::TakenInPart { harmless, why },
    }
}

const LINKS: &str = "MIGRATE and REPLICAOF use TLS; to encrypt traffic between nodes, set peer-tls-cert-file, peer-tls-key-file and peer-tls-ca-file";

const ANNOUNCE_HOST: &str = "clients and other nodes use the same address: set announce-host";

const BLOOM: &str = "BF.ADD creates a filter for 100 items, with an error rate of 0.01 and an expansion of 2; use BF.RESERVE or BF.INSERT for another";

const SEARCH_LIMITS: &str =
    "the number of results is limited by LIMIT and by the memory for searches";

const SEARCH_TERMS: &str = "the minimum lengths of prefixes and of stemmed words cannot be changed";

pub static DIRECTIVES: &[Directive] = &[
    // ---- taken
    taken(&["aclfile"]),
    taken(&["active-defrag-cycle-max"]),
    taken(&["active-defrag-cycle-min"]),
    taken(&["active-defrag-ignore-bytes"]),
    taken(&["active-defrag-max-scan-fields"]),
    taken(&["active-defrag-threshold-lower"]),
    taken(&["active-defrag-threshold-upper"]),
    taken(&["activedefrag"]),
    taken(&["appenddirname"]),
    taken(&["appendfilename"]),
    taken(&["bind"]),
    taken(&["busy-reply-threshold", "lua-time-limit"]),
    taken(&["client-output-buffer-limit"]),
    taken(&["client-query-buffer-limit"]),
    taken(&["cluster-databases"]),
    taken(&["databases"]),
    taken(&["dbfilename"]),
    taken(&["dir"]),
    taken(&["enable-debug-command"]),
    taken(&["hash-max-listpack-entries", "hash-max-ziplist-entries"]),
    taken(&["hash-max-listpack-value", "hash-max-ziplist-value"]),
    taken(&["hll-sparse-max-bytes"]),
    taken(&["hz"]),
    taken(&["latency-monitor-threshold"]),
    taken(&["latency-tracking"]),
    taken(&["latency-tracking-info-percentiles"]),
    taken(&["lfu-decay-time"]),
    taken(&["lfu-log-factor"]),
    taken(&["list-max-listpack-size", "list-max-ziplist-size"]),
    taken(&["log-format"]),
    taken(&["logfile"]),
    taken(&["masterauth", "primaryauth"]),
    taken(&["masteruser", "primaryuser"]),
    taken(&["maxclients"]),
    taken(&["maxmemory"]),
    taken(&["maxmemory-clients"]),
    taken(&["maxmemory-policy"]),
    taken(&["maxmemory-samples"]),
    taken(&["notify-keyspace-events"]),
    taken(&["port"]),
    taken(&["protected-mode"]),
    taken(&["proto-max-bulk-len"]),
    taken(&["rename-command"]),
    taken(&["replicaof", "slaveof"]),
    taken(&["repl-backlog-size"]),
    taken(&["requirepass"]),
    taken(&["set-max-intset-entries"]),
    taken(&["set-max-listpack-entries"]),
    taken(&["set-max-listpack-value"]),
    taken(&["slowlog-log-slower-than", "commandlog-execution-slower-than"]),
    taken(&["slowlog-max-len", "commandlog-slow-execution-max-len"]),
    taken(&["stream-idmp-duration"]),
    taken(&["stream-idmp-maxsize"]),
    taken(&["stream-node-max-bytes"]),
    taken(&["stream-node-max-entries"]),
    taken(&["tcp-backlog"]),
    taken(&["tcp-keepalive"]),
    taken(&["timeout"]),
    taken(&["tls-auth-clients"]),
    taken(&["tls-auth-clients-user"]),
    taken(&["tls-ca-cert-file"]),
    taken(&["tls-cert-file"]),
    taken(&["tls-ciphersuites"]),
    taken(&["tls-client-cert-file"]),
    taken(&["tls-client-key-file"]),
    taken(&["tls-client-key-file-pass"]),
    taken(&["tls-key-file"]),
    taken(&["tls-key-file-pass"]),
    taken(&["tls-port"]),
    taken(&["tls-protocols"]),
    taken(&["tracking-table-max-keys"]),
    taken(&["unixsocket"]),
    taken(&["unixsocketperm"]),
    taken(&["user"]),
    taken(&["zset-max-listpack-entries", "zset-max-ziplist-entries"]),
    taken(&["zset-max-listpack-value", "zset-max-ziplist-value"]),
    taken_as(&["availability-zone"], Id::Zone),
    taken_as(&["cluster-announce-bus-port"], Id::AnnouncePeerPort),
    taken_as(&["cluster-announce-hostname"], Id::AnnounceHost),
    taken_as(&["cluster-announce-ip"], Id::AnnounceHost),
    // The port for other nodes, there.
    taken_as(&["cluster-port"], Id::PeerPort),
    taken_as(&["loglevel"], Id::LogLevel),
    taken_as(&["replica-announce-ip", "slave-announce-ip"], Id::AnnounceHost),
    taken_as(&["replica-announce-port", "slave-announce-port"], Id::AnnouncePort),
    combined(&["appendfsync"]),
    combined(&["appendonly"]),
    combined(&["save"]),
    // ---- explained
    explained(&["acl-pubsub-default"], &["resetchannels"], "new users have no channel access until a rule such as `allchannels` or `&news.*` grants it"),
    explained(&["bf-error-rate"], &["0.01"], BLOOM),
    explained(&["bf-expansion-factor"], &["2"], BLOOM),
    explained(&["bf-initial-size"], &["100"], BLOOM),
    explained(&["cluster-announce-client-ipv4"], &[""], ANNOUNCE_HOST),
    explained(&["cluster-announce-client-ipv6"], &[""], ANNOUNCE_HOST),
    explained(&["cluster-announce-client-port"], &["0"], "set announce-cluster-port instead"),
    explained(&["cluster-announce-client-tls-port"], &["0"], "set announce-tls-cluster-port instead"),
    explained(&["cluster-announce-port"], &["0"], "cluster-aware clients connect to cluster-port; set announce-cluster-port to advertise it"),
    explained(&["cluster-announce-tls-port"], &["0"], "cluster-aware clients connect to tls-cluster-port; set announce-tls-cluster-port to advertise it"),
    explained(&["cluster-enabled"], &["no"], "port serves plain clients, which see the whole cluster as one Redis; cluster-aware clients connect to cluster-port, and nodes discover each other through join"),
    explained(&["daemonize"], &["no"], "ringfort always runs in the foreground; use systemd or another service manager"),
    explained(&["import-mode"], &["no"], "keys expire and are evicted as usual; `ringfort import` needs no special mode"),
    explained(&["loadmodule"], &[], "modules are not loaded, and their commands are missing"),
    explained(&["min-replicas-to-write", "min-slaves-to-write"], &["0"], "every write is acknowledged by a quorum of its group's replicas"),
    explained(&["rdma-port"], &["0"], "RDMA is not supported"),
    explained(&["search-default-scorer"], &["bm25std"], "queries without SCORER use BM25STD"),
    explained(&["search-max-aggregate-results"], &[], SEARCH_LIMITS),
    explained(&["search-max-prefix-expansions"], &[], "a prefix matches any number of terms"),
    explained(&["search-max-search-results"], &[], SEARCH_LIMITS),
    explained(&["search-min-prefix"], &["2"], SEARCH_TERMS),
    explained(&["search-min-stem-len"], &["4"], SEARCH_TERMS),
    explained(&["search-on-timeout"], &["fail"], "a search that times out fails, and returns no partial result"),
    explained(&["stop-writes-on-bgsave-error"], &["yes"], "writes are refused while the log cannot be written"),
    explained(&["supervised"], &["no", "auto", "systemd"], "only systemd is notified of readiness, if the unit has Type=notify"),
    explained(&["syslog-enabled"], &["no"], "the log goes to standard error, or to logfile"),
    explained(&["tls-ca-cert-dir"], &[""], "client CA certificates are read from a single file, tls-ca-cert-file"),
    explained(&["tls-ciphers"], &[""], "tls-ciphersuites also selects the TLS 1.2 cipher suites"),
    taken_in_part(&["tls-cluster"], &["no"], LINKS),
    taken_in_part(&["tls-replication"], &["no"], LINKS),
    explained(&["unixsocketgroup"], &[""], "the socket belongs to the group of the process, or of its directory if that has the setgid bit"),
    // ---- without a meaning
    unused(&["acllog-max-len"]),
    unused(&["active-defrag-cycle-us"]),
    unused(&["active-expire-effort"]),
    unused(&["activerehashing"]),
    unused(&["always-show-logo"]),
    unused(&["aof-disable-auto-gc"]),
    unused(&["aof-load-corrupt-tail-max-size"]),
    unused(&["aof-load-truncated"]),
    unused(&["aof-rewrite-cpulist", "aof_rewrite_cpulist"]),
    unused(&["aof-rewrite-incremental-fsync"]),
    unused(&["aof-timestamp-enabled"]),
    unused(&["aof-use-rdb-preamble"]),
    unused(&["array-slice-size"]),
    unused(&["array-sparse-kmax"]),
    unused(&["array-sparse-kmin"]),
    unused(&["auto-aof-rewrite-min-size"]),
    unused(&["auto-aof-rewrite-percentage"]),
    unused(&["bgsave-cpulist", "bgsave_cpulist"]),
    unused(&["bind-source-addr"]),
    unused(&["bio-cpulist", "bio_cpulist"]),
    unused(&["cluster-allow-pubsubshard-when-down"]),
    unused(&["cluster-allow-reads-when-down"]),
    unused(&["cluster-allow-replica-migration"]),
    unused(&["cluster-announce-human-nodename"]),
    unused(&["cluster-blacklist-ttl"]),
    unused(&["cluster-compatibility-sample-ratio"]),
    unused(&["cluster-config-file"]),
    unused(&["cluster-config-save-behavior"]),
    unused(&["cluster-link-sendbuf-limit"]),
    unused(&["cluster-manual-failover-timeout"]),
    unused(&["cluster-message-gossip-perc"]),
    unused(&["cluster-migration-barrier"]),
    unused(&["cluster-node-timeout"]),
    unused(&["cluster-ping-interval"]),
    unused(&["cluster-preferred-endpoint-type"]),
    unused(&["cluster-replica-no-failover", "cluster-slave-no-failover"]),
    unused(&["cluster-replica-validity-factor", "cluster-slave-validity-factor"]),
    unused(&["cluster-require-full-coverage"]),
    unused(&["cluster-slot-migration-handoff-max-lag-bytes"]),
    unused(&["cluster-slot-migration-log-max-len"]),
    unused(&["cluster-slot-migration-max-archived-tasks"]),
    unused(&["cluster-slot-migration-sync-buffer-drain-timeout"]),
    unused(&["cluster-slot-migration-write-pause-timeout"]),
    unused(&["cluster-slot-stats-enabled"]),
    unused(&["commandlog-large-reply-max-len"]),
    unused(&["commandlog-large-request-max-len"]),
    unused(&["commandlog-reply-larger-than"]),
    unused(&["commandlog-request-larger-than"]),
    unused(&["crash-log-enabled"]),
    unused(&["crash-memcheck-enabled"]),
    unused(&["debug-context"]),
    unused(&["disable-thp"]),
    unused(&["dual-channel-replication-enabled"]),
    unused(&["dynamic-hz"]),
    unused(&["enable-debug-assert"]),
    unused(&["enable-module-command"]),
    unused(&["enable-protected-configs"]),
    unused(&["events-per-io-thread"]),
    unused(&["extended-redis-compatibility"]),
    unused(&["hash-seed"]),
    unused(&["hide-user-data-from-log"]),
    unused(&["ignore-warnings"]),
    unused(&["io-threads"]),
    unused(&["io-threads-always-active"]),
    unused(&["io-threads-do-reads"]),
    unused(&["jemalloc-bg-thread"]),
    unused(&["key-load-delay"]),
    unused(&["key-memory-histograms"]),
    unused(&["lazyexpire-nested-arbitrary-keys"]),
    unused(&["lazyfree-lazy-eviction"]),
    unused(&["lazyfree-lazy-expire"]),
    unused(&["lazyfree-lazy-server-del"]),
    unused(&["lazyfree-lazy-user-del"]),
    unused(&["lazyfree-lazy-user-flush"]),
    unused(&["list-compress-depth"]),
    unused(&["list-max-ziplist-entries"]),
    unused(&["list-max-ziplist-value"]),
    unused(&["loading-process-events-interval-bytes"]),
    unused(&["locale-collate"]),
    unused(&["log-timestamp-format"]),
    unused(&["lookahead"]),
    unused(&["lua-enable-deprecated-api", "lua-enable-insecure-api"]),
    unused(&["lua-replicate-commands"]),
    unused(&["max-new-connections-per-cycle"]),
    unused(&["max-new-tls-connections-per-cycle"]),
    unused(&["maxmemory-eviction-tenacity"]),
    unused(&["min-io-threads-avoid-copy-reply"]),
    unused(&["min-replicas-max-lag", "min-slaves-max-lag"]),
    unused(&["min-string-size-avoid-copy-reply"]),
    unused(&["min-string-size-avoid-copy-reply-threaded"]),
    unused(&["mptcp"]),
    unused(&["no-appendfsync-on-rewrite"]),
    unused(&["oom-score-adj"]),
    unused(&["oom-score-adj-values"]),
    unused(&["pidfile"]),
    unused(&["prefetch-batch-max-size"]),
    unused(&["proc-title-template"]),
    unused(&["propagation-error-behavior"]),
    unused(&["rdb-del-sync-files"]),
    unused(&["rdb-key-save-delay"]),
    unused(&["rdb-save-incremental-fsync"]),
    unused(&["rdb-version-check"]),
    unused(&["rdbchecksum"]),
    unused(&["rdbcompression"]),
    unused(&["rdma-bind"]),
    unused(&["rdma-completion-vector"]),
    unused(&["rdma-rx-size"]),
    unused(&["repl-backlog-ttl"]),
    unused(&["repl-disable-tcp-nodelay"]),
    unused(&["repl-diskless-load"]),
    unused(&["repl-diskless-sync"]),
    unused(&["repl-diskless-sync-delay"]),
    unused(&["repl-diskless-sync-max-replicas"]),
    unused(&["repl-mptcp"]),
    unused(&["repl-ping-replica-period", "repl-ping-slave-period"]),
    unused(&["repl-rdb-channel"]),
    unused(&["repl-timeout"]),
    unused(&["replica-announced"]),
    unused(&["replica-full-sync-buffer-limit"]),
    unused(&["replica-ignore-disk-write-errors"]),
    unused(&["replica-ignore-maxmemory", "slave-ignore-maxmemory"]),
    unused(&["replica-lazy-flush", "slave-lazy-flush"]),
    unused(&["replica-priority", "slave-priority"]),
    unused(&["replica-read-only", "slave-read-only"]),
    unused(&["replica-serve-stale-data", "slave-serve-stale-data"]),
    unused(&["sanitize-dump-payload"]),
    unused(&["server-cpulist", "server_cpulist"]),
    unused(&["set-proc-title"]),
    unused(&["shutdown-on-sigint"]),
    unused(&["shutdown-on-sigterm"]),
    unused(&["shutdown-timeout"]),
    unused(&["slot-migration-max-failover-repl-bytes"]),
    unused(&["slowlog-entry-max-argc"]),
    unused(&["slowlog-entry-max-string-len"]),
    unused(&["socket-mark-id"]),
    unused(&["syslog-facility"]),
    unused(&["syslog-ident"]),
    unused(&["tls-auto-reload-interval"]),
    unused(&["tls-dh-params-file"]),
    unused(&["tls-prefer-server-ciphers"]),
    unused(&["tls-session-cache-size"]),
    unused(&["tls-session-cache-timeout"]),
    unused(&["tls-session-caching"]),
    unused(&["use-exit-on-panic"]),
    unused(&["vset-force-single-threaded-execution"]),
    unused(&["watchdog-period"]),
];

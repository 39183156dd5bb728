//! The settings that a seed varies. Every row of the settings table is either drawn, or listed with
//! the reason why it is not.

use ringfort_cluster::sim::SimRng;

/// The values to draw from. Limits of encodings are small, so that short runs cross them.
const DRAWN: &[(&str, &[&str])] = &[
    ("value-compression", &["yes", "yes", "no"]),
    ("value-compression-min-bytes", &["64", "64", "1kb"]),
    ("local-reads", &["yes", "no"]),
    ("close-on-unknown", &["yes", "no"]),
    ("unavailable-wait-ms", &["200", "2000", "5000"]),
    ("leaders-follow-writes", &["yes", "no"]),
    ("leader-zone", &["", "", "", "a"]),
    ("weight", &["50", "100", "200"]),
    ("shard-max-bytes", &["1mb", "1gb"]),
    ("hot-shard-ops", &["10", "2500"]),
    ("snapshot-send-bytes-per-sec", &["1mb", "256mb"]),
    ("move-bytes-per-sec", &["0", "16kb", "64mb"]),
    ("slowlog-log-slower-than", &["-1", "0", "10000"]),
    ("slowlog-max-len", &["0", "128"]),
    ("latency-monitor-threshold", &["0", "1"]),
    ("maxmemory", &["0", "1gb"]),
    ("maxmemory-clients", &["0", "64mb"]),
    ("busy-reply-threshold", &["0", "5000"]),
    ("sentinel-auth", &["yes", "no"]),
    ("hz", &["1", "10", "100"]),
    ("maxmemory-samples", &["1", "5", "64"]),
    ("lfu-log-factor", &["0", "10"]),
    ("lfu-decay-time", &["0", "1"]),
    ("notify-keyspace-events", &["", "AKE"]),
    ("script-instructions-max", &["1000000", "5000000000"]),
    ("latency-tracking", &["yes", "no"]),
    ("hash-max-listpack-entries", &["0", "2", "512"]),
    ("hash-max-listpack-value", &["4", "64"]),
    ("list-max-listpack-size", &["1", "3", "-2"]),
    ("set-max-intset-entries", &["0", "2", "512"]),
    ("set-max-listpack-entries", &["0", "2", "128"]),
    ("set-max-listpack-value", &["4", "64"]),
    ("zset-max-listpack-entries", &["0", "2", "128"]),
    ("zset-max-listpack-value", &["4", "64"]),
    ("stream-node-max-bytes", &["0", "64", "4096"]),
    ("stream-node-max-entries", &["2", "100"]),
    ("hll-sparse-max-bytes", &["0", "3000"]),
];

/// The reason, and the settings to which it applies.
const NOT_DRAWN: &[(&str, &str)] = &[
    (
        "`Plan` draws it, because workloads, faults or checks depend on it",
        "dir shards databases durability workers threads wal-segment-bytes wal-max-bytes \
         snapshot-slice-us database-maxmemory database-maxmemory-policy \
         accept-data-loss threads-min profile replace-after reset-lost-shards-after maxmemory-policy \
         join bootstrap-expect sentinel-port http-port replicas zone auto-split share-groups \
         cluster-databases enable-debug-command",
    ),
    ("it has no effect", "pipeline-order"),
    (
        "it names an address or a secret, of which each node has one",
        "port bind memcached-port http-bind cluster-port peer-port peer-bind announce-host \
         announce-port announce-cluster-port announce-sentinel-port announce-peer-port cluster-secret \
         cluster-replica-port announce-cluster-replica-port \
         protected-mode proxy-protocol-from sentinel-master-name",
    ),
    (
        "the simulated kernel lacks what it needs",
        "unixsocket unixsocketperm tcp-backlog tcp-keepalive coalesce-us io-uring",
    ),
    (
        "it concerns TLS, whose certificates are files outside the data directory",
        "tls-port tls-memcached-port tls-sentinel-port tls-http-port tls-cluster-port \
         announce-tls-cluster-port announce-tls-port announce-tls-sentinel-port peer-tls-cert-file \
         peer-tls-key-file peer-tls-key-file-pass peer-tls-key-file-pass-file peer-tls-ca-file \
         tls-cert-file tls-key-file tls-key-file-pass tls-key-file-pass-file tls-ca-cert-file \
         tls-client-cert-file tls-client-key-file tls-client-key-file-pass \
         tls-client-key-file-pass-file tls-auth-clients tls-auth-clients-user tls-replication \
         tls-cluster-replica-port announce-tls-cluster-replica-port \
         tls-cluster tls-protocols tls-ciphersuites",
    ),
    (
        "it refuses or disconnects clients at a limit, which the workloads do not expect",
        "maxclients timeout proto-max-bulk-len client-query-buffer-limit client-output-buffer-limit \
         metrics-auth admin-scope search-timeout",
    ),
    (
        "it needs the allocator of the real program",
        "activedefrag active-defrag-ignore-bytes active-defrag-threshold-lower \
         active-defrag-threshold-upper active-defrag-cycle-min active-defrag-cycle-max \
         active-defrag-max-scan-fields",
    ),
    (
        "it needs another server, or files outside the data directory",
        "replicaof masteruser masterauth serve-replicas repl-backlog-size backup-log \
         backup-log-every backup-log-keep redis-data-dir redis-data-format dbfilename appenddirname \
         appendfilename aclfile requirepass-file cluster-secret-file log-level logfile log-format",
    ),
    (
        "no workload uses what it governs",
        "memcached-item-size-max search-default-dialect follower-read-staleness-ms \
         tracking-table-max-keys requirepass user acl-password-hash rename-command \
         stream-idmp-duration stream-idmp-maxsize \
         latency-tracking-info-percentiles",
    ),
];

/// The settings of a run that differ from the defaults, each with the values that it may take.
#[derive(Clone, Debug, Default)]
pub struct DrawnSettings(Vec<(&'static str, &'static [&'static str])>);

impl DrawnSettings {
    /// A setting keeps its default, has one value for the whole run, or changes with every start of
    /// a process. In the last case the nodes differ, as they do during a rolling restart.
    pub fn new(rng: &mut SimRng) -> Self {
        let draw = |&(name, values): &(&'static str, &'static [&'static str])| match rng.below(4) {
            0 => None,
            1 => Some((name, values)),
            _ => Some((name, &values[rng.index(values.len())..][..1])),
        };
        Self(DRAWN.iter().filter_map(draw).collect())
    }

    pub fn add(&mut self, name: &'static str, values: &'static [&'static str]) {
        self.0.push((name, values));
    }

    pub fn without(mut self, names: &[&str]) -> Self {
        self.0.retain(|(name, _)| !names.contains(name));
        self
    }

    /// The flags of one process.
    pub fn flags(&self, seed: u64) -> impl Iterator<Item = (&'static str, String)> + '_ {
        let mut rng = SimRng::new(seed);
        (self.0.iter()).map(move |(name, values)| (*name, values[rng.index(values.len())].into()))
    }
}

#[test]
fn every_setting_is_drawn_or_has_a_reason_not_to_be() {
    use ringfort::settings::{SettingScope, TABLE};
    let excused = NOT_DRAWN.iter().flat_map(|(_, names)| names.split(' '));
    let listed: Vec<&str> = DRAWN.iter().map(|it| it.0).chain(excused).collect();
    let settable = TABLE.iter().filter(|row| row.scope != SettingScope::Fixed);
    let settable: Vec<&str> = settable.map(|row| row.name).collect();
    let is_listed_once = |name: &&&str| listed.iter().filter(|it| it == name).count() == 1;
    let unlisted: Vec<_> = settable.iter().filter(|it| !is_listed_once(it)).collect();
    assert!(unlisted.is_empty(), "list these once: {unlisted:?}");
    let unknown: Vec<_> = listed.iter().filter(|it| !settable.contains(it)).collect();
    assert!(unknown.is_empty(), "these are not settings: {unknown:?}");
}
